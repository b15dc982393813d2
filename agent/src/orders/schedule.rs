//! `schedule`: the order itself does nothing. The inbox queues its runs as jobs.

use lucia_proto::orders::{Body, ScheduleOrder};

use super::execute::{DesiredState, Execute, NodeContext, OrderError, OrderPlan, StateInForce};

impl Execute for ScheduleOrder<Body> {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Nothing)
    }

    fn add_to_desired_state(self, in_force: &StateInForce<'_>, desired: &mut DesiredState) {
        desired.listed.extend(in_force.with_body(Body::Schedule(self)));
    }
}
