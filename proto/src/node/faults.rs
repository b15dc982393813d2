//! What a node finds wrong with itself, as optional members of the heartbeat.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{Counted, Text};
use crate::node::health::Health;

/// The feature of an agent that can send the heartbeat's `usage.faults` and `updates.detail.gaps`. It sends them only
/// while the last reply's `extensions` had a member of this name.
pub const FAULTS: &str = "faults";

/// The units and disks that do not work.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Faults {
    /// By name. Absent if that is unknown, or if the node's policy forbids the ask `services`.
    pub units: Option<FaultyUnits>,
    /// The mount points of the file systems that are read-only although `/etc/fstab` does not say so.
    pub read_only_disks: Counted<Text<1, 128>, 4>,
    /// Why the agent cannot save orders.
    pub state_disk: Option<StateDiskFault>,
    /// See [`HEALTH`](super::health::HEALTH).
    pub health: Option<Box<Health>>,
}

/// The units that have failed or keep restarting.
pub type FaultyUnits = Counted<FaultyUnit, 8>;

/// A unit that does not work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FaultyUnit {
    /// Its name.
    pub name: Text<1, 255>,
    /// Whether systemd keeps restarting it. Otherwise it has failed.
    pub is_restarting: bool,
}

/// What is wrong with the disk that holds the agent's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum StateDiskFault {
    /// It has no space or no inodes left.
    Full,
    /// It is read-only.
    ReadOnly,
    /// The last write failed for another reason.
    Failing,
}
