//! The one error type for failures that no caller needs to distinguish: what failed, and why.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;
use std::ops::Deref;

use thiserror::Error;

use crate::exit::{self, Exit};

/// Any error, as the source of another.
pub type Cause = Box<dyn Error + Send + Sync>;

/// Any error, prefixed with what was being attempted. Use an enum if callers need to match on the error.
///
/// It dereferences to `dyn Error` but does not implement the trait, which lets `?` convert any error into it.
#[derive(Debug)]
pub struct Failure(Cause);

#[derive(Debug, Error)]
#[error("{what}")]
struct InContext {
    what: Cow<'static, str>,
    source: Cause,
}

impl Failure {
    /// Creates an error with no source.
    pub fn new(what: impl Into<String>) -> Self {
        Self(what.into().into())
    }

    /// Wraps `error` with what was being attempted.
    pub fn with_context(what: impl Into<Cow<'static, str>>, error: impl Into<Cause>) -> Self {
        InContext { what: what.into(), source: error.into() }.into()
    }

    /// Converts this into the exit status for a configuration error.
    #[must_use]
    pub fn into_config_exit(self) -> Exit {
        Exit::from_error(exit::CONFIG, &*self)
    }
}

impl Deref for Failure {
    type Target = dyn Error;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl From<Failure> for Cause {
    fn from(failure: Failure) -> Self {
        failure.0
    }
}

impl From<Failure> for Exit {
    fn from(failure: Failure) -> Self {
        Self::from_error(exit::FAILED, &*failure)
    }
}

/// Adds context to an error.
pub trait OrFailed<T> {
    /// Returns the value, or the error prefixed with `what`.
    ///
    /// # Errors
    /// If `self` is an error.
    fn or_failed(self, what: impl Into<Cow<'static, str>>) -> Result<T, Failure>;
}

impl<T, E: Into<Cause>> OrFailed<T> for Result<T, E> {
    fn or_failed(self, what: impl Into<Cow<'static, str>>) -> Result<T, Failure> {
        self.map_err(|error| Failure::with_context(what, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_precedes_cause() {
        let failure = Err::<(), _>(Failure::new("cause")).or_failed("first").or_failed("second").unwrap_err();
        assert_eq!(Exit::from(failure).message, "second: first: cause");
    }
}
