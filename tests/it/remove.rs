//! Removal is final.

use std::time::Duration;

use lucia_agent::host::status::RefusalReason;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::test_support::key;

use crate::world::{Machine, RawClient, SEEDS, World, seeds};

const HOUR: Duration = Duration::from_secs(3600);

/// A removed node is refused like an unknown machine. It backs off, retries forever, and keeps its files.
#[tokio::test(start_paused = true)]
async fn removed_node_is_refused_and_backs_off() {
    for seed in seeds() {
        let world = World::new(seed);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        let (id, before) = (machine.id(), machine.files());
        world.remove(&id);
        let removed = world.now();
        world.forget_seen();
        machine.run(12 * HOUR).await;
        let seen = world.seen();
        let calls = seen.iter().filter(|seen| seen.call != Endpoint::NodeChallenge);
        assert!(calls.clone().all(|seen| seen.status != Some(200)), "seed {seed}");
        let late = calls.filter(|seen| seen.at.since(removed) > 6 * HOUR && seen.call == Endpoint::Heartbeat).count();
        assert!((4..=24).contains(&late), "seed {seed}: {late} heartbeats in six hours");
        assert_eq!(machine.files(), before);
        assert_eq!(machine.exits, Vec::<String>::new());
        let refusal = machine.refusal("heartbeat").unwrap();
        assert!(
            refusal.what.contains("node_identity_invalid") && refusal.hint.contains("luciactl why NAME"),
            "{refusal:?}"
        );
        assert_eq!(world.phase(&id), None);
    }
}

/// The name becomes free for a new approval, and nothing else is inherited. The worker still binds the name to the
/// old key, so the new machine gets no certificate for it until that is decided on the worker.
#[tokio::test(start_paused = true)]
async fn a_new_node_under_the_old_name_inherits_nothing() {
    let world = World::new(SEEDS[0]);
    world.admit_by_journal();
    let mut old = Machine::new(&world, 1);
    old.join().await;
    let old_id = old.id();
    let mut client = RawClient::in_machine(&world, &old);
    let heartbeat = world.last_report(Endpoint::Heartbeat, &old_id);
    world.remove(&old_id);
    world.run_worker_cycle(world.now());

    // The controller refuses the name without a replacement, but cannot tell that this one is wrong.
    let unknown = key(98).public().fingerprint().node_id();
    let mut new = Machine::new(&world, 2).with_hostname(old.hostname()).replacing(&unknown);
    new.install().await;
    let new_id = new.id();
    assert_eq!(world.phase(&new_id), Some(MachinePhase::AwaitingEnrollment));
    new.run(HOUR / 2).await;
    assert_eq!(new.file("certificate.pem"), None);
    let refusal = new.refusal("enroll").expect("the worker's refusal");
    assert_eq!(refusal.reason, Some(RefusalReason::Worker), "{refusal:?}");
    assert!(refusal.what.contains(old_id.as_str()), "{refusal:?}");

    // The old node's key and certificate are rejected under either id.
    let stranger =
        RawClient::in_machine(&world, &old).with_key(key(99)).send_report(Endpoint::Heartbeat, &heartbeat).await;
    assert_eq!(client.send_report(Endpoint::Heartbeat, &heartbeat).await, stranger);
    let heartbeat = heartbeat.replace(old_id.as_str(), new_id.as_str());
    let mut client = RawClient::in_machine(&world, &old).with_node_id(&new_id);
    assert_eq!(client.send_report(Endpoint::Heartbeat, &heartbeat).await.code(), stranger.code());
    let node = world.controller().node_view(&new_id);
    assert!(node.is_err() || node.unwrap().samples.is_empty());
    assert_eq!(world.phase(&new_id), Some(MachinePhase::AwaitingEnrollment));
}
