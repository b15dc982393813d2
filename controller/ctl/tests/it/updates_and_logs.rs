//! Updates, rollouts, logs and services.

use std::time::Duration;

use lucia_people::api::jobs::QueryForm;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::waves::RolloutDrafts;
use lucia_proto::base::json;
use lucia_proto::orders::{Body, Draft, InstallUpdates, OrderHead, OrderId, OrderKind, SignedOrder, UpdateScope};
use lucia_proto::test_support::{OrderWorld, TestNode};

use crate::jobs::{answer, exited_stage, output_json, serve, serve_labels, summary_json, waiting_stage};
use crate::orders::{
    accept_draft, accept_signature, assert_accepted, serve_node, serve_nodes, serve_roster, view_signed_by_bob,
};
use crate::server::{Caller, HANG_UP, ROLLOUT, Step, refusal, respond_with, step};
use crate::workstation::{Workstation, assert_exit, normalize_output, output_text, world};

const RULES: &str = r#""rules":{"pauseSeconds":900,"stopAfter":1}"#;
const KEPT_BACK: &str = r#""keptBack":{"count":3,"first":[{"name":"docker.io","why":"engine"}]},"servicesToRestart":{"count":1,"first":["ssh.service"]}"#;

fn parse_json<T: serde::de::DeserializeOwned>(text: &str) -> T {
    json::from_str(text, 1 << 16, 12).unwrap()
}

fn node_fields(node: &TestNode) -> String {
    format!(r#""nodeId":"{}","hostname":"{}""#, node.node_id, node.hostname)
}

/// The fleet's table: the first node checked `age` seconds ago, and the other is offline.
pub(crate) fn serve_updates(world: &OrderWorld, activity: &str, count: u32, age: u64) -> Step {
    let (one, two, now, at) =
        (node_fields(&world.node), node_fields(&world.other), world.now, world.now.minus(Duration::from_secs(age)));
    let text = format!(
        r#"{{"serverTime":"{now}","nodes":[{{{one},"state":"Online","activity":"{activity}","checkedAt":"{at}","count":{count},
        "securityCount":1,"keptBack":3,"restartRequired":true,"otherUpgraders":["unattended-upgrades"],"message":"A source is gone."}},
        {{{two},"state":"Stale","count":0,"securityCount":0,"keptBack":0,"restartRequired":false}}]}}"#
    );
    answer("GET /api/host/updates", text)
}

fn serve_query(node: &TestNode, status: u16, text: impl Into<String>) -> Step {
    let text = text.into();
    step(format!("POST /api/host/nodes/{}/asks", node.node_id), Caller::Alice, move |_, _| (status, text))
}

fn install_draft(world: &OrderWorld, node: &TestNode, held_too: bool) -> Draft {
    let head = OrderHead { nodes: vec![node.node_id.clone()], ..world.head(OrderKind::InstallUpdates) };
    Draft::new(head, &Body::InstallUpdates(InstallUpdates::new(UpdateScope::All, held_too))).unwrap()
}

fn order_id(draft: &Draft) -> OrderId {
    OrderId::from_head_json(&draft.head_json)
}

pub(crate) fn wave_json(world: &OrderWorld, order: OrderId, number: usize, state: &str, stage: &str) -> String {
    let (node, now) = (node_fields([&world.node, &world.other][number - 1]), world.now);
    let why = if state == "started" { String::new() } else { format!(r#","why":"It is {state}.\u202e""#) };
    format!(
        r#"{{"serverTime":"{now}","version":1,"order":"{order}","kind":"install-updates","state":"signed","nodes":[{{{node},{stage}}}],
        "wave":{{"rollout":"1a2b-3c4d-5e6f","number":{number},"of":2,"state":"{state}"{why}}}}}"#
    )
}

pub(crate) fn rollout_json(waves: &[&str]) -> String {
    format!(r#"{{"code":"1a2b-3c4d-5e6f",{RULES},"waves":[{}]}}"#, waves.join(","))
}

#[test]
fn updates_services_and_usage_are_shown() {
    let world = world();
    let (site, one, now) = (Workstation::alice(&world, 1), &world.node, world.now);
    let more = format!(
        r#","hasEngine":true,"usage":{{"disks":[{{"mount":"/var","totalBytes":4096,"availableBytes":1024,"inodesPercent":7}}],
        "network":[{{"name":"eth0","receivedPerSecond":2048,"sentPerSecond":1}}]}},"updates":{{"state":"Idle","checkedAt":"{now}",
        "count":2,"securityCount":1,"restartRequired":true,"packages":[{{"name":"openssl","current":"1","candidate":"2","security":true}}],
        "detail":{{"listsFrom":"{now}",{KEPT_BACK},"otherUpgraders":["unattended-upgrades"]}}}}"#
    );
    let units = r#"{"services":{"units":{"count":2,"first":[{"name":"backup.service","active":"failed","sub":"failed"},
        {"name":"ssh.service","active":"active","sub":"running","restarts":0,"memoryBytes":4096}]}}}"#;
    let containers = r#"{"containers":{"containers":{"count":1,"first":[{"name":"web","image":"nginx","state":"running","restarts":2}]}}}"#;
    let package = r#"{"name":"zsh","current":"3","candidate":"4","security":false}"#;
    let rest = format!(r#"{{"checkUpdates":{{"started":false,"checkedAt":"{now}","packages":[{package}]}}}}"#);
    let (name, view, units) =
        (one.hostname.as_str(), || serve_node(&world, "", &more), || serve_query(one, 200, units));
    let cases: [(&[&str], _, _); 7] = [
        (&["updates"], vec![serve_updates(&world, "Idle", 2, 60)], 0),
        (
            &["updates", "--label", "role=db"],
            vec![serve_labels(&[&world.other]), serve_updates(&world, "Idle", 2, 60)],
            0,
        ),
        (&["updates"], vec![serve_updates(&world, "Failed", 0, 60)], 0),
        (&["updates", "--node", name], vec![view(), serve_query(one, 200, &rest)], 0),
        (&["services", name], vec![units(), view(), serve_query(one, 200, containers)], 0),
        (&["services", name, "--json"], vec![units(), serve_node(&world, "", "")], 0),
        (&["services", "--all"], vec![units(), serve_query(&world.other, 409, refusal("ask_failed"))], 2),
    ];
    let mut text = String::new();
    for (args, steps, status) in cases {
        let server = serve(&world, &site, [serve_nodes(&world)].into_iter().chain(steps).collect());
        let run = site.run(args);
        assert_exit(&run, status, "");
        server.finish();
        text += &format!("$ luciactl {}\n{}\n", args.join(" "), output_text(&run));
    }
    expect_test::expect_file!["snapshots/updates-and-logs.txt"].assert_eq(&normalize_output(&world, &text, &[]));
    serve(&world, &site, vec![serve_nodes(&world), view()]);
    assert_exit(&site.run(&["nodes", "show", name]), 0, "/var: 75 %");
}

#[test]
fn check_waits_for_the_new_count() {
    let world = world();
    let (site, before) = (Workstation::alice(&world, 1), world.now.minus(Duration::from_secs(60)));
    let old = || serve_updates(&world, "Idle", 2, 60);
    for (started, polls, status, count) in [
        (true, vec![old(), serve_updates(&world, "Idle", 7, 0)], 0, 7),
        (true, vec![serve_updates(&world, "Failed", 2, 60)], 2, 2),
        (false, vec![old()], 2, 2),
    ] {
        let check = serve_query(
            &world.node,
            200,
            format!(r#"{{"checkUpdates":{{"started":{started},"checkedAt":"{before}"}}}}"#),
        );
        let server = serve(&world, &site, [serve_nodes(&world), old(), check].into_iter().chain(polls).collect());
        assert_exit(
            &site.run(&["updates", "check", "--node", world.node.hostname.as_str(), "--json"]),
            status,
            &format!(r#""count":{count}"#),
        );
        server.finish();
    }
}

#[test]
fn waves_are_confirmed_once_and_offline_nodes_go_last() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let with = || {
        let added = answer("POST /api/host/rollouts", rollout_json(&[]));
        serve(
            &world,
            &site,
            vec![
                serve_roster(&world),
                serve_nodes(&world),
                serve_updates(&world, "Idle", 2, 0),
                added,
                accept_signature(),
                accept_signature(),
            ],
        )
    };
    let args = ["updates", "install", "--all", "--security", "--latest", "--pause", "15m", "--no-wait"];
    let server = with();
    assert!(!site.on_terminal(&args, &["no"]).0 && server.requests().len() == 3);
    site.assert_refused(&["updates", "--label", "role=db", "install", "--all", "--yes"], 64, "usage");

    let server = with();
    let (done, text) = site.on_terminal(&args, &["yes"]);
    assert!(done, "{text}");
    let calls = server.finish();
    assert!(calls[3].body.contains(RULES));
    let screen = text.split_once("Type yes").unwrap().0;
    assert_eq!(screen.matches("Installs whatever security updates").count(), 1, "{text}");
    assert!(screen.contains("wave 1: n7") && screen.contains("wave 2: n8"), "{text}");
    let drafts = parse_json::<RolloutDrafts>(&calls[3].body).with_all_bodies().drafts;
    for ((draft, call), node) in drafts.into_iter().zip(&calls[4..]).zip([&world.node, &world.other]) {
        assert_eq!(draft.parse().unwrap().head().nodes, std::slice::from_ref(&node.node_id));
        assert_eq!(draft.body, r#"{"scope":"security","heldToo":false}"#);
        let order =
            SignedOrder { head_json: draft.head_json, body: draft.body, signatures: vec![parse_json(&call.body)] };
        if node.node_id == world.node.node_id {
            assert_accepted(&world, &order, OrderKind::InstallUpdates);
        }
    }
}

#[test]
fn controller_cannot_slip_an_order_into_a_rollout() {
    let world = world();
    let (site, first) = (Workstation::alice(&world, 1), install_draft(&world, &world.node, false));
    let (second, code) = (install_draft(&world, &world.other, false), order_id(&first).verification_code());
    for (other, flags, signatures) in [
        (second.clone(), "", 2),
        (second, "--yes", 1),
        (install_draft(&world, &world.other, true), "", 0),
        (world.draft(OrderKind::Exec, |head| head.nodes = vec![world.other.node_id.clone()]), "", 0),
        (first.clone(), "", 0),
    ] {
        let view = |draft: &Draft| respond_with("GET /api/host/orders/*", &view_signed_by_bob(&world, draft));
        let [one, two] = [(&first, 1), (&other, 2)]
            .map(|(draft, number)| wave_json(&world, order_id(draft), number, "waiting", &waiting_stage("unsigned")));
        let waves = answer(ROLLOUT, rollout_json(&[&one, &two]));
        let server = serve(
            &world,
            &site,
            vec![
                serve_roster(&world),
                view(&first),
                waves,
                view(&first),
                view(&other),
                accept_signature(),
                accept_signature(),
            ],
        );
        let (done, text) = site.on_terminal(&["sign", code.as_str(), flags], &["yes"]);
        assert_eq!((done, server.requests().len() - 5), (signatures > 0, signatures), "{text}");
    }
}

#[test]
fn result_follows_all_waves_and_says_why_they_stopped() {
    let world = world();
    let (site, orders) = (Workstation::alice(&world, 1), [OrderId::from_head_json("1"), OrderId::from_head_json("2")]);
    let result = |order: OrderId, node: &TestNode| {
        let (id, now, summary, output) =
            (&node.node_id, world.now, summary_json(r#""done""#), output_json(b"apt says\n"));
        let text = format!(
            r#"{{"nodeId":"{id}","receivedAt":"{now}","result":{{"order":"{order}",{summary},"output":{output},"updates":{{{KEPT_BACK},
            "upgraded":{{"count":1,"first":[{{"name":"openssl","from":"1","to":"2"}}]}},"added":{{"count":0,"first":[]}},
            "configFiles":{{"count":1,"first":["/etc/a.dpkg-dist"]}},"restartRequired":true}}}}}}"#
        );
        answer(format!("GET /api/host/orders/{}/results/{id}", order.verification_code()), text)
    };
    let (first, paused) = (
        wave_json(&world, orders[0], 1, "started", &exited_stage(0, true)),
        wave_json(&world, orders[1], 2, "waiting", &waiting_stage("wave")),
    );
    let mut text = String::new();
    for (state, stage) in
        [("started", exited_stage(100, true).as_str()), ("stopped", r#""stage":"skipped","hasResult":false"#)]
    {
        let second = wave_json(&world, orders[1], 2, state, stage);
        let steps = vec![
            answer("GET /api/host/orders/*/progress", first.clone()),
            answer(ROLLOUT, rollout_json(&[&first, &paused])),
            result(orders[0], &world.node),
            answer("GET /api/host/orders/*/progress?after=1&wait=25", second.clone()),
            answer(ROLLOUT, rollout_json(&[&first, &second])),
            result(orders[1], &world.other),
        ];
        serve(&world, &site, steps);
        let run = site.run(&["orders", "result", orders[0].verification_code().as_str(), "--wait"]);
        assert_exit(&run, 1, "It is waiting.");
        text += &format!("--- {state}\n{}", output_text(&run));
    }
    expect_test::expect_file!["snapshots/waves.txt"].assert_eq(&text);
    let canceled = rollout_json(&[&first, &paused.replace(r#"state":"waiting"#, r#"state":"stopped"#)]);
    serve(&world, &site, vec![answer("DELETE /api/host/rollouts/*", canceled)]);
    assert_exit(&site.run(&["orders", "cancel", orders[0].verification_code().as_str()]), 0, "1 wave ");
}

/// One order of a script for each of the two nodes.
fn script_waves(world: &OrderWorld) -> [Draft; 2] {
    [&world.node, &world.other].map(|node| world.draft(OrderKind::Exec, |head| head.nodes = vec![node.node_id.clone()]))
}

fn serve_order(view: &DraftView) -> Step {
    respond_with("GET /api/host/orders/*", view)
}

#[test]
fn retry_repeats_only_what_an_owner_had_signed() {
    let world = world();
    let (site, [one, two]) = (Workstation::alice(&world, 1), script_waves(&world));
    let failed = wave_json(&world, order_id(&one), 1, "started", &exited_stage(100, false));
    let stopped_after = |second: &Draft| {
        let skipped = wave_json(&world, order_id(second), 2, "stopped", r#""stage":"skipped","hasResult":false"#);
        answer(ROLLOUT, rollout_json(&[&failed, &skipped]))
    };
    serve(&world, &site, vec![answer("GET /api/host/orders/*/progress", failed.clone()), stopped_after(&two)]);
    let run = site.run(&["orders", "result", order_id(&one).verification_code().as_str()]);
    assert_exit(&run, 1, "It is stopped.");
    let printed = output_text(&run);
    let command: Vec<_> =
        printed.split_once(": luciactl ").unwrap().1.split_whitespace().chain(["--no-wait"]).collect();
    site.assert_refused(&command, 64, "usage");

    let for_a_third = world.draft(OrderKind::Exec, |head| head.nodes = vec![TestNode::new(99).node_id]);
    for (second, is_signed) in [
        (view_signed_by_bob(&world, &two), true),
        (DraftView { draft: two.clone(), signatures: vec![world.mallory.sign(&two)] }, false),
        (view_signed_by_bob(&world, &install_draft(&world, &world.other, false)), false),
        // The controller claims that this wave skipped a node which its order does not name.
        (view_signed_by_bob(&world, &for_a_third), false),
    ] {
        let first = view_signed_by_bob(&world, &one);
        let steps = vec![
            serve_order(&first),
            serve_roster(&world),
            stopped_after(&second.draft),
            serve_order(&first),
            serve_order(&second),
            serve_nodes(&world),
            answer("POST /api/host/rollouts", rollout_json(&[])),
            accept_signature(),
            accept_signature(),
        ];
        let server = serve(&world, &site, steps);
        let (done, text) = site.on_terminal(&command, &["yes"]);
        assert_eq!((done, server.requests().len()), (is_signed, if is_signed { 9 } else { 5 }), "{text}");
        if is_signed {
            let sent = &server.finish()[6].body;
            let drafts = parse_json::<RolloutDrafts>(sent).with_all_bodies().drafts;
            assert!(sent.contains(RULES) && drafts.iter().all(|draft| draft.body == one.body), "{sent}");
            let waves: Vec<_> = drafts.iter().map(|draft| draft.parse().unwrap().head().nodes.clone()).collect();
            assert_eq!(waves, [[world.node.node_id.clone()], [world.other.node_id.clone()]]);
        }
    }
}

#[test]
fn long_script_is_sent_once_for_all_waves() {
    let world = world();
    let (site, script) = (Workstation::alice(&world, 1), format!("echo {}", "x".repeat(16_000)));
    let added = answer("POST /api/host/rollouts", rollout_json(&[]));
    let steps = vec![serve_roster(&world), serve_nodes(&world), added, accept_signature(), accept_signature()];
    let server = serve(&world, &site, steps);
    assert_exit(&site.run(&["exec", "--all", "--first", "1", "--yes", "--no-wait", "-c", &script]), 0, "");
    let sent = &server.finish()[2].body;
    let drafts = parse_json::<RolloutDrafts>(sent).with_all_bodies().drafts;
    assert!(sent.len() < 2 * script.len() && drafts.len() == 2 && drafts.iter().all(|draft| draft.parse().is_ok()));
}

#[test]
fn stop_finds_the_running_wave_by_any_code() {
    let world = world();
    let (site, [one, two]) = (Workstation::alice(&world, 1), script_waves(&world));
    let ended = wave_json(&world, order_id(&one), 1, "started", &exited_stage(0, false));
    let ended = ended.replace(r#""state":"signed""#, r#""state":"done""#);
    let serve_second = |state, stage: &str| {
        answer(ROLLOUT, rollout_json(&[&ended, &wave_json(&world, order_id(&two), 2, state, stage)]))
    };
    let code = order_id(&one).verification_code();
    let args = ["orders", "stop", code.as_str(), "--yes", "--no-wait"];
    let typed = || vec![serve_roster(&world), serve_order(&view_signed_by_bob(&world, &one))];

    let in_a_pause = [
        serve_second("waiting", &waiting_stage("wave")),
        answer("DELETE /api/host/rollouts/*", rollout_json(&[])),
        serve_second("stopped", r#""stage":"skipped","hasResult":false"#),
    ];
    let server = serve(&world, &site, typed().into_iter().chain(in_a_pause).collect());
    assert_exit(&site.run(&args), 0, "");
    server.finish();

    let after_a_restore = serve_second("stopped", r#""stage":"skipped","refused":"before_memory","hasResult":false"#);
    for rollout in [serve_second("started", r#""stage":"running","hasResult":false"#), after_a_restore] {
        let running = [rollout, serve_order(&view_signed_by_bob(&world, &two)), accept_draft(), accept_signature()];
        let server = serve(&world, &site, typed().into_iter().chain(running).collect());
        assert_exit(&site.run(&args), 0, "");
        let stop: Draft = parse_json(&server.finish()[4].body);
        assert!(stop.body.contains(&order_id(&two).to_string()), "{}", stop.body);
        assert_eq!(stop.parse().unwrap().head().nodes, std::slice::from_ref(&world.other.node_id));
    }
}

#[test]
fn last_lines_beyond_one_answer_are_read_by_position() {
    let world = world();
    let (site, one) = (Workstation::alice(&world, 1), &world.node);
    let page = |lines: &[(u8, &str)], position: &str, more: bool| {
        let lines = Vec::from_iter(
            lines
                .iter()
                .map(|(second, text)| serde_json::json!({"at": format!("2026-01-01T00:00:0{second}Z"), "text": text})),
        );
        serve_query(
            one,
            200,
            serde_json::json!({"logs": {"lines": lines, "position": position, "more": more, "restarted": false}})
                .to_string(),
        )
    };
    // Each answer has room for two lines, and the last second has three.
    let steps = vec![
        serve_nodes(&world),
        page(&[(5, "e"), (5, "f")], "f", true),
        page(&[(3, "b"), (4, "c")], "c", true),
        page(&[(3, "b"), (4, "c")], "c", true),
        page(&[(5, "d"), (5, "e")], "e", true),
        page(&[(5, "f")], "f", false),
    ];
    let server = serve(&world, &site, steps);
    let run = site.run(&["logs", one.hostname.as_str(), "-n", "4"]);
    let printed = String::from_utf8(run.stdout).unwrap();
    assert_eq!(printed.lines().map(|line| &line[21..]).collect::<String>(), "cdef");
    let requests = |call: &crate::server::SeenRequest| {
        let body: serde_json::Value = serde_json::from_str(&parse_json::<QueryForm>(&call.body).body).unwrap();
        ["since", "until", "position"]
            .map(|name| body[name].as_str().unwrap_or("-").replace("2026-01-01T00:00:", ""))
            .join(" ")
    };
    let requests = Vec::from_iter(server.finish()[1..].iter().map(requests));
    assert_eq!(requests, ["- - -", "- 04Z -", "03Z 05Z empty", "03Z 05Z c", "03Z 05Z e"]);
}

#[test]
fn follow_prints_each_line_once_across_outages() {
    let world = world();
    let (site, one) = (Workstation::alice(&world, 1), &world.node);
    let line = |text: &str| format!(r#"{{"at":"2026-01-01T00:00:00Z","text":"{text}"}}"#);
    let page = |text, position: &str, restarted: bool| {
        let lines = line(text);
        serve_query(
            one,
            200,
            format!(
                r#"{{"logs":{{"lines":[{lines}],"position":"{position}","more":{restarted},"restarted":{restarted}}}}}"#
            ),
        )
    };
    let steps = vec![
        serve_nodes(&world),
        page("GET 1", "a", false),
        serve_query(one, HANG_UP, ""),
        serve_query(one, 503, refusal("node_unreachable")),
        page(r"GET \u202e[2J\n", "b", true),
        serve_query(one, 404, refusal("unknown_node")),
    ];
    let server = serve(&world, &site, steps);
    let run = site.run(&[
        "logs",
        one.hostname.as_str(),
        "nginx",
        "-f",
        "--since",
        "2026-01-01 08:30",
        "--grep",
        "get",
        "--json",
    ]);
    assert_exit(&run, 66, "unknown_node");
    let printed = String::from_utf8(run.stdout).unwrap();
    assert_eq!(
        printed.lines().collect::<Vec<_>>(),
        [&line("GET 1"), r#"{"restarted":true}"#, &line(r"GET \\u{202e}[2J\\u{a}")]
    );
    for (call, position) in server.finish()[2..].iter().zip(["a", "a", "a", "b"]) {
        let wanted = format!(
            r#"{{"source":"nginx.service","lines":5000,"since":"2026-01-01T08:30:00Z","grep":"get","position":"{position}"}}"#
        );
        assert_eq!(parse_json::<QueryForm>(&call.body).body, wanted);
    }
}
