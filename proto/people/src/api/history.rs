//! A node's usage over days, for charts.

use lucia_proto::base::bounded::{Counted, List, Text};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::usage::{CONTAINERS_LISTED_MAX, MountPoint};
use serde::{Deserialize, Serialize};

/// The maximum number of points in one response.
pub const POINTS_MAX: usize = 2016;
/// The maximum number of disks in one response.
pub const DISKS_CHARTED_MAX: usize = 16;

/// Response of `History`.
#[serde_with::skip_serializing_none]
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
    /// Each file system, by mount point.
    #[serde(default)]
    pub disks: List<DiskHistory, DISKS_CHARTED_MAX>,
    /// The containers that have run, those with the largest share of CPU or memory first. Absent if none is known.
    pub containers: Option<Counted<ContainerHistory, CONTAINERS_LISTED_MAX>>,
}

/// The usage of one file system over time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DiskHistory {
    /// Where it is mounted.
    pub mount: MountPoint,
    /// Oldest first. A step in which its usage is unknown has no point.
    pub points: Vec<DiskPoint>,
}

/// A file system's average in one step.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DiskPoint {
    /// The start of the step.
    pub at: UnixTime,
    /// Space in use, 0 to 100.
    pub used_percent: f64,
}

/// The usage of the containers of one name over time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ContainerHistory {
    /// The name.
    pub name: Text<1, 128>,
    /// Oldest first. A step in which it did not run, or its usage is unknown, has no point.
    pub points: Vec<ContainerPoint>,
}

/// A container's averages while it ran in one step, precise to three digits.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ContainerPoint {
    /// The start of the step.
    pub at: UnixTime,
    /// Processor use, where 100 is one core.
    pub cpu_percent: Option<f64>,
    /// Memory without the inactive page cache.
    pub memory_bytes: Option<u64>,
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
    /// Swap in use, 0 to 100.
    pub swap_percent: Option<f64>,
    /// Bytes read from disks per second.
    pub disk_read_per_second: Option<f64>,
    /// Bytes written to disks per second.
    pub disk_written_per_second: Option<f64>,
    /// The share of the processors' time that they were idle with I/O outstanding, 0 to 100.
    pub io_wait_percent: Option<f64>,
    /// The share of the time in which at least one task waited for a processor, 0 to 100.
    pub cpu_pressure_percent: Option<f64>,
    /// The same for memory.
    pub memory_pressure_percent: Option<f64>,
    /// The same for I/O.
    pub io_pressure_percent: Option<f64>,
}
