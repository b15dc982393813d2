//! The instances of a cloned identity.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::base::ids::{BootId, StartId};
use crate::base::time::UnixTime;

/// One running agent that claims a node's identity.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "Holder"))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Instance {
    /// The agent's start id; absent if it no longer reports one.
    pub start_id: Option<StartId>,
    /// The machine's boot id, if reported.
    pub boot_id: Option<BootId>,
    /// Where it last called from.
    pub address: IpAddr,
    /// When this instance was first seen.
    pub first_seen_at: UnixTime,
    /// When it was last seen. Not stored in the journal.
    pub last_seen_at: Option<UnixTime>,
    /// Set if it reports no earlier start although one was seen: it lost its state, or it is another machine. Not
    /// stored in the journal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub memory_lost: bool,
}

/// An identity that was seen twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FrozenRow {
    /// When it was frozen.
    pub at: UnixTime,
    /// The two instances: first the original, then the newcomer.
    #[serde(rename = "holders")]
    pub instances: Vec<Instance>,
}

/// The decision about a frozen identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "KeptRow"))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CloneDecisionRow {
    /// When it was decided.
    pub at: UnixTime,
    /// The instance that was kept.
    #[serde(rename = "holder")]
    pub instance: Instance,
    /// Rejected start ids, newest first: at most 8. These instances and their successors stay frozen.
    pub refused: Vec<StartId>,
}
