//! Orders: drafted and signed by people, delivered to the worker and to nodes, and their outcomes.
//!
//! Each order has one row, and the delivery queues are in memory.

mod book;
mod check_views;
mod checks;
mod copies;
mod delivery;
mod dispatch;
mod drafts;
mod eviction;
mod former_signers;
mod job_note;
mod job_periods;
mod jobs;
mod progress;
mod reboots;
mod rights;
mod runs;
mod schedule_views;
mod schedules;
mod stack_views;
mod stacks;
mod state_views;
mod states;
#[cfg(test)]
mod tests;
mod transfers;
mod wave_gate;
mod waves;
mod worker_time;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::Clock;
use lucia_proto::files::owner_queue::OwnerFile;
use lucia_proto::orders::OrderId;
use tokio::sync::{Notify, watch};

use super::audit::Audit;
use super::fleet::Fleet;
use super::foundation::Foundation;
use super::journal::JournalStore;
use super::labels::FleetLabels;
use super::long_polls::LongPolls;
use super::people::People;
use super::verifier::Verifier;
use crate::bridge::owners::OwnerQueue;
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::OpenError;
use crate::store::copies::CopyStore;
use crate::store::files::{FileStore, STORE_BYTES_MAX};
use crate::store::results::ResultStore;
use crate::store::table::{CachedTable, StatesRow};
use book::OrderBook;
use checks::ActiveCheck;
use delivery::{DeliveryState, OwnerQuery};
use schedules::ScheduleMemo;
use states::NodeReports;

pub(super) use job_note::{JobNote, ReportedJobEnd};
pub(super) use job_periods::JobPeriod;
pub(super) use reboots::RebootJob;

/// Orders and their delivery.
///
/// Locks are taken in this order: `book`, before any lock of the parts below, then `worker_queued`. `delivery`, `states`, `schedule_memo` and `active_checks` come last,
/// and are never held together or during a write.
pub struct Orders {
    clock: Arc<dyn Clock>,
    verifier: Arc<Verifier>,
    journal: Arc<JournalStore>,
    audit: Arc<Audit>,
    fleet: Arc<Fleet>,
    people: Arc<People>,
    labels: Arc<FleetLabels>,
    queue: Arc<OwnerQueue>,
    book: Mutex<OrderBook>,
    /// Its own lock comes after `book`.
    files: FileStore,
    /// Likewise.
    copies: CopyStore,
    /// When replaced revisions were last looked for.
    swept_period: Mutex<u64>,
    /// Orders in the worker's queue.
    worker_queued: Mutex<BTreeSet<OrderId>>,
    delivery: Mutex<DeliveryState>,
    states: Mutex<NodeReports>,
    schedule_memo: Mutex<ScheduleMemo>,
    active_checks: Mutex<Vec<Arc<ActiveCheck>>>,
    state_rows: Mutex<CachedTable<StatesRow>>,
    /// Owners' open requests for the worker time.
    owner_queries: Mutex<BTreeMap<NodeId, OwnerQuery>>,
    changes: watch::Sender<u64>,
    /// Signaled when a wave may be able to start before the next tick.
    waves_due: Notify,
}

/// The parts that [`Orders`] calls, besides the [`Foundation`].
pub(super) struct PartsBelowOrders {
    pub(super) audit: Arc<Audit>,
    pub(super) fleet: Arc<Fleet>,
    pub(super) people: Arc<People>,
    pub(super) labels: Arc<FleetLabels>,
    pub(super) long_polls: Arc<LongPolls>,
}

impl Orders {
    /// Loads every order, and finds those that are in the worker's queue.
    pub(super) fn open(
        foundation: &Foundation,
        below: PartsBelowOrders,
        queue: Arc<OwnerQueue>,
        archive: Arc<ResultStore>,
        copies_dir: PathBuf,
    ) -> Result<Self, OpenError> {
        let Foundation { clock, store, verifier, journal, .. } = foundation.clone();
        let PartsBelowOrders { audit, fleet, people, labels, long_polls } = below;
        let worker_queued = Mutex::new(recover_queued_orders(&queue).map_err(OpenError::Write)?);
        let book = Mutex::new(OrderBook::open(&store, archive)?);
        let (state_rows, files) = (CachedTable::open(&store)?, FileStore::open(&store, STORE_BYTES_MAX)?);
        let delivery = Mutex::new(DeliveryState::new(long_polls));
        let changes = lock(&book).changes.clone();
        let copy_store = CopyStore::open(copies_dir, clock.now());
        let orders = Self {
            clock,
            verifier,
            journal,
            audit,
            fleet,
            people,
            labels,
            queue,
            book,
            files,
            copies: copy_store,
            swept_period: Mutex::default(),
            worker_queued,
            delivery,
            states: Mutex::new(NodeReports::new(state_rows.rows())),
            schedule_memo: Mutex::default(),
            active_checks: Mutex::default(),
            state_rows: Mutex::new(state_rows),
            owner_queries: Mutex::default(),
            changes,
            waves_due: Notify::new(),
        };
        orders.rebuild_delivery_index(&lock(&orders.book));
        Ok(orders)
    }

    /// A number that rises whenever an order or a node's report changes.
    pub(crate) fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Runs periodic work: writes what nodes and the worker reported, and prepares what they receive next.
    pub(super) fn tick(&self) {
        self.update_delivered_trust();
        self.advance_orders();
        self.save_verdicts();
        self.save_reports();
        self.withdraw_abandoned_owner_queries();
        self.files.discard_idle_uploads(self.clock.now());
        self.delete_unused_revisions();
        self.delete_ended_copies();
        self.advance_schedules();
        self.start_due_waves();
    }

    /// Waits until [`Self::start_due_waves`] may have work.
    pub(crate) async fn wait_for_due_waves(&self) {
        self.waves_due.notified().await;
    }

    /// Blocks on the database.
    pub(crate) fn start_due_waves(&self) {
        self.advance_waves(&mut lock(&self.book), self.clock.now());
    }

    /// Updates the bundle and roster that nodes receive.
    pub(super) fn update_delivered_trust(&self) {
        let trust = self.people.current_trust();
        lock(&self.delivery).set_trust_if_changed(trust);
    }
}

/// Returns the orders queued before the start. Questions and claims are deleted, since their senders ask again.
fn recover_queued_orders(queue: &OwnerQueue) -> Result<BTreeSet<OrderId>, Refusal> {
    let (mut worker_queued, mut withdrawn) = (BTreeSet::new(), Vec::new());
    for file in queue.list_requests()? {
        match &file {
            OwnerFile::Order(id) => {
                worker_queued.insert(*id);
            }
            OwnerFile::Freshness(_) | OwnerFile::Claim(_) | OwnerFile::Provisioning(_) => withdrawn.push(file),
            OwnerFile::Application(_) | OwnerFile::Removal(_) | OwnerFile::AuditHead => {}
        }
    }
    queue.update_requests(Vec::new(), &withdrawn)?;
    Ok(worker_queued)
}
