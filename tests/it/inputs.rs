//! Hostile JSON, certificates, CSRs and readings through the whole stack. Each is refused, and
//! no stored state changes.

use std::time::Duration;

use lucia_proto::base::code::Code;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::test_support::{TestNode, hostile_csrs, hostile_leaves};

use crate::world::{Machine, RawClient, SEEDS, World};

/// Returns a calm world with one node, `TestNode::new(1)`, and a `RawClient` with its credentials.
async fn world_with_node() -> (World, RawClient) {
    let world = World::new(SEEDS[1]);
    world.admit_by_journal();
    let mut machine = Machine::with_test_key(&world, 1);
    machine.join().await;
    world.disable_network_faults();
    machine.kill();
    world.flush_controller();
    let client = RawClient::in_machine(&world, &machine);
    (world, client)
}

fn heartbeat(world: &World) -> String {
    world.last_report(Endpoint::Heartbeat, &TestNode::new(1).node_id)
}

/// Returns the text with one substitution.
fn replace_once(text: &str, from: &str, to: &str) -> Vec<u8> {
    assert!(text.contains(from), "{from} in {text}");
    text.replacen(from, to, 1).into_bytes()
}

/// Correctly signed, but not JSON that we accept.
#[tokio::test(start_paused = true)]
async fn a_signed_report_in_strange_json_is_refused() {
    let (world, mut client) = world_with_node().await;
    let (before, good) = (world.durable_files(), heartbeat(&world));
    let deep = format!(r#""extensions":{}{}"#, "[".repeat(100), "]".repeat(100));
    let rows = [
        ("duplicate", r#""purpose":"heartbeat""#, r#""purpose":"heartbeat","purpose":"heartbeat""#),
        ("escaped", r#""purpose":"heartbeat""#, r#""purpose":"heartbeat","\u0070urpose":"heartbeat""#),
        ("array", "{", "[{"),
        ("null", r#""heartbeat""#, "null"),
        ("unknown member", r#""purpose":"heartbeat""#, r#""purpose":"heartbeat","isAdmin":true"#),
        ("1e400", r#""purpose":"heartbeat""#, r#""purpose":"heartbeat","gpuPercent":1e400"#),
        ("deep", r#""purpose":"heartbeat""#, &format!(r#""purpose":"heartbeat",{deep}"#)),
        ("surrogate", r#""osVersion":""#, r#""osVersion":"\ud800"#),
        ("NUL", r#""osVersion":""#, r#""osVersion":"\u0000"#),
        ("BOM", "{", "\u{feff}{"),
        ("comment", "{", "{/**/"),
        ("second", "{", "{}{"),
    ];
    for (name, from, to) in rows {
        let report = String::from_utf8(replace_once(&good, from, to)).unwrap();
        let reply = client.send_report(Endpoint::Heartbeat, &report).await;
        assert!(matches!(reply.code(), Some(Code::InvalidBody)), "{name}: {reply:?}");
    }
    let trailing = client.send_report(Endpoint::Heartbeat, &format!("{good}x")).await;
    assert_eq!(trailing.code(), Some(Code::InvalidBody), "trailing");
    assert_eq!(world.durable_files(), before);
    // Another encoding of the same value is a different text, and a signature over those exact bytes is valid.
    let spaced = String::from_utf8(replace_once(&good, "{", "{ \n")).unwrap();
    assert_eq!(client.send_report(Endpoint::Heartbeat, &spaced).await.status, 200);
}

/// The envelope is unsigned, and is refused before any key is checked.
#[tokio::test(start_paused = true)]
async fn a_strange_envelope_is_refused() {
    let (world, mut client) = world_with_node().await;
    let before = world.durable_files();
    let proof = client.prove(&heartbeat(&world), &client.challenge());
    let good = client.build_request(Endpoint::Heartbeat, proof);
    let text = String::from_utf8(good.body.clone().unwrap()).unwrap();
    let mut invalid = text.clone().into_bytes();
    let at = text.find("reportJson").unwrap() + 20;
    invalid[at] = 0xff;
    let operations = world.controller().counters().public_key_operations;
    for (name, bytes) in [
        ("duplicate", replace_once(&text, r#""proof":"#, r#""proof":{},"proof":"#)),
        ("array", format!("[{text}]").into_bytes()),
        ("positional", b"[\"pem\",{}]".to_vec()),
        ("string", b"\"x\"".to_vec()),
        ("number", b"1".to_vec()),
        ("null", b"null".to_vec()),
        ("unknown member", replace_once(&text, r#""proof":"#, r#""extra":1,"proof":"#)),
        ("inside", replace_once(&text, r#""challengeId":"#, r#""alg":"none","challengeId":"#)),
        (
            "deep",
            replace_once(
                &text,
                r#""proof":"#,
                &format!(r#""x":{}{},"proof":"#, "[".repeat(30_000), "]".repeat(30_000)),
            ),
        ),
        ("UTF-8", invalid),
        ("BOM", format!("\u{feff}{text}").into_bytes()),
        ("trailing", format!("{text}{text}").into_bytes()),
        ("empty", Vec::new()),
    ] {
        let reply = client.send(&client.post_bytes(Endpoint::Heartbeat, bytes)).await;
        assert!(matches!(reply.code(), Some(Code::InvalidBody)), "{name}: {reply:?}");
    }
    assert_eq!(world.controller().counters().public_key_operations, operations);
    assert_eq!(world.durable_files(), before);
    assert_eq!(client.send(&good).await.status, 200);
}

/// As the certificate of a heartbeat, and of a renewal.
#[tokio::test(start_paused = true)]
async fn no_hostile_leaf_opens_a_call() {
    let (world, mut client) = world_with_node().await;
    let (node, now) = (TestNode::new(1), world.now());
    let (before, beat) = (world.durable_files(), heartbeat(&world));
    let renew = renewal(&world, &node.csr(), "renew");
    let rows = hostile_leaves(world.ca(), &node, now);
    assert!(rows.len() > 60, "{}", rows.len());
    // The register names a node. Its certificate may have any name that the CA once gave it.
    for row in rows.into_iter().filter(|row| row.name != "another name") {
        client.certificate_pem = row.pem;
        for (call, report) in [(Endpoint::Heartbeat, &beat), (Endpoint::Renew, &renew)] {
            // Renewal accepts an expired certificate, but no other defect.
            if call == Endpoint::Renew && row.field == "expired" {
                continue;
            }
            let reply = client.send_report(call, report).await;
            let refused =
                matches!(reply.code(), Some(Code::NodeIdentityInvalid | Code::InvalidBody | Code::BodyTooLarge));
            assert!(refused, "{} at {call:?}: {reply:?}", row.name);
            assert_eq!(world.durable_files(), before, "{} at {call:?}", row.name);
        }
    }
    client.certificate_pem = world.ca().issue(&node, now);
    assert_eq!(client.send_report(Endpoint::Heartbeat, &beat).await.status, 200, "and a right one is taken");
}

fn renewal(world: &World, csr: &str, purpose: &str) -> String {
    let task = world.journal().machines[0].task_id.clone().unwrap();
    let node = TestNode::new(1).node_id;
    let csr = serde_json::to_string(csr).unwrap();
    format!(r#"{{"nodeId":"{node}","purpose":"{purpose}","taskId":"{task}","csrPem":{csr}}}"#)
}

/// An approved machine sends every kind of CSR except its own. Nothing is queued for the worker.
#[tokio::test(start_paused = true)]
async fn no_hostile_csr_reaches_the_worker() {
    let world = World::new(SEEDS[2]);
    world.admit_by_journal();
    let mut machine = Machine::with_test_key(&world, 1);
    machine.install().await;
    world.disable_network_faults();
    world.run_worker_cycle(world.now());
    let mut client = RawClient::in_machine(&world, &machine);
    let before = world.durable_files();
    let rows = hostile_csrs(&TestNode::new(1));
    assert!(rows.len() > 40, "{}", rows.len());
    for row in rows {
        let reply = client.send_report(Endpoint::Enroll, &renewal(&world, &row.pem, "enroll")).await;
        let code = reply.code();
        let refused = matches!(code, Some(Code::EnrollmentMismatch | Code::InvalidBody | Code::BodyTooLarge));
        assert!(refused, "{}: {reply:?}", row.name);
        world.run_worker_cycle(world.now());
        assert_eq!(world.durable_files(), before, "{}", row.name);
        world.sleep_through(Duration::from_millis(200)).await;
    }
    let reply = client.send_report(Endpoint::Enroll, &renewal(&world, &TestNode::new(1).csr(), "enroll")).await;
    assert_eq!(reply.status, 202, "and its own is taken: {reply:?}");
    assert_eq!(world.phase(&machine.id()), Some(MachinePhase::AwaitingEnrollment));
}

/// Impossible numbers and texts. The last good reading stays.
#[tokio::test(start_paused = true)]
async fn out_of_range_readings_are_refused() {
    let (world, mut client) = world_with_node().await;
    let good = heartbeat(&world);
    let before = (world.durable_files(), world.controller().node_view(&client.id).unwrap());
    let value: serde_json::Value = serde_json::from_str(&good).unwrap();
    let features: Vec<String> = (0..10_000).map(|number| format!("f{number}")).collect();
    for (name, field, bad) in [
        ("negative", "uptimeSeconds", serde_json::json!(-1)),
        ("2^63", "uptimeSeconds", serde_json::json!(1_u64 << 63)),
        ("load", "loadAverage", serde_json::json!(1e308)),
        ("features", "features", serde_json::json!(features)),
        ("hostname", "hostname", serde_json::json!("x".repeat(20_000))),
        ("memory", "memoryAvailableBytes", serde_json::json!(1_u64 << 51)),
        ("percent", "cpuPercent", serde_json::json!(100.5)),
        ("ESC", "osVersion", serde_json::json!("Debian \u{1b}[2J")),
        ("RTL", "osVersion", serde_json::json!("Debian \u{202e}")),
        ("markup", "hostname", serde_json::json!("<script>")),
        ("kernel", "kernel", serde_json::json!("unknown field")),
    ] {
        let mut report = value.clone();
        report[field] = bad;
        let reply = client.send_report(Endpoint::Heartbeat, &report.to_string()).await;
        assert!(matches!(reply.code(), Some(Code::InvalidBody | Code::BodyTooLarge)), "{name}: {reply:?}");
    }
    let nan = good.replacen(r#""purpose":"heartbeat""#, r#""purpose":"heartbeat","gpuPercent":NaN"#, 1);
    assert_eq!(client.send_report(Endpoint::Heartbeat, &nan).await.code(), Some(Code::InvalidBody), "NaN");
    let long = format!("{good}{}", " ".repeat(33_000));
    assert_eq!(client.send_report(Endpoint::Heartbeat, &long).await.code(), Some(Code::InvalidBody), "too long");
    assert_eq!((world.durable_files(), world.controller().node_view(&client.id).unwrap()), before);
}

/// A flooding node is rate limited, and no other node loses a call.
#[tokio::test(start_paused = true)]
async fn flooding_node_affects_only_itself() {
    let (world, mut client) = world_with_node().await;
    let mut other = Machine::with_test_key(&world, 2);
    other.join().await;
    world.sleep_through(Duration::from_secs(2)).await;
    let beat = heartbeat(&world);
    let mut codes = Vec::new();
    for _ in 0..190 {
        let reply = client.send_report(Endpoint::Heartbeat, &beat).await;
        if reply.status != 200 {
            assert!(reply.headers.contains_key("retry-after"), "{reply:?}");
        }
        codes.push(reply.code());
    }
    assert_eq!(codes.iter().filter(|code| code.is_none()).count(), 100);
    assert_eq!(codes.iter().filter(|code| **code == Some(Code::TooManyRequests)).count(), 90);
    let from = world.now();
    other.run(Duration::from_secs(120)).await;
    assert!(world.request_times(Endpoint::Heartbeat, from).len() >= 3);
    assert!(world.seen().iter().filter(|seen| seen.at >= from).all(|seen| seen.status == Some(200)));
}
