//! The document about checks.

use expect_test::expect_file;
use lucia_people::api::checks::ChecksView;
use serde_json::json;

use super::snapshot::join_states;
use super::*;

#[test]
fn checks_match_their_snapshot_and_echo_no_markup() {
    let day = |ago: u64, up: u32, down: u32, unknown: u32| {
        let from = time((NOW / 86_400 - ago) * 86_400);
        json!({"from": from, "upSeconds": up, "downSeconds": down, "unknownSeconds": unknown})
    };
    let node = |name, stage, state, reason| json!({"hostname": name, "stage": stage, "state": state, "reason": reason});
    let nodes = [
        node("mq-1", "running", "critical", "<script>alert(1)</script>"),
        node("mq-2", "offline", "unknown", "the node is offline"),
        node("mq-3", "running", "ok", "3 waiting"),
    ];
    let check = json!({
        "name": "queue", "code": "1a2b-3c4d-5e6f", "about": "<img src=x>", "everySeconds": 60, "labels": {"role": "mq"},
        "state": "critical", "nodesInState": 1, "nodes": {"count": 3, "first": nodes},
        "days": [day(2, 9000, 0, 0), day(1, 10, 0, 1000), day(0, 900, 90, 0)],
    });
    let page = |checks: serde_json::Value| {
        let view: ChecksView = from_json(&json!({"serverTime": time(NOW), "checks": checks}).to_string());
        render(&ChecksPage { frame: frame("/checks"), view: &view }).unwrap()
    };
    let documents = [("none", page(json!([]))), ("critical", page(json!([check])))];
    assert!(documents.iter().all(|(_, html)| !html.contains("<script>alert") && !html.contains("<img")));
    let bars = ["unwatched", "up", "unknown", "down"]
        .map(|class| documents[1].1.matches(&format!("class=\"{class}\" role")).count());
    assert_eq!(bars, [27, 1, 1, 1]);
    expect_file!["snapshots/checks.txt"].assert_eq(&join_states(&documents));
}
