//! A cloned identity, and the decision about it.

use serde::{Deserialize, Serialize};

use crate::base::ids::StartId;
use crate::base::time::UnixTime;
use crate::node::instance::Instance;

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
