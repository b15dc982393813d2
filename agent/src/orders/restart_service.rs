//! `restart-service`: restarts a service that is meant to run on this machine.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::{RestartService, ServiceName};

use super::job::process::{JobProcess, RunAsJob};
use crate::host::command::isolated_command;
use crate::systemd::dbus::{ServiceState, Systemd};
use crate::systemd::job::{JobLimits, Sandbox};

impl RunAsJob for RestartService {
    fn unit_limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::ReadOnly, time: Duration::from_secs(600), at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        if let Some(why) = refusal_reason(&Systemd::service_state(&self.service).await?) {
            return Err(Failure::new(format!("{} {why}", self.service)));
        }
        let mut command = isolated_command("/bin/systemctl");
        command.args(["restart", "--", self.service.as_str()]);
        process.run_until_exit_or_stop(command).await.map(Some)
    }
}

/// A restart also starts a stopped unit, and `systemd-poweroff.service` or `debug-shell.service` would bypass the policy.
fn refusal_reason(service: &ServiceState) -> Option<&'static str> {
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
