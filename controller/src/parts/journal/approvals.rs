//! What an operator approves: this key, on this hardware, under this name, onto this disk, or as it runs.

use lucia_people::host_api::{ApproveForm, ERASE};
use lucia_proto::base::acts::Act;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, TaskId};
use lucia_proto::base::limits::INSTALL_AUTHORITY;
use lucia_proto::base::names::{DiskId, Hostname};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{DeviceRow, EventActor, Journal, TaskRow};
use lucia_proto::node::phase::{DeviceEvent, DevicePhase, TaskPhase};
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};

use super::{Refusal, not_found, note, remove, step};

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

/// Approves an installation.
pub(crate) fn approve(journal: &mut Journal, approval: Approval<'_>, now: UnixTime) -> Result<(), Refusal> {
    let Approval { id, form, actor, task_id, own_names, tasks_max } = approval;
    if form.confirmation.as_deref() != form.disk_id.as_ref().map(|_| ERASE) {
        return Err(Refusal::invalid(format!(
            "confirmation: must be {ERASE:?} if a disk is given, because it will be erased, and absent otherwise."
        )));
    }
    let device = journal.device(id).ok_or_else(|| not_found(id))?;
    if device.phase != DevicePhase::Discovered {
        return Err(Refusal::new(
            Code::NotPending,
            format!("Machine {id} is not waiting for approval: its phase is {:?}.", device.phase),
        ));
    }
    if device.expires_at <= now {
        return Err(Refusal::new(
            Code::DiscoveryExpired,
            "This discovery is more than 30 min old; run discovery on the machine again.",
        ));
    }
    if is_own(&form.hostname, own_names) {
        return Err(Refusal::invalid("hostname: this is the controller's own name."));
    }
    let replaced = replaced(journal, id, form)?;
    if let Some(holder) = holder(journal, &form.hostname).filter(|holder| Some(*holder) != replaced.as_ref()) {
        return Err(Refusal::new(Code::HostnameInUse, held_by(journal, holder, &form.hostname)));
    }
    check_disk(device, form.disk_id.as_ref())?;
    let row = TaskRow {
        task_id: task_id.clone(),
        device_id: id.clone(),
        hostname: form.hostname.clone(),
        disk_id: form.disk_id.clone(),
        fingerprint: device.fingerprint,
        inventory_hash: device.inventory_hash,
        inventory_revision: device.inventory_revision,
        phase: TaskPhase::Approved,
        approved_at: now,
        authority_expires_at: now.plus(INSTALL_AUTHORITY).min(device.expires_at),
        grant: None,
        replaces: form.replaces.clone(),
    };
    if let Some(old) = &replaced {
        note(journal, now, Act::Replaced, actor, Some(old), Some(&task_id))?;
        // As any other removal: the worker suspends it and bars its key.
        remove(journal, old, actor, now)?;
    }
    make_room(journal, tasks_max)?;
    step(journal, id, DeviceEvent::OwnerApproved, Code::NotPending)?;
    if let Some(device) = journal.device_mut(id) {
        device.hostname = Some(row.hostname.clone());
        device.task_id = Some(task_id.clone());
        device.message = None;
    }
    journal.tasks.push(row);
    note(journal, now, Act::Approved, actor, Some(id), Some(&task_id))
}

/// Whether a node with this name could be mistaken for the controller.
pub(super) fn is_own(hostname: &Hostname, own_names: &EndpointNames) -> bool {
    own_names.iter().any(|name| match name {
        EndpointName::Dns(name) => name.as_str().split('.').next() == Some(hostname.as_str()),
        EndpointName::Ip(_) => false,
    })
}

/// Whether a machine has this name. One that is being renamed has two.
pub(crate) fn has_name(device: &DeviceRow, name: &Hostname) -> bool {
    device.hostname.as_ref() == Some(name) || device.former_hostname.as_ref() == Some(name)
}

/// Returns the node, or the machine with an unfinished task, that has this name.
pub(super) fn holder<'a>(journal: &'a Journal, hostname: &Hostname) -> Option<&'a NodeId> {
    let named = |device: &&DeviceRow| device.phase.needs_task() && has_name(device, hostname);
    let device = journal.devices.iter().find(named).map(|device| &device.device_id);
    let open = |task: &&TaskRow| !task.phase.is_ended() && task.hostname == *hostname;
    device.or_else(|| journal.tasks.iter().find(open).map(|task| &task.device_id))
}

/// Describes who has a name and how to give it to another machine. A node being renamed also keeps its former name, but
/// `--replaces` would be refused for that one: the controller cannot know which name the worker has.
fn held_by(journal: &Journal, holder: &NodeId, name: &Hostname) -> String {
    match journal.device(holder).filter(|row| row.former_hostname.as_ref() == Some(name)) {
        Some(DeviceRow { hostname: Some(current), .. }) => format!(
            "{name} is still reserved for {holder}, whose rename to {current} is pending. Choose another name, or \
             wait for the rename to complete. If this is the same machine with a new key, use the name that the \
             worker's ledger has for {holder}: either approve it as {current} with --replaces {holder}, or undo the \
             rename with luciactl nodes rename {current} {name} and then approve it as {name} with --replaces {holder}."
        ),
        _ => format!(
            "{name} is already used by {holder}. If this is the same machine with a new key, approve it with \
             --replaces {holder}; otherwise choose another name, or remove that one first."
        ),
    }
}

/// Returns the node that the approval replaces, if it still exists; it must be the one with the name. If it was already
/// removed, the worker is still informed, because its ledger reserves the name.
fn replaced(journal: &Journal, id: &NodeId, form: &ApproveForm) -> Result<Option<NodeId>, Refusal> {
    let Some(old) = &form.replaces else { return Ok(None) };
    let refuse = |why: String| Err(Refusal::invalid(format!("replaces: {why}.")));
    if old == id {
        return refuse("a machine cannot replace itself".to_owned());
    }
    match journal.device(old) {
        None => Ok(None),
        Some(row) if row.phase.needs_task() && row.hostname.as_ref() == Some(&form.hostname) => Ok(Some(old.clone())),
        Some(row) if row.former_hostname.as_ref() == Some(&form.hostname) => {
            Err(Refusal::new(Code::HostnameInUse, held_by(journal, old, &form.hostname)))
        }
        Some(_) => refuse(format!(
            "{old} is not named {}; a replacement must have the name of the node it replaces",
            form.hostname
        )),
    }
}

fn check_disk(device: &DeviceRow, id: Option<&DiskId>) -> Result<(), Refusal> {
    let refuse = |why: &str| Err(Refusal::new(Code::IneligibleDisk, why));
    let id = match id {
        None if device.running => return Ok(()),
        None => {
            return refuse("diskId: this machine is running an installer, so you must choose a disk to erase.");
        }
        Some(_) if device.running => {
            return refuse(
                "diskId: this machine is running an installed system and joins as it is, so no disk may be erased. \
                 Approve it without --disk.",
            );
        }
        Some(id) => id,
    };
    let refuse = |why: &str| refuse(&format!("Disk {id} {why}; luciactl machines lists the machine's disks."));
    match device.inventory.disk(id) {
        None => refuse("is not in the machine's inventory"),
        Some(disk) if disk.is_removable => refuse("is removable"),
        Some(disk) if disk.is_read_only => refuse("is read-only"),
        Some(disk) if disk.size_bytes == 0 => refuse("has no medium"),
        Some(_) => Ok(()),
    }
}

/// Evicts the oldest ended task that no machine refers to, if the table is full.
fn make_room(journal: &mut Journal, max: usize) -> Result<(), Refusal> {
    if journal.tasks.len() < max {
        return Ok(());
    }
    let held = |id: &TaskId| journal.devices.iter().any(|device| device.task_id.as_ref() == Some(id));
    let oldest = journal.tasks.iter().position(|task| task.phase.is_ended() && !held(&task.task_id));
    let full = format!("The limit of {max} installations has been reached; remove machines, or raise limits.tasks.");
    journal.tasks.remove(oldest.ok_or_else(|| Refusal::new(Code::RegistryFull, full))?);
    Ok(())
}
