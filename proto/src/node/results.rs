//! How a job ended, and the call by which a node reports that and answers asks.

use serde::{Deserialize, Serialize};

use super::heartbeat::Message;
use super::output::JobOutput;
use super::packages::PackagePage;
use super::queries::QueryAnswer;
use super::updates::UpdatesResult;
use crate::base::bounded::List;
use crate::base::ids::StartId;
use crate::base::limits::{JOBS_RUNNING_MAX, QUERIES_MAX, RESULTS_PER_CALL_MAX};
use crate::base::time::UnixTime;
use crate::orders::OrderId;
use crate::stacks::log::EncryptedLog;

/// The body of a `results` call, sent in a [`BodyCall`](super::report::BodyCall).
///
/// A 200 acknowledges all of it: the controller has stored each result durably, or has no use for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ResultsBody {
    /// The instance, as in its last accepted heartbeat.
    pub start_id: StartId,
    /// Jobs that have started and not ended.
    pub running: List<OrderId, JOBS_RUNNING_MAX>,
    /// Jobs that have ended. Each is repeated until it is acknowledged.
    pub results: List<JobResult, RESULTS_PER_CALL_MAX>,
    /// Answers to asks.
    pub answers: List<QueryAnswer, QUERIES_MAX>,
    /// A part of the installed packages, if a heartbeat's reply has asked for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packages: Option<PackagePage>,
}

/// The result of one order on one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct JobResult {
    /// The order.
    pub order: OrderId,
    /// How its job ended.
    pub summary: JobSummary,
    /// What it printed.
    pub output: JobOutput,
    /// What `install-updates` changed.
    pub updates: Option<Box<UpdatesResult>>,
    /// What Compose printed, if a `stack` order failed, or the output of a private script.
    pub log: Option<Box<EncryptedLog>>,
}

/// How a job ended. It quotes nothing that the job printed.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct JobSummary {
    /// How it ended.
    pub end: JobEnd,
    /// With `done`: 0 means success.
    pub exit_code: Option<u8>,
    /// The signal that ended the script.
    pub signal: Option<u8>,
    /// A human-readable reason.
    pub reason: Option<Message>,
    /// By the node's clock; absent if it never started.
    pub started_at: Option<UnixTime>,
    /// By the node's clock.
    pub ended_at: UnixTime,
    /// CPU time in milliseconds, if the cgroup reports it.
    pub cpu_millis: Option<u64>,
    /// Peak memory in bytes, if the cgroup reports it.
    pub peak_memory_bytes: Option<u64>,
}

impl JobSummary {
    /// Creates a summary without details.
    #[must_use]
    pub const fn new(end: JobEnd, ended_at: UnixTime) -> Self {
        Self {
            end,
            exit_code: None,
            signal: None,
            reason: None,
            started_at: None,
            ended_at,
            cpu_millis: None,
            peak_memory_bytes: None,
        }
    }

    /// Whether the job ran to its end with exit code 0.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        self.end == JobEnd::Done && self.exit_code == Some(0)
    }
}

/// The ways a job can end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum JobEnd {
    /// It ran to its end and has an exit code.
    Done,
    /// A signal ended it, for example at its memory limit.
    Killed,
    /// It reached its time limit.
    TimedOut,
    /// An owner stopped it, or root on the node did.
    Stopped,
    /// It never started: when its turn came, the order's time, the roster or the policy no longer allowed it.
    Expired,
    /// The node did nothing, for example because apt is running or the account does not exist.
    Refused,
    /// It started and its end was not recorded. It is never started again.
    Lost,
}
