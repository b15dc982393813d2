//! A node that was off past its certificate's expiry recovers automatically. Past `max-lapse` it takes exactly one
//! command, `lucia-enrollment-worker release-lapse`, which shows the operator what is being released.

use std::time::Duration;

use lucia_agent::host::status::AgentPhase;
use lucia_proto::node::phase::MachinePhase;

use crate::world::{Machine, SEEDS, World};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// Returns a node that was off for this many days, and is back at another address.
async fn node_offline_for(seed: u64, days: u32) -> (World, Machine) {
    let world = World::new(seed);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    machine.run(HOUR / 4).await;
    machine.kill();
    world.sleep_through(days * DAY).await;
    machine.reboot(7);
    (world, machine)
}

#[tokio::test(start_paused = true)]
async fn node_offline_past_certificate_expiry_recovers_automatically() {
    for (seed, days) in SEEDS.into_iter().zip([8, 20, 29]) {
        let (world, mut machine) = node_offline_for(seed, days).await;
        let (id, key) = (machine.id(), machine.file("node.key"));
        machine.run_until(HOUR, |machine| machine.status().doing == AgentPhase::Heartbeating).await;
        assert_eq!((world.phase(&id), machine.file("node.key")), (Some(MachinePhase::Managed), key), "{days} days");
        assert_eq!(machine.exits, Vec::<String>::new());
        let acts = world.ledger().iter().filter(|line| line["kind"] == "lapseReleased").count();
        assert_eq!(acts, 0, "{days} days");
    }
}

#[tokio::test(start_paused = true)]
async fn node_past_max_lapse_recovers_after_release() {
    for (seed, days) in SEEDS.into_iter().zip([39, 90, 300]) {
        let (world, mut machine) = node_offline_for(seed, days).await;
        let (id, key) = (machine.id(), machine.file("node.key"));
        let refused =
            |machine: &Machine| machine.refusal("renew").is_some_and(|refused| refused.what.contains("release-lapse"));
        machine.run(HOUR).await;
        machine.run_until(3 * HOUR, refused).await;
        machine.run(HOUR).await;
        assert_eq!(machine.status().doing, AgentPhase::Lapsed, "{days} days");
        let issued = |world: &World| world.ledger().iter().filter(|line| line["kind"] == "issued").count();
        assert_eq!(issued(&world), 1, "{days} days: nothing is signed without the act");
        // This checks the data in the ledger and journal. That `release-lapse` shows it and asks for the code is tested
        // in worker/tests/it/authority.rs.
        let seen = world.release_lapse(&id);
        assert_eq!(seen.gone.as_secs() / 86_400, u64::from(days) - 7, "by the ledger, from the certificate's end");
        let at = |place: u8| std::net::IpAddr::from([10, 0, place, 1]);
        assert_eq!((seen.then, seen.now), (Some(at(0)), at(7)), "{days} days");
        machine.run_until(HOUR, |machine| machine.status().doing == AgentPhase::Heartbeating).await;
        assert_eq!((world.phase(&id), machine.file("node.key")), (Some(MachinePhase::Managed), key), "{days} days");
        assert_eq!((issued(&world), machine.exits.len()), (2, 0), "{days} days");
    }
}
