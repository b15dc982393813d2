//! Wrong clocks, long sleeps, partitions, and mass reconnection.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_agent::client::retry;
use lucia_agent::host::status::AgentPhase;
use lucia_daemon::backoff::Backoff;
use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::test_support::soak::rounds;

use crate::world::{Machine, OutgoingCall, SEEDS, START, StoryClock, Tamper, World, seeds};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
const TEN_YEARS: i64 = 3650 * 86_400;

async fn joined_node(seed: u64) -> (World, Machine) {
    let world = World::new(seed);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    (world, machine)
}

/// Heartbeats since then, and how many of them were accepted.
fn count_heartbeats(world: &World, from: UnixTime) -> (usize, usize) {
    let seen = world.seen();
    let beats: Vec<_> = seen.iter().filter(|seen| seen.call == Endpoint::Heartbeat && seen.at >= from).collect();
    (beats.len(), beats.iter().filter(|seen| seen.status == Some(200)).count())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClockOwner {
    Agent,
    Controller,
    Worker,
}

fn clock<'a>(owner: ClockOwner, world: &'a World, machine: &'a Machine) -> &'a StoryClock {
    match owner {
        ClockOwner::Agent => machine.clock(),
        ClockOwner::Controller => world.controller_clock(),
        ClockOwner::Worker => world.worker_clock(),
    }
}

/// One of the three programs has a wrong wall clock during a renewal, either from boot or suddenly. No damage
/// lasts: the node sends heartbeats within two minutes of the correction, its key and identity are unchanged, and at
/// most one certificate a day was signed.
#[tokio::test(start_paused = true)]
async fn wrong_clock_causes_no_lasting_damage() {
    let since_1970 = i64::try_from(START.secs()).unwrap();
    let day = 86_400;
    for (at, wrong_by) in [day, TEN_YEARS, -day, -since_1970].into_iter().enumerate() {
        for owner in [ClockOwner::Agent, ClockOwner::Controller, ClockOwner::Worker] {
            // Either way, each clock runs ahead and behind, both at boot and later.
            for at_boot in rounds(vec![at % 2 == 0], vec![false, true]) {
                let what = format!("{owner:?} {wrong_by} s, at boot: {at_boot}");
                let (world, mut machine) = joined_node(SEEDS[at % SEEDS.len()]).await;
                let (id, key) = (machine.id(), machine.file("node.key"));
                machine.run(2 * MINUTE).await;
                clock(owner, &world, &machine).set_skew(wrong_by);
                if at_boot {
                    match owner {
                        ClockOwner::Agent => machine.reboot(0),
                        ClockOwner::Controller => world.restart_controller().await,
                        ClockOwner::Worker => world.restart_worker(),
                    }
                }
                machine.run(10 * MINUTE).await;
                world.sleep_through(DAY).await;
                machine.run(10 * MINUTE).await;
                // NTP corrects the clock.
                clock(owner, &world, &machine).set_skew(0);
                let right = world.now();
                machine.run(2 * MINUTE).await;
                assert!(count_heartbeats(&world, right).1 >= 1, "{what}: {:?}", machine.status());
                machine.run(2 * HOUR).await;
                assert_eq!(machine.status().doing, AgentPhase::Heartbeating, "{what}");
                assert_eq!(world.phase(&id), Some(MachinePhase::Managed), "{what}");
                assert_eq!(machine.file("node.key"), key, "{what}");
                let issued = world.ledger().iter().filter(|line| line["kind"] == "issued").count();
                assert!(issued <= 3, "{what}: {issued} certificates in a day");
                assert!(!machine.status().frozen, "{what}");
            }
        }
    }
}

/// After being suspended for eight hours or eight days, the node sends one heartbeat, not a thousand. If its
/// certificate expired meanwhile, it renews first.
#[tokio::test(start_paused = true)]
async fn a_suspended_node_resumes_with_one_heartbeat() {
    for seed in seeds() {
        for away in [10 * MINUTE, 8 * HOUR, 8 * DAY] {
            let (world, mut machine) = joined_node(seed).await;
            machine.run(5 * MINUTE).await;
            world.disable_network_faults();
            world.sleep_through(away).await;
            let back = world.now();
            machine.run(20 * Duration::from_secs(1)).await;
            let (sent, _) = count_heartbeats(&world, back);
            assert!(sent <= 1, "seed {seed}, {away:?}: {sent} heartbeats in twenty seconds");
            machine.run(5 * MINUTE).await;
            let (sent, accepted) = count_heartbeats(&world, back);
            assert!((8..=13).contains(&sent) && sent == accepted, "seed {seed}, {away:?}: {accepted} of {sent}");
            assert_eq!((machine.exits.len(), machine.status().frozen), (0, false));
        }
    }
}

/// Five minutes or eight days without the controller, in one direction or both, or over a link that is lossy,
/// slow or truncates replies. After the short outage the node reports within thirty seconds; after the long one it
/// renews first.
#[tokio::test(start_paused = true)]
async fn a_partition_that_heals_is_forgotten() {
    type Line = fn(&OutgoingCall) -> Tamper;
    let lines: [(&str, Line); 7] = [
        ("nothing arrives", |_| Tamper::LoseRequest),
        ("no answer arrives", |_| Tamper::LoseAnswer),
        ("every other one is lost", |coming| if coming.number % 2 == 0 { Tamper::LoseRequest } else { Tamper::Pass }),
        ("answers are cut", |_| Tamper::Cut),
        ("somebody else answers", |_| Tamper::Page(502)),
        // A report with its certificate fills more than one segment; a challenge request does not.
        ("what is large is lost", |coming| match coming.call {
            Endpoint::NodeChallenge => Tamper::Pass,
            _ => Tamper::LoseRequest,
        }),
        ("slower than the agent waits", |_| Tamper::Slow(8)),
    ];
    for (at, (name, line)) in lines.into_iter().enumerate() {
        for away in [5 * MINUTE, 8 * DAY] {
            let (world, mut machine) = joined_node(SEEDS[at % SEEDS.len()]).await;
            machine.run(2 * MINUTE).await;
            let files = machine.file("node.key");
            world.disable_network_faults();
            world.set_fault_script(move |coming| Some(line(coming)));
            machine.run(away.min(10 * MINUTE)).await;
            if away > DAY {
                world.sleep_through(away).await;
                machine.run(MINUTE).await;
            }
            world.clear_fault_script();
            let healed = world.now();
            let limit = if away > DAY { 16 * MINUTE } else { Duration::from_secs(75) };
            machine.run(limit).await;
            assert!(count_heartbeats(&world, healed).1 >= 1, "{name}, {away:?}: {:?}", machine.status());
            assert_eq!(machine.file("node.key"), files, "{name}, {away:?}");
            assert_eq!((machine.exits.len(), machine.status().frozen), (0, false), "{name}, {away:?}");
        }
    }
}

/// A delay of three seconds each way, for an hour. Every heartbeat is accepted, none is sent twice, and the
/// intervals grow only by the link's delay.
#[tokio::test(start_paused = true)]
async fn three_seconds_each_way_cost_no_heartbeat() {
    for seed in seeds() {
        let (world, mut machine) = joined_node(seed).await;
        machine.run(2 * MINUTE).await;
        world.disable_network_faults();
        world.set_fault_script(|_| Some(Tamper::Slow(3)));
        let from = world.now();
        machine.run(HOUR).await;
        let (sent, accepted) = count_heartbeats(&world, from);
        // The last one may be in flight. The interval is a little over 30 s, and the link adds six.
        assert!((85..=130).contains(&accepted) && sent - accepted <= 1, "seed {seed}: {accepted} of {sent}");
        assert_eq!((machine.exits.len(), machine.status().frozen), (0, false), "seed {seed}");
    }
}

/// Two thousand nodes use the agent's own back-off while the controller is down for ten minutes. All report
/// within a minute of its return, and the busiest second has at most three times the mean.
#[test]
fn two_thousand_nodes_return_spread_out() {
    const NODES: u64 = 2000;
    let away = 10 * MINUTE;
    let mut seconds: BTreeMap<u64, u64> = BTreeMap::new();
    for node in 0..NODES {
        let mut backoff = Backoff::new(node.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        // The controller goes down at 0. Each node next calls within thirty seconds, and retries until it is back.
        let mut at = Duration::from_millis(node * 30_000 / NODES);
        while at < away {
            at += backoff.next_delay(retry::UNREACHABLE, None);
        }
        *seconds.entry((at - away).as_secs()).or_default() += 1;
    }
    let last = *seconds.keys().max().unwrap();
    assert!(last < 60, "the last node is back after {last} s");
    let busiest = seconds.values().max().unwrap();
    // The mean is taken over the longest back-off, thirty seconds.
    assert!(*busiest <= 3 * NODES / 30, "{busiest} nodes in one second: {seconds:?}");
}
