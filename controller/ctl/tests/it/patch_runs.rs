//! What `updates install` and `reboot` sign, and for which nodes.

use lucia_people::api::waves::RolloutDrafts;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::{Body, OrderId, OrderKind};
use lucia_proto::test_support::{OrderWorld, TestNode};
use serde_json::{Value, json};

use crate::jobs::{answer, exited_stage, output_json, serve, serve_progress, summary_json};
use crate::orders::{
    accept_draft, accept_signature, assert_accepted, serve_node, serve_nodes, serve_roster, submitted_order,
};
use crate::server::{AGENTS, Step, respond_with};
use crate::updates_and_logs::rollout_json;
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, world};

fn steps(world: &OrderWorld, more: impl IntoIterator<Item = Step>) -> Vec<Step> {
    [serve_roster(world), serve_nodes(world)].into_iter().chain(more).collect()
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Both nodes have the same offer, so only the first is asked for it.
fn serve_offer(world: &OrderWorld) -> [Step; 2] {
    let line = |node: &TestNode| {
        json!({"nodeId": node.node_id, "hostname": node.hostname, "state": "Online", "activity": "Idle", "checkedAt": world.now,
            "count": 3, "securityCount": 2, "keptBack": 1, "restartRequired": false, "offer": Digest::ZERO})
    };
    let packages = [("linux-image", true), ("openssl", true), ("zsh", false)]
        .map(|(name, security)| json!({"name": name, "current": "1", "candidate": "2", "security": security}));
    let uncounted = [("linux-image-2", true, false), ("docker.io", false, true)].map(|(name, is_new, is_docker)| {
        json!({"name": name, "candidate": "3", "security": true, "isNew": is_new, "needsHeldToo": is_docker})
    });
    let updates = json!({"state": "Idle", "checkedAt": world.now, "count": 3, "securityCount": 2, "restartRequired": false,
        "packages": packages, "detail": {"keptBack": {"count": 0, "first": []}, "otherUpgraders": [],
        "offer": {"digest": Digest::ZERO, "uncounted": uncounted}}});
    [
        respond_with(
            "GET /api/host/updates",
            &json!({"serverTime": world.now, "nodes": [line(&world.node), line(&world.other)]}),
        ),
        serve_node(world, "", &format!(r#","updates":{updates}"#)),
    ]
}

#[test]
fn options_choose_the_versions_that_are_shown_and_signed() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    for (options, upgrades, additions) in [
        ("", "linux-image,openssl,zsh=2", "linux-image-2=3"),
        ("--security", "linux-image,openssl=2", "linux-image-2=3"),
        ("--held-too --exclude linux-*,zsh", "docker.io=3 openssl=2", ""),
        ("--only nothing", "", ""),
    ] {
        let server = serve(
            &world,
            &site,
            steps(&world, serve_offer(&world).into_iter().chain([accept_draft(), accept_signature()])),
        );
        let run = site.run(&words(&format!("updates install n7 --yes --no-wait {options}")));
        let order = submitted_order(&server.finish());
        assert_accepted(&world, &order, OrderKind::InstallUpdates);
        let body: Value = serde_json::from_str(&order.body).unwrap();
        assert_eq!(body["versions"], json!({"upgrades": upgrades, "additions": additions}), "{options}");
        for group in words(upgrades).into_iter().chain(words(additions)) {
            assert_exit(&run, 0, &group.replace(',', ", ").replace('=', " "));
        }
    }
}

#[test]
fn dry_run_names_each_versions_nodes_and_orders_nothing() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let server = serve(&world, &site, steps(&world, serve_offer(&world)));
    let run = site.run(&words("updates install --all --exclude linux*,zsh --dry-run --json"));
    server.finish();
    let report: Value = serde_json::from_slice(&run.stdout).unwrap();
    assert_eq!(report["packages"], json!([{"name": "openssl", "version": "2", "isNew": false, "nodes": ["n7", "n8"]}]));
}

#[test]
fn risky_jobs_start_with_one_node_unless_all_at_once() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    for command in ["updates install --latest", "reboot", "restart --service nginx"] {
        let waves = [answer("POST /api/host/rollouts", rollout_json(&[])), accept_signature(), accept_signature()];
        let server = serve(&world, &site, steps(&world, waves));
        assert_exit(&site.run(&words(&format!("{command} --all --yes --no-wait"))), 0, "");
        let plan: RolloutDrafts = serde_json::from_str(&server.finish()[2].body).unwrap();
        assert_eq!((plan.wave_count(), plan.rules.stop_after, plan.rules.all_at_once), (2, 1, false), "{command}");

        let server = serve(&world, &site, steps(&world, [accept_draft(), accept_signature()]));
        assert_exit(&site.run(&words(&format!("{command} --all --all-at-once --yes --no-wait"))), 0, "");
        let draft = lucia_proto::orders::OrderHead::parse(&submitted_order(&server.finish()).head_json).unwrap();
        assert_eq!(draft.nodes.len(), 2, "{command}");
    }
}

#[test]
fn old_agent_is_named_and_gets_no_unreadable_order() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    site.write("drain.sh", "#!/bin/bash\ndrain\n", 0o644);
    let (drain, old) = (site.path("drain.sh"), &world.other);
    let line = json!({"nodeId": old.node_id, "hostname": old.hostname, "kinds": [], "missingFeatures": ["patch-runs"]});
    let agents = || respond_with(AGENTS, &json!({"serverTime": world.now, "agents": [line]}));

    let server = serve(&world, &site, steps(&world, [agents(), accept_draft(), accept_signature()]));
    let run = site.run(&["reboot", "--all", "--before", path_arg(&drain), "--yes", "--no-wait"]);
    assert_exit(&run, 2, "luciactl agents update");
    let (body, nodes, _) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::Restart);
    assert!(matches!(body, Body::Restart(restart) if restart.steps.has_scripts()));
    assert!(nodes == [world.node.node_id.clone()] && output_text(&run).contains("| drain"));

    let server = serve(&world, &site, steps(&world, [agents()]));
    assert_exit(&site.run(&words("updates install n8 --yes")), 2, "--latest");
    server.finish();

    let server = serve(&world, &site, steps(&world, [agents(), accept_draft(), accept_signature()]));
    assert_exit(&site.run(&words("updates install n8 --latest --yes --no-wait")), 0, "Warning for n8");
    assert_eq!(submitted_order(&server.finish()).body, r#"{"scope":"all","heldToo":false}"#);
}

#[test]
fn same_as_signs_what_a_successful_order_installed() {
    let world = world();
    let (site, earlier) = (Workstation::alice(&world, 1), OrderId::from_head_json("1"));
    let (id, now, summary, output) = (&world.node.node_id, world.now, summary_json(r#""done""#), output_json(b""));
    let none = r#"{"count":0,"first":[]}"#;
    let results = |count: u32| {
        let text = format!(
            r#"{{"last":1,"hasMore":false,"results":[{{"nodeId":"{id}","receivedAt":"{now}","result":{{"order":"{earlier}",{summary},
            "output":{output},"updates":{{"upgraded":{{"count":{count},"first":[{{"name":"openssl","from":"1","to":"2"}}]}},
            "added":{{"count":1,"first":[{{"name":"libnew","to":"3"}}]}},"keptBack":{none},"configFiles":{none},"restartRequired":false}}}}}}]}}"#
        );
        answer(format!("GET /api/host/orders/{}/results?after=0", earlier.verification_code()), text)
    };
    let command = format!("updates install n7 --same-as {} --yes --no-wait", earlier.verification_code());
    // An order that failed, and a result that lists only some packages.
    for (exit_code, count) in [(1, 1), (0, 101)] {
        let server = serve(
            &world,
            &site,
            steps(&world, [serve_progress("", &[&exited_stage(exit_code, true)]), results(count)]),
        );
        assert_exit(&site.run(&words(&command)), 75, "nothing was ordered");
        server.finish();
    }
    let calls = [serve_progress("", &[&exited_stage(0, true)]), results(1), accept_draft(), accept_signature()];
    let server = serve(&world, &site, steps(&world, calls));
    assert_exit(&site.run(&words(&command)), 0, "openssl 2");
    assert_eq!(
        submitted_order(&server.finish()).body,
        r#"{"scope":"all","heldToo":false,"versions":{"upgrades":"openssl=2","additions":"libnew=3"},"exact":true}"#
    );
}

#[test]
fn oversized_order_is_refused_before_it_is_shown() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    site.write("long.sh", &"#".repeat(16_000), 0o644);
    let long = site.path("long.sh");
    let server = serve(&world, &site, steps(&world, []));
    let run = site.run(&["reboot", "n7", "--before", path_arg(&long), "--after", path_arg(&long), "--yes", "--json"]);
    assert_exit(&run, 64, "order_too_large");
    server.finish();
}
