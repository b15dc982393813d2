//! Renames in the journal.

use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{Event, EventActor, Journal, MachineRow, NameChange};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::pki::endpoint_names::EndpointNames;

use super::approvals::{conflicts_with_controller_name, find_hostname_owner};
use super::{Refusal, append_machine_event, machine_row_mut, new_event};

/// A rename as the operator sent it, and the context to validate it.
pub(crate) struct RenameRequest<'a> {
    pub(crate) id: &'a NodeId,
    /// Its new name.
    pub(crate) hostname: &'a Hostname,
    /// The hostname in its last heartbeat, if that differed from the node's name.
    pub(crate) reported: Option<&'a Hostname>,
    /// The controller's own names.
    pub(crate) own_names: &'a EndpointNames,
    pub(crate) actor: &'a EventActor,
}

/// Renames a node to the name it reports. A rename in progress can only be cancelled.
pub(crate) fn rename_node(journal: &mut Journal, request: &RenameRequest<'_>, now: UnixTime) -> Result<(), Refusal> {
    let RenameRequest { id, hostname, reported, own_names, actor } = *request;
    let unknown = || Refusal::unknown_node(id);
    let machine = journal.machine(id).filter(|row| row.phase == MachinePhase::Managed).ok_or_else(unknown)?;
    let (Some(current), Some(task_id)) = (machine.hostname.clone(), machine.task_id.clone()) else {
        return Err(unknown());
    };
    if current == *hostname {
        return Ok(());
    }
    check_new_name_allowed(machine, &current, hostname, reported)?;
    if conflicts_with_controller_name(hostname, own_names) {
        return Err(invalid_hostname_refusal("this is the controller's own name"));
    }
    if let Some(name_owner) = find_hostname_owner(journal, hostname).filter(|name_owner| *name_owner != id) {
        let message = format!("{hostname} is already used by {name_owner}; choose another name.");
        return Err(Refusal::new(Code::HostnameInUse, message));
    }
    let machine = machine_row_mut(journal, id)?;
    machine.hostname = Some(hostname.clone());
    machine.former_hostname = Some(current.clone());
    if let Some(task) = journal.task_mut(&task_id) {
        task.hostname = hostname.clone();
    }
    let names = Some(NameChange { from: current, to: hostname.clone() });
    append_machine_event(journal, id, Event { names, ..new_event(now, AuditAction::Renamed, actor)? })
}

/// Checks whether the node's own state allows the new name.
fn check_new_name_allowed(
    machine: &MachineRow,
    current: &Hostname,
    new: &Hostname,
    reported: Option<&Hostname>,
) -> Result<(), Refusal> {
    if machine.frozen.is_some() {
        return Err(invalid_hostname_refusal(&format!(
            "{current} is frozen, so it is unclear which instance reports the hostname {new}; resolve that first \
             with luciactl nodes clone keep or luciactl nodes clone split"
        )));
    }
    match (&machine.former_hostname, reported) {
        (Some(former), _) if former == new => Ok(()),
        // It may hold a certificate under either name, and a third name would match neither.
        (Some(former), _) => Err(invalid_hostname_refusal(&format!(
            "the rename from {former} to {current} is still pending; undo it first: luciactl nodes rename {current} \
             {former}"
        ))),
        (None, Some(reported)) if reported == new => Ok(()),
        (None, Some(reported)) => {
            Err(invalid_hostname_refusal(&format!("the machine reports the hostname {reported}, not {new}")))
        }
        (None, None) => Err(invalid_hostname_refusal(&format!(
            "the machine still reports the hostname {current}; write {new} into its /etc/hostname and wait for its \
             next heartbeat"
        ))),
    }
}

fn invalid_hostname_refusal(reason: &str) -> Refusal {
    Refusal::invalid_input(format!("hostname: {reason}."))
}

/// Completes a rename after a heartbeat under the new name, releasing the former one.
pub(crate) fn complete_rename(journal: &mut Journal, id: &NodeId, from: &Hostname, to: &Hostname) {
    let is_it = |row: &&mut MachineRow| row.hostname.as_ref() == Some(to) && row.former_hostname.as_ref() == Some(from);
    if let Some(row) = journal.machine_mut(id).filter(is_it) {
        row.former_hostname = None;
    }
}
