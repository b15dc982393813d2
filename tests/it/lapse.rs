//! An expired certificate.

use std::time::Duration;

use lucia_agent::host::status::AgentPhase;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;

use crate::world::{Machine, World, seeds};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// A node is away for eight days, then recovers without help.
#[tokio::test(start_paused = true)]
async fn lapsed_node_only_renews_and_then_recovers() {
    for seed in seeds() {
        let world = World::new(seed).with_requests();
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        let (id, key) = (machine.id(), machine.file("node.key"));
        // Its first call is held by now, not in flight.
        machine.run(Duration::from_secs(15)).await;
        world.stop_worker();
        world.sleep_through(8 * DAY).await;
        world.forget_seen();
        let before = world.now();
        machine.run(2 * HOUR).await;
        assert_eq!(machine.status().doing, AgentPhase::Lapsed);
        assert_eq!(world.request_times(Endpoint::Heartbeat, before), [], "seed {seed}");
        assert!(world.request_times(Endpoint::Renew, before).len() >= 8);
        let calls = [Endpoint::Renew, Endpoint::NodeChallenge];
        assert!(world.seen().iter().all(|seen| calls.contains(&seen.call)));
        // The machine is power cycled meanwhile, so it knows only what is on its disk.
        machine.kill();
        machine.run(HOUR).await;
        assert_eq!(world.request_times(Endpoint::Heartbeat, before), []);

        world.start_worker();
        machine.run_until(HOUR, |machine| machine.status().doing == AgentPhase::Heartbeating).await;
        assert_eq!((machine.file("node.key"), world.phase(&id)), (key, Some(MachinePhase::Managed)));
        assert_eq!(machine.exits, Vec::<String>::new());
    }
}
