//! `leave`: root on the machine ends its membership. The controller is notified first, while there is still a key to
//! sign with.

use std::collections::BTreeSet;

use lucia_daemon::failure::Failure;
use lucia_proto::base::code::Code;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::{BareReport, Purpose};

use crate::client::transport::Transport;
use crate::client::{Client, hint};
use crate::host::error_chain;
use crate::host::etc::EtcDir;
use crate::host::root::Root;
use crate::host::state::{StateDir, StateFile};
use crate::host::status::{AgentPhase, AgentStatus, StatusFile};
use crate::orders::remove_identity;
use crate::owners::policy;
use crate::systemd::{JobRunner, Runner};

/// Notifies the controller that this node is leaving. Returns false if the controller does not consider it a node
/// anyway.
///
/// # Errors
/// [`Failure`] if the controller is unreachable or refuses.
pub async fn announce_leave_if_managed<T: Transport>(
    client: &mut Client<T>,
    state: &StateDir,
) -> Result<bool, Failure> {
    let Some(certificate) = state.read(StateFile::Certificate)? else { return Ok(false) };
    let report = BareReport { node_id: client.node_id().clone(), purpose: Purpose::Leave };
    match client.call(Endpoint::Leave, &report, Some(&String::from_utf8_lossy(&certificate))).await {
        Ok(_) => Ok(true),
        Err(error) if matches!(error.code(), Some(Code::NodeIdentityInvalid | Code::NotManaged)) => Ok(false),
        Err(error) => Err(Failure::new(format!("{}; {}", error_chain(&error), hint::for_error(&error)))),
    }
}

/// Removes what the fleet put on this machine, the key last. After a crash, `leave`, `join` or the daemon finishes the
/// removal.
///
/// # Errors
/// [`Failure`] when a file cannot be removed.
pub async fn wipe_fleet_data(root: &Root, state: &StateDir, runner: &(impl Runner + JobRunner)) -> Result<(), Failure> {
    state.replace(StateFile::Leaving, b"{}")?;
    // First, because editing the policy may have to wait.
    remove_identity::remove_ssh_key_files(root)?;
    // The next fleet must not inherit them. A policy that cannot be edited is no reason to stay.
    if !policy::read(root).local_accounts.is_empty()
        && let Err(error) = policy::edit::update_local_accounts(root, BTreeSet::clear)
    {
        tracing::warn!("{}", error_chain(&error));
    }
    remove_identity::remove_fleet_data(root, state, runner).await?;
    remove_empty_key_dirs(root);
    StatusFile::new(root).write(state, &AgentStatus { doing: AgentPhase::Removed, ..AgentStatus::default() });
    Ok(())
}

/// Removes the directories that the agent's unit created, if they are empty.
pub fn remove_empty_key_dirs(root: &Root) {
    for dir in root.join(EtcDir::AuthorizedKeys.path()).ancestors().take(2) {
        let _ = std::fs::remove_dir(dir);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lucia_durable::FileLock;

    use super::*;
    use crate::host::scratch::Scratch;
    use crate::systemd::fake::FakeRunner;

    #[test]
    fn keys_are_removed_while_the_policy_is_locked() {
        let scratch = Scratch::new();
        scratch.put("etc/lucia/agent-policy.toml", "[ssh-keys]\nlocal-accounts = [\"admin\"]\n");
        scratch.put("etc/ssh/lucia-authorized-keys/admin", "a key\n");
        let root = scratch.root();
        let file = root.join(EtcDir::AuthorizedKeys.path()).join("admin");
        let lock = FileLock::acquire(&root.join("/etc/lucia").join(policy::edit::LOCK), Duration::ZERO).unwrap();
        let (sender, finished) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let (state, runner) = (StateDir::lock(&root, "leave").unwrap(), FakeRunner::expecting_no_calls());
            let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
            sender.send(runtime.block_on(wipe_fleet_data(&root, &state, &runner)).is_ok())
        });
        let is_gone_while_waiting = |_| finished.recv_timeout(Duration::from_millis(10)).is_err() && !file.exists();
        assert!((0..500).any(is_gone_while_waiting));
        drop(lock);
        assert_eq!(finished.recv(), Ok(true));
        assert!(policy::read(&scratch.root()).local_accounts.is_empty(), "it was still waiting for the lock");
    }
}
