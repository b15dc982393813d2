//! `containers`: lists the Docker engine's containers.

use lucia_daemon::failure::Failure;
use lucia_proto::base::bounded::{Counted, Text};
use lucia_proto::base::names::ContainerName;
use lucia_proto::node::services::{ContainerList, ContainerState, LISTED_MAX};

use crate::docker::{Container, DockerClient};
use crate::host::root::Root;

pub(super) async fn list_containers(root: &Root) -> Result<ContainerList, Failure> {
    let Some(engine) = DockerClient::if_running(root) else { return Ok(ContainerList { containers: None }) };
    let (Counted::<_, LISTED_MAX> { count, first }, mut states) =
        (engine.container_names().await?.into_iter().collect(), Vec::new());
    for name in first.iter() {
        states.extend(engine.inspect_container(name).await?.and_then(|container| container_state(name, container)));
    }
    Ok(ContainerList { containers: Some(Counted { count, first: states.into_iter().collect() }) })
}

fn container_state(
    name: &ContainerName,
    Container { restart_count, state, config, .. }: Container,
) -> Option<ContainerState> {
    Some(ContainerState {
        name: Text::from_str_lossy(name.as_str())?,
        image: Text::from_str_lossy(&config.image)?,
        state: Text::from_str_lossy(&state.status)?,
        health: state.health.and_then(|health| Text::from_str_lossy(&health.status)),
        restarts: restart_count,
        project: config.labels.and_then(|labels| Text::from_str_lossy(&labels.project?)),
    })
}
