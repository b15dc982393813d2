//! The containers and volumes of a Compose project, found by the labels that Compose gives them.

use lucia_daemon::failure::Failure;
use lucia_proto::base::names::ContainerName;
use lucia_proto::stacks::names::StackName;
use serde::Deserialize;
use serde_json::Value;

use super::DockerClient;

/// The parts of `GET /containers/{id}/json` that say whether a service works; field names are the engine's.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceContainer {
    pub id: ContainerName,
    /// Starts with a slash.
    #[serde(default)]
    name: String,
    /// The id of its image.
    pub image: String,
    pub state: ContainerState,
    pub config: ServiceConfig,
    #[serde(default)]
    pub restart_count: u64,
    pub host_config: HostConfig,
    #[serde(default)]
    pub mounts: Vec<ContainerMount>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerMount {
    /// Absent unless it is a volume.
    pub name: Option<String>,
    /// Empty for a tmpfs.
    #[serde(default)]
    pub source: String,
    pub destination: String,
    #[serde(rename = "RW")]
    pub is_writable: bool,
}

impl ContainerMount {
    /// Returns whether it is a volume that only its container can find.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.name.as_ref().is_some_and(|name| name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit()))
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerState {
    pub status: String,
    pub exit_code: i32,
    pub started_at: String,
    pub health: Option<super::ContainerStatus>,
    /// Why its last start failed; empty if it did not.
    #[serde(default)]
    pub error: String,
    #[serde(default, rename = "OOMKilled")]
    pub oom_killed: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceConfig {
    /// The name by which it asked for its image.
    pub image: String,
    #[serde(deserialize_with = "labels_or_none")]
    pub labels: ServiceLabels,
    #[serde(default)]
    pub open_stdin: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ServiceLabels {
    #[serde(rename = "com.docker.compose.project")]
    pub project: String,
    /// Empty unless Compose has made it in place of another.
    #[serde(rename = "com.docker.compose.replace")]
    replaces: String,
    #[serde(rename = "com.docker.compose.service")]
    pub service: String,
    #[serde(rename = "com.docker.compose.project.working_dir")]
    pub directory: String,
    /// The paths of its project's Compose files, separated by commas.
    #[serde(rename = "com.docker.compose.project.config_files")]
    pub compose_files: String,
    /// Likewise, of those given with `--env-file`.
    #[serde(rename = "com.docker.compose.project.environment_file")]
    pub env_files: String,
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

/// The parts of `GET /containers/json` that the daemon reads. Unlike an inspection, that never waits for a container.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedService {
    pub id: ContainerName,
    names: Vec<String>,
    #[serde(default)]
    pub image: String,
    #[serde(default, rename = "ImageID")]
    pub image_id: String,
    pub state: String,
    /// As `docker ps` shows it: `Up 2 hours (healthy)`, `Exited (1) 5 minutes ago`.
    pub status: String,
    #[serde(deserialize_with = "labels_or_none")]
    pub labels: ServiceLabels,
}

/// Returns a container's name, or else as much of its id as `docker ps` shows.
#[must_use]
pub fn name_or_short_id<'a>(containers: &'a [ListedService], id: &'a str) -> &'a str {
    let name = containers.iter().find(|container| container.id.as_str() == id).and_then(ListedService::name);
    name.or_else(|| id.get(..12)).unwrap_or(id)
}

fn labels_or_none<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<ServiceLabels, D::Error> {
    Option::deserialize(deserializer).map(Option::unwrap_or_default)
}

impl ServiceLabels {
    #[must_use]
    pub fn is_one_off(&self) -> bool {
        self.one_off == "True"
    }
}

impl ServiceContainer {
    #[must_use]
    pub fn name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    #[must_use]
    pub fn has_name(&self, name: &str) -> bool {
        self.name() == name
    }

    /// While Compose recreates a container, the new one is named `ID_NAME`. Returns that short id of the old one, and the name.
    #[must_use]
    pub fn unfinished_replacement(&self) -> Option<(&str, &str)> {
        let is_short_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (id, name) = self.name.strip_prefix('/')?.split_once('_')?;
        (is_short_id(id) && !self.config.labels.replaces.is_empty()).then_some((id, name))
    }

    /// Returns whether it has crashed or failed its health check. One that is only slow to start has not.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        let is_unhealthy = self.state.health.as_ref().is_some_and(|health| health.status == "unhealthy");
        self.state.status == "restarting" || (self.state.status == "running" && is_unhealthy)
    }
}

impl ListedService {
    /// Returns the container's own name, and not that of a link to it.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.names.iter().filter_map(|name| name.strip_prefix('/')).find(|name| !name.contains('/'))
    }

    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self.state.as_str(), "running" | "restarting")
    }

    #[must_use]
    pub fn is_in_first_minute(&self) -> bool {
        self.state == "running" && self.status.contains("second")
    }

    /// Returns whether it has run for less than two minutes.
    #[must_use]
    pub fn has_just_started(&self) -> bool {
        self.is_in_first_minute() || self.status.starts_with("Up About a minute")
    }

    #[must_use]
    pub fn exit_code(&self) -> Option<i32> {
        self.status.strip_prefix("Exited (")?.split_once(')')?.0.parse().ok()
    }
}

impl DockerClient<'_> {
    /// Returns the containers of the services of all projects, also stopped ones.
    pub async fn list_services(self) -> Result<Vec<ListedService>, Failure> {
        let filter = label_filter("com.docker.compose.oneoff", "False");
        Ok(self.get_json(&format!("/containers/json?all=1&{filter}")).await?.unwrap_or_default())
    }

    /// Returns all containers, also stopped ones.
    pub async fn list_containers(self) -> Result<Vec<ListedService>, Failure> {
        Ok(self.get_json("/containers/json?all=1").await?.unwrap_or_default())
    }

    /// Returns a container, unless it is gone.
    pub async fn inspect_service(self, id: &ContainerName) -> Result<Option<ServiceContainer>, Failure> {
        self.get_json(&format!("/containers/{id}/json")).await
    }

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

    /// Has the engine ask a registry for the digest that an image's name has there. `login` is the value of `X-Registry-Auth`.
    pub async fn registry_digest(self, image: &str, login: &str) -> Result<String, Failure> {
        if !image.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:".contains(c)) || image.contains("..") {
            return Err(Failure::new("this is not the name of an image"));
        }
        let found: Option<Value> = self.get_json_as(&format!("/distribution/{image}/json"), Some(login)).await?;
        let digest = found.as_ref().and_then(|found| found.pointer("/Descriptor/digest")?.as_str());
        digest.map(str::to_owned).ok_or_else(|| Failure::new("its registry does not have it"))
    }

    /// Returns the digests under which the image with this id was pulled or pushed.
    pub async fn pulled_digests(self, id: &str) -> Result<Vec<String>, Failure> {
        let image: Value = self.get_json(&format!("/images/{id}/json")).await?.unwrap_or_default();
        let names = image.get("RepoDigests").and_then(Value::as_array).into_iter().flatten();
        Ok(names.filter_map(|name| Some(name.as_str()?.split_once('@')?.1.to_owned())).collect())
    }

    /// Returns the named volumes that Compose has made for a project.
    pub async fn project_volumes(self, project: &StackName) -> Result<Vec<String>, Failure> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct ListedVolume {
            name: String,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct VolumeList {
            volumes: Option<Vec<ListedVolume>>,
        }
        let list: Option<VolumeList> = self.get_json(&format!("/volumes?{}", project_filter(project))).await?;
        Ok(list.and_then(|list| list.volumes).into_iter().flatten().map(|volume| volume.name).collect())
    }
}

fn project_filter(project: &StackName) -> String {
    label_filter("com.docker.compose.project", project.as_str())
}

/// `{"label":["NAME=VALUE"]}`, percent-encoded. Neither part needs encoding.
fn label_filter(name: &str, value: &str) -> String {
    format!("filters=%7B%22label%22%3A%5B%22{name}%3D{value}%22%5D%7D")
}
