//! `restore`: from a backup and installed packages to a running site.
//!
//! Everything is verified before the first change. From that change until the end of the review, a file beside the
//! settings keeps every service from starting. So nothing has used what an interrupted restore wrote, and the next one
//! starts over. Only settings files stay, so that a person can correct one in between.

mod container;

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::failure::Failure;
use lucia_daemon::text_file;
use lucia_durable::{DirRules, FileTree, PrivateDir};
use lucia_people::api::restore::{CredentialKind, ImportReport, RestoredCredential};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::{format_duration, pluralize};
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::key::VerificationCode;
use nix::unistd::{Group, User};
use zeroize::Zeroizing;

use self::container::ContainerIds;
use super::backup::read_last_restore;
use super::ca::with_identity;
use super::doctor::DEFAULT_SOCKET;
use super::review::{
    Revocable, list_order_passkeys, remove_approved_controllers, review, revoke_order_passkeys,
    revoke_tokens_and_orders,
};
use super::services::{PartialControllerSettings, Recovery, Site, is_site_setting, open_settings_dir};
use super::setup::{create_exchange_dirs, protected_dir, read_protected_root_key, write_protected_root_key};
use crate::backup::archive::{Backup, FileOwnership, Part, SettingPath};
use crate::backup::state::BackupSettings;
use crate::backup::{age, recovery_key};
use crate::bundle_update::parse_root_key;
use crate::command::console::{VerbResult, format_next_steps, parse_argument, print, read_pem, to_failure};
use crate::command::state::{begin_transaction, open_ledger};
use crate::command::user::{as_state_dir_owner, require_administrator, settings_dir};
use crate::config::{Config, Settings};
use crate::error_chain;
use crate::files::{OWN_FILES_MAX, has_files, known_file_name};
use crate::ledger::{self, Entry};
use crate::program::Program;
use crate::renewal::{CaSource, RenewalReason, renew_ca};
use crate::state_dir::{RESTORE_MARKER, RESTORED_KEY_MARKER, StateDir};

const WITHOUT_ROOT_KEY: &str = "The root key is not in the backup, so the CA and the worker's key stay as they were. \
    If either was replaced after the backup, nodes will refuse this site. In that case end this with Ctrl-D, and run it \
    again with --root-key FILE.\n";

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  lucia-enrollment-worker restore FILE --key recovery.key --root-sha256 HEX\n  \
    lucia-enrollment-worker restore FILE --key recovery.key --root-sha256 HEX \\\n    --check")]
pub(crate) struct RestoreArgs {
    /// The backup.
    file: PathBuf,
    /// The file with the recovery key.
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// The SHA-256 of the fleet's root, as `backup setup` or `lucia-node-agent status` shows it.
    #[arg(long, value_name = "HEX")]
    root_sha256: String,
    /// The root key, if it is offline. With it, the CA and the worker's key are replaced.
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// Restore one part, and leave the other as it is.
    #[arg(long, value_name = "PART")]
    only: Option<SitePart>,
    /// Verify the backup, and change nothing.
    #[arg(long)]
    check: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SitePart {
    /// The worker is intact, and remembers which keys were revoked.
    Controller,
    /// The controller's database is intact.
    Worker,
}

impl SitePart {
    const fn option(self) -> &'static str {
        match self {
            Self::Controller => "--only controller",
            Self::Worker => "--only worker",
        }
    }
}

struct Restoration<'a> {
    args: &'a RestoreArgs,
    site: Site<'a>,
    backup: Backup,
    root_key: Option<Zeroizing<String>>,
    container: Option<ContainerIds>,
}

pub(crate) fn run(args: &RestoreArgs, settings_path: &Path) -> VerbResult {
    let fleet: Digest = parse_argument("--root-sha256", &args.root_sha256.to_ascii_lowercase())?;
    if args.key.to_string_lossy().contains("AGE-SECRET-KEY-") {
        return Err(Exit::usage(
            "every user can read arguments. Put the key in a file, and give --key that file's name",
        ));
    }
    if !args.check {
        require_administrator(settings_path)?;
    }
    let unchanged = |exit: Exit| Exit::new(exit.code, format!("{}\nNothing was changed.", exit.message));
    let backup = read_backup(args, |archive| Backup::verify(archive, fleet)).map_err(unchanged)?;
    let root_key = choose_root_key(args, &backup)?;
    let (at, has_root_key) = (backup.created_at(), backup.file(&Part::RootKey).is_some());
    let (age, with) = (format_duration(now().since(at)), if has_root_key { "with" } else { "without" });
    print(&format!("The backup is intact. It was made at {at}, {age} ago, {with} the root key.\n"));
    if args.check {
        return Ok(String::new());
    }
    let _lock = Recovery::lock(settings_path).map_err(unchanged)?;
    let mut config = load_settings(&backup, settings_path).map_err(unchanged)?;
    let container = ContainerIds::find(&backup, settings_path, &config).map_err(unchanged)?;
    if let Some(ids) = &container {
        config.controller_uid = ids.controller_uid;
    }
    let restoration = Restoration { args, site: Site { settings_path, config: &config }, backup, root_key, container };
    restoration.run_preflight_checks().map_err(unchanged)?;
    Recovery::Restore
        .run(&restoration.site, args.only.map_or("", SitePart::option), || restoration.restore_and_review())?;
    let has_alerts = restoration.site.resume_backups_and_alerts();
    Ok(format!("\nThe site is restored. {}", restoration.next_steps(has_alerts)))
}

fn read_backup<T>(
    args: &RestoreArgs,
    read: impl FnOnce(&mut dyn std::io::Read) -> Result<T, Failure>,
) -> Result<T, Exit> {
    let refuse =
        |failure: Failure| Exit::failed(format!("cannot restore {}: {}", args.file.display(), error_chain(&*failure)));
    age::decrypt(&args.file, &args.key, read).map_err(refuse)
}

fn choose_root_key(args: &RestoreArgs, backup: &Backup) -> Result<Option<Zeroizing<String>>, Exit> {
    let included = [Part::RootKey, Part::WorkerCa(known_file_name("root.key"))].into_iter().find_map(|part| {
        let pem = Zeroizing::new(String::from_utf8_lossy(backup.file(&part)?).into_owned());
        parse_root_key(backup.root(), &pem).is_ok().then_some(pem)
    });
    let key = args.root_key.as_deref().map(read_pem).transpose()?.or(included);
    key.iter().try_for_each(|key| parse_root_key(backup.root(), key).map(drop))?;
    Ok(key)
}

/// Returns the worker's settings as they will be: a file that is on this host stays.
fn load_settings(backup: &Backup, settings_path: &Path) -> Result<Config, Exit> {
    if settings_path.exists() {
        return Config::load(settings_path).map_err(Exit::config);
    }
    let name = settings_path.file_name().and_then(|name| SettingPath::new(name.to_str()?));
    let text = name.and_then(|name| backup.file(&Part::Setting(name)));
    let text =
        text.ok_or_else(|| Exit::failed(format!("the backup has no {}; correct --config", settings_path.display())))?;
    Settings::parse(&String::from_utf8_lossy(text)).and_then(Settings::validate_and_resolve).map_err(Exit::config)
}

impl Restoration<'_> {
    fn includes(&self, part: SitePart) -> bool {
        self.args.only.is_none_or(|only| only == part)
    }

    fn run_preflight_checks(&self) -> Result<(), Exit> {
        let Site { settings_path, config } = self.site;
        // A new worker ends a revocation that failed on the old one.
        if !self.includes(SitePart::Worker) {
            Recovery::Restore.check_can_begin(settings_path)?;
        }
        let is_repeated = config.state_dir.join(RESTORE_MARKER).exists();
        let root_file = settings_path.with_file_name("root.pem");
        let root = text_file::read_trimmed(&root_file).ok();
        if root.as_ref().is_some_and(|pem| Root::from_pem(pem).ok().as_ref() != Some(self.backup.root())) {
            return Err(self.other_fleet_error(&root_file));
        }
        let on_host = read_protected_root_key(&config.state_dir)?;
        if on_host.is_some_and(|key| parse_root_key(self.backup.root(), &key).is_err()) {
            return Err(self.other_fleet_error(&protected_dir(&config.state_dir)));
        }
        if !self.includes(SitePart::Worker) {
            if is_repeated || !has_files(&config.state_dir) {
                return Err(Exit::failed("this host has no intact worker; leave out --only controller"));
            }
            let is_same = with_identity(config, |_, identity| Ok(identity.root == *self.backup.root()))?;
            is_same.then_some(()).ok_or_else(|| self.other_fleet_error(&config.state_dir))?;
        } else if !is_repeated && has_files(&config.state_dir) {
            let dir = config.state_dir.display();
            let unblock = self.is_only_the_start_left().then(|| {
                let file = Recovery::file(settings_path);
                format!(
                    "\nAn earlier restore still blocks the services. To start them with this worker, run:\n  \
                     rm {}\n  lucia-enrollment-worker setup",
                    file.display()
                )
            });
            let has_sqlite = !self.site.uses_postgres() && has_files(&config.controller_state.join("store"));
            let move_controller = (self.includes(SitePart::Controller) && has_sqlite).then(|| {
                let dir = config.controller_state.display();
                format!("\nThen add --only worker to keep the controller's state, or move that away too:\n  mv {dir} {dir}.old")
            });
            return Err(Exit::failed(format!(
                "{dir} has a worker, which is never overwritten. If it is intact, add --only controller. To replace it, run:\n  \
                 {}\n  mv {dir} {dir}.old{}{}",
                self.site.stop_command(),
                move_controller.unwrap_or_default(),
                unblock.unwrap_or_default()
            )));
        }
        let has_controller = || has_files(&config.controller_state.join("store")) || self.will_use_postgres();
        if !self.includes(SitePart::Controller) && !has_controller() {
            return Err(Exit::failed("this host has no controller's state; leave out --only worker"));
        }
        if let Some(ids) = &self.container {
            if !self.includes(SitePart::Controller) {
                ids.check_owns_existing_state(&config.controller_state, &self.site.stop_command())?;
            }
            ids.check_existing_settings(settings_dir(settings_path))?;
        }
        // Without settings, this host has no controller that the restore could disturb.
        if self.includes(SitePart::Controller) && root.is_some() && self.site.controller_settings_path().exists() {
            // Docker starts nothing without the directories that it mounts, and a reboot empties /run.
            if self.site.is_controller_in_container() {
                self.create_directories()?;
            }
            self.site.controller(&["store", "import", "--dry-run"])?.run()?;
        }
        Ok(())
    }

    /// A restore that ended before its last step has left a controller that the worker would not accept.
    fn is_only_the_start_left(&self) -> bool {
        let Site { settings_path, config } = self.site;
        let is_recorded = || {
            let last = read_last_restore(config).ok().flatten();
            last.is_some_and(|restore| restore.backup_at == self.backup.created_at())
        };
        Recovery::unfinished(settings_path) == Some(Recovery::Restore)
            && (Recovery::has_begun_with(settings_path, SitePart::Worker.option())
                || Recovery::has_begun_with(settings_path, "") && is_recorded())
    }

    fn will_use_postgres(&self) -> bool {
        let in_backup = self.backup.settings().find(|(path, ..)| path.as_str().ends_with("controller.toml"));
        let settings = |(_, bytes, _)| PartialControllerSettings::parse(&String::from_utf8_lossy(bytes));
        self.site.uses_postgres() || in_backup.map(settings).is_some_and(|settings| settings.uses_postgres())
    }

    /// Most likely, `setup` was run on the new host first.
    fn other_fleet_error(&self, path: &Path) -> Exit {
        let Site { settings_path, config } = self.site;
        let root_key = protected_dir(&config.state_dir);
        let dirs = [settings_dir(settings_path), &config.state_dir, &root_key, &config.controller_state];
        let moves =
            dirs.into_iter().filter(|dir| has_files(dir)).map(|dir| format!("\n  mv {0} {0}.old", dir.display()));
        Exit::failed(format!(
            "{} belongs to another fleet than the backup, as after running `setup` here. If you do not need that fleet, run:\n  {}{}",
            path.display(),
            self.site.stop_command(),
            moves.collect::<String>()
        ))
    }

    fn restore_and_review(&self) -> Result<(), Exit> {
        let config = self.site.config;
        let is_repeated = config.state_dir.join(RESTORE_MARKER).exists();
        self.restore_settings()?;
        self.site.stop_services()?;
        if self.container.is_some() && self.site.has_units() {
            // A stopped controller leaves its socket, which it could not replace under a new user id. There may be none.
            let _ = std::fs::remove_file(DEFAULT_SOCKET);
        }
        self.create_directories()?;
        let mut report = self.includes(SitePart::Controller).then(|| self.import_controller(&[])).transpose()?;
        if self.includes(SitePart::Worker) {
            self.restore_worker()?;
        }
        let keep = as_state_dir_owner(config, || self.review(report.as_ref(), is_repeated))?;
        // The first import has revoked them all, so that no interruption leaves one working.
        if report.iter().flat_map(|report| &report.credentials).any(|credential| keep.contains(&credential.code)) {
            report = Some(self.import_controller(&keep)?);
        }
        if !self.site.has_backup_settings() {
            // The operator's own key, because a forged backup could name any other.
            let recipient = age::find_recipient(&self.args.key);
            if recipient.is_none() {
                let file = recovery_key::path(settings_dir(self.site.settings_path));
                print(&format!(
                    "WARNING: new backups cannot use your kind of key. SAVE THEIR KEY TOO: {}\n",
                    file.display()
                ));
            }
            self.site.set_up_default_backups(self.backup.root().sha256(), recipient)?;
        }
        as_state_dir_owner(config, || {
            let (home, mut ledger) = open_ledger(config)?;
            let entry =
                Entry::Restored { backup_at: self.backup.created_at(), audit: report.map(|report| report.audit) };
            begin_transaction(&home, &mut ledger)?.add_and_commit(now(), [entry])?;
            Ok(home.dir.remove_if_exists(&known_file_name(RESTORE_MARKER)).map(drop)?)
        })
    }

    /// Returns the codes of the passkeys and API tokens that stay.
    fn review(&self, report: Option<&ImportReport>, is_repeated: bool) -> Result<Vec<VerificationCode>, Exit> {
        let config = self.site.config;
        let mut revocable = Vec::from_iter(report.iter().flat_map(|report| &report.credentials).map(to_revocable));
        if self.includes(SitePart::Worker) {
            remove_approved_controllers(config)?;
            revoke_tokens_and_orders(config, self.root_key.is_some())?;
            revocable.extend(list_order_passkeys(config)?);
            print(
                "\nThe backup brings back the owners and nodes that you removed since. Remove them again, before anything starts.\n\
                Also remove each node that got a new key since. The guide for backups says how it joins again.\n",
            );
        }
        if is_repeated {
            print("WARNING: this restore has started over. What you removed in an unfinished review is back.\n");
        }
        report.into_iter().for_each(print_import_report);
        let keep = review(config, &revocable)?;
        if self.includes(SitePart::Worker) {
            revoke_order_passkeys(config, &keep)?;
        }
        Ok(keep)
    }

    fn restore_settings(&self) -> Result<(), Exit> {
        let dir = open_settings_dir(self.site.settings_path)?;
        let tree = FileTree::open(&dir.path().to_string_lossy())?;
        for (path, bytes, access) in self.backup.settings().filter(|(path, ..)| is_site_setting(path.as_str())) {
            let rewritten = self.container.as_ref().and_then(|ids| ids.rewrite(path.as_str(), bytes));
            let bytes = rewritten.as_ref().map_or(bytes, String::as_bytes);
            let file = dir.path().join(path.as_str());
            if file.symlink_metadata().is_ok() {
                if std::fs::read(&file).ok().as_deref() != Some(bytes) {
                    print(&format!(
                        "{} differs from the backup, and stays. To restore it, delete it first.\n",
                        file.display()
                    ));
                }
                continue;
            }
            let owner = resolve_owner(access);
            if owner.is_none() {
                let (file, owner) =
                    (shell_quote(&file.to_string_lossy()), shell_quote(&format!("{}:{}", access.user, access.group)));
                print(&format!(
                    "Only root can read {file}. Install the package that creates {owner}, then run:\n  \
                     chown -- {owner} {file} && chmod {:o} {file}\n",
                    access.mode
                ));
            }
            tree.replace(path.as_str(), bytes, owner.map_or(0o600, |_| access.mode), owner)?;
        }
        Ok(())
    }

    /// The packages have created them, but they may have been moved away since.
    fn create_directories(&self) -> Result<(), Exit> {
        if !self.site.has_units() {
            return Ok(());
        }
        let mut tmpfiles = Program::new("systemd-tmpfiles");
        tmpfiles.command.args(["--create", "--prefix=/var/lib/lucia"]);
        tmpfiles.run()?;
        if self.site.is_controller_in_container() { create_exchange_dirs(self.site.config) } else { Ok(()) }
    }

    fn import_controller(&self, keep: &[VerificationCode]) -> Result<ImportReport, Exit> {
        print(if keep.is_empty() {
            "Restoring the controller.\n"
        } else {
            "Restoring the passkeys and tokens that stay.\n"
        });
        let options = keep.iter().flat_map(|code| ["--keep", code.as_str()]);
        let arguments = Vec::from_iter(["store", "import"].into_iter().chain(options));
        let output = self.site.controller(&arguments)?.write_input(|input| {
            let copy = |part, bytes: &[u8]| match part {
                Part::Controller(_) => Ok(input.write_all(bytes)?),
                _ => Ok(()),
            };
            age::decrypt(&self.args.file, &self.args.key, |archive| self.backup.read_again(archive, copy))
        })?;
        Ok(serde_json::from_str(&output)?)
    }

    fn restore_worker(&self) -> Result<(), Exit> {
        let config = self.site.config;
        print("Restoring the worker.\n");
        if let Some(key) = self.backup.file(&Part::RootKey)
            && self.args.root_key.is_none()
            && read_protected_root_key(&config.state_dir)?.is_none()
        {
            write_protected_root_key(&config.state_dir, key)?;
        }
        // Root reads the backup, and only the writing is the worker's.
        let home = as_state_dir_owner(config, || create_empty_state_dir(config))?;
        let write = |part, bytes: &[u8]| {
            as_state_dir_owner(config, || write_worker_file(&home, part, bytes)).map_err(to_failure)
        };
        read_backup(self.args, |archive| self.backup.read_again(archive, write))?;
        let Some(root_key) = &self.root_key else {
            print(WITHOUT_ROOT_KEY);
            return as_state_dir_owner(config, || {
                Ok(home.dir.replace(&known_file_name(RESTORED_KEY_MARKER), b"", 0o600)?)
            });
        };
        let source = if config.step_ca.is_some() { CaSource::Unchanged } else { CaSource::Embedded };
        with_identity(config, |home, identity| {
            Ok(renew_ca(home, identity, root_key, source, RenewalReason::Restore, now())?)
        })?;
        print("Replaced the worker's keys, because those in the backup may have been retired since.\n");
        Ok(())
    }

    fn next_steps(&self, has_alerts: bool) -> String {
        let mut steps = Vec::new();
        if self.site.uses_postgres() {
            steps.push(
                "Approve each controller that should stay, but no lost one: lucia-enrollment-worker controller list",
            );
        }
        if read_protected_root_key(&self.site.config.state_dir).is_ok_and(|key| key.is_some()) {
            steps.push(
                "The root key is on this host. To take it offline: lucia-enrollment-worker setup --root-key-to DIR",
            );
        }
        let backups = BackupSettings::read(settings_dir(self.site.settings_path)).ok().flatten();
        if backups.is_some_and(|backups| backups.is_local(self.site.config)) {
            steps
                .push("Backups go to this host. To send them elsewhere: lucia-enrollment-worker backup setup --to DIR");
        }
        if !has_alerts {
            steps.push(
                "If you use the connector, install it on its host, and repeat its setup there: lucia-connector setup",
            );
        }
        if self.includes(SitePart::Worker) {
            steps.push("After a theft, even one that you had dealt with since the backup: lucia-enrollment-worker ca renew --revoke --root-key FILE");
        }
        // `backup setup` hands over the site's own file.
        if self.args.key != recovery_key::path(settings_dir(self.site.settings_path)) {
            steps.push("Keep a copy of the recovery key elsewhere, and delete it from this host.");
        }
        steps.push("Check the site. Nodes reconnect within five minutes: lucia-enrollment-worker doctor");
        steps.push("Go through \"Check what the backup missed\" in the guide for backups.");
        format_next_steps(&steps)
    }
}

fn resolve_owner(FileOwnership { user, group, .. }: &FileOwnership) -> Option<(u32, u32)> {
    let uid = user.parse().ok().or_else(|| Some(User::from_name(user).ok()??.uid.as_raw()))?;
    let gid = group.parse().ok().or_else(|| Some(Group::from_name(group).ok()??.gid.as_raw()))?;
    Some((uid, gid))
}

/// Deletes what an interrupted restore has written.
fn create_empty_state_dir(config: &Config) -> Result<StateDir, Exit> {
    let dir = PrivateDir::create(&config.state_dir, DirRules::private())?;
    dir.replace(&known_file_name(RESTORE_MARKER), b"", 0o600)?;
    let subdir = |name| dir.create_subdir(&known_file_name(name), DirRules::private());
    let home = StateDir { ca: subdir("ca")?, receipts: subdir("receipts")?, dir };
    for dir in [&home.dir, &home.ca] {
        let mut names = dir.list(OWN_FILES_MAX)?.names;
        names.retain(|name| name.as_str() != RESTORE_MARKER && !dir.entry_path(name).is_dir());
        dir.remove_all(&names)?;
    }
    Ok(home)
}

fn write_worker_file(home: &StateDir, part: Part, bytes: &[u8]) -> Result<(), Exit> {
    match part {
        Part::Worker(name) => home.dir.replace(&name, bytes, 0o600)?,
        Part::WorkerCa(name) => home.ca.replace(&name, bytes, 0o600)?,
        Part::Ledger(_) => {
            let mut file = ledger::open_file(&home.dir)?;
            file.append(bytes)?;
            file.sync()?;
        }
        Part::Setting(_) | Part::Controller(_) | Part::RootKey => {}
    }
    Ok(())
}

/// Returns one word for a command that a person pastes into a shell.
fn shell_quote(text: &str) -> String {
    format!("'{}'", text.replace(char::is_control, "?").replace('\'', r"'\''"))
}

fn to_revocable(RestoredCredential { owner, code, kind }: &RestoredCredential) -> Revocable {
    let description = match kind {
        CredentialKind::Passkey(label) => format!("passkey {}", label.as_str()),
        CredentialKind::Token(name) => format!("API token {name}"),
        CredentialKind::Connector => "connector's token".to_owned(),
    };
    Revocable { owner: owner.clone(), code: code.clone(), description }
}

fn print_import_report(report: &ImportReport) {
    if report.canceled_orders > 0 {
        print(&format!(
            "\nCanceled {} that had not reached every node at the time of the backup. To see which, later run: luciactl orders\n",
            pluralize(report.canceled_orders, "order")
        ));
    }
}
