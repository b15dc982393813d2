//! The node's key: generated once, kept permanently and never replaced automatically.

use std::path::PathBuf;

use lucia_daemon::random::{self, NoRandomness};
use lucia_durable::crash_point;
use lucia_proto::pki::key::PrivateKey;
use thiserror::Error;

use crate::host::state::{StateDir, StateError, StateFile};
use crate::host::status;
use crate::orders::record::OrderRecord;

/// Why no key is available.
#[derive(Debug, Error)]
pub enum KeyError {
    /// A key existed but is missing.
    #[error(
        "the node's key {0} is missing, and the agent never replaces it automatically. Restore it from a backup, or \
         run `lucia-node-agent rekey` to create a new key, which must be approved again"
    )]
    Lost(PathBuf),
    /// An owner removed it.
    #[error("this machine has no key because it left its fleet or was removed; to rejoin, run `lucia-node-agent join`")]
    Removed,
    /// No key was ever created.
    #[error("this machine has no key yet: run `lucia-node-agent join`, or `lucia-node-agent discover` in an installer")]
    None,
    /// The key exists but cannot be used.
    #[error(
        "the node's key {0} is damaged, and the agent never replaces it automatically. Restore it from a backup, or \
         run `lucia-node-agent rekey` to create a new key, which must be approved again"
    )]
    Damaged(PathBuf, #[source] lucia_proto::pki::key::KeyError),
    /// The state directory cannot be used.
    #[error(transparent)]
    State(#[from] StateError),
    /// The kernel did not provide random bytes.
    #[error(transparent)]
    Random(#[from] NoRandomness),
}

/// Loads the key, which must exist.
///
/// # Errors
/// [`KeyError::Lost`], [`KeyError::Removed`], [`KeyError::None`], [`KeyError::Damaged`], [`KeyError::State`].
pub fn load(state: &StateDir) -> Result<PrivateKey, KeyError> {
    if let Some(key) = load_if_present(state)? {
        return Ok(key);
    }
    if ever_had_key(state)? {
        return Err(KeyError::Lost(key_path(state)));
    }
    Err(if status::was_identity_removed(state) { KeyError::Removed } else { KeyError::None })
}

/// Returns whether a key ever existed. An owner's order to remove the identity leaves no such trace.
fn ever_had_key(state: &StateDir) -> Result<bool, KeyError> {
    let mut had = state.ever_had_key();
    for file in StateFile::ALL.iter().copied() {
        let of_a_node = !matches!(file, StateFile::Key | StateFile::Status | StateFile::System);
        had = had || (of_a_node && state.exists(file)?);
    }
    Ok(had)
}

/// Loads the key, or generates one if this directory has never had one.
///
/// # Errors
/// [`KeyError::Lost`]: a directory that has anything else of a node but no key has lost it. Else as [`load`].
pub fn load_or_generate(state: &mut StateDir) -> Result<PrivateKey, KeyError> {
    if let Some(key) = load_if_present(state)? {
        state.record_key_written()?;
        return Ok(key);
    }
    let known = ever_had_key(state)?;
    if known {
        return Err(KeyError::Lost(key_path(state)));
    }
    let key = random::key()?;
    store_first(state, &key)?;
    Ok(key)
}

/// Writes the first key and records that it exists.
///
/// # Errors
/// [`KeyError::State`] if a key already exists or the write fails.
pub fn store_first(state: &mut StateDir, key: &PrivateKey) -> Result<(), KeyError> {
    let pem = key.to_pem().map_err(|source| KeyError::Damaged(key_path(state), source))?;
    state.create_new(StateFile::Key, pem.as_bytes())?;
    crash_point!("agent/key-kept", state.path()).map_err(StateError::from)?;
    finish_new_key(state)
}

/// Replaces the existing key at a person's request. The old key has been backed up.
///
/// # Errors
/// [`KeyError::State`], or [`KeyError::Damaged`] if the new key cannot be encoded.
pub(super) fn replace(state: &mut StateDir, key: &PrivateKey) -> Result<(), KeyError> {
    let pem = key.to_pem().map_err(|source| KeyError::Damaged(key_path(state), source))?;
    state.replace(StateFile::Key, pem.as_bytes())?;
    crash_point!("agent/key-replaced", state.path()).map_err(StateError::from)?;
    finish_new_key(state)
}

/// No order for a new key can exist yet. From here on, a missing record of orders is a lost one, whatever else is lost.
fn finish_new_key(state: &mut StateDir) -> Result<(), KeyError> {
    OrderRecord::empty().write(state)?;
    Ok(state.record_key_written()?)
}

/// Loads the key if its file exists.
///
/// # Errors
/// [`KeyError::Damaged`], [`KeyError::State`].
pub fn load_if_present(state: &StateDir) -> Result<Option<PrivateKey>, KeyError> {
    let Some(bytes) = state.read(StateFile::Key)?.map(zeroize::Zeroizing::new) else {
        return Ok(None);
    };
    let damaged = |source| KeyError::Damaged(key_path(state), source);
    let text = std::str::from_utf8(&bytes).map_err(|_| damaged(lucia_proto::pki::key::KeyError::NotPrivateKey))?;
    PrivateKey::from_pem(text).map(Some).map_err(damaged)
}

fn key_path(state: &StateDir) -> PathBuf {
    state.path().join(StateFile::Key.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    fn fingerprint(key: &PrivateKey) -> String {
        key.public().fingerprint().to_string()
    }

    // spec: AG-8
    #[test]
    fn a_key_is_made_once() {
        let scratch = Scratch::new();
        let mut state = StateDir::lock(&scratch.root(), "test").unwrap();
        let first = load_or_generate(&mut state).unwrap();
        assert_eq!(fingerprint(&load_or_generate(&mut state).unwrap()), fingerprint(&first));
        assert_eq!(fingerprint(&load(&state).unwrap()), fingerprint(&first));
        assert!(!format!("{first:?}").contains("PRIVATE"));
        let other = Scratch::new();
        let mut state = StateDir::lock(&other.root(), "test").unwrap();
        assert_ne!(fingerprint(&load_or_generate(&mut state).unwrap()), fingerprint(&first));
    }

    // spec: AG-8
    #[test]
    fn a_lost_or_damaged_key_is_never_replaced() {
        let scratch = Scratch::new();
        let mut state = StateDir::lock(&scratch.root(), "test").unwrap();
        load_or_generate(&mut state).unwrap();
        let path = scratch.root().state().join("node.key");
        let pem = std::fs::read(&path).unwrap();
        for cut in [0, 1, pem.len() / 2, pem.len() - 2] {
            std::fs::write(&path, &pem[..cut]).unwrap();
            let error = load_or_generate(&mut state).unwrap_err();
            assert!(matches!(error, KeyError::Damaged { .. }), "{error}");
            assert_eq!(std::fs::read(&path).unwrap(), &pem[..cut]);
        }
        std::fs::remove_file(&path).unwrap();
        assert!(matches!(load_or_generate(&mut state), Err(KeyError::Lost { .. })));
        assert!(matches!(load(&state), Err(KeyError::Lost { .. })));
        drop(state);
        // Even without the lease's marker, a node's leftover files show that it had a key.
        std::fs::remove_file(scratch.root().state().join(".lease")).unwrap();
        let mut state = StateDir::lock(&scratch.root(), "test").unwrap();
        state.replace(StateFile::Installed, b"{}").unwrap();
        assert!(matches!(load_or_generate(&mut state), Err(KeyError::Lost { .. })));
        assert!(!path.exists());
    }
}
