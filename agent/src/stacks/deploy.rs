//! The steps of a deploy: prepare, write the files, start, wait until healthy, and otherwise roll back once.
//!
//! Preparing changes nothing that runs. Each later phase is saved in `.state/NAME/deploy.json` before it begins, and can
//! be repeated, so after a crash [`Stack::resume`] ends on the new revision or the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirRules, PrivateDir};
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::names::StackName;
use tokio::time::{Instant, sleep, timeout};

use super::compose::{Compose, DeployError};
use super::directory::{FilePlan, FilePlanError, Overwrite, StackDirectory, is_adopted_by_another, state_path};
use super::health::{StackHealth, assess};
use super::outcome::{FailureCause, Refusal, StackOutcome, StepFailure};
use super::project::Project;
use super::record::{
    Attempt, DatedOrder, DeployOptions, DeployPhase, Revision, SavedTags, StackRecord, StackSummary, TargetState,
};
use super::tampering::{find_escaping_source, find_foreign_control};
use crate::docker::DockerClient;
use crate::docker::project::ServiceContainer;
use crate::host::error_chain;
use crate::host::root::Root;

/// How long all services must work without a restart.
const STABLE_FOR: Duration = Duration::from_secs(10);
const HEALTH_POLL: Duration = Duration::from_millis(250);
/// Added while a service is failing, because each look then reads the node's orders.
const FAILING_POLL: Duration = Duration::from_millis(750);
const DOCKER_LIMIT: Duration = Duration::from_secs(30);
const DOCKER_DOWN: &str = "Docker is not running; start it on the node with systemctl start docker, or install it with luciactl stack install-runtime";

/// One stack on this node, locked against other processes.
///
/// A method fails if the disk or Docker does. That is no verdict on a revision: call [`Self::resume`] later.
pub struct Stack {
    root: Root,
    name: StackName,
    pub(super) directory: StackDirectory,
    pub(super) compose: Compose,
    pub(super) record: StackRecord,
    has_later_order: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Stack {
    /// Opens a stack, and creates its directory if it is new.
    pub fn open(root: &Root, name: &StackName) -> Result<Self, Failure> {
        let mut directory = StackDirectory::open(root, name)?;
        let record = StackRecord::read(directory.state_dir())?;
        if record.target != TargetState::NotDeployed && !directory.is_adopted() {
            directory.set_adopted(record.adopted.as_deref())?;
        }
        record.refresh_summary(directory.state_dir());
        let compose = Compose::new(name, &directory);
        Ok(Self {
            root: root.clone(),
            name: name.clone(),
            directory,
            compose,
            record,
            has_later_order: Box::new(|| false),
        })
    }

    /// Ends an order for a stack that cannot be opened, and adds that to the node's report if it can.
    pub fn fail_unopened(root: &Root, name: &StackName, order: DatedOrder, error: &Failure) -> StackOutcome {
        // An earlier run of the job may have changed containers.
        let outcome = StackOutcome::Incomplete(FailureCause::Node(error_chain(&**error)).into());
        if let Ok(state) = PrivateDir::open(&state_path(root, name), DirRules::private())
            && let Ok(mut summary) = StackSummary::read(&state)
        {
            summary.failure = outcome.to_reported_failure(order.id);
            summary.write_or_warn(&state);
        }
        outcome
    }

    /// Makes a deploy give up on a failing service as soon as this returns true, instead of at its timeout.
    pub fn give_way_when(&mut self, has_later_order: impl Fn() -> bool + Send + Sync + 'static) {
        self.has_later_order = Box::new(has_later_order);
    }

    /// Returns the revision that the last finished deploy has left in place.
    #[must_use]
    pub fn current_revision(&self) -> Option<Digest> {
        self.record.current.as_ref().map(|current| current.id)
    }

    /// Returns each image name of the current revision with its id, if that revision became healthy.
    #[must_use]
    pub fn current_images(&self) -> BTreeMap<String, String> {
        self.record.current.as_ref().and_then(|current| current.healthy_images.clone()).unwrap_or_default()
    }

    /// Returns the revision that the node had before this date, and whether that is still the current one.
    #[must_use]
    pub fn revision_before(&self, date: UnixTime) -> Option<(Digest, bool)> {
        let (current, previous) = (self.record.current.iter(), self.record.previous.iter());
        let mut revisions = current.map(|it| (it, true)).chain(previous.map(|it| (it, false)));
        revisions.find(|(revision, _)| revision.order.signed_at < date).map(|(it, is_current)| (it.id, is_current))
    }

    /// Returns whether a deploy has begun to change files or containers, and has not ended.
    #[must_use]
    pub const fn is_interrupted(&self) -> bool {
        self.record.attempt.is_some()
    }

    /// Returns how this order has ended, if it is the last one that did.
    #[must_use]
    pub fn outcome_of(&self, order: DatedOrder) -> Option<StackOutcome> {
        self.record.last_order.clone().filter(|(id, _)| *id == order.id).map(|(_, outcome)| outcome)
    }

    /// Keeps a revision's archive for an update or a rollback.
    pub fn store_archive(&self, id: Digest, bytes: &[u8]) -> Result<(), Failure> {
        self.directory.store_archive(id, bytes)
    }

    /// Returns an archive that was kept, and that still has its hash.
    pub fn read_archive(&self, id: Digest) -> Result<Vec<u8>, Failure> {
        self.directory.read_archive(id)
    }

    /// Starts the log of a new order.
    pub fn clear_log(&self) {
        self.compose.clear_log();
    }

    /// Returns the end of what Compose has printed for the last order, which can quote secrets.
    #[must_use]
    pub fn read_log(&self) -> Option<Vec<u8>> {
        self.compose.read_log()
    }

    /// Returns the running services that Docker may not start after a reboot, except one-time services.
    pub async fn services_without_restart_policy(&self) -> Vec<String> {
        let mut containers = self.containers().await.unwrap_or_default();
        containers.retain(|one| {
            one.state.status == "running" && matches!(&*one.host_config.restart_policy.name, "" | "no" | "on-failure")
        });
        let mut services: BTreeSet<_> = containers.into_iter().map(|one| one.config.labels.service).collect();
        for (name, service) in self.record.current.iter().flat_map(|current| &current.project.services) {
            if service.is_declared_one_time() {
                services.remove(name);
            }
        }
        services.into_iter().collect()
    }

    /// Deploys a revision whose archive has the SHA-256 `id`. `commit` is awaited before any file or container changes.
    pub async fn deploy(
        &mut self,
        order: DatedOrder,
        id: Digest,
        files: &StackFiles,
        options: DeployOptions,
        commit: impl Future<Output = Result<(), Failure>>,
    ) -> Result<StackOutcome, Failure> {
        self.begin_order().await?;
        let (project, plan) = match self.prepare(files, options).await {
            Ok(prepared) => prepared,
            Err(error) => {
                let failure = self.classify_error(error).await?;
                self.restore_tags().await?;
                return Ok(self.fail(order, failure));
            }
        };
        let store_copies = |()| self.directory.store_signed_copies(files, &project.mount_sources().collect());
        if let Err(error) = commit.await.and_then(store_copies) {
            self.restore_tags().await?;
            return Err(error);
        }
        let env = files.get(".env").map(|env| Base64::truncated(&env.bytes)).unwrap_or_default();
        self.switch_to(order, Revision { id, order, project, env, healthy_images: None }, plan, options).await
    }

    /// Like [`Self::deploy`], for the previous revision with the images that it had. `files` are that revision's.
    pub async fn deploy_previous(
        &mut self,
        order: DatedOrder,
        files: &StackFiles,
        options: DeployOptions,
        commit: impl Future<Output = Result<(), Failure>>,
    ) -> Result<StackOutcome, Failure> {
        self.begin_order().await?;
        let Some(previous) = self.record.previous.clone() else {
            return Ok(self.fail(order, FailureCause::NoPreviousRevision));
        };
        if self.has_foreign_project().await? {
            return Ok(self.fail(order, self.foreign_project_cause()));
        }
        match self.check_mounts(&previous.project).and_then(|()| self.plan_files(files, options)) {
            Ok(plan) => {
                commit.await?;
                self.switch_to(order, previous, plan, options).await
            }
            Err(error) => Ok(self.fail(order, self.classify_error(error).await?)),
        }
    }

    /// Finishes a deploy that was interrupted, if there is one.
    pub async fn resume(&mut self) -> Result<Option<StackOutcome>, Failure> {
        match (self.record.attempt.clone(), self.record.target) {
            (Some(attempt), _) => return self.finish(attempt).await.map(Some),
            // Root has removed a damaged record, or a removal was cut off and will be repeated.
            (None, TargetState::NotDeployed | TargetState::Removed) => self.directory.abort()?,
            // An attempt is saved before its change begins and cleared after that is undone, so an open change has won.
            (None, TargetState::Running | TargetState::Stopped) => self.directory.commit()?,
        }
        Ok(None)
    }

    /// Ends an order that has changed no container. On a full disk, only its job reports that.
    pub fn fail(&mut self, order: DatedOrder, failure: impl Into<StepFailure>) -> StackOutcome {
        self.end_with(order, StackOutcome::NotStarted(failure.into()))
    }

    /// Records how an order has ended, if there is room for that.
    pub fn end_with(&mut self, order: DatedOrder, outcome: StackOutcome) -> StackOutcome {
        let _ = self.save(StackRecord { last_order: Some((order.id, outcome.clone())), ..self.record.clone() });
        outcome
    }

    /// Ends an order that has nothing to do, so that the failure of an earlier one is no longer reported.
    pub fn leave_unchanged(&mut self, order: DatedOrder) -> Result<StackOutcome, Failure> {
        self.save(StackRecord { last_order: Some((order.id, StackOutcome::Unchanged)), ..self.record.clone() })?;
        Ok(StackOutcome::Unchanged)
    }

    pub(super) async fn begin_order(&mut self) -> Result<(), Failure> {
        self.resume().await?;
        self.clear_log();
        self.restore_tags().await?;
        // A project whose adoption has failed is still someone else's, and a removed stack still has its data.
        if self.record.target == TargetState::NotDeployed {
            // If files were deployed there, root has only removed a damaged record.
            if !self.directory.has_deployed_files() {
                self.move_to(None)?;
            }
            if self.record.started_at.is_some() {
                self.save(StackRecord { target: TargetState::Removed, ..self.record.clone() })?;
            }
        }
        Ok(())
    }

    /// Undoes the pulls and builds of a deploy that has not started its revision. Another would start those images.
    pub async fn restore_tags(&self) -> Result<(), Failure> {
        let Some(saved) = SavedTags::read(self.directory.state_dir())?.filter(|_| !self.is_interrupted()) else {
            return Ok(());
        };
        self.containers().await?;
        for (tag, id) in &saved.tags {
            match id {
                Some(id) if self.compose.tag_image(id, tag).await.is_ok() => {}
                _ => self.compose.untag_image(tag).await,
            }
        }
        // Those commands also fail if Docker has stopped.
        self.containers().await?;
        SavedTags::remove(self.directory.state_dir())
    }

    fn move_to(&mut self, adopted: Option<&str>) -> Result<(), Failure> {
        self.directory.set_adopted(adopted)?;
        self.compose = Compose::new(&self.name, &self.directory);
        Ok(())
    }

    async fn switch_to(
        &mut self,
        order: DatedOrder,
        revision: Revision,
        plan: FilePlan,
        options: DeployOptions,
    ) -> Result<StackOutcome, Failure> {
        let previous = &self.record.current.as_ref().unwrap_or(&revision).project;
        let changed = plan.changed_paths().cloned().collect();
        let users = revision.project.services_to_recreate(previous, self.directory.path(), &changed);
        let recreate = users.into_iter().map(str::to_owned).chain(self.record.recreate.clone()).collect();
        let attempt = Attempt { order, revision, options, recreate, phase: DeployPhase::Writing };
        self.save_attempt(&attempt)?;
        if let Err(error) = self.directory.begin(plan) {
            self.compose.log(&error_chain(&*error));
        }
        self.finish(attempt).await
    }

    fn plan_files(&self, files: &StackFiles, options: DeployOptions) -> Result<FilePlan, DeployError> {
        let overwrite = match (options.overwrite, options.adopt && self.directory.is_adopted()) {
            (false, _) => Overwrite::Nothing,
            (true, false) => Overwrite::Changed,
            (true, true) => Overwrite::Adopted,
        };
        self.directory.plan(files, overwrite).map_err(|error| match error {
            FilePlanError::Conflicts(conflicts) => DeployError::Revision(FailureCause::Conflicts(conflicts).into()),
            FilePlanError::Failed(error) => DeployError::Node(error),
        })
    }

    async fn prepare(
        &mut self,
        files: &StackFiles,
        options: DeployOptions,
    ) -> Result<(Project, FilePlan), DeployError> {
        let refuse = |cause: FailureCause| DeployError::Revision(cause.into());
        if self.has_foreign_project().await? {
            if !options.adopt || self.record.current.is_some() {
                return Err(refuse(self.foreign_project_cause()));
            }
            self.adopt_project().await?;
        } else if options.adopt && self.record.current.is_none() && !self.directory.has_deployed_files() {
            return Err(DeployError::Revision(Refusal::NothingToAdopt.into()));
        }
        self.check_directory()?;
        if !files.has_compose_file() {
            self.compose.log("The stack has no compose.yaml.");
            return Err(refuse(FailureCause::Config));
        }
        // A conflict should not wait for a long build, and the plan should not be as old as one.
        self.plan_files(files, options)?;
        let save_tags = |saved: &SavedTags| saved.write(self.directory.state_dir());
        let mut project = self.compose.prepare(files, options.update_images, save_tags).await?;
        project.mount_copies(self.directory.path(), |path| Some(self.directory.signed_copy_path(files.get(path)?)));
        self.check_mounts(&project)?;
        Ok((project, self.plan_files(files, options)?))
    }

    fn check_directory(&self) -> Result<(), DeployError> {
        let found = self.directory.adopted_path().and_then(|path| find_foreign_control(Path::new(path)));
        found.map_or(Ok(()), |path| Err(self.compose.refuse(Refusal::ForeignDirectory, path.display())))
    }

    pub(super) fn check_mounts(&self, project: &Project) -> Result<(), DeployError> {
        self.check_directory()?;
        let found = find_escaping_source(project.mount_sources(), self.directory.path());
        found.map_or(Ok(()), |path| Err(self.compose.refuse(Refusal::EscapingMount, path.display())))
    }

    /// Moves the stack to where the project's containers were started. Without containers, it only gets the volumes.
    async fn adopt_project(&mut self) -> Result<(), DeployError> {
        let containers = self.containers().await?;
        let mut directories: BTreeSet<_> = containers.into_iter().map(|one| one.config.labels.directory).collect();
        self.save(StackRecord { target: TargetState::NotDeployed, ..self.record.clone() })?;
        let directory = directories.pop_first();
        // Compose would escape these, and two stacks must not share a directory.
        let is_unusable = |path: &String| {
            path.contains(['$', '"', '\\'])
                || Path::new(path).starts_with(self.root.stacks())
                || is_adopted_by_another(&self.root, &self.name, path)
        };
        let is_refused = !directories.is_empty() || directory.as_ref().is_some_and(is_unusable);
        if is_refused
            || self.move_to(directory.as_deref()).inspect_err(|why| self.compose.log(&error_chain(&**why))).is_err()
        {
            return Err(DeployError::Revision(FailureCause::Adopt.into()));
        }
        Ok(())
    }

    async fn restore_images(&self, revision: &Revision) -> Result<(), DeployError> {
        for (name, id) in revision.healthy_images.iter().flatten() {
            self.compose.tag_image(id, name).await?;
        }
        Ok(())
    }

    pub(super) async fn has_foreign_project(&self) -> Result<bool, Failure> {
        let containers = self.containers().await?;
        let is_ours =
            |container: &ServiceContainer| Path::new(&container.config.labels.directory) == self.directory.path();
        let is_known = self.record.target != TargetState::NotDeployed || self.directory.has_deployed_files();
        if is_known || !containers.is_empty() {
            return Ok(!containers.iter().all(is_ours));
        }
        Ok(!self.volumes().await?.is_empty())
    }

    pub(super) async fn volumes(&self) -> Result<Vec<String>, Failure> {
        self.query_docker(async |docker| docker.project_volumes(&self.name).await).await
    }

    /// Only a stack without a revision can adopt a project.
    pub(super) const fn foreign_project_cause(&self) -> FailureCause {
        if self.record.current.is_some() { FailureCause::OtherContainers } else { FailureCause::OtherProject }
    }

    pub(super) async fn finish(&mut self, mut attempt: Attempt) -> Result<StackOutcome, Failure> {
        loop {
            attempt.phase = match attempt.phase.clone() {
                DeployPhase::Writing if self.write_files() => DeployPhase::Starting,
                DeployPhase::Writing => {
                    self.directory.abort()?;
                    let outcome = StackOutcome::NotStarted(FailureCause::Files.into());
                    let last_order = Some((attempt.order.id, outcome.clone()));
                    self.save(StackRecord { attempt: None, last_order, ..self.record.clone() })?;
                    return Ok(outcome);
                }
                DeployPhase::Starting => {
                    SavedTags::remove(self.directory.state_dir())?;
                    let failure = match self.run_revision(&attempt.revision, &attempt).await {
                        Ok(images) => {
                            let revision = Revision { healthy_images: Some(images), ..attempt.revision.clone() };
                            return self.finish_attempt(revision, &attempt, StackOutcome::Healthy).await;
                        }
                        Err(error) => self.classify_error(error).await?,
                    };
                    self.log_service_output(&failure).await?;
                    if self.rollback_target(&attempt).is_none() {
                        return self
                            .finish_attempt(attempt.revision.clone(), &attempt, StackOutcome::Failed(failure))
                            .await;
                    }
                    DeployPhase::RollingBack(failure)
                }
                DeployPhase::RollingBack(failure) => {
                    let previous = self.rollback_target(&attempt).unwrap_or(&attempt.revision).clone();
                    let outcome = match self.roll_back(&previous, &attempt).await {
                        Ok(()) => StackOutcome::RolledBack(failure),
                        Err(error) => StackOutcome::RollbackFailed(failure, self.classify_error(error).await?),
                    };
                    return self.finish_attempt(previous, &attempt, outcome).await;
                }
            };
            self.save_attempt(&attempt)?;
        }
    }

    /// A rollback replaces the container, and its log with it.
    async fn log_service_output(&self, failure: &StepFailure) -> Result<(), Failure> {
        let Some(service) = &failure.service else { return Ok(()) };
        let containers = self.containers().await?;
        if let Some(container) = containers.iter().find(|one| one.config.labels.service == service.as_str()) {
            self.compose.log_container_output(container).await;
        }
        Ok(())
    }

    fn write_files(&self) -> bool {
        self.directory.has_open_change()
            && self.directory.apply().inspect_err(|error| self.compose.log(&error_chain(&**error))).is_ok()
    }

    fn rollback_target(&self, attempt: &Attempt) -> Option<&Revision> {
        self.record.current.as_ref().filter(|current| attempt.options.roll_back && current.healthy_images.is_some())
    }

    async fn roll_back(&mut self, previous: &Revision, attempt: &Attempt) -> Result<(), DeployError> {
        self.compose.log("Rolling back.");
        let unrestored = self.directory.roll_back()?;
        unrestored.iter().for_each(|error| self.compose.log(&error_chain(&**error)));
        // The services may well run without those files.
        let started = self.run_revision(previous, attempt).await;
        match started {
            Err(DeployError::Node(error)) => Err(DeployError::Node(error)),
            _ if !unrestored.is_empty() => Err(DeployError::Revision(FailureCause::Files.into())),
            started => started.map(drop),
        }
    }

    /// Starts a revision, waits until it is healthy, and returns its images.
    async fn run_revision(
        &self,
        revision: &Revision,
        attempt: &Attempt,
    ) -> Result<BTreeMap<String, String>, DeployError> {
        let deadline = Instant::now() + Duration::from_secs(attempt.options.timeout_seconds.into());
        let project = &revision.project;
        let settled = self.settled_start_times(project).await?;
        self.restore_images(revision).await?;
        self.clean_up_replacements(deadline).await?;
        self.undo_pause_and_stop(project, deadline).await?;
        // They are removed only at the end, since a rollback needs their anonymous volumes.
        self.control_orphans("stop", project, deadline).await?;
        self.hand_over_names(project).await?;
        self.check_mounts(project)?;
        let started = self.compose.up(project, &revision.env, &attempt.recreate, deadline).await;
        if let Err(DeployError::Revision(failure)) = started {
            // Compose's exit code does not say which service it waited for.
            let containers = self.containers().await?;
            // If Compose has failed for a reason of its own, a service that is still starting is not to blame.
            let has_waited = failure.exit_code.is_none() || containers.iter().any(ServiceContainer::is_failing);
            return Err(DeployError::Revision(match assess(project, &containers) {
                StackHealth::Failed(found) => found,
                // A service that has not started may only have been waiting for the one that failed.
                StackHealth::Waiting(found) if has_waited && found.cause != FailureCause::Start => found,
                _ => failure,
            }));
        }
        started?;
        let mut containers = self.containers().await?;
        if settled.is_some_and(|times| assess(project, &containers) == StackHealth::Healthy(times)) {
            self.compose.log("No container has changed.");
        } else {
            let may_give_way = matches!(attempt.phase, DeployPhase::Starting);
            containers = self.wait_until_healthy(project, deadline, may_give_way).await?;
        }
        // A name with a digest cannot move.
        let can_move = |container: &ServiceContainer| {
            let name = &container.config.image;
            project.services.contains_key(&container.config.labels.service)
                && !name.contains('@')
                && !name.starts_with("sha256:")
        };
        Ok(containers.into_iter().filter(can_move).map(|container| (container.config.image, container.image)).collect())
    }

    /// Returns the services' start times, if a deploy of the same files found them healthy, and they have worked ever since.
    async fn settled_start_times(&self, project: &Project) -> Result<Option<Vec<String>>, Failure> {
        let was_healthy = matches!(self.record.last_order, Some((_, StackOutcome::Healthy)));
        if !was_healthy || !self.directory.is_redeploying() {
            return Ok(None);
        }
        let containers = self.containers().await?;
        let is_settled =
            |one: &ServiceContainer| one.restart_count == 0 && self.record.containers.contains_key(&one.id);
        Ok(match assess(project, &containers) {
            StackHealth::Healthy(start_times) if containers.iter().all(is_settled) => Some(start_times),
            _ => None,
        })
    }

    /// If Compose was cut off while it recreated a container, its next run would fail on the new one's name, or leave that.
    async fn clean_up_replacements(&self, deadline: Instant) -> Result<(), DeployError> {
        let containers = self.containers().await?;
        for container in &containers {
            let Some((old_id, name)) = container.unfinished_replacement() else { continue };
            if containers.iter().any(|old| old.id.as_str().starts_with(old_id) || old.has_name(name)) {
                self.compose.control_containers(&["rm", "--force"], std::slice::from_ref(container), deadline).await?;
            } else {
                // Another project may have that name, which must not block a revision that no longer wants it.
                let _ = self.compose.rename_container(container, name).await;
            }
        }
        Ok(())
    }

    /// A renamed service may keep its `container_name`. The old container gives that up, and gets it back in a rollback.
    async fn hand_over_names(&self, project: &Project) -> Result<(), DeployError> {
        let containers = self.containers().await?;
        for (service, definition) in &project.services {
            let (own, others): (Vec<_>, Vec<_>) =
                containers.iter().partition(|one| one.config.labels.service == *service);
            // It may also have given up the name that Compose chose for it.
            let is_free = |name: &&str| project.services.values().all(|it| it.container_name() != Some(name));
            let former_name = || own.iter().find_map(|own| own.name().strip_suffix(&format!(".{service}")));
            let Some(name) = definition.container_name().or_else(|| former_name().filter(is_free)) else { continue };
            let spare_name = |container: &ServiceContainer| format!("{name}.{}", container.config.labels.service);
            if let Some(container) = others.into_iter().find(|other| other.has_name(name)) {
                self.compose.rename_container(container, &spare_name(container)).await?;
            }
            if let Some(former) = own.into_iter().find(|own| own.has_name(&spare_name(own))) {
                self.compose.rename_container(former, name).await?;
            }
        }
        Ok(())
    }

    /// Compose does not start a paused container, and does not notice the restart policy that a stop has changed.
    async fn undo_pause_and_stop(&self, project: &Project, deadline: Instant) -> Result<(), DeployError> {
        let mut containers = self.containers().await?;
        let paused: Vec<_> = containers.iter().filter(|one| one.state.status == "paused").cloned().collect();
        self.compose.control_containers(&["unpause"], &paused, deadline).await?;
        containers.retain(|one| {
            let service = project.services.get(&one.config.labels.service);
            service.is_some_and(|it| it.restart_policy() == "always") && one.host_config.restart_policy.name != "always"
        });
        self.compose.control_containers(&["update", "--restart=always"], &containers, deadline).await
    }

    /// The services must start working by the deadline. The time that they must keep working comes on top.
    async fn wait_until_healthy(
        &self,
        project: &Project,
        deadline: Instant,
        may_give_way: bool,
    ) -> Result<Vec<ServiceContainer>, DeployError> {
        let stable_for = shortened_for_tests("stack-stable", STABLE_FOR);
        let (mut stable, mut problem) = (None::<(Vec<String>, Instant)>, StepFailure::from(FailureCause::Unhealthy));
        loop {
            let (containers, now) = (self.containers().await?, Instant::now());
            match assess(project, &containers) {
                StackHealth::Failed(failure) => return Err(DeployError::Revision(failure)),
                StackHealth::Waiting(failure) => (stable, problem) = (None, failure),
                StackHealth::Healthy(start_times) => {
                    stable = stable.filter(|(earlier, _)| *earlier == start_times).or(Some((start_times, now)));
                }
            }
            match &stable {
                Some((_, since)) if now >= *since + stable_for => return Ok(containers),
                Some((_, since)) if *since <= deadline => {}
                _ if now > deadline => return Err(DeployError::Revision(problem)),
                None if may_give_way && containers.iter().any(ServiceContainer::is_failing) => {
                    if (self.has_later_order)() {
                        return Err(DeployError::Revision(problem));
                    }
                    sleep(FAILING_POLL).await;
                }
                _ => {}
            }
            sleep(HEALTH_POLL).await;
        }
    }

    /// Returns a step's failure if Docker was there to run it, and otherwise fails.
    pub(super) async fn classify_error(&self, error: DeployError) -> Result<StepFailure, Failure> {
        match error {
            DeployError::Revision(failure) => self.containers().await.map(|_| failure),
            DeployError::Node(error) => Err(error),
        }
    }

    /// Ends the attempt with this revision in place.
    async fn finish_attempt(
        &mut self,
        revision: Revision,
        attempt: &Attempt,
        outcome: StackOutcome,
    ) -> Result<StackOutcome, Failure> {
        let (project, was_healthy) = (revision.project.clone(), revision.healthy_images.is_some());
        let is_healthy = matches!(outcome, StackOutcome::Healthy | StackOutcome::RolledBack(_));
        let mut containers = self.containers().await?;
        containers.retain(|one| !was_healthy || project.services.contains_key(&one.config.labels.service));
        let finished = containers.iter().filter(|one| one.state.status != "running");
        let finished = finished.map(|one| one.config.labels.service.clone()).collect();
        self.save(StackRecord {
            finished,
            previous: self.record.previous_of(&revision, self.directory.is_redeploying()),
            current: Some(revision),
            attempt: None,
            recreate: if is_healthy { BTreeSet::new() } else { attempt.recreate.clone() },
            target: TargetState::Running,
            containers: containers.into_iter().map(|one| (one.id, one.config.labels.service)).collect(),
            last_order: Some((attempt.order.id, outcome.clone())),
            started_at: self.record.started_at.max(Some(attempt.order.signed_at)),
            ..StackRecord::default()
        })?;
        self.directory.commit()?;
        // Otherwise a container of any earlier revision may be left.
        if is_healthy {
            let revisions = self.record.current.iter().chain(&self.record.previous);
            self.directory.prune_signed_copies(&revisions.flat_map(|it| it.project.mount_sources()).collect());
        }
        // After a failure the owner may go back to those services, and would miss their anonymous volumes.
        if was_healthy {
            // They are stopped, and the next deploy tries again.
            let _ = self.control_orphans("rm", &project, Instant::now() + DOCKER_LIMIT).await;
        }
        Ok(outcome)
    }

    /// Stops or removes the containers of services that the project does not have. Neither removes a volume.
    async fn control_orphans(&self, verb: &str, project: &Project, deadline: Instant) -> Result<(), DeployError> {
        let mut orphans = self.containers().await?;
        orphans.retain(|container| !project.services.contains_key(&container.config.labels.service));
        self.compose.control_containers(&[verb], &orphans, deadline).await
    }

    pub(super) async fn containers(&self) -> Result<Vec<ServiceContainer>, Failure> {
        self.query_docker(async |docker| docker.service_containers(&self.name).await).await
    }

    async fn query_docker<T>(
        &self,
        query: impl AsyncFnOnce(DockerClient<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let docker = DockerClient::if_running(&self.root).ok_or_else(|| Failure::new(DOCKER_DOWN))?;
        timeout(DOCKER_LIMIT, query(docker))
            .await
            .or_failed("Docker does not answer (see `systemctl status docker`)")?
    }

    pub(super) fn save_attempt(&mut self, attempt: &Attempt) -> Result<(), Failure> {
        self.save(StackRecord { attempt: Some(attempt.clone()), ..self.record.clone() })
    }

    pub(super) fn save(&mut self, mut record: StackRecord) -> Result<(), Failure> {
        record.adopted = self.directory.adopted_path().map(str::to_owned);
        record.write(self.directory.state_dir())?;
        let attempted = record.attempt.iter().map(|attempt| &attempt.revision);
        let needed: Vec<_> = record.current.iter().chain(&record.previous).chain(attempted).map(|it| it.id).collect();
        // An adoption saves before its attempt does.
        if record.last_order != self.record.last_order {
            self.directory.prune_archives(&needed);
        }
        self.record = record;
        Ok(())
    }
}
