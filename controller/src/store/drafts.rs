//! The table `orders`: one row per draft, with its signatures and outcomes.
//!
//! A signed order must never be lost silently, so an unreadable row prevents the start, with a message that gives the
//! remedy.

use std::collections::{BTreeMap, BTreeSet};

use lucia_daemon::failure::{Cause, Failure};
use lucia_people::api::waves::{WaveRules, count_waves};
use lucia_proto::base::bounded::{Counted, Label, OutOfBounds};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{DRAFT_ROW_MAX, DRAFTS_MAX, MESSAGE_MAX, ORDER_NODES_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::status::StateProblem;
use lucia_proto::orders::{Actor, Draft, OrderCode, OrderId, OrderKind, OrderSignature};
use serde::{Deserialize, Serialize};

use super::document::{Document, DocumentKind, check_own_key};
use super::sql::{Table, Write};

/// The format in which rows are written. Those before it lack only optional members.
const FORMAT: u64 = 4;
/// A [`NodeJob`] with the longest reason.
const NODE_JOB_MAX: usize = 512 + 4 * MESSAGE_MAX;

/// A draft as stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct OrderRow {
    schema_version: u64,
    /// What is signed.
    pub(crate) draft: Draft,
    /// Its signatures, each by a different owner.
    pub(crate) signatures: Vec<OrderSignature>,
    /// Who submitted it.
    pub(crate) drafted_by: Label,
    /// When it was submitted.
    pub(crate) at: UnixTime,
    /// When it had enough signatures to become an order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) signed_at: Option<UnixTime>,
    /// The worker's outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) worker: Option<Outcome>,
    /// The worker's outcome before the second signature. Its file may still be in the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) former: Option<Outcome>,
    /// The nodes' outcomes, one per node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nodes: Vec<Outcome>,
    /// The controller's outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) controller: Option<Outcome>,
    /// Its place among the orders signed in the same second. Rows of format 1 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sequence: Option<u64>,
    /// The nodes on which its job has started or ended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) jobs: BTreeMap<NodeId, NodeJob>,
    /// For a state order, what each node last reported about it. This outlasts the state, the report and the node. For
    /// the run of a schedule, why a node has missed it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) verdicts: BTreeMap<NodeId, StateVerdict>,
    /// Its rollout, if it is a wave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wave: Option<WaveRow>,
    /// For a schedule or a check with labels, the nodes that it goes to although it does not name them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) added_nodes: BTreeSet<NodeId>,
}

/// Nodes that the reason of a waiting or stopped wave names; the others are counted.
pub(crate) const NODES_NAMED: usize = 4;

/// An order's part in a rollout. If it has several waves, `former_ended_at` and `phase` are about the first that has not started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct WaveRow {
    /// The orders of all waves, including this one.
    pub(crate) orders: Vec<OrderId>,
    pub(crate) rules: WaveRules,
    /// When the wave before it ended, by the controller's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) former_ended_at: Option<UnixTime>,
    pub(crate) phase: WavePhase,
    /// Absent if each order of the rollout is one wave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shared: Option<SharedWaves>,
}

/// The waves of one order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct SharedWaves {
    /// Which of them each node of its head is in, from 0.
    pub(crate) of_node: Vec<u16>,
    /// How many of them have started.
    pub(crate) started: u16,
    /// The waves in earlier orders.
    pub(crate) before: u32,
    /// The waves of the whole rollout.
    pub(crate) total: u32,
}

impl WaveRow {
    pub(crate) fn wave_count(&self) -> usize {
        self.shared.as_ref().map_or(1, |shared| count_waves(&shared.of_node))
    }

    pub(crate) fn started_count(&self) -> usize {
        match self.phase {
            WavePhase::Started => self.wave_count(),
            WavePhase::NotStarted | WavePhase::Stopped(_) => {
                self.shared.as_ref().map_or(0, |shared| shared.started.into())
            }
        }
    }

    /// Returns the wave of the node at this place in the order's head.
    pub(crate) fn wave_at(&self, place: usize) -> usize {
        self.shared.as_ref().and_then(|shared| shared.of_node.get(place)).map_or(0, |wave| usize::from(*wave))
    }

    pub(crate) fn with_next_wave_started(mut self) -> Self {
        let is_last = self.started_count() + 1 >= self.wave_count();
        self.shared.iter_mut().for_each(|shared| shared.started = shared.started.saturating_add(1));
        if is_last { Self { phase: WavePhase::Started, ..self } } else { Self { former_ended_at: None, ..self } }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, tag = "is", content = "why", rename_all = "kebab-case")]
pub(crate) enum WavePhase {
    #[serde(rename = "held")]
    NotStarted,
    Started,
    Stopped(WaveStop),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, tag = "is", content = "by", rename_all = "kebab-case")]
pub(crate) enum WaveStop {
    Failed(Counted<NodeId, NODES_NAMED>),
    Canceled(String),
    /// A crash interrupted the drafting, or one of the orders was discarded.
    Incomplete,
}

/// Whether a state order was in place on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, tag = "is", content = "why", rename_all = "kebab-case")]
pub(crate) enum StateVerdict {
    InPlace,
    Failed(Option<StateProblem>),
}

impl StateVerdict {
    pub(crate) fn problem(&self) -> &str {
        match self {
            Self::Failed(Some(problem)) => problem.as_str(),
            Self::Failed(None) | Self::InPlace => "",
        }
    }
}

/// A job on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeJob {
    /// Absent while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) summary: Option<JobSummary>,
}

impl WaveStop {
    /// Stored rows are compared with this, so its text must not change.
    pub(crate) fn by_restore() -> Self {
        Self::Canceled("a restore".to_owned())
    }
}

impl OrderRow {
    pub(crate) const fn new(draft: Draft, drafted_by: Label, at: UnixTime) -> Self {
        Self {
            schema_version: FORMAT,
            draft,
            signatures: Vec::new(),
            drafted_by,
            at,
            signed_at: None,
            worker: None,
            former: None,
            nodes: Vec::new(),
            controller: None,
            sequence: None,
            jobs: BTreeMap::new(),
            verdicts: BTreeMap::new(),
            wave: None,
            added_nodes: BTreeSet::new(),
        }
    }

    /// Ends its delivery to each node of the fleet that has not accepted it, because it may have been stopped or revoked
    /// in the changes that a backup or a replica lacks. Revocations and stops of scripts go on. Returns whether anything changed.
    pub(crate) fn cancel_undelivered(&mut self, is_in_fleet: impl Fn(&NodeId) -> bool, now: UnixTime) -> bool {
        let waiting_wave = self.wave.as_mut().filter(|wave| wave.phase == WavePhase::NotStarted);
        let has_stopped = waiting_wave.map(|wave| wave.phase = WavePhase::Stopped(WaveStop::by_restore())).is_some();
        self.cancel_started_waves(is_in_fleet, now) || has_stopped
    }

    fn cancel_started_waves(&mut self, is_in_fleet: impl Fn(&NodeId) -> bool, now: UnixTime) -> bool {
        let Ok(draft) = self.draft.parse() else { return false };
        let head = draft.head();
        let is_refused =
            self.controller.as_ref().and_then(|outcome| outcome.refused).is_some_and(|code| !code.is_retryable());
        let is_open = self.signed_at.is_some() && !is_refused && head.not_after().is_none_or(|last| now <= last);
        // The worker decides about the orders that it takes part in.
        let goes_on =
            head.kind.executors() != [Actor::Node] || head.kind == OrderKind::ExecStop || draft.body().is_revocation();
        if !is_open || goes_on {
            return false;
        }
        // Delivery reads a node's first outcome, and a forged row may have more.
        let has_answered = |node: &NodeId| {
            let outcome = self.nodes.iter().find(|outcome| outcome.node_id == *node);
            outcome.is_some_and(|outcome| !outcome.refused.is_some_and(OrderCode::is_retryable))
        };
        let has_started = |place| self.wave.as_ref().is_none_or(|wave| wave.wave_at(place) < wave.started_count());
        let started = head.nodes.iter().enumerate().filter(|(place, _)| has_started(*place)).map(|(_, node)| node);
        let waiting: BTreeSet<_> = started.filter(|node| is_in_fleet(node) && !has_answered(node)).collect();
        self.nodes.retain(|outcome| !waiting.contains(&outcome.node_id));
        let refused = Some(OrderCode::BeforeMemory);
        self.nodes.extend(waiting.iter().map(|&node| Outcome { node_id: node.clone(), at: now, refused }));
        !waiting.is_empty()
    }

    /// Returns the write that stores it.
    pub(crate) fn put(&self, id: &OrderId) -> Result<Write, Failure> {
        Self::KIND.put(id, &Self { schema_version: FORMAT, ..self.clone() })
    }
}

impl Document for OrderRow {
    type Key = OrderId;
    const KIND: DocumentKind = DocumentKind {
        format: FORMAT,
        ..DocumentKind::new(Table::Orders, DRAFT_ROW_MAX + ORDER_NODES_MAX * NODE_JOB_MAX, "only this order is lost")
    };
    const ROWS_MAX: usize = DRAFTS_MAX;

    fn check(&self, id: &OrderId) -> Result<(), Cause> {
        if !(1..=FORMAT).contains(&self.schema_version) {
            return Err(OutOfBounds { field: "schemaVersion", rule: "1 to 4" }.into());
        }
        check_own_key(&OrderId::from_head_json(&self.draft.head_json), id)?;
        Ok(self.draft.parse().map(drop)?)
    }
}
