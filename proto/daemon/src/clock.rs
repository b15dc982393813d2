//! The system clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lucia_proto::base::time::{Clock, UnixTime};
use nix::time::{ClockId, clock_gettime};

#[cfg(target_os = "linux")]
const SINCE_BOOT: ClockId = ClockId::CLOCK_BOOTTIME;
/// Unlike Linux's clock of this name, it also runs during sleep.
#[cfg(target_os = "macos")]
const SINCE_BOOT: ClockId = ClockId::CLOCK_MONOTONIC;

/// The machine's own clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> UnixTime {
        now()
    }

    fn since_boot(&self) -> Duration {
        // The call cannot fail for a valid clock.
        clock_gettime(SINCE_BOOT).map(Duration::from).unwrap_or_default()
    }
}

/// Wall time, in whole seconds.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the one clock of every program")]
pub fn now() -> UnixTime {
    UnixTime::from_secs(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs())
}

/// Tests on container nodes shorten a time with a file of seconds. Release builds do not contain that code.
#[must_use]
pub fn shortened_for_tests(name: &str, usual: Duration) -> Duration {
    if cfg!(debug_assertions)
        && let Ok(text) = std::fs::read_to_string(format!("/etc/lucia-test-{name}"))
        && let Ok(seconds @ 1..) = text.trim().parse()
    {
        return usual.min(Duration::from_secs(seconds));
    }
    usual
}
