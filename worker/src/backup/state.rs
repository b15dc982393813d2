//! The two files that only root writes: where backups go, and how the last one went. The worker can read the second.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirRules, FileRules, Owner, PrivateDir};
use lucia_proto::base::bounded::Text;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::maintenance::{BACKUP_INTERVAL, BackupStatus, MaintenanceStatus};
use serde::{Deserialize, Serialize};

use super::age::Recipient;
use super::storage::Storage;
use crate::config::Config;
use crate::files::{SMALL_FILE_MAX, known_file_name, sibling_dir};
use crate::state_dir::Identity;

/// The name of [`BackupSettings`], beside `worker.toml`.
pub const SETTINGS_FILE: &str = "backup.toml";
const STATE_FILE: &str = "last-backup.json";
pub(super) const DIR_RULES: DirRules = DirRules { mode: 0o755, owner: Owner::Us, group: None };

/// What `setup` or `backup setup` has decided.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct BackupSettings {
    /// The directory of backups.
    pub to: PathBuf,
    /// Where its file system is mounted. No backup is written while nothing is mounted there.
    pub mount_point: PathBuf,
    /// Whose secret key decrypts them. Only root may read it, because it is needed to forge a backup.
    pub recipient: Recipient,
}

impl BackupSettings {
    /// Returns the settings for the existing directory `to`, as it is mounted now.
    ///
    /// # Errors
    /// It does not exist.
    pub fn new(to: PathBuf, recipient: Recipient) -> Result<Self, Failure> {
        let mount_point = to.canonicalize()?.ancestors().find(|dir| is_mount_point(dir)).map(Path::to_owned);
        Ok(Self { mount_point: mount_point.unwrap_or_else(|| "/".into()), to, recipient })
    }

    /// Returns whether the directory's file system is where it was.
    #[must_use]
    pub fn is_mounted(&self) -> bool {
        is_mount_point(&self.mount_point)
    }

    /// Returns whether the directory shares a file system with the site or its operating system.
    #[must_use]
    pub fn shares_file_system(&self, config: &Config) -> bool {
        disk_of(&self.to).is_some_and(|disk| own_paths(config).map(disk_of).contains(&Some(disk)))
    }

    /// Returns whether the directory would be lost with the site: it is on one of the site's disks, or in memory.
    #[must_use]
    pub fn is_local(&self, config: &Config) -> bool {
        let storage = Storage::under(&self.to);
        self.shares_file_system(config)
            || storage.contains(&Storage::Memory)
            || own_paths(config).iter().any(|path| !Storage::under(path).is_disjoint(&storage))
    }

    /// Reads the file in the directory of the settings. Returns `None` until backups are set up.
    ///
    /// # Errors
    /// It is malformed, or another user could have written it and would then get the CA's keys.
    pub fn read(settings_dir: &Path) -> Result<Option<Self>, Failure> {
        let dir = PrivateDir::open(&settings_dir.canonicalize()?, DIR_RULES)?;
        let (name, rules) = (known_file_name(SETTINGS_FILE), FileRules::private());
        let parse = |bytes: Vec<u8>| toml::from_str(&String::from_utf8_lossy(&bytes));
        let settings = dir.read(&name, SMALL_FILE_MAX, rules)?.into_bytes().map(parse).transpose();
        settings.or_failed(format!("correct {}, or run `backup setup` again", dir.entry_path(&name).display()))
    }

    /// Replaces that file.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write(&self, settings_dir: &Path) -> Result<(), Failure> {
        // TOML reads a string as JSON writes it.
        let quote = |path| serde_json::to_string(path).or_failed("the directory's name is not UTF-8");
        let (to, mount_point, recipient) = (quote(&self.to)?, quote(&self.mount_point)?, &self.recipient);
        let text = format!("to = {to}\nmount-point = {mount_point}\nrecipient = \"{recipient}\"\n");
        let dir = PrivateDir::open(&settings_dir.canonicalize()?, DIR_RULES)?;
        Ok(dir.replace(&known_file_name(SETTINGS_FILE), text.as_bytes(), 0o600)?)
    }
}

fn own_paths(config: &Config) -> [&Path; 4] {
    [&config.state_dir, &config.controller_state, Path::new("/"), Path::new("/var")]
}

fn disk_of(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|file| file.dev())
}

fn is_mount_point(dir: &Path) -> bool {
    dir.parent().is_none_or(|parent| disk_of(dir).is_some_and(|disk| Some(disk) != disk_of(parent)))
}

/// How the last backup went.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// What people are shown.
    pub status: BackupStatus,
    /// What the worker had published when the last successful one began.
    pub revision: Option<Digest>,
    /// That one's file.
    pub file: Option<PathBuf>,
    /// When the first backup of the latest `backup setup` began.
    pub set_up_at: Option<UnixTime>,
    /// Where `setup` leaves the recovery key, so that the worker notices when it is gone.
    pub key_file: Option<PathBuf>,
}

impl LastBackup {
    /// Returns `None` before the first backup. A file that cannot be read counts as a failed backup.
    #[must_use]
    pub fn read(config: &Config) -> Option<Self> {
        let path = dir_path(config).join(STATE_FILE);
        let parsed = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            read => read.ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()),
        };
        let mut last =
            parsed.unwrap_or_else(|| Self::default().with_failure(&format!("cannot read {}", path.display())));
        last.status.has_key_on_host = last.key_file.as_deref().is_some_and(Path::exists);
        Some(last)
    }

    /// Replaces the file in the directory of [`open_dir`].
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write(&self, dir: &PrivateDir) -> Result<(), Failure> {
        Ok(dir.replace(&known_file_name(STATE_FILE), &serde_json::to_vec(self)?, 0o644)?)
    }

    /// Returns the state after a backup has failed.
    #[must_use]
    pub fn with_failure(self, reason: &str) -> Self {
        let failure = Text::from_str_lossy(&reason.replace('\n', " "));
        Self { status: BackupStatus { failure, ..self.status }, ..self }
    }

    /// Returns whether the timer should make a backup, given the revision that the worker publishes now.
    #[must_use]
    pub fn is_due(&self, revision: Option<Digest>, now: UnixTime) -> bool {
        let is_recent = self.status.succeeded_at.is_some_and(|at| at <= now && now.since(at) < BACKUP_INTERVAL);
        !is_recent || self.status.failure.is_some() || revision != self.revision
    }
}

/// Returns root's directory for [`LastBackup`].
#[must_use]
pub fn dir_path(config: &Config) -> PathBuf {
    sibling_dir(&config.state_dir, "-backup")
}

/// Opens or creates root's directory for [`LastBackup`].
///
/// # Errors
/// The caller is not root.
pub fn open_dir(config: &Config) -> Result<PrivateDir, Failure> {
    Ok(PrivateDir::create(&dir_path(config), DIR_RULES)?)
}

/// Returns when the CAs expire, and how the last backup went.
#[must_use]
pub fn maintenance_status(config: &Config, identity: &Identity) -> MaintenanceStatus {
    MaintenanceStatus {
        root_expires_at: identity.root.not_after(),
        ca_expires_at: identity.ca.not_after(),
        backup: LastBackup::read(config).map(|last| last.status),
    }
}
