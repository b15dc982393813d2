//! Renames in the journal.

use lucia_proto::base::acts::Act;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{DeviceRow, Event, EventActor, Journal, NewName};
use lucia_proto::node::phase::DevicePhase;
use lucia_proto::pki::endpoint_names::EndpointNames;

use super::approvals::{holder, is_own};
use super::{Refusal, event, note_about, row};

/// A rename as the operator sent it, and the context to validate it.
pub(crate) struct Renamed<'a> {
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
pub(crate) fn rename(journal: &mut Journal, wanted: &Renamed<'_>, now: UnixTime) -> Result<(), Refusal> {
    let Renamed { id, hostname, reported, own_names, actor } = *wanted;
    let unknown = || Refusal::unknown_node(id);
    let device = journal.device(id).filter(|row| row.phase == DevicePhase::Managed).ok_or_else(unknown)?;
    let (Some(current), Some(task_id)) = (device.hostname.clone(), device.task_id.clone()) else {
        return Err(unknown());
    };
    if current == *hostname {
        return Ok(());
    }
    may_be_called(device, &current, hostname, reported)?;
    if is_own(hostname, own_names) {
        return Err(refused("this is the controller's own name"));
    }
    if let Some(holder) = holder(journal, hostname).filter(|holder| *holder != id) {
        let message = format!("{hostname} is already used by {holder}; choose another name.");
        return Err(Refusal::new(Code::HostnameInUse, message));
    }
    let device = row(journal, id)?;
    device.hostname = Some(hostname.clone());
    device.former_hostname = Some(current.clone());
    if let Some(task) = journal.task_mut(&task_id) {
        task.hostname = hostname.clone();
    }
    let names = Some(NewName { from: current, to: hostname.clone() });
    note_about(journal, id, Event { names, ..event(now, Act::Renamed, actor)? })
}

/// Checks whether the node's own state allows the new name.
fn may_be_called(
    device: &DeviceRow,
    current: &Hostname,
    new: &Hostname,
    reported: Option<&Hostname>,
) -> Result<(), Refusal> {
    if device.frozen.is_some() {
        return Err(refused(&format!(
            "{current} is frozen, so it is unclear which instance reports the hostname {new}; resolve that first \
             with luciactl nodes clone keep or luciactl nodes clone split"
        )));
    }
    match (&device.former_hostname, reported) {
        (Some(former), _) if former == new => Ok(()),
        // It may hold a certificate under either name, and a third name would match neither.
        (Some(former), _) => Err(refused(&format!(
            "the rename from {former} to {current} is still pending; undo it first: luciactl nodes rename {current} \
             {former}"
        ))),
        (None, Some(reported)) if reported == new => Ok(()),
        (None, Some(reported)) => Err(refused(&format!("the machine reports the hostname {reported}, not {new}"))),
        (None, None) => Err(refused(&format!(
            "the machine still reports the hostname {current}; write {new} into its /etc/hostname and wait for its \
             next heartbeat"
        ))),
    }
}

fn refused(why: &str) -> Refusal {
    Refusal::invalid(format!("hostname: {why}."))
}

/// Completes a rename after a heartbeat under the new name, releasing the former one.
pub(crate) fn renamed(journal: &mut Journal, id: &NodeId, from: &Hostname, to: &Hostname) {
    let is_it = |row: &&mut DeviceRow| row.hostname.as_ref() == Some(to) && row.former_hostname.as_ref() == Some(from);
    if let Some(row) = journal.device_mut(id).filter(is_it) {
        row.former_hostname = None;
    }
}
