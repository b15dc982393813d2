//! A controller's directory is restored from before a removal.

use std::time::Duration;

use lucia_proto::base::time::Clock as _;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::phase::MachinePhase;

use crate::world::{Machine, SEEDS, World};

#[tokio::test(start_paused = true)]
async fn removed_node_stays_revoked_after_controller_restore() {
    let world = World::new(SEEDS[0]);
    world.disable_network_faults();
    world.admit_by_journal();
    let (mut gone, mut stays) = (Machine::new(&world, 1), Machine::new(&world, 2));
    gone.join().await;
    stays.join().await;
    let (id, other) = (gone.id(), stays.id());
    world.back_up_controller().await;
    world.remove(&id);
    world.run_worker_cycle(world.worker_clock().now());
    world.run_worker_cycle(world.worker_clock().now());
    assert_eq!(world.phase(&id), None);

    world.restore_controller().await;
    assert_eq!(world.phase(&id), Some(MachinePhase::Managed), "the journal has it again");
    let state = |node| world.controller().node_view(node).unwrap().node.state;
    for accepted in [false, true] {
        if accepted {
            world.accept_journal();
        }
        world.run_worker_cycle(world.worker_clock().now());
        world.controller().tick();
        let from = world.now();
        gone.run(Duration::from_secs(2 * 3600)).await;
        stays.run(Duration::from_secs(600)).await;
        let seen = world.seen();
        let of = |node| {
            let calls = seen.iter().filter(move |seen| seen.node == node && seen.call == Endpoint::Heartbeat);
            calls.filter(|seen| seen.at >= from).map(|seen| seen.status).collect::<Vec<_>>()
        };
        let statuses = of(id.clone());
        // The first may use a challenge from before the restart.
        assert!(statuses.contains(&Some(403)) && !statuses.contains(&Some(200)), "{accepted}: {statuses:?}");
        assert!(of(other.clone()).contains(&Some(200)), "{accepted}");
        assert_eq!((state(&id), state(&other)), (Liveness::Barred, Liveness::Online), "{accepted}");
    }
    world.remove(&id);
    assert_eq!(world.phase(&id), None);
}
