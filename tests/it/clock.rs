//! Wrong clocks do no harm to any program.

use std::time::Duration;

use lucia_proto::base::challenge::Scope;
use lucia_proto::base::code::Code;
use lucia_proto::calls::Endpoint;

use crate::world::{Machine, RawClient, SEEDS, START, World, seeds};

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
const TEN_YEARS: i64 = 3650 * 86_400;

fn signed_secs(span: Duration) -> i64 {
    i64::try_from(span.as_secs()).unwrap()
}

/// The clock is ten years off or back in 1970 from the first boot, and is corrected midway.
#[tokio::test(start_paused = true)]
async fn machine_works_with_any_clock() {
    let since_1970 = i64::try_from(START.secs()).unwrap();
    for (seed, wrong_by) in SEEDS.into_iter().zip([TEN_YEARS, -TEN_YEARS, -since_1970]) {
        let world = World::new(seed);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.clock().set_skew(wrong_by);
        machine.join().await;
        let offset = machine.status().clock_offset_seconds.unwrap();
        assert!((offset + wrong_by).abs() <= 5 || wrong_by == -since_1970, "{offset}");
        let key = machine.file("node.key");
        for step in [0, wrong_by, 0] {
            machine.clock().set_skew(step);
            let from = world.now();
            machine.run(HOUR / 4).await;
            let beats = world.request_times(Endpoint::Heartbeat, from).len();
            assert!((20..60).contains(&beats), "{beats}");
            assert_eq!(world.request_times(Endpoint::Renew, from), [], "no clock of its own makes it renew");
        }
        world.sleep_through(DAY).await;
        machine.clock().set_skew(wrong_by);
        let first = machine.file("certificate.pem");
        machine.run_until(HOUR, |machine| machine.file("certificate.pem") != first).await;
        assert_eq!((machine.file("node.key"), machine.exits.len()), (key, 0));
    }
}

/// The controller's wall clock jumps back and forth by an hour while nodes call.
#[tokio::test(start_paused = true)]
async fn controller_clock_steps_lose_nothing() {
    for seed in seeds() {
        let world = World::new(seed);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        world.sleep_through(2 * HOUR).await;
        machine.run(HOUR / 6).await;
        let (id, files) = (machine.id(), machine.files());
        world.disable_network_faults();
        for step in [signed_secs(HOUR), 0, -signed_secs(HOUR), 0] {
            world.controller_clock().set_skew(step);
            world.forget_seen();
            machine.run(HOUR / 4).await;
            let refused: Vec<_> = world.seen().into_iter().filter(|seen| seen.status != Some(200)).collect();
            assert!(refused.is_empty(), "seed {seed}, {step}: {refused:?}");
            assert!(world.seen().len() > 25);
        }
        assert_eq!(machine.files(), files);
        assert!(world.phase(&id).is_some());
    }
}

/// A challenge ages by elapsed time, whatever the wall clock says.
#[tokio::test(start_paused = true)]
async fn challenge_age_ignores_the_wall_clock() {
    let world = World::new(SEEDS[0]);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    let report = world.last_report(Endpoint::Heartbeat, &machine.id());
    world.sleep_through(2 * HOUR).await;
    let mut client = RawClient::in_machine(&world, &machine);
    for step in [0, signed_secs(HOUR), -signed_secs(HOUR)] {
        for (age, want) in [(119, None), (121, Some(Code::ChallengeRefused))] {
            world.controller_clock().set_skew(0);
            let challenge = client.challenge_of(&Scope::Node(client.id.clone()));
            world.controller_clock().set_skew(step);
            world.sleep_through(Duration::from_secs(age)).await;
            let request = client.build_request(Endpoint::Heartbeat, client.prove(&report, &challenge));
            assert_eq!(client.send(&request).await.code(), want, "age {age}, wall {step}");
        }
    }
}

/// A worker whose clock is an hour off is not trusted, which only causes a delay.
#[tokio::test(start_paused = true)]
async fn wrong_worker_clock_only_delays_renewal() {
    for seed in seeds() {
        let world = World::new(seed);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        let (id, first) = (machine.id(), machine.file("certificate.pem"));
        for step in [signed_secs(HOUR), -signed_secs(HOUR), TEN_YEARS, -TEN_YEARS] {
            world.worker_clock().set_skew(step);
            world.sleep_through(DAY).await;
            machine.run(HOUR / 6).await;
            assert_eq!(machine.file("certificate.pem"), first, "seed {seed}, {step}");
        }
        world.worker_clock().set_skew(0);
        machine.run_until(HOUR, |machine| machine.file("certificate.pem") != first).await;
        assert!(world.phase(&id).is_some());
        assert_eq!(machine.exits, Vec::<String>::new());
    }
}
