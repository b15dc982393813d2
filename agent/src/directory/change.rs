//! Applies a change to the directory's two configuration files step by step, and rolls it back on failure.
//!
//! | step | if it fails |
//! |---|---|
//! | check both files; leave a foreign one alone | nothing was changed |
//! | bind as the reader and look up the owners group | nothing was changed |
//! | write the drop-in, run `sshd -t` and `sshd -T` | the old drop-in is restored; sshd was not reloaded |
//! | write sssd.conf and restart sssd | both old files are restored, and sssd is restarted |
//! | look up the owners group through sssd | as above |
//! | reload sshd | as above, and sshd is reloaded again |
//! | record the success in `directory.json` | the next start repeats the change |
//!
//! Rollback restores the last working files from `directory.json`, so a crash between any two steps loses nothing: the
//! next turn repeats the same steps from whatever it finds.

use std::time::Duration;

use lucia_durable::{Crashed, crash_point};
use lucia_proto::node::directory::{GroupDn, LdapUri};
use thiserror::Error;
use tokio::time::sleep;
use zeroize::Zeroizing;

use super::files::{self, ConfigContents, ConfigFile, ConfigFileError, ExistingFile};
use super::ldap::{Directory, LdapError, ReaderAccount};
use super::{sshd, sshd_settings};
use crate::host::root::Root;
use crate::host::state::{StateDir, StateError};
use crate::systemd::{Program, Runner, ServiceAction, UnitError};

/// Delays between queries to an sssd that has just started and is still connecting to the directory.
const LOOKUP_DELAYS_SECS: [u64; 6] = [0, 1, 2, 4, 8, 8];
/// Maximum length of program output quoted in a message.
const EXCERPT_MAX: usize = 200;

/// The environment in which a change is applied.
#[derive(Clone, Copy)]
pub struct ChangeContext<'a, R, D> {
    /// The file system root.
    pub root: &'a Root,
    /// The agent's state directory.
    pub state: &'a StateDir,
    /// Runs programs.
    pub runner: &'a R,
    /// Queries the directory.
    pub directory: &'a D,
}

/// Why a change failed.
#[derive(Debug, Error)]
pub enum ChangeError {
    /// A file could not be read or written.
    #[error("cannot update the directory's configuration files")]
    Files(#[from] ConfigFileError),
    /// A program could not be run, or a service could not be restarted or reloaded.
    #[error("cannot run a command needed for the directory")]
    Unit(#[from] UnitError),
    /// sshd rejects its configuration.
    #[error("sshd rejects its configuration ({0})")]
    Sshd(String),
    /// sshd reads another `AuthorizedKeysFile` first.
    #[error("sshd ignores /etc/ssh/sshd_config.d/{}", sshd::NAME)]
    NotInForce,
    /// The directory query failed.
    #[error("this node cannot use the directory at {0}")]
    Directory(LdapUri, #[source] LdapError),
    /// The administrator configured other locations for keys.
    #[error("sshd has a custom AuthorizedKeysFile ({0}), which the drop-in would override")]
    CustomKeysFile(String),
    /// sshd allows logins without consulting PAM.
    #[error("sshd has UsePAM no, so sssd cannot control which directory users log in")]
    NoPam,
    /// sssd does not know the group.
    #[error("sssd cannot look up the group {group} ({output})")]
    GroupLookup {
        /// The group's name.
        group: String,
        /// getent's output.
        output: String,
    },
    /// The change works, but could not be recorded.
    #[error("the directory works, but its state cannot be saved")]
    Persist(#[from] StateError),
    /// The rollback failed too.
    #[error("{why}; rolling back also failed")]
    NotRestored {
        /// The first failure, in one line.
        why: String,
        /// The fix for the first failure.
        hint: String,
        /// The rollback's error.
        #[source]
        source: Box<ChangeError>,
    },
    /// A test simulated a crash.
    #[error("stopped during directory setup (tests only)")]
    Crashed(#[from] Crashed),
}

impl ChangeError {
    /// Returns a one-line fix.
    #[must_use]
    pub fn hint(&self) -> String {
        let hint = match self {
            Self::Files(error) => return error.hint(),
            Self::Unit(UnitError::Job { .. }) => {
                "check `systemctl status sssd ssh` and /var/log/sssd on this node; the agent retries"
            }
            Self::Unit(_) => "check that dbus and systemd respond (`systemctl status dbus`); the agent retries",
            Self::Sshd { .. } => {
                "run `sshd -t` on this node and fix what it reports in /etc/ssh; the drop-in was rolled back, and \
                 the agent retries"
            }
            Self::NotInForce => {
                return format!(
                    "check that /etc/ssh/sshd_config begins with `Include /etc/ssh/sshd_config.d/*.conf` and that \
                     nothing before {} sets AuthorizedKeysFile; the agent retries",
                    sshd::NAME
                );
            }
            Self::Directory(_, LdapError::Bind { .. } | LdapError::Group { .. }) => {
                "run `lucia-enrollment-worker status` and `lucia-enrollment-worker prepare-directory --check` on the \
                 worker's host; sssd keeps its current settings, and the agent retries"
            }
            Self::Directory { .. } => {
                "check that the directory server is running and reachable, and that its certificate matches its name \
                 and chains to the fleet's root; sssd keeps its current settings, and the agent retries"
            }
            Self::CustomKeysFile { .. } => {
                return format!(
                    "add {} to the end of that line in /etc/ssh, then run `systemctl reload ssh`",
                    sshd::KEYS
                );
            }
            Self::NoPam => {
                "set `UsePAM yes` in /etc/ssh/sshd_config (Debian's default); no access is granted until then, and \
                 the agent retries"
            }
            Self::GroupLookup { .. } => {
                "check that this node can reach the directory server, then check /etc/nsswitch.conf and \
                 /var/log/sssd; local accounts still work, and the agent retries"
            }
            Self::Persist(_) => "free up disk space for /var/lib/lucia; the agent retries",
            Self::NotRestored { hint, .. } => return hint.clone(),
            Self::Crashed(_) => "nothing",
        };
        hint.to_owned()
    }

    /// Returns whether the contents of the state directory are now uncertain.
    #[must_use]
    pub fn disk_state_unknown(&self) -> bool {
        matches!(self, Self::Persist(error) if error.disk_state_unknown())
    }
}

/// Which of the two services a step applies to.
#[derive(Clone, Copy, Default)]
struct ServiceSet {
    sssd: bool,
    sshd: bool,
}

impl<R: Runner, D: Directory> ChangeContext<'_, R, D> {
    /// Updates both files and verifies the result: given a reader, that the directory lets it read and that sssd knows
    /// the owners' group. Returns whether anything changed.
    ///
    /// # Errors
    /// [`ChangeError`]. The previous files are restored unless the error says otherwise.
    pub async fn apply_and_verify(
        &self,
        wanted: &ConfigContents,
        reader: Option<&ReaderAccount>,
    ) -> Result<bool, ChangeError> {
        let owners = reader.map(|reader| &reader.access.owner_group);
        let last_working = files::load_last_working(self.state);
        let found =
            [self.read_existing_file(ConfigFile::Sssd, wanted)?, self.read_existing_file(ConfigFile::Sshd, wanted)?];
        let has_custom_keys_file = sshd_settings::has_custom_keys_file(self.root);
        // An outage of the directory must not keep a drop-in that overrides root's setting.
        if let Some(reader) = reader.filter(|_| !has_custom_keys_file || found[1] == ExistingFile::Missing) {
            self.probe_directory(reader).await?;
        }
        let mut wanted = wanted.clone();
        if wanted.sshd.is_some()
            && found[1] == ExistingFile::Missing
            && !needs_drop_in(self.runner, wanted.sssd.is_some()).await?
        {
            wanted.sshd = None;
        }
        // Root may have set its own since the drop-in was written. The next turn says how to add the fleet's keys.
        if has_custom_keys_file {
            wanted.sshd = None;
        }
        let wanted = &wanted;
        // A node that never used sssd may not have it installed, or has one of its own: it must not be restarted.
        let worked = last_working.clone().or_else(|| wanted.sssd.is_none().then(ConfigContents::default));
        // The files on disk may be from a run that died before verifying them.
        let stands = |found: &ExistingFile, file| {
            found.has_contents(wanted.text(file))
                && worked.as_ref().is_some_and(|worked| worked.text(file) == wanted.text(file))
        };
        let [sssd, sshd] = &found;
        let todo = ServiceSet { sssd: !stands(sssd, ConfigFile::Sssd), sshd: !stands(sshd, ConfigFile::Sshd) };
        if !todo.sssd && !todo.sshd {
            // Another drop-in or an edited sshd_config may have taken precedence over ours since.
            self.check_drop_in_active(wanted).await?;
            self.check_group_lookup(owners).await?;
            return Ok(false);
        }
        if !todo.sshd && worked.is_none_or(|worked| worked.sssd.is_none()) {
            // The drop-in was written for local accounts, which unlike directory accounts do not depend on PAM.
            self.check_drop_in_active(wanted).await?;
        }
        let former = last_working.unwrap_or_else(|| rollback_target(sssd, sshd, wanted));
        let mut notified = ServiceSet::default();
        let Err(error) = self.write_and_reload_services(wanted, owners, todo, &mut notified).await else {
            return Ok(true);
        };
        if matches!(error, ChangeError::Crashed(_) | ChangeError::Persist(_)) {
            return Err(error);
        }
        match self.roll_back(&former, notified).await {
            Ok(()) => Err(error),
            Err(source) => Err(ChangeError::NotRestored {
                why: crate::host::error_chain(&error),
                hint: error.hint(),
                source: Box::new(source),
            }),
        }
    }

    /// Configures sshd to read the fleet's keys for local accounts. If sssd is set up, the drop-in already exists and
    /// both stay as they are.
    ///
    /// # Errors
    /// As [`ChangeContext::apply_and_verify`].
    pub async fn enable_fleet_keys_in_sshd(&self) -> Result<(), ChangeError> {
        let has_sssd = files::load_last_working(self.state).is_some_and(|last_working| last_working.sssd.is_some())
            || files::read_existing(self.root, ConfigFile::Sssd).is_ok_and(|found| found.managed_text().is_some());
        if !has_sssd {
            self.apply_and_verify(&ConfigContents { sssd: None, sshd: Some(sshd::DROP_IN.to_owned()) }, None).await?;
        }
        Ok(())
    }

    /// Queries the directory directly to check that it serves this node.
    ///
    /// # Errors
    /// [`ChangeError::Directory`].
    pub async fn probe_directory(&self, reader: &ReaderAccount) -> Result<(), ChangeError> {
        let read = self.directory.check_reader_access(reader).await;
        read.map_err(|source| ChangeError::Directory(reader.access.uri.clone(), source))
    }

    /// Reads a file. If the file is not wanted, one that the agent did not write is ignored.
    fn read_existing_file(&self, file: ConfigFile, wanted: &ConfigContents) -> Result<ExistingFile, ConfigFileError> {
        match files::read_existing(self.root, file) {
            Ok(ExistingFile::Foreign) if wanted.text(file).is_some() => Err(ConfigFileError::Foreign(file)),
            Ok(ExistingFile::Foreign) | Err(_) if wanted.text(file).is_none() => Ok(ExistingFile::Missing),
            found => found,
        }
    }

    async fn write_and_reload_services(
        &self,
        wanted: &ConfigContents,
        owners_group: Option<&GroupDn>,
        to_update: ServiceSet,
        notified: &mut ServiceSet,
    ) -> Result<(), ChangeError> {
        if to_update.sshd {
            self.sync_file(ConfigFile::Sshd, wanted)?;
            crash_point!("agent/directory-sshd", self.state.path())?;
            self.check_sshd_config(wanted).await?;
        }
        if to_update.sssd {
            self.sync_file(ConfigFile::Sssd, wanted)?;
            crash_point!("agent/directory-sssd", self.state.path())?;
            notified.sssd = true;
            self.runner.control_service(ServiceAction::RestartSssd).await?;
        }
        self.check_group_lookup(owners_group).await?;
        if to_update.sshd {
            notified.sshd = true;
            self.runner.control_service(ServiceAction::ReloadSshd).await?;
        }
        crash_point!("agent/directory-works", self.state.path())?;
        Ok(files::save_last_working(self.state, wanted)?)
    }

    /// Writes or removes a file unless it is already as wanted.
    fn sync_file(&self, file: ConfigFile, wanted: &ConfigContents) -> Result<(), ConfigFileError> {
        if self.read_existing_file(file, wanted)?.has_contents(wanted.text(file)) {
            return Ok(());
        }
        files::write_or_remove(self.root, file, wanted.text(file))
    }

    /// Rolls back. A service is notified only if it was notified of the change.
    async fn roll_back(&self, previous: &ConfigContents, notified: ServiceSet) -> Result<(), ChangeError> {
        for file in ConfigFile::ALL {
            self.sync_file(file, previous)?;
        }
        crash_point!("agent/directory-back", self.state.path())?;
        if notified.sssd {
            self.runner.control_service(ServiceAction::RestartSssd).await?;
        }
        if notified.sshd {
            self.check_sshd_config(previous).await?;
            self.runner.control_service(ServiceAction::ReloadSshd).await?;
        }
        Ok(())
    }

    /// Checks that sshd would start and would look for keys where the agent puts them.
    async fn check_sshd_config(&self, wanted: &ConfigContents) -> Result<(), ChangeError> {
        let checked = self.runner.run(&Program::CheckSshd).await?;
        if !checked.succeeded() {
            return Err(ChangeError::Sshd(escaped_excerpt(checked.last_line())));
        }
        self.check_drop_in_active(wanted).await
    }

    async fn check_drop_in_active(&self, wanted: &ConfigContents) -> Result<(), ChangeError> {
        if wanted.sshd.is_none() {
            return Ok(());
        }
        let shown = effective_sshd_config(self.runner).await?;
        if wanted.sssd.is_some() && !sshd::uses_pam(&shown) {
            return Err(ChangeError::NoPam);
        }
        if sshd::is_drop_in_active(&shown) { Ok(()) } else { Err(ChangeError::NotInForce) }
    }

    async fn check_group_lookup(&self, owners_group: Option<&GroupDn>) -> Result<(), ChangeError> {
        let Some(owners) = owners_group else { return Ok(()) };
        let mut output = String::new();
        for pause in LOOKUP_DELAYS_SECS {
            sleep(Duration::from_secs(pause)).await;
            let ended = self.runner.run(&Program::LookUpGroup(owners.clone())).await?;
            let line = format!("{}:", owners.group_name());
            if ended.succeeded() && ended.output.lines().any(|found| found.starts_with(&line)) {
                return Ok(());
            }
            output = match ended.code {
                Some(2) => "no such group".to_owned(),
                _ => escaped_excerpt(ended.last_line()),
            };
        }
        Err(ChangeError::GroupLookup { group: owners.group_name().to_owned(), output })
    }
}

/// Returns whether sshd needs the drop-in to find the fleet's keys. It does not if the administrator's own
/// `AuthorizedKeysFile` lists them.
///
/// # Errors
/// [`ChangeError::CustomKeysFile`] if the drop-in would override that setting. Also fails if sshd cannot be queried.
pub async fn needs_drop_in(runner: &impl Runner, with_sssd: bool) -> Result<bool, ChangeError> {
    let shown = effective_sshd_config(runner).await?;
    match sshd::custom_keys_file(&shown) {
        _ if with_sssd && !sshd::uses_pam(&shown) => Err(ChangeError::NoPam),
        None => Ok(true),
        Some(value) if !sshd::is_drop_in_active(&shown) => Err(ChangeError::CustomKeysFile(escaped_excerpt(value))),
        Some(_) => Ok(false),
    }
}

async fn effective_sshd_config(runner: &impl Runner) -> Result<String, ChangeError> {
    let shown = runner.run(&Program::ShowSshd).await?;
    if shown.succeeded() { Ok(shown.output) } else { Err(ChangeError::Sshd(escaped_excerpt(shown.last_line()))) }
}

/// Returns the rollback target when nothing has worked yet: the files found, unless an earlier run wrote them and died.
fn rollback_target(sssd: &ExistingFile, sshd: &ExistingFile, wanted: &ConfigContents) -> ConfigContents {
    let text = |found: &ExistingFile, file| {
        found.managed_text().filter(|text| wanted.text(file) != Some(text)).map(str::to_owned)
    };
    ConfigContents { sssd: text(sssd, ConfigFile::Sssd).map(Zeroizing::new), sshd: text(sshd, ConfigFile::Sshd) }
}

fn escaped_excerpt(output: &str) -> String {
    lucia_proto::base::text::escape(&output.chars().take(EXCERPT_MAX).collect::<String>())
}

#[cfg(test)]
mod tests;
