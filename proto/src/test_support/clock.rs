//! A clock that tests move by hand.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::base::time::{Clock, UnixTime};

/// A clock that moves only when a test says so.
#[derive(Debug)]
pub struct ManualClock {
    wall: AtomicU64,
    boot_millis: AtomicU64,
}

impl ManualClock {
    /// A clock that shows `now`, on a machine up for an hour.
    #[must_use]
    pub const fn at(now: UnixTime) -> Self {
        Self { wall: AtomicU64::new(now.secs()), boot_millis: AtomicU64::new(3_600_000) }
    }

    /// Lets time pass: both clocks move.
    pub fn advance(&self, span: Duration) {
        let millis = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let before = self.boot_millis.fetch_add(millis, SeqCst);
        self.wall.fetch_add((before.saturating_add(millis)) / 1000 - before / 1000, SeqCst);
    }

    /// Sets the wall clock alone, as a person or NTP would.
    pub fn set_wall(&self, now: UnixTime) {
        self.wall.store(now.secs(), SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> UnixTime {
        UnixTime::from_secs(self.wall.load(SeqCst))
    }
    fn since_boot(&self) -> Duration {
        Duration::from_millis(self.boot_millis.load(SeqCst))
    }
}
