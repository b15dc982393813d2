//! `orders/<id>.json`: one file per draft, with its signatures and outcomes.
//!
//! A signed order must never be lost silently, so an unreadable file prevents the start, with a message that gives the
//! remedy.

use std::collections::BTreeMap;
use std::sync::Arc;

use lucia_durable::PrivateDir;
use lucia_people::waves::WaveRules;
use lucia_proto::base::bounded::{Counted, Label, OutOfBounds};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{DRAFT_FILE_MAX, DRAFTS_MAX, MESSAGE_MAX, ORDER_NODES_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::status::StateProblem;
use lucia_proto::orders::{Draft, OrderId, OrderKind, OrderSignature};
use serde::{Deserialize, Serialize};

use super::json_file::{JsonFile, JsonFileError};
use super::layout::{file_name_for_id, id_from_file_name};

/// The format of jobs and later kinds. The others have format 1.
const JOBS_FORMAT: u64 = 2;
/// The format of kinds that name files, or no node.
const FILES_FORMAT: u64 = 3;
/// A [`NodeJob`] with the longest reason.
const NODE_JOB_MAX: usize = 512 + 4 * MESSAGE_MAX;
pub(super) const ORDER: JsonFile = JsonFile {
    what: "an order",
    without: "only this order is lost",
    max: DRAFT_FILE_MAX + ORDER_NODES_MAX * NODE_JOB_MAX,
};
/// Maximum directory entries scanned: every draft, a crash leftover for each, and the mark.
const ENTRIES_MAX: usize = 2 * DRAFTS_MAX + 16;

/// A draft as stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct OrderRow {
    schema_version: u64,
    /// What is signed.
    pub(crate) draft: Draft,
    /// Its signatures, each by a different owner.
    pub(crate) signatures: Vec<OrderSignature>,
    /// Who submitted it.
    pub(crate) drafted_by: Label,
    /// When it was submitted.
    pub(crate) at: UnixTime,
    /// When it had enough signatures to become an order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) signed_at: Option<UnixTime>,
    /// The worker's outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) worker: Option<Outcome>,
    /// The worker's outcome before the second signature. Its file may still be in the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) former: Option<Outcome>,
    /// The nodes' outcomes, one per node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nodes: Vec<Outcome>,
    /// The controller's outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) controller: Option<Outcome>,
    /// Its place among the orders signed in the same second. Format 1 keeps it in memory only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sequence: Option<u64>,
    /// The nodes on which its job has started or ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) jobs: BTreeMap<NodeId, NodeJob>,
    /// For a state order, what each node last reported about it. This outlasts the state, the report and the node.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) verdicts: BTreeMap<NodeId, StateVerdict>,
    /// Its rollout, if it is a wave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wave: Option<WaveRow>,
}

/// Nodes that the reason of a waiting or stopped wave names; the others are counted.
pub(crate) const NODES_NAMED: usize = 4;

/// One wave of a rollout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct WaveRow {
    /// Every wave in order, including this one.
    pub(crate) orders: Vec<OrderId>,
    pub(crate) rules: WaveRules,
    /// When the wave before it ended, by the controller's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) former_ended_at: Option<UnixTime>,
    pub(crate) phase: WavePhase,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, tag = "is", content = "why", rename_all = "kebab-case")]
pub(crate) enum WavePhase {
    #[serde(rename = "held")]
    NotStarted,
    Started,
    Stopped(WaveStop),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, tag = "is", content = "by", rename_all = "kebab-case")]
pub(crate) enum WaveStop {
    Failed(Counted<NodeId, NODES_NAMED>),
    Canceled(String),
    /// A crash interrupted the drafting, or an order's file was moved away.
    Incomplete,
}

/// Whether a state order was in place on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, tag = "is", content = "why", rename_all = "kebab-case")]
pub(crate) enum StateVerdict {
    InPlace,
    Failed(Option<StateProblem>),
}

impl StateVerdict {
    pub(crate) fn problem(&self) -> &str {
        match self {
            Self::Failed(Some(problem)) => problem.as_str(),
            Self::Failed(None) | Self::InPlace => "",
        }
    }
}

/// A job on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeJob {
    /// Absent while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) summary: Option<JobSummary>,
}

/// Whether this kind is stored in format 1.
fn predates_jobs(kind: OrderKind) -> bool {
    !kind.is_job() && kind != OrderKind::ExecStop
}

impl OrderRow {
    pub(crate) const fn new(draft: Draft, drafted_by: Label, at: UnixTime) -> Self {
        Self {
            schema_version: 1,
            draft,
            signatures: Vec::new(),
            drafted_by,
            at,
            signed_at: None,
            worker: None,
            former: None,
            nodes: Vec::new(),
            controller: None,
            sequence: None,
            jobs: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            wave: None,
        }
    }

    /// The same row in the format of its kind.
    pub(crate) fn with_format_for(self, kind: OrderKind) -> Self {
        let without_files = if predates_jobs(kind) { 1 } else { JOBS_FORMAT };
        Self {
            schema_version: if kind.has_files() || !kind.names_nodes() { FILES_FORMAT } else { without_files },
            ..self
        }
    }
}

#[derive(Debug)]
pub(crate) struct OrderFiles {
    dir: Arc<PrivateDir>,
}

impl OrderFiles {
    pub(crate) const fn new(dir: Arc<PrivateDir>) -> Self {
        Self { dir }
    }

    /// Loads every draft. An unreadable one is an error and is never skipped.
    pub(crate) fn load_all(&self) -> Result<Vec<OrderRow>, JsonFileError> {
        let ids = ORDER.clean_and_list_ids(&self.dir, ENTRIES_MAX, DRAFTS_MAX)?;
        ids.iter().filter_map(|id| read_order(&self.dir, &file_name_for_id(id), id).transpose()).collect()
    }

    /// Every file that would make `load_all` fail. Changes nothing.
    pub(super) fn find_faulty_files(dir: &PrivateDir) -> Vec<JsonFileError> {
        let files = dir.list(ENTRIES_MAX).map(|listing| listing.names).unwrap_or_default();
        files.iter().filter_map(|file| read_order(dir, file.as_str(), &id_from_file_name(file)?).err()).collect()
    }

    pub(crate) fn write(&self, id: &OrderId, row: &OrderRow) -> Result<(), JsonFileError> {
        let sequence = row.sequence.filter(|_| row.schema_version >= JOBS_FORMAT);
        ORDER.write(&self.dir, &file_name_for_id(id), &OrderRow { sequence, ..row.clone() })
    }

    /// Removes a draft if it exists.
    pub(crate) fn remove(&self, id: &OrderId) -> Result<(), JsonFileError> {
        ORDER.remove(&self.dir, &file_name_for_id(id))
    }
}

pub(super) fn read_order(dir: &PrivateDir, file: &str, id: &OrderId) -> Result<Option<OrderRow>, JsonFileError> {
    let Some(row) = ORDER.read_versioned::<OrderRow>(FILES_FORMAT, dir, file)? else { return Ok(None) };
    if !(1..=FILES_FORMAT).contains(&row.schema_version) {
        return Err(ORDER.damaged_error_mapper(dir, file)(OutOfBounds { field: "schemaVersion", rule: "1 to 3" }));
    }
    let found = OrderId::from_head_json(&row.draft.head_json);
    if found != *id {
        return Err(JsonFileError::WrongId { path: dir.path().join(file), found: found.to_string() });
    }
    row.draft.parse().map_err(ORDER.damaged_error_mapper(dir, file))?;
    Ok(Some(row))
}
