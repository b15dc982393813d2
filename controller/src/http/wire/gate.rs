//! Connection limits, and how connections are shared (H-2).
//!
//! A share is reserved for addresses from which a node recently authenticated, so a flood from elsewhere costs no known
//! node a heartbeat. Dropping the [`ConnectionPermit`] releases the slot, however a connection ends.
//!
//! A connection counts against its source until a call on it authenticates, and then against that identity, so that a
//! rack of servers behind one address is not throttled. Calls are counted the same way, and those of known addresses
//! separately from strangers'.
//!
//! Each identity can make only a few addresses known, so a node with many addresses cannot take a larger share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use lucia_proto::base::limits::SOURCES_MAX;
use tokio::time::Instant;

use crate::config::{ConnectionLimits, Network};
use crate::lock::lock;
use crate::metrics::ConnectionCounts;
use crate::source::{Rate, Source, TokenBucket, TokenBuckets};

/// How long an address stays known after a node authenticated from it: many heartbeats, or an outage of some minutes.
const KNOWN_FOR: Duration = Duration::from_secs(600);
/// Maximum known addresses and identities: somewhat more than the maximum number of nodes.
const KNOWN_MAX: usize = 16 * 1024;
/// Known addresses per node or person. All tokens together count as one.
const KNOWN_PER_PRINCIPAL: usize = 4;
/// Interval between sweeps for expired entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Connections per node or person that do not count against their source. A node uses two or three, as does each of its
/// clones.
const CONNECTIONS_PER_PRINCIPAL: usize = 16;
/// In this window a source may make four calls per allowed connection, also in one burst.
const CALLS_WINDOW: Duration = Duration::from_secs(4);

/// The connection slots.
#[derive(Debug)]
pub(crate) struct ConnectionGate {
    limits: ConnectionLimits,
    proxies: Vec<Network>,
    slots: Mutex<ConnectionSlots>,
    /// The call rate of one unauthenticated source or one authenticated identity.
    rate: Rate,
    /// The strangers' buckets. Known sources have their own, which strangers cannot exhaust.
    calls: Mutex<TokenBuckets<Source>>,
    begun: Instant,
    refused: AtomicU64,
    /// Like `refused`, but never reset.
    refused_total: AtomicU64,
}

#[derive(Debug)]
struct ConnectionSlots {
    all: usize,
    unknown: usize,
    /// Connections that have not authenticated yet.
    by_source: BTreeMap<Source, usize>,
    /// Recently authenticated identities, connected or not. Tokens share a name that no one else can have.
    by_principal: BTreeMap<String, PrincipalEntry>,
    known: BTreeMap<Source, KnownSource>,
    /// The buckets of known sources. A bucket outlives its source's known status.
    known_calls: TokenBuckets<Source>,
    swept: Option<Instant>,
    /// The number of the newest prover.
    number: u64,
}

#[derive(Debug)]
struct KnownSource {
    seen: Instant,
    /// How many [`PrincipalEntry::sources`] contain it. Zero if a node called from it before the start.
    references: usize,
}

impl KnownSource {
    fn new(last_seen: Instant) -> Self {
        Self { seen: last_seen, references: 0 }
    }

    fn is_fresh(&self, now: Instant) -> bool {
        now.duration_since(self.seen) < KNOWN_FOR
    }
}

#[derive(Debug)]
struct PrincipalEntry {
    principal: Arc<Principal>,
    /// The sources it made known, least recently used first. Each is in `known`.
    sources: Vec<Source>,
}

impl ConnectionSlots {
    const fn new(rate: Rate) -> Self {
        Self {
            all: 0,
            unknown: 0,
            by_source: BTreeMap::new(),
            by_principal: BTreeMap::new(),
            known: BTreeMap::new(),
            // Twice the number of known sources, so that none has to share a bucket.
            known_calls: TokenBuckets::new(rate, 2 * KNOWN_MAX),
            swept: None,
            number: 0,
        }
    }

    fn release_source_slot(&mut self, source: Source) {
        if let Some(count) = self.by_source.get_mut(&source) {
            *count -= 1;
            if *count == 0 {
                self.by_source.remove(&source);
            }
        }
    }

    fn fresh_known_source(&self, source: Source, now: Instant) -> Option<&KnownSource> {
        self.known.get(&source).filter(|known| known.is_fresh(now))
    }

    /// Whether `name` is in the table of authenticated identities, or can be added.
    fn try_register_principal(&mut self, name: &str, now: Instant, uptime: Duration) -> bool {
        if self.by_principal.contains_key(name) {
            return true;
        }
        if self.by_principal.len() >= KNOWN_MAX {
            self.remove_expired_entries(now, uptime);
        }
        if self.by_principal.len() >= KNOWN_MAX {
            return false;
        }
        self.number += 1;
        let principal = Arc::new(Principal { number: self.number, calls: TokenBucket::default() });
        self.by_principal.insert(name.to_owned(), PrincipalEntry { principal, sources: Vec::new() });
        true
    }

    /// Marks `source` as known through `principal_name`, which must have an entry, and returns whether it is now known. At the
    /// limit the least recently used source is evicted, but never one with unauthenticated connections: those would
    /// stay open in addition to the next source's.
    fn try_mark_source_known(&mut self, principal_name: &str, source: Source, now: Instant, uptime: Duration) -> bool {
        if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&source) {
            self.remove_expired_entries(now, uptime);
        }
        let was_known = self.fresh_known_source(source, now).is_some();
        let Some(proven) = self.by_principal.get_mut(principal_name) else { return was_known };
        if let Some(at) = proven.sources.iter().position(|one| *one == source) {
            if let Some(newest) = proven.sources.get_mut(at..) {
                newest.rotate_left(1);
            }
        } else {
            if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&source) {
                return false;
            }
            if proven.sources.len() >= KNOWN_PER_PRINCIPAL {
                let idle = proven.sources.iter().position(|one| !self.by_source.contains_key(one));
                let Some(at) = idle else { return was_known };
                let oldest = proven.sources.remove(at);
                if let Some(known) = self.known.get_mut(&oldest) {
                    known.references = known.references.saturating_sub(1);
                    if known.references == 0 {
                        self.known.remove(&oldest);
                    }
                }
            }
            proven.sources.push(source);
            self.known.entry(source).or_insert_with(|| KnownSource::new(now)).references += 1;
        }
        if let Some(known) = self.known.get_mut(&source) {
            known.seen = now;
        }
        true
    }

    /// Forgets expired sources, and identities with no source, no connection and a full bucket.
    fn remove_expired_entries(&mut self, now: Instant, uptime: Duration) {
        if self.swept.is_some_and(|swept| now.duration_since(swept) < SWEEP_INTERVAL) {
            return;
        }
        self.swept = Some(now);
        self.known.retain(|source, known| known.is_fresh(now) || self.by_source.contains_key(source));
        self.by_principal.retain(|_, proven| {
            proven.sources.retain(|source| self.known.contains_key(source));
            let connected = Arc::strong_count(&proven.principal) > 1;
            connected || !proven.sources.is_empty() || !proven.principal.calls.is_full(uptime)
        });
    }
}

/// A recently authenticated node or person, shared with their connections.
#[derive(Debug)]
struct Principal {
    number: u64,
    calls: TokenBucket,
}

/// A connection slot, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    gate: Arc<ConnectionGate>,
    source: Source,
    /// A trusted proxy, which represents many clients.
    is_proxy: bool,
    unknown: Mutex<bool>,
    principal: OnceLock<Arc<Principal>>,
}

impl ConnectionGate {
    pub(crate) fn new(limits: ConnectionLimits, trusted_proxies: Vec<Network>) -> Arc<Self> {
        let most = u32::try_from(limits.per_source.saturating_mul(4)).unwrap_or(u32::MAX);
        let rate = Rate::new(most, CALLS_WINDOW);
        Arc::new(Self {
            limits,
            proxies: trusted_proxies,
            slots: Mutex::new(ConnectionSlots::new(rate)),
            rate,
            calls: Mutex::new(TokenBuckets::new(rate, SOURCES_MAX)),
            begun: Instant::now(),
            refused: AtomicU64::new(0),
            refused_total: AtomicU64::new(0),
        })
    }

    /// Takes a slot for a connection, if one is free. A trusted proxy represents many clients, so it has no limit of
    /// its own and counts as known.
    pub(crate) fn try_acquire(self: &Arc<Self>, from: IpAddr, now: Instant) -> Option<ConnectionPermit> {
        let proxy = self.proxies.iter().any(|network| network.contains(from.to_canonical()));
        let source = Source::from_address(from);
        let mut slots = lock(&self.slots);
        let known = proxy || slots.fresh_known_source(source, now).is_some();
        let from_here = slots.by_source.get(&source).copied().unwrap_or(0);
        let for_unknown = self.limits.max.saturating_sub(self.limits.reserved);
        if slots.all >= self.limits.max
            || (!known && slots.unknown >= for_unknown)
            || (!proxy && from_here >= self.limits.per_source)
            // A handshake counts as a call, so reconnecting after a 429 gains nothing.
            || (!proxy && !self.try_take_source_rate_token(&mut slots, source, now))
        {
            self.refused.fetch_add(1, Ordering::Relaxed);
            self.refused_total.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        slots.all += 1;
        slots.unknown += usize::from(!known);
        if !proxy {
            slots.by_source.insert(source, from_here + 1);
        }
        let (unknown, principal) = (Mutex::new(!known), OnceLock::new());
        Some(ConnectionPermit { gate: Arc::clone(self), source, is_proxy: proxy, unknown, principal })
    }

    /// Counts an unauthenticated call from this source. Returns whether it is within the rate.
    fn try_take_source_rate_token(&self, slots: &mut ConnectionSlots, source: Source, now: Instant) -> bool {
        let since = self.uptime_at(now);
        if slots.fresh_known_source(source, now).is_some() {
            return slots.known_calls.try_take_token(&source, since);
        }
        lock(&self.calls).try_take_token(&source, since)
    }

    fn uptime_at(&self, now: Instant) -> Duration {
        now.duration_since(self.begun)
    }

    /// Marks the addresses that nodes used before the start as known, so that a flood during a restart does not lock
    /// the fleet out.
    pub(crate) fn seed_known_sources(&self, addresses: impl IntoIterator<Item = IpAddr>, now: Instant) {
        let mut slots = lock(&self.slots);
        let room = KNOWN_MAX.saturating_sub(slots.known.len());
        for address in addresses.into_iter().take(room) {
            slots.known.entry(Source::from_address(address)).or_insert_with(|| KnownSource::new(now)).seen = now;
        }
    }

    pub(crate) fn connection_counts(&self) -> ConnectionCounts {
        let slots = lock(&self.slots);
        let refused = self.refused_total.load(Ordering::Relaxed);
        ConnectionCounts { all: slots.all, unknown: slots.unknown, max: self.limits.max, refused }
    }

    pub(crate) fn take_refused_count(&self) -> u64 {
        self.refused.swap(0, Ordering::Relaxed)
    }
}

impl ConnectionPermit {
    /// Whether a node authenticated from `source` recently, or on this connection. A proxy is known, but that does not
    /// extend to its clients.
    pub(crate) fn is_known_source(&self, source: IpAddr, now: Instant) -> bool {
        let slots = lock(&self.gate.slots);
        let source = Source::from_address(source);
        let own = source == self.source && !*lock(&self.unknown);
        own || slots.fresh_known_source(source, now).is_some()
    }

    /// Returns the unique number of the identity authenticated on this connection, or `None` behind a proxy.
    pub(crate) fn principal_number(&self) -> Option<u64> {
        self.principal.get().map(|principal| principal.number)
    }

    /// Whether another call from `from` on this connection is within the rate. An authenticated identity has its own
    /// rate; all other callers from one source share one.
    pub(crate) fn try_take_rate_token(&self, from: IpAddr, now: Instant) -> bool {
        match self.principal.get() {
            Some(principal) => principal.calls.try_take_token(self.gate.rate, self.gate.uptime_at(now)),
            None => self.gate.try_take_source_rate_token(&mut lock(&self.gate.slots), Source::from_address(from), now),
        }
    }

    /// Records that a call from `from` authenticated a node or a member of the roster. `principal_name` is `None` for a token.
    /// Within their limits, the source becomes known and this slot no longer counts as a stranger's. A proxy does not
    /// become known through its clients.
    pub(crate) fn mark_authenticated(&self, from: IpAddr, principal_name: Option<&str>, now: Instant) {
        let source = if self.is_proxy { Source::from_address(from) } else { self.source };
        let since = self.gate.uptime_at(now);
        let mut guard = lock(&self.gate.slots);
        let slots = &mut *guard;
        let listed = principal_name.unwrap_or_default();
        if !slots.try_register_principal(listed, now, since) {
            return;
        }
        if principal_name.is_some()
            && !self.is_proxy
            && self.principal.get().is_none()
            && let Some(proven) = slots.by_principal.get(listed)
            // Each of its connections holds one reference, and so does the table.
            && Arc::strong_count(&proven.principal) <= CONNECTIONS_PER_PRINCIPAL
            && self.principal.set(Arc::clone(&proven.principal)).is_ok()
        {
            slots.release_source_slot(self.source);
        }
        let is_proxy_itself = self.is_proxy && source == self.source;
        let known = !is_proxy_itself && slots.try_mark_source_known(listed, source, now, since);
        let mut unknown = lock(&self.unknown);
        if *unknown && (known || self.principal.get().is_some()) {
            *unknown = false;
            slots.unknown = slots.unknown.saturating_sub(1);
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut slots = lock(&self.gate.slots);
        slots.all = slots.all.saturating_sub(1);
        let unknown = lock(&self.unknown);
        slots.unknown = slots.unknown.saturating_sub(usize::from(*unknown));
        if !self.is_proxy && self.principal.get().is_none() {
            slots.release_source_slot(self.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate(max: usize, per_source: usize, reserved: usize) -> Arc<ConnectionGate> {
        ConnectionGate::new(ConnectionLimits { max, per_source, reserved }, vec!["10.9.0.0/16".parse().unwrap()])
    }

    fn ip(last: u32) -> IpAddr {
        IpAddr::V4(std::net::Ipv4Addr::from_bits(0x0a00_0000 + last))
    }

    // spec: HT-8
    #[tokio::test(start_paused = true)]
    async fn h_2_flood_leaves_reserved_slots_to_known_addresses() {
        let gate = gate(100, 8, 25);
        let node = gate.try_acquire(ip(1), Instant::now()).unwrap();
        node.mark_authenticated(ip(1), Some("node"), Instant::now());
        drop(node);
        let flood: Vec<_> = (0..10_000).filter_map(|n| gate.try_acquire(ip(1000 + n % 50), Instant::now())).collect();
        assert_eq!(flood.len(), 75);
        assert!(gate.try_acquire(ip(2), Instant::now()).is_none(), "a stranger gets none of the share");
        let known: Vec<_> = (0..100).filter_map(|_| gate.try_acquire(ip(1), Instant::now())).collect();
        assert_eq!(known.len(), 8, "a known address has its own limit still");
        assert_eq!(gate.take_refused_count(), 10_000 - 75 + 1 + 92);
        drop(flood);
        assert!(gate.try_acquire(ip(2), Instant::now()).is_some(), "places come back");
        drop(known);
        tokio::time::advance(KNOWN_FOR).await;
        let _flood: Vec<_> = (0..100).filter_map(|n| gate.try_acquire(ip(1000 + n), Instant::now())).collect();
        assert!(gate.try_acquire(ip(1), Instant::now()).is_none(), "after ten minutes it is a stranger");
    }

    // spec: HT-27
    #[tokio::test(start_paused = true)]
    async fn node_addresses_stay_known_across_restart() {
        let gate = gate(8, 8, 4);
        gate.seed_known_sources([ip(1), "::ffff:10.0.0.2".parse().unwrap()], Instant::now());
        let _flood: Vec<_> = (0..100).filter_map(|n| gate.try_acquire(ip(1000 + n), Instant::now())).collect();
        assert!(gate.try_acquire(ip(1), Instant::now()).is_some() && gate.try_acquire(ip(2), Instant::now()).is_some());
        assert!(gate.try_acquire(ip(3), Instant::now()).is_none());
        tokio::time::advance(KNOWN_FOR).await;
        assert!(gate.try_acquire(ip(1), Instant::now()).is_none(), "not for longer than any other");
        gate.seed_known_sources((0..2 * 16 * 1024).map(|n| ip(2000 + n)), Instant::now());
        assert!(lock(&gate.slots).known.len() <= KNOWN_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn authenticated_connection_frees_a_stranger_slot() {
        let gate = gate(4, 4, 2);
        let now = Instant::now();
        let first = gate.try_acquire(ip(1), now).unwrap();
        let _second = gate.try_acquire(ip(2), now).unwrap();
        assert!(gate.try_acquire(ip(3), now).is_none());
        first.mark_authenticated(ip(1), Some("node"), now);
        let _third = gate.try_acquire(ip(3), now).unwrap();
        assert!(gate.try_acquire(ip(4), now).is_none());
        drop(first);
        assert!(gate.try_acquire(ip(4), now).is_none(), "it was not counted among strangers when it left");
    }

    #[tokio::test(start_paused = true)]
    async fn mapped_addresses_share_a_limit_and_proxies_have_none() {
        let gate = gate(10, 1, 5);
        let now = Instant::now();
        let _one = gate.try_acquire("10.0.0.1".parse().unwrap(), now).unwrap();
        assert!(gate.try_acquire("::ffff:10.0.0.1".parse().unwrap(), now).is_none());
        let many: Vec<_> = (0..20).filter_map(|_| gate.try_acquire("10.9.0.1".parse().unwrap(), now)).collect();
        assert_eq!(many.len(), 9);
    }

    // spec: HT-220
    #[tokio::test(start_paused = true)]
    async fn ipv6_64_prefix_counts_as_one_source() {
        let gate = gate(100, 8, 25);
        let now = Instant::now();
        let from = |n: u128| IpAddr::V6(std::net::Ipv6Addr::from_bits((0x2001_0db8_u128 << 96) | n));
        let permits: Vec<_> = (0..1000).filter_map(|n| gate.try_acquire(from(n), now)).collect();
        assert_eq!(permits.len(), 8);
        assert!(gate.try_acquire(from(1 << 64), now).is_some());
    }

    // spec: HT-221
    #[tokio::test(start_paused = true)]
    async fn connections_behind_one_address_are_limited_per_node() {
        let gate = gate(1000, 64, 25);
        let now = Instant::now();
        let prove = |name: &str| {
            let permit = gate.try_acquire(ip(1), now)?;
            permit.mark_authenticated(ip(1), Some(name), now);
            Some(permit)
        };
        let rack: Vec<_> = (0..80).filter_map(|n| prove(&format!("node{}", n / 2))).collect();
        assert_eq!(rack.len(), 80);
        let strangers: Vec<_> = (0..100).filter_map(|_| gate.try_acquire(ip(1), now)).collect();
        assert_eq!(strangers.len(), 64, "what proved somebody takes none of their places");
        drop(strangers);
        // One key can authenticate any number of connections, but only a few count against it alone.
        let one: Vec<_> = (0..500).filter_map(|_| prove("one")).collect();
        assert_eq!(one.len(), CONNECTIONS_PER_PRINCIPAL + 64);
        drop((rack, one));
        let slots = lock(&gate.slots);
        assert_eq!((slots.all, slots.by_source.len()), (0, 0), "all places come back");
    }

    // spec: HT-222
    #[tokio::test(start_paused = true)]
    async fn calls_are_limited_per_source_or_per_node() {
        let gate = gate(1000, 64, 25);
        let now = Instant::now();
        let calls = |permit: &ConnectionPermit, from: u32, at| {
            (0..2000).filter(|_| permit.try_take_rate_token(ip(from), at)).count()
        };
        let [stranger, node, second] = [1; 3].map(|from| gate.try_acquire(ip(from), now).unwrap());
        node.mark_authenticated(ip(1), Some("node"), now);
        // A connection also counts as a call.
        assert_eq!(calls(&second, 2, now), 256, "of a source that is not known");
        assert_eq!(calls(&stranger, 1, now), 256, "a source that became known has a count of its own");
        assert!(gate.try_acquire(ip(1), now).is_none());
        assert_eq!(calls(&second, 1, now), 0, "another connection of the source has no calls of its own");
        assert_eq!(calls(&node, 1, now), 256);
        second.mark_authenticated(ip(1), Some("node"), now);
        assert_eq!(calls(&second, 1, now), 0, "nor has another one of the node");
        assert_eq!(calls(&gate.try_acquire(ip(3), now).unwrap(), 3, now), 255);
        assert_eq!(calls(&stranger, 1, now + Duration::from_secs(1)), 64);
        // Behind a proxy, its clients are counted.
        let proxy = gate.try_acquire("10.9.0.1".parse().unwrap(), now).unwrap();
        proxy.mark_authenticated(ip(5), Some("node"), now);
        assert_eq!((calls(&proxy, 5, now), calls(&proxy, 6, now)), (256, 256));
    }

    fn net(n: u32) -> IpAddr {
        IpAddr::V6(std::net::Ipv6Addr::from_bits((0x2001_0db8_u128 << 96) | (u128::from(n) << 64)))
    }

    // spec: HT-365
    #[tokio::test(start_paused = true)]
    async fn many_strangers_cannot_lock_out_known_sources() {
        let gate = gate(2048, 64, 512);
        let now = Instant::now();
        gate.seed_known_sources([ip(1)], now);
        let node = gate.try_acquire(ip(2), now).unwrap();
        node.mark_authenticated(ip(2), Some("node"), now);
        drop(node);
        let fill = || (0..20_000).filter(|n| gate.try_acquire(net(*n), Instant::now()).is_some()).count();
        assert!(fill() < 20_000, "what strangers share is used up");
        for _ in 0..5 {
            tokio::time::advance(Duration::from_millis(20)).await;
            fill();
            assert!(gate.try_acquire(ip(3), Instant::now()).is_none(), "a stranger waits");
            for known in [ip(1), ip(2)] {
                let permit = gate.try_acquire(known, Instant::now()).expect("a known source comes in");
                assert!(permit.try_take_rate_token(known, Instant::now()), "and asks for a challenge");
            }
        }
        let again = (0..1000).filter(|_| gate.try_acquire(ip(1), Instant::now()).is_some()).count();
        assert!((240..=256).contains(&again), "it has the same rate as any: {again}");
    }

    // spec: HT-366
    #[tokio::test(start_paused = true)]
    async fn reconnecting_does_not_reset_the_call_limit() {
        let gate = gate(1000, 64, 25);
        let calls = || {
            let now = Instant::now();
            let permit = gate.try_acquire(ip(1), now).unwrap();
            permit.mark_authenticated(ip(1), Some("node"), now);
            (0..2000).filter(|_| permit.try_take_rate_token(ip(1), now)).count()
        };
        assert_eq!((calls(), calls(), calls()), (256, 0, 0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!((calls(), calls()), (64, 0));
    }

    // spec: HT-367
    #[tokio::test(start_paused = true)]
    async fn proxied_node_is_known_by_its_own_address() {
        let gate = gate(1000, 64, 25);
        let now = Instant::now();
        let at: IpAddr = "10.9.0.1".parse().unwrap();
        let proxy = gate.try_acquire(at, now).unwrap();
        assert!(!proxy.is_known_source(ip(5), now));
        proxy.mark_authenticated(ip(5), Some("node"), now);
        proxy.mark_authenticated(at, Some("other"), now);
        assert!(proxy.is_known_source(ip(5), now));
        assert!(!proxy.is_known_source(ip(6), now), "other clients of the proxy stay unknown");
        assert!(!lock(&gate.slots).known.contains_key(&Source::from_address(at)), "nor is the proxy");
    }

    // spec: HT-368
    #[tokio::test(start_paused = true)]
    async fn known_sources_per_node_are_bounded_oldest_evicted() {
        let gate = gate(2048, 64, 512);
        let now = Instant::now();
        let prove =
            |n: u32| gate.try_acquire(net(n), now).map(|permit| permit.mark_authenticated(net(n), Some("node"), now));
        let known = || {
            (0..32).filter(|n| lock(&gate.slots).known.contains_key(&Source::from_address(net(*n)))).collect::<Vec<_>>()
        };
        for n in [0, 1, 2, 3, 0, 4] {
            prove(n).unwrap();
        }
        assert_eq!(known(), [0, 2, 3, 4], "the one proven longest ago is forgotten");
        // It stays known if another identity also authenticated from it.
        gate.try_acquire(net(2), now).unwrap().mark_authenticated(net(2), Some("other"), now);
        prove(5).unwrap();
        prove(6).unwrap();
        assert_eq!(known(), [0, 2, 4, 5, 6]);
        let mut permits = Vec::new();
        for n in 100..132 {
            let _ = prove(n);
            permits.extend((0..64).filter_map(|_| gate.try_acquire(net(n), now)));
        }
        let places = gate.connection_counts();
        assert!(places.all - places.unknown <= 4 * 64, "{places:?}");
        // Waiting does not help, and neither does authenticating on each connection.
        permits.truncate(4 * 64);
        tokio::time::advance(KNOWN_FOR).await;
        let now = Instant::now();
        for n in 200..232 {
            for _ in 0..64 {
                let Some(permit) = gate.try_acquire(net(n), now) else { break };
                permit.mark_authenticated(net(n), Some("node"), now);
                permits.push(permit);
            }
        }
        let places = gate.connection_counts();
        assert!(places.all - places.unknown <= 4 * 64 + 16, "{places:?}");
        gate.seed_known_sources([ip(1)], now);
        assert!(gate.try_acquire(ip(1), now).is_some(), "another node finds a place");
        drop(permits);
        let slots = lock(&gate.slots);
        assert_eq!((slots.all, slots.unknown, slots.by_source.len()), (0, 0, 0), "all places come back");
    }

    // spec: HT-369
    #[tokio::test(start_paused = true)]
    async fn authenticated_node_has_one_budget_across_sources() {
        use super::super::budget::BudgetAccount;
        use crate::http::state::{Peer, budget_account};
        let gate = gate(1000, 64, 25);
        let now = Instant::now();
        let whose = |n: u32, name: Option<&str>| {
            let permit = gate.try_acquire(net(n), now).unwrap();
            if name.is_some() {
                permit.mark_authenticated(net(n), name, now);
            }
            let peer = Peer::Network(Arc::new(permit), net(n));
            (budget_account(&peer, Some(net(n))), peer)
        };
        let all: Vec<_> =
            (0..CONNECTIONS_PER_PRINCIPAL).map(|n| whose(u32::try_from(n).unwrap(), Some("node"))).collect();
        assert!(all.iter().all(|(one, _)| *one == all[0].0), "{all:?}");
        assert_ne!(whose(0, Some("other")).0, all[0].0, "another node of the source has its own");
        assert_eq!(whose(0, None).0, BudgetAccount::Known(Source::from_address(net(0))));
        assert_eq!(whose(99, None).0, BudgetAccount::Stranger(Source::from_address(net(99))));
    }

    // spec: HT-366
    #[tokio::test(start_paused = true)]
    async fn principals_are_bounded_and_expire() {
        let gate = gate(100, 64, 25);
        let proxy = gate.try_acquire("10.9.0.1".parse().unwrap(), Instant::now()).unwrap();
        let prove = |n: u32| proxy.mark_authenticated(net(n), Some(&format!("node{n}")), Instant::now());
        let sizes = || {
            let slots = lock(&gate.slots);
            (slots.by_principal.len(), slots.known.len())
        };
        (0..20_000).for_each(prove);
        assert_eq!(sizes(), (KNOWN_MAX, KNOWN_MAX));
        tokio::time::advance(KNOWN_FOR).await;
        prove(20_000);
        assert_eq!(sizes(), (1, 1));
    }
}
