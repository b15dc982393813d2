//! How a node handles each kind of order. [`inbox`] has already verified that the order is from an owner.
//!
//! | module | holds |
//! |---|---|
//! | [`inbox`] | which rosters and orders are accepted, and their outcomes |
//! | [`execute`] | the trait of a kind, and what an order can leave to do |
//! | [`job`] | orders that outlive the daemon: their states, their files and their process |
//! | [`record`] | `orders.json`: states in force, and one-shot orders that leave something to do |

mod cancel;
pub mod check;
mod clone_decision;
mod copy;
mod exec;
mod exec_stop;
pub mod execute;
pub mod inbox;
mod install_runtime;
pub mod job;
pub mod record;
mod remove_identity;
mod rename;
mod restart;
mod restart_service;
mod schedule;
mod ssh_key;
mod stack;
mod update_agent;
mod updates;

use lucia_daemon::failure::Failure;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::{Actor, Body, OrderId, OrderKind, OrderRefusal};

use self::execute::{DesiredState, Execute as _, NodeContext, OrderError, OrderPlan, StateInForce};
use self::job::process::{JobProcess, RunAsJob as _};
use self::record::{OrderRecord, verified_body};
use crate::systemd::job::Job;

/// The table of which kinds this node carries out and which it does not.
macro_rules! executors {
    ($($kind:ident)*; jobs $($job:ident)*; elsewhere $($other:ident)*) => {
        /// See [`execute::Execute::plan`].
        ///
        /// # Errors
        /// If the order cannot be carried out here.
        pub fn plan(body: &Body, facts: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
            match body {
                $(Body::$kind(body) => body.plan(facts),)*
                $(Body::$job(_))|* => Ok(OrderPlan::Job),
                $(Body::$other(_))|* => {
                    Err(OrderRefusal::KindElsewhere { kind: body.kind(), actor: Actor::Node }.into())
                }
            }
        }

        fn add_to_desired_state(body: Body, in_force: &StateInForce<'_>, to: &mut DesiredState) {
            match body {
                $(Body::$kind(body) => body.add_to_desired_state(in_force, to),)*
                $(| Body::$job(_))* $(| Body::$other(_))* => {}
            }
        }

        /// Returns an order's job, if its kind has one.
        #[must_use]
        pub fn job_for_order(order: OrderId, body: &Body) -> Option<Job> {
            match body {
                $(Body::$job(work) => Some(Job { order, kind: body.kind(), limits: work.unit_limits() }),)*
                $(| Body::$kind(_))* $(| Body::$other(_))* => None,
            }
        }

        /// See [`job::process::RunAsJob::run_job`].
        ///
        /// # Errors
        /// If nothing was done.
        pub async fn run_job(body: &Body, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
            match body {
                $(Body::$job(body) => body.run_job(process).await,)*
                $(| Body::$kind(_))* $(| Body::$other(_))* => Err(Failure::new("this kind of order has no job")),
            }
        }
    };
}

executors! {
    SshKey CloneDecision RemoveIdentity Rename ExecStop Cancel Schedule Check;
    jobs Exec Restart RestartService InstallUpdates UpdateAgent InstallRuntime Stack DeleteStackData CopyTo CopyFrom;
    elsewhere Admit ReleaseLapse JoinToken Label Dismiss
}

/// Returns the states in force for the loops. If an order is no longer readable, what it set up stays on disk
/// unchanged.
#[must_use]
pub fn desired_state(record: &OrderRecord) -> DesiredState {
    let mut all = DesiredState { keys: crate::keys::OrderedKeys::none(), listed: Vec::new() };
    all.keys.is_partial = record.was_previous_record_lost();
    let orders = record.state_orders();
    for change in record.replay_memory().state_log().changes() {
        if change.is_revocation {
            all.keys.revoked.extend((change.kind == OrderKind::SshKey).then(|| change.subject.clone()));
        } else if let Some(&order) = orders.get(&change.order_id)
            && let Some(body) = verified_body(order)
        {
            add_to_desired_state(body, &StateInForce { change, order }, &mut all);
        } else {
            tracing::error!("order {} in orders.json is damaged; sign it again", change.order_id.verification_code());
            all.keys.is_partial |= !change.kind.is_listed_by_worker();
        }
    }
    all
}
