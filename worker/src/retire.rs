//! `retire-key`: a new key signs answers and rosters from now on, and the next bundle lists only that key.
//!
//! | step | a crash before the next one |
//! |---|---|
//! | the new key is written next to the current one | nothing has changed; the next try makes another |
//! | the bundle that names it replaces the old bundle | it is the worker's key, see [`StateDir::load_identity`] |
//! | it replaces the old key | a copy of it remains |
//! | the copy is removed | nothing is left to do |
//!
//! The worker re-signs the current roster in its next turn, and nodes get the bundle and roster with their next
//! heartbeat. They then reject everything signed with the old key.

use lucia_durable::{LeaseError, WriteError};
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::bundle::{Bundle, BundleError, SignedBundle};
use lucia_proto::pki::key::PrivateKey;
use thiserror::Error;

use crate::ca::{CaError, generate_key};
use crate::cycle::take_worker_lease;
use crate::files::known_file_name;
use crate::state_dir::{BUNDLE, Identity, NEXT_KEY, StateDir, WORKER_KEY};

/// Mode of each of the files.
const SECRET_MODE: u32 = 0o600;

/// Why the key was not retired.
#[derive(Debug, Error)]
pub enum RetireError {
    /// A worker is running.
    #[error(
        "the worker is still running with the old key; nothing was changed. First run: systemctl stop \
         lucia-enrollment-worker"
    )]
    WorkerRunning,
    /// The lease cannot be taken for another reason.
    #[error("cannot lock the worker's directory; nothing was changed")]
    Lease(#[source] LeaseError),
    /// The root's key cannot be read.
    #[error("--root-key is not an unencrypted PKCS #8 P-256 key; nothing was changed")]
    RootKey,
    /// The key belongs to another root.
    #[error("--root-key does not match this fleet's root (ca/root.pem); nothing was changed")]
    OtherRoot,
    /// A key could not be made.
    #[error("cannot create a key; nothing was changed")]
    Key(#[source] CaError),
    /// The bundle could not be signed.
    #[error("cannot create the bundle; nothing was changed")]
    Bundle(#[source] BundleError),
    /// It could not be written as JSON.
    #[error("cannot create the bundle; this is a bug, please report it")]
    Json(#[source] JsonError),
    /// A file could not be written.
    #[error("the key was not fully replaced; free up disk space, then run this again")]
    Write(#[source] WriteError),
}

/// Replaces the worker's key under a new bundle signed with the root key, and returns the bundle's version.
///
/// # Errors
/// [`RetireError`].
pub fn rotate_worker_key(
    state_dir: &StateDir,
    identity: &Identity,
    root_key: &str,
    now: UnixTime,
) -> Result<u64, RetireError> {
    // A running worker has the old key in memory and would keep signing with it.
    let _lease = take_worker_lease(state_dir, "retire-key").map_err(|error| match error {
        LeaseError::InUse { .. } => RetireError::WorkerRunning,
        error => RetireError::Lease(error),
    })?;
    let root_key = PrivateKey::from_pem(root_key).map_err(|_| RetireError::RootKey)?;
    if root_key.public() != identity.root.public_key() {
        return Err(RetireError::OtherRoot);
    }
    let key = generate_key().map_err(RetireError::Key)?;
    let former = identity.bundle.bundle();
    let workers = vec![key.public().to_pem()];
    let bundle = Bundle { version: former.version.saturating_add(1), issued: now, workers, ..former.clone() };
    let signed = SignedBundle::sign(&bundle, &root_key).map_err(RetireError::Bundle)?;
    signed.verify(&identity.root).map_err(RetireError::Bundle)?;
    let text = json::to_string(&signed).map_err(RetireError::Json)?;
    // After an interrupted attempt, the current key may exist only as the next-key file.
    write_key(state_dir, WORKER_KEY, &identity.worker_key)?;
    write_key(state_dir, NEXT_KEY, &key)?;
    state_dir.dir.replace(&known_file_name(BUNDLE), text.as_bytes(), SECRET_MODE).map_err(RetireError::Write)?;
    write_key(state_dir, WORKER_KEY, &key)?;
    state_dir.dir.remove_if_exists(&known_file_name(NEXT_KEY)).map_err(RetireError::Write)?;
    Ok(bundle.version)
}

fn write_key(state_dir: &StateDir, name: &str, key: &PrivateKey) -> Result<(), RetireError> {
    let pem = key.to_pem().map_err(|_| RetireError::Key(CaError::Key))?;
    state_dir.dir.replace(&known_file_name(name), pem.as_bytes(), SECRET_MODE).map_err(RetireError::Write)
}
