//! `restart-service`: restarts a service that is meant to run on this machine.

use std::time::Duration;

use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::{RestartService, ServiceName};

use super::job::process::{JobProcess, Work};
use crate::host::command::command;
use crate::host::failed::Failed;
use crate::units::job::{JobLimits, Sandbox};
use crate::units::pid1::{Pid1, ServiceFacts};

impl Work for RestartService {
    fn limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::Look, time: Duration::from_secs(600), at_once: 1 }
    }

    async fn work(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failed> {
        if let Some(why) = obstacle(&Pid1::service(&self.service).await?) {
            return Err(Failed::new(format!("{} {why}", self.service)));
        }
        let mut command = command("/bin/systemctl");
        command.args(["restart", "--", self.service.as_str()]);
        process.run(command).await.map(Some)
    }
}

/// A restart also starts a stopped unit, and `systemd-poweroff.service` or `debug-shell.service` would bypass the policy.
fn obstacle(service: &ServiceFacts) -> Option<&'static str> {
    if service.load != "loaded" {
        Some("does not exist on this node, or is masked")
    } else if !service.id.parse::<ServiceName>().is_ok_and(|id| !id.is_the_agents()) {
        Some("is an alias of a service that cannot be restarted by an order")
    } else if service.active == "inactive" && service.file != "enabled" {
        Some("is neither running nor enabled; to start it, run `systemctl start` in a script")
    } else {
        None
    }
}
