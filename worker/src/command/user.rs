//! Privilege dropping: a command started by root runs as the owner of the worker's directory.
//!
//! That way nothing in the directory becomes root's, and no link in it can redirect root. Files named on the command
//! line (a CSR, the root key) belong to the caller and are read first.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::unistd::{Gid, Uid, setegid, seteuid, setgroups};

use lucia_daemon::exit::Exit;
use lucia_daemon::process::{disable_core_dumps_and_ptrace, drop_root};

use crate::config::Config;

/// Reads the settings, then permanently drops root before opening anything else.
pub(crate) fn load_and_drop_root(settings_path: &Path) -> Result<Config, Exit> {
    let config = Config::load(settings_path).map_err(Exit::config)?;
    become_state_dir_owner(&config)?;
    Ok(config)
}

/// Switches from root to the owner of the worker's directory, with that user's groups and the exchange group.
pub(crate) fn become_state_dir_owner(config: &Config) -> Result<(), Exit> {
    let Some((uid, gid)) = user_to_switch_to(&config.state_dir)? else { return Ok(()) };
    drop_root(uid, gid, Gid::from_raw(config.group)).map_err(user_switch_error)
}

/// For the one command that needs root again, to reach slapd's socket: root stays the real user. Its supplementary
/// groups are dropped permanently, since slapd checks only the user and primary group.
pub(crate) fn become_state_dir_owner_temporarily(config: &Config) -> Result<(), Exit> {
    let Some((uid, gid)) = user_to_switch_to(&config.state_dir)? else { return Ok(()) };
    setgroups(&[]).and_then(|()| setegid(gid)).and_then(|()| seteuid(uid)).map_err(user_switch_error)
}

/// Does part of a command of root's as the owner of the worker's directory, so that no link there can redirect root.
pub(crate) fn as_state_dir_owner<T>(config: &Config, work: impl FnOnce() -> Result<T, Exit>) -> Result<T, Exit> {
    let Some((uid, gid)) = user_to_switch_to(&config.state_dir)? else { return work() };
    let (root_group, exchange) = (Gid::effective(), [Gid::from_raw(config.group)]);
    setgroups(&exchange).and_then(|()| setegid(gid)).and_then(|()| seteuid(uid)).map_err(user_switch_error)?;
    let result = work();
    seteuid(Uid::from_raw(0)).and_then(|()| setegid(root_group)).map_err(user_switch_error)?;
    result
}

/// Reads the settings for a command that uses root's files too. It runs as their owner, who need not be root.
pub(crate) fn load_as_administrator(settings_path: &Path) -> Result<Config, Exit> {
    require_administrator(settings_path)?;
    Config::load(settings_path).map_err(Exit::config)
}

pub(crate) fn require_administrator(settings_path: &Path) -> Result<(), Exit> {
    let owner = settings_dir(settings_path).metadata().map_or(0, |dir| dir.uid());
    if !Uid::effective().is_root() && Uid::effective().as_raw() != owner {
        return Err(Exit::failed("this command uses files that only root can open; run it as root"));
    }
    // Keys pass through this process. A system that refuses the protection is no reason to stop.
    let _ = disable_core_dumps_and_ptrace();
    Ok(())
}

pub(crate) fn settings_dir(settings_path: &Path) -> &Path {
    settings_path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."))
}

/// Returns the owner of the worker's directory, if we are root and the owner is not.
fn user_to_switch_to(state_dir: &Path) -> Result<Option<(Uid, Gid)>, Exit> {
    if !Uid::effective().is_root() {
        return Ok(None);
    }
    let place = std::fs::metadata(state_dir).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => Exit::failed(format!(
            "{} does not exist; create it for the worker's user (systemd-tmpfiles --create does this after \
             installation), or correct state-dir",
            state_dir.display()
        )),
        _ => Exit::failed(format!("cannot access {}: {error}", state_dir.display())),
    })?;
    Ok(Some((Uid::from_raw(place.uid()), Gid::from_raw(place.gid()))).filter(|(uid, _)| !uid.is_root()))
}

fn user_switch_error(errno: Errno) -> Exit {
    Exit::failed(format!("cannot switch to the worker's user: {errno}; nothing was opened"))
}
