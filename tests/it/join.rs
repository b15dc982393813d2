//! A running server joins and leaves, however often either command is interrupted.

use std::time::Duration;

use lucia_durable::crash_point::crash_at;
use tokio::time::timeout;

use crate::world::{Machine, SEEDS, World};

const MINUTE: Duration = Duration::from_secs(60);
const DISK: &str = "machine-1/disk";

fn server() -> (World, Machine) {
    let world = World::new(SEEDS[0]);
    world.disable_network_faults();
    let machine = Machine::running(&world, 1, "DB1.example.org");
    (world, machine)
}

async fn assert_becomes_managed(world: &World, machine: &mut Machine) {
    machine.run_until(MINUTE, |machine| machine.status().heartbeats > 0).await;
    assert_eq!(world.journal().machines.len(), 1, "one key, whatever was repeated");
    assert_eq!(world.controller().node_view(&machine.id()).unwrap().node.hostname.as_str(), "db1");
    assert_eq!(machine.status().other_name, None);
}

#[tokio::test(start_paused = true)]
async fn the_controllers_approval_alone_installs_nothing() {
    let (world, mut machine) = server();
    assert!(timeout(MINUTE, machine.join_once()).await.is_err());
    let policy = world.path(DISK).join("etc/lucia/agent-policy.toml");
    assert!(machine.file("installed.json").is_none() && !policy.exists());
    assert!(world.admit(&machine.fingerprint()));
    machine.join_once().await.unwrap();
    std::fs::remove_file(&policy).unwrap();
    machine.join_once().await.unwrap();
    let rules = lucia_agent::owners::policy::read(&lucia_agent::host::root::Root::at(&world.path(DISK))).rules;
    assert_eq!(rules.effective_rule(lucia_proto::orders::OrderKind::Exec), lucia_proto::owners::policy::Rule::Forbid);
    assert_becomes_managed(&world, &mut machine).await;
}

#[tokio::test(start_paused = true)]
async fn join_after_rekey_does_not_widen_a_missing_policy() {
    use lucia_proto::orders::OrderKind;
    use lucia_proto::owners::policy::Rule;
    let (world, mut machine) = server();
    let root = lucia_agent::host::root::Root::at(&world.path(DISK));
    let rule_of_exec = || lucia_agent::owners::policy::read(&root).rules.effective_rule(OrderKind::Exec);
    world.admit_by_journal();
    machine.join_once().await.unwrap();
    assert_eq!(rule_of_exec(), Rule::Allow);
    std::fs::remove_file(machine.path("etc/lucia/agent-policy.toml")).unwrap();
    machine.new_key().await;
    std::fs::write(machine.path("etc/hostname"), "db2\n").unwrap();
    machine.join_once().await.unwrap();
    assert_eq!(rule_of_exec(), Rule::Forbid);
}

#[tokio::test(start_paused = true)]
async fn join_cut_at_any_crash_point_continues() {
    for point in 0..500 {
        let (world, mut machine) = server();
        world.admit_by_journal();
        let armed = crash_at(&world.path(DISK), point);
        let first = machine.join_once().await;
        let Some(crashed) = armed.crashed() else { return assert!(first.is_ok() && point > 30, "{point}: {first:?}") };
        drop(armed);
        assert_eq!(machine.join_once().await, Ok(()), "{point}: {crashed:?}");
        assert_becomes_managed(&world, &mut machine).await;
    }
    panic!("join has no last step");
}

#[tokio::test(start_paused = true)]
async fn interrupted_leave_notifies_first_and_destroys_key_last() {
    for point in 0..500 {
        let (world, mut machine) = server();
        world.admit_by_journal();
        machine.join_once().await.unwrap();
        assert_becomes_managed(&world, &mut machine).await;
        let id = machine.id();
        let armed = crash_at(&world.path(DISK), point);
        let first = machine.leave_once().await;
        let Some(crashed) = armed.crashed() else { return assert!(first.is_ok() && point > 10, "{point}: {first:?}") };
        drop(armed);
        let has_left = || world.journal().machine(&id).unwrap().left_at.is_some();
        assert!(machine.file("leaving.json").is_none() || has_left(), "{crashed:?}");
        assert!(machine.file("node.key").is_some() || machine.file("certificate.pem").is_none(), "{crashed:?}");
        assert_eq!(machine.leave_once().await, Ok(()), "{point}: {crashed:?}");
        let names: Vec<_> = machine.files().into_iter().map(|(name, _)| name).collect();
        assert!(names == ["system.json"] && has_left(), "{names:?}");
        assert_ne!(machine.id(), id);
    }
    panic!("leave has no last step");
}

#[tokio::test(start_paused = true)]
async fn join_refuses_changed_machine_id_and_outlasts_its_approval() {
    let (world, mut machine) = server();
    world.admit_by_journal();
    machine.join_once().await.unwrap();
    let set_id = |id: &[u8]| std::fs::write(world.path(DISK).join("etc/machine-id"), id).unwrap();
    let own_id = std::fs::read(world.path(DISK).join("etc/machine-id")).unwrap();
    set_id(&[b'b'; 32]);
    assert!(machine.join_once().await.unwrap_err().contains("lucia-node-agent rekey"));
    set_id(&own_id);
    world.sleep_through(180 * MINUTE).await;
    world.flush_controller();
    // The worker has given it a certificate, so it is a node.
    machine.join_once().await.unwrap();
    machine.leave_once().await.unwrap();
}
