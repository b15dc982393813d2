//! What the daemon reports about stacks. It compares what their last jobs left with one list of Docker's containers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_durable::{DirRules, PrivateDir};
use lucia_proto::base::bounded::Text;
use lucia_proto::base::names::ContainerName;
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{MountState, MountStatus, ServiceState, ServiceStatus, StackState, StackStatus};
use tokio::time::timeout;

use super::directory::{list_stacks, state_path};
use super::record::{StackSummary, TargetState};
use crate::docker::DockerClient;
use crate::docker::project::ListedService;
use crate::host::root::Root;

const LIST_LIMIT: Duration = Duration::from_secs(10);
/// Docker does not describe a container while it waits for that container's share.
const INSPECT_LIMIT: Duration = Duration::from_secs(2);
/// Containers of one stack that are inspected in one round.
const INSPECTED_MAX: usize = 8;
/// The exit codes of a program that ends because `docker stop` has signaled it.
const STOPPED_CODES: [i32; 4] = [0, 130, 137, 143];

/// The stacks of this node.
#[derive(Debug, Default)]
pub struct StackSurvey {
    /// What is reported, by name.
    pub stacks: Vec<StackStatus>,
    /// The containers that Docker could not start because a share was unreachable. It does not try them again.
    pub to_retry: Vec<ContainerName>,
    /// What the next survey needs of this one.
    pub restarts: RestartCounts,
}

/// For each container that has not run for long, Docker's count of its restarts when a survey first saw that.
pub type RestartCounts = BTreeMap<ContainerName, u64>;

/// A container that waits for a share.
#[derive(Debug)]
struct BlockedContainer {
    id: ContainerName,
    /// Docker's error, which can quote a password. Absent while Docker is still trying.
    error: Option<String>,
}

/// Looks at all stacks. `changing` names those with a queued or running job.
pub async fn survey_stacks(root: &Root, changing: &BTreeSet<String>, earlier: &RestartCounts) -> StackSurvey {
    let (names, mut survey) = (list_stacks(root), StackSurvey::default());
    let docker = DockerClient::if_running(root).filter(|_| !names.is_empty());
    let all = match docker {
        Some(docker) => timeout(LIST_LIMIT, docker.list_services()).await.ok().and_then(Result::ok),
        None => None,
    };
    for name in names {
        let state = PrivateDir::open(&state_path(root, &name), DirRules::private()).ok();
        let summary = state.and_then(|state| StackSummary::read(&state).ok());
        let is_own = |container: &&ListedService| container.labels.project == name.as_str();
        let mut containers: Option<Vec<_>> = all.as_ref().map(|all| all.iter().filter(is_own).cloned().collect());
        let (is_changing, mut blocked) = (changing.contains(name.as_str()), Vec::new());
        if let (Some(docker), Some(summary), Some(containers), false) = (docker, &summary, &mut containers, is_changing)
        {
            survey.restarts.extend(mark_restart_loops(docker, containers, earlier).await);
            blocked = find_blocked_containers(docker, summary, containers).await;
        }
        let mut status = assess_stack(name, summary.as_ref(), containers.as_deref(), &blocked);
        if is_changing {
            (status.state, status.failure) = (StackState::Changing, None);
        }
        survey.stacks.push(status);
        survey.to_retry.extend(blocked.into_iter().filter(|one| one.error.is_some()).map(|one| one.id));
    }
    survey
}

/// Docker restarts a container at once if it has run for ten seconds, so a survey would hardly ever see that.
async fn mark_restart_loops(
    docker: DockerClient<'_>,
    containers: &mut [ListedService],
    earlier: &RestartCounts,
) -> RestartCounts {
    let unstable = containers.iter().filter(|container| container.state != "running" || container.has_just_started());
    let mut counts: RestartCounts = unstable.filter_map(|one| Some((one.id.clone(), *earlier.get(&one.id)?))).collect();
    for container in containers.iter_mut().filter(|container| container.has_just_started()).take(INSPECTED_MAX) {
        if let Ok(Ok(Some(found))) = timeout(INSPECT_LIMIT, docker.inspect_service(&container.id)).await {
            // A start by hand resets the count.
            let first = earlier.get(&container.id).map_or(found.restart_count, |first| found.restart_count.min(*first));
            counts.insert(container.id.clone(), first);
            // A minute is less than an alert's delay, so a service that only waits for its database at boot raises none.
            if found.restart_count > first && container.is_in_first_minute() {
                "restarting".clone_into(&mut container.state);
            }
        }
    }
    counts
}

async fn find_blocked_containers(
    docker: DockerClient<'_>,
    summary: &StackSummary,
    containers: &[ListedService],
) -> Vec<BlockedContainer> {
    let may_be_blocked = |container: &&ListedService| {
        summary.target == TargetState::Running
            && !summary.has_attempt
            && matches!(container.state.as_str(), "created" | "exited")
            && summary.containers.contains_key(&container.id)
            && summary.shares.iter().any(|share| share.services.contains(&container.labels.service))
    };
    let mut blocked = Vec::new();
    for ListedService { id, .. } in containers.iter().filter(may_be_blocked).take(INSPECTED_MAX) {
        match timeout(INSPECT_LIMIT, docker.inspect_service(id)).await {
            // A start that succeeds clears the error, so a container that was stopped by hand has none.
            Ok(Ok(Some(found))) if found.state.error.contains("mounting volume") => {
                blocked.push(BlockedContainer { id: id.clone(), error: Some(found.state.error) });
            }
            Ok(_) => {}
            Err(_) => blocked.push(BlockedContainer { id: id.clone(), error: None }),
        }
    }
    blocked
}

/// `summary` and `containers` are absent if they could not be read.
fn assess_stack(
    name: StackName,
    summary: Option<&StackSummary>,
    containers: Option<&[ListedService]>,
    blocked: &[BlockedContainer],
) -> StackStatus {
    let (mut services, mut mounts) = (Vec::new(), Vec::new());
    let state = match (summary, summary.map(|summary| summary.target), containers) {
        (Some(summary), ..) if summary.has_attempt => {
            services = assess_services(summary, containers.unwrap_or_default(), blocked);
            StackState::Interrupted
        }
        (_, Some(TargetState::NotDeployed), _) => StackState::NotDeployed,
        (_, Some(TargetState::Removed), _) => StackState::Removed,
        (Some(summary), Some(target), Some(containers)) => {
            services = assess_services(summary, containers, blocked);
            mounts = assess_mounts(summary, containers, blocked);
            match (target, services.first().map(|worst| worst.state)) {
                (TargetState::Stopped, _) if containers.iter().any(ListedService::is_running) => {
                    StackState::ChangedByHand
                }
                (TargetState::Stopped, _) => StackState::Stopped,
                (_, Some(ServiceState::Failed | ServiceState::Restarting | ServiceState::Unhealthy)) => {
                    StackState::Unhealthy
                }
                (_, Some(ServiceState::Missing | ServiceState::Replaced | ServiceState::Stopped)) => {
                    StackState::ChangedByHand
                }
                (_, Some(ServiceState::Starting)) => StackState::Starting,
                (_, Some(ServiceState::Running | ServiceState::Finished) | None) => StackState::Healthy,
            }
        }
        _ => StackState::Unknown,
    };
    StackStatus {
        name,
        state,
        revision: summary.and_then(|summary| summary.revision.clone()),
        previous: summary.and_then(|summary| summary.previous.clone()),
        failure: summary.and_then(|summary| summary.failure.clone()),
        services: services.into_iter().collect(),
        mounts: mounts.into_iter().collect(),
    }
}

/// Returns the services, the worst first.
fn assess_services(
    summary: &StackSummary,
    containers: &[ListedService],
    blocked: &[BlockedContainer],
) -> Vec<ServiceStatus> {
    let mut services = Vec::new();
    let mut add = |name: &str, container: Option<&str>, state| {
        let container = container.and_then(Text::from_str_lossy);
        services.extend(Text::from_str_lossy(name).map(|name| ServiceStatus { name, container, state }));
    };
    for container in containers {
        let state = match (container.state.as_str(), container.exit_code()) {
            _ if !summary.has_attempt && !summary.containers.contains_key(&container.id) => ServiceState::Replaced,
            _ if blocked.iter().any(|one| one.id == container.id) => ServiceState::Failed,
            ("running", _) if container.status.contains("(unhealthy)") => ServiceState::Unhealthy,
            ("running", _) if container.status.contains("(health: starting)") => ServiceState::Starting,
            ("running", _) => ServiceState::Running,
            ("restarting", _) => ServiceState::Restarting,
            // The summary does not describe the revision that is being started.
            ("created", _) if summary.has_attempt => ServiceState::Starting,
            _ if summary.has_attempt || summary.target == TargetState::Stopped => ServiceState::Stopped,
            // A failed deploy keeps the stopped containers of the services that it has dropped.
            _ if !summary.services.contains_key(&container.labels.service) => continue,
            ("paused", _) => ServiceState::Stopped,
            (_, Some(0)) if summary.services.get(&container.labels.service) == Some(&true) => ServiceState::Finished,
            (_, Some(code)) if STOPPED_CODES.contains(&code) => ServiceState::Stopped,
            _ => ServiceState::Failed,
        };
        add(&container.labels.service, container.name(), state);
    }
    for name in summary.services.keys().filter(|_| !summary.has_attempt) {
        let made = summary.containers.values().filter(|service| *service == name).count();
        let found = containers.iter().filter(|container| container.labels.service == *name).count();
        if found < made.max(1) {
            add(name, None, if made == 0 { ServiceState::Failed } else { ServiceState::Missing });
        }
    }
    services.sort_by(|one, other| {
        (one.state, &one.name, &one.container).cmp(&(other.state, &other.name, &other.container))
    });
    services
}

fn assess_mounts(
    summary: &StackSummary,
    containers: &[ListedService],
    blocked: &[BlockedContainer],
) -> Vec<MountStatus> {
    let mut mounts = Vec::new();
    for share in &summary.shares {
        let mut users = containers.iter().filter(|container| share.services.contains(&container.labels.service));
        let is_blocked = |user: &ListedService| {
            let names_it = |error: &String| error.contains(&format!("/{}/", share.volume));
            blocked.iter().any(|one| one.id == user.id && one.error.as_ref().is_none_or(names_it))
        };
        let state = if users.clone().any(is_blocked) {
            MountState::Unreachable
        } else if users.any(ListedService::is_running) {
            MountState::Mounted
        } else {
            MountState::Unused
        };
        mounts.extend(Text::from_str_lossy(&share.name).map(|name| MountStatus { name, state }));
    }
    mounts.sort_by_key(|mount| mount.state != MountState::Unreachable);
    mounts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn state_follows_from_the_order_and_the_containers() {
        use StackState::{ChangedByHand, Healthy, NotDeployed, Removed, Starting, Stopped, Unhealthy, Unknown};
        for (target, id, service, state, text, expected) in [
            ("running", "a1", "web", "running", "Up 2 hours", Healthy),
            ("running", "a1", "web", "running", "Up 2 hours (healthy)", Healthy),
            ("running", "a1", "web", "running", "Up 2 seconds (health: starting)", Starting),
            ("running", "a1", "web", "running", "Up 2 hours (unhealthy)", Unhealthy),
            ("running", "a1", "web", "restarting", "Restarting (1) 2 seconds ago", Unhealthy),
            ("running", "a1", "web", "exited", "Exited (3) 2 seconds ago", Unhealthy),
            ("running", "a1", "web", "created", "Created", Unhealthy),
            ("running", "a1", "web", "a-later-state", "", Unhealthy),
            ("running", "a1", "web", "exited", "Exited (0) 2 seconds ago", ChangedByHand),
            ("running", "a1", "web", "exited", "Exited (137) 2 seconds ago", ChangedByHand),
            ("running", "a1", "web", "paused", "Up 2 hours (Paused)", ChangedByHand),
            ("running", "b2", "web", "running", "Up 2 hours", ChangedByHand),
            ("running", "b2", "other", "running", "Up 2 hours", ChangedByHand),
            ("stopped", "a1", "web", "exited", "Exited (3) 2 seconds ago", Stopped),
            ("stopped", "a1", "web", "running", "Up 2 hours", ChangedByHand),
            ("removed", "b2", "web", "running", "Up 2 hours", Removed),
            ("not-deployed", "b2", "web", "running", "Up 2 hours", NotDeployed),
        ] {
            let summary = json!({
                "schemaVersion": 1, "target": target, "hasAttempt": false, "shares": [],
                "containers": {"a1": "web", "a2": "migrate"}, "services": {"web": false, "migrate": true},
            });
            let listed = |id, service, state, text| -> ListedService {
                let labels = json!({"com.docker.compose.service": service});
                let container = json!({"Id": id, "Names": [], "State": state, "Status": text, "Labels": labels});
                serde_json::from_value(container).unwrap()
            };
            let (summary, name) = (serde_json::from_value(summary).unwrap(), || "shop".parse().unwrap());
            let containers = [listed(id, service, state, text), listed("a2", "migrate", "exited", "Exited (0) now")];
            assert_eq!(
                assess_stack(name(), Some(&summary), Some(&containers), &[]).state,
                expected,
                "{target} {id} {text}"
            );
            assert_eq!(assess_stack(name(), None, Some(&containers), &[]).state, Unknown);
            let without_docker = assess_stack(name(), Some(&summary), None, &[]).state;
            assert_eq!(without_docker, if matches!(expected, Removed | NotDeployed) { expected } else { Unknown });
        }
    }
}
