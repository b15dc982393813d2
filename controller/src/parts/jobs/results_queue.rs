//! The `results` calls that wait for a commit.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use lucia_proto::base::ids::NodeId;
use lucia_proto::node::results::ResultsBody;

use crate::lock::lock;
use crate::refusal::Refusal;

/// Bytes at which a batch is full, so that its commit is far shorter than the lease.
const BATCH_BYTES: usize = 4 << 20;
/// What a result or a start counts for, besides its bytes. This bounds the rows of a batch too.
const ENTRY_BYTES: usize = 2048;

/// A verified `results` call. It leaves the queue when it is dropped.
#[derive(Debug)]
pub struct QueuedResults {
    pub(super) node: NodeId,
    pub(super) body: ResultsBody,
    /// Its share of [`BATCH_BYTES`].
    bytes: usize,
    outcome: OnceLock<Result<(), Refusal>>,
}

impl QueuedResults {
    /// Returns `None` while it waits. `Ok` means that each result is durable, or is not one that an order waits for.
    pub fn outcome(&self) -> Option<Result<(), Refusal>> {
        self.outcome.get().cloned()
    }

    pub(super) fn finish(&self, outcome: Result<(), Refusal>) {
        let _ = self.outcome.set(outcome);
    }
}

/// Oldest first. No other lock is taken while its own is held.
#[derive(Default)]
pub(super) struct ResultsQueue(Mutex<VecDeque<Weak<QueuedResults>>>);

impl ResultsQueue {
    /// Queues a call whose body was sent as `length` bytes. One with nothing to store is finished at once.
    pub(super) fn push(&self, node: NodeId, body: ResultsBody, length: usize) -> Arc<QueuedResults> {
        let entries = body.running.len() + body.results.len();
        let call =
            Arc::new(QueuedResults { node, body, bytes: length + entries * ENTRY_BYTES, outcome: OnceLock::new() });
        if entries == 0 {
            call.finish(Ok(()));
        } else {
            lock(&self.0).push_back(Arc::downgrade(&call));
        }
        call
    }

    pub(super) fn take_batch(&self) -> Vec<Arc<QueuedResults>> {
        let (mut queue, mut batch, mut bytes) = (lock(&self.0), Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(next) = queue.pop_front()
        {
            batch.extend(next.upgrade().inspect(|call| bytes += call.bytes));
        }
        batch
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::ids::StartId;
    use lucia_proto::base::limits::RESULTS_CALL_MAX;
    use lucia_proto::orders::OrderId;

    use super::*;

    #[test]
    fn batches_are_bounded_and_lose_no_call() {
        let (running, (results, answers)) = ([OrderId::from_head_json("{}")].into_iter().collect(), Default::default());
        let body = ResultsBody { start_id: StartId::from_random([1; 16]), running, results, answers, packages: None };
        for (length, batch) in [(0, 2048), (RESULTS_CALL_MAX, 26)] {
            let queue = ResultsQueue::default();
            let push = |_| queue.push("0".repeat(32).parse().unwrap(), body.clone(), length);
            let _waiting: Vec<_> = (0..=batch).map(push).collect();
            assert_eq!([(); 3].map(|()| queue.take_batch().len()), [batch, 1, 0]);
        }
    }
}
