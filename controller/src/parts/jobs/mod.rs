//! What nodes wait for and what they report: held calls, asks, and the results of jobs.
//!
//! Nothing here checks a person's role: callers show results to owners and the operator only.

pub(super) mod queries;
mod results;
mod results_queue;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_people::api::jobs::ProgressView;
use lucia_people::api::waves::RolloutView;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::Clock;
use lucia_proto::node::report::NodeCall;
use lucia_proto::node::requests::RequestsReply;
use lucia_proto::orders::OrderId;
use lucia_proto::pki::key::VerificationCode;

use super::audit::Audit;
use super::fleet::Fleet;
use super::foundation::Foundation;
use super::journal::JournalStore;
use super::long_polls::{LongPollCounts, LongPolls, OpenPoll};
use super::orders::{JobNote, Orders};
use super::packages::Packages;
use crate::lock::lock;
use crate::refusal::{Refusal, error_chain};
use crate::store::results::{ResultStore, StorageUsage};
use results_queue::ResultsQueue;

pub use results_queue::QueuedResults;

/// Held calls, asks and results.
pub struct Jobs {
    clock: Arc<dyn Clock>,
    journal: Arc<JournalStore>,
    audit: Arc<Audit>,
    fleet: Arc<Fleet>,
    orders: Arc<Orders>,
    packages: Arc<Packages>,
    long_polls: Arc<LongPolls>,
    result_store: Arc<ResultStore>,
    /// Recently audited asks, and when. Never held together with another lock.
    audited_queries: Mutex<BTreeMap<Digest, Duration>>,
    /// The jobs that nodes have named in their `requests` calls since the last tick.
    reported_running: Mutex<BTreeMap<NodeId, Vec<OrderId>>>,
    results_queue: ResultsQueue,
    /// The generation of the journal whose removed nodes have no results left.
    swept: AtomicU64,
    wakes: AtomicU64,
    stored_results: AtomicU64,
}

/// Numbers for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobCounts {
    /// `requests` calls held now.
    pub open_polls: usize,
    /// Asks open now.
    pub open_queries: usize,
    /// Wakes sent since the start.
    pub wakes: u64,
    /// Results stored since the start.
    pub results: u64,
    /// Bytes of the results on the disk.
    pub result_bytes: u64,
    /// Their limit.
    pub result_bytes_max: u64,
}

impl Jobs {
    pub(super) fn new(
        foundation: &Foundation,
        audit: Arc<Audit>,
        fleet: Arc<Fleet>,
        orders: Arc<Orders>,
        packages: Arc<Packages>,
        long_polls: Arc<LongPolls>,
        result_store: Arc<ResultStore>,
    ) -> Self {
        let Foundation { clock, journal, .. } = foundation.clone();
        let (audited_queries, reported_running, results_queue, swept, wakes, stored_results) = Default::default();
        Self {
            clock,
            journal,
            audit,
            fleet,
            orders,
            packages,
            long_polls,
            result_store,
            audited_queries,
            reported_running,
            results_queue,
            swept,
            wakes,
            stored_results,
        }
    }

    /// Verifies and holds a `requests` call, without waiting for the disk.
    pub(crate) fn open_long_poll(&self, id: &NodeId, call: &NodeCall, from: IpAddr) -> Result<OpenPoll, Refusal> {
        let report = self.fleet.verify_requests_call(id, call, from)?;
        if !report.running.is_empty() {
            lock(&self.reported_running).insert(id.clone(), report.running.to_vec());
        }
        Ok(self.long_polls.register_or_replace(report.node_id, report.start_id))
    }

    pub(crate) fn take_reply_if_ready(&self, poll: &OpenPoll) -> Option<RequestsReply> {
        // The node may have been frozen or removed while it waited.
        let Some(supported_kinds) =
            self.fleet.supported_kinds_if_current_instance(&poll.node, &poll.start).filter(|_| !poll.is_replaced())
        else {
            return Some(RequestsReply { wake: self.fleet.is_removed(&poll.node), ..RequestsReply::default() });
        };
        let (wake, unsent) = (
            self.orders.take_heartbeat_prompt(&poll.node, supported_kinds),
            self.long_polls.take_unsent_queries(&poll.node),
        );
        self.wakes.fetch_add(u64::from(wake), Ordering::Relaxed);
        (wake || !unsent.is_empty()).then(|| RequestsReply { wake, asks: unsent.into_iter().collect() })
    }

    /// A failure loses nothing, because each node says it again.
    fn record_running_jobs(&self) {
        let reported = std::mem::take(&mut *lock(&self.reported_running));
        let by_order = job_starts_by_order(reported.iter().map(|(node, running)| (node, running.as_slice())));
        let failures = by_order.iter().filter_map(|(order, notes)| self.orders.record_job_starts(*order, notes).err());
        // Every order is tried, and one failure is logged.
        if let Some(refusal) = failures.reduce(|first, _| first) {
            tracing::warn!("cannot record the start of a job: {refusal}");
        }
    }

    /// An order's progress on each node.
    ///
    /// # Errors
    /// `draft_not_found`.
    pub fn order_progress(&self, code: &VerificationCode) -> Result<ProgressView, Refusal> {
        let mut view = self.orders.order_progress(code)?;
        let ended = view.nodes.iter().filter(|node| node.summary.is_some());
        let stored = self.result_store.nodes_with_result(view.order, ended.map(|node| node.node_id.clone()));
        let journal = self.journal.snapshot();
        for node in &mut view.nodes {
            node.hostname = match journal.machine(&node.node_id) {
                Some(machine) => machine.hostname.clone(),
                None => self.fleet.with_registered(&node.node_id, |node| node.hostname.clone()),
            };
            node.has_result = stored.contains(&node.node_id) && self.fleet.contains_node(&node.node_id);
        }
        view.nodes.sort_by_cached_key(|node| node.hostname.as_ref().map(|name| natural_sort_key(name.as_str())));
        // 48 bits, which JavaScript reads exactly. Unlike a counter it survives a restart and follows the clock.
        let checksum = Digest::of(&serde_json::to_vec(&(view.state, &view.nodes, &view.wave)).unwrap_or_default());
        view.version = checksum.as_bytes().iter().take(6).fold(0, |sum, byte| (sum << 8) | u64::from(*byte));
        Ok(view)
    }

    /// A rollout, by the code of any of its waves.
    ///
    /// # Errors
    /// `draft_not_found`, also for an order that is not a wave.
    pub fn rollout_view(&self, code: &VerificationCode) -> Result<RolloutView, Refusal> {
        let (rules, orders) = self.orders.rollout_rules_and_orders(code)?;
        let waves = orders.iter().map(|id| self.orders.split_by_wave(self.order_progress(&id.verification_code())?));
        let remaining = waves.filter(|wave| !wave.as_ref().is_err_and(|refusal| refusal.code == Code::DraftNotFound));
        let code = orders.first().map_or_else(|| code.clone(), |id| id.verification_code());
        Ok(RolloutView { code, rules, waves: remaining.collect::<Result<Vec<_>, _>>()?.concat() })
    }

    /// Records which jobs are running, and deletes old results and those of removed nodes.
    pub(super) fn tick(&self) {
        self.long_polls.end_all_turns();
        self.record_running_jobs();
        if let Err(error) = self.prune_results() {
            tracing::warn!("cannot delete old results: {}", error_chain(&*error));
        }
    }

    fn prune_results(&self) -> Result<(), Failure> {
        let journal = self.journal.snapshot();
        if self.swept.load(Ordering::Relaxed) != journal.generation
            && self
                .result_store
                .prune_removed_nodes_batch(&journal.machines.iter().map(|machine| &machine.node_id).collect())?
        {
            self.swept.store(journal.generation, Ordering::Relaxed);
        }
        self.result_store.prune_by_age_and_size(self.clock.now())
    }

    pub(super) fn counts(&self) -> JobCounts {
        let LongPollCounts { open_polls, open_queries } = self.long_polls.poll_and_query_counts();
        let StorageUsage { used_bytes: result_bytes, max_bytes: result_bytes_max } =
            self.result_store.used_and_max_bytes();
        let [wakes, stored] = [&self.wakes, &self.stored_results].map(|count| count.load(Ordering::Relaxed));
        JobCounts { open_polls, open_queries, wakes, results: stored, result_bytes, result_bytes_max }
    }
}

fn job_starts_by_order<'a>(
    running: impl Iterator<Item = (&'a NodeId, &'a [OrderId])>,
) -> BTreeMap<OrderId, Vec<JobNote>> {
    let mut by_order: BTreeMap<OrderId, Vec<JobNote>> = BTreeMap::new();
    for (node, orders) in running {
        for order in orders {
            by_order.entry(*order).or_default().push(JobNote { node: node.clone(), end: None });
        }
    }
    by_order
}
