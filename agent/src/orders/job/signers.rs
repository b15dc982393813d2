//! A job's own check of its signers. The daemon stops only withdrawn stack orders and agent updates, and does so
//! through PID 1, which can be slow.

use std::time::Duration;

use crate::orders::record::{issue_time, load_for_job, queued_head};
use lucia_daemon::clock::{SystemClock, shortened_for_tests};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::time::Clock as _;
use lucia_proto::orders::{Actor, OrderId, OrderKind};
use lucia_proto::owners::policy::Rule;
use lucia_proto::pki::bundle::SignedBundle;

use super::process::JobProcess;
use crate::client::config::TrustConfig;
use crate::host::root::Root;
use crate::host::state::{StateDir, StateFile};
use crate::host::status;
use crate::owners::policy;
use crate::owners::stored::CurrentRoster;

/// A heartbeat that is older says too little about the order's signers.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(60);
/// Lets the daemon stop the job after a heartbeat.
const HEARTBEAT_POLL: Duration = Duration::from_secs(3);
const WAITING: &str = "Waiting for a heartbeat, to check that the order is still valid.";

/// Only a heartbeat tells the node that a signer was removed, so a daemon that hangs or keeps crashing would not know.
/// `check` is called while it waits, and once more at the end.
///
/// # Errors
/// If no heartbeat arrives within three minutes, or `check` fails.
pub(in crate::orders) async fn wait_for_recent_heartbeat(
    process: &mut JobProcess,
    mut check: impl AsyncFnMut(&mut JobProcess) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let age_max = shortened_for_tests("heartbeat-age", HEARTBEAT_AGE_MAX);
    let deadline = SystemClock.since_boot() + 3 * age_max;
    let mut has_arrived = has_recent_heartbeat(&process.root, age_max, SystemClock.since_boot());
    if !has_arrived {
        tracing::warn!("{WAITING}");
        process.append_output_line(WAITING);
    }
    while !has_arrived {
        check(process).await?;
        if SystemClock.since_boot() >= deadline {
            return Err(Failure::new(
                "the agent's heartbeats have stopped, so it could not check the order and did not carry it out. \
                 Run `lucia-node-agent why` on the node. If you still want it, repeat the command with --node",
            ));
        }
        has_arrived = has_recent_heartbeat(&process.root, age_max, SystemClock.since_boot());
        tokio::time::sleep(HEARTBEAT_POLL).await;
    }
    check(process).await
}

/// While the daemon is down, root can change the policy or the node's key, and a signer can be removed unnoticed.
pub(in crate::orders) async fn require_still_ordered(
    process: &mut JobProcess,
    state: &StateDir,
    kind: OrderKind,
) -> Result<(), Failure> {
    let order = process.job.order;
    if !process.is_committed() && queued_head(state, order)?.schedule().is_some() {
        // A run needs no controller. The daemon has started it with a worker time of the last 24 h.
        require_authorized(&process.root, state, order)?;
    } else if !process.is_committed() {
        wait_for_recent_heartbeat(process, async |process| require_authorized(&process.root, state, order)).await?;
    }
    if policy::read(&process.root).rules.effective_rule(kind) == Rule::Forbid {
        return Err(Failure::new(format!("the node's policy now forbids {}", kind.as_str())));
    }
    issue_time(state, order).map(drop)
}

fn has_recent_heartbeat(root: &Root, age_max: Duration, since_boot: Duration) -> bool {
    // An earlier run's heartbeat may have brought a roster that it could not save.
    let status = status::read(root).ok().flatten().filter(|status| status.heartbeats > 0);
    let at = status.and_then(|status| status.run?.heartbeat);
    at.is_some_and(|at| since_boot.saturating_sub(Duration::from_secs(at)) <= age_max)
}

/// Checks a queued order against the roster and the policy that are on disk now.
///
/// # Errors
/// If its signers may no longer give it, or that is unknown.
pub fn require_authorized(root: &Root, state: &StateDir, order: OrderId) -> Result<(), Failure> {
    let (fleet_root, mut roster) = (TrustConfig::load(root)?.root, load_roster_unless_stale(root, state)?);
    if let Some(bundle) = state.read_json_or_ignore::<SignedBundle>(StateFile::Bundle) {
        roster.reverify_with_bundle(&bundle.verify(&fleet_root)?, &fleet_root.sha256());
    }
    let unknown = || Failure::new("the node has no valid roster; run `lucia-node-agent why` on it");
    load_for_job(state)?
        .authority_of_job(order)
        .ok_or_else(|| Failure::new("its order is no longer queued, or its schedule has ended"))?
        .check_authorized_by_owners(
            Actor::Node,
            &policy::read(root).rules,
            roster.trusted_roster().ok_or_else(unknown)?,
        )
        .or_failed("its order is no longer allowed")
}

/// On a full disk, the daemon has a new roster only in memory, and its status shows that.
fn load_roster_unless_stale(root: &Root, state: &StateDir) -> Result<CurrentRoster, Failure> {
    // Read first, so that a roster that arrives in between is not taken for unsaved.
    let in_use = status::read(root)?.and_then(|status| status.owners);
    let saved = CurrentRoster::load(state);
    if in_use.is_some_and(|in_use| in_use.roster_version > saved.version()) {
        return Err(Failure::new(
            "the node's saved roster is out of date or damaged, so the order's signer may have been removed. \
             On the node, check `df /var/lib/lucia` and `lucia-node-agent why`. If you still want it, repeat the command with --node",
        ));
    }
    Ok(saved)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::run::DaemonRun;
    use crate::host::scratch::Scratch;
    use crate::host::status::{AgentStatus, StatusFile};

    #[test]
    fn saved_roster_is_refused_while_the_status_is_unreadable() {
        let scratch = Scratch::new();
        let root = scratch.root();
        let state = StateDir::lock(&root, "test").unwrap();
        state.replace_json(StateFile::Status, &AgentStatus::default()).unwrap();
        assert!(load_roster_unless_stale(&root, &state).is_ok());
        state.replace_json(StateFile::Status, &"damaged").unwrap();
        assert!(load_roster_unless_stale(&root, &state).is_err());
    }

    #[test]
    fn heartbeat_counts_for_a_minute_of_the_same_run() {
        let scratch = Scratch::new();
        let root = scratch.root();
        let state = StateDir::lock(&root, "test").unwrap();
        let is_recent_at = |seconds| has_recent_heartbeat(&root, HEARTBEAT_AGE_MAX, Duration::from_secs(seconds));
        let write_status = |heartbeats, heartbeat| {
            let boot_id = "6f9619ff-8b86-4011-b42d-00c04fc964ff".parse().unwrap();
            let run = Some(DaemonRun { boot_id, began: 0, heartbeat });
            StatusFile::new(&root).write(&state, &AgentStatus { heartbeats, run, ..AgentStatus::default() });
        };
        assert!(!is_recent_at(0));
        write_status(0, Some(100));
        assert!(!is_recent_at(100));
        write_status(1, Some(100));
        assert_eq!([100, 160, 161].map(is_recent_at), [true, true, false]);
        // A reboot empties /run.
        std::fs::remove_dir_all(root.runtime()).unwrap();
        assert!(!is_recent_at(100));
    }
}
