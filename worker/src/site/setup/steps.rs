//! Everything that `setup` can do to a host. Of an existing file, it changes only the list of names.

use std::ffi::OsStr;
use std::fmt;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::dial::{ConnectError, Dialer};
use lucia_daemon::exit::Exit;
use lucia_daemon::tls::{FetchRootError, TlsFailure, classify_error, fetch_pinned_root};
use lucia_durable::{FileName, PrivateDir};
use rustls::pki_types::ServerName;
use tokio::time::{Instant, sleep};

use super::host::{ROOT_KEY, SiteHost, open_or_create_dir};
use super::local::LocalOwner;
use super::names::set_value;
use super::programs::{program_output, run_program, run_program_with_input};
use super::root_key::{move_recovery_key, move_root_key, protect_root_key, read_copies};
use crate::backup::recovery_key;
use crate::command::user::settings_dir;
use crate::config::Config;
use crate::site::services::{CONNECTOR, CONTROLLER, WORKER};

const CONTROLLER_TMPFILES: &str = include_str!("../../../../systemd/lucia-controller.tmpfiles");
const READY_WITHIN: Duration = Duration::from_secs(45);
const HANDSHAKE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(250);

pub(super) enum SetupStep {
    Write(PathBuf, String),
    SetNames(PathBuf, &'static str, Vec<String>),
    CreateExchange(PathBuf),
    Init(PathBuf),
    CopyRoot(PathBuf),
    WriteBrowserCa(PathBuf),
    SetUpBackups(PathBuf),
    MoveRootKey(PathBuf),
    MoveRecoveryKey(PathBuf),
    ProtectRootKey,
    Check(&'static str, PathBuf),
    Stop(&'static str),
    Start(&'static str),
    Await,
    BackUp,
    StartConnector,
    LogIn(LocalOwner),
    Join(LocalOwner),
}

impl fmt::Display for SetupStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(path, _) => write!(f, "Write {}", path.display()),
            Self::SetNames(path, key, names) => write!(f, "Set {key} = {names:?} in {}", path.display()),
            Self::CreateExchange(dir) => write!(f, "Create the controller's directories in {}", dir.display()),
            Self::Init(dir) => write!(f, "Create the fleet's CA and ledger in {}", dir.display()),
            Self::CopyRoot(path) => write!(f, "Copy the root certificate to {}", path.display()),
            Self::MoveRootKey(dir) => write!(f, "Move the root key to {}", dir.join(ROOT_KEY).display()),
            Self::WriteBrowserCa(path) => write!(f, "Write the certificate for browsers to {}", path.display()),
            Self::SetUpBackups(dir) => write!(f, "Set up backups to {}, and their recovery key", dir.display()),
            Self::MoveRecoveryKey(dir) => {
                write!(f, "Move the recovery key to {}", dir.join(recovery_key::FILE).display())
            }
            Self::BackUp => f.write_str("Make the first backup"),
            Self::StartConnector => write!(f, "Set up and start {CONNECTOR}, which sends alerts"),
            Self::LogIn(owner) => write!(f, "Make {} an owner, with a key in their home directory", owner.name),
            Self::Join(_) => f.write_str("Make this host a node"),
            Self::ProtectRootKey => f.write_str("Move the root key to a directory that only root can open"),
            Self::Check(_, path) => write!(f, "Check {}", path.display()),
            Self::Stop(unit) => write!(f, "Stop {unit}, so that it reads its changed settings"),
            Self::Start(unit) => write!(f, "Enable and start {unit}"),
            Self::Await => f.write_str("Wait until both services are ready"),
        }
    }
}

impl SetupStep {
    pub(crate) fn run(&self, host: &SiteHost) -> Result<(), Exit> {
        match self {
            Self::Write(path, text) => create_world_readable_file(path, text),
            Self::SetNames(path, key, names) => set_names(path, key, names),
            Self::CreateExchange(_) => create_exchange_dirs(&host.config),
            Self::Init(_) => run_program(WORKER, &[&"init", &"--config", &host.settings]),
            Self::CopyRoot(path) => create_world_readable_file(path, &host.read_root_certificate()?.pem()),
            Self::MoveRootKey(dir) => take_root_key_offline(host, dir),
            Self::WriteBrowserCa(path) => {
                let ((dir, name), root_key) = (open_parent(path)?, read_copies(&host.config.state_dir)?.pop());
                let pem = host.build_browser_ca(root_key.as_ref().map(|(_, key)| key))?;
                Ok(dir.replace(&name, pem.as_bytes(), 0o644)?)
            }
            Self::SetUpBackups(_) => {
                Ok(host.site().set_up_default_backups(host.read_root_certificate()?.sha256(), None)?)
            }
            Self::MoveRecoveryKey(dir) => move_recovery_key(settings_dir(&host.settings), dir),
            Self::BackUp => run_program(WORKER, &[&"backup", &"now", &"--if-due", &"--config", &host.settings]),
            Self::StartConnector => run_program(CONNECTOR, &[&"setup"]),
            Self::LogIn(owner) => owner.log_in(host),
            Self::Join(owner) => owner.add_this_host(host),
            Self::ProtectRootKey => protect_root_key(&host.config.state_dir).map(drop),
            Self::Check(program, path) => run_program(program, &[&"check-config", path]),
            Self::Stop(unit) => run_program("systemctl", &[&"stop", unit]),
            Self::Start(unit) => run_program("systemctl", &[&"enable", &"--now", unit]).map_err(|exit| {
                Exit::failed(format!("{}\nFor the reason, see: systemctl status {unit}", exit.message))
            }),
            Self::Await => {
                tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(wait_until_ready(host))
            }
        }
    }
}

/// Returns whether `unit` may be running with an older version of this file.
pub(super) fn has_changed_since_start(path: &Path, unit: &str) -> bool {
    let started_at = || {
        let show =
            program_output("systemctl", &[&"show", &"--timestamp=unix", &"-P", &"ExecMainStartTimestamp", &unit]);
        String::from_utf8(show.ok()?.stdout).ok()?.trim().strip_prefix('@')?.parse::<i64>().ok()
    };
    path.metadata().ok().zip(started_at()).is_some_and(|(file, started_at)| file.mtime() >= started_at)
}

fn open_parent(path: &Path) -> Result<(PrivateDir, FileName), Exit> {
    let name = FileName::new(path.file_name().and_then(OsStr::to_str).unwrap_or_default())?;
    Ok((open_or_create_dir(path.parent().unwrap_or(path), 0o755)?, name))
}

fn create_world_readable_file(path: &Path, text: &str) -> Result<(), Exit> {
    let (dir, name) = open_parent(path)?;
    Ok(dir.create_new(&name, text.as_bytes(), 0o644)?)
}

fn set_names(path: &Path, key: &str, names: &[String]) -> Result<(), Exit> {
    // A link may lead to a file that configuration management owns, and must stay a link.
    let path = &path.canonicalize()?;
    let (text, before) = (lucia_daemon::text_file::read(path)?, path.metadata()?);
    let (dir, name) = open_parent(path)?;
    Ok(dir.replace_like(&name, set_value(&text, key, names).as_bytes(), &before)?)
}

/// Creates what the controller's package would, for the container's user.
pub(in crate::site) fn create_exchange_dirs(config: &Config) -> Result<(), Exit> {
    let rule = |line: &str| {
        let rest = line
            .strip_prefix("d /var/lib/lucia/controller")?
            .replace("lucia-controller", &config.controller_uid.to_string())
            .replace("lucia-enrollment", &config.group.to_string());
        Some(format!("d {}{rest}\n", config.controller_state.display()))
    };
    let rules: String = CONTROLLER_TMPFILES.lines().filter_map(rule).collect();
    run_program_with_input("systemd-tmpfiles", &[&"--create", &"-"], &(rules + &socket_dir_tmpfiles_rules()))
}

/// The rules for the directory of the controller's socket, which must be created again at each boot.
pub(super) fn socket_dir_tmpfiles_rules() -> String {
    let rules = CONTROLLER_TMPFILES.lines().filter(|line| line.starts_with("d /run/lucia"));
    rules.map(|line| line.replace("lucia-controller", "lucia-enrollment") + "\n").collect()
}

fn take_root_key_offline(host: &SiteHost, to: &Path) -> Result<(), Exit> {
    if !move_root_key(&host.config.state_dir, to)? {
        return Ok(());
    }
    // An empty mount point looks like a drive. Not an error: a rented server has no drive to plug in.
    let filesystem_id = |path: &Path| path.metadata().map(|facts| facts.dev()).ok();
    let own = ["/", "/root", "/tmp", "/run", "/dev/shm"].map(Path::new);
    if own.into_iter().chain([host.config.state_dir.as_path()]).any(|path| filesystem_id(path) == filesystem_id(to)) {
        eprintln!(
            "WARNING: {} is on this host, not on a separate drive. Copy it to a safe place now, then delete it here.",
            to.join(ROOT_KEY).display()
        );
    }
    Ok(())
}

/// Waits until the controller passes the same handshake that `login` and `join` begin with, and the worker is ready.
async fn wait_until_ready(host: &SiteHost) -> Result<(), Exit> {
    let (root, name) = (host.read_root_certificate()?.sha256(), ServerName::try_from(host.name.to_string())?);
    let address = if host.listen.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { host.listen.ip() };
    let mut reach = Dialer::new(address.to_string(), host.listen.port());
    let deadline = Instant::now() + READY_WITHIN;
    loop {
        let served = reach.connect(HANDSHAKE, async |_, tcp| fetch_pinned_root(tcp, name.clone(), root).await).await;
        let served = served.map(drop).map_err(|error| {
            let problem = describe_handshake_failure(&error, host);
            Exit::failed(format!("the controller at {address} {problem}: journalctl -u {CONTROLLER} -u {WORKER}"))
        });
        let outcome = run_program(WORKER, &[&"status", &"--config", &host.settings]).and(served);
        if outcome.is_ok() || Instant::now() >= deadline {
            return outcome;
        }
        sleep(POLL).await;
    }
}

fn describe_handshake_failure(error: &ConnectError<FetchRootError>, host: &SiteHost) -> String {
    let failure = match error {
        ConnectError::Unusable { error: FetchRootError::Handshake(error), .. } => Some(classify_error(error)),
        _ => None,
    };
    match failure {
        Some(TlsFailure::Connection) => {
            "closed the connection. Check that its allowed-networks include that address, and see".to_owned()
        }
        Some(TlsFailure::NameRefused | TlsFailure::Certificate) => {
            format!("has no certificate for {} yet. For the reason, see", host.name)
        }
        _ => format!("does not serve this fleet ({}). For the reason, see", crate::error_chain(error)),
    }
}
