//! What outcomes do to an order: which one replaces which, and when a decision about a clone holds.

use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::OrderCode::{self, KindForbidden, NoFreshness, Overridden};

use super::super::dispatch::build_delivery_index;
use super::super::progress::TrackedOrder;
use super::*;

fn signed_order(world: &World, fleet: &OrderWorld, kind: OrderKind) -> TrackedOrder {
    let draft = fleet.draft(kind, |_| ());
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    let mut entry = lock(&world.parts.orders.book).get_by_code(&code_of(&draft)).unwrap().clone();
    entry.row.signed_at = Some(fleet.now);
    entry
}

fn outcome(fleet: &OrderWorld, refused: Option<OrderCode>) -> Outcome {
    Outcome { node_id: fleet.node.node_id.clone(), at: fleet.now, refused }
}

#[test]
fn final_outcome_stays_unless_superseded_order_succeeded() {
    let (world, fleet) = world_with_owners();
    let entry = signed_order(&world, &fleet, OrderKind::SshKey);
    for (former, next, replaces) in [
        (Some(NoFreshness), None, true),
        (Some(NoFreshness), Some(NoFreshness), false),
        (Some(Overridden), None, true),
        (Some(Overridden), Some(KindForbidden), false),
        (Some(KindForbidden), None, false),
        (None, Some(KindForbidden), false),
    ] {
        let mut entry = entry.clone();
        entry.update_node_outcome_if_changed(outcome(&fleet, former));
        assert_eq!(entry.update_node_outcome_if_changed(outcome(&fleet, next)), replaces, "{former:?}, then {next:?}");
    }
}

#[test]
fn clone_decision_must_be_signed_executed_and_unexpired() {
    let (world, fleet) = world_with_owners();
    let mut entry = signed_order(&world, &fleet, OrderKind::CloneDecision);
    let (now, late) = (fleet.now, fleet.now.plus(ORDER_LIFETIME_MAX * 2));
    for (is_signed, is_done, at, holds) in
        [(true, true, now, 1), (false, true, now, 0), (true, false, now, 0), (true, true, late, 0)]
    {
        (entry.row.signed_at, entry.row.worker) = (is_signed.then_some(now), is_done.then(|| outcome(&fleet, None)));
        let mut book = lock(&world.parts.orders.book);
        book.save(entry.clone()).unwrap();
        let not_in_force = build_delivery_index(&book, |_, _| false, at, at);
        assert!(not_in_force.decisions.is_empty() && not_in_force.waiting.is_empty());
        assert_eq!(
            build_delivery_index(&book, |_, _| true, at, at).decisions.len(),
            holds,
            "{is_signed} {is_done} {at}"
        );
    }
}
