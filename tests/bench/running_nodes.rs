//! Running nodes: each sends a heartbeat at an interval with its own jitter, and backs off as the agent does,
//! whatever happens to the controller.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::StatusCode;
use lucia_agent::client::retry;
use lucia_daemon::backoff::Backoff;
use lucia_tests::sim::{Failure, SimNode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// One heartbeat attempt.
#[derive(Clone, Copy)]
pub(crate) struct Beat {
    /// The node's number.
    pub(crate) node: usize,
    /// When its answer came.
    pub(crate) at: Instant,
    /// From signing to its answer.
    pub(crate) took: Duration,
    /// Whether it was accepted.
    pub(crate) accepted: bool,
}

/// Running nodes and their heartbeats.
pub(crate) struct RunningNodes {
    nodes: JoinSet<SimNode>,
    log: Arc<Mutex<Vec<Beat>>>,
    end: Instant,
}

impl RunningNodes {
    /// Runs `nodes` for `time`, with a heartbeat every `interval`.
    pub(crate) fn start(nodes: Vec<SimNode>, interval: Duration, time: Duration) -> Self {
        let (log, end) = (Arc::default(), Instant::now() + time);
        let mut living = JoinSet::new();
        for (number, node) in nodes.into_iter().enumerate() {
            living.spawn(run_node(number, node, Arc::clone(&log), interval, end));
        }
        Self { nodes: living, log, end }
    }

    /// Returns the heartbeats so far.
    pub(crate) fn beats(&self) -> Vec<Beat> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for the end, and returns the nodes and all their heartbeats.
    pub(crate) async fn join(mut self) -> Result<(Vec<SimNode>, Vec<Beat>), Failure> {
        sleep_until(self.end).await;
        let mut nodes = Vec::new();
        while let Some(node) = self.nodes.join_next().await {
            nodes.push(node?);
        }
        let beats = self.beats();
        Ok((nodes, beats))
    }
}

async fn run_node(
    number: usize,
    mut node: SimNode,
    log: Arc<Mutex<Vec<Beat>>>,
    interval: Duration,
    end: Instant,
) -> SimNode {
    let mut backoff = Backoff::new(u64::try_from(number).unwrap_or_default());
    let mut pause = backoff.random_up_to(interval);
    while Instant::now() + pause < end {
        sleep(pause).await;
        let begun = Instant::now();
        let accepted = send_heartbeat(&mut node).await.is_ok_and(|status| status.is_success());
        let at = Instant::now();
        let beat = Beat { node: number, at, took: at - begun, accepted };
        log.lock().unwrap_or_else(PoisonError::into_inner).push(beat);
        pause = if accepted {
            backoff.reset();
            backoff.with_jitter(interval)
        } else {
            backoff.next_delay(retry::UNREACHABLE, None)
        };
    }
    node
}

/// Sends one heartbeat. Reconnects if the connection was closed, and retries once if the challenge is refused.
pub(crate) async fn send_heartbeat(node: &mut SimNode) -> Result<StatusCode, Failure> {
    if node.is_disconnected() {
        node.forget_challenge();
        node.reconnect().await?;
    }
    let answer = node.heartbeat().await?;
    let again = answer.status == StatusCode::UNAUTHORIZED;
    Ok(if again { node.heartbeat().await?.status } else { answer.status })
}
