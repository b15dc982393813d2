//! `check`: records which version of a check is in force, so that each worker time tells the nodes.

use lucia_proto::base::limits::{CHECKS_MAX, ORDER_AHEAD};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{CheckOrder, OrderHead};
use lucia_proto::owners::checks::CheckVersion;

use super::execute::{Execute, ExecuteError, Execution, OrderContext, target_node, target_record};
use crate::ledger::CheckChange;

impl Execute for CheckOrder {
    fn execute(&self, head: &OrderHead, context: &OrderContext<'_>, now: UnixTime) -> Result<Execution, ExecuteError> {
        let change = CheckChange {
            name: self.name.clone(),
            // A removal may be dated by any clock, and must not block its name for years.
            signed_at: head.issued_at.min(now.plus(ORDER_AHEAD)),
            version: self.plan.as_ref().map(|_| CheckVersion::of(head.body_sha256, head.issued_at)),
        };
        if self.plan.is_some() {
            target_record(head, context)?;
            let checks = context.records.checks();
            if !checks.recorded().contains_key(&self.name) && checks.recorded().len() >= CHECKS_MAX {
                return Err(ExecuteError::TooManyChecks);
            }
            // Nodes would break a tie differently, so the controller must not deliver the loser.
            if checks.outranks(&change) {
                return Err(ExecuteError::CheckChanged);
            }
        }
        Ok(Execution::Check { node: target_node(head)?.clone(), change })
    }
}
