//! An order's stage on each node, and the state of the whole order that follows from them.

use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::OrderCode;
use serde::{Deserialize, Serialize};

/// The maximum number of nodes named in one sentence; the rest are counted.
pub(crate) const NAMED_NODES_MAX: usize = 4;

/// An order's stage on one node. Every view of an order shows this, or is derived from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum NodeStage {
    /// The job has started, or the node has accepted a state and not reported it yet.
    Running,
    /// The node has accepted the job, which waits for its turn.
    Queued,
    /// The node has not accepted it yet, or cannot apply it until something there changes.
    Waiting,
    /// The job exited with a code other than 0, or the node reports that the state does not hold.
    Failed,
    /// A signal ended the job.
    Killed,
    /// The job reached its time limit.
    TimedOut,
    /// The node accepted the job, and how it ended is unknown.
    Lost,
    /// The run of a schedule did not start within its window.
    Missed,
    /// It was refused, and nothing was done.
    Refused,
    /// The job was stopped while it ran.
    Stopped,
    /// The job was stopped before it started.
    Canceled,
    /// Its rollout stopped before this wave.
    Skipped,
    /// It expired before it was carried out.
    Expired,
    /// A later order about the same subject applies instead.
    Replaced,
    /// It was carried out, and succeeded.
    Done,
    /// The node was removed before it accepted the job, or reported on the state.
    Gone,
}

/// What a stage means to the owner who issued the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobVerdict {
    /// It succeeded.
    Succeeded,
    /// It started and did not succeed.
    Failed,
    /// It never started, or its result is unknown.
    NotDone,
    /// It has not ended yet.
    Pending,
}

impl NodeStage {
    /// Returns the stage that an executor's answer stands for. A job is only queued once it is accepted.
    #[must_use]
    pub const fn from_answer(refused: Option<OrderCode>) -> Self {
        match refused {
            None => Self::Done,
            Some(code) if code.is_duplicate_delivery() => Self::Done,
            Some(code) if code.is_retryable() => Self::Waiting,
            Some(code) if code.is_superseded() => Self::Replaced,
            Some(OrderCode::Expired) => Self::Expired,
            Some(_) => Self::Refused,
        }
    }

    /// Returns the stage of a job that has ended.
    #[must_use]
    pub fn from_job_end(summary: &JobSummary) -> Self {
        match summary.end {
            JobEnd::Done if summary.succeeded() => Self::Done,
            JobEnd::Done => Self::Failed,
            JobEnd::Killed => Self::Killed,
            JobEnd::TimedOut => Self::TimedOut,
            JobEnd::Stopped if summary.started_at.is_some() => Self::Stopped,
            JobEnd::Stopped => Self::Canceled,
            JobEnd::Expired => Self::Expired,
            JobEnd::Refused => Self::Refused,
            JobEnd::Lost => Self::Lost,
        }
    }

    /// Its name, its verdict, and the state of an order whose first stage, in the order of this enum, it is.
    const fn row(self) -> (&'static str, JobVerdict, DraftState) {
        use JobVerdict::{Failed, NotDone, Pending, Succeeded};
        match self {
            Self::Running => ("running", Pending, DraftState::Running),
            Self::Queued => ("queued", Pending, DraftState::Queued),
            Self::Waiting => ("waiting", Pending, DraftState::Signed),
            Self::Failed => ("failed", Failed, DraftState::Failed),
            Self::Killed => ("killed", Failed, DraftState::Failed),
            Self::TimedOut => ("timed out", Failed, DraftState::Failed),
            Self::Lost => ("lost", NotDone, DraftState::Lost),
            Self::Missed => ("missed", NotDone, DraftState::Expired),
            Self::Refused => ("refused", NotDone, DraftState::Refused),
            Self::Stopped => ("stopped", Failed, DraftState::Stopped),
            Self::Canceled => ("canceled", NotDone, DraftState::Stopped),
            Self::Skipped => ("skipped", NotDone, DraftState::Stopped),
            Self::Expired => ("expired", NotDone, DraftState::Expired),
            Self::Replaced => ("replaced", NotDone, DraftState::Replaced),
            Self::Done => ("done", Succeeded, DraftState::Done),
            Self::Gone => ("removed", NotDone, DraftState::NobodyLeft),
        }
    }

    /// Returns its name for the page and `luciactl`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        self.row().0
    }

    /// Returns what it means to the order's owner.
    #[must_use]
    pub const fn verdict(self) -> JobVerdict {
        self.row().1
    }

    /// Returns whether this stage is final.
    #[must_use]
    pub const fn is_finished(self) -> bool {
        !matches!(self.verdict(), JobVerdict::Pending)
    }

    /// Names the first few nodes that share a stage, and counts the others: `failed: web-1, web-2`.
    pub(crate) fn describe_group(stage: Option<Self>, names: &[String]) -> String {
        let stage = stage.map(|stage| format!("{}: ", stage.label())).unwrap_or_default();
        stage + &lucia_proto::base::text::name_first(names, NAMED_NODES_MAX, names.len())
    }

    /// Returns the state of an order with these stages: open until it has ended everywhere, and then the worst.
    #[must_use]
    pub fn order_state(stages: impl IntoIterator<Item = Self>) -> Option<DraftState> {
        stages.into_iter().min().map(|stage| stage.row().2)
    }
}

/// The state of an order. A closed list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum DraftState {
    /// It is waiting for a signature.
    Drafted,
    /// It is signed, but not all recipients have carried it out yet.
    Signed,
    /// The job waits for its turn on some node, and runs on none.
    Queued,
    /// It is running on some node.
    Running,
    /// It has ended everywhere, and failed on at least one node.
    Failed,
    /// The job has ended everywhere, and its result on some node is unknown.
    Lost,
    /// All recipients carried it out, except any that were removed.
    Done,
    /// A recipient refused it; the code says why.
    Refused,
    /// A later order with the same subject replaced it, and no recipient reported that it was in place.
    Replaced,
    /// Every node that it names was removed, and none is known to have carried it out.
    NobodyLeft,
    /// It expired before it was carried out.
    Expired,
    /// Its job was stopped, or it is a wave whose rollout stopped before reaching it.
    Stopped,
}

impl DraftState {
    /// Every state, with its name in filters.
    pub const NAMES: [(&str, Self); 12] = [
        ("drafted", Self::Drafted),
        ("signed", Self::Signed),
        ("queued", Self::Queued),
        ("running", Self::Running),
        ("failed", Self::Failed),
        ("lost", Self::Lost),
        ("refused", Self::Refused),
        ("stopped", Self::Stopped),
        ("expired", Self::Expired),
        ("replaced", Self::Replaced),
        ("done", Self::Done),
        ("nobody-left", Self::NobodyLeft),
    ];

    /// Ranks a wave in this state. The lowest stands for its rollout: the first that is open, and then the worst.
    #[must_use]
    pub fn rank_as_wave(self, number: u32) -> (Option<usize>, u32) {
        let badness = Self::NAMES.iter().position(|(_, state)| *state == self).filter(|_| self.is_finished());
        (badness, if self == Self::Done { u32::MAX - number } else { number })
    }

    /// Returns whether enough owners signed it, so that it is or will be in force wherever it was not refused.
    #[must_use]
    pub const fn has_enough_signatures(self) -> bool {
        match self {
            Self::Signed
            | Self::Queued
            | Self::Running
            | Self::Failed
            | Self::Lost
            | Self::Done
            | Self::Refused
            | Self::Replaced
            | Self::NobodyLeft => true,
            Self::Drafted | Self::Expired | Self::Stopped => false,
        }
    }

    /// Returns the state's name for the page and `luciactl`.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Drafted => "draft",
            Self::Signed => "signed",
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Lost => "lost",
            Self::Failed => "failed",
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Replaced => "replaced",
            Self::NobodyLeft => "no nodes left",
            Self::Expired => "expired",
            Self::Stopped => "stopped",
        }
    }

    /// Returns whether this state is final.
    #[must_use]
    pub const fn is_finished(self) -> bool {
        match self {
            Self::Drafted | Self::Signed | Self::Queued | Self::Running => false,
            Self::Done
            | Self::Lost
            | Self::Failed
            | Self::Refused
            | Self::Replaced
            | Self::NobodyLeft
            | Self::Expired
            | Self::Stopped => true,
        }
    }
}
