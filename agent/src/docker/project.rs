//! The containers and volumes of a Compose project, found by the labels that Compose gives them.

use lucia_daemon::failure::Failure;
use lucia_proto::base::names::ContainerName;
use lucia_proto::stacks::names::StackName;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::DockerClient;

/// The parts of `GET /containers/{id}/json` that say whether a service works; field names are the engine's.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceContainer {
    pub id: ContainerName,
    /// The id of its image.
    pub image: String,
    pub state: ContainerState,
    pub config: ServiceConfig,
    pub host_config: HostConfig,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerState {
    pub status: String,
    pub exit_code: i32,
    pub started_at: String,
    pub health: Option<super::ContainerStatus>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceConfig {
    /// The name by which it asked for its image.
    pub image: String,
    pub labels: ServiceLabels,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ServiceLabels {
    #[serde(rename = "com.docker.compose.service")]
    pub service: String,
    #[serde(rename = "com.docker.compose.project.working_dir")]
    pub directory: String,
    /// `False`, or `True` for a container of `docker compose run`. An image that Compose built passes on the other labels.
    #[serde(rename = "com.docker.compose.oneoff")]
    one_off: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct HostConfig {
    pub restart_policy: RestartPolicy,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct RestartPolicy {
    pub name: String,
}

impl DockerClient<'_> {
    /// Returns the containers of a project's services, also stopped ones, sorted by id.
    pub async fn service_containers(self, project: &StackName) -> Result<Vec<ServiceContainer>, Failure> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct ListedContainer {
            id: ContainerName,
        }
        let path = format!("/containers/json?all=1&{}", project_filter(project));
        let mut containers: Vec<ServiceContainer> = Vec::new();
        for ListedContainer { id } in self.get_json::<Vec<_>>(&path).await?.unwrap_or_default() {
            containers.extend(self.get_json(&format!("/containers/{id}/json")).await?);
        }
        containers.retain(|container| container.config.labels.one_off == "False");
        containers.sort_by(|one, other| one.id.cmp(&other.id));
        Ok(containers)
    }

    /// Returns whether a project has named volumes.
    pub async fn has_project_volumes(self, project: &StackName) -> Result<bool, Failure> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct VolumeList {
            volumes: Option<Vec<IgnoredAny>>,
        }
        let list: Option<VolumeList> = self.get_json(&format!("/volumes?{}", project_filter(project))).await?;
        Ok(list.and_then(|list| list.volumes).is_some_and(|volumes| !volumes.is_empty()))
    }
}

/// `{"label":["com.docker.compose.project=NAME"]}`, percent-encoded. A stack's name needs no encoding.
fn project_filter(project: &StackName) -> String {
    format!("filters=%7B%22label%22%3A%5B%22com.docker.compose.project%3D{project}%22%5D%7D")
}
