//! Tests of the connection limits.

use super::super::unproven::GRACE;
use super::*;

fn gate(max: usize, per_source: usize, reserved: usize) -> Arc<ConnectionGate> {
    ConnectionGate::new(ConnectionLimits { max, per_source, reserved }, vec!["10.9.0.0/16".parse().unwrap()])
}

fn ip(last: u32) -> IpAddr {
    IpAddr::V4(std::net::Ipv4Addr::from_bits(0x0a00_0000 + last))
}

impl ConnectionGate {
    fn acquire_from(self: &Arc<Self>, from: IpAddr, now: Instant) -> Option<ConnectionPermit> {
        self.try_acquire(SocketAddr::new(from, 40_000), now)
    }
}

#[tokio::test(start_paused = true)]
async fn root_gets_through_a_flood_from_its_address() {
    let (gate, now) = (gate(100, 8, 10), Instant::now());
    gate.seed_known_sources([ip(1)], now);
    let flood: Vec<_> = (0..150).filter_map(|_| gate.acquire_from(ip(1), now)).collect();
    while flood[0].try_take_rate_token(ip(1), now) {}
    assert!(gate.acquire_from(ip(1), now).is_none());
    let agent = gate.try_acquire(SocketAddr::new(ip(1), 1023), now).unwrap();
    assert!(agent.try_take_rate_token(ip(1), now) && !is_evicted(&agent).await);
    assert_ne!(agent.budget_account(ip(1), now), flood[0].budget_account(ip(1), now));
}

fn is_known(gate: &ConnectionGate, address: IpAddr) -> bool {
    lock(&gate.slots).fresh_known_source(Source::from_address(address), Instant::now()).is_some()
}

async fn is_evicted(permit: &ConnectionPermit) -> bool {
    tokio::time::timeout(Duration::ZERO, permit.wait_for_eviction()).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn full_gate_evicts_only_unauthenticated_connections() {
    let gate = gate(5, 8, 1);
    let now = Instant::now();
    let [node, first, second] = [ip(1000); 3].map(|from| gate.acquire_from(from, now).unwrap());
    node.mark_authenticated(ip(1000), Some("node"), Allowance::Machine, now);
    let [third, fourth] = [ip(2000), ip(3000)].map(|from| gate.acquire_from(from, now).unwrap());
    let newcomer = gate.acquire_from(ip(4000), now).unwrap();
    assert!(is_evicted(&first).await);
    for permit in [&node, &second, &third, &fourth, &newcomer] {
        assert!(!is_evicted(permit).await);
    }
    // A call that was under way cannot win the slot back.
    first.mark_authenticated(ip(1000), Some("node"), Allowance::Machine, now);
    drop(first);
    assert_eq!(gate.connection_counts().all, 5);
    drop((node, second, third, fourth, newcomer));
    assert_eq!(gate.connection_counts().all, 0);
}

#[tokio::test(start_paused = true)]
async fn source_at_its_limit_loses_its_oldest_connection() {
    let gate = gate(100, 4, 25);
    gate.seed_known_sources([ip(1)], Instant::now());
    let connect = || gate.acquire_from(ip(1), Instant::now());
    let idle = [(); 4].map(|()| connect().unwrap());
    assert!(connect().is_none(), "they have a moment to authenticate");
    tokio::time::advance(GRACE).await;
    let agent = connect().unwrap();
    assert!(is_evicted(&idle[0]).await && !is_evicted(&idle[1]).await);
    let reopened: Vec<_> = std::iter::from_fn(connect).collect();
    assert_eq!((reopened.len(), is_evicted(&agent).await), (3, false));
}

#[tokio::test(start_paused = true)]
async fn flood_leaves_reserved_slots_to_known_addresses() {
    let gate = gate(100, 8, 25);
    let node = gate.acquire_from(ip(1), Instant::now()).unwrap();
    node.mark_authenticated(ip(1), Some("node"), Allowance::Machine, Instant::now());
    drop(node);
    let flood: Vec<_> = (0..10_000).filter_map(|n| gate.acquire_from(ip(1000 + n % 50), Instant::now())).collect();
    assert_eq!(gate.connection_counts().all, 75, "strangers get none of the share");
    let known: Vec<_> = (0..100).filter_map(|_| gate.acquire_from(ip(1), Instant::now())).collect();
    assert_eq!(known.len(), 8, "a known address has its own limit still");
    assert_eq!(gate.take_refusals(), Some((10_000 - 75 + 92, Source::from_address(ip(1)))));
    drop((flood, known));
    assert_eq!(gate.connection_counts().all, 0, "all slots are free again");
    tokio::time::advance(KNOWN_FOR).await;
    assert!(!is_known(&gate, ip(1)), "after ten minutes it is a stranger");
}

#[tokio::test(start_paused = true)]
async fn node_addresses_stay_known_across_restart() {
    let gate = gate(8, 8, 4);
    gate.seed_known_sources([ip(1), "::ffff:10.0.0.2".parse().unwrap()], Instant::now());
    let _flood: Vec<_> = (0..100).filter_map(|n| gate.acquire_from(ip(1000 + n), Instant::now())).collect();
    assert!(gate.acquire_from(ip(1), Instant::now()).is_some() && gate.acquire_from(ip(2), Instant::now()).is_some());
    assert!(is_known(&gate, ip(1)) && is_known(&gate, ip(2)) && !is_known(&gate, ip(3)));
    tokio::time::advance(KNOWN_FOR).await;
    assert!(!is_known(&gate, ip(1)), "not for longer than any other");
    gate.seed_known_sources((0..50_000).map(|n| ip(2000 + n)), Instant::now());
    assert!(lock(&gate.slots).known.len() <= KNOWN_MAX);
}

#[tokio::test(start_paused = true)]
async fn authenticated_connection_frees_a_stranger_slot() {
    let gate = gate(4, 4, 2);
    let now = Instant::now();
    let first = gate.acquire_from(ip(1), now).unwrap();
    let _second = gate.acquire_from(ip(2), now).unwrap();
    assert!(gate.acquire_from(ip(3), now).is_none());
    first.mark_authenticated(ip(1), Some("node"), Allowance::Machine, now);
    let _third = gate.acquire_from(ip(3), now).unwrap();
    assert!(gate.acquire_from(ip(4), now).is_none());
    drop(first);
    assert!(gate.acquire_from(ip(4), now).is_none(), "it was not counted among strangers when it left");
}

#[tokio::test(start_paused = true)]
async fn mapped_addresses_share_a_limit_and_proxies_have_none() {
    let gate = gate(10, 1, 5);
    let now = Instant::now();
    let _one = gate.acquire_from("10.0.0.1".parse().unwrap(), now).unwrap();
    assert!(gate.acquire_from("::ffff:10.0.0.1".parse().unwrap(), now).is_none());
    let many: Vec<_> = (0..20).filter_map(|_| gate.acquire_from("10.9.0.1".parse().unwrap(), now)).collect();
    assert_eq!(many.len(), 9, "every free slot");
}

#[tokio::test(start_paused = true)]
async fn proxy_that_has_every_slot_locks_nobody_out() {
    let gate = gate(10, 1, 5);
    let now = Instant::now();
    gate.seed_known_sources([ip(1)], now);
    let proxied: Vec<_> = (0..10).map(|_| gate.acquire_from("10.9.0.1".parse().unwrap(), now).unwrap()).collect();
    let _direct = [ip(1), ip(2)].map(|from| gate.acquire_from(from, now).unwrap());
    drop(proxied);
    assert_eq!(gate.connection_counts().all, 2);
}

#[tokio::test(start_paused = true)]
async fn ipv6_64_prefix_counts_as_one_source() {
    let gate = gate(100, 8, 25);
    let now = Instant::now();
    let from = |n: u128| IpAddr::V6(std::net::Ipv6Addr::from_bits((0x2001_0db8_u128 << 96) | n));
    let permits: Vec<_> = (0..1000).filter_map(|n| gate.acquire_from(from(n), now)).collect();
    assert_eq!(permits.len(), 8);
    assert!(gate.acquire_from(from(1 << 64), now).is_some());
}

#[tokio::test(start_paused = true)]
async fn connections_behind_one_address_are_limited_per_node() {
    let gate = gate(1000, 64, 25);
    let now = Instant::now();
    let prove = |name: &str| {
        let permit = gate.acquire_from(ip(1), now)?;
        permit.mark_authenticated(ip(1), Some(name), Allowance::Machine, now);
        Some(permit)
    };
    let rack: Vec<_> = (0..80).filter_map(|n| prove(&format!("node{}", n / 2))).collect();
    assert_eq!(rack.len(), 80);
    let strangers: Vec<_> = (0..100).filter_map(|_| gate.acquire_from(ip(1), now)).collect();
    assert_eq!(strangers.len(), 64, "what proved somebody takes none of their places");
    drop(strangers);
    // One key can authenticate any number of connections, but only a few count against it alone.
    let one: Vec<_> = (0..500).filter_map(|_| prove("one")).collect();
    assert_eq!(one.len(), Allowance::Machine.connections() + 64);
    drop((rack, one));
    let slots = lock(&gate.slots);
    assert_eq!((slots.all, slots.strangers.len(), slots.neighbors.len()), (0, 0, 0), "all places come back");
}

#[tokio::test(start_paused = true)]
async fn calls_are_limited_per_source_or_per_node() {
    let gate = gate(1000, 64, 25);
    let now = Instant::now();
    let calls = |permit: &ConnectionPermit, from: u32, at| {
        (0..2000).filter(|_| permit.try_take_rate_token(ip(from), at)).count()
    };
    let [stranger, node, second] = [1; 3].map(|from| gate.acquire_from(ip(from), now).unwrap());
    node.mark_authenticated(ip(1), Some("node"), Allowance::Machine, now);
    // A connection also counts as a call.
    assert_eq!(calls(&gate.acquire_from(ip(2), now).unwrap(), 2, now), 255, "of a source that is not known");
    assert_eq!(calls(&stranger, 1, now), 256, "a source that became known has a count of its own");
    assert!(gate.acquire_from(ip(1), now).is_none());
    assert_eq!(calls(&second, 1, now), 0, "another connection of the source has no calls of its own");
    assert_eq!(calls(&node, 1, now), 400);
    second.mark_authenticated(ip(1), Some("node"), Allowance::Machine, now);
    assert_eq!(calls(&second, 1, now), 0, "nor has another one of the node");
    assert_eq!(calls(&gate.acquire_from(ip(3), now).unwrap(), 3, now), 255);
    assert_eq!(calls(&stranger, 1, now + Duration::from_secs(1)), 64);
    // Behind a proxy, its clients are counted.
    let proxy = gate.acquire_from("10.9.0.1".parse().unwrap(), now).unwrap();
    proxy.mark_authenticated(ip(5), Some("node"), Allowance::Machine, now);
    assert_eq!((calls(&proxy, 5, now), calls(&proxy, 6, now)), (256, 256));
}

fn net(n: u32) -> IpAddr {
    IpAddr::V6(std::net::Ipv6Addr::from_bits((0x2001_0db8_u128 << 96) | (u128::from(n) << 64)))
}

#[tokio::test(start_paused = true)]
async fn many_strangers_cannot_lock_out_known_sources() {
    let gate = gate(2048, 64, 512);
    let now = Instant::now();
    gate.seed_known_sources([ip(1)], now);
    let node = gate.acquire_from(ip(2), now).unwrap();
    node.mark_authenticated(ip(2), Some("node"), Allowance::Machine, now);
    drop(node);
    let fill = || (0..20_000).filter(|n| gate.acquire_from(net(*n), Instant::now()).is_some()).count();
    fill();
    for _ in 0..5 {
        tokio::time::advance(Duration::from_millis(20)).await;
        fill();
        assert!(gate.acquire_from(ip(3), Instant::now()).is_some(), "a stranger from another network comes in");
        for known in [ip(1), ip(2)] {
            let permit = gate.acquire_from(known, Instant::now()).expect("a known source comes in");
            assert!(permit.try_take_rate_token(known, Instant::now()), "and asks for a challenge");
        }
    }
    let again = (0..1000).filter(|_| gate.acquire_from(ip(1), Instant::now()).is_some()).count();
    assert!((240..=256).contains(&again), "it has the same rate as any: {again}");
}

#[tokio::test(start_paused = true)]
async fn reconnecting_does_not_reset_the_call_limit() {
    let gate = gate(1000, 64, 25);
    let calls = || {
        let now = Instant::now();
        let permit = gate.acquire_from(ip(1), now).unwrap();
        permit.mark_authenticated(ip(1), Some("node"), Allowance::Machine, now);
        (0..2000).filter(|_| permit.try_take_rate_token(ip(1), now)).count()
    };
    assert_eq!((calls(), calls(), calls()), (400, 0, 0));
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!((calls(), calls()), (100, 0));
}

#[tokio::test(start_paused = true)]
async fn commands_of_a_person_cost_their_source_nothing() {
    let commands = |allowance| {
        let (gate, now) = (gate(1000, 64, 25), Instant::now());
        let command = |_: &u32| {
            let permit =
                gate.acquire_from(ip(1), now).filter(|permit| (0..2).all(|_| permit.try_take_rate_token(ip(1), now)));
            permit.map(|permit| permit.mark_authenticated(ip(1), Some("alice"), allowance, now)).is_some()
        };
        (0..5000).take_while(command).count()
    };
    // Their own rate is the limit, and after it the source's.
    assert_eq!([Allowance::Machine, Allowance::Person].map(commands), [1 + 256 / 3, 1 + (4000 + 256) / 3 - 1]);
}

#[tokio::test(start_paused = true)]
async fn proxied_node_is_known_by_its_own_address() {
    let gate = gate(1000, 64, 25);
    let now = Instant::now();
    let at: IpAddr = "10.9.0.1".parse().unwrap();
    let proxy = gate.acquire_from(at, now).unwrap();
    assert!(!is_known(&gate, ip(5)));
    proxy.mark_authenticated(ip(5), Some("node"), Allowance::Machine, now);
    proxy.mark_authenticated(at, Some("other"), Allowance::Machine, now);
    assert!(is_known(&gate, ip(5)));
    assert!(!is_known(&gate, ip(6)), "other clients of the proxy stay unknown");
    assert!(!lock(&gate.slots).known.contains_key(&Source::from_address(at)), "nor is the proxy");
}

#[tokio::test(start_paused = true)]
async fn known_sources_per_node_are_bounded_oldest_evicted() {
    let gate = gate(2048, 64, 512);
    let now = Instant::now();
    let prove = |n: u32| {
        gate.acquire_from(net(n), now)
            .map(|permit| permit.mark_authenticated(net(n), Some("node"), Allowance::Machine, now))
    };
    let known =
        || (0..32).filter(|n| lock(&gate.slots).known.contains_key(&Source::from_address(net(*n)))).collect::<Vec<_>>();
    for n in [0, 1, 2, 3, 0, 4] {
        prove(n).unwrap();
    }
    assert_eq!(known(), [0, 2, 3, 4], "the one proven longest ago is forgotten");
    // It stays known if another identity also authenticated from it.
    gate.acquire_from(net(2), now).unwrap().mark_authenticated(net(2), Some("other"), Allowance::Machine, now);
    prove(5).unwrap();
    prove(6).unwrap();
    assert_eq!(known(), [0, 2, 4, 5, 6]);
    let mut permits = Vec::new();
    for n in 100..132 {
        let _ = prove(n);
        permits.extend((0..64).filter_map(|_| gate.acquire_from(net(n), now)));
    }
    let places = gate.connection_counts();
    assert!(places.all - places.unknown <= 4 * 64, "{places:?}");
    // Waiting does not help, and neither does authenticating on each connection.
    permits.truncate(4 * 64);
    tokio::time::advance(KNOWN_FOR).await;
    let now = Instant::now();
    for n in 200..232 {
        for _ in 0..64 {
            let Some(permit) = gate.acquire_from(net(n), now) else { break };
            permit.mark_authenticated(net(n), Some("node"), Allowance::Machine, now);
            permits.push(permit);
        }
    }
    let places = gate.connection_counts();
    assert!(places.all - places.unknown <= 4 * 64 + 16, "{places:?}");
    gate.seed_known_sources([ip(1)], now);
    assert!(gate.acquire_from(ip(1), now).is_some(), "another node finds a place");
    drop(permits);
    let slots = lock(&gate.slots);
    assert_eq!((slots.all, slots.strangers.len(), slots.neighbors.len()), (0, 0, 0), "all places come back");
}

#[tokio::test(start_paused = true)]
async fn authenticated_node_has_one_budget_across_sources() {
    use crate::http::state::{Peer, budget_account};
    let gate = gate(1000, 64, 25);
    let now = Instant::now();
    let whose = |n: u32, name: Option<&str>| {
        let permit = gate.acquire_from(net(n), now).unwrap();
        if name.is_some() {
            permit.mark_authenticated(net(n), name, Allowance::Machine, now);
        }
        let peer = Peer::Network(Arc::new(permit), net(n));
        (budget_account(&peer, Some(net(n))), peer)
    };
    let all: Vec<_> =
        (0..Allowance::Machine.connections()).map(|n| whose(u32::try_from(n).unwrap(), Some("node"))).collect();
    assert!(all.iter().all(|(one, _)| *one == all[0].0), "{all:?}");
    assert_ne!(whose(0, Some("other")).0, all[0].0, "another node of the source has its own");
    assert!(matches!(whose(14, None).0, BudgetAccount::Known(_)));
    assert_eq!(whose(14, None).0, whose(15, None).0, "the addresses of one node have one share");
    assert_eq!(whose(99, None).0, BudgetAccount::Stranger(Source::from_address(net(99))));
}

#[tokio::test(start_paused = true)]
async fn principals_are_bounded_and_expire() {
    let gate = gate(100, 64, 25);
    let proxy = gate.acquire_from("10.9.0.1".parse().unwrap(), Instant::now()).unwrap();
    let prove =
        |n: u32| proxy.mark_authenticated(net(n), Some(&format!("node{n}")), Allowance::Machine, Instant::now());
    let sizes = || {
        let slots = lock(&gate.slots);
        (slots.by_principal.len(), slots.known.len())
    };
    (0..20_480).for_each(prove);
    assert_eq!(sizes(), (MACHINES_MAX, MACHINES_MAX), "the largest fleet fits");
    (20_480..50_000).for_each(prove);
    assert_eq!(sizes(), (KNOWN_MAX, KNOWN_MAX));
    tokio::time::advance(KNOWN_FOR).await;
    prove(50_000);
    assert_eq!(sizes(), (1, 1));
}
