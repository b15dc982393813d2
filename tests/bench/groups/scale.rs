//! A restart of the controller with thousands of nodes. Each node has its own address, and the controller its default
//! connection limits.

use std::path::Path;
use std::time::Duration;

use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_tests::sim::Failure;
use tokio::time::{Instant, sleep, sleep_until};

use crate::figures::{Figures, Goal};
use crate::fleet::{Driver, Fleet, Layout};
use crate::running_nodes::{Beat, RunningNodes};
use crate::size::Size;

/// Nodes in steady state.
const LIVING: u32 = 9000;
/// Long enough for every node to send a heartbeat.
const WARM: Duration = Duration::from_secs(35);
/// How long they are watched.
const WATCHED: Duration = Duration::from_secs(60);

/// The heartbeats after a restart.
struct Observation {
    beats: Vec<Beat>,
    from: Instant,
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let nodes = size.count(LIVING);
    let driver = Driver::generated(bin, nodes, Layout::OwnAddresses)?;
    let watched = driver.drive(move |runtime, fleet| runtime.block_on(observe_fleet(fleet, size)))?;
    let (last, busiest, unheard) = recovery_stats(&watched, size);
    figures.add(&format!("after a restart, until all {nodes} nodes are online"), last, "s", Goal::AtMost(60.0));
    figures.add("busiest second after it, as a multiple of the mean", busiest, "", Goal::AtMost(3.0));
    figures.note(&format!("{unheard} calls failed while the controller was away"));
    Ok(())
}

/// Restarts the controller, and runs all nodes for a minute.
async fn observe_fleet(fleet: &mut Fleet, size: Size) -> Result<Observation, Failure> {
    let lives = RunningNodes::start(
        std::mem::take(&mut fleet.nodes),
        size.time(HEARTBEAT_INTERVAL),
        size.time(WARM + WATCHED + Duration::from_secs(5)),
    );
    sleep(size.time(WARM)).await;
    let from = Instant::now();
    fleet.restart().await?;
    sleep_until(from + size.time(WATCHED)).await;
    let until = Instant::now();
    let (nodes, beats) = lives.join().await?;
    fleet.nodes = nodes;
    let beats = beats.into_iter().filter(|beat| beat.at >= from && beat.at < until).collect();
    Ok(Observation { beats, from })
}

/// Returns the seconds until the last node reported again, the ratio of the busiest second to the mean, and the failed
/// calls.
fn recovery_stats(watched: &Observation, size: Size) -> (f64, f64, usize) {
    let nodes = size.count(LIVING);
    let mut first: Vec<Option<Duration>> = (0..nodes).map(|_| None).collect();
    let mut seconds = vec![0_u32; usize::try_from(WATCHED.as_secs()).unwrap_or_default() + 1];
    let mut unheard = 0;
    for beat in &watched.beats {
        let after = beat.at - watched.from;
        if !beat.accepted {
            unheard += 1;
            continue;
        }
        if let Some(seen) = first.get_mut(beat.node) {
            seen.get_or_insert(after);
        }
        if let Some(count) = usize::try_from(after.as_secs()).ok().and_then(|at| seconds.get_mut(at)) {
            *count += 1;
        }
    }
    let last = first.iter().map(|seen| seen.map_or(f64::INFINITY, |after| after.as_secs_f64())).fold(0.0, f64::max);
    let mean = f64::from(nodes) / size.time(HEARTBEAT_INTERVAL).as_secs_f64();
    let busiest = f64::from(seconds.iter().copied().max().unwrap_or_default()) / mean;
    (last, busiest, unheard)
}
