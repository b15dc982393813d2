//! The stacks that nodes report, and the files of their revisions, as people see them.

use lucia_people::api::labels::Labels;
use lucia_people::api::stacks::{NodeStacks, StackProblem, StacksView};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::PENDING_ORDERS_LISTED_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::Body;
use lucia_proto::pki::key::VerificationCode;

use super::Orders;
use super::drafts::order_not_found_refusal;
use crate::lock::lock;
use crate::refusal::Refusal;

/// A response ends with the node that takes it past this many stacks.
const STACKS_PER_ANSWER: usize = 512;

impl Orders {
    /// Returns the first problems with the stacks of a node that has these labels.
    pub(super) fn stack_problems(&self, node: &NodeId, labels: &Labels) -> Vec<StackProblem> {
        let states = lock(&self.states);
        let Some(reported) = states.last_report(node).map(|row| &row.report.stacks) else { return Vec::new() };
        let missing = states.labeled_stacks().iter().filter_map(|stack| stack.problem_of(node, labels, reported));
        reported.iter().flat_map(StackProblem::find_all).chain(missing).take(PENDING_ORDERS_LISTED_MAX).collect()
    }

    /// Returns what a node reports of its stacks.
    pub fn stacks_of(&self, node: &NodeId) -> Option<NodeStacks> {
        let (host, states) = (self.fleet.stack_host(node)?, lock(&self.states));
        let row = states.last_report(node)?;
        Some(NodeStacks { reported_at: Some(row.confirmed_at), stacks: row.report.stacks.clone(), ..host })
    }

    /// Returns the stacks of the nodes whose name comes after `after`: at most `limit`, and fewer if they have many.
    pub fn stacks_after(&self, after: Option<&Hostname>, limit: usize) -> StacksView {
        let (mut nodes, mut next) = self.fleet.stack_hosts_after(after, limit);
        let mut stack_count = 0;
        for (index, node) in nodes.iter_mut().enumerate() {
            if let Some(row) = lock(&self.states).last_report(&node.node_id) {
                (node.reported_at, node.stacks) = (Some(row.confirmed_at), row.report.stacks.clone());
            }
            stack_count += node.stacks.len();
            if stack_count >= STACKS_PER_ANSWER {
                next = Some(node.hostname.clone());
                nodes.truncate(index + 1);
                break;
            }
        }
        StacksView { server_time: self.clock.now(), nodes: nodes.into_iter().collect(), next }
    }

    /// Returns at most `max_bytes` of the stack's archive or the script file that an order names, from `offset`.
    ///
    /// # Errors
    /// `draft_not_found`, also for another kind of order; `not_found` if the archive is gone.
    pub fn read_order_file(&self, code: &VerificationCode, offset: u64, max_bytes: u64) -> Result<Vec<u8>, Refusal> {
        let body = lock(&self.book).find_including_archive(code)?.map(|entry| entry.body.clone());
        let named =
            body.filter(|body| matches!(body, Body::Stack(_) | Body::Exec(_))).and_then(|body| body.files().pop());
        let named = named.ok_or_else(|| order_not_found_refusal(code))?;
        let gone = || Refusal::new(Code::NotFound, format!("The controller no longer has the files of order {code}."));
        let file = self.files.open_file(named).ok_or_else(gone)?;
        file.read(offset, usize::try_from(max_bytes).unwrap_or(usize::MAX)).map_err(Refusal::file_unreadable)
    }
}
