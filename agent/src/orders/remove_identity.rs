//! `remove-identity`: turns a node back into a plain machine. Everything from the fleet is removed, and local accounts
//! log in as before.
//!
//! | step | a crash before the next one |
//! |---|---|
//! | `orders.json`, or `leaving.json` of `leave`, records that removal has begun | the next start resumes it |
//! | `system.json` records that an installed system remains | as above |
//! | key files, sshd's drop-in and sssd.conf are removed, both services reloaded | as above |
//! | the private directory is emptied except for these files, then the key | as above |
//! | the lease forgets that there was a key, `installed.json` is removed | as above |
//! | `orders.json` and `leaving.json` are removed | nothing is left to do |

use std::io::ErrorKind;
use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::orders::RemoveIdentity;

use super::execute::{Execute, NodeContext, OrderError, OrderPlan, Shutdown};
use super::record::{LoadedRecord, OrderRecord, PendingShutdown};
use crate::directory::files::{self, ConfigFile, ConfigFileError};
use crate::host::error_chain;
use crate::host::etc::EtcDir;
use crate::host::root::Root;
use crate::host::state::{StateDir, StateFile};
use crate::host::write_error::tolerate_write_error;
use crate::identity::key_file::KeyFile;
use crate::identity::rekey::{self, Rekeyed};
use crate::identity::system_marker;
use crate::keys::OrderedKeys;
use crate::keys::files::{KeyFiles, KeysError};
use crate::systemd::{JobRunner, Program, Runner, ServiceAction};

/// The message that explains what happened to the node.
pub const REMOVED: &str = "this node's identity was removed, with its key, certificate, directory settings and the fleet's SSH keys. Local \
     accounts are unchanged. To rejoin, run `lucia-node-agent join`";
const NOT_ORDERED: &str = "no owner has ordered this identity removed; nothing was removed";
const KEY_REMOVAL_FAILED: &str = "cannot remove the fleet's SSH keys";
/// The files that are kept until last: those that mark the removal as unfinished, and what people read.
const REMOVED_LAST: [StateFile; 6] =
    [StateFile::Key, StateFile::Leaving, StateFile::Orders, StateFile::Installed, StateFile::System, StateFile::Status];

impl Execute for RemoveIdentity {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Shutdown(Shutdown::Remove))
    }
}

/// Returns whether a removal has begun and must be finished before anything else.
#[must_use]
pub fn is_in_progress(root: &Root) -> bool {
    let state = StateDir::open(root);
    state.is_ok_and(|state| {
        has_leaving_marker(&state)
            || matches!(OrderRecord::load(&state), LoadedRecord::Found(record) if has_wipe_started(&record))
    })
}

/// Removes everything that came from the fleet. The daemon's loops must have ended.
///
/// # Errors
/// [`Failure`]; a retry resumes where this call stopped.
pub async fn remove_fleet_data<R: Runner + JobRunner>(
    root: &Root,
    state: &StateDir,
    runner: &R,
) -> Result<(), Failure> {
    if !has_leaving_marker(state) {
        let LoadedRecord::Found(record) = OrderRecord::load(state) else { return Err(Failure::new(NOT_ORDERED)) };
        let wiping = record.with_wipe_started().ok_or_else(|| Failure::new(NOT_ORDERED))?;
        if !has_wipe_started(&record) {
            wiping.write(state)?;
        }
    }
    // What remains is an installed system, not an installer. Discovery reports that, and none of its disks may be
    // erased.
    system_marker::mark_installed(state)?;
    // After a crash the files may be gone while the services still use their contents.
    let had = files::load_last_working(state).unwrap_or_default();
    remove_ssh_access(root, runner, had.sshd.is_some()).await?;
    remove_directory_from_sssd(root, state, runner).await?;
    state.remove_jobs()?;
    state.remove_all_but(&REMOVED_LAST)?;
    // The unit starts for this file, so that the daemon finishes what a crash leaves from here on.
    if !has_leaving_marker(state) {
        state.replace(StateFile::Leaving, b"{}")?;
    }
    state.remove(StateFile::Key)?;
    state.clear_key_written_marker()?;
    for file in [StateFile::Installed, StateFile::Orders, StateFile::Leaving] {
        state.remove(file)?;
    }
    // Last, because `leave` may itself be running in a script. PID 1's time limit ends a job that this misses.
    for unit in runner.list_job_units().await.unwrap_or_default().live.keys() {
        runner.stop_job(unit).await.or_else(tolerate_write_error)?;
    }
    Ok(())
}

/// Removes the fleet's directory from sssd, and its accounts from sssd's cache.
///
/// # Errors
/// [`Failure`] if sssd.conf cannot be changed.
pub async fn remove_directory_from_sssd(root: &Root, state: &StateDir, runner: &impl Runner) -> Result<(), Failure> {
    if remove_managed_config(root, ConfigFile::Sssd)?
        || files::load_last_working(state).is_some_and(|had| had.sssd.is_some())
    {
        if !runner.run(&Program::ClearSssdCache).await.is_ok_and(|ended| ended.succeeded()) {
            tracing::warn!("cannot clear sssd's cache; run `rm /var/lib/sss/db/*_lucia.ldb`");
        }
        reload_service(runner, ServiceAction::RestartSssd).await;
    }
    Ok(())
}

/// Removes the fleet's SSH keys and sshd's drop-in, and returns whether there was a drop-in. sshd is reloaded if so, or
/// if it `may_use_drop_in` still.
///
/// # Errors
/// [`Failure`] if a file cannot be removed.
pub async fn remove_ssh_access(root: &Root, runner: &impl Runner, may_use_drop_in: bool) -> Result<bool, Failure> {
    // Without the drop-in, sshd usually ignores a key file that cannot be removed.
    let keys_removed = remove_ssh_key_files(root);
    let had_drop_in = remove_managed_config(root, ConfigFile::Sshd)?;
    if had_drop_in || may_use_drop_in {
        reload_service(runner, ServiceAction::ReloadSshd).await;
    }
    keys_removed.map(|()| had_drop_in)
}

/// Makes a service reread its settings. A failure is only logged, since the files are gone either way.
pub async fn reload_service(runner: &impl Runner, action: ServiceAction) {
    if let Err(error) = runner.control_service(action).await {
        tracing::warn!("{}; the change takes effect when that service next starts", error_chain(&error));
    }
}

fn remove_managed_config(root: &Root, file: ConfigFile) -> Result<bool, Failure> {
    match files::remove_managed_part(root, file) {
        Err(ConfigFileError::NoDir(_)) => Ok(false),
        // The agent writes only regular files in directories owned by root, so this one is not the fleet's.
        Err(error @ (ConfigFileError::Read { .. } | ConfigFileError::Dir { .. })) => {
            tracing::warn!("{}", error_chain(&error));
            Ok(false)
        }
        done => done.or_failed("cannot remove the fleet's directory settings"),
    }
}

fn has_leaving_marker(state: &StateDir) -> bool {
    state.exists(StateFile::Leaving).unwrap_or(false)
}

/// Returns whether the removal is past the point of no return.
fn has_wipe_started(record: &OrderRecord) -> bool {
    matches!(record.pending_shutdown(), Some(PendingShutdown { act: Shutdown::Wipe, .. }))
}

fn is_dir_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir)
        .map_or_else(|error| error.kind() == ErrorKind::NotFound, |mut entries| entries.next().is_none())
}

/// Gives the machine a new key, and removes the SSH keys that were granted to the old node.
///
/// # Errors
/// [`Failure`]; a retry resumes where this attempt stopped.
pub fn replace_identity(root: &Root, state: &mut StateDir, key: &KeyFile) -> Result<Rekeyed, Failure> {
    // First, because no owner can revoke them once the old node is gone.
    remove_ssh_key_files(root)?;
    rekey::rekey(state, key)
}

/// Removes the fleet's SSH keys.
///
/// # Errors
/// [`Failure`] if a file cannot be removed.
pub fn remove_ssh_key_files(root: &Root) -> Result<(), Failure> {
    let files = match KeyFiles::open(root) {
        Ok(files) => files,
        // An unusual /etc/ssh must not block a removal when there is nothing to remove.
        Err(KeysError::Dir(_) | KeysError::NoDir(_)) if is_dir_empty(&root.join(EtcDir::AuthorizedKeys.path())) => {
            return Ok(());
        }
        Err(error) => return Err(error).or_failed(KEY_REMOVAL_FAILED),
    };
    let report = files.sync(&OrderedKeys::none(), None, None, false).or_failed(KEY_REMOVAL_FAILED)?;
    let skipped = crate::keys::describe_skipped(&report.dropped);
    if files.count().or_failed(KEY_REMOVAL_FAILED)? > 0 {
        let (why, dir) = (skipped.unwrap_or_default(), EtcDir::AuthorizedKeys.path());
        return Err(Failure::new(format!("{KEY_REMOVAL_FAILED}: {why}; empty {dir}, then try again")));
    }
    if let Some(what) = skipped {
        tracing::warn!("{what}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use lucia_durable::crash_point::fail_at;

    use super::*;
    use crate::directory::sshd;
    use crate::host::scratch::Scratch;
    use crate::systemd::fake::{FakeRunner, ScriptedResult};

    #[tokio::test]
    async fn key_file_that_stays_fails_the_removal() {
        let (scratch, runner) = (Scratch::new(), FakeRunner::new(|_| ScriptedResult::Exit(0, "")));
        let (root, drop_in) = (scratch.root(), format!("etc/ssh/sshd_config.d/{}", sshd::NAME));
        scratch.put("etc/ssh/lucia-authorized-keys/admin", "a key\n");
        scratch.put("etc/ssh/lucia-authorized-keys/subdirectory/harmless", "");
        scratch.put(&drop_in, sshd::DROP_IN);
        let plan = fail_at(&root.join("etc/ssh/lucia-authorized-keys/admin"), "remove/unlink", 0, nix::libc::EROFS);
        assert!(remove_ssh_access(&root, &runner, false).await.is_err());
        assert!(!root.join(&drop_in).exists() && runner.calls() == ["reload ssh.service"]);
        drop(plan);
        remove_ssh_access(&root, &runner, false).await.unwrap();
    }
}
