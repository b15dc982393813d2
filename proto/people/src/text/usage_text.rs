//! Text for a node's usage, shared by the page and `luciactl`.

use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::usage::{MORE_DISKS, UsageDetail};

use crate::api::history::{HistoryPoint, HistoryView};
use crate::api::host_api::NodeLine;
use crate::api::labels::LabelKey;
use crate::api::thresholds::Measure;
use crate::diagnosis::disks::{ignore_label, is_ignored, percent_used};

/// The unit of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageUnit {
    /// 0 to 100.
    Percent,
    /// A percentage that matters while it is small, or that can exceed 100.
    Share,
    /// Bytes.
    Bytes,
    /// Load average.
    Load,
    /// Bytes per second.
    Rate,
    /// Degrees Celsius.
    Celsius,
}

impl UsageUnit {
    /// Formats a value with its unit.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "saturates, and is only shown")]
    pub fn format_value(self, value: f64) -> String {
        match self {
            // Rounds up, as df does. The margin absorbs the error of stored values.
            Self::Percent => format!("{} %", (value - 0.001).ceil() as u64),
            Self::Share => format!("{value:.1} %"),
            Self::Bytes => format_bytes(value as u64),
            Self::Load => format!("{value:.1}"),
            Self::Rate => format!("{}/s", format_bytes(value as u64)),
            Self::Celsius => format!("{value:.0} °C"),
        }
    }

    /// Returns the upper bound of a chart with this peak.
    #[must_use]
    pub fn chart_max(self, peak: f64) -> f64 {
        peak.max(match self {
            Self::Percent | Self::Celsius => 100.0,
            Self::Share => 10.0,
            Self::Load | Self::Rate | Self::Bytes => 1.0,
        })
    }
}

/// One chart of a node's history.
#[derive(Clone, Copy, Debug)]
pub struct HistorySeries {
    /// Its title.
    pub name: &'static str,
    /// The unit of its values.
    pub unit: UsageUnit,
    /// Returns its value at a point, if the node reported one.
    pub value: fn(&HistoryPoint) -> Option<f64>,
}

/// The charts of a node's history.
pub const SERIES: [HistorySeries; 16] = [
    HistorySeries { name: "CPU", unit: UsageUnit::Percent, value: |point| point.cpu_percent },
    HistorySeries { name: "Load", unit: UsageUnit::Load, value: |point| point.load_average },
    HistorySeries { name: "Memory", unit: UsageUnit::Percent, value: |point| point.memory_percent },
    HistorySeries { name: "Fullest disk", unit: UsageUnit::Percent, value: |point| point.fullest_disk_percent },
    HistorySeries { name: "Root disk", unit: UsageUnit::Percent, value: |point| point.storage_percent },
    HistorySeries { name: "Inodes", unit: UsageUnit::Percent, value: |point| point.inodes_percent },
    HistorySeries { name: "Swap", unit: UsageUnit::Percent, value: |point| point.swap_percent },
    HistorySeries { name: "Disk read", unit: UsageUnit::Rate, value: |point| point.disk_read_per_second },
    HistorySeries { name: "Disk written", unit: UsageUnit::Rate, value: |point| point.disk_written_per_second },
    HistorySeries { name: "I/O wait", unit: UsageUnit::Share, value: |point| point.io_wait_percent },
    HistorySeries { name: "CPU pressure", unit: UsageUnit::Share, value: |point| point.cpu_pressure_percent },
    HistorySeries { name: "Memory pressure", unit: UsageUnit::Share, value: |point| point.memory_pressure_percent },
    HistorySeries { name: "I/O pressure", unit: UsageUnit::Share, value: |point| point.io_pressure_percent },
    HistorySeries { name: "Received", unit: UsageUnit::Rate, value: |point| point.received_per_second },
    HistorySeries { name: "Sent", unit: UsageUnit::Rate, value: |point| point.sent_per_second },
    HistorySeries { name: "Temperature", unit: UsageUnit::Celsius, value: |point| point.cpu_temperature_celsius },
];

/// The containers that are charted unless someone asks for all.
pub const CONTAINERS_CHARTED: usize = 10;

/// The values of one chart.
#[derive(Clone, Debug, PartialEq)]
pub struct ChartValues {
    /// Its title. Safe to display.
    pub name: String,
    /// The unit of its values.
    pub unit: UsageUnit,
    /// Oldest first, and at least one. A step whose value is unknown has none.
    pub values: Vec<(UnixTime, f64)>,
}

impl ChartValues {
    fn new(name: String, unit: UsageUnit, values: impl Iterator<Item = (UnixTime, Option<f64>)>) -> Option<Self> {
        let values: Vec<_> = values.filter_map(|(at, value)| Some((at, value?))).collect();
        (!values.is_empty()).then_some(Self { name, unit, values })
    }

    /// Returns a chart for each of [`SERIES`] that was measured, and for each disk but the root, which is among those.
    #[must_use]
    pub fn for_node(view: &HistoryView) -> Vec<Self> {
        let fixed = SERIES.iter().filter_map(|series| {
            let values = view.points.iter().map(|point| (point.at, (series.value)(point)));
            Self::new(series.name.to_owned(), series.unit, values)
        });
        let disks = view.disks.iter().filter(|disk| disk.mount.as_str() != "/").filter_map(|disk| {
            let values = disk.points.iter().map(|point| (point.at, Some(point.used_percent)));
            Self::new(format!("Disk at {}", escape(disk.mount.as_str())), UsageUnit::Percent, values)
        });
        fixed.chain(disks).collect()
    }

    /// Returns charts of the CPU and the memory of the `count` busiest containers.
    #[must_use]
    pub fn for_containers(view: &HistoryView, count: usize) -> Vec<Self> {
        let containers = view.containers.iter().flat_map(|containers| containers.first.iter()).take(count);
        let charts = containers.flat_map(|container| {
            let (name, points) = (escape(container.name.as_str()), || container.points.iter());
            let memory = points().map(|point| (point.at, point.memory_bytes.map(|bytes| bytes as f64)));
            [
                Self::new(
                    format!("{name}: CPU"),
                    UsageUnit::Share,
                    points().map(|point| (point.at, point.cpu_percent)),
                ),
                Self::new(format!("{name}: memory"), UsageUnit::Bytes, memory),
            ]
        });
        charts.flatten().collect()
    }
}

/// One mount of a node. Safe to display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskLine {
    /// Where it is mounted.
    pub mount: String,
    /// How full it is, in words.
    pub description: String,
    /// The percentage in use, unless it cannot be measured.
    pub percent: Option<u64>,
    /// The highest percentage that is below its threshold.
    pub highest_normal: u32,
}

/// Lists each mount and how full it is, and then those that cannot be measured.
#[must_use]
pub fn describe_disks(node: &NodeLine, usage: &UsageDetail) -> Vec<DiskLine> {
    let line = |mount: &str, description: &str, percent| {
        let (ignored, level) =
            if is_ignored(node, mount) { (" (ignored)", None) } else { ("", node.threshold(Measure::Disk).level) };
        let highest_normal = level.map_or(100, |level| level.saturating_sub(1));
        DiskLine { mount: escape(mount), description: format!("{description}{ignored}"), percent, highest_normal }
    };
    let measured = usage.disks.iter().filter_map(|disk| {
        let used = percent_used(disk.total_bytes, disk.available_bytes)?;
        let (total, free) = (format_bytes(disk.total_bytes), format_bytes(disk.available_bytes));
        let inodes = disk.inodes_percent.map(|percent| format!(", {percent} % of inodes")).unwrap_or_default();
        Some(line(disk.mount.as_str(), &format!("{used} % of {total}, {free} free{inodes}"), Some(used)))
    });
    let unmeasured = node.unmeasured_disks.iter().filter(|mount| mount.as_str() != MORE_DISKS);
    measured.chain(unmeasured.map(|mount| line(mount.as_str(), "cannot be measured", None))).collect()
}

/// Lists the key of each label that excludes a disk, with the disk's mount, or with the key if the node reports no such
/// disk. Safe to display.
#[must_use]
pub fn ignored_disks<'a>(node: &'a NodeLine, usage: Option<&UsageDetail>) -> Vec<(&'a LabelKey, String)> {
    let with_mount = |key: &'a LabelKey| {
        let measured = usage.iter().flat_map(|usage| usage.disks.iter()).map(|disk| disk.mount.as_str());
        let mut mounts = measured.chain(node.unmeasured_disks.iter().map(|mount| mount.as_str())).chain(["/"]);
        let mount = mounts.find(|mount| ignore_label(mount).split('=').next() == Some(key.as_str()));
        (key, escape(mount.unwrap_or(key.as_str())))
    };
    node.ignored_disks.iter().map(with_mount).collect()
}

/// Lists each interface and its traffic. Safe to display.
pub fn describe_interfaces(usage: &UsageDetail) -> impl Iterator<Item = (String, String)> {
    usage.network.iter().map(|interface| {
        let (received, sent) = (format_bytes(interface.received_per_second), format_bytes(interface.sent_per_second));
        (escape(interface.name.as_str()), format!("{received}/s in, {sent}/s out"))
    })
}
