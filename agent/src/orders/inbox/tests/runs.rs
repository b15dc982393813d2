//! The runs of schedules, through crashes, wrong clocks and a controller that lies.

use std::collections::BTreeSet;

use lucia_proto::base::labels::Labels;
use lucia_proto::orders::wave_size::WaveSize;
use lucia_proto::orders::{Schedule, SchedulePlan, ScheduleStop, ScheduleWaves};
use lucia_proto::owners::schedules::{RecordedSchedule, RecordedSchedules, ScheduleVersion};
use lucia_proto::test_support::soak::random_below;

use super::*;
use crate::orders::job::files::JobFile;

const MINUTE: Duration = Duration::from_secs(60);
const WINDOW: Duration = Duration::from_secs(600);
const WAVES: ScheduleWaves =
    ScheduleWaves { first: WaveSize::Nodes(1), then: WaveSize::Percent(100), pause_seconds: 0, stop_after: 1 };

/// A node with a schedule that is due every hour, and what the worker says about it.
struct Scheduled {
    node: InboxFixture,
    order: SignedOrder,
    recorded: RecordedSchedules,
    labels: Labels,
}

fn due(hour: u32) -> UnixTime {
    NOW.plus(HOUR * hour)
}

impl Scheduled {
    fn new(change: impl FnOnce(&mut SchedulePlan<Body>, &mut OrderHead, &OrderWorld)) -> Self {
        let node = InboxFixture::ready();
        let (mut head, Body::Schedule(mut body)) =
            (node.world.head(OrderKind::Schedule), node.world.body(OrderKind::Schedule))
        else {
            panic!()
        };
        let plan = body.plan.as_mut().unwrap();
        (plan.times.every, plan.times.window_seconds) = ("1h".parse().unwrap(), 600);
        change(plan, &mut head, &node.world);
        let order = node.sign(head, &Body::Schedule(body.clone()));
        let version = ScheduleVersion::of(Digest::of(order.body.as_bytes()), NOW);
        let recorded = [(body.name, RecordedSchedule { version, paused: false })].into();
        let mut story = Self { node, order, recorded, labels: "env=prod".parse().unwrap() };
        assert_eq!(story.node.deliver(&story.order), Some(None));
        story.hear_worker(|_| ());
        story
    }

    fn hourly() -> Self {
        Self::new(|_, _, _| ())
    }

    fn hear_worker(&mut self, change: impl FnOnce(&mut FreshnessAnswer)) {
        self.node.inbox.refresh_worker_time();
        let worker = OrderWorld::new(NOW).ca.worker_key;
        let freshness = Some(self.node.sign_worker_time(&worker, |answer| {
            (answer.schedules, answer.labels) = (Some(self.recorded.clone()), Some(self.labels.clone()));
            change(answer);
        }));
        self.node.offer(OrdersReply { freshness, ..OrdersReply::default() });
    }

    fn go_to(&mut self, time: UnixTime) {
        self.node.uptime = HOUR + time.since(NOW);
    }

    fn now(&self) -> UnixTime {
        NOW.plus(self.node.uptime - HOUR)
    }

    /// Returns the time of each run in the queue.
    fn queued(&self) -> Vec<UnixTime> {
        let jobs = self.node.inbox.order_record().unwrap().open_job_orders();
        jobs.iter().map(|job| OrderHead::parse(&job.head_json).unwrap().issued_at).collect()
    }

    fn tick_at(&mut self, time: UnixTime) -> Vec<UnixTime> {
        self.go_to(time);
        self.node.inbox.queue_due_runs(&self.node.state, time, self.node.uptime).unwrap();
        self.queued()
    }

    fn last_job(&self) -> OrderId {
        self.node.inbox.order_record().unwrap().open_job_orders().last().unwrap().id()
    }

    fn clearance(&self) -> String {
        format!(
            "{:?}",
            self.node.inbox.job_clearance(self.last_job(), &self.node.world.node.hostname, self.node.uptime)
        )
    }

    /// Returns what the controller sends when it is this node's turn.
    fn release(&self, due: UnixTime, part: u8) -> SignedOrder {
        let draft = Draft { head_json: self.order.head_json.clone(), body: self.order.body.clone() };
        let read = draft.parse().unwrap();
        let mut nodes = vec![self.node.world.node.node_id.clone(), self.node.world.other.node_id.clone()];
        nodes.sort();
        let run = Schedule::of(self.order.id(), read.head(), read.body()).unwrap().run(
            due,
            Nonce::from_bytes(&[part; 32]),
            nodes,
        );
        self.node.world.signed(&run, self.order.signatures.clone())
    }
}

#[test]
fn run_starts_promptly_once_and_only_in_its_window() {
    let mut story = Scheduled::hourly();
    assert_eq!(story.tick_at(due(1).minus(Duration::from_secs(1))), []);
    let wait =
        story.node.inbox.queue_due_runs(&story.node.state, story.now(), story.node.uptime).unwrap().next_in.unwrap();
    assert!(wait <= MINUTE, "{wait:?}");
    assert_eq!(story.tick_at(story.now().plus(wait)), [due(1)]);
    assert_eq!(story.clearance(), "Granted");
    assert_eq!(
        verified_body(&story.node.inbox.order_record().unwrap().open_job_orders()[0]).unwrap().kind(),
        OrderKind::Exec
    );
    story.node.inbox.dequeue_job(&story.node.state, story.last_job()).unwrap();
    story.node.restart();
    story.hear_worker(|_| ());
    assert_eq!(story.tick_at(due(1).plus(5 * MINUTE)), []);
    assert_eq!(story.tick_at(due(2).plus(WINDOW)), [], "the node was off for the whole window");
    assert_eq!(story.tick_at(due(3).plus(WINDOW - MINUTE)), [due(3)]);
    story.go_to(due(3).plus(WINDOW));
    assert!(story.clearance().contains("window ended"), "{}", story.clearance());
    // The last worker time is now a day old.
    assert_eq!(story.tick_at(due(26).plus(MINUTE)), [due(3)]);
}

#[test]
fn run_is_missed_while_the_last_one_goes_on() {
    let mut story = Scheduled::hourly();
    story.tick_at(due(1).plus(MINUTE));
    let first = story.last_job();
    assert_eq!(story.tick_at(due(2).plus(MINUTE)), [due(1), due(2)]);
    assert!(story.clearance().contains("still going on"), "{}", story.clearance());
    // Its result may still wait for the controller.
    let summary = Some(lucia_proto::node::results::JobSummary::new(lucia_proto::node::results::JobEnd::Done, due(2)));
    JobFiles::open_or_create(&story.node.scratch.root())
        .unwrap()
        .write(first, &JobFile { summary, ..JobFile::default() })
        .unwrap();
    assert_eq!(story.clearance(), "Granted");
}

#[test]
fn each_run_checks_the_signer_and_both_kinds_rules() {
    let mut story = Scheduled::hourly();
    story.tick_at(due(1).plus(MINUTE));
    for (policy, expected) in
        [("exec = \"forbid\"", "Withdrawn"), ("schedule = \"two-owners\"", "Withdrawn"), ("", "Granted")]
    {
        story.node.scratch.put("etc/lucia/agent-policy.toml", &format!("default = \"allow\"\n{policy}\n"));
        assert!(story.clearance().starts_with(expected), "{policy}: {}", story.clearance());
    }
    story.node.world.change_roster(|roster| drop(roster.owners.remove(0)));
    story.hear_worker(|_| ());
    assert_eq!(story.clearance(), "Later", "the controller withholds the roster");
    story.node.make_ready();
    assert!(story.clearance().contains("not in the roster"), "{}", story.clearance());
}

#[test]
fn label_schedule_follows_the_workers_word_for_the_labels() {
    let mut story = Scheduled::new(|plan, head, world| {
        (plan.labels, head.nodes) = ("env=prod".parse().ok(), vec![world.other.node_id.clone()]);
    });
    story.labels = "env=test".parse().unwrap();
    story.hear_worker(|_| ());
    assert_eq!(story.tick_at(due(1).plus(MINUTE)), []);
    story.labels = "env=prod,role=db".parse().unwrap();
    story.hear_worker(|answer| (answer.labels, answer.schedules) = (None, None));
    assert_eq!(story.tick_at(due(1).plus(MINUTE)), [], "the controller had the worker leave them out");
    story.hear_worker(|_| ());
    assert_eq!((story.tick_at(due(1).plus(MINUTE)), story.clearance().as_str()), (vec![due(1)], "Granted"));
    story.labels = Labels::default();
    story.hear_worker(|_| ());
    assert!(story.clearance().starts_with("Withdrawn"));
}

#[test]
fn stop_ends_a_schedule_despite_hiding_and_replays() {
    type Stop = fn(&mut Scheduled);
    let stops: [Stop; 4] = [
        |story| {
            let body = lucia_proto::orders::ScheduleOrder {
                name: "weekly".parse().unwrap(),
                plan: None,
                stop: Some(ScheduleStop::Cancel),
            };
            story.node.scratch.put("etc/lucia/agent-policy.toml", "default = \"forbid\"\n");
            let cancel = story.node.sign(story.node.world.head(OrderKind::Schedule), &Body::Schedule(body));
            assert_eq!(story.node.deliver(&cancel), Some(None));
            story.node.scratch.put("etc/lucia/agent-policy.toml", "default = \"allow\"\n");
        },
        |story| story.hear_worker(|answer| answer.schedules = Some(RecordedSchedules::new())),
        |story| story.hear_worker(|answer| answer.schedules.iter_mut().flatten().for_each(|(_, it)| it.paused = true)),
        |story| {
            let version = ScheduleVersion::of(Digest::ZERO, NOW);
            story.hear_worker(|answer| answer.schedules.iter_mut().flatten().for_each(|(_, it)| it.version = version));
        },
    ];
    for (number, stop) in stops.into_iter().enumerate() {
        let mut story = Scheduled::hourly();
        story.tick_at(due(1).plus(MINUTE));
        stop(&mut story);
        assert!(story.clearance().contains("canceled"), "{number}: {}", story.clearance());
        story.node.restart();
        story.hear_worker(|_| ());
        story.node.deliver(&story.order);
        story.hear_worker(|_| ());
        assert_eq!(story.tick_at(due(2).plus(MINUTE)), [due(1)], "{number}");
    }
}

#[test]
fn controller_can_only_release_a_signed_run_in_its_window() {
    let mut story = Scheduled::new(|plan, _, _| plan.waves = Some(WAVES));
    assert_eq!(story.tick_at(due(1).plus(MINUTE)), [], "it needs the controller's word");
    let good = story.release(due(1), 1);
    let edited = |from: &str, to: &str| SignedOrder { head_json: good.head_json.replace(from, to), ..good.clone() };
    let evil = r#"{"interpreter":"sh","script":"aWQK","timeoutSeconds":60}"#;
    let hashes = [&good.body, evil].map(|body| Digest::of(body.as_bytes()).to_string());
    for (what, forged) in [
        ("another script", SignedOrder { body: evil.to_owned(), ..edited(&hashes[0], &hashes[1]) }),
        ("another schedule", edited("weekly", "nightly")),
        ("a longer window", edited(":09:59Z", ":59:59Z")),
        ("a time that is none of its own", story.release(due(1).plus(MINUTE), 1)),
        ("a later run", story.release(due(2), 1)),
        ("a run from before it was signed", story.release(NOW, 1)),
    ] {
        assert_ne!(forged.id(), good.id(), "{what}");
        assert!(matches!(story.node.deliver(&forged), Some(Some(_))), "{what}");
        assert_eq!(story.queued(), [], "{what}");
    }
    // The node takes the job from its schedule, whatever body comes along.
    assert_eq!(story.node.deliver(&SignedOrder { body: evil.to_owned(), ..good.clone() }), Some(None));
    let job = story.node.inbox.order_record().unwrap().open_job_order(good.id()).unwrap();
    assert_eq!((&job.body, story.clearance().as_str()), (&good.body, "Granted"));
    story.node.inbox.dequeue_job(&story.node.state, good.id()).unwrap();
    for again in [good.clone(), story.release(due(1), 2)] {
        story.node.deliver(&again);
        assert_eq!(story.queued(), []);
    }
    story.node.acknowledge_report();
    story.go_to(due(2).plus(WINDOW));
    assert_eq!(story.node.deliver(&story.release(due(2), 1)), Some(Some(OrderCode::Expired)));

    let mut unwaved = Scheduled::hourly();
    unwaved.go_to(due(1));
    assert_eq!(unwaved.node.deliver(&unwaved.release(due(1), 1)), Some(Some(OrderCode::NotPossible)));
}

#[test]
fn delayed_worker_time_starts_no_run_early() {
    let mut story = Scheduled::hourly();
    story.go_to(due(1).minus(10 * MINUTE));
    story.node.inbox.refresh_worker_time();
    story.node.next_report();
    story.go_to(due(1).minus(2 * MINUTE));
    story.hear_worker(|_| ());
    assert_eq!(story.tick_at(due(1).minus(MINUTE)), []);
    assert!(story.node.inbox.needs_nonce(story.node.uptime), "so vague a time is asked for again");
}

#[test]
fn crash_while_queueing_neither_loses_nor_doubles_a_run() {
    for nth in 0..50 {
        let mut story = Scheduled::hourly();
        story.go_to(due(1).plus(MINUTE));
        let plan = crash_at(&story.node.scratch.root().state(), nth);
        let queued = story.node.inbox.queue_due_runs(&story.node.state, story.now(), story.node.uptime);
        let crashed = plan.crashed().is_some();
        drop(plan);
        assert_eq!(queued.is_err(), crashed, "{nth}");
        story.node.restart();
        story.hear_worker(|_| ());
        assert_eq!(story.tick_at(story.now()), [due(1)], "{nth}");
        if !crashed {
            return assert!(nth > 2, "only {nth} steps were tried");
        }
    }
    panic!("every attempt crashed");
}

/// The machine's clock is anywhere within days, and the daemon dies at random steps of its writes.
#[test]
fn random_kills_and_wrong_clocks_start_each_run_exactly_once() {
    let (mut story, mut started, mut kills) = (Scheduled::hourly(), Vec::new(), 0);
    let mut hour = 0;
    while kills < 200 {
        hour += 1;
        story.go_to(due(hour).minus(MINUTE));
        story.hear_worker(|_| ());
        for turn in 0..12 {
            story.go_to(story.now().plus(Duration::from_secs(10 + random_below(30))));
            let local = story.now().minus(48 * HOUR).plus(Duration::from_secs(random_below(96 * 3600)));
            let plan =
                (turn < 10).then(|| crash_at(&story.node.scratch.root().state(), random_below(12).try_into().unwrap()));
            let mut died = story.node.inbox.queue_due_runs(&story.node.state, local, story.node.uptime).is_err();
            if let Some(due) = story.queued().first().copied().filter(|_| !died) {
                assert!((due..=due.plus(WINDOW)).contains(&story.now().plus(ROUNDING)), "{due} at {}", story.now());
                // The job's own file keeps it from starting again for as long as it is queued.
                if started.last() != Some(&(due, false)) {
                    started.push((due, false));
                }
                died = story.node.inbox.dequeue_job(&story.node.state, story.last_job()).is_err();
            }
            drop(plan);
            if died {
                kills += 1;
                story.node.restart();
                story.hear_worker(|_| ());
            }
            started.last_mut().into_iter().for_each(|(_, has_left)| *has_left |= story.queued().is_empty());
        }
    }
    let times = Vec::from_iter(started.iter().map(|(due, _)| *due));
    assert_eq!(times, Vec::from_iter(BTreeSet::from_iter((1..=hour).map(due))));
}
