//! Connection limits, and how connections are shared.
//!
//! A share is reserved for addresses from which a node recently authenticated, so a flood from elsewhere costs no known
//! node a heartbeat. Dropping the [`ConnectionPermit`] releases the slot, however a connection ends.
//!
//! A connection counts against its source until a call on it authenticates, and then against that identity, so that a
//! rack of servers behind one address is not throttled. Calls are counted the same way, and those of known addresses
//! separately from strangers'.
//!
//! When no slot is free, a connection that has not authenticated is evicted (see [`super::unproven`]).
//!
//! Each identity can make only a few addresses known, so a node with many addresses cannot take a larger share.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use lucia_proto::base::limits::{COMMANDS_AT_ONCE_MAX, MACHINES_MAX, OWNER_PROOFS_PER_SECOND, PROOFS_PER_SECOND};
use lucia_proto::base::network::Network;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::budget::BudgetAccount;
use super::unproven::{UnprovenConnection, UnprovenConnections};
use crate::config::ConnectionLimits;
use crate::lock::lock;
use crate::metrics::ConnectionCounts;
use crate::source::{Rate, Source, SourceBuckets, TokenBucket, TokenBuckets};

/// How long an address stays known after a node authenticated from it: many heartbeats, or an outage of some minutes.
const KNOWN_FOR: Duration = Duration::from_secs(600);
/// Maximum known addresses and identities: every node of the largest fleet, and as many again.
const KNOWN_MAX: usize = 2 * MACHINES_MAX;
/// Known addresses per node or person. All tokens together count as one.
const KNOWN_PER_PRINCIPAL: usize = 4;
/// Interval between sweeps for expired entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// What a connection costs its source until a key is proved on it: the handshake, a challenge and the first call.
const CALLS_UNTIL_PROOF: usize = 3;
/// In this window a source may make four calls per allowed connection, also in one burst.
const CALLS_WINDOW: Duration = Duration::from_secs(4);

/// What an authenticated caller may use, apart from their source's share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Allowance {
    /// A node uses two or three connections, as does each of its clones. The connector gets the same.
    Machine,
    /// A person's script may run dozens of commands at once.
    Person,
}

impl Allowance {
    const fn connections(self) -> usize {
        match self {
            Self::Machine => 16,
            Self::Person => COMMANDS_AT_ONCE_MAX,
        }
    }

    const fn rate(self) -> Rate {
        let per_second = match self {
            Self::Machine => PROOFS_PER_SECOND,
            Self::Person => OWNER_PROOFS_PER_SECOND,
        };
        Rate::new(4 * per_second, CALLS_WINDOW)
    }
}

/// The connection slots.
#[derive(Debug)]
pub(crate) struct ConnectionGate {
    limits: ConnectionLimits,
    proxies: Vec<Network>,
    slots: Mutex<ConnectionSlots>,
    /// The strangers' buckets. Known sources have their own, which strangers cannot exhaust.
    calls: Mutex<SourceBuckets>,
    begun: Instant,
    /// Connections refused or evicted since the last report, and the source of the latest.
    refused: Mutex<Option<(u64, Source)>>,
    /// Their number since the start.
    refused_total: AtomicU64,
}

#[derive(Debug)]
struct ConnectionSlots {
    all: usize,
    /// Connections that count against an unknown source.
    strangers: UnprovenConnections,
    /// Connections that count against a known source or a trusted proxy.
    neighbors: UnprovenConnections,
    /// Recently authenticated identities, connected or not. Tokens share a name that no one else can have.
    by_principal: BTreeMap<String, PrincipalEntry>,
    known: BTreeMap<Source, KnownSource>,
    /// The buckets of known sources. A bucket outlives its source's known status.
    known_calls: TokenBuckets<Source>,
    swept: Option<Instant>,
    /// The last number given to a connection, an identity or a known source.
    number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SourceKind {
    Stranger,
    Known,
    Proxy,
}

enum Slot {
    Free,
    TakenFrom(u64),
}

#[derive(Debug)]
struct KnownSource {
    seen: Instant,
    /// How many [`PrincipalEntry::sources`] contain it. Zero if a node called from it before the start.
    references: usize,
    /// Whose share of the memory budget it uses: the number of the identity that made it known.
    account: u64,
}

impl KnownSource {
    const fn new(last_seen: Instant, account: u64) -> Self {
        Self { seen: last_seen, references: 0, account }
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
    fn new(rate: Rate) -> Self {
        Self {
            all: 0,
            strangers: UnprovenConnections::default(),
            neighbors: UnprovenConnections::default(),
            by_principal: BTreeMap::new(),
            known: BTreeMap::new(),
            // Twice the number of known sources, so that none has to share a bucket.
            known_calls: TokenBuckets::new(rate, 2 * KNOWN_MAX),
            swept: None,
            number: 0,
        }
    }

    fn remove_unproven(&mut self, id: u64) -> Option<UnprovenConnection> {
        self.strangers.remove(id).or_else(|| self.neighbors.remove(id))
    }

    /// Returns whether a new connection may have a slot, and which connection must give it up.
    fn find_slot(&self, limits: ConnectionLimits, source: Source, kind: SourceKind, now: Instant) -> Option<Slot> {
        let Self { strangers, neighbors, .. } = self;
        let is_stranger = kind == SourceKind::Stranger;
        let has_its_share = strangers.count_from(source) + neighbors.count_from(source) >= limits.per_source;
        let strangers_are_full = is_stranger && strangers.len() >= limits.max.saturating_sub(limits.reserved);
        let victim = if has_its_share && kind != SourceKind::Proxy {
            let neighbor = || neighbors.pick_from_source(source, now).filter(|_| !strangers_are_full);
            strangers.pick_from_source(source, now).or_else(neighbor)
        } else if strangers_are_full {
            strangers.pick_from_busiest(Some(source), now)
        } else if self.all < limits.max {
            return Some(Slot::Free);
        } else if neighbors.len() > strangers.len().max(limits.reserved) {
            // Known sources have taken more than their share without authenticating.
            neighbors.pick_from_busiest(Some(source), now)
        } else {
            let neighbor = || neighbors.pick_from_busiest(Some(source), now);
            strangers.pick_from_busiest(is_stranger.then_some(source), now).or_else(neighbor)
        };
        victim.map(Slot::TakenFrom)
    }

    fn fresh_known_source(&self, source: Source, now: Instant) -> Option<&KnownSource> {
        self.known.get(&source).filter(|known| known.is_fresh(now))
    }

    /// Whether `name` is in the table of authenticated identities, or can be added.
    fn try_register_principal(&mut self, name: &str, allowance: Allowance, now: Instant, uptime: Duration) -> bool {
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
        let principal =
            Arc::new(Principal { number: self.number, rate: allowance.rate(), calls: TokenBucket::default() });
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
                let is_idle = |one: &Source| self.strangers.count_from(*one) + self.neighbors.count_from(*one) == 0;
                let idle = proven.sources.iter().position(is_idle);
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
            self.known.entry(source).or_insert_with(|| KnownSource::new(now, proven.principal.number)).references += 1;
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
        self.known.retain(|source, known| known.is_fresh(now) || self.neighbors.count_from(*source) > 0);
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
    rate: Rate,
    calls: TokenBucket,
}

/// A connection slot, released on drop.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    gate: Arc<ConnectionGate>,
    source: Source,
    /// A trusted proxy, which represents many clients.
    is_proxy: bool,
    id: u64,
    evicted: Arc<Notify>,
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
            calls: Mutex::new(SourceBuckets::new(rate)),
            begun: Instant::now(),
            refused: Mutex::default(),
            refused_total: AtomicU64::new(0),
        })
    }

    /// Takes a slot for a connection, if one is free or can be freed. A trusted proxy represents many clients, so it has
    /// no limit of its own and counts as known. Strangers can hold its connections open, so they can be evicted.
    pub(crate) fn try_acquire(self: &Arc<Self>, from: SocketAddr, now: Instant) -> Option<ConnectionPermit> {
        let is_proxy = self.proxies.iter().any(|network| network.contains(from.ip().to_canonical()));
        let source = Source::from_peer(from);
        let mut slots = lock(&self.slots);
        let kind = match slots.fresh_known_source(source, now) {
            _ if is_proxy => SourceKind::Proxy,
            Some(_) => SourceKind::Known,
            None => SourceKind::Stranger,
        };
        let slot = slots.find_slot(self.limits, source, kind, now);
        // A handshake counts as a call, so reconnecting after a 429 gains nothing.
        match slot.filter(|_| is_proxy || self.try_take_source_rate_token(&mut slots, source, now)) {
            None => {
                self.count_refusal(source);
                return None;
            }
            Some(Slot::Free) => slots.all += 1,
            Some(Slot::TakenFrom(id)) => {
                let victim = slots.remove_unproven(id)?;
                victim.evicted.notify_one();
                self.count_refusal(victim.source);
            }
        }
        slots.number += 1;
        let (id, evicted) = (slots.number, Arc::<Notify>::default());
        let connection = UnprovenConnection { source, opened: now, evicted: Arc::clone(&evicted) };
        match kind {
            SourceKind::Stranger => slots.strangers.insert(id, connection),
            SourceKind::Known | SourceKind::Proxy => slots.neighbors.insert(id, connection),
        }
        Some(ConnectionPermit { gate: Arc::clone(self), source, is_proxy, id, evicted, principal: OnceLock::new() })
    }

    fn count_refusal(&self, source: Source) {
        let mut refused = lock(&self.refused);
        *refused = Some((refused.map_or(0, |(count, _)| count) + 1, source));
        self.refused_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts an unauthenticated call from this source. Returns whether it is within the rate.
    fn try_take_source_rate_token(&self, slots: &mut ConnectionSlots, source: Source, now: Instant) -> bool {
        let since = self.uptime_at(now);
        if slots.fresh_known_source(source, now).is_some() {
            return slots.known_calls.try_take_token(&source, since);
        }
        lock(&self.calls).try_take_token(source, since)
    }

    fn uptime_at(&self, now: Instant) -> Duration {
        now.duration_since(self.begun)
    }

    /// Marks addresses that nodes or people used earlier as known, so that a flood during a restart does not lock them
    /// out.
    pub(crate) fn seed_known_sources(&self, addresses: impl IntoIterator<Item = IpAddr>, now: Instant) {
        let mut slots = lock(&self.slots);
        let room = KNOWN_MAX.saturating_sub(slots.known.len());
        for address in addresses.into_iter().take(room) {
            slots.number += 1;
            let new = KnownSource::new(now, slots.number);
            slots.known.entry(Source::from_address(address)).or_insert(new).seen = now;
        }
    }

    pub(crate) fn connection_counts(&self) -> ConnectionCounts {
        let slots = lock(&self.slots);
        let refused = self.refused_total.load(Ordering::Relaxed);
        ConnectionCounts { all: slots.all, unknown: slots.strangers.len(), max: self.limits.max, refused }
    }

    pub(crate) fn take_refusals(&self) -> Option<(u64, Source)> {
        lock(&self.refused).take()
    }
}

impl ConnectionPermit {
    /// Completes when the slot has been given to another connection, and this one must close.
    pub(crate) async fn wait_for_eviction(&self) {
        self.evicted.notified().await;
    }

    fn source_of_call(&self, from: IpAddr) -> Source {
        if self.is_proxy { Source::from_address(from) } else { self.source }
    }

    /// Returns who pays for the bytes of a call from `from`. A proxy is known, but that does not extend to its clients.
    pub(crate) fn budget_account(&self, from: IpAddr, now: Instant) -> BudgetAccount {
        if let Some(principal) = self.principal.get() {
            return BudgetAccount::Proven(principal.number);
        }
        let source = self.source_of_call(from);
        let slots = lock(&self.gate.slots);
        let known = slots.fresh_known_source(source, now);
        known.map_or(BudgetAccount::Stranger(source), |known| BudgetAccount::Known(known.account))
    }

    /// Whether another call from `from` on this connection is within the rate. An authenticated identity has its own
    /// rate; all other callers from one source share one.
    pub(crate) fn try_take_rate_token(&self, from: IpAddr, now: Instant) -> bool {
        match self.principal.get() {
            Some(principal) => principal.calls.try_take_token(principal.rate, self.gate.uptime_at(now)),
            None => self.gate.try_take_source_rate_token(&mut lock(&self.gate.slots), self.source_of_call(from), now),
        }
    }

    /// Records that a call from `from` authenticated a node or a member of the roster. `principal_name` is `None` for a token.
    /// Within their limits, the source becomes known and this slot no longer counts as a stranger's. A proxy does not
    /// become known through its clients.
    pub(crate) fn mark_authenticated(
        &self,
        from: IpAddr,
        principal_name: Option<&str>,
        allowance: Allowance,
        now: Instant,
    ) {
        let source = self.source_of_call(from);
        let since = self.gate.uptime_at(now);
        let mut guard = lock(&self.gate.slots);
        let slots = &mut *guard;
        let listed = principal_name.unwrap_or_default();
        if !slots.try_register_principal(listed, allowance, now, since) {
            return;
        }
        // Each command makes a connection, so a loop of commands would otherwise be limited as a stranger is.
        if allowance == Allowance::Person
            && self.principal.get().is_none()
            && let Some(PrincipalEntry { principal, .. }) = slots.by_principal.get(listed)
        {
            let paid = (0..CALLS_UNTIL_PROOF).filter(|_| principal.calls.try_take_token(principal.rate, since));
            paid.for_each(|_| slots.known_calls.return_token(&source));
        }
        if principal_name.is_some()
            && !self.is_proxy
            // An evicted connection no longer has a slot.
            && (slots.strangers.contains(self.id) || slots.neighbors.contains(self.id))
            && let Some(proven) = slots.by_principal.get(listed)
            // Each of its connections holds one reference, and so does the table.
            && Arc::strong_count(&proven.principal) <= allowance.connections()
            && self.principal.set(Arc::clone(&proven.principal)).is_ok()
        {
            slots.remove_unproven(self.id);
        }
        let is_proxy_itself = self.is_proxy && source == self.source;
        if !is_proxy_itself
            && slots.try_mark_source_known(listed, source, now, since)
            && let Some(connection) = slots.strangers.remove(self.id)
        {
            slots.neighbors.insert(self.id, connection);
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut slots = lock(&self.gate.slots);
        // An evicted connection has passed its slot on.
        if slots.remove_unproven(self.id).is_some() || self.principal.get().is_some() {
            slots.all = slots.all.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests;
