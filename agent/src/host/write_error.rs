//! Decides whether the agent can continue after a failed write.

use lucia_daemon::failure::Failure;
use lucia_durable::Crashed;

use super::state::StateError;

/// Returns whether the contents of the state directory are now uncertain.
#[must_use]
pub fn disk_state_unknown(failure: &Failure) -> bool {
    let mut causes = std::iter::successors(Some(&**failure), |&error| error.source());
    causes.any(|error| error.is::<Crashed>() || error.downcast_ref().is_some_and(StateError::disk_state_unknown))
}

/// Logs a failed write and continues: a full disk must not stop heartbeats.
///
/// # Errors
/// The same error, if the contents of the disk are now uncertain.
pub fn tolerate_write_error(error: impl Into<Failure>) -> Result<(), Failure> {
    let error = error.into();
    tracing::warn!("{}", super::error_chain(&*error));
    if disk_state_unknown(&error) { Err(error) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use lucia_daemon::failure::OrFailed as _;

    use super::*;

    #[test]
    fn context_preserves_disk_uncertainty() {
        let unsure = StateError::Crashed(Crashed { step: "s" });
        assert!(disk_state_unknown(&Err::<(), _>(unsure).or_failed("first").or_failed("second").unwrap_err()));
        assert!(!disk_state_unknown(&StateError::ReadOnly.into()));
        assert!(!disk_state_unknown(&Failure::new("nothing below")));
    }
}
