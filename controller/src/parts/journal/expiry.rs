//! Expiry of the window, unused approvals and overdue installations.

use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, TaskId};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Journal;
use lucia_proto::node::phase::{MachineEvent, TaskPhase};

use super::{CONTROLLER, Refusal, append_event, apply_phase_transition, close_discovery_window, machine_row_mut};

/// Ends everything that has expired at `now`. The window uses another clock, so `window_expired` says whether it has.
pub(crate) fn expire_entries(journal: &mut Journal, window_expired: bool, now: UnixTime) -> Result<(), Refusal> {
    if window_expired || journal.window_expires_at.is_some_and(|until| until <= now) {
        close_discovery_window(journal, AuditAction::WindowExpired, CONTROLLER, now)?;
    }
    for ExpiredTask { node_id: id, task_id, was_granted } in expired_tasks(journal, now) {
        let (event, kind, message) = if was_granted {
            let message = "The installation did not finish before its grant expired.";
            (MachineEvent::ProgressExpired, AuditAction::InstallationExpired, message)
        } else {
            let message = "The approval expired before the installer requested its grant.";
            (MachineEvent::AuthorityExpired, AuditAction::ApprovalExpired, message)
        };
        apply_phase_transition(journal, &id, event, Code::InvalidTransition)?;
        machine_row_mut(journal, &id)?.message = Text::from_str_lossy(message);
        append_event(journal, now, kind, CONTROLLER, Some(&id), Some(&task_id))?;
    }
    Ok(())
}

/// Whether [`expire_entries`] would end anything. Called every second, so it copies nothing.
pub(crate) fn has_expired_entries(journal: &Journal, window_expired: bool, now: UnixTime) -> bool {
    window_expired
        || journal.window_expires_at.is_some_and(|until| until <= now)
        || !expired_tasks(journal, now).is_empty()
}

struct ExpiredTask {
    node_id: NodeId,
    task_id: TaskId,
    was_granted: bool,
}

fn expired_tasks(journal: &Journal, now: UnixTime) -> Vec<ExpiredTask> {
    let open =
        journal.tasks.iter().filter(|task| !task.phase.is_failed_or_invalidated() && task.phase != TaskPhase::Managed);
    open.filter_map(|task| {
        let (until, was_granted) = match &task.grant {
            None => (task.authority_expires_at, false),
            Some(grant) => (grant.progress_expires_at, true),
        };
        (until <= now).then(|| ExpiredTask {
            node_id: task.node_id.clone(),
            task_id: task.task_id.clone(),
            was_granted,
        })
    })
    .collect()
}
