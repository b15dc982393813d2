//! `cancel`: the log of state orders remembers it, and refuses the order that it names.

use lucia_proto::orders::CancelOrder;

use super::execute::{Execute, NodeContext, OrderError, OrderPlan};

impl Execute for CancelOrder {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Nothing)
    }
}
