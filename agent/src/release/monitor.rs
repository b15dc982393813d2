//! The verdict on a release, from what systemd and the agent say. Does no I/O, and knows no wall clock.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_proto::base::limits::HEARTBEAT_FRESH;
use lucia_proto::base::text::format_duration;

use super::report::TrialReport;
use crate::systemd::service_run::{RunPhase, ServiceRun};

/// A release is rolled back when this many of its runs have failed.
const FAILURES_MAX: usize = 3;

/// The times of a trial.
#[derive(Clone, Copy, Debug)]
pub struct TrialTimes {
    /// How long one run must work without a break.
    pub stable: Duration,
    /// How long the release has for that.
    pub limit: Duration,
}

impl TrialTimes {
    /// Three minutes within ten.
    pub const DEFAULT: Self = Self { stable: Duration::from_secs(180), limit: Duration::from_secs(600) };
}

/// What the watcher does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchStep {
    /// Look again.
    Wait,
    /// Stop the agent and start it. One that cannot stop, or cannot read what it wrote, would fail at the next reboot.
    Restart,
    /// The release stays.
    Confirm,
    /// The former release comes back, for this reason.
    RollBack(String),
    /// The release stays unproven: the node was offline, and its agent has neither failed nor been seen to run.
    LeaveUnconfirmed,
}

/// The time in which one run has worked without a break.
#[derive(Debug)]
struct Streak {
    invocation_id: String,
    heartbeats: u64,
    since: Duration,
    last: Duration,
}

/// Monitors one trial.
#[derive(Debug)]
pub struct TrialMonitor {
    times: TrialTimes,
    was_online: bool,
    /// How each failed run ended, by its invocation id.
    failures: BTreeMap<String, String>,
    previous: Option<ServiceRun>,
    streak: Option<Streak>,
    has_restarted: bool,
}

impl TrialMonitor {
    /// Unless the node `was_online`, the agent only has to start and stay up.
    #[must_use]
    pub const fn new(times: TrialTimes, was_online: bool) -> Self {
        Self { times, was_online, failures: BTreeMap::new(), previous: None, streak: None, has_restarted: false }
    }

    /// Takes the state of the agent's unit, if systemd answered, and the release's last report. `elapsed` is the uptime
    /// since the watcher began.
    pub fn observe(&mut self, run: Option<ServiceRun>, report: Option<&TrialReport>, elapsed: Duration) -> WatchStep {
        let step = run.as_ref().map_or(WatchStep::Wait, |run| self.observe_run(run, report, elapsed));
        let is_stopped = run.as_ref().is_some_and(|run| run.phase == RunPhase::Stopped);
        // An agent that cannot unseal its key keeps running, and writes no report.
        let is_stuck = report.is_none() && run.as_ref().is_some_and(|run| run.phase == RunPhase::Running);
        self.previous = run.or_else(|| self.previous.take());
        match step {
            WatchStep::Wait if elapsed < self.times.limit => WatchStep::Wait,
            WatchStep::Wait if self.was_online || is_stuck || !self.failures.is_empty() => {
                WatchStep::RollBack(self.describe_timeout(report, is_stopped))
            }
            WatchStep::Wait => WatchStep::LeaveUnconfirmed,
            step => step,
        }
    }

    fn observe_run(&mut self, run: &ServiceRun, report: Option<&TrialReport>, now: Duration) -> WatchStep {
        // A short RestartSec= hides the failure itself.
        if let Some(previous) = self.previous.as_ref().filter(|previous| run.restarts > previous.restarts) {
            self.failures.entry(previous.invocation_id.clone()).or_insert_with(|| "exited".to_owned());
        }
        match &run.phase {
            RunPhase::Failed(how) => return WatchStep::RollBack(format!("it {how}, and systemd did not restart it")),
            RunPhase::Restarting(how) => drop(self.failures.insert(run.invocation_id.clone(), how.clone())),
            RunPhase::Transitioning | RunPhase::Running | RunPhase::Stopped => {}
        }
        if self.failures.len() >= FAILURES_MAX {
            let mut ways: Vec<_> = self.failures.values().map(String::as_str).collect();
            ways.sort_unstable();
            ways.dedup();
            return WatchStep::RollBack(format!("it {} three times", ways.join(" or ")));
        }
        if run.phase != RunPhase::Running {
            return WatchStep::Wait;
        }
        let report = report.filter(|report| report.invocation_id == run.invocation_id);
        let heartbeats = report.map_or(0, |report| report.heartbeats);
        let streak = self.streak.as_ref().filter(|streak| streak.invocation_id == run.invocation_id);
        if self.was_online && heartbeats <= streak.map_or(0, |streak| streak.heartbeats) {
            return WatchStep::Wait;
        }
        let unbroken = streak.filter(|streak| now.saturating_sub(streak.last) <= HEARTBEAT_FRESH);
        let since = unbroken.map_or(now, |streak| streak.since);
        self.streak = Some(Streak { invocation_id: run.invocation_id.clone(), heartbeats, since, last: now });
        if !std::mem::replace(&mut self.has_restarted, true) {
            return WatchStep::Restart;
        }
        let is_proven = report.is_some_and(|report| !self.was_online || report.has_passed_self_test);
        if is_proven && now.saturating_sub(since) >= self.times.stable { WatchStep::Confirm } else { WatchStep::Wait }
    }

    fn describe_timeout(&self, report: Option<&TrialReport>, is_stopped: bool) -> String {
        let problem = report.and_then(|report| report.problem.as_ref()).map(|why| format!(" ({why})"));
        let problem = problem.unwrap_or_default();
        match (report, self.failures.values().next()) {
            _ if is_stopped => "it was stopped".to_owned(),
            (_, Some(how)) if problem.is_empty() => format!("it {how}"),
            (None, _) => "it never reported that it had started and loaded its key".to_owned(),
            (Some(report), _) if report.heartbeats == 0 => format!("none of its heartbeats was accepted{problem}"),
            (Some(report), _) if !report.has_passed_self_test => format!("it did not pass its self-test{problem}"),
            (Some(_), _) => {
                format!("it never had {} of accepted heartbeats in a row{problem}", format_duration(self.times.stable))
            }
        }
    }
}

#[cfg(test)]
mod tests;
