//! `exec-stop`: the stop is remembered, and the jobs loop acts on it.

use lucia_proto::orders::ExecStop;

use super::carry::{Carry, Facts, NotDone, OrderPlan};

impl Carry for ExecStop {
    fn plan(&self, _: &Facts<'_>) -> Result<OrderPlan, NotDone> {
        Ok(OrderPlan::Stop(self.order))
    }
}
