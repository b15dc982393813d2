//! Certificate renewal.

use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;

use crate::world::{Machine, SEEDS, Tamper, World, seeds};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

async fn world_with_node(seed: u64) -> (World, Machine) {
    let world = World::new(seed);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    (world, machine)
}

fn issued_count(world: &World) -> usize {
    world.ledger().iter().filter(|line| line["kind"] == "issued").count()
}

/// Returns the longest gap between two accepted heartbeats.
fn longest_silence(world: &World, from: UnixTime) -> Duration {
    let seen = world.seen();
    let heard =
        seen.iter().filter(|seen| seen.call == Endpoint::Heartbeat && seen.status == Some(200) && seen.at >= from);
    let times: Vec<UnixTime> = heard.map(|seen| seen.at).chain([world.now()]).collect();
    let starts = std::iter::once(from).chain(times.iter().copied());
    starts.zip(&times).map(|(former, next)| next.since(former)).max().unwrap()
}

/// A healthy node keeps calling, hour after hour, and uses one certificate for the whole day.
#[tokio::test(start_paused = true)]
async fn a_day_of_heartbeats_ends_with_a_renewal() {
    let (world, mut machine) = world_with_node(SEEDS[1]).await;
    let joined = world.now();
    let (key, csr, first) = (machine.file("node.key"), machine.file("node.csr"), machine.file("certificate.pem"));
    machine.run(5 * HOUR).await;
    assert!(longest_silence(&world, joined) < 3 * MINUTE);
    world.sleep_through(18 * HOUR).await;
    machine.run(HOUR / 2).await;
    assert_eq!(machine.file("certificate.pem"), first, "not before six days are left");
    machine.run(HOUR).await;
    assert_ne!(machine.file("certificate.pem"), first);
    assert_eq!((machine.file("node.key"), machine.file("node.csr"), issued_count(&world)), (key, csr, 2));
    assert_eq!(machine.exits, Vec::<String>::new());
}

/// Observed for half an hour each day.
#[tokio::test(start_paused = true)]
async fn node_renews_daily_with_the_same_key_and_csr() {
    for seed in seeds() {
        let (world, mut machine) = world_with_node(seed).await;
        let (key, csr) = (machine.file("node.key"), machine.file("node.csr"));
        let mut requests = std::collections::BTreeSet::new();
        for day in 1..=5 {
            world.sleep_through(DAY - HOUR / 2).await;
            machine.run(HOUR / 2 + 2 * MINUTE).await;
            assert_eq!(issued_count(&world), 1 + day, "seed {seed}, day {day}");
            requests.insert(world.last_report(Endpoint::Renew, &machine.id()));
            world.forget_seen();
        }
        assert_eq!(requests.len(), 1);
        assert_eq!((machine.file("node.key"), machine.file("node.csr")), (key, csr));
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_lives_through_five_days_without_a_worker() {
    for seed in seeds() {
        let (world, mut machine) = world_with_node(seed).await;
        world.stop_worker();
        world.sleep_through(DAY).await;
        machine.run(3 * MINUTE).await;
        for day in 1..=5 {
            world.forget_seen();
            let from = world.now();
            machine.run(30 * MINUTE).await;
            assert!(longest_silence(&world, from) < 3 * MINUTE, "seed {seed}, day {day}");
            let refusal = machine.refusal("renew").expect("a refusal");
            assert!(refusal.hint.contains("lucia-enrollment-worker") || refusal.what.contains("chaos"), "{refusal:?}");
            if day > 1 {
                let tries = world.request_times(Endpoint::Renew, from).len();
                assert!((1..=5).contains(&tries), "seed {seed}, day {day}: {tries} tries in half an hour");
            }
            world.sleep_through(DAY - 30 * MINUTE).await;
        }
        assert_eq!(issued_count(&world), 1);
        let first = machine.file("certificate.pem");
        world.start_worker();
        // This takes at least two requests, up to 15 minutes apart, and the unreliable network may lose some.
        machine.run_until(2 * HOUR, |machine| machine.file("certificate.pem") != first).await;
        assert_eq!(issued_count(&world), 2);
        assert_eq!(machine.exits, Vec::<String>::new());
    }
}

/// A lost answer does not cost a second certificate: the same request gets the same one.
#[tokio::test(start_paused = true)]
async fn lost_renewal_responses_yield_one_certificate() {
    for seed in seeds() {
        let (world, mut machine) = world_with_node(seed).await;
        world.sleep_through(DAY).await;
        let mut left = 6;
        world.set_fault_script(move |coming| {
            let lost = coming.call == Endpoint::Renew && left > 0;
            left -= usize::from(lost);
            lost.then_some(Tamper::LoseAnswer)
        });
        let first = machine.file("certificate.pem");
        machine.run_until(2 * HOUR, |machine| machine.file("certificate.pem") != first).await;
        assert_eq!(issued_count(&world), 2);
        let receipt = std::fs::read_to_string(world.path(&format!("worker/receipts/{}.json", machine.id()))).unwrap();
        let receipt: serde_json::Value = serde_json::from_str(&receipt).unwrap();
        assert_eq!(receipt["certificatePem"].as_str().unwrap(), machine.certificate_pem());
    }
}
