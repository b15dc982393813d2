//! `schedule`: the order itself does nothing. The inbox queues its runs as jobs.

use lucia_proto::orders::{Body, OrderHead, ScheduleOrder};

use super::execute::{AcceptedOrder, DesiredState, Execute, NodeContext, OrderError, OrderPlan, StateInForce};

impl Execute for ScheduleOrder<Body> {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Nothing)
    }

    fn add_to_desired_state(self, in_force: &StateInForce<'_>, desired: &mut DesiredState) {
        let (id, head) = (in_force.change.order_id, OrderHead::parse(&in_force.order.head_json).ok());
        desired.schedules.extend(head.map(|head| AcceptedOrder { id, head, body: Body::Schedule(self) }));
    }
}
