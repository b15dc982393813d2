//! Whether this is an installed system rather than an installer. The installer's record shows this, and a marker is
//! written before that record is removed.
//!
//! A running system becomes a node as it is. The agent never agrees to erase any of its disks, whatever a controller
//! says.

use crate::host::state::{StateDir, StateError, StateFile};

/// Returns whether this state directory belongs to an installed system.
///
/// # Errors
/// If the state directory cannot be used.
pub fn is_installed_system(state: &StateDir) -> Result<bool, StateError> {
    Ok(state.exists(StateFile::System)? || state.exists(StateFile::Installed)?)
}

/// Marks this as an installed system, for when no other evidence is left.
///
/// # Errors
/// If the state directory cannot be used.
pub fn mark_installed(state: &StateDir) -> Result<(), StateError> {
    if state.exists(StateFile::System)? { Ok(()) } else { state.replace(StateFile::System, b"{}") }
}
