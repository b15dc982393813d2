//! Relays between a removed node and the worker: the notice of removal one way, and the node's withdrawal back.
//!
//! The requests in the worker's queue are all the state there is. That of a pending removal stands, so that its notice
//! is ready even if the node returns while the worker is down.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_proto::base::bounded::Version;
use lucia_proto::base::challenge::Scope;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::Clock;
use lucia_proto::files::owner_queue::{OwnerFile, RemovalAnswerFile, RemovalFile};
use lucia_proto::node::removal::{RemovalReply, Withdrawal};
use lucia_proto::node::report::{BareReport, DiscoverCall, Purpose, Verified};

use super::enrollment::Enrollment;
use super::fleet::Fleet;
use super::foundation::Foundation;
use super::long_polls::LongPolls;
use super::orders::Orders;
use super::people::People;
use super::verifier::Verifier;
use crate::bridge::owners::OwnerQueue;
use crate::lock::lock;
use crate::refusal::Refusal;

/// The request of a node that is no longer listed stands for this long after its last call.
const REQUEST_LIFETIME: Duration = Duration::from_secs(600);

/// A file in the worker's queue.
struct QueuedRemoval {
    withdrawal: Option<Withdrawal>,
    /// When it was last needed, by time since boot.
    needed_at: Duration,
}

fn read_request(queue: &OwnerQueue, id: &NodeId) -> Option<RemovalFile> {
    RemovalFile::from_bytes(&queue.read_request(&OwnerFile::Removal(id.clone()), RemovalFile::MAX).ok()??).ok()
}

/// The calls of removed nodes.
pub struct Removals {
    clock: Arc<dyn Clock>,
    verifier: Arc<Verifier>,
    fleet: Arc<Fleet>,
    people: Arc<People>,
    enrollment: Arc<Enrollment>,
    orders: Arc<Orders>,
    long_polls: Arc<LongPolls>,
    queue: Arc<OwnerQueue>,
    queued: Mutex<BTreeMap<NodeId, QueuedRemoval>>,
}

impl Removals {
    pub(super) fn open(
        foundation: &Foundation,
        fleet: Arc<Fleet>,
        people: Arc<People>,
        enrollment: Arc<Enrollment>,
        orders: Arc<Orders>,
        long_polls: Arc<LongPolls>,
        queue: Arc<OwnerQueue>,
    ) -> Result<Self, Refusal> {
        let (Foundation { clock, verifier, .. }, mut queued) = (foundation.clone(), BTreeMap::new());
        for file in queue.list_requests()? {
            let OwnerFile::Removal(id) = &file else { continue };
            match read_request(&queue, id) {
                Some(RemovalFile { withdrawal, .. }) => {
                    queued.insert(id.clone(), QueuedRemoval { withdrawal, needed_at: clock.since_boot() });
                }
                None => queue.withdraw_request(&file)?,
            }
        }
        Ok(Self { clock, verifier, fleet, people, enrollment, orders, long_polls, queue, queued: Mutex::new(queued) })
    }

    /// Returns a barred key's removal, or `None` until the worker has signed its notice.
    ///
    /// # Errors
    /// `node_identity_invalid` for any other key.
    pub fn handle_removal(
        &self,
        id: &NodeId,
        call: DiscoverCall,
        from: IpAddr,
    ) -> Result<Option<RemovalReply>, Refusal> {
        let report: Verified<BareReport> =
            self.enrollment.authenticate_new_key(call, &Scope::Node(id.clone()), Purpose::Removal, from)?;
        let key = report.signing_key().fingerprint();
        if self.fleet.with_registered(id, |node| node.fingerprint == key && !node.is_member()) != Some(true) {
            return Err(Refusal::invalid_identity(format!("node {id} asks for its removal, and was not removed")));
        }
        self.request_for_caller(id, None)?;
        let bytes = self.queue.read_answer(&OwnerFile::Removal(id.clone()).file_name(), RemovalAnswerFile::MAX);
        let answer = bytes.and_then(|bytes| RemovalAnswerFile::from_bytes(&bytes).ok());
        let Some((trust, RemovalAnswerFile { notice, .. })) = self.people.current_trust().zip(answer) else {
            return Ok(None);
        };
        let is_current = notice.verify(&trust.bundle, &self.verifier.fleet_id(), &key).is_ok();
        let roster = trust.roster.map(|roster| roster.signed().with_rules(None));
        Ok(is_current.then(|| RemovalReply { bundle: trust.bundle.signed().clone(), roster, notice }))
    }

    /// Passes a withdrawal on to the worker. Returns whether the node may forget it.
    ///
    /// # Errors
    /// `node_identity_invalid` for a key that the register lacks; `not_managed` for a member that has not left.
    pub fn handle_withdrawal(&self, id: &NodeId, withdrawal: Withdrawal) -> Result<bool, Refusal> {
        // A node forgets a withdrawal whose key is refused.
        if self.fleet.register().is_none() {
            return Err(Refusal::new(Code::NodeWorkerUnavailable, "The worker has not published its register yet."));
        }
        self.verifier.count_public_key_operation();
        let key = withdrawal.verify(&self.verifier.fleet_id());
        let unknown = || Refusal::invalid_identity(format!("rejected a withdrawal for node {id}"));
        let is_its_key = self.fleet.with_registered(id, |node| Some(node.fingerprint) == key);
        is_its_key.unwrap_or(false).then_some(()).ok_or_else(unknown)?;
        self.people.reload_worker_files();
        match self.fleet.with_registered(id, |node| node.removal.as_ref().map(|removal| removal.access)).flatten() {
            Some(access) if access.includes(withdrawal.wiped) => Ok(true),
            Some(_) => self.request_for_caller(id, Some(withdrawal)).map(|()| false),
            // The worker records it when the node is removed.
            None if self.fleet.has_left(id) || self.fleet.mark_left_if_blocked(id)? => {
                self.orders.record_withdrawal(id);
                self.request_for_caller(id, Some(withdrawal)).map(|()| true)
            }
            None => Err(Refusal::new(Code::NotManaged, "The worker has not removed this node yet.")),
        }
    }

    /// Like [`Self::request`], and also replaces a file that was lost or damaged.
    fn request_for_caller(&self, id: &NodeId, withdrawal: Option<Withdrawal>) -> Result<(), Refusal> {
        if read_request(&self.queue, id).is_none() {
            lock(&self.queued).remove(id);
        }
        self.request(id, withdrawal)
    }

    /// Writes a node's request, unless it stands and says as much.
    fn request(&self, id: &NodeId, withdrawal: Option<Withdrawal>) -> Result<(), Refusal> {
        let (mut queued, needed_at) = (lock(&self.queued), self.clock.since_boot());
        let wiped = |withdrawal: &Option<Withdrawal>| withdrawal.as_ref().map(|withdrawal| withdrawal.wiped);
        if let Some(standing) = queued.get_mut(id).filter(|standing| wiped(&standing.withdrawal) >= wiped(&withdrawal))
        {
            standing.needed_at = needed_at;
            return Ok(());
        }
        let file = RemovalFile { schema_version: Version, withdrawal };
        self.queue
            .write_request(&OwnerFile::Removal(id.clone()), &file.to_bytes().map_err(Refusal::persistence_failed)?)?;
        queued.insert(id.clone(), QueuedRemoval { withdrawal: file.withdrawal, needed_at });
        Ok(())
    }

    /// Asks for the notices of new removals and wakes their nodes, and withdraws the requests that are over.
    pub(super) fn tick(&self) {
        let (Some(register), now) = (self.fleet.register(), self.clock.since_boot()) else { return };
        for id in register.nodes.iter().filter(|node| node.is_withdrawal_pending()).map(|node| node.id()) {
            if let Err(refusal) = self.request(&id, None) {
                return tracing::warn!("cannot ask the worker for a notice of removal: {refusal}");
            }
            self.long_polls.wake(&id);
        }
        lock(&self.queued).retain(|id, request| {
            let is_needed = match register.removal(id) {
                Some(_) => now.saturating_sub(request.needed_at) < REQUEST_LIFETIME,
                // A copy of a node's key can sign a withdrawal, so it counts only while no instance sends heartbeats.
                None => self.fleet.has_left(id),
            };
            is_needed || self.queue.withdraw_request(&OwnerFile::Removal(id.clone())).is_err()
        });
    }
}
