//! Measures what known nodes lose while strangers flood the controller. It should be nothing.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lucia_proto::base::challenge::Challenge;
use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_proto::calls::Endpoint;
use lucia_tests::sim::{Dialer, Failure, SimNode};
use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout_at};

use crate::cost;
use crate::figures::{Figures, Goal};
use crate::fleet::{Driver, Fleet, Layout};
use crate::running_nodes::RunningNodes;
use crate::size::Size;

/// Known nodes during the flood.
const NODES: u32 = 1000;
/// Long enough for every node to send a heartbeat.
const WARM: Duration = Duration::from_secs(35);
/// How long the flood lasts.
const FLOOD: Duration = Duration::from_secs(60);
/// Long enough for the controller to close the flood's connections.
const AFTER: Duration = Duration::from_secs(20);
/// Connections of the one address that asks for challenges, and how often each asks.
const CHALLENGE_CONNECTIONS: u32 = 40;
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(20);
/// Addresses that only connect, and connections of each.
const IDLING: u8 = 50;
const IDLE_EACH: u32 = 200;
/// Pause before a closed connection is opened again.
const PAUSE: Duration = Duration::from_secs(5);

/// What the flood did.
#[derive(Default)]
struct FloodCounters {
    answered: AtomicU32,
    refused: AtomicU32,
    opened: AtomicU32,
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let nodes = size.count(NODES);
    let driver = Driver::generated(bin, nodes, Layout::OwnAddresses)?;
    let once = || driver.drive(move |runtime, fleet| runtime.block_on(flood(fleet, size)));
    // The allocator keeps the first flood's peak memory, so a leak shows only in the second.
    let first = once()?;
    let FloodResult { missed, accepted, growth_mib, counters } = once()?;
    let (missed, taken) = (first.missed + missed, first.growth_mib);
    figures.add(
        &format!("heartbeats that {nodes} nodes missed in two floods"),
        f64::from(missed),
        "",
        Goal::Exactly(0.0),
    );
    figures.add("growth over the second flood", growth_mib, "MiB", Goal::AtMost(1.0));
    let of = |counter: &AtomicU32| counter.load(Ordering::Relaxed);
    figures.note(&format!(
        "the first flood's connections took {taken:.1} MiB, which the allocator keeps for the next; of the second: \
         {accepted} heartbeats; in {} s {} challenges were given and {} refused, {} idle connections opened",
        size.time(FLOOD).as_secs(),
        of(&counters.answered),
        of(&counters.refused),
        of(&counters.opened)
    ));
    Ok(())
}

/// The known nodes' heartbeats and the controller's memory during one flood.
struct FloodResult {
    missed: u32,
    accepted: u32,
    growth_mib: f64,
    counters: Arc<FloodCounters>,
}

async fn flood(fleet: &mut Fleet, size: Size) -> Result<FloodResult, Failure> {
    let pid = fleet.controller.pid();
    let lives = RunningNodes::start(
        std::mem::take(&mut fleet.nodes),
        size.time(HEARTBEAT_INTERVAL),
        size.time(WARM + FLOOD + AFTER),
    );
    sleep(size.time(WARM)).await;
    let before = cost::resident_bytes(pid)?;
    let (counters, end) = (Arc::new(FloodCounters::default()), Instant::now() + size.time(FLOOD));
    let mut strangers = JoinSet::new();
    let source = |net: u8, host: u8| fleet.target.from_source(IpAddr::V4(Ipv4Addr::new(127, net, 0, host)));
    for number in 0..size.count(CHALLENGE_CONNECTIONS) {
        strangers.spawn(request_challenges(source(2, 1), number, Arc::clone(&counters), end));
    }
    for host in 1..=IDLING {
        for _ in 0..size.count(IDLE_EACH) {
            strangers.spawn(hold_idle_connection(source(3, host), Arc::clone(&counters), end));
        }
    }
    while strangers.join_next().await.is_some() {}
    let (nodes, beats) = lives.join().await?;
    fleet.nodes = nodes;
    let missed = u32::try_from(beats.iter().filter(|beat| !beat.accepted).count())?;
    let accepted = u32::try_from(beats.len())? - missed;
    #[expect(clippy::cast_precision_loss, reason = "bytes of one process are far below 2^53")]
    let growth_mib = cost::resident_bytes(pid)?.saturating_sub(before) as f64 / 1_048_576.0;
    Ok(FloodResult { missed, accepted, growth_mib, counters })
}

/// Asks for challenges of a node that does not exist until `end`.
async fn request_challenges(target: Dialer, number: u32, counters: Arc<FloodCounters>, end: Instant) {
    let mut ticks = interval(CHALLENGE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let mut stranger: Option<SimNode> = None;
    while timeout_at(end, ticks.tick()).await.is_ok() {
        let node = match &mut stranger {
            Some(node) if !node.is_disconnected() => node,
            none => match SimNode::connect(&target, 1_000_000 + number).await {
                Ok(node) => none.insert(node),
                Err(_) => {
                    counters.refused.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
            },
        };
        let given = timeout_at(end, node.get::<Challenge>(Endpoint::NodeChallenge)).await;
        let counter = if matches!(given, Ok(Ok(_))) { &counters.answered } else { &counters.refused };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// Holds an idle connection until `end`, and reopens it whenever it is closed.
async fn hold_idle_connection(target: Dialer, counters: Arc<FloodCounters>, end: Instant) {
    while Instant::now() < end {
        if let Ok(mut stream) = target.dial().await {
            counters.opened.fetch_add(1, Ordering::Relaxed);
            let _ = timeout_at(end, stream.read(&mut [0; 1])).await;
        }
        let _ = timeout_at(end, sleep(PAUSE)).await;
    }
}
