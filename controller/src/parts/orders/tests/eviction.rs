//! Eviction: no one can push out what another person needs.

use lucia_people::api::audit::AuditVia;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::waves::{ROLLOUT_ORDERS_MAX, WaveRules};
use lucia_proto::base::limits::{
    COMMANDS_AT_ONCE_MAX, DRAFTS_MAX, DRAFTS_PER_ANSWER_MAX, DRAFTS_UNSIGNED_PER_PERSON_MAX, ORDER_LIFETIME_MAX,
    ORDERS_PER_OWNER_MAX,
};
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::{Body, Draft, OrderId, OrderKind};
use lucia_proto::test_support::{OrderWorld, revoke_key};

use super::super::super::tests::bench::World;
use super::{OPERATOR, SECOND, assert_refused, code_of, draft_line, nth_draft, world_with_owners};
use crate::lock::lock;
use crate::parts::Requester;
use crate::parts::orders::book::parse_order_row;
use crate::store::drafts::{OrderRow, WavePhase, WaveRow};
use crate::store::sql::Table;
use lucia_proto::base::code::Code;

/// The n-th person who drafts something.
fn person(fleet: &OrderWorld, n: usize) -> Requester {
    Requester::Owner {
        id: fleet.alice.id.clone(),
        name: format!("p{n}").parse().unwrap(),
        from: std::net::Ipv4Addr::LOCALHOST.into(),
        via: AuditVia::Session,
    }
}

/// Adds the n-th draft, from a person who is below their limit.
fn add_nth_draft(world: &World, fleet: &OrderWorld, n: u64) {
    let by = person(fleet, usize::try_from(n).unwrap() / DRAFTS_UNSIGNED_PER_PERSON_MAX);
    world.parts.orders.add_draft(nth_draft(fleet, n), &by).unwrap();
}

/// An order about alice's keys that was issued and carried out.
fn executed_key_order(world: &World, fleet: &OrderWorld, sequence: u64) -> Draft {
    let draft = fleet.draft(OrderKind::SshKey, |head| {
        head.issued_at = fleet.now.minus(std::time::Duration::from_secs(1000 - sequence));
    });
    let code = code_of(&draft);
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    world.parts.orders.add_signature_and_dispatch(&code, fleet.alice.sign(&draft), &OPERATOR).unwrap();
    let mut orders = lock(&world.parts.orders.book);
    let mut entry = orders.get(&OrderId::from_head_json(&draft.head_json)).unwrap().clone();
    assert!(entry.update_node_outcome_if_changed(Outcome {
        node_id: fleet.node.node_id.clone(),
        at: world.now(),
        refused: None
    }));
    orders.save(entry).unwrap();
    drop(orders);
    assert_eq!(draft_line(world, &draft).state, DraftState::Running, "accepted, and not reported yet");
    draft
}

/// What `luciactl` and the page rely on for pagination.
#[test]
fn truncated_listing_reports_more_pages() {
    let (world, fleet) = world_with_owners();
    let drafts: Vec<Draft> = (1..=20).map(|sequence| executed_key_order(&world, &fleet, sequence)).collect();
    for draft in drafts {
        let mut orders = lock(&world.parts.orders.book);
        let mut entry = orders.get(&OrderId::from_head_json(&draft.head_json)).unwrap().clone();
        entry.row.nodes = (0..500)
            .map(|n| Outcome { node_id: format!("{n:032x}").parse().unwrap(), at: world.now(), refused: None })
            .collect();
        orders.save(entry).unwrap();
    }
    let (mut after, mut seen, mut answers) = (None, 0, 0);
    loop {
        let view = world.parts.orders.list_drafts(after.as_ref()).unwrap();
        (seen, answers) = (seen + view.drafts.len(), answers + 1);
        after = view.drafts.last().map(|line| line.code.clone());
        if !view.may_have_next_page() {
            break;
        }
    }
    assert_eq!((seen, answers), (20, 3));
}

#[test]
fn full_book_evicts_oldest_finished_drafts() {
    let (world, fleet) = world_with_owners();
    let most = u64::try_from(DRAFTS_MAX).unwrap();
    (0..most).for_each(|n| add_nth_draft(&world, &fleet, n));
    assert_refused(world.parts.orders.add_draft(nth_draft(&fleet, most), &OPERATOR), Code::RegistryFull, "");
    // Page by page, newest first, each once.
    let mut seen = std::collections::BTreeSet::new();
    let mut after = None;
    loop {
        let page = world.parts.orders.list_drafts(after.as_ref()).unwrap().drafts;
        assert!(page.len() <= DRAFTS_PER_ANSWER_MAX);
        let Some(last) = page.last() else { break };
        after = Some(last.code.clone());
        for line in page {
            assert!(seen.insert(line.order_id), "twice");
        }
    }
    assert_eq!(seen.len(), DRAFTS_MAX);
    world.parts.orders.drop_draft(&code_of(&nth_draft(&fleet, 9)), &OPERATOR).unwrap();
    world.advance(1);
    world.parts.orders.add_draft(nth_draft(&fleet, most), &OPERATOR).unwrap();
    // A day later, all but the last have expired.
    world.advance(ORDER_LIFETIME_MAX.as_secs());
    world.parts.orders.add_draft(fleet.draft(OrderKind::SshKey, |_| ()), &OPERATOR).unwrap();
    assert_eq!(world.rows(Table::Orders).len(), DRAFTS_MAX);
    let known = |draft: &Draft| world.parts.orders.get_draft(&code_of(draft)).is_ok();
    assert!(known(&nth_draft(&fleet, most)));
    let gone = (0..most).filter(|n| *n != 9 && !known(&nth_draft(&fleet, *n))).count();
    assert_eq!(gone, 1, "only one order is evicted");
}

#[test]
fn unsigned_drafts_cannot_evict_other_peoples() {
    let (world, fleet) = world_with_owners();
    let most = u64::try_from(DRAFTS_UNSIGNED_PER_PERSON_MAX).unwrap();
    let one = person(&fleet, 1);
    (0..most).for_each(|n| drop(world.parts.orders.add_draft(nth_draft(&fleet, n), &one).unwrap()));
    assert_refused(world.parts.orders.add_draft(nth_draft(&fleet, most), &one), Code::RegistryFull, "owner:p1");
    // Repeating a draft does not count, and other people can still draft.
    world.parts.orders.add_draft(nth_draft(&fleet, 0), &one).unwrap();
    world.parts.orders.add_draft(nth_draft(&fleet, most), &person(&fleet, 2)).unwrap();
    // A signed order does not count against the limit.
    let first = nth_draft(&fleet, 0);
    world.parts.orders.add_signature_and_dispatch(&code_of(&first), fleet.alice.sign(&first), &one).unwrap();
    world.parts.orders.add_draft(nth_draft(&fleet, most + 1), &one).unwrap();
    assert_refused(world.parts.orders.add_draft(nth_draft(&fleet, most + 2), &one), Code::RegistryFull, "owner:p1");
    // A person's own expired drafts make room for their new ones, oldest first and only as needed.
    world.advance(ORDER_LIFETIME_MAX.as_secs() + 1);
    world.parts.orders.add_draft(fleet.draft(OrderKind::SshKey, |_| ()), &one).unwrap();
    let known = |n: u64| world.parts.orders.get_draft(&code_of(&nth_draft(&fleet, n))).is_ok();
    assert_eq!((1..most).chain([most + 1]).filter(|n| !known(*n)).count(), 1);
    assert!(known(0) && known(most));
}

#[test]
fn commands_at_once_may_all_draft_before_any_signs() {
    let (world, fleet) = world_with_owners();
    let (orders, on_page) = (&world.parts.orders, person(&fleet, 0));
    let Requester::Owner { id, name, from, .. } = on_page.clone() else { unreachable!() };
    let with_key = Requester::Owner { id, name, from, via: AuditVia::Key };
    let drafts = Vec::from_iter((0..COMMANDS_AT_ONCE_MAX as u64).map(|n| nth_draft(&fleet, n)));
    drafts.iter().for_each(|draft| drop(orders.add_draft(draft.clone(), &with_key).unwrap()));
    for by in [&with_key, &on_page] {
        assert_refused(orders.add_draft(nth_draft(&fleet, 999), by), Code::RegistryFull, "owner:p0");
    }
    for draft in &drafts {
        orders.add_signature_and_dispatch(&code_of(draft), fleet.alice.sign(draft), &with_key).unwrap();
    }
}

#[test]
fn pending_orders_are_limited_per_owner() {
    let (world, fleet) = world_with_owners();
    let most = u64::try_from(ORDERS_PER_OWNER_MAX).unwrap();
    for n in 0..most {
        let draft = nth_draft(&fleet, n);
        world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
        world.parts.orders.add_signature_and_dispatch(&code_of(&draft), fleet.alice.sign(&draft), &OPERATOR).unwrap();
    }
    let more = nth_draft(&fleet, most);
    assert_refused(
        world.parts.orders.add_draft(more, &OPERATOR),
        Code::RegistryFull,
        "This owner has reached the limit of 256",
    );
    let bobs = fleet.draft(OrderKind::SshKey, |head| head.owner = fleet.bob.id.clone());
    world.parts.orders.add_draft(bobs, &OPERATOR).unwrap();
}

#[test]
fn latest_order_of_a_subject_is_evicted_last() {
    let (world, fleet) = world_with_owners();
    let executed: Vec<Draft> = (1..=3)
        .map(|sequence| {
            world.advance(1);
            executed_key_order(&world, &fleet, sequence)
        })
        .collect();
    let most = u64::try_from(DRAFTS_MAX).unwrap();
    let known = |draft: &Draft| world.parts.orders.get_draft(&code_of(draft)).is_ok();
    world.advance(1);
    (3..most).for_each(|n| add_nth_draft(&world, &fleet, n));
    // Superseded orders are evicted before a new draft is refused. The one in force is not.
    world.parts.orders.add_draft(nth_draft(&fleet, most), &person(&fleet, 90)).unwrap();
    world.parts.orders.add_draft(nth_draft(&fleet, most + 1), &person(&fleet, 90)).unwrap();
    assert_eq!(executed.iter().map(known).collect::<Vec<_>>(), [false, false, true]);
    // If nothing else can be evicted it is after all, so that the list is never permanently full.
    world.parts.orders.add_draft(nth_draft(&fleet, most + 2), &person(&fleet, 90)).unwrap();
    assert!(!known(&executed[2]));
    // It stays if there are expired drafts, which go first.
    world.advance(ORDER_LIFETIME_MAX.as_secs() + SECOND.as_secs());
    let executed = executed_key_order(&world, &fleet, 4);
    world.advance(1);
    let later = fleet.draft(OrderKind::SshKey, |head| head.issued_at = fleet.now.plus(SECOND));
    world.parts.orders.add_draft(later, &OPERATOR).unwrap();
    assert!(known(&executed));
}

#[test]
fn no_limit_blocks_a_revocation() {
    let (world, fleet) = world_with_owners();
    let by = person(&fleet, 0);
    (0..DRAFTS_UNSIGNED_PER_PERSON_MAX as u64).for_each(|n| add_nth_draft(&world, &fleet, n));
    // The node never answers, so all of these stay undelivered.
    for key in 0..=u16::try_from(DRAFTS_MAX).unwrap() {
        let draft = Draft::new(fleet.head(OrderKind::SshKey), &Body::SshKey(revoke_key(None, key))).unwrap();
        if (4..u16::try_from(DRAFTS_MAX - 30).unwrap()).contains(&key) {
            // Only to save time, since each signature rebuilds the indexes.
            let mut row = OrderRow::new(draft.clone(), "p0".parse().unwrap(), world.now());
            (row.signatures, row.signed_at) = (vec![fleet.alice.sign(&draft)], Some(world.now()));
            lock(&world.parts.orders.book).save(parse_order_row(row).unwrap()).unwrap();
        } else {
            world.parts.orders.add_draft(draft.clone(), &by).unwrap();
            world.parts.orders.add_signature_and_dispatch(&code_of(&draft), fleet.alice.sign(&draft), &by).unwrap();
        }
    }
}

#[test]
fn largest_rollouts_fit_until_the_shared_surplus_is_used() {
    let (world, fleet) = world_with_owners();
    let orders = &world.parts.orders;
    let stored_waves = |author: usize| {
        let drafts = (0..ROLLOUT_ORDERS_MAX).map(|n| nth_draft(&fleet, (author * ROLLOUT_ORDERS_MAX + n) as u64));
        let waves: Vec<_> =
            drafts.map(|draft| orders.validate_new_draft(draft, &person(&fleet, author), fleet.now).unwrap()).collect();
        let row = WaveRow {
            shared: None,
            orders: waves.iter().map(|wave| wave.id).collect(),
            rules: WaveRules { pause_seconds: 0, stop_after: 1, all_at_once: true },
            former_ended_at: None,
            phase: WavePhase::NotStarted,
        };
        let stored = waves.into_iter().map_while(|mut wave| {
            wave.row.wave = Some(row.clone());
            orders.store_draft(&mut lock(&orders.book), wave, &person(&fleet, author), fleet.now).ok()
        });
        stored.count()
    };
    // The first takes 57 of the 80, which leaves 23 for the second.
    assert_eq!([0, 1, 2, 3, 4, 5].map(stored_waves), [81, 24 + 23, 24, 24, 24, 24]);
    assert_refused(orders.add_draft(nth_draft(&fleet, 999), &person(&fleet, 0)), Code::RegistryFull, "owner:p0");
}
