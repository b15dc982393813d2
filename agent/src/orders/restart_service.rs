//! `restart-service`: restarts a service that is meant to run on this machine, and checks that nothing else breaks.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::logs::LogSource;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{RestartService, ServiceName};
use tokio::time::{Instant, sleep};

use super::job::process::{JobProcess, RunAsJob};
use super::job::steps::{RunError, failed, read_baseline, require_no_regression, wait_for_health};
use crate::host::command::isolated_command;
use crate::owners::policy;
use crate::systemd::dbus::{ServiceState, Systemd};
use crate::systemd::job::{JobLimits, Sandbox};
use crate::systemd::service_run::RunPhase;

/// How long a service must stay up for its restart to succeed.
const WATCH_FOR: Duration = Duration::from_secs(5);
/// How long the units and containers that depend on it may take to come back.
const OTHERS_LIMIT: Duration = Duration::from_secs(180);
const WATCH_GAP: Duration = Duration::from_millis(250);

impl RunAsJob for RestartService {
    fn unit_limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::ReadOnly, time: Duration::from_secs(600), at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let service = Systemd::service_state(&self.service).await?;
        if let Some(why) = refusal_reason(&service) {
            return Err(Failure::new(format!("{} {why}", self.service)));
        }
        let mut others = read_baseline(process, &BTreeSet::new(), &[]).await;
        others.forget(&service.id);
        let mut command = isolated_command("/bin/systemctl");
        command.args(["restart", "--", self.service.as_str()]);
        let restarted = process.run_until_exit_or_stop(command).await?;
        let problem = match restarted.end {
            JobEnd::Done if !restarted.succeeded() => Some(describe_failed_start(&service.id).await),
            JobEnd::Done if Systemd::service_run(&service.id).await.is_ok_and(|run| run.was_skipped) => {
                Some("did not run, because a condition of its unit is not met".to_owned())
            }
            JobEnd::Done if !service.is_oneshot => watch_start(&service.id).await,
            _ => None,
        };
        let Some(problem) = problem else {
            if !restarted.succeeded() {
                return Ok(Some(restarted));
            }
            let found = wait_for_health(process, others, Duration::ZERO, OTHERS_LIMIT).await;
            return Ok(Some(match found.and_then(|regressions| require_no_regression(process, &regressions)) {
                Ok(()) => restarted,
                Err(RunError::Failed(why)) => failed(process, &why, None),
                Err(RunError::Interrupted) => process.build_summary(JobEnd::Stopped),
            }));
        };
        append_last_lines(process, &service.id).await;
        Ok(Some(JobSummary {
            exit_code: restarted.exit_code.max(Some(1)),
            reason: Message::from_str_lossy(&format!("{} {problem}", self.service)),
            ..process.build_summary(JobEnd::Done)
        }))
    }
}

/// Says what became of a service, unless it is running or about to.
fn describe_end(phase: &RunPhase) -> Option<String> {
    match phase {
        RunPhase::Running | RunPhase::Transitioning => None,
        RunPhase::Restarting(how) => Some(format!("{how}, and systemd is restarting it")),
        RunPhase::Failed(how) => Some(format!("has failed: it {how}")),
        RunPhase::Stopped => Some("is inactive: it did not keep running".to_owned()),
    }
}

async fn describe_failed_start(unit: &str) -> String {
    let ended = Systemd::service_run(unit).await.ok().and_then(|run| describe_end(&run.phase));
    ended.unwrap_or_else(|| "could not be restarted".to_owned())
}

/// Says what became of a service that did not stay up. For most, `systemctl` succeeds as soon as there is a process.
async fn watch_start(unit: &str) -> Option<String> {
    let (deadline, mut first_run) = (Instant::now() + WATCH_FOR, None);
    loop {
        let run = match Systemd::service_run(unit).await {
            Ok(run) => run,
            Err(error) => return Some(format!("was restarted, but its state is unknown: {error}")),
        };
        let first_restarts = *first_run.get_or_insert(run.restarts);
        let has_restarted = (run.restarts > first_restarts).then(|| "exited, and systemd has restarted it".to_owned());
        let problem = describe_end(&run.phase).or(has_restarted);
        if problem.is_some() || Instant::now() >= deadline {
            // It had started, so it is on its way down. That can take as long as its stop commands do.
            let is_stopping = run.phase == RunPhase::Transitioning;
            return problem.or_else(|| is_stopping.then(|| "is stopping: it did not keep running".to_owned()));
        }
        sleep(WATCH_GAP).await;
    }
}

/// Adds the end of the unit's log to the output, if the policy lets owners read that.
async fn append_last_lines(process: &mut JobProcess, unit: &str) {
    let policy = policy::read(&process.root);
    if !unit.parse().is_ok_and(|unit| policy.allows_log(&LogSource::Unit(unit))) {
        return process.append_output_line(&format!("The node's policy does not allow reading the log of {unit}."));
    }
    // The journal may not have the service's last words yet.
    sleep(WATCH_GAP).await;
    let mut command = isolated_command("/bin/journalctl");
    command.args(["--quiet", "--no-pager", "--no-hostname", "--lines=20", &format!("--unit={unit}")]);
    if let Err(error) = process.run_until_exit_or_stop(command).await {
        process.append_output_line(&format!("Cannot read the log of {unit}: {error}"));
    }
}

/// A restart also starts a stopped unit, and `systemd-poweroff.service` or `debug-shell.service` would bypass the policy.
pub(super) fn refusal_reason(service: &ServiceState) -> Option<&'static str> {
    if service.load != "loaded" {
        Some("does not exist on this node, or is masked")
    } else if !service.id.parse::<ServiceName>().is_ok_and(|id| !id.is_agent_unit()) {
        Some("is an alias of a service that cannot be restarted by an order")
    } else if service.active == "inactive" && !matches!(service.file.as_str(), "enabled" | "enabled-runtime") {
        Some("is neither running nor enabled; to start it, run `systemctl start` in a script")
    } else {
        None
    }
}
