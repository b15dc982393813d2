//! Thousands of simulated nodes that wait, with the default connection settings and the unit's limits on memory and files.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lucia_agent::client::retry::Backoff;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{HEARTBEAT_GAP, HEARTBEAT_INTERVAL, REQUESTS_GAP, REQUESTS_LONG_POLL};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::node::results::{JobEnd, JobResult, JobSummary};
use lucia_proto::orders::OrderId;
use lucia_proto::orders::exchange::{NodeOutcome, OrdersReport};
use lucia_tests::cgroup::MemoryCgroup;
use lucia_tests::load::{peak_memory, start_limited, unit_files, unit_limit};
use lucia_tests::sim::{Failure, SimNode};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::scale;
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout, OWN_ADDRESSES};
use crate::signer::Signer;
use crate::size::Size;

const NODES: u32 = 5000;
/// Orders for one node each, one after the other.
const ORDERS: u32 = 200;
/// Nodes that one order wakes at once.
const WOKEN: usize = 500;

enum NodeEvent {
    /// A heartbeat was accepted, after this long.
    Beat(Duration),
    Delivered(Instant),
    Acknowledged,
    Failed(Failure),
}

/// What the nodes did during one order.
#[derive(Default)]
struct OrderRun {
    last_delivery: Duration,
    last_result: Duration,
    slowest_beat: Duration,
    failures: u32,
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let cgroup = MemoryCgroup::new("waiting", unit_limit()?);
    let cgroup = Arc::new(cgroup.inspect_err(|err| figures.skip("under `MemoryMax=`", err)).ok());
    let driver = Driver::generated(bin, size.count(NODES), Layout::OwnAddresses)?;
    let (limit, mut table) = (Arc::clone(&cgroup), std::mem::take(figures));
    *figures = driver.drive(move |runtime, fleet| {
        runtime.block_on(async {
            let signer = Signer::approved(fleet).await?;
            restart_limited(fleet, limit.as_ref().as_ref()).await?;
            scale::fill_samples(fleet, size).await?;
            measure_delivery(fleet, &signer, size, &mut table).await?;
            Ok(table)
        })
    })?;
    Ok(())
}

async fn restart_limited(fleet: &mut Fleet, cgroup: Option<&MemoryCgroup>) -> Result<(), Failure> {
    // The controller inherits this limit.
    setrlimit(Resource::RLIMIT_NOFILE, unit_files()?, getrlimit(Resource::RLIMIT_NOFILE)?.1)?;
    if let Some(cgroup) = cgroup {
        fleet.controller.terminate();
        fleet.controller = start_limited(&fleet.site, cgroup)?;
        fleet.pin_and_await_controller().await?;
    } else {
        fleet.restart().await?;
    }
    for node in &mut fleet.nodes {
        node.reconnect().await?;
        send_heartbeat(node, None).await?;
    }
    cost::raise_file_limit()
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
    let ((events, mut log), mut tasks) = (mpsc::unbounded_channel(), JoinSet::new());
    let (before, begun) = (cost::resident_bytes(pid)?, Instant::now());
    for (number, node) in (0..).zip(std::mem::take(&mut fleet.nodes)) {
        // Spread over one long poll, as the calls of a real fleet are.
        sleep_until(begun + size.time(REQUESTS_LONG_POLL) * number / count).await;
        let source = fleet.target.from_source(Ipv4Addr::from(OWN_ADDRESSES + number).into());
        let (mut waiter, events) = (SimNode::connect(&source, number).await?, events.clone());
        waiter.certificate_pem.clone_from(&node.certificate_pem);
        tasks.spawn(async move {
            let wake = Notify::new();
            let ended = tokio::try_join!(long_poll(waiter, &wake), run_node(node, number, &wake, &events));
            let _ = ended.map_err(|failure| events.send(NodeEvent::Failed(failure)));
        });
    }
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
        let run = run_order(signer, vec![id.clone()], &mut log).await?;
        delays.push(run.last_delivery);
        failures += run.failures;
    }
    let slowest = delays.iter().max().copied().unwrap_or_default();
    figures.add_latency(&format!("signature to delivery, {count} waiting"), percentiles(delays));
    figures.note(&format!("the slowest of {orders} took {slowest:.2?}"));
    figures.add("calls that failed meanwhile", f64::from(failures), "", Goal::Exactly(0.0));

    let woken = ids.len().min(WOKEN);
    let run = run_order(signer, ids.into_iter().take(woken).collect(), &mut log).await?;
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
        peak_memory(pid)? as f64 / unit_limit()? as f64,
        "",
        Goal::AtMost(0.8),
    );
    Ok(())
}

/// Signs one order and follows it until each node's result is acknowledged.
async fn run_order(
    signer: &Signer,
    nodes: Vec<NodeId>,
    log: &mut mpsc::UnboundedReceiver<NodeEvent>,
) -> Result<OrderRun, Failure> {
    let (mut open, mut run) = (nodes.len(), OrderRun::default());
    let signed = signer.exec(nodes).await?;
    while open > 0 {
        let event = timeout_at(signed + 4 * HEARTBEAT_INTERVAL, log.recv()).await;
        match event.ok().flatten().ok_or_else(|| format!("{open} nodes reported no result"))? {
            NodeEvent::Beat(took) => run.slowest_beat = run.slowest_beat.max(took),
            NodeEvent::Delivered(at) => run.last_delivery = at - signed,
            NodeEvent::Acknowledged => open -= 1,
            NodeEvent::Failed(failure) => {
                eprintln!("a node failed: {failure}");
                run.failures += 1;
            }
        }
    }
    Ok(OrderRun { last_result: signed.elapsed(), ..run })
}

async fn long_poll(mut node: SimNode, wake: &Notify) -> Result<(), Failure> {
    loop {
        let next = Instant::now() + REQUESTS_GAP;
        if node.requests().await?.wake {
            wake.notify_one();
        }
        sleep_until(next).await;
    }
}

/// Sends heartbeats as the agent does, and ends each job at once.
async fn run_node(
    mut node: SimNode,
    number: u32,
    wake: &Notify,
    events: &mpsc::UnboundedSender<NodeEvent>,
) -> Result<(), Failure> {
    let mut jitter = Backoff::new(number.into());
    let (mut pause, mut accepted) = (jitter.random_up_to(HEARTBEAT_INTERVAL), None);
    loop {
        let _ = timeout(pause, wake.notified()).await;
        let begun = Instant::now();
        let delivered = send_heartbeat(&mut node, accepted).await?;
        events.send(NodeEvent::Beat(begun.elapsed()))?;
        if let Some(order) = std::mem::replace(&mut accepted, delivered) {
            let summary = JobSummary { exit_code: Some(0), ..JobSummary::new(JobEnd::Done, UnixTime::EPOCH) };
            node.result(JobResult { order, summary, output: Default::default(), updates: None, log: None }).await?;
            events.send(NodeEvent::Acknowledged)?;
        }
        pause = jitter.with_jitter(HEARTBEAT_INTERVAL);
        if delivered.is_some() {
            events.send(NodeEvent::Delivered(Instant::now()))?;
            pause = HEARTBEAT_GAP;
        }
    }
}

/// One heartbeat of a node that lacks neither bundle nor roster. Returns the order in its reply.
async fn send_heartbeat(node: &mut SimNode, accepted: Option<OrderId>) -> Result<Option<OrderId>, Failure> {
    let outcomes = accepted.map(|order_id| NodeOutcome { order_id, refused: None }).into_iter().collect();
    node.orders =
        Some(OrdersReport { bundle_version: 1000, roster_version: 1000, freshness: None, outcomes, states: None });
    let mut answer = node.heartbeat().await?;
    if answer.status == hyper::StatusCode::UNAUTHORIZED {
        // Its challenge expired while the fleet was being set up.
        answer = node.heartbeat().await?;
    }
    let reply: HeartbeatReply =
        serde_json::from_slice(&answer.body).map_err(|_| String::from_utf8_lossy(&answer.body).into_owned())?;
    Ok(reply.orders.and_then(|orders| orders.order).map(|order| order.id()))
}
