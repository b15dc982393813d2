//! The rest of the site, as root's commands reach it: the controller's program, and the services.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::exit::Exit;
use lucia_daemon::failure::OrFailed as _;
use lucia_durable::{DirRules, FileLock, Owner, PrivateDir};
use lucia_proto::node::registration::FLEET_SERVER_NAME;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::endpoint_names::EndpointNames;
use nix::unistd::{Uid, User};
use serde::Deserialize;

use crate::backup::{recovery_key, state};
use crate::command::console::print;
use crate::command::user::settings_dir;
use crate::config::{Config, DEFAULT_PATH};
use crate::files::known_file_name;
use crate::program::Program;

/// Each names a program and its unit.
pub(super) const CONTROLLER: &str = "lucia-controller";
pub(super) const WORKER: &str = "lucia-enrollment-worker";
pub(super) const BACKUP_TIMER: &str = "lucia-backup.timer";
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin";
pub(super) const DEFAULT_PORT: u16 = 8443;
const RELAY: &str = "lucia-relay";
pub(super) const CONNECTOR: &str = "lucia-connector";
/// No service starts while this file is beside the settings; see the units.
const RECOVERY_FILE: &str = "recovery-in-progress";
const RECOVERY_LOCK: &str = ".recovery.lock";

/// What is needed here of the controller's settings.
#[derive(Default, Deserialize)]
pub(super) struct PartialControllerSettings {
    pub(super) socket: Option<PathBuf>,
    listen: Option<SocketAddr>,
    #[serde(default)]
    store: StoreSettings,
}

#[derive(Default, Deserialize)]
struct StoreSettings {
    url: Option<String>,
}

impl PartialControllerSettings {
    /// The controller itself reports settings that cannot be read.
    pub(super) fn parse(text: &str) -> Self {
        toml::from_str(text).unwrap_or_default()
    }

    pub(super) const fn uses_postgres(&self) -> bool {
        self.store.url.is_some()
    }
}

/// Returns where owners and servers reach the controller, the main name first.
pub(crate) fn controller_urls(settings_path: &Path, config: &Config) -> Vec<ControllerUrl> {
    let listen = Site { settings_path, config }.controller_settings().listen;
    let port = listen.map_or(DEFAULT_PORT, |listen| listen.port());
    let names = config.endpoint_names.iter().flat_map(EndpointNames::iter);
    let names = names.filter(|name| name.to_string() != FLEET_SERVER_NAME);
    names.map(|name| ControllerUrl { host: name.clone(), port }).collect()
}

pub(super) struct Site<'a> {
    pub(super) settings_path: &'a Path,
    pub(super) config: &'a Config,
}

impl Site<'_> {
    fn compose_file(&self) -> Option<PathBuf> {
        let file = self.settings_path.with_file_name("container/compose.yaml");
        (file.exists() && !self.settings_path.with_file_name("controller.toml").exists()).then_some(file)
    }

    pub(super) fn is_controller_in_container(&self) -> bool {
        self.compose_file().is_some()
    }

    pub(super) fn controller_settings_path(&self) -> PathBuf {
        self.compose_file().as_deref().unwrap_or(self.settings_path).with_file_name("controller.toml")
    }

    pub(super) fn controller_settings(&self) -> PartialControllerSettings {
        PartialControllerSettings::parse(
            &lucia_daemon::text_file::read(self.controller_settings_path()).unwrap_or_default(),
        )
    }

    pub(super) fn uses_postgres(&self) -> bool {
        self.controller_settings().uses_postgres()
    }

    fn compose(&self, arguments: &[&str]) -> Option<Program> {
        let mut docker = Program::with_time_limit("docker compose".to_owned(), "1h");
        docker.command.args(["docker", "compose", "--file"]).arg(self.compose_file()?).args(arguments);
        Some(docker)
    }

    /// Prepares `lucia-controller` to run as the controller's user, whose files root must not trust.
    pub(super) fn controller(&self, arguments: &[&str]) -> Result<Program, Exit> {
        let name = format!("{CONTROLLER} {}", arguments.join(" "));
        // Docker would write the output of `run` to a log file, so an export needs the running container.
        let in_container: &[_] = match arguments {
            ["store", "export"] => &["exec", "-T", "controller", CONTROLLER],
            _ => &["run", "--rm", "-T", "controller"],
        };
        if let Some(mut compose) = self.compose(in_container) {
            compose.command.args(arguments);
            compose.name = name;
            return Ok(compose);
        }
        let beside = std::env::current_exe()?.with_file_name(CONTROLLER);
        let controller = if beside.exists() { beside } else { CONTROLLER.into() };
        let (uid, exchange) = (self.config.controller_uid, self.config.group);
        // The controller's user can stop it, and can read its environment and its working directory.
        let mut program = Program::with_time_limit(name, if arguments == ["doctor"] { "5m" } else { "1h" });
        program.command.env_clear().env("PATH", SYSTEM_PATH).current_dir("/");
        if Uid::effective().as_raw() != uid {
            let gid = User::from_uid(uid.into())?.map_or(exchange, |user| user.gid.as_raw());
            // In a session of its own, so that it cannot type into root's terminal.
            program.command.args(["setsid", "--wait", "setpriv", "--no-new-privs", "--inh-caps=-all"]);
            program.command.args([format!("--reuid={uid}"), format!("--groups={gid},{exchange}")]);
            // Different real and effective groups make the process undumpable from exec on, so the user's other processes
            // cannot trace it. Older kernels reset the effective group, so `--groups` has both.
            program.command.args([format!("--rgid={gid}"), format!("--egid={exchange}")]);
        }
        let settings = std::path::absolute(self.controller_settings_path())?;
        program.command.arg(controller).args(arguments).arg("--config").arg(settings);
        Ok(program)
    }

    /// The units read only the default settings, so with others the services are the caller's to manage.
    pub(super) fn has_units(&self) -> bool {
        self.settings_path == Path::new(DEFAULT_PATH)
    }

    /// What a person runs before moving the site's directories. A container would go on using the old ones.
    pub(super) fn stop_command(&self) -> String {
        match self.compose_file() {
            Some(file) => format!("docker compose --file {} down; systemctl stop {WORKER}", file.display()),
            None => format!("systemctl stop {CONTROLLER} {RELAY} {WORKER}"),
        }
    }

    pub(super) fn stop_services(&self) -> Result<(), Exit> {
        if !self.has_units() {
            return Ok(());
        }
        match self.compose(&["stop"]) {
            Some(compose) => drop(compose.run()?),
            None => drop(systemctl(&["stop", CONTROLLER, RELAY])?),
        }
        systemctl(&["stop", WORKER]).map(drop)
    }

    /// Ends a restore. The site runs by then, so a failure is only a warning. Returns whether a connector runs here.
    pub(super) fn resume_backups_and_alerts(&self) -> bool {
        let warn = |exit: &Exit| print(&format!("WARNING: {}\n", exit.message));
        if !self.has_units() {
            return false;
        }
        systemctl(&["enable", "--now", BACKUP_TIMER]).err().iter().for_each(warn);
        // Until it has run, the finding about a backup that failed before the restore stays.
        systemctl(&["start", "--no-block", "lucia-backup.service"]).err().iter().for_each(warn);
        // An operator who has disabled the unit wants no alerts from this host.
        let has_connector = self.settings_path.with_file_name("connector.credentials").exists();
        if !has_connector || systemctl(&["is-enabled", CONNECTOR]).is_err() {
            return false;
        }
        // It gets a new token, unless the review has left it its own.
        let mut setup = Program::new(CONNECTOR);
        setup.command.arg("setup");
        let is_set_up = setup.run().map_err(Exit::from).inspect_err(warn).is_ok();
        // It then reports a controller that does not serve.
        if !is_set_up {
            systemctl(&["restart", "--no-block", CONNECTOR]).err().iter().for_each(warn);
        }
        is_set_up
    }

    fn start_services(&self) -> Result<(), Exit> {
        if !self.has_units() {
            print("Now start the worker and the controller.\n");
            return Ok(());
        }
        print("Starting the services.\n");
        // With several controllers, this one serves only once it is approved, so there is nothing to wait for.
        if self.uses_postgres() && !self.is_controller_in_container() {
            return systemctl(&["enable", "--now", WORKER, RELAY, CONTROLLER]).map(drop);
        }
        let mut setup = Program::new(std::env::current_exe()?);
        setup.command.arg("setup");
        setup.run()?;
        Ok(self.compose(&["up", "--detach", "--wait"]).map(Program::run).transpose().map(drop)?)
    }
}

pub(super) fn systemctl(arguments: &[&str]) -> Result<String, Exit> {
    let mut systemctl = Program::new("systemctl");
    systemctl.command.args(arguments);
    Ok(systemctl.run()?)
}

/// A recovery that has begun. Until it ends, no service starts, not even after a reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    Restore,
    Revoke,
}

impl Recovery {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Revoke => "ca renew --revoke",
        }
    }

    /// A second recovery would take a running one for interrupted, and undo its review.
    pub(super) fn lock(settings_path: &Path) -> Result<FileLock, Exit> {
        let path = open_settings_dir(settings_path)?.path().join(RECOVERY_LOCK);
        let busy = "another restore or revocation is running; finish that one, or end it with Ctrl-C";
        Ok(FileLock::acquire(&path, Duration::ZERO).or_failed(busy)?)
    }

    pub(super) fn file(settings_path: &Path) -> PathBuf {
        settings_path.with_file_name(RECOVERY_FILE)
    }

    pub(super) fn unfinished(settings_path: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(Self::file(settings_path)).ok()?;
        Some(if text.starts_with(Self::Revoke.as_str()) { Self::Revoke } else { Self::Restore })
    }

    /// Returns whether an unfinished recovery was given this `input` by [`Self::run`].
    pub(super) fn has_begun_with(settings_path: &Path, input: &str) -> bool {
        std::fs::read_to_string(Self::file(settings_path)).is_ok_and(|text| text.lines().nth(1) == Some(input))
    }

    pub(crate) fn refuse_if_unfinished(settings_path: &Path) -> Result<(), Exit> {
        let Some(command) = Self::unfinished(settings_path).map(Self::as_str) else { return Ok(()) };
        Err(Exit::failed(format!(
            "`lucia-enrollment-worker {command}` has not finished; first run it again, with the same options"
        )))
    }

    pub(super) fn check_can_begin(self, settings_path: &Path) -> Result<(), Exit> {
        if Self::unfinished(settings_path) == Some(self) { Ok(()) } else { Self::refuse_if_unfinished(settings_path) }
    }

    /// Does the `work` while the services are stopped, and then starts them. `input` is one line.
    pub(super) fn run(self, site: &Site<'_>, input: &str, work: impl FnOnce() -> Result<(), Exit>) -> Result<(), Exit> {
        let (dir, name) = (open_settings_dir(site.settings_path)?, known_file_name(RECOVERY_FILE));
        dir.replace(&name, format!("{}\n{input}\n", self.as_str()).as_bytes(), 0o644)?;
        work()
            .map_err(|exit| Exit::failed(format!("{}\nNo service starts until you run this again.", exit.message)))?;
        dir.remove_if_exists(&name)?;
        let hint = "Only the start of the services is left. See: lucia-enrollment-worker doctor";
        site.start_services().map_err(|exit| Exit::failed(format!("{}\n{hint}", exit.message)))
    }
}

pub(super) fn open_settings_dir(settings_path: &Path) -> Result<PrivateDir, Exit> {
    let (dir, rules) = (settings_dir(settings_path), DirRules { mode: 0o755, owner: Owner::Us, group: None });
    Ok(if dir.exists() { PrivateDir::open(&dir.canonicalize()?, rules) } else { PrivateDir::create(dir, rules) }?)
}

/// Returns whether a file beside the settings belongs in a backup. Those of an agent on the same host do not. Nor does
/// `backup.toml`: a forged one would send later backups to its forger. Nor a recovery key, which must stay off a new host.
pub(super) fn is_site_setting(path: &str) -> bool {
    let others = ["agent.toml", "agent-policy.toml", "provision.toml", "first-boot.json"];
    let own = [RECOVERY_FILE, RECOVERY_LOCK, state::SETTINGS_FILE];
    !others.contains(&path) && !own.contains(&path) && !path.starts_with(recovery_key::FILE)
}
