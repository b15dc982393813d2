//! Retry delays: backoff as a plain value, and which backoff each refusal calls for. Contains no timers.

use std::time::Duration;

use lucia_proto::base::code::{AgentAction, Code};

use super::CallError;
use super::proxy::ProxyError;
use super::transport::TransportError;

/// `Retry-After` is honored up to this limit, so that a controller cannot send its nodes away forever.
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
    const fn new(base_secs: u64, cap_secs: u64) -> Self {
        Self { base: Duration::from_secs(base_secs), cap: Duration::from_secs(cap_secs), jitter: true }
    }

    /// The controller is down or busy. All nodes reconnect within a minute of its return, spread over that time.
    pub const UNREACHABLE: Self = Self::new(2, 30);
    /// Waiting for a person to act or for the controller's queue to move.
    pub const WAITING: Self = Self::new(5, 60);
    /// The agent itself is at fault, so frequent retries would not help.
    pub const AGENT_FAULT: Self = Self::new(30, 900);
    /// The identity is refused: slow down to one attempt an hour, indefinitely.
    pub const REFUSED: Self = Self { base: Duration::from_secs(30), cap: Duration::from_secs(3600), jitter: true };
    /// The reference implementation's schedule for a pending or failed renewal: 30 s, doubling up to 15 min.
    pub const RENEWAL: Self = Self { base: Duration::from_secs(30), cap: Duration::from_secs(900), jitter: false };

    /// Returns the backoff for an error.
    #[must_use]
    pub fn for_error(error: &CallError) -> Self {
        match error {
            CallError::Refused { code, .. } => Self::for_code(*code),
            // A proxy that refuses has to be reconfigured by a person.
            CallError::Unreachable(TransportError::Proxy(
                _,
                ProxyError::Refused(400..=499) | ProxyError::InvalidResponse(_),
            )) => Self::WAITING,
            CallError::Unreachable(_) => Self::UNREACHABLE,
            CallError::NotController { .. } => Self::WAITING,
            CallError::BadAnswer { .. } | CallError::Unsigned(_) | CallError::NoCertificate => Self::AGENT_FAULT,
        }
    }

    const fn for_code(code: Code) -> Self {
        match code.agent_action() {
            // The fresh challenge was refused too; treat it like any busy controller.
            AgentAction::SignAgain | AgentAction::BackOff => Self::UNREACHABLE,
            AgentAction::AwaitPerson => Self::WAITING,
            AgentAction::Hourly => Self::REFUSED,
            AgentAction::Report => Self::AGENT_FAULT,
        }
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
        let longest = policy.base.saturating_mul(1 << count.min(20)).min(policy.cap);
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

/// Parses `Retry-After` as seconds. The date form is not supported.
#[must_use]
pub fn parse_retry_after(value: &str) -> Option<Duration> {
    let plain = !value.is_empty() && value.len() <= 9 && value.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| value.parse().ok().map(Duration::from_secs)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_stay_in_their_bounds_and_spread() {
        for policy in [RetryPolicy::UNREACHABLE, RetryPolicy::WAITING, RetryPolicy::AGENT_FAULT, RetryPolicy::REFUSED] {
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
        let (lost, waiting) = (plain(RetryPolicy::UNREACHABLE), plain(RetryPolicy::WAITING));
        let (wrong, refused) = (plain(RetryPolicy::AGENT_FAULT), plain(RetryPolicy::REFUSED));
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
    fn renewal_takes_the_steps_of_the_reference() {
        let mut backoff = Backoff::new(1);
        let pauses: Vec<_> = (0..7).map(|_| backoff.next_delay(RetryPolicy::RENEWAL, None).as_secs()).collect();
        assert_eq!(pauses, [30, 60, 120, 240, 480, 900, 900]);
        assert_eq!(pauses.iter().sum::<u64>(), 2730);
        backoff.reset();
        assert_eq!(backoff.next_delay(RetryPolicy::RENEWAL, None).as_secs(), 30);
    }

    #[test]
    fn retry_after_is_honoured_up_to_an_hour() {
        for (value, secs) in
            [("0", Some(0)), ("120", Some(120)), ("", None), ("-1", None), ("1.5", None), ("9999999999", None)]
        {
            assert_eq!(parse_retry_after(value).map(|d| d.as_secs()), secs, "{value:?}");
        }
        let mut backoff = Backoff::new(3);
        let pause = backoff.next_delay(RetryPolicy::UNREACHABLE, Some(Duration::from_secs(120)));
        assert!((120..=122).contains(&pause.as_secs()), "{pause:?}");
        let pause = backoff.next_delay(RetryPolicy::UNREACHABLE, Some(Duration::from_secs(1_000_000)));
        assert!((3600..=3604).contains(&pause.as_secs()), "{pause:?}");
    }

    #[test]
    fn jitter_is_ten_percent_either_way() {
        let mut backoff = Backoff::new(9);
        let pauses: Vec<_> = (0..500).map(|_| backoff.with_jitter(Duration::from_secs(30)).as_millis()).collect();
        assert!(pauses.iter().all(|millis| (27_000..=33_000).contains(millis)));
        assert!(pauses.iter().min() < Some(&27_300) && pauses.iter().max() > Some(&32_700));
    }

    /// The agent's reaction to every refusal.
    #[test]
    fn only_a_refused_identity_backs_off_to_an_hour() {
        for code in Code::ALL {
            let error = CallError::Refused { code: *code, message: String::new(), retry_after: None };
            let want = match code.agent_action() {
                AgentAction::SignAgain | AgentAction::BackOff => RetryPolicy::UNREACHABLE,
                AgentAction::AwaitPerson => RetryPolicy::WAITING,
                AgentAction::Hourly => RetryPolicy::REFUSED,
                AgentAction::Report => RetryPolicy::AGENT_FAULT,
            };
            assert_eq!(RetryPolicy::for_error(&error), want, "{code:?}");
            assert_eq!(
                RetryPolicy::for_error(&error).cap.as_secs() == 3600,
                *code == Code::NodeIdentityInvalid,
                "{code:?}"
            );
        }
    }
}
