//! The directory's time budget per turn. A slow but responsive directory must not stretch a turn to the watchdog's 60
//! s, so work that is not started in time waits for the next turn.
//!
//! Answers to nodes and the reader scan each have a share, so that neither starves the other. A query takes at most 6
//! s, so a turn spends 4 + 6 s on answers, and 2 + 6 s plus one more change on the scan. With three CA requests of 8 s
//! each, the worst case is 48 s.

use std::time::Duration;

/// How long new queries may be started for answers to nodes.
pub const ANSWER_SHARE: Duration = Duration::from_secs(4);
/// How long new queries may be started for the reader scan.
pub const SCAN_SHARE: Duration = Duration::from_secs(2);
/// A query that takes this long is reported as slow.
pub const SLOW: Duration = Duration::from_secs(1);

/// Monotonic time since an arbitrary start.
pub type Stopwatch = Box<dyn Fn() -> Duration + Send>;

/// What is left of a share.
pub struct Budget {
    stopwatch: Stopwatch,
    share: Duration,
    spent: Duration,
    queries: u32,
}

impl Budget {
    /// Creates a full budget.
    #[must_use]
    pub fn new(stopwatch: Stopwatch) -> Self {
        Self { stopwatch, share: ANSWER_SHARE, spent: Duration::ZERO, queries: 0 }
    }

    /// Starts a new share.
    pub fn reset(&mut self, allowance: Duration) {
        (self.share, self.spent, self.queries) = (allowance, Duration::ZERO, 0);
    }

    /// Returns whether another query may start; the first always may.
    #[must_use]
    pub fn has_time(&self) -> bool {
        self.spent < self.share
    }

    /// Returns whether a few slow queries used it up, rather than many fast ones.
    #[must_use]
    pub fn is_spent_by_slow_queries(&self) -> bool {
        !self.has_time() && self.spent >= SLOW * self.queries
    }

    /// Runs a query and charges its time.
    pub fn run_and_charge<T>(&mut self, query: impl FnOnce() -> T) -> T {
        let from = (self.stopwatch)();
        let answer = query();
        self.spent += (self.stopwatch)().saturating_sub(from);
        self.queries += 1;
        answer
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn budget_is_slow_only_when_few_queries_exhaust_it() {
        for (millis, questions, slow) in [(10, 400, false), (500, 8, false), (1000, 4, true), (6000, 1, true)] {
            let clock = Arc::new(AtomicU64::new(7));
            let seen = Arc::clone(&clock);
            let mut budget = Budget::new(Box::new(move || Duration::from_millis(seen.load(Ordering::Relaxed))));
            let mut count = 0;
            while budget.has_time() && count < 1000 {
                budget.run_and_charge(|| clock.fetch_add(millis, Ordering::Relaxed));
                count += 1;
            }
            assert_eq!((count, budget.is_spent_by_slow_queries()), (questions, slow), "{millis}");
            budget.reset(SCAN_SHARE);
            assert!(budget.has_time() && !budget.is_spent_by_slow_queries());
        }
    }
}
