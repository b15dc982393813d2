//! The backups of a site whose operator has chosen none: to a directory on its own host.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use lucia_daemon::clock::now;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::digest::Digest;
use lucia_proto::files::maintenance::BackupStatus;

use super::services::Site;
use crate::backup::age::Recipient;
use crate::backup::recovery_key::{self, RecoveryKey};
use crate::backup::state::{self, BackupSettings, LastBackup};
use crate::command::console::print;
use crate::command::user::settings_dir;
use crate::files::sibling_dir;

/// Outside `/var/lib/lucia`, like the key, so that both outlast the loss of that whole directory.
const DIR: &str = "/var/backups/lucia";

impl Site<'_> {
    pub(super) fn has_backup_settings(&self) -> bool {
        self.settings_path.with_file_name(state::SETTINGS_FILE).exists()
    }

    pub(super) fn default_backup_dir(&self) -> PathBuf {
        if self.has_units() { DIR.into() } else { sibling_dir(&self.config.state_dir, "-backups") }
    }

    pub(super) fn create_default_backup_dir(&self) -> Result<PathBuf, Failure> {
        let dir = self.default_backup_dir();
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.or_failed(format!("cannot create {}", dir.display())).map(|()| dir)
    }

    /// Writes the settings, and makes no backup. Without a `recipient`, it leaves a recovery key beside them.
    pub(super) fn set_up_default_backups(&self, fleet: Digest, recipient: Option<Recipient>) -> Result<(), Failure> {
        let (dir, to) = (settings_dir(self.settings_path), self.create_default_backup_dir()?);
        let own_key = || RecoveryKey::read_or_create(dir, fleet, now()).map(|key| key.recipient);
        let settings = BackupSettings::new(to, recipient.map_or_else(own_key, Ok)?)?;
        let status = BackupStatus { is_local: settings.is_local(self.config), ..BackupStatus::default() };
        let key_file = Some(std::path::absolute(recovery_key::path(dir))?);
        LastBackup { status, set_up_at: Some(now()), key_file, ..LastBackup::default() }
            .write(&state::open_dir(self.config)?)?;
        // Last, so that an interrupted run is repeated.
        settings.write(dir)
    }

    /// Replaces the backups' key if it is on this host, where a thief has read it. An interrupted attempt may have
    /// written only the new key.
    pub(super) fn replace_recovery_key_on_host(&self, fleet: Digest, is_repeated: bool) -> Result<(), Failure> {
        let dir = settings_dir(self.settings_path);
        let Some((settings, key)) = BackupSettings::read(dir)?.zip(RecoveryKey::read(dir, fleet)?) else {
            return Ok(());
        };
        if settings.recipient == key.recipient || is_repeated {
            let recipient = RecoveryKey::create(dir, fleet, now())?.recipient;
            let last = LastBackup::read(self.config).unwrap_or_default();
            LastBackup { set_up_at: Some(now()), ..last }.write(&state::open_dir(self.config)?)?;
            BackupSettings { recipient, ..settings }.write(dir)?;
            print(&format!(
                "Replaced {}. The key of the earlier backups is beside it.\n",
                recovery_key::path(dir).display()
            ));
        }
        Ok(())
    }
}
