//! Thousands of simulated nodes that wait, with the default connection settings and the unit's limits on memory and files.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_tests::cgroup::MemoryCgroup;
use lucia_tests::load::{SMALLEST_MEMORY, peak_memory, start_limited, unit_files};
use lucia_tests::sim::Failure;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::time::sleep;

use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout};
use crate::signer::Signer;
use crate::size::Size;
use crate::waiting_nodes::{WaitingNodes, send_heartbeat};

const NODES: u32 = 5000;
/// Orders for one node each, one after the other.
const ORDERS: u32 = 200;
/// Nodes that one order wakes at once.
const WOKEN: usize = 500;
/// How long a node's samples stay in memory.
const HOUR: Duration = Duration::from_secs(3600);

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let cgroup = MemoryCgroup::new("waiting", SMALLEST_MEMORY);
    let cgroup = Arc::new(cgroup.inspect_err(|err| figures.skip("under `MemoryMax=`", err)).ok());
    let driver = Driver::generated(bin, size.count(NODES), Layout::OwnAddresses)?;
    let (limit, mut table) = (Arc::clone(&cgroup), std::mem::take(figures));
    *figures = driver.drive(move |runtime, fleet| {
        runtime.block_on(async {
            let signer = Signer::approved(fleet).await?;
            restart_limited(fleet, limit.as_ref().as_ref()).await?;
            fill_samples(fleet, size).await?;
            measure_delivery(fleet, &signer, size, &mut table).await?;
            Ok(table)
        })
    })?;
    Ok(())
}

async fn restart_limited(fleet: &mut Fleet, cgroup: Option<&MemoryCgroup>) -> Result<(), Failure> {
    // The controller inherits this limit.
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, unit_files()?.min(most), most)?;
    if let Some(cgroup) = cgroup {
        fleet.controller.terminate();
        fleet.controller = start_limited(&fleet.site, cgroup)?;
        fleet.pin_and_await_controller().await?;
    } else {
        fleet.restart().await?;
    }
    for node in &mut fleet.nodes {
        node.reconnect().await?;
        send_heartbeat(node, None, None).await?;
    }
    cost::raise_file_limit()
}

/// Sends an hour of samples from every node, as fast as the rate limit allows.
async fn fill_samples(fleet: &mut Fleet, size: Size) -> Result<(), Failure> {
    // Enough that the controller need not wait for the simulator, and too few for their buffers to show in its memory.
    const AT_ONCE: usize = 16;
    for _ in 0..size.count(u32::try_from(HOUR.as_secs() / HEARTBEAT_INTERVAL.as_secs())?) {
        fleet.rounds.tick().await;
        for nodes in fleet.nodes.chunks_mut(AT_ONCE) {
            try_join_all(nodes.iter_mut().map(|node| send_heartbeat(node, None, None))).await?;
        }
    }
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "bytes and threads of one process are far below 2^53")]
async fn measure_delivery(
    fleet: &mut Fleet,
    signer: &Signer,
    size: Size,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let (count, orders, observed) = (size.count(NODES), size.count(ORDERS), size.time(HEARTBEAT_INTERVAL));
    let pid = fleet.controller.pid();
    let ids: Vec<NodeId> = fleet.nodes.iter().map(|node| node.id.clone()).collect();
    let before = cost::resident_bytes(pid)?;
    let mut nodes = WaitingNodes::start(fleet, size).await?;
    let spent = cost::process_time(pid)?;
    sleep(observed).await;
    let load = (cost::process_time(pid)? - spent).div_duration_f64(observed) * 100.0;
    let resident = cost::resident_bytes(pid)?;
    let each = |base: u64| resident.saturating_sub(base) as f64 / f64::from(count) / 1000.0;
    figures.add("memory of a long poll with its TLS", each(before), "kB", Goal::AtMost(20.0));
    figures.add(
        &format!("memory per node of {count}, with both connections"),
        each(fleet.resident_empty),
        "kB",
        Goal::AtMost(60.0),
    );
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))?.count();
    // The main thread, the runtime's, 16 that may block and 16 that sync files: none for a call.
    figures.add(&format!("threads with {count} long polls"), threads as f64, "", Goal::AtMost(34.0));
    figures.note(&format!("the idle fleet takes {load:.1} % of a core"));

    let (mut delays, mut failures) = (Vec::new(), 0);
    for id in ids.iter().rev().take(usize::try_from(orders)?) {
        let run = nodes.run_order(signer, vec![id.clone()]).await?;
        delays.push(run.last_delivery);
        failures += run.failures;
    }
    let slowest = delays.iter().max().copied().unwrap_or_default();
    figures.add_latency(&format!("signature to delivery, {count} waiting"), percentiles(delays));
    figures.note(&format!("the slowest of {orders} took {slowest:.2?}"));
    figures.add("calls that failed meanwhile", f64::from(failures), "", Goal::Exactly(0.0));

    let woken = ids.len().min(WOKEN);
    let run = nodes.run_order(signer, ids.into_iter().take(woken).collect()).await?;
    figures.add(
        &format!("heartbeats and calls lost to {woken} wakes at once"),
        f64::from(run.failures),
        "",
        Goal::Exactly(0.0),
    );
    figures.note(&format!(
        "all delivered after {:.2?}, all results stored after {:.2?}; slowest heartbeat {:.2?}",
        run.last_delivery, run.last_result, run.slowest_beat
    ));
    figures.add(
        "peak memory, as a share of `MemoryMax=`",
        peak_memory(pid)? as f64 / SMALLEST_MEMORY as f64,
        "",
        Goal::AtMost(0.8),
    );
    Ok(())
}
