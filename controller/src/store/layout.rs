//! The directories under `state-dir`, with their owners and permissions.
//!
//! ```text
//! state-dir/                       2750, root's, group lucia-enrollment: the worker passes through
//!   store/                         0700: the SQLite database; with PostgreSQL, what this controller last saw
//!     copies/                      0700: encrypted files on their way to or from nodes
//!   tls/                           0700
//!   onboarding/                    2750: state.json and the lease
//!   nodes/                         2750, root's
//!     enrollment-requests/         2750: the controller writes, the worker reads
//!     enrollment-responses/        2750, the worker's own: it writes, the controller reads
//!     owner-requests/              2750: the controller writes, the worker reads
//!     owner-responses/             2750, the worker's own: it writes, the controller reads
//! ```
//!
//! Parent directories belong to root, as systemd-tmpfiles creates them. Otherwise the controller's user could move
//! away, or replace with a link, what the worker and its unit rely on. Where they are missing (a container, a test)
//! they are created here.

use std::path::{Path, PathBuf};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirError, DirRules, FileName, Owner, PrivateDir, RuleBreach};
use nix::unistd::{Group, Uid, User};

use crate::config::Config;

/// Mode of what the worker may read: setgid, so that files get the shared group.
const SHARED: u32 = 0o2750;
/// Mode of a file the worker may read.
pub(crate) const SHARED_FILE: u32 = 0o640;

const UNUSABLE: &str = "cannot use the state directory";

/// The directories that are shared with the worker.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) onboarding: PrivateDir,
    pub(crate) queues: QueueDirs,
}

/// The directories below `nodes`.
#[derive(Debug)]
pub(crate) struct QueueDirs {
    pub(crate) requests: PrivateDir,
    pub(crate) responses: ResponseDir,
    pub(crate) owner_requests: PrivateDir,
    pub(crate) owner_responses: ResponseDir,
}

/// The worker's directory. It is reopened each time, because the worker creates it and may do so later.
#[derive(Clone, Debug)]
pub(crate) struct ResponseDir {
    pub(crate) path: PathBuf,
    pub(crate) rules: DirRules,
}

impl Layout {
    /// Creates the controller's missing directories and opens all of them.
    pub(crate) fn open(config: &Config) -> Result<Self, Failure> {
        let ([onboarding, requests, owner_requests], [responses, owner_responses]) =
            Self::visit_dirs(config, PrivateDir::create)?;
        Ok(Self { onboarding, queues: QueueDirs { requests, responses, owner_requests, owner_responses } })
    }

    /// Fails where [`Self::open`] would, and changes nothing.
    pub(crate) fn check(config: &Config) -> Result<(), Failure> {
        Self::visit_dirs(config, PrivateDir::preview_create).map(drop)
    }

    /// Passes each directory that the controller may have to create to `create`, parents first.
    fn visit_dirs<T>(
        config: &Config,
        create: fn(&Path, DirRules) -> Result<T, DirError>,
    ) -> Result<([T; 3], [ResponseDir; 2]), Failure> {
        let (group, worker) = (configured_group_id(config)?, worker_file_owner(config)?);
        let shared = DirRules { mode: SHARED, owner: Owner::Us, group };
        let (state, nodes) = (&config.state_dir, config.state_dir.join("nodes"));
        let create_own = |path: &Path| create(path, shared).or_failed(UNUSABLE);
        for parent in [state, &nodes] {
            if !is_root_owned(parent, shared)? {
                create_own(parent)?;
            }
        }
        let responses = ["enrollment-responses", "owner-responses"]
            .map(|name| ResponseDir { path: nodes.join(name), rules: DirRules { owner: worker, ..shared } });
        if worker == Owner::Us {
            responses.iter().try_for_each(|dir| create_own(&dir.path).map(drop))?;
        }
        let own = [
            create_own(&state.join("onboarding"))?,
            create_own(&nodes.join("enrollment-requests"))?,
            create_own(&nodes.join("owner-requests"))?,
        ];
        Ok((own, responses))
    }

    /// Returns the directory for copies, which the first one creates.
    pub(crate) fn copies_path(config: &Config) -> PathBuf {
        config.state_dir.join("store/copies")
    }

    /// Opens or creates the directory `store`.
    pub(crate) fn open_store_dir(config: &Config) -> Result<PrivateDir, Failure> {
        PrivateDir::create(&config.state_dir.join("store"), DirRules::private()).or_failed(UNUSABLE)
    }

    /// Fails where [`Self::open_store_dir`] would, and changes nothing. Returns the directory if it exists.
    pub(crate) fn check_store_dir(config: &Config) -> Result<Option<PrivateDir>, Failure> {
        PrivateDir::preview_create(&config.state_dir.join("store"), DirRules::private()).or_failed(UNUSABLE)
    }

    /// Opens only the journal's directory, without changing it, for `doctor`.
    pub(crate) fn open_journal_dir(config: &Config) -> Result<PrivateDir, Failure> {
        let rules = DirRules { mode: SHARED, owner: Owner::Us, group: configured_group_id(config)? };
        PrivateDir::open(&config.state_dir.join("onboarding"), rules).or_failed(UNUSABLE)
    }
}

/// Returns whether a parent directory belongs to root instead of us, and checks it if so.
fn is_root_owned(path: &Path, rules: DirRules) -> Result<bool, Failure> {
    match PrivateDir::open(path, DirRules { owner: Owner::Uid(0), ..rules }) {
        Err(DirError::Missing { .. } | DirError::Refused { breach: RuleBreach::Owner { .. }, .. }) => Ok(false),
        // For root the two cases are the same.
        _ if Uid::effective().is_root() => Ok(false),
        opened => opened.map(|_| true).or_failed(UNUSABLE),
    }
}

pub(crate) fn parse_file_name(text: &str) -> Result<FileName, Failure> {
    FileName::new(text).or_failed("a built-in file name is invalid; this is a bug, please report it")
}

fn configured_group_id(config: &Config) -> Result<Option<u32>, Failure> {
    let Some(name) = &config.group else { return Ok(None) };
    resolve_user_or_group_id("group", name, "group", || Ok(Group::from_name(name)?.map(|group| group.gid.as_raw())))
        .map(Some)
}

fn worker_file_owner(config: &Config) -> Result<Owner, Failure> {
    let Some(name) = &config.worker_user else { return Ok(Owner::Us) };
    resolve_user_or_group_id("worker-user", name, "user", || Ok(User::from_name(name)?.map(|user| user.uid.as_raw())))
        .map(Owner::Uid)
}

/// The id of the user or group that a setting gives by number or by name.
fn resolve_user_or_group_id(
    setting: &str,
    name: &str,
    account_kind: &str,
    lookup: impl Fn() -> nix::Result<Option<u32>>,
) -> Result<u32, Failure> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }
    let found = lookup().or_failed(format!("cannot look up {setting} = {name:?}"))?;
    let hint = "create it (systemd-sysusers), or correct the setting";
    found.ok_or_else(|| Failure::new(format!("{setting} = {name:?}: this machine has no such {account_kind}; {hint}")))
}

#[cfg(test)]
mod tests;
