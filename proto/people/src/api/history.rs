//! A node's usage over days, for charts.

use lucia_proto::base::time::UnixTime;
use serde::{Deserialize, Serialize};

/// The maximum number of points in one response.
pub const POINTS_MAX: usize = 2016;

/// Response of `History`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct HistoryView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// The start of the first step.
    pub from: UnixTime,
    /// The seconds that each point covers: a multiple of 300.
    pub step_seconds: u64,
    /// The setting `history.keep-days`. With 0 there are no points.
    pub keep_days: u64,
    /// Oldest first. A step without heartbeats has no point.
    pub points: Vec<HistoryPoint>,
}

/// The averages of one step. Values that the node did not measure are absent.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct HistoryPoint {
    /// The start of the step.
    pub at: UnixTime,
    /// Processor use, 0 to 100.
    pub cpu_percent: Option<f64>,
    /// Memory in use, 0 to 100.
    pub memory_percent: Option<f64>,
    /// Load average.
    pub load_average: Option<f64>,
    /// Use of the root file system, 0 to 100.
    pub storage_percent: Option<f64>,
    /// Use of the fullest file system, 0 to 100.
    pub fullest_disk_percent: Option<f64>,
    /// The highest use of inodes on any file system, 0 to 100.
    pub inodes_percent: Option<f64>,
    /// Bytes received per second, on all interfaces.
    pub received_per_second: Option<f64>,
    /// Bytes sent per second.
    pub sent_per_second: Option<f64>,
    /// Processor temperature.
    pub cpu_temperature_celsius: Option<f64>,
}
