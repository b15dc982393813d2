//! Which checks run, despite a controller that lies.

use lucia_proto::orders::{CheckOrder, CheckPlan, CheckProbe, Interpreter, Script, ScriptProbe};
use lucia_proto::owners::checks::{CheckVersion, RecordedChecks};
use lucia_proto::test_support::rule;

use super::*;

/// A node with a check, and what the worker says about it.
struct Watching {
    node: InboxFixture,
    order: SignedOrder,
    recorded: RecordedChecks,
    labels: Labels,
}

fn with_script(plan: &mut CheckPlan) {
    let (script, user) = (Script::new(b"true").unwrap(), "mq".parse().unwrap());
    plan.probe =
        CheckProbe::Script(ScriptProbe { interpreter: Interpreter::Sh, script, user, arguments: Default::default() });
    plan.cert_days = None;
}

impl Watching {
    /// The order is not delivered yet.
    fn signed(world: OrderWorld, change: impl FnOnce(&mut CheckPlan, &mut OrderHead, &OrderWorld)) -> Self {
        let mut node = InboxFixture::with_world(world);
        node.make_ready();
        let (world, kind) = (&node.world, OrderKind::Check);
        let (mut head, Body::Check(mut body)) = (world.head(kind), world.body(kind)) else { panic!() };
        change(body.plan.as_mut().unwrap(), &mut head, world);
        let signer = if head.owner == world.victor.id { &world.victor } else { &world.alice };
        let draft = Draft::new(head, &Body::Check(body.clone())).unwrap();
        let order = world.signed(&draft, vec![signer.sign(&draft)]);
        let recorded = [(body.name, CheckVersion::of(Digest::of(order.body.as_bytes()), NOW))].into();
        Self { node, order, recorded, labels: "role=mq".parse().unwrap() }
    }

    fn new(change: impl FnOnce(&mut CheckPlan, &mut OrderHead, &OrderWorld)) -> Self {
        Self::signed(OrderWorld::new(NOW), change).delivered()
    }

    fn delivered(mut self) -> Self {
        assert_eq!(self.node.deliver(&self.order), Some(None));
        assert_eq!(self.verdict(), "idle", "the worker has not confirmed it");
        self.hear_worker(|_| ());
        self
    }

    fn hear_worker(&mut self, change: impl FnOnce(&mut FreshnessAnswer)) {
        self.node.inbox.refresh_worker_time();
        let worker = OrderWorld::new(NOW).ca.worker_key;
        let freshness = Some(self.node.sign_worker_time(&worker, |answer| {
            (answer.schedules, answer.labels) = (Some(Default::default()), Some(self.labels.clone()));
            answer.checks = self.recorded.clone();
            change(answer);
        }));
        self.node.offer(OrdersReply { freshness, ..OrdersReply::default() });
    }

    fn verdict(&self) -> &'static str {
        let InboxFixture { inbox, world, uptime, .. } = &self.node;
        match inbox.confirmed_checks().next().map(|it| inbox.check_clearance(it.id, &world.node.hostname, *uptime)) {
            None => "idle",
            Some(Clearance::Granted) => "runs",
            Some(Clearance::Later | Clearance::Unstartable) => "waits",
            Some(Clearance::Withdrawn(_)) => "stopped",
        }
    }
}

#[test]
fn removed_check_ends_despite_hiding_and_replays() {
    type Removal = fn(&mut Watching);
    let removals: [Removal; 3] = [
        |story| {
            let body = Body::Check(CheckOrder { name: "shop".parse().unwrap(), plan: None });
            let removal = story.node.sign(story.node.world.head(OrderKind::Check), &body);
            assert_eq!(story.node.deliver(&removal), Some(None));
        },
        |story| story.hear_worker(|answer| answer.checks.clear()),
        |story| story.hear_worker(|it| it.checks.values_mut().for_each(|it| *it = CheckVersion::of(Digest::ZERO, NOW))),
    ];
    for (number, remove) in removals.into_iter().enumerate() {
        let mut story = Watching::new(|_, _, _| ());
        assert_eq!(story.verdict(), "runs");
        remove(&mut story);
        assert_eq!(story.verdict(), "idle", "{number}");
        story.node.restart();
        story.hear_worker(|_| ());
        story.node.deliver(&story.order);
        story.hear_worker(|_| ());
        assert_eq!(story.verdict(), "idle", "{number}");
    }
    // A new node has no memory of the removal.
    let mut story = Watching::signed(OrderWorld::new(NOW), |_, _, _| ());
    story.recorded.clear();
    assert_eq!(story.delivered().verdict(), "idle");
}

#[test]
fn check_needs_the_workers_word_from_the_last_day() {
    let mut story = Watching::new(|plan, head, world| {
        (plan.labels, head.nodes) = ("role=mq".parse().ok(), vec![world.other.node_id.clone()]);
    });
    assert_eq!((story.verdict(), story.node.inbox.jobs_need_worker_time(HOUR)), ("runs", false));
    story.hear_worker(|answer| answer.labels = "role=db".parse().ok());
    assert_eq!(story.verdict(), "idle");
    story.hear_worker(|answer| (answer.labels, answer.schedules, answer.checks) = Default::default());
    assert_eq!(story.verdict(), "idle", "the controller had the worker leave them out");
    story.node.restart();
    assert_eq!((story.verdict(), story.node.inbox.jobs_need_worker_time(HOUR)), ("idle", true));
    story.hear_worker(|_| ());
    assert_eq!(story.verdict(), "runs");
    story.node.uptime += 24 * HOUR;
    assert_eq!(story.verdict(), "waits");
}

#[test]
fn each_run_needs_the_signer_and_the_policy() {
    let mut stories = [Watching::new(|_, _, _| ()), Watching::new(|plan, _, _| with_script(plan))];
    for (policy, expected) in [
        ("exec = \"forbid\"", ["runs", "stopped"]),
        ("exec = \"two-owners\"", ["runs", "stopped"]),
        ("check = \"forbid\"", ["stopped", "stopped"]),
        ("", ["runs", "runs"]),
    ] {
        let text = format!("default = \"allow\"\n{policy}\n");
        stories.iter().for_each(|story| story.node.scratch.put("etc/lucia/agent-policy.toml", &text));
        assert_eq!(stories.each_ref().map(Watching::verdict), expected, "{policy}");
    }
    let [story, _] = &mut stories;
    story.node.world.change_roster(|roster| drop(roster.owners.remove(0)));
    story.hear_worker(|_| ());
    assert_eq!(story.verdict(), "waits", "the controller withholds the roster");
    story.node.make_ready();
    assert_eq!(story.verdict(), "stopped");
}

#[test]
fn colleagues_script_needs_exec_and_ends_with_the_rule() {
    let by_victor = |allow| {
        let mut world = OrderWorld::new(NOW);
        world.permit_victor(&[lucia_proto::owners::rules::AccessRule {
            until: Some(NOW.plus(HOUR)),
            ..rule(allow, "*")
        }]);
        Watching::signed(world, |plan, head, world| {
            with_script(plan);
            head.owner = world.victor.id.clone();
        })
    };
    for allow in ["check", "exec", "check:other,exec"] {
        let mut story = by_victor(allow);
        assert_eq!(story.node.deliver(&story.order), Some(Some(OrderCode::NotPermitted)), "{allow}");
    }
    let mut story = by_victor("check:shop,exec").delivered();
    assert_eq!(story.verdict(), "runs");
    story.node.uptime += HOUR;
    assert_eq!(story.verdict(), "stopped");
}
