//! Out-of-memory kills, containers outside stacks, arrays and disks, as an optional member of the heartbeat.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{Counted, Text};

/// The feature of an agent that can send the heartbeat's `usage.faults.health`. It sends that only while the last reply's
/// `extensions` had a member of this name.
pub const HEALTH: &str = "health";

/// What a node has found in each area. At first nothing is known.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Health {
    /// What was killed for lack of memory in the last day, the latest first.
    pub oom_kills: AreaHealth,
    /// The containers outside stacks that have died, keep restarting or are unhealthy.
    pub containers: AreaHealth,
    /// The md arrays and ZFS pools that have lost a disk.
    pub arrays: AreaHealth,
    /// The disks that S.M.A.R.T. finds fault with.
    pub disks: AreaHealth,
}

/// A member of [`Health`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthArea {
    /// [`Health::oom_kills`].
    OomKills,
    /// [`Health::containers`].
    Containers,
    /// [`Health::arrays`].
    Arrays,
    /// [`Health::disks`].
    Disks,
}

impl Health {
    /// Returns each area, the most urgent first.
    #[must_use]
    pub const fn areas(&self) -> [(HealthArea, &AreaHealth); 4] {
        [
            (HealthArea::Arrays, &self.arrays),
            (HealthArea::Disks, &self.disks),
            (HealthArea::Containers, &self.containers),
            (HealthArea::OomKills, &self.oom_kills),
        ]
    }
}

/// The faults of one area.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AreaHealth {
    /// Those that were found.
    pub faults: Counted<HealthFault, 6>,
    /// Whether all of the area could be read. Otherwise there may be more.
    pub is_complete: bool,
}

impl AreaHealth {
    /// Takes names with their states, from an area that could be read whole.
    pub fn complete(faults: impl IntoIterator<Item = (String, String)>) -> Self {
        let fault = |(name, state): (String, String)| {
            Some(HealthFault { name: Text::from_str_lossy(&name)?, state: Text::from_str_lossy(&state)? })
        };
        Self { faults: faults.into_iter().filter_map(fault).collect(), is_complete: true }
    }
}

/// One thing that does not work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HealthFault {
    /// Such as `md0`, or `java in shop.service`.
    pub name: Text<1, 128>,
    /// What is wrong, as the rest of a sentence about it: `lacks 1 of 2 disks`.
    pub state: Text<1, 48>,
}
