//! Waits out the controller's rate limit, and shows progress meanwhile.

use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Once;
use std::time::Duration;

use http::{HeaderMap, StatusCode, header};

use crate::output::print_note;
use crate::output::spinner;

/// The longest total wait for one call.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// No progress is shown for up to this many steps.
const QUIET_STEPS_MAX: usize = 20;

/// Returns how long to wait before retrying; `None` if the call must not be retried or has waited long enough.
pub(crate) fn retry_delay(status: StatusCode, headers: &HeaderMap, waited: Duration) -> Option<Duration> {
    if status != StatusCode::TOO_MANY_REQUESTS {
        return None;
    }
    delay_for(headers.get(header::RETRY_AFTER)?.to_str().ok()?.parse().ok()?, waited)
}

/// Returns this pause, unless the call has waited long enough.
pub(crate) fn delay_for(seconds: u64, waited: Duration) -> Option<Duration> {
    let pause = Duration::from_secs(seconds.max(1));
    (waited.saturating_add(pause) <= WAIT_MAX).then_some(pause)
}

/// Prints a notice about the wait, only once.
pub(crate) fn warn_rate_limited() {
    static PRINTED: Once = Once::new();
    PRINTED.call_once(|| print_note("The controller is limiting requests. Waiting to retry."));
}

/// A progress line on standard error for work that takes many calls. It is erased when the work is done.
pub(crate) struct ProgressLine {
    what: &'static str,
    total: usize,
    done: usize,
    /// Steps between redraws.
    every: usize,
    shown: bool,
}

impl ProgressLine {
    /// Shows nothing without a terminal, or for short work.
    pub(crate) fn new(label: &'static str, total: usize) -> Self {
        Self {
            what: label,
            total,
            done: 0,
            every: (total / 200).max(1),
            shown: total > QUIET_STEPS_MAX && io::stderr().is_terminal(),
        }
    }

    pub(crate) fn advance(&mut self) {
        self.done += 1;
        if self.done == 1 || self.done.is_multiple_of(self.every) {
            self.show(self.done);
        }
    }

    pub(crate) fn show(&self, done: usize) {
        if self.shown {
            spinner::set_paused(true);
            let width = self.total.to_string().len();
            let _ = write!(io::stderr(), "\r{}: {done:>width$} of {}", self.what, self.total);
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.shown {
            // Erase the line.
            let blank = " ".repeat(self.what.len() + 48);
            let _ = write!(io::stderr(), "\r{blank}\r");
            spinner::set_paused(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_honored_up_to_one_minute() {
        let headers = |value: &str| HeaderMap::from_iter([(header::RETRY_AFTER, value.parse().unwrap())]);
        let many = StatusCode::TOO_MANY_REQUESTS;
        let seconds = Duration::from_secs;
        for (status, value, waited, want) in [
            (many, "1", 0, Some(1)),
            (many, "0", 0, Some(1)),
            (many, "7", 53, Some(7)),
            (many, "7", 54, None),
            (many, "61", 0, None),
            (many, "18446744073709551615", 1, None),
            (many, "soon", 0, None),
            (StatusCode::SERVICE_UNAVAILABLE, "1", 0, None),
            (StatusCode::OK, "1", 0, None),
        ] {
            assert_eq!(
                retry_delay(status, &headers(value), seconds(waited)),
                want.map(seconds),
                "{status} {value} {waited}"
            );
        }
        assert_eq!(retry_delay(many, &HeaderMap::new(), Duration::ZERO), None);
    }
}
