//! `check-updates`: wakes the updates loop. The lists are refreshed at most every ten minutes.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::heartbeat::{UpdateState, Updates};
use lucia_proto::node::updates::{PACKAGES_PER_ANSWER, UpdateCheck};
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
    Ok(UpdateCheck {
        started,
        checked_at: updates.summary.borrow().as_ref().and_then(|summary| summary.checked_at),
        packages: None,
    })
}

/// Returns a page of the packages that the last check found.
pub(crate) fn list_packages(updates: &SharedUpdates, from: u32) -> UpdateCheck {
    let summary = updates.summary.borrow();
    let page = summary.iter().flat_map(|summary| &summary.packages).skip(from as usize).take(PACKAGES_PER_ANSWER);
    let checked_at = summary.as_ref().and_then(|summary| summary.checked_at);
    UpdateCheck { started: false, checked_at, packages: Some(page.cloned().collect()) }
}

#[cfg(test)]
mod tests {
    use lucia_proto::node::updates::Package;

    use super::*;

    #[test]
    fn pages_list_every_package_and_start_no_check() {
        let package = |number: usize| {
            let [name, current, candidate] = [&format!("p{number}"), "1", "2"].map(|text| text.parse().unwrap());
            Package { name, current, candidate, security: false }
        };
        let (shared, packages) = (SharedUpdates::default(), Vec::from_iter((0..601).map(package)));
        shared.summary.send_replace(Some(Updates {
            count: 601,
            packages: packages.clone(),
            ..crate::apt::check::UNCHECKED
        }));
        let pages = [0, 250, 500, 601].map(|from| list_packages(&shared, from).packages.unwrap().to_vec());
        assert_eq!((pages.concat(), pages[3].len()), (packages, 0));
        assert!(shared.last_refresh.borrow().is_none());
    }
}
