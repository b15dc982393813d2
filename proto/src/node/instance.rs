//! One of the running agents that share a node's key.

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
