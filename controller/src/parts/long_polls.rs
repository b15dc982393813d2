//! Nodes that wait in a held `requests` call, and the asks that wait for them. All of it is in memory.
//!
//! Each entry belongs to a guard in the future of its call, so a caller who hangs up leaves nothing behind.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, RequestId, StartId};
use lucia_proto::base::limits::{QUERIES_MAX, REQUESTS_LONG_POLL, REQUESTS_LONG_POLL_MAX};
use lucia_proto::node::queries::{Query, QueryAnswer};
use tokio::sync::{Notify, oneshot};

use crate::lock::lock;
use crate::refusal::Refusal;

/// Beyond this many waiting nodes, fewer calls matter more than a proxy with a short timeout.
const LARGE_FLEET: usize = 1000;

/// Nodes that were woken and have not sent their heartbeat yet.
const WOKEN_MAX: usize = 256;

#[derive(Debug, Default)]
struct WakeTurns {
    waiting: VecDeque<NodeId>,
    woken: BTreeSet<NodeId>,
}

/// No other lock is taken while one of these is held, except `calls` after `turns`.
#[derive(Debug, Default)]
pub(crate) struct LongPolls {
    calls: Mutex<BTreeMap<NodeId, Arc<Notify>>>,
    queries: Mutex<BTreeMap<NodeId, Vec<OpenQuery>>>,
    turns: Mutex<WakeTurns>,
}

#[derive(Debug)]
struct OpenQuery {
    id: RequestId,
    unsent: Option<Query>,
    reply_to: Option<oneshot::Sender<QueryAnswer>>,
}

/// A node's held call.
#[derive(Debug)]
pub(crate) struct OpenPoll {
    long_polls: Arc<LongPolls>,
    notify: Arc<Notify>,
    pub(super) node: NodeId,
    pub(super) start: StartId,
    /// After this long it gets an empty reply.
    pub(crate) max_wait: Duration,
}

/// An ask whose answer is awaited.
#[derive(Debug)]
pub(crate) struct QueryTicket {
    long_polls: Arc<LongPolls>,
    node: NodeId,
    id: RequestId,
    pub(crate) answer: oneshot::Receiver<QueryAnswer>,
}

pub(super) struct LongPollCounts {
    pub(super) open_polls: usize,
    pub(super) open_queries: usize,
}

impl LongPolls {
    /// Holds a call in place of the node's previous one.
    pub(super) fn register_or_replace(self: &Arc<Self>, node: NodeId, start: StartId) -> OpenPoll {
        let notify = Arc::new(Notify::new());
        let mut calls = lock(&self.calls);
        if let Some(previous) = calls.insert(node.clone(), Arc::clone(&notify)) {
            previous.notify_one();
        }
        let max_wait = if calls.len() > LARGE_FLEET { REQUESTS_LONG_POLL_MAX } else { REQUESTS_LONG_POLL };
        OpenPoll { long_polls: Arc::clone(self), notify, node, start, max_wait }
    }

    /// Makes the node's held call check whether it has a reply now. Returns whether it has such a call.
    pub(super) fn wake(&self, node: &NodeId) -> bool {
        lock(&self.calls).get(node).inspect(|notify| notify.notify_one()).is_some()
    }

    /// Like [`Self::wake`], but only a few hundred nodes at a time, so that no heartbeat waits behind a whole fleet's.
    pub(super) fn wake_in_turn(&self, node: &NodeId) {
        let mut turns = lock(&self.turns);
        turns.waiting.push_back(node.clone());
        self.start_turns(&mut turns);
    }

    /// Ends the turn of a node that has sent its heartbeat.
    pub(super) fn end_turn(&self, node: &NodeId) {
        let mut turns = lock(&self.turns);
        if turns.woken.remove(node) {
            self.start_turns(&mut turns);
        }
    }

    /// Ends every turn, so that nodes which do not answer delay the others by one tick at most.
    pub(super) fn end_all_turns(&self) {
        let mut turns = lock(&self.turns);
        turns.woken.clear();
        self.start_turns(&mut turns);
    }

    fn start_turns(&self, turns: &mut WakeTurns) {
        while turns.woken.len() < WOKEN_MAX
            && let Some(node) = turns.waiting.pop_front()
        {
            if self.wake(&node) {
                turns.woken.insert(node);
            }
        }
    }

    pub(super) fn send_query(self: &Arc<Self>, node: &NodeId, query: Query) -> Result<QueryTicket, Refusal> {
        let (id, (reply_to, answer)) = (query.id.clone(), oneshot::channel());
        let mut queries = lock(&self.queries);
        let open = queries.entry(node.clone()).or_default();
        if open.len() >= QUERIES_MAX {
            let message = format!("The node already has {QUERIES_MAX} open queries. Try again in a few seconds.");
            return Err(Refusal::new(Code::TooManyRequests, message));
        }
        open.push(OpenQuery { id: id.clone(), unsent: Some(query), reply_to: Some(reply_to) });
        drop(queries);
        self.wake(node);
        Ok(QueryTicket { long_polls: Arc::clone(self), node: node.clone(), id, answer })
    }

    /// Each ask is sent once.
    pub(super) fn take_unsent_queries(&self, node: &NodeId) -> Vec<Query> {
        lock(&self.queries).get_mut(node).into_iter().flatten().filter_map(|open| open.unsent.take()).collect()
    }

    /// Passes an answer on, if this node was asked.
    pub(super) fn deliver_answer(&self, node: &NodeId, answer: &QueryAnswer) {
        let mut queries = lock(&self.queries);
        let open = queries.get_mut(node).into_iter().flatten().find(|open| open.id == answer.id);
        if let Some(reply_to) = open.and_then(|open| open.reply_to.take()) {
            // The asker may have hung up.
            let _ = reply_to.send(answer.clone());
        }
    }

    pub(super) fn poll_and_query_counts(&self) -> LongPollCounts {
        let open_polls = lock(&self.calls).len();
        LongPollCounts { open_polls, open_queries: lock(&self.queries).values().map(Vec::len).sum() }
    }
}

impl OpenPoll {
    /// Waits for a ring. One that came since the last wait counts too, so none is lost.
    pub(crate) async fn wait_for_wake(&self) {
        self.notify.notified().await;
    }

    pub(super) fn is_replaced(&self) -> bool {
        !self.is_registered_in(&lock(&self.long_polls.calls))
    }

    fn is_registered_in(&self, polls: &BTreeMap<NodeId, Arc<Notify>>) -> bool {
        polls.get(&self.node).is_some_and(|notify| Arc::ptr_eq(notify, &self.notify))
    }
}

impl Drop for OpenPoll {
    fn drop(&mut self) {
        let mut calls = lock(&self.long_polls.calls);
        if self.is_registered_in(&calls) {
            calls.remove(&self.node);
        }
    }
}

impl Drop for QueryTicket {
    fn drop(&mut self) {
        let mut queries = lock(&self.long_polls.queries);
        let Some(open) = queries.get_mut(&self.node) else { return };
        open.retain(|open| open.id != self.id);
        if open.is_empty() {
            queries.remove(&self.node);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use lucia_proto::base::limits::HEARTBEAT_INTERVAL;

    use super::*;

    #[test]
    fn large_fleet_waits_longer_than_between_heartbeats() {
        let long_polls = Arc::new(LongPolls::default());
        let open = |number: usize| {
            long_polls.register_or_replace(format!("{number:032x}").parse().unwrap(), StartId::from_random([7; 16]))
        };
        let polls: Vec<OpenPoll> = (0..1000).map(open).collect();
        assert!(polls.iter().all(|poll| poll.max_wait == Duration::from_secs(25)));
        assert!((HEARTBEAT_INTERVAL..=Duration::from_secs(35)).contains(&open(1000).max_wait));
    }

    #[test]
    fn large_fleet_is_woken_in_turns() {
        let polls = Arc::new(LongPolls::default());
        let node = |number: usize| format!("{number:032x}").parse::<NodeId>().unwrap();
        // The first hundred are offline, and take no turn.
        let open =
            Vec::from_iter((100..1000).map(|at| polls.register_or_replace(node(at), "a".repeat(32).parse().unwrap())));
        let is_woken =
            |poll: &&OpenPoll| pin!(poll.wait_for_wake()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
        let newly_woken = || open.iter().filter(is_woken).count();
        (0..1000).for_each(|at| polls.wake_in_turn(&node(at)));
        assert_eq!(newly_woken(), WOKEN_MAX);
        (90..110).for_each(|at| polls.end_turn(&node(at)));
        assert_eq!(newly_woken(), 10);
        polls.end_all_turns();
        assert_eq!(newly_woken(), WOKEN_MAX);
    }
}
