//! Simulated nodes with both connections: each sends heartbeats, waits in a long poll, ends every job at once, and backs off
//! as the agent does.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_agent::client::retry;
use lucia_daemon::backoff::Backoff;
use lucia_daemon::clock::SystemClock;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{CALL_GAP, FOLLOW_UP_GAP, HEARTBEAT_INTERVAL, REQUESTS_LONG_POLL};
use lucia_proto::base::time::Clock as _;
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::node::results::{JobEnd, JobResult, JobSummary};
use lucia_proto::orders::exchange::{NodeOutcome, OrdersReply, OrdersReport};
use lucia_proto::orders::timetable::start_offset;
use lucia_proto::orders::{Draft, OrderId, Schedule, SignedOrder};
use lucia_tests::sim::{Failure, SimNode};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::fleet::Fleet;
use crate::signer::Signer;
use crate::size::Size;

/// The longest wait for all nodes to do something.
const PATIENCE: Duration = Duration::from_secs(600);

enum NodeEvent {
    /// A heartbeat of the node with this number was accepted.
    Beat {
        node: u32,
        at: Instant,
        took: Duration,
    },
    Delivered(Instant),
    Acknowledged,
    Failed(Failure),
}

type Events = mpsc::UnboundedSender<NodeEvent>;

/// What the nodes did during one order.
#[derive(Default)]
pub(crate) struct OrderRun {
    pub(crate) last_delivery: Duration,
    pub(crate) last_result: Duration,
    pub(crate) slowest_beat: Duration,
    pub(crate) failures: u32,
}

/// The nodes, which run until this is dropped.
pub(crate) struct WaitingNodes {
    tasks: JoinSet<((), ())>,
    log: mpsc::UnboundedReceiver<NodeEvent>,
}

impl WaitingNodes {
    /// Takes the fleet's nodes, each of which has its own address.
    pub(crate) async fn start(fleet: &mut Fleet, size: Size) -> Result<Self, Failure> {
        let ((events, log), mut tasks) = (mpsc::unbounded_channel(), JoinSet::new());
        let (count, begun) = (u32::try_from(fleet.nodes.len())?, Instant::now());
        for (number, node) in (0..).zip(std::mem::take(&mut fleet.nodes)) {
            // Spread over one long poll, as the calls of a real fleet are.
            sleep_until(begun + size.time(REQUESTS_LONG_POLL) * number / count).await;
            let (mut waiter, events) = (SimNode::connect(&fleet.own_target(number), number).await?, events.clone());
            waiter.certificate_pem.clone_from(&node.certificate_pem);
            let interval = if size == Size::Tiny { size.time(HEARTBEAT_INTERVAL) } else { HEARTBEAT_INTERVAL };
            tasks.spawn(async move {
                let wake = Notify::new();
                tokio::join!(
                    long_poll(waiter, number, &wake, &events),
                    run_node(node, number, interval, &wake, &events)
                )
            });
        }
        Ok(Self { tasks, log })
    }

    async fn next_event(&mut self, begun: Instant) -> Option<NodeEvent> {
        timeout_at(begun + PATIENCE, self.log.recv()).await.ok()?
    }

    /// Signs one order and follows it until each node's result is acknowledged.
    pub(crate) async fn run_order(&mut self, signer: &Signer, nodes: Vec<NodeId>) -> Result<OrderRun, Failure> {
        let count = nodes.len();
        self.follow_order(count, signer.exec(nodes).await?).await
    }

    /// Waits until this many results are acknowledged.
    pub(crate) async fn follow_order(&mut self, mut open: usize, signed: Instant) -> Result<OrderRun, Failure> {
        let mut run = OrderRun::default();
        while open > 0 {
            match self.next_event(signed).await.ok_or_else(|| format!("{open} nodes reported no result"))? {
                NodeEvent::Beat { took, .. } => run.slowest_beat = run.slowest_beat.max(took),
                NodeEvent::Delivered(at) => run.last_delivery = at - signed,
                NodeEvent::Acknowledged => open -= 1,
                NodeEvent::Failed(failure) => {
                    if run.failures < 10 {
                        eprintln!("a node failed: {failure}");
                    }
                    run.failures += 1;
                }
            }
        }
        Ok(OrderRun { last_result: signed.elapsed(), ..run })
    }

    /// Waits until every node has sent a heartbeat after `since`.
    pub(crate) async fn wait_until_online(&mut self, since: Instant) -> Result<(), Failure> {
        let mut online = BTreeSet::new();
        while online.len() < self.tasks.len() {
            let event =
                self.next_event(since).await.ok_or_else(|| format!("only {} nodes are online", online.len()))?;
            if let NodeEvent::Beat { node, at, .. } = event
                && at > since
            {
                online.insert(node);
            }
        }
        Ok(())
    }
}

/// Reports a failure, and waits as the agent would.
async fn back_off(failure: Failure, backoff: &mut Backoff, events: &Events) {
    let _ = events.send(NodeEvent::Failed(failure));
    sleep(backoff.next_delay(retry::UNREACHABLE, None)).await;
}

async fn reconnect_if_closed(node: &mut SimNode) -> Result<(), Failure> {
    if node.is_disconnected() {
        node.forget_challenge();
        node.reconnect().await?;
    }
    Ok(())
}

async fn long_poll(mut node: SimNode, number: u32, wake: &Notify, events: &Events) {
    let mut backoff = Backoff::new(u64::from(!number));
    while !events.is_closed() {
        let next = Instant::now() + CALL_GAP;
        let call = async {
            reconnect_if_closed(&mut node).await?;
            node.requests().await
        };
        match call.await {
            Ok(reply) => {
                backoff.reset();
                if reply.wake {
                    wake.notify_one();
                }
            }
            Err(failure) => back_off(failure, &mut backoff, events).await,
        }
        sleep_until(next).await;
    }
}

async fn run_node(mut node: SimNode, number: u32, interval: Duration, wake: &Notify, events: &Events) {
    let mut backoff = Backoff::new(number.into());
    let (mut pause, mut accepted, mut run) = (backoff.random_up_to(interval), None, None::<(Instant, OrderId)>);
    while !events.is_closed() {
        let _ = timeout(run.map_or(pause, |(start, _)| pause.min(start - Instant::now())), wake.notified()).await;
        accepted = accepted.or_else(|| run.take_if(|(start, _)| *start <= Instant::now()).map(|(_, run)| (run, true)));
        pause = match report_and_take_order(&mut node, number, accepted, events).await {
            Ok(delivered) => {
                backoff.reset();
                let first_run = delivered.as_ref().and_then(|order| first_run(order, &node.id));
                (accepted, run) = (delivered.map(|order| (order.id(), first_run.is_none())), first_run.or(run));
                if accepted.is_some() { FOLLOW_UP_GAP } else { backoff.with_jitter(interval) }
            }
            Err(failure) => {
                back_off(failure, &mut backoff, events).await;
                Duration::ZERO
            }
        };
    }
}

/// If the order sets a schedule, returns when this node starts its first run, and that run.
fn first_run(order: &SignedOrder, node: &NodeId) -> Option<(Instant, OrderId)> {
    let draft = Draft { head_json: order.head_json.clone(), body: order.body.clone() };
    let read = draft.parse().ok()?;
    let schedule = Schedule::of(order.id(), read.head(), read.body())?;
    let (times, now) = (&schedule.plan.times, SystemClock.now());
    let due = times.runs_after(times.from).next()?;
    let run = OrderId::from_head_json(&schedule.run(due, schedule.own_part(), vec![node.clone()]).head_json);
    Some((Instant::now() + due.since(now) + start_offset(node, times.window()), run))
}

/// Sends a heartbeat about the order that it has accepted, and its result if that is a job. Returns the next order.
async fn report_and_take_order(
    node: &mut SimNode,
    number: u32,
    accepted: Option<(OrderId, bool)>,
    events: &Events,
) -> Result<Option<Box<SignedOrder>>, Failure> {
    let begun = Instant::now();
    let delivered = send_heartbeat(node, accepted.map(|(order, _)| order), None).await?.order;
    events.send(NodeEvent::Beat { node: number, at: Instant::now(), took: begun.elapsed() })?;
    if let Some((order, true)) = accepted {
        let summary = JobSummary { exit_code: Some(0), ..JobSummary::new(JobEnd::Done, SystemClock.now()) };
        node.result(JobResult { order, summary, output: Default::default(), updates: None, log: None }).await?;
        events.send(NodeEvent::Acknowledged)?;
    }
    if delivered.is_some() {
        events.send(NodeEvent::Delivered(Instant::now()))?;
    }
    Ok(delivered)
}

/// The report of a node that needs neither bundle nor roster.
pub(crate) fn up_to_date_report() -> OrdersReport {
    // Versions follow the clock.
    const NEWEST: u64 = 1 << 52;
    OrdersReport {
        bundle_version: NEWEST,
        roster_version: NEWEST,
        freshness: None,
        outcomes: Vec::new(),
        states: None,
        checks: None,
    }
}

/// Sends one heartbeat of a node that lacks neither bundle nor roster. With `freshness`, it asks for the worker time.
pub(crate) async fn send_heartbeat(
    node: &mut SimNode,
    accepted: Option<OrderId>,
    freshness: Option<Nonce>,
) -> Result<OrdersReply, Failure> {
    let outcomes = accepted.map(|order_id| NodeOutcome { order_id, refused: None }).into_iter().collect();
    node.orders = Some(OrdersReport { freshness, outcomes, ..up_to_date_report() });
    reconnect_if_closed(node).await?;
    let mut answer = node.heartbeat().await?;
    if answer.status == hyper::StatusCode::UNAUTHORIZED {
        // Its challenge expired while the fleet was being set up.
        answer = node.heartbeat().await?;
    }
    let reply: HeartbeatReply =
        serde_json::from_slice(&answer.body).map_err(|_| String::from_utf8_lossy(&answer.body).into_owned())?;
    Ok(reply.orders.unwrap_or_default())
}
