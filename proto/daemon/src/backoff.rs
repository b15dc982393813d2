//! Retry delays that double up to a cap, as plain values. Contains no timers.

use std::time::Duration;

/// `Retry-After` is honored up to this limit, so that a peer cannot send its callers away forever.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// How retry delays grow, and whether they have jitter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The first delay.
    pub base: Duration,
    /// The longest delay.
    pub cap: Duration,
    /// Whether each delay is drawn between 0 and its nominal length (full jitter).
    pub jitter: bool,
}

impl RetryPolicy {
    /// Creates a policy without jitter.
    #[must_use]
    pub const fn exact(base_secs: u64, cap_secs: u64) -> Self {
        Self { base: Duration::from_secs(base_secs), cap: Duration::from_secs(cap_secs), jitter: false }
    }

    /// Creates a policy for callers that must not all return at once.
    #[must_use]
    pub const fn with_jitter(base_secs: u64, cap_secs: u64) -> Self {
        Self { jitter: true, ..Self::exact(base_secs, cap_secs) }
    }

    /// Returns the delay, before any jitter, after a failure that this many others directly preceded.
    #[must_use]
    pub fn nominal_delay(self, earlier_failures: u32) -> Duration {
        self.base.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(self.cap)
    }

    /// Like [`Self::nominal_delay`], for a caller that remembers its last delay instead of a count.
    #[must_use]
    pub fn delay_after(self, last_delay: Option<Duration>) -> Duration {
        last_delay.map_or(self.base, |last| last.saturating_mul(2)).min(self.cap)
    }
}

/// Counts failures per pace since the last success and computes the delay after each. The counts are independent: after
/// ten lost connections in five minutes, the first refusal still counts as the first. Likewise, one lost connection
/// does not reset the hourly pace of an identity that has been refused all day.
#[derive(Debug)]
pub struct Backoff {
    /// One entry per pace.
    failures: Vec<(RetryPolicy, u32)>,
    random: u64,
}

impl Backoff {
    /// Creates a backoff whose jitter is seeded by `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { failures: Vec::new(), random: seed }
    }

    /// Resets the counts after a successful call.
    pub fn reset(&mut self) {
        self.failures.clear();
    }

    /// Returns the delay after one more failure. `Retry-After`, capped at [`RETRY_AFTER_MAX`], is the minimum. Jitter
    /// is added on top, so that nodes do not all return in the same second.
    pub fn next_delay(&mut self, policy: RetryPolicy, retry_after: Option<Duration>) -> Duration {
        let before = self.failures.iter().position(|(of, _)| *of == policy);
        let (_, count) = before.map_or((policy, 0), |at| self.failures.swap_remove(at));
        self.failures.push((policy, count.saturating_add(1)));
        let longest = policy.nominal_delay(count);
        let pause = if policy.jitter { self.random_up_to(longest) } else { longest };
        pause + retry_after.unwrap_or_default().min(RETRY_AFTER_MAX)
    }

    /// Returns a uniformly random duration between 0 and `max`.
    pub fn random_up_to(&mut self, max: Duration) -> Duration {
        let millis = u64::try_from(max.as_millis()).unwrap_or(u64::MAX);
        // Modulo bias is negligible for delays of hours against 2^64.
        Duration::from_millis(self.next_random() % millis.saturating_add(1))
    }

    /// Returns `delay` plus or minus up to 10%.
    pub fn with_jitter(&mut self, delay: Duration) -> Duration {
        delay - delay / 10 + self.random_up_to(delay / 5)
    }

    /// SplitMix64: good enough to spread nodes out, and no secret depends on it.
    const fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNREACHABLE: RetryPolicy = RetryPolicy::with_jitter(2, 30);
    const WAITING: RetryPolicy = RetryPolicy::with_jitter(5, 60);
    const AGENT_FAULT: RetryPolicy = RetryPolicy::with_jitter(30, 900);
    const REFUSED: RetryPolicy = RetryPolicy::with_jitter(30, 3600);

    #[test]
    fn count_and_last_delay_give_the_same_steps() {
        let mut last = None;
        for (failures, want) in [(0, 5), (1, 10), (2, 20), (3, 40), (4, 60), (u32::MAX, 60)] {
            let delay = WAITING.delay_after(last);
            assert_eq!((delay.as_secs(), WAITING.nominal_delay(failures)), (want, delay));
            last = Some(delay);
        }
    }

    #[test]
    fn pauses_stay_in_their_bounds_and_spread() {
        for policy in [UNREACHABLE, WAITING, AGENT_FAULT, REFUSED] {
            let mut longest_seen = Duration::ZERO;
            for seed in 0..200 {
                let mut backoff = Backoff::new(seed);
                for failure in 0..40 {
                    let limit = policy.base.saturating_mul(1 << failure.min(20)).min(policy.cap);
                    let pause = backoff.next_delay(policy, None);
                    assert!(pause <= limit, "{policy:?} {failure} {pause:?}");
                    longest_seen = longest_seen.max(pause);
                }
            }
            assert!(longest_seen > policy.cap * 9 / 10, "{policy:?} never comes near its cap");
        }
    }

    #[test]
    fn backoff_counts_are_independent_per_policy() {
        let plain = |policy: RetryPolicy| RetryPolicy { jitter: false, ..policy };
        let (lost, waiting) = (plain(UNREACHABLE), plain(WAITING));
        let (wrong, refused) = (plain(AGENT_FAULT), plain(REFUSED));
        for (what, policies, want) in [
            ("one kind alone", vec![lost; 6], vec![2, 4, 8, 16, 30, 30]),
            ("unreadable after lost connections", vec![lost, lost, lost, lost, lost, wrong], vec![2, 4, 8, 16, 30, 30]),
            (
                "refused after lost connections",
                vec![lost, lost, lost, lost, lost, refused, refused],
                vec![2, 4, 8, 16, 30, 30, 60],
            ),
            (
                "a refusal that ends in lost connections",
                vec![refused, refused, refused, lost, lost],
                vec![30, 60, 120, 2, 4],
            ),
            ("refused between two that wait", vec![waiting, waiting, refused, waiting], vec![5, 10, 30, 20]),
            ("a lost connection between two refusals", vec![refused, refused, lost, refused], vec![30, 60, 2, 120]),
            ("two paces of one base", vec![wrong, wrong, refused, wrong], vec![30, 60, 30, 120]),
            ("for good", vec![refused; 9], vec![30, 60, 120, 240, 480, 960, 1920, 3600, 3600]),
        ] {
            let mut backoff = Backoff::new(5);
            let pauses: Vec<u64> =
                policies.into_iter().map(|policy| backoff.next_delay(policy, None).as_secs()).collect();
            assert_eq!(pauses, want, "{what}");
        }
    }

    #[test]
    fn retry_after_is_honoured_up_to_an_hour() {
        let mut backoff = Backoff::new(3);
        let pause = backoff.next_delay(UNREACHABLE, Some(Duration::from_secs(120)));
        assert!((120..=122).contains(&pause.as_secs()), "{pause:?}");
        let pause = backoff.next_delay(UNREACHABLE, Some(Duration::from_secs(1_000_000)));
        assert!((3600..=3604).contains(&pause.as_secs()), "{pause:?}");
    }

    #[test]
    fn jitter_is_ten_percent_either_way() {
        let mut backoff = Backoff::new(9);
        let pauses: Vec<_> = (0..500).map(|_| backoff.with_jitter(Duration::from_secs(30)).as_millis()).collect();
        assert!(pauses.iter().all(|millis| (27_000..=33_000).contains(millis)));
        assert!(pauses.iter().min() < Some(&27_300) && pauses.iter().max() > Some(&32_700));
    }
}
