//! Checks: their findings, their availability, and the nodes that they cover.

use lucia_people::api::checks::{CheckLine, CheckStage};
use lucia_proto::orders::check_results::{CHECK_RESULTS, CheckResult, CheckState};
use lucia_proto::orders::{Body, CheckOrder, OrderHead};
use lucia_proto::owners::checks::CheckVersion;

use super::*;
use crate::parts::tests::relay::worker_reports;

impl JobFixture {
    /// Signs the check `shop` for the first node, and the worker records it.
    fn sign_check(&self, change: impl FnOnce(&mut CheckOrder)) -> (OrderId, CheckVersion) {
        // This publishes the register.
        self.world.set_labels(self.node.id(), "role=mq");
        self.world.advance(1);
        let Body::Check(mut body) = self.fleet.body(OrderKind::Check) else { panic!() };
        change(&mut body);
        let head = OrderHead::parse(&self.draft(OrderKind::Check, &[&self.node]).head_json).unwrap();
        let draft = Draft::new(head, &Body::Check(body)).unwrap();
        let id = issue_order(&self.world, &self.fleet, &draft);
        worker_reports(&self.world, &self.node, id, None);
        (id, CheckVersion::of(Digest::of(draft.body.as_bytes()), draft.parse().unwrap().head().issued_at))
    }

    fn accepted_check(&self, change: impl FnOnce(&mut CheckOrder)) -> CheckVersion {
        let (id, version) = self.sign_check(change);
        assert_eq!(self.accept_next_order(&self.node), Some(id));
        version
    }

    fn report_check(&self, version: &CheckVersion, state: CheckState, failures: Option<u8>, is_new: bool) {
        let result = CheckResult { version: version.clone(), state, failures, is_new, reason: "HTTP 503".parse().ok() };
        let report = OrdersReport { checks: Some([result].into_iter().collect()), ..up_to_date_report(&self.fleet) };
        assert!(self.beat_as(&self.node, 1, &report).extensions.get(CHECK_RESULTS).is_some());
    }

    fn check_line(&self) -> CheckLine {
        self.world.parts.checks.view().checks[0].clone()
    }

    /// Returns the first node's alerts about checks, and whether open ones must stay open.
    fn check_alerts(&self) -> (String, bool) {
        let readings = self.world.parts.fleet_readings();
        let (node, _) = readings.nodes.iter().find(|(node, _)| node.node_id == *self.node.id()).unwrap();
        let of_checks =
            node.findings.iter().filter(|it| it.name.as_str().contains("check") || it.name.as_str() == "order-refused");
        let names = of_checks.map(|it| format!("{}:{}", it.name, it.subject.as_ref().unwrap())).collect();
        (names, node.undetermined.iter().any(|name| name.as_str() == "check-failed"))
    }
}

#[test]
fn third_failure_is_a_finding_until_the_check_passes() {
    let story = JobFixture::new();
    let version = story.accepted_check(|_| ());
    assert_eq!((story.check_line().state, story.check_alerts()), (CheckState::Unknown, (String::new(), true)));
    for (state, failures, is_new, alert, is_undecided, gauge) in [
        (CheckState::Critical, Some(2), true, "", true, 2),
        (CheckState::Critical, Some(3), true, "check-failed:shop", false, 2),
        (CheckState::Ok, None, false, "", false, 0),
        (CheckState::Warning, Some(2), false, "", false, 1),
        (CheckState::Unknown, Some(3), false, "check-warning:shop", false, 3),
    ] {
        story.report_check(&version, state, failures, is_new);
        assert_eq!((story.check_line().state, story.check_alerts()), (state, (alert.to_owned(), is_undecided)));
        let series = format!("lucia_check_state{{node=\"{}\",check=\"shop\"}} {gauge}\n", story.node.node.hostname);
        assert!(story.world.parts.checks.render_gauge().ends_with(&series));
    }
    let view = story.world.parts.node_view(story.node.id()).unwrap();
    assert!(view.orders.unwrap().failed_checks[0].describe().contains("HTTP 503"));
    let shown = json::to_string(&story.world.parts.checks.view()).unwrap();
    assert!(shown.contains("https://127.0.0.1:8443") && !shown.contains("health") && !shown.contains("ready"));

    story.accepted_check(|order| order.plan.as_mut().unwrap().every_seconds = 120);
    story.report_check(&version, CheckState::Critical, Some(3), false);
    assert_eq!(story.check_alerts(), (String::new(), true), "that is the result of the former version");
    story.sign_check(|order| order.plan = None);
    assert_eq!((story.world.parts.checks.view().checks.len(), story.check_alerts()), (0, (String::new(), false)));
}

#[test]
fn availability_survives_a_restart_and_silence_is_unknown() {
    let mut story = JobFixture::new();
    let version = story.accepted_check(|_| ());
    let sums = |story: &JobFixture| {
        let days = story.check_line().days;
        days.iter()
            .fold((0, 0, 0), |sum, day| (sum.0 + day.up_seconds, sum.1 + day.down_seconds, sum.2 + day.unknown_seconds))
    };
    story.advance_and_tick(10);
    let (_, _, before) = sums(&story);
    for (state, failures) in [(CheckState::Ok, None), (CheckState::Critical, Some(1)), (CheckState::Ok, None)] {
        story.report_check(&version, state, failures, false);
        // The heartbeat has taken a second.
        story.advance_and_tick(29);
    }
    assert_eq!(sums(&story), (60, 30, before));
    story.world.parts.flush();
    story.world.advance(600);
    let mut story = story.restart();
    story.world.parts.tick();
    story.advance_and_tick(30);
    assert_eq!(sums(&story), (60, 30, before + 630));
    assert_eq!(
        (story.check_line().nodes.first[0].stage, story.check_line().state),
        (CheckStage::Offline, CheckState::Unknown)
    );
    assert_eq!(story.world.parts.checks.render_gauge(), "");

    let has_row = |story: &JobFixture| story.world.rows(Table::History).contains_key("uptime/shop");
    assert!(has_row(&story));
    story.sign_check(|order| order.plan = None);
    story.advance_and_tick(300);
    assert!(!has_row(&story));
}

#[test]
fn check_follows_its_label_and_a_refusal_is_a_finding() {
    let story = JobFixture::new();
    let other = story.second_node();
    let (id, _) = story.sign_check(|order| order.plan.as_mut().unwrap().labels = "role=mq".parse().ok());
    assert_eq!(story.beat(&[]), Some(id));
    story.beat(&[(id, Some(OrderCode::KindForbidden))]);
    story.world.parts.tick();
    assert_eq!((story.check_alerts().0.as_str(), story.check_line().nodes.count), ("check-warning:shop", 1));
    assert_eq!(story.accept_next_order(&other), None);
    story.world.set_labels(other.id(), "role=mq");
    story.world.parts.tick();
    assert_eq!((story.accept_next_order(&other), story.check_line().nodes.count), (Some(id), 2));
    story.world.set_labels(story.node.id(), "role=db");
    assert_eq!((story.check_alerts().0.as_str(), story.check_line().nodes.count), ("", 1));
    let site_alerts = || story.world.parts.fleet_readings().site_findings.into_iter();
    let uncovered = || site_alerts().filter(|it| it.is_selected_by(&"check-warning:shop".parse().unwrap())).count();
    assert_eq!(uncovered(), 0);
    story.world.set_labels(other.id(), "role=db");
    assert_eq!(uncovered(), 1);
}

#[test]
fn refusing_the_other_order_of_a_check_is_no_finding() {
    let story = JobFixture::new();
    let other = story.second_node();
    let nodes = [&story.node, &other];
    nodes.iter().for_each(|node| story.world.set_labels(node.id(), "role=mq"));
    let Body::Check(mut body) = story.fleet.body(OrderKind::Check) else { panic!() };
    body.plan.as_mut().unwrap().labels = "role=mq".parse().ok();
    let head = OrderHead::parse(&story.draft(OrderKind::Check, &nodes).head_json).unwrap();
    let [lower, higher] = story.sibling_drafts(&Draft::new(head, &Body::Check(body)).unwrap(), nodes);
    let sign = |(draft, place): &(Draft, usize)| {
        let id = issue_order(&story.world, &story.fleet, draft);
        worker_reports(&story.world, nodes[*place], id, None);
        story.world.parts.tick();
        id
    };
    let id = sign(&higher);
    nodes.iter().for_each(|node| assert_eq!(story.accept_next_order(node), Some(id)));
    let (order_id, node) = (sign(&lower), nodes[lower.1]);
    assert!(story.beat_as(node, 1, &up_to_date_report(&story.fleet)).orders.unwrap().order.is_some());
    let outcomes = vec![NodeOutcome { order_id, refused: Some(OrderCode::Overridden) }];
    story.beat_as(node, 1, &OrdersReport { outcomes, ..up_to_date_report(&story.fleet) });
    story.world.parts.tick();
    assert_eq!(Vec::from_iter(story.check_line().nodes.first.iter().map(|node| node.stage)), [CheckStage::Starting; 2]);
}
