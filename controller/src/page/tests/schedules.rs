//! The document about schedules.

use expect_test::expect_file;
use lucia_people::api::schedules::ScheduleLine;
use serde_json::json;

use super::snapshot::join_states;
use super::*;

#[test]
fn schedules_match_their_snapshot_and_echo_no_markup() {
    let (code, due) = ("1a2b-3c4d-5e6f", time(NOW - 7200));
    let failed = json!({
        "schedule": "weekly", "nodeId": node_line().node_id, "hostname": "web-1", "code": code, "due": due, "stage": "failed",
        "reason": "<script>alert(1)</script>",
    });
    let line = json!({
        "name": "weekly", "code": code, "owner": "alice", "state": "active", "kind": "install-updates", "about": "<img src=x>",
        "every": "Tue 03:00 Europe/Berlin", "windowSeconds": 7200, "from": time(NOW - 86_400 * 340), "until": time(NOW + 86_400 * 25),
        "labels": {"env": "prod"}, "hasWaves": true, "nodes": {"count": 3, "first": ["web-1", "web-2", "web-3"]},
        "nextRuns": [time(NOW + 86_400)], "lacking": {"count": 1, "first": [{"hostname": "web-3", "reason": "it is offline"}]},
        "lastRuns": [{"code": code, "due": due, "stages": [{"stage": "failed", "count": 1}, {"stage": "skipped", "count": 2}]}],
        "failures": {"count": 1, "first": [failed]},
    });
    let page = |schedules: &[ScheduleLine]| render(&SchedulesPage { frame: frame("/schedules"), schedules }).unwrap();
    let documents = [("none", page(&[])), ("failed", page(&[from_json(&line.to_string())]))];
    assert!(documents.iter().all(|(_, html)| !html.contains("<script>alert") && !html.contains("<img")));
    expect_file!["snapshots/schedules.txt"].assert_eq(&join_states(&documents));
}
