//! Orders and Audit: folding, filters and the export.

use lucia_people::api::acts::{Act, ActOnNode, ActsView};
use lucia_people::api::waves::{WaveState, WaveView};
use lucia_proto::orders::OrderId;

use super::*;

fn audit_filter(query: &str) -> ListFilter {
    ListFilter::parse(&AUDIT_LIST, Some(query).filter(|query| !query.is_empty())).unwrap()
}

fn audit_with(query: &str, acts: &[Act], before: Option<u64>) -> String {
    let found = ActsView { acts: acts.to_vec(), before, last_sequence: acts.len() as u64 };
    render(&AuditPage::new(frame("/audit"), &audit_filter(query), &found)).unwrap()
}

pub(super) fn audit(acts: &[Act]) -> String {
    audit_with("", acts, None)
}

pub(super) fn plain_act() -> Act {
    let act = serde_json::json!({
        "sequence": 1, "at": time(NOW), "actor": {"kind": "operator", "uid": 0}, "action": "window-opened", "state": "done",
    });
    serde_json::from_value(act).unwrap()
}

pub(super) fn refused_act() -> Act {
    let (refused, state) = (Some(Code::ActorRequired), Some(DraftState::Refused));
    Act { refused, state, via: Some(AuditVia::Session), ..plain_act() }
}

/// A script of alice's, which has failed on the last of `nodes`.
pub(super) fn script_act(script: &str, nodes: u32) -> Act {
    let on_node = |number: u32| ActOnNode {
        node_id: format!("{number:032x}").parse().unwrap(),
        hostname: format!("n{number}").parse().ok(),
        stage: Some(if number == nodes { NodeStage::Failed } else { NodeStage::Done }),
        exit_code: Some(if number == nodes { 3 } else { 0 }),
    };
    Act {
        actor: AuditActor::Owner(OrderWorld::new(time(NOW)).alice.id, "alice".parse().unwrap()),
        action: AuditAction::OrderGiven,
        order_id: Some(OrderId::from_head_json(script)),
        is_stored: true,
        kind: Some(OrderKind::Exec),
        state: Some(DraftState::Failed),
        nodes: (1..=nodes).map(on_node).collect(),
        script: Some(script.to_owned()),
        ..plain_act()
    }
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
        scripts: &std::collections::BTreeMap::new(),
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

/// Copies of an order, each with its own code.
pub(super) fn with_unique_codes(lines: impl IntoIterator<Item = DraftLine>) -> Vec<DraftLine> {
    let code = |number: u16| format!("0000-0000-{number:04}").parse().unwrap();
    lines.into_iter().zip(1..).map(|(line, number)| DraftLine { code: code(number), ..line }).collect()
}

#[test]
fn audit_links_preserve_the_filter_and_stay_small() {
    let acts = vec![script_act("<img src=x>", 300); 50];
    let text = audit_with("by=alice&q=", &acts, Some(11));
    assert!(text.contains(&escaped("/audit?by=alice&before=11")) && !text.contains("<img") && !text.contains("paused"));
    assert!(text.contains("failed: n300; done: n1, ") && text.len() < 96 * 1024, "{}", text.len());
    assert!(!audit(&[Act { is_stored: false, ..script_act("true", 1) }]).contains("href=\"/orders/"));
    assert!(audit_with("", &[], Some(11)).contains("paused at entry 11"));
}

#[test]
fn filter_reads_days_in_any_zone_and_refuses_nonsense() {
    let times = |query| (audit_filter(query).criteria.since, audit_filter(query).criteria.until);
    let at = |text: &str| text.parse::<UnixTime>().ok();
    assert_eq!(times("since=2026-11-29&until=2026-11-29"), (at("2026-11-29T00:00:00Z"), at("2026-11-29T23:59:59Z")));
    assert_eq!(
        times("since=2026-11-30%2B05:30&until=2026-11-30T01:02:03Z"),
        (at("2026-11-29T18:30:00Z"), at("2026-11-30T01:02:03Z"))
    );
    assert_eq!(times("since=2026-11-29-23:00").0, at("2026-11-29T23:00:00Z"));
    let long = format!("q={}", "x".repeat(101));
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
    assert!(!audit_with("q=%22%3E%3Cimg+src%3Dx%3E", &[], None).contains("<img"));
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
    for (query, count) in [
        ("state=refused", 1),
        ("state=failed", 1),
        ("state=stopped", 0),
        ("q=0120", 1),
        ("by=alice", 50),
        ("by=bob", 0),
        ("node=n2", 0),
    ] {
        assert_eq!(row_keys(&orders_with(query, &lines)).len(), count, "{query}");
    }
    assert!(search("after=1a2b-3c4d-5e6f", &lines, |search| search.to_csv_chunk()).is_none());
}

#[test]
fn rollout_with_a_stopped_wave_is_not_done() {
    let mut lines = with_unique_codes([DraftState::Done, DraftState::Done, DraftState::Stopped].map(draft_line));
    let rollout = lines[2].code.clone();
    for (line, number) in lines.iter_mut().zip([3, 2, 1]) {
        line.wave = Some(WaveView { rollout: rollout.clone(), number, of: 3, state: WaveState::Started, why: None });
    }
    assert!(orders(&lines).contains("\">stopped</span>") && !orders(&lines).contains("tag ok"));
    assert!(row_keys(&orders_with("state=done", &lines)).is_empty());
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
    let acts = ["=1+1", "+1", "-1", "@a\n=b"].map(|script| script_act(script, 2)).to_vec();
    let acts = acts_to_csv_chunk(&audit_filter(""), &ActsView { acts, before: None, last_sequence: 1 }).text;
    assert!(
        acts.matches("\r\n").count() == 5
            && !["\n=", "\"=", "\"+", "\"-", "\"@"].iter().any(|start| acts.contains(start)),
        "{acts}"
    );
    expect_test::expect_file!["snapshots/export.txt"].assert_eq(
        &format!("{}{}", acts, search("", &lines[..1], |search| search.to_csv_chunk()).unwrap().text).replace('\r', ""),
    );
}
