//! What the daemon reports about stacks. It compares what their last jobs left with one list of Docker's containers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_proto::base::bounded::Text;
use lucia_proto::base::names::ContainerName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{MountState, MountStatus, ServiceState, ServiceStatus, StackState, StackStatus};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};

use super::changes::FileComparison;
use super::record::{StackSummary, TargetState};
use super::registry::ImageCheck;
use super::restarts::RestartHistory;
use super::stored::{StateFile as _, list_stacks, open_state, read_project};
use crate::docker::DockerClient;
use crate::docker::project::ListedService;
use crate::host::root::Root;

pub(super) const LIST_LIMIT: Duration = Duration::from_secs(10);
/// Docker does not describe a container while it waits for that container's share.
pub(super) const INSPECT_LIMIT: Duration = Duration::from_secs(2);
/// Containers of one stack that are inspected in one round.
const INSPECTED_MAX: usize = 8;
/// A share inside a stack's directory may hang.
const COMPARE_LIMIT: Duration = Duration::from_secs(2);
/// The exit codes of a program that ends because `docker stop` has signaled it.
pub(super) const STOPPED_CODES: [i32; 4] = [0, 130, 137, 143];

/// The stacks of this node.
#[derive(Debug, Default)]
pub struct StackSurvey {
    /// What is reported, by name.
    pub stacks: Vec<StackStatus>,
    /// The containers that Docker could not start because a share was unreachable. It does not try them again.
    pub to_retry: Vec<ContainerName>,
}

/// What a survey needs of those before it.
#[derive(Debug, Default)]
pub struct SurveyMemory {
    restarts: BTreeMap<ContainerName, RestartHistory>,
    files: FileComparison,
    /// A comparison that has not ended yet.
    comparing: Option<JoinHandle<FileComparison>>,
}

impl SurveyMemory {
    /// Until a comparison ends, nothing is known about any file.
    async fn compare_files(&mut self, root: &Root) {
        let (before, root) = (std::mem::take(&mut self.files), root.clone());
        let mut comparing = self.comparing.take().unwrap_or_else(|| spawn_blocking(move || before.repeat(&root)));
        match timeout(COMPARE_LIMIT, &mut comparing).await {
            Ok(compared) => self.files = compared.unwrap_or_default(),
            Err(_) => self.comparing = Some(comparing),
        }
    }
}

/// For each stack, when its images were last checked, and what that found.
pub type ImageChecks = BTreeMap<StackName, (UnixTime, ImageCheck)>;

/// A container that waits for a share.
#[derive(Debug)]
struct BlockedContainer {
    id: ContainerName,
    /// Docker's error, which can quote a password. Absent while Docker is still trying.
    error: Option<String>,
}

/// Looks at all stacks. `changing` names those with a queued or running job.
pub async fn survey_stacks(
    root: &Root,
    changing: &BTreeSet<String>,
    checks: &ImageChecks,
    memory: &mut SurveyMemory,
) -> StackSurvey {
    let (names, mut survey) = (list_stacks(root), StackSurvey::default());
    if names.is_empty() {
        return survey;
    }
    let docker = DockerClient::if_running(root);
    let all = match docker {
        Some(docker) => timeout(LIST_LIMIT, docker.list_services()).await.ok().and_then(Result::ok),
        None => None,
    };
    memory.restarts.retain(|id, _| all.as_ref().is_none_or(|all| all.iter().any(|container| container.id == *id)));
    memory.compare_files(root).await;
    for name in names {
        let read = |state| Ok((StackSummary::read(&state)?.unwrap_or_default(), read_project(&state, &name)?));
        let (summary, project) = open_state(root, &name).and_then(read).ok().unzip();
        let is_own =
            |container: &&ListedService| project.as_ref().is_some_and(|it| it.as_str() == container.labels.project);
        let mut containers: Option<Vec<_>> = all.as_ref().map(|all| all.iter().filter(is_own).cloned().collect());
        let (is_changing, mut blocked) = (changing.contains(name.as_str()), Vec::new());
        if let (Some(docker), Some(summary), Some(containers), false) = (docker, &summary, &mut containers, is_changing)
        {
            mark_crashing(docker, containers, &mut memory.restarts).await;
            blocked = find_blocked_containers(docker, summary, containers).await;
        }
        let check = checks.get(&name);
        let mut status =
            assess_stack(name, summary.as_ref(), containers.as_deref(), &blocked, check.map(|(_, check)| check));
        if status.revision.is_some() {
            status.project = project.filter(|project| *project != status.name);
            status.changed_files = memory.files.changed.get(&status.name).map(|files| files.iter().cloned().collect());
            status.images_checked_at = check.map(|(at, _)| *at);
        }
        if is_changing {
            (status.state, status.failure) = (StackState::Changing, None);
        }
        survey.stacks.push(status);
        survey.to_retry.extend(blocked.into_iter().filter(|one| one.error.is_some()).map(|one| one.id));
    }
    survey
}

pub(super) async fn mark_crashing(
    docker: DockerClient<'_>,
    containers: &mut [ListedService],
    known: &mut BTreeMap<ContainerName, RestartHistory>,
) {
    // The youngest first: they may have crashed since the last survey.
    let mut started = Vec::from_iter(containers.iter().filter(|container| container.has_just_started()));
    started.sort_by_key(|container| !container.is_in_first_minute());
    for ListedService { id, .. } in started.into_iter().take(4 * INSPECTED_MAX) {
        let Ok(Ok(found)) = timeout(INSPECT_LIMIT, docker.inspect_service(id)).await else { break };
        let observe = |count| (id.clone(), RestartHistory::observe(known.get(id).copied(), count, Instant::now()));
        let observed = found.map(|found| found.restart_count).map(observe);
        known.extend(observed);
    }
    for container in containers.iter_mut().filter(|container| container.state == "running") {
        if known.get(&container.id).is_some_and(|it| it.is_crashing(container.is_in_first_minute(), Instant::now())) {
            "restarting".clone_into(&mut container.state);
        }
    }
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
    check: Option<&ImageCheck>,
) -> StackStatus {
    let (mut services, mut mounts) = (Vec::new(), Vec::new());
    let state = match (summary, summary.map(|summary| summary.target), containers) {
        (Some(summary), ..) if summary.has_attempt => {
            services = assess_services(summary, containers.unwrap_or_default(), blocked, check);
            StackState::Interrupted
        }
        (_, Some(TargetState::NotDeployed), _) => StackState::NotDeployed,
        (_, Some(TargetState::Removed), _) => StackState::Removed,
        (Some(summary), Some(target), Some(containers)) => {
            services = assess_services(summary, containers, blocked, check);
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
        project: None,
        state,
        revision: summary.and_then(|summary| summary.revision.clone()),
        previous: summary.and_then(|summary| summary.previous.clone()),
        history: summary.iter().flat_map(|summary| &summary.history).cloned().collect(),
        changed_files: None,
        images_checked_at: None,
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
    check: Option<&ImageCheck>,
) -> Vec<ServiceStatus> {
    let mut services = Vec::new();
    let mut add = |name: &str, found: Option<&ListedService>, state| {
        // Docker lists an id in place of a name that has moved.
        let listed = found
            .map(|found| &found.image)
            .filter(|image| image.contains(|c: char| !c.is_ascii_hexdigit()) && !image.starts_with("sha256:"));
        let image = listed.or_else(|| summary.images.get(name)).and_then(|image| Text::from_str_lossy(image));
        let checked = check.and_then(|check| check.services.get(name));
        let image_state =
            checked.filter(|(id, _)| found.is_some_and(|found| found.image_id == *id)).map(|(_, state)| *state);
        let container = found.and_then(ListedService::name).and_then(Text::from_str_lossy);
        services.extend(Text::from_str_lossy(name).map(|name| ServiceStatus {
            name,
            container,
            state,
            image,
            image_state,
        }));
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
            // The stopped container of a dropped service may stay for a rollback.
            _ if !summary.services.contains_key(&container.labels.service) => continue,
            ("paused", _) => ServiceState::Stopped,
            (_, Some(0)) if summary.services.get(&container.labels.service) == Some(&true) => ServiceState::Finished,
            (_, Some(code)) if STOPPED_CODES.contains(&code) => ServiceState::Stopped,
            _ => ServiceState::Failed,
        };
        add(&container.labels.service, Some(container), state);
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
                "schemaVersion": 2, "target": target, "hasAttempt": false, "shares": [],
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
                assess_stack(name(), Some(&summary), Some(&containers), &[], None).state,
                expected,
                "{target} {id} {text}"
            );
            assert_eq!(assess_stack(name(), None, Some(&containers), &[], None).state, Unknown);
            let without_docker = assess_stack(name(), Some(&summary), None, &[], None).state;
            assert_eq!(without_docker, if matches!(expected, Removed | NotDeployed) { expected } else { Unknown });
        }
    }
}
