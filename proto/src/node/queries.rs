//! Asks: reads of a node that need no order. No owner signs them, so the node's policy allows or forbids each kind.

use serde::{Deserialize, Serialize};

use super::feature::FeatureName;
use super::heartbeat::Message;
use super::logs::Logs;
use super::output::JobOutput;
use super::services::{Containers, Services};
use super::updates::CheckUpdates;
use super::usage::Consumer;
use crate::base::bounded::Counted;
use crate::base::bytes::Base64;
use crate::base::ids::RequestId;
use crate::base::json::{self, JsonError};
use crate::base::limits::{JSON_DEPTH_MAX, OUTPUT_CHUNK_MAX, QUERY_BODY_MAX};
use crate::orders::OrderId;

macro_rules! queries {
    ($($(#[$doc:meta])* $name:ident = $word:literal;)*) => {
        /// A query that a node can answer. Its name is also the agent's feature and the key under `[asks]` in its
        /// policy.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "AskKind"))]
        pub enum QueryKind { $($(#[$doc])* #[serde(rename = $word)] $name,)* }

        impl QueryKind {
            /// Every kind.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns its name.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $word,)* }
            }

            /// Returns the kind with this name.
            #[must_use]
            pub fn from_name(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|kind| kind.as_str() == word)
            }
        }

        /// An ask whose members were checked.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum QueryBody { $($(#[$doc])* $name($name),)* }

        impl QueryBody {
            /// Reads the body of an ask of `kind`.
            ///
            /// # Errors
            /// When it is longer than 1 KiB or not strict JSON of that kind's shape.
            pub fn parse(kind: QueryKind, text: &str) -> Result<Self, JsonError> {
                match kind { $(QueryKind::$name => json::from_str(text, QUERY_BODY_MAX, JSON_DEPTH_MAX).map(Self::$name),)* }
            }
        }
    };
}

queries! {
    /// The state of a script and its output so far.
    ExecStatus = "exec-status";
    /// Starts a check for updates of packages, or of a stack's images.
    CheckUpdates = "check-updates";
    /// Failed and running units, or one unit.
    Services = "services";
    /// The containers of the Docker engine.
    Containers = "containers";
    /// Lines of a unit's journal or of a container's log.
    Logs = "logs";
    /// What units, containers and processes use during one second.
    Top = "top";
}

/// An ask in wire form. The node checks each one separately, so an unknown ask does not affect the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Query {
    /// Chosen by the controller, and repeated in the answer.
    pub id: RequestId,
    /// The name of an [`QueryKind`].
    pub kind: FeatureName,
    /// Its members, as JSON.
    pub body: String,
}

/// A node's answer to an [`Query`]: a body or a refusal.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct QueryAnswer {
    /// The ask's id.
    pub id: RequestId,
    /// Why the node refused.
    pub refused: Option<QueryRefusal>,
    /// With `failed`: what went wrong, and how to fix it.
    pub message: Option<Message>,
    /// The answer of that kind, as JSON.
    pub body: Option<String>,
}

/// Why a node refused an ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum QueryRefusal {
    /// The agent does not know the kind.
    Unknown,
    /// The node's policy does not allow the kind, or this log.
    Forbidden,
    /// The members are invalid.
    Malformed,
    /// The node's identity is frozen.
    Frozen,
    /// The read failed, for example because there is no such container.
    Failed,
}

/// The feature of an agent that accepts `offset` in `exec-status`.
pub const WHOLE_OUTPUT: &str = "whole-output";

/// Body of `exec-status`, answered by an [`ExecProgress`].
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ExecStatus {
    /// The `exec` order.
    pub order: OrderId,
    /// Asks for the whole output of a script that has ended, from this byte on. See [`WHOLE_OUTPUT`].
    pub offset: Option<u32>,
}

/// Answer to `exec-status`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ExecProgress {
    /// The script's state.
    pub state: ExecState,
    /// Its output so far, at most 1 s old.
    pub output: JobOutput,
    /// With `offset`, in place of `output`: the next bytes of the whole output. Empty at its end.
    pub chunk: Option<Base64<OUTPUT_CHUNK_MAX>>,
}

/// The state of a script on its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum ExecState {
    /// The node has not seen it, or the controller has acknowledged its result.
    Unknown,
    /// It is waiting for its turn.
    Queued,
    /// It has started.
    Running,
    /// Its result is on its way.
    Ended,
}

/// Units or containers in one answer to `top`.
pub const TOP_LISTED_MAX: usize = 60;
/// Processes in one answer to `top`.
pub const TOP_PROCESSES_MAX: usize = 30;

/// Body of `top`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Top {}

/// Answer to `top`. Each list has the highest users of CPU, of memory and of I/O, sorted by CPU and then by memory.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct TopLists {
    /// Units of systemd, without slices and containers. Absent if the cgroups cannot be read.
    pub units: Option<Counted<Consumer, TOP_LISTED_MAX>>,
    /// Running containers, by their short ids if Docker does not answer in time. Absent without Docker or cgroups.
    pub containers: Option<Counted<Consumer, TOP_LISTED_MAX>>,
    /// Processes, without their I/O. Absent if they are hidden from the agent.
    pub processes: Option<Counted<Consumer, TOP_PROCESSES_MAX>>,
}
