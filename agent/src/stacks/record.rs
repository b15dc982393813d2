//! What a node remembers about a stack: `deploy.json` for its jobs, and `status.json` for the daemon.
//!
//! `deploy.json` has secrets and can be large. `status.json` has neither problem, and is derived from it with each save.

use std::collections::{BTreeMap, BTreeSet};

use lucia_daemon::failure::Failure;
use lucia_durable::{FileName, FileRules, FormatVersion, PrivateDir};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::STACK_BYTES_MAX;
use lucia_proto::base::names::ContainerName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderId;
use lucia_proto::stacks::status::{DeployedRevision, StackFailure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::outcome::{StackOutcome, StepFailure};
use super::project::{Project, Share};
use crate::host::error_chain;

const RECORD: &str = "deploy.json";
/// Three resolved projects, each with its `.env`.
const RECORD_MAX: usize = 6 * STACK_BYTES_MAX;
const TAGS: &str = "tags.json";
const SUMMARY: &str = "status.json";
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
    /// Whether a file that both the node and the revision have changed is replaced.
    pub overwrite: bool,
    /// Whether images that the node has already are pulled again.
    pub update_images: bool,
    /// Whether an existing project of the stack's name becomes the stack.
    pub adopt: bool,
}

/// `deploy.json`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct StackRecord {
    pub(super) schema_version: Version<1>,
    pub(super) current: Option<Revision>,
    /// The last healthy revision before the current one.
    pub(super) previous: Option<Revision>,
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
    pub(super) last_order: Option<(OrderId, StackOutcome)>,
    /// The date of the latest order that started containers. No older order may delete their data.
    pub(super) started_at: Option<UnixTime>,
    /// The external volumes of the revision that was removed. They have the project's label if it once made them.
    /// Absent if that revision is unknown.
    pub(super) external_volumes: Option<BTreeSet<String>>,
}

/// `tags.json`: the image tags that a deploy is moving, until it starts its revision.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct SavedTags {
    schema_version: Version<1>,
    /// Each tag with the id that it had; absent if the tag is new.
    pub(super) tags: BTreeMap<String, Option<String>>,
}

impl SavedTags {
    pub(super) fn read(state: &PrivateDir) -> Result<Option<Self>, Failure> {
        read_json(state, TAGS, SUMMARY_MAX)
    }

    pub(super) fn write(&self, state: &PrivateDir) -> Result<(), Failure> {
        if self.tags.is_empty() { Ok(()) } else { write_json(state, TAGS, SUMMARY_MAX, self) }
    }

    pub(super) fn remove(state: &PrivateDir) -> Result<(), Failure> {
        Ok(state.remove_if_exists(&FileName::new(TAGS)?).map(drop)?)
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
    pub(super) env: Base64<STACK_BYTES_MAX>,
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
    schema_version: Version<1>,
    pub(super) target: TargetState,
    pub(super) has_attempt: bool,
    pub(super) revision: Option<DeployedRevision>,
    pub(super) previous: Option<DeployedRevision>,
    pub(super) failure: Option<StackFailure>,
    pub(super) containers: BTreeMap<ContainerName, String>,
    /// Each service that should have a container, and whether it may exit with 0.
    pub(super) services: BTreeMap<String, bool>,
    pub(super) shares: Vec<Share>,
}

impl StackRecord {
    pub(super) fn read(state: &PrivateDir) -> Result<Self, Failure> {
        Ok(read_json(state, RECORD, RECORD_MAX)?.unwrap_or_default())
    }

    pub(super) fn write(&self, state: &PrivateDir) -> Result<(), Failure> {
        write_json(state, RECORD, RECORD_MAX, self)?;
        self.refresh_summary(state);
        Ok(())
    }

    /// Writes `status.json` unless it is up to date. It is only shown, and the stack's next job tries again.
    pub(super) fn refresh_summary(&self, state: &PrivateDir) {
        let summary = self.summarize();
        if !StackSummary::read(state).is_ok_and(|saved| saved == summary) {
            summary.write_or_warn(state);
        }
    }

    /// Returns what becomes the previous revision when `next` becomes the current one. With the current one's files
    /// and images, `next` only takes its place.
    pub(super) fn previous_of(&self, next: &Revision, has_same_files: bool) -> Option<Revision> {
        let current = self.current.iter().filter(|it| !has_same_files || it.healthy_images != next.healthy_images);
        let is_earlier = |one: &&Revision| one.order != next.order && one.order.signed_at <= next.order.signed_at;
        let mut earlier = current.chain(&self.previous).filter(is_earlier);
        earlier.find(|revision| revision.healthy_images.is_some()).cloned()
    }

    fn summarize(&self) -> StackSummary {
        let deployed = |revision: &Revision| DeployedRevision {
            archive: revision.id,
            order: revision.order.id.verification_code(),
            signed_at: revision.order.signed_at,
        };
        let failed = self.last_order.as_ref().filter(|(_, outcome)| !outcome.is_success());
        let project = self.current.as_ref().map(|current| &current.project);
        let services = project.iter().flat_map(|project| &project.services).filter(|(_, it)| it.replicas() > 0);
        StackSummary {
            schema_version: Version,
            target: self.target,
            has_attempt: self.attempt.is_some(),
            revision: self.current.as_ref().map(deployed),
            previous: self.previous.as_ref().map(deployed),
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
    pub(super) fn read(state: &PrivateDir) -> Result<Self, Failure> {
        Ok(read_json(state, SUMMARY, SUMMARY_MAX)?.unwrap_or_default())
    }

    pub(super) fn write_or_warn(&self, state: &PrivateDir) {
        if let Err(error) = write_json(state, SUMMARY, SUMMARY_MAX, self) {
            tracing::warn!("{}", error_chain(&*error));
        }
    }
}

fn read_json<T: DeserializeOwned>(state: &PrivateDir, name: &str, max_bytes: usize) -> Result<Option<T>, Failure> {
    let (name, format) = (FileName::new(name)?, FormatVersion::in_schema_version_field(1));
    let bytes = state.read_versioned(&name, max_bytes as u64, FileRules::private(), format)?.into_bytes();
    // The parser's message could quote a secret.
    bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose().map_err(|_| {
        let path = state.entry_path(&name);
        Failure::new(format!("{} is damaged. Remove it and deploy again; that deploy cannot roll back", path.display()))
    })
}

fn write_json(state: &PrivateDir, name: &str, max_bytes: usize, value: &impl Serialize) -> Result<(), Failure> {
    let bytes = serde_json::to_vec(value)?;
    if bytes.len() > max_bytes {
        return Err(Failure::new("the stack's Compose project is too large once its variables are resolved"));
    }
    Ok(state.replace(&FileName::new(name)?, &bytes, 0o600)?)
}
