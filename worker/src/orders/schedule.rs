//! `schedule`: records which version of a schedule is in force, so that each worker time tells the nodes.

use lucia_proto::base::limits::{ORDER_AHEAD, SCHEDULES_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, OrderHead, ScheduleOrder};
use lucia_proto::owners::schedules::ScheduleVersion;

use super::execute::{Execute, ExecuteError, Execution, OrderContext, target_node, target_record};
use crate::ledger::ScheduleChange;

impl Execute for ScheduleOrder<Body> {
    fn execute(&self, head: &OrderHead, context: &OrderContext<'_>, now: UnixTime) -> Result<Execution, ExecuteError> {
        if self.plan.is_some() {
            target_record(head, context)?;
        }
        let recorded = context.records.schedules().recorded();
        if self.plan.is_some() && !recorded.contains_key(&self.name) && recorded.len() >= SCHEDULES_MAX {
            return Err(ExecuteError::TooManySchedules);
        }
        let change = ScheduleChange {
            name: self.name.clone(),
            // A stop may be dated by any clock, and must not block its name for years.
            signed_at: head.issued_at.min(now.plus(ORDER_AHEAD)),
            version: self.plan.as_ref().map(|_| ScheduleVersion::of(head.body_sha256, head.issued_at)),
            stop: self.stop,
        };
        // Nodes would break a tie differently, so the controller must not deliver the loser.
        if self.plan.is_some() && context.records.schedules().outranks(&change) {
            return Err(ExecuteError::ScheduleChanged);
        }
        Ok(Execution::Schedule { node: target_node(head)?.clone(), change })
    }
}
