//! The nodes' usage over days. A heartbeat only adds to sums in memory; the ticks write them, one node after another.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_people::api::history::{HistoryPoint, HistoryView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::SAMPLES_AGE_MAX;
use lucia_proto::base::time::{Clock, UnixTime};

use super::fleet::Fleet;
use super::foundation::Foundation;
use super::journal::JournalStore;
use crate::lock::lock;
use crate::refusal::{Refusal, error_chain};
use crate::store::history::{DAY, HistoryStore, NodeHistory};
use crate::store::means::{Outage, STEP, downsample};
use crate::store::results::DELETED_AT_ONCE;

/// A tick writes one node, or as many as it takes to reach every node within this many ticks.
const ROUND_TICKS: usize = 3000;
/// The most that a stop spends on history, because systemd is waiting.
const FLUSH_MAX: Duration = Duration::from_secs(5);
/// Nodes in one commit at a stop.
const FLUSHED_AT_ONCE: usize = 128;

/// The history of all nodes.
pub struct UsageHistory {
    clock: Arc<dyn Clock>,
    journal: Arc<JournalStore>,
    fleet: Arc<Fleet>,
    keep_days: u64,
    started_at: UnixTime,
    /// Held while means move from memory to the database, so that a reader finds them in one of the two.
    rows: Mutex<HistoryStore>,
    /// The node whose turn was last. Taken before `rows`.
    last: Mutex<Option<NodeId>>,
    /// The generation of the journal whose removed nodes have no history left.
    swept: AtomicU64,
    failures: AtomicU64,
}

impl UsageHistory {
    pub(super) fn new(foundation: &Foundation, fleet: Arc<Fleet>, keep_days: u64) -> Self {
        let Foundation { clock, store, journal, .. } = foundation.clone();
        let (rows, (last, swept, failures)) =
            (Mutex::new(HistoryStore::new(Arc::clone(&store.database))), Default::default());
        Self { started_at: clock.now(), clock, journal, fleet, keep_days, rows, last, swept, failures }
    }

    /// A node's usage since `after`, by default for the last 24 hours, in at most `limit` points.
    ///
    /// # Errors
    /// `unknown_node`; `persistence_failed` if its rows cannot be read.
    pub fn view(&self, node: &NodeId, after: Option<UnixTime>, limit: usize) -> Result<HistoryView, Refusal> {
        let (server_time, keep_days) = (self.clock.now(), self.keep_days);
        let now = server_time.secs();
        let after =
            after.map_or_else(|| now.saturating_sub(DAY), UnixTime::secs).max(self.retention_cutoff_secs()).min(now);
        let rows = lock(&self.rows);
        let (mut means, unwritten) = self
            .fleet
            .with_unwritten_means(node, |means| (means.all_means(), means.all_named_means()))
            .ok_or_else(|| Refusal::unknown_node(node))?;
        means.extend(rows.read(node, after).map_err(Refusal::file_unreadable)?.means);
        let mut named = rows.read_named(node, after).map_err(Refusal::file_unreadable)?;
        drop(rows);
        named.merge(&unwritten, &(0..=u32::MAX));
        let from = (after / STEP + 1) * STEP;
        let step_seconds = (now / STEP - after / STEP).div_ceil(limit.max(1) as u64).max(1) * STEP;
        let points = downsample(&means, from..=now, step_seconds);
        let (disks, containers) = named.into_views(&(from..=now), step_seconds);
        let (from, containers) =
            (UnixTime::from_secs(from), Some(containers).filter(|containers| containers.count > 0));
        Ok(HistoryView { server_time, from, step_seconds, keep_days, points, disks, containers })
    }

    /// The means of the last hour for which no samples are left, because those do not survive a restart.
    pub(crate) fn last_hour_before_start(&self, node: &NodeId) -> Vec<HistoryPoint> {
        let from = self.clock.now().minus(SAMPLES_AGE_MAX);
        if from >= self.started_at {
            return Vec::new();
        }
        // What is still in memory was measured since the start.
        let stored = lock(&self.rows).read(node, from.secs()).map(|history| history.means).unwrap_or_default();
        downsample(&stored, (from.secs() / STEP + 1) * STEP..=self.started_at.secs(), STEP)
    }

    /// When a node was offline and came back, oldest first. A failure to read is reported by [`Self::view`].
    pub(crate) fn outages(&self, node: &NodeId) -> Vec<Outage> {
        let rows = lock(&self.rows);
        let mut outages =
            rows.read(node, self.retention_cutoff_secs()).map(|history| history.outages).unwrap_or_default();
        outages.extend(self.fleet.with_unwritten_means(node, |means| means.outages.clone()).unwrap_or_default());
        outages
            .retain(|outage| (self.retention_cutoff_secs()..=self.clock.now().secs()).contains(&outage.until.secs()));
        outages
    }

    fn retention_cutoff_secs(&self) -> u64 {
        self.clock.now().secs().saturating_sub(self.keep_days * DAY)
    }

    /// Writes the means of the nodes whose turn it is, and deletes the history of removed nodes or passes it to their successors.
    pub fn tick(&self) {
        self.count_and_log_failure(self.delete_history_of_removed_nodes());
        let mut last = lock(&self.last);
        let nodes = self.fleet.next_node_batch(last.as_ref(), ROUND_TICKS);
        self.flush_means(&nodes, Some(self.clock.now()));
        *last = nodes.last().cloned();
    }

    /// Writes all means before a stop, starting with the nodes that have waited longest.
    pub(super) fn flush(&self) {
        let until = self.clock.since_boot().saturating_add(FLUSH_MAX);
        let nodes = self.fleet.next_node_batch(lock(&self.last).as_ref(), 1);
        for nodes in nodes.chunks(FLUSHED_AT_ONCE).take_while(|_| self.clock.since_boot() < until) {
            self.flush_means(nodes, None);
        }
    }

    fn flush_means(&self, nodes: &[NodeId], now: Option<UnixTime>) {
        let mut rows = lock(&self.rows);
        let take_finished = |node: &NodeId| {
            let (means, named, outages) = self.fleet.with_unwritten_means(node, |means| means.take_finished(now))?;
            (self.keep_days > 0 && !means.is_empty()).then(|| NodeHistory { node: node.clone(), means, named, outages })
        };
        let additions: Vec<_> = nodes.iter().filter_map(take_finished).collect();
        self.count_and_log_failure(rows.append_and_trim(&additions, self.retention_cutoff_secs()));
    }

    fn delete_history_of_removed_nodes(&self) -> Result<(), Failure> {
        let journal = self.journal.snapshot();
        if self.swept.load(Ordering::Relaxed) == journal.generation {
            return Ok(());
        }
        let mut rows = lock(&self.rows);
        let gone =
            rows.nodes_with_history()?.iter().filter(|node| self.keep_days == 0 || journal.machine(node).is_none());
        let gone: Vec<NodeId> = gone.take(DELETED_AT_ONCE).cloned().collect();
        for (node, successor) in gone.iter().filter_map(|node| Some((node, self.fleet.successor(node)?))) {
            // After a crash before the removal below, the successor has these means twice, which changes no average.
            let named = rows.read_named(node, self.retention_cutoff_secs())?;
            let history = NodeHistory { node: successor, named, ..rows.read(node, self.retention_cutoff_secs())? };
            if self.keep_days > 0 && journal.machine(&history.node).is_some() {
                rows.append_and_trim(&[history], self.retention_cutoff_secs())?;
            }
        }
        rows.remove(&gone)?;
        if gone.len() < DELETED_AT_ONCE {
            self.swept.store(journal.generation, Ordering::Relaxed);
        }
        Ok(())
    }

    /// A full disk fails every tick, so failures are logged less and less often.
    fn count_and_log_failure(&self, result: Result<(), Failure>) {
        let Err(error) = result else { return };
        let failures = self.failures.fetch_add(1, Ordering::Relaxed) + 1;
        if failures.is_power_of_two() {
            tracing::warn!(failures, "cannot save the nodes' history: {}", error_chain(&*error));
        }
    }

    pub(super) fn write_failure_count(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }
}
