//! What a permitted person can read and draft, through the API and on the page.

use lucia_people::api::calls::PeopleCall;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::{Body, Draft, OrderId, OrderKind};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::rules::AccessRule;
use lucia_proto::test_support::{OrderWorld, rule};
use serde_json::json;

use crate::jobs::{OUTPUT, SCRIPT, fleet, report_job_done, sign};
use crate::links::{make_link, open};
use crate::owners::{call, publish_roster, token, with_token};
use crate::sign_in::{call_in_session, cookie};
use crate::site::Site;

fn permit(site: &Site, world: &mut OrderWorld, rule: AccessRule) {
    world.permit_victor(&[rule]);
    publish_roster(site, world);
}

#[test]
fn scripts_results_and_logs_are_readable_only_within_rules() {
    let (site, mut world, node) = fleet();
    site.set_labels(node.id(), "env=prod");
    let order = sign(&site, &world, OrderKind::Exec);
    report_job_done(&site, &node, order);
    let (code, saved) = (order.verification_code(), json!({"name": "saved", "interpreter": "sh", "script": SCRIPT}));
    assert_eq!(site.operator_call("POST", PeopleCall::SaveScript.path(), &saved.to_string()).status, 200);
    let script = format!("script:saved:sh:{}", Digest::of(b"uptime\n"));
    let logs = json!({"kind": "logs", "body": json!({"source": "nginx.service", "lines": 1}).to_string()}).to_string();
    sign(&site, &world, OrderKind::Schedule);
    let lists_schedule =
        |person| call(&site, person, "GET", PeopleCall::StateOrders.path(), "").body.contains("weekly");
    assert_eq!([lists_schedule(&world.alice), lists_schedule(&world.victor)], [true, false]);
    // Whether they read the order, the saved script and the log.
    for (rule, expected) in [
        (rule("exec,logs", "env=prod"), [true, false, true]),
        (rule("exec,schedule", "env=prod"), [true, false, false]),
        (rule("exec,schedule:weekly2", "env=test"), [false, false, false]),
        (rule(&script, "env=prod"), [true, true, false]),
        (rule("exec,logs", "env=test"), [false, false, false]),
        (rule("restart,logs:nginx.service", "*"), [false, false, true]),
        (rule("stack,logs:ssh.service", "*"), [false, false, false]),
        (AccessRule { until: Some(site.at), ..rule(&format!("logs,{script}"), "*") }, [false, false, false]),
    ] {
        permit(&site, &mut world, rule.clone());
        let get = |path: &str| call(&site, &world.victor, "GET", path, "").body;
        let session = cookie(&open(&site, &make_link(&site, &world.victor)));
        let page = |path: &str| call_in_session(&site, &session, "GET", path, "").body;
        let reads_order = [
            get(&PeopleCall::Draft.path_for(&code)).contains(SCRIPT),
            get(&PeopleCall::JobResults.path_for(&code)).contains(OUTPUT),
            get(&PeopleCall::job_result_path(&code, node.id())).contains(OUTPUT),
            page(&format!("/orders/{code}")).contains("| uptime"),
            page(&format!("/orders/{code}")).contains("\nsecret</pre>"),
        ];
        let may_schedule = rule.to_string().contains("schedule on");
        assert_eq!(get(PeopleCall::StateOrders.path()).contains("weekly"), may_schedule, "{rule}");
        let reads_script = [
            get(&PeopleCall::Script.path_for(&"saved")).contains(SCRIPT),
            get(PeopleCall::Scripts.path()).contains("\"saved\""),
            page("/scripts").contains("data-key=\"saved\""),
        ];
        let query = call(&site, &world.victor, "POST", &PeopleCall::Ask.path_for(node.id()), &logs).code();
        assert_ne!(query, "invalid_onboarding_request");
        let found = (reads_order, reads_script, query != "role_required");
        assert_eq!(found, ([expected[0]; 5], [expected[1]; 3], expected[2]), "{rule}");
    }
}

#[test]
fn drafts_and_buttons_follow_the_rules() {
    let (site, mut world, node) = fleet();
    site.set_labels(node.id(), "env=prod");
    let (name, alices) = (node.node.hostname.to_string(), world.draft(OrderKind::Restart, |_| ()));
    let code = OrderId::from_head_json(&alices.head_json).verification_code();
    assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &json!(alices).to_string()).status, 200);
    for (nodes, is_inside) in [("elsewhere", false), (&name, true)] {
        permit(&site, &mut world, rule("restart", nodes));
        let send = |method, path: &str, body: String| call(&site, &world.victor, method, path, &body).status == 200;
        let add = |kind, owner: &lucia_proto::test_support::TestOwner| {
            let draft = world.draft(kind, |head| head.owner = owner.id.clone());
            send("POST", PeopleCall::AddDraft.path(), json!(draft).to_string())
        };
        assert_eq!(add(OrderKind::Restart, &world.victor), is_inside);
        assert!(!add(OrderKind::Exec, &world.victor) && !add(OrderKind::Exec, &world.alice));
        assert!(!send("DELETE", &PeopleCall::DropDraft.path_for(&code), String::new()));
        let signature = json!(world.victor.sign(&alices)).to_string();
        assert!(!send("POST", &PeopleCall::Sign.path_for(&code), signature), "it needs no second signature");

        let session = cookie(&open(&site, &make_link(&site, &world.victor)));
        let page = |path: &str| call_in_session(&site, &session, "GET", path, "").body;
        let server = page(&format!("/servers/{}", node.id()));
        assert_eq!([server.contains("/restart#nodes="), page("/restart").contains(node.id().as_str())], [is_inside; 2]);
        for never in ["/run#nodes=", "/logs", "/scripts", "tab=settings", "data-act=\"draft\""] {
            assert!(!server.contains(never), "{never}");
        }
        assert!(page("/owners").contains(&format!("restart on {nodes}, no end")));
    }
}

#[test]
fn second_signature_counts_only_within_rules() {
    let (site, mut world, node) = fleet();
    site.set_labels(node.id(), "env=prod");
    world.change_roster(|roster| roster.policy = roster.policy.clone().with_default(Rule::TwoOwners));
    let alices = world.draft(OrderKind::Restart, |_| ());
    let path = PeopleCall::Sign.path_for(&OrderId::from_head_json(&alices.head_json).verification_code());
    assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &json!(alices).to_string()).status, 200);
    for (nodes, is_inside) in [("elsewhere", false), (node.node.hostname.as_str(), true)] {
        permit(&site, &mut world, rule("restart", nodes));
        let reply = call(&site, &world.victor, "POST", &path, &json!(world.victor.sign(&alices)).to_string());
        assert_eq!(reply.status == 200, is_inside, "{}", reply.body);
    }
}

#[test]
fn url_and_script_of_a_check_are_hidden_from_viewers() {
    let (site, world, node) = fleet();
    site.set_labels(node.id(), "env=prod");
    let http = json!({"http": {"url": "https://me:s3cret@shop.test/s3cret?key=s3cret", "text": "s3cret"}});
    let script = json!({"script": {"interpreter": "sh", "script": SCRIPT, "user": "mq", "arguments": ["s3cret"]}});
    let (session, token) = (cookie(&open(&site, &make_link(&site, &world.victor))), token(&site, &world));
    for (name, probe) in [("shop", http), ("queue", script)] {
        let body = json!({"name": name, "plan": {"probe": probe, "everySeconds": 60, "timeoutSeconds": 10}});
        let body = Body::parse(OrderKind::Check, &body.to_string()).unwrap();
        let draft = Draft::new(world.head(OrderKind::Check), &body).unwrap();
        let code = OrderId::from_head_json(&draft.head_json).verification_code();
        assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &json!(draft).to_string()).status, 200);
        let signature = json!(world.alice.sign(&draft)).to_string();
        assert_eq!(call(&site, &world.alice, "POST", &PeopleCall::Sign.path_for(&code), &signature).status, 200);

        let shows = |text: String| ["s3cret", SCRIPT, "| uptime"].iter().any(|secret| text.contains(secret));
        assert!(shows(call(&site, &world.bob, "GET", &PeopleCall::Draft.path_for(&code), "").body));
        assert!(call(&site, &world.victor, "GET", PeopleCall::Checks.path(), "").body.contains(name));
        for row in PeopleCall::ALL.iter().filter(|row| row.method() == "GET" && row.member_access().is_some()) {
            let path = row.path().replace("{id}", node.id().as_str()).replace("{code}", code.as_str());
            assert!(!shows(call(&site, &world.victor, "GET", &path, "").body), "{path}");
            assert!(!shows(with_token(&site, &token, "GET", &path, "").body), "{path}");
        }
        for path in ["/checks", "/orders", "/audit", &format!("/orders/{code}")] {
            let page = call_in_session(&site, &session, "GET", path, "");
            assert_eq!((page.status, page.body.contains(name), shows(page.body)), (200, true, false), "{path}");
        }
    }
}
