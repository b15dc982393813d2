//! An order's state and who it waits for, as pure functions of the order, the existing nodes and the time.
//!
//! An order of a kind that the worker carries out goes to the worker first, and no further if the worker refuses it.
//! Nodes come next, except that a revocation waits for no one. The controller's only step is to keep a clone, as soon as the worker has recorded that decision. A
//! removal is finished when the register no longer lists its node, however long that takes.

use std::time::Duration;

use lucia_people::api::order_state::{DraftState, NodeStage};
use lucia_people::api::owner_api::STATE_DRAFT_LIFETIME;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_LIFETIME_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::state::DatedChange;
use lucia_proto::orders::status::OrderSigner;
use lucia_proto::orders::{
    Actor, Body, Effect, OrderCode, OrderHead, OrderId, OrderKind, OrderSignature, Schedule, Terms,
};
use lucia_proto::owners::owner::{OwnerId, Role};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::owners::rules::RuleNode;

use crate::store::drafts::{OrderRow, WavePhase, WaveRow, WaveStop};

/// How long after an order has expired the result of an accepted job is still expected.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30 * 86_400);

/// A parsed draft and its stored row.
#[derive(Clone, Debug)]
pub(super) struct TrackedOrder {
    pub(super) id: OrderId,
    /// Its nodes include those that the row has added.
    pub(super) head: OrderHead,
    pub(super) body: Body,
    /// What it changes, if it is a dated state order.
    pub(super) change: Option<DatedChange>,
    pub(super) row: OrderRow,
}

/// Whether what a node reports now bears out an order that it has accepted.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Applied {
    /// Its reports do not say yet.
    Unknown,
    /// It has the state, or may still have the job.
    Yes,
    No(String),
    /// It has the grant, and applies it as soon as this obstacle is gone.
    NotYet(String),
    /// A later order ended the state before the node had reported on it.
    Replaced,
    /// The state expired before the node had reported on it.
    Expired,
}

/// What the table of stages needs to know about nodes, beyond the order's own row.
pub(super) trait NodeEvidence: Copy {
    fn exists(self, node: &NodeId) -> bool;

    /// Whether it is listed only because its access is not yet withdrawn.
    fn is_removed(self, _node: &NodeId) -> bool {
        false
    }

    fn applied(self, _order: &TrackedOrder, _accepted: &Outcome) -> Applied {
        Applied::Yes
    }
}

/// Delivery and eviction need to know only whether a node exists. For them, an accepted order counts as applied.
impl<F: Fn(&NodeId) -> bool + Copy> NodeEvidence for F {
    fn exists(self, node: &NodeId) -> bool {
        self(node)
    }
}

/// Whether an outcome is final for the executor that reported it.
pub(super) fn is_final_outcome(outcome: &Outcome) -> bool {
    outcome.refused.is_none_or(|code| !code.is_retryable())
}

/// Whether it was carried out, now or before.
pub(super) fn is_successful(outcome: &Outcome) -> bool {
    outcome.refused.is_none_or(OrderCode::is_duplicate_delivery)
}

fn is_final_refusal(outcome: &Outcome) -> bool {
    is_final_outcome(outcome) && !is_successful(outcome)
}

/// Whether a later order with the same subject replaced it.
fn is_superseded(outcome: &Outcome) -> bool {
    outcome.refused.is_some_and(OrderCode::is_superseded)
}

pub(super) fn signers(row: &OrderRow) -> Vec<OwnerId> {
    row.signatures.iter().map(|signature| signature.owner.clone()).collect()
}

/// Whether every signer may still give orders with the key they used. The signatures were verified on arrival.
/// Executors refuse the whole order if one is no longer valid, and so does this.
pub(super) fn check_signers_authorized(
    signatures: &[OrderSignature],
    roster: &VerifiedRoster,
) -> Result<(), OrderCode> {
    signatures.iter().try_for_each(|signature| OrderSigner::from(signature).check_authorized(roster))
}

impl TrackedOrder {
    /// Like [`check_signers_authorized`], and a permitted person must still have a rule for such an order on some node.
    pub(super) fn check_signers(
        &self,
        signatures: &[OrderSignature],
        roster: &VerifiedRoster,
        now: UnixTime,
    ) -> Result<(), OrderCode> {
        check_signers_authorized(signatures, roster)?;
        let mut people = signatures.iter().filter_map(|it| roster.owner(&it.owner)).filter(|it| it.role != Role::Owner);
        let has_lost_right = people.any(|person| self.body.missing_permission(person, RuleNode::Any, now).is_some());
        if has_lost_right { Err(OrderCode::NotPermitted) } else { Ok(()) }
    }

    pub(super) const fn kind(&self) -> OrderKind {
        self.head.kind
    }

    /// Returns what tells it from other orders in a list.
    pub(super) fn about(&self) -> Option<Label> {
        let summary = self.body.summary();
        let Some(schedule) = self.head.schedule() else { return summary };
        Label::from_str_lossy(&format!("schedule {schedule}: {}", summary?))
    }

    /// Whether it is the run of a schedule without waves, which is never delivered.
    pub(super) fn is_started_by_nodes(&self) -> bool {
        self.head.schedule().is_some() && self.row.wave.as_ref().is_none_or(|wave| wave.rules.all_at_once)
    }

    /// Whether both order the same job, by whatever command or form.
    pub(super) fn has_same_job(&self, other: &Self) -> bool {
        match (&self.body, &other.body) {
            // Their readers change with the owners.
            (Body::Stack(own), Body::Stack(other)) => (&own.name, &own.action) == (&other.name, &other.action),
            _ => (self.kind(), self.head.body_sha256) == (other.kind(), other.head.body_sha256),
        }
    }

    pub(super) fn as_schedule(&self) -> Option<Schedule<'_>> {
        Schedule::of(self.id, &self.head, &self.body)
    }

    pub(super) fn involves_executor(&self, actor: Actor) -> bool {
        self.kind().executors().contains(&actor)
    }

    pub(super) fn single_target_node(&self) -> Option<&NodeId> {
        self.head.nodes.first()
    }

    /// The last second in which it may be carried out, or `None` for a state order.
    pub(super) const fn not_after(&self) -> Option<UnixTime> {
        self.head.not_after()
    }

    /// Whether it has expired. An unsigned draft lasts no longer than an order would.
    pub(super) fn is_expired(&self, now: UnixTime) -> bool {
        self.not_after().is_some_and(|last| last < now)
            || (self.row.signed_at.is_none() && self.row.at.plus(ORDER_LIFETIME_MAX) < now)
    }

    /// Whether it is a state order without a signature, which luciactl would refuse for its date.
    pub(super) fn is_stale_draft(&self, now: UnixTime) -> bool {
        self.kind().is_state() && self.row.signatures.is_empty() && self.row.at.plus(STATE_DRAFT_LIFETIME) < now
    }

    pub(super) fn node_outcome(&self, node: &NodeId) -> Option<&Outcome> {
        self.row.nodes.iter().find(|outcome| outcome.node_id == *node)
    }

    /// Whether the executors after the worker may act.
    fn is_worker_done(&self) -> bool {
        !self.involves_executor(Actor::Worker) || self.row.worker.as_ref().is_some_and(is_successful)
    }

    /// Whether it was refused by an executor whose refusal ends it.
    pub(super) fn is_stopped_or_refused(&self) -> bool {
        self.is_refused_by_worker()
            || self.row.controller.as_ref().is_some_and(is_final_refusal)
            || self.is_stopped_before_start()
    }

    pub(super) fn is_refused_by_worker(&self) -> bool {
        self.row.worker.as_ref().is_some_and(is_final_refusal)
    }

    /// Whether it is a wave that has not started, which no node may get.
    pub(super) fn is_unstarted_wave(&self) -> bool {
        self.row.wave.as_ref().is_some_and(|wave| wave.started_count() == 0)
    }

    /// Whether no node will ever get it.
    pub(super) fn is_stopped_before_start(&self) -> bool {
        self.is_unstarted_wave() && self.wave_stop_reason().is_some()
    }

    /// Which of its waves the node is in, from 0.
    pub(super) fn wave_of(&self, node: &NodeId) -> usize {
        self.row.wave.as_ref().zip(self.head.nodes.binary_search(node).ok()).map_or(0, |(wave, at)| wave.wave_at(at))
    }

    /// Whether the node's wave has not started, so that it may not get the order.
    pub(super) fn withholds_from(&self, node: &NodeId) -> bool {
        self.row
            .wave
            .as_ref()
            .is_some_and(|wave| wave.phase != WavePhase::Started && self.wave_of(node) >= wave.started_count())
    }

    fn skips_node(&self, node: &NodeId) -> bool {
        self.wave_stop_reason().is_some() && self.withholds_from(node)
    }

    pub(super) fn wave_if_waiting(&self, now: UnixTime) -> Option<&WaveRow> {
        self.row.wave.as_ref().filter(|wave| {
            wave.phase == WavePhase::NotStarted && !self.is_stopped_or_refused() && !self.is_expired(now)
        })
    }

    pub(super) fn wave_stop_reason(&self) -> Option<&WaveStop> {
        if let WavePhase::Stopped(why) = &self.row.wave.as_ref()?.phase { Some(why) } else { None }
    }

    /// Whether it belongs in the worker's queue.
    pub(super) fn waits_for_worker(&self, now: UnixTime) -> bool {
        self.row.signed_at.is_some()
            && self.involves_executor(Actor::Worker)
            && !self.row.worker.as_ref().is_some_and(is_final_outcome)
            && !self.is_stopped_or_refused()
            && !self.is_expired(now)
    }

    /// Whether it must be delivered to this node, now or when its wave starts.
    pub(super) fn waits_for_node(&self, node: &NodeId, now: UnixTime) -> bool {
        self.row.signed_at.is_some()
            && self.involves_executor(Actor::Node)
            && !self.is_expired(now)
            && !self.row.jobs.contains_key(node)
            && self.targets_node(node)
            && (self.is_worker_done() || self.is_dated_revocation())
            && !self.is_stopped_or_refused()
            && !self.skips_node(node)
            && !self.node_outcome(node).is_some_and(is_final_outcome)
    }

    pub(super) fn targets_node(&self, node: &NodeId) -> bool {
        self.head.nodes.binary_search(node).is_ok()
    }

    pub(super) fn applies_to_node(&self, node: &NodeId) -> bool {
        self.targets_node(node) || self.body.covers_whole_fleet()
    }

    /// Whether it is a dated revocation, which also goes to a frozen node and is never held back by a later order.
    pub(super) fn is_dated_revocation(&self) -> bool {
        self.change.as_ref().is_some_and(|change| change.is_revocation)
    }

    /// Whether some node has yet to receive it.
    pub(super) fn is_undelivered(&self, now: UnixTime, node_exists: impl Fn(&NodeId) -> bool) -> bool {
        self.head.nodes.iter().any(|node| self.waits_for_node(node, now) && node_exists(node))
    }

    /// The script that it stops, once it is signed.
    pub(super) fn script_order_to_stop(&self) -> Option<OrderId> {
        if let Body::ExecStop(stop) = &self.body { self.row.signed_at.map(|_| stop.order) } else { None }
    }

    /// How its job ended on this node.
    pub(super) fn job_summary(&self, node: &NodeId) -> Option<&JobSummary> {
        self.row.jobs.get(node)?.summary.as_ref()
    }

    /// From when a job without a result counts as lost. A result that comes later still corrects that.
    pub(super) fn job_lost_deadline(&self, accepted: &Outcome) -> UnixTime {
        self.not_after().unwrap_or(accepted.at).plus(RESULT_TIMEOUT)
    }

    /// What it changes, if a node's status report says whether it has succeeded.
    pub(super) fn reported_change(&self) -> Option<&DatedChange> {
        self.change.as_ref().filter(|_| self.is_reported_state())
    }

    /// Whether status reports show what it sets. A job has its result instead, and a schedule or a check its runs.
    pub(super) fn is_reported_state(&self) -> bool {
        self.kind().is_state() && !self.kind().is_job() && !self.kind().is_listed_by_worker()
    }

    /// How far it is on one node. This is the one table that all views derive from.
    pub(super) fn node_stage(&self, node: &NodeId, now: UnixTime, nodes: impl NodeEvidence) -> NodeStage {
        match self.stage_as_order(node, now, nodes) {
            NodeStage::Expired if self.head.schedule().is_some() => NodeStage::Missed,
            stage => stage,
        }
    }

    fn stage_as_order(&self, node: &NodeId, now: UnixTime, nodes: impl NodeEvidence) -> NodeStage {
        if let Some(summary) = self.job_summary(node) {
            return NodeStage::from_job_end(summary);
        }
        let exists = nodes.exists(node) && (self.reaches_removed_node() || !nodes.is_removed(node));
        let is_job = self.kind().is_job();
        match self.node_outcome(node).filter(|outcome| is_final_outcome(outcome)) {
            Some(outcome) if !is_successful(outcome) => NodeStage::from_answer(outcome.refused),
            Some(accepted) => match (is_job, nodes.applied(self, accepted)) {
                (false, Applied::Yes) => NodeStage::Done,
                (false, Applied::No(_)) => NodeStage::Failed,
                (false, _) if !exists => NodeStage::Gone,
                (false, Applied::NotYet(_)) => NodeStage::Waiting,
                (false, Applied::Unknown) => NodeStage::Running,
                (false, Applied::Replaced) => NodeStage::Replaced,
                (false, Applied::Expired) => NodeStage::Expired,
                (true, Applied::No(_)) => NodeStage::Lost,
                (true, _) if !exists || now > self.job_lost_deadline(accepted) => NodeStage::Lost,
                (true, _) if self.row.jobs.contains_key(node) => NodeStage::Running,
                (true, _) => NodeStage::Queued,
            },
            None if !exists => NodeStage::Gone,
            None if self.skips_node(node) => NodeStage::Skipped,
            None if self.is_stopped_or_refused() => NodeStage::Refused,
            None if self.is_expired(now) && !self.has_removed_node() => NodeStage::Expired,
            None => NodeStage::Waiting,
        }
    }

    /// Its stage on each node that carries it out.
    pub(super) fn node_stages(&self, now: UnixTime, nodes: impl NodeEvidence) -> Vec<(&NodeId, NodeStage)> {
        let executors = self.head.nodes.iter().filter(|_| self.involves_executor(Actor::Node));
        executors.map(|node| (node, self.node_stage(node, now, nodes))).collect()
    }

    /// Whether the controller has a step of its own that it has yet to do.
    fn lacks_controller_step(&self) -> bool {
        matches!(self.body.effect(), Effect::Keeps(_)) && self.row.controller.is_none()
    }

    /// Whether the controller must do that step now.
    pub(super) fn waits_for_controller(&self) -> bool {
        self.row.signed_at.is_some() && self.lacks_controller_step() && self.is_worker_done()
    }

    /// Whether a node that was removed still gets it.
    pub(super) fn reaches_removed_node(&self) -> bool {
        self.removes_identity() || self.body.is_revocation()
    }

    /// Whether the worker has removed its node by it. Neither time nor a signer's departure undoes that.
    pub(super) fn has_removed_node(&self) -> bool {
        self.removes_identity() && self.is_worker_done()
    }

    /// Whether it removes the identity, in which case a missing node means success.
    pub(super) fn removes_identity(&self) -> bool {
        self.body.effect().removes_identity()
    }

    /// Whether it is a signed keep, split or removal that has not taken effect yet.
    pub(super) fn is_pending_decision(&self, now: UnixTime) -> bool {
        let is_open = self.lacks_controller_step() || (self.removes_identity() && !self.is_worker_done());
        is_open && self.row.signed_at.is_some() && !self.is_stopped_or_refused() && !self.is_expired(now)
    }

    /// Returns the target nodes that were removed without reporting an outcome.
    pub(super) fn targets_removed_without_outcome(&self, nodes: impl NodeEvidence) -> Vec<NodeId> {
        if !self.involves_executor(Actor::Node) || self.removes_identity() {
            return Vec::new();
        }
        // Whether a node is gone does not depend on the time.
        let is_gone = |node: &&NodeId| {
            (!nodes.exists(node) || nodes.is_removed(node))
                && self.node_stage(node, self.row.at, nodes) == NodeStage::Gone
        };
        self.head.nodes.iter().filter(is_gone).cloned().collect()
    }

    pub(super) fn all_targets_removed(&self, node_exists: impl Fn(&NodeId) -> bool) -> bool {
        let gone = self.targets_removed_without_outcome(&node_exists).len();
        gone > 0 && gone == self.head.nodes.len()
    }

    pub(super) fn state(&self, now: UnixTime, nodes: impl NodeEvidence) -> DraftState {
        self.state_from(&self.node_stages(now, nodes), now)
    }

    /// Its state as a whole: that of its nodes, once the worker and the controller have done their parts.
    pub(super) fn state_from(&self, stages: &[(&NodeId, NodeStage)], now: UnixTime) -> DraftState {
        let stages = || stages.iter().map(|(_, stage)| *stage);
        let of_nodes = NodeStage::order_state(stages());
        if self.is_stopped_before_start() {
            return DraftState::Stopped;
        }
        if self.row.signed_at.is_none() {
            return match (
                self.is_expired(now) || self.is_stale_draft(now),
                of_nodes == Some(DraftState::NobodyLeft) && !self.removes_identity(),
            ) {
                (true, _) => DraftState::Expired,
                // With one of two signatures it was never issued, and a client that builds on the last order must not
                // think that it was.
                (false, true) if self.row.signatures.is_empty() => DraftState::NobodyLeft,
                (false, _) => DraftState::Drafted,
            };
        }
        // A job that a node has already accepted goes on.
        if self.is_stopped_or_refused() && !self.kind().is_job() {
            return DraftState::Refused;
        }
        let are_others_done = self.is_worker_done() && !self.lacks_controller_step();
        // A state order waits forever for a node that is off, which must not hide a failure on another.
        let failures =
            stages().filter(|stage| self.kind().is_state() && matches!(stage, NodeStage::Failed | NodeStage::Refused));
        match NodeStage::order_state(failures).or(of_nodes) {
            Some(DraftState::NobodyLeft) if !self.removes_identity() => DraftState::NobodyLeft,
            None | Some(DraftState::Done | DraftState::NobodyLeft) => match (are_others_done, self.is_expired(now)) {
                (true, _) => DraftState::Done,
                (false, true) => DraftState::Expired,
                (false, false) => DraftState::Signed,
            },
            Some(state) => state,
        }
    }

    /// Whether nothing more can happen to it, so that it may be evicted.
    pub(super) fn is_finished(&self, now: UnixTime, node_exists: impl Fn(&NodeId) -> bool + Copy) -> bool {
        self.state(now, node_exists).is_finished()
            && !self.waits_for_worker(now)
            && !self.waits_for_controller()
            && !self.is_undelivered(now, node_exists)
    }

    /// Returns why another signature would not help: it was refused for a reason other than a missing second owner, and
    /// no other executor could still carry it out. One node's refusal does not bind the others.
    pub(super) fn final_refusal_code(&self, node_exists: impl Fn(&NodeId) -> bool) -> Option<OrderCode> {
        let lacks = |outcome: &Outcome| outcome.refused == Some(OrderCode::SecondOwnerNeeded);
        let other = |outcome: &&Outcome| is_final_outcome(outcome) && !is_successful(outcome) && !lacks(outcome);
        let stopped = self.row.worker.iter().chain(&self.row.controller).find(other);
        if let Some(outcome) = stopped {
            return outcome.refused;
        }
        let is_open = |node: &NodeId| {
            node_exists(node) && self.node_outcome(node).is_none_or(|of| lacks(of) || !is_final_outcome(of))
        };
        let asks = self.row.worker.as_ref().is_some_and(lacks)
            || (self.involves_executor(Actor::Node) && self.head.nodes.iter().any(is_open));
        self.row.nodes.iter().find(other).filter(|_| !asks).and_then(|outcome| outcome.refused)
    }

    pub(super) fn was_executed_anywhere(&self) -> bool {
        let done = |outcome: &Option<Outcome>| outcome.as_ref().is_some_and(is_successful);
        done(&self.row.worker) || done(&self.row.controller) || self.row.nodes.iter().any(is_successful)
    }

    pub(super) fn outcomes(&self) -> Vec<Outcome> {
        let row = &self.row;
        // Show the controller's own outcome only on failure. Otherwise it just completes what the others did.
        let controller = row.controller.iter().filter(|outcome| !is_successful(outcome));
        row.worker.iter().chain(&row.nodes).chain(controller).cloned().collect()
    }

    /// Records a node's outcome, replacing any earlier one. Returns whether that is news.
    pub(super) fn update_node_outcome_if_changed(&mut self, outcome: Outcome) -> bool {
        let Some(former) = self.row.nodes.iter_mut().find(|former| former.node_id == outcome.node_id) else {
            self.row.nodes.push(outcome);
            return true;
        };
        // The node's own report of success takes precedence.
        let corrects = is_superseded(former) && is_successful(&outcome);
        let is_news = corrects || (!is_final_outcome(former) && former.refused != outcome.refused);
        if is_news {
            *former = outcome;
        }
        is_news
    }

    /// Returns the nodes where a later order or decision ended it but which may have carried it out before.
    pub(super) fn superseded_nodes(&self) -> impl Iterator<Item = (NodeId, OrderId)> {
        let ended = self.row.nodes.iter().filter(|outcome| is_superseded(outcome));
        ended.map(|outcome| (outcome.node_id.clone(), self.id))
    }

    /// Whether `other` decides about the same subject, and wins.
    pub(super) fn is_overridden_by(&self, other: &Self) -> bool {
        match (&self.head.terms, &other.head.terms) {
            (Terms::Revision { subject, revision }, Terms::Revision { subject: of, revision: later }) => {
                self.kind() == other.kind() && subject == of && revision < later
            }
            // The orders that name the nodes of one schedule or check.
            _ if self.has_same_job(other)
                && self.head.issued_at == other.head.issued_at
                && self.kind().is_listed_by_worker()
                && !self.body.is_revocation() =>
            {
                false
            }
            _ => self.change.as_ref().zip(other.change.as_ref()).is_some_and(|(this, other)| other.overrides(this)),
        }
    }

    /// Ends it on the nodes that both cover, since `later` applies there. Returns whether anything changed.
    pub(super) fn supersede_on_shared_nodes(&mut self, later: &Self, now: UnixTime) -> bool {
        let mut changed = false;
        for node in self.head.nodes.clone() {
            // A wave may never start, and its nodes must then still get the earlier order.
            if later.applies_to_node(&node)
                && !later.withholds_from(&node)
                && !self.node_outcome(&node).is_some_and(is_final_outcome)
            {
                let refused = Some(OrderCode::Overridden);
                changed |= self.update_node_outcome_if_changed(Outcome { node_id: node, at: now, refused });
            }
        }
        changed
    }
}
