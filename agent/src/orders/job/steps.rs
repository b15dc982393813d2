//! The steps around an installation or a reboot: `--before`, the reboot, the health gate, `--check` and `--after`.
//!
//! As in [`RunAsJob::run_job`](super::process::RunAsJob::run_job), no summary means that the job goes on after the next boot.

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::glob::Glob;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{RunSteps, StepScript};
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use tokio::time::Instant;

use super::files::JobFiles;
use super::health::{
    HealthBaseline, HealthSample, HealthTimes, HealthWatch, Regressions, SETTLE, describe_regressions,
};
use super::process::JobProcess;
use super::progress::RunStep;
use super::step_script::run_step_script;
use crate::apt::machine::APT_LOCKS;
use crate::host::error_chain;
use crate::systemd::JobRunner as _;
use crate::systemd::dbus::Systemd;

const POLL: Duration = Duration::from_secs(1);
const CHECK_GAP: Duration = Duration::from_secs(3);
/// How long something may stay down while nothing is starting. Its supervisor may yet start it again.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a shutdown may take to reach this job.
const SHUTDOWN: Duration = Duration::from_secs(120);
/// How many broken things the reason names. The output has all of them.
const NAMED_MAX: usize = 4;

/// Why a step did not succeed.
pub(in crate::orders) enum RunError {
    Failed(String),
    /// The job's unit is being stopped.
    Interrupted,
}

fn step_time(steps: &RunSteps) -> Duration {
    Duration::from_secs(steps.seconds_per_step().into())
}

/// Returns the end of a job that has failed, with this reason in front of that of `so_far`.
pub(in crate::orders) fn failed(process: &JobProcess, why: &str, so_far: Option<&JobSummary>) -> JobSummary {
    let summary = JobSummary {
        exit_code: so_far.and_then(|summary| summary.exit_code).max(Some(1)),
        reason: Message::from_str_lossy(why),
        ..process.build_summary(JobEnd::Done)
    };
    with_note(summary, so_far.and_then(|summary| summary.reason.as_ref()).map(Message::as_str))
}

/// Adds a sentence to the reason.
pub(in crate::orders) fn with_note(summary: JobSummary, note: Option<&str>) -> JobSummary {
    let sentences = Vec::from_iter(summary.reason.iter().map(Message::as_str).chain(note));
    let reason = Message::from_str_lossy(&sentences.join(". ")).filter(|_| !sentences.is_empty());
    JobSummary { reason, ..summary }
}

/// Records a step that need not be on the disk for the job to go on: without it, a crash only ends the job as lost.
pub(in crate::orders) fn try_record(process: &mut JobProcess, step: RunStep) {
    if let Err(error) = process.record_step(step) {
        tracing::warn!("cannot record the job's progress: {}", error_chain(&*error));
    }
}

/// Ends a job whose unit is being stopped, unless it can go on after the shutdown.
pub(in crate::orders) async fn end_interrupted(process: &JobProcess) -> Option<JobSummary> {
    let progress = &process.progress;
    if progress.can_resume(true) && Systemd::is_shutting_down().await {
        return None;
    }
    let reason = format!("systemd stopped its unit, for a shutdown or at root's request. {}", progress.describe_step());
    Some(JobSummary { reason: Message::from_str_lossy(&reason), ..process.build_summary(JobEnd::Stopped) })
}

async fn pause(process: &mut JobProcess, time: Duration) -> Result<(), RunError> {
    if process.wait_for_stop_signal(time).await { Err(RunError::Interrupted) } else { Ok(()) }
}

/// Runs a script. Says how it ended, unless it succeeded.
async fn run_script(
    process: &mut JobProcess,
    script: &StepScript,
    label: &str,
    limit: Duration,
) -> Result<Option<String>, RunError> {
    let ended = run_step_script(process, script, label, limit).await;
    let ended = ended.map_err(|error| RunError::Failed(format!("a script was not run: {}", error_chain(&*error))))?;
    if ended.succeeded() {
        return Ok(None);
    }
    // A stop reaches the script's scope and this process at the same time.
    pause(process, POLL / 4).await?;
    Ok(Some(match (ended.end, ended.exit_code) {
        (JobEnd::Stopped, _) => return Err(RunError::Interrupted),
        (JobEnd::TimedOut, _) => "ran out of time".to_owned(),
        (_, Some(code)) => format!("exited with code {code}"),
        (_, None) => "was killed, for example at its memory limit".to_owned(),
    }))
}

/// Runs `--before`, if there is one.
pub(in crate::orders) async fn run_before(process: &mut JobProcess, steps: &RunSteps) -> Result<(), RunError> {
    let Some(script) = &steps.before else { return Ok(()) };
    process.append_output_line("Running --before.");
    try_record(process, RunStep::Before);
    let problem = run_script(process, script, "before", step_time(steps)).await?;
    problem.map_or(Ok(()), |how| Err(RunError::Failed(format!("--before {how}"))))
}

/// Ends a run that has changed nothing since `--before` began. `--after` undoes that script, if the node is healthy.
pub(in crate::orders) async fn abandon(
    process: &mut JobProcess,
    steps: &RunSteps,
    error: RunError,
) -> Option<JobSummary> {
    let RunError::Failed(why) = error else { return end_interrupted(process).await };
    let outcome = with_note(failed(process, &why, None), Some("Nothing was changed"));
    if steps.after.is_none() {
        return Some(outcome);
    }
    record_baseline(process, steps).await;
    process.progress.outcome = Some(outcome);
    conclude(process, steps, false).await
}

/// Returns what is healthy now. A machine that is too sick to tell must still be able to reboot.
pub(in crate::orders) async fn read_baseline(
    process: &mut JobProcess,
    broken: &BTreeSet<String>,
    ignored: &[Glob],
) -> HealthBaseline {
    let sample = HealthSample::take(&process.root).await.unwrap_or_else(|error| {
        process.append_output_line(&format!("The health of units is not checked: {}", error_chain(&*error)));
        HealthSample::default()
    });
    if sample.lacks_containers {
        process.append_output_line("The health of containers is not checked, because Docker does not answer.");
    }
    HealthBaseline::new(&sample, broken, ignored)
}

/// Remembers what is healthy. This follows `--before`, which may stop services that only `--after` starts.
pub(in crate::orders) async fn record_baseline(process: &mut JobProcess, steps: &RunSteps) {
    let broken = JobFiles::open_or_create(&process.root).map(|files| files.read_broken()).unwrap_or_default();
    process.progress.baseline = read_baseline(process, &broken, &steps.ignore_unhealthy).await;
    try_record(process, RunStep::Change);
}

fn acquire_apt_locks() -> Result<Vec<File>, Failure> {
    let mut locks = Vec::new();
    for file in APT_LOCKS.iter().filter_map(|path| File::open(path).ok()) {
        let mut lock = libc::flock { l_type: libc::F_RDLCK.try_into()?, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        match fcntl(&file, FcntlArg::F_SETLK(&lock)) {
            Err(Errno::EAGAIN | Errno::EACCES) => {
                fcntl(&file, FcntlArg::F_GETLK(&mut lock))?;
                return Err(Failure::new(format!("apt or dpkg is running (process {})", lock.l_pid)));
            }
            locked => locked.or_failed("cannot check whether apt is running")?,
        };
        locks.push(file);
    }
    Ok(locks)
}

/// Fails if a reboot would cut something off. Returns apt's locks, which keep it from starting until they are dropped.
pub(in crate::orders) async fn clear_for_reboot(process: &JobProcess) -> Result<Vec<File>, Failure> {
    let locks = acquire_apt_locks()?;
    if let Some(other) = Systemd.list_job_units().await?.live.keys().find(|unit| **unit != process.job.unit_name()) {
        return Err(Failure::new(format!("the job {other} is running")));
    }
    match Systemd::shutdown_inhibitor().await? {
        Some(program) => Err(Failure::new(format!("{program} blocks shutdowns"))),
        None => Ok(locks),
    }
}

/// Reboots. Unless `anyway`, it first waits for what that would cut off.
async fn reboot(process: &mut JobProcess, steps: &RunSteps, anyway: bool) -> Result<(), RunError> {
    let not_rebooted =
        |error: Failure| RunError::Failed(format!("the node was not rebooted: {}", error_chain(&*error)));
    // From here on the daemon starts no other job.
    process.record_step(RunStep::Reboot).map_err(not_rebooted)?;
    let deadline = Instant::now() + step_time(steps);
    let _locks = loop {
        match if anyway { Ok(Vec::new()) } else { clear_for_reboot(process).await } {
            Err(_) if Instant::now() < deadline => pause(process, POLL).await?,
            cleared => break cleared.map_err(not_rebooted)?,
        }
    };
    let requested = Systemd::reboot().await;
    // The shutdown may close the connection before PID 1's answer arrives.
    if process.wait_for_stop_signal(SHUTDOWN).await { Ok(()) } else { requested.map_err(not_rebooted) }
}

/// Waits until everything in the baseline is healthy, or returns what is not.
pub(in crate::orders) async fn wait_for_health(
    process: &mut JobProcess,
    baseline: HealthBaseline,
    settle: Duration,
    limit: Duration,
) -> Result<Regressions, RunError> {
    let times = HealthTimes { settle, patience: shortened_for_tests("health-patience", PATIENCE), limit };
    let (mut watch, began) = (HealthWatch::new(baseline, times), Instant::now());
    loop {
        let sample = HealthSample::take(&process.root).await;
        // What a shutdown has stopped is not broken.
        if Systemd::is_shutting_down().await {
            return Err(RunError::Interrupted);
        }
        match sample.map(|sample| watch.observe(&sample, began.elapsed())) {
            Ok(Some(regressions)) => return Ok(regressions),
            Err(error) if began.elapsed() >= limit => {
                return Err(RunError::Failed(format!("the node's health is unknown: {}", error_chain(&*error))));
            }
            Ok(None) | Err(_) => pause(process, POLL).await?,
        }
    }
}

/// Fails with the first regressions, and puts all of them into the output.
pub(in crate::orders) fn require_no_regression(
    process: &mut JobProcess,
    regressions: &Regressions,
) -> Result<(), RunError> {
    describe_regressions(regressions).for_each(|line| process.append_output_line(&format!("Not healthy: {line}.")));
    let more = regressions.len().saturating_sub(NAMED_MAX);
    let named = describe_regressions(regressions).take(NAMED_MAX).chain((more > 0).then(|| format!("and {more} more")));
    let reason = format!("no longer healthy: {}", Vec::from_iter(named).join(", "));
    if regressions.is_empty() { Ok(()) } else { Err(RunError::Failed(reason)) }
}

async fn repeat_check(process: &mut JobProcess, script: &StepScript, limit: Duration) -> Result<(), RunError> {
    process.append_output_line("Running --check.");
    let (deadline, mut attempt) = (Instant::now() + limit, 0_u32);
    loop {
        attempt += 1;
        let left = deadline.duration_since(Instant::now());
        let Some(how) = run_script(process, script, &format!("check-{attempt}"), left).await? else { return Ok(()) };
        if Instant::now() + CHECK_GAP + POLL >= deadline {
            return Err(RunError::Failed(format!("--check did not succeed in {} s: it {how}", limit.as_secs())));
        }
        pause(process, CHECK_GAP).await?;
    }
}

async fn verify(process: &mut JobProcess, steps: &RunSteps, has_changed: bool) -> Result<(), RunError> {
    try_record(process, RunStep::Verify);
    let (baseline, settle) = (process.progress.baseline.clone(), if has_changed { SETTLE } else { Duration::ZERO });
    let regressions = wait_for_health(process, baseline, settle, step_time(steps)).await?;
    if let Err(error) = JobFiles::open_or_create(&process.root).and_then(|files| files.write_broken(regressions.keys()))
    {
        tracing::warn!("cannot remember what is not healthy: {}", error_chain(&*error));
    }
    require_no_regression(process, &regressions)?;
    match &steps.check {
        Some(script) => repeat_check(process, script, step_time(steps)).await,
        None => Ok(()),
    }
}

async fn run_after(process: &mut JobProcess, script: &StepScript, limit: Duration) -> Result<(), RunError> {
    process.append_output_line("Running --after.");
    // Without this record, a crash would repeat the script.
    let recorded = process.record_step(RunStep::After);
    recorded
        .map_err(|error| RunError::Failed(format!("cannot record the job's progress: {}", error_chain(&*error))))?;
    let problem = run_script(process, script, "after", limit).await?;
    problem.map_or(Ok(()), |how| Err(RunError::Failed(format!("--after {how}"))))
}

/// What the result says of a node that stays as `--before` has left it.
pub(in crate::orders) fn skipped_after_note(steps: &RunSteps) -> Option<&'static str> {
    steps.after.as_ref().map(|_| "--after was not run; to run it, repair the node and repeat the order")
}

/// Runs the last steps. A node that is not healthy gets no `--after`, so that it stays drained.
pub(in crate::orders) async fn conclude(
    process: &mut JobProcess,
    steps: &RunSteps,
    has_changed: bool,
) -> Option<JobSummary> {
    let (ended, mut note) = match (verify(process, steps, has_changed).await, &steps.after) {
        (Ok(()), Some(script)) => {
            let ended = run_after(process, script, step_time(steps)).await;
            let note = ended.is_ok().then_some("the node is healthy, and --after has run");
            (ended, note)
        }
        (Ok(()), None) => (Ok(()), steps.check.as_ref().map(|_| "--check has succeeded")),
        (Err(error), _) => (Err(error), skipped_after_note(steps)),
    };
    let (outcome, now) = (process.progress.outcome.as_ref(), process.build_summary(JobEnd::Done));
    let exit_code = outcome.map_or(Some(0), |outcome| outcome.exit_code);
    let mut summary = JobSummary { exit_code, reason: outcome.and_then(|outcome| outcome.reason.clone()), ..now };
    match ended {
        Ok(()) => {}
        Err(RunError::Interrupted) => return end_interrupted(process).await,
        Err(RunError::Failed(why)) => {
            // In front, because a long reason is cut at its end.
            let why = Vec::from_iter([why.as_str()].into_iter().chain(note.take())).join(". ");
            summary = failed(process, &why, Some(&summary));
        }
    }
    Some(with_note(with_note(summary, process.progress.has_rebooted.then_some("the machine has rebooted")), note))
}

/// Reboots, or else ends the run on the node as it is.
pub(in crate::orders) async fn reboot_or_conclude(
    process: &mut JobProcess,
    steps: &RunSteps,
    anyway: bool,
) -> Option<JobSummary> {
    match reboot(process, steps, anyway).await {
        Ok(()) => None,
        Err(RunError::Interrupted) => end_interrupted(process).await,
        Err(RunError::Failed(why)) => {
            process.progress.outcome = Some(failed(process, &why, process.progress.outcome.as_ref()));
            conclude(process, steps, true).await
        }
    }
}
