//! The documents about updates, logs and usage.

use lucia_people::api::history::HistoryView;
use lucia_people::api::updates::UpdatesLine;
use lucia_proto::node::heartbeat::Updates;
use serde_json::json;

use super::*;

fn updates() -> Updates {
    let detail = json!({"listsFrom": time(NOW - 864_000), "keptBack": {"count": 2, "first": [{"name": HOSTILE, "why": "held"}]},
        "servicesToRestart": {"count": 1, "first": ["ssh.service"]}, "otherUpgraders": ["unattended-upgrades"]});
    let updates = json!({"state": "Idle", "checkedAt": time(NOW - 600), "count": 12, "securityCount": 3, "restartRequired": true,
        "packages": [{"name": HOSTILE, "current": "1", "candidate": "2", "security": true}], "message": HOSTILE, "detail": detail});
    from_json(&updates.to_string())
}

fn render_updates(frame: &PageContext, reports: &[Option<&Updates>]) -> String {
    let row = |updates: &Option<_>| {
        UpdatesLine::new(node_line().node_id, "web-123".parse().unwrap(), node_line().state, *updates)
    };
    let nodes = &reports.iter().map(row).collect::<Vec<_>>();
    let labels = &[(node_line().node_id, "role=web".parse().unwrap())].into();
    render(&UpdatesPage {
        frame: frame.clone(),
        nodes,
        by_package: &crate::parts::PendingPackages::default(),
        labels,
        orders: &[],
        query: None,
    })
    .unwrap()
}

fn history() -> HistoryView {
    let points =
        [20, 19, 10].map(|days| json!({"at": time(NOW - days * 86_400), "cpuPercent": 50, "sentPerSecond": 2048}));
    let disks = json!([{"mount": HOSTILE, "points": [{"at": time(NOW - 10 * 86_400), "usedPercent": 75}]}]);
    let view = json!({
        "serverTime": time(NOW), "from": time(NOW - 30 * 86_400), "stepSeconds": 86_400, "keepDays": 30, "points": points,
        "disks": disks,
    });
    from_json(&view.to_string())
}

pub(super) fn documents(frame: &PageContext) -> Vec<(&'static str, String)> {
    let usage = json!({"disks": [{"mount": HOSTILE, "totalBytes": 4096, "availableBytes": 1024, "inodesPercent": 7}],
        "network": [{"name": "<b>", "receivedPerSecond": 2048, "sentPerSecond": 1}]});
    let view = NodeView {
        updates: Some(updates()),
        usage: Some(from_json(&usage.to_string())),
        node: node_line(),
        frozen: None,
        ..node_view()
    };
    let facts = ServerFacts {
        view: &view,
        why: &Diagnosis::from_view(&view, &[]),
        events: &[],
        certificate: None,
        agent: None,
    };
    vec![
        ("updates", render_updates(frame, &[Some(&updates()), None])),
        ("logs", render(&LogsPage { frame: frame.clone(), nodes: &[node_line()] }).unwrap()),
        (
            "server",
            render(
                &ServerPage::new(frame.clone(), &facts).with_history(Some(ServerHistory::new(30, Some(&history())))),
            )
            .unwrap(),
        ),
    ]
}

#[test]
fn viewers_see_updates_and_usage_but_cannot_query() {
    for (name, text) in documents(&snapshot::viewer("")) {
        let main = text.split_once("<main").unwrap().1;
        assert!(["<form", "<button", "data-auto", "/logs"].iter().all(|mark| !main.contains(mark)), "{name}");
        assert!(name == "logs" || main.contains("unattended-upgrades"), "{name}");
    }
    let owners = documents(&frame(""));
    assert!(!owners[2].1.contains("container"), "this node has no engine");
    expect_test::expect_file!["snapshots/updates.txt"].assert_eq(&snapshot::join_states(&owners));
}

#[test]
fn hour_gains_the_charts_of_means_and_of_ten_containers() {
    let at = time(NOW - 300);
    let container =
        |nth: u32| json!({"name": format!("<b>{nth}"), "points": [{"at": at, "cpuPercent": 250, "memoryBytes": 2048}]});
    let hour = json!({
        "serverTime": time(NOW), "from": time(NOW - 3600), "stepSeconds": 300, "keepDays": 30,
        "points": [{"at": at, "memoryPercent": 50, "ioPressurePercent": 2.5}],
        "containers": {"count": 11, "first": (0..11).map(container).collect::<Vec<_>>()},
    });
    let (view, hour) = (node_view(), from_json(&hour.to_string()));
    let why = Diagnosis::from_view(&view, &[]);
    let facts = ServerFacts { view: &view, why: &why, events: &[], certificate: None, agent: None };
    let text = render(&ServerPage::new(frame(""), &facts).with_hour_means(Some(&hour))).unwrap();
    let (of_node, of_containers) = text.split_once(r#"data-key="containers""#).unwrap();
    assert!(of_node.contains(r#"data-values="300 2.5 %""#) && !of_node.contains(r#"data-values="300 50 %""#));
    assert_eq!(of_containers.matches(r#"data-values="300 250.0 %""#).count(), 10);
    assert!(!text.contains("<b>"));
}

#[test]
fn chart_has_a_gap_while_offline() {
    assert_eq!(
        chart::history_charts(&history(), 30)[0].lines,
        ["100.0,30.0 110.0,30.0 110.0,30.0 ", "200.0,30.0 200.0,30.0 "]
    );
}

#[test]
fn history_opens_at_shortest_complete_range() {
    let fitting = |days: u64| {
        let mut view = history();
        view.points[0].at = time(NOW - days * 86_400);
        ServerHistory::shortest_covering_range_days(Some(&view))
    };
    assert_eq!([0, 1, 2, 7, 8, 31].map(fitting), [1, 1, 7, 7, 30, 30]);
}

#[test]
fn the_updates_of_300_nodes_stay_under_150_kib() {
    let loaded = Asset::ALL.iter().filter(|asset| {
        ![
            Asset::Alerts,
            Asset::Jobs,
            Asset::Keys,
            Asset::Logs,
            Asset::Export,
            Asset::Forms,
            Asset::ListStyle,
            Asset::Passkeys,
        ]
        .contains(asset)
    });
    let size = loaded.map(|asset| gzipped_size(*asset)).sum::<usize>()
        + render_updates(&frame(""), &[Some(&updates()); 300]).len();
    println!("{size} bytes");
    assert!(size <= 150 * 1024);
}
