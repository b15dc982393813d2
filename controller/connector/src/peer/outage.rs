//! A run of failures: when to try again, and one log line at each end.

use std::time::Duration;

use lucia_daemon::backoff::{RETRY_AFTER_MAX, RetryPolicy};
use lucia_proto::base::text::escape;

use super::error::PeerError;

pub(crate) const RETRY: RetryPolicy = RetryPolicy::exact(5, 600);

#[derive(Debug)]
pub(crate) struct Outage {
    /// What the log calls the peer.
    name: String,
    is_failing: bool,
    /// How often the pause has doubled.
    failures: u32,
}

impl Outage {
    pub(crate) fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), is_failing: false, failures: 0 }
    }

    /// Records an attempt. After a failure, returns the pause before the next.
    pub(crate) fn record<T>(&mut self, result: &Result<T, PeerError>) -> Option<Duration> {
        let Err(error) = result else {
            self.failures = 0;
            if std::mem::take(&mut self.is_failing) {
                tracing::info!("{} works again", self.name);
            }
            return None;
        };
        if !std::mem::replace(&mut self.is_failing, true) {
            tracing::warn!("{} is failing: {}", self.name, escape(&error.message));
        }
        let pause = RETRY.nominal_delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        Some(pause.max(error.retry_after.min(RETRY_AFTER_MAX)))
    }

    /// Like [`Self::record`], but a peer that refuses only this request is up, so the next needs no pause.
    pub(crate) fn record_delivery(&mut self, result: &Result<(), PeerError>) -> Option<Duration> {
        let pause = self.record(result);
        if result.as_ref().is_err_and(PeerError::is_about_request) {
            self.failures = 0;
            return None;
        }
        pause
    }
}
