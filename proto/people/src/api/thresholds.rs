//! The levels at which usage becomes a finding, and which of them applies to a node.

use std::cmp::Reverse;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use lucia_proto::base::bounded::{List, Text};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_duration, parse_duration};
use lucia_proto::node::usage::{DISKS_LISTED_MAX, MountPoint};
use serde::{Deserialize, Serialize};

use crate::api::labels::Labels;

/// The number of measures.
pub const MEASURES: usize = Measure::ALL.len();
/// How many nodes and selections of labels can have thresholds of their own, including the fleet.
pub const THRESHOLD_RULES_MAX: usize = 1000;
/// How many labels one rule can ask for.
pub const RULE_LABELS_MAX: usize = 4;
/// The longest duration of a threshold.
pub const THRESHOLD_DURATION_MAX: Duration = Duration::from_secs(86_400);
/// The disks of a heartbeat, and the root file system.
const DISKS_MAX: usize = DISKS_LISTED_MAX + 1;

/// What a threshold is about.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display, strum::EnumString,
)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Measure {
    /// The use of all processors together, in percent.
    Cpu,
    /// The load average over one minute.
    Load,
    /// Used memory, in percent.
    Memory,
    /// Used swap, in percent.
    Swap,
    /// A file system's used space or inodes, in percent.
    Disk,
    /// The CPU's temperature, in degrees Celsius.
    Temperature,
}

impl Measure {
    /// Every measure.
    pub const ALL: [Self; 6] = [Self::Cpu, Self::Load, Self::Memory, Self::Swap, Self::Disk, Self::Temperature];

    /// Returns its name in a heading.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::Cpu => "CPU",
            Self::Load => "Load",
            Self::Memory => "Memory",
            Self::Swap => "Swap",
            Self::Disk => "Disk",
            Self::Temperature => "Temperature",
        }
    }

    /// Returns the highest level that a threshold can have.
    #[must_use]
    pub const fn level_max(self) -> u32 {
        match self {
            Self::Cpu | Self::Memory | Self::Swap | Self::Disk => 100,
            Self::Load => 1000,
            Self::Temperature => 150,
        }
    }

    /// Formats a level with its unit.
    #[must_use]
    pub fn format_level(self, level: u32) -> String {
        match self {
            Self::Cpu | Self::Memory | Self::Swap | Self::Disk => format!("{level} %"),
            Self::Load => level.to_string(),
            Self::Temperature => format!("{level} °C"),
        }
    }

    /// Returns its threshold where nothing is set. What load and how much swap are normal differs too much to guess.
    #[must_use]
    pub const fn built_in(self) -> Threshold {
        let (level, seconds) = match self {
            Self::Cpu => (Some(95), self.usual_seconds()),
            Self::Load | Self::Swap => (None, 0),
            Self::Memory | Self::Disk => (Some(90), self.usual_seconds()),
            Self::Temperature => (Some(85), self.usual_seconds()),
        };
        Threshold { measure: self, level, seconds }
    }

    /// The duration of a level that is written without one.
    const fn usual_seconds(self) -> u32 {
        if matches!(self, Self::Cpu | Self::Load) { 30 * 60 } else { 0 }
    }
}

/// When one measure becomes a finding. As text: `cpu=90/15m` or `cpu=off`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Threshold {
    /// What it is about.
    pub measure: Measure,
    /// A finding begins at this value itself. Absent if the threshold is off.
    pub level: Option<u32>,
    /// How long every heartbeat must have reached the level.
    pub seconds: u32,
}

/// Why a threshold cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadThreshold {
    /// Not `MEASURE=LEVEL`.
    #[error("expected MEASURE=LEVEL, for example disk=97 or cpu=90/15m")]
    Form,
    /// An unknown measure.
    #[error("unknown measure \"{}\"; use cpu, load, memory, swap, disk or temperature", escape(.0))]
    Measure(String),
    /// An invalid level.
    #[error("{}: the level must be a whole number from 1 to {}, or off", .0, .0.level_max())]
    Level(Measure),
    /// An invalid duration.
    #[error("{0}: the duration after the slash must be a time such as 90s, 15m or 2h, up to 1d")]
    Duration(Measure),
    /// Two values for one measure.
    #[error("{0}: it is given twice")]
    Twice(Measure),
}

impl Threshold {
    /// Parses `90`, `90/15m` or `off`.
    ///
    /// # Errors
    /// The level or the duration is invalid.
    pub fn parse(measure: Measure, text: &str) -> Result<Self, BadThreshold> {
        if text == "off" {
            return Ok(Self { measure, level: None, seconds: 0 });
        }
        let (level, duration) = text.split_once('/').map_or((text, None), |(level, span)| (level, Some(span)));
        let level = level
            .strip_suffix('%')
            .unwrap_or(level)
            .parse()
            .ok()
            .filter(|level| (1..=measure.level_max()).contains(level));
        let level = level.ok_or(BadThreshold::Level(measure))?;
        let seconds = duration.map_or_else(
            || Some(measure.usual_seconds()),
            |text| parse_duration(text).filter(|span| *span <= THRESHOLD_DURATION_MAX)?.as_secs().try_into().ok(),
        );
        Ok(Self { measure, level: Some(level), seconds: seconds.ok_or(BadThreshold::Duration(measure))? })
    }

    /// Returns the text that [`Self::parse`] reads.
    #[must_use]
    pub fn to_setting(self) -> String {
        match (self.level, self.seconds) {
            (None, _) => "off".to_owned(),
            (Some(level), 0) if self.measure.usual_seconds() == 0 => level.to_string(),
            (Some(level), seconds @ 1..) if seconds % 3600 == 0 => format!("{level}/{}h", seconds / 3600),
            (Some(level), seconds @ 1..) if seconds % 60 == 0 => format!("{level}/{}m", seconds / 60),
            (Some(level), seconds) => format!("{level}/{seconds}s"),
        }
    }

    /// Returns such as `90 % for 15 min`.
    #[must_use]
    pub fn describe(self) -> String {
        match (self.level.map(|level| self.measure.format_level(level)), self.seconds) {
            (None, _) => "off".to_owned(),
            (Some(level), 0) => level,
            (Some(level), seconds) if seconds % 60 != 0 => format!("{level} for {seconds} s"),
            (Some(level), _) => format!("{level} for {}", format_duration(self.duration())),
        }
    }

    /// Returns how long the level must last.
    #[must_use]
    pub fn duration(self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    /// Returns whether this value is at or above its level.
    #[must_use]
    pub fn is_reached_by(self, value: u32) -> bool {
        self.level.is_some_and(|level| value >= level)
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.measure, self.to_setting())
    }
}

/// At most one threshold for each measure, in the order of [`Measure::ALL`].
pub type Thresholds = List<Threshold, MEASURES>;

/// Returns the threshold of this measure, if the list has one.
#[must_use]
pub fn find_threshold(thresholds: &[Threshold], measure: Measure) -> Option<Threshold> {
    thresholds.iter().copied().find(|threshold| threshold.measure == measure)
}

/// One word of `luciactl alerts set`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThresholdChange {
    /// `cpu=90/15m` or `cpu=off`.
    Set(Threshold),
    /// `cpu=default`, after which a less specific threshold applies.
    Unset(Measure),
}

impl ThresholdChange {
    /// Parses several, of which each must be about another measure.
    ///
    /// # Errors
    /// The first that is invalid; [`BadThreshold::Form`] if the list is empty.
    pub fn parse_all<'a>(words: impl IntoIterator<Item = &'a str>) -> Result<Vec<Self>, BadThreshold> {
        let mut changes: Vec<Self> = Vec::new();
        for word in words {
            let change: Self = word.parse()?;
            if changes.iter().any(|other| other.measure() == change.measure()) {
                return Err(BadThreshold::Twice(change.measure()));
            }
            changes.push(change);
        }
        if changes.is_empty() { Err(BadThreshold::Form) } else { Ok(changes) }
    }

    const fn measure(self) -> Measure {
        let (Self::Set(Threshold { measure, .. }) | Self::Unset(measure)) = self;
        measure
    }
}

impl FromStr for ThresholdChange {
    type Err = BadThreshold;
    fn from_str(text: &str) -> Result<Self, BadThreshold> {
        let (name, value) = text.split_once('=').ok_or(BadThreshold::Form)?;
        let measure = name.parse().map_err(|_| BadThreshold::Measure(name.to_owned()))?;
        if value == "default" { Ok(Self::Unset(measure)) } else { Threshold::parse(measure, value).map(Self::Set) }
    }
}

impl fmt::Display for ThresholdChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(threshold) => threshold.fmt(f),
            Self::Unset(measure) => write!(f, "{measure}=default"),
        }
    }
}

/// Returns the thresholds after these changes.
#[must_use]
pub fn change_thresholds(thresholds: &[Threshold], changes: &[ThresholdChange]) -> Thresholds {
    let changed = |measure| match changes.iter().find(|change| change.measure() == measure) {
        Some(ThresholdChange::Set(threshold)) => Some(*threshold),
        Some(ThresholdChange::Unset(_)) => None,
        None => find_threshold(thresholds, measure),
    };
    Measure::ALL.into_iter().filter_map(changed).collect()
}

/// The thresholds that owners have set for a node, for the nodes with some labels, or else for the fleet.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ThresholdRule {
    /// Its node.
    pub node_id: Option<NodeId>,
    /// That node's name.
    pub hostname: Option<Hostname>,
    /// The labels that a node must all have.
    #[serde(default, skip_serializing_if = "Labels::is_unset")]
    pub labels: Labels,
    /// What it sets.
    pub thresholds: Thresholds,
}

impl ThresholdRule {
    /// Returns what kind of rule it is.
    #[must_use]
    pub fn source(&self) -> ThresholdSource {
        match &self.node_id {
            Some(_) => ThresholdSource::Node,
            None if self.labels.is_empty() => ThresholdSource::Fleet,
            None => ThresholdSource::Label,
        }
    }

    /// Says which nodes it is for.
    #[must_use]
    pub fn describe_scope(&self) -> String {
        self.hostname.as_ref().map_or_else(|| self.source().describe(&self.labels), |name| format!("node {name}"))
    }

    /// Returns its threshold for this measure, if it has one.
    #[must_use]
    pub fn get(&self, measure: Measure) -> Option<Threshold> {
        find_threshold(&self.thresholds, measure)
    }
}

/// Where a threshold is set, from the least specific to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ThresholdSource {
    /// In the controller's `[thresholds]`, or nowhere.
    Default,
    /// For the whole fleet.
    Fleet,
    /// For the nodes with some labels.
    Label,
    /// For one node.
    Node,
}

impl ThresholdSource {
    fn describe(self, labels: &Labels) -> String {
        match self {
            Self::Default => "default".to_owned(),
            Self::Fleet => "all nodes".to_owned(),
            Self::Label => format!("label {labels}"),
            Self::Node => "this node".to_owned(),
        }
    }
}

/// The threshold that applies to one measure of a node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AppliedThreshold {
    /// The threshold.
    pub threshold: Threshold,
    /// Where it is set.
    pub source: ThresholdSource,
    /// The labels that it is set for.
    #[serde(default, skip_serializing_if = "Labels::is_unset")]
    pub labels: Labels,
    /// The node's current value, for disks that of the fullest. Absent if it is unknown.
    pub value: Option<u32>,
}

impl AppliedThreshold {
    /// Says where it is set.
    #[must_use]
    pub fn describe_source(&self) -> String {
        self.source.describe(&self.labels)
    }

    /// Formats the current value.
    #[must_use]
    pub fn describe_value(&self) -> String {
        self.value.map_or_else(|| "unknown".to_owned(), |value| self.threshold.measure.format_level(value))
    }
}

/// Returns each measure's threshold for a node, without values. The most specific rule wins: the node's, then that with
/// the most labels, then the fleet's. Among those with equally many labels, the lowest level wins and then the shortest
/// duration, so that adding a label never silences another one's alert by chance.
#[must_use]
pub fn applied_thresholds(
    defaults: &[Threshold],
    rules: &[ThresholdRule],
    node: &NodeId,
    labels: &Labels,
) -> List<AppliedThreshold, MEASURES> {
    let covers =
        |rule: &&ThresholdRule| rule.node_id.as_ref().is_none_or(|id| id == node) && labels.includes(&rule.labels);
    let rules: Vec<_> = rules.iter().filter(covers).collect();
    let rank = |(rule, threshold): &(&ThresholdRule, Threshold)| {
        (Reverse((rule.source(), rule.labels.len())), threshold.level.unwrap_or(u32::MAX), threshold.seconds)
    };
    let apply =
        |measure: Measure| match rules.iter().filter_map(|rule| Some((*rule, rule.get(measure)?))).min_by_key(rank) {
            Some((rule, threshold)) => {
                AppliedThreshold { threshold, source: rule.source(), labels: rule.labels.clone(), value: None }
            }
            None => AppliedThreshold {
                threshold: find_threshold(defaults, measure).unwrap_or_else(|| measure.built_in()),
                source: ThresholdSource::Default,
                labels: Labels::default(),
                value: None,
            },
        };
    Measure::ALL.into_iter().map(apply).collect()
}

/// Response of `Thresholds` and `SetThresholds`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ThresholdsView {
    /// Each measure's threshold where no rule has one: the controller's `[thresholds]`.
    pub defaults: Thresholds,
    /// The fleet's rule, those for labels, and those for nodes.
    pub rules: List<ThresholdRule, THRESHOLD_RULES_MAX>,
}

/// Body of `SetThresholds`. Without `nodeId` and `label`, it is for the whole fleet.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ThresholdsForm {
    /// The node.
    pub node_id: Option<NodeId>,
    /// Up to 4 labels that a node must all have, such as `env=prod,role=db`.
    pub label: Option<Text<0, 512>>,
    /// Such as `disk=97`, `cpu=90/15m`, `swap=off` or `load=default`. Other measures stay as they are.
    pub set: List<Text<1, 64>, MEASURES>,
}

/// What the controller has seen of a node's usage over time. It starts again with the controller.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UsageTrends {
    /// What is at or above the level of a threshold that has a duration.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub lasting: List<LastingUsage, { MEASURES + DISKS_MAX }>,
    /// The disks that will be full within a day.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub filling: List<FillingDisk, DISKS_MAX>,
    /// Set if every disk has been measured for long enough to know its rate.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_disk_rates: bool,
}

impl UsageTrends {
    /// Returns whether it says nothing, and so is left out.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// How long a measure has been at or above its level.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct LastingUsage {
    /// The measure.
    pub measure: Measure,
    /// For a disk, its mount point.
    pub mount: Option<MountPoint>,
    /// From the first such heartbeat to the last.
    pub seconds: u32,
}

/// A disk that is running out of space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct FillingDisk {
    /// Its mount point.
    pub mount: MountPoint,
    /// The time until it is full, at its present rate.
    pub seconds_left: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_parsed_and_written_back() {
        for (text, expected) in [
            ("disk=97", Ok("disk=97")),
            ("disk=97/0s", Ok("disk=97")),
            ("cpu=90", Ok("cpu=90/30m")),
            ("cpu=100/0m", Ok("cpu=100/0s")),
            ("load=1000/1d", Ok("load=1000/24h")),
            ("temperature=150/90s", Ok("temperature=150/90s")),
            ("swap=off", Ok("swap=off")),
            ("memory=default", Ok("memory=default")),
            ("cpu", Err(BadThreshold::Form)),
            ("gpu=90", Err(BadThreshold::Measure("gpu".to_owned()))),
            ("cpu=0", Err(BadThreshold::Level(Measure::Cpu))),
            ("cpu=101", Err(BadThreshold::Level(Measure::Cpu))),
            ("cpu=", Err(BadThreshold::Level(Measure::Cpu))),
            ("load=1.5", Err(BadThreshold::Level(Measure::Load))),
            ("cpu=off/5m", Err(BadThreshold::Level(Measure::Cpu))),
            ("cpu=90/15", Err(BadThreshold::Duration(Measure::Cpu))),
            ("cpu=90/25h", Err(BadThreshold::Duration(Measure::Cpu))),
        ] {
            let change = text.parse::<ThresholdChange>();
            assert_eq!(change.clone().map(|it| it.to_string()), expected.clone().map(str::to_owned), "{text}");
            assert_eq!(expected.and_then(str::parse), change);
        }
        assert_eq!(ThresholdChange::parse_all(["cpu=9", "cpu=default"]), Err(BadThreshold::Twice(Measure::Cpu)));
        assert_eq!(ThresholdChange::parse_all([]), Err(BadThreshold::Form));
    }

    #[test]
    fn most_specific_rule_wins_and_the_stricter_breaks_a_tie() {
        let (node, other): (NodeId, NodeId) = ("1".repeat(32).parse().unwrap(), "2".repeat(32).parse().unwrap());
        let rule = |id: Option<&NodeId>, labels: &str, set: &str| ThresholdRule {
            node_id: id.cloned(),
            hostname: None,
            labels: labels.parse().unwrap(),
            thresholds: change_thresholds(&[], &ThresholdChange::parse_all(set.split(' ')).unwrap()),
        };
        let mut rules = vec![
            rule(None, "", "cpu=10 load=10 memory=10 swap=10"),
            rule(None, "role=db", "cpu=20 load=off memory=60/5m swap=20"),
            rule(None, "env=prod", "load=30 memory=60/1m"),
            rule(None, "env=prod,role=db", "cpu=30 swap=off"),
            rule(None, "env=test", "disk=1"),
            rule(Some(&node), "", "cpu=99"),
            rule(Some(&other), "", "disk=2"),
        ];
        let defaults = [Threshold::parse(Measure::Disk, "70").unwrap()];
        for _ in 0..2 {
            let applied = |labels: &str| {
                let applied = applied_thresholds(&defaults, &rules, &node, &labels.parse().unwrap());
                applied.iter().map(|it| format!("{} {}", it.threshold, it.describe_source())).collect::<Vec<_>>()
            };
            assert_eq!(
                applied("env=prod,role=db,rack=b"),
                [
                    "cpu=99/30m this node",
                    "load=30/30m label env=prod",
                    "memory=60/1m label env=prod",
                    "swap=off label env=prod,role=db",
                    "disk=70 default",
                    "temperature=85 default"
                ]
            );
            assert_eq!(applied("role=db")[1], "load=off label role=db");
            assert_eq!(applied("")[1], "load=10/30m all nodes");
            rules.reverse();
        }
    }
}
