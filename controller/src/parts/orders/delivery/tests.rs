//! What fits in one reply, and when each freshness question is asked.

use super::*;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::freshness::FreshnessAnswer;
use lucia_proto::owners::owner::{Owner, Role};
use lucia_proto::owners::rules::AccessRule;
use lucia_proto::test_support::{OrderWorld, TestOwner, rule};

fn caller(start: Option<&StartId>, kind: CallerKind, supported_kinds: SupportedKinds) -> HeartbeatCaller {
    HeartbeatCaller {
        querying_start: start.cloned(),
        kind,
        supported_kinds,
        takes_labels: false,
        takes_rules: true,
        states_digest: None,
    }
}

/// What an agent of this version carries out.
fn all_kinds() -> SupportedKinds {
    SupportedKinds::from_features(&lucia_proto::node::agent::supported_features())
}

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

fn delivery_with_trust(world: &OrderWorld) -> DeliveryState {
    let mut delivery = DeliveryState::default();
    let (bundle, roster) = (Arc::new(world.bundle.clone()), Some(Arc::new(world.roster.clone())));
    delivery.set_trust(Some(Trust { bundle, roster }));
    delivery
}

#[test]
fn rules_reach_only_new_agents_and_only_once() {
    let mut world = OrderWorld::new(NOW);
    let rules = (0..8).map(|number| AccessRule {
        until: Some(NOW),
        ..rule("restart-service:nginx.service,logs,stack:shop", &format!("frankfurt-{number}-*"))
    });
    let rules = Vec::from_iter(rules);
    world.change_roster(|roster| {
        let people = (0..32).map(|number| TestOwner::new("someone", 100 + 2 * number).entry(Role::Viewer));
        let named = people.zip(0..).map(|(person, number)| Owner {
            name: format!("person-{number}").parse().unwrap(),
            keys: person.keys[..1].to_vec(),
            rules: rules.clone(),
            ..person
        });
        roster.owners = named.collect();
    });
    let mut delivery = delivery_with_trust(&world);
    let mut reply = |roster_version, takes_rules| {
        let report = OrdersReport {
            bundle_version: 3,
            roster_version,
            freshness: None,
            outcomes: Vec::new(),
            states: None,
            checks: None,
        };
        let caller = HeartbeatCaller { takes_rules, ..caller(None, CallerKind::Sole, all_kinds()) };
        delivery.on_heartbeat(&world.node.node_id, &report, &caller, NOW, Duration::ZERO)
    };
    assert_eq!(
        reply(0, true).roster.unwrap().verify(&world.bundle, &world.fleet).unwrap().roster().owners[31].rules,
        rules
    );
    let for_old_agent = reply(0, false).roster.unwrap();
    let payload = String::from_utf8_lossy(for_old_agent.parts().payload());
    assert!(for_old_agent.rules().is_none() && !payload.contains("permitted") && !payload.contains(r#""rules""#));
    assert!(for_old_agent.verify(&world.bundle, &world.fleet).is_err());
    assert!(reply(world.roster.version(), true).is_empty());
}

#[test]
fn overflow_is_sent_with_the_next_heartbeat() {
    let world = OrderWorld::new(NOW);
    let mut delivery = delivery_with_trust(&world);
    let mut signed = world.order(OrderKind::SshKey);
    signed.body = "x".repeat(61 * 1024);
    let order = Arc::new(PendingOrder::new(signed.id(), OrderKind::SshKey, None, signed));
    let node = &world.node.node_id;
    delivery.set_pending_orders([(node.clone(), vec![order])].into(), BTreeMap::new());
    let holding = |bundle_version, roster_version| {
        let report = OrdersReport {
            bundle_version,
            roster_version,
            freshness: None,
            outcomes: Vec::new(),
            states: None,
            checks: None,
        };
        (bundle_version, report)
    };
    let hour = Duration::from_secs(3600);
    for ((_, report), want) in [
        (holding(0, 0), (true, true, false)),
        (holding(3, 0), (false, true, false)),
        (holding(3, 5), (false, false, true)),
    ] {
        let reply = delivery.on_heartbeat(node, &report, &caller(None, CallerKind::Sole, all_kinds()), NOW, hour);
        assert_eq!((reply.bundle.is_some(), reply.roster.is_some(), reply.order.is_some()), want);
        assert!(json::to_string(&reply).unwrap().len() + REPLY_BASE <= ANSWER_MAX);
    }
    // An expired order is no longer delivered, even before the next tick.
    let mut signed = world.order(OrderKind::RemoveIdentity);
    signed.body.clear();
    let order = Arc::new(PendingOrder::new(signed.id(), OrderKind::RemoveIdentity, Some(NOW), signed));
    delivery.set_pending_orders([(node.clone(), vec![order])].into(), BTreeMap::new());
    let report = holding(3, 5).1;
    assert!(
        delivery.on_heartbeat(node, &report, &caller(None, CallerKind::Sole, all_kinds()), NOW, hour).order.is_some()
    );
    assert!(
        delivery
            .on_heartbeat(
                node,
                &report,
                &caller(None, CallerKind::Sole, all_kinds()),
                NOW.plus(Duration::from_secs(1)),
                hour
            )
            .order
            .is_none()
    );
}

#[test]
fn unsupported_order_waits_without_blocking_later_ones() {
    let world = OrderWorld::new(NOW);
    let mut delivery = delivery_with_trust(&world);
    let order = |kind: OrderKind| {
        let signed = world.order(kind);
        Arc::new(PendingOrder::new(signed.id(), kind, None, signed))
    };
    let (first, second) = (order(OrderKind::RemoveIdentity), order(OrderKind::SshKey));
    let node = &world.node.node_id;
    delivery
        .set_pending_orders([(node.clone(), vec![Arc::clone(&first), Arc::clone(&second)])].into(), BTreeMap::new());
    let mut next = |words: &[&str]| {
        let names: Vec<_> = words.iter().map(|word| word.parse().unwrap()).collect();
        let supported_kinds = SupportedKinds::from_features(&names.try_into().unwrap());
        let reply = delivery.on_heartbeat(
            node,
            &report_with_nonce(None),
            &caller(None, CallerKind::Sole, supported_kinds),
            NOW,
            Duration::ZERO,
        );
        reply.order.map(|signed| signed.id())
    };
    assert_eq!(next(&[]), None);
    assert_eq!(next(&["remove-identity", "ssh-key"]), Some(first.id));
    assert_eq!(next(&["ssh-key"]), Some(second.id));
    assert_eq!(next(&["extensions", "later"]), None);
}

/// A node's report with this question, or with none.
fn report_with_nonce(nonce: Option<&Nonce>) -> OrdersReport {
    OrdersReport {
        bundle_version: 9,
        roster_version: 9,
        freshness: nonce.cloned(),
        outcomes: Vec::new(),
        states: None,
        checks: None,
    }
}

fn nonces() -> [Nonce; 3] {
    [1, 2, 3].map(|byte| Nonce::from_bytes(&[byte; 32]))
}

#[test]
fn instances_cannot_displace_each_others_queries() {
    let world = OrderWorld::new(NOW);
    let node = &world.node.node_id;
    let [first, second, third] = nonces();
    let [one, two] = [1, 2].map(|byte| StartId::from_random([byte; 16]));
    let mut delivery = DeliveryState::default();
    let at = Duration::from_secs(3600);
    let interval = FRESHNESS_QUERY_INTERVAL;
    let hear = |delivery: &mut DeliveryState, nonce: Option<&Nonce>, by: (&StartId, CallerKind), at| {
        delivery
            .on_heartbeat(node, &report_with_nonce(nonce), &caller(Some(by.0), by.1, all_kinds()), NOW, at)
            .freshness
    };
    let (ours, theirs) = ((&one, CallerKind::Frozen), (&two, CallerKind::Frozen));
    hear(&mut delivery, Some(&first), ours, at);
    // The other instance asks nothing, then something else. The question and its times stay.
    for later in [Duration::ZERO, interval / 2, interval * 2] {
        hear(&mut delivery, None, theirs, at + later);
        hear(&mut delivery, Some(&second), theirs, at + later);
        assert_eq!(delivery.unwritten_freshness_queries(8, at + later), [(node.clone(), first.clone())], "{later:?}");
    }
    delivery.mark_query_written(node, &first, at);
    hear(&mut delivery, None, (&one, CallerKind::Sole), at + interval / 2);
    assert_eq!(
        (delivery.unanswered_freshness_queries(), delivery.take_nodes_with_withdrawn_query()),
        (vec![(node.clone(), first.clone())], vec![])
    );
    assert_eq!(
        delivery.unwritten_freshness_queries(8, at + interval * 2),
        [],
        "the worker is asked one of them at a time"
    );
    // A rejected instance's question is ignored.
    hear(&mut delivery, Some(&third), (&StartId::from_random([3; 16]), CallerKind::Refused), at + interval);
    assert_eq!(delivery.queries.get(node).map(Vec::len), Some(2));
    let answer = |nonce: &Nonce| {
        let answer = FreshnessAnswer {
            fleet: world.fleet,
            node_id: node.clone(),
            nonce: nonce.clone(),
            bundle_version: 3,
            roster_version: 5,
            time: NOW,
            labels: None,
            register: None,
            schedules: None,
            checks: Default::default(),
        };
        SignedFreshness::sign(&answer, &world.ca.worker_key).unwrap()
    };
    delivery.record_freshness_answer(node.clone(), first.clone(), answer(&first), at + interval / 2);
    assert_eq!(delivery.take_nodes_with_withdrawn_query(), [], "the other one's question takes its place");
    assert_eq!(delivery.unwritten_freshness_queries(8, at + interval / 2), [], "each is a write");
    let signed = world.order(OrderKind::SshKey);
    let order = Arc::new(PendingOrder::new(signed.id(), OrderKind::SshKey, None, signed));
    delivery.set_pending_orders([(node.clone(), vec![order])].into(), BTreeMap::new());
    assert_eq!(delivery.unwritten_freshness_queries(8, at + interval / 2).len(), 1, "unless an owner waits for it");
    delivery.set_pending_orders(BTreeMap::new(), BTreeMap::new());
    assert_eq!(delivery.unwritten_freshness_queries(8, at + interval), [(node.clone(), second.clone())]);
    delivery.mark_query_written(node, &second, at + interval);
    assert_eq!(delivery.freshness_delivered_at(node), None);
    assert_eq!(hear(&mut delivery, Some(&first), ours, at + interval), Some(answer(&first)));
    assert_eq!(delivery.freshness_delivered_at(node), Some(NOW));
    delivery.record_freshness_answer(node.clone(), second.clone(), answer(&second), at + interval);
    assert_eq!(
        delivery.take_nodes_with_withdrawn_query(),
        std::slice::from_ref(node),
        "an answered request is removed"
    );
    hear(&mut delivery, None, ours, at + interval);
    assert_eq!(hear(&mut delivery, Some(&second), theirs, at + interval), Some(answer(&second)));
    assert_eq!(hear(&mut delivery, Some(&first), ours, at + interval), Some(answer(&first)));
    // They expire.
    hear(&mut delivery, Some(&third), ours, at + interval);
    let end = at + interval + FRESHNESS_QUERY_LIFETIME;
    delivery.prune_stale_state(end - Duration::from_nanos(1), |_| true);
    assert_eq!((delivery.queries.len(), delivery.answers.len()), (1, 1));
    delivery.prune_stale_state(end, |_| true);
    assert_eq!((delivery.queries.len(), delivery.answers.len(), delivery.written.len()), (0, 0, 0));
    assert_eq!(delivery.freshness_delivered_at(node), Some(NOW), "a node keeps it for a day");
    assert_eq!(delivery.take_nodes_with_withdrawn_query(), std::slice::from_ref(node));
}

/// However often someone with the key starts a new instance, a waiting question stays, and their number is bounded.
#[test]
fn queries_are_per_instance_and_bounded_per_node() {
    let world = OrderWorld::new(NOW);
    let node = &world.node.node_id;
    let mut delivery = DeliveryState::default();
    let at = Duration::from_secs(3600);
    let ask = |delivery: &mut DeliveryState, start: u8, nonce: u8, at| {
        let (start, nonce) = (StartId::from_random([start; 16]), Nonce::from_bytes(&[nonce; 32]));
        delivery.on_heartbeat(
            node,
            &report_with_nonce(Some(&nonce)),
            &caller(Some(&start), CallerKind::Sole, all_kinds()),
            NOW,
            at,
        );
    };
    ask(&mut delivery, 1, 1, at);
    for other in 2..200 {
        ask(&mut delivery, other, other, at + Duration::from_secs(1));
    }
    let open = |delivery: &DeliveryState| {
        let queries = delivery.queries.get(node).into_iter().flatten();
        queries.map(|question| question.nonce.clone()).collect::<Vec<_>>()
    };
    let nonce = |byte| Nonce::from_bytes(&[byte; 32]);
    assert_eq!(open(&delivery), [1, 2, 3, 4].map(nonce));
    // An instance's next question replaces its previous one, but only after the write interval.
    ask(&mut delivery, 1, 201, at + FRESHNESS_QUERY_INTERVAL - Duration::from_nanos(1));
    assert_eq!(open(&delivery), [1, 2, 3, 4].map(nonce));
    ask(&mut delivery, 1, 201, at + FRESHNESS_QUERY_INTERVAL);
    assert_eq!(open(&delivery), [201, 2, 3, 4].map(nonce));
    assert_eq!(delivery.unwritten_freshness_queries(8, at), [(node.clone(), nonce(2))], "who waits longest");
}

#[test]
fn oldest_query_is_written_first() {
    let nodes: Vec<NodeId> = (0..9).map(|n| format!("{n:032x}").parse().unwrap()).collect();
    let (honest, bad) = nodes.split_last().unwrap();
    let [first, second, _] = nonces();
    let mut delivery = DeliveryState::default();
    let hear = |delivery: &mut DeliveryState, node: &NodeId, nonce: &Nonce, at| {
        delivery.on_heartbeat(
            node,
            &report_with_nonce(Some(nonce)),
            &caller(None, CallerKind::Sole, all_kinds()),
            NOW,
            at,
        );
    };
    let at = Duration::from_secs(3600);
    hear(&mut delivery, honest, &first, at);
    // They ask another one as soon as they may.
    for (nonce, at) in [(&first, at), (&second, at + FRESHNESS_QUERY_INTERVAL)] {
        bad.iter().for_each(|node| hear(&mut delivery, node, nonce, at));
    }
    assert_eq!(delivery.unwritten_freshness_queries(8, at)[0], (honest.clone(), first));
    assert_eq!(delivery.unwritten_freshness_queries(8, at).len(), 8);
}
