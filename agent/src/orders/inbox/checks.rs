//! Which checks cover this node, and whether one may run now.
//!
//! A check runs only while the worker's last answer lists it. So a controller cannot bring a removed one to a new node,
//! or to one that was restored from a snapshot.

use std::time::Duration;

use lucia_proto::base::names::Hostname;
use lucia_proto::orders::{Body, CheckPlan, OrderHead, OrderId, OrderRefusal};
use lucia_proto::owners::checks::{CheckName, CheckVersion, RecordedChecks};

use super::{OrderInbox, waits_for_worker};
use crate::host::error_chain;
use crate::orders::job::Clearance;
use crate::orders::record::OrderRecord;

/// An order that sets a check.
#[derive(Clone, Copy, Debug)]
pub struct OrderedCheck<'a> {
    /// The order.
    pub id: OrderId,
    /// The check's name.
    pub name: &'a CheckName,
    /// What it does.
    pub plan: &'a CheckPlan,
    head: &'a OrderHead,
}

impl OrderedCheck<'_> {
    /// Returns what the worker records for it.
    #[must_use]
    pub fn version(self) -> CheckVersion {
        CheckVersion::of(self.head.body_sha256, self.head.issued_at)
    }

    fn is_listed_in(self, recorded: &RecordedChecks) -> bool {
        recorded.get(self.name) == Some(&self.version())
    }
}

impl OrderInbox {
    fn ordered_checks(&self) -> impl Iterator<Item = OrderedCheck<'_>> {
        self.listed.iter().filter_map(|order| {
            let Body::Check(check) = &order.body else { return None };
            Some(OrderedCheck { id: order.id, name: &check.name, plan: check.plan.as_deref()?, head: &order.head })
        })
    }

    /// Returns `None` if the worker has not answered, or the controller had the answer made without the list.
    fn recorded_checks(&self) -> Option<&RecordedChecks> {
        self.freshness.last_answer().filter(|answer| answer.schedules.is_some()).map(|answer| &answer.checks)
    }

    /// Returns the checks that the worker's last answer lists, and that cover this node by the labels in it.
    pub fn confirmed_checks(&self) -> impl Iterator<Item = OrderedCheck<'_>> {
        self.ordered_checks().filter(|check| {
            self.recorded_checks().is_some_and(|recorded| check.is_listed_in(recorded))
                && self.labels().is_some_and(|labels| check.plan.covers(&check.head.nodes, &self.node_id, labels))
        })
    }

    pub(super) fn has_unconfirmed_check(&self) -> bool {
        self.ordered_checks().any(|check| self.recorded_checks().is_none_or(|recorded| !check.is_listed_in(recorded)))
    }

    /// Ends the checks that a new answer of the worker does not list. It was requested after they arrived.
    pub(super) fn end_unrecorded_checks(&self, record: &mut OrderRecord) {
        let Some(recorded) = self.recorded_checks() else { return };
        let ended = self.ordered_checks().filter(|check| !check.is_listed_in(recorded));
        let ended = ended.inspect(|check| tracing::info!("check {} was removed or replaced", check.name));
        record.end_states(&Vec::from_iter(ended.map(|check| check.id)));
    }

    /// Verifies a confirmed check's order again: the roster, a rule or a policy may have changed since its last run.
    #[must_use]
    pub fn check_clearance(&self, order: OrderId, hostname: &Hostname, since_boot: Duration) -> Clearance {
        let policy = self.read_policy();
        let Some(record) = &self.record else { return Clearance::Later };
        let Some(signed) = record.state_order(order) else { return Clearance::Later };
        match self.check_context(record, &policy, hostname, since_boot).and_then(|context| signed.verify(&context)) {
            // The memory is checked last, and has this order in force.
            Ok(_) | Err(OrderRefusal::AlreadyInForce) => Clearance::Granted,
            Err(refusal) if waits_for_worker(&refusal) => Clearance::Later,
            Err(refusal) => Clearance::Withdrawn(error_chain(&refusal)),
        }
    }
}
