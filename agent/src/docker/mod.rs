//! A read-only client for the Docker engine's socket. It sends only GET requests, and the only text from the controller
//! that reaches a path is a validated container name.

pub mod health;
pub mod project;

use hyper::body::{Bytes, Incoming};
use hyper::{Request, StatusCode};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::http::{Connection, read_body};
use lucia_proto::base::names::ContainerName;
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;

use crate::host::root::Root;

/// Enough for a list of several thousand containers.
const JSON_MAX: usize = 8 << 20;

/// A running engine.
#[derive(Clone, Copy, Debug)]
pub struct DockerClient<'a>(&'a Root);

/// The parts of `GET /containers/{name}/json` that are used; field names are the engine's.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Container {
    pub id: ContainerName,
    name: String,
    pub restart_count: u32,
    pub state: ContainerStatus,
    pub config: ContainerConfig,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerStatus {
    pub status: String,
    pub health: Option<Box<Self>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerConfig {
    pub image: String,
    pub tty: bool,
    pub labels: Option<ComposeLabels>,
}

#[derive(Debug, Deserialize)]
pub struct ComposeLabels {
    #[serde(rename = "com.docker.compose.project")]
    pub project: Option<String>,
}

/// The parts of `GET /containers/json` that name a container.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NamedContainer {
    names: Vec<String>,
}

impl NamedContainer {
    /// Its other names are those of links, which have a second slash.
    fn name(&self) -> Option<ContainerName> {
        self.names.iter().find_map(|name| name.strip_prefix('/')?.parse().ok())
    }
}

impl<'a> DockerClient<'a> {
    /// Returns the machine's engine. One that root has stopped counts as absent, because connecting would make systemd
    /// start it.
    #[must_use]
    pub fn if_running(root: &'a Root) -> Option<Self> {
        let pid = std::fs::read_to_string(root.join("run/docker.pid")).ok()?.trim().parse().ok()?;
        // An engine that was killed leaves the file behind.
        let is_alive = pid > 0 && kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH);
        (is_alive && root.join("run/docker.sock").exists()).then_some(Self(root))
    }

    /// Returns the engine's version.
    pub async fn version(self) -> Result<String, Failure> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Versions {
            version: String,
        }
        Ok(self.get_json::<Versions>("/version").await?.map(|versions| versions.version).unwrap_or_default())
    }

    /// Returns the sorted names of all containers.
    pub async fn container_names(self) -> Result<Vec<ContainerName>, Failure> {
        let listed: Vec<NamedContainer> = self.get_json("/containers/json?all=1").await?.unwrap_or_default();
        let mut names: Vec<_> = listed.iter().filter_map(NamedContainer::name).collect();
        names.sort();
        Ok(names)
    }

    /// Returns the container with exactly this name. The engine would also match `db` as a prefix of another
    /// container's id.
    pub async fn inspect_container(self, name: &ContainerName) -> Result<Option<Container>, Failure> {
        let found: Option<Container> = self.get_json(&format!("/containers/{name}/json")).await?;
        Ok(found.filter(|container| container.name.strip_prefix('/') == Some(name.as_str())))
    }

    /// Streams a container's log with timestamps: the last `tail` entries, starting at `since_nanos` (nanoseconds).
    pub async fn stream_log(
        self,
        container: &Container,
        tail: Option<usize>,
        since_nanos: u64,
    ) -> Result<Incoming, Failure> {
        let (tail, seconds, nanos) = (
            tail.map_or_else(|| "all".to_owned(), |tail| tail.to_string()),
            since_nanos / 1_000_000_000,
            since_nanos % 1_000_000_000,
        );
        let path = format!(
            "/containers/{}/logs?stdout=1&stderr=1&timestamps=1&tail={tail}&since={seconds}.{nanos:09}",
            container.id
        );
        self.get(&path, None).await?.ok_or_else(|| Failure::new("the container has been removed"))
    }

    async fn get_json<T: DeserializeOwned>(self, path: &str) -> Result<Option<T>, Failure> {
        self.get_json_as(path, None).await
    }

    async fn get_json_as<T: DeserializeOwned>(self, path: &str, login: Option<&str>) -> Result<Option<T>, Failure> {
        let Some(body) = self.get(path, login).await? else { return Ok(None) };
        serde_json::from_slice(&collect_body(body).await?).or_failed("cannot read Docker's answer")
    }

    async fn get(self, path: &str, login: Option<&str>) -> Result<Option<Incoming>, Failure> {
        let stream = UnixStream::connect(self.0.join("run/docker.sock")).await.or_failed("cannot reach Docker")?;
        let request = Request::get(path).header("host", "docker");
        let request = login
            .into_iter()
            .fold(request, |request, login| request.header("x-registry-auth", login))
            .body(Vec::new())?;
        let response = Connection::start(Box::new(stream)).await?.send_streaming(request).await?;
        match response.status() {
            StatusCode::OK => Ok(Some(response.into_body())),
            StatusCode::NOT_FOUND => Ok(None),
            status => {
                let error: serde_json::Value =
                    serde_json::from_slice(&collect_body(response.into_body()).await?).unwrap_or_default();
                Err(Failure::new(format!(
                    "Docker refused: {}",
                    error.get("message").and_then(|text| text.as_str()).unwrap_or_else(|| status.as_str())
                )))
            }
        }
    }
}

async fn collect_body(body: Incoming) -> Result<Bytes, Failure> {
    read_body(body, JSON_MAX).await.or_failed("cannot read Docker's answer")
}
