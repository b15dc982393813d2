//! Compares a node's usage with its thresholds.

use std::time::Duration;

use lucia_proto::base::text::{escape, format_duration};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::usage::{DiskUsage, MountPoint, UsageDetail};

use crate::api::host_api::{NodeLine, NodeView, Sample};
use crate::api::thresholds::{Measure, ThresholdSource};
use crate::diagnosis::disks::{percent_used, watched_disks};

/// One value of a node, in the unit of its thresholds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsageLevel {
    /// What was measured.
    pub measure: Measure,
    /// For a disk, its mount point.
    pub mount: Option<MountPoint>,
    /// For a disk, the higher of its space and its inodes.
    pub value: u32,
}

/// Returns every value that is known.
#[must_use]
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "rounds down, as levels are whole numbers")]
pub fn usage_levels(sample: Option<&Sample>, swap_percent: Option<u32>, disks: &[DiskUsage]) -> Vec<UsageLevel> {
    let share = |total, available| percent_used(total, available).map(|percent| percent as u32);
    let whole = |value: Option<f64>| value.map(|value| value as u32);
    let of_sample = |sample: &Sample| {
        [
            (Measure::Cpu, whole(sample.cpu_percent)),
            (Measure::Load, whole(sample.load_average)),
            (Measure::Memory, share(sample.memory_total_bytes, sample.memory_available_bytes)),
            (Measure::Swap, swap_percent),
            (Measure::Temperature, whole(sample.cpu_temperature_celsius)),
        ]
    };
    let of_disk = |disk: &DiskUsage| {
        let value = share(disk.total_bytes, disk.available_bytes).max(disk.inodes_percent.map(u32::from))?;
        Some(UsageLevel { measure: Measure::Disk, mount: Some(disk.mount.clone()), value })
    };
    let others = sample.into_iter().flat_map(of_sample);
    let others = others.filter_map(|(measure, value)| Some(UsageLevel { measure, mount: None, value: value? }));
    disks.iter().filter_map(of_disk).chain(others).collect()
}

/// Returns the values of a node that no owner has excluded.
#[must_use]
pub fn watched_levels(node: &NodeLine, sample: Option<&Sample>, usage: Option<&UsageDetail>) -> Vec<UsageLevel> {
    usage_levels(sample, node.swap_percent, &watched_disks(node, sample, usage))
}

/// Returns a measure's highest value, if the node has just measured it.
#[must_use]
pub fn current_value(node: &NodeLine, levels: &[UsageLevel], measure: Measure) -> Option<u32> {
    let values = levels.iter().filter(|level| level.measure == measure).map(|level| level.value);
    values.max().filter(|_| node.state == Liveness::Online && !node.usage_unknown)
}

impl UsageLevel {
    /// Returns for how long it has reached its threshold's level, if it does now.
    fn time_at_level(&self, node: &NodeLine) -> Option<Duration> {
        let lasting = node.trends.lasting.iter().find(|it| (it.measure, &it.mount) == (self.measure, &self.mount));
        let seconds = lasting.map_or(0, |lasting| lasting.seconds);
        node.threshold(self.measure).is_reached_by(self.value).then(|| Duration::from_secs(seconds.into()))
    }

    /// Returns whether it has reached its threshold's level for long enough.
    pub(super) fn is_finding(&self, node: &NodeLine) -> bool {
        self.time_at_level(node).is_some_and(|time| time >= node.threshold(self.measure).duration())
    }

    /// Returns for how long it has reached its threshold's level, if that is not yet long enough.
    fn pending_time(&self, node: &NodeLine) -> Option<Duration> {
        self.time_at_level(node).filter(|_| !self.is_finding(node))
    }
}

/// Returns the measures that cannot be called healthy, because they are unknown or have only just reached their level.
pub(crate) fn undecided_measures(
    node: &NodeLine,
    sample: Option<&Sample>,
    usage: Option<&UsageDetail>,
) -> Vec<Measure> {
    let levels = watched_levels(node, sample, usage);
    let is_undecided = |measure: &Measure| {
        let mut own = levels.iter().filter(|level| level.measure == *measure).peekable();
        // A node whose disks are all excluded has nothing left to measure.
        let is_unknown = own.peek().is_none() && (*measure != Measure::Disk || node.ignored_disks.is_empty());
        node.usage_unknown || is_unknown || own.any(|level| level.pending_time(node).is_some())
    };
    Measure::ALL.into_iter().filter(|measure| node.threshold(*measure).level.is_some()).filter(is_undecided).collect()
}

/// Returns the measures that are at their threshold's level now, for however short a time.
#[must_use]
pub fn measures_at_level(view: &NodeView) -> Vec<Measure> {
    let (node, levels) = (&view.node, watched_levels(&view.node, view.samples.last(), view.usage.as_ref()));
    let is_at_level = |measure: &Measure| {
        current_value(node, &levels, *measure).is_some_and(|value| node.threshold(*measure).is_reached_by(value))
    };
    Measure::ALL.into_iter().filter(is_at_level).collect()
}

/// Describes what will be a finding if it lasts, and the thresholds that an owner has set in vain.
#[must_use]
pub fn describe_undecided_usage(view: &NodeView) -> Vec<String> {
    let node = &view.node;
    if node.state != Liveness::Online || node.usage_unknown {
        return Vec::new();
    }
    let pending = watched_levels(node, view.samples.last(), view.usage.as_ref()).into_iter().filter_map(|level| {
        let (time, measure) = (format_duration(level.pending_time(node)?), level.measure);
        let mount = level.mount.map(|mount| format!(" {}", escape(mount.as_str()))).unwrap_or_default();
        let (value, threshold) = (measure.format_level(level.value), node.threshold(measure).describe());
        Some(format!("{measure}{mount} is at {value}, which becomes a finding if it lasts. The threshold is {threshold}, and was reached {time} ago"))
    });
    let unknown = view.thresholds.iter().filter(|applied| {
        applied.source != ThresholdSource::Default && applied.threshold.level.is_some() && applied.value.is_none()
    });
    let unknown = unknown.map(|applied| format!("{} is unknown, so it raises no finding", applied.threshold.measure));
    pending.chain(unknown).collect()
}
