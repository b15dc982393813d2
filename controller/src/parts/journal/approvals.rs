//! What an operator approves: this key, on this hardware, under this name, onto this disk, or as it runs.

use lucia_people::api::host_api::{ApproveForm, ERASE};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, TaskId};
use lucia_proto::base::limits::INSTALL_AUTHORITY;
use lucia_proto::base::names::{DiskId, Hostname};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{EventActor, Journal, MachineRow, TaskRow};
use lucia_proto::node::phase::{MachineEvent, MachinePhase, TaskPhase};
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};

use super::removed::removed_nodes_by_name;
use super::{Refusal, append_event, apply_phase_transition, machine_not_found_refusal, remove_machine_and_log_event};

/// An approval as the operator sent it, and the context to validate it.
pub(crate) struct Approval<'a> {
    pub(crate) id: &'a NodeId,
    /// Name, disk and confirmation.
    pub(crate) form: &'a ApproveForm,
    pub(crate) actor: &'a EventActor,
    /// A random id for the new task.
    pub(crate) task_id: TaskId,
    /// The controller's own names.
    pub(crate) own_names: &'a EndpointNames,
    pub(crate) tasks_max: usize,
}

pub(crate) fn approve_installation(
    journal: &mut Journal,
    approval: Approval<'_>,
    now: UnixTime,
) -> Result<(), Refusal> {
    let Approval { id, form, actor, task_id, own_names, tasks_max } = approval;
    if form.confirmation.as_deref() != form.disk_id.as_ref().map(|_| ERASE) {
        return Err(Refusal::invalid_input(format!(
            "confirmation: must be {ERASE:?} if a disk is given, because it will be erased, and absent otherwise."
        )));
    }
    let machine = journal.machine(id).ok_or_else(|| machine_not_found_refusal(id))?;
    if machine.phase != MachinePhase::Discovered {
        return Err(Refusal::new(
            Code::NotPending,
            format!("Machine {id} is not waiting for approval: its phase is {:?}.", machine.phase),
        ));
    }
    if machine.expires_at <= now {
        return Err(Refusal::new(
            Code::DiscoveryExpired,
            "This request is more than 30 min old; the machine must ask to join again.",
        ));
    }
    let replaced = check_approved_name(journal, id, form, own_names)?;
    check_install_disk(machine, form.disk_id.as_ref())?;
    let row = TaskRow {
        task_id: task_id.clone(),
        node_id: id.clone(),
        hostname: form.hostname.clone(),
        disk_id: form.disk_id.clone(),
        fingerprint: machine.fingerprint,
        inventory_hash: machine.inventory_hash,
        inventory_revision: machine.inventory_revision,
        phase: TaskPhase::Approved,
        approved_at: now,
        authority_expires_at: now.plus(INSTALL_AUTHORITY).min(machine.expires_at),
        grant: None,
        replaces: form.replaces.clone(),
    };
    if let Some(old) = &replaced {
        append_event(journal, now, AuditAction::Replaced, actor, Some(old), Some(&task_id))?;
        // As any other removal: the worker suspends it and bars its key.
        remove_machine_and_log_event(journal, old, actor, now)?;
    }
    evict_task_if_full(journal, tasks_max)?;
    apply_phase_transition(journal, id, MachineEvent::OwnerApproved, Code::NotPending)?;
    if let Some(machine) = journal.machine_mut(id) {
        machine.hostname = Some(row.hostname.clone());
        machine.task_id = Some(task_id.clone());
        machine.message = None;
    }
    journal.tasks.push(row);
    append_event(journal, now, AuditAction::Approved, actor, Some(id), Some(&task_id))
}

/// Checks that a machine may have the name in an approval, and returns the node that it then replaces.
pub(crate) fn check_approved_name(
    journal: &Journal,
    id: &NodeId,
    form: &ApproveForm,
    own_names: &EndpointNames,
) -> Result<Option<NodeId>, Refusal> {
    if conflicts_with_controller_name(&form.hostname, own_names) {
        return Err(Refusal::invalid_input("hostname: this is the controller's own name."));
    }
    let replaced = resolve_replaced_node(journal, id, form)?;
    if let Some(name_owner) =
        find_hostname_owner(journal, &form.hostname).filter(|name_owner| Some(*name_owner) != replaced.as_ref())
    {
        return Err(Refusal::new(Code::HostnameInUse, hostname_in_use_message(journal, name_owner, &form.hostname)));
    }
    if form.replaces.is_none()
        && let Some(old) = removed_nodes_by_name(journal).remove(&form.hostname).filter(|old| *old != id)
    {
        let message = format!(
            "{} was the name of the removed node {old}, and the worker gives it only to a replacement. Approve the \
             machine with --replaces {old}, or choose another name.",
            form.hostname
        );
        return Err(Refusal::new(Code::HostnameInUse, message));
    }
    Ok(replaced)
}

/// Whether this machine could be approved under this name without replacing a node.
pub(crate) fn is_name_free(journal: &Journal, id: &NodeId, hostname: &Hostname, own_names: &EndpointNames) -> bool {
    !conflicts_with_controller_name(hostname, own_names)
        && find_hostname_owner(journal, hostname).is_none_or(|name_owner| name_owner == id)
        && removed_nodes_by_name(journal).get(hostname).is_none_or(|old| *old == id)
}

/// Whether a node with this name could be mistaken for the controller.
pub(super) fn conflicts_with_controller_name(hostname: &Hostname, own_names: &EndpointNames) -> bool {
    own_names.iter().any(|name| match name {
        EndpointName::Dns(name) => name.as_str().split('.').next() == Some(hostname.as_str()),
        EndpointName::Ip(_) => false,
    })
}

/// Whether a machine has this name. One that is being renamed has two.
pub(crate) fn machine_has_name(machine: &MachineRow, name: &Hostname) -> bool {
    machine.hostname.as_ref() == Some(name) || machine.former_hostname.as_ref() == Some(name)
}

/// Returns the node, or the machine with an unfinished task, that has this name.
pub(super) fn find_hostname_owner<'a>(journal: &'a Journal, hostname: &Hostname) -> Option<&'a NodeId> {
    let named = |machine: &&MachineRow| machine.phase.needs_task() && machine_has_name(machine, hostname);
    let machine = journal.machines.iter().find(named).map(|machine| &machine.node_id);
    let open = |task: &&TaskRow| !task.phase.is_failed_or_invalidated() && task.hostname == *hostname;
    machine.or_else(|| journal.tasks.iter().find(open).map(|task| &task.node_id))
}

/// Describes who has a name and how to give it to another machine. A node being renamed also keeps its former name, but
/// `--replaces` would be refused for that one: the controller cannot know which name the worker has.
fn hostname_in_use_message(journal: &Journal, name_owner: &NodeId, name: &Hostname) -> String {
    match journal.machine(name_owner).filter(|row| row.former_hostname.as_ref() == Some(name)) {
        Some(MachineRow { hostname: Some(current), .. }) => format!(
            "{name} is still reserved for {name_owner}, whose rename to {current} is pending. Choose another name, or \
             wait for the rename to complete. If this is the same machine with a new key, use the name that the \
             worker's ledger has for {name_owner}: either approve it as {current} with --replaces {name_owner}, or undo the \
             rename with luciactl nodes rename {current} {name} and then approve it as {name} with --replaces {name_owner}."
        ),
        _ => format!(
            "{name} is already used by {name_owner}. If this is the same machine with a new key, approve it with \
             --replaces {name_owner}; otherwise choose another name."
        ),
    }
}

/// Returns the node that the approval replaces, if it still exists; it must be the one with the name. If it was already
/// removed, the worker is still informed, because its ledger reserves the name.
fn resolve_replaced_node(journal: &Journal, id: &NodeId, form: &ApproveForm) -> Result<Option<NodeId>, Refusal> {
    let Some(old) = &form.replaces else { return Ok(None) };
    let refuse = |why: String| Err(Refusal::invalid_input(format!("replaces: {why}.")));
    if old == id {
        return refuse("a machine cannot replace itself".to_owned());
    }
    match journal.machine(old) {
        None => Ok(None),
        Some(row) if row.phase.needs_task() && row.hostname.as_ref() == Some(&form.hostname) => Ok(Some(old.clone())),
        Some(row) if row.former_hostname.as_ref() == Some(&form.hostname) => {
            Err(Refusal::new(Code::HostnameInUse, hostname_in_use_message(journal, old, &form.hostname)))
        }
        // It was admitted and never finished, so only the worker still reserves its name.
        Some(row) if row.phase == MachinePhase::Failed && row.hostname.as_ref() == Some(&form.hostname) => Ok(None),
        // The removed node's key has asked to join again.
        Some(row) if !row.phase.needs_task() && removed_nodes_by_name(journal).get(&form.hostname) == Some(&old) => {
            Ok(None)
        }
        Some(_) => refuse(format!(
            "{old} is not named {}; a replacement must have the name of the node it replaces",
            form.hostname
        )),
    }
}

fn check_install_disk(machine: &MachineRow, disk_id: Option<&DiskId>) -> Result<(), Refusal> {
    let refuse = |why: &str| Err(Refusal::new(Code::IneligibleDisk, why));
    let id = match disk_id {
        None if machine.running => return Ok(()),
        None => {
            return refuse("diskId: this machine is running an installer, so you must choose a disk to erase.");
        }
        Some(_) if machine.running => {
            return refuse(
                "diskId: this machine is running an installed system and joins as it is, so no disk may be erased. \
                 Approve it without --disk.",
            );
        }
        Some(id) => id,
    };
    let refuse = |why: &str| refuse(&format!("Disk {id} {why}; luciactl machines lists the machine's disks."));
    match machine.inventory.as_ref().and_then(|inventory| inventory.disk(id)) {
        None => refuse("is not in the machine's inventory"),
        Some(disk) if disk.is_removable => refuse("is removable"),
        Some(disk) if disk.is_read_only => refuse("is read-only"),
        Some(disk) if disk.size_bytes == 0 => refuse("has no medium"),
        Some(_) => Ok(()),
    }
}

/// Evicts the oldest ended task that no machine refers to, if the table is full.
fn evict_task_if_full(journal: &mut Journal, max: usize) -> Result<(), Refusal> {
    if journal.tasks.len() < max {
        return Ok(());
    }
    let is_referenced = |id: &TaskId| journal.machines.iter().any(|machine| machine.task_id.as_ref() == Some(id));
    let oldest =
        journal.tasks.iter().find(|task| task.phase.is_failed_or_invalidated() && !is_referenced(&task.task_id));
    let full = format!("The limit of {max} installations has been reached; remove machines, or raise limits.tasks.");
    let oldest = oldest.ok_or_else(|| Refusal::new(Code::RegistryFull, full))?.task_id.clone();
    journal.tasks.retain(|task| task.task_id != oldest);
    Ok(())
}
