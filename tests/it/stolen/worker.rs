//! The built worker against a queue that a thief writes.

use lucia_durable::{DirRules, PrivateDir};
use lucia_proto::files::owner_queue::OwnerFile;
use lucia_proto::node::enrollment::EnrollmentRequest;
use lucia_proto::orders::{Actor, Draft, OrderCode, OrderKind, SignedOrder};
use lucia_proto::owners::freshness::FreshnessRequest;
use lucia_proto::test_support::{TestCa, TestNode};
use lucia_tests::hostile_controller::until;
use lucia_worker::ledger::{Ledger, NodeRecord};

use super::attacks::{
    Attack, AttackTarget, Evidence, Expected, SSH_KEY, body, executed_kinds, is_revoked, order_head, signed,
    target_and_evidence,
};
use super::{Access, COPIED, GONE, LAPSED, LEAVING, STRANGER, StolenFleet, alice, assert_unchanged, mallory};

/// How many orders a worker handles in one turn, and so how many are queued at once.
const ORDERS_PER_CYCLE: usize = 16;

/// Returns the node that orders of this kind target.
fn target(kind: OrderKind) -> TestNode {
    TestNode::new(target_and_evidence(kind).0)
}

impl StolenFleet {
    /// Returns a genuine order from alice.
    fn order(&self, node: &TestNode, kind: OrderKind, number: u8) -> SignedOrder {
        let head = order_head(self.fleet, &alice(), &node.node_id, kind, self.now, number);
        signed(&Draft::new(head, &body(kind, node, self.now, SSH_KEY)).unwrap(), &alice())
    }

    /// Runs one more turn, so that the worker finishes what it started.
    fn run_one_more_cycle(&self, number: u8) {
        let node = TestNode::new(STRANGER);
        let head = order_head(self.fleet, &mallory(), &node.node_id, OrderKind::Admit, self.now, number);
        let forged = Draft::new(head, &body(OrderKind::Admit, &node, self.now, SSH_KEY)).unwrap();
        let forged = signed(&forged, &mallory());
        self.assert_outcomes(
            &[(Attack::Stranger, Expected::Refused(OrderCode::OwnerUnknown), forged)],
            OrderKind::Admit,
        );
    }

    fn dequeue(&self, order: &SignedOrder) {
        let name = OwnerFile::Order(order.id()).file_name();
        std::fs::remove_file(self.disk.path("nodes/owner-requests").join(name)).unwrap();
    }

    /// Queues these orders, one turn's worth at a time, and checks each outcome.
    fn assert_outcomes(&self, rows: &[(Attack, Expected, SignedOrder)], kind: OrderKind) {
        for batch in rows.chunks(ORDERS_PER_CYCLE) {
            for (_, _, order) in batch {
                let _ = self.disk.queue().order(order);
            }
            for (act, want, order) in batch {
                let answer = self.disk.outcome(order.id());
                let answer =
                    answer.unwrap_or_else(|| panic!("{} {act:?}: no word: {}", kind.as_str(), self.worker.output()));
                let code = match want {
                    Expected::Refused(code) => Some(*code),
                    Expected::Nothing => None,
                };
                assert_eq!(answer.outcome.refused, code, "{} {act:?}", kind.as_str());
                assert_eq!(answer.message.as_str().is_empty(), code.is_none(), "{} {act:?}: why", kind.as_str());
            }
            batch.iter().for_each(|(_, _, order)| self.dequeue(order));
        }
    }

    /// Whether the node's ledger record satisfies `predicate`.
    fn ledger_record_matches(&self, node: &TestNode, predicate: fn(&NodeRecord) -> bool) -> bool {
        self.ledger().records().node(&node.node_id).is_some_and(predicate)
    }

    fn ledger(&self) -> Ledger {
        Ledger::load(&PrivateDir::open(&self.path("worker"), DirRules::private()).unwrap()).unwrap()
    }

    fn has_certificate(&self, node: &TestNode) -> bool {
        self.disk.queue().answer(&node.node_id).is_some_and(|answer| answer.success)
    }

    /// Whether an order of this kind has taken effect, as it must once alice really gives it.
    fn took_effect(&self, node: &TestNode, kind: OrderKind) -> bool {
        match target_and_evidence(kind).1 {
            Evidence::Certificate => until(|| self.has_certificate(node).then_some(())).is_some(),
            Evidence::Ledger(predicate) => self.ledger_record_matches(node, predicate),
            Evidence::JoinToken => self.ledger().records().join_tokens().contains_key(&node.fingerprint),
            Evidence::Schedule => !self.ledger().records().schedules().recorded().is_empty(),
            Evidence::Check => !self.ledger().records().checks().recorded().is_empty(),
            Evidence::Elsewhere => false,
        }
    }
}

#[test]
fn worker_executes_only_orders_signed_by_an_owner() {
    attack_with_orders(Access::Disk);
}

fn attack_with_orders(access: Access) {
    let story = StolenFleet::begin("stolen-worker", access);
    story.remove_carol();
    story.roster();
    for number in [STRANGER, LAPSED, COPIED, LEAVING, GONE] {
        story.forge_approval(&TestNode::new(number));
    }
    for number in [STRANGER, LAPSED] {
        let queue = story.disk.queue();
        queue.put_request(&queue.request(&TestNode::new(number)));
    }
    // Admit another machine, to get a completed order to replay.
    let done = story.order(&TestNode::new(41), OrderKind::Admit, 1);
    assert_eq!(story.disk.submit_order(&done).unwrap().outcome.refused, None);
    let lapsed = TestNode::new(LAPSED).node_id;
    until(|| story.disk.queue().answer(&lapsed)).unwrap();
    let waiting = format!("controller/nodes/enrollment-responses/{}.waiting", TestNode::new(STRANGER).node_id);
    until(|| story.path(&waiting).exists().then_some(())).unwrap();
    story.dequeue(&done);
    story.run_one_more_cycle(2);
    let before = story.worker_files();
    let mut refused = 0;
    for (serial, kind) in (50..).zip(executed_kinds(Actor::Worker)) {
        let (node, fleet, now) = (target(kind), story.fleet, story.now);
        let aim = AttackTarget { fleet, node, kind, now, done: done.clone(), serial };
        let wanted = |act: &Attack| act.expected_outcome(Actor::Worker, kind).map(|want| (*act, want, aim.order(*act)));
        let mut rows: Vec<_> = Attack::ALL.iter().filter_map(wanted).collect();
        // Replay last, when the first outcome has been removed along with its request.
        rows.sort_by_key(|(act, _, _)| *act == Attack::Again);
        story.assert_outcomes(&rows, kind);
        assert_unchanged(&before, &story.worker_files(), kind.as_str());
        assert!(!story.has_certificate(&aim.node));
        assert_eq!(story.ledger_record_matches(&aim.node, is_revoked), kind == OrderKind::Dismiss);
        refused += rows.iter().filter(|(_, want, _)| *want != Expected::Nothing).count();
        if kind == OrderKind::Admit {
            // Later refusals exceed the log's per-minute limit, but each is in its answer.
            let log = story.worker.output();
            for (act, _, order) in rows.iter().filter(|(_, want, _)| *want != Expected::Nothing) {
                let id = order.id().to_string();
                assert!(log.lines().any(|line| line.contains(&id) && line.contains("code")), "{act:?}: {log}");
            }
        }
    }
    assert!(refused >= 4 * 17, "{refused} orders refused");

    // Each order takes effect, once, when alice really gives it.
    for (number, kind) in (60..).zip(executed_kinds(Actor::Worker)) {
        let node = target(kind);
        let order = story.order(&node, kind, number);
        assert_eq!(story.disk.submit_order(&order).unwrap().outcome.refused, None, "{}", kind.as_str());
        assert!(story.took_effect(&node, kind), "{}: {}", kind.as_str(), story.worker.output());
        story.dequeue(&order);
    }
    // The same orders again change nothing.
    story.run_one_more_cycle(3);
    let before = story.worker_files();
    let again: Vec<_> = (60..)
        .zip(executed_kinds(Actor::Worker))
        .map(|(number, kind)| (Attack::Again, Expected::Nothing, story.order(&target(kind), kind, number)))
        .collect();
    story.assert_outcomes(&again, OrderKind::Admit);
    assert_unchanged(&before, &story.worker_files(), "again");
}

#[test]
fn forged_journal_and_queue_admit_nobody() {
    attack_with_forgeries(Access::Disk);
}

fn attack_with_forgeries(access: Access) {
    let story = StolenFleet::begin("stolen-queue", access);
    let (stranger, copied) = (TestNode::new(STRANGER), TestNode::new(COPIED));
    story.forge_approval(&stranger);
    story.forge_approval(&copied);
    // The worker publishes these after the certificate that brought the site up.
    for file in ["roster.json", "bundle.json"] {
        until(|| story.published_answer(file)).expect(file);
    }
    let before = story.worker_files();

    // The journal claims that a machine replaces another.
    {
        let mut queue = story.disk.queue();
        queue.change(|journal| {
            for task in journal.tasks.iter_mut().filter(|task| task.node_id == stranger.node_id) {
                task.replaces = Some(copied.node_id.clone());
            }
        });
        queue.put_request(&queue.request(&stranger));
        // A request for the other node's name and id, with the attacker's key.
        let theirs = EnrollmentRequest { csr_pem: stranger.csr().try_into().unwrap(), ..queue.request(&copied) };
        queue.put_request(&theirs);
        // An applicant does not become an owner without approval.
        queue.apply(&mallory());
        // A machine that was never admitted asks for the worker time.
        let nonce = lucia_proto::base::challenge::Nonce::from_bytes(&[8; 32]);
        let request = FreshnessRequest {
            schema_version: lucia_proto::base::bounded::Version,
            node_id: stranger.node_id.clone(),
            nonce,
            with_labels: false,
        };
        queue.put_owner(&OwnerFile::Freshness(stranger.node_id.clone()), &request.to_bytes().unwrap());
    }
    // Forged answers in the worker's place: a roster, a bundle and an order's outcome.
    let own = TestCa::with_keys(story.now, 221);
    let roster = story.forge_roster(story.roster_version() + 1, &[&mallory()], Some(&mallory()));
    story.forge_answer("roster.json", &serde_json::to_vec(&roster).unwrap());
    story.forge_answer("bundle.json", &serde_json::to_vec(&own.signed_bundle(9, story.now)).unwrap());
    let forged = {
        let head = order_head(story.fleet, &mallory(), &stranger.node_id, OrderKind::Admit, story.now, 70);
        signed(&Draft::new(head, &body(OrderKind::Admit, &stranger, story.now, SSH_KEY)).unwrap(), &mallory())
    };
    let outcome = format!(
        r#"{{"schemaVersion":1,"intent":"{}","outcome":{{"nodeId":"{}","at":"{}"}},"message":""}}"#,
        forged.id(),
        stranger.node_id,
        story.now,
    );
    story.forge_answer(&OwnerFile::Order(forged.id()).file_name(), outcome.as_bytes());
    let _ = story.disk.queue().order(&forged);

    // The worker answers each, and its own files are unchanged.
    let refused = until(|| story.disk.queue().outcome(forged.id())?.outcome.refused);
    assert_eq!(refused, Some(OrderCode::OwnerUnknown));
    let own_again = |file: &str| {
        let genuine = &before[&story.path("controller/nodes/owner-responses").join(file)];
        until(|| story.published_answer(file).filter(|published| published == genuine)).is_some()
    };
    assert!(own_again("roster.json") && own_again("bundle.json"), "{}", story.worker.output());
    let denied = until(|| story.disk.queue().answer(&copied.node_id)).unwrap();
    assert!(!denied.success && denied.message.to_string().contains("csr"), "{}", denied.message);
    // The stranger gets only the worker's note that a person must admit it, perhaps a turn after the denial.
    let waiting = story.path(&format!("controller/nodes/enrollment-responses/{}.waiting", stranger.node_id));
    assert!(until(|| waiting.exists().then_some(())).is_some(), "{}", story.worker.output());
    // That turn may still have pending files.
    story.run_one_more_cycle(2);
    assert!(story.disk.queue().answer(&stranger.node_id).is_none_or(|answer| !answer.success));
    assert!(story.disk.queue().freshness(&stranger.node_id).is_none());
    let log = story.worker.output();
    assert!(log.contains(&format!("freshness-{}.json", stranger.node_id)), "{log}");
    assert!(log.lines().any(|line| line.contains(stranger.node_id.as_str()) && line.contains("n40")), "{log}");
    let mut after = story.worker_files();
    // The answers to these two are the only new files.
    for node in [&stranger, &copied] {
        after.remove(&story.path(&format!("controller/nodes/enrollment-responses/{}.json", node.node_id)));
    }
    after.remove(&waiting);
    assert_unchanged(&before, &after, "the thief's own");
    let config = story.site.file("worker.toml");
    let listed = story.site.run("lucia-enrollment-worker", &["owner", "list", "--config", &config]).unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    assert!(listed.contains("alice") && !listed.contains("mallory"), "{listed}");
}

mod system {
    use super::*;

    #[test]
    fn database_writer_gets_no_order_past_the_worker() {
        attack_with_orders(Access::Database);
    }

    #[test]
    fn forged_rows_admit_nobody() {
        attack_with_forgeries(Access::Database);
    }
}
