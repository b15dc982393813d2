//! Whatever is lost or crashes, at whichever step, the result is one node with one key and one live certificate.

use std::time::Duration;

use lucia_durable::crash_point::crash_at;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;
use tokio::time::sleep;

use crate::world::{Machine, RecordedRequest, SEEDS, Tamper, World, seeds};

/// Takes one machine to Managed, applying `act` to its `nth` call. Returns whether it made that call.
async fn join_with_fault(seed: u64, nth: usize, act: Tamper) -> bool {
    let world = World::new(seed);
    world.admit_by_journal();
    world.set_fault_script(move |coming| (coming.number == nth).then_some(act));
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    assert_one_node(&world, &machine, &format!("seed {seed}, {act:?} at call {nth}"));
    world.seen().len() > nth && world.seen()[nth].act == act
}

/// Checks for one key, one admission, one live certificate, one machine and one task.
fn assert_one_node(world: &World, machine: &Machine, what: &str) {
    let kinds: Vec<String> = world.ledger().iter().map(|line| line["kind"].as_str().unwrap().to_owned()).collect();
    assert_eq!(kinds, ["initialised", "admitted", "issued"], "{what}");
    let journal = world.journal();
    assert_eq!((journal.machines.len(), journal.tasks.len()), (1, 1), "{what}");
    assert_eq!(journal.machines[0].node_id, machine.id(), "{what}");
    assert_eq!(journal.machines[0].phase, MachinePhase::Managed, "{what}");
}

async fn at_every_call(acts: &[Tamper]) {
    for act in acts {
        let mut nth = 0;
        while join_with_fault(SEEDS[nth % SEEDS.len()], nth, *act).await {
            nth += 1;
            assert!(nth < 1000, "{act:?}: there is no end of calls");
        }
        assert!(nth > 12, "{act:?} was tried at {nth} calls only");
    }
}

#[tokio::test(start_paused = true)]
async fn any_request_or_answer_may_be_lost() {
    at_every_call(&[Tamper::LoseRequest, Tamper::LoseAnswer]).await;
}

/// Killed before and after each call, both in the installer and on the node.
#[tokio::test(start_paused = true)]
async fn the_agent_may_die_at_any_call() {
    at_every_call(&[Tamper::AgentDies, Tamper::AgentDiesBefore]).await;
}

/// Everything acknowledged survives, and the window is closed after each start.
#[tokio::test(start_paused = true)]
async fn controller_and_worker_may_die_at_any_call() {
    at_every_call(&[Tamper::ControllerDies, Tamper::WorkerDies]).await;
}

/// The agent's or the worker's disk fails at a durable step, from enrollment on. Each
/// crate tests all of its own steps; this tests every fourth, each on a different network.
#[tokio::test(start_paused = true)]
async fn crash_at_durable_steps_is_harmless() {
    for worker in [false, true] {
        let mut tried = 0;
        while dies_at(worker, 4 * tried + usize::from(worker), SEEDS[tried % SEEDS.len()]).await {
            tried += 1;
            assert!(tried < 1000, "there is no end of durable steps");
        }
        assert!(tried > 5, "{tried} steps only");
    }
}

/// Returns whether there was such a step.
async fn dies_at(worker: bool, nth: usize, seed: u64) -> bool {
    let world = World::new(seed);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.install().await;
    let dir = if worker { world.path("worker") } else { machine.state_dir() };
    let plan = crash_at(&dir, nth);
    machine.run(Duration::from_secs(45)).await;
    let crashed = plan.crashed();
    drop(plan);
    machine.kill();
    world.restart_worker();
    world.repair_ledger();
    let id = machine.id();
    machine.run_until(Duration::from_secs(600), |_| world.phase(&id) == Some(MachinePhase::Managed)).await;
    assert_one_node(&world, &machine, &format!("worker {worker}, step {nth}: {crashed:?}"));
    crashed.is_some()
}

/// The controller's disk fails at a durable step, so it answers `persistence_failed` until it is
/// restarted. Everything that it acknowledged before survives.
#[tokio::test(start_paused = true)]
async fn controller_crash_loses_nothing_acknowledged() {
    let mut tried = 0;
    while controller_dies_at(13 * tried, SEEDS[tried % SEEDS.len()]).await {
        tried += 1;
        assert!(tried < 1000, "there is no end of durable steps");
    }
    assert!(tried > 10, "{tried} steps only");
}

async fn controller_dies_at(nth: usize, seed: u64) -> bool {
    let world = World::new(seed);
    world.admit_by_journal();
    let plan = crash_at(&world.path("controller"), nth);
    let supervisor = async {
        while plan.crashed().is_none() {
            sleep(Duration::from_secs(1)).await;
        }
        let crashed = plan.crashed();
        drop(plan);
        world.restart_controller().await;
        crashed
    };
    let mut machine = Machine::new(&world, 1);
    let crashed = {
        let mut join = std::pin::pin!(machine.join());
        tokio::select! {
            () = join.as_mut() => None,
            crashed = supervisor => {
                join.await;
                crashed
            }
        }
    };
    assert_one_node(&world, &machine, &format!("step {nth}: {crashed:?}"));
    crashed.is_some()
}

/// After an hour's outage, the node reports again within two minutes.
#[tokio::test(start_paused = true)]
async fn node_reports_promptly_after_a_controller_outage() {
    for seed in seeds() {
        let world = World::new(seed);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        let (files, journal) = (machine.files(), world.journal());
        world.kill_controller().await;
        machine.run(Duration::from_secs(3600)).await;
        assert_eq!(machine.refusal("heartbeat").map(|refusal| refusal.reason), Some(None));
        world.start_controller();
        let back = world.now();
        machine.run(Duration::from_secs(120)).await;
        let seen = world.seen();
        let heard =
            |seen: &&RecordedRequest| seen.call == Endpoint::Heartbeat && seen.at >= back && seen.status == Some(200);
        assert!(seen.iter().any(|seen| heard(&seen)), "seed {seed}");
        assert_eq!((machine.files(), machine.exits.len()), (files, 0));
        assert_eq!(world.journal().machines, journal.machines);
    }
}
