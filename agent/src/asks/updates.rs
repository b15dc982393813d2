//! `check-updates`: wakes the updates loop, at most every ten minutes.

use std::time::Duration;

use lucia_proto::node::heartbeat::Updates;
use lucia_proto::node::updates::UpdateCheck;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::apt::machine::require_apt;
use crate::host::failed::Failed;
use crate::host::root::Root;

const ASK_GAP: Duration = Duration::from_secs(600);

/// What the updates loop shares with asks, jobs and heartbeats.
#[derive(Debug, Default)]
pub struct SharedUpdates {
    /// What heartbeats report.
    pub summary: watch::Sender<Option<Updates>>,
    /// Whether an `install-updates` job is running.
    pub installing: watch::Sender<bool>,
    /// Asks for a check now.
    pub check: Notify,
    /// Whether the next check refreshes the lists whatever their age.
    pub refresh: watch::Sender<bool>,
    last_ask: watch::Sender<Option<Instant>>,
}

pub(crate) fn read(root: &Root, updates: &SharedUpdates) -> Result<UpdateCheck, Failed> {
    require_apt(root)?;
    let started = updates.last_ask.borrow().is_none_or(|at| at.elapsed() >= ASK_GAP);
    if started {
        updates.last_ask.send_replace(Some(Instant::now()));
        updates.refresh.send_replace(true);
        updates.check.notify_one();
    }
    Ok(UpdateCheck { started, checked_at: updates.summary.borrow().as_ref().and_then(|summary| summary.checked_at) })
}
