//! Owners and their orders as the whole daemon handles them, through both an honest and a dishonest controller.

use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use lucia_durable::crash_point::{StepFate, crash_at, decide_with};
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::base::json;
use lucia_proto::base::labels::Labels;
use lucia_proto::node::agent;
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatReply};
use lucia_proto::orders::exchange::{OrdersReply, OrdersReport};
use lucia_proto::orders::{Body, CloneDecision, Decision, Draft, OrderCode, OrderKind, SignedOrder, SshKeyOrder};
use lucia_proto::owners::freshness::{FreshnessAnswer, SignedFreshness};
use lucia_proto::owners::policy::Rule;
use lucia_proto::test_support::OrderWorld;
use serde_json::Value;

use super::directory::{PASSWORD, sent_heartbeats, succeed};
use super::*;
use crate::host::etc::EtcDir;
use crate::host::state::StateFile;
use crate::keys::line::KeyLine;
use crate::keys::tests::key_line;
use lucia_proto::test_support::grant_key;

mod clones;
mod removal;

const HOUR: u64 = 3600;
/// The account that the orders are about.
pub(super) const ALICE: &str = "alice";

/// The owners of the node's fleet, and the controller's behavior toward them.
pub(super) struct FakeFleet {
    owners: OrderWorld,
    /// Whether the roster is passed on.
    roster: bool,
    /// Whether the worker's answers are passed on.
    answers: bool,
    /// Orders whose outcome has not arrived yet.
    orders: Vec<SignedOrder>,
    frozen: bool,
    /// A version above 1 is offered in replies.
    bundle_version: u64,
    labels: Option<Labels>,
    extensions: Extensions,
    /// Every report from the node.
    reports: Vec<OrdersReport>,
}

pub(super) type SharedFleet = Rc<RefCell<FakeFleet>>;

impl FakeFleet {
    pub(super) fn new() -> Self {
        let owners = OrderWorld::new(start_time().minus(Duration::from_secs(30 * DAY)));
        let orders = Vec::new();
        Self {
            owners,
            roster: true,
            answers: true,
            orders,
            frozen: false,
            bundle_version: 1,
            labels: None,
            extensions: Extensions::default(),
            reports: Vec::new(),
        }
    }

    pub(super) fn shared(self) -> SharedFleet {
        Rc::new(RefCell::new(self))
    }

    /// Issues the next order.
    pub(super) fn order_key(&mut self, body: SshKeyOrder) {
        self.orders.push(self.owners.key_order(body, self.owners.now));
    }

    /// Returns the worker time, by the worker's clock rather than the controller's.
    fn worker_time(&self, nonce: Nonce, now: UnixTime) -> SignedFreshness {
        let passed = now.since(start_time());
        let answer = FreshnessAnswer {
            fleet: self.owners.fleet,
            node_id: self.owners.node.node_id.clone(),
            nonce,
            bundle_version: self.bundle_version,
            labels: self.labels.clone(),
            register: None,
            schedules: None,
            checks: Default::default(),
            roster_version: self.owners.roster.version(),
            time: self.owners.now.plus(passed),
        };
        SignedFreshness::sign(&answer, &self.owners.ca.worker_key).unwrap()
    }

    pub(super) fn reply(&mut self, seen: &SeenCall) -> FakeReply {
        let beat: Value = serde_json::from_str(&seen.report).unwrap();
        let report: OrdersReport = serde_json::from_value(beat["orders"].clone()).expect("orders are spoken of");
        for outcome in &report.outcomes {
            let ends = outcome.refused.is_none_or(|code| {
                !matches!(code, OrderCode::NoFreshness | OrderCode::RosterBehind | OrderCode::BundleBehind)
            });
            self.orders.retain(|order| !ends || order.id() != outcome.order_id);
        }
        let roster = self.roster && report.roster_version < self.owners.roster.version();
        let orders = OrdersReply {
            bundle: (report.bundle_version < self.bundle_version)
                .then(|| self.owners.ca.signed_bundle(self.bundle_version, start_time())),
            roster: roster.then(|| self.owners.roster.signed().clone()),
            freshness: report.freshness.clone().filter(|_| self.answers).map(|nonce| self.worker_time(nonce, seen.now)),
            order: self.orders.first().cloned().map(Box::new),
        };
        self.reports.push(report);
        let reply = HeartbeatReply {
            accepted: true,
            chain: None,
            frozen: self.frozen,
            hostname: None,
            orders: (!orders.is_empty()).then_some(orders),
            extensions: self.extensions.clone(),
        };
        FakeReply::Ok(json::to_string(&reply).unwrap())
    }
}

impl DaemonFixture {
    /// Copies the node to a disk of its own.
    fn clone_disk(&self) -> Self {
        let (ca, node) = (Rc::clone(&self.ca), Rc::clone(&self.node));
        let copied =
            Self { scratch: Scratch::new(), ca, node, wall: self.wall, runner: FakeRunner::new(succeed), down: 0..0 };
        copy_tree(self.root().path(), copied.root().path());
        copied
    }

    /// Runs the daemon of a node with a directory in this fleet.
    pub(super) async fn run_in_fleet(&self, fleet: &SharedFleet, seconds: u64) -> RunResult {
        let FakeReply::Ok(answer) = self.answer_with(PASSWORD, &self.node) else { unreachable!() };
        let fleet = Rc::clone(fleet);
        let decide = with_challenges(move |seen: &SeenCall| match seen.call {
            Endpoint::Enroll => FakeReply::Ok(answer.clone()),
            Endpoint::Heartbeat => fleet.borrow_mut().reply(seen),
            call => panic!("{call:?} was not scripted"),
        });
        self.run(seconds, decide).await
    }
}

fn copy_tree(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (path, to) = (entry.path(), to.join(entry.file_name()));
        if path.is_dir() {
            fs::create_dir(&to).unwrap();
            copy_tree(&path, &to);
            fs::set_permissions(&to, fs::metadata(&path).unwrap().permissions()).unwrap();
        } else {
            fs::copy(&path, &to).unwrap();
        }
    }
}

pub(super) fn accounts_with_keys(world: &DaemonFixture) -> Vec<String> {
    world.key_files().into_keys().collect()
}

#[tokio::test(start_paused = true)]
async fn heartbeat_reports_version_features_and_current_rules() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let reported = Rc::new(RefCell::new(Vec::new()));
    let FakeReply::Ok(answer) = world.answer_with(PASSWORD, &world.node) else { unreachable!() };
    let (fleet, heard, scratch) = (FakeFleet::new().shared(), Rc::clone(&reported), world.root());
    let decide = with_challenges(move |seen: &SeenCall| match seen.call {
        Endpoint::Enroll => FakeReply::Ok(answer.clone()),
        Endpoint::Heartbeat => {
            let beat: Heartbeat = json::from_str(&seen.report, 1 << 15, 8).unwrap();
            heard.borrow_mut().push((beat.features.clone(), beat.extensions.clone()));
            fs::create_dir_all(scratch.join("etc/lucia")).unwrap();
            fs::write(scratch.join("etc/lucia/agent-policy.toml"), "ssh-key = \"two-owners\"\n").unwrap();
            fleet.borrow_mut().reply(seen)
        }
        call => panic!("{call:?} was not scripted"),
    });
    world.run(100, decide).await;
    let reported = reported.borrow();
    let [(features, first), .., (_, last)] = &reported[..] else { panic!("{}", reported.len()) };
    assert_eq!(*features, agent::supported_features());
    assert_eq!(agent::reported_version(first).unwrap().as_str(), env!("CARGO_PKG_VERSION"));
    let rule = |reported, kind| agent::reported_policy(reported).unwrap().effective_rule(kind);
    assert_eq!(rule(first, OrderKind::SshKey), Rule::Allow);
    assert_eq!((rule(last, OrderKind::SshKey), rule(last, OrderKind::RemoveIdentity)), (Rule::TwoOwners, Rule::Forbid));
}

/// Files that an older agent wrote, on a node that is upgraded.
#[tokio::test(start_paused = true)]
async fn unordered_key_files_are_removed_and_reported() {
    let lay = |world: &DaemonFixture| {
        for name in ["bob", "carol"] {
            world.scratch.put(&format!("etc/ssh/lucia-authorized-keys/{name}"), &format!("{}\n", key_line(77)));
        }
    };
    for heard in [false, true] {
        let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
        lay(&world);
        let fleet = FakeFleet::new().shared();
        (fleet.borrow_mut().roster, fleet.borrow_mut().answers) = (false, false);
        let ran = if heard {
            world.run_in_fleet(&fleet, 100).await
        } else {
            world.run(100, |_: &SeenCall| FakeReply::Down).await
        };
        assert!(accounts_with_keys(&world).is_empty(), "{heard}");
        let removed: Vec<_> = ran.status.ssh_removed.iter().map(String::as_str).collect();
        assert_eq!(removed, ["bob", "carol"], "{heard}: also after many turns");
        assert_eq!((ran.status.ssh_unsigned, ran.status.refusals.iter().any(|last| last.call == "keys")), (0, false));
        // It is reported for this boot only.
        let lasting = fs::read_to_string(world.root().state().join("status.json")).unwrap();
        assert!(!lasting.contains("sshRemoved"), "{lasting}");
        // An order for the account clears it.
        lay(&world);
        (fleet.borrow_mut().roster, fleet.borrow_mut().answers) = (true, true);
        fleet.borrow_mut().order_key(grant_key("bob", 2, None));
        let ran = world.run_in_fleet(&fleet, 100).await;
        assert_eq!(
            (accounts_with_keys(&world), ran.status.ssh_removed),
            (vec!["bob".to_owned()], ["carol".to_owned()].into())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn key_that_stayed_after_a_loss_is_removed_when_due() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    fs::remove_file(world.root().state().join("orders.json")).unwrap();
    let line = |seconds| KeyLine {
        key: key_line(1).parse().unwrap(),
        expires_at: Some(start_time().plus(Duration::from_secs(seconds))),
    };
    for (account, seconds) in [("bob", 5), ("carol", 3600)] {
        world.scratch.put(&format!("etc/ssh/lucia-authorized-keys/{account}"), &format!("{}\n", line(seconds)));
    }
    world.run(10, |_: &SeenCall| FakeReply::Down).await;
    assert_eq!(accounts_with_keys(&world), ["carol"]);
}

#[tokio::test(start_paused = true)]
async fn signed_keys_are_installed_even_without_a_controller() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let fleet = FakeFleet::new().shared();
    let order = fleet.borrow().owners.order(OrderKind::SshKey);
    fleet.borrow_mut().orders.push(order.clone());
    let ran = world.run_in_fleet(&fleet, 150).await;
    assert_eq!(accounts_with_keys(&world), [ALICE]);
    let signed = world.key_files()[ALICE].clone();
    assert!(order.body.contains(signed.trim_end()), "{signed}");
    assert!(fleet.borrow().orders.is_empty(), "it was told that it is done");
    let owners = ran.status.owners.unwrap();
    assert_eq!((owners.roster_version, owners.orders.len()), (5, 1));

    // Withholding the roster later changes nothing. With or without the controller, a deleted file is restored and a
    // planted one is removed.
    let dir = world.root().join("etc/ssh/lucia-authorized-keys");
    fs::remove_file(dir.join(ALICE)).unwrap();
    (fleet.borrow_mut().roster, fleet.borrow_mut().answers) = (false, false);
    world.run_in_fleet(&fleet, 100).await;
    assert_eq!(world.key_files()[ALICE], signed);
    fs::remove_file(dir.join(ALICE)).unwrap();
    fs::write(dir.join("mallory"), key_line(66)).unwrap();
    world.run(100, |_: &SeenCall| FakeReply::Down).await;
    assert_eq!((accounts_with_keys(&world), &world.key_files()[ALICE]), (vec![ALICE.to_owned()], &signed));
}

/// Orders are bounded by the worker time, whatever the controller's and the machine's clocks say.
#[tokio::test(start_paused = true)]
async fn orders_are_refused_a_day_after_last_worker_time() {
    let mut world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    world.wall = UnixTime::from_secs(7);
    let fleet = FakeFleet::new().shared();
    let rest = fleet.borrow().owners.order(OrderKind::SshKey);
    let FakeReply::Ok(answer) = world.answer_with(PASSWORD, &world.node) else { unreachable!() };
    let (inner, renewal) = (Rc::clone(&fleet), world.answer_factory());
    let ran = world
        .run(
            26 * HOUR,
            with_challenges(move |seen: &SeenCall| match seen.call {
                Endpoint::Enroll => FakeReply::Ok(answer.clone()),
                Endpoint::Renew => renewal(seen.now),
                Endpoint::Heartbeat => {
                    let passed = seen.now.secs() - START;
                    let mut fleet = inner.borrow_mut();
                    // The worker answers once. A day later, an order arrives that was signed in time.
                    fleet.answers = passed < HOUR;
                    if passed >= 25 * HOUR && fleet.orders.is_empty() {
                        fleet.orders.push(rest.clone());
                    }
                    fleet.reply(seen)
                }
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    assert!(accounts_with_keys(&world).is_empty());
    let fleet = fleet.borrow();
    let refused: std::collections::BTreeSet<_> =
        fleet.reports.iter().flat_map(|report| &report.outcomes).map(|outcome| outcome.refused).collect();
    assert_eq!(refused, [Some(OrderCode::NoFreshness)].into());
    assert!(ran.status.heartbeats > 3000, "{}", ran.status.heartbeats);
    // It asked at startup, got an answer, and asks again after six hours.
    let requested: Vec<_> = fleet.reports.iter().map(|report| report.freshness.is_some()).collect();
    assert!(requested[0] && !requested[1] && requested.iter().take(700).filter(|requested| **requested).count() == 1);
    assert!(requested.iter().skip(800).all(|requested| *requested));
    let nonces: std::collections::BTreeSet<_> =
        fleet.reports.iter().filter_map(|report| report.freshness.as_ref()).map(Nonce::as_str).collect();
    assert!((110..=130).contains(&nonces.len()), "one question for ten minutes: {}", nonces.len());
}

#[tokio::test(start_paused = true)]
async fn worker_time_is_requested_again_after_a_pause() {
    for (seconds, requests) in [(10, 1), (600, 2)] {
        let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
        let fleet = FakeFleet::new().shared();
        let FakeReply::Ok(answer) = world.answer_with(PASSWORD, &world.node) else { unreachable!() };
        let (inner, mut pause) = (Rc::clone(&fleet), Some(Duration::from_secs(seconds)));
        let decide = with_challenges(move |seen: &SeenCall| match seen.call {
            Endpoint::Enroll => FakeReply::Ok(answer.clone()),
            _ => match pause.take_if(|_| seen.now.secs() > START + 100) {
                Some(pause) => FakeReply::LostInPause(pause),
                None => inner.borrow_mut().reply(seen),
            },
        });
        world.run(400, decide).await;
        assert_eq!(fleet.borrow().reports.iter().filter(|report| report.freshness.is_some()).count(), requests);
    }
}

/// A node's stored state costs nothing while nothing changes.
#[tokio::test(start_paused = true)]
async fn steady_heartbeats_write_no_order_state() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let fleet = FakeFleet::new().shared();
    let order = fleet.borrow().owners.order(OrderKind::SshKey);
    fleet.borrow_mut().orders.push(order);
    let steps: Arc<Mutex<usize>> = Arc::default();
    let counted = Arc::clone(&steps);
    let plan = decide_with(world.root().path(), move |step, _| {
        // A named point lies between writes and is not a write itself.
        *counted.lock().unwrap() += usize::from(!step.starts_with("agent/"));
        StepFate::Live
    });
    let mut seen = Vec::new();
    let FakeReply::Ok(answer) = world.answer_with(PASSWORD, &world.node) else { unreachable!() };
    let reported = Rc::new(RefCell::new(Vec::new()));
    let (inner, noted) = (Rc::clone(&fleet), Rc::clone(&reported));
    world
        .run(
            2 * HOUR,
            with_challenges(move |request: &SeenCall| match request.call {
                Endpoint::Enroll => FakeReply::Ok(answer.clone()),
                Endpoint::Heartbeat => {
                    noted.borrow_mut().push(*steps.lock().unwrap());
                    inner.borrow_mut().reply(request)
                }
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    drop(plan);
    seen.extend(reported.borrow().iter().skip(6).copied());
    assert!(seen.len() > 200 && seen.iter().all(|count| *count == seen[0]), "{seen:?}");
    assert_eq!(accounts_with_keys(&world), [ALICE]);
}

/// Lists what remains of the fleet's files and of the machine's own.
fn remaining_files(world: &DaemonFixture) -> Vec<String> {
    let mut out = Vec::new();
    let state = fs::read_dir(world.root().state()).unwrap().map(Result::unwrap);
    out.extend(state.map(|entry| entry.file_name().into_string().unwrap()));
    for dir in EtcDir::ALL {
        let entries = fs::read_dir(world.root().join(dir.path())).unwrap().map(Result::unwrap);
        out.extend(entries.map(|entry| format!("{}/{}", dir.path(), entry.file_name().into_string().unwrap())));
    }
    out.sort();
    out
}

#[tokio::test(start_paused = true)]
async fn changed_digest_fetches_the_labels_from_the_worker() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let fleet = FakeFleet::new().shared();
    assert_eq!(world.run_in_fleet(&fleet, 100).await.status.labels, None);
    fleet.borrow_mut().reports.clear();
    let inner = Rc::clone(&fleet);
    let controller = with_challenges(move |seen: &SeenCall| {
        let labels: Labels = if seen.now.secs() < START + 100 { "role=web" } else { "role=db" }.parse().unwrap();
        let mut fleet = inner.borrow_mut();
        fleet.extensions = Extensions::default().with(agent::LABELS, &labels.digest().to_string());
        fleet.labels = Some(labels);
        fleet.reply(seen)
    });
    assert_eq!(world.run(400, controller).await.status.labels, "role=db".parse().ok());
    assert_eq!(fleet.borrow().reports.iter().filter(|report| report.freshness.is_some()).count(), 2);
}

fn state_has(world: &DaemonFixture, file: StateFile) -> bool {
    world.root().state().join(file.as_str()).exists()
}

#[tokio::test(start_paused = true)]
async fn the_first_heartbeat_has_the_roster_of_the_enrollment_answer() {
    let world = DaemonFixture::new();
    let owners = FakeFleet::new().owners;
    let mut answer = world.ca.answer(&world.node, start_time());
    answer.bundle = world.ca.signed_bundle(1, start_time());
    answer.roster = Some(owners.roster.signed().clone());
    let signed = json::to_string(&world.ca.sign_answer(&answer)).unwrap();
    for restarted in [false, true] {
        let signed = signed.clone();
        let ran = world
            .run(
                60,
                with_challenges(move |seen| match seen.call {
                    Endpoint::Enroll => FakeReply::Ok(signed.clone()),
                    _ => accepted_reply(),
                }),
            )
            .await;
        let beats = sent_heartbeats(&ran);
        assert_eq!(beats[0]["orders"]["rosterVersion"], 5, "{restarted}");
        assert_eq!(beats[0]["orders"]["bundleVersion"], 1, "{restarted}");
        // A crash may have come between the answer and its roster.
        fs::remove_file(world.root().state().join("roster.json")).unwrap();
    }
}
