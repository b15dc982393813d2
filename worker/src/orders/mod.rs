//! Owners' orders at the worker: whether to carry one out (`verdict`), and its effect, one file per kind. Orders write
//! the same ledger lines as the operator's commands.

mod admit;
mod check;
mod clone_decision;
mod dismiss;
mod execute;
mod join_token;
mod label;
mod release_lapse;
mod remove_identity;
mod rename;
mod schedule;
pub mod store;
#[cfg(test)]
mod tests;
mod verdict;

use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, OrderHead};

use self::execute::Execute as _;
pub use execute::{ExecuteError, Execution, NodeChange, OrderContext};
pub use verdict::{OrderVerdict, check_still_authorized, evaluate_order};

/// Returns an order's effect on the current ledger. This is the table of kinds.
///
/// # Errors
/// Why the order cannot be carried out.
pub fn execute_order(
    head: &OrderHead,
    body: &Body,
    context: &OrderContext<'_>,
    now: UnixTime,
) -> Result<Execution, ExecuteError> {
    match body {
        Body::Admit(body) => body.execute(head, context, now),
        Body::ReleaseLapse(body) => body.execute(head, context, now),
        Body::CloneDecision(body) => body.execute(head, context, now),
        Body::RemoveIdentity(body) => body.execute(head, context, now),
        Body::Rename(body) => body.execute(head, context, now),
        Body::JoinToken(body) => body.execute(head, context, now),
        Body::Label(body) => body.execute(head, context, now),
        Body::Dismiss(body) => body.execute(head, context, now),
        Body::Schedule(body) => body.execute(head, context, now),
        Body::Check(body) => body.execute(head, context, now),
        Body::SshKey(_)
        | Body::Exec(_)
        | Body::ExecStop(_)
        | Body::Cancel(_)
        | Body::Restart(_)
        | Body::RestartService(_)
        | Body::InstallUpdates(_)
        | Body::InstallRuntime(_)
        | Body::Stack(_)
        | Body::DeleteStackData(_)
        | Body::CopyTo(_)
        | Body::CopyFrom(_)
        | Body::UpdateAgent(_) => Err(ExecuteError::NotForWorker),
    }
}
