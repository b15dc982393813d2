//! Scripts, restarts and labels on the page, in a real browser.

use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::sign_in::PasskeyForm;
use lucia_people::api::waves::RolloutView;
use lucia_proto::base::digest::Digest;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::agent;
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatReply};
use lucia_proto::node::output::{JobOutput, OutputBuffer};
use lucia_proto::node::report::{BodyCall, BodyProof, Purpose};
use lucia_proto::node::requests::{RequestsReply, RequestsReport};
use lucia_proto::orders::{Body, Interpreter, OrderId, OrderKind, Terms};
use lucia_proto::owners::owner::{KeyUse, OwnerKey};
use lucia_proto::owners::policy::{OrderPolicy, Rule};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::test_support::OrderWorld;
use serde_json::{Value, json};

use crate::machine::Machine;
use crate::owners::{call, publish_roster, site_with_owners};
use crate::page_orders::{element_text, latest_draft, sign, signed_in, wait_for_state};
use crate::sign_in::{add_passkey, call_in_session, cookie, origin, sign_in_with_passkey};
use crate::site::{Site, request};
use crate::slow::wait_until;
use crate::system::axe::{findings, load_axe};
use crate::webdriver::Browser;

pub(crate) const START: &str = "01010101010101010101010101010101";
const SCRIPT: &str = "#!/bin/bash\necho 'sécret' && df -h /";
pub(crate) const HOSTILE: &str =
    "sécret </pre><img src=x onerror=\"window.hacked=1\">\n\u{1b}[2J\u{202e}<script>window.hacked=1</script>\n";

/// A heartbeat of a current agent that allows scripts only. Returns the order in the reply.
pub(crate) fn beat(site: &Site, world: &OrderWorld, node: &Machine, accepted: &[OrderId]) -> Option<OrderId> {
    let policy =
        OrderPolicy::forbid_all().with_rule(OrderKind::Exec, Rule::Allow).with_rule(OrderKind::ExecStop, Rule::Allow);
    let outcomes: Vec<Value> = accepted.iter().map(|order| json!({"intent": order})).collect();
    let mut beat = json!(node.heartbeat_report());
    beat["startId"] = json!(START);
    beat["features"] = json!(agent::supported_features());
    beat["extensions"] = json!(agent::heartbeat_extensions("0.4.0", &policy));
    beat["orders"] = json!({"bundleVersion": world.bundle.bundle().version, "rosterVersion": world.roster.version(), "outcomes": outcomes});
    let beat: Heartbeat = serde_json::from_str(&beat.to_string()).unwrap();
    let reply: HeartbeatReply = node.node_call(site, Endpoint::Heartbeat, node.sign(site, &beat)).read();
    Some(reply.orders?.order?.id())
}

/// A `results` call with one entry in one of its lists.
pub(crate) fn report(site: &Site, node: &Machine, list: &str, entry: Value) {
    let mut body = json!({"startId": START, "running": [], "results": [], "answers": []});
    body[list] = json!([entry]);
    let body = body.to_string();
    let hash = BodyProof {
        node_id: node.id().clone(),
        purpose: Purpose::RequestResult,
        body_sha256: Digest::of(body.as_bytes()),
    };
    let call = json!(BodyCall { certificate_pem: node.certificate.clone(), proof: node.sign(site, &hash), body });
    assert_eq!(site.send(&request("POST", &Endpoint::Results.path_for(node.id()), &[], &call.to_string())).status, 200);
}

pub(crate) fn hostile_output() -> JobOutput {
    let mut buffer = OutputBuffer::default();
    buffer.push(HOSTILE.as_bytes());
    buffer.snapshot()
}

/// Submits the form, which leads to its order's page.
fn submit(site: &Site, world: &OrderWorld, browser: &Browser) -> (VerificationCode, DraftView) {
    browser.click("[data-jobs] [type=submit]");
    browser.wait_for_element("#progress");
    shown_draft(site, world, browser)
}

/// Signs every wave of a rollout.
fn sign_waves(site: &Site, world: &OrderWorld, code: &VerificationCode) -> Vec<OrderId> {
    let get = |path: String| call(site, &world.alice, "GET", &path, "");
    let rollout: RolloutView = get(PeopleCall::Rollout.path_for(code)).read();
    let codes = rollout.waves.iter().map(|wave| wave.order.verification_code());
    codes.map(|code| sign(site, world, &code, &get(PeopleCall::Draft.path_for(&code)).read())).collect()
}

/// Returns the order whose page the browser shows.
pub(crate) fn shown_draft(site: &Site, world: &OrderWorld, browser: &Browser) -> (VerificationCode, DraftView) {
    let code = browser.path().strip_prefix("/orders/").unwrap().parse().unwrap();
    let view = call(site, &world.alice, "GET", &PeopleCall::Draft.path_for(&code), "").read();
    (code, view)
}

/// Follows the link that a server's page shows once it has drafted an order.
pub(crate) fn open_drafted_order(browser: &Browser) {
    browser.wait_for_text("View the order");
    browser.run("[...document.links].find((link) => link.innerText === 'View the order').click()");
    browser.wait_for_text("the order needs a signature");
}

pub(crate) fn take_screenshots(browser: &Browser, name: &str) {
    for (width, scheme) in [(360, "light"), (390, "dark"), (1280, "dark"), (1280, "light")] {
        browser.set_width(width);
        browser.set_color_scheme(scheme);
        assert!(browser.is_true("document.documentElement.scrollWidth <= innerWidth"), "{name} is too wide at {width}");
        browser.screenshot_whole_page(&format!("job-{name}-{width}-{scheme}"));
    }
}

/// Gives alice a passkey that signs stops on this page.
fn allow_stops_on_the_page(site: &Site, world: &mut OrderWorld, browser: &Browser) {
    browser.add_authenticator();
    browser.go("/passkeys");
    browser.type_in("#orders-label", "laptop");
    browser.click("#orders-form button");
    let text = "document.getElementById('orders-text').value";
    browser.until("the passkey", |browser| browser.is_true(text));
    let form: PasskeyForm = serde_json::from_str(browser.run(&format!("return {text}")).as_str().unwrap()).unwrap();
    world.change_roster(|roster| {
        (roster.page_kinds, roster.page_origin) = (vec![OrderKind::ExecStop].into(), Some(origin(site)));
        let (public_key_pem, credential_id) =
            (form.parse_public_key().unwrap().to_pem(), Some(form.credential_id.clone()));
        roster.owners[0].keys.push(OwnerKey { key_use: KeyUse::OrderPasskey, public_key_pem, credential_id });
    });
    publish_roster(site, world);
}

#[test]
fn only_owners_see_and_find_a_script_by_name() {
    let (site, world) = site_with_owners();
    let nodes = [1, 2].map(|number| Machine::managed(&site, number).id().clone());
    add_passkey(&site, 71, &world.alice);
    add_passkey(&site, 72, &world.victor);
    let [owner, viewer] = [71, 72].map(|number| cookie(&sign_in_with_passkey(&site, number)));
    let script = lucia_proto::orders::Script::new(b"#!/bin/sh\nset -eu\n\n  hunter2 --now\nreboot\n").unwrap();
    let body = json!({"interpreter": "sh", "script": script, "timeoutSeconds": 60}).to_string();
    let form = json!({"kind": "exec", "nodes": nodes, "body": body}).to_string();
    let view: DraftView = call_in_session(&site, &owner, "POST", PeopleCall::MakeDraft.path(), &form).read();
    let code = view.draft.parse().unwrap().verification_code();
    let page = |cookie: &str, path: &str| call_in_session(&site, cookie, "GET", path, "").body;
    for path in ["/orders".to_owned(), "/orders?q=hunter".to_owned(), format!("/orders/{code}")] {
        assert!(page(&owner, &path).contains("“hunter2 --now …” on 2 servers"), "{path}");
        assert!(!page(&viewer, &path).contains("hunter2"), "{path}");
    }
    assert!(!page(&viewer, "/orders?q=hunter").contains(code.as_str()));
    for path in [
        "/orders?q=REBOOT",
        "/audit?q=REBOOT",
        "/export/orders",
        "/export/audit?q=reboot",
        "/api/host/audit/acts?q=reboot",
    ] {
        assert!(page(&owner, path).contains("hunter2") && !page(&viewer, path).contains("hunter2"), "{path}");
    }
    let server = format!("/servers/{}", nodes[0]);
    assert!(page(&owner, &server).contains("hunter2") && !page(&viewer, &server).contains("hunter2"));

    let saved = json!({"name": "nightly", "interpreter": "sh", "script": script}).to_string();
    assert_eq!(call(&site, &world.alice, "POST", PeopleCall::SaveScript.path(), &saved).status, 200);
    for path in ["/orders?q=NIGHTLY", "/export/orders?q=NIGHTLY"] {
        assert!(page(&owner, path).contains(code.as_str()) && !page(&viewer, path).contains(code.as_str()), "{path}");
    }
    assert!(page(&owner, "/export/orders").contains("nightly") && !page(&viewer, "/export/orders").contains("nightly"));
}

mod system {
    use super::*;

    #[test]
    fn saved_script_runs_stops_and_its_output_is_escaped() {
        let axe = load_axe();
        let (site, mut world) = site_with_owners();
        let [quick, slow, old] = [1, 2, 3].map(|number| Machine::managed(&site, number));
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        allow_stops_on_the_page(&site, &mut world, &browser);
        assert_eq!([&quick, &slow].map(|node| beat(&site, &world, node, &[])), [None; 2]);

        browser.go("/scripts");
        browser.click("[data-act=new-script]");
        browser.wait_for_element("dialog[open]");
        browser.type_in("#script-name", "disk-usage");
        browser.type_in("#script", SCRIPT);
        take_screenshots(&browser, "new-script");
        browser.click("#script-form button");
        browser.wait_for_message(false);
        take_screenshots(&browser, "scripts");
        browser.click("a[href='/run#script=disk-usage']");
        browser.until("the saved script", |browser| browser.is_true("document.getElementById('saved')?.value"));
        browser.click("[data-act=check-shown]");
        browser.wait_for_text("update lucia-node-agent");
        assert!(element_text(&browser, "warnings").contains(&format!("for {}:", old.node.hostname)));
        browser.type_in("#arguments", "--force\ntwo words\n");
        browser.type_in("#environment", "REGION=e=u");
        take_screenshots(&browser, "run");
        let (code, view) = submit(&site, &world, &browser);
        let Body::Exec(exec) = view.draft.parse().unwrap().body().clone() else { panic!("another kind") };
        assert_eq!(
            (exec.script.inline_text().unwrap(), exec.interpreter, exec.user()),
            (SCRIPT, Interpreter::Bash, "root")
        );
        let environment = json!([{"name": "REGION", "value": "e=u"}]);
        assert_eq!(json!(exec.inputs), json!({"arguments": ["--force", "two words"], "environment": environment}));
        browser.wait_for_text("update lucia-node-agent");
        take_screenshots(&browser, "unsigned");

        browser.run("window.here = true");
        let order = sign(&site, &world, &code, &view);
        for node in [&quick, &slow] {
            assert_eq!(beat(&site, &world, node, &[]), Some(order));
            beat(&site, &world, node, &[order]);
            report(&site, node, "running", json!(order));
        }
        browser.wait_for_text("2 running");
        let (now, row) = (site.now(), |node: &Machine| format!("li[data-key='{}']", node.id()));
        let shows_output = |node: &Machine| {
            let text = format!("return document.querySelector(\"{} pre\")?.textContent", row(node));
            browser.until("the escaped output", |browser| browser.run(&text) == json!(hostile_output().escaped_text()));
        };
        let summary = json!({"end": "done", "exitCode": 3, "startedAt": now, "endedAt": now});
        report(&site, &quick, "results", json!({"order": order, "summary": summary, "output": hostile_output()}));
        shows_output(&quick);

        browser.click("[data-act=so-far]");
        let waits = json!({"nodeId": slow.id(), "purpose": "requests", "startId": START, "running": [order]});
        let waits: RequestsReport = serde_json::from_str(&waits.to_string()).unwrap();
        let wait = |_| slow.node_call(&site, Endpoint::Requests, slow.sign(&site, &waits)).read::<RequestsReply>();
        let ask = (0..3).map(wait).find_map(|reply| reply.asks.first().cloned()).unwrap();
        let so_far = json!({"state": "running", "output": hostile_output()}).to_string();
        report(&site, &slow, "answers", json!({"id": ask.id, "body": so_far}));
        shows_output(&slow);
        assert_eq!(browser.errors(), [""; 0]);
        take_screenshots(&browser, "running");

        browser.click(&format!("{} [data-act=stop]", row(&slow)));
        wait_for_state(&browser, "#draft-state", DraftState::Signed);
        let stop = latest_draft(&site, &world, &browser).1.draft;
        assert_eq!(stop.body, json!({"order": order}).to_string());
        assert_eq!(beat(&site, &world, &slow, &[]), Some(OrderId::from_head_json(&stop.head_json)));
        let summary = json!({"end": "stopped", "startedAt": now, "endedAt": now});
        report(&site, &slow, "results", json!({"order": order, "summary": summary, "output": JobOutput::default()}));
        browser.wait_for_text("1 failed, 1 stopped, 1 waiting");
        browser.until("no output so far", |browser| !browser.is_true("document.querySelector('[data-own]')"));
        assert!(browser.is_true("window.here && !window.hacked && !document.querySelector('main img, main script')"));
        take_screenshots(&browser, "stopped");

        add_passkey(&site, 72, &world.victor);
        let (path, viewer) = (format!("/orders/{code}"), cookie(&sign_in_with_passkey(&site, 72)));
        for path in [&path, &format!("{path}?node={}", quick.id()), "/orders", "/scripts", "/run"] {
            let answer = call_in_session(&site, &viewer, "GET", path, "");
            assert!(
                answer.status == 200 && !answer.body.contains("sécret") && !answer.body.contains("disk-usage"),
                "{path}"
            );
        }
        browser.go(&format!("/run#again={code}"));
        browser.wait_for_text("3 selected");
        assert_eq!(submit(&site, &world, &browser).1.draft.body, view.draft.body);
        browser.with_each_document(&axe);
        assert_eq!([findings(&browser, &path), findings(&browser, "/scripts")].concat(), [""; 0]);
        browser.run("window.confirm = () => true");
        browser.click("[data-act=remove-script]");
        browser.wait_for_element("[data-live=scripts] .empty");
    }

    #[test]
    fn nodes_are_labelled_and_restarted_by_label() {
        let (site, world) = site_with_owners();
        let [db, other] = [1, 2].map(|number| Machine::managed(&site, number));
        beat(&site, &world, &db, &[]);
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        for (node, labels) in [(&other, "role=db2"), (&db, "rack=b role=db")] {
            browser.go(&format!("/servers/{}", node.id()));
            browser.open_tab("settings");
            browser.type_in("#labels", labels);
            browser.click("#labels-form button");
            open_drafted_order(&browser);
            labels.split(' ').for_each(|label| browser.wait_for_text(label));
            site.set_labels(node.id(), &labels.replace(' ', ","));
        }
        browser.go(&format!("/servers/{}", db.id()));
        browser.open_tab("settings");

        browser.screenshot("job-labels");
        browser.run("scrollTo(0, 0)");
        take_screenshots(&browser, "server");
        browser.go("/");
        take_screenshots(&browser, "servers");
        browser.type_in("#fleet-filter", "role=db");
        browser.click("#select-all");
        browser.click("[data-path='/restart']");
        browser.wait_for_text("lucia-node-agent policy allow restart");
        browser.click("[value=restart-service]");
        browser.wait_for_text("lucia-node-agent policy allow restart-service");
        browser.type_in("#service", "nginx");
        take_screenshots(&browser, "restart");
        let draft = submit(&site, &world, &browser).1.draft;
        let head = draft.parse().unwrap().head().clone();
        assert_eq!((draft.body.as_str(), head.nodes), (r#"{"service":"nginx.service"}"#, vec![db.id().clone()]));
        assert!(
            matches!(head.terms, Terms::Once { not_after, .. } if not_after.since(head.issued_at).as_secs() == 3600)
        );
        assert_eq!(browser.errors(), [""; 0]);
    }

    #[test]
    fn rollout_whose_first_wave_was_stopped_shows_stopped() {
        let (site, world) = site_with_owners();
        let nodes = [1, 2].map(|number| Machine::managed(&site, number));
        nodes.iter().for_each(|node| assert_eq!(beat(&site, &world, node, &[]), None));
        let browser = signed_in(&site, &world);
        browser.go("/run");
        browser.type_in("#script", "uptime");
        browser.click("[data-act=check-shown]");
        browser.click("#in-waves");
        browser.wait_for_element("#wave-fields:enabled");
        browser.run("document.getElementById('stop-after').value = 2");
        let code = submit(&site, &world, &browser).0;
        let waves = sign_waves(&site, &world, &code);
        for (at, mut summary) in [(0, json!({"end": "stopped"})), (1, json!({"end": "done", "exitCode": 0}))] {
            wait_until("its wave", || {
                site.advance_clock(Duration::from_secs(1));
                nodes.iter().any(|node| beat(&site, &world, node, &[]) == Some(waves[at]))
            });
            (summary["startedAt"], summary["endedAt"]) = (json!(site.now()), json!(site.now()));
            let result = json!({"order": waves[at], "summary": summary, "output": JobOutput::default()});
            report(&site, &nodes[at], "results", result);
        }
        for (path, tag) in [(format!("/orders/{code}"), "[data-rollout-state]"), ("/orders".to_owned(), ".orders .tag")]
        {
            browser.go(&path);
            wait_for_state(&browser, &format!("{tag}:not(.ok)"), DraftState::Stopped);
        }
    }

    #[test]
    fn script_runs_in_waves_and_is_stopped_and_retried() {
        let (site, world) = site_with_owners();
        let nodes = [1, 2, 3].map(|number| Machine::managed(&site, number));
        nodes.iter().for_each(|node| assert_eq!(beat(&site, &world, node, &[]), None));
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        let submit_waves = || {
            let (code, first) = submit(&site, &world, &browser);
            (sign_waves(&site, &world, &code), first.draft.body)
        };
        let start = |node: &Machine, order: OrderId| {
            wait_until("its wave", || {
                site.advance_clock(Duration::from_secs(1));
                beat(&site, &world, &nodes[0], &[]).or_else(|| beat(&site, &world, node, &[])) == Some(order)
            });
            report(&site, node, "running", json!(order));
        };
        let end = |node: &Machine, order: OrderId, exit: u8| {
            let summary = json!({"end": "done", "exitCode": exit, "startedAt": site.now(), "endedAt": site.now()});
            report(&site, node, "results", json!({"order": order, "summary": summary, "output": JobOutput::default()}));
        };
        browser.go("/run");
        browser.type_in("#script", "uptime");
        browser.click("[data-act=check-shown]");
        browser.wait_for_text("3 selected");
        browser.click("#in-waves");
        browser.wait_for_element("#wave-fields:enabled");
        take_screenshots(&browser, "run-in-waves");
        let (waves, body) = submit_waves();
        assert_eq!(waves.len(), 3);
        start(&nodes[0], waves[0]);
        end(&nodes[0], waves[0], 0);
        start(&nodes[1], waves[1]);

        // This is the page of the first wave, and the stop must name the second.
        browser.wait_for_text("1 done, 1 running, 1 waiting");
        // A refresh updates the counts before the rows.
        browser.until("one node to stop", |browser| {
            browser.is_true("document.querySelectorAll('li [data-act=stop]').length === 1")
        });
        take_screenshots(&browser, "script-waves");
        browser.click("[data-act=stop-rollout]");
        assert_eq!(latest_draft(&site, &world, &browser).1.draft.body, json!({"order": waves[1]}).to_string());
        // The wave succeeds before anyone has signed the stop.
        end(&nodes[1], waves[1], 0);

        let first_page = format!("/orders/{}", waves[0].verification_code());
        browser.go(&first_page);
        browser.wait_for_text("2 done, 1 skipped");
        assert!(browser.is_true("document.querySelector('[data-rollout-state]').textContent === 'stopped'"));
        browser.click("[data-key=retry] a");
        browser.wait_for_text("1 selected");
        let (code, again) = submit(&site, &world, &browser);
        assert_eq!(again.draft.body, body);
        sign(&site, &world, &code, &again);
        browser.go(&first_page);
        browser.wait_for_element(&format!("[data-key=retries] a[href='/orders/{code}']"));
        assert!(!browser.is_true("document.querySelector('[data-key=retry]')"));
        take_screenshots(&browser, "retried");
        browser.go(&format!("/audit?by=alice&node={}&q=uptime", nodes[2].node.hostname));
        let results = "return [...document.querySelectorAll('#entries .tag')].map((tag) => tag.textContent)";
        assert_eq!(browser.run(results), json!(["signed", "stopped"]));
        take_screenshots(&browser, "acts");

        let form =
            json!({"kind": "restart-service", "nodes": [nodes[0].id()], "body": r#"{"service":"nginx.service"}"#});
        let restart: DraftView = call(&site, &world.alice, "POST", "/api/host/drafts", &form.to_string()).read();
        let code = restart.draft.parse().unwrap().verification_code();
        for other in [&code, &waves[0].verification_code()] {
            browser.go("/");
            browser.go(&format!("/restart#again={other}"));
            browser.wait_for_text("does not name a signed order");
        }
        sign(&site, &world, &code, &restart);
        browser.go("/");
        browser.go(&format!("/restart#again={code}"));
        browser.wait_for_text("1 selected");
        assert_eq!(submit(&site, &world, &browser).1.draft.body, restart.draft.body);
        assert_eq!(browser.errors(), [""; 0]);
    }
}
