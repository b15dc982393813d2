//! The contract for every order kind, present or future. Its bytes and words have vectors, its words are
//! complete, and a table over all kinds covers who may not sign it.

use super::*;
use crate::base::limits::ORDER_BODY_MAX;

#[test]
fn every_kind_satisfies_the_order_contract() {
    let world = world();
    for kind in OrderKind::ALL {
        let order = world.order(*kind);
        let by = world.check_context(*kind);
        let body = world.body(*kind);
        // Its text is canonical, and its name resolves to its kind.
        assert_eq!((body.kind(), OrderKind::from_name(kind.as_str())), (*kind, Some(*kind)));
        assert_eq!(Body::parse(*kind, &body.to_text().unwrap()).unwrap(), body);
        assert_eq!(body.to_text().unwrap(), order.body);
        assert!(!kind.executors().is_empty() && !kind.title().is_empty() && body.summary().is_some());
        // Other signers and other targets are rejected.
        let draft = world.draft(*kind, |_| ());
        for stranger in [&world.mallory, &world.victor, &world.bob] {
            assert_refused(&world.signed(&draft, vec![stranger.sign(&draft)]), &by, OrderCode::OwnerUnknown);
        }
        let besides = vec![world.alice.sign(&draft), world.victor.sign(&draft)];
        assert_refused(&world.signed(&draft, besides), &by, OrderCode::NotAnOwner);
        assert_refused(&order, &CheckContext { node: &world.other.node_id, ..by }, OrderCode::NotNamed);
        if body.hostname().is_some() && body.new_key().is_none() {
            let renamed = CheckContext { hostname: &world.other.hostname, ..by };
            assert_refused(&order, &renamed, OrderCode::NameDiffers);
            assert_refused(
                &order,
                &CheckContext { aliases: &[&world.other.hostname], ..renamed },
                OrderCode::NameDiffers,
            );
            order.verify(&CheckContext { aliases: &[by.hostname], ..renamed }).unwrap();
        }
        // It cannot be saved for another day.
        let at = |now| Some(freshness::WorkerTime::from_worker_clock(now, 3, 5));
        let early = NOW.minus(ORDER_AHEAD).minus(SECOND);
        let young = OrderMemory::starting_at(early);
        if body.is_revocation() {
            order.verify(&CheckContext { time: None, ..by }).unwrap();
        } else {
            assert_refused(&order, &CheckContext { time: None, ..by }, OrderCode::NoFreshness);
            let too_early = if kind.is_state() { OrderCode::NoFreshness } else { OrderCode::NotYet };
            assert_refused(&order, &CheckContext { time: at(early), memory: &young, ..by }, too_early);
        }
        assert_eq!(body.state_change().is_some(), kind.is_state(), "{kind:?}");
        let late = order.verify(&CheckContext { time: at(NOW.plus(ORDER_LIFETIME_MAX).plus(SECOND)), ..by });
        assert_eq!(late.err().map(|why| why.code()), (!kind.is_state()).then_some(OrderCode::Expired), "{kind:?}");
        // It runs only once.
        let mut memory = world.memory.clone();
        assert!(memory.record_for_execution(order.verify(&by).unwrap()).is_ok());
        let again = if kind.is_state() { OrderCode::AlreadyInForce } else { OrderCode::AlreadyDone };
        assert_refused(&order, &CheckContext { memory: &memory, ..by }, again);
        // A body is rejected if it is too long, of another kind, or has an extra member.
        let long = format!("{}{}", order.body, " ".repeat(ORDER_BODY_MAX));
        let more = order.body.replacen('{', "{\"later\":1,", 1);
        for text in [long.as_str(), more.as_str(), "{}", ""] {
            // Each member of `label` is optional, and an order without any is refused.
            let is_refused = |body| *kind == OrderKind::Label && Draft::new(world.head(*kind), &body).is_err();
            assert!(Body::parse(*kind, text).ok().is_none_or(is_refused), "{kind:?}");
        }
    }
}
