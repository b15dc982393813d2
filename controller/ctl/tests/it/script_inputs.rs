//! A script's arguments and secrets, and the ways to choose its nodes.

use std::process::{Output, Stdio};

use lucia_people::api::uploads::UploadChunk;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::{Body, Draft, Exec, OrderFile, OrderKind, ScriptInputs, ScriptSecrets};
use lucia_proto::pki::envelope;
use lucia_proto::test_support::key;
use serde_json::json;

use crate::jobs::{exited_stage, serve, serve_progress, serve_result};
use crate::orders::{
    accept_draft, accept_signature, assert_accepted, parse_json, serve_nodes, serve_roster, submitted_order,
    unsigned_view, view_signed_by_bob,
};
use crate::server::{AGENTS, Caller, respond_with, step};
use crate::stacks::serve_stack_host;
use crate::workstation::{Workstation, assert_exit, output_text, program, world};

const SECRET: &str = "hunter2 $HOME";

fn run_with_secrets(site: &Workstation, line: &str) -> Output {
    let mut command = program(env!("CARGO_BIN_EXE_luciactl"));
    command.env_clear().env("LUCIACTL_CONFIG", site.path("luciactl.toml"));
    command.envs([("TOKEN", SECRET), ("KEY", "line 1\nline 2"), ("PIN", "123"), ("LARGE", &"x".repeat(65_537))]);
    command.args(line.split(' ')).stdin(Stdio::null()).output().unwrap()
}

#[test]
fn secrets_leave_only_encrypted_for_the_chosen_node() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let upload = || {
        step("POST /api/host/files", Caller::Alice, |_, request| {
            (200, json!({"received": parse_json::<UploadChunk>(&request.body).bytes.len()}).to_string())
        })
    };
    let host = serve_stack_host(&world, world.node.key.public());
    let steps =
        vec![serve_roster(&world), serve_nodes(&world), host, accept_draft(), upload(), upload(), accept_signature()];
    let server = serve(&world, &site, steps);
    let line = "exec *7 -c id --yes --no-wait --secret-env TOKEN --secret-env KEY --env A=b=c -- --force now";
    let (run, requests) = (run_with_secrets(&site, line), server.finish());
    assert_exit(&run, 0, "| \"--force\"\n| \"now\"");
    assert!(!output_text(&run).contains("hunter2") && requests.iter().all(|request| !request.body.contains("hunter2")));
    let (Body::Exec(exec), nodes, _) = assert_accepted(&world, &submitted_order(&requests), OrderKind::Exec) else {
        panic!("another kind")
    };
    assert_eq!(nodes, std::slice::from_ref(&world.node.node_id));
    assert_eq!(json!(exec.inputs)["environment"], json!([{"name": "A", "value": "b=c"}]));
    let sealed = parse_json::<UploadChunk>(&requests[requests.len() - 2].body).bytes;
    let open = |key| envelope::open(&exec.secrets_purpose(&world.head(OrderKind::Exec).owner), &sealed, key).ok();
    assert_eq!(open(&world.node.key).unwrap().as_slice(), format!("{SECRET}\0line 1\nline 2").as_bytes());
    assert_eq!(open(&world.other.key), None);

    let server = serve(
        &world,
        &site,
        vec![serve_roster(&world), serve_nodes(&world), serve_stack_host(&world, key(77).public())],
    );
    assert_exit(&run_with_secrets(&site, line), 75, "another machine's");
    server.finish();
}

#[test]
fn bad_inputs_are_refused_without_quoting_a_secret() {
    let site = Workstation::alice(&world(), 1);
    for (options, says) in [
        ("--secret-env TOKEN=hunter2", "only the name"),
        ("--secret-env MISSING", "export MISSING"),
        ("--secret-env PIN", "--env"),
        ("--secret-env LARGE", "a file"),
        ("--secret-env TOKEN --env TOKEN=a", "twice"),
        ("--env LD_PRELOAD=a", "in the script"),
        ("-- a\r", "control character"),
        ("--env REGION", "NAME=VALUE"),
        ("--secret-env TOKEN --every 02:30 --name nightly", "schedule"),
        ("--private --every 02:30 --name nightly", "schedule"),
    ] {
        let run = run_with_secrets(&site, &format!("exec n7 -c id {options}"));
        assert_exit(&run, 64, says);
        assert!(!output_text(&run).contains("hunter2"), "{options}");
    }
}

#[test]
fn secrets_are_signed_only_after_their_issuer() {
    let world = world();
    let Body::Exec(sample) = world.body(OrderKind::Exec) else { panic!("another kind") };
    let (names, file) = (["TOKEN".parse().unwrap()].into_iter().collect(), OrderFile { sha256: Digest::ZERO, size: 9 });
    let inputs = ScriptInputs { secrets: Some(ScriptSecrets { names, file }), ..ScriptInputs::default() };
    let draft = Draft::new(world.head(OrderKind::Exec), &Body::Exec(Exec { inputs, ..sample })).unwrap();
    let (code, site) = (draft.parse().unwrap().verification_code(), Workstation::alice(&world, 1));
    for view in [view_signed_by_bob(&world, &draft), unsigned_view(draft)] {
        let server = serve(
            &world,
            &site,
            vec![serve_roster(&world), respond_with(format!("GET /api/host/orders/{code}"), &view)],
        );
        site.assert_refused(&["sign", code.as_str()], 75, "order_unread");
        server.finish();
    }
}

#[test]
fn old_agent_is_left_out_of_an_order_with_arguments() {
    let world = world();
    let (site, old) = (Workstation::alice(&world, 1), &world.other);
    let line =
        json!({"nodeId": old.node_id, "hostname": old.hostname, "kinds": [], "missingFeatures": ["script-inputs"]});
    for (arguments, status, count) in [(" -- a", 2, 1), ("", 0, 2)] {
        let agents = respond_with(AGENTS, &json!({"serverTime": world.now, "agents": [line]}));
        let steps = vec![serve_roster(&world), serve_nodes(&world), agents, accept_draft(), accept_signature()];
        let server = serve(&world, &site, steps);
        let run = run_with_secrets(&site, &format!("exec --label env!=prod -c id --yes --no-wait{arguments}"));
        assert_exit(&run, status, "n8");
        assert_eq!(assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::Exec).1.len(), count);
    }
}

#[test]
fn pattern_must_match_and_no_schedule_takes_one() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    for (line, status, says) in [
        ("exec n*,web-* -c id", 66, "web-*"),
        ("reboot web-*", 66, "web-*"),
        ("exec n* -c id --every 02:30 --name nightly", 64, "pattern"),
        ("exec --label env!=prod -c id --every 02:30 --name nightly", 64, "!="),
    ] {
        let steps = [serve_roster(&world)].into_iter().chain((status == 64).then(|| serve_nodes(&world)));
        let server = serve(&world, &site, steps.collect());
        assert_exit(&run_with_secrets(&site, &format!("{line} --yes")), status, says);
        assert!(server.finish().iter().all(|request| request.line.starts_with("GET ")));
    }
}

#[test]
fn equal_output_of_two_nodes_is_printed_once() {
    let world = world();
    let (site, done) = (Workstation::alice(&world, 1), exited_stage(0, true));
    for (option, count) in [("--wait", 1), ("--json", 2)] {
        let results = [&world.node, &world.other].map(|node| serve_result(node, b"all fine\n"));
        let server = serve(&world, &site, [serve_progress("", &[&done, &done])].into_iter().chain(results).collect());
        let text = output_text(&site.run(&["orders", "result", "1a2b-3c4d-5e6f", option]));
        assert_eq!(text.matches("all fine").count(), count, "{text}");
        server.finish();
    }
}
