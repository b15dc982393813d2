//! One shared true time, and three wall clocks on top of it that may be wrong.

use std::sync::Mutex;
use std::time::Duration;

use lucia_proto::base::time::{Clock, UnixTime};
use tokio::time::Instant;

/// When every story begins.
pub(crate) const START: UnixTime = UnixTime::from_secs(1_800_000_000);

/// Follows tokio's paused time, so that timers and clocks never disagree. Its wall time can be skewed.
#[derive(Debug)]
pub(crate) struct StoryClock {
    begun: Instant,
    /// Wall time minus true time, in seconds.
    skew: Mutex<i64>,
}

impl StoryClock {
    pub(crate) fn new(begun: Instant) -> Self {
        Self { begun, skew: Mutex::new(0) }
    }

    /// Sets the wall clock this many seconds ahead of the true time. Timers are unaffected.
    pub(crate) fn set_skew(&self, seconds: i64) {
        *self.skew.lock().unwrap() = seconds;
    }
}

impl Clock for StoryClock {
    fn now(&self) -> UnixTime {
        let wrong = *self.skew.lock().unwrap();
        let right = START.plus(self.begun.elapsed());
        let span = Duration::from_secs(wrong.unsigned_abs());
        if wrong < 0 { right.minus(span) } else { right.plus(span) }
    }

    fn since_boot(&self) -> Duration {
        Duration::from_secs(3600) + self.begun.elapsed()
    }
}
