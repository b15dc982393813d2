//! Tests of the order memory.

use super::*;
use crate::base::challenge::Nonce;
use crate::base::limits::{ORDER_LIFETIME_MAX, ORDER_NONCES_MAX};
use crate::base::time::UnixTime;
use crate::owners::freshness::WorkerTime;

const KIND: OrderKind = OrderKind::RemoveIdentity;

fn nonce(number: usize) -> Nonce {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&number.to_be_bytes());
    Nonce::from_bytes(&bytes)
}

/// Alice's order with another nonce, issued at another time.
fn one_shot_order(world: &OrderWorld, number: usize, issued_at: UnixTime) -> SignedOrder {
    let draft = world.draft(KIND, |head| {
        head.issued_at = issued_at;
        head.terms = Terms::Once { not_after: issued_at.plus(ORDER_LIFETIME_MAX), nonce: nonce(number) };
    });
    world.signed(&draft, vec![world.alice.sign(&draft)])
}

fn state_order(world: &OrderWorld, account: &str, issued_at: UnixTime) -> SignedOrder {
    world.key_order(crate::test_support::grant_key(account, 1, None), issued_at)
}

fn worker_time(now: UnixTime) -> Option<WorkerTime> {
    Some(WorkerTime::from_worker_clock(now, 3, 5))
}

fn accept(world: &mut OrderWorld, order: &SignedOrder) -> Result<Order, OrderRefusal> {
    let kind = OrderHead::parse(&order.head_json).unwrap().kind;
    let verified = order.verify(&world.check_context(kind))?;
    world.memory.record_for_execution(verified)
}

#[test]
fn one_shot_order_runs_only_once() {
    let mut world = world();
    let order = one_shot_order(&world, 1, NOW);
    let (first, second) =
        (order.verify(&world.check_context(KIND)).unwrap(), order.verify(&world.check_context(KIND)).unwrap());
    assert!(world.memory.record_for_execution(first).is_ok());
    // Both were checked before either was remembered; only one wins.
    assert_eq!(world.memory.record_for_execution(second).unwrap_err().code(), OrderCode::AlreadyDone);
    // Stored and read again, in the last second, under two signatures: still the same order.
    world.memory = OrderMemory::from_bytes(&world.memory.to_bytes().unwrap()).unwrap();
    world.time = worker_time(NOW.plus(ORDER_LIFETIME_MAX));
    assert_refused(&order, &world.check_context(KIND), OrderCode::AlreadyDone);
    let draft = Draft { head_json: order.head_json.clone(), body: order.body.clone() };
    let both = world.signed(&draft, vec![world.alice.sign(&draft), world.bob.sign(&draft)]);
    assert_refused(&both, &world.check_context(KIND), OrderCode::AlreadyDone);
    // The memory treats another order with the same nonce as a repeat.
    let twin = one_shot_order(&world, 1, NOW.plus(SECOND));
    assert_refused(&twin, &world.check_context(KIND), OrderCode::AlreadyDone);
    let fresh = one_shot_order(&world, 2, NOW.plus(SECOND));
    assert!(accept(&mut world, &fresh).is_ok());
}

/// An attacker on the controller holds back a refused order until the obstacle is gone.
#[test]
fn refused_one_shot_order_stays_refused() {
    let fresh = world();
    let order = one_shot_order(&fresh, 1, NOW);
    let two = OrderPolicy::allow_all().with_rule(KIND, Rule::TwoOwners);
    let forbid = OrderPolicy::forbid_all();
    let called = fresh.other.hostname.clone();
    for (name, by, want) in [
        ("forbidden", CheckContext { policy: &forbid, ..fresh.check_context(KIND) }, Some(OrderCode::KindForbidden)),
        ("another name", CheckContext { hostname: &called, ..fresh.check_context(KIND) }, Some(OrderCode::NameDiffers)),
        // These can still arrive without a new order: a second owner's signature, and the worker time.
        ("one owner of two", CheckContext { policy: &two, ..fresh.check_context(KIND) }, None),
        ("no answer", CheckContext { time: None, ..fresh.check_context(KIND) }, None),
        ("no answer, and forbidden", CheckContext { policy: &forbid, time: None, ..fresh.check_context(KIND) }, None),
        (
            "for another node",
            CheckContext { policy: &forbid, node: &fresh.other.node_id, ..fresh.check_context(KIND) },
            None,
        ),
    ] {
        let refusal = order.verify(&by).expect_err(name);
        let memory = order.memory_with_refusal(&by, &refusal);
        assert_eq!(memory.is_some(), want.is_some(), "{name}");
        let mut world = world();
        let Some(memory) = memory else { continue };
        world.memory = OrderMemory::from_bytes(&memory.to_bytes().unwrap()).unwrap();
        let again = order.verify(&world.check_context(KIND)).expect_err("the way is free");
        assert!(matches!(again, OrderRefusal::RefusedBefore(code) if Some(code) == want), "{name}: {again}");
        assert_eq!(Some(again.code()), want, "{name}");
        assert_eq!(order.memory_with_refusal(&world.check_context(KIND), &again), None, "{name}");
        let reissued = one_shot_order(&world, 2, NOW);
        assert!(accept(&mut world, &reissued).is_ok(), "{name}");
    }
    // Only an owner can fill the memory.
    let by = CheckContext { policy: &forbid, ..fresh.check_context(KIND) };
    let draft = Draft { head_json: order.head_json.clone(), body: order.body.clone() };
    for forged in [fresh.signed(&draft, vec![fresh.mallory.sign(&draft)]), SignedOrder { body: String::new(), ..order }]
    {
        let refusal = forged.verify(&by).unwrap_err();
        assert_eq!((refusal.code(), forged.memory_with_refusal(&by, &refusal)), (OrderCode::KindForbidden, None));
    }
    // A state order can be retried: it stands until a later one replaces it.
    let keys = state_order(&fresh, "alice", NOW);
    let by = CheckContext { policy: &forbid, ..fresh.check_context(OrderKind::SshKey) };
    let refusal = keys.verify(&by).unwrap_err();
    assert_eq!((refusal.code(), keys.memory_with_refusal(&by, &refusal)), (OrderCode::KindForbidden, None));
}

/// An owner who may not issue an order alone reuses the nonce of two other owners' draft in an order
/// that is refused.
#[test]
fn refused_order_does_not_cancel_others_with_its_nonce() {
    let mut world = world();
    let (order, theirs) = (one_shot_order(&world, 1, NOW), one_shot_order(&world, 1, NOW.plus(SECOND)));
    assert_ne!(order.id(), theirs.id());
    let forbid = OrderPolicy::forbid_all();
    let by = CheckContext { policy: &forbid, ..world.check_context(KIND) };
    let memory = theirs.memory_with_refusal(&by, &theirs.verify(&by).unwrap_err()).unwrap();
    world.memory = OrderMemory::from_bytes(&memory.to_bytes().unwrap()).unwrap();
    assert!(accept(&mut world, &order).is_ok());
    assert_refused(&order, &world.check_context(KIND), OrderCode::AlreadyDone);
    // Execution uses up the nonce for all orders, and a refused order stays refused.
    assert_refused(&theirs, &world.check_context(KIND), OrderCode::KindForbidden);
    assert_refused(
        &one_shot_order(&world, 1, NOW.plus(SECOND * 2)),
        &world.check_context(KIND),
        OrderCode::AlreadyDone,
    );
}

#[test]
fn floor_keeps_forgotten_orders_expired() {
    let mut world = world();
    let (early, late) = (one_shot_order(&world, 1, NOW), one_shot_order(&world, 2, NOW.plus(ORDER_LIFETIME_MAX)));
    assert!(accept(&mut world, &early).is_ok());
    assert_eq!(world.memory.worker_time_lower_bound(), NOW);
    // The controller delayed an answer for a day, so the time appears later than it is and the first nonce is
    // forgotten.
    world.time = worker_time(NOW.plus(ORDER_LIFETIME_MAX).plus(SECOND));
    assert!(accept(&mut world, &late).is_ok());
    assert_eq!(world.memory.worker_time_lower_bound(), NOW.plus(ORDER_LIFETIME_MAX).plus(SECOND));
    // Checked earlier, but only remembered now.
    let mut stale = OrderWorld::new(NOW);
    stale.memory = OrderMemory::starting_at(UnixTime::EPOCH);
    let checked = early.verify(&stale.check_context(KIND)).unwrap();
    assert_eq!(world.memory.record_for_execution(checked).unwrap_err().code(), OrderCode::Expired);
    // The next answer is prompt and has the real time. The first order still counts as expired.
    world.time = worker_time(NOW.plus(SECOND));
    assert_refused(&early, &world.check_context(KIND), OrderCode::Expired);
    assert_refused(&one_shot_order(&world, 3, NOW), &world.check_context(KIND), OrderCode::Expired);
    assert_eq!(world.memory.worker_time_lower_bound(), NOW.plus(ORDER_LIFETIME_MAX).plus(SECOND));
}

#[test]
fn runaway_clock_alone_does_not_raise_the_floor() {
    let mut world = world();
    let far = NOW.plus(ORDER_LIFETIME_MAX * 3650);
    world.time = worker_time(far);
    assert_refused(&one_shot_order(&world, 1, NOW), &world.check_context(KIND), OrderCode::Expired);
    let keys = state_order(&world, "alice", NOW);
    assert!(accept(&mut world, &keys).is_ok());
    // By the owner's time, not by the worker's.
    assert_eq!(world.memory.worker_time_lower_bound(), NOW);
    world.time = worker_time(NOW);
    let order = one_shot_order(&world, 1, NOW);
    assert!(accept(&mut world, &order).is_ok());
    // A revocation may be dated by any clock, so it does not raise the floor.
    world.time = worker_time(far);
    let ahead = world.key_order(crate::test_support::revoke_key(None, 1), far);
    assert!(accept(&mut world, &ahead).is_ok());
    assert_eq!(world.memory.worker_time_lower_bound(), NOW);
}

#[test]
fn reset_memory_refuses_earlier_orders() {
    let mut world = world();
    let order = one_shot_order(&world, 1, NOW);
    assert!(accept(&mut world, &order).is_ok());
    world.memory = OrderMemory::starting_at(NOW.plus(SECOND));
    world.time = worker_time(NOW.plus(SECOND));
    assert_refused(&order, &world.check_context(KIND), OrderCode::BeforeMemory);
    let order = one_shot_order(&world, 2, NOW.plus(SECOND));
    assert!(accept(&mut world, &order).is_ok());
}

#[test]
fn memory_never_fills_and_allows_no_replay() {
    let mut world = world();
    let mut orders = Vec::new();
    for number in 0..2 * ORDER_NONCES_MAX {
        let now = NOW.plus(SECOND * u32::try_from(number / 20).unwrap());
        world.time = worker_time(now);
        // Owners' clocks differ a little.
        let order = one_shot_order(&world, number, now.minus(SECOND * u32::try_from(number % 3).unwrap()).max(NOW));
        let accepted = accept(&mut world, &order).unwrap();
        if number % 2 == 0 {
            world.memory.mark_refused(accepted.id(), accepted.head(), OrderCode::KindForbidden);
        }
        assert_eq!(world.memory.needs_newest_format(), number >= 256);
        orders.push(order);
    }
    let full = world.memory.to_bytes().unwrap();
    world.memory = OrderMemory::from_bytes(&full).unwrap();
    let codes = Vec::from_iter(orders.iter().map(|order| accept(&mut world, order).unwrap_err().code()));
    let forgotten = codes.iter().filter(|code| **code == OrderCode::BeforeMemory).count();
    assert_eq!(forgotten, ORDER_NONCES_MAX - 256);
    assert_eq!(codes[codes.len() - 2..], [OrderCode::KindForbidden, OrderCode::AlreadyDone]);

    let later = NOW.plus(2 * ORDER_LIFETIME_MAX);
    world.time = worker_time(later);
    let order = one_shot_order(&world, 5000, later);
    assert!(accept(&mut world, &order).is_ok());
    assert!(world.memory.to_bytes().unwrap().len() < 1024, "expired entries are forgotten");
}

#[test]
fn damaged_memory_is_rejected() {
    let text = String::from_utf8(OrderMemory::starting_at(NOW).to_bytes().unwrap()).unwrap();
    assert!(OrderMemory::from_bytes(text.as_bytes()).is_ok());
    for (name, bad) in [
        ("cut", text[..text.len() - 1].to_owned()),
        ("another version", text.replace("\"schemaVersion\":1", "\"schemaVersion\":2")),
        ("a member more", text.replacen('{', "{\"x\":1,", 1)),
        ("empty", String::new()),
        ("too long", format!("{text}{}", " ".repeat(crate::base::limits::ORDER_MEMORY_MAX))),
    ] {
        assert!(OrderMemory::from_bytes(bad.as_bytes()).is_err(), "{name}");
    }
}
