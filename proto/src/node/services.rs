//! The asks `services` and `containers`: what runs on a node, and how it is doing.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{Counted, Text};
use crate::base::names::UnitName;
use crate::base::time::UnixTime;

/// Units or containers in one answer.
pub const LISTED_MAX: usize = 160;

/// A state, as systemd or Docker names it.
pub type StateName = Text<1, 32>;

/// Body of `services`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Services {
    /// One unit. If absent: every failed unit, then every service that is running or trying to.
    pub unit: Option<UnitName>,
}

/// Answer to `services`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UnitList {
    /// The units.
    pub units: Counted<UnitState, LISTED_MAX>,
}

/// One unit of systemd.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UnitState {
    /// Its name.
    pub name: Text<1, 255>,
    /// `active`, `inactive`, `failed`, `activating`, ...
    pub active: StateName,
    /// `running`, `exited`, `dead`, `auto-restart`, ...
    pub sub: StateName,
    /// When its state last changed.
    pub since: Option<UnixTime>,
    /// How often systemd has restarted it.
    pub restarts: Option<u32>,
    /// The memory that it uses.
    pub memory_bytes: Option<u64>,
}

/// This many automatic restarts in a row are a loop.
pub const LOOP_MIN: u32 = 3;
/// A service that has run for this long is well again.
pub const STABLE_AFTER: std::time::Duration = std::time::Duration::from_secs(120);

impl UnitState {
    /// Returns whether it has failed or keeps crashing. While systemd restarts it, it never reaches `failed`.
    #[must_use]
    pub fn is_failing(&self, now: UnixTime) -> bool {
        let is_new = self.since.is_some_and(|since| now.since(since) < STABLE_AFTER);
        let is_in_loop = self.active.as_str() == "active" && is_new && self.restarts >= Some(LOOP_MIN);
        self.active.as_str() == "failed" || self.sub.as_str() == "auto-restart" || is_in_loop
    }
}

/// Body of `containers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Containers {}

/// Answer to `containers`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ContainerList {
    /// By name; absent if the node has no Docker engine.
    pub containers: Option<Counted<ContainerState, LISTED_MAX>>,
}

/// One container. Its environment, command and mounts are never reported.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ContainerState {
    /// Its name.
    pub name: Text<1, 128>,
    /// Its image.
    pub image: Text<0, 160>,
    /// `running`, `exited`, `restarting`, ...
    pub state: StateName,
    /// `healthy`, `unhealthy` or `starting`, if it has a health check.
    pub health: Option<StateName>,
    /// How often the engine has restarted it.
    pub restarts: u32,
    /// Its Compose project.
    pub project: Option<Text<1, 64>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_in_a_loop_is_failing_between_its_crashes() {
        let (state, since) = (|name: &str| name.parse().unwrap(), UnixTime::from_secs(1_800_000_000));
        let is_failing = |restarts, seconds| {
            let (name, active, sub) = ("a.service".parse().unwrap(), state("active"), state("running"));
            let unit =
                UnitState { name, active, sub, since: Some(since), restarts: Some(restarts), memory_bytes: None };
            unit.is_failing(since.plus(std::time::Duration::from_secs(seconds)))
        };
        assert_eq!([is_failing(3, 119), is_failing(2, 1), is_failing(3, 120)], [true, false, false]);
    }
}
