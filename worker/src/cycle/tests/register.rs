//! The register: its content, when it is signed again, that it never rolls back, and what follows a removal.

use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, QUEUE_FILE_MAX, REGISTER_INTERVAL};
use lucia_proto::files::owner_queue::{
    OwnerFile, REGISTER_CONTENT_FILE, REGISTER_FILE, RemovalAnswerFile, RemovalFile,
};
use lucia_proto::node::removal::{RemovalNotice, Withdrawal};
use lucia_proto::orders::{
    Body, DismissNode, Draft, LabelNodes, OrderCode, OrderHead, OrderKind, ScheduleOrder, ScheduleStop, Terms,
};
use lucia_proto::register::{AccessState, Authority, Register, SignedRegister, VerifiedRegister};
use lucia_proto::test_support::OrderWorld;

use super::orders::remove_body;
use super::*;

impl Story {
    /// Verifies the register as its reader does.
    #[track_caller]
    fn register(&self) -> VerifiedRegister {
        let (identity, head) = (self.identity(), self.published(REGISTER_FILE).unwrap());
        let signed: SignedRegister = json::from_slice(&head, QUEUE_FILE_MAX, JSON_DEPTH_MAX).unwrap();
        signed.verify(Some(self.register_content()), None, &identity.bundle, &identity.root.sha256()).unwrap()
    }

    fn register_content(&self) -> String {
        String::from_utf8(self.published(REGISTER_CONTENT_FILE).unwrap()).unwrap()
    }

    fn access(&self, node: &TestNode) -> Option<AccessState> {
        self.register().removal(&node.node_id).map(|removal| removal.access)
    }

    /// Relays a node's call as the controller does, and returns the worker's notice.
    fn relay_removal(&self, node: &TestNode, withdrawal: Option<Withdrawal>) -> Option<RemovalNotice> {
        let (file, identity) = (OwnerFile::Removal(node.node_id.clone()), self.identity());
        self.controller.put_owner_file(&file, &RemovalFile { schema_version: Version, withdrawal }.to_bytes().unwrap());
        self.run_cycle(NOW);
        let answer = RemovalAnswerFile::from_bytes(&self.published(&file.file_name())?).unwrap();
        Some(answer.notice.verify(&identity.bundle, &identity.root.sha256(), &node.fingerprint).unwrap())
    }
}

#[test]
fn change_is_published_in_the_same_cycle() {
    let (story, [one, two]) = (Story::with_nodes(1..=2), [1, 2].map(TestNode::new));
    assert!([&one, &two].iter().all(|node| story.register().node_with_name(&node.hostname).unwrap().is_managed()));
    story.remove(2, NOW);
    // A damaged journal does not delay it.
    story.controller.put("onboarding/state.json", b"{}");
    story.run_cycle(NOW.plus(secs(5)));
    assert_eq!([story.access(&one), story.access(&two)], [None, Some(AccessState::Pending)]);
    assert_eq!(story.register().removal(&two.node_id).unwrap().by, Authority::Operator);
}

#[test]
fn register_is_signed_hourly_and_never_rolls_back() {
    let story = Story::with_nodes(1..=2);
    let (head, first) = (|| *story.register().head(), story.published(REGISTER_FILE).unwrap());
    let (mut worker, before, hour) = (story.worker(), head(), NOW.plus(REGISTER_INTERVAL));
    for at in [NOW.plus(secs(5)), hour.minus(secs(1))] {
        worker.run_cycle(at).unwrap();
        assert_eq!(head(), before, "{at}");
    }
    worker.run_cycle(hour).unwrap();
    assert!(head().number > before.number && head().time == hour);
    // The controller's directory is restored, the clock is set back by a day, and the files are damaged.
    for (at, damage) in
        [(hour.plus(secs(5)), Some(&first[..])), (NOW.minus(secs(86_400)), None), (NOW, Some(&b"{}"[..]))]
    {
        let newest = head().number;
        damage.inspect(|bytes| std::fs::write(story.queue_file("owner-responses").join(REGISTER_FILE), bytes).unwrap());
        worker.run_cycle(at).unwrap();
        assert!(head().number > newest && head().time == at, "{at}");
    }
    std::fs::write(story.queue_file("owner-responses").join(REGISTER_CONTENT_FILE), b"{}").unwrap();
    worker.run_cycle(NOW).unwrap();
    assert_eq!(story.register().members().count(), 2);

    // The clock is still behind the numbers when the worker restarts without its published head.
    let newest = head().number;
    drop(worker);
    std::fs::write(story.queue_file("owner-responses").join(REGISTER_FILE), b"").unwrap();
    story.worker().run_cycle(NOW).unwrap();
    assert!(head().number > newest);
}

#[test]
fn register_matches_the_ledger_after_any_crash() {
    let (prepared, [one, two]) = (Story::with_owner_and_nodes(), [1, 2].map(TestNode::new));
    prepared.controller.submit_order(&prepared.by_alice(&two, &remove_body(&two), 1));
    for (nth, step) in prepared.steps(NOW.plus(secs(5))).iter().enumerate() {
        let story = prepared.crashed_at(nth, NOW.plus(secs(5)));
        let is_published = Register::parse(&story.register_content()).unwrap().removal(&two.node_id).is_some();
        assert!(!is_published || story.ledger().is_revoked(&two.fingerprint), "{nth} {step}");
        story.run_cycle(NOW.plus(secs(10)));
        assert_eq!([story.access(&one), story.access(&two)], [None, Some(AccessState::Pending)], "{nth} {step}");
    }
}

impl Story {
    fn with_owner_and_nodes() -> Self {
        let story = Self::with_nodes(1..=2);
        story.add_member(&owners::alice(), lucia_proto::owners::owner::Role::Owner).unwrap();
        story.run_cycle(NOW);
        story
    }
}

#[test]
fn only_the_removed_key_can_report_its_withdrawal() {
    let (story, [node, other]) = (Story::with_owner_and_nodes(), [1, 2].map(TestNode::new));
    let report = |by: &TestNode, wiped| Some(Withdrawal::sign(&by.key, &story.controller.fleet(), wiped));
    assert_eq!((story.relay_removal(&node, report(&node, false)), story.access(&node)), (None, None));
    story.remove(1, NOW);
    assert_eq!(story.relay_removal(&node, report(&other, true)).unwrap().order, None);
    assert_eq!(story.access(&node), Some(AccessState::Pending));
    // An owner can add the order to wipe afterwards.
    let order = story.by_alice(&node, &remove_body(&node), 1);
    story.controller.submit_order(&order);
    assert_eq!(story.relay_removal(&node, None).unwrap().order, Some(order));
    for (wiped, want) in [(false, AccessState::Withdrawn), (true, AccessState::Wiped), (false, AccessState::Wiped)] {
        story.relay_removal(&node, report(&node, wiped));
        assert_eq!(story.access(&node), Some(want));
    }
    assert_eq!(story.count_ledger_lines("accessWithdrawn"), 2);
}

#[test]
fn owner_labels_members_and_dismisses_removed_nodes() {
    let (story, node) = (Story::with_owner_and_nodes(), TestNode::new(1));
    let refusal = |body: &Body, nonce| {
        let id = story.controller.submit_order(&story.by_alice(&node, body, nonce));
        story.run_cycle(NOW);
        story.controller.outcome(id).unwrap().outcome.refused
    };
    let label = Body::Label(LabelNodes { set: "role=db".parse().unwrap(), remove: Vec::new() });
    let dismiss = Body::Dismiss(DismissNode { hostname: node.hostname.clone() });
    assert_eq!([refusal(&label, 1), refusal(&dismiss, 2)], [None, Some(OrderCode::NotPossible)]);
    assert_eq!(story.register().node(&node.node_id).unwrap().labels, "role=db".parse().ok());
    story.remove(1, NOW);
    assert_eq!([refusal(&label, 3), refusal(&dismiss, 4)], [Some(OrderCode::NotPossible), None]);
    assert_eq!(story.access(&node), Some(AccessState::Dismissed));
}

#[test]
fn worker_time_lists_current_schedules_except_for_removed_nodes() {
    let (story, node) = (Story::with_owner_and_nodes(), TestNode::new(1));
    let submit = |body: Body, second| {
        let head = OrderHead::parse(&story.by_alice(&node, &remove_body(&node), 0).head_json).unwrap();
        let head = OrderHead { kind: body.kind(), issued_at: NOW.minus(secs(second)), terms: Terms::State, ..head };
        let id = story
            .controller
            .submit_order(&crate::fixture::signed(&Draft::new(head, &body).unwrap(), &[&owners::alice()]));
        story.run_cycle(NOW);
        story.controller.outcome(id).unwrap().outcome.refused
    };
    let paused = |random, with_labels| {
        story.controller.request_freshness_with(&node.node_id, random, with_labels);
        story.run_cycle(NOW);
        let answer = story.controller.freshness(&node.node_id).unwrap().answer.unverified_answer().unwrap();
        answer.schedules.map(|all| Vec::from_iter(all.values().map(|one| one.paused)))
    };
    let set = || OrderWorld::new(NOW).body(OrderKind::Schedule);
    let stop = |stop| Body::Schedule(ScheduleOrder { name: "weekly".parse().unwrap(), plan: None, stop: Some(stop) });
    assert_eq!(submit(set(), 9), None);
    let Body::Schedule(mut rival) = set() else { panic!() };
    rival.plan.as_mut().unwrap().times.window_seconds = 60;
    assert_eq!(submit(Body::Schedule(rival), 9), Some(OrderCode::NotPossible));
    assert_eq!([paused(1, true), paused(2, false)], [Some(vec![false]), None]);
    submit(stop(ScheduleStop::Pause), 8);
    assert_eq!(paused(3, true), Some(vec![true]));
    submit(stop(ScheduleStop::Cancel), 6);
    submit(set(), 7);
    assert_eq!(paused(4, true), Some(vec![]));
    submit(set(), 5);
    assert_eq!(paused(5, true), Some(vec![false]));
    story.remove(1, NOW);
    assert_eq!(paused(6, true), Some(vec![]));
}

#[test]
fn worker_time_never_lists_a_removed_check_again() {
    let (story, node) = (Story::with_owner_and_nodes(), TestNode::new(1));
    let submit = |body: &Body, seconds_ago| {
        let head = OrderHead::parse(&story.by_alice(&node, &remove_body(&node), 0).head_json).unwrap();
        let head =
            OrderHead { kind: body.kind(), issued_at: NOW.minus(secs(seconds_ago)), terms: Terms::State, ..head };
        let order = crate::fixture::signed(&Draft::new(head, body).unwrap(), &[&owners::alice()]);
        let id = story.controller.submit_order(&order);
        story.run_cycle(NOW);
        story.controller.outcome(id).unwrap().outcome.refused
    };
    let count = |random, with_labels| {
        story.controller.request_freshness_with(&node.node_id, random, with_labels);
        story.run_cycle(NOW);
        story.controller.freshness(&node.node_id).unwrap().answer.unverified_answer().unwrap().checks.len()
    };
    let set = OrderWorld::new(NOW).body(OrderKind::Check);
    let removal = Body::Check(lucia_proto::orders::CheckOrder { name: "shop".parse().unwrap(), plan: None });
    assert_eq!((submit(&set, 9), count(1, true), count(2, false)), (None, 1, 0));
    assert_eq!(submit(&removal, 7), None);
    assert_eq!([submit(&set, 8), submit(&set, 7)], [Some(OrderCode::NotPossible); 2]);
    assert_eq!(count(3, true), 0);
    assert_eq!((submit(&set, 5), submit(&removal, 6), count(4, true)), (None, None, 1));
    story.remove(1, NOW);
    assert_eq!(count(5, true), 0);
}
