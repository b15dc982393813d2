//! The recovery key that `setup` leaves beside the settings, until a person takes it off the host.

use std::path::{Path, PathBuf};

use lucia_daemon::failure::Failure;
use lucia_durable::{FileRules, PrivateDir};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use zeroize::Zeroizing;

use super::age::{self, Recipient};
use super::state::DIR_RULES;
use crate::files::{SMALL_FILE_MAX, known_file_name};

/// Its name. That of a former key begins with this too.
pub const FILE: &str = "recovery.key";

/// A key of age for one fleet's backups.
pub struct RecoveryKey {
    /// The secret key, as one line.
    pub secret: Zeroizing<String>,
    /// Its public key.
    pub recipient: Recipient,
    fleet: Digest,
}

/// Returns where the key is, if it is on this host.
#[must_use]
pub fn path(settings_dir: &Path) -> PathBuf {
    settings_dir.join(FILE)
}

fn open_dir(settings_dir: &Path) -> Result<PrivateDir, Failure> {
    Ok(PrivateDir::open(&settings_dir.canonicalize()?, DIR_RULES)?)
}

fn first_line(fleet: Digest) -> String {
    format!("# Root SHA-256: {fleet}\n")
}

/// Deletes the file, once a person has saved the key.
///
/// # Errors
/// It cannot be deleted.
pub fn remove(settings_dir: &Path) -> Result<(), Failure> {
    Ok(open_dir(settings_dir)?.remove_if_exists(&known_file_name(FILE)).map(drop)?)
}

impl RecoveryKey {
    /// Creates a key, and writes nothing.
    ///
    /// # Errors
    /// `age-keygen` cannot be run.
    pub fn generate(fleet: Digest) -> Result<Self, Failure> {
        age::generate_key().map(|(secret, recipient)| Self { secret, recipient, fleet })
    }

    /// Returns the key on this host, if it is this fleet's.
    ///
    /// # Errors
    /// The file cannot be read, or other users can read it.
    pub fn read(settings_dir: &Path, fleet: Digest) -> Result<Option<Self>, Failure> {
        let file = open_dir(settings_dir)?.read(&known_file_name(FILE), SMALL_FILE_MAX, FileRules::private())?;
        let bytes = Zeroizing::new(file.into_bytes().unwrap_or_default());
        let secret = str::from_utf8(&bytes).ok().and_then(|text| text.strip_prefix(&first_line(fleet)));
        Ok(secret.and_then(|secret| {
            let recipient = age::find_recipient(&path(settings_dir))?;
            Some(Self { secret: Zeroizing::new(secret.trim().to_owned()), recipient, fleet })
        }))
    }

    /// Returns this fleet's key on this host, and creates it if it is missing.
    ///
    /// # Errors
    /// As [`Self::read`] and [`Self::generate`], or the file cannot be written.
    pub fn read_or_create(settings_dir: &Path, fleet: Digest, now: UnixTime) -> Result<Self, Failure> {
        Self::read(settings_dir, fleet)?.map_or_else(|| Self::create(settings_dir, fleet, now), Ok)
    }

    /// Leaves a new key on this host, and sets an earlier one aside.
    ///
    /// # Errors
    /// As [`Self::read_or_create`].
    pub fn create(settings_dir: &Path, fleet: Digest, now: UnixTime) -> Result<Self, Failure> {
        let (dir, name, key) = (open_dir(settings_dir)?, known_file_name(FILE), Self::generate(fleet)?);
        // It may be the only key for earlier backups.
        if let Some(former) = dir.read(&name, SMALL_FILE_MAX, FileRules::private())?.into_bytes().map(Zeroizing::new) {
            dir.replace(&known_file_name(&format!("{FILE}.{}", now.secs())), &former, 0o600)?;
        }
        dir.replace(&name, key.to_lines().as_bytes(), 0o600)?;
        Ok(key)
    }

    /// Returns the two lines that a restore needs. `age` reads them as a key file.
    #[must_use]
    pub fn to_lines(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}{}\n", first_line(self.fleet), self.secret.as_str()))
    }
}
