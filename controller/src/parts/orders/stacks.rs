//! What only stacks need of the orders: which revisions to keep, and which nodes lack a stack.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::labels::{LabelSelector, Labels};
use lucia_people::api::stacks::StackProblem;
use lucia_proto::base::ids::NodeId;
use lucia_proto::orders::{Body, OrderId, StackAction, StackDeploy, StackOrder};
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{StackState, StackStatus};

use super::book::OrderBook;
use super::progress::TrackedOrder;

/// The current revision and the previous one, for the diff of the next deploy. A node keeps its own.
const REVISIONS_RETAINED: usize = 2;

/// A stack that was last deployed to the nodes with a label.
#[derive(Debug)]
pub(super) struct LabeledStack {
    name: StackName,
    label: LabelSelector,
    /// The nodes that an order has named since. They are about to get the stack, or lack it on purpose.
    named: BTreeSet<NodeId>,
}

/// Returns the signed orders that decide about a stack's files, and that nodes get. The newest are first.
fn file_changes(book: &OrderBook) -> Vec<(&TrackedOrder, &StackOrder)> {
    let issued = book.all().filter(|entry| entry.row.signed_at.is_some() && !entry.is_stopped_before_start());
    let mut orders: Vec<_> = issued
        .filter_map(|entry| match &entry.body {
            Body::Stack(stack) if stack.action.changes_files() => Some((entry, stack)),
            _ => None,
        })
        .collect();
    orders.sort_by_key(|(entry, _)| std::cmp::Reverse((entry.head.issued_at, entry.id)));
    orders
}

/// Returns the deploys whose archives must stay: for each stack and node the last one, and the last two that succeeded.
pub(super) fn revisions_in_use(book: &OrderBook, node_exists: impl Fn(&NodeId) -> bool) -> BTreeSet<OrderId> {
    let (mut in_use, mut counts) = (BTreeSet::new(), BTreeMap::new());
    for (entry, stack) in file_changes(book) {
        for node in entry.head.nodes.iter().filter(|node| node_exists(node)) {
            let has_succeeded = entry.job_summary(node).is_some_and(|summary| summary.succeeded());
            let (count, is_last) = counts.get(&(&stack.name, node)).map_or((0, true), |count| (*count, false));
            let count = match stack.action {
                StackAction::Deploy(_) => {
                    in_use.extend((is_last || (has_succeeded && count < REVISIONS_RETAINED)).then_some(entry.id));
                    count + usize::from(has_succeeded)
                }
                StackAction::Remove if has_succeeded => REVISIONS_RETAINED,
                // The revision that it undid does not count.
                StackAction::Rollback { .. } | StackAction::RollbackTo(_)
                    if has_succeeded && count < REVISIONS_RETAINED =>
                {
                    count.saturating_sub(1)
                }
                _ => count,
            };
            counts.insert((&stack.name, node), count);
        }
    }
    in_use
}

/// Returns the stacks whose last deploy by label is still on one of its nodes.
pub(super) fn labeled_stacks(book: &OrderBook) -> Vec<LabeledStack> {
    let mut by_name: BTreeMap<_, Vec<_>> = BTreeMap::new();
    file_changes(book)
        .into_iter()
        .for_each(|(entry, stack)| by_name.entry(&stack.name).or_default().push((entry, stack)));
    let labeled = |(name, orders): (&StackName, Vec<(&TrackedOrder, &StackOrder)>)| {
        let (date, label) = orders.iter().find_map(|(entry, stack)| match &stack.action {
            StackAction::Deploy(StackDeploy { labels: Some(labels), .. }) => Some((entry.head.issued_at, labels)),
            _ => None,
        })?;
        let (mut named, mut is_wanted) = (BTreeSet::new(), false);
        for (entry, stack) in orders.iter().take_while(|(entry, _)| entry.head.issued_at >= date) {
            for node in &entry.head.nodes {
                is_wanted |= named.insert(node.clone()) && stack.action != StackAction::Remove;
            }
        }
        is_wanted.then_some(LabeledStack { name: name.clone(), label: label.as_str().parse().ok()?, named })
    };
    by_name.into_iter().filter_map(labeled).collect()
}

impl LabeledStack {
    pub(super) fn problem_of(&self, node: &NodeId, labels: &Labels, reported: &[StackStatus]) -> Option<StackProblem> {
        let has_it = reported.iter().any(|stack| stack.name == self.name && stack.state != StackState::Removed);
        let is_missing = self.label.matches(labels) && !self.named.contains(node) && !has_it;
        is_missing.then(|| StackProblem::missing(self.name.clone(), &self.label))
    }
}
