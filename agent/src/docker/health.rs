//! Whether each container works, for the comparison before and after a change.

use lucia_daemon::failure::Failure;
use lucia_proto::base::names::ContainerName;
use serde::Deserialize;

use super::project::ContainerState;
use super::{ContainerConfig, DockerClient};
use crate::systemd::unit_health::{HealthReading, HealthState};

/// A container that is meant to stay.
#[derive(Debug)]
pub struct ContainerHealth {
    pub name: String,
    /// Its Compose project.
    pub stack: Option<String>,
    pub reading: HealthReading,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedContainer {
    id: ContainerName,
    /// As `docker ps` shows it.
    status: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InspectedContainer {
    name: String,
    restart_count: u64,
    state: ContainerState,
    config: ContainerConfig,
    host_config: RemovalSetting,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RemovalSetting {
    auto_remove: bool,
}

fn health_state(state: &ContainerState) -> HealthState {
    match (state.status.as_str(), state.health.as_ref().map(|health| health.status.as_str())) {
        ("running", Some("unhealthy")) => HealthState::Failing("is unhealthy"),
        ("running", Some("starting")) => HealthState::Changing,
        ("running", _) => HealthState::Up,
        ("restarting", _) => HealthState::Failing("keeps restarting"),
        // The last two are what `docker stop` leaves of a program that does not handle the signal.
        _ if !matches!(state.exit_code, 0 | 137 | 143) => HealthState::Failing("has exited with an error"),
        _ => HealthState::Stopped,
    }
}

impl DockerClient<'_> {
    /// Returns all containers, except those that were started with `--rm`.
    pub async fn container_health(self) -> Result<Vec<ContainerHealth>, Failure> {
        let listed: Vec<ListedContainer> = self.get_json("/containers/json?all=1").await?.unwrap_or_default();
        let mut containers = Vec::new();
        for ListedContainer { id, status } in listed {
            let found: Option<InspectedContainer> = self.get_json(&format!("/containers/{id}/json")).await?;
            containers.extend(found.filter(|found| !found.host_config.auto_remove).map(|found| ContainerHealth {
                name: found.name.trim_start_matches('/').to_owned(),
                stack: found.config.labels.and_then(|labels| labels.project),
                reading: HealthReading {
                    state: health_state(&found.state),
                    restarts: found.restart_count,
                    is_young: status.contains("second"),
                    is_permanent: true,
                },
            }));
        }
        Ok(containers)
    }
}
