//! The containers that belong to no stack, and which of them do not work.

use std::collections::BTreeMap;

use lucia_proto::base::names::ContainerName;
use lucia_proto::node::health::AreaHealth;
use tokio::time::timeout;

use super::monitor::{INSPECT_LIMIT, LIST_LIMIT, STOPPED_CODES, mark_crashing};
use super::restarts::RestartHistory;
use super::stored::{list_stacks, open_state, read_project};
use crate::docker::DockerClient;
use crate::docker::project::{ListedService, ServiceContainer};
use crate::host::root::Root;
use crate::systemd::program::DOCKER;

/// Containers that have ended and are inspected in one round.
const INSPECTED_MAX: usize = 64;

/// What earlier rounds have found.
#[derive(Debug, Default)]
pub struct OutsideWatch {
    restarts: BTreeMap<ContainerName, RestartHistory>,
    /// For each container that has ended, how it died, unless it was stopped.
    ends: BTreeMap<ContainerName, Option<String>>,
}

impl OutsideWatch {
    /// Returns the faults, and all of the engine's containers.
    pub async fn read_containers(&mut self, root: &Root) -> (AreaHealth, Vec<ListedService>) {
        let Some(docker) = DockerClient::if_running(root) else {
            return (AreaHealth { is_complete: !root.join(DOCKER).exists(), ..AreaHealth::default() }, Vec::new());
        };
        let Ok(Ok(all)) = timeout(LIST_LIMIT, docker.list_containers()).await else { return Default::default() };
        let project = |name| open_state(root, &name).and_then(|state| read_project(&state, &name)).unwrap_or(name);
        let projects = Vec::from_iter(list_stacks(root).into_iter().map(project));
        let is_watched = |container: &&ListedService| {
            !container.labels.is_one_off() && projects.iter().all(|it| it.as_str() != container.labels.project)
        };
        let mut outside = Vec::from_iter(all.iter().filter(is_watched).cloned());
        self.restarts.retain(|id, _| outside.iter().any(|container| container.id == *id));
        mark_crashing(docker, &mut outside, &mut self.restarts).await;
        let is_complete = self.inspect_ended(docker, &outside).await;
        let fault = |container: &ListedService| {
            let state = match container.state.as_str() {
                "restarting" => "keeps restarting".to_owned(),
                "running" if container.status.contains("(unhealthy)") => "is unhealthy".to_owned(),
                _ => self.ends.get(&container.id)?.clone()?,
            };
            Some((container.name()?.to_owned(), state))
        };
        (AreaHealth { is_complete, ..AreaHealth::complete(outside.iter().filter_map(fault)) }, all)
    }

    /// Returns whether the end of each is known now.
    async fn inspect_ended(&mut self, docker: DockerClient<'_>, containers: &[ListedService]) -> bool {
        // One whose first start has failed stays `created`.
        let is_created = |container: &ListedService| container.state == "created";
        let ended = Vec::from_iter(
            containers.iter().filter(|it| is_created(it) || it.exit_code().is_some_and(|code| code != 0)),
        );
        self.ends.retain(|id, _| ended.iter().any(|container| container.id == *id));
        // One that has just ended may have run again since the last round.
        let (known, new): (Vec<&ListedService>, Vec<_>) = ended.iter().partition(|it| self.ends.contains_key(&it.id));
        let again = known.into_iter().filter(|it| is_created(it) || it.status.contains("second"));
        for container in new.into_iter().chain(again).take(INSPECTED_MAX) {
            let Ok(Ok(found)) = timeout(INSPECT_LIMIT, docker.inspect_service(&container.id)).await else { break };
            self.ends.insert(container.id.clone(), found.as_ref().and_then(cause_of_death));
        }
        self.ends.len() == ended.len()
    }
}

fn cause_of_death(container: &ServiceContainer) -> Option<String> {
    let (state, policy) = (&container.state, container.host_config.restart_policy.name.as_str());
    // Docker would have restarted these, so someone has stopped them, whatever code they ended with.
    let is_stopped = matches!(policy, "always" | "unless-stopped");
    // A shell ends with the code of its last command.
    let is_shell = container.config.open_stdin;
    if !state.error.is_empty() {
        Some("did not start".to_owned())
    } else if is_stopped || is_shell || state.exit_code == 0 {
        None
    } else if state.oom_killed {
        Some("was killed for lack of memory".to_owned())
    } else {
        (!STOPPED_CODES.contains(&state.exit_code)).then(|| format!("exited with code {}", state.exit_code))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_that_was_stopped_has_not_died() {
        for (code, policy, detail, expected) in [
            (1, "no", "", Some("exited with code 1")),
            (139, "on-failure", "", Some("exited with code 139")),
            (137, "no", "oom", Some("was killed for lack of memory")),
            (128, "always", "error", Some("did not start")),
            (0, "no", "", None),
            (137, "no", "", None),
            (143, "on-failure", "", None),
            (1, "unless-stopped", "", None),
            (127, "no", "shell", None),
        ] {
            let container = json!({
                "Id": "a", "Image": "", "HostConfig": {"RestartPolicy": {"Name": policy}},
                "Config": {"Image": "", "Labels": null, "OpenStdin": detail == "shell"},
                "State": {
                    "Status": "exited", "ExitCode": code, "StartedAt": "", "OOMKilled": detail == "oom",
                    "Error": if detail == "error" { "port is already allocated" } else { "" },
                },
            });
            let found = cause_of_death(&serde_json::from_value(container).unwrap());
            assert_eq!(found.as_deref(), expected, "{code} {policy} {detail}");
        }
    }
}
