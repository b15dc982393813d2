//! When the jobs that can change packages ran on a node.

use std::cmp::Reverse;

use lucia_people::api::packages::ChangeOrder;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::results::JobEnd;
use lucia_proto::orders::{OrderId, OrderKind};

use super::Orders;
use super::progress::TrackedOrder;
use crate::lock::lock;

const KINDS: [OrderKind; 3] = [OrderKind::InstallUpdates, OrderKind::InstallRuntime, OrderKind::Exec];

/// One job, with times by its node's clock.
pub(crate) struct JobPeriod {
    pub(crate) id: OrderId,
    pub(crate) order: ChangeOrder,
    pub(crate) started_at: UnixTime,
    /// `None` while it runs.
    pub(crate) ended_at: Option<UnixTime>,
}

impl Orders {
    /// Returns those that ran at some time from `from` to `until`, latest start first.
    pub(crate) fn package_jobs_between(&self, node: &NodeId, from: UnixTime, until: UnixTime) -> Vec<JobPeriod> {
        let period = |entry: &TrackedOrder| {
            let (job, accepted_at) = (entry.row.jobs.get(node)?, entry.node_outcome(node)?.at);
            // Where the node has not named the start, only the signature is known to be earlier.
            let (started_at, ended_at) = match &job.summary {
                Some(summary) if summary.end == JobEnd::Lost => {
                    (summary.started_at.or(entry.row.signed_at)?, Some(summary.ended_at))
                }
                Some(summary) => (summary.started_at?, Some(summary.ended_at)),
                None if self.fleet.has_dropped_job(node, entry.id, accepted_at) => return None,
                None => (entry.row.signed_at?, None),
            };
            (started_at <= until && ended_at.is_none_or(|end| from <= end)).then(|| {
                let (owner, schedule) = (self.people.owner_name(&entry.head.owner), entry.head.schedule().cloned());
                let order = ChangeOrder {
                    code: entry.id.verification_code(),
                    kind: entry.kind(),
                    owner,
                    schedule,
                    is_confirmed: false,
                };
                JobPeriod { id: entry.id, order, started_at, ended_at }
            })
        };
        let mut jobs =
            Vec::from_iter(lock(&self.book).all().filter(|entry| KINDS.contains(&entry.kind())).filter_map(period));
        jobs.sort_by_key(|job| Reverse(job.started_at));
        jobs
    }
}
