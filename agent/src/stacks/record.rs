//! What a node remembers about a stack: `deploy.json` for its jobs, and `status.json` for the daemon.
//!
//! `deploy.json` has secrets and can be large. `status.json` has neither problem, and is derived from it with each save.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use lucia_daemon::failure::Failure;
use lucia_durable::{FileName, PrivateDir};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::STACK_REVISIONS_MAX;
use lucia_proto::base::names::ContainerName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderId;
use lucia_proto::stacks::status::{DeployedRevision, StackFailure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::outcome::{StackOutcome, StepFailure};
use super::project::{ComposeFiles, Project, Share};
use super::stored::StateFile;
use crate::host::error_chain;

const SUMMARY_MAX: usize = 1 << 20;

/// An order, as a stack remembers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DatedOrder {
    /// Its id.
    pub id: OrderId,
    /// Its date.
    pub signed_at: UnixTime,
}

/// What an owner chooses for one deploy.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DeployOptions {
    /// Seconds until the services must work, from their start. A rollback gets as long again.
    pub timeout_seconds: u32,
    /// Whether a revision that fails is rolled back.
    pub roll_back: bool,
    /// Whether files that were changed on the node are replaced.
    pub overwrite: bool,
    /// Whether images that the node has already are pulled again.
    pub update_images: bool,
    /// Whether the existing project becomes the stack.
    pub adopt: bool,
}

/// `deploy.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct StackRecord {
    pub(super) schema_version: Version<2>,
    pub(super) current: Option<Revision>,
    /// The other revisions that were healthy, the most recently used first.
    pub(super) others: Vec<Revision>,
    pub(super) attempt: Option<Attempt>,
    /// Services that may still have old files mounted, because the last deploy did not end with healthy services.
    pub(super) recreate: BTreeSet<String>,
    pub(super) target: TargetState,
    /// The containers that the last order left, each with its service.
    pub(super) containers: BTreeMap<ContainerName, String>,
    /// The services that were not running when that order ended.
    pub(super) finished: BTreeSet<String>,
    /// A copy of the adopted directory's path, for when `files.json` is lost.
    pub(super) adopted: Option<String>,
    /// The directory to which a removed stack returns if the adoption of another fails.
    #[serde(default)]
    pub(super) adopted_before: Option<String>,
    /// Each path that a container could write, and may have left a link in.
    #[serde(default)]
    pub(super) written_mounts: BTreeSet<PathBuf>,
    pub(super) last_order: Option<(OrderId, StackOutcome)>,
    /// The date of the latest order that started containers. No older order may delete their data.
    pub(super) started_at: Option<UnixTime>,
    /// The external volumes of the revision that was removed. They have the project's label if it once made them.
    /// Absent if that revision is unknown.
    pub(super) external_volumes: Option<BTreeSet<String>>,
    /// Whether `--env-file` had replaced the `.env` of that revision.
    #[serde(default)]
    pub(super) had_other_env_file: bool,
}

/// `tags.json`: the image tags that a deploy is moving, until it starts its revision.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct SavedTags {
    schema_version: Version<1>,
    /// Each tag with the id that it had; absent if the tag is new.
    pub(super) tags: BTreeMap<String, Option<String>>,
}

impl StateFile for SavedTags {
    const NAME: &'static str = "tags.json";
    const BYTES_MAX: usize = SUMMARY_MAX;
    const FORMAT: u64 = 1;
}

impl SavedTags {
    pub(super) fn remove(state: &PrivateDir) -> Result<(), Failure> {
        Ok(state.remove_if_exists(&FileName::new(Self::NAME)?).map(drop)?)
    }
}

/// What the last order that touched the containers wanted of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum TargetState {
    #[default]
    NotDeployed,
    Running,
    Stopped,
    Removed,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Revision {
    /// The SHA-256 of its archive.
    pub(super) id: Digest,
    /// The deploy or update that brought it.
    pub(super) order: DatedOrder,
    pub(super) project: Project,
    /// The project's files, if ours must follow them so that secrets and configs are mounted from their signed copies.
    pub(super) compose_files: Option<ComposeFiles>,
    /// The name that Compose would give the project.
    pub(super) declared_name: Option<String>,
    /// Whether `--env-file` has replaced its `.env`.
    #[serde(default)]
    pub(super) has_other_env_file: bool,
    /// Each image name with the id that it had when the revision became healthy; absent if it never did.
    pub(super) healthy_images: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Attempt {
    pub(super) order: DatedOrder,
    pub(super) revision: Revision,
    pub(super) options: DeployOptions,
    /// The services that need new containers, on the way forward as on the way back.
    pub(super) recreate: BTreeSet<String>,
    pub(super) phase: DeployPhase,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum DeployPhase {
    Writing,
    Starting,
    RollingBack(StepFailure),
}

/// `status.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct StackSummary {
    schema_version: Version<2>,
    pub(super) target: TargetState,
    pub(super) has_attempt: bool,
    pub(super) revision: Option<DeployedRevision>,
    pub(super) previous: Option<DeployedRevision>,
    #[serde(default)]
    pub(super) history: Vec<DeployedRevision>,
    /// The name of each service's image.
    #[serde(default)]
    pub(super) images: BTreeMap<String, String>,
    pub(super) failure: Option<StackFailure>,
    pub(super) containers: BTreeMap<ContainerName, String>,
    /// Each service that should have a container, and whether it may exit with 0.
    pub(super) services: BTreeMap<String, bool>,
    pub(super) shares: Vec<Share>,
}

impl StateFile for StackRecord {
    const NAME: &'static str = "deploy.json";
    /// Six resolved projects.
    const BYTES_MAX: usize = 96 << 20;

    /// Version 0.4 had one previous revision, and each revision's `.env`, which is among its files.
    fn migrate(record: &mut Value) {
        for pointer in ["/current", "/previous", "/attempt/revision"] {
            record.pointer_mut(pointer).and_then(Value::as_object_mut).and_then(|revision| revision.remove("env"));
        }
        if let Some(members) = record.as_object_mut() {
            let previous = members.remove("previous").filter(|previous| !previous.is_null());
            members.insert("others".to_owned(), Vec::from_iter(previous).into());
        }
    }
}

impl StateFile for StackSummary {
    const NAME: &'static str = "status.json";
    const BYTES_MAX: usize = SUMMARY_MAX;
}

impl StackRecord {
    /// Writes `status.json` unless it is up to date. It is only shown, and the stack's next job tries again.
    pub(super) fn refresh_summary(&self, state: &PrivateDir) {
        let summary = self.summarize();
        if !StackSummary::read(state).is_ok_and(|saved| saved.unwrap_or_default() == summary) {
            summary.write_or_warn(state);
        }
    }

    /// Returns the revisions that the stack has or is getting.
    pub(super) fn revisions(&self) -> impl Iterator<Item = &Revision> {
        self.current.iter().chain(&self.others).chain(self.attempt.iter().map(|attempt| &attempt.revision))
    }

    /// Returns the paths that containers of the stack could ever write.
    pub(super) fn ever_writable(&self) -> BTreeSet<PathBuf> {
        self.revisions().flat_map(|it| it.project.writable_sources()).chain(self.written_mounts.clone()).collect()
    }

    /// Returns whether `--env-file` has replaced the `.env` with which the stack's data was last used.
    pub(super) fn has_other_env_file(&self) -> bool {
        self.current.as_ref().map_or(self.had_other_env_file, |current| current.has_other_env_file)
    }

    /// Returns the ids of the revisions' images.
    pub(super) fn image_ids(&self) -> impl Iterator<Item = &String> {
        self.revisions().flat_map(|revision| revision.healthy_images.iter().flat_map(BTreeMap::values))
    }

    /// Returns the other revisions once `next` is the current one. With the current one's files and images, `next` only
    /// takes its place.
    pub(super) fn others_than(&self, next: &Revision, has_same_files: bool) -> Vec<Revision> {
        let current = self.current.iter().filter(|it| !has_same_files || it.healthy_images != next.healthy_images);
        let others = current.chain(&self.others).filter(|it| it.order != next.order && it.healthy_images.is_some());
        others.take(STACK_REVISIONS_MAX - 1).cloned().collect()
    }

    fn summarize(&self) -> StackSummary {
        let deployed = |revision: &Revision| DeployedRevision {
            archive: revision.id,
            order: revision.order.id.verification_code(),
            signed_at: revision.order.signed_at,
        };
        let failed = self.last_order.as_ref().filter(|(_, outcome)| !outcome.is_success());
        let (project, date) = self.current.as_ref().map(|it| (&it.project, it.order.signed_at)).unzip();
        let services = project.iter().flat_map(|project| &project.services).filter(|(_, it)| it.replicas() > 0);
        StackSummary {
            schema_version: Version,
            target: self.target,
            has_attempt: self.attempt.is_some(),
            revision: self.current.as_ref().map(deployed),
            previous: self.others.iter().find(|it| Some(it.order.signed_at) <= date).map(deployed),
            history: self.others.iter().map(deployed).collect(),
            images: project.map(Project::image_names).unwrap_or_default(),
            failure: failed.and_then(|(order, outcome)| outcome.to_reported_failure(*order)),
            containers: self.containers.clone(),
            services: services
                .map(|(name, service)| (name.clone(), service.may_finish(self.finished.contains(name))))
                .collect(),
            shares: project.map(Project::shares).unwrap_or_default(),
        }
    }
}

impl StackSummary {
    pub(super) fn write_or_warn(&self, state: &PrivateDir) {
        if let Err(error) = self.write(state) {
            tracing::warn!("{}", error_chain(&*error));
        }
    }
}
