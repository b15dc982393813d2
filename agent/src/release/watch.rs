//! The watcher: it observes the agent during a trial, and confirms its release or rolls it back.
//!
//! It keeps nothing in memory that matters. After a crash or a reboot it begins the observation again.

use std::time::Duration;

use lucia_daemon::clock::{SystemClock, shortened_for_tests};
use lucia_daemon::failure::Failure;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::Clock as _;
use tokio::time::{Instant, sleep};

use super::history::{History, Trial, TrialOutcome, Verdict};
use super::monitor::{TrialMonitor, TrialTimes, WatchStep};
use super::report::TrialReport;
use super::store::ReleaseStore;
use super::{CURRENT, read_manifest};
use crate::host::error_chain;
use crate::host::root::{AGENT_ENABLED, Root};
use crate::systemd::dbus::Systemd;
use crate::systemd::program::AGENT_UNIT;
use crate::systemd::service_run::RunPhase;
use crate::systemd::{Runner as _, ServiceAction, UnitError};

const POLL: Duration = Duration::from_millis(500);
/// A release that brings the machine down would otherwise never reach its time limit.
const INTERRUPTIONS_MAX: u32 = 3;
/// The sum of the timeouts for a stop and a start in the agent's unit.
const RESTART_TIME_MAX: Duration = Duration::from_secs(110);
/// The pause between attempts to record a verdict on a full disk.
const SAVE_RETRY: Duration = Duration::from_secs(5);

/// Watches until no trial is open, and cleans up after the last.
///
/// # Errors
/// If the directory or systemd cannot be used. The unit restarts, and goes on from there.
pub async fn watch_trials(root: &Root) -> Result<(), Failure> {
    while let Some((trial, is_current)) = resume_open_trial(root)? {
        tracing::info!("{}", trial.describe());
        let verdict = if is_current && trial.watcher_starts < INTERRUPTIONS_MAX {
            observe_until_verdict(root, &trial).await
        } else {
            let what = if is_current { "its trial was interrupted three times" } else { "the update was interrupted" };
            Some(verdict_now(TrialOutcome::RolledBack, None, Some(format!("{what}, by a reboot or a crash"))))
        };
        if let Some(verdict) = verdict {
            record_verdict_with_retries(root, &trial, verdict).await;
        }
    }
    execute_verdict(root).await
}

/// Returns a verdict with the current time.
#[must_use]
pub fn verdict_now(outcome: TrialOutcome, after: Option<Duration>, reason: Option<String>) -> Verdict {
    Verdict { outcome, at: SystemClock.now(), after_seconds: after.map(|after| after.as_secs()), reason }
}

/// Starts the release that a verdict chose, unless it runs already, and removes what the trial leaves behind.
///
/// # Errors
/// If the directory or systemd cannot be used.
pub async fn execute_verdict(root: &Root) -> Result<(), Failure> {
    let outcome = History::read(root)?.trials.last().and_then(Trial::outcome);
    if matches!(outcome, Some(TrialOutcome::Confirmed | TrialOutcome::RolledBack)) && super::is_past_switch(root) {
        restart_agent_if_needed(root).await?;
    }
    ReleaseStore::lock(root)?.remove_watcher_link()
}

/// Returns the open trial as it was before, and whether its release is the current one.
fn resume_open_trial(root: &Root) -> Result<Option<(Trial, bool)>, Failure> {
    let mut store = ReleaseStore::lock(root)?;
    let Some(trial) = store.history().open_trial().cloned() else { return Ok(None) };
    if let Err(error) = store.count_watcher_start() {
        tracing::warn!("{}", error_chain(&*error));
    }
    let is_current = store.linked(CURRENT).is_some_and(|current| current.id == trial.release.id);
    Ok(Some((trial, is_current)))
}

/// Returns no verdict if root or a package has ended the trial meanwhile.
async fn observe_until_verdict(root: &Root, trial: &Trial) -> Option<Verdict> {
    let times = TrialTimes {
        stable: shortened_for_tests("trial-stable", TrialTimes::DEFAULT.stable),
        limit: shortened_for_tests("trial-limit", TrialTimes::DEFAULT.limit),
    };
    // This clock cannot be stepped, and stands still while the machine is suspended.
    let (began, mut monitor) = (Instant::now(), TrialMonitor::new(times, trial.cause.was_online));
    let mut is_started = false;
    while is_open(root, trial) {
        is_started = is_started || restart_agent_if_needed(root).await.is_ok();
        let run = Systemd::service_run(AGENT_UNIT).await.ok().filter(|_| is_started);
        let (outcome, reason) = match monitor.observe(run, report_of(root, &trial.release.id).as_ref(), began.elapsed())
        {
            WatchStep::Wait => {
                sleep(POLL).await;
                continue;
            }
            WatchStep::Restart => {
                is_started = false;
                match stop_agent().await {
                    None => continue,
                    Some(how) => (TrialOutcome::RolledBack, Some(format!("it {how} when it was asked to stop"))),
                }
            }
            WatchStep::Confirm => (TrialOutcome::Confirmed, None),
            WatchStep::RollBack(reason) => (TrialOutcome::RolledBack, Some(reason)),
            WatchStep::LeaveUnconfirmed => (TrialOutcome::Unwatched, Some("the agent did not run".to_owned())),
        };
        return Some(verdict_now(outcome, Some(began.elapsed()), reason));
    }
    None
}

fn is_open(root: &Root, trial: &Trial) -> bool {
    History::read_or_empty(root).open_trial().is_some_and(|open| open.number == trial.number)
}

fn report_of(root: &Root, release: &Digest) -> Option<TrialReport> {
    TrialReport::read(root).filter(|report| report.release == *release)
}

/// Stops the agent, and says what went wrong with that.
async fn stop_agent() -> Option<String> {
    // A package's script may be restarting the agent just now, and would fail if that were canceled.
    // Other errors are retried too, since PID 1 is unreachable while it is upgraded.
    let deadline = Instant::now() + RESTART_TIME_MAX;
    while let Err(UnitError::Failed(_)) = Systemd.control_service(ServiceAction::StopAgentUnlessStarting).await
        && Instant::now() < deadline
    {
        sleep(POLL).await;
    }
    match Systemd::service_run(AGENT_UNIT).await.ok()?.phase {
        RunPhase::Failed(how) => Some(how),
        _ => None,
    }
}

/// Restarts the agent, unless it has reported that it runs the current release, or is both disabled and stopped.
async fn restart_agent_if_needed(root: &Root) -> Result<(), Failure> {
    let run = Systemd::service_run(AGENT_UNIT).await?;
    let report = read_manifest(root, CURRENT).and_then(|current| report_of(root, &current.id));
    let is_needed = match run.phase {
        RunPhase::Running => report.is_none_or(|report| report.invocation_id != run.invocation_id),
        RunPhase::Stopped => root.join(AGENT_ENABLED).is_symlink() || report.is_some(),
        RunPhase::Transitioning | RunPhase::Restarting(_) | RunPhase::Failed(_) => true,
    };
    if !is_needed || !run.is_loaded {
        return Ok(());
    }
    match Systemd.control_service(ServiceAction::RestartAgent).await {
        // A start that fails shows in the unit's state.
        Ok(()) | Err(UnitError::Job { .. }) => Ok(()),
        Err(UnitError::Failed(error)) => Err(error),
    }
}

/// Records the verdict, for as long as that takes. The former release does not wait for it.
async fn record_verdict_with_retries(root: &Root, trial: &Trial, verdict: Verdict) {
    let end = || {
        let mut store = ReleaseStore::lock(root)?;
        if is_open(root, trial) { store.end_trial(verdict.clone()) } else { Ok(()) }
    };
    let Err(error) = end() else {
        return tracing::info!("{}", Trial { verdict: Some(verdict), ..trial.clone() }.describe());
    };
    tracing::error!("cannot record the verdict, and will keep trying: {}", error_chain(&*error));
    let mut is_restarted = false;
    while end().is_err() {
        let is_switched = read_manifest(root, CURRENT).is_some_and(|current| current.id != trial.release.id);
        is_restarted = is_restarted || (is_switched && restart_agent_if_needed(root).await.is_ok());
        sleep(SAVE_RETRY).await;
    }
}
