//! Checks, with their state on each node and their availability. The page, `luciactl checks`, `why` and the alerts
//! all show these lines.

use lucia_proto::base::bounded::{Counted, Label, List};
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::{CHECK_FAILURES, DRAFTS_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, name_first, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::check_results::{CheckReason, CheckState};
use lucia_proto::owners::checks::CheckName;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

use crate::api::order_state::NAMED_NODES_MAX;

/// The days of availability, with the current one.
pub const AVAILABILITY_DAYS: usize = 30;
/// The nodes that a line lists. The others are counted.
const NODES_LISTED: usize = 32;

/// Response of `Checks`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChecksView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// Every check, by name.
    pub checks: List<CheckLine, DRAFTS_MAX>,
}

/// One check.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct CheckLine {
    /// Its name.
    pub name: CheckName,
    /// The order that set it.
    pub code: VerificationCode,
    /// Who gave that order; absent if they were removed.
    pub owner: Option<OwnerName>,
    /// What it watches. This quotes no script, and of a URL only its scheme, host and port.
    pub about: Option<Label>,
    /// The time between two runs.
    pub every_seconds: u32,
    /// The labels that choose its nodes. Absent if it names its nodes.
    pub labels: Option<Labels>,
    /// Its worst state on any node; `unknown` if it covers no node.
    pub state: CheckState,
    /// On how many nodes it has that state.
    pub nodes_in_state: u32,
    /// The nodes that it covers now, worst first.
    pub nodes: Counted<CheckOnNode, NODES_LISTED>,
    /// The last 30 days in UTC, oldest first. Those before it was added are left out.
    pub days: List<CheckDay, AVAILABILITY_DAYS>,
}

/// Whether a node runs a check that covers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum CheckStage {
    /// It has reported no result yet.
    Starting,
    /// It reports results.
    Running,
    /// It sends no heartbeats.
    Offline,
    /// It has refused the check, or cannot take it.
    Lacking,
}

/// A check on one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct CheckOnNode {
    /// The node's name.
    pub hostname: Hostname,
    /// Whether it runs there.
    pub stage: CheckStage,
    /// How its last run ended; `unknown` unless it is running.
    pub state: CheckState,
    /// Why.
    pub reason: Option<CheckReason>,
}

impl CheckOnNode {
    /// Returns the reason, or nothing. Safe to display.
    #[must_use]
    pub fn describe_reason(&self) -> String {
        self.reason.as_ref().map(|reason| escape(reason.as_str())).unwrap_or_default()
    }
}

/// How long a check had each state on one day, in seconds, summed over its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct CheckDay {
    /// The day's first second.
    pub from: UnixTime,
    /// It was `ok` or `warning`.
    pub up_seconds: u32,
    /// It was `critical`.
    pub down_seconds: u32,
    /// It was `unknown`, its node was offline, or the controller was not running.
    pub unknown_seconds: u32,
}

/// Describes how much of these days' known time was up, and how much of all their time is unknown.
#[must_use]
pub fn describe_availability(days: &[CheckDay]) -> String {
    let sum = |seconds: fn(&CheckDay) -> u32| days.iter().map(seconds).map(u64::from).sum::<u64>();
    let (up, down, unknown) = (sum(|day| day.up_seconds), sum(|day| day.down_seconds), sum(|day| day.unknown_seconds));
    // Rounded down, so that no outage shows as 100 %.
    let Some(share) = (up * 10_000).checked_div(up + down) else { return "unknown".to_owned() };
    let known = if down == 0 { "100 %".to_owned() } else { format!("{}.{:02} %", share / 100, share % 100) };
    match unknown * 1000 / (up + down + unknown) {
        0 => known,
        share => format!("{known} ({}.{} % unknown)", share / 10, share % 10),
    }
}

impl CheckLine {
    /// Describes what it watches. Safe to display.
    #[must_use]
    pub fn describe_probe(&self) -> String {
        self.about.as_ref().map(|about| escape(about.as_str())).unwrap_or_default()
    }

    /// Describes its state: `ok`, or `critical on 1 of 3`.
    #[must_use]
    pub fn describe_state(&self) -> String {
        let Self { state, nodes_in_state, nodes, .. } = self;
        if *nodes_in_state < nodes.count {
            format!("{state} on {nodes_in_state} of {}", nodes.count)
        } else {
            state.to_string()
        }
    }

    /// Describes the nodes that it covers.
    #[must_use]
    pub fn describe_nodes(&self) -> String {
        let (count, names) = (self.nodes.count, self.nodes.first.iter().map(|node| &node.hostname));
        match &self.labels {
            Some(labels) if labels.is_empty() => format!("all ({})", pluralize(count.into(), "node")),
            Some(labels) => format!("{labels} ({})", pluralize(count.into(), "node")),
            None if count == 0 => "none".to_owned(),
            None => name_first(names, NAMED_NODES_MAX, count as usize),
        }
    }
}

/// A check that has failed three times in a row on a node, or that the node lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct FailedCheck {
    /// The check.
    pub name: CheckName,
    /// Its state on that node.
    pub node: CheckOnNode,
}

impl FailedCheck {
    /// Returns a short form for lists.
    #[must_use]
    pub fn summary(&self) -> String {
        match self.node.stage {
            CheckStage::Lacking => format!("check {} does not run", self.name),
            _ => format!("check {}: {}", self.name, self.node.state),
        }
    }

    /// Describes what is wrong, and where to look.
    #[must_use]
    pub fn describe(&self) -> String {
        let (name, reason) = (&self.name, self.node.describe_reason());
        let what = match self.node.stage {
            CheckStage::Lacking => "does not run".to_owned(),
            _ => format!("has failed at least {CHECK_FAILURES} times in a row ({})", self.node.state),
        };
        let reason = if reason.is_empty() { reason } else { format!(": {}", reason.trim_end_matches('.')) };
        format!("its check {name} {what}{reason}. See luciactl checks show {name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_time_is_neither_up_nor_down() {
        for ((up_seconds, down_seconds, unknown_seconds), expected) in [
            ((0, 0, 0), "unknown"),
            ((0, 0, 60), "unknown"),
            ((86_400, 0, 10), "100 %"),
            ((86_399, 1, 0), "99.99 %"),
            ((30, 10, 40), "75.00 % (50.0 % unknown)"),
            ((u32::MAX, u32::MAX, u32::MAX), "50.00 % (33.3 % unknown)"),
        ] {
            let day = CheckDay { from: UnixTime::EPOCH, up_seconds, down_seconds, unknown_seconds };
            assert_eq!(describe_availability(&[day; AVAILABILITY_DAYS]), expected);
        }
    }
}
