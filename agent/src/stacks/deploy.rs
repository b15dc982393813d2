//! The steps of a deploy: prepare, write the files, start, wait until healthy, and otherwise roll back once.
//!
//! Preparing changes nothing that runs. Each later phase is saved in `.state/NAME/deploy.json` before it begins, and can
//! be repeated, so after a crash [`Stack::resume`] ends on the new revision or the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{FileName, FileRules, FormatVersion};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::STACK_BYTES_MAX;
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::names::StackName;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::compose::{Compose, DeployError};
use super::directory::{FilePlan, FilePlanError, StackDirectory};
use super::health::{StackHealth, assess};
use super::outcome::{DeployFailure, DeployOutcome, FailureCause};
use super::project::Project;
use crate::docker::DockerClient;
use crate::docker::project::ServiceContainer;
use crate::host::error_chain;
use crate::host::root::Root;

const RECORD: &str = "deploy.json";
/// Two resolved projects, each with its `.env`.
const RECORD_MAX: usize = 4 * STACK_BYTES_MAX;
/// How long all services must work without a restart.
const STABLE_FOR: Duration = Duration::from_secs(10);
const HEALTH_POLL: Duration = Duration::from_millis(250);
const DOCKER_LIMIT: Duration = Duration::from_secs(30);
const DOCKER_DOWN: &str = "Docker is not running; start it with: systemctl start docker";
const COMPOSE_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// What an owner chooses for one deploy.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DeployOptions {
    /// Seconds until the services must work, from their start. A rollback gets as long again.
    pub timeout_seconds: u32,
    /// Whether a revision that fails is rolled back.
    pub roll_back: bool,
    /// Whether a file that both the node and the revision have changed is replaced.
    pub overwrite: bool,
    /// Whether images that the node has already are pulled again.
    pub update_images: bool,
}

/// `deploy.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct DeployRecord {
    schema_version: Version<1>,
    current: Option<Revision>,
    attempt: Option<Attempt>,
    /// Services that may still have old files mounted, because the last deploy did not end with healthy services.
    recreate: BTreeSet<String>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Revision {
    /// The SHA-256 of its archive.
    id: Digest,
    project: Project,
    env: Base64<STACK_BYTES_MAX>,
    /// Each image name with the id that it had when the revision became healthy; absent if it never did.
    healthy_images: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Attempt {
    revision: Revision,
    options: DeployOptions,
    /// The services that need new containers, on the way forward as on the way back.
    recreate: BTreeSet<String>,
    phase: DeployPhase,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum DeployPhase {
    Writing,
    Starting,
    RollingBack(DeployFailure),
}

/// One stack on this node, locked against other processes.
///
/// A method fails if the disk or Docker does. That is no verdict on a revision: call [`Self::resume`] later.
pub struct Stack {
    root: Root,
    name: StackName,
    directory: StackDirectory,
    compose: Compose,
    record: DeployRecord,
}

impl Stack {
    /// Opens a stack, and creates its directory if it is new.
    pub fn open(root: &Root, name: &StackName) -> Result<Self, Failure> {
        let directory = StackDirectory::open(root, name)?;
        let record = read_record(&directory)?;
        let compose = Compose::new(name, directory.path(), directory.state_dir().path());
        Ok(Self { root: root.clone(), name: name.clone(), directory, compose, record })
    }

    /// Returns the revision that the last finished deploy has left in place.
    #[must_use]
    pub fn current_revision(&self) -> Option<Digest> {
        self.record.current.as_ref().map(|current| current.id)
    }

    /// Deploys a revision whose archive has the SHA-256 `id`, after finishing a deploy that was interrupted.
    pub async fn deploy(
        &mut self,
        id: Digest,
        files: &StackFiles,
        options: DeployOptions,
    ) -> Result<DeployOutcome, Failure> {
        self.resume().await?;
        self.compose.clear_log();
        let (project, plan) = match self.prepare(files, options).await {
            Ok(prepared) => prepared,
            Err(error) => return Ok(DeployOutcome::NotStarted(self.classify_error(error).await?)),
        };
        let env = files.get(".env").map(|env| Base64::truncated(&env.bytes)).unwrap_or_default();
        let revision = Revision { id, project, env, healthy_images: None };
        let previous = &self.record.current.as_ref().unwrap_or(&revision).project;
        let changed = plan.changed_paths().cloned().collect();
        let users = revision.project.services_to_recreate(previous, self.directory.path(), &changed);
        let recreate = users.into_iter().map(str::to_owned).chain(self.record.recreate.clone()).collect();
        let attempt = Attempt { revision, options, recreate, phase: DeployPhase::Writing };
        self.save_attempt(&attempt)?;
        if let Err(error) = self.directory.begin(plan) {
            self.compose.log(&error_chain(&*error));
        }
        self.finish(attempt).await
    }

    /// Finishes a deploy that was interrupted, if there is one.
    pub async fn resume(&mut self) -> Result<Option<DeployOutcome>, Failure> {
        match (self.record.attempt.clone(), &self.record.current) {
            (Some(attempt), _) => return self.finish(attempt).await.map(Some),
            // An attempt is saved before its change begins and cleared after that is undone, so an open change has won.
            (None, Some(_)) => self.directory.commit()?,
            // Root has removed a damaged record.
            (None, None) => self.directory.abort()?,
        }
        Ok(None)
    }

    async fn prepare(&self, files: &StackFiles, options: DeployOptions) -> Result<(Project, FilePlan), DeployError> {
        let refuse = |cause: FailureCause| DeployError::Revision(cause.into());
        let plan = || {
            self.directory.plan(files, options.overwrite).map_err(|error| match error {
                FilePlanError::Conflicts(conflicts) => refuse(FailureCause::Conflicts(conflicts)),
                FilePlanError::Failed(error) => DeployError::Node(error),
            })
        };
        if self.is_name_taken().await? {
            return Err(refuse(FailureCause::OtherProject));
        }
        if !has_compose_file(files) {
            self.compose.log("The stack has no compose.yaml.");
            return Err(refuse(FailureCause::Config));
        }
        // A conflict should not wait for a long build, and the plan should not be as old as one.
        plan()?;
        let prepared = self.compose.prepare(files, options.update_images).await;
        if let Err(DeployError::Revision(DeployFailure { cause: FailureCause::Pull | FailureCause::Build, .. })) =
            prepared
            && let Some(current) = &self.record.current
        {
            // Otherwise the next deploy would start the images that this one got before it failed.
            let _ = self.restore_images(current).await;
        }
        Ok((prepared?, plan()?))
    }

    async fn restore_images(&self, revision: &Revision) -> Result<(), DeployError> {
        for (name, id) in revision.healthy_images.iter().flatten() {
            self.compose.tag_image(id, name).await?;
        }
        Ok(())
    }

    async fn is_name_taken(&self) -> Result<bool, Failure> {
        let containers = self.containers().await?;
        let is_ours =
            |container: &ServiceContainer| Path::new(&container.config.labels.directory) == self.directory.path();
        if !containers.is_empty() || self.record.current.is_some() {
            return Ok(!containers.iter().all(is_ours));
        }
        self.query_docker(async |docker| docker.has_project_volumes(&self.name).await).await
    }

    async fn finish(&mut self, mut attempt: Attempt) -> Result<DeployOutcome, Failure> {
        loop {
            attempt.phase = match attempt.phase.clone() {
                DeployPhase::Writing if self.write_files() => DeployPhase::Starting,
                DeployPhase::Writing => {
                    self.directory.abort()?;
                    self.save(DeployRecord { attempt: None, ..self.record.clone() })?;
                    return Ok(DeployOutcome::NotStarted(FailureCause::Files.into()));
                }
                DeployPhase::Starting => {
                    let failure = match self.start(&attempt.revision, &attempt).await {
                        Ok(images) => {
                            let revision = Revision { healthy_images: Some(images), ..attempt.revision };
                            self.settle_on(revision, BTreeSet::new()).await?;
                            return Ok(DeployOutcome::Healthy);
                        }
                        Err(error) => self.classify_error(error).await?,
                    };
                    if self.rollback_target(&attempt).is_none() {
                        self.settle_on(attempt.revision, attempt.recreate).await?;
                        return Ok(DeployOutcome::Failed(failure));
                    }
                    DeployPhase::RollingBack(failure)
                }
                DeployPhase::RollingBack(failure) => {
                    let previous = self.rollback_target(&attempt).unwrap_or(&attempt.revision).clone();
                    let (outcome, recreate) = match self.roll_back(&previous, &attempt).await {
                        Ok(()) => (DeployOutcome::RolledBack(failure), BTreeSet::new()),
                        Err(error) => (
                            DeployOutcome::RollbackFailed(failure, self.classify_error(error).await?),
                            attempt.recreate,
                        ),
                    };
                    self.settle_on(previous, recreate).await?;
                    return Ok(outcome);
                }
            };
            self.save_attempt(&attempt)?;
        }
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
        self.restore_images(previous).await?;
        // The services may well run without those files.
        let started = self.start(previous, attempt).await;
        match started {
            Err(DeployError::Node(error)) => Err(DeployError::Node(error)),
            _ if !unrestored.is_empty() => Err(DeployError::Revision(FailureCause::Files.into())),
            started => started.map(drop),
        }
    }

    /// Starts a revision, waits until it is healthy, and returns its images.
    async fn start(&self, revision: &Revision, attempt: &Attempt) -> Result<BTreeMap<String, String>, DeployError> {
        let deadline = Instant::now() + Duration::from_secs(attempt.options.timeout_seconds.into());
        let project = &revision.project;
        // They are removed only at the end, since a rollback needs their anonymous volumes.
        self.control_orphans("stop", project, deadline).await?;
        let started = self.compose.up(project, &revision.env, &attempt.recreate, deadline).await;
        if let Err(DeployError::Revision(failure)) = started {
            // Compose's exit code does not say which service it waited for.
            return Err(DeployError::Revision(match assess(project, &self.containers().await?) {
                // A service that has not started may only have been waiting for the one that failed.
                StackHealth::Failed(found) | StackHealth::Waiting(found) if found.cause != FailureCause::Start => found,
                _ => failure,
            }));
        }
        started?;
        let containers = self.wait_until_healthy(project, deadline).await?;
        // A name with a digest cannot move.
        let can_move = |container: &ServiceContainer| {
            let name = &container.config.image;
            project.services.contains_key(&container.config.labels.service)
                && !name.contains('@')
                && !name.starts_with("sha256:")
        };
        Ok(containers.into_iter().filter(can_move).map(|container| (container.config.image, container.image)).collect())
    }

    /// The services must start working by the deadline. The time that they must keep working comes on top.
    async fn wait_until_healthy(
        &self,
        project: &Project,
        deadline: Instant,
    ) -> Result<Vec<ServiceContainer>, DeployError> {
        let stable_for = shortened_for_tests("stack-stable", STABLE_FOR);
        let (mut stable, mut problem) = (None::<(Vec<String>, Instant)>, DeployFailure::from(FailureCause::Unhealthy));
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
                _ => {}
            }
            sleep(HEALTH_POLL).await;
        }
    }

    /// Returns a step's failure if Docker was there to run it, and otherwise fails.
    async fn classify_error(&self, error: DeployError) -> Result<DeployFailure, Failure> {
        match error {
            DeployError::Revision(failure) => self.containers().await.map(|_| failure),
            DeployError::Node(error) => Err(error),
        }
    }

    /// Ends the attempt with this revision in place.
    async fn settle_on(&mut self, revision: Revision, recreate: BTreeSet<String>) -> Result<(), Failure> {
        let (project, was_healthy) = (revision.project.clone(), revision.healthy_images.is_some());
        self.save(DeployRecord { current: Some(revision), recreate, ..DeployRecord::default() })?;
        self.directory.commit()?;
        // After a failure the owner may go back to those services, and would miss their anonymous volumes.
        if was_healthy {
            // They are stopped, and the next deploy tries again.
            let _ = self.control_orphans("rm", &project, Instant::now() + DOCKER_LIMIT).await;
        }
        Ok(())
    }

    /// Stops or removes the containers of services that the project does not have.
    async fn control_orphans(&self, verb: &str, project: &Project, deadline: Instant) -> Result<(), DeployError> {
        let containers = self.containers().await?;
        let orphans =
            containers.iter().filter(|container| !project.services.contains_key(&container.config.labels.service));
        self.compose
            .control_containers(verb, &orphans.map(|orphan| orphan.id.as_str()).collect::<Vec<_>>(), deadline)
            .await
    }

    async fn containers(&self) -> Result<Vec<ServiceContainer>, Failure> {
        self.query_docker(async |docker| docker.service_containers(&self.name).await).await
    }

    async fn query_docker<T>(
        &self,
        query: impl AsyncFnOnce(DockerClient<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let docker = DockerClient::if_running(&self.root).ok_or_else(|| Failure::new(DOCKER_DOWN))?;
        timeout(DOCKER_LIMIT, query(docker)).await.or_failed("Docker does not answer; see: systemctl status docker")?
    }

    fn save_attempt(&mut self, attempt: &Attempt) -> Result<(), Failure> {
        self.save(DeployRecord { attempt: Some(attempt.clone()), ..self.record.clone() })
    }

    fn save(&mut self, record: DeployRecord) -> Result<(), Failure> {
        let bytes = serde_json::to_vec(&record)?;
        if bytes.len() > RECORD_MAX {
            return Err(Failure::new("the stack's Compose project is too large once its variables are resolved"));
        }
        self.directory.state_dir().replace(&FileName::new(RECORD)?, &bytes, 0o600)?;
        self.record = record;
        Ok(())
    }
}

/// Without one, Compose would look for a project in the directories above.
fn has_compose_file(files: &StackFiles) -> bool {
    let env = files.get(".env").map(|env| String::from_utf8_lossy(&env.bytes)).unwrap_or_default();
    COMPOSE_FILES.iter().any(|name| files.contains_key(*name))
        || env.lines().any(|line| line.starts_with("COMPOSE_FILE="))
}

fn read_record(directory: &StackDirectory) -> Result<DeployRecord, Failure> {
    let (state, name, format) =
        (directory.state_dir(), FileName::new(RECORD)?, FormatVersion::in_schema_version_field(1));
    let Some(bytes) = state.read_versioned(&name, RECORD_MAX as u64, FileRules::private(), format)?.into_bytes() else {
        return Ok(DeployRecord::default());
    };
    // The parser's message could quote a secret.
    serde_json::from_slice(&bytes).map_err(|_| {
        let path = state.entry_path(&name);
        Failure::new(format!("{} is damaged. Remove it and deploy again; that deploy cannot roll back", path.display()))
    })
}
