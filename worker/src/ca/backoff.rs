//! Backoff after an external CA fails, and the limit on CA requests per turn.
//!
//! A CA that is unreachable, slow or broken is paused entirely. One that refuses, or returns the wrong certificate for
//! a node, is paused for that node only, so that one request cannot hold up the others.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_daemon::backoff::RetryPolicy;
use lucia_proto::base::time::UnixTime;

use super::contract::{Ca, CaError, Trust};
use super::step_error::StepError;
use crate::error_chain;

/// A recovered CA is noticed within the cap.
const RETRY: RetryPolicy = RetryPolicy::exact(30, 15 * 60);
/// Requests per turn. Each may take 8 s, and a turn must end well within the 45 s of the worker's status.
const REQUESTS_PER_CYCLE: u8 = 3;
/// Maximum refused nodes remembered; beyond that, one is forgotten and retried sooner.
const NODES_MAX: usize = 4096;

#[derive(Clone, Debug)]
struct Pause {
    until: UnixTime,
    length: Duration,
    reason: String,
}

/// The pauses in effect.
#[derive(Debug, Default)]
pub struct CaBackoff {
    global: Option<Pause>,
    /// By node, by controller, or `endpoint`.
    by_subject: BTreeMap<String, Pause>,
    requests: u8,
}

impl CaBackoff {
    /// Starts a turn: resets the request quota and forgets long-expired pauses.
    pub fn start_cycle(&mut self, now: UnixTime) {
        self.requests = 0;
        self.by_subject.retain(|_, pause| now.since(pause.until) <= RETRY.cap);
    }

    /// Returns the current problem with the CA as a whole, if any.
    #[must_use]
    pub fn outage_reason(&self) -> Option<&str> {
        self.global.as_ref().map(|pause| pause.reason.as_str())
    }

    /// Checks whether the CA may be called now. The embedded CA always may.
    ///
    /// # Errors
    /// [`CaError::BackingOff`]: it is left alone just now. [`CaError::QuotaExhausted`]: it had its questions of this turn.
    pub fn check_allowed(&self, ca: &dyn Ca, subject: &str, now: UnixTime) -> Result<(), CaError> {
        if ca.trust_level() == Trust::Own {
            return Ok(());
        }
        for pause in self.global.iter().chain(self.by_subject.get(subject)) {
            // Setting the clock back must not extend the wait.
            if now < pause.until && pause.until.since(now) <= pause.length {
                return Err(CaError::BackingOff { at: pause.until, before: pause.reason.clone() });
            }
        }
        if self.requests >= REQUESTS_PER_CYCLE { Err(CaError::QuotaExhausted) } else { Ok(()) }
    }

    /// Calls the CA unless it is paused.
    ///
    /// # Errors
    /// As [`CaBackoff::check_allowed`], or the call's own error.
    pub fn call_if_allowed<T>(
        &mut self,
        ca: &dyn Ca,
        subject: &str,
        now: UnixTime,
        request: impl FnOnce(&dyn Ca) -> Result<T, CaError>,
    ) -> Result<T, CaError> {
        self.check_allowed(ca, subject, now)?;
        if ca.trust_level() == Trust::Own {
            return request(ca);
        }
        self.requests += 1;
        let answer = request(ca);
        match &answer {
            Ok(_) => {
                self.global = None;
                self.by_subject.remove(subject);
            }
            Err(error) if affects_whole_ca(error) => self.global = Some(next_pause(self.global.as_ref(), error, now)),
            Err(error) => {
                // The CA responded.
                self.global = None;
                let pause = next_pause(self.by_subject.get(subject), error, now);
                if self.by_subject.len() >= NODES_MAX && !self.by_subject.contains_key(subject) {
                    self.by_subject.pop_first();
                }
                self.by_subject.insert(subject.to_owned(), pause);
            }
        }
        answer
    }
}

fn next_pause(previous: Option<&Pause>, error: &CaError, now: UnixTime) -> Pause {
    let length = RETRY.delay_after(previous.map(|pause| pause.length));
    Pause { until: now.plus(length), length, reason: error_chain(error) }
}

fn affects_whole_ca(error: &CaError) -> bool {
    match error {
        CaError::Step(error) => !matches!(error, StepError::Refused { .. }),
        CaError::Ended { .. } | CaError::Random => true,
        _ => false,
    }
}
