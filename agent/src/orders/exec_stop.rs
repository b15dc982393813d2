//! `exec-stop`: the stop is remembered, and the jobs loop acts on it.

use lucia_proto::orders::ExecStop;

use super::execute::{Execute, NodeContext, OrderError, OrderPlan};

impl Execute for ExecStop {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Stop(self.order))
    }
}
