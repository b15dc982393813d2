//! What the commands that create or change the key share: `--tpm`, and their checks.

use lucia_daemon::exit::Exit;
use lucia_proto::node::agent::KeyStorage;

use super::releases::last_heartbeat_by_local_clock;
use crate::host::root::{RELEASES_HOME, Root};
use crate::host::state::{StateDir, StateError, StateFile};
use crate::identity::key::{self, KeyError};
use crate::identity::tpm::Tpm;
use crate::release::store::ReleaseStore;

/// Another agent subcommand is running.
pub(super) const IN_USE: u8 = 40;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct TpmOption {
    /// Seal the new key with this machine's TPM 2.0, so that it never reaches the disk unencrypted
    #[arg(long)]
    tpm: bool,
}

impl TpmOption {
    pub(super) const fn storage(self) -> KeyStorage {
        if self.tpm { KeyStorage::Tpm } else { KeyStorage::File }
    }

    /// Checks that the option can be honored by a command that continues with an existing key. Changes nothing.
    pub(super) fn check(self, root: &Root) -> Result<(), Exit> {
        if !self.tpm {
            return Ok(());
        }
        match key::read_storage(root) {
            Some(KeyStorage::Tpm) => Ok(()),
            // Not `rekey`, after which a live system counts as installed.
            Some(KeyStorage::File) => Err(Exit::failed(
                "this machine already has a key, which is not sealed. Run `lucia-node-agent key seal`, then this \
                 command again",
            )),
            None => {
                require_no_trial(root)?;
                require_no_older_fallback(root)?;
                Ok(key::generate(KeyStorage::Tpm, &Tpm).map(drop)?)
            }
        }
    }
}

/// The watcher would start an agent again, with a key that has not joined or that it cannot read.
pub(super) fn require_no_trial(root: &Root) -> Result<(), Exit> {
    if crate::release::has_watcher_link(root) {
        return Err(Exit::new(
            IN_USE,
            "a new agent is on trial, or its update was interrupted. Wait until it is confirmed, or end it with \
             `lucia-node-agent release rollback`. Then run this command again",
        ));
    }
    Ok(())
}

/// An update falls back on the last release that worked, which must be able to read a sealed key.
pub(super) fn require_no_older_fallback(root: &Root) -> Result<(), Exit> {
    // A live system may have no releases.
    if !root.join(RELEASES_HOME).exists() {
        return Ok(());
    }
    match ReleaseStore::lock(root)?.last_confirmed(last_heartbeat_by_local_clock(root)) {
        Some(release) if !release.formats.contains_key(StateFile::Key.as_str()) => Err(Exit::new(
            IN_USE,
            format!(
                "an update could still roll back to agent {}, which cannot read a sealed key. Let this agent run until \
                 `lucia-node-agent why` reports it healthy, then run this command again",
                release.version
            ),
        )),
        _ => Ok(()),
    }
}

/// A running agent may have the last usable copy of a sealed key in memory, so check the TPM before stopping it.
pub(super) fn require_key_survives_restart(root: &Root) -> Result<(), Exit> {
    let is_running = StateDir::subcommand_holding_lock(root)?.is_some();
    let file = StateDir::open(root).ok().and_then(|state| key::read(&state).ok()).filter(|_| is_running);
    file.map_or(Ok(()), |file| file.private_key(&Tpm).map(drop)).map_err(|error| KeyError::Unseal(error).into())
}

/// Locks the state directory, or exits with [`IN_USE`].
pub(super) fn lock_state(root: &Root, subcommand: &str) -> Result<StateDir, Exit> {
    StateDir::lock(root, subcommand).map_err(|error| match &error {
        StateError::InUse(_) => Exit::from_error(IN_USE, &error),
        _ => Exit::from(error),
    })
}
