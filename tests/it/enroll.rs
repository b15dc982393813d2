//! From an unknown machine to a node.

use std::time::Duration;

use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;

use crate::world::{Machine, RawClient, SEEDS, Tamper, World, seeds};

const MINUTES: Duration = Duration::from_secs(600);

/// Discovered, approved by fingerprint, staged, enrolled, admitted on the worker's own host, and Managed by its first
/// heartbeat.
#[tokio::test(start_paused = true)]
async fn machine_becomes_managed_only_at_first_heartbeat() {
    for seed in seeds() {
        let world = World::new(seed);
        let mut machine = Machine::new(&world, 1);
        machine.install().await;
        let id = machine.id();
        assert_eq!(world.phase(&id), Some(MachinePhase::AwaitingEnrollment));
        machine.run(MINUTES + MINUTES / 2).await;
        assert_eq!(machine.file("certificate.pem"), None, "nothing is signed before somebody admits it");
        assert_eq!(world.ledger().len(), 1);
        // The controller rewrites the request every ten minutes.
        machine.run_until(MINUTES, |machine| world.admit(&machine.fingerprint())).await;
        let before = world.now();
        machine.run_until(MINUTES, |_| world.phase(&id) == Some(MachinePhase::Managed)).await;
        assert!(!world.request_times(Endpoint::Heartbeat, before).is_empty());
        let kinds: Vec<_> = world.ledger().iter().map(|line| line["kind"].clone()).collect();
        assert_eq!(kinds, ["initialised", "admitted", "issued"]);
        assert_eq!(machine.exits, Vec::<String>::new());
    }
}

/// Neither a machine's own claims nor its certificate make it a node; only a heartbeat under that certificate does.
#[tokio::test(start_paused = true)]
async fn progress_reports_and_certificates_make_nobody_managed() {
    let world = World::new(SEEDS[0]);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.install().await;
    let id = machine.id();
    let mut client = RawClient::in_machine(&world, &machine);
    for phase in MachinePhase::ALL {
        let report = format!(r#"{{"nodeId":"{id}","purpose":"progress","phase":"{phase:?}","message":"trust me"}}"#);
        let reply = client.send_report(Endpoint::Progress, &report).await;
        if phase != MachinePhase::AwaitingEnrollment && phase != MachinePhase::Failed {
            assert_ne!(reply.status, 200, "{phase:?}");
        }
        assert_ne!(world.phase(&id), Some(MachinePhase::Managed), "{phase:?}");
        if phase == MachinePhase::AwaitingEnrollment {
            world.set_fault_script(|coming| (coming.call == Endpoint::Heartbeat).then_some(Tamper::LoseRequest));
            machine.run_until(MINUTES, |machine| machine.file("certificate.pem").is_some()).await;
            machine.run(MINUTES).await;
            assert_eq!(world.phase(&id), Some(MachinePhase::AwaitingEnrollment));
            world.clear_fault_script();
            machine.run_until(MINUTES, |_| world.phase(&id) == Some(MachinePhase::Managed)).await;
            return;
        }
    }
}
