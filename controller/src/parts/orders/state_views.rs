//! The states of nodes as people see them, and saving the nodes' reports and what they say about orders.

use std::collections::BTreeSet;

use lucia_people::states::{NodeStates, StateCondition, StateLine, StatesView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{HEARTBEAT_FRESH, PENDING_ORDERS_LISTED_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::state::DatedChange;
use lucia_proto::orders::status::StateProblem;

use super::Orders;
use super::progress::{Applied, NodeEvidence, TrackedOrder, is_successful};
use crate::lock::lock;
use crate::refusal::error_chain;
use crate::store::results::DELETED_AT_ONCE;

/// Reports written per tick. Each waits for the disk.
const REPORTS_PER_TICK: usize = 8;
/// A response ends with the node that takes it past this many lines.
const LINES_PER_ANSWER: usize = 4096;

/// What people see also depends on what the nodes report now.
impl NodeEvidence for &Orders {
    fn exists(self, node: &NodeId) -> bool {
        self.fleet.contains_node(node)
    }

    fn applied(self, order: &TrackedOrder, accepted: &Outcome) -> Applied {
        let node = &accepted.node_id;
        let lost = |why: &str| Applied::No(format!("{why}, so the job may have run"));
        match &order.change {
            Some(change) => match (self.reported_verdict(order, change, accepted), order.row.verdicts.get(node)) {
                (reported @ (Applied::Yes | Applied::No(_)), _) | (reported, None) => reported,
                (_, Some(None)) => Applied::Yes,
                (_, Some(Some(problem))) => Applied::No(problem.to_string()),
            },
            None if !order.kind().is_job() => Applied::Yes,
            None if !self.exists(node) => lost("the node was removed after it had accepted the job"),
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
            let has_old_agent = self.fleet.supported_kinds(&id).is_some_and(|kinds| !kinds.reads_dated_states());
            let states = lock(&self.states);
            let (report, lines) = (states.last_report(&id), states.compare(&id, roster.as_deref(), now));
            line_count += lines.len();
            nodes.push(NodeStates {
                node_id: id,
                hostname: agent.hostname,
                has_old_agent,
                reported_at: report.map(|row| row.confirmed_at),
                problem: report.and_then(|row| row.report.problem.clone()),
                lines: lines.into_iter().collect(),
            });
        }
        StatesView { server_time: now, nodes: nodes.into_iter().collect(), next }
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

    fn reported_verdict(&self, order: &TrackedOrder, change: &DatedChange, accepted: &Outcome) -> Applied {
        let node = &accepted.node_id;
        if !self.fleet.contains_node(node) {
            return Applied::Unknown;
        }
        let was_confirmed = order.row.verdicts.get(node) == Some(&None);
        lock(&self.states).applied(node, change, accepted.at, was_confirmed, self.clock.now())
    }

    /// Writes into each state order what its nodes have newly reported about it.
    pub(super) fn save_verdicts(&self) {
        let nodes = lock(&self.states).take_unjudged();
        if nodes.is_empty() {
            return;
        }
        let mut book = lock(&self.book);
        let changed: Vec<_> = book.all().filter_map(|order| self.with_new_verdicts(order, &nodes)).collect();
        if let Err(refusal) = changed.into_iter().try_for_each(|order| book.save(order)) {
            tracing::warn!("cannot save what nodes report about an order: {refusal}");
            lock(&self.states).mark_unjudged(nodes);
        }
    }

    fn with_new_verdicts(&self, order: &TrackedOrder, nodes: &BTreeSet<NodeId>) -> Option<TrackedOrder> {
        let change = order.change.as_ref()?;
        let mut next = None;
        for accepted in order.row.nodes.iter().filter(|one| nodes.contains(&one.node_id) && is_successful(one)) {
            let verdict = match self.reported_verdict(order, change, accepted) {
                Applied::Yes => None,
                Applied::No(why) => StateProblem::from_str_lossy(&why).or_else(|| "unknown".parse().ok()),
                Applied::Unknown | Applied::Replaced | Applied::Expired => continue,
            };
            if order.row.verdicts.get(&accepted.node_id) != Some(&verdict) {
                next.get_or_insert_with(|| order.clone()).row.verdicts.insert(accepted.node_id.clone(), verdict);
            }
        }
        next
    }

    /// Writes new reports, and deletes those of removed nodes.
    pub(super) fn save_reports(&self) {
        let mut table = lock(&self.state_files);
        let unsaved = lock(&self.states).take_unsaved(REPORTS_PER_TICK);
        for (node, row) in unsaved {
            if let Err(error) = table.put(node.clone(), row) {
                tracing::warn!(%node, "cannot save a node's report of its states: {}", error_chain(&error));
                lock(&self.states).mark_unsaved(node);
            }
        }
        let uploading = lock(&self.states).uploading_nodes();
        for node in uploading.iter().filter(|node| !self.fleet.contains_node(node)) {
            lock(&self.states).forget(node);
        }
        let gone = table.rows().keys().filter(|node| !self.fleet.contains_node(node));
        for node in gone.take(DELETED_AT_ONCE).cloned().collect::<Vec<_>>() {
            lock(&self.states).forget(&node);
            if let Err(error) = table.delete(&node) {
                tracing::warn!(%node, "cannot delete the states of a removed node: {}", error_chain(&error));
            }
        }
    }
}
