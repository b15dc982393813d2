//! `backup setup` and `backup now`.
//!
//! The controller is read before the worker, so that the ledger knows every node in the controller's part.

use std::io::{Read as _, Write};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_durable::{AppendFile, FileLock, FileName, FileRules, PrivateDir};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::QUEUE_FILE_MAX;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::maintenance::{BackupStatus, MAINTENANCE_FILE, MaintenanceFile, Restore};
use lucia_proto::pki::chain::Root;
use nix::sys::statvfs::statvfs;
use nix::unistd::{Group, User};
use zeroize::Zeroizing;

use super::services::{BACKUP_TIMER, Recovery, Site, is_site_setting, systemctl};
use super::setup::read_protected_root_key;
use crate::backup::archive::{ArchiveWriter, Contents, FileOwnership, PIECE_MAX, Part, SettingPath};
use crate::backup::destination::Retention;
use crate::backup::recovery_key::{self, RecoveryKey};
use crate::backup::state::{self, BackupSettings, LastBackup};
use crate::backup::{age, destination};
use crate::bundle_update::parse_root_key;
use crate::command::console::{VerbResult, parse_argument, print, prompt_line, prompt_line_or_end, to_failure};
use crate::command::state::{begin_transaction, open_ledger};
use crate::command::user::{as_state_dir_owner, load_as_administrator, settings_dir};
use crate::config::Config;
use crate::files::{OWN_FILES_MAX, known_file_name};
use crate::owners::queue::OwnerQueue;
use crate::owners::roster;
use crate::state_dir::{Identity, StateDir};
use crate::{error_chain, ledger};

const PASTE_ATTEMPTS: usize = 3;
/// How long a backup waits for another one to end.
const LOCK_WAIT: Duration = Duration::from_secs(600);
/// Bytes that backups leave free on the site's own disk, so that they never stop its services.
const LOCAL_RESERVE: u64 = 128 << 20;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Choose where backups go, make one, and show the recovery key. That is the one that `setup` has left on this host,
    /// which is then deleted, or else a new one.
    #[command(after_help = "Example:\n  lucia-enrollment-worker backup setup --to /mnt/backup/lucia")]
    Setup {
        /// The directory for the backups, on another disk or a share.
        #[arg(long, value_name = "DIR")]
        to: PathBuf,
        /// Encrypt to this age public key (age1...), instead of creating a key.
        #[arg(long, value_name = "KEY")]
        recipient: Option<String>,
    },
    /// Make a backup, which stays until you delete it. No service stops.
    Now {
        /// Do nothing unless a day has passed, or nodes, owners or the CA have changed. The timer runs this, and later
        /// backups replace such a one.
        #[arg(long)]
        if_due: bool,
    },
}

pub(crate) fn run(verb: BackupVerb, settings_path: &Path) -> VerbResult {
    let site = &Site { settings_path, config: &load_as_administrator(settings_path)? };
    Recovery::refuse_if_unfinished(settings_path)?;
    match verb {
        BackupVerb::Setup { to, recipient } => set_up(site, std::path::absolute(to)?, recipient.as_deref()),
        BackupVerb::Now { if_due } => back_up_now(site, if_due),
    }
}

fn set_up(site: &Site<'_>, to: PathBuf, recipient: Option<&str>) -> VerbResult {
    let recipient = recipient.map(|text| parse_argument("--recipient", text.trim())).transpose()?;
    let fleet = read_fleet(site.config)?;
    age::check_installed()?;
    prepare_directory(site, &to)?;
    let dir = settings_dir(site.settings_path);
    let former = BackupSettings::read(dir).ok().flatten().map(|former| former.recipient);
    let on_host = if recipient.is_some() { None } else { RecoveryKey::read(dir, fleet)? };
    let on_host = on_host.filter(|key| former.as_ref() == Some(&key.recipient));
    if on_host.is_none() && former.is_some() && former != recipient {
        print(
            "Backups are already set up. KEEP THE OLD KEY: the existing backups need it, and it stays in use unless this command finishes.\n\n",
        );
    } else if former.is_none() && destination::has_backup(&to, fleet) {
        print("This directory already has backups of this fleet. KEEP THE OLD KEY: they need it.\n\n");
    }
    let recipient = match (recipient, &on_host) {
        (Some(recipient), _) => recipient,
        (None, Some(key)) => hand_over_key(key, "nothing was changed")?,
        (None, None) => hand_over_key(
            &RecoveryKey::generate(fleet)?,
            "nothing was changed, and that key is void. Run this again for a new one",
        )?,
    };
    let settings = BackupSettings::new(to, recipient)?;
    // Settings that do not work must not replace those that do.
    let (state_dir, _lock) = lock_backups(site.config)?;
    let mut message = back_up(site, &settings, &state_dir, Retention::Rotated, None).map_err(|failure| {
        Exit::failed(format!("the first backup failed, so nothing was set up: {}", error_chain(&*failure)))
    })?;
    settings.write(dir)?;
    if on_host.is_some() {
        recovery_key::remove(dir)?;
        message.push_str(&format!("Deleted {}.\n", recovery_key::path(dir).display()));
    }
    if site.has_units() {
        systemctl(&["enable", "--now", BACKUP_TIMER])?;
        message.push_str("Backups now run daily, and within five minutes of a change to nodes, owners or the CA.\n");
    }
    if settings.is_local(site.config) {
        let to = settings.to.display();
        message.push_str(&format!(
            "Warning: {to} is on a disk of the site or in its memory, and would be lost with it.\n"
        ));
    }
    Ok(message)
}

fn read_fleet(config: &Config) -> Result<Digest, Exit> {
    as_state_dir_owner(config, || Ok(StateDir::open(config)?.read_root()?.sha256()))
}

/// Creates only the last part of the path: the rest may be a drive that is not mounted.
fn prepare_directory(site: &Site<'_>, to: &Path) -> Result<(), Exit> {
    let refuse = |why: &str| Exit::failed(format!("cannot use {}: {why}; nothing was changed", to.display()));
    let nearest = to.canonicalize().or_else(|_| to.parent().unwrap_or(to).canonicalize());
    let parent = to.parent().unwrap_or(to).display();
    let nearest = nearest.map_err(|_| refuse(&format!("{parent} does not exist. Mount its drive, or create it")))?;
    let own = [settings_dir(site.settings_path), &site.config.state_dir, &site.config.controller_state];
    if own.iter().any(|dir| dir.canonicalize().is_ok_and(|dir| nearest.starts_with(dir))) {
        return Err(refuse("it is inside the site's own directories"));
    }
    let created = if to.is_dir() { Ok(()) } else { std::fs::DirBuilder::new().mode(0o700).create(to) };
    created.map_err(|error| refuse(&error.to_string()))
}

/// Shows the key, and returns its public key once the person has proved that they have saved it.
fn hand_over_key(key: &RecoveryKey, refusal: &str) -> Result<age::Recipient, Exit> {
    print(&Zeroizing::new(format!(
        "A restore needs these two lines. Save them away from this host, for example in a password manager.\n\n{}\n\
         The second is the recovery key. It is shown only once, and with a backup it controls the fleet.\n",
        key.to_lines().as_str()
    )));
    for _ in 0..PASTE_ATTEMPTS {
        let Some(mut pasted) = prompt_line_or_end("Paste the recovery key from where you saved it: ")? else { break };
        if pasted.starts_with('#') {
            pasted = prompt_line("")?;
        }
        if Zeroizing::new(pasted) == key.secret {
            return Ok(key.recipient.clone());
        }
        print("That is not the recovery key.\n");
    }
    Err(Exit::failed(refusal))
}

fn lock_backups(config: &Config) -> Result<(PrivateDir, FileLock), Failure> {
    let dir = state::open_dir(config)?;
    let lock = FileLock::acquire(&dir.path().join(".lock"), LOCK_WAIT).or_failed("another backup is running")?;
    Ok((dir, lock))
}

fn back_up_now(site: &Site<'_>, only_if_due: bool) -> VerbResult {
    let (state_dir, _lock) = lock_backups(site.config)?;
    let last = LastBackup::read(site.config).unwrap_or_default();
    if only_if_due && !last.is_due(read_revision(site.config), now()) {
        return Ok(String::new());
    }
    let Some(settings) = BackupSettings::read(settings_dir(site.settings_path)).transpose() else {
        return Err(Exit::failed("backups are not set up; run: lucia-enrollment-worker backup setup --to DIR"));
    };
    let retention = if only_if_due { Retention::Rotated } else { Retention::Manual };
    settings.and_then(|settings| back_up(site, &settings, &state_dir, retention, Some(&last))).or_else(|failure| {
        let reason = error_chain(&*failure);
        last.with_failure(&reason).write(&state_dir)?;
        Err(Exit::failed(format!("the backup failed: {reason}")))
    })
}

/// Makes a backup, records its success, and describes it. The first one with new settings has no `former`.
fn back_up(
    site: &Site<'_>,
    settings: &BackupSettings,
    state_dir: &PrivateDir,
    retention: Retention,
    former: Option<&LastBackup>,
) -> Result<String, Failure> {
    // The settings outlast a loss of /var.
    if settings.to == site.default_backup_dir() {
        site.create_default_backup_dir()?;
    }
    let (last, is_local) = (LastBackup::read(site.config).unwrap_or_default(), settings.is_local(site.config));
    if settings.shares_file_system(site.config) {
        check_room(&settings.to, last.file.as_deref())?;
    }
    if last.status.succeeded_at == Some(now()) {
        #[expect(clippy::disallowed_methods, reason = "a backup of the same second would replace the last one's file")]
        std::thread::sleep(Duration::from_secs(1));
    }
    let (revision, began_at) = (read_revision(site.config), now());
    let set_up_at = former.map_or(Some(began_at), |former| former.set_up_at);
    let (file, has_root_key) = write_backup(site, settings, began_at, retention, set_up_at)?;
    let (path, size) = (file.display().to_string(), format_bytes(file.metadata()?.len()));
    let status = BackupStatus { succeeded_at: Some(began_at), is_local, ..BackupStatus::default() };
    let key_file = Some(std::path::absolute(recovery_key::path(settings_dir(site.settings_path)))?);
    LastBackup { status, revision, file: Some(file), set_up_at, key_file }.write(state_dir)?;
    let root_key = if has_root_key { "It includes the root key." } else { "The root key is offline, and not in it." };
    Ok(format!("Wrote {path} ({size}). {root_key}\n"))
}

fn check_room(dir: &Path, last_backup: Option<&Path>) -> Result<(), Failure> {
    let disk = statvfs(dir)?;
    let free = disk.blocks_available().saturating_mul(disk.fragment_size());
    let needed = last_backup.and_then(|file| file.metadata().ok()).map_or(0, |file| file.len()) + LOCAL_RESERVE;
    if free < needed {
        let (dir, free, needed) = (dir.display(), format_bytes(free), format_bytes(needed));
        return Err(Failure::new(format!(
            "the site's own disk, with {dir}, has {free} of space left; make it {needed}"
        )));
    }
    Ok(())
}

pub(super) fn read_last_restore(config: &Config) -> Result<Option<Restore>, Exit> {
    as_state_dir_owner(config, || Ok(open_ledger(config)?.1.records().restores().last().copied()))
}

fn read_revision(config: &Config) -> Option<Digest> {
    let read = || OwnerQueue::open(config).ok()?.read_response(&known_file_name(MAINTENANCE_FILE), QUEUE_FILE_MAX);
    let bytes = as_state_dir_owner(config, || Ok(read())).ok()??;
    MaintenanceFile::from_bytes(&bytes).ok().map(|file| file.revision)
}

/// Returns the new file, and whether it has the root key.
fn write_backup(
    site: &Site<'_>,
    settings: &BackupSettings,
    at: UnixTime,
    retention: Retention,
    set_up_at: Option<UnixTime>,
) -> Result<(PathBuf, bool), Failure> {
    if !settings.is_mounted() {
        return Err(Failure::new(format!("{} is not mounted", settings.mount_point.display())));
    }
    let root_key = read_protected_root_key(&site.config.state_dir).map_err(to_failure)?;
    let mut has_root_key = root_key.is_some();
    let write_archive = |output: &mut dyn Write| {
        let mut archive = ArchiveWriter::new(output, at)?;
        add_settings(&mut archive, settings_dir(site.settings_path), "", 0o777)?;
        add_controller(&mut archive, site)?;
        let worker = WorkerSnapshot::take(site.config).map_err(to_failure)?;
        worker.check_fleet(site)?;
        has_root_key |= worker.has_root_key();
        worker.add_to(&mut archive)?;
        root_key.iter().try_for_each(|key| archive.add(&Part::RootKey, key.as_bytes(), None))?;
        archive.finish(&worker.identity.worker_key)
    };
    let fleet = read_fleet(site.config).map_err(to_failure)?;
    // The snapshot reports a damaged ledger.
    let restored_at = read_last_restore(site.config).ok().flatten().map(|restore| restore.restored_at);
    // Earlier backups may have what a restore left out, or be the only ones whose key anyone has.
    let spared_until = restored_at.max(set_up_at.map(|at| at.minus(Duration::from_secs(1))));
    let encrypt = |file: &std::fs::File| age::encrypt(&settings.recipient, file, write_archive);
    let file = destination::store(&settings.to, fleet, at, retention, spared_until, encrypt)?;
    Ok((file, has_root_key))
}

/// Adds the files below `dir`. It must be closed to other users, who could otherwise have root follow a link.
fn add_settings(
    archive: &mut ArchiveWriter<impl Write>,
    dir: &Path,
    prefix: &str,
    mode_mask: u32,
) -> Result<(), Failure> {
    if !is_closed_to_others(&dir.metadata()?) {
        let dir = dir.display();
        return Err(Failure::new(format!("other users can write to {dir}; run: chown root {dir}; chmod go-w {dir}")));
    }
    let mut paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>, Failure>>()?;
    paths.sort();
    for path in paths {
        let relative = format!("{prefix}{}", path.file_name().unwrap_or_default().to_string_lossy());
        let unusable = |why: &str| Failure::new(format!("{} {why}; move it away", escape(&path.to_string_lossy())));
        // Configuration management leaves links here, so those to files are followed.
        match path.metadata().ok().filter(|_| is_site_setting(&relative)) {
            Some(file) if file.is_file() => {
                let setting = SettingPath::new(&relative).ok_or_else(|| unusable("has too long or odd a name"))?;
                if file.len() > PIECE_MAX as u64 {
                    return Err(unusable("is larger than 4 MiB"));
                }
                let bytes = Zeroizing::new(std::fs::read(&path).or_failed(format!("cannot read {}", path.display()))?);
                archive.add(&Part::Setting(setting), &bytes, Some(ownership_of(&file, mode_mask)?))?;
            }
            Some(other) if other.is_dir() && !path.is_symlink() => {
                // A restore creates directories that anyone can enter, so the files must keep others out themselves.
                let class_if_open = |search_bit, class| if other.mode() & search_bit == 0 { 0 } else { class };
                let allowed = 0o700 | class_if_open(0o010, 0o070) | class_if_open(0o001, 0o007);
                add_settings(archive, &path, &(relative + "/"), mode_mask & allowed)?;
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}

pub(super) fn is_closed_to_others(file: &std::fs::Metadata) -> bool {
    file.mode() & 0o022 == 0 && [0, nix::unistd::geteuid().as_raw()].contains(&file.uid())
}

fn ownership_of(file: &std::fs::Metadata, mode_mask: u32) -> Result<FileOwnership, Failure> {
    let user = User::from_uid(file.uid().into())?.map_or_else(|| file.uid().to_string(), |user| user.name);
    let group = Group::from_gid(file.gid().into())?.map_or_else(|| file.gid().to_string(), |group| group.name);
    Ok(FileOwnership { mode: file.mode() & mode_mask, user, group })
}

fn add_controller(archive: &mut ArchiveWriter<impl Write>, site: &Site<'_>) -> Result<(), Failure> {
    site.controller(&["store", "export"]).map_err(to_failure)?.read_output(|export| {
        let mut piece = Vec::with_capacity(PIECE_MAX);
        // The archive refuses too many.
        for number in 0.. {
            piece.clear();
            if export.take(PIECE_MAX as u64).read_to_end(&mut piece)? == 0 {
                break;
            }
            archive.add(&Part::Controller(number), &piece, None)?;
        }
        Ok(())
    })
}

/// The worker's state at one moment. Its receipts are left out: after a restore they would bring back old passwords.
struct WorkerSnapshot {
    files: Vec<(Part, Contents)>,
    /// It ends where the ledger ended then, and earlier lines never change.
    ledger: AppendFile,
    identity: Identity,
}

impl WorkerSnapshot {
    /// Refuses state that the worker would refuse, so that it never replaces a good backup. The worker waits only
    /// while the small files are read.
    fn take(config: &Config) -> Result<Self, Exit> {
        as_state_dir_owner(config, || {
            let (home, mut ledger) = open_ledger(config)?;
            let transaction = begin_transaction(&home, &mut ledger)?;
            let identity = home.load_identity(config)?;
            roster::load_and_repair(&home.dir, &identity, &transaction)?;
            let mut files = read_files(&home.dir, Part::Worker)?;
            files.extend(read_files(&home.ca, Part::WorkerCa)?);
            Ok(Self { files, ledger: ledger::open_file(&home.dir)?, identity })
        })
    }

    /// The worker's user could have swapped the whole fleet, but not root's copy of its certificate.
    fn check_fleet(&self, site: &Site<'_>) -> Result<(), Failure> {
        let path = site.settings_path.with_file_name("root.pem");
        let root = text_file::read_trimmed(&path).ok().and_then(|pem| Root::from_pem(&pem).ok());
        if root.is_some_and(|root| root != self.identity.root) {
            return Err(Failure::new(format!("the worker belongs to another fleet than {}", path.display())));
        }
        Ok(())
    }

    /// It is there until the worker's unit has moved it.
    fn has_root_key(&self) -> bool {
        let key = self.files.iter().find(|(part, _)| *part == Part::WorkerCa(known_file_name("root.key")));
        key.is_some_and(|(_, pem)| parse_root_key(&self.identity.root, &String::from_utf8_lossy(pem)).is_ok())
    }

    fn add_to(&self, archive: &mut ArchiveWriter<impl Write>) -> Result<(), Failure> {
        self.files.iter().try_for_each(|(part, bytes)| archive.add(part, bytes, None))?;
        let (mut offset, mut number) = (0, 0);
        while offset < self.ledger.len() {
            let lines = self.ledger.read_lines_from(offset, PIECE_MAX)?;
            archive.add(&Part::Ledger(number), &lines, None)?;
            (offset, number) = (offset + lines.len() as u64, number + 1);
        }
        Ok(())
    }
}

fn read_files(dir: &PrivateDir, to_part: fn(FileName) -> Part) -> Result<Vec<(Part, Contents)>, Exit> {
    let (mut files, mut room) = (Vec::new(), 4 * PIECE_MAX as u64);
    let is_small_file = |name: &FileName| name.as_str() != ledger::NAME && !dir.entry_path(name).is_dir();
    let listing = dir.list(OWN_FILES_MAX)?;
    if !listing.complete {
        let path = dir.path().display();
        return Err(Exit::failed(format!(
            "{path} has more than {OWN_FILES_MAX} files; move away those that are not the worker's (see ls -A {path})"
        )));
    }
    for name in listing.names.into_iter().filter(is_small_file) {
        let bytes = dir.read(&name, room.min(PIECE_MAX as u64), FileRules::private())?.into_bytes().unwrap_or_default();
        room -= bytes.len() as u64;
        files.push((to_part(name), Zeroizing::new(bytes)));
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_backup_leaves_room_for_the_site() {
        let dir = crate::fixture::Scratch::new();
        check_room(dir.path(), None).unwrap();
        let (last, disk) = (dir.path().join("last"), statvfs(dir.path()).unwrap());
        // A sparse file, so large that other tests cannot free enough meanwhile.
        let size = disk.blocks() * disk.fragment_size() - LOCAL_RESERVE / 2;
        std::fs::File::create(&last).unwrap().set_len(size).unwrap();
        assert!(check_room(dir.path(), Some(&last)).is_err());
    }
}
