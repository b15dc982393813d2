//! Daemon scenarios on paused time, against a scripted controller.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::notify::Notifier;
use lucia_proto::base::code::Code;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::calls::Endpoint;
use lucia_proto::node::answer::SignedAnswer;
use lucia_proto::test_support::{TestCa, TestNode, key};

use super::*;
use crate::client::fake::{FakeController, FakeReply, START, SeenCall, TestClock, with_challenges};
use crate::directory::ldap::tests::FakeDirectory;
use crate::directory::ldap::{LdapError, ReaderAccount};
use crate::ending::Ending;
use crate::host::root::Root;
use crate::host::scratch::Scratch;
use crate::host::state::StateDir;
use crate::host::status::{AgentPhase, AgentStatus, CallRefusal, RefusalReason, StatusFile};
use crate::identity::installed::InstalledFacts;
use crate::identity::key_file::KeyFile;
use crate::systemd::fake::FakeRunner;

const HOUR: u64 = 3600;
const DAY: u64 = 86_400;

/// One node and its disk; each run is one start of the daemon.
struct DaemonFixture {
    scratch: Scratch,
    ca: Rc<TestCa>,
    node: Rc<TestNode>,
    wall: UnixTime,
    runner: FakeRunner,
    /// The seconds of the run during which the directory is down.
    down: std::ops::Range<u64>,
}

struct RunResult {
    fake: FakeController,
    status: AgentStatus,
    /// What ended the daemon, if it ended.
    ended: Option<ExitReason>,
}

fn start_time() -> UnixTime {
    UnixTime::from_secs(START)
}

impl DaemonFixture {
    fn new() -> Self {
        let world = Self {
            scratch: Scratch::new(),
            ca: Rc::new(TestCa::new(start_time().minus(Duration::from_secs(30 * DAY)))),
            node: Rc::new(TestNode::new(7)),
            wall: start_time(),
            runner: FakeRunner::expecting_no_calls(),
            down: 0..0,
        };
        // Disable the status copy in /run: here it is on a real disk, which would slow down hours of heartbeats.
        world.scratch.put("run/lucia/agent", "");
        let mut state = StateDir::lock(&world.root(), "test").unwrap();
        crate::identity::key::store_first(&mut state, &KeyFile::plain(&world.node.key).unwrap()).unwrap();
        world
    }

    fn root(&self) -> Root {
        self.scratch.root()
    }

    /// Creates a node whose certificate has this long left when the test starts; negative means expired.
    fn with_certificate(seconds_left: i64) -> Self {
        let world = Self::new();
        let lifetime = i64::try_from(7 * DAY).unwrap();
        let age = u64::try_from(lifetime - seconds_left).unwrap();
        let issued = start_time().minus(Duration::from_secs(age));
        let state = StateDir::lock(&world.root(), "test").unwrap();
        let mut identity = world.identity(&state);
        let signed = signed_answer(&world.ca, &world.node, issued);
        identity.verify_and_store_answer(&state, &signed, issued).unwrap();
        world
    }

    fn identity(&self, state: &StateDir) -> Identity {
        let node = &self.node;
        Identity::open(state, &node.key, &node.hostname, &node.task_id, self.ca.root()).unwrap()
    }

    /// Opens the state as a start does, on a disk that may crash.
    fn open(&self) -> Result<(StateDir, Identity), String> {
        let text = |error: &dyn std::error::Error| crate::host::error_chain(error);
        let state = StateDir::lock(&self.root(), "managed-run").map_err(|error| text(&error))?;
        let node = &self.node;
        let identity = Identity::open(&state, &node.key, &node.hostname, &node.task_id, self.ca.root());
        Ok((state, identity.map_err(|error| text(&*error))?))
    }

    fn answer_factory(&self) -> impl Fn(UnixTime) -> FakeReply + 'static {
        let (ca, node) = (Rc::clone(&self.ca), Rc::clone(&self.node));
        move |now| FakeReply::Ok(lucia_proto::base::json::to_string(&signed_answer(&ca, &node, now)).unwrap())
    }

    fn installed(&self) -> InstalledFacts {
        InstalledFacts {
            schema_version: None,
            joined: None,
            node_id: self.node.node_id.clone(),
            task_id: self.node.task_id.clone(),
            hostname: self.node.hostname.clone(),
            install_boot_id: Some("33333333-3333-4333-8333-333333333333".parse().unwrap()),
            machine_id: "22222222222242228222222222222222".parse().unwrap(),
        }
    }

    /// Runs the daemon for this many seconds.
    async fn run(&self, seconds: u64, decide: impl FnMut(&SeenCall) -> FakeReply + 'static) -> RunResult {
        self.run_opened(self.open().unwrap(), seconds, decide).await
    }

    async fn run_opened(
        &self,
        (state, identity): (StateDir, Identity),
        seconds: u64,
        decide: impl FnMut(&SeenCall) -> FakeReply + 'static,
    ) -> RunResult {
        let node_key = Arc::new(key(7));
        let fake = FakeController::new(&node_key, decide);
        let clock: Arc<dyn Clock> = TestClock::at(self.wall);
        let shared = Arc::new(DaemonState::new(
            state,
            StatusFile::new(&self.root()),
            AgentStatus::default(),
            clock,
            Notifier::disabled(),
        ));
        let installed = crate::startup::installed_for_tests(self.installed());
        let transport = fake.clone();
        let (begun, down) = (tokio::time::Instant::now(), self.down.clone());
        let down = move || down.contains(&begun.elapsed().as_secs()).then_some(LdapError::Timeout);
        let daemon = Daemon {
            shared: Arc::clone(&shared),
            key: node_key,
            identity,
            transport: move || transport.clone(),
            runner: self.runner.clone(),
            directory: FakeDirectory(move |_: &ReaderAccount| down().map_or(Ok(()), Err)),
            root: self.root(),
            root_file: crate::client::config::DEFAULT_ROOT_FILE.into(),
            sampler: Sampler::new(&Root::system()),
            seed: 42,
        };
        let ended = timeout(Duration::from_secs(seconds), run_loops_until_exit(&installed, daemon)).await.ok();
        RunResult { fake, status: shared.status(), ended }
    }

    /// Returns all of the node's files except those that change on their own.
    fn state_files(&self) -> BTreeMap<String, Vec<u8>> {
        let entries = std::fs::read_dir(self.root().state()).unwrap().map(Result::unwrap);
        entries
            .filter(|entry| entry.file_name() != "jobs")
            .map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap()))
            .filter(|(name, _)| !matches!(name.as_str(), ".lease" | "starts.json" | "status.json"))
            .filter(|(name, _)| !name.ends_with(".spare.pending"))
            .collect()
    }
}

mod directory;
mod owners;
mod updates;

type MakeReply = fn() -> FakeReply;

/// Returns the worker's answer at `at`, with the only bundle.
fn signed_answer(ca: &TestCa, node: &TestNode, at: UnixTime) -> SignedAnswer {
    let mut answer = ca.answer(node, at);
    answer.bundle = ca.signed_bundle(1, start_time());
    ca.sign_answer(&answer)
}

fn accepted_reply() -> FakeReply {
    FakeReply::Ok(r#"{"accepted":true}"#.into())
}

fn call_times(ran: &RunResult, call: Endpoint) -> Vec<u64> {
    let seen = ran.fake.seen().into_iter().filter(|seen| seen.call == call);
    seen.map(|seen| seen.now.secs() - START).collect()
}

#[tokio::test(start_paused = true)]
async fn new_address_is_reported_right_after_a_reconnection() {
    let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY + 12 * HOUR).unwrap());
    let reply = |seen: &SeenCall| {
        let address = if seen.now.secs() < START + 100 { [10, 0, 0, 1] } else { [10, 0, 0, 2] };
        FakeReply::OkFrom(address.into(), r#"{"accepted":true}"#.into())
    };
    let ran = world.run(200, with_challenges(reply)).await;
    let late = ran.fake.seen().into_iter().filter(|seen| seen.now.secs() >= START + 100);
    let beats: Vec<_> = late.filter(|seen| seen.call == Endpoint::Heartbeat).collect();
    assert!(beats[0].report.contains("10.0.0.1") && beats[1].report.contains("10.0.0.2"), "{beats:?}");
    assert!(beats[1].now.since(beats[0].now).as_secs() <= 1 && beats[2].now.since(beats[1].now).as_secs() > 10);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_count_and_clock_rounding_change_nothing() {
    let after = |heartbeats| AgentStatus { doing: AgentPhase::Heartbeating, heartbeats, ..AgentStatus::default() };
    assert_eq!(after(1).headline(), after(2).headline());
    assert_ne!(after(1).headline(), AgentStatus { frozen: true, ..after(1) }.headline());
    let world = DaemonFixture::new();
    let (state, file) = (world.open().unwrap().0, StatusFile::new(&world.root()));
    let shared = DaemonState::new(state, file, after(1), TestClock::at(world.wall), Notifier::disabled());
    for (ahead, shown) in [(5, 5), (6, 5), (4, 5), (7, 7)] {
        shared.server.record_server_time(world.wall.plus(Duration::from_secs(ahead)), shared.clock.as_ref());
        shared.update_status(|_| {});
        assert_eq!(shared.status().clock_offset_seconds, Some(shown));
    }
}

#[tokio::test(start_paused = true)]
async fn from_no_certificate_to_heartbeats() {
    let world = DaemonFixture::new();
    let (answer, attempts) = (world.answer_factory(), Cell::new(0));
    let former_key = world.root().state().join("former-0.key");
    std::fs::write(&former_key, "").unwrap();
    let ran = world
        .run(
            200,
            with_challenges(move |seen| match seen.call {
                Endpoint::Enroll => {
                    attempts.set(attempts.get() + 1);
                    if attempts.get() < 3 { FakeReply::Pending } else { answer(seen.now) }
                }
                Endpoint::Heartbeat => accepted_reply(),
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    assert_eq!(call_times(&ran, Endpoint::Enroll), [0, 5, 15]);
    assert!(!former_key.exists(), "a certificate ends the key from before `rekey`");
    let beats = call_times(&ran, Endpoint::Heartbeat);
    assert_eq!(beats[0], 15, "the first heartbeat follows the certificate at once");
    assert!((6..=8).contains(&beats.len()), "{beats:?}");
    assert!(beats.windows(2).all(|pair| (27..=33).contains(&(pair[1] - pair[0]))), "{beats:?}");
    assert_eq!(ran.status.doing, AgentPhase::Heartbeating);
    assert_eq!(usize::try_from(ran.status.heartbeats).unwrap(), beats.len());
    // Each client fetches one challenge; all later ones arrive with responses.
    assert_eq!(ran.fake.count(Endpoint::NodeChallenge), 1, "{:?}", ran.fake.calls());
    let csrs: std::collections::BTreeSet<_> =
        ran.fake.seen().into_iter().filter(|seen| seen.call == Endpoint::Enroll).map(|seen| seen.report).collect();
    assert_eq!(csrs.len(), 1, "one CSR, the same each time");
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_reported_before_the_first_heartbeat() {
    for (world, call) in
        [(DaemonFixture::new(), Endpoint::Enroll), (DaemonFixture::with_certificate(-3600), Endpoint::Renew)]
    {
        let answer = world.answer_factory();
        let ran = world
            .run(
                90,
                with_challenges(move |seen| match seen.call {
                    endpoint if endpoint == call => answer(seen.now),
                    Endpoint::Heartbeat => FakeReply::Lost,
                    call => panic!("{call:?} was not scripted"),
                }),
            )
            .await;
        assert!(ran.fake.count(Endpoint::Heartbeat) > 0);
        assert_eq!(ran.status.doing, AgentPhase::Certified, "{call:?}");
        assert!(ran.status.certificate_until.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn renewal_waits_in_steps_while_heartbeats_go_on() {
    let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY - 1).unwrap());
    let ran = world
        .run(
            2_800,
            with_challenges(|seen| match seen.call {
                Endpoint::Renew => FakeReply::Pending,
                Endpoint::Heartbeat => accepted_reply(),
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    assert_eq!(call_times(&ran, Endpoint::Renew), [0, 30, 90, 210, 450, 930, 1830, 2730]);
    assert!(call_times(&ran, Endpoint::Heartbeat).len() > 80);
    assert!(ran.fake.seen().iter().filter(|seen| seen.call == Endpoint::Renew).all(|seen| seen.certificate.is_some()));
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_renewed_about_once_a_day() {
    let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY + 600).unwrap());
    let answer = world.answer_factory();
    let before = world.state_files();
    let ran = world
        .run(
            DAY + 1200,
            with_challenges(move |seen| match seen.call {
                Endpoint::Renew => answer(seen.now),
                Endpoint::Heartbeat => accepted_reply(),
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    let renewals = call_times(&ran, Endpoint::Renew);
    assert_eq!(renewals.len(), 2, "{renewals:?}");
    assert!(renewals[0].abs_diff(600) < 120 && (renewals[1] - renewals[0]).abs_diff(DAY) < 120, "{renewals:?}");
    assert_ne!(world.state_files()["certificate.pem"], before["certificate.pem"]);
    assert_eq!(world.state_files()["node.csr"], before["node.csr"]);
}

/// In the last days of an issuing CA, no longer-lived certificate is available.
#[tokio::test(start_paused = true)]
async fn a_short_certificate_is_renewed_with_growing_pauses() {
    let world = DaemonFixture::with_certificate(i64::try_from(5 * DAY).unwrap());
    let answer = world.answer_factory();
    let ran = world
        .run(
            4 * 3600,
            with_challenges(move |seen| match seen.call {
                Endpoint::Renew => answer(seen.now.minus(Duration::from_secs(2 * DAY))),
                Endpoint::Heartbeat => accepted_reply(),
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    let renewals = call_times(&ran, Endpoint::Renew);
    assert!((10..30).contains(&renewals.len()), "{renewals:?}");
}

/// A node was suspended until its certificate expired, so its heartbeat refusals no longer apply.
#[tokio::test(start_paused = true)]
async fn expired_certificate_reports_only_the_renewal_refusal() {
    let world = DaemonFixture::with_certificate(600);
    let script = || {
        with_challenges(|seen| match seen.call {
            Endpoint::Heartbeat => FakeReply::Refuse(Code::NodeIdentityInvalid),
            Endpoint::Renew => FakeReply::Refuse(Code::NodeEnrollmentFailed),
            call => panic!("{call:?} was not scripted"),
        })
    };
    let refusals = |ran: &RunResult| {
        let summarize = |last: &CallRefusal| (last.call.clone(), last.reason);
        ran.status.refusals.iter().map(summarize).collect::<Vec<_>>()
    };
    let renew = ("renew".to_owned(), Some(RefusalReason::Worker));
    let ran = world.run(300, script()).await;
    assert_eq!(refusals(&ran), [("heartbeat".to_owned(), Some(RefusalReason::Identity)), renew.clone()]);
    let ran = world.run(4_000, script()).await;
    assert_eq!((ran.status.doing, refusals(&ran)), (AgentPhase::Lapsed, vec![renew]));
}

#[tokio::test(start_paused = true)]
async fn a_lapsed_certificate_renews_and_does_nothing_else() {
    let world = DaemonFixture::with_certificate(-3600);
    let ran = world
        .run(
            4_000,
            with_challenges(|seen| match seen.call {
                Endpoint::Renew => FakeReply::Pending,
                call => panic!("{call:?} is not for a lapsed certificate"),
            }),
        )
        .await;
    assert_eq!(ran.status.doing, AgentPhase::Lapsed);
    assert!(ran.fake.count(Endpoint::Renew) >= 8);

    let (answer, attempts) = (world.answer_factory(), Cell::new(0));
    let ran = world
        .run(
            120,
            with_challenges(move |seen| match seen.call {
                Endpoint::Renew => {
                    attempts.set(attempts.get() + 1);
                    if attempts.get() == 1 { FakeReply::Lost } else { answer(seen.now) }
                }
                Endpoint::Heartbeat => accepted_reply(),
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    assert_eq!(ran.status.doing, AgentPhase::Heartbeating);
    assert_eq!(call_times(&ran, Endpoint::Heartbeat)[0], *call_times(&ran, Endpoint::Renew).last().unwrap());
}

/// The machine's own clock decides nothing.
#[tokio::test(start_paused = true)]
async fn clock_wrong_by_ten_years_changes_nothing() {
    let ten_years = Duration::from_secs(3650 * DAY);
    for wall in [start_time().plus(ten_years), start_time().minus(ten_years), UnixTime::EPOCH] {
        let mut world = DaemonFixture::with_certificate(i64::try_from(6 * DAY + 600).unwrap());
        world.wall = wall;
        let answer = world.answer_factory();
        let ran = world
            .run(
                900,
                with_challenges(move |seen| match seen.call {
                    Endpoint::Renew => answer(seen.now),
                    Endpoint::Heartbeat => accepted_reply(),
                    call => panic!("{call:?} was not scripted"),
                }),
            )
            .await;
        let renewals = call_times(&ran, Endpoint::Renew);
        assert!(renewals.len() == 1 && renewals[0].abs_diff(600) < 70, "{renewals:?}");
        assert!(ran.fake.count(Endpoint::Heartbeat) > 25);
        let offset = i64::try_from(START).unwrap() - i64::try_from(wall.secs()).unwrap();
        assert_eq!(ran.status.clock_offset_seconds, Some(offset));
    }
}

/// Whatever the response, nothing is deleted and the agent keeps running.
#[tokio::test(start_paused = true)]
async fn bad_responses_never_delete_key_or_certificate() {
    let strange: Vec<(&str, MakeReply)> = vec![
        ("301", || FakeReply::Html(301)),
        ("401", || FakeReply::Html(401)),
        ("403", || FakeReply::Html(403)),
        ("404", || FakeReply::Html(404)),
        ("410", || FakeReply::Html(410)),
        ("502", || FakeReply::Html(502)),
        ("page", || FakeReply::Html(200)),
        ("json", || FakeReply::OtherJson(403)),
        ("down", || FakeReply::Down),
        ("lost", || FakeReply::Lost),
        ("words", || FakeReply::Ok(r#"{"error":1}"#.into())),
    ];
    for (name, reply) in strange {
        let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY - 1).unwrap());
        let before = world.state_files();
        let ran = world.run(1_200, move |_: &SeenCall| reply()).await;
        assert_eq!((ran.ended, world.state_files() == before), (None, true), "{name}");
        assert!(!ran.status.refusals.is_empty(), "{name}");
        assert!(ran.fake.calls().len() < 700, "{name}: {} calls in twenty minutes", ran.fake.calls().len());
    }
    for code in Code::ALL {
        let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY - 1).unwrap());
        let before = world.state_files();
        let code = *code;
        let ran = world.run(1_200, with_challenges(move |_| FakeReply::Refuse(code))).await;
        assert_eq!((ran.ended, world.state_files() == before), (None, true), "{code:?}");
        let what = &ran.status.refusals[0].what;
        assert!(what.contains(code.as_str()), "{what}");
        let most = if code.agent_action() == lucia_proto::base::code::AgentAction::SignAgain { 600 } else { 300 };
        assert!(ran.fake.calls().len() < most, "{code:?}: {} calls in twenty minutes", ran.fake.calls().len());
    }
}

#[tokio::test(start_paused = true)]
async fn refused_identity_retries_hourly_and_recovers() {
    let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY + 5 * DAY / 6).unwrap());
    let before = world.state_files();
    let well = Rc::new(Cell::new(false));
    let flag = Rc::clone(&well);
    let ran = world
        .run(
            5 * DAY / 6,
            with_challenges(
                move |_| if flag.get() { accepted_reply() } else { FakeReply::Refuse(Code::NodeIdentityInvalid) },
            ),
        )
        .await;
    let beats = call_times(&ran, Endpoint::Heartbeat);
    let late = beats.iter().filter(|at| **at > DAY / 3).count();
    assert!((12..60).contains(&late), "{late} in half a day");
    assert_eq!(world.state_files(), before);
    assert!(ran.status.refusals[0].hint.contains("luciactl why"));
}

#[tokio::test(start_paused = true)]
async fn node_reconnects_within_a_minute_of_controller_return() {
    let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY + 3600).unwrap());
    let ran = world
        .run(
            1_800,
            with_challenges(|seen| if seen.now.secs() - START < 1_200 { FakeReply::Down } else { accepted_reply() }),
        )
        .await;
    let beats = call_times(&ran, Endpoint::Heartbeat);
    let first = beats.iter().find(|at| **at >= 1_200).unwrap();
    assert!(first - 1_200 <= 60, "{first}");
    assert!(ran.status.refusals.is_empty());
}

/// 5% of valid challenges refused, 5% busy, 1% cut off.
#[tokio::test(start_paused = true)]
async fn flaky_controller_is_tolerated() {
    let world = DaemonFixture::new();
    let answer = world.answer_factory();
    let mut draw = Backoff::new(26);
    let ran = world
        .run(DAY / 4, move |seen: &SeenCall| {
            let challenge = matches!(seen.call, Endpoint::MachineChallenge | Endpoint::NodeChallenge);
            match draw.random_up_to(Duration::from_millis(99)).as_millis() {
                0..5 if !challenge => FakeReply::Refuse(Code::ChallengeRefused),
                5..10 => FakeReply::Refuse(Code::Busy),
                10 => FakeReply::Lost,
                _ if challenge => FakeReply::Challenge,
                _ if seen.call == Endpoint::Heartbeat => accepted_reply(),
                _ => answer(seen.now),
            }
        })
        .await;
    assert_eq!(ran.ended, None);
    assert!(ran.status.heartbeats > 600, "{}", ran.status.heartbeats);
}

/// A crash at each durable step from the first start to the renewed certificate.
#[tokio::test(start_paused = true)]
async fn daemon_recovers_from_a_crash_at_any_step() {
    for nth in 0.. {
        let world = DaemonFixture::new();
        let answer = Rc::new(world.answer_factory());
        let serve = |answer: &Rc<_>| {
            let answer: Rc<dyn Fn(UnixTime) -> FakeReply> = Rc::clone(answer) as Rc<_>;
            with_challenges(move |seen| match seen.call {
                Endpoint::Enroll | Endpoint::Renew => answer(seen.now),
                _ => accepted_reply(),
            })
        };
        let plan = lucia_durable::crash_point::crash_at(&world.root().state(), nth);
        let ran = match world.open() {
            Ok(opened) => Some(world.run_opened(opened, 60, serve(&answer)).await),
            Err(_) => None,
        };
        let crashed = plan.crashed().is_some();
        drop(plan);
        let again = world.run(60, serve(&answer)).await;
        assert!(again.status.heartbeats > 0, "step {nth}: {:?}", again.status);
        assert_eq!(again.ended, None, "step {nth}");
        if !crashed {
            assert!(nth > 10 && ran.is_some(), "only {nth} steps were tried");
            break;
        }
    }
}

/// Each start of the daemon has its own id and lists its predecessors. A chain value is reported only after it was
/// received, and by no other start.
#[tokio::test(start_paused = true)]
async fn restarted_daemon_reports_predecessors_and_chain() {
    let world = DaemonFixture::with_certificate(i64::try_from(6 * DAY + 3600).unwrap());
    let mut former: Vec<String> = Vec::new();
    for round in 0..10 {
        let given = Cell::new(0_u8);
        let ran = world
            .run(
                100,
                with_challenges(move |_| {
                    given.set(given.get() + 1);
                    let chain = format!("{:02x}", given.get()).repeat(32);
                    FakeReply::Ok(format!(r#"{{"accepted":true,"chain":"{chain}"}}"#))
                }),
            )
            .await;
        let beats = ran.fake.seen().into_iter().filter(|seen| seen.call == Endpoint::Heartbeat);
        let beats: Vec<serde_json::Value> = beats.map(|seen| serde_json::from_str(&seen.report).unwrap()).collect();
        assert!(beats.len() > 2);
        let start = beats[0]["startId"].as_str().unwrap().to_owned();
        let named: Vec<_> = former.iter().rev().take(8).map(|id| serde_json::Value::from(id.as_str())).collect();
        for (at, beat) in beats.iter().enumerate() {
            assert_eq!(beat["startId"].as_str(), Some(start.as_str()));
            assert_eq!(beat["formerStarts"].as_array().cloned().unwrap_or_default(), named, "round {round}");
            let want = (at > 0).then(|| format!("{at:02x}").repeat(32));
            assert_eq!(beat["chain"].as_str(), want.as_deref(), "round {round}, heartbeat {at}");
            assert!(beat["bootId"].is_string());
        }
        assert!(!former.contains(&start));
        former.push(start);
    }
}
