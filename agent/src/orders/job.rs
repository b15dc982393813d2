//! Jobs: orders that run in their own unit and outlive the daemon.
//!
//! The write that remembers an order also queues its job, in `orders.json`. The job's process records its start before it
//! does anything, and its end before it exits. The daemon compares those records with PID 1's units and does what
//! [`next_step`] says. It needs no memory for that, so it does the same after a crash.

mod cgroup;
pub(super) mod download;
pub mod files;
pub mod health;
pub(super) mod mask;
pub mod process;
pub mod progress;
pub mod signers;
pub(super) mod step_script;
pub(super) mod steps;
pub mod whole_output;

use std::time::Duration;

use lucia_proto::base::ids::BootId;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::OrderKind;

use self::files::{JobFile, JobStart, self_test_order};
use crate::release::history::{Trial, TrialOutcome};
use crate::systemd::job::{Job, JobLimits, Sandbox};

/// Returns the job by which a release on trial proves that it can start one. It does nothing, and has no order.
#[must_use]
pub fn self_test_job() -> Job {
    let limits = JobLimits { sandbox: Sandbox::AgentUpdate, time: Duration::from_secs(10), at_once: 1 };
    Job { order: self_test_order(), kind: OrderKind::UpdateAgent, limits }
}

/// Returns how a job ends that started this trial, unless the verdict changes nothing about `own_end`.
#[must_use]
pub fn end_by_verdict(own_end: &JobSummary, trial: &Trial) -> Option<JobSummary> {
    let (verdict, reason) = (trial.verdict.as_ref()?, Message::from_str_lossy(&trial.describe()));
    let has_failed = !matches!(verdict.outcome, TrialOutcome::Confirmed | TrialOutcome::Unwatched);
    // An installation of packages has an end of its own, which only a failure overrides.
    let decides = trial.cause.order_issued_at.is_some() || (has_failed && own_end.succeeded());
    (decides && own_end.reason != reason).then(|| JobSummary {
        end: JobEnd::Done,
        exit_code: Some(has_failed.into()),
        reason,
        ended_at: verdict.at,
        ..own_end.clone()
    })
}

/// A job's phase, derived from its file and its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobPhase {
    /// No start is recorded, and there is no unit.
    Queued,
    /// No start is recorded yet, but the unit exists.
    Starting,
    /// The unit that recorded the start still exists.
    Running,
    /// It started in this boot, and its unit is gone.
    Vanished,
    /// It started in an earlier boot.
    Interrupted,
    /// An agent up to 0.4.0 requested a reboot for it, and the machine has rebooted.
    Rebooted,
    /// Its process is gone, and another goes on with its checks.
    Resumable,
    /// Its process has ended, and the agent that it installed is on trial.
    OnTrial,
    /// An end is recorded.
    Ended,
}

impl JobPhase {
    /// Derives the phase. `live_invocation_id` is the InvocationID of the job's unit. List the units before reading the file: once a
    /// unit is gone, its file is final.
    #[must_use]
    pub fn from_observed(file: Option<&JobFile>, live_invocation_id: Option<&str>, boot: &BootId) -> Self {
        let Some(file) = file else { return if live_invocation_id.is_some() { Self::Starting } else { Self::Queued } };
        match &file.start {
            _ if file.summary.is_some() => Self::Ended,
            Some(start) if file.can_resume(boot) && live_invocation_id != Some(&start.invocation_id) => {
                if live_invocation_id.is_some() {
                    Self::Starting
                } else {
                    Self::Resumable
                }
            }
            Some(JobStart { boot_id, reboots: true, .. }) if boot_id != boot => Self::Rebooted,
            Some(JobStart { boot_id, .. }) if boot_id != boot => Self::Interrupted,
            // A unit that was listed while it waited for PID 1 had no InvocationID yet.
            Some(_) if live_invocation_id == Some("") => Self::Starting,
            Some(JobStart { invocation_id, .. }) if live_invocation_id == Some(invocation_id) => Self::Running,
            Some(_) | None => Self::Vanished,
        }
    }

    /// Returns the phase of a job that is started again after an interruption, as that of a state order is.
    #[must_use]
    pub const fn with_restart(self, has_unit: bool) -> Self {
        match (self, has_unit) {
            // The file is still that of the last run.
            (Self::Vanished | Self::Interrupted, true) => Self::Starting,
            (Self::Vanished | Self::Interrupted, false) => Self::Queued,
            _ => self,
        }
    }

    /// Returns the phase of a job that started this trial.
    #[must_use]
    pub fn with_trial(self, trial: Option<&Trial>) -> Self {
        let is_open = trial.is_some_and(|trial| trial.verdict.is_none());
        if is_open && matches!(self, Self::Vanished | Self::Interrupted | Self::Ended) { Self::OnTrial } else { self }
    }
}

/// Whether a queued job may start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Clearance {
    /// It is its turn, and the order's time, the roster and the policy still allow it.
    Granted,
    /// It is not its turn, or the worker's time is not known.
    Later,
    /// It is no longer allowed, for this reason.
    Withdrawn(String),
    /// PID 1 was asked several times, and no start was recorded.
    Unstartable,
}

/// What the daemon does about a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobStep {
    /// Nothing for now.
    Wait,
    /// Start its unit.
    Start,
    /// Stop its unit; the job records that.
    Stop,
    /// Record this end and reason, since the job has no process to do it.
    End(JobEnd, String),
    /// Report its result.
    Report,
}

/// The job state table. `stopped_by_owner` says whether an owner stopped the job; `clearance` is evaluated only for a job
/// that could start.
pub fn next_step(phase: JobPhase, stopped_by_owner: bool, clearance: impl FnOnce() -> Clearance) -> JobStep {
    let end = |end, reason: &str| JobStep::End(end, reason.to_owned());
    match (phase, stopped_by_owner) {
        (JobPhase::Queued, true) => end(JobEnd::Stopped, "stopped by an owner before it started"),
        (JobPhase::Queued, false) => match clearance() {
            Clearance::Granted => JobStep::Start,
            Clearance::Later => JobStep::Wait,
            Clearance::Withdrawn(reason) => JobStep::End(JobEnd::Expired, reason),
            Clearance::Unstartable => {
                end(JobEnd::Refused, "its unit failed to start; see `journalctl -u 'lucia-*'` on the node")
            }
        },
        (JobPhase::Resumable, _) => match clearance() {
            Clearance::Granted => JobStep::Start,
            Clearance::Later => JobStep::Wait,
            Clearance::Withdrawn(reason) => JobStep::End(JobEnd::Lost, reason),
            Clearance::Unstartable => {
                end(JobEnd::Lost, "its unit failed to start again; see `journalctl -u 'lucia-*'` on the node")
            }
        },
        (JobPhase::Starting | JobPhase::Running, true) => JobStep::Stop,
        (JobPhase::Starting | JobPhase::Running, false) | (JobPhase::OnTrial, _) => JobStep::Wait,
        (JobPhase::Vanished, _) => end(
            JobEnd::Lost,
            "the job's process was killed, for example at its memory limit, or could not record its result",
        ),
        (JobPhase::Interrupted, _) => end(JobEnd::Lost, "the machine crashed or lost power while the job was running"),
        (JobPhase::Rebooted, _) => end(JobEnd::Done, "the machine has rebooted"),
        (JobPhase::Ended, _) => JobStep::Report,
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::node::results::JobSummary;

    use super::Clearance::{Granted, Later, Unstartable, Withdrawn};
    use super::progress::{RunProgress, RunStep};
    use super::*;

    #[test]
    fn each_state_of_a_job_has_one_next_step() {
        let boot = |number: u8| format!("{number:08}-0000-4000-8000-000000000000").parse::<BootId>().unwrap();
        let started = |number, reboots| {
            let (unit, invocation_id) = (String::new(), "ours".to_owned());
            let start = JobStart { unit, invocation_id, boot_id: boot(number), at: UnixTime::EPOCH, reboots };
            Some(JobFile { start: Some(start), ..JobFile::default() })
        };
        let summary = Some(JobSummary::new(JobEnd::Done, UnixTime::EPOCH));
        let ended = Some(JobFile { summary, ..started(1, false).unwrap() });
        let at_step = |number, step, resumes| {
            let progress = Some(Box::new(RunProgress { step, resumes, ..RunProgress::default() }));
            Some(JobFile { progress, ..started(number, false).unwrap() })
        };
        // File, unit, stopped, clearance. This is boot 2.
        for (file, unit, stopped, clearance, expected) in [
            (None, None, false, Granted, "Start"),
            (None, None, false, Later, "Wait"),
            (None, None, false, Withdrawn(String::new()), "End(Expired"),
            (None, None, false, Unstartable, "End(Refused"),
            (None, None, true, Granted, "End(Stopped"),
            (None, Some("ours"), false, Granted, "Wait"),
            (None, Some("ours"), true, Granted, "Stop"),
            (started(2, false), Some(""), false, Granted, "Wait"),
            (started(2, false), Some("ours"), false, Withdrawn(String::new()), "Wait"),
            (started(2, false), Some("ours"), true, Granted, "Stop"),
            (started(2, false), Some("another"), false, Granted, "End(Lost"),
            (started(2, false), None, false, Granted, "End(Lost"),
            (started(1, false), None, false, Granted, "End(Lost"),
            (started(1, true), None, false, Granted, "End(Done"),
            (started(2, true), None, false, Granted, "End(Lost"),
            (Some(JobFile::default()), None, false, Granted, "End(Lost"),
            (at_step(1, RunStep::Before, 0), None, false, Granted, "End(Lost"),
            (at_step(1, RunStep::Change, 0), None, false, Granted, "End(Lost"),
            (at_step(2, RunStep::Reboot, 0), None, false, Granted, "End(Lost"),
            (at_step(1, RunStep::Reboot, 0), None, false, Granted, "Start"),
            (at_step(1, RunStep::Reboot, 0), Some("next"), false, Granted, "Wait"),
            (at_step(1, RunStep::Reboot, 0), None, false, Unstartable, "End(Lost"),
            (at_step(2, RunStep::Verify, 1), Some("ours"), false, Granted, "Wait"),
            (at_step(2, RunStep::Verify, 1), None, false, Granted, "Start"),
            (at_step(1, RunStep::Verify, 3), None, false, Granted, "End(Lost"),
            (at_step(1, RunStep::After, 1), None, false, Granted, "End(Lost"),
            (ended, None, true, Granted, "Report"),
        ] {
            let step = next_step(JobPhase::from_observed(file.as_ref(), unit, &boot(2)), stopped, || clearance);
            assert!(format!("{step:?}").starts_with(expected), "{file:?} {unit:?} {stopped}: {step:?}");
        }
    }
}
