//! `install-runtime`: installs the missing parts of the container runtime from the machine's own apt sources.

use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::node::heartbeat::{Message, RuntimeState};
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::InstallRuntime;
use tokio::time::Instant;

use super::job::process::{JobProcess, RunAsJob};
use crate::apt::check::refresh_lists_if_due;
use crate::apt::plan::{APT_CACHE, InstallPlan, installed_packages, run_with_timeout};
use crate::apt::{machine, stall};
use crate::host::root::Root;
use crate::runtime::packages::{PACKAGES, RuntimePart, choose_packages, parse_candidates};
use crate::runtime::problem::RuntimeProblem;
use crate::runtime::{EngineState, RuntimeSetup, check_runtime, nvidia};
use crate::systemd::dbus::Systemd;
use crate::systemd::job::{JobLimits, Sandbox};

const LOCK_WAIT: Duration = Duration::from_secs(600);
/// Only the download has a time limit.
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(2 * 3600);
const UNCHANGED: &str = "nothing was installed";
const DOWNLOAD_FAILED: &str =
    "the download failed and nothing was installed; run `apt-get update` on the node and try again";
const NO_GPU: &str = "nothing was installed, because nvidia-smi lists no GPU; install NVIDIA's driver and reboot, \
    or leave out --nvidia";
/// A manual installation, the snap, and podman-docker.
const OTHER_DOCKERS: [&str; 3] = ["/usr/local/bin/dockerd", "/snap/docker/current", "/usr/share/doc/podman-docker"];
const RESTART_FOR_GPU: &str = "Docker was left running. Restart it before a container uses the GPU.";

impl RunAsJob for InstallRuntime {
    fn unit_limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::PackageManager, time: DOWNLOAD_LIMIT, at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let root = process.root.clone();
        stall::clear_note(&root);
        let before = RuntimeSetup::read(&root);
        let missing = find_missing_parts(self, &root, before).await?;
        let summary = if missing.is_empty() {
            process.append_output_line("Everything is already installed.");
            JobSummary { exit_code: Some(0), ..process.build_summary(JobEnd::Done) }
        } else {
            install_parts(&missing, process).await?
        };
        if !summary.succeeded() {
            return Ok(Some(summary));
        }
        if before.engine == EngineState::Running && missing.contains(&RuntimePart::Toolkit) {
            process.append_output_line(RESTART_FOR_GPU);
        }
        // Packages may have changed by now, so no error may end the job as refused.
        let problems = check_runtime(&root, &Systemd, RuntimeSetup::read(&root)).await.problems;
        let is_failure = |problem: &&RuntimeProblem| match problem {
            RuntimeProblem::EngineStopped => before.engine != EngineState::Stopped,
            RuntimeProblem::NoDriver | RuntimeProblem::DriverFailed(_) | RuntimeProblem::NoToolkit => self.nvidia,
            RuntimeProblem::EngineUnreachable(_)
            | RuntimeProblem::NoClient
            | RuntimeProblem::NoCompose(_)
            | RuntimeProblem::OldCompose(_) => true,
        };
        let failure = problems.iter().find(is_failure);
        let reason =
            failure.or_else(|| problems.first()).and_then(|problem| Message::from_str_lossy(&problem.to_string()));
        Ok(Some(JobSummary { exit_code: Some(failure.is_some().into()), reason, ..summary }))
    }
}

async fn find_missing_parts(
    order: &InstallRuntime,
    root: &Root,
    setup: RuntimeSetup,
) -> Result<Vec<RuntimePart>, Failure> {
    let check = check_runtime(root, &Systemd, setup).await;
    if let Some(path) = OTHER_DOCKERS.iter().find(|path| root.join(path).exists())
        && check.report.as_ref().is_none_or(|report| report.state != RuntimeState::Ready)
    {
        return Err(Failure::new(format!(
            "{UNCHANGED}, because the node has a Docker that is not from Debian's or Docker's packages ({path}), and would \
             then have two. Remove that one first, or repair it by hand"
        )));
    }
    if order.nvidia && check.report.is_none_or(|report| report.gpus.is_empty()) {
        return Err(Failure::new(NO_GPU));
    }
    let lacks_compose =
        |problem: &RuntimeProblem| matches!(problem, RuntimeProblem::NoCompose(_) | RuntimeProblem::OldCompose(_));
    let mut missing = if setup.engine == EngineState::NotInstalled {
        vec![RuntimePart::Engine, RuntimePart::Client, RuntimePart::Compose]
    } else if check.problems.contains(&RuntimeProblem::NoClient) {
        vec![RuntimePart::Client, RuntimePart::Compose]
    } else {
        check.problems.iter().any(lacks_compose).then_some(RuntimePart::Compose).into_iter().collect()
    };
    missing.extend((order.nvidia && !nvidia::has_toolkit(root)).then_some(RuntimePart::Toolkit));
    Ok(missing)
}

async fn install_parts(missing: &[RuntimePart], process: &mut JobProcess) -> Result<JobSummary, Failure> {
    let root = process.root.clone();
    machine::require_apt(&root)?;
    if let Some(lock_owner) = machine::program_holding_lock(&root) {
        process.append_output_line(&format!("Waiting up to 10 minutes for {lock_owner}, which holds apt's lock."));
    }
    tokio::select! {
        waited = machine::wait_for_locks(&root, Instant::now() + LOCK_WAIT) => waited?,
        true = process.wait_for_stop_signal(LOCK_WAIT) => return Ok(process.build_summary(JobEnd::Stopped)),
    }
    let installed = installed_packages()?;
    machine::require_dpkg_configured(&root, &installed)?;
    // Root may just have added a source, and one that is down may not be needed.
    let refreshed = refresh_lists_if_due(&root, true);
    let policy = run_with_timeout(APT_CACHE, ["policy", "--"].into_iter().chain(PACKAGES))?;
    let packages = choose_packages(missing, &parse_candidates(&policy), installed.contains_key("docker-ce"));
    let first = refreshed.as_ref().err().map(|why| format!("it {why}. If that is not the cause, ")).unwrap_or_default();
    let packages = packages.map_err(|part| Failure::new(format!("{UNCHANGED}: {first}{part}")))?;
    let plan = InstallPlan::simulate(&root, packages.clone(), &installed).or_failed(UNCHANGED)?;
    plan.require_free_space(&root, &installed)?;

    // Another apt may slip in before either step.
    let wait = format!("-oDPkg::Lock::Timeout={}", LOCK_WAIT.as_secs() / 2);
    process.append_output_line(&format!("Downloading {}.", packages.join(", ")));
    let download = process.run_until_exit_or_stop(plan.command(&[&wait, "--download-only", "-oquiet=2"])).await?;
    if !download.succeeded() {
        return Ok(JobSummary { reason: Message::from_str_lossy(DOWNLOAD_FAILED), ..download });
    }
    if process.wait_for_stop_signal(Duration::ZERO).await {
        return Ok(process.build_summary(JobEnd::Stopped));
    }
    let ended = tokio::select! {
        ended = process.run_uninterrupted(plan.command(&[&wait])) => ended,
        never = stall::watch_dpkg(&root) => match never {},
    };
    stall::clear_note(&root);
    ended
}
