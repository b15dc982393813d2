//! Which schedules are in force, and which nodes they cover.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::schedules::{FailedRun, ScheduleState};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, OrderId, Schedule, ScheduleStop};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::register::Register;

use super::progress::{TrackedOrder, is_successful};

/// What is costly to derive from the schedules, with the inputs that it was derived from.
#[derive(Debug, Default)]
pub(super) struct ScheduleMemo {
    /// The register's change count and the orders for which labeled nodes were last looked for.
    pub(super) labeled_for: (u64, Vec<OrderId>),
    /// The book's change count and the period of `failed_runs`.
    pub(super) judged_for: (u64, u64),
    /// So that a node's diagnosis does not lock the book.
    pub(super) failed_runs: BTreeMap<NodeId, Vec<FailedRun>>,
}

/// The orders and runs of a schedule that is not canceled.
pub(super) struct ScheduleOrders<'a> {
    /// The first of `orders`. They differ only in their nodes.
    pub(super) schedule: Schedule<'a>,
    /// As many as it takes to name its nodes.
    pub(super) orders: Vec<&'a TrackedOrder>,
    pub(super) pause: Option<&'a TrackedOrder>,
    /// The orders of each run since the name was last canceled, by its time.
    pub(super) runs: BTreeMap<UnixTime, Vec<&'a TrackedOrder>>,
}

impl TrackedOrder {
    /// Whether the node has accepted it, at this time or before.
    pub(super) fn was_accepted_by(&self, node: &NodeId, time: UnixTime) -> bool {
        self.node_outcome(node).is_some_and(|outcome| is_successful(outcome) && outcome.at <= time)
    }

    /// Whether it goes to this node, and its schedule covers the node now.
    pub(super) fn covers(&self, node: &NodeId, register: &Register) -> bool {
        self.targets_node(node) && self.as_schedule().is_some_and(|schedule| covers(schedule, node, register))
    }

    /// Returns those of its nodes that its schedule covers now.
    pub(super) fn covered_nodes<'a>(&'a self, register: &'a Register) -> impl Iterator<Item = &'a NodeId> {
        self.head.nodes.iter().filter(|node| self.covers(node, register))
    }
}

fn covers(schedule: Schedule<'_>, id: &NodeId, register: &Register) -> bool {
    register.node(id).is_some_and(|node| node.is_covered_by(schedule))
}

/// Returns a test of whether a node counts under one of these orders of a run. A node that gets another order of the schedule
/// during the window runs under that one, and is then in both.
pub(super) fn counts_under<'a>(run: &[&'a TrackedOrder]) -> impl Fn(&TrackedOrder, &NodeId) -> bool + use<'a> {
    let started = BTreeSet::from_iter(run.iter().flat_map(|order| order.row.jobs.keys()));
    move |order, node| order.row.jobs.contains_key(node) || !started.contains(node)
}

/// Returns the schedules that are not canceled, by name. The later date wins, as on the worker and on nodes.
pub(super) fn current_schedules<'a>(
    book: impl Iterator<Item = &'a TrackedOrder>,
) -> BTreeMap<&'a ScheduleName, ScheduleOrders<'a>> {
    let (mut changes, mut runs) = (Vec::new(), Vec::new());
    for entry in book.filter(|entry| entry.row.signed_at.is_some()) {
        match (&entry.body, entry.head.schedule()) {
            (Body::Schedule(order), _) if !entry.is_refused_by_worker() => changes.push((entry, order)),
            (_, Some(name)) => runs.push((entry, name)),
            (_, None) => {}
        }
    }
    changes.sort_by_key(|(entry, order)| (entry.head.issued_at, order.stop.is_some(), entry.id));
    let (mut current, mut canceled) = (BTreeMap::<_, ScheduleOrders<'_>>::new(), BTreeMap::new());
    for (entry, order) in changes {
        match (entry.as_schedule(), current.get_mut(&order.name)) {
            (Some(schedule), Some(known)) if known.schedule.version() == schedule.version() => known.orders.push(entry),
            (Some(schedule), _) => {
                current.insert(
                    &order.name,
                    ScheduleOrders { schedule, orders: vec![entry], pause: None, runs: BTreeMap::new() },
                );
            }
            (None, Some(known)) if order.stop == Some(ScheduleStop::Pause) => known.pause = Some(entry),
            (None, _) => {
                current.remove(&order.name);
                canceled.insert(&order.name, entry.head.issued_at);
            }
        }
    }
    for (run, name) in runs.into_iter().filter(|(run, name)| canceled.get(name) < Some(&run.head.issued_at)) {
        current.get_mut(name).into_iter().for_each(|known| known.runs.entry(run.head.issued_at).or_default().push(run));
    }
    current
}

impl<'a> ScheduleOrders<'a> {
    pub(super) fn state(&self, roster: &VerifiedRoster, now: UnixTime) -> ScheduleState {
        let is_allowed = |order: &&TrackedOrder| match order.body.rule_under(roster.policy()) {
            Rule::Allow => true,
            Rule::TwoOwners => order.row.signatures.len() > 1,
            Rule::Forbid => false,
        };
        let times = &self.schedule.plan.times;
        if self.pause.is_some() {
            ScheduleState::Paused
        } else if self.orders.iter().any(|order| order.check_signers(&order.row.signatures, roster, now).is_err()) {
            ScheduleState::SignerRemoved
        } else if !self.orders.iter().all(is_allowed) {
            ScheduleState::NotAllowed
        } else if !self.orders.iter().any(|order| order.row.worker.as_ref().is_some_and(is_successful)) {
            ScheduleState::Pending
        } else if now > times.until {
            ScheduleState::Ended
        } else {
            ScheduleState::Active
        }
    }

    /// Returns the nodes that it covers now, each with the order that goes to it. A node has none if all are full.
    ///
    /// The orders are signed one by one, so a node can be added to one order and then be named by another.
    /// It keeps whichever is later in `orders`.
    pub(super) fn covered_nodes(&self, register: &Register) -> BTreeMap<NodeId, Option<&'a TrackedOrder>> {
        let labeled = register.members().filter(|_| self.schedule.plan.labels.is_some()).map(|node| node.id());
        let mut nodes =
            BTreeMap::from_iter(labeled.filter(|id| covers(self.schedule, id, register)).map(|id| (id, None)));
        for order in &self.orders {
            nodes.extend(order.covered_nodes(register).map(|id| (id.clone(), Some(*order))));
        }
        nodes
    }

    /// Returns the nodes that have its labels, and to which none of its orders goes yet.
    pub(super) fn unreached_nodes(&self, register: &Register) -> Vec<NodeId> {
        self.covered_nodes(register).into_iter().filter(|(_, order)| order.is_none()).map(|(id, _)| id).collect()
    }

    /// Returns the orders that its line is made of.
    pub(super) fn order_ids(&self) -> impl Iterator<Item = OrderId> {
        self.orders.iter().chain(&self.pause).chain(self.runs.values().flatten()).map(|order| order.id)
    }
}

/// Returns those of one schedule's or check's orders that must also go to some of the `unreached` nodes, with these added.
/// Added nodes that have left the fleet make room.
pub(super) fn with_added_nodes(
    orders: &[&TrackedOrder],
    unreached: Vec<NodeId>,
    register: &Register,
) -> Vec<TrackedOrder> {
    let mut waiting = unreached.into_iter();
    let add = |order: &&TrackedOrder| {
        let (added, signed) = (&order.row.added_nodes, order.head.nodes.len() - order.row.added_nodes.len());
        let mut nodes = BTreeSet::from_iter(added.iter().filter(|id| register.member(id).is_some()).cloned());
        nodes.extend(waiting.by_ref().take(ORDER_NODES_MAX.saturating_sub(signed + nodes.len())));
        (nodes != *added).then(|| {
            let (mut next, is_gone) = ((*order).clone(), |id: &NodeId| added.contains(id) && !nodes.contains(id));
            next.row.nodes.retain(|outcome| !is_gone(&outcome.node_id));
            let staying = order.head.nodes.iter().filter(|id| !is_gone(id));
            next.head.nodes = Vec::from_iter(BTreeSet::from_iter(staying.chain(&nodes).cloned()));
            next.row.added_nodes = nodes;
            next
        })
    };
    orders.iter().filter_map(add).collect()
}
