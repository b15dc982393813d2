//! The list of servers, and what a server's document says about outages and its system.

use lucia_people::api::updates::UpdatesLine;
use lucia_proto::base::ids::NodeId;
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
        "5</strong> to update",
        "3</strong> security",
        "1</strong> reboot",
    ] {
        assert!(list.contains(count), "{count}");
    }
    assert!(list.contains("<title>(6) "), "five nodes and a machine");
    assert!(list.contains(&escaped(HOSTILE)) && !list.contains("<img"));
}

#[test]
fn list_names_the_controllers_and_a_missing_standby() {
    let list = |second_role: &str, relay_problem: Option<&str>| {
        let controller =
            |name, role| serde_json::json!({"name": name, "role": role, "version": "1", "seenAt": time(NOW)});
        let controllers = [controller("ctl-a", "active"), controller("ctl-b", second_role)];
        let view =
            serde_json::json!({"controllers": controllers, "relayProblem": relay_problem, "isSynchronous": true});
        let view = serde_json::from_value(view).unwrap();
        let (onboarding, findings) =
            (onboarding(vec![]), lucia_people::api::alerts::findings::failover_findings(&view));
        render(&ServersPage::new(frame("/"), &onboarding, &[]).with_failover((Some(view), findings))).unwrap()
    };
    let healthy = list("standby", None);
    assert!(healthy.contains("ctl-a (active), ctl-b (standby)") && !healthy.contains("failover-1"), "{healthy}");
    let broken = list("offline", Some(HOSTILE));
    assert!(broken.contains("failover-2") && broken.contains("systemctl status") && !broken.contains("<img"));
}

#[test]
fn list_warns_of_an_expiring_ca_and_failed_backup() {
    let status = serde_json::json!({"rootExpiresAt": "2090-01-01T00:00:00Z", "caExpiresAt": time(NOW), "backup": {"failure": HOSTILE}});
    let (view, onboarding) =
        (serde_json::from_value(serde_json::json!({"status": status})).unwrap(), onboarding(vec![]));
    let list = render(&ServersPage::new(frame("/"), &onboarding, &[]).with_maintenance(Some(view), time(NOW))).unwrap();
    assert!(list.contains("ca renew") && list.contains("backup now") && !list.contains("<img"), "{list}");
}

fn paged_list(rows: &[ServerRow], query: Option<&str>) -> String {
    let labels = |id: &NodeId| if *id == rows[7].line.node_id { "role=db" } else { "role=db2" }.parse().unwrap();
    let onboarding = onboarding(vec![]);
    let list = ServersPage::new(frame("/"), &onboarding, rows).with_labels(labels);
    render(&list.with_query(query.map(|text| ServerQuery::parse(text).unwrap()))).unwrap()
}

/// The numbers in the names of the listed nodes.
fn listed_numbers(list: &str) -> Vec<u32> {
    list.split(">web-").skip(1).map(|rest| rest.split_once('<').unwrap().0.parse().unwrap()).collect()
}

#[test]
fn large_fleet_is_paged_and_counted_whole() {
    let mut rows: Vec<ServerRow> = (0..20_000).map(varied_row).collect();
    rows[19_999].line.frozen = true;
    let first = paged_list(&rows, None);
    assert_eq!((listed_numbers(&first)[0], listed_numbers(&first).len()), (19_999, 100));
    assert!(first.contains("20000</strong> total") && first.contains("19999</strong> to update"));
    assert!(first.len() < 150 * 1024, "{}", first.len());
    assert_eq!([500, 501].map(|count| listed_numbers(&paged_list(&rows[..count], None)).len()), [500, 100]);
}

#[test]
fn query_searches_and_sorts_the_whole_fleet() {
    let mut rows: Vec<ServerRow> = (0..250).map(varied_row).collect();
    rows[3].software = None;
    let descending = |numbers: std::ops::Range<u32>| numbers.rev().collect::<Vec<_>>();
    for (query, expected) in [
        ("sort=name&page=2", (100..200).collect()),
        ("sort=name&page=18446744073709551615", (200..250).collect()),
        ("sort=name&order=descending", descending(150..250)),
        ("sort=uptime&order=descending", descending(150..250)),
        ("sort=updates&order=descending&page=3", [descending(4..50), vec![2, 1, 0, 3]].concat()),
        ("sort=updates&page=3", (201..250).chain([3]).collect()),
        ("q=WEB-249,debian+online", vec![249]),
        ("q=role%3Ddb", vec![7]),
        ("sort=name&rows=2&page=2", vec![2, 3]),
        ("only=reboot", vec![4]),
        ("only=reboot&q=web-5", vec![]),
    ] {
        let list = paged_list(&rows, Some(query));
        assert_eq!(listed_numbers(&list), expected, "{query}");
        assert!(list.contains("250</strong> total"), "{query}");
    }
    assert!(!paged_list(&rows, Some("q=canary")).contains("canary"));
    let many_words = format!("q={}", "a+".repeat(51));
    for query in
        ["", "x", "q=a&q=b", "page=0", "page=-1", "rows=0", "rows=501", "only=x", "sort=x", "order=x", &many_words]
    {
        assert!(ServerQuery::parse(query).is_none(), "{query}");
    }
}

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
    let events = ["Offline since 2026-11-29T19:00:00Z", "Back after 20 min", "Went offline"];
    assert!(events.map(|event| offline.find(event).unwrap()).is_sorted());
    let online = document(node_line());
    assert!(!online.contains("Offline since") && online.contains("Back after 20 min"));
    assert!(online.contains(&escaped("6.12<b>")) && !online.contains("<img"));
    assert!(online.contains(&format!("href=\"/orders/{}\"", draft_line(DraftState::Done).code)));
    assert!(offline.contains("facts silent") && !online.contains("silent"));
}
