//! Disks, network interfaces and what uses the machine, as optional members of the heartbeat.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{Counted, List, Text};
use crate::node::faults::Faults;

/// The feature of an agent that can send the heartbeat's `usage` and `updates.detail`. It sends them only while the last
/// reply's `extensions` had a member of this name.
pub const DETAILS: &str = "details";

/// The feature of an agent that can send the heartbeat's `usage.activity`. It sends it only while the last reply's
/// `extensions` had a member of this name.
pub const ACTIVITY: &str = "activity";
/// The most containers that a heartbeat lists.
pub const CONTAINERS_LISTED_MAX: usize = 64;

/// Where a file system is mounted.
pub type MountPoint = Text<1, 128>;

/// The most disks that a heartbeat lists as measured, and as unmeasured.
pub const DISKS_LISTED_MAX: usize = 12;
/// Ends a list of [unmeasured disks](super::agent::UNMEASURED_DISKS) if a full or unmeasured one is in neither list.
pub const MORE_DISKS: &str = "more";

/// Undoes the escapes of a path in proc_pid_mountinfo(5).
#[must_use]
pub fn unescape_mount(path: &str) -> String {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

/// Usage by disk and by interface.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UsageDetail {
    /// Local file systems, the fullest first.
    pub disks: List<DiskUsage, DISKS_LISTED_MAX>,
    /// Interfaces, without loopback and those of containers, the busiest first.
    pub network: List<InterfaceUsage, 8>,
    /// What does not work; see [`FAULTS`](super::faults::FAULTS).
    pub faults: Option<Faults>,
    /// Disk I/O, waiting and containers. People get these from the history and the metrics instead.
    #[cfg_attr(feature = "test-support", schemars(skip))]
    pub activity: Option<Box<Activity>>,
}

/// What has happened on a node since its previous reading. A figure that is absent is unknown.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Activity {
    /// Bytes read from its physical disks each second.
    pub disk_read_per_second: Option<u64>,
    /// Bytes written to them each second.
    pub disk_written_per_second: Option<u64>,
    /// Thousandths of the processors' time that they were idle with I/O outstanding.
    pub io_wait_permille: Option<u16>,
    /// Thousandths of the time in which at least one task waited for a processor.
    pub cpu_pressure_permille: Option<u16>,
    /// The same for memory.
    pub memory_pressure_permille: Option<u16>,
    /// The same for I/O.
    pub io_pressure_permille: Option<u16>,
    /// CPU and memory of the running containers. Absent without Docker, or if the policy forbids the ask `containers`.
    pub containers: Option<Counted<Consumer, CONTAINERS_LISTED_MAX>>,
}

impl Activity {
    /// Returns I/O wait, and the pressure on CPU, memory and I/O. More than the whole time counts as unknown.
    #[must_use]
    pub fn waiting_permille(&self) -> [Option<f64>; 4] {
        [self.io_wait_permille, self.cpu_pressure_permille, self.memory_pressure_permille, self.io_pressure_permille]
            .map(|permille| permille.filter(|permille| *permille <= 1000).map(f64::from))
    }

    /// Returns the containers that it lists.
    #[must_use]
    pub fn listed_containers(&self) -> &[Consumer] {
        self.containers.as_ref().map(|containers| &*containers.first).unwrap_or_default()
    }
}

/// One file system.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DiskUsage {
    /// Where it is mounted.
    pub mount: MountPoint,
    /// Its size.
    pub total_bytes: u64,
    /// Space available to users other than root.
    pub available_bytes: u64,
    /// Inodes in use, 0 to 100; absent where the file system has no fixed number.
    pub inodes_percent: Option<u8>,
}

impl DiskUsage {
    pub(super) fn is_in_bounds(&self) -> bool {
        self.total_bytes > 0 && self.available_bytes <= self.total_bytes && self.inodes_percent <= Some(100)
    }
}

/// The traffic of one interface since the previous reading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct InterfaceUsage {
    /// Its name.
    pub name: Text<1, 15>,
    /// Bytes received each second.
    pub received_per_second: u64,
    /// Bytes sent each second.
    pub sent_per_second: u64,
}

/// What one unit, container or process uses. A figure that is absent is unknown.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Consumer {
    /// Its name. That of a process is the kernel's short one, and never its command line.
    pub name: Text<1, 128>,
    /// The id of a process.
    pub pid: Option<u32>,
    /// CPU use in thousandths of one core: 1000 is what `systemd-cgtop` and `docker stats` show as 100 %.
    pub cpu_millicores: Option<u32>,
    /// A unit's memory with its page cache, a container's without the inactive cache, or a process's resident memory.
    pub memory_bytes: Option<u64>,
    /// Bytes read from disks each second.
    pub read_per_second: Option<u64>,
    /// Bytes written to disks each second.
    pub written_per_second: Option<u64>,
}

impl Consumer {
    /// Returns its CPU use, where 100 is one core.
    #[must_use]
    pub fn cpu_percent(&self) -> Option<f64> {
        self.cpu_millicores.map(|millicores| f64::from(millicores) / 10.0)
    }

    /// Returns the bytes read and written each second.
    #[must_use]
    pub fn io_per_second(&self) -> Option<u64> {
        Some(self.read_per_second?.saturating_add(self.written_per_second?))
    }
}
