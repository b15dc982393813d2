//! Permitted people, under a controller that delivers everything and hides what it likes.

use lucia_proto::base::labels::Labels;
use lucia_proto::orders::{RepeatedJob, ScheduleOrder, ScheduleStop, SshKeyOrder};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::rules::AccessRule;
use lucia_proto::test_support::{TestOwner, rule};

use super::*;

const REFUSED: Option<OrderCode> = Some(OrderCode::NotPermitted);
/// The kinds that no rule can allow. Written out, so that a change of that list is a decision.
const OWNERS_ONLY: [OrderKind; 3] = [OrderKind::CloneDecision, OrderKind::RemoveIdentity, OrderKind::Rename];

impl InboxFixture {
    /// A node with the label `env=prod`, on which Victor has these rules.
    fn with_rules(rules: &[AccessRule]) -> Self {
        let mut world = OrderWorld::new(NOW);
        world.permit_victor(rules);
        Self::ready_with_labels(world)
    }

    fn ready_with_labels(world: OrderWorld) -> Self {
        let mut node = Self::with_world(world);
        node.offer_roster(node.world.roster.signed().clone());
        node.hear_labels(Some("env=prod"));
        node
    }

    fn offer_roster(&mut self, roster: SignedRoster) {
        self.offer(OrdersReply { roster: Some(roster), ..OrdersReply::default() });
    }

    fn hear_labels(&mut self, labels: Option<&str>) {
        self.inbox.refresh_worker_time();
        let worker = self.world.ca.worker_key.clone();
        let freshness =
            Some(self.sign_worker_time(&worker, |answer| answer.labels = labels.map(|it| it.parse().unwrap())));
        self.offer(OrdersReply { freshness, ..OrdersReply::default() });
    }

    fn order_by(&self, body: &Body, signers: &[&TestOwner]) -> SignedOrder {
        let draft =
            Draft::new(OrderHead { owner: signers[0].id.clone(), ..self.world.head(body.kind()) }, body).unwrap();
        self.world.signed(&draft, signers.iter().map(|signer| signer.sign(&draft)).collect())
    }

    /// Returns how the node refuses an order of Victor's.
    fn refusal_of(&mut self, body: &Body) -> Option<OrderCode> {
        let order = self.order_by(body, &[&self.world.victor]);
        self.deliver(&order).unwrap()
    }
}

fn node_kinds() -> impl Iterator<Item = OrderKind> {
    OrderKind::ALL.iter().copied().filter(|kind| kind.executors().contains(&Actor::Node))
}

/// Returns the words that allow the sample order of this kind.
fn permissions_for(kind: OrderKind) -> &'static str {
    match kind {
        OrderKind::ExecStop => "exec",
        OrderKind::Cancel => "stack",
        OrderKind::Schedule => "schedule,exec",
        kind => kind.as_str(),
    }
}

#[test]
fn every_kind_runs_inside_a_rule_and_nowhere_else() {
    let name = OrderWorld::new(NOW).node.hostname.to_string();
    let start = &name[..name.len() - 1];
    for kind in node_kinds() {
        let words = permissions_for(kind);
        let others = node_kinds().map(OrderKind::as_str).filter(|other| !words.split(',').any(|word| word == *other));
        let ending = |until| AccessRule { until: Some(until), ..rule(words, &name) };
        for (rules, is_inside) in [
            (vec![rule(words, &name)], true),
            (vec![rule(words, &format!("{start}*"))], true),
            (vec![rule("logs", "*"), rule(words, "env=prod")], true),
            (vec![ending(NOW.plus(Duration::from_secs(1)))], true),
            (vec![ending(NOW)], false),
            (vec![rule(words, start)], false),
            (vec![rule(words, &format!("x{start}*"))], false),
            (vec![rule(words, "env=test")], false),
            (vec![rule(words, "env=prod,role=db")], false),
            (vec![AccessRule { nodes: Vec::new(), ..rule(words, "*") }], false),
            (vec![rule("logs", &name), rule(words, "elsewhere")], false),
            (vec![rule(&format!("logs,{}", Vec::from_iter(others).join(",")), "*")], false),
            (vec![rule(&format!("{words}:other"), "*")], false),
        ] {
            let expected = if is_inside && !OWNERS_ONLY.contains(&kind) { None } else { REFUSED };
            // One signer; then two, with Victor first and second.
            for (policy, victor_signs_as) in [(Rule::Allow, 0), (Rule::TwoOwners, 0), (Rule::TwoOwners, 1)] {
                if policy == Rule::TwoOwners && OrderKind::with_rules().all(|ruled| ruled != kind) {
                    continue;
                }
                let mut world = OrderWorld::new(NOW);
                world.change_roster(|roster| roster.policy = roster.policy.clone().with_default(policy));
                world.permit_victor(&rules);
                let mut node = InboxFixture::ready_with_labels(world);
                let mut signers = vec![&node.world.victor];
                signers.extend((policy == Rule::TwoOwners).then_some(&node.world.alice));
                signers.rotate_left(victor_signs_as);
                let (order, before) = (node.order_by(&node.world.body(kind), &signers), node.state_files());
                assert_eq!(node.deliver(&order), Some(expected), "{kind:?} {rules:?} {policy:?} {victor_signs_as}");
                assert_eq!(node.state_files() == before, expected.is_some(), "{kind:?} {rules:?}");
            }
        }
    }
}

#[test]
fn permitted_person_alone_is_never_two_signers() {
    let mut world = OrderWorld::new(NOW);
    world.change_roster(|roster| roster.policy = roster.policy.clone().with_default(Rule::TwoOwners));
    world.permit_victor(&[rule("restart", "*")]);
    let mut node = InboxFixture::ready_with_labels(world);
    let order = node.order_by(&node.world.body(OrderKind::Restart), &[&node.world.victor, &node.world.victor]);
    assert_eq!(node.deliver(&order), Some(Some(OrderCode::SecondOwnerNeeded)));
}

#[test]
fn subject_and_every_included_kind_need_their_permission() {
    let world = OrderWorld::new(NOW);
    let with = |kind, text: &str| Body::parse(kind, text).unwrap();
    let script = format!("script:up:sh:{}", Digest::of(b"uptime\n"));
    let exec =
        |more: &str| with(OrderKind::Exec, &format!(r#"{{"script":"dXB0aW1lCg==","timeoutSeconds":60,{more}}}"#));
    let step = r#"{"anyway":false,"steps":{"before":{"interpreter":"sh","script":"dXB0aW1lCg=="}}}"#;
    let reboots = with(OrderKind::InstallUpdates, r#"{"scope":"all","heldToo":false,"reboot":"always"}"#);
    let Body::Schedule(mut patching) = world.body(OrderKind::Schedule) else { panic!() };
    let name = patching.name.clone();
    patching.plan.as_mut().unwrap().job = RepeatedJob::new(reboots.kind(), reboots.to_text().unwrap()).unwrap();
    let stop = Body::Schedule(ScheduleOrder { name, plan: None, stop: Some(ScheduleStop::Cancel) });
    let stack = world.body(OrderKind::Stack).rule_subject().unwrap();
    for (body, enough, too_little) in [
        (world.body(OrderKind::RestartService), "restart-service:nginx.service", "restart-service:nginx"),
        (world.body(OrderKind::Stack), &format!("stack:{stack}"), &*format!("stack:{stack}2,delete-stack-data")),
        (world.body(OrderKind::Cancel), "stack", &format!("stack:{stack},cancel")),
        (exec(r#""interpreter":"sh""#), &script, &format!("script:up:sh:{}", Digest::of(b"uptime"))),
        (exec(r#""interpreter":"python3""#), "exec", &script),
        (exec(r#""interpreter":"sh","inputs":{"arguments":["-x"]}"#), "exec", &script),
        (exec(r#""interpreter":"sh","inputs":{"environment":[{"name":"A","value":""}]}"#), "exec", &script),
        (exec(r#""interpreter":"sh","account":"daemon""#), "exec", &script),
        (world.body(OrderKind::ExecStop), "exec", &script),
        (with(OrderKind::Restart, step), "restart,exec", &format!("restart,{script}")),
        (reboots, "install-updates,restart", "install-updates,restart-service"),
        (world.body(OrderKind::Schedule), &format!("schedule:weekly,{script}"), "schedule:weekly,restart"),
        (world.body(OrderKind::Schedule), "schedule,exec", "schedule:daily,exec"),
        (Body::Schedule(patching), "schedule,install-updates,restart", "schedule,install-updates"),
        (stop, "schedule:weekly", "schedule:daily,exec"),
    ] {
        assert_eq!(InboxFixture::with_rules(&[rule(enough, "*")]).refusal_of(&body), None, "{enough}");
        assert_eq!(InboxFixture::with_rules(&[rule(too_little, "*")]).refusal_of(&body), REFUSED, "{too_little}");
    }
}

#[test]
fn revoking_in_the_whole_fleet_needs_every_node() {
    let SshKeyOrder::Revoke(revoke) = revoke_key(None, 1) else { panic!() };
    for (nodes, whole_fleet, expected) in [("*", true, None), ("env=prod", true, REFUSED), ("env=prod", false, None)] {
        let body = Body::SshKey(SshKeyOrder::Revoke(lucia_proto::orders::RevokeKey { whole_fleet, ..revoke.clone() }));
        assert_eq!(InboxFixture::with_rules(&[rule("ssh-key", nodes)]).refusal_of(&body), expected, "{nodes}");
    }
}

#[test]
fn hidden_withdrawal_ends_a_right_within_a_day() {
    for body in [OrderWorld::new(NOW).body(OrderKind::Restart), Body::SshKey(revoke_key(None, 1))] {
        let mut node = InboxFixture::with_rules(&[rule("restart,ssh-key", "*")]);
        let generous = node.world.roster.signed().clone();
        node.world.permit_victor(&[rule("logs", "*")]);
        node.uptime += 24 * HOUR;
        assert_eq!(node.refusal_of(&body), Some(OrderCode::NoFreshness));
        node.hear_labels(None);
        assert_eq!(node.refusal_of(&body), Some(OrderCode::RosterBehind));
        // The old rules beside the new roster count as no rules.
        node.offer_roster(node.world.roster.signed().with_rules(generous.rules().cloned()));
        assert_eq!((node.refusal_of(&body), node.next_report().roster_version), (Some(OrderCode::RosterBehind), 0));
        node.offer_roster(node.world.roster.signed().clone());
        assert_eq!(node.refusal_of(&body), REFUSED);
    }
}

#[test]
fn queued_job_is_withdrawn_with_its_right() {
    let mut node = InboxFixture::with_rules(&[rule("restart", "env=prod")]);
    let order = node.order_by(&node.world.body(OrderKind::Restart), &[&node.world.victor]);
    assert_eq!(node.deliver(&order), Some(None));
    let clearance = |node: &InboxFixture| node.inbox.job_clearance(order.id(), &node.world.node.hostname, node.uptime);
    assert!(matches!(clearance(&node), Clearance::Granted));
    node.inbox.note_announced_labels(Some(Labels::default().digest()));
    assert!(matches!(clearance(&node), Clearance::Later));
    node.hear_labels(Some(""));
    assert!(matches!(clearance(&node), Clearance::Withdrawn(why) if why.contains("no rule that allows restart")));
}

#[test]
fn unknown_labels_make_an_order_wait() {
    let mut node = InboxFixture::with_rules(&[rule("restart", "env=prod")]);
    let body = node.world.body(OrderKind::Restart);
    node.hear_labels(None);
    assert_eq!(node.refusal_of(&body), Some(OrderCode::NoFreshness));
    node.hear_labels(Some("env=prod"));
    assert_eq!(node.refusal_of(&body), None);
}

#[test]
fn rules_survive_a_restart_or_are_fetched_again() {
    let mut node = InboxFixture::with_rules(&[rule("restart", "*")]);
    let (full, version) = (node.world.roster.signed().clone(), node.world.roster.version());
    // An enrollment answer brings the same roster without them.
    node.offer_roster(full.with_rules(None));
    node.restart();
    assert_eq!(node.next_report().roster_version, version);
    assert!(!String::from_utf8_lossy(&node.state_files()["roster.json"]).contains(r#""rules""#));
    // As after an upgrade from version 0.4, or a crash between the two files.
    node.state.remove(StateFile::Rules).unwrap();
    node.restart();
    node.hear_labels(None);
    assert_eq!((node.next_report().roster_version, node.deliver(&node.grant(1))), (0, Some(None)));
    node.offer_roster(full);
    assert_eq!(node.refusal_of(&node.world.body(OrderKind::Restart)), None);
}

#[test]
fn crash_never_pairs_a_roster_with_other_rules() {
    for nth in 0.. {
        let mut node = InboxFixture::with_rules(&[rule("restart", "*")]);
        node.world.permit_victor(&[rule("logs", "*")]);
        let (new, plan) = (node.world.roster.signed().clone(), crash_at(&node.scratch.root().state(), nth));
        drop(node.try_offer(&OrdersReply { roster: Some(new.clone()), ..OrdersReply::default() }));
        let has_crashed = plan.crashed().is_some();
        drop(plan);
        node.restart();
        node.hear_labels(Some(""));
        let (body, has_all) =
            (node.world.body(OrderKind::Restart), node.next_report().roster_version == node.world.roster.version());
        assert_eq!(node.refusal_of(&body), if has_all { REFUSED } else { Some(OrderCode::RosterBehind) }, "{nth}");
        node.offer_roster(new);
        assert_eq!(node.refusal_of(&body), REFUSED, "{nth}");
        if !has_crashed {
            assert!(has_all && nth > 5, "{nth}");
            break;
        }
    }
}
