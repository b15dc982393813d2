//! Schedules and their runs.

use std::time::Duration;

use lucia_people::api::schedules::{RunLine, ScheduleLine, ScheduleState};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::wave_size::WaveSize;
use lucia_proto::orders::{Body, OrderHead, Schedule, ScheduleOrder, SchedulePlan, ScheduleStop, ScheduleWaves};

use super::*;
use crate::parts::tests::relay::worker_reports;

const HOUR: u64 = 3600;
const WINDOW: u64 = 600;

impl JobFixture {
    fn schedule_draft(&self, nodes: &[&Machine], change: impl FnOnce(&mut ScheduleOrder<Body>)) -> Draft {
        self.world.advance(1);
        let Body::Schedule(mut body) = self.fleet.body(OrderKind::Schedule) else { panic!() };
        let times = &mut body.plan.as_mut().unwrap().times;
        (times.every, times.window_seconds, times.from) =
            ("1h".parse().unwrap(), WINDOW.try_into().unwrap(), self.world.now());
        change(&mut body);
        Draft::new(OrderHead::parse(&self.draft(OrderKind::Schedule, nodes).head_json).unwrap(), &Body::Schedule(body))
            .unwrap()
    }

    /// Signs a schedule that is due every hour. The worker records it, and these nodes accept it.
    fn schedule(&self, nodes: &[&Machine], change: impl FnOnce(&mut SchedulePlan<Body>)) -> Draft {
        // This publishes the register.
        self.world.set_labels(nodes[0].id(), "env=prod");
        let draft = self.schedule_draft(nodes, |order| change(order.plan.as_mut().unwrap()));
        let id = issue_order(&self.world, &self.fleet, &draft);
        assert_eq!(self.line().state, ScheduleState::Pending);
        worker_reports(&self.world, nodes[0], id, None);
        nodes.iter().for_each(|node| assert_eq!(self.accept_next_order(node), Some(id)));
        draft
    }

    /// Returns two orders that differ only in their nodes, as for a fleet that one cannot name. A node that gets both keeps the second.
    pub(super) fn sibling_drafts(&self, draft: &Draft, nodes: [&Machine; 2]) -> [(Draft, usize); 2] {
        let read = draft.parse().unwrap();
        let mut drafts = [0, 1].map(|place| {
            let head = OrderHead { nodes: vec![nodes[place].id().clone()], ..read.head().clone() };
            (Draft::new(head, read.body()).unwrap(), place)
        });
        drafts.sort_by_key(|(draft, _)| OrderId::from_head_json(&draft.head_json));
        drafts
    }

    pub(super) fn accept_next_order(&self, node: &Machine) -> Option<OrderId> {
        let order_id = self.beat_as(node, 1, &up_to_date_report(&self.fleet)).orders?.order?.id();
        let outcomes = vec![NodeOutcome { order_id, refused: None }];
        self.beat_as(node, 1, &OrdersReport { outcomes, ..up_to_date_report(&self.fleet) });
        self.world.parts.tick();
        Some(order_id)
    }

    fn line(&self) -> ScheduleLine {
        self.world.parts.orders.schedules_view().schedules[0].clone()
    }

    fn go_to_next_run(&self) -> UnixTime {
        self.world.advance(HOUR - self.world.now().secs() % HOUR);
        self.world.now()
    }

    fn alerts(&self) -> Vec<String> {
        self.world.parts.tick();
        let readings = self.world.parts.fleet_readings();
        let of_nodes = readings.nodes.iter().flat_map(|(node, _)| node.findings.iter());
        let about_jobs = |finding: &&lucia_people::api::alerts::findings::AlertFinding| {
            ["schedule", "order-failed"].contains(&finding.name.as_str())
        };
        readings
            .site_findings
            .iter()
            .chain(of_nodes)
            .filter(about_jobs)
            .map(|finding| finding.text.to_string())
            .collect()
    }

    fn last_run(&self) -> String {
        self.world.parts.tick();
        self.line().last_runs[0].summary()
    }

    fn end_on(&self, node: &Machine, run: OrderId, exit_code: u8) {
        self.beat_as(node, 1, &up_to_date_report(&self.fleet));
        self.report(node, &self.result_body(run, exit_code, "dumped")).unwrap();
    }
}

/// Returns the id that a node gives the run which it starts by itself.
fn own_run(schedule: &Draft, due: UnixTime, node: &Machine) -> OrderId {
    let read = schedule.parse().unwrap();
    let schedule = Schedule::of(OrderId::from_head_json(&schedule.head_json), read.head(), read.body()).unwrap();
    OrderId::from_head_json(&schedule.run(due, schedule.own_part(), vec![node.id().clone()]).head_json)
}

#[test]
fn bad_run_is_one_alert_until_a_good_run() {
    let story = JobFixture::new();
    let other = story.second_node();
    let schedule = story.schedule(&[&story.node, &other], |_| ());
    let run = own_run(&schedule, story.go_to_next_run(), &story.node);
    assert_eq!(
        (story.last_run().as_str(), story.beat(&[])),
        ("2 waiting", None),
        "a run without waves is not delivered"
    );
    story.end_on(&story.node, run, 1);
    assert_eq!(story.output(run).unwrap(), "dumped");
    story.world.advance(WINDOW);
    assert_eq!(story.last_run(), "1 failed, 1 missed");
    let failures = story.line().failures.first;
    assert!(failures[1].reason.as_ref().unwrap().as_str().contains("off or unreachable"), "{failures:?}");
    assert!(matches!(story.alerts().as_slice(), [alert] if alert.contains("weekly")), "{:?}", story.alerts());
    let view = story.world.parts.node_view(story.node.id()).unwrap();
    assert_eq!(view.orders.unwrap().failed_runs[0].code, run.verification_code());

    // Another job says nothing about it, and neither does a run that has not ended.
    let unrelated = story.order(OrderKind::Restart);
    story.end_on(&story.node, unrelated, 0);
    let run = own_run(&schedule, story.go_to_next_run(), &story.node);
    assert_eq!((story.alerts().len(), story.line().failures.count), (1, 2));
    story.end_on(&other, run, 0);
    assert_eq!((story.alerts().len(), story.line().failures.count), (1, 1));
    // The same job by hand counts, as `schedules run` orders it.
    let by_hand = story.order(OrderKind::Exec);
    story.end_on(&story.node, by_hand, 0);
    assert_eq!(story.alerts(), [""; 0]);
    let audited =
        story.audit_lines(AuditAction::OrderGiven).into_iter().find(|line| line.order_id == Some(run)).unwrap();
    assert!(audited.order.unwrap().about.unwrap().as_str().starts_with("schedule weekly"));
}

#[test]
fn results_from_while_the_controller_was_down_are_stored() {
    let story = JobFixture::new();
    let schedule = story.schedule(&[&story.node], |_| ());
    let ran = Vec::from_iter(
        (0..5).map(|_| story.result_body(own_run(&schedule, story.go_to_next_run(), &story.node), 0, "dumped")),
    );
    story.world.advance(HOUR / 2);
    story.world.parts.flush();
    let story = story.restart();
    assert_eq!(story.last_run(), "1 missed");
    for body in &ran {
        story.beat(&[]);
        story.report(&story.node, body).unwrap();
        story.world.parts.tick();
    }
    ran.iter().for_each(|body| assert_eq!(story.output(body.results[0].order).unwrap(), "dumped"));
    assert_eq!((story.line().last_runs.len(), story.alerts()), (3, Vec::new()));
    assert_eq!(story.world.parts.orders.list_drafts(None).unwrap().drafts.len(), 4, "older runs are in the archive");

    // A node that does not have the schedule cannot add itself to a run.
    let (stranger, run) = (story.second_node(), own_run(&schedule, story.go_to_next_run(), &story.node));
    story.end_on(&stranger, run, 0);
    assert_eq!(story.last_run(), "1 waiting");
}

#[test]
fn waves_stop_after_a_failure_and_absent_nodes_go_last() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(3);
    let waves =
        ScheduleWaves { first: WaveSize::Nodes(1), then: WaveSize::Percent(100), pause_seconds: 0, stop_after: 1 };
    story.schedule(&Vec::from_iter(&nodes), |plan| plan.waves = Some(waves));
    for (exit_code, later, summary) in [(1, &[][..], "1 failed, 2 skipped"), (0, &[1], "2 waiting, 1 done")] {
        story.go_to_next_run();
        nodes[1..].iter().for_each(|node| drop(story.beat_as(node, 1, &up_to_date_report(&story.fleet))));
        assert_eq!(story.nodes_offered_an_order(&nodes[1..]), [0]);
        let run = story.accept_next_order(&nodes[1]).unwrap();
        story.end_on(&nodes[1], run, exit_code);
        story.nodes_offered_an_order(&nodes[1..]);
        story.nodes_offered_an_order(&nodes[1..]);
        assert_eq!((story.nodes_offered_an_order(&nodes[1..]), story.last_run().as_str()), (later.to_vec(), summary));
    }
    story.world.advance(WINDOW);
    assert!(story.nodes_offered_an_order(&nodes).is_empty(), "the window is over");
    assert_eq!(story.last_run(), "2 missed, 1 done");
}

#[test]
fn outage_over_several_runs_leaves_each_as_missed() {
    let story = JobFixture::new();
    story.schedule(&[&story.node], |_| ());
    story.world.parts.flush();
    story.go_to_next_run();
    story.world.advance(HOUR + WINDOW);
    let story = story.restart();
    story.world.parts.tick();
    assert_eq!(Vec::from_iter(story.line().last_runs.iter().map(RunLine::summary)), ["1 missed"; 2]);
    assert!(story.alerts()[0].contains("the controller was down"), "{:?}", story.alerts());
}

#[test]
fn label_schedule_reaches_a_node_that_gets_the_label_later() {
    let story = JobFixture::new();
    let schedule = story.schedule(&[&story.node], |plan| plan.labels = "env=prod".parse().ok());
    let new = story.second_node();
    story.world.parts.tick();
    assert_eq!(story.accept_next_order(&new), None);
    story.world.set_labels(new.id(), "env=prod");
    story.world.set_labels(story.node.id(), "env=test");
    story.world.parts.tick();
    story.world.parts.flush();
    let story = story.restart();
    assert_eq!(story.line().lacking.count, 1);
    assert_eq!(story.accept_next_order(&new), Some(OrderId::from_head_json(&schedule.head_json)));
    let run = own_run(&schedule, story.go_to_next_run(), &new);
    assert_eq!((story.line().lacking.count, story.last_run().as_str()), (0, "1 waiting"));
    story.end_on(&new, run, 0);
    assert_eq!(story.last_run(), "1 done");
    // The other node has not heard of its new label yet.
    story.end_on(&story.node, run, 0);
    assert_eq!(story.last_run(), "2 done");
}

#[test]
fn node_that_two_orders_reach_counts_once() {
    let waves =
        ScheduleWaves { first: WaveSize::Nodes(1), then: WaveSize::Percent(100), pause_seconds: 0, stop_after: 1 };
    for (signed, is_late, waves) in
        [([0, 1], false, None), ([1, 0], false, None), ([0, 1], true, None), ([0, 1], false, Some(waves))]
    {
        let story = JobFixture::new();
        let other = story.second_node();
        let nodes = [&story.node, &other];
        nodes.iter().for_each(|node| story.world.set_labels(node.id(), "env=prod"));
        let draft = story.schedule_draft(&nodes, |order| {
            let plan = order.plan.as_mut().unwrap();
            (plan.labels, plan.waves) = ("env=prod".parse().ok(), waves);
        });
        let drafts = story.sibling_drafts(&draft, nodes);
        // The tick after the first signature adds the node that only the other order names.
        let sign = |(draft, place): &(Draft, usize)| {
            let id = issue_order(&story.world, &story.fleet, draft);
            worker_reports(&story.world, nodes[*place], id, None);
            story.world.parts.tick();
            nodes.map(|node| story.accept_next_order(node) == Some(id))
        };
        assert_eq!(sign(&drafts[signed[0]]), [true; 2]);
        let due = is_late.then(|| story.go_to_next_run());
        story.world.parts.tick();
        let has_second = sign(&drafts[signed[1]]);
        let due = due.unwrap_or_else(|| story.go_to_next_run());
        assert_eq!(story.last_run(), "2 waiting");
        if waves.is_some() {
            continue;
        }
        for (node, has_second) in nodes.into_iter().zip(has_second) {
            let (current, _) = &drafts[usize::from(has_second || signed[0] == 1)];
            story.end_on(node, own_run(current, due, node), 0);
        }
        story.world.advance(WINDOW);
        assert_eq!((story.last_run().as_str(), story.alerts()), ("2 done", Vec::new()));
    }
}

#[test]
fn stop_needs_no_worker_and_removed_signer_is_reported() {
    let mut story = JobFixture::new();
    story.schedule(&[&story.node], |_| ());
    let reply = story.beat_as(&story.node, 1, &up_to_date_report(&story.fleet));
    assert!(reply.extensions.get(lucia_proto::owners::schedules::SCHEDULES_CHANGED).is_some());
    let stop = |story: &JobFixture, stop| {
        let draft = story.schedule_draft(&[&story.node], |order| (order.plan, order.stop) = (None, Some(stop)));
        let id = issue_order(&story.world, &story.fleet, &draft);
        assert_eq!(story.accept_next_order(&story.node), Some(id));
    };
    stop(&story, ScheduleStop::Pause);
    story.go_to_next_run();
    assert_eq!((story.alerts().len(), story.line().state, story.line().last_runs.len()), (0, ScheduleState::Paused, 0));
    stop(&story, ScheduleStop::Cancel);
    assert!(story.world.parts.orders.schedules_view().schedules.is_empty());

    story.schedule(&[&story.node], |_| ());
    let (line, day) = (story.line(), Duration::from_secs(DAY));
    assert_eq!([31, 29].map(|days| line.problems(line.until.minus(day * days)).len()), [0, 1]);
    story.fleet.change_roster(|roster| drop(roster.owners.remove(0)));
    publish_roster(&story.world, &story.fleet);
    story.go_to_next_run();
    assert!(
        matches!(story.alerts().as_slice(), [alert] if alert.contains("schedules renew weekly")),
        "{:?}",
        story.alerts()
    );
    assert_eq!((story.line().state, story.line().last_runs.len()), (ScheduleState::SignerRemoved, 0));
}

#[test]
fn nobody_can_submit_a_run_as_a_draft() {
    let story = JobFixture::new();
    let draft = story.schedule_draft(&[&story.node], |_| ());
    let read = draft.parse().unwrap();
    let schedule = Schedule::of(OrderId::from_head_json(&draft.head_json), read.head(), read.body()).unwrap();
    let run = schedule.run(story.world.now(), schedule.own_part(), vec![story.node.id().clone()]);
    assert_eq!(refusal_code(story.world.parts.orders.add_draft(run.clone(), ROOT)), Some(Code::OrderRefused));
    let signed = story.fleet.signed(&run, vec![story.fleet.alice.sign(&run)]);
    assert!(signed.verify(&story.fleet.check_context(OrderKind::Exec)).is_err());
}
