//! A job from its signature to its acknowledgement, with a crash at each durable step of agent, job and controller in
//! turn.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_durable::crash_point::{StepFate, decide_with};
use lucia_proto::node::results::JobEnd;
use lucia_proto::test_support::TestOwner;

use crate::faults::points::DurableOp::{self, Commit, Create, Leftover, MakeDir, Replace};
use crate::faults::walk::classify_step;
use crate::world::World;

/// The files written along the way.
const FILES: &[(&str, &[DurableOp])] = &[
    ("agent machine/disk/var/lib/lucia/agent/orders.json", &[Replace]),
    ("agent machine/disk/var/lib/lucia/agent/jobs", &[MakeDir]),
    ("agent machine/disk/var/lib/lucia/agent/jobs/ID.json", &[Create, Replace, Leftover]),
    ("controller controller/store/orders", &[Commit]),
    ("controller controller/store/results", &[Commit]),
];
/// Files written with or without a job. `walk` covers their crash points.
const ELSEWHERE: &[&str] = &[
    "/node_records",
    "/history",
    "status.json",
    "starts.json",
    "controller/nodes/",
    "worker",
    "/run/",
    "/leases",
    "/requests",
    "/answers",
    "/site",
];

#[tokio::test(start_paused = true)]
async fn crash_at_any_step_neither_loses_nor_repeats_job() {
    walk_a_job(World::new(1)).await;
}

async fn walk_a_job(world: World) {
    let owners = [TestOwner::new("alice", 41)];
    world.disable_network_faults();
    let mut machine = world.node_with_owners(&owners).await;
    let (mut hit, mut survived) = (BTreeSet::new(), false);
    for nth in 0..u8::MAX {
        let draft = world.exec(&owners[0], &machine, 2, nth);
        let died = Arc::new(Mutex::new(None));
        let (deaths, noted, dir, mut steps) = (world.deaths(), Arc::clone(&died), world.path(""), 0..);
        let plan = decide_with(&world.path(""), move |step, path| {
            if deaths.is_untracked() {
                return StepFate::Live;
            }
            let (program, point) = classify_step(step, path.strip_prefix(&dir).unwrap());
            if !ELSEWHERE.iter().any(|file| point.contains(file)) && steps.next() == Some(u32::from(nth)) {
                deaths.kill(program);
                *noted.lock().unwrap() = Some(point);
            }
            if deaths.is_dead(program) { StepFate::Die } else { StepFate::Live }
        });
        let result = world.wait_for_result(&mut machine, &draft).await;
        machine.run(Duration::from_secs(120)).await;
        drop(plan);
        let died = died.lock().unwrap().take();
        let in_the_job = died.as_ref().is_some_and(|point| point.contains("/jobs/"));
        match (result.summary.end, machine.init.ran.take().len()) {
            (JobEnd::Done, 1) => assert_eq!(result.output.unescaped_bytes().len(), 32 * 1024),
            (JobEnd::Lost, 0 | 1) if in_the_job => {}
            other => panic!("{died:?}: {other:?}"),
        }
        let audit = world.rows("audit").into_values().collect::<String>();
        assert_eq!(audit.matches("job-ended").count(), usize::from(nth) + 1, "{died:?}");
        // It is empty again, and the next round walks its creation too.
        let names = std::fs::read_dir(machine.root().jobs()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(names.filter(|name| !name.to_string_lossy().starts_with("..job-")).count(), 0, "{died:?}");
        std::fs::remove_dir_all(machine.root().jobs()).unwrap();
        survived = died.is_none();
        let Some(point) = died else { break };
        hit.insert(point);
    }
    let points = |&(file, does): &(&'static str, &'static [DurableOp])| {
        does.iter().flat_map(|does| does.steps()).map(move |step| format!("{file} {step}"))
    };
    let registered: BTreeSet<_> = FILES.iter().flat_map(points).collect();
    writeln!(std::io::stderr(), "crash points of jobs: {} registered, {} hit", registered.len(), hit.len()).unwrap();
    assert!(survived && hit == registered, "{:#?}", hit.symmetric_difference(&registered).collect::<Vec<_>>());
}

mod system {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn postgres_neither_loses_nor_repeats_a_job() {
        let world = World::new(1);
        world.move_to_other_database().await;
        walk_a_job(world).await;
    }
}
