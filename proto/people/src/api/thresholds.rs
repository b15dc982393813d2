//! The levels at which usage becomes a finding.

use serde::{Deserialize, Serialize};

/// The controller's `[thresholds]`. A finding begins at the value itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Thresholds {
    /// A file system's used space or inodes, in percent.
    pub disk_percent: u32,
    /// Used memory, in percent.
    pub memory_percent: u32,
    /// The CPU's temperature, in degrees Celsius.
    pub temperature_celsius: u32,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { disk_percent: 90, memory_percent: 90, temperature_celsius: 85 }
    }
}
