//! Frozen identities in the journal.

use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{CloneDecisionRow, Event, EventActor, FrozenRow, Instance, Journal};
use lucia_proto::node::phase::MachinePhase;

use super::{CONTROLLER, Refusal, append_machine_event, event, machine_row_mut, remove};

/// Freezes an identity that has two instances. Does nothing if it is already frozen or was removed.
pub(crate) fn freeze(
    journal: &mut Journal,
    id: &NodeId,
    instances: Vec<Instance>,
    now: UnixTime,
) -> Result<(), Refusal> {
    let node = journal.machine_mut(id).filter(|machine| machine.phase == MachinePhase::Managed);
    let Some(node) = node.filter(|node| node.frozen.is_none()) else { return Ok(()) };
    node.frozen = Some(FrozenRow { at: now, instances: instances.clone() });
    append_machine_event(journal, id, Event { instances, ..event(now, AuditAction::Frozen, CONTROLLER)? })
}

/// Keeps one instance.
pub(crate) fn keep_instance(
    journal: &mut Journal,
    id: &NodeId,
    decision: CloneDecisionRow,
    actor: &EventActor,
    now: UnixTime,
) -> Result<(), Refusal> {
    frozen_row(journal, id)?;
    let instances = vec![decision.instance.clone()];
    let node = machine_row_mut(journal, id)?;
    node.frozen = None;
    node.clone_decision = Some(decision);
    append_machine_event(journal, id, Event { instances, ..event(now, AuditAction::CloneResolved, actor)? })
}

/// Keeps no instance, and removes the identity.
pub(crate) fn split(journal: &mut Journal, id: &NodeId, actor: &EventActor, now: UnixTime) -> Result<(), Refusal> {
    let instances = frozen_row(journal, id)?.instances.clone();
    append_machine_event(journal, id, Event { instances, ..event(now, AuditAction::CloneSplit, actor)? })?;
    remove(journal, id, actor, now)
}

fn frozen_row<'a>(journal: &'a Journal, id: &NodeId) -> Result<&'a FrozenRow, Refusal> {
    let unknown = || Refusal::unknown_node(id);
    let node = journal.machine(id).filter(|machine| machine.phase == MachinePhase::Managed).ok_or_else(unknown)?;
    node.frozen.as_ref().ok_or_else(|| not_frozen(id))
}

pub(crate) fn not_frozen(id: &NodeId) -> Refusal {
    Refusal::new(Code::NotFrozen, format!("Node {id} is not frozen: its identity was not seen twice."))
}
