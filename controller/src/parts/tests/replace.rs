//! `approve --replaces`: one act that removes the old node and approves the new one, or changes nothing.

use lucia_durable::crash_point::{crash_at, record};
use lucia_people::api::host_api::ApproveForm;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::phase::MachinePhase;

use super::bench::{Machine, OPERATOR, World, refusal_code};
use crate::parts::Refusal;
use crate::store::sql::Table;

/// A discovered machine that wants the name of another.
fn discovered_with_name_of(world: &World, number: u8, name_of: &Machine) -> Machine {
    let mut machine = Machine::new(number);
    machine.node.hostname = name_of.node.hostname.clone();
    world.open_window();
    machine.discover(world).unwrap();
    machine
}

fn approve(world: &World, machine: &Machine, replaces: Option<&NodeId>) -> Result<(), Refusal> {
    let form = ApproveForm { replaces: replaces.cloned(), ..machine.form() };
    world.parts.enrollment.approve_installation(machine.id(), &form, OPERATOR)
}

#[test]
fn name_in_use_requires_replaces() {
    let world = World::new();
    let old = world.node(1);
    let new = discovered_with_name_of(&world, 2, &old);
    let refusal = approve(&world, &new, None).unwrap_err();
    assert_eq!(refusal.code, Code::HostnameInUse);
    assert!(refusal.message.contains(&format!("--replaces {}", old.id())), "{}", refusal.message);

    approve(&world, &new, Some(old.id())).unwrap();
    let journal = world.parts.journal.snapshot();
    assert!(journal.machine(old.id()).is_none() && journal.tasks.len() == 1, "nothing of the old one is left");
    let row = journal.machine(new.id()).unwrap();
    assert_eq!((row.phase, row.hostname.as_ref()), (MachinePhase::Approved, Some(&old.node.hostname)));
    let task = journal.task(row.task_id.as_ref().unwrap()).unwrap();
    assert_eq!(task.replaces.as_ref(), Some(old.id()));
    let last: Vec<_> = journal.events.iter().rev().take(3).collect();
    assert_eq!(
        [last[2], last[1], last[0]].map(|event| (event.kind, event.node_id.as_ref(), &event.actor)),
        [
            (AuditAction::Replaced, Some(old.id()), OPERATOR),
            (AuditAction::Removed, Some(old.id()), OPERATOR),
            (AuditAction::Approved, Some(new.id()), OPERATOR),
        ]
    );
    assert_eq!(last[2].task_id, Some(task.task_id.clone()), "for which installation");
    let view = world.parts.enrollment.onboarding_view();
    assert_eq!(view.machines[0].task.as_ref().unwrap().replaces.as_ref(), Some(old.id()));
    // As after any removal: the worker is notified, the record is gone, and the key is unknown.
    assert!(world.file(&format!("nodes/removals/{}.json", old.id())).exists());
    assert!(world.row(Table::NodeRecords, old.id()).is_none());
    assert!(!world.file(&format!("nodes/enrollment-requests/{}.json", old.id())).exists());
    assert_eq!(refusal_code(old.heartbeat(&world)), Some(Code::NodeIdentityInvalid));
    assert_eq!(refusal_code(world.parts.node_view(old.id())), Some(Code::UnknownNode));
}

#[test]
fn only_the_node_with_that_name_can_be_replaced() {
    let world = World::new();
    let (old, other) = (world.node(1), world.node(3));
    let new = discovered_with_name_of(&world, 2, &old);
    let rejected = Machine::new(4);
    rejected.discover(&world).unwrap();
    world.parts.enrollment.reject_machine(rejected.id(), OPERATOR).unwrap();
    let stranger = Machine::new(9);
    let before = world.journal_bytes();
    for (replaces, want) in [
        (new.id(), Code::InvalidOnboardingRequest),
        (other.id(), Code::InvalidOnboardingRequest),
        (rejected.id(), Code::InvalidOnboardingRequest),
        // Removed long ago, or never existed: the name still belongs to the old node.
        (stranger.id(), Code::HostnameInUse),
    ] {
        assert_eq!(refusal_code(approve(&world, &new, Some(replaces))), Some(want), "{replaces}");
        assert!(world.journal_bytes() == before, "{replaces}");
        assert_eq!(std::fs::read_dir(world.file("nodes/removals")).unwrap().count(), 0, "{replaces}");
    }
    old.heartbeat(&world).unwrap();
    other.heartbeat(&world).unwrap();
    // The right node, but another error: it stays too.
    let form = ApproveForm { replaces: Some(old.id().clone()), disk_id: Some("usb0".parse().unwrap()), ..new.form() };
    assert_eq!(
        refusal_code(world.parts.enrollment.approve_installation(new.id(), &form, OPERATOR)),
        Some(Code::IneligibleDisk)
    );
    assert_eq!(std::fs::read_dir(world.file("nodes/removals")).unwrap().count(), 0);
    old.heartbeat(&world).unwrap();
}

/// The controller has forgotten the node but the worker has not. The journal says which node the worker must ask about.
#[test]
fn a_node_that_was_removed_before_can_be_named() {
    let world = World::new();
    let old = world.node(1);
    world.parts.enrollment.remove_node_or_machine(old.id(), OPERATOR).unwrap();
    let new = discovered_with_name_of(&world, 2, &old);
    approve(&world, &new, Some(old.id())).unwrap();
    let journal = world.parts.journal.snapshot();
    assert_eq!(journal.tasks[0].replaces.as_ref(), Some(old.id()));
    assert!(journal.events.iter().all(|event| event.kind != AuditAction::Replaced), "it was no node any more");
    drop(journal);
    // This survives a restart.
    let world = world.restart();
    assert_eq!(world.parts.journal.snapshot().tasks[0].replaces.as_ref(), Some(old.id()));
}

#[test]
fn name_of_a_removed_node_needs_replaces() {
    let world = World::new();
    let old = world.node(1);
    world.parts.enrollment.remove_node_or_machine(old.id(), OPERATOR).unwrap();
    let new = discovered_with_name_of(&world, 2, &old);
    let refusal = approve(&world, &new, None).unwrap_err();
    assert!(refusal.code == Code::HostnameInUse && refusal.message.contains(old.id().as_str()), "{refusal:?}");
    // The worker does not reserve the name of a machine that never became a node.
    let abandoned = Machine::new(3);
    abandoned.discover(&world).unwrap();
    approve(&world, &abandoned, None).unwrap();
    world.parts.enrollment.remove_node_or_machine(abandoned.id(), OPERATOR).unwrap();
    approve(&world, &discovered_with_name_of(&world, 4, &abandoned), None).unwrap();
}

#[test]
fn replacement_is_atomic_across_crashes() {
    let prepared = || {
        let world = World::new();
        let old = world.node(1);
        world.parts.flush();
        let new = discovered_with_name_of(&world, 2, &old);
        (world, old, new)
    };
    let steps = {
        let (world, old, new) = prepared();
        let plan = record(world.scratch.path());
        approve(&world, &new, Some(old.id())).unwrap();
        plan.steps().len()
    };
    assert!(steps > 8, "{steps}");
    for at in 0..steps {
        let (world, old, new) = prepared();
        let plan = crash_at(world.scratch.path(), at);
        let answer = approve(&world, &new, Some(old.id()));
        drop(plan);
        let world = world.restart();
        let removal = world.file(&format!("nodes/removals/{}.json", old.id()));
        if world.phase(&old).is_some() {
            assert!(answer.is_err(), "step {at}: acknowledged and lost");
            assert_eq!(world.phase(&new), Some(MachinePhase::Discovered), "step {at}");
            assert!(!removal.exists(), "step {at}");
            old.heartbeat(&world).unwrap();
            approve(&world, &new, Some(old.id())).unwrap();
        } else {
            assert_eq!(world.phase(&new), Some(MachinePhase::Approved), "step {at}");
        }
        assert!(removal.exists(), "step {at}: the worker is notified");
        assert!(world.row(Table::NodeRecords, old.id()).is_none(), "step {at}");
        assert_eq!(refusal_code(old.heartbeat(&world)), Some(Code::NodeIdentityInvalid), "step {at}");
    }
}
