//! `clone-decision`: this instance continues, or stops permanently.

use lucia_proto::orders::{CloneDecision, Decision};

use super::execute::{Execute, NodeContext, OrderError, OrderPlan, Shutdown};
use super::record::PendingShutdown;

impl Execute for CloneDecision {
    fn plan(&self, node: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        match self.decision {
            Decision::Keep if node.start_id.is_some() && self.start_id.as_ref() == node.start_id => {
                Ok(OrderPlan::Nothing)
            }
            // An earlier start may also be in the other machine's history, so it cannot select either one to continue.
            // The intended machine may have rebooted since, so it stops neither.
            Decision::Keep if self.start_id.as_ref().is_some_and(|chosen| node.former_starts.contains(chosen)) => {
                Err(OrderError::FormerStart)
            }
            Decision::Keep => Ok(OrderPlan::Shutdown(Shutdown::OtherGoesOn)),
            Decision::Split => Ok(OrderPlan::Shutdown(Shutdown::NoneGoesOn)),
        }
    }
}

/// Explains why this instance stopped permanently and what to do. Returns `None` if the order stops no instance.
#[must_use]
pub fn shutdown_message(shutdown: PendingShutdown) -> Option<String> {
    let what = match shutdown.act {
        Shutdown::OtherGoesOn => "another machine keeps this identity",
        Shutdown::NoneGoesOn => "no machine keeps this identity",
        Shutdown::Remove | Shutdown::Wipe => return None,
    };
    Some(format!(
        "stopped permanently: an owner decided (order {}) that {what}. Local settings are unchanged. To make this \
         machine a separate node, run `systemd-id128 new >/etc/machine-id` and `lucia-node-agent rekey`, or reinstall it",
        shutdown.order_id.verification_code()
    ))
}
