//! Orders and Audit: folding, filters and the export.

use lucia_people::api::waves::{WaveState, WaveView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::orders::OrderId;

use super::*;

fn audit_filter(query: &str) -> ListFilter {
    ListFilter::parse(&AUDIT_LIST, Some(query).filter(|query| !query.is_empty())).unwrap()
}

/// The audit page for these entries, oldest first, while the controller still has the orders in `retained`.
pub(super) fn audit_with(query: &str, entries: &[AuditEntry], retained: &[OrderId]) -> String {
    let (wanted, names) = (audit_filter(query), names());
    let mut part = AuditSearch::new(&wanted, &names, retained.iter().map(|id| (*id, OrderKind::SshKey)).collect());
    let older =
        entries.iter().rev().find(|entry| !part.collect_unless_full((*entry).clone())).map(|entry| entry.sequence + 1);
    render(&AuditPage::new(frame("/audit"), &part, older, entries.last().map_or(0, |entry| entry.sequence))).unwrap()
}

pub(super) fn audit(entries: &[AuditEntry]) -> String {
    audit_with("", entries, &[])
}

fn search<T>(query: &str, lines: &[DraftLine], with: impl FnOnce(&OrderSearch<'_>) -> T) -> T {
    let wanted = ListFilter::parse(&ORDER_LIST, Some(query).filter(|query| !query.is_empty())).unwrap();
    let orders: Vec<_> = lines.iter().map(|order| (order.clone(), vec![node_line().node_id])).collect();
    with(&OrderSearch {
        wanted: &wanted,
        orders: &orders,
        names: &names(),
        roster: Some(&roster()),
        headlines: &ScriptHeadlines::new(),
    })
}

fn orders_with(query: &str, lines: &[DraftLine]) -> String {
    search(query, lines, |search| render(&OrdersPage::new(frame("/orders"), search).unwrap()).unwrap())
}

pub(super) fn orders(lines: &[DraftLine]) -> String {
    orders_with("", lines)
}

fn row_keys(text: &str) -> Vec<&str> {
    text.split("<tr data-key=\"").skip(1).map(|rest| rest.split('"').next().unwrap()).collect()
}

fn numbered(entries: impl IntoIterator<Item = AuditEntry>) -> Vec<AuditEntry> {
    entries.into_iter().zip(1..).map(|(entry, sequence)| AuditEntry { sequence, ..entry }).collect()
}

/// Copies of an order, each with its own code.
pub(super) fn with_unique_codes(lines: impl IntoIterator<Item = DraftLine>) -> Vec<DraftLine> {
    let code = |number: u16| format!("0000-0000-{number:04}").parse().unwrap();
    lines.into_iter().zip(1..).map(|(line, number)| DraftLine { code: code(number), ..line }).collect()
}

/// An order that alice drafts and signs, and that the last of `nodes` refuses.
pub(super) fn order_entries(order: &str, nodes: u32) -> Vec<AuditEntry> {
    let alice = AuditActor::Owner(OrderWorld::new(time(NOW)).alice.id, "alice".parse().unwrap());
    let step = |actor, act| AuditEntry {
        order_id: Some(OrderId::from_head_json(order)),
        ..AuditEntry::new(time(NOW), actor, act)
    };
    let report = |number: u32| {
        let id: NodeId = if number == nodes { node_line().node_id } else { format!("{number:032x}").parse().unwrap() };
        let order_refused = (number == nodes).then_some(OrderCode::KindForbidden);
        AuditEntry { node: Some(id.clone()), order_refused, ..step(AuditActor::Node(id), AuditAction::OrderSettled) }
    };
    let signed = [AuditAction::DraftAdded, AuditAction::OrderSigned, AuditAction::OrderGiven]
        .map(|act| step(alice.clone(), act));
    numbered(signed.into_iter().chain((1..=nodes).map(report)))
}

#[test]
fn audit_counts_failed_nodes_and_links_no_token_as_server() {
    let (wanted, names, entries) = (audit_filter(""), names(), order_entries("one", 1));
    for (kind, has_link) in [(OrderKind::Exec, true), (OrderKind::JoinToken, false)] {
        let mut part = AuditSearch::new(&wanted, &names, [(OrderId::from_head_json("one"), kind)].into());
        assert!(entries.iter().chain(entries.last()).rev().all(|entry| part.collect_unless_full(entry.clone())));
        let text = render(&AuditPage::new(frame("/audit"), &part, None, 5)).unwrap();
        assert!(text.contains(">1 refused or failed"), "{text}");
        assert_eq!(text.contains("href=\"/servers/"), has_link, "{text}");
    }
}

#[test]
fn refusal_that_the_node_took_back_is_no_failure() {
    let mut entries = order_entries("one", 1);
    assert!(audit(&entries).contains("tag bad"));
    entries.push(AuditEntry { order_refused: None, ..entries.last().unwrap().clone() });
    assert!(!audit(&entries).contains("tag bad"));
}

#[test]
fn audit_pages_newest_first_and_links_preserve_filter() {
    let entries = numbered(vec![audit_entry(); 60]);
    let newest = audit(&entries);
    assert_eq!(row_keys(&newest), (11..=60).rev().map(|number| number.to_string()).collect::<Vec<_>>());
    assert!(newest.contains("href=\"/audit?before=11\"") && newest.contains("data-live=\"audit\""));
    let oldest = audit_with("before=11", &entries[..10], &[]);
    assert!(!oldest.contains("before=") && !oldest.contains("data-live") && oldest.contains("<a href=\"/audit\">N"));
    let filtered = audit_with("by=operator&q=", &entries, &[]);
    assert!(filtered.contains(&escaped("/audit?by=operator&before=11")) && !filtered.contains("data-live"));
    let refused = audit(&[refused_in_a_session()]);
    let result = refused.split_once("title=\"actor_required\">").unwrap().1.split('<').next().unwrap();
    assert!(result.contains("2 more calls") && refused.contains(">session</span>"), "{refused}");
}

#[test]
fn folded_order_entries_still_show_refusals() {
    let entries = numbered([order_entries("one", 300), vec![audit_entry()]].concat());
    let text = audit(&entries);
    assert_eq!(row_keys(&text), ["304", "3"]);
    let visible = text.split_once("</details>").unwrap().1;
    assert!(visible.contains("tag bad\">1 ") && visible.contains("300 nodes"), "{visible}");
    assert!(text.contains(": n1 (refused: ") && text.matches("<li>").count() < 30, "{text}");
    let each = format!("q={}", OrderId::from_head_json("one").verification_code());
    assert!(text.contains(&format!("href=\"/audit?{each}\"")));
    assert_eq!(row_keys(&audit_with(&each, &entries, &[]))[..2], ["303", "302"]);
    // A full page of orders stays small.
    let many = numbered((0..60).flat_map(|order| order_entries(&order.to_string(), 20)));
    assert!(row_keys(&audit(&many)).len() == 50 && audit(&many).len() < 72 * 1024, "{}", audit(&many).len());
}

#[test]
fn each_filter_of_the_audit_selects_its_entries() {
    let yesterday = AuditEntry { at: time(NOW - 20 * 3600 - 1), node: None, ..audit_entry() };
    let entries = numbered([vec![yesterday], order_entries("one", 1)].concat());
    for (query, want) in [
        ("by=Alice", ["4"].as_slice()),
        ("by=ali", &[]),
        ("by=operator", &["1"]),
        ("node=n1", &["5"]),
        ("node=01234567", &["5"]),
        ("node=01", &[]),
        ("state=failed", &["5"]),
        ("state=done", &["4", "1"]),
        ("since=2026-11-29", &["4"]),
        ("until=2026-11-28", &["1"]),
        ("since=2026-11-30%2B05:30", &["4"]),
        ("since=2026-11-29-23:00", &[]),
        ("q=WINDOW+opened", &["1"]),
        ("q=kind_forbidden&by=alice", &[]),
    ] {
        assert_eq!(row_keys(&audit_with(query, &entries, &[])), want, "{query}");
    }
    let long = format!("q={}", "x".repeat(401));
    for query in [
        "",
        "x=1",
        "q=a&q=b",
        "state=other",
        "since=yesterday",
        "until=2026-13-01",
        "until=2026-11-28%2B24:00",
        "after=1",
        &long,
    ] {
        assert!(ListFilter::parse(&AUDIT_LIST, Some(query)).is_none(), "{query}");
    }
    assert!(!audit_with("q=%22%3E%3Cimg+src%3Dx%3E", &entries, &[]).contains("<img"));
}

#[test]
fn orders_filter_across_pages_and_rollouts_fold() {
    let mut lines = with_unique_codes(vec![draft_line(DraftState::Done); 120]);
    lines[119].state = DraftState::Refused;
    let rollout = lines[2].code.clone();
    for (at, state) in [DraftState::Stopped, DraftState::Failed, DraftState::Done].into_iter().enumerate() {
        let number = 3 - u32::try_from(at).unwrap();
        let wave = WaveView { rollout: rollout.clone(), number, of: 3, state: WaveState::Started, why: None };
        (lines[at].state, lines[at].wave) = (state, Some(wave));
    }
    let first = orders(&lines);
    assert_eq!((row_keys(&first).len(), &row_keys(&first)[..2]), (50, ["0000-0000-0003", "0000-0000-0004"].as_slice()));
    assert!(first.contains("wave 2 of 3") && first.contains("href=\"/orders?after=0000-0000-0052\""));
    let last = orders_with("after=0000-0000-0102", &lines);
    assert!(row_keys(&last).len() == 18 && !last.contains("rel=\"next\""));
    for (query, count) in
        [("state=refused", 1), ("state=stopped", 1), ("q=0120", 1), ("by=alice", 50), ("by=bob", 0), ("node=n2", 0)]
    {
        assert_eq!(row_keys(&orders_with(query, &lines)).len(), count, "{query}");
    }
    assert!(search("after=1a2b-3c4d-5e6f", &lines, |search| search.to_csv_chunk()).is_none());
}

#[test]
fn export_is_paged_and_escapes_formulas() {
    // Where a spreadsheet splits at semicolons, it ignores our quotes after the first cell.
    let split = with_unique_codes(vec![DraftLine {
        about: Some("a;=1; @b;c".parse().unwrap()),
        ..draft_line(DraftState::Done)
    }]);
    let split = search("", &split, |search| search.to_csv_chunk()).unwrap().text;
    assert!(split.contains(r#","a;'=1;' @b;c","#), "{split}");
    let about = Some("=cmd|\"x\",y".parse().unwrap());
    let lines = with_unique_codes(vec![DraftLine { about, ..draft_line(DraftState::Done) }; 60]);
    let first = search("node=n1", &lines, |search| search.to_csv_chunk()).unwrap();
    assert!(first.text.starts_with("order,") && first.text.contains(r#","'=cmd|""x"",y","#), "{}", first.text);
    let rest =
        search(first.next.unwrap().strip_prefix("/export/orders?").unwrap(), &lines, |search| search.to_csv_chunk());
    let rest = rest.unwrap();
    assert_eq!((first.text.lines().count(), rest.text.lines().count(), rest.next), (51, 10, None));
    let (wanted, names) = (audit_filter(""), names());
    let mut part = AuditSearch::new(&wanted, &names, std::collections::BTreeMap::new()).with_export_limits();
    assert!(order_entries("one", 1).into_iter().rev().all(|entry| part.collect_unless_full(entry)));
    expect_test::expect_file!["snapshots/export.txt"].assert_eq(
        &format!(
            "{}{}",
            part.to_csv_chunk(None).text,
            search("", &lines[..1], |search| search.to_csv_chunk()).unwrap().text
        )
        .replace('\r', ""),
    );
}
