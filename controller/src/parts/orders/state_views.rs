//! The states of nodes as people see them, and saving the nodes' reports.

use lucia_people::states::{NodeStates, StateCondition, StateLine, StatesView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{HEARTBEAT_FRESH, PENDING_ORDERS_LISTED_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::files::owner_queue::Outcome;

use super::Orders;
use super::progress::{Applied, NodeEvidence, TrackedOrder};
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

    fn applied(self, order: &TrackedOrder, Outcome { node_id, at, .. }: &Outcome) -> Applied {
        match &order.change {
            // Its reports went with it.
            Some(_) if !self.exists(node_id) => Applied::Unknown,
            Some(change) => lock(&self.states).applied(node_id, change, *at, self.clock.now()),
            None if order.kind().is_job() && self.fleet.has_dropped_job(node_id, order.id, *at) => Applied::No(
                "the node no longer has the job, and the controller has no result. This happens when either is restored \
                 from a backup, so the job may have run"
                    .to_owned(),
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
