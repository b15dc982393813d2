//! Authentication: the keys of all machines, one verification per call, and certificate verdicts cached until the chain
//! expires.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Duration;

use lucia_people::diagnosis::disks::measured_disks;
use lucia_people::diagnosis::usage::usage_levels;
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
use lucia_proto::pki::key::{Fingerprint, NodePublicKey};

use super::clones::ChainState;
use crate::lock::{lock, read_lock, write_lock};
use crate::parts::verifier::Verifier;
use crate::refusal::{self, Refusal};
use crate::store::means::UnwrittenMeans;
use crate::store::samples::Samples;
use crate::store::trends::Trends;

/// How long after announcing that it leaves a node may still send heartbeats while it shuts down.
const LEAVE_GRACE: Duration = Duration::from_secs(60);

/// Every machine in the journal, by id.
pub(super) struct NodeRegistry {
    entries: RwLock<BTreeMap<NodeId, Arc<NodeEntry>>>,
    verifier: Arc<Verifier>,
}

/// One machine.
pub(super) struct NodeEntry {
    pub(super) fingerprint: Fingerprint,
    /// For a node that came from the register, this is empty until a call brings the key.
    pub(super) key: OnceLock<NodePublicKey>,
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
    pub(super) trends: Trends,
    /// The chain values of its current start.
    pub(super) chain_state: ChainState,
    verdict: Option<CachedVerdict>,
}

/// The last valid certificate that a node sent, so that the same bytes are not verified twice.
struct CachedVerdict {
    digest: Digest,
    expires_at: UnixTime,
    certificate: ValidCertificate,
}

/// What a certificate of the node's key says. Its name may be from before a rename.
#[derive(Clone)]
pub(super) struct ValidCertificate {
    pub(super) hostname: Hostname,
    pub(super) not_after: UnixTime,
}

/// Returns the key in a certificate, if it has this fingerprint.
pub(super) fn certified_key(pem: &str, fingerprint: &Fingerprint) -> Option<NodePublicKey> {
    let (key, _) = Leaf::parse(pem).ok()?.claimed_key_and_name()?;
    Some(key).filter(|key| key.fingerprint() == *fingerprint)
}

impl NodeState {
    pub(super) fn last_heartbeat(&self) -> Option<&Heartbeat> {
        self.record.as_ref()?.last_heartbeat.as_ref()
    }

    pub(super) fn swap_percent(&self) -> Option<u32> {
        crate::store::means::swap_percent(self.last_heartbeat()?)
    }

    /// Adds the newest sample and the last heartbeat's disks to the trends, as the diagnosis will see them.
    pub(super) fn extend_trends(&mut self, now: UnixTime) {
        let sample = self.samples.latest_within_hour(now);
        let disks = measured_disks(sample.as_ref(), self.last_heartbeat().and_then(|last| last.usage.as_ref()));
        self.trends.add(usage_levels(sample.as_ref(), self.swap_percent(), &disks), &disks, now);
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
        } else if machine.blocked_at.is_some() {
            Liveness::Blocked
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

    pub(super) fn add_if_absent(
        &self,
        fingerprint: Fingerprint,
        key: Option<NodePublicKey>,
        record: Option<IdentityRecord>,
        is_managed: bool,
    ) {
        let id = fingerprint.node_id();
        let mut known = write_lock(&self.entries);
        known.entry(id).or_insert_with(|| {
            Arc::new(NodeEntry {
                fingerprint,
                key: key.map_or_else(OnceLock::new, OnceLock::from),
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
        let known = self.get(id).filter(|known| !refused && known.key.get().is_some());
        let key = known.as_ref().and_then(|known| known.key.get()).unwrap_or_else(|| self.verifier.dummy_key());
        self.verifier.count_public_key_operation();
        let verified = proof.verify::<T>(nonce, key, id, purpose);
        match (known, verified) {
            (Some(known), Ok(verified)) => Ok((known, verified)),
            (Some(_), Err(error)) => Err(proof_refusal(id, &error)),
            (None, _) if refused => Err(Refusal::invalid_identity(format!("node {id} is removed or blocked"))),
            (None, _) => Err(Refusal::invalid_identity(format!("node {id} is unknown or was removed"))),
        }
    }

    /// Gives a node that came from the register the key in this certificate, if it is the right one.
    pub(super) fn learn_key(&self, id: &NodeId, pem: &str) {
        if let Some(node) = self.get(id).filter(|node| node.key.get().is_none())
            && let Some(key) = certified_key(pem, &node.fingerprint)
        {
            node.key.get_or_init(|| key);
        }
    }

    /// Checks that `pem` has this node's key and id, and chains to the root.
    pub(super) fn verify_certificate(
        &self,
        id: &NodeId,
        node: &NodeEntry,
        pem: &str,
        expiry_policy: CertificateExpiryPolicy,
        now: UnixTime,
    ) -> Result<ValidCertificate, Refusal> {
        let digest = Digest::of(pem.as_bytes());
        let is_cached = |cached: &&CachedVerdict| cached.digest == digest && now <= cached.expires_at;
        if let Some(cached) = lock(&node.state).verdict.as_ref().filter(is_cached) {
            return Ok(cached.certificate.clone());
        }
        let refused = |why: String| Refusal::invalid_identity(format!("rejected the certificate of node {id}: {why}"));
        let invalid = |error: &dyn std::error::Error| refused(refusal::error_chain(error));
        let leaf = Leaf::parse(pem).map_err(|error| invalid(&error))?;
        let (_, hostname) = leaf.claimed_key_and_name().ok_or_else(|| refused("it names no node".to_owned()))?;
        let rules = LeafRules { node_id: id, hostname: &hostname, fingerprint: &node.fingerprint };
        let leaf = leaf.check(&rules).map_err(|error| invalid(&error))?;
        let certificate = ValidCertificate { hostname, not_after: leaf.not_after() };
        let roots = std::slice::from_ref(self.verifier.root_certificate());
        self.verifier.count_public_key_operation();
        match chain::verify_leaf_chain(&leaf, roots, now, Usage::Client) {
            Ok(chain) => {
                let verdict = CachedVerdict { digest, expires_at: chain.not_after(), certificate: certificate.clone() };
                lock(&node.state).verdict = Some(verdict);
                Ok(certificate)
            }
            Err(ChainError::Expired { .. }) if expiry_policy == CertificateExpiryPolicy::Accepted => {
                self.verifier.count_public_key_operation();
                chain::verify_ignoring_expiry(&leaf, roots, now).map(|_| certificate).map_err(|error| invalid(&error))
            }
            Err(error) => Err(invalid(&error)),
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
