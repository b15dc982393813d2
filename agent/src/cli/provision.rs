//! `provision`, which `lucia-node-provision renew` runs, and `join` at its end.

use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_durable::FileLock;

use super::installer::{block_on, connect, require_root};
use super::show::print;
use crate::client::config::TrustConfig;
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::identity::key;
use crate::join::credentials::{CredentialRenewal, RenewalOutcome};

const LOCK_WAIT: Duration = Duration::from_secs(300);

pub(super) fn run(root: &Root, force: bool) -> Result<(), Exit> {
    require_root("lucia-node-provision renew")?;
    match renew_if_due(root, force)? {
        RenewalOutcome::NotDue => print("The Choria credentials are not due for renewal."),
        RenewalOutcome::Renewed => print("The Choria credentials are renewed."),
        RenewalOutcome::NotOffered => {
            return Err(Exit::failed(
                "the site issues no Choria credentials. Add [provisioning] to worker.toml and restart the worker, or remove lucia-node-provision",
            ));
        }
    }
    Ok(())
}

/// Waits for any other attempt at provisioning to end. The worker has one challenge for each node, so two at once can both fail.
pub(super) fn take_turn(root: &Root) -> Result<FileLock, Failure> {
    let path = root.runtime().join("provisioning.lock");
    FileLock::acquire(&path, LOCK_WAIT).or_failed(format!("cannot lock {}", path.display()))
}

pub(super) fn renew_if_due(root: &Root, force: bool) -> Result<RenewalOutcome, Exit> {
    disable_core_dumps_and_ptrace()?;
    let state = StateDir::open(root)?;
    let _turn = take_turn(root)?;
    let Some(renewal) = CredentialRenewal::find(root, &state, (!force).then(now))? else {
        return Ok(RenewalOutcome::NotDue);
    };
    let trust = TrustConfig::load(root).map_err(Failure::into_config_exit)?;
    let mut client = connect(root, &trust, Arc::new(key::load(&state)?))?;
    Ok(block_on(renewal.run(root, &state, &mut client, &trust.root))??)
}
