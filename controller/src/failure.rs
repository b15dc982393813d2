//! An opaque error that is only displayed, never matched on.

use std::error::Error;

/// What failed and, where possible, how to fix it. The cause is its source.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct Failure {
    what: String,
    source: Option<Cause>,
}

/// Any error, as the source of another.
pub(crate) type Cause = Box<dyn Error + Send + Sync>;

impl Failure {
    pub(crate) fn new(what: impl Into<String>) -> Self {
        Self { what: what.into(), source: None }
    }
}

impl From<lucia_daemon::random::NoRandomness> for Failure {
    fn from(error: lucia_daemon::random::NoRandomness) -> Self {
        Self::new(lucia_proto::base::text::error_chain(&error))
    }
}

/// For `map_err`: wraps an error with a description of what failed.
pub(crate) fn failed<E: Into<Cause>>(what: impl Into<String>) -> impl FnOnce(E) -> Failure {
    |source| Failure { what: what.into(), source: Some(source.into()) }
}
