//! This machine's estimate of the controller's clock.
//!
//! Every response that carries the controller's time resets the estimate. It is tied to `CLOCK_BOOTTIME`, so changes to
//! the local clock do not affect it. Renewal and expiry are decided by this clock, never by the local one.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use lucia_proto::base::time::{Clock, UnixTime};

#[derive(Clone, Copy, Debug)]
struct ClockSample {
    server: UnixTime,
    since_boot: Duration,
}

/// The controller's clock, shared and updated by all loops.
#[derive(Debug, Default)]
pub struct ServerClock(Mutex<Option<ClockSample>>);

impl ServerClock {
    /// Creates a clock with no measurement yet.
    #[must_use]
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Records the time that the controller reported.
    pub fn record_server_time(&self, server_time: UnixTime, clock: &dyn Clock) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(ClockSample { server: server_time, since_boot: clock.since_boot() });
    }

    /// Returns the controller's time, if it has been measured since the agent started.
    #[must_use]
    pub fn now(&self, clock: &dyn Clock) -> Option<UnixTime> {
        let measured = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        measured.map(|at| at.server.plus(clock.since_boot().saturating_sub(at.since_boot)))
    }

    /// Returns the controller's clock minus this machine's, in seconds.
    #[must_use]
    pub fn seconds_ahead_of_local(&self, clock: &dyn Clock) -> Option<i64> {
        let (server, own) = (self.now(clock)?.secs(), clock.now().secs());
        Some(i64::try_from(server).unwrap_or(i64::MAX).saturating_sub(i64::try_from(own).unwrap_or(i64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::time::ManualClock;

    use super::*;

    #[test]
    fn local_clock_jump_does_not_move_controller_time() {
        let start = UnixTime::from_secs(1_800_000_000);
        let clock = ManualClock::at(start);
        let server = ServerClock::new();
        assert_eq!((server.now(&clock), server.seconds_ahead_of_local(&clock)), (None, None));
        server.record_server_time(start.plus(Duration::from_secs(7)), &clock);
        assert_eq!(server.seconds_ahead_of_local(&clock), Some(7));
        clock.advance(Duration::from_secs(60));
        let ten_years = Duration::from_secs(3_650 * 86_400);
        for wall in [start.plus(ten_years), start.minus(ten_years), UnixTime::EPOCH] {
            clock.set_wall(wall);
            assert_eq!(server.now(&clock), Some(start.plus(Duration::from_secs(67))));
        }
        assert_eq!(server.seconds_ahead_of_local(&clock), Some(1_800_000_067));
    }
}
