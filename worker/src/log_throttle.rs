//! Deduplicates and rate-limits warnings, so that each is logged once and filling the queue cannot flood the log.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_proto::base::time::UnixTime;

/// The warnings already logged, and the remaining quota.
#[derive(Debug, Default)]
pub struct LogThrottle {
    /// The text and sequence number of each warning, by subject.
    logged: BTreeMap<String, (String, u64)>,
    /// Remarks so far.
    count: u64,
    /// When the current minute began; none before the first turn.
    since: Option<UnixTime>,
    /// Logged in this minute.
    logged_this_minute: usize,
    /// Suppressed in this minute.
    suppressed: usize,
}

impl LogThrottle {
    /// Maximum subjects remembered, to bound memory if the controller invents names.
    const MAX: usize = 1024;
    /// Maximum warnings per minute, to protect the log if it invents reasons.
    const PER_MINUTE: usize = 32;
    const MINUTE: Duration = Duration::from_secs(60);

    /// Advances the time. Returns the number of warnings suppressed in the minute that just ended.
    pub fn tick_and_take_suppressed_count(&mut self, now: UnixTime) -> Option<usize> {
        // Setting the clock back also starts a new minute.
        let over = self.since.is_none_or(|since| now < since || now.since(since) >= Self::MINUTE);
        if !over {
            return None;
        }
        self.since = Some(now);
        self.logged_this_minute = 0;
        Some(std::mem::take(&mut self.suppressed)).filter(|count| *count > 0)
    }

    /// Returns whether to log this: it is new and within the quota. A suppressed warning is not remembered, so it is
    /// logged later if it still applies.
    pub fn should_log(&mut self, subject: &str, text: &str) -> bool {
        if self.logged.get(subject).is_some_and(|(logged, _)| logged == text) {
            return false;
        }
        if self.logged_this_minute >= Self::PER_MINUTE {
            self.suppressed += 1;
            return false;
        }
        if self.logged.len() >= Self::MAX && !self.logged.contains_key(subject) {
            let oldest = self.logged.iter().min_by_key(|(_, (_, at))| *at).map(|(about, _)| about.clone());
            oldest.and_then(|about| self.logged.remove(&about));
        }
        self.logged_this_minute += 1;
        self.count += 1;
        self.logged.insert(subject.to_owned(), (text.to_owned(), self.count));
        true
    }

    /// Logs a warning, unless it was logged already or there is no room for it.
    pub fn warn(&mut self, subject: &str, text: &str) {
        if self.should_log(subject, text) {
            tracing::warn!("{text}");
        }
    }

    /// Forgets a resolved subject and returns whether anything was logged about it.
    pub fn forget_if_logged(&mut self, subject: &str) -> bool {
        self.logged.remove(subject).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(secs: u64) -> UnixTime {
        UnixTime::from_secs(1000 + secs)
    }

    #[test]
    fn warning_is_logged_once_until_it_changes() {
        let mut throttle = LogThrottle::default();
        throttle.tick_and_take_suppressed_count(at(0));
        assert!(throttle.should_log("a", "x"));
        assert!(!throttle.should_log("a", "x"));
        assert!(throttle.should_log("a", "y"));
        assert!(throttle.forget_if_logged("a"));
        assert!(!throttle.forget_if_logged("a"));
    }

    /// Simulates an hour of turns five seconds apart, and returns the lines and summaries logged separately.
    fn simulate_hour(mut about: impl FnMut(u64) -> Vec<(String, String)>) -> (usize, usize) {
        let (mut throttle, mut lines, mut summaries) = (LogThrottle::default(), 0, 0);
        for cycle in 0..720 {
            summaries += usize::from(throttle.tick_and_take_suppressed_count(at(cycle * 5)).is_some());
            lines += about(cycle).iter().filter(|(about, text)| throttle.should_log(about, text)).count();
            assert!(throttle.logged.len() <= LogThrottle::MAX);
        }
        (lines, summaries)
    }

    #[test]
    fn a_full_queue_does_not_fill_the_log() {
        let texts = |names: &[u64], text: &str| names.iter().map(|n| (n.to_string(), text.to_owned())).collect();
        // More files than are remembered, the same each turn.
        let all: Vec<u64> = (0..3000).collect();
        let (lines, summaries) = simulate_hour(|_| texts(&all, "x"));
        assert!(lines <= 60 * LogThrottle::PER_MINUTE && summaries < 60, "{lines} {summaries}");
        // Other files each turn.
        let (lines, summaries) =
            simulate_hour(|cycle| texts(&(cycle * 128..cycle * 128 + 128).collect::<Vec<_>>(), "x"));
        assert!(lines <= 60 * LogThrottle::PER_MINUTE && summaries < 60, "{lines} {summaries}");
        // One file with another reason each turn, many times.
        let (lines, _) = simulate_hour(|cycle| (0..128).map(|n| ("one".to_owned(), format!("{cycle}.{n}"))).collect());
        assert!(lines <= 60 * LogThrottle::PER_MINUTE, "{lines}");
        // Up to the number remembered, each is logged once.
        let few: Vec<u64> = (0..1000).collect();
        assert_eq!(simulate_hour(|_| texts(&few, "x")), (1000, 31));
    }

    #[test]
    fn suppressed_warnings_are_counted_and_logged_later() {
        let mut throttle = LogThrottle::default();
        assert_eq!(throttle.tick_and_take_suppressed_count(at(0)), None);
        let logged = (0..40).filter(|n: &u32| throttle.should_log(&n.to_string(), "x")).count();
        assert_eq!(logged, LogThrottle::PER_MINUTE);
        assert_eq!(throttle.tick_and_take_suppressed_count(at(59)), None);
        assert_eq!(throttle.tick_and_take_suppressed_count(at(60)), Some(8));
        assert_eq!(throttle.tick_and_take_suppressed_count(at(60)), None);
        assert_eq!((0..40).filter(|n: &u32| throttle.should_log(&n.to_string(), "x")).count(), 8);
        assert_eq!(throttle.tick_and_take_suppressed_count(at(30)), None, "the clock was set back");
        assert!(throttle.should_log("39", "y"));
    }
}
