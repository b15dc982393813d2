//! The steps from approval to managed node, and their order.

use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, TaskId};
use lucia_proto::base::limits::PROGRESS_LIFETIME;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{GrantRow, Journal, MachineRow, TaskRow};
use lucia_proto::node::first_contact::{Grant, Installation};
use lucia_proto::node::phase::{MachineEvent, MachinePhase, TaskKind, TaskPhase};
use lucia_proto::node::report::{GrantRequest, Progress};

use super::{MACHINE, Refusal, append_event, apply_phase_transition, machine_removed_refusal, machine_row_mut};

fn machine_and_task<'a>(journal: &'a Journal, id: &NodeId) -> Result<(&'a MachineRow, &'a TaskRow), Refusal> {
    let machine = journal.machine(id).ok_or_else(|| machine_removed_refusal(id))?;
    let task = machine.task_id.as_ref().and_then(|task| journal.task(task));
    match task {
        Some(task) if machine.phase.needs_task() => Ok((machine, task)),
        _ => Err(Refusal::new(
            Code::NotApproved,
            format!("This machine has no approved installation; its phase is {:?}.", machine.phase),
        )),
    }
}

pub(crate) fn approved_installation(journal: &Journal, id: &NodeId, now: UnixTime) -> Result<Installation, Refusal> {
    let (machine, task) = machine_and_task(journal, id)?;
    Ok(Installation {
        node_id: id.clone(),
        inventory_revision: task.inventory_revision,
        task_id: task.task_id.clone(),
        authority_expires_at: task.authority_expires_at,
        can_request_installation_grant: machine.phase == MachinePhase::Approved
            && task.phase == TaskPhase::Approved
            && now < task.authority_expires_at,
        hostname: task.hostname.clone(),
        disk_id: task.disk_id.clone(),
    })
}

/// Issues the one-time grant, or repeats it for the same request.
pub(crate) fn issue_install_grant(
    journal: &mut Journal,
    request: &GrantRequest,
    now: UnixTime,
) -> Result<Grant, Refusal> {
    let id = &request.node_id;
    let (_, task) = machine_and_task(journal, id)?;
    let task_id = task.task_id.clone();
    let same = task.inventory_revision == request.inventory_revision && task.disk_id == request.disk_id;
    match &task.grant {
        Some(grant) if grant.request_id != request.request_id => {
            return Err(Refusal::new(
                Code::GrantConsumed,
                "The grant for this installation was already issued to another request.",
            ));
        }
        Some(_) if !same => {
            return Err(Refusal::new(
                Code::RequestReused,
                "This request id was already used for another inventory or disk.",
            ));
        }
        Some(grant) if grant.progress_expires_at <= now => return Err(grant_expired_refusal()),
        Some(_) if !matches!(task.phase, TaskPhase::GrantIssued | TaskPhase::Installing) => {
            return Err(Refusal::new(Code::GrantConsumed, "This installation has already used its grant."));
        }
        Some(grant) => return Ok(grant_reply(task, grant)),
        None => {}
    }
    if task.authority_expires_at <= now {
        return Err(Refusal::new(Code::NotApproved, "The approval has expired; approve the machine again."));
    }
    if !same {
        return Err(Refusal::new(Code::ApprovalMismatch, "The approval is for another inventory or disk."));
    }
    let known = |other: &TaskRow| other.grant.as_ref().is_some_and(|grant| grant.request_id == request.request_id);
    if journal.tasks.iter().any(known) {
        return Err(Refusal::new(Code::RequestReused, "This request id was already used for another installation."));
    }
    apply_phase_transition(journal, id, MachineEvent::GrantIssued, Code::NotApproved)?;
    let grant = GrantRow {
        request_id: request.request_id.clone(),
        granted_at: now,
        progress_expires_at: now.plus(PROGRESS_LIFETIME),
    };
    let Some(task) = journal.task_mut(&task_id) else { return Err(machine_removed_refusal(id)) };
    task.grant = Some(grant.clone());
    let given = grant_reply(task, &grant);
    if task.kind() != TaskKind::Join {
        append_event(journal, now, AuditAction::Granted, MACHINE, Some(id), Some(&task_id))?;
    }
    Ok(given)
}

fn grant_reply(task: &TaskRow, grant: &GrantRow) -> Grant {
    Grant {
        task_id: task.task_id.clone(),
        node_id: task.node_id.clone(),
        request_id: grant.request_id.clone(),
        hostname: task.hostname.clone(),
        disk_id: task.disk_id.clone(),
        inventory_revision: task.inventory_revision,
        expires_at: task.authority_expires_at,
        progress_expires_at: grant.progress_expires_at,
    }
}

fn grant_expired_refusal() -> Refusal {
    Refusal::new(
        Code::EnrollmentExpired,
        "The installation did not finish before its grant expired; approve the machine again.",
    )
}

/// Records an installation's progress. Repeating a report changes nothing.
pub(crate) fn record_install_progress(journal: &mut Journal, report: &Progress, now: UnixTime) -> Result<(), Refusal> {
    let id = &report.node_id;
    let message: Text<0, 512> =
        report.message.parse().map_err(|error| Refusal::new(Code::InvalidBody, format!("message: {error}.")))?;
    let (event, kind) = match report.phase {
        MachinePhase::Installing => (MachineEvent::ReportedInstalling, AuditAction::ReportedInstalling),
        MachinePhase::AwaitingEnrollment => (MachineEvent::ReportedAwaitingEnrollment, AuditAction::ReportedInstalled),
        MachinePhase::Failed => (MachineEvent::ReportedFailed, AuditAction::ReportedFailed),
        phase => {
            return Err(Refusal::new(Code::InvalidTransition, format!("A machine cannot report the phase {phase:?}.")));
        }
    };
    let machine = journal.machine(id).ok_or_else(|| machine_removed_refusal(id))?;
    let task_id = machine.task_id.clone();
    let phase = machine.phase;
    if event != MachineEvent::ReportedFailed && phase.needs_task() && phase != MachinePhase::Managed {
        let (_, task) = machine_and_task(journal, id)?;
        match &task.grant {
            None => return Err(Refusal::new(Code::NotGranted, "This installation has no grant yet.")),
            Some(grant) if grant.progress_expires_at <= now => return Err(grant_expired_refusal()),
            Some(_) => {}
        }
    }
    apply_phase_transition(journal, id, event, Code::InvalidTransition)?;
    machine_row_mut(journal, id)?.message = Some(message);
    // A running server goes through the same phases, but installs nothing.
    let is_join = task_id.as_ref().and_then(|id| journal.task(id)).is_some_and(|task| task.kind() == TaskKind::Join);
    if phase == report.phase || (is_join && event != MachineEvent::ReportedFailed) {
        return Ok(());
    }
    append_event(journal, now, kind, MACHINE, Some(id), task_id.as_ref())
}

/// What a certificate request is checked against.
pub(crate) struct EnrollmentTarget<'a> {
    pub(crate) machine: &'a MachineRow,
    pub(crate) task: &'a TaskRow,
}

/// Checks whether this machine may request a certificate for this task now.
pub(crate) fn check_enrollment_allowed<'a>(
    journal: &'a Journal,
    id: &NodeId,
    task_id: &TaskId,
    now: UnixTime,
) -> Result<EnrollmentTarget<'a>, Refusal> {
    let (machine, task) = machine_and_task(journal, id)?;
    if !matches!(machine.phase, MachinePhase::AwaitingEnrollment | MachinePhase::Managed) {
        return Err(Refusal::new(Code::EnrollmentNotReady, format!("The machine is in phase {:?}.", machine.phase)));
    }
    if task.task_id != *task_id {
        return Err(Refusal::new(Code::EnrollmentMismatch, "taskId: a different installation was approved."));
    }
    match &task.grant {
        None => Err(Refusal::new(Code::NotGranted, "This installation has no grant.")),
        Some(grant) if machine.phase != MachinePhase::Managed && grant.progress_expires_at <= now => {
            Err(grant_expired_refusal())
        }
        Some(_) => Ok(EnrollmentTarget { machine, task }),
    }
}

/// Records a verified heartbeat under the node's own certificate, the only event that makes a machine a node.
pub(crate) fn promote_on_first_heartbeat(journal: &mut Journal, id: &NodeId, now: UnixTime) -> Result<(), Refusal> {
    let machine = journal.machine(id).ok_or_else(|| machine_removed_refusal(id))?;
    if machine.phase == MachinePhase::Managed {
        return Ok(());
    }
    let (_, task) = machine_and_task(journal, id)?;
    let task_id = task.task_id.clone();
    check_enrollment_allowed(journal, id, &task_id, now)?;
    apply_phase_transition(journal, id, MachineEvent::HeartbeatVerified, Code::NotManaged)?;
    machine_row_mut(journal, id)?.message = None;
    append_event(journal, now, AuditAction::Enrolled, MACHINE, Some(id), Some(&task_id))
}
