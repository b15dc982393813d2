//! Rollouts.

use lucia_durable::crash_point::crash_at;
use lucia_people::api::audit::AuditVia;
use lucia_people::api::waves::{RolloutDrafts, RolloutForm, WaveRules, WaveState};
use lucia_proto::base::ids::NodeId;
use lucia_proto::orders::{Body, InstallUpdates, UpdateScope};

use super::*;

const AT_ONCE: WaveRules = WaveRules { pause_seconds: 0, stop_after: 1, all_at_once: false };

fn ids(nodes: &[Machine]) -> Vec<NodeId> {
    nodes.iter().map(|node| node.id().clone()).collect()
}

impl JobFixture {
    pub(super) fn add_nodes(&self, count: u8) -> Vec<Machine> {
        let nodes: Vec<_> = (10..10 + count)
            // One source may discover only twenty machines in a second.
            .inspect(|number| self.world.advance((*number >= 25).into()))
            .map(|number| self.world.node(number))
            .collect();
        self.nodes_offered_an_order(&nodes);
        self.world.parts.flush();
        nodes
    }

    /// Ticks, and returns which of these nodes then get an order with a heartbeat.
    pub(super) fn nodes_offered_an_order(&self, nodes: &[Machine]) -> Vec<usize> {
        self.world.parts.tick();
        self.world.advance(1);
        let gets = |node| {
            self.beat_as(node, 1, &up_to_date_report(&self.fleet)).orders.is_some_and(|reply| reply.order.is_some())
        };
        (0..nodes.len()).filter(|at| gets(&nodes[*at])).collect()
    }

    /// The same after a round of heartbeats.
    fn next_wave(&self, nodes: &[Machine]) -> Vec<usize> {
        self.nodes_offered_an_order(nodes);
        self.nodes_offered_an_order(nodes)
    }

    /// Drafts waves of one node, then a quarter each.
    fn draft_rollout(&self, nodes: &[Machine], rules: WaveRules) -> Result<Vec<OrderId>, Refusal> {
        self.draft_waves(ids(nodes), "25%", rules)
    }

    fn draft_waves(&self, nodes: Vec<NodeId>, then: &str, rules: WaveRules) -> Result<Vec<OrderId>, Refusal> {
        let by = Requester::Owner {
            id: self.fleet.alice.id.clone(),
            name: "alice".parse().unwrap(),
            from: self.node.from,
            via: AuditVia::Session,
        };
        let form = RolloutForm {
            nodes,
            kind: OrderKind::InstallUpdates,
            body: Body::InstallUpdates(InstallUpdates::new(UpdateScope::All, false)).to_text().unwrap(),
            first: "1".into(),
            then: then.into(),
            rules,
        };
        let code = self.world.parts.orders.add_rollout_from_form(&form, &by)?;
        Ok(self.world.parts.jobs.rollout_view(&code)?.waves.iter().map(|wave| wave.order).collect())
    }

    pub(super) fn sign(&self, order: &OrderId) -> Result<(), Refusal> {
        let (orders, code) = (&self.world.parts.orders, order.verification_code());
        orders.add_signature_and_dispatch(&code, self.fleet.alice.sign(&orders.get_draft(&code)?.draft), ROOT).map(drop)
    }

    fn start_rollout(&self, nodes: &[Machine], rules: WaveRules) -> Vec<OrderId> {
        let waves = self.draft_rollout(nodes, rules).unwrap();
        waves.iter().try_for_each(|wave| self.sign(wave)).unwrap();
        waves
    }

    fn finish(&self, nodes: &[Machine], order: OrderId, exit_code: u8) {
        nodes.iter().for_each(|node| self.report(node, &self.result_body(order, exit_code, "")).unwrap());
    }

    #[track_caller]
    fn assert_wave(&self, order: OrderId, state: WaveState, mentions: &str) {
        let wave = self.world.parts.jobs.order_progress(&order.verification_code()).unwrap().wave.unwrap();
        assert!(wave.state == state && wave.why.as_ref().unwrap().contains(mentions), "{wave:?}");
        assert_eq!(self.world.parts.orders.draft_line(&order.verification_code()).unwrap().wave, Some(wave));
    }
}

#[test]
fn rollout_advances_by_wave_until_a_failure() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(10);
    let waves = story.draft_rollout(&nodes, WaveRules { pause_seconds: 900, ..AT_ONCE }).unwrap();
    waves[..3].iter().try_for_each(|wave| story.sign(wave)).unwrap();
    assert!(story.nodes_offered_an_order(&nodes).is_empty());
    story.assert_wave(waves[0], WaveState::Waiting, "luciactl sign");
    story.sign(&waves[3]).unwrap();
    // A result from a wave that has not started counts for nothing.
    story.finish(&nodes[1..2], waves[1], 0);
    assert_eq!(story.next_wave(&nodes), [0]);
    story.finish(&nodes[..1], waves[0], 0);
    assert!(story.next_wave(&nodes).is_empty());
    story.world.parts.flush();
    let story = story.restart();
    story.assert_wave(waves[1], WaveState::Waiting, "Paused");
    story.world.advance(900);
    assert!(story.next_wave(&nodes[1..]).is_empty(), "the first node went offline during the pause");
    story.assert_wave(waves[1], WaveState::Waiting, "offline");
    assert_eq!(story.next_wave(&nodes), [1, 2, 3]);

    story.finish(&nodes[1..3], waves[1], 0);
    story.finish(&nodes[3..4], waves[1], 100);
    story.nodes_offered_an_order(&nodes);
    story.world.advance(900);
    let story = story.restart();
    assert!(story.next_wave(&nodes).is_empty());
    story.assert_wave(waves[3], WaveState::Stopped, nodes[3].node.hostname.as_str());
    let view = story.world.parts.jobs.rollout_view(&waves[2].verification_code()).unwrap();
    let tallies: Vec<_> = view.waves.iter().map(|wave| wave.describe_state_counts()).collect();
    assert_eq!(tallies, ["1 done", "2 done, 1 failed", "3 skipped", "3 skipped"]);
    assert_eq!((view.code, story.audit_lines(AuditAction::RolloutStopped).len()), (waves[0].verification_code(), 1));
}

#[test]
fn many_waves_share_an_order_and_need_no_tick() {
    let mut story = JobFixture::new();
    let nodes = story.add_nodes(30);
    let waves = story.draft_waves(ids(&nodes), "1", AT_ONCE).unwrap();
    let (order, code) = (waves[0], waves[0].verification_code());
    assert_eq!(waves, [order; 30]);
    story.sign(&order).unwrap();
    let offered = |story: &JobFixture| {
        let gets = |node| {
            story.beat_as(node, 1, &up_to_date_report(&story.fleet)).orders.is_some_and(|reply| reply.order.is_some())
        };
        Vec::from_iter((0..nodes.len()).filter(|at| gets(&nodes[*at])))
    };
    // The clock stands still, so only an answer to the gate's request can count as a heartbeat after the wave.
    for at in 0..24 {
        assert_eq!(offered(&story), [at]);
        // A result from a wave that has not started counts for nothing.
        story.finish(&nodes[at..at + 2], order, 0);
        (0..2).for_each(|_| story.world.parts.orders.start_due_waves());
        story.assert_wave(order, WaveState::Waiting, "not confirmed yet");
        assert!(offered(&story).is_empty());
        story.world.parts.orders.start_due_waves();
        if at == 11 {
            story.world.parts.flush();
            story = story.restart();
        }
    }
    story.finish(&nodes[24..25], order, 1);
    assert!(story.next_wave(&nodes).is_empty());
    let view = story.world.parts.jobs.rollout_view(&code).unwrap();
    let shown = |wave: &lucia_people::api::jobs::ProgressView| {
        (wave.nodes[0].node_id.clone(), wave.state, wave.wave.as_ref().map(|wave| (wave.number, wave.of, wave.state)))
    };
    let expected = (1..).zip(&nodes).map(|(number, node)| {
        let (state, wave) = match number {
            ..25 => (DraftState::Done, WaveState::Started),
            25 => (DraftState::Failed, WaveState::Started),
            _ => (DraftState::Stopped, WaveState::Stopped),
        };
        (node.id().clone(), state, Some((number, 30, wave)))
    });
    assert_eq!(Vec::from_iter(view.waves.iter().map(shown)), Vec::from_iter(expected));
    let retry = view.retry_plan().unwrap();
    assert_eq!((retry.nodes.len(), retry.first, retry.then, story.state(order)), (6, 1, 1, DraftState::Failed));
}

#[test]
fn canceling_shared_waves_spares_the_started_one() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(21);
    let order = story.draft_waves(ids(&nodes), "1", AT_ONCE).unwrap()[0];
    story.sign(&order).unwrap();
    story.world.parts.orders.cancel_rollout(&order.verification_code(), ROOT).unwrap();
    assert_eq!((story.next_wave(&nodes), story.state(order)), (vec![0], DraftState::Signed));
    story.finish(&nodes[..1], order, 0);
    assert_eq!((story.next_wave(&nodes), story.state(order)), (vec![], DraftState::Stopped));
}

#[test]
fn gate_wakes_the_nodes_that_it_waits_for() {
    let story = JobFixture::new();
    let nodes = [story.node.id().clone(), story.second_node().id().clone()];
    let waves = story.draft_waves(nodes.to_vec(), "1", AT_ONCE).unwrap();
    waves.iter().try_for_each(|wave| story.sign(wave)).unwrap();
    assert_eq!(story.beat(&[]), Some(waves[0]));
    story.report_end(waves[0], 0, "");
    assert!(!story.is_woken_at_once());
    (0..2).for_each(|_| story.world.parts.orders.start_due_waves());
    assert!(story.is_woken_at_once());
}

#[test]
fn failures_accumulate_and_success_needs_a_heartbeat() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(4);
    let waves = story.start_rollout(&nodes, WaveRules { stop_after: 2, ..AT_ONCE });
    story.finish(&nodes[..1], waves[0], 0);
    assert!(story.next_wave(&nodes[1..]).is_empty());
    assert_eq!(story.next_wave(&nodes), [1]);
    let refuse = |at: usize, why| {
        let outcomes = vec![NodeOutcome { order_id: waves[at], refused: Some(why) }];
        story.beat_as(&nodes[at], 1, &OrdersReport { outcomes, ..up_to_date_report(&story.fleet) });
    };
    refuse(1, OrderCode::KindForbidden);
    assert!(story.next_wave(&nodes[1..]).is_empty(), "the first node died during the second wave");
    assert_eq!(story.next_wave(&nodes), [2]);
    refuse(2, OrderCode::SecondOwnerNeeded);
    assert!(story.next_wave(&nodes).is_empty());
    story.assert_wave(waves[3], WaveState::Waiting, "signature");
    story.world.remove(nodes[2].id());
    assert!(story.next_wave(&nodes[3..]).is_empty());
    let causes = format!("failed on {}, and {} was removed", nodes[1].node.hostname, nodes[2].node.hostname);
    story.assert_wave(waves[3], WaveState::Stopped, &causes);
}

#[test]
fn rollout_can_be_dropped_canceled_or_expire() {
    let story = JobFixture::new();
    let (nodes, orders) = (story.add_nodes(3), &story.world.parts.orders);
    orders.drop_draft(&story.draft_rollout(&nodes, AT_ONCE).unwrap()[1].verification_code(), ROOT).unwrap();
    assert!(orders.list_drafts(None).unwrap().drafts.is_empty());

    let waves = story.start_rollout(&nodes, AT_ONCE);
    assert_eq!(refusal_code(orders.drop_draft(&waves[1].verification_code(), ROOT)), Some(Code::OrderRefused));
    let cancel = || refusal_code(orders.cancel_rollout(&waves[0].verification_code(), ROOT));
    assert_eq!([cancel(), cancel()], [None, Some(Code::OrderRefused)]);
    assert_eq!(story.nodes_offered_an_order(&nodes), [0]);
    story.finish(&nodes[..1], waves[0], 0);
    assert!(story.next_wave(&nodes).is_empty());
    story.assert_wave(waves[2], WaveState::Stopped, "canceled");

    let waves = story.start_rollout(&nodes, AT_ONCE);
    for (seconds, state, why) in [(DAY - 60, WaveState::Waiting, "offline"), (60, WaveState::Stopped, "expired")] {
        story.world.advance(seconds);
        assert!(story.next_wave(&nodes[1..]).is_empty());
        story.assert_wave(waves[1], state, why);
    }
}

#[test]
fn a_plan_that_cannot_work_is_refused_whole() {
    let story = JobFixture::new();
    let (orders, other) = (&story.world.parts.orders, story.second_node());
    let draft = |nodes: &[&Machine]| story.draft(OrderKind::InstallUpdates, nodes);
    let (one, two, invalid) = (draft(&[&story.node]), draft(&[&other]), Code::InvalidOnboardingRequest);
    let add = |second: &Draft, rules| {
        refusal_code(orders.add_rollout(
            RolloutDrafts { drafts: vec![one.clone(), second.clone()], wave_of_node: Vec::new(), rules },
            ROOT,
        ))
    };
    orders.add_draft(two.clone(), ROOT).unwrap();
    for (second, rules, expected) in [
        (&two, WaveRules { pause_seconds: 86_400, ..AT_ONCE }, invalid),
        (&two, WaveRules { stop_after: 0, ..AT_ONCE }, invalid),
        (&draft(&[&story.node, &other]), AT_ONCE, invalid),
        (&story.draft(OrderKind::Exec, &[&other]), AT_ONCE, invalid),
        (&draft(&[&Machine::new(9)]), AT_ONCE, Code::UnknownNode),
        // It exists as an ordinary draft, which nothing would hold back.
        (&two, AT_ONCE, Code::VerificationCodeCollision),
    ] {
        assert_eq!((add(second, rules), orders.list_drafts(None).unwrap().drafts.len()), (Some(expected), 1));
    }
    let fresh = draft(&[&other]);
    assert_eq!([add(&fresh, AT_ONCE), add(&fresh, AT_ONCE)], [None; 2]);
}

#[test]
fn simultaneous_waves_start_together_once_all_are_signed() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(3);
    let waves = story.draft_rollout(&nodes, WaveRules { all_at_once: true, ..AT_ONCE }).unwrap();
    waves[..2].iter().try_for_each(|wave| story.sign(wave)).unwrap();
    assert!(story.next_wave(&nodes).is_empty());
    story.world.parts.flush();
    let story = story.restart();
    story.sign(&waves[2]).unwrap();
    assert_eq!(story.next_wave(&nodes[1..]), [0, 1], "the first wave's node holds up no other");
}

#[test]
fn every_job_and_nothing_else_runs_in_waves() {
    for kind in OrderKind::ALL.iter().copied().filter(|kind| kind.is_job() || *kind == OrderKind::ExecStop) {
        let story = JobFixture::new();
        let nodes = story.add_nodes(2);
        story.upload(b"archive").unwrap();
        let drafts: Vec<_> = nodes.iter().map(|node| story.draft(kind, &[node])).collect();
        let waves: Vec<_> = drafts.iter().map(|draft| OrderId::from_head_json(&draft.head_json)).collect();
        let added = story
            .world
            .parts
            .orders
            .add_rollout(RolloutDrafts { drafts, wave_of_node: Vec::new(), rules: AT_ONCE }, ROOT);
        assert_eq!(added.is_ok(), kind.is_job(), "{kind:?}");
        if kind == OrderKind::CopyTo {
            story.world.parts.orders.upload_copy(&waves[0].verification_code(), 0, b"archive", ROOT).unwrap();
        }
        if kind.is_job() {
            waves.iter().for_each(|wave| story.sign(wave).unwrap());
            assert_eq!(story.next_wave(&nodes), [0], "{kind:?}");
            story.finish(&nodes[..1], waves[0], 0);
            assert_eq!(story.next_wave(&nodes), [1], "{kind:?}");
        }
    }
}

#[test]
fn crash_never_starts_early_or_loses_a_wave() {
    let mut story = JobFixture::new();
    let nodes = story.add_nodes(2);
    for nth in 0.. {
        let armed = crash_at(&story.world.commits_to(Table::Orders), nth);
        let _ =
            story.draft_rollout(&nodes, AT_ONCE).and_then(|waves| waves.iter().try_for_each(|wave| story.sign(wave)));
        if armed.crashed().is_none() {
            return assert!(nth >= 10, "only {nth} steps");
        }
        drop(armed);
        story = story.restart();
        let mut open = story.world.parts.orders.list_drafts(None).unwrap().drafts;
        open.retain(|line| !line.state.is_finished());
        open.sort_by_key(|line| line.wave.as_ref().unwrap().number);
        open.iter().for_each(|line| story.sign(&line.order_id).unwrap());
        for (at, line) in open.iter().enumerate().filter(|_| open.len() == 2) {
            assert_eq!(story.next_wave(&nodes), [at], "step {nth}");
            story.finish(&nodes[at..=at], line.order_id, 0);
        }
        assert!(story.nodes_offered_an_order(&nodes).is_empty(), "step {nth}");
    }
}

#[test]
fn refused_rollout_is_not_audited_as_drafted() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(2);
    let _plan = lucia_durable::crash_point::fail_at(
        &story.world.commits_to(Table::Orders),
        "database/write",
        1,
        nix::libc::ENOSPC,
    );
    assert!(story.draft_rollout(&nodes, AT_ONCE).is_err());
    let results: Vec<_> = story.audit_lines(AuditAction::DraftAdded).iter().map(|line| line.refused).collect();
    assert_eq!((results, story.row_count(Table::Orders)), (vec![Some(Code::PersistenceFailed)], 0));
}

#[test]
fn ten_node_rollout_stops_at_the_first_rollback() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(10);
    story.upload(b"archive").unwrap();
    let groups = [&nodes[..1], &nodes[1..4], &nodes[4..7], &nodes[7..]];
    let drafts = groups.map(|group| story.draft(OrderKind::UpdateAgent, &group.iter().collect::<Vec<_>>())).to_vec();
    let waves: Vec<_> = drafts.iter().map(|draft| OrderId::from_head_json(&draft.head_json)).collect();
    story
        .world
        .parts
        .orders
        .add_rollout(RolloutDrafts { drafts, wave_of_node: Vec::new(), rules: AT_ONCE }, ROOT)
        .unwrap();
    waves.iter().for_each(|wave| story.sign(wave).unwrap());
    assert_eq!(story.next_wave(&nodes), [0]);
    assert!(story.download(&nodes[0], waves[0], b"archive").is_ok());
    assert_eq!(story.download(&nodes[1], waves[1], b"archive"), Err(Code::DraftNotFound), "its wave has not started");

    let reason = "0.4.1 was rolled back to 0.4.0 after 41 s: it exited with code 101 three times";
    let mut result = story.result_body(waves[0], 1, "").results[0].clone();
    result.summary.reason = reason.parse().ok();
    story.report(&nodes[0], &ResultsBody { results: [result].into_iter().collect(), ..empty_results() }).unwrap();
    assert!(story.next_wave(&nodes).is_empty());
    story.assert_wave(waves[3], WaveState::Stopped, nodes[0].node.hostname.as_str());
    let view = story.world.parts.jobs.rollout_view(&waves[0].verification_code()).unwrap();
    let tallies: Vec<_> = view.waves.iter().map(|wave| wave.describe_state_counts()).collect();
    assert_eq!(tallies, ["1 failed", "3 skipped", "3 skipped", "3 skipped"]);
    assert_eq!(view.waves[0].nodes[0].reported_end_reason().unwrap(), reason);
    assert_eq!(story.download(&nodes[1], waves[1], b"archive"), Err(Code::DraftNotFound));
}

#[test]
fn stopped_stack_rollout_is_withheld_and_replaces_nothing() {
    let story = JobFixture::new();
    let nodes = story.add_nodes(3);
    let earlier = story.deploy("earlier", &nodes[2]);
    let drafts: Vec<_> = nodes.iter().map(|node| story.deploy_draft("broken", node)).collect();
    let waves: Vec<_> = drafts.iter().map(|draft| OrderId::from_head_json(&draft.head_json)).collect();
    story
        .world
        .parts
        .orders
        .add_rollout(RolloutDrafts { drafts, wave_of_node: Vec::new(), rules: AT_ONCE }, ROOT)
        .unwrap();
    waves.iter().for_each(|wave| story.sign(wave).unwrap());
    assert_eq!(story.next_wave(&nodes[..2]), [0]);
    story.finish(&nodes[..1], waves[0], 1);
    assert!(story.next_wave(&nodes[..2]).is_empty());
    story.assert_wave(waves[2], WaveState::Stopped, nodes[0].node.hostname.as_str());
    assert_eq!(story.download(&nodes[1], waves[1], b"broken"), Err(Code::DraftNotFound));
    let reply = story.beat_as(&nodes[2], 1, &up_to_date_report(&story.fleet));
    assert_eq!(reply.orders.unwrap().order.map(|order| order.id()), Some(earlier));
}
