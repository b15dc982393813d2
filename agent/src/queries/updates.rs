//! `check-updates`: wakes the updates loop. The lists are refreshed at most every ten minutes.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::heartbeat::{UpdateState, Updates};
use lucia_proto::node::updates::UpdateCheck;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::apt::machine::{DpkgStamp, require_apt};
use crate::host::root::Root;

const REFRESH_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum recounts without a refresh per [`REFRESH_INTERVAL`]: enough for a few repair attempts.
const RECOUNTS_MAX: u8 = 5;

/// What the updates loop shares with asks, jobs and heartbeats.
#[derive(Debug, Default)]
pub struct SharedUpdates {
    /// What heartbeats report.
    pub summary: watch::Sender<Option<Updates>>,
    /// Whether a job that runs apt is running.
    pub installing: watch::Sender<bool>,
    /// Requests an immediate check.
    pub check: Notify,
    /// Whether the next check refreshes the lists regardless of their age.
    pub refresh: watch::Sender<bool>,
    /// dpkg's state when the last check began.
    pub counted: watch::Sender<DpkgStamp>,
    last_refresh: watch::Sender<Option<Instant>>,
    recounts: watch::Sender<u8>,
}

pub(crate) fn request_update_check(root: &Root, updates: &SharedUpdates) -> Result<UpdateCheck, Failure> {
    require_apt(root)?;
    let refreshes = updates.last_refresh.borrow().is_none_or(|at| at.elapsed() >= REFRESH_INTERVAL);
    let has_failed = updates.summary.borrow().as_ref().is_some_and(|summary| summary.state == UpdateState::Failed);
    let is_outdated = has_failed || *updates.counted.borrow() != DpkgStamp::read(root);
    let started = refreshes || (is_outdated && *updates.recounts.borrow() < RECOUNTS_MAX);
    if refreshes {
        updates.last_refresh.send_replace(Some(Instant::now()));
        updates.refresh.send_replace(true);
    }
    if started {
        updates.recounts.send_modify(|recounts| *recounts = if refreshes { 0 } else { *recounts + 1 });
        updates.check.notify_one();
    }
    Ok(UpdateCheck { started, checked_at: updates.summary.borrow().as_ref().and_then(|summary| summary.checked_at) })
}
