//! The nodes, as the register has them: authentication with one verification per call, heartbeats, and clone detection.
//!
//! A record is loaded at the start and written back whole. Each start's last chain value (`clones::ChainState`) is only in
//! memory, so a takeover, like a restart, begins its chain again.

mod calls;
mod clones;
mod counts;
mod followed;
mod heartbeat;
mod instances;
mod job_calls;
mod leave;
mod nodes;
mod packages;
mod records;
mod register;
mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use crate::store::audited::Store;
use lucia_daemon::failure::OrFailed as _;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::files::journal::Journal;
use lucia_proto::node::enrollment::IdentityRecord;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::pki::key::NodePublicKey;
use lucia_proto::register::VerifiedRegister;

use super::challenges::Challenges;
use super::foundation::Foundation;
use super::journal::JournalStore;
use crate::lock::lock;
use crate::store::Database;
use crate::store::OpenError;
use crate::store::document::Document as _;
use crate::store::means::UnwrittenMeans;
use nodes::NodeRegistry;

pub(super) use calls::check_proof_syntax;
pub use counts::NodeCounts;
pub(super) use heartbeat::{AcceptedHeartbeat, CallerKind, HeartbeatCaller};
pub(super) use nodes::proof_refusal;
pub(super) use packages::PackageReport;
pub use packages::{PendingPackage, PendingPackages};
pub(super) use view::RowWithReport;
pub use view::{CertificateFacts, MachineFacts, ServerRow, Software};

/// The nodes.
///
/// Locks are taken in this order: `followed`, `records`, the state of one node, then at most one of the others.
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
    /// The newest register, with the bundle that lists its signer. Absent until the worker has published one.
    register: RwLock<Option<Arc<(VerifiedRegister, SignedBundle)>>>,
    register_changes: AtomicU64,
    followed: Mutex<followed::Followed>,
    store: Arc<Store>,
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
        followed::block_formerly_barred_nodes(foundation)?;
        let (snapshot, stored) = (journal.snapshot(), followed::load_stored(foundation)?);
        let nodes = NodeRegistry::new(verifier);
        let mut known = load_and_prune_records(&store.database, &snapshot)?;
        let mut to_freeze = BTreeSet::new();
        for machine in snapshot.machines.iter() {
            let id = &machine.node_id;
            let key = machine.public_key_pem.as_ref().map(|pem| NodePublicKey::from_pem(pem.as_str())).transpose();
            let key = key.or_failed(format!(
                "machine {id} has no usable key in the journal; run `lucia-controller doctor` to see how to restore \
                 it"
            ))?;
            let mut record = known.remove(id);
            let key =
                key.or_else(|| nodes::certified_key(record.as_ref()?.certificate_pem.as_str(), &machine.fingerprint));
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
            nodes.add_if_absent(machine.fingerprint, key, record, machine.phase == MachinePhase::Managed);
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
            followed: Mutex::new(followed::Followed {
                register: stored.as_ref().map(|stored| stored.0.clone()),
                ..Default::default()
            }),
            register: RwLock::new(stored.map(Arc::new)),
            register_changes: AtomicU64::new(0),
            store,
            synced_generation: AtomicU64::new(0),
            heartbeats: AtomicU64::new(0),
        })
    }

    /// Whether this node exists, so that an order may still reach it.
    pub(crate) fn contains_node(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some()
    }

    pub(super) fn last_seen(&self, id: &NodeId) -> Option<UnixTime> {
        self.nodes.get(id).and_then(|known| lock(&known.state).record.as_ref()?.last_seen_at)
    }

    pub(super) const fn started_at(&self) -> UnixTime {
        self.started_at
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
        self.nodes.add_if_absent(key.fingerprint(), Some(key), None, false);
    }

    /// Gives a node that came from the register its key.
    pub(super) fn learn_key(&self, key: &NodePublicKey) {
        let fingerprint = key.fingerprint();
        if let Some(node) = self.nodes.get(&fingerprint.node_id()).filter(|node| node.fingerprint == fingerprint) {
            node.key.get_or_init(|| key.clone());
        }
    }

    pub(super) fn count_nodes_by_state(&self) -> NodeCounts {
        let (now, journal) = (self.clock.now(), self.journal.snapshot());
        let mut counts = NodeCounts::default();
        for machine in journal.machines.iter().filter(|machine| machine.phase == MachinePhase::Managed) {
            if let Some(known) = self.nodes.get(&machine.node_id) {
                let is_removed = self.is_removed(&machine.node_id);
                counts.count_node(&lock(&known.state), machine, is_removed, now);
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

    /// Whether this node's next accepted heartbeat writes the journal, and so blocks on the disk.
    pub fn next_heartbeat_writes_journal(&self, id: &NodeId) -> bool {
        self.nodes.get(id).is_some_and(|known| {
            let state = lock(&known.state);
            state.record.is_some() && !state.managed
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
                && (machine.phase == MachinePhase::Managed || machine.task_id.as_ref() == Some(&record.task_id))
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
