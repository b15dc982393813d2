//! The runs of a schedule.
//!
//! A run has the form of an unsigned one-time order: the node and the controller each derive it from the schedule.
//! So it has an id and a code, and all that handles a job handles a run. Its authority is the schedule's.

use super::Body;
use super::head::{OrderHead, Terms};
use super::id::OrderId;
use super::kinds::schedule::SchedulePlan;
use super::signed::Draft;
use crate::base::challenge::Nonce;
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json;
use crate::base::labels::Labels;
use crate::base::time::UnixTime;
use crate::owners::schedules::{ScheduleName, ScheduleVersion};

/// An order that sets a schedule.
#[derive(Clone, Copy, Debug)]
pub struct Schedule<'a> {
    /// The order.
    pub id: OrderId,
    /// Its head.
    pub head: &'a OrderHead,
    /// The schedule's name.
    pub name: &'a ScheduleName,
    /// What it runs, where and when.
    pub plan: &'a SchedulePlan<Body>,
}

impl<'a> Schedule<'a> {
    /// Returns `None` for an order that sets no schedule.
    #[must_use]
    pub fn of(id: OrderId, head: &'a OrderHead, body: &'a Body) -> Option<Self> {
        let Body::Schedule(order) = body else { return None };
        Some(Self { id, head, name: &order.name, plan: order.plan.as_deref()? })
    }

    /// Returns what the worker records for it.
    #[must_use]
    pub fn version(self) -> ScheduleVersion {
        ScheduleVersion::of(self.head.body_sha256, self.head.issued_at)
    }

    /// Returns whether it covers a node with these signed labels.
    #[must_use]
    pub fn covers(self, node: &NodeId, labels: &Labels) -> bool {
        match &self.plan.labels {
            Some(wanted) => labels.includes(wanted),
            None => self.head.nodes.binary_search(node).is_ok(),
        }
    }

    /// Returns the `part` of the runs that nodes start by themselves: each order of a schedule has its own.
    #[must_use]
    pub fn own_part(self) -> Nonce {
        Nonce::from_bytes(Digest::of(self.id.to_string().as_bytes()).as_bytes())
    }

    /// Derives the run that is due at `due`, for these sorted nodes. `part` tells apart the orders that it takes to name
    /// all nodes of one run.
    #[must_use]
    pub fn run(self, due: UnixTime, part: Nonce, nodes: Vec<NodeId>) -> Draft {
        let body = self.plan.job.text().to_owned();
        let head = OrderHead {
            kind: self.plan.job.body().kind(),
            fleet: self.head.fleet,
            owner: self.head.owner.clone(),
            nodes,
            body_sha256: Digest::of(body.as_bytes()),
            issued_at: due,
            terms: Terms::Run { schedule: self.name.clone(), not_after: self.plan.times.window_end(due), part },
        };
        Draft { head_json: json::to_string(&head).unwrap_or_default(), body }
    }

    /// Derives the run that `claimed` says it is, for one node. Returns `None` unless that is one of this schedule's runs.
    #[must_use]
    pub fn confirm_run(self, claimed: OrderId, head: &OrderHead, node: &NodeId) -> Option<Draft> {
        let Terms::Run { part, .. } = &head.terms else { return None };
        let run = self.run(head.issued_at, part.clone(), vec![node.clone()]);
        let is_due = self.plan.times.last_due(head.issued_at) == Some(head.issued_at);
        (is_due && OrderId::from_head_json(&run.head_json) == claimed).then_some(run)
    }
}
