//! The states of nodes as people see them, and saving the nodes' reports and what they say about orders.

use std::mem::discriminant;

use lucia_people::api::order_state::NodeStage;
use lucia_people::api::states::{NodeStates, StateCondition, StateLine, StatesView};
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{HEARTBEAT_FRESH, PENDING_ORDERS_LISTED_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::OrderId;
use lucia_proto::orders::OrderKind;
use lucia_proto::orders::state::DatedChange;
use lucia_proto::orders::status::StateProblem;
use lucia_proto::orders::status::StateStatus;

use super::Orders;
use super::book::OrderBook;
use super::progress::{Applied, NodeEvidence, TrackedOrder, is_successful};
use super::states::DROPPED;
use super::states::WITHDRAWN;
use crate::lock::lock;
use crate::refusal::{Refusal, error_chain};
use crate::store::drafts::StateVerdict;
use crate::store::results::DELETED_AT_ONCE;

/// Reports written per tick. Each waits for the disk.
const REPORTS_PER_TICK: usize = 8;
/// Likewise for orders, whose lock is taken meanwhile.
const VERDICT_WRITES_PER_TICK: usize = 8;
/// A response ends with the node that takes it past this many lines.
const LINES_PER_ANSWER: usize = 4096;

/// What people see also depends on what the nodes report now.
impl NodeEvidence for &Orders {
    fn exists(self, node: &NodeId) -> bool {
        self.fleet.contains_node(node)
    }

    fn is_removed(self, node: &NodeId) -> bool {
        self.fleet.is_removed(node)
    }

    fn applied(self, order: &TrackedOrder, accepted: &Outcome) -> Applied {
        let node = &accepted.node_id;
        let lost = |why: &str| Applied::No(format!("{why}, so the job may have run"));
        match order.reported_change() {
            Some(change) => match (self.reported_verdict(order, change, accepted), order.row.verdicts.get(node)) {
                (reported @ (Applied::Yes | Applied::No(_) | Applied::NotYet(_)), _) | (reported, None) => reported,
                (_, Some(StateVerdict::InPlace)) => Applied::Yes,
                (_, Some(failed @ StateVerdict::Failed(_))) => Applied::No(failed.problem().to_owned()),
            },
            // Accepting a removal withdraws nothing yet.
            None if order.removes_identity() && self.exists(node) => Applied::Unknown,
            None if !order.kind().is_job() => Applied::Yes,
            None if !self.fleet.is_member(node) => lost("the node was removed after it had accepted the job"),
            None if self.fleet.has_dropped_job(node, order.id, accepted.at) => lost(
                "the node no longer has the job, and the controller has no result. This happens when either is restored \
                 from a backup",
            ),
            None => Applied::Yes,
        }
    }
}

impl Orders {
    /// Returns the states of the nodes whose name comes after `after`: at most `limit`, and fewer if they have many.
    pub fn states_after(&self, after: Option<&Hostname>, limit: usize) -> StatesView {
        let (now, roster) = (self.clock.now(), self.people.verified_roster());
        let page = self.fleet.agents_after(after, limit);
        let (mut nodes, mut line_count, mut next) = (Vec::<NodeStates>::new(), 0, page.next);
        for agent in page.agents {
            if line_count >= LINES_PER_ANSWER {
                next = nodes.last().map(|node| node.hostname.clone());
                break;
            }
            let id = agent.node_id;
            let states = lock(&self.states);
            let (report, lines) = (states.last_report(&id), states.compare(&id, roster.as_deref(), now));
            line_count += lines.len();
            nodes.push(NodeStates {
                node_id: id,
                hostname: agent.hostname,
                reported_at: report.map(|row| row.confirmed_at),
                problem: report.and_then(|row| row.report.problem.clone()),
                has_withdrawn: report.is_some_and(|row| row.digest == WITHDRAWN),
                lines: lines.into_iter().collect(),
            });
        }
        StatesView { server_time: now, nodes: nodes.into_iter().collect(), next }
    }

    /// Notes that a node has signed the withdrawal of its SSH keys.
    pub(in crate::parts) fn record_withdrawal(&self, node: &NodeId) {
        lock(&self.states).record_withdrawal(node, self.clock.now());
    }

    /// Returns the SSH keys in a node's last report, each with its account.
    pub(crate) fn reported_ssh_keys(&self, node: &NodeId) -> Vec<Label> {
        let states = lock(&self.states);
        let entries = states.last_report(node).into_iter().flat_map(|row| row.report.entries.iter());
        let describe = |status: &StateStatus| {
            let name = status.origin.as_ref().map(|origin| &origin.label);
            let name = name.map_or_else(|| status.subject.name.to_string(), ToString::to_string);
            Label::from_str_lossy(&format!("{name} for {}", status.subject.scope.as_ref()?))
        };
        entries.filter(|status| status.kind == OrderKind::SshKey && status.is_in_place()).filter_map(describe).collect()
    }

    /// Returns the worst differences between a node's report and the orders, without those that are just on their way.
    pub(super) fn lasting_differences(&self, node: &NodeId) -> Vec<StateLine> {
        let (now, roster) = (self.clock.now(), self.people.verified_roster());
        let states = lock(&self.states);
        if states.last_report(node).is_none() {
            return Vec::new();
        }
        let mut lines = states.compare(node, roster.as_deref(), now);
        lines.retain(|line| {
            line.condition != StateCondition::Installed
                && states.waiting_since(node, line).is_none_or(|since| now.since(since) >= HEARTBEAT_FRESH)
        });
        lines.sort_by_key(|line| line.condition);
        lines.truncate(PENDING_ORDERS_LISTED_MAX);
        lines
    }

    /// Returns why a state order that the node has accepted is at this stage, if it does not hold there.
    pub(super) fn state_problem(&self, order: &TrackedOrder, node: &NodeId, stage: NodeStage) -> Option<StateProblem> {
        order.reported_change().filter(|_| matches!(stage, NodeStage::Waiting | NodeStage::Failed))?;
        match self.applied(order, order.node_outcome(node).filter(|outcome| is_successful(outcome))?) {
            Applied::No(why) | Applied::NotYet(why) => StateProblem::from_str_lossy(&why),
            Applied::Yes | Applied::Unknown | Applied::Replaced | Applied::Expired => None,
        }
    }

    fn reported_verdict(&self, order: &TrackedOrder, change: &DatedChange, accepted: &Outcome) -> Applied {
        let node = &accepted.node_id;
        if !self.fleet.contains_node(node) {
            return Applied::Unknown;
        }
        lock(&self.states).applied(node, change, accepted.at, order.row.verdicts.get(node), self.clock.now())
    }

    /// Writes into the state orders what their nodes have newly reported about them, a few orders at a time.
    pub(super) fn save_verdicts(&self) {
        if !lock(&self.states).has_unsaved_verdicts() {
            return;
        }
        let mut book = lock(&self.book);
        // News waits until the queue is empty, so that a node which keeps changing its report starves no order.
        let nodes = lock(&self.states).take_unjudged_if_idle();
        // Another wording of a failure is not worth a write of its own.
        let is_outdated = |order: &&TrackedOrder| {
            self.new_verdicts(order, |node| nodes.contains(node))
                .any(|(node, verdict)| order.row.verdicts.get(&node).map(discriminant) != Some(discriminant(&verdict)))
        };
        let outdated: Vec<_> = book.all().filter(is_outdated).map(|order| order.id).collect();
        lock(&self.states).queue_verdicts(outdated);
        let due = lock(&self.states).take_queued_verdicts(VERDICT_WRITES_PER_TICK);
        if let Err(refusal) = due.iter().try_for_each(|id| self.save_verdicts_of(&mut book, id)) {
            tracing::warn!("cannot save what nodes report about an order: {refusal}");
            lock(&self.states).queue_verdicts(due);
        }
    }

    /// Saves the verdicts of the orders that `later` overrides, since no report will say anything about them again.
    pub(super) fn save_overridden_verdicts(&self, book: &mut OrderBook, later: &OrderId) -> Result<(), Refusal> {
        let Some(later) = book.get(later).filter(|later| later.change.is_some()) else { return Ok(()) };
        let earlier: Vec<_> = book.all().filter(|order| order.is_overridden_by(later)).map(|order| order.id).collect();
        earlier.iter().try_for_each(|id| self.save_verdicts_of(book, id))
    }

    fn save_verdicts_of(&self, book: &mut OrderBook, id: &OrderId) -> Result<(), Refusal> {
        let Some(order) = book.get(id) else { return Ok(()) };
        let verdicts: Vec<_> = self.new_verdicts(order, |_| true).collect();
        if verdicts.is_empty() {
            return Ok(());
        }
        let mut next = order.clone();
        next.row.verdicts.extend(verdicts);
        book.save(next)
    }

    fn new_verdicts(
        &self,
        order: &TrackedOrder,
        is_wanted: impl Fn(&NodeId) -> bool,
    ) -> impl Iterator<Item = (NodeId, StateVerdict)> {
        let accepted = order.row.nodes.iter().filter(move |one| is_wanted(&one.node_id) && is_successful(one));
        accepted.filter_map(|accepted| {
            let reported = self.reported_verdict(order, order.reported_change()?, accepted);
            let saved = order.row.verdicts.get(&accepted.node_id);
            let verdict = match reported {
                Applied::Yes => StateVerdict::InPlace,
                // A restored controller may yet get the revocation that explains it.
                Applied::No(why) if why == DROPPED && saved == Some(&StateVerdict::InPlace) => return None,
                // That is what remains if the grant ends before it was applied.
                Applied::No(why) | Applied::NotYet(why) => StateVerdict::Failed(StateProblem::from_str_lossy(&why)),
                Applied::Unknown | Applied::Replaced | Applied::Expired => return None,
            };
            (saved != Some(&verdict)).then(|| (accepted.node_id.clone(), verdict))
        })
    }

    /// Writes new reports, and deletes those of removed nodes.
    pub(super) fn save_reports(&self) {
        let mut table = lock(&self.state_rows);
        let unsaved = lock(&self.states).take_unsaved(REPORTS_PER_TICK);
        let nodes: Vec<NodeId> = unsaved.iter().map(|(node, _)| node.clone()).collect();
        if let Err(error) = table.update(&[], unsaved) {
            tracing::warn!("cannot save the nodes' reports of their states: {}", error_chain(&*error));
            nodes.into_iter().for_each(|node| lock(&self.states).mark_unsaved(node));
        }
        let uploading = lock(&self.states).uploading_nodes();
        for node in uploading.iter().filter(|node| !self.fleet.contains_node(node)) {
            lock(&self.states).forget(node);
        }
        let gone = table.rows().keys().filter(|node| !self.fleet.contains_node(node));
        for node in gone.take(DELETED_AT_ONCE).cloned().collect::<Vec<_>>() {
            lock(&self.states).forget(&node);
            if let Err(error) = table.delete(&node) {
                tracing::warn!(%node, "cannot delete the states of a removed node: {}", error_chain(&*error));
            }
        }
    }
}
