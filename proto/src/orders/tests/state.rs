//! Tests of state orders: which one wins, and what a revocation needs.

use super::*;
use crate::base::limits::{ORDER_SUBJECTS_MAX, REVOCATIONS_MAX};
use crate::orders::state::DatedChange;
use crate::orders::status::{StateStatus, StatusReport};
use crate::test_support::{grant_key, revoke_key};

fn accept(world: &mut OrderWorld, order: &SignedOrder) -> Result<(), OrderCode> {
    let verified = order.verify(&world.check_context(OrderKind::SshKey)).map_err(|why| why.code())?;
    world.memory.record_for_execution(verified).map(drop).map_err(|why| why.code())
}

fn granted_accounts(world: &OrderWorld) -> Vec<String> {
    let grants = world.memory.state_log().changes().iter().filter(|change| !change.is_revocation);
    let mut accounts: Vec<_> = grants.map(|change| change.subject.scope.as_ref().unwrap().to_string()).collect();
    accounts.sort();
    accounts
}

fn change(body: &SshKeyOrder, age: usize) -> DatedChange {
    let id = OrderId::from_head_json(&format!("{body:?}"));
    body.state_change().unwrap().dated(OrderKind::SshKey, NOW.minus(SECOND * u32::try_from(age).unwrap()), id)
}

#[test]
fn later_order_wins_in_every_order_of_arrival() {
    let mut world = world();
    let orders = [
        (grant_key("old", 1, None), 2),
        (grant_key("tie", 1, None), 1),
        (revoke_key(None, 1), 1),
        (grant_key("new", 1, None), 0),
    ];
    let (orders, empty) =
        (orders.map(|(body, age)| world.key_order(body, NOW.minus(SECOND * age))), world.memory.clone());
    let sequences = (0..256_usize).map(|digits| [0, 2, 4, 6].map(|shift| (digits >> shift) & 3));
    for sequence in sequences.filter(|sequence| (0..4).all(|at| sequence.contains(&at))) {
        world.memory = empty.clone();
        for at in sequence {
            let _ = accept(&mut world, &orders[at]);
        }
        assert_eq!(granted_accounts(&world), ["new"], "{sequence:?}");
        let again = orders.each_ref().map(|order| accept(&mut world, order).unwrap_err());
        assert_eq!(
            again,
            [OrderCode::Overridden, OrderCode::Overridden, OrderCode::LaterGrant, OrderCode::AlreadyInForce]
        );
    }
}

#[test]
fn revocation_needs_one_owner_and_nothing_else() {
    let mut world = world();
    let order = world.key_order(revoke_key(Some("alice"), 1), NOW.plus(ORDER_LIFETIME_MAX));
    for rule in [Rule::Forbid, Rule::TwoOwners] {
        world.policy = OrderPolicy::allow_all().with_default(rule);
        world.change_roster(|roster| roster.policy = OrderPolicy::allow_all().with_default(rule));
        let by = world.check_context(OrderKind::SshKey);
        for by in [by, CheckContext { time: None, ..by }, CheckContext { node: &world.other.node_id, ..by }] {
            order.verify(&by).unwrap();
        }
    }
    let by = world.check_context(OrderKind::SshKey);
    let SshKeyOrder::Revoke(everywhere) = revoke_key(None, 1) else { unreachable!() };
    let named = world.key_order(SshKeyOrder::Revoke(RevokeKey { whole_fleet: false, ..everywhere }), NOW);
    assert_refused(&named, &CheckContext { node: &world.other.node_id, ..by }, OrderCode::NotNamed);
    assert_refused(&order, &CheckContext { fleet: &Digest::ZERO, ..by }, OrderCode::OtherFleet);
    let later_roster = Some(freshness::WorkerTime::from_worker_clock(NOW, 3, 99));
    // A node with a full disk cannot store a newer roster.
    order.verify(&CheckContext { time: later_roster, ..by }).unwrap();
    let draft = Draft { head_json: order.head_json, body: order.body };
    assert_refused(&world.signed(&draft, vec![world.mallory.sign(&draft)]), &by, OrderCode::OwnerUnknown);
    // A revocation's body does not lend its exemption to a grant.
    let grant = world.order(OrderKind::SshKey);
    assert_refused(&SignedOrder { body: draft.body, ..grant }, &by, OrderCode::SecondOwnerNeeded);
}

#[test]
fn full_log_drops_oldest_revocation_and_refuses_older_grants() {
    let mut world = world();
    let revocations = (0..REVOCATIONS_MAX).map(|age| change(&revoke_key(None, u16::try_from(age).unwrap()), age + 10));
    world.memory.state_log_mut().adopt(revocations);
    let oldest = u16::try_from(REVOCATIONS_MAX - 1).unwrap();
    let dropped_date = NOW.minus(SECOND * (u32::from(oldest) + 10));
    let orders = [
        (revoke_key(None, 5000), NOW, Ok(())),
        (grant_key("alice", oldest, None), dropped_date, Err(OrderCode::BeforeMemory)),
        (grant_key("alice", oldest, None), dropped_date.plus(SECOND), Ok(())),
    ];
    for (body, date, want) in orders {
        let order = world.key_order(body, date);
        assert_eq!(accept(&mut world, &order), want);
    }
    assert_eq!(world.memory.state_log().changes().len(), REVOCATIONS_MAX + 1);
}

#[test]
fn grants_are_bounded_and_revocations_still_fit() {
    let mut world = world();
    let grants = (0..ORDER_SUBJECTS_MAX).map(|key| change(&grant_key("bob", u16::try_from(key).unwrap(), None), 5));
    world.memory.state_log_mut().adopt(grants);
    for (body, want) in [
        (grant_key("alice", 1, None), Err(OrderCode::MemoryFull)),
        (grant_key("bob", 1, None), Ok(())),
        (revoke_key(None, 2), Ok(())),
        (grant_key("alice", 1, None), Ok(())),
    ] {
        let order = world.key_order(body, NOW);
        assert_eq!(accept(&mut world, &order), want);
    }
}

#[test]
fn expired_grant_does_not_bring_back_an_older_one() {
    let mut world = world();
    let forever = world.key_order(grant_key("alice", 1, None), NOW.minus(SECOND));
    let briefly = world.key_order(grant_key("alice", 1, Some(NOW.plus(SECOND))), NOW);
    assert_eq!([accept(&mut world, &forever), accept(&mut world, &briefly)], [Ok(()); 2]);
    world.memory.state_log_mut().expire(NOW);
    assert_eq!(granted_accounts(&world), ["alice"]);
    world.memory.state_log_mut().expire(NOW.plus(SECOND));
    assert_eq!((accept(&mut world, &forever), granted_accounts(&world).len()), (Err(OrderCode::Overridden), 0));
}

#[test]
fn pages_of_a_report_are_small_and_complete() {
    let entry = |key: u16| StateStatus {
        kind: OrderKind::SshKey,
        subject: change(&grant_key("alice", key, None), 0).subject,
        origin: None,
        expires_at: None,
        problem: "𝔸".repeat(200).parse().ok(),
    };
    let (report, mut received) =
        (StatusReport { entries: (0..100).map(entry).collect(), ..StatusReport::default() }, Vec::new());
    while received.len() < 100 {
        let page = report.page(received.len());
        assert!(!page.entries.is_empty() && json::to_string(&page).unwrap().len() < 9000);
        received.extend_from_slice(&page.entries);
        assert_eq!(page.is_last, received.len() == 100);
    }
    assert_eq!(received, *report.entries);
    assert!(report.page(usize::MAX).is_last);
}
