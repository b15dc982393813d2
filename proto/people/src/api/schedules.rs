//! Schedules, with their next and last runs. The page, `luciactl schedules`, `why` and the alerts all show these lines.

use std::time::Duration;

use lucia_proto::base::bounded::{Counted, Label, List, Text};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::DRAFTS_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_duration, name_first, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::orders::OrderKind;
use lucia_proto::orders::timetable::RUNS_SHOWN;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

use crate::api::order_state::{NAMED_NODES_MAX, NodeStage};

/// A schedule that ends within this time is a finding.
pub const END_WARNING: Duration = Duration::from_secs(30 * 86_400);
/// Why a node lacks a schedule, if nothing is wrong.
pub const ON_ITS_WAY: &str = "it is on its way";
/// The nodes that a line names with their problem. The others are counted.
const PROBLEMS_LISTED: usize = 16;
/// At least the number of stages.
const STAGES_MAX: usize = 32;

/// Response of `Schedules`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct SchedulesView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// Every schedule that is not canceled, by name.
    pub schedules: List<ScheduleLine, DRAFTS_MAX>,
}

/// One schedule.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ScheduleLine {
    /// Its name.
    pub name: ScheduleName,
    /// The order that set it.
    pub code: VerificationCode,
    /// Who gave that order; absent if they were removed.
    pub owner: Option<OwnerName>,
    /// Whether it runs.
    pub state: ScheduleState,
    /// The kind of its job.
    pub kind: OrderKind,
    /// A summary of its job, which quotes no script.
    pub about: Option<Label>,
    /// How often it runs, such as `Tue 03:00 Europe/Berlin`.
    pub every: Text<1, 128>,
    /// How long after its time a run may still start.
    pub window_seconds: u32,
    /// When it was signed.
    pub from: UnixTime,
    /// No run is due after this time.
    pub until: UnixTime,
    /// The labels that choose its nodes, which are empty for all nodes. Absent if it names its nodes.
    pub labels: Option<Labels>,
    /// Whether its runs go in waves.
    pub has_waves: bool,
    /// The nodes that it covers now, by name.
    pub nodes: Counted<Hostname, NAMED_NODES_MAX>,
    /// Those of them that do not have it.
    pub lacking: Counted<LackingNode, PROBLEMS_LISTED>,
    /// The times of its next runs. Empty unless it is active.
    pub next_runs: List<UnixTime, RUNS_SHOWN>,
    /// Its last runs, newest first.
    pub last_runs: List<RunLine, RUNS_SHOWN>,
    /// The nodes on which the last run that ended did not succeed, worst first.
    pub failures: Counted<FailedRun, PROBLEMS_LISTED>,
}

/// Whether a schedule runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ScheduleState {
    /// It runs at its times.
    Active,
    /// The worker has not recorded it yet.
    Pending,
    /// An owner has paused it.
    Paused,
    /// Its end date has passed.
    Ended,
    /// A signer or their key was removed, or their rule has ended.
    SignerRemoved,
    /// The fleet's policy no longer allows it as it was signed.
    NotAllowed,
}

impl ScheduleState {
    /// Returns the text for a table's cell.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Pending => "waiting for the worker",
            Self::Paused => "paused",
            Self::Ended => "ended",
            Self::SignerRemoved => "stopped: signer removed",
            Self::NotAllowed => "stopped: not allowed",
        }
    }
}

/// A node that a schedule covers, and that does not have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct LackingNode {
    /// Its name.
    pub hostname: Hostname,
    /// Why, and the fix.
    pub reason: Message,
}

/// One run on all its nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RunLine {
    /// Its code, as for an order.
    pub code: VerificationCode,
    /// Its time.
    pub due: UnixTime,
    /// How many nodes are at each stage: open ones first, and then the worst.
    pub stages: List<StageCount, STAGES_MAX>,
}

/// The nodes of a run that are at one stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub struct StageCount {
    /// The stage.
    pub stage: NodeStage,
    /// How many there are.
    pub count: u32,
}

impl RunLine {
    /// Returns how it went: `1 failed, 3 skipped`.
    #[must_use]
    pub fn summary(&self) -> String {
        Vec::from_iter(self.stages.iter().map(|one| format!("{} {}", one.count, one.stage.label()))).join(", ")
    }

    /// Returns the stage that stands for the whole run.
    #[must_use]
    pub fn stage(&self) -> NodeStage {
        self.stages.first().map_or(NodeStage::Gone, |first| first.stage)
    }
}

/// A node's last run of a schedule, which did not succeed.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct FailedRun {
    /// The schedule.
    pub schedule: ScheduleName,
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// The run.
    pub code: VerificationCode,
    /// Its time.
    pub due: UnixTime,
    /// How it ended there.
    pub stage: NodeStage,
    /// Why, if that is known.
    pub reason: Option<Message>,
}

impl FailedRun {
    /// Returns a short form for lists.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("schedule {}: {}", self.schedule, self.stage.label())
    }

    /// Describes what happened, and what to do.
    #[must_use]
    pub fn describe(&self) -> String {
        let Self { schedule, hostname, code, due, stage, reason, .. } = self;
        let reason = reason.as_ref().map(|why| format!(" ({})", escape(why.as_str()))).unwrap_or_default();
        format!(
            "the run of schedule {schedule} at {due} on {hostname}: {}{reason}. See luciactl orders result {code}. To \
             run it again now: luciactl schedules run {schedule} --node {hostname}",
            stage.label()
        )
    }
}

/// Something about a schedule that needs attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduleProblem {
    /// Tells it from the other problems of all schedules.
    pub subject: String,
    /// A few words, with the schedule's name.
    pub summary: String,
    /// What is wrong, and the fix.
    pub text: String,
}

impl ScheduleLine {
    /// Describes its job: `exec sh script 1a2b3c4d as root`. Safe to display.
    #[must_use]
    pub fn describe_job(&self) -> String {
        let about = self.about.as_ref().map(|about| format!(": {}", escape(about.as_str())));
        format!("{}{}", self.kind.as_str(), about.unwrap_or_default())
    }

    /// Describes the nodes that it covers.
    #[must_use]
    pub fn describe_nodes(&self) -> String {
        let count = pluralize(self.nodes.count.into(), "node");
        match &self.labels {
            Some(labels) if labels.is_empty() => format!("all ({count})"),
            Some(labels) => format!("{labels} ({count})"),
            None if self.nodes.count == 0 => "none".to_owned(),
            None => name_first(self.nodes.first.iter(), NAMED_NODES_MAX, self.nodes.count as usize),
        }
    }

    /// Returns what needs attention. The problem of a failed run lasts until a run succeeds on its nodes.
    #[must_use]
    pub fn problems(&self, now: UnixTime) -> Vec<ScheduleProblem> {
        let name = &self.name;
        let failed = self.failures.first.first().map(|worst| {
            let names = self.failures.first.iter().map(|run| &run.hostname);
            let nodes = name_first(names, NAMED_NODES_MAX, self.failures.count as usize);
            let others = if self.failures.count > 1 {
                format!("it did not succeed on {nodes}. For one, ")
            } else {
                String::new()
            };
            let summary = format!("{} on {}", worst.summary(), worst.hostname);
            ScheduleProblem { subject: name.to_string(), summary, text: others + &worst.describe() }
        });
        let renew = format!(
            "To read it and sign it again: luciactl schedules renew {name}. To remove it: luciactl schedules cancel {name}"
        );
        // One that was signed for a short time is meant to end.
        let is_lasting = self.until.since(self.from) > END_WARNING;
        let stopped = match self.state {
            ScheduleState::SignerRemoved => {
                Some(("has stopped", format!("has stopped, because its signer was removed or lost the right. {renew}")))
            }
            ScheduleState::NotAllowed => {
                Some(("has stopped", format!("has stopped, because the fleet's policy has changed. {renew}")))
            }
            ScheduleState::Ended if is_lasting => Some(("has ended", format!("ended at {}. {renew}", self.until))),
            ScheduleState::Active if self.nodes.count == 0 => Some((
                "covers no node",
                format!(
                    "covers no node. Label some, give it again for other nodes, or run: luciactl schedules cancel {name}"
                ),
            )),
            ScheduleState::Active if is_lasting && self.until.since(now) < END_WARNING => {
                Some(("ends soon", format!("ends in {}. {renew}", format_duration(self.until.since(now)))))
            }
            ScheduleState::Active | ScheduleState::Pending | ScheduleState::Paused | ScheduleState::Ended => None,
        };
        let stopped = stopped.map(|(summary, text)| ScheduleProblem {
            subject: format!("{name} order"),
            summary: format!("schedule {name} {summary}"),
            text: format!("the schedule {name} {text}"),
        });
        failed.into_iter().chain(stopped).collect()
    }
}
