//! `restart`: one process of the job reboots the machine, and another checks its health after the next boot.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::Restart;

use super::job::process::{JobProcess, RunAsJob};
use super::job::step_script::require_runnable;
use super::job::steps::{abandon, clear_for_reboot, conclude, reboot_or_conclude, record_baseline, run_before};
use crate::host::error_chain;
use crate::systemd::job::{JobLimits, Sandbox};

/// Lets the daemon report that the job is running before the network goes down.
const NOTICE: Duration = Duration::from_secs(1);
/// `--before`, the wait for other jobs, the health gate, `--check` and `--after`.
const TIMED_STEPS: u64 = 5;
/// For what has no limit in the order.
const SPARE_SECONDS: u64 = 300;

impl RunAsJob for Restart {
    fn unit_limits(&self) -> JobLimits {
        let sandbox = if self.steps.has_scripts() { Sandbox::ScriptParent } else { Sandbox::ReadOnly };
        let time = Duration::from_secs(TIMED_STEPS * u64::from(self.steps.seconds_per_step()) + SPARE_SECONDS);
        JobLimits { sandbox, time, at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        if process.is_resumed() {
            return Ok(conclude(process, &self.steps, true).await);
        }
        require_runnable(&process.root, &self.steps)?;
        if process.wait_for_stop_signal(NOTICE).await {
            return Ok(Some(process.build_summary(JobEnd::Stopped)));
        }
        if !self.anyway
            && let Err(error) = clear_for_reboot(process).await
        {
            return Err(Failure::new(format!(
                "{}; restart once it has finished, or use --anyway",
                error_chain(&*error)
            )));
        }
        if let Err(error) = run_before(process, &self.steps).await {
            return Ok(abandon(process, &self.steps, error).await);
        }
        record_baseline(process, &self.steps).await;
        Ok(reboot_or_conclude(process, &self.steps, self.anyway).await)
    }
}
