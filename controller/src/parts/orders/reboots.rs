//! The mutes of nodes that a job is rebooting. They follow from the orders, so none can outlive its job.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_people::api::host_api::NodeLine;
use lucia_people::api::mutes::Mute;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{OrderId, OrderKind};

use super::Orders;
use super::progress::{TrackedOrder, is_successful};
use crate::lock::lock;

/// How long a node may take to come back, and then to become healthy.
const REBOOT_MUTE: Duration = Duration::from_secs(30 * 60);
/// A node that has missed two heartbeats is taken to be rebooting. That is before any connector would alert.
const SILENT_AFTER: Duration = Duration::from_secs(60);

/// A job that may reboot its node, and has not ended.
pub(crate) struct RebootJob {
    order: OrderId,
    accepted_at: UnixTime,
}

impl RebootJob {
    /// Returns the node's mute while it is silent, and after its boot. Before that, a job that hangs must still alert.
    pub(crate) fn mute(&self, node: &NodeLine, booted_at: Option<UnixTime>, now: UnixTime) -> Option<Mute> {
        let last_seen = node.last_seen_at?;
        let silent_since = (now.since(last_seen) >= SILENT_AFTER).then_some(last_seen);
        let until = booted_at.filter(|at| *at >= self.accepted_at).or(silent_since)?.plus(REBOOT_MUTE);
        let code = self.order.verification_code();
        Some(Mute {
            node_id: node.node_id.clone(),
            hostname: node.hostname.clone(),
            only: None,
            until: Some(until).filter(|until| now < *until)?,
            muted_by: Label::from_str_lossy(&format!("order {code}"))?,
            order: Some(code),
        })
    }
}

impl Orders {
    /// Returns each node's oldest such job, since the others wait for it.
    pub(crate) fn reboot_jobs(&self) -> BTreeMap<NodeId, RebootJob> {
        let may_reboot = |entry: &&TrackedOrder| {
            entry.kind().is_one_time_job()
                && (entry.kind() == OrderKind::Restart || entry.body.included_kinds().contains(&OrderKind::Restart))
        };
        let mut jobs = BTreeMap::<NodeId, RebootJob>::new();
        for entry in lock(&self.book).all().filter(may_reboot) {
            for outcome in entry.row.nodes.iter().filter(|outcome| is_successful(outcome)) {
                let (node, accepted_at) = (&outcome.node_id, outcome.at);
                if entry.job_summary(node).is_none()
                    && !self.fleet.has_dropped_job(node, entry.id, accepted_at)
                    && jobs.get(node).is_none_or(|other| accepted_at < other.accepted_at)
                {
                    jobs.insert(node.clone(), RebootJob { order: entry.id, accepted_at });
                }
            }
        }
        jobs
    }
}
