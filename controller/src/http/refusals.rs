//! Rate-limited logging of refusals. Those beyond the limit are counted by code and reported in one line.
//!
//! Anyone who reaches the port can cause refusals at network speed. Logging each would cost more than the refusal
//! itself and push everything else out of the journal.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use lucia_proto::base::code::Code;
use tokio::time::{Duration, Instant};

use crate::lock::lock;
use crate::source::{Rate, TokenBucket};

/// Refusals logged individually per second: still readable, and enough for any honest fleet.
const LINES_PER_SECOND: u32 = 50;
const SECOND: Duration = Duration::from_secs(1);

/// Decides which refusals get a line.
#[derive(Debug)]
pub(super) struct RefusalLog {
    begun: Instant,
    lines: TokenBucket,
    /// Refusals not logged individually since the last report.
    suppressed: Mutex<BTreeMap<Code, u64>>,
    /// Every refusal since the start, in the order of [`Code::ALL`].
    totals: Vec<AtomicU64>,
}

impl RefusalLog {
    pub(super) fn new(now: Instant) -> Self {
        let totals = Code::ALL.iter().map(|_| AtomicU64::new(0)).collect();
        Self { begun: now, lines: TokenBucket::default(), suppressed: Mutex::default(), totals }
    }

    /// Returns the refusals since the start for every code, including unused ones.
    pub(super) fn totals_by_code(&self) -> Vec<(Code, u64)> {
        Code::ALL.iter().copied().zip(self.totals.iter().map(|count| count.load(Ordering::Relaxed))).collect()
    }

    /// Returns whether to log this refusal, and otherwise counts it.
    pub(super) fn count_and_should_log(&self, code: Code, now: Instant) -> bool {
        if let Some((_, count)) = Code::ALL.iter().zip(&self.totals).find(|(known, _)| **known == code) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        if self.lines.try_take_token(Rate::new(LINES_PER_SECOND, SECOND), now.duration_since(self.begun)) {
            return true;
        }
        *lock(&self.suppressed).entry(code).or_default() += 1;
        false
    }

    /// Returns and resets the counts of unlogged refusals, as `challenge_refused 4312, not_found 7`.
    pub(super) fn take_suppressed_summary(&self) -> Option<String> {
        let more = std::mem::take(&mut *lock(&self.suppressed));
        let counts: Vec<String> = more.iter().map(|(code, count)| format!("{} {count}", code.as_str())).collect();
        (!counts.is_empty()).then(|| counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_beyond_fifty_per_second_are_only_counted() {
        let start = Instant::now();
        let refusals = RefusalLog::new(start);
        let lines = |code, now| (0..1000).filter(|_| refusals.count_and_should_log(code, now)).count();
        assert_eq!(lines(Code::ChallengeRefused, start), 50);
        assert_eq!(lines(Code::NotFound, start), 0);
        assert_eq!(refusals.take_suppressed_summary().as_deref(), Some("challenge_refused 950, not_found 1000"));
        assert_eq!(refusals.take_suppressed_summary(), None);
        assert!(refusals.totals_by_code().contains(&(Code::ChallengeRefused, 1000)));
        // The allowance refills evenly.
        assert_eq!(lines(Code::NotFound, start + SECOND / 2), 25);
        assert_eq!(lines(Code::NotFound, start + SECOND * 2), 50);
    }
}
