//! What outcomes do to an order: which one replaces which, and when a decision about a clone holds.

use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::OrderCode::{self, KindForbidden, NoFreshness, OlderRevision};

use super::super::carry::index;
use super::super::progress::Entry;
use super::*;

fn signed(world: &World, fleet: &OrderWorld, kind: OrderKind) -> Entry {
    let draft = fleet.draft(kind, |_| ());
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    let mut entry = lock(&world.parts.orders.book).of_code(&code_of(&draft)).unwrap().clone();
    entry.row.signed_at = Some(fleet.now);
    entry
}

fn outcome(fleet: &OrderWorld, refused: Option<OrderCode>) -> Outcome {
    Outcome { node_id: fleet.node.node_id.clone(), at: fleet.now, refused }
}

#[test]
fn a_final_outcome_stays_unless_an_overtaken_order_was_done_after_all() {
    let (world, fleet) = owned();
    let entry = signed(&world, &fleet, OrderKind::SshKey);
    for (former, next, replaces) in [
        (Some(NoFreshness), None, true),
        (Some(NoFreshness), Some(NoFreshness), false),
        (Some(OlderRevision), None, true),
        (Some(OlderRevision), Some(KindForbidden), false),
        (Some(KindForbidden), None, false),
        (None, Some(KindForbidden), false),
    ] {
        let mut entry = entry.clone();
        entry.note_node(outcome(&fleet, former));
        assert_eq!(entry.note_node(outcome(&fleet, next)), replaces, "{former:?}, then {next:?}");
    }
}

#[test]
fn a_clone_decision_holds_only_if_signed_done_by_the_worker_and_not_expired() {
    let (world, fleet) = owned();
    let mut entry = signed(&world, &fleet, OrderKind::CloneDecision);
    let (now, late) = (fleet.now, fleet.now.plus(ORDER_LIFETIME_MAX * 2));
    for (is_signed, is_done, at, holds) in
        [(true, true, now, 1), (false, true, now, 0), (true, false, now, 0), (true, true, late, 0)]
    {
        (entry.row.signed_at, entry.row.worker) = (is_signed.then_some(now), is_done.then(|| outcome(&fleet, None)));
        let mut book = lock(&world.parts.orders.book);
        book.write(entry.clone()).unwrap();
        assert_eq!(index(&book, at).decisions.len(), holds, "{is_signed} {is_done} {at}");
    }
}
