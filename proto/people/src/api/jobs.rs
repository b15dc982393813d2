//! An order's progress on each node, job results, and queries to nodes.

use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::logs::{LogLine, LogPosition};
use lucia_proto::node::queries::{ExecProgress, QueryKind, TopLists};
use lucia_proto::node::results::{JobEnd, JobResult, JobSummary};
use lucia_proto::node::services::{ContainerList, UnitList};
use lucia_proto::node::updates::UpdateCheck;
use lucia_proto::orders::{OrderCode, OrderId, OrderKind};
use serde::{Deserialize, Serialize};

use crate::api::order_state::{DraftState, NodeStage};
use crate::api::wave_view::WaveView;

/// The longest `wait` of the call `Progress`.
pub const PROGRESS_WAIT_MAX: Duration = Duration::from_secs(25);
/// How long the call `Ask` waits for the node.
pub const QUERY_WAIT: Duration = Duration::from_secs(10);
/// Bytes after which a response of `JobResults` takes no further result.
pub const RESULTS_PAGE_BYTES: usize = 1 << 20;

/// Response of `Progress`. It contains neither script nor output.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ProgressView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// Pass it as `after` to wait for a change. It is a checksum, not a counter.
    pub version: u64,
    /// The order.
    pub order: OrderId,
    /// Its kind.
    pub kind: OrderKind,
    /// Its state as a whole.
    pub state: DraftState,
    /// The nodes that carry it out, sorted by name.
    pub nodes: Vec<NodeProgress>,
    /// Its place in a rollout, if it is a wave.
    pub wave: Option<WaveView>,
}

/// An order on one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeProgress {
    /// The node.
    pub node_id: NodeId,
    /// Its name; absent if it was removed long ago.
    pub hostname: Option<Hostname>,
    /// Set if it has been removed since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    /// The order's stage on this node.
    pub stage: NodeStage,
    /// With `waiting`: what blocks it, if anything. With `queued` or `running`: why the result may be late.
    pub waiting: Option<WaitReason>,
    /// With `refused`, `expired`, `replaced` or `skipped`: why, unless `summary` says it. With `waiting`: what the node still needs.
    pub refused: Option<OrderCode>,
    /// How its job ended, or why its state does not hold.
    pub summary: Option<JobSummary>,
    /// Whether the call `JobResult` has its result.
    pub has_result: bool,
    /// If the job has not succeeded: the later order that gives this node the same job.
    pub retry: Option<JobRetry>,
}

/// A later order with the same job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub struct JobRetry {
    /// Its code.
    pub code: lucia_proto::pki::key::VerificationCode,
    /// Its stage on this node.
    pub stage: NodeStage,
}

/// Why an order has not reached a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum WaitReason {
    /// The order needs a signature.
    Unsigned,
    /// The node has sent no heartbeat for two minutes.
    Offline,
    /// Its agent does not know this kind of order.
    OldAgent,
    /// Its identity was seen twice.
    Frozen,
    /// An owner stopped the script and the node did not accept the stop, so the script is withheld.
    Stopped,
    /// Its wave has not started.
    Wave,
    /// The node has accepted the state, and cannot apply it yet. The summary says why.
    Obstacle,
    /// The node takes no further job until an earlier one has ended.
    QueueFull,
}

impl WaitReason {
    /// Returns the reason for display.
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Unsigned => "the order needs a signature",
            Self::Wave => "its wave has not started",
            Self::Obstacle => "it takes effect as soon as the node can apply it",
            Self::QueueFull => "the node's queue is full, so it waits for an earlier job to end",
            Self::Offline => "the node is offline",
            Self::OldAgent => "the agent is too old for this order; update lucia-node-agent on the node",
            Self::Stopped => "the script is withheld because the node did not accept its stop",
            Self::Frozen => "the node is frozen because its identity was seen twice",
        }
    }
}

/// Response of `JobResult`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ResultView {
    /// The node.
    pub node_id: NodeId,
    /// When the controller received it.
    pub received_at: UnixTime,
    /// What the node reported.
    pub result: JobResult,
}

/// Response of `JobResults`. It leaves out results that are no longer stored, and those of removed nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ResultsView {
    /// In the order in which they were stored.
    pub results: Vec<ResultView>,
    /// Pass it as `after` to get the next ones, now or later. If the database has lost commits, start again from 0.
    pub last: u64,
    /// Whether more are already stored.
    pub has_more: bool,
}

/// What the audit log records about a job's result.
#[serde_with::skip_serializing_none]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AuditedJob {
    /// How the job ended.
    pub end: JobEnd,
    /// Its exit code.
    pub exit_code: Option<u8>,
    /// SHA-256 of the script, for an `exec`.
    pub script_sha256: Option<Digest>,
    /// SHA-256 of the stored output.
    pub output_sha256: Digest,
}

/// Body of the call `Ask`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "AskForm"))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct QueryForm {
    /// The kind of query.
    pub kind: QueryKind,
    /// Its members as JSON, for example `{"order":"<SHA-256>"}` for `exec-status`.
    pub body: String,
}

impl QueryForm {
    /// Asks for the state of a script and its output so far.
    #[must_use]
    pub fn exec_status(order: &OrderId) -> Self {
        Self { kind: QueryKind::ExecStatus, body: format!(r#"{{"order":"{order}"}}"#) }
    }
}

/// Response of `Ask`: one member, named after the kind.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "AskView"))]
#[serde(rename_all = "camelCase")]
pub struct QueryView {
    /// Answer to `exec-status`.
    pub exec_status: Option<ExecProgress>,
    /// Answer to `check-updates`.
    pub check_updates: Option<UpdateCheck>,
    /// Answer to `services`.
    pub services: Option<UnitList>,
    /// Answer to `containers`.
    pub containers: Option<ContainerList>,
    /// Answer to `logs`.
    pub logs: Option<LogView>,
    /// Answer to `top`.
    pub top: Option<TopLists>,
}

/// Lines of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct LogView {
    /// Oldest first, with control characters escaped.
    pub lines: Vec<LogLine>,
    /// To follow the log, ask again with this position.
    pub position: LogPosition,
    /// With a position: more lines are waiting, so ask again immediately. Without one: not all requested lines fit.
    pub more: bool,
    /// The container was recreated or the log was rotated, so lines may be missing.
    pub restarted: bool,
}

/// Returns whether only owners and the operator may read this body, because it has a script or a URL, which may hold secrets.
#[must_use]
pub fn is_body_owner_only(body: &lucia_proto::orders::Body) -> bool {
    body.governing_kinds().any(|kind| kind == OrderKind::Exec)
        || matches!(body, lucia_proto::orders::Body::Check(check) if check.may_hold_secrets())
}
