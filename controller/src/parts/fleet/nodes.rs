//! Authentication: the keys of all machines, one verification per call, and certificate verdicts cached until the chain
//! expires.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::MachineRow;
use lucia_proto::node::enrollment::{IdentityRecord, Lineage};
use lucia_proto::node::heartbeat::{Heartbeat, Updates};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::report::{Proof, ProofError, Purpose, Report, Verified};
use lucia_proto::pki::certificate::{Leaf, LeafRules};
use lucia_proto::pki::chain::{self, ChainError, Usage};
use lucia_proto::pki::key::NodePublicKey;

use super::clones::ChainState;
use crate::lock::{lock, read_lock, write_lock};
use crate::parts::verifier::Verifier;
use crate::refusal::{self, Refusal};
use crate::store::means::UnwrittenMeans;
use crate::store::samples::Samples;

/// How long after announcing that it leaves a node may still send heartbeats while it shuts down.
const LEAVE_GRACE: Duration = Duration::from_secs(60);

/// Every machine in the journal, by id.
pub(super) struct NodeRegistry {
    entries: RwLock<BTreeMap<NodeId, Arc<NodeEntry>>>,
    verifier: Arc<Verifier>,
}

/// One machine.
pub(super) struct NodeEntry {
    pub(super) key: NodePublicKey,
    pub(super) state: Mutex<NodeState>,
}

/// The state of a machine that changes without the journal.
#[derive(Default)]
pub(super) struct NodeState {
    /// Present once the worker has answered.
    pub(super) record: Option<IdentityRecord>,
    /// Whether `record` is newer than its row.
    pub(super) dirty: bool,
    /// Whether it is queued for a priority write because of a new start.
    pub(super) has_priority_write: bool,
    /// Whether the journal says Managed: then a heartbeat needs no disk.
    pub(super) managed: bool,
    pub(super) samples: Samples,
    pub(super) means: UnwrittenMeans,
    /// The chain values of its current start.
    pub(super) chain_state: ChainState,
    /// Its former and new name, from a rename until its first heartbeat under the new one.
    renaming: Option<Renaming>,
    verdict: Option<CachedVerdict>,
}

/// The last valid certificate that a node sent, so that the same bytes are not verified twice.
#[derive(Clone, Copy)]
struct CachedVerdict {
    digest: Digest,
    expires_at: UnixTime,
    name_in_use: NameInUse,
}

/// A rename in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Renaming {
    pub(super) from: Hostname,
    pub(super) to: Hostname,
}

/// Which of its names a node calls under.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NameInUse {
    /// The approved one.
    Approved,
    /// Its name before the rename.
    Former,
}

impl NodeState {
    pub(super) fn last_heartbeat(&self) -> Option<&Heartbeat> {
        self.record.as_ref()?.last_heartbeat.as_ref()
    }

    pub(super) fn package_updates(&self) -> Option<&Updates> {
        self.last_heartbeat()?.updates.as_ref()
    }

    pub(super) fn last_seen(&self) -> Option<UnixTime> {
        self.record.as_ref()?.last_seen_at
    }

    /// A later heartbeat shows that the key is still in use, whatever was announced.
    pub(super) fn has_left(&self, machine: &MachineRow) -> bool {
        machine.left_at.is_some_and(|left| self.last_seen().is_none_or(|seen| seen <= left.plus(LEAVE_GRACE)))
    }

    /// The state that people see; `is_revoked` means that the worker bars its key.
    pub(super) fn liveness(&self, machine: &MachineRow, is_revoked: bool, now: UnixTime) -> Liveness {
        if is_revoked {
            Liveness::Barred
        } else if self.has_left(machine) {
            Liveness::Left
        } else {
            Liveness::from_last_seen(self.last_seen(), now)
        }
    }

    pub(super) fn lineage(&self) -> Option<&Lineage> {
        self.record.as_ref()?.lineage.as_ref()
    }

    pub(super) fn is_frozen(&self) -> bool {
        self.lineage().is_some_and(|lineage| lineage.frozen_at.is_some())
    }

    pub(super) fn set_name_from_journal(&mut self, machine: Option<&MachineRow>) {
        let named = |row: &MachineRow| Some(Renaming { from: row.former_hostname.clone()?, to: row.hostname.clone()? });
        let renaming = machine.and_then(named);
        if self.renaming != renaming {
            (self.renaming, self.verdict) = (renaming, None);
        }
    }

    /// Returns the name in its certificate, given which of its names that matched.
    pub(super) fn certificate_name(&self, name_in_use: NameInUse) -> Option<&Hostname> {
        match (&self.renaming, name_in_use) {
            (Some(renaming), NameInUse::Former) => Some(&renaming.from),
            (Some(renaming), NameInUse::Approved) => Some(&renaming.to),
            (None, _) => self.record.as_ref().map(|record| &record.hostname),
        }
    }

    pub(super) const fn pending_rename(&self) -> Option<&Renaming> {
        self.renaming.as_ref()
    }
}

/// Whether a call accepts an expired certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CertificateExpiryPolicy {
    /// Only a currently valid one.
    Refused,
    /// An expired one too, for renewal only.
    Accepted,
}

impl NodeRegistry {
    pub(super) fn new(verifier: Arc<Verifier>) -> Self {
        Self { entries: RwLock::default(), verifier }
    }

    pub(super) fn get(&self, id: &NodeId) -> Option<Arc<NodeEntry>> {
        read_lock(&self.entries).get(id).cloned()
    }

    /// Returns all machines, by id.
    pub(super) fn all(&self) -> Vec<(NodeId, Arc<NodeEntry>)> {
        let known = read_lock(&self.entries);
        known.iter().map(|(id, node)| (id.clone(), Arc::clone(node))).collect()
    }

    pub(super) fn len(&self) -> usize {
        read_lock(&self.entries).len()
    }

    /// Returns the next `limit` machines after `last`, wrapping around and ending with it.
    pub(super) fn next_batch_wrapping(&self, last: Option<&NodeId>, limit: usize) -> Vec<(NodeId, Arc<NodeEntry>)> {
        let known = read_lock(&self.entries);
        let after = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let before = last.into_iter().flat_map(|last| known.range(..=last));
        let next = known.range::<NodeId, _>(after).chain(before).take(limit);
        next.map(|(id, node)| (id.clone(), Arc::clone(node))).collect()
    }

    pub(super) fn add_if_absent(&self, key: NodePublicKey, record: Option<IdentityRecord>, is_managed: bool) {
        let id = key.fingerprint().node_id();
        let mut known = write_lock(&self.entries);
        known.entry(id).or_insert_with(|| {
            Arc::new(NodeEntry {
                key,
                state: Mutex::new(NodeState { record, managed: is_managed, ..NodeState::default() }),
            })
        });
    }

    /// Forgets a machine. A call in progress then finds it without a record.
    pub(super) fn remove(&self, id: &NodeId) {
        let node = write_lock(&self.entries).remove(id);
        if let Some(node) = node {
            *lock(&node.state) = NodeState::default();
        }
    }

    /// Returns the machine whose key made this proof for this purpose. An unknown id or a `refused` one costs the same
    /// single verification and gets the same answer as a wrong key.
    pub(super) fn verify_proof<T: Report>(
        &self,
        id: &NodeId,
        refused: bool,
        purpose: Purpose,
        proof: &Proof,
        nonce: &Nonce,
    ) -> Result<(Arc<NodeEntry>, Verified<T>), Refusal> {
        let known = self.get(id).filter(|_| !refused);
        let key = known.as_ref().map_or_else(|| self.verifier.dummy_key(), |known| &known.key);
        self.verifier.count_public_key_operation();
        let verified = proof.verify::<T>(nonce, key, id, purpose);
        match (known, verified) {
            (Some(known), Ok(verified)) => Ok((known, verified)),
            (Some(_), Err(error)) => Err(proof_refusal(id, &error)),
            (None, _) if refused => Err(Refusal::invalid_identity(format!("the key of node {id} is barred"))),
            (None, _) => Err(Refusal::invalid_identity(format!("node {id} is unknown or was removed"))),
        }
    }

    /// Checks that `pem` has this node's key, id and name, and chains to the root. A node being renamed has two names.
    pub(super) fn verify_certificate(
        &self,
        node: &NodeEntry,
        pem: &str,
        expiry_policy: CertificateExpiryPolicy,
        now: UnixTime,
    ) -> Result<NameInUse, Refusal> {
        let digest = Digest::of(pem.as_bytes());
        let (id, hostname, renaming) = {
            let state = lock(&node.state);
            let Some(record) = &state.record else {
                return Err(Refusal::invalid_identity(format!(
                    "node {} has no certificate yet",
                    node.key.fingerprint().node_id()
                )));
            };
            if let Some(cached) = state.verdict.filter(|cached| cached.digest == digest && now <= cached.expires_at) {
                return Ok(cached.name_in_use);
            }
            let renaming = state.renaming.clone();
            let hostname = renaming.as_ref().map_or(&record.hostname, |renaming| &renaming.to).clone();
            (record.node_id.clone(), hostname, renaming)
        };
        let refused = |error: &dyn std::error::Error| {
            Refusal::invalid_identity(format!("rejected the certificate of node {id}: {}", refusal::error_chain(error)))
        };
        let fingerprint = node.key.fingerprint();
        let read = |hostname: &Hostname| {
            let rules = LeafRules { node_id: &id, hostname, fingerprint: &fingerprint };
            Leaf::parse(pem).and_then(|leaf| leaf.check(&rules))
        };
        let (leaf, name_in_use) = match (read(&hostname), &renaming) {
            (Ok(leaf), _) => (leaf, NameInUse::Approved),
            (Err(error), None) => return Err(refused(&error)),
            (Err(error), Some(renaming)) => (read(&renaming.from).map_err(|_| refused(&error))?, NameInUse::Former),
        };
        let roots = std::slice::from_ref(self.verifier.root_certificate());
        self.verifier.count_public_key_operation();
        match chain::verify_leaf_chain(&leaf, roots, now, Usage::Client) {
            Ok(chain) => {
                let mut state = lock(&node.state);
                // If a rename happened meanwhile, the next call verifies again.
                if state.renaming == renaming {
                    state.verdict = Some(CachedVerdict { digest, expires_at: chain.not_after(), name_in_use });
                }
                Ok(name_in_use)
            }
            Err(ChainError::Expired { .. }) if expiry_policy == CertificateExpiryPolicy::Accepted => {
                self.verifier.count_public_key_operation();
                chain::verify_ignoring_expiry(&leaf, roots, now).map(|_| name_in_use).map_err(|error| refused(&error))
            }
            Err(error) => Err(refused(&error)),
        }
    }
}

/// A correctly signed but malformed report gets its own error, since only the key's owner can reach it.
pub(crate) fn proof_refusal(id: &NodeId, error: &ProofError) -> Refusal {
    match error {
        ProofError::Report(json) => Refusal::with_private_reason(
            Code::InvalidBody,
            format!("reportJson: {json}."),
            format!("the report of node {id} is malformed: {json}"),
        ),
        error => {
            Refusal::invalid_identity(format!("rejected the proof for node {id}: {}", refusal::error_chain(error)))
        }
    }
}
