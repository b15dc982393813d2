//! Sources and rate limits, shared by everything that is rate-limited.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lucia_proto::base::code::Code;
use lucia_proto::base::limits::SOURCES_MAX;
use lucia_proto::base::network::source_of;

use crate::lock::lock;
use crate::refusal::Refusal;

/// One source: an IPv4 address, or an IPv6 /64, which a single machine may own. An IPv4-mapped address counts as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source(IpAddr, PortRange);

/// Only root can call from a privileged port, so a flood by its machine's other users does not count against it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PortRange {
    Any,
    Privileged,
}

impl Source {
    pub(crate) fn from_address(from: IpAddr) -> Self {
        Self(source_of(from), PortRange::Any)
    }

    /// Returns the source of a connection. Port 0 stands for an unknown one.
    pub(crate) fn from_peer(from: SocketAddr) -> Self {
        let ports = if (1..1024).contains(&from.port()) { PortRange::Privileged } else { PortRange::Any };
        Self(source_of(from.ip()), ports)
    }

    /// The networks that contain it, widest first and each as its first source: /48, /56 and /64, or /24 and twice the
    /// address.
    pub(crate) fn networks(self) -> [Self; 3] {
        let [wide, narrow] = match self.0 {
            IpAddr::V4(v4) => [24, 32].map(|bits| Ipv4Addr::from_bits(v4.to_bits() & (!0 << (32 - bits))).into()),
            IpAddr::V6(v6) => [48, 56].map(|bits| Ipv6Addr::from_bits(v6.to_bits() & (!0 << (128 - bits))).into()),
        };
        [Self(wide, PortRange::Any), Self(narrow, PortRange::Any), self]
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            IpAddr::V4(v4) => v4.fmt(f),
            IpAddr::V6(v6) => write!(f, "{v6}/64"),
        }
    }
}

/// A burst size, and the time in which it refills.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    most: u32,
    window: Duration,
}

impl Rate {
    pub(crate) const fn new(max_calls: u32, window: Duration) -> Self {
        Self { most: max_calls, window }
    }
}

/// A token bucket. It refills evenly, so the rate cannot be doubled at a window boundary.
#[derive(Debug, Default)]
pub(crate) struct TokenBucket {
    /// When it is full again, in nanoseconds of the clock that `try_take_token` is given.
    full_at: AtomicU64,
}

impl TokenBucket {
    pub(crate) fn try_take_token(&self, rate: Rate, now: Duration) -> bool {
        let (now, window) = (saturating_nanos(now), saturating_nanos(rate.window));
        let each = window / u64::from(rate.most.max(1));
        let less = |full_at: u64| {
            let full_at = full_at.max(now).saturating_add(each);
            (rate.most > 0 && full_at - now <= window).then_some(full_at)
        };
        self.full_at.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    pub(crate) fn return_token(&self, rate: Rate) {
        let each = saturating_nanos(rate.window) / u64::from(rate.most.max(1));
        let _ = self.full_at.try_update(Ordering::Relaxed, Ordering::Relaxed, |full_at| full_at.checked_sub(each));
    }

    pub(crate) fn is_full(&self, now: Duration) -> bool {
        self.full_at.load(Ordering::Relaxed) <= saturating_nanos(now)
    }
}

fn saturating_nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// One bucket each for a bounded number of keys. All further keys share one.
#[derive(Debug)]
pub(crate) struct TokenBuckets<K> {
    rate: Rate,
    max: usize,
    each: BTreeMap<K, TokenBucket>,
    others: TokenBucket,
    swept: Duration,
}

/// Minimum interval between sweeps, so that a flood of new keys does not cause one each.
const SWEEP: Duration = Duration::from_secs(1);

impl<K: Ord + Clone> TokenBuckets<K> {
    pub(crate) const fn new(rate: Rate, max_keys: usize) -> Self {
        let others = TokenBucket { full_at: AtomicU64::new(0) };
        Self { rate, max: max_keys, each: BTreeMap::new(), others, swept: Duration::ZERO }
    }

    pub(crate) fn try_take_token(&mut self, key: &K, now: Duration) -> bool {
        self.try_take_own_token(key, now).unwrap_or_else(|| self.others.try_take_token(self.rate, now))
    }

    /// Returns `None` if there is no room for a bucket of its own.
    fn try_take_own_token(&mut self, key: &K, now: Duration) -> Option<bool> {
        if let Some(bucket) = self.each.get(key) {
            return Some(bucket.try_take_token(self.rate, now));
        }
        if self.each.len() >= self.max && now >= self.swept.saturating_add(SWEEP) {
            self.swept = now;
            self.drop_full_buckets(now);
        }
        (self.each.len() < self.max).then(|| self.each.entry(key.clone()).or_default().try_take_token(self.rate, now))
    }

    /// The bucket that further keys share gets nothing back.
    pub(crate) fn return_token(&self, key: &K) {
        self.each.get(key).into_iter().for_each(|bucket| bucket.return_token(self.rate));
    }

    /// Forgets keys with a full bucket, which holds no information.
    pub(crate) fn drop_full_buckets(&mut self, now: Duration) {
        self.each.retain(|_, bucket| !bucket.is_full(now));
    }
}

/// One bucket for each source. When that table is full, further sources share one with their network, so that the many
/// sources of one network do not use up the calls of another.
#[derive(Debug)]
pub(crate) struct SourceBuckets([TokenBuckets<Source>; 3]);

impl SourceBuckets {
    pub(crate) fn new(rate: Rate) -> Self {
        Self(std::array::from_fn(|_| TokenBuckets::new(rate, SOURCES_MAX)))
    }

    pub(crate) fn try_take_token(&mut self, source: Source, now: Duration) -> bool {
        let ([wide, narrow, sources], [wide_network, narrow_network, _]) = (&mut self.0, source.networks());
        sources
            .try_take_own_token(&source, now)
            .or_else(|| narrow.try_take_own_token(&narrow_network, now))
            .unwrap_or_else(|| wide.try_take_token(&wide_network, now))
    }
}

/// A rate limit per source.
#[derive(Debug)]
pub(crate) struct SourceRateLimiter {
    rate: Rate,
    buckets: Mutex<SourceBuckets>,
}

impl SourceRateLimiter {
    pub(crate) fn new(max_calls: u32, window: Duration) -> Self {
        let rate = Rate::new(max_calls, window);
        Self { rate, buckets: Mutex::new(SourceBuckets::new(rate)) }
    }

    /// Counts a call against this source's rate.
    ///
    /// # Errors
    /// `too_many_requests`.
    pub(crate) fn charge_call(&self, from: IpAddr, now: Duration) -> Result<(), Refusal> {
        let mut buckets = lock(&self.buckets);
        if buckets.try_take_token(Source::from_address(from), now) {
            return Ok(());
        }
        let Rate { most, window } = self.rate;
        let message = format!("More than {most} calls of this kind from one source within {} s.", window.as_secs());
        Err(Refusal::new(Code::TooManyRequests, message))
    }

    /// Takes back [`Self::charge_call`] for a caller who has turned out to have a rate of their own.
    pub(crate) fn refund_call(&self, from: IpAddr) {
        let [.., sources] = &lock(&self.buckets).0;
        sources.return_token(&Source::from_address(from));
    }
}

/// Picks the entry of a full list to evict for `newcomer`: the first of the source with the most entries, provided that
/// it keeps as many as the newcomer will have. A source's only entry is never evicted.
pub(crate) fn pick_eviction<S: Ord, T>(entries: impl IntoIterator<Item = (S, T)>, newcomer: &S) -> Option<T> {
    let mut sources: BTreeMap<S, (usize, usize, T)> = BTreeMap::new();
    for (at, (source, entry)) in entries.into_iter().enumerate() {
        sources.entry(source).or_insert((0, at, entry)).0 += 1;
    }
    let own = sources.get(newcomer).map_or(0, |(count, ..)| *count);
    let (count, _, first) = sources.into_values().max_by_key(|(count, at, _)| (*count, Reverse(*at)))?;
    (count >= own + 2).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn sources_have_own_buckets_and_overflow_shares_by_network() {
        let second = Duration::from_secs(1);
        let rates = SourceRateLimiter::new(3, second);
        let taken = |from: &str, now| (0..10).filter(|_| rates.charge_call(ip(from), now).is_ok()).count();
        assert_eq!(taken("192.0.2.1", second), 3);
        assert_eq!(taken("::ffff:192.0.2.1", second), 0, "IPv4-mapped is IPv4");
        assert_eq!(taken("192.0.2.2", second), 3);
        assert_eq!(taken("2001:db8::1", second), 3);
        assert_eq!(taken("2001:db8::ffff", second), 0, "a /64 is one");
        assert_eq!(taken("2001:db8:0:1::1", second), 3);
        assert_eq!(taken("192.0.2.1", second * 2), 3, "a second later");
        let flood = |address: fn(u32) -> IpAddr, now| {
            (0..20_000).filter(|n| rates.charge_call(address(*n), now).is_ok()).count()
        };
        let in_one_48 = |n| Ipv6Addr::from_bits((0xfd00 << 112) | (u128::from(n) << 64)).into();
        assert!(flood(in_one_48, second * 3) < SOURCES_MAX + 3 * 80);
        assert_eq!(taken("fd00:0:1::1", second * 3), 3, "another network has its own calls");
        assert!(flood(|n| Ipv4Addr::from_bits(n << 8).into(), second * 3) <= 2 * SOURCES_MAX + 3);
        assert!(rates.buckets.lock().unwrap().0.iter().all(|table| table.each.len() <= SOURCES_MAX));
        assert_eq!(taken("192.0.2.1", second * 4), 3, "the flood is over");
    }

    #[test]
    fn bucket_refills_evenly() {
        let rate = Rate::new(10, Duration::from_secs(1));
        let bucket = TokenBucket::default();
        let taken = |millis| (0..50).filter(|_| bucket.try_take_token(rate, Duration::from_millis(millis))).count();
        assert_eq!(taken(950), 10);
        assert_eq!(taken(1050), 1, "a tenth of it within a tenth of the time");
        assert_eq!(taken(1049), 0, "a clock that steps back gives nothing");
        assert_eq!(taken(1550), 5);
        assert_eq!(taken(9000), 10, "never more than a full one");
    }

    #[test]
    fn eviction_picks_busiest_source_never_a_sole_entry() {
        let check = |sources: &[u8], newcomer: u8, want: Option<usize>| {
            assert_eq!(pick_eviction(sources.iter().zip(0..), &&newcomer), want, "{sources:?} {newcomer}");
        };
        check(&[1, 2, 2, 3, 3, 3], 9, Some(3));
        check(&[1, 3, 3, 2, 2], 9, Some(1));
        check(&[3, 2, 2, 3, 1, 3], 1, Some(0));
        check(&[1, 2, 3], 9, None);
        check(&[1, 2, 2, 2], 2, None);
        check(&[1, 2, 2, 2, 3, 3], 3, None);
        check(&[1, 1], 9, Some(0));
        check(&[], 9, None);
    }
}
