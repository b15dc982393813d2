//! A generic error for failures that no caller needs to distinguish: what failed, and why.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;
use std::ops::Deref;

use lucia_daemon::exit::{self, Exit};
use lucia_durable::Crashed;
use thiserror::Error;

use super::state::StateError;

/// Any error, prefixed with what was being attempted. Use an enum if callers need to match on the error.
#[derive(Debug)]
pub struct Failed(Box<dyn Error + Send + Sync>);

#[derive(Debug, Error)]
#[error("{what}")]
struct InContext {
    what: Cow<'static, str>,
    source: Box<dyn Error + Send + Sync>,
}

impl Failed {
    /// Creates an error with no source.
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into().into())
    }

    /// Wraps `error` with what was being attempted.
    pub fn with_context(what: impl Into<Cow<'static, str>>, error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        InContext { what: what.into(), source: error.into() }.into()
    }

    /// Converts this into the exit status for a configuration error.
    #[must_use]
    pub fn into_config_exit(self) -> Exit {
        Exit::from_error(exit::CONFIG, &*self)
    }

    /// Returns whether the contents of the state directory are now uncertain.
    #[must_use]
    pub fn disk_state_unknown(&self) -> bool {
        let mut causes = std::iter::successors(Some(&**self), |&error| error.source());
        causes.any(|error| error.is::<Crashed>() || error.downcast_ref().is_some_and(StateError::disk_state_unknown))
    }
}

impl Deref for Failed {
    type Target = dyn Error;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for Failed {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl From<Failed> for Box<dyn Error + Send + Sync> {
    fn from(failed: Failed) -> Self {
        failed.0
    }
}

impl From<Failed> for Exit {
    fn from(failed: Failed) -> Self {
        Self::from_error(exit::FAILED, &*failed)
    }
}

/// Logs a failed write and continues: a full disk must not stop heartbeats.
///
/// # Errors
/// The same error, if the contents of the disk are now uncertain.
pub fn tolerate_write_error(error: impl Into<Failed>) -> Result<(), Failed> {
    let error = error.into();
    tracing::warn!("{}", super::error_chain(&*error));
    if error.disk_state_unknown() { Err(error) } else { Ok(()) }
}

/// Adds context to an error.
pub trait OrFailed<T> {
    /// Returns the value, or the error prefixed with `what`.
    ///
    /// # Errors
    /// If `self` is an error.
    fn or_failed(self, what: impl Into<Cow<'static, str>>) -> Result<T, Failed>;
}

impl<T, E: Into<Box<dyn Error + Send + Sync>>> OrFailed<T> for Result<T, E> {
    fn or_failed(self, what: impl Into<Cow<'static, str>>) -> Result<T, Failed> {
        self.map_err(|error| Failed::with_context(what, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_precedes_cause_and_preserves_disk_uncertainty() {
        let unsure = StateError::Crashed(Crashed { step: "s" });
        let failed = Err::<(), _>(unsure).or_failed("first");
        let failed = failed.or_failed("second").unwrap_err();
        assert!(failed.disk_state_unknown());
        let message = crate::host::error_chain(&*failed);
        assert!(message.starts_with("second: first: "), "{message}");
        assert!(!Failed::from(StateError::ReadOnly).disk_state_unknown());
        assert!(!Failed::new("nothing below").disk_state_unknown());
    }
}
