//! Text for a node's usage, shared by the page and `luciactl`.

use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::node::usage::{MORE_DISKS, UsageDetail};

use crate::api::history::HistoryPoint;
use crate::api::host_api::NodeLine;
use crate::api::labels::LabelKey;
use crate::diagnosis::disks::{ignore_label, is_ignored, percent_used};

/// The unit of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageUnit {
    /// 0 to 100.
    Percent,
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
            Self::Load => format!("{value:.1}"),
            Self::Rate => format!("{}/s", format_bytes(value as u64)),
            Self::Celsius => format!("{value:.0} °C"),
        }
    }

    /// Returns the upper bound of a chart with this peak.
    #[must_use]
    pub fn chart_max(self, peak: f64) -> f64 {
        peak.max(if matches!(self, Self::Percent | Self::Celsius) { 100.0 } else { 1.0 })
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
pub const SERIES: [HistorySeries; 9] = [
    HistorySeries { name: "CPU", unit: UsageUnit::Percent, value: |point| point.cpu_percent },
    HistorySeries { name: "Load", unit: UsageUnit::Load, value: |point| point.load_average },
    HistorySeries { name: "Memory", unit: UsageUnit::Percent, value: |point| point.memory_percent },
    HistorySeries { name: "Root disk", unit: UsageUnit::Percent, value: |point| point.storage_percent },
    HistorySeries { name: "Fullest disk", unit: UsageUnit::Percent, value: |point| point.fullest_disk_percent },
    HistorySeries { name: "Inodes", unit: UsageUnit::Percent, value: |point| point.inodes_percent },
    HistorySeries { name: "Received", unit: UsageUnit::Rate, value: |point| point.received_per_second },
    HistorySeries { name: "Sent", unit: UsageUnit::Rate, value: |point| point.sent_per_second },
    HistorySeries { name: "Temperature", unit: UsageUnit::Celsius, value: |point| point.cpu_temperature_celsius },
];

/// One mount of a node. Safe to display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskLine {
    /// Where it is mounted.
    pub mount: String,
    /// How full it is, in words.
    pub description: String,
    /// The percentage in use, unless it cannot be measured.
    pub percent: Option<u64>,
}

/// Lists each mount and how full it is, and then those that cannot be measured.
#[must_use]
pub fn describe_disks(node: &NodeLine, usage: &UsageDetail) -> Vec<DiskLine> {
    let line = |mount: &str, description: &str, percent| {
        let ignored = if is_ignored(node, mount) { " (ignored)" } else { "" };
        DiskLine { mount: escape(mount), description: format!("{description}{ignored}"), percent }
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
