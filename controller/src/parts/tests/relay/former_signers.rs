//! Orders of people who may no longer give orders, and orders that were already delivered.

use lucia_people::api::order_state::DraftState;
use lucia_proto::base::code::Code;
use lucia_proto::orders::{Actor, OrderCode, OrderHead, OrderKind, SignedOrder};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::policy::Rule;

use super::super::bench::{World, refusal_code};
use super::super::owners::publish_roster;
use super::{
    ACCEPTED, OPERATOR, OrderWorld, bobs_key_draft, delivered_order, issue_order, key_draft, order_line, orders_reply,
    report_outcome, worker_reports, world_with_owners,
};

/// Changes the roster, and lets the controller read it.
fn change_and_publish_roster(
    world: &World,
    fleet: &mut OrderWorld,
    what: impl FnOnce(&mut lucia_proto::owners::roster::Roster),
) {
    fleet.change_roster(what);
    publish_roster(world, fleet);
}

#[test]
fn former_owners_orders_are_not_delivered() {
    for (name, want) in
        [("left", OrderCode::OwnerUnknown), ("viewer", OrderCode::NotAnOwner), ("new key", OrderCode::KeyUnknown)]
    {
        let (world, mut fleet, node) = world_with_owners();
        let alice = fleet.alice.id.clone();
        let other = fleet.mallory.entry(Role::Owner).keys;
        let waits = issue_order(&world, &fleet, &key_draft(&fleet, 4));
        let for_worker = issue_order(&world, &fleet, &fleet.draft(OrderKind::ReleaseLapse, |_| ()));
        let request = world.file(&format!("nodes/owner-requests/intent-{for_worker}.json"));
        assert_eq!(delivered_order(&world, &node, &fleet), Some(waits));
        assert!(request.exists());
        let owner = |roster: &mut lucia_proto::owners::roster::Roster| match name {
            "left" => roster.owners.retain(|owner| owner.id != alice),
            _ => {
                let owner = roster.owners.iter_mut().find(|owner| owner.id == alice).unwrap();
                if name == "viewer" { owner.role = Role::Viewer } else { owner.keys = other }
            }
        };
        // This applies as soon as the roster is loaded, before any tick has checked the orders.
        fleet.change_roster(owner);
        for (file, text) in [
            ("bundle", lucia_proto::base::json::to_string(fleet.bundle.signed())),
            ("roster", lucia_proto::base::json::to_string(fleet.roster.signed())),
        ] {
            let path = world.file(&format!("nodes/owner-responses/{file}.json"));
            super::super::bench::write(&path, text.unwrap().as_bytes());
        }
        world.parts.people.reload_worker_files();
        world.parts.orders.update_delivered_trust();
        assert_eq!(delivered_order(&world, &node, &fleet), None, "{name}");
        world.parts.tick();
        assert!(!request.exists(), "{name}: the request to the worker is removed");
        for order in [waits, for_worker] {
            let line = order_line(&world, order);
            assert_eq!((line.state, line.outcomes[0].refused), (DraftState::Refused, Some(want)), "{name}");
        }
        let world = world.restart();
        publish_roster(&world, &fleet);
        assert_eq!(delivered_order(&world, &node, &fleet), None, "{name}");
        assert!(!request.exists(), "{name}");
    }
}

/// Signed by alice, the ordering owner, and by bob.
fn issue_with_two_signatures(
    world: &World,
    fleet: &OrderWorld,
    draft: &lucia_proto::orders::Draft,
) -> lucia_proto::orders::OrderId {
    let order = issue_order(world, fleet, draft);
    world
        .parts
        .orders
        .add_signature_and_dispatch(&draft.parse().unwrap().verification_code(), fleet.bob.sign(draft), &OPERATOR)
        .unwrap();
    order
}

/// An order stays valid if the signatures of the remaining owners suffice.
#[test]
fn order_survives_if_remaining_signatures_suffice() {
    for (name, two, want) in [("one is enough", false, None), ("two are asked", true, Some(OrderCode::OwnerUnknown))] {
        let (world, mut fleet, node) = world_with_owners();
        let waits = issue_with_two_signatures(&world, &fleet, &key_draft(&fleet, 4));
        let for_worker = issue_with_two_signatures(&world, &fleet, &fleet.draft(OrderKind::ReleaseLapse, |_| ()));
        let request = world.file(&format!("nodes/owner-requests/intent-{for_worker}.json"));
        let bob = fleet.bob.id.clone();
        change_and_publish_roster(&world, &mut fleet, |roster| {
            roster.owners.retain(|owner| owner.id != bob);
            if two {
                roster.policy = lucia_proto::owners::policy::OrderPolicy::allow_all().with_default(Rule::TwoOwners);
            }
        });
        world.parts.tick();
        for order in [waits, for_worker] {
            let line = order_line(&world, order);
            let (state, signers) = if two { (DraftState::Refused, 2) } else { (DraftState::Signed, 1) };
            assert_eq!((line.state, line.signers.len()), (state, signers), "{name}");
            assert_eq!(line.outcomes.first().and_then(|outcome| outcome.refused), want, "{name}");
        }
        assert_eq!(delivered_order(&world, &node, &fleet), want.is_none().then_some(waits), "{name}");
        assert_eq!(request.exists(), want.is_none(), "{name}");
        if two {
            continue;
        }
        // Its executors accept it, since it no longer has an unknown signature.
        for signed in [
            read_signed_order(&request),
            orders_reply(&world, &node, &super::up_to_date_report(&fleet)).order.map(|order| *order),
        ] {
            let signed = signed.unwrap();
            assert_eq!(signed.signatures.len(), 1, "{name}");
            signed.check_authorized_by_owners(first_actor(&signed), &fleet.policy, &fleet.roster).unwrap();
        }
        let world = world.restart();
        publish_roster(&world, &fleet);
        assert_eq!(delivered_order(&world, &node, &fleet), Some(waits), "after a restart");
    }
}

/// A completed order lists all its signers, including those who have since left.
#[test]
fn completed_order_retains_all_signatures() {
    let (world, mut fleet, node) = world_with_owners();
    let done = issue_with_two_signatures(&world, &fleet, &key_draft(&fleet, 4));
    report_outcome(&world, &node, &fleet, done, None);
    assert_eq!(order_line(&world, done).state, ACCEPTED);
    let bob = fleet.bob.id.clone();
    change_and_publish_roster(&world, &mut fleet, |roster| roster.owners.retain(|owner| owner.id != bob));
    world.parts.tick();
    assert_eq!(order_line(&world, done).signers.len(), 2);
    let world = world.restart();
    publish_roster(&world, &fleet);
    world.parts.tick();
    let line = order_line(&world, done);
    assert_eq!((line.state, line.signers.len()), (ACCEPTED, 2));
}

/// The worker publishes the roster in the same pass in which it checks its orders, and the controller sees its refusal
/// first.
#[test]
fn order_is_redelivered_without_the_stale_signature() {
    let (world, mut fleet, node) = world_with_owners();
    let order = issue_with_two_signatures(&world, &fleet, &fleet.draft(OrderKind::ReleaseLapse, |_| ()));
    let request = world.file(&format!("nodes/owner-requests/intent-{order}.json"));
    worker_reports(&world, &node, order, Some(OrderCode::OwnerUnknown));
    assert_eq!(order_line(&world, order).state, DraftState::Refused);
    let bob = fleet.bob.id.clone();
    change_and_publish_roster(&world, &mut fleet, |roster| roster.owners.retain(|owner| owner.id != bob));
    world.parts.tick();
    world.parts.tick();
    assert_eq!(order_line(&world, order).state, DraftState::Signed);
    assert_eq!(read_signed_order(&request).unwrap().signatures.len(), 1);
    world.advance(1);
    worker_reports(&world, &node, order, None);
    assert_eq!(order_line(&world, order).state, DraftState::Done);
    // A draft that is not an order yet loses the signature too, which frees the slot for another signer.
    let draft = key_draft(&fleet, 5);
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    change_and_publish_roster(&world, &mut fleet, |roster| {
        roster.policy = roster.policy.clone().with_default(Rule::TwoOwners)
    });
    let code = draft.parse().unwrap().verification_code();
    world.parts.orders.add_signature_and_dispatch(&code, fleet.alice.sign(&draft), &OPERATOR).unwrap();
    let alices = fleet.alice.id.clone();
    let other = fleet.mallory.entry(Role::Owner).keys;
    change_and_publish_roster(&world, &mut fleet, |roster| {
        roster.owners.iter_mut().filter(|owner| owner.id == alices).for_each(|owner| owner.keys.clone_from(&other));
    });
    world.parts.tick();
    assert_eq!(world.parts.orders.get_draft(&code).unwrap().signatures.len(), 0);
}

fn read_signed_order(file: &std::path::Path) -> Option<SignedOrder> {
    SignedOrder::from_bytes(&std::fs::read(file).ok()?).ok()
}

fn first_actor(signed: &SignedOrder) -> Actor {
    OrderHead::parse(&signed.head_json).unwrap().kind.executors()[0]
}

#[test]
fn done_order_stays_done_after_its_owner_leaves() {
    let (world, mut fleet, node) = world_with_owners();
    let done = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    report_outcome(&world, &node, &fleet, done, None);
    let released = issue_order(&world, &fleet, &fleet.draft(OrderKind::ReleaseLapse, |_| ()));
    worker_reports(&world, &node, released, None);
    let alice = fleet.alice.id.clone();
    change_and_publish_roster(&world, &mut fleet, |roster| roster.owners.retain(|owner| owner.id != alice));
    assert_eq!([done, released].map(|order| order_line(&world, order).state), [ACCEPTED, DraftState::Done]);
}

#[test]
fn delivered_order_cannot_be_dropped() {
    let (world, fleet, node) = world_with_owners();
    let draft = key_draft(&fleet, 4);
    let dropped = |draft: &lucia_proto::orders::Draft| {
        refusal_code(world.parts.orders.drop_draft(&draft.parse().unwrap().verification_code(), &OPERATOR))
    };
    world.advance(1);
    let order = issue_order(&world, &fleet, &draft);
    assert!(!order_line(&world, order).handed_out);
    // It was never delivered, so it can be discarded.
    assert_eq!(dropped(&draft), None);
    let order = issue_order(&world, &fleet, &draft);
    assert_eq!(delivered_order(&world, &node, &fleet), Some(order));
    assert!(order_line(&world, order).handed_out);
    assert_eq!(dropped(&draft), Some(Code::OrderRefused));
    assert_eq!(delivered_order(&world, &node, &fleet), Some(order), "it waits for its outcome");
    // Once its only recipient has refused it, no one has it.
    report_outcome(&world, &node, &fleet, order, Some(OrderCode::KindForbidden));
    assert!(!order_line(&world, order).handed_out);
    assert_eq!(dropped(&draft), None);
    // The worker may have read anything in its queue.
    let released = fleet.draft(OrderKind::ReleaseLapse, |_| ());
    let order = issue_order(&world, &fleet, &released);
    assert!(order_line(&world, order).handed_out);
    assert_eq!(dropped(&released), Some(Code::OrderRefused));
    worker_reports(&world, &node, order, Some(OrderCode::NotPossible));
    assert_eq!(dropped(&released), None);
    // Another node's heartbeat does not count as delivery.
    let bobs = bobs_key_draft(&fleet);
    let order = issue_order(&world, &fleet, &bobs);
    world.node(8);
    assert!(!order_line(&world, order).handed_out);
    report_outcome(&world, &node, &fleet, order, None);
    assert_eq!(dropped(&bobs), Some(Code::OrderRefused), "what was carried out stays");
}
