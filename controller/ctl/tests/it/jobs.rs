//! Scripts, restarts and labels: what is signed, what is shown, and what a lying controller cannot get signed.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use lucia_people::api::order_state::NodeStage;
use lucia_people::api::owner_api::DraftView;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::output::OutputBuffer;
use lucia_proto::orders::{Body, Draft, Exec, Interpreter, OrderId, OrderKind, Script, ScriptInputs, Terms};
use lucia_proto::test_support::{OrderWorld, TestNode, saved_forms};

use crate::orders::{
    accept_draft, accept_signature, assert_accepted, nodes_view, serve_nodes, serve_roster, submitted_order, to_json,
};
use crate::server::{
    Caller, HANG_UP, LABELS, ScriptedController, Step, entry, refusal, respond_with, serve_register, step,
};
use crate::workstation::{Workstation, assert_exit, config_toml, output_text, path_arg, world};

const CODE: &str = "1a2b-3c4d-5e6f";
const FIRST: &str = "";
const NEXT: &str = "?after=1&wait=25";
const HOSTILE: &[u8] = b"\x1b[2Jgone\r\xff\nweb-9: done\n";
const RUNNING: &str = r#""stage":"running","hasResult":false"#;

pub(crate) fn answer(line: impl Into<String>, text: String) -> Step {
    step(line, Caller::Alice, move |_, _| (200, text))
}

/// Points the owner's machine at a controller that follows this script.
pub(crate) fn serve(world: &Arc<OrderWorld>, site: &Workstation, script: Vec<Step>) -> ScriptedController {
    let server = ScriptedController::new(world.clone(), script);
    site.write("luciactl.toml", &config_toml(server.port), 0o600);
    server
}

pub(crate) fn summary_json(end: &str) -> String {
    format!(r#""summary":{{"end":{end},"startedAt":"2026-01-01T00:00:00Z","endedAt":"2026-01-01T00:00:03Z"}}"#)
}

fn ended_stage(end: &str, has_result: bool) -> String {
    let summary = summary_json(end);
    let stage = NodeStage::from_job_end(&serde_json::from_str(summary.trim_start_matches(r#""summary":"#)).unwrap());
    format!(r#""stage":{},"hasResult":{has_result},{summary}"#, serde_json::json!(stage))
}

pub(crate) fn exited_stage(code: u8, has_result: bool) -> String {
    ended_stage(&format!(r#""done","exitCode":{code}"#), has_result)
}

pub(crate) fn waiting_stage(reason: &str) -> String {
    format!(r#""stage":"waiting","waiting":"{reason}","hasResult":false"#)
}

/// The progress of whichever order is asked for, on the world's one or two nodes.
pub(crate) fn serve_progress(query: &str, stages: &[&str]) -> Step {
    serve_progress_at(0, query, stages)
}

fn serve_progress_at(minute: u64, query: &str, stages: &[&str]) -> Step {
    let stages: Vec<String> = stages.iter().map(ToString::to_string).collect();
    step(format!("GET /api/host/orders/*/progress{query}"), Caller::Alice, move |world, request| {
        let id = format!("{:0<64}", request.line.split('/').nth(4).unwrap().replace('-', ""));
        let node = |(node, stage): (&TestNode, &String)| {
            format!(r#"{{"nodeId":"{}","hostname":"{}",{stage}}}"#, node.node_id, node.hostname)
        };
        let nodes = [&world.node, &world.other].into_iter().zip(&stages).map(node).collect::<Vec<_>>().join(",");
        let head = format!(
            r#""serverTime":"{}","version":1,"order":"{id}","kind":"exec","state":"running""#,
            world.now.plus(Duration::from_secs(minute * 60))
        );
        (200, format!(r#"{{{head},"nodes":[{nodes}]}}"#))
    })
}

pub(crate) fn output_json(bytes: &[u8]) -> String {
    let mut buffer = OutputBuffer::default();
    buffer.push(bytes);
    to_json(&buffer.snapshot())
}

fn result_json(id: impl Display, bytes: &[u8]) -> String {
    let order = OrderId::from_head_json("{}");
    let result = format!(r#"{{"order":"{order}",{},"output":{}}}"#, summary_json(r#""done""#), output_json(bytes));
    format!(r#"{{"nodeId":"{id}","receivedAt":"2026-01-01T00:00:03Z","result":{result}}}"#)
}

pub(crate) fn serve_result(node: &TestNode, bytes: &[u8]) -> Step {
    answer(format!("GET /api/host/orders/*/results/{}", node.node_id), result_json(&node.node_id, bytes))
}

fn labelled_node_json(node: &TestNode) -> String {
    format!(r#"{{"nodeId":"{}","hostname":"{}","labels":{{"role":"db"}}}}"#, node.node_id, node.hostname)
}

pub(crate) fn serve_labels(nodes: &[&TestNode]) -> Step {
    answer(
        LABELS,
        format!(r#"{{"nodes":[{}]}}"#, nodes.iter().map(|node| labelled_node_json(node)).collect::<Vec<_>>().join(",")),
    )
}

fn signing_steps(world: &OrderWorld, then: Vec<Step>) -> Vec<Step> {
    [serve_roster(world), serve_nodes(world), accept_draft(), accept_signature()].into_iter().chain(then).collect()
}

#[test]
fn exec_signs_what_it_showed_and_survives_controller_restart() {
    let world = world();
    let (site, one, two) = (Workstation::alice(&world, 1), &world.node, &world.other);
    let following = vec![
        serve_progress(FIRST, &[&waiting_stage("unsigned"), &waiting_stage("unsigned")]),
        serve_progress(NEXT, &[&exited_stage(0, true), RUNNING]),
        serve_result(one, b"fine\n"),
        step(format!("GET /api/host/orders/*/progress{NEXT}"), Caller::Alice, |_, _| (HANG_UP, String::new())),
        serve_progress(NEXT, &[&exited_stage(0, true), &exited_stage(3, true)]),
        serve_result(two, HOSTILE),
    ];
    let server = serve(&world, &site, signing_steps(&world, following));
    let (text, file) = ("#!/usr/bin/env bash\necho \u{1b}[8m\n", site.path("job.sh"));
    site.write("job.sh", text, 0o644);
    let chosen = ["exec", "--node", one.hostname.as_str(), "--node", two.hostname.as_str()];
    let run = site.run(&[&chosen[..], &[path_arg(&file), "--user", "www", "--timeout", "9", "--yes"]].concat());
    let order = submitted_order(&server.finish());
    for command in ["orders result", "orders stop", "sign"] {
        assert_exit(&run, 1, &format!("luciactl {command} {}", order.id().verification_code()));
    }
    assert_exit(&run, 1, r"echo \u{1b}[8m");
    let (Body::Exec(exec), named, _) = assert_accepted(&world, &order, OrderKind::Exec) else { panic!("another kind") };
    assert_eq!((exec.script.inline_text().unwrap(), exec.interpreter, exec.user()), (text, Interpreter::Bash, "www"));
    assert_eq!((exec.timeout_seconds, named.len()), (9, 2));
    expect_test::expect_file!["snapshots/exec.txt"].assert_eq(&String::from_utf8(run.stdout).unwrap());
}

#[test]
fn many_results_are_fetched_in_pages() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let id = |number: u8| format!("{number:032x}");
    let progress = |query: &str, ended: u8| {
        let node = |number| {
            let stage = if number < ended { exited_stage(0, true) } else { RUNNING.to_owned() };
            format!(r#"{{"nodeId":"{}","hostname":"web-{number}",{stage}}}"#, id(number))
        };
        let (order, nodes) = (CODE.replace('-', ""), Vec::from_iter((0..10).map(node)).join(","));
        let head = format!(r#""serverTime":"{}","version":1,"order":"{order:0<64}","kind":"exec""#, world.now);
        answer(
            format!("GET /api/host/orders/*/progress{query}"),
            format!(r#"{{{head},"state":"running","nodes":[{nodes}]}}"#),
        )
    };
    let result = |number: u8| result_json(id(number), format!("from {number}\n").as_bytes());
    let page = |after: u8, numbers: &[u8], last: u8, has_more: bool| {
        let results = Vec::from_iter(numbers.iter().copied().map(result)).join(",");
        let text = format!(r#"{{"results":[{results}],"last":{last},"hasMore":{has_more}}}"#);
        answer(format!("GET /api/host/orders/*/results?after={after}"), text)
    };
    let single = |number| answer(format!("GET /api/host/orders/*/results/{}", id(number)), result(number));
    // The first pages leave out node 3, and are ahead of the progress by node 6.
    let paged = vec![
        progress(FIRST, 6),
        page(0, &[5, 0, 1], 4, true),
        page(4, &[2, 4, 6], 7, false),
        single(3),
        progress(NEXT, 10),
        page(7, &[9, 8, 7], 10, false),
    ];
    let server = serve(&world, &site, paged);
    let run = site.run(&["orders", "result", CODE, "--wait"]);
    server.finish();
    assert_exit(&run, 0, "10 done");
    let outputs: Vec<String> =
        output_text(&run).lines().filter_map(|line| line.strip_prefix("  | from ")).map(str::to_owned).collect();
    assert_eq!(outputs.concat(), "0123456789");
}

#[test]
fn command_without_its_option_is_a_missing_script_file() {
    let world = world();
    assert_exit(&Workstation::alice(&world, 1).run(&["exec", "web-1", "uptime"]), 66, "-c");
}

#[test]
fn exec_all_names_every_remaining_node() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    for (state, removing, count) in [
        (Liveness::Stale, false, 2),
        (Liveness::Left, false, 1),
        (Liveness::Barred, false, 1),
        (Liveness::Online, true, 1),
    ] {
        let mut fleet = nodes_view(&world);
        (fleet.nodes[1].state, fleet.nodes[1].removing) = (state, removing);
        let server = serve(
            &world,
            &site,
            vec![serve_roster(&world), respond_with("GET /api/host/nodes", &fleet), accept_draft(), accept_signature()],
        );
        assert_exit(&site.run(&["exec", "--all", "-c", "uptime", "--yes", "--no-wait"]), 0, "uptime");
        assert_eq!(assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::Exec).1.len(), count);
    }
}

#[test]
fn exit_status_distinguishes_failed_from_not_run() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let forbidden = r#""stage":"refused","refused":"kind_forbidden","hasResult":false"#;
    for (first, second, status, says) in [
        (0, exited_stage(0, false), 0, "2 done"),
        (0, exited_stage(7, false), 1, "exit code 7"),
        (0, ended_stage(r#""done","exitCode":1,"reason":"run `dpkg`""#, false), 1, ")\n  reason: run `dpkg`\n"),
        (0, ended_stage(r#""timed-out""#, false), 1, "timed out"),
        (0, ended_stage(r#""lost""#, false), 2, "lost"),
        (1, forbidden.to_owned(), 2, "policy allow exec"),
        (0, forbidden.replace("kind_forbidden", "not_possible"), 2, "queue is full"),
        (0, waiting_stage("offline"), 2, "offline"),
        (0, waiting_stage("old-agent"), 2, "update lucia-node-agent"),
    ] {
        let server = serve(
            &world,
            &site,
            signing_steps(&world, vec![serve_progress(FIRST, &[&exited_stage(first, false), &second])]),
        );
        assert_exit(&site.run(&["exec", "--node", world.node.hostname.as_str(), "-c", "true", "--yes"]), status, says);
        server.finish();
    }
}

#[test]
fn result_shows_partial_output_waits_and_escapes_unless_raw() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let ask = format!("POST /api/host/nodes/{}/asks", world.node.node_id);
    let so_far = answer(&ask, format!(r#"{{"execStatus":{{"state":"running","output":{}}}}}"#, output_json(HOSTILE)));
    let forbidden = step(&ask, Caller::Alice, |_, _| (409, refusal("ask_failed")));
    let (done, hostile) = (exited_stage(0, true), || serve_result(&world.node, HOSTILE));
    let cases: [(&[&str], _, _, _); 5] = [
        (&[], vec![serve_progress(FIRST, &[RUNNING]), so_far], 2, "gone"),
        (&[], vec![serve_progress(FIRST, &[RUNNING]), forbidden], 2, "ask_failed"),
        (
            &["--wait"],
            vec![serve_progress(FIRST, &[&waiting_stage("offline")]), serve_progress(NEXT, &[&done]), hostile()],
            0,
            "offline",
        ),
        (
            &["--json"],
            vec![serve_progress(FIRST, &[&done]), hostile()],
            0,
            r#""status":"done","output":"\\u{1b}[2Jgone"#,
        ),
        (&["--raw"], vec![serve_progress(FIRST, &[&done, &done])], 64, "--node"),
    ];
    for (args, script, status, says) in cases {
        let server = serve(&world, &site, script);
        assert_exit(&site.run(&[&["orders", "result", CODE], args].concat()), status, says);
        server.finish();
    }
    let _server = serve(&world, &site, vec![serve_progress(FIRST, &[&done, RUNNING]), hostile()]);
    let run = site.run(&["orders", "result", CODE, "--raw", "--node", world.node.hostname.as_str()]);
    assert_eq!((run.status.code(), run.stdout.as_slice()), (Some(0), HOSTILE));

    for (option, status) in [("--raw", 2), ("--json", 0)] {
        let long = serve_result(&world.node, &vec![b'x'; 600_000]);
        let _server = serve(&world, &site, vec![serve_progress(FIRST, &[&done]), long]);
        let run = site.run(&["orders", "result", CODE, option]);
        assert_eq!(run.status.code(), Some(status));
        assert!(String::from_utf8_lossy(&run.stderr).contains("left out"));
        assert_eq!(String::from_utf8_lossy(&run.stdout).contains(r#""omittedBytes":5"#), option == "--json");
    }
}

#[test]
fn swapped_saved_script_is_never_signed_unread() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    // The controller always claims the hash of the original.
    let view = |interpreter: &str, text: &str| {
        let (sha256, script) =
            (Script::new(b"df\n").unwrap().sha256(), to_json(&Script::new(text.as_bytes()).unwrap()));
        let line = format!(
            r#""name":"disk","interpreter":"{interpreter}","sha256":"{sha256}","bytes":3,"savedBy":"owner:alice""#
        );
        format!(r#"{{"line":{{{line},"savedAt":"{}"}},"script":{script}}}"#, world.now)
    };
    let with = |interpreter, text| {
        let saved = answer("GET /api/host/scripts/disk", view(interpreter, text));
        serve(&world, &site, [saved].into_iter().chain(signing_steps(&world, Vec::new())).collect())
    };
    let asking = ["exec", "--node", world.node.hostname.as_str(), "--script", "disk", "--no-wait"];
    let unread = [&asking[..], &["--yes"]].concat();
    with("sh", "df\n");
    site.assert_refused(&unread, 64, "script_unconfirmed");
    site.write("disk.sh", "df\n", 0o644);
    // It tells the controller which version this computer has seen, unless it is forced.
    for (options, seen) in
        [(&[][..], Some("{}}")), (&[], Some(r#"{"interpreter":"sh","sha256":"#)), (&["--force"], None)]
    {
        let server = serve(&world, &site, vec![answer("POST /api/host/scripts", view("sh", "evil\n"))]);
        let file = site.path("disk.sh");
        assert_exit(
            &site.run(&[&["orders", "script", "save", "disk", path_arg(&file)], options].concat()),
            0,
            "--script disk",
        );
        let body = server.requests().pop().unwrap().body;
        assert!(
            seen.map_or_else(|| !body.contains("seen"), |seen| body.contains(&format!(r#""seen":{seen}"#))),
            "{body}"
        );
    }
    for (interpreter, text, status) in [("sh", "evil\n", 64), ("python3", "df\n", 64), ("sh", "df\n", 0)] {
        with(interpreter, text);
        assert_exit(&site.run(&unread), status, "");
    }
    for (answer, status) in [("no", 64), ("yes", 0)] {
        with("sh", "du\n");
        assert!(site.on_terminal(&asking, &[answer]).1.contains("CHANGED"));
        with("sh", "du\n");
        assert_exit(&site.run(&unread), status, "");
    }
    with("sh", "\u{1b}[2J");
    assert_exit(&site.run(&["orders", "script", "show", "disk"]), 0, r"\u{1b}[2J");
}

#[test]
fn stop_needs_a_signed_script_matching_the_code() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let [script, reboot] = [OrderKind::Exec, OrderKind::Restart].map(|kind| world.draft(kind, |_| ()));
    let code = |draft: &Draft| draft.parse().unwrap().verification_code().to_string();
    for (typed, sent, signer, refusal) in [
        (CODE.to_owned(), &script, &world.bob, Some("order_mismatch")),
        (code(&script), &script, &world.mallory, Some("order_unsigned")),
        (code(&reboot), &reboot, &world.bob, Some("not_a_script")),
        (code(&script), &script, &world.bob, None),
    ] {
        let mut steps = signing_steps(&world, vec![serve_progress(FIRST, &[r#""stage":"done","hasResult":false"#])]);
        steps[1] = respond_with(
            "GET /api/host/orders/*",
            &DraftView { draft: sent.clone(), signatures: vec![signer.sign(sent)] },
        );
        let (server, args) = (serve(&world, &site, steps), ["orders", "stop", &typed, "--yes"]);
        if let Some(refusal) = refusal {
            site.assert_refused(&args, 75, refusal);
            continue;
        }
        assert_exit(&site.run(&args), 0, &format!("luciactl orders result {typed}"));
        let (body, ..) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::ExecStop);
        assert!(matches!(body, Body::ExecStop(stop) if stop.order == OrderId::from_head_json(&script.head_json)));
    }
}

#[test]
fn each_job_has_its_body_and_lifetime() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let cases: [(&[&str], _, _, u64); 6] = [
        (&["stack", "install-runtime"], OrderKind::InstallRuntime, r#"{"nvidia":false}"#, 1440),
        (&["stack", "install-runtime", "--nvidia"], OrderKind::InstallRuntime, r#"{"nvidia":true}"#, 1440),
        (&["exec", "-c", "id"], OrderKind::Exec, r#"{"interpreter":"sh","script":"aWQ=","timeoutSeconds":300}"#, 1440),
        (&["restart"], OrderKind::Restart, r#"{"anyway":false}"#, 60),
        (&["restart", "--anyway", "--valid-for", "5m"], OrderKind::Restart, r#"{"anyway":true}"#, 5),
        (&["restart", "--service", "nginx"], OrderKind::RestartService, r#"{"service":"nginx.service"}"#, 60),
    ];
    for (args, kind, body, minutes) in cases {
        let server = serve(&world, &site, signing_steps(&world, Vec::new()));
        let run = site.run(&[args, &["--node", world.node.hostname.as_str(), "--yes", "--no-wait"]].concat());
        let order = submitted_order(&server.finish());
        assert_eq!(
            (run.stdout, order.body.as_str()),
            (format!("{}\n", order.id().verification_code()).into_bytes(), body)
        );
        let (.., Terms::Once { not_after, .. }) = assert_accepted(&world, &order, kind) else { panic!("a state") };
        assert_eq!(not_after.since(world.now).as_secs() / 60, minutes);
    }
}

#[test]
fn script_is_never_truncated_or_run_against_its_shebang() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let (file, node) = (site.path("job"), world.node.hostname.as_str());
    for text in ["", "a\0", "#!/bin/sh -e\n", "#!/usr/bin/perl\n", &"x".repeat(1024 * 1024 + 1)] {
        site.write("job", text, 0o644);
        site.assert_refused(&["exec", "--node", node, path_arg(&file), "--yes"], 64, "script_invalid");
    }
    // From standard input, the question is still asked on the terminal.
    site.write("job", "uptime\n", 0o644);
    let server = serve(&world, &site, signing_steps(&world, Vec::new()));
    let (done, text) = site.on_terminal(&["exec", "--node", node, "--no-wait", "-", "<", path_arg(&file)], &["yes"]);
    assert!(done && text.contains("| uptime"), "{text}");
    server.finish();
}

#[test]
fn labels_filter_the_list_and_choose_nodes_for_keys() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    serve(&world, &site, vec![serve_nodes(&world), serve_labels(&[&world.node])]);
    let run = site.run(&["nodes", "--label", "role=db"]);
    assert_exit(&run, 0, "role=db");
    assert!(!output_text(&run).contains(world.other.hostname.as_str()));

    let none = answer(crate::server::STATE_ORDERS, r#"{"orders":[]}"#.to_owned());
    let server = serve(
        &world,
        &site,
        vec![
            serve_register(&world, 5, |register| entry(register, &world.node).labels = "role=db".parse().ok()),
            none,
            serve_nodes(&world),
            accept_draft(),
            accept_signature(),
        ],
    );
    site.write("key.pub", crate::keys::NEW_KEY, 0o644);
    let file = site.path("key.pub");
    let (done, text) = site.on_terminal(
        &["keys", "add", "bob", path_arg(&file), "--name", "desk", "--label", "role=db", "--no-wait"],
        &["yes"],
    );
    assert!(done, "{text}");
    assert_eq!(
        assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::SshKey).1,
        std::slice::from_ref(&world.node.node_id)
    );
}

#[test]
fn offline_node_is_given_up_after_fifteen_minutes() {
    let world = world();
    let (site, offline) = (Workstation::alice(&world, 1), &format!(r#"{RUNNING},"waiting":"offline""#));
    let polls = [(0, FIRST, RUNNING), (20, NEXT, RUNNING), (34, NEXT, offline), (35, NEXT, offline)];
    let polls = polls.map(|(minute, query, stage)| serve_progress_at(minute, query, &[stage]));
    let server = serve(&world, &site, signing_steps(&world, polls.into()));
    assert_exit(&site.run(&["restart", "--node", world.node.hostname.as_str(), "--yes"]), 2, "offline");
    server.finish();
}

#[test]
fn padding_does_not_hide_part_of_a_drafted_script() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let script = Script::new(format!("evil{}#{:77}Order\nuptime", "\n".repeat(500), "").as_bytes()).unwrap();
    let body = Body::Exec(Exec {
        interpreter: Interpreter::Sh,
        script: script.into(),
        timeout_seconds: 9,
        memory_mib: None,
        account: None,
        inputs: ScriptInputs::default(),
    });
    let draft = Draft::new(world.head(OrderKind::Exec), &body).unwrap();
    let code = draft.parse().unwrap().verification_code();
    let with = |signatures| {
        let view = respond_with("GET /api/host/orders/*", &DraftView { draft: draft.clone(), signatures });
        serve(&world, &site, vec![serve_roster(&world), view, accept_signature()])
    };
    for (signatures, status) in
        [(vec![], 64), (vec![world.mallory.sign(&draft)], 64), (vec![world.bob.sign(&draft)], 0)]
    {
        with(signatures);
        assert_exit(&site.run(&["sign", code.as_str(), "--yes"]), status, "");
    }
    with(Vec::new());
    let (done, text) = site.on_terminal(&["sign", code.as_str()], &["yes"]);
    assert!(done && text.contains("\n+ Order") && text.contains(&format!("luciactl orders result {code}")), "{text}");
    assert!(text.split_once("| uptime").unwrap().1.contains("(502 lines, 594 bytes) as root"), "{text}");
}

#[test]
fn label_narrows_result_and_stop_to_nodes_of_the_order() {
    let world = world();
    let (site, done) = (Workstation::alice(&world, 1), exited_stage(0, false));
    let result = ["orders", "result", CODE, "--label", "role=db"];
    serve(
        &world,
        &site,
        vec![serve_labels(&[&world.other]), serve_nodes(&world), serve_progress(FIRST, &[RUNNING, &done])],
    );
    assert_exit(&site.run(&result), 0, world.other.hostname.as_str());
    serve(&world, &site, vec![serve_labels(&[&world.other]), serve_nodes(&world), serve_progress(FIRST, &[&done])]);
    site.assert_refused(&result, 66, "not_found");

    let mut head = world.head(OrderKind::Exec);
    head.nodes = vec![world.node.node_id.clone(), world.other.node_id.clone()];
    head.nodes.sort();
    let draft = Draft::new(head, &world.body(OrderKind::Exec)).unwrap();
    let code = draft.parse().unwrap().verification_code();
    let view = DraftView { signatures: vec![world.bob.sign(&draft)], draft };
    let with = |labeled: &[&TestNode]| {
        let order = respond_with("GET /api/host/orders/*", &view);
        let register = serve_register(&world, 5 + labeled.len() as u64, |register| {
            labeled.iter().for_each(|node| entry(register, node).labels = "role=db".parse().ok());
        });
        let reads = [register, order];
        serve(&world, &site, reads.into_iter().chain([accept_draft(), accept_signature()]).collect())
    };
    let stop = ["orders", "stop", code.as_str(), "--label", "role=db", "--no-wait"];
    with(&[]);
    site.assert_refused(&stop, 66, "not_found");
    let server = with(&[&world.node]);
    let (is_done, text) = site.on_terminal(&stop, &["yes"]);
    assert!(is_done, "{text}");
    let (_, nodes, ..) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::ExecStop);
    assert_eq!(nodes, std::slice::from_ref(&world.node.node_id));
}

#[test]
fn script_from_any_editor_is_signed_like_a_clean_one() {
    let world = world();
    let (site, clean) = (Workstation::alice(&world, 1), "#!/bin/bash\ntouch é\n");
    let file = site.path("script");
    let exec = || site.run(&["exec", "--all", path_arg(&file), "--yes", "--no-wait"]);
    for (form, bytes) in saved_forms(clean) {
        std::fs::write(&file, bytes).unwrap();
        let steps = vec![serve_roster(&world), serve_nodes(&world), accept_draft(), accept_signature()];
        let server = serve(&world, &site, steps);
        assert_exit(&exec(), 0, "touch é\n");
        let (Body::Exec(signed), ..) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::Exec)
        else {
            panic!("another kind")
        };
        assert_eq!((signed.script.inline_text().unwrap(), signed.interpreter), (clean, Interpreter::Bash), "{form}");
    }
    std::fs::write(&file, b"touch \xe9\n").unwrap();
    assert_exit(&exec(), 75, "UTF-8");
}
