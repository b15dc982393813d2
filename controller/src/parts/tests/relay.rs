//! Delivery of orders, with a scripted worker and nodes that report what they hold, ask and did.

use lucia_durable::crash_point::fail_at;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftLine;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::code::Code;
use lucia_proto::base::json;
use lucia_proto::base::limits::{ANSWER_MAX, FRESHNESS_QUERY_LIFETIME, ORDER_LIFETIME_MAX};
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::files::owner_queue::{FreshnessFile, OrderAnswerFile};
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatReply};
use lucia_proto::node::report::{NodeCall, Proof};
use lucia_proto::orders::exchange::{NodeOutcome, OrdersReply, OrdersReport};
use lucia_proto::orders::{Body, CloneDecision, Decision, Draft, OrderCode, OrderId, OrderKind, SignedOrder, Terms};
use lucia_proto::owners::freshness::{FreshnessAnswer, FreshnessRequest, SignedFreshness};
use lucia_proto::test_support::{OrderWorld, grant_key};

use super::bench::{Machine, World, refusal_code, write};
use super::owners::{order_world, publish_roster};
use crate::parts::Requester;

mod decisions;
mod former_signers;
mod removed_nodes;
mod states;

const OPERATOR: Requester = Requester::Operator(0);

/// A fleet with owners around node 7.
fn world_with_owners() -> (World, OrderWorld, Machine) {
    let world = World::new();
    let node = world.node(7);
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    (world, fleet, node)
}

/// The state of a grant that its node has accepted. It is done only once a report shows the key.
const ACCEPTED: DraftState = DraftState::Running;

/// The report of a node that is up to date.
pub(super) fn up_to_date_report(fleet: &OrderWorld) -> OrdersReport {
    let (bundle_version, roster_version) = (fleet.bundle.bundle().version, fleet.roster.version());
    OrdersReport { bundle_version, roster_version, freshness: None, outcomes: Vec::new(), states: None, checks: None }
}

/// Sends a heartbeat with this report, and with `start` if given.
pub(super) fn send_heartbeat(world: &World, node: &Machine, report: &OrdersReport, more: &str) -> HeartbeatReply {
    let mut text = json::to_string(&node.heartbeat_report()).unwrap();
    text.pop();
    if !text.contains("\"features\"") && !more.contains("\"features\"") {
        text.push_str(r#","features":["clone-decision","remove-identity","ssh-key","states"]"#);
    }
    let orders = json::to_string(report).unwrap();
    let beat: Heartbeat = json::from_str(&format!(r#"{text}{more},"orders":{orders}}}"#), 1 << 16, 8).unwrap();
    let proof = Proof::sign(&beat, &node.challenge(world), &node.node.key).unwrap();
    let call = NodeCall { certificate_pem: node.certificate.clone(), proof };
    let reply = world.parts.handle_heartbeat(node.id(), &call, node.from).unwrap();
    // The limit is ten calls a second.
    world.advance(1);
    assert!(json::to_string(&reply).unwrap().len() <= ANSWER_MAX);
    reply
}

fn orders_reply(world: &World, node: &Machine, report: &OrdersReport) -> OrdersReply {
    send_heartbeat(world, node, report, "").orders.unwrap_or_default()
}

/// Returns the order that the node receives now.
pub(super) fn delivered_order(world: &World, node: &Machine, fleet: &OrderWorld) -> Option<OrderId> {
    orders_reply(world, node, &up_to_date_report(fleet)).order.map(|order| order.id())
}

/// The node reports an order's outcome, and a tick writes it.
pub(super) fn report_outcome(
    world: &World,
    node: &Machine,
    fleet: &OrderWorld,
    order_id: OrderId,
    refused: Option<OrderCode>,
) -> OrdersReply {
    let report = OrdersReport { outcomes: vec![NodeOutcome { order_id, refused }], ..up_to_date_report(fleet) };
    let reply = orders_reply(world, node, &report);
    world.parts.tick();
    reply
}

/// Drafted and signed by alice.
pub(super) fn issue_order(world: &World, fleet: &OrderWorld, draft: &Draft) -> OrderId {
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    world
        .parts
        .orders
        .add_signature_and_dispatch(&draft.parse().unwrap().verification_code(), fleet.alice.sign(draft), &OPERATOR)
        .unwrap();
    OrderId::from_head_json(&draft.head_json)
}

fn order_line(world: &World, order_id: OrderId) -> DraftLine {
    world.parts.orders.list_drafts(None).unwrap().drafts.into_iter().find(|line| line.order_id == order_id).unwrap()
}

/// The worker answers an order, whose file must be in its queue.
pub(super) fn worker_reports(world: &World, node: &Machine, order_id: OrderId, refused: Option<OrderCode>) {
    let request = world.file(&format!("nodes/owner-requests/intent-{order_id}.json"));
    assert_eq!(SignedOrder::from_bytes(&std::fs::read(&request).unwrap()).unwrap().id(), order_id);
    let outcome = Outcome { node_id: node.id().clone(), at: world.now(), refused };
    let file = OrderAnswerFile { schema_version: Version, order_id, outcome, message: "".parse().unwrap() };
    write(&world.file(&format!("nodes/owner-responses/intent-{order_id}.json")), &file.to_bytes().unwrap());
    world.parts.tick();
    assert!(!request.exists(), "what was answered does not lie there any more");
}

fn key_draft(fleet: &OrderWorld, sequence: u64) -> Draft {
    fleet.draft(OrderKind::SshKey, |head| {
        head.issued_at = fleet.now.minus(std::time::Duration::from_secs(1000 - sequence));
    })
}

#[test]
fn orders_are_delivered_oldest_first_until_reported() {
    let (world, fleet, node) = world_with_owners();
    assert_eq!(orders_reply(&world, &node, &up_to_date_report(&fleet)), OrdersReply::default());
    let first = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    world.advance(1);
    let second = issue_order(&world, &fleet, &bobs_key_draft(&fleet));
    for _ in 0..3 {
        assert_eq!(delivered_order(&world, &node, &fleet), Some(first), "again and again");
    }
    report_outcome(&world, &node, &fleet, second, Some(OrderCode::NoFreshness));
    // Both have to wait, so the first stays, and repeating a reason writes nothing.
    for code in [OrderCode::NoFreshness, OrderCode::RosterBehind, OrderCode::BundleBehind] {
        let reply = report_outcome(&world, &node, &fleet, first, Some(code));
        assert_eq!(reply.order.map(|order| order.id()), Some(first), "{code:?}");
        assert_eq!(order_line(&world, first).state, DraftState::Signed);
        assert_eq!(order_line(&world, first).outcomes.first().unwrap().refused, Some(code));
        let plan = lucia_durable::crash_point::record(&world.commits_to(crate::store::sql::Table::Orders));
        report_outcome(&world, &node, &fleet, first, Some(code));
        assert!(plan.steps().is_empty(), "{:?}", plan.steps());
        drop(plan);
        world.advance(60);
    }
    // It is also delivered after a restart.
    let world = world.restart();
    assert_eq!(delivered_order(&world, &node, &fleet), Some(first));
    let reply = report_outcome(&world, &node, &fleet, first, None);
    assert_eq!(reply.order.map(|signed| signed.id()), Some(second), "the next one at once");
    assert_eq!(order_line(&world, first).state, ACCEPTED);
    assert_eq!(report_outcome(&world, &node, &fleet, second, Some(OrderCode::KindForbidden)), OrdersReply::default());
    let line = order_line(&world, second);
    assert_eq!((line.state, line.outcomes.len()), (DraftState::Refused, 1));
    // Reports on orders that are not for this node are ignored.
    report_outcome(&world, &node, &fleet, OrderId::from_head_json("{}"), None);
    assert_eq!(delivered_order(&world, &node, &fleet), None);
    // An agent that does not support orders gets none.
    issue_order(&world, &fleet, &key_draft(&fleet, 5));
    let call = node.heartbeat_call(&node.challenge(&world));
    assert_eq!(world.parts.handle_heartbeat(node.id(), &call, node.from).unwrap().orders, None);
}

/// A compromised node can give a different reason to wait with each of its ten calls a second.
#[test]
fn changing_refusal_reasons_cannot_flood_disk_or_audit() {
    let (world, fleet, node) = world_with_owners();
    let order = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    let lines = || world.parts.audit.line_and_byte_counts().lines;
    let before = lines();
    let codes = [OrderCode::NoFreshness, OrderCode::RosterBehind, OrderCode::BundleBehind];
    report_outcome(&world, &node, &fleet, order, Some(codes[0]));
    assert_eq!(lines(), before + 1, "the first reason");
    let plan = lucia_durable::crash_point::record(&world.commits_to(crate::store::sql::Table::Orders));
    for code in codes.into_iter().cycle().take(50) {
        let reply = report_outcome(&world, &node, &fleet, order, Some(code));
        assert_eq!(reply.order.map(|signed| signed.id()), Some(order), "it waits for the node all the same");
    }
    assert!(plan.steps().is_empty(), "within a minute: {:?}", plan.steps());
    drop(plan);
    world.advance(60);
    for (again, code) in codes.into_iter().rev().enumerate() {
        report_outcome(&world, &node, &fleet, order, Some(code));
        let shown = order_line(&world, order).outcomes.first().unwrap().refused;
        assert_eq!((shown, lines()), (Some(code), before + 1), "{again}: shown, and no line more");
        world.advance(60);
    }
    report_outcome(&world, &node, &fleet, order, None);
    assert_eq!((order_line(&world, order).state, lines()), (ACCEPTED, before + 2), "the end is a line");
}

/// An order about another account.
fn bobs_key_draft(fleet: &OrderWorld) -> Draft {
    Draft::new(fleet.head(OrderKind::SshKey), &Body::SshKey(grant_key("bob", 1, None))).unwrap()
}

#[test]
fn order_and_its_audit_entry_commit_together() {
    for (step, is_stored) in [("database/write", false), ("database/commit", true)] {
        let (world, fleet, node) = world_with_owners();
        let draft = key_draft(&fleet, 4);
        let id = OrderId::from_head_json(&draft.head_json);
        world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
        let plan = fail_at(&world.file("store"), step, 0, nix::libc::EIO);
        let signed =
            world.parts.orders.add_signature_and_dispatch(&id.verification_code(), fleet.alice.sign(&draft), &OPERATOR);
        assert_eq!(refusal_code(signed), Some(Code::PersistenceFailed));
        drop(plan);
        let world = world.restart();
        let entries = world.parts.audit.entries_after(0, 100).unwrap().entries;
        let given = entries.iter().filter(|entry| entry.action == AuditAction::OrderGiven).count();
        assert_eq!((delivered_order(&world, &node, &fleet), given), (is_stored.then_some(id), usize::from(is_stored)));
    }
}

#[test]
fn later_order_wins_whichever_arrives_first() {
    for (one, other) in [(4, 5), (5, 4)] {
        let (world, fleet, node) = world_with_owners();
        let first = issue_order(&world, &fleet, &key_draft(&fleet, one));
        world.advance(1);
        let second = issue_order(&world, &fleet, &key_draft(&fleet, other));
        let (earlier, later) = if one < other { (first, second) } else { (second, first) };
        assert_eq!(delivered_order(&world, &node, &fleet), Some(later));
        let line = order_line(&world, earlier);
        assert_eq!(line.state, DraftState::Replaced);
        assert_eq!(line.outcomes.first().unwrap().refused, Some(OrderCode::Overridden));
        report_outcome(&world, &node, &fleet, later, None);
        assert_eq!(delivered_order(&world, &node, &fleet), None);
        assert_eq!(order_line(&world, later).state, ACCEPTED);
    }
}

#[test]
fn in_force_lists_every_signed_state_order() {
    let (world, fleet, _node) = world_with_owners();
    let (orders, bobs, last) = (&world.parts.orders, key_draft(&fleet, 3), key_draft(&fleet, 5));
    let mut head = bobs.parse().unwrap().head().clone();
    head.owner = fleet.bob.id.clone();
    let bobs = Draft::new(head, bobs.parse().unwrap().body()).unwrap();
    orders.add_draft(bobs.clone(), &OPERATOR).unwrap();
    orders
        .add_signature_and_dispatch(&bobs.parse().unwrap().verification_code(), fleet.bob.sign(&bobs), &OPERATOR)
        .unwrap();
    issue_order(&world, &fleet, &key_draft(&fleet, 4));
    issue_order(&world, &fleet, &last);
    orders.add_draft(key_draft(&fleet, 6), &OPERATOR).unwrap();
    let sent: Vec<_> =
        orders.state_orders().orders.into_iter().map(|one| (one.order.signatures, one.order.draft)).collect();
    assert_eq!(sent.len(), 3);
    assert!(
        sent.contains(&(vec![fleet.alice.sign(&last)], last)) && sent.contains(&(vec![fleet.bob.sign(&bobs)], bobs))
    );
}

#[test]
fn superseded_order_can_still_be_reported_accepted() {
    let (world, fleet, node) = world_with_owners();
    let earlier = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    assert_eq!(delivered_order(&world, &node, &fleet), Some(earlier));
    world.advance(1);
    let later = issue_order(&world, &fleet, &key_draft(&fleet, 5));
    assert_eq!(order_line(&world, earlier).state, DraftState::Replaced, "nobody said that it was carried out");
    report_outcome(&world, &node, &fleet, earlier, None);
    let answers = || order_line(&world, earlier).outcomes.iter().map(|one| one.refused).collect::<Vec<_>>();
    assert_eq!(answers(), [None], "it was accepted, and the node says so");
    report_outcome(&world, &node, &fleet, earlier, Some(OrderCode::Overridden));
    assert_eq!(answers(), [None], "which stays");
    assert_eq!(order_line(&world, earlier).state, DraftState::Replaced, "no report ever showed its key");
    assert_eq!(delivered_order(&world, &node, &fleet), Some(later));
}

#[test]
fn worker_goes_first_and_its_refusal_is_final() {
    let (world, fleet, node) = world_with_owners();
    // For the worker only.
    let released = issue_order(&world, &fleet, &fleet.draft(OrderKind::ReleaseLapse, |_| ()));
    assert_eq!(delivered_order(&world, &node, &fleet), None);
    assert_eq!(order_line(&world, released).state, DraftState::Signed);
    worker_reports(&world, &node, released, None);
    assert_eq!(order_line(&world, released).state, DraftState::Done);
    // Refused by the worker: the node receives nothing and stays.
    let refused = issue_order(&world, &fleet, &fleet.draft(OrderKind::RemoveIdentity, |_| ()));
    worker_reports(&world, &node, refused, Some(OrderCode::NameDiffers));
    assert_eq!(order_line(&world, refused).state, DraftState::Refused);
    assert_eq!(delivered_order(&world, &node, &fleet), None);
    // Carried out by the worker, then by the node. It is done when the register no longer lists the node.
    let again = fleet.draft(OrderKind::RemoveIdentity, |head| {
        let not_after = fleet.now.plus(ORDER_LIFETIME_MAX);
        head.terms = Terms::Once { not_after, nonce: Nonce::from_bytes(&[8; 32]) };
    });
    let removed = issue_order(&world, &fleet, &again);
    assert_eq!(delivered_order(&world, &node, &fleet), None);
    world.bar(node.id());
    worker_reports(&world, &node, removed, None);
    assert_eq!(delivered_order(&world, &node, &fleet), Some(removed));
    assert!(world.phase(&node).is_some(), "it is heard to its end");
    report_outcome(&world, &node, &fleet, removed, None);
    assert_eq!(order_line(&world, removed).state, DraftState::Running, "accepting withdraws nothing");
    world.remove(node.id());
    assert_eq!(world.phase(&node), None);
    assert_eq!(order_line(&world, removed).state, DraftState::Done);
}

#[test]
fn removal_waits_for_an_offline_node_without_expiring() {
    let (world, fleet, node) = world_with_owners();
    let removed = issue_order(&world, &fleet, &fleet.draft(OrderKind::RemoveIdentity, |_| ()));
    world.bar(node.id());
    worker_reports(&world, &node, removed, None);
    world.advance(31 * 86_400);
    let world = world.restart();
    world.parts.tick();
    assert_eq!(order_line(&world, removed).state, DraftState::Signed);
    world.remove(node.id());
    assert_eq!(world.phase(&node), None);
    assert_eq!(order_line(&world, removed).state, DraftState::Done);
    // An order that the worker never answered expires, and leaves the queue.
    let (world, fleet, node) = world_with_owners();
    let removed = issue_order(&world, &fleet, &fleet.draft(OrderKind::RemoveIdentity, |_| ()));
    let request = world.file(&format!("nodes/owner-requests/intent-{removed}.json"));
    assert!(request.exists());
    world.advance(ORDER_LIFETIME_MAX.as_secs() + 1);
    world.parts.tick();
    assert!(!request.exists() && world.phase(&node).is_some());
    assert_eq!(order_line(&world, removed).state, DraftState::Expired);
}

#[test]
fn second_signature_redelivers_to_executors_that_required_it() {
    let (world, fleet, node) = world_with_owners();
    let draft = fleet.draft(OrderKind::ReleaseLapse, |_| ());
    let id = issue_order(&world, &fleet, &draft);
    worker_reports(&world, &node, id, Some(OrderCode::SecondOwnerNeeded));
    assert_eq!(order_line(&world, id).state, DraftState::Refused);
    let code = draft.parse().unwrap().verification_code();
    world.parts.orders.add_signature_and_dispatch(&code, fleet.bob.sign(&draft), &OPERATOR).unwrap();
    world.parts.tick();
    assert_eq!(order_line(&world, id).state, DraftState::Signed, "its former answer is none");
    world.advance(1);
    worker_reports(&world, &node, id, None);
    assert_eq!(order_line(&world, id).state, DraftState::Done);
    // The same at a node.
    let draft = key_draft(&fleet, 4);
    let id = issue_order(&world, &fleet, &draft);
    report_outcome(&world, &node, &fleet, id, Some(OrderCode::SecondOwnerNeeded));
    assert_eq!(delivered_order(&world, &node, &fleet), None);
    world
        .parts
        .orders
        .add_signature_and_dispatch(&draft.parse().unwrap().verification_code(), fleet.bob.sign(&draft), &OPERATOR)
        .unwrap();
    let reply = orders_reply(&world, &node, &up_to_date_report(&fleet));
    assert_eq!(reply.order.unwrap().signatures.len(), 2);
    report_outcome(&world, &node, &fleet, id, None);
    assert_eq!(order_line(&world, id).state, ACCEPTED);
}

#[test]
fn refusal_that_crosses_the_second_signature_is_not_final() {
    let (world, fleet, node) = world_with_owners();
    let draft = key_draft(&fleet, 4);
    let id = issue_order(&world, &fleet, &draft);
    assert_eq!(delivered_order(&world, &node, &fleet), Some(id));
    let code = draft.parse().unwrap().verification_code();
    world.parts.orders.add_signature_and_dispatch(&code, fleet.bob.sign(&draft), &OPERATOR).unwrap();
    report_outcome(&world, &node, &fleet, id, Some(OrderCode::SecondOwnerNeeded));
    assert_eq!(order_line(&world, id).state, DraftState::Signed);
    assert_eq!(orders_reply(&world, &node, &up_to_date_report(&fleet)).order.unwrap().signatures.len(), 2);
}

/// One node's refusal does not bind the others, which get the order again. It ends only when no node is left.
#[test]
fn second_signature_counts_despite_one_nodes_refusal() {
    let (world, fleet, node) = world_with_owners();
    let other = world.node(8);
    let of_both = |sequence: u64| {
        fleet.draft(OrderKind::SshKey, |head| {
            head.issued_at = fleet.now.minus(std::time::Duration::from_secs(1000 - sequence));
            head.nodes = vec![node.id().clone(), other.id().clone()];
            head.nodes.sort();
        })
    };
    let second = |draft: &Draft| {
        world
            .parts
            .orders
            .add_signature_and_dispatch(&draft.parse().unwrap().verification_code(), fleet.bob.sign(draft), &OPERATOR)
            .map(|_| ())
    };
    let cases = [
        (OrderCode::KindForbidden, Some(OrderCode::SecondOwnerNeeded), None),
        // A node that has not received it yet may still carry it out.
        (OrderCode::KindForbidden, None, None),
        (OrderCode::KindForbidden, Some(OrderCode::NoFreshness), None),
        (OrderCode::SecondOwnerNeeded, Some(OrderCode::KindForbidden), None),
        (OrderCode::KindForbidden, Some(OrderCode::NotPossible), Some(Code::OrderRefused)),
    ];
    for ((one, two, want), sequence) in cases.into_iter().zip(4..) {
        let draft = of_both(sequence);
        let id = issue_order(&world, &fleet, &draft);
        report_outcome(&world, &node, &fleet, id, Some(one));
        if two.is_some() {
            report_outcome(&world, &other, &fleet, id, two);
        }
        assert_eq!(order_line(&world, id).state, DraftState::Refused, "{sequence}");
        assert_eq!(refusal_code(second(&draft)), want, "{sequence}: {one:?}, {two:?}");
        let offered = [&node, &other].map(|node| delivered_order(&world, node, &fleet) == Some(id));
        let lacks = |reported| reported != Some(OrderCode::KindForbidden) && want.is_none();
        assert_eq!(offered, [lacks(Some(one)), lacks(two)], "{sequence}: who refused it for good is not asked again");
    }
}

#[test]
fn freshness_query_is_relayed_without_extra_writes() {
    let (world, fleet, node) = world_with_owners();
    let [first, second, third] = [1, 2, 3].map(|byte| Nonce::from_bytes(&[byte; 32]));
    let asking = |nonce: &Nonce| OrdersReport { freshness: Some(nonce.clone()), ..up_to_date_report(&fleet) };
    let file = world.file(&format!("nodes/owner-requests/freshness-{}.json", node.id()));
    let answer = |nonce: &Nonce| {
        let answer = FreshnessAnswer {
            fleet: fleet.fleet,
            node_id: node.id().clone(),
            nonce: nonce.clone(),
            bundle_version: 3,
            roster_version: 5,
            time: world.now(),
            labels: None,
            register: None,
            schedules: None,
            checks: Default::default(),
        };
        let answer = SignedFreshness::sign(&answer, &fleet.ca.worker_key).unwrap();
        let file = FreshnessFile { schema_version: Version, nonce: nonce.clone(), answer: answer.clone() };
        write(&world.file(&format!("nodes/owner-responses/freshness-{}.json", node.id())), &file.to_bytes().unwrap());
        world.parts.tick();
        answer
    };
    assert_eq!(orders_reply(&world, &node, &asking(&first)).freshness, None);
    world.parts.tick();
    let queued = || FreshnessRequest::from_bytes(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!((queued().nonce, queued().node_id), (first.clone(), node.id().clone()));
    // Repeating a question causes no write, and an answer to another question is ignored.
    let plan = lucia_durable::crash_point::record(&world.file("nodes/owner-requests"));
    world.advance(30);
    answer(&second);
    assert_eq!(orders_reply(&world, &node, &asking(&first)).freshness, None);
    world.parts.tick();
    assert!(plan.steps().is_empty(), "{:?}", plan.steps());
    drop(plan);
    let given = answer(&first);
    assert_eq!(orders_reply(&world, &node, &asking(&first)).freshness, Some(given.clone()));
    // Another question replaces the first. An instance that still asks the first gets its answer.
    world.advance(30);
    orders_reply(&world, &node, &asking(&second));
    world.parts.tick();
    assert_eq!(queued().nonce, second);
    let later = answer(&second);
    assert_eq!(orders_reply(&world, &node, &asking(&second)).freshness, Some(later));
    assert_eq!(orders_reply(&world, &node, &asking(&first)).freshness, Some(given));
    // An answered question leaves the queue.
    orders_reply(&world, &node, &up_to_date_report(&fleet));
    world.parts.tick();
    assert!(!file.exists());
    // A restart forgets questions, and a waiting node asks again.
    world.advance(30);
    orders_reply(&world, &node, &asking(&third));
    world.parts.tick();
    assert!(file.exists());
    let world = world.restart();
    assert!(!file.exists());
    orders_reply(&world, &node, &asking(&third));
    world.parts.tick();
    assert!(file.exists());
    // They also expire, since no node repeats a question for longer. A report without a question ends none.
    orders_reply(&world, &node, &up_to_date_report(&fleet));
    world.parts.tick();
    assert!(file.exists());
    world.advance(FRESHNESS_QUERY_LIFETIME.as_secs());
    world.parts.tick();
    assert!(!file.exists());
}

#[test]
fn reply_contains_only_what_the_node_lacks() {
    let (world, fleet, node) = world_with_owners();
    let short = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    let nothing = OrdersReport {
        bundle_version: 0,
        roster_version: 0,
        freshness: None,
        outcomes: Vec::new(),
        states: None,
        checks: None,
    };
    let reply = orders_reply(&world, &node, &nothing);
    assert_eq!(reply.bundle.as_ref(), Some(fleet.bundle.signed()));
    assert_eq!(reply.roster.as_ref(), Some(fleet.roster.signed()));
    assert_eq!(reply.order.map(|order| order.id()), Some(short));
    let newer = OrdersReport { bundle_version: 9, roster_version: 9, ..nothing };
    let reply = orders_reply(&world, &node, &newer);
    assert_eq!((reply.bundle, reply.roster), (None, None), "never an older one");
}

#[test]
fn steady_orders_heartbeat_costs_one_verification_and_no_write() {
    let (world, fleet, node) = world_with_owners();
    let done = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    report_outcome(&world, &node, &fleet, done, None);
    orders_reply(&world, &node, &up_to_date_report(&fleet));
    let before = world.parts.counters();
    let plan = lucia_durable::crash_point::record(world.scratch.path());
    for _ in 0..20 {
        world.advance(30);
        assert_eq!(orders_reply(&world, &node, &up_to_date_report(&fleet)), OrdersReply::default());
    }
    assert!(plan.steps().is_empty(), "{:?}", plan.steps());
    let after = world.parts.counters();
    assert_eq!(after.public_key_operations - before.public_key_operations, 20);
}

#[test]
fn pending_order_appears_in_diagnosis_until_reported() {
    let (world, fleet, node) = world_with_owners();
    let why = || lucia_people::diagnosis::Diagnosis::from_view(&world.parts.node_view(node.id()).unwrap(), &[]);
    assert_eq!(delivered_order(&world, &node, &fleet), None);
    let before = why();
    let id = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    let during = why();
    assert_eq!((before.waiting, during.waiting), (Vec::new(), vec![id.verification_code()]));
    assert_eq!(before.findings, during.findings, "nothing is wrong for that");
    assert_eq!(delivered_order(&world, &node, &fleet), Some(id));
    report_outcome(&world, &node, &fleet, id, None);
    assert!(why().waiting.is_empty());
}
