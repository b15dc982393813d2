//! The list of servers, and what a server's document says about outages and its system.

use lucia_people::updates::UpdatesLine;
use serde_json::json;

use super::*;
use crate::parts::{MachineFacts, Software};
use crate::store::means::Outage;

/// A node whose id, name and numbers differ from those of every other, so that a list compresses like a real one.
pub(super) fn varied_row(number: u32) -> ServerRow {
    let mut row = server_row();
    row.line.node_id = Digest::of(&number.to_be_bytes()).to_string()[..32].parse().unwrap();
    row.line.hostname = format!("web-{number}").parse().unwrap();
    row.loads = std::array::from_fn(|at| Some(f64::from(Digest::of(&number.to_le_bytes()).as_bytes()[at])));
    let updates = json!({"state": "Idle", "checkedAt": time(NOW), "count": number, "securityCount": number / 3,
        "restartRequired": number == 4, "packages": []});
    let NodeLine { node_id, hostname, state, .. } = row.line.clone();
    let updates = UpdatesLine::new(node_id, hostname, state, Some(&from_json(&updates.to_string())));
    let (os, agent) = (format!("Debian GNU/Linux 13 {HOSTILE}"), "0.3.0".parse().ok());
    row.software = Some(Software { os, agent, release: None, uptime_seconds: u64::from(number) * 7919, updates });
    row
}

// spec: PG-500
#[test]
fn the_worst_come_first_and_are_counted() {
    let mut rows: Vec<ServerRow> = (0..6).map(varied_row).collect();
    rows[1].line.new_hostname = Some("other".parse().unwrap());
    rows[2].line.state = Liveness::Left;
    (rows[3].line.state, rows[3].line.last_seen_at) = (Liveness::Stale, Some(time(NOW - 599)));
    (rows[4].line.state, rows[4].line.last_seen_at) = (Liveness::Stale, Some(time(NOW - 600)));
    rows[5].line.frozen = true;
    let states: Vec<String> = rows.iter().map(|row| format_live_cells(row, time(NOW)).state).collect();
    assert_eq!(states, ["Online", "Online", "Left", "Stale", "Offline", "Frozen"]);
    let list = render(&ServersPage::new(frame("/"), &onboarding(vec![waiting_machine()]), &rows)).unwrap();
    assert!([5, 4, 3, 2, 1, 0].map(|number| list.find(&format!(">web-{number}")).unwrap()).is_sorted());
    for count in [
        "6</strong> total",
        "5</strong> attention",
        "1</strong> offline",
        "5</strong> updates",
        "3</strong> security",
        "1</strong> reboot",
    ] {
        assert!(list.contains(count), "{count}");
    }
    assert!(list.contains("<title>(6) "), "five nodes and a machine");
    assert!(list.contains(&escaped(HOSTILE)) && !list.contains("<img"));
}

// spec: PG-506
#[test]
fn server_page_shows_kernel_orders_and_outages() {
    let document = |line: NodeLine| {
        let view = NodeView { node: line, frozen: None, ..node_view() };
        let why = Diagnosis::from_view(&view, &[]);
        let facts = ServerFacts { view: &view, why: &why, events: &[], certificate: None, agent: None };
        let record = ServerRecord {
            orders: vec![draft_line(DraftState::Done)],
            outages: vec![Outage { from: time(NOW - 9000), until: time(NOW - 7800) }],
            machine: Some(MachineFacts { kernel: Some("6.12<b>".to_owned()), inventory: waiting_machine().inventory }),
        };
        render(&ServerPage::new(frame("/servers/{id}"), &facts).with_orders_outages_and_hardware(record)).unwrap()
    };
    let offline = document(NodeLine { state: Liveness::Stale, last_seen_at: Some(time(NOW - 3600)), ..node_line() });
    let events = ["Offline since 2026-11-29 19:00:00", "Back after 20 min", "Went offline"];
    assert!(events.map(|event| offline.find(event).unwrap()).is_sorted());
    let online = document(node_line());
    assert!(!online.contains("Offline since") && online.contains("Back after 20 min"));
    assert!(online.contains(&escaped("6.12<b>")) && !online.contains("<img"));
    assert!(online.contains(&format!("href=\"/orders/{}\"", draft_line(DraftState::Done).code)));
    assert!(offline.contains("class=\"silent\"") && !online.contains("class=\"silent\""));
}
