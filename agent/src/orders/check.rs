//! `check`: the order itself does nothing. The checks loop runs it, and a script in a process of its own.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::orders::{Body, CheckOrder, OrderId};

use super::execute::{DesiredState, Execute, NodeContext, OrderError, OrderPlan, StateInForce};
use super::job::step_script::{check_time_limit, find_interpreter};
use super::record::{load_for_job, verified_body};
use crate::checks::{CheckOutcome, script};
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::owners::policy;

impl Execute for CheckOrder {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Nothing)
    }

    fn add_to_desired_state(self, in_force: &StateInForce<'_>, desired: &mut DesiredState) {
        desired.listed.extend(in_force.with_body(Body::Check(self)));
    }
}

/// Runs the script of a check in force. The daemon has just verified its order.
///
/// # Errors
/// If it was not started.
pub async fn run_check_script(root: &Root, order: OrderId) -> Result<CheckOutcome, Failure> {
    let body = load_for_job(&StateDir::open(root)?)?.state_order(order).and_then(verified_body);
    let check = if let Some(Body::Check(check)) = &body { check.script().zip(check.plan.as_ref()) } else { None };
    let (probe, plan) = check.ok_or_else(|| Failure::new("no check with a script has this order"))?;
    check_time_limit(plan.timeout_seconds, policy::read(root).script_seconds_max)?;
    let limit = Duration::from_secs(plan.timeout_seconds.into());
    script::run_script(root, probe, find_interpreter(probe.interpreter)?, limit).await
}
