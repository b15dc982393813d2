//! The streams of copies: who may send and read each, and how long it is needed.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use lucia_people::api::uploads::UploadView;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::COPY_STREAM_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::report::{UploadReply, UploadRequest};
use lucia_proto::orders::{CopyDirection, OrderCode};
use lucia_proto::pki::key::VerificationCode;

use super::Orders;
use super::drafts::order_not_found_refusal;
use super::progress::TrackedOrder;
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, Requester};
use crate::refusal::Refusal;
use crate::store::copies::{CopyError, CopyKey};

/// How long after its order has expired a node's copy waits for its reader.
const FETCH_GRACE: Duration = Duration::from_secs(3600);

impl TrackedOrder {
    /// Names the stream that its owner sends, if it has one.
    pub(super) fn sent_copy(&self) -> Option<CopyKey> {
        let sends = self.kind().copy_direction() == Some(CopyDirection::ToNodes);
        sends.then(|| CopyKey { body: self.head.body_sha256, sender: self.head.owner.to_string() })
    }

    /// Names the stream that it asks of this node, if any.
    fn fetched_copy(&self, node: &NodeId) -> Option<CopyKey> {
        let fetches = self.kind().copy_direction() == Some(CopyDirection::FromNodes) && self.targets_node(node);
        fetches.then(|| CopyKey { body: self.head.body_sha256, sender: node.to_string() })
    }
}

fn copy_refusal(error: CopyError) -> Refusal {
    match error {
        CopyError::Mismatch => Refusal::invalid_input("The piece does not fit the size of the copy."),
        CopyError::Busy => Refusal::new(Code::Busy, "Too many large copies are arriving. Retry later."),
        CopyError::Full => Refusal::new(
            Code::RegistryFull,
            "The controller has no room for this copy. Wait until other copies have ended, drop those that you no \
             longer need (luciactl orders), or free some space on its disk.",
        ),
        CopyError::Disk(error) => Refusal::persistence_failed(error),
    }
}

impl Orders {
    /// Stores the next piece of an owner's copy. The audit log gets one entry for all of it, and one for each refusal.
    ///
    /// # Errors
    /// `draft_not_found` unless it is an open order of this owner; `invalid_onboarding_request`, `busy`,
    /// `registry_full`, `persistence_failed`.
    pub(crate) fn upload_copy(
        &self,
        code: &VerificationCode,
        offset: u64,
        bytes: &[u8],
        by: &Requester,
    ) -> Result<UploadView, Refusal> {
        let now = self.clock.now();
        self.audit.append_entries(Vec::new())?;
        let found = lock(&self.book)
            .get_by_code(code)
            .filter(|entry| by.owner_id().is_none_or(|id| *id == entry.head.owner) && self.is_open(entry, now))
            .and_then(|entry| entry.sent_copy().zip(entry.body.files().pop()));
        let file = found.as_ref().map(|(_, file)| file.sha256);
        let stored = found
            .ok_or_else(|| order_not_found_refusal(code))
            .and_then(|(key, file)| self.copies.add_piece(&key, file.size, offset, bytes, now).map_err(copy_refusal));
        let (received, _) = match stored {
            Ok((_, false)) => stored,
            _ => self.audit.record_result(
                by,
                &AuditedChange { file, ..AuditedChange::new(AuditAction::FileUploaded, None) },
                stored,
            ),
        }?;
        Ok(UploadView { received })
    }

    /// Stores the next piece from an authenticated node.
    ///
    /// # Errors
    /// `draft_not_found` unless a signed order that is still open on this node asks for a copy; `invalid_body`; as
    /// [`Self::upload_copy`].
    pub(crate) fn accept_copy(
        &self,
        node: &NodeId,
        request: &UploadRequest,
        bytes: &[u8],
    ) -> Result<UploadReply, Refusal> {
        let now = self.clock.now();
        let key = lock(&self.book)
            .get(&request.order)
            .filter(|entry| self.is_open_on_node(entry, node, now))
            .and_then(|entry| entry.fetched_copy(node))
            .ok_or_else(|| {
                Refusal::new(Code::DraftNotFound, "No open order asks this node for files. Sign a new order.")
            })?;
        if request.size > COPY_STREAM_MAX {
            return Err(Refusal::new(Code::InvalidBody, format!("size: at most {COPY_STREAM_MAX}.")));
        }
        let (received, _) =
            self.copies.add_piece(&key, request.size, request.offset, bytes, now).map_err(copy_refusal)?;
        Ok(UploadReply { received })
    }

    /// Returns a piece of what this node has sent for an order, or else its owner, and the size of all of it.
    ///
    /// # Errors
    /// `draft_not_found`; `not_found` if the copy is gone or incomplete.
    pub(crate) fn read_copy(
        &self,
        code: &VerificationCode,
        node: Option<&NodeId>,
        offset: u64,
        max_bytes: usize,
    ) -> Result<(Vec<u8>, u64), Refusal> {
        let key = lock(&self.book)
            .get_by_code(code)
            .and_then(|entry| node.map_or_else(|| entry.sent_copy(), |node| entry.fetched_copy(node)))
            .ok_or_else(|| order_not_found_refusal(code))?;
        let (file, size) = self.open_copy(&key)?;
        let left = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; left.min(max_bytes)];
        file.read_exact_at(&mut bytes, offset).map_err(Refusal::file_unreadable)?;
        if node.is_some() && (1..=max_bytes).contains(&left) {
            self.copies.mark_delivered(&key, self.clock.now());
        }
        Ok((bytes, size))
    }

    pub(super) fn open_copy(&self, key: &CopyKey) -> Result<(File, u64), Refusal> {
        let gone = "The controller no longer has these files. They were fetched before, their order has ended, or a \
                    standby has taken over. Copy them again.";
        self.copies.open_copy(key).ok_or_else(|| Refusal::new(Code::NotFound, gone))
    }

    fn is_open(&self, entry: &TrackedOrder, now: UnixTime) -> bool {
        // Such a refusal ends the order only until its second signature.
        let awaits_second_owner = entry.row.nodes.iter().any(|node| node.refused == Some(OrderCode::SecondOwnerNeeded));
        !entry.is_expired(now)
            && (awaits_second_owner || !entry.is_finished(now, |node: &NodeId| self.fleet.contains_node(node)))
    }

    /// Whether the node may transfer the order's files now. It stops when the order expires, although its result is
    /// awaited for much longer.
    pub(super) fn is_open_on_node(&self, entry: &TrackedOrder, node: &NodeId, now: UnixTime) -> bool {
        entry.row.signed_at.is_some()
            && !entry.is_expired(now)
            && !entry.withholds_from(node)
            && entry.targets_node(node)
            && !entry.node_stage(node, now, |node: &NodeId| self.fleet.contains_node(node)).is_finished()
    }

    /// Deletes the streams that no order needs.
    pub(super) fn delete_ended_copies(&self) {
        let (stored, now) = (self.copies.list(), self.clock.now());
        if stored.is_empty() {
            return;
        }
        let (book, mut by_body) = (lock(&self.book), BTreeMap::<_, Vec<_>>::new());
        for entry in book.all().filter(|entry| entry.kind().copy_direction().is_some()) {
            by_body.entry(entry.head.body_sha256).or_default().push(entry);
        }
        let needs = |entry: &TrackedOrder, key: &CopyKey, is_complete: bool| match entry.sent_copy() {
            Some(sent) => sent == *key && self.is_open(entry, now),
            None if is_complete => !entry.is_expired(now.minus(FETCH_GRACE)),
            None => key.sender.parse().is_ok_and(|node| self.is_open_on_node(entry, &node, now)),
        };
        let is_unneeded = |(key, is_complete): &(CopyKey, bool)| {
            !by_body.get(&key.body).into_iter().flatten().any(|entry| needs(entry, key, *is_complete))
        };
        let unneeded = Vec::from_iter(stored.into_iter().filter(is_unneeded).map(|(key, _)| key));
        drop(book);
        self.copies.sweep(&unneeded, now);
    }
}
