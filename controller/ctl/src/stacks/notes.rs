//! What this computer keeps about the stacks of a fleet.

use std::collections::{BTreeMap, BTreeSet};

use lucia_daemon::random;
use lucia_proto::pki::key::Base64PublicKey;
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::stacks::log::EncryptedLog;
use lucia_proto::stacks::names::{StackName, StackPath};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::client::OwnerIdentity;
use crate::files::{self, DirectoryLock, FileError};
use crate::keys::owner_key::OwnerKeyError;
use crate::problem::Failure;

const NOTE: &str = "stacks";
const NOTE_MAX: usize = 4 * 1024 * 1024;

#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct StackNotes {
    /// Decrypts Compose's messages. It is not the owner's key, which may be in an agent that can only sign.
    log_key_pem: Option<String>,
    /// What was deployed as secret, so that forgetting `--secret` does not publish a file.
    secrets: BTreeMap<StackName, BTreeSet<StackPath>>,
    /// The `--env-file` of each stack's last deploy, if it had one.
    env_files: BTreeMap<StackName, String>,
}

impl StackNotes {
    fn load(me: &OwnerIdentity) -> Result<Self, FileError> {
        Ok(files::read_note(&me.fleet_note_path(NOTE), NOTE_MAX)?.unwrap_or_default())
    }

    fn update<T>(me: &OwnerIdentity, change: impl FnOnce(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let file = me.fleet_note_path(NOTE);
        let lock = DirectoryLock::acquire_for(&file)?;
        let mut notes = Self::load(me)?;
        let value = change(&mut notes)?;
        lock.write_note(&file, &notes)?;
        Ok(value)
    }

    fn log_key(&self) -> Option<PrivateKey> {
        PrivateKey::from_pem(self.log_key_pem.as_deref()?).ok()
    }
}

/// Returns the key that nodes encrypt Compose's messages to. The first call makes it.
pub(crate) fn log_key(me: &OwnerIdentity) -> Result<Base64PublicKey, Failure> {
    StackNotes::update(me, |notes| {
        let key = match notes.log_key() {
            Some(key) => key,
            None => random::key().map_err(OwnerKeyError::from)?,
        };
        notes.log_key_pem = key.to_pem().ok().map(|pem| pem.to_string());
        Ok(Base64PublicKey(key.public().clone()))
    })
}

/// Returns `None` if the log is for another computer. The text is not safe for a terminal.
pub(crate) fn decrypt_log(me: &OwnerIdentity, log: &EncryptedLog) -> Option<Zeroizing<Vec<u8>>> {
    log.unseal(&StackNotes::load(me).ok()?.log_key()?)
}

pub(crate) fn secret_paths(me: &OwnerIdentity, stack: &StackName) -> Result<BTreeSet<StackPath>, FileError> {
    Ok(StackNotes::load(me)?.secrets.remove(stack).unwrap_or_default())
}

pub(crate) fn last_env_file(me: &OwnerIdentity, stack: &StackName) -> Result<Option<String>, FileError> {
    Ok(StackNotes::load(me)?.env_files.remove(stack))
}

pub(crate) fn add_secret_paths(
    me: &OwnerIdentity,
    stack: &StackName,
    paths: impl Iterator<Item = StackPath>,
) -> Result<(), Failure> {
    StackNotes::update(me, |notes| {
        notes.secrets.entry(stack.clone()).or_default().extend(paths);
        Ok(())
    })
}

pub(crate) fn set_env_file(me: &OwnerIdentity, stack: &StackName, file: Option<String>) -> Result<(), Failure> {
    StackNotes::update(me, |notes| {
        notes.env_files.remove(stack);
        notes.env_files.extend(file.map(|file| (stack.clone(), file)));
        Ok(())
    })
}
