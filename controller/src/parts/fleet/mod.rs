//! The nodes: authentication with one verification per call, heartbeats, and clone detection.
//!
//! A record is loaded at the start and written back whole. Each start's last chain value (`clones::ChainState`) is only in
//! memory, so a takeover, like a restart, begins its chain again.

mod calls;
mod clones;
mod counts;
mod heartbeat;
mod instances;
mod job_calls;
mod leave;
mod nodes;
mod packages;
mod records;
mod revoked;
mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use lucia_daemon::failure::OrFailed as _;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::HEARTBEAT_FRESH;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::files::journal::Journal;
use lucia_proto::node::enrollment::IdentityRecord;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::lists::RevokedKeys;
use lucia_proto::pki::key::{Fingerprint, NodePublicKey};

use super::challenges::Challenges;
use super::foundation::Foundation;
use super::journal::{JournalStore, machine_has_name};
use crate::lock::{lock, read_lock, write_lock};
use crate::store::Database;
use crate::store::OpenError;
use crate::store::document::Document as _;
use crate::store::means::UnwrittenMeans;
use nodes::NodeRegistry;

pub(super) use calls::check_proof_syntax;
pub use counts::NodeCounts;
pub(super) use heartbeat::{AcceptedHeartbeat, CallerKind, HeartbeatCaller};
pub(super) use nodes::proof_refusal;
pub use packages::{PendingPackage, PendingPackages};
pub(super) use revoked::RevokedKeySet;
pub(super) use view::RowWithReport;
pub use view::{CertificateFacts, MachineFacts, ServerRow, Software};

/// The nodes.
///
/// Locks are taken in this order: `records`, the state of one node, then at most one of the others.
pub struct Fleet {
    clock: Arc<dyn Clock>,
    challenges: Arc<Challenges>,
    journal: Arc<JournalStore>,
    nodes: NodeRegistry,
    /// Its lock orders the writes and removals of records.
    records: Mutex<Arc<Database>>,
    /// The node whose record was written last.
    last_written: Mutex<Option<NodeId>>,
    /// Nodes that are frozen in memory but not yet in the journal.
    to_freeze: Mutex<BTreeSet<NodeId>>,
    /// Nodes with a new start that is not yet on disk, in order of arrival.
    new_starts: Mutex<VecDeque<NodeId>>,
    revoked: RwLock<RevokedKeySet>,
    /// Nodes that a signed order removes and that must still receive it. Their calls are accepted although the worker
    /// bars their keys.
    leaving: RwLock<BTreeSet<NodeId>>,
    /// The generation of the journal that `nodes` follows.
    synced_generation: AtomicU64,
    heartbeats: AtomicU64,
    /// When this controller started. Silence before that is no outage of a node.
    started_at: UnixTime,
}

impl Fleet {
    /// Reads the record of each machine in the journal.
    pub(super) fn open(foundation: &Foundation) -> Result<Self, OpenError> {
        let Foundation { clock, store, challenges, verifier, journal } = foundation.clone();
        let snapshot = journal.snapshot();
        let nodes = NodeRegistry::new(verifier);
        let mut known = load_and_prune_records(&store.database, &snapshot)?;
        let mut to_freeze = BTreeSet::new();
        for machine in snapshot.machines.iter() {
            let id = &machine.node_id;
            let key = NodePublicKey::from_pem(machine.public_key_pem.as_str()).or_failed(format!(
                "machine {id} has no usable key in the journal; run `lucia-controller doctor` to see how to restore \
                 it"
            ))?;
            let mut record = known.remove(id);
            // Records are written later than the journal, so this one may predate the decision.
            if let (Some(record), Some(decision)) = (&mut record, &machine.clone_decision)
                && record.lineage.as_ref().and_then(|lineage| lineage.decided_at) != Some(decision.at)
            {
                clones::forget_rejected_reports(record, decision);
            }
            if let Some(record) = &mut record
                && clones::reconcile_with_journal(
                    &mut record.lineage,
                    machine.frozen.as_ref(),
                    machine.clone_decision.as_ref(),
                )
            {
                to_freeze.insert(machine.node_id.clone());
            }
            nodes.add_if_absent(key, record, machine.phase == MachinePhase::Managed);
            if let Some(known) = nodes.get(&machine.node_id) {
                lock(&known.state).set_name_from_journal(Some(machine));
            }
        }
        Ok(Self {
            started_at: clock.now(),
            clock,
            challenges,
            journal,
            nodes,
            records: Mutex::new(Arc::clone(&store.database)),
            last_written: Mutex::default(),
            to_freeze: Mutex::new(to_freeze),
            new_starts: Mutex::default(),
            revoked: RwLock::new(RevokedKeySet::Stored(Vec::new())),
            leaving: RwLock::default(),
            synced_generation: AtomicU64::new(0),
            heartbeats: AtomicU64::new(0),
        })
    }

    /// Whether this node exists, so that an order may still reach it.
    pub(super) fn contains_node(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some()
    }

    pub(super) fn last_seen(&self, id: &NodeId) -> Option<UnixTime> {
        self.nodes.get(id).and_then(|known| lock(&known.state).record.as_ref()?.last_seen_at)
    }

    /// Whether this node has left, or has been silent for two minutes while this controller ran.
    pub(super) fn is_offline(&self, id: &NodeId, now: UnixTime) -> bool {
        self.has_left(id)
            || now.since(self.last_seen(id).unwrap_or(UnixTime::EPOCH).max(self.started_at)) >= HEARTBEAT_FRESH
    }

    pub(super) const fn started_at(&self) -> UnixTime {
        self.started_at
    }

    pub(super) fn is_frozen(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some_and(|known| lock(&known.state).is_frozen())
    }

    pub(super) fn has_left(&self, id: &NodeId) -> bool {
        let (journal, known) = (self.journal.snapshot(), self.nodes.get(id));
        journal.machine(id).zip(known).is_some_and(|(row, known)| lock(&known.state).has_left(row))
    }

    /// Reads or takes the means of this node that are not on disk yet.
    pub(super) fn with_unwritten_means<T>(&self, id: &NodeId, f: impl FnOnce(&mut UnwrittenMeans) -> T) -> Option<T> {
        self.nodes.get(id).map(|known| f(&mut lock(&known.state).means))
    }

    /// Returns the next nodes after `last`, enough to cover the fleet in `ticks_per_round` calls.
    pub(super) fn next_node_batch(&self, last: Option<&NodeId>, ticks_per_round: usize) -> Vec<NodeId> {
        self.nodes
            .next_batch_wrapping(last, self.nodes.len().div_ceil(ticks_per_round))
            .into_iter()
            .map(|(id, _)| id)
            .collect()
    }

    pub(super) fn add_machine_if_absent(&self, key: NodePublicKey) {
        self.nodes.add_if_absent(key, None, false);
    }

    pub(super) fn count_nodes_by_state(&self) -> NodeCounts {
        let (now, journal) = (self.clock.now(), self.journal.snapshot());
        let mut counts = NodeCounts::default();
        for machine in journal.machines.iter().filter(|machine| machine.phase == MachinePhase::Managed) {
            if let Some(known) = self.nodes.get(&machine.node_id) {
                let refused = self.is_locked_out_by_revocation(&machine.node_id);
                counts.count_node(&lock(&known.state), machine, refused, now);
            }
        }
        counts
    }

    /// Forgets a machine. A call in progress then finds it without a record.
    pub(super) fn forget_machine(&self, id: &NodeId) {
        self.nodes.remove(id);
    }

    /// Heartbeats accepted since the start.
    pub(super) fn accepted_heartbeat_count(&self) -> u64 {
        self.heartbeats.load(Ordering::Relaxed)
    }

    pub(super) fn set_revoked_keys(&self, keys: RevokedKeySet) {
        *write_lock(&self.revoked) = keys;
    }

    /// The list of barred keys that was verified last.
    pub(super) fn verified_revocations(&self) -> Option<Arc<RevokedKeys>> {
        read_lock(&self.revoked).verified_list()
    }

    /// Sets the nodes that are being removed by a signed order that has not ended.
    pub(super) fn set_pending_removals(&self, nodes: BTreeSet<NodeId>) {
        *write_lock(&self.leaving) = nodes;
    }

    pub(super) fn is_key_revoked(&self, key: &Fingerprint) -> bool {
        read_lock(&self.revoked).contains(key)
    }

    /// Whether this node is refused regardless of the journal: the worker bars its key, and it has no removal order
    /// left to receive.
    pub(super) fn is_locked_out_by_revocation(&self, id: &NodeId) -> bool {
        let key = self.nodes.get(id).map(|known| known.key.fingerprint());
        key.is_some_and(|key| self.is_key_revoked(&key)) && !read_lock(&self.leaving).contains(id)
    }

    /// Whether this node is frozen, may still call, and has not had two minutes since the start to fetch revocations.
    pub(super) fn may_await_revocations(&self, id: &NodeId) -> bool {
        self.is_frozen(id)
            && !self.is_locked_out_by_revocation(id)
            && self.clock.now().since(self.started_at) < HEARTBEAT_FRESH
    }

    /// Whether this node's next accepted heartbeat writes the journal, and so blocks on the disk.
    pub fn next_heartbeat_writes_journal(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some_and(|known| {
            let state = lock(&known.state);
            state.record.is_some() && (!state.managed || state.pending_rename().is_some())
        })
    }

    /// Returns the addresses that nodes last called from, according to their records.
    pub fn node_addresses(&self) -> Vec<IpAddr> {
        let nodes = self.nodes.all();
        nodes.iter().filter_map(|(_, node)| lock(&node.state).record.as_ref()?.address).collect()
    }

    pub(super) fn forget_removed_machines(&self) {
        let generation = self.journal.snapshot().generation;
        // Nothing to do if the journal is unchanged.
        if self.synced_generation.swap(generation, Ordering::Relaxed) == generation {
            return;
        }
        // In this order, or a machine that is discovered meanwhile would look removed.
        let known = self.nodes.all();
        let journal = self.journal.snapshot();
        let node_ids: BTreeSet<&NodeId> = journal.machines.iter().map(|machine| &machine.node_id).collect();
        known.iter().filter(|(id, _)| !node_ids.contains(id)).for_each(|(id, _)| self.nodes.remove(id));
    }
}

/// Loads the records of the journal's machines. A record that the journal does not know is left from a crashed removal,
/// and one of another installation from a crashed approval. Neither may be inherited.
fn load_and_prune_records(
    database: &Database,
    journal: &Journal,
) -> Result<BTreeMap<NodeId, IdentityRecord>, OpenError> {
    let mut loaded = BTreeMap::new();
    let stored = IdentityRecord::load_all(&mut database.reader())?;
    for (_, record) in stored {
        let known = journal.machine(&record.node_id).is_some_and(|machine| {
            machine.fingerprint == record.public_key_fingerprint
                && machine.task_id.as_ref() == Some(&record.task_id)
                && machine_has_name(machine, &record.hostname)
        });
        if known {
            loaded.insert(record.node_id.clone(), record);
        } else {
            tracing::warn!(node = %record.node_id, "deleted the record of a removed node");
            database.commit(vec![IdentityRecord::KIND.delete(&record.node_id)])?;
        }
    }
    Ok(loaded)
}
