//! Nodes: two instances of one identity, names, and events.

use expect_test::expect_file;
use lucia_people::api::host_api::NodeView;
use lucia_proto::base::json;

use super::{FINGERPRINT, FakeController, ID, NEW, NODE, OLD, nodes_json, output_text};

fn instance_json(start: &str, last: u8) -> String {
    format!(
        r#"{{"startId":"{start}","bootId":"0f0f0f0f-0000-4000-8000-{last:012}","address":"192.0.2.{last}",
        "firstSeenAt":"2026-11-29T19:5{last}:00Z"}}"#
    )
}

fn node_json(more: &str) -> String {
    let text = format!(
        r#"{{"serverTime":"2026-11-29T20:00:00Z","node":{NODE},"fingerprint":"{FINGERPRINT}",
        "taskId":"00000000-0000-4000-8000-000000000000","samples":[]{more}}}"#
    );
    json::from_str::<NodeView>(&text, 1 << 20, 24).unwrap();
    text
}

fn frozen_node_json() -> String {
    let instances = [instance_json(OLD, 1), instance_json(NEW, 2)].join(",");
    node_json(&format!(r#","frozen":{{"at":"2026-11-29T19:59:00Z","holders":[{instances}]}}"#))
}

#[test]
fn clone_decision_needs_confirmation_and_a_frozen_node() {
    let keep = ["nodes", "clone", "keep", "web-1", "--start", NEW];
    let other = OLD.replace('a', "c");
    for (args, answers, code, last_request, says) in [
        (
            [&keep[..], &["--yes"]].concat(),
            vec![(200, frozen_node_json()), (200, node_json(""))],
            0,
            format!(r#"POST /api/host/nodes/{ID}/clone/keep {{"startId":"{NEW}"}}"#),
            "web-1",
        ),
        (keep.to_vec(), vec![(200, frozen_node_json())], 64, format!("GET /api/host/nodes/{ID}"), "--yes"),
        (
            vec!["nodes", "clone", "split", "web-1"],
            vec![(200, frozen_node_json())],
            64,
            format!("GET /api/host/nodes/{ID}"),
            "--yes",
        ),
        (
            [&keep[..], &["--yes", "--json"]].concat(),
            vec![(200, node_json(""))],
            1,
            format!("GET /api/host/nodes/{ID}"),
            r#""not_frozen""#,
        ),
        (
            vec!["nodes", "clone", "keep", "web-1", "--start", &other, "--yes", "--json"],
            vec![(200, frozen_node_json())],
            66,
            format!("GET /api/host/nodes/{ID}"),
            r#""not_found""#,
        ),
        (vec!["nodes", "clone", "keep", "web-1", "--start", "x", "--yes"], vec![], 64, String::new(), "--start"),
    ] {
        let fake = FakeController::new(answers);
        let output = fake.run(&args);
        assert_eq!(output.status.code(), Some(code), "{args:?} {}", output_text(&output));
        assert!(output_text(&output).contains(says), "{args:?} {}", output_text(&output));
        assert_eq!(fake.requests().pop().unwrap_or_default(), last_request, "{args:?}");
    }
}

#[test]
fn renamed_node_is_found_by_both_names() {
    let renamed = NODE.replace(r#""state""#, r#""formerHostname":"n1","renameStep":"worker","state""#);
    for name in ["web-1", "n1"] {
        let view = node_json("").replace(r#""state""#, r#""formerHostname":"n1","renameStep":"worker","state""#);
        let output = FakeController::new(vec![(200, nodes_json(&renamed)), (200, view)]).run(&["nodes", "show", name]);
        assert_eq!(output.status.code(), Some(0), "{name}: {}", output_text(&output));
        assert!(output_text(&output).contains("from n1 to web-1"), "{name}: {}", output_text(&output));
    }
}

#[test]
fn both_instances_are_shown() {
    let output =
        FakeController::new(vec![(200, nodes_json(NODE)), (200, frozen_node_json())]).run(&["nodes", "show", "web-1"]);
    let shown = output_text(&output);
    let event = format!(
        r#"{{"sequence":1,"at":"2026-11-29T19:59:00Z","kind":"IdentityFrozen","actor":"controller","deviceId":"{ID}",
        "holders":[{},{}]}}"#,
        instance_json(OLD, 1),
        instance_json(NEW, 2)
    );
    let events = format!(r#"{{"events":[{event}],"lastSequence":1}}"#);
    let listing =
        output_text(&FakeController::new(vec![(200, events), (200, nodes_json(NODE))]).run(&["nodes", "events"]));
    for text in [&shown, &listing] {
        for (start, last) in [(OLD, "1"), (NEW, "2")] {
            let boot = format!("0f0f0f0f-0000-4000-8000-{:0>12}", last);
            for part in [start, &boot, &format!("192.0.2.{last}"), &format!("2026-11-29T19:5{last}:00Z")] {
                assert!(text.contains(part), "{part}: {text}");
            }
        }
    }
    assert!(
        shown.contains("luciactl nodes clone keep web-1 --start") && shown.contains("luciactl nodes clone split web-1")
    );
}

#[test]
fn a_rename_is_shown_with_both_names() {
    let names = r#""names":{"from":"n1","to":"web-1"}"#;
    let event = format!(
        r#"{{"sequence":8,"at":"2026-11-29T19:00:00Z","kind":"Renamed","actor":"operator:1000","deviceId":"{ID}",{names}}}"#
    );
    // An event from before names were recorded is shown unchanged.
    let old = event.replace(&format!(",{names}"), "").replace(":8,", ":7,");
    let events = format!(r#"{{"events":[{old},{event}],"lastSequence":8}}"#);
    let listing = output_text(
        &FakeController::new(vec![(200, events.clone()), (200, nodes_json(NODE))]).run(&["nodes", "events"]),
    );
    assert!(listing.contains("web-1  n1 -> web-1\n"), "{listing}");
    let mut shown = listing;
    // A removed node is shown by its former name.
    let removal = event.replace("Renamed", "DeviceRemoved").replace(names, r#""hostname":"old-1""#);
    let removal = (200, format!(r#"{{"events":[{removal}],"lastSequence":8}}"#));
    let listing = output_text(
        &FakeController::new(vec![(200, events.clone()), (200, nodes_json("")), removal]).run(&["nodes", "events"]),
    );
    assert!(listing.contains("  old-1  n1 -> web-1\n") && !listing.contains("1a2b-3c4d-5e6f"), "{listing}");
    // Ids are shown on request. A machine that is neither a node nor removed is shown by its code.
    let none = (200, r#"{"events":[],"lastSequence":8}"#.to_owned());
    let listing = output_text(
        &FakeController::new(vec![(200, events), (200, nodes_json("")), none]).run(&["nodes", "events", "-o", "wide"]),
    );
    let lines: Vec<&str> = listing.lines().collect();
    assert!(lines[1].ends_with(ID) && lines[2].contains("1a2b-3c4d-5e6f"), "{listing}");
    shown.push_str(&format!("\n{listing}"));
    expect_file!["snapshots/events.txt"].assert_eq(&shown);
    let more = format!(r#","renames":[{{"at":"2026-11-29T19:00:00Z","actor":"operator:1000",{names}}}]"#);
    let shown = output_text(
        &FakeController::new(vec![(200, nodes_json(NODE)), (200, node_json(&more))]).run(&["nodes", "show", "web-1"]),
    );
    let is_renamed =
        |line: &str| ["2026-11-29T19:00:00Z", "n1", "web-1", "1000"].iter().all(|part| line.contains(part));
    assert!(shown.lines().any(is_renamed), "{shown}");
}

#[test]
fn node_shows_since_when_its_agent_is_seen() {
    let fake = FakeController::new(vec![
        (200, nodes_json(NODE)),
        (200, node_json(&format!(r#","holder":{}"#, instance_json(NEW, 2)))),
    ]);
    let text = output_text(&fake.run(&["nodes", "show", "web-1"]));
    assert!(text.lines().any(|line| line.contains("since 2026-11-29T19:52:00Z") && line.contains(NEW)), "{text}");
}

#[test]
fn the_list_says_which_nodes_need_attention() {
    let list = |node: &str| output_text(&FakeController::new(vec![(200, nodes_json(node))]).run(&["nodes"]));
    assert!(!list(NODE).contains("attention"));
    let text = list(&NODE.replacen('{', r#"{"attention":"update check failed","#, 1));
    assert!(text.contains("luciactl why") && text.ends_with("\n  web-1  update check failed\n"), "{text}");
}

#[test]
fn the_list_shows_usage_and_updates_only_where_known() {
    let row = |state: &str, checked: &str| {
        let updates = format!(
            r#"{{"nodeId":"{ID}","hostname":"web-1","state":"{state}",{checked}"count":3,"securityCount":1,"keptBack":0,"restartRequired":false}}"#
        );
        let view = format!(
            r#"{{"serverTime":"2026-11-29T20:00:00Z","node":{NODE},"fingerprint":"{FINGERPRINT}",
            "taskId":"00000000-0000-4000-8000-000000000000","samples":[{{"at":"2026-11-29T19:59:50Z","cpuPercent":7.2,
            "memoryTotalBytes":2048,"memoryAvailableBytes":1024}}],"usage":{{"network":[],"disks":[
            {{"mount":"/","totalBytes":100,"availableBytes":90}},{{"mount":"/srv","totalBytes":100,"availableBytes":20}}]}}}}"#
        );
        let fake =
            FakeController::new(vec![(200, nodes_json(NODE)), (200, super::updates_view(&updates)), (200, view)]);
        output_text(&fake.run(&["nodes", "web-1"])).split_whitespace().collect::<Vec<_>>().join(" ")
    };
    let known = row("Online", r#""checkedAt":"2026-11-29T19:00:00Z","#);
    assert!(known.contains(" 8 % 50 % 80 % 3 (1 security) ") && !known.contains(ID), "{known}");
    let unknown = row("Stale", "");
    assert!(unknown.contains(" - - - - "), "{unknown}");
}

#[test]
fn endless_list_of_agents_is_refused() {
    let agents = vec![format!(r#"{{"nodeId":"{ID}","hostname":"a","kinds":[]}}"#); 30_000].join(",");
    let page =
        |next: &str| (200, format!(r#"{{"serverTime":"2026-11-29T20:00:00Z","agents":[{agents}],"next":"{next}"}}"#));
    let controller = FakeController::new(["a", "b", "c", "d"].map(page).into());
    let output = controller.run(&["agents"]);
    assert!(!output.status.success() && controller.requests().len() == 3, "{}", output_text(&output));
}
