//! The documents about installed packages.

use expect_test::expect_file;
use serde_json::json;

use super::snapshot::join_states;
use super::*;

fn typed(name: &str) -> TypedFields {
    TypedFields([("name".to_owned(), name.to_owned())].into())
}

fn search(frame: &PageContext) -> String {
    let (id, package) = (
        node_line().node_id,
        json!({"name": "libssl3", "architecture": "amd64", "version": "3.5.8-1", "source": "openssl"}),
    );
    let view = json!({"serverTime": time(NOW), "nodes": [
        {"nodeId": id, "hostname": "web-1", "result": "found", "asOf": time(NOW - 600), "gap": "refused", "packages": [package]},
        {"nodeId": id, "hostname": "web-2", "result": "not-below", "asOf": time(NOW - 864_000), "packages": []},
        {"nodeId": id, "hostname": "web-3", "result": "unknown", "gap": "old-agent", "packages": []},
    ]});
    render(&PackagesPage { frame: frame.clone(), typed: typed(HOSTILE), found: Some(Ok(from_json(&view.to_string()))) })
        .unwrap()
}

fn history(frame: &PageContext) -> String {
    let order = json!({"code": "1a2b-3c4d-5e6f", "kind": "install-updates", "owner": "alice", "schedule": "weekly", "isConfirmed": true});
    let changes = json!([
        {"name": "htop", "architecture": "amd64", "to": "3.4"},
        {"name": "libssl3", "architecture": "amd64", "from": "3.5.8-1", "to": "3.5.9-1", "order": order},
    ]);
    let set = json!({"at": time(NOW - 600), "nodeId": node_line().node_id, "hostname": "web-1", "changes": changes, "omitted": 2});
    let view = json!({"serverTime": time(NOW), "sets": [set], "before": 7});
    render(&PackageHistoryPage { frame: frame.clone(), typed: typed(HOSTILE), found: Ok(from_json(&view.to_string())) })
        .unwrap()
}

#[test]
fn search_and_history_match_their_snapshot_and_echo_no_markup() {
    let frame = frame("/packages");
    let without_view = |found| render(&PackagesPage { frame: frame.clone(), typed: typed(""), found }).unwrap();
    let documents = [
        ("found", search(&frame)),
        ("before a search", without_view(None)),
        ("invalid", without_view(Some(Err(HOSTILE.to_owned())))),
        ("history", history(&frame)),
    ];
    assert!(documents.iter().all(|(_, html)| !html.contains("<script>alert") && !html.contains("<img")));
    expect_file!["snapshots/packages.txt"].assert_eq(&join_states(&documents));
}
