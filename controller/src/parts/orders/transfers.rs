//! The files that orders name: owners upload them, and the nodes of a signed order download them.

use std::collections::BTreeSet;

use lucia_people::api::uploads::{UploadChunk, UploadView, release_option};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_FILE_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::report::DownloadRequest;
use lucia_proto::orders::{OrderFile, OrderKind};

use super::Orders;
use super::book::OrderBook;
use super::progress::TrackedOrder;
use super::stacks::revisions_in_use;
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, Requester};
use crate::refusal::Refusal;
use crate::store::audited::Store;
use crate::store::files::{StoredFile, UPLOADS_MAX, UploadError};

/// How often replaced revisions are looked for.
const SWEEP_SECONDS: u64 = 5;

/// A node stops its download when the order expires, although its result is awaited for much longer.
fn may_need_files(entry: &TrackedOrder, now: UnixTime) -> bool {
    !entry.body.files().is_empty() && !entry.is_expired(now)
}

fn upload_refusal(error: UploadError) -> Refusal {
    match error {
        UploadError::TooMany => {
            Refusal::new(Code::Busy, format!("{UPLOADS_MAX} other uploads are in progress. Try again in two minutes."))
        }
        UploadError::Full => Refusal::new(
            Code::RegistryFull,
            "The store of files is full: each file belongs to an open order or a deployed stack, or was uploaded in the \
             last hour. Drop the drafts and remove the stacks that you no longer need, or try again later.",
        ),
        UploadError::Mismatch => {
            Refusal::invalid_input("The file does not have the size and SHA-256 that were given. Upload it again.")
        }
        UploadError::Disk(failure) => Refusal::persistence_failed(failure),
    }
}

impl Orders {
    /// Stores the next chunk of a file. The audit log gets one entry for the complete file, and one for each refusal.
    ///
    /// # Errors
    /// `invalid_onboarding_request` for a wrong size or hash; `busy`, `registry_full`, `persistence_failed`.
    pub fn upload_file(&self, chunk: &UploadChunk, requester: &Requester) -> Result<UploadView, Refusal> {
        let (file, now) = (OrderFile { sha256: chunk.sha256, size: chunk.size }, self.clock.now());
        // No change is made while the audit log is unwritable.
        self.audit.append_entries(Vec::new())?;
        let act = AuditedChange { file: Some(file.sha256), ..AuditedChange::new(AuditAction::FileUploaded, None) };
        // Only the commit that completes the file takes the entry.
        let (stored, _) = Store::with_entries(vec![self.audit.entry_for(requester, &act)], || {
            self.store_chunk(file, chunk.offset, &chunk.bytes, now)
        });
        if stored.is_err() {
            self.audit.record_result(requester, &act, stored)?;
        }
        Ok(UploadView { received: self.files.received(file, now).map_err(Refusal::file_unreadable)? })
    }

    fn store_chunk(&self, file: OrderFile, offset: u64, bytes: &[u8], now: UnixTime) -> Result<bool, Refusal> {
        if !(1..=ORDER_FILE_MAX).contains(&file.size) {
            return Err(Refusal::invalid_input(format!("A file must have 1 to {ORDER_FILE_MAX} bytes.")));
        }
        if bytes.is_empty() {
            return Ok(false);
        }
        if offset == 0 {
            // Under the book's lock, no order can be signed for a file that is about to be evicted.
            let book = lock(&self.book);
            self.files.begin_upload(file, &self.needed_files(&book, now), now).map_err(upload_refusal)?;
        }
        self.files.add_chunk(file, offset, bytes, now).map_err(upload_refusal)
    }

    /// Returns the files of open orders, and the revisions that nodes run or can return to.
    fn needed_files(&self, book: &OrderBook, now: UnixTime) -> BTreeSet<OrderFile> {
        let node_exists = |node: &NodeId| self.fleet.contains_node(node);
        let revisions = revisions_in_use(book, node_exists);
        let is_needed = |entry: &&TrackedOrder| {
            revisions.contains(&entry.id) || (may_need_files(entry, now) && !entry.is_finished(now, node_exists))
        };
        let reported = lock(&self.states).reported_archives();
        let files = book.all().flat_map(|entry| entry.body.files()).filter(|file| reported.contains(&file.sha256));
        files.chain(book.all().filter(is_needed).flat_map(|entry| entry.body.files())).collect()
    }

    /// Deletes the archives of stacks that no order needs, and that no node can return to.
    pub(super) fn delete_unused_revisions(&self) {
        let now = self.clock.now();
        let period = now.secs() / SWEEP_SECONDS;
        if std::mem::replace(&mut *lock(&self.swept_period), period) == period {
            return;
        }
        let book = lock(&self.book);
        let deploys = book.all().filter(|entry| entry.kind() == OrderKind::Stack);
        let mut unused: BTreeSet<_> = deploys.flat_map(|entry| entry.body.files()).collect();
        unused.retain(|file| self.files.contains(*file));
        if unused.is_empty() {
            return;
        }
        for file in unused.difference(&self.needed_files(&book, now)) {
            if let Err(error) = self.files.delete(*file) {
                tracing::warn!("cannot delete the replaced revision {}: {error}", file.sha256);
            }
        }
    }

    /// Refuses a signature for an order whose nodes could not download its files.
    pub(super) fn require_files(&self, entry: &TrackedOrder) -> Result<(), Refusal> {
        let is_stored =
            |file| entry.sent_copy().map_or_else(|| self.files.contains(file), |key| self.copies.is_complete(&key));
        let Some(missing) = entry.body.files().into_iter().find(|file| !is_stored(*file)) else {
            return Ok(());
        };
        let (sha256, code) = (missing.sha256, entry.id.verification_code());
        let fix = match release_option(entry.kind()) {
            "" => "Give the order again with its own command.".to_owned(),
            option => format!("To upload it and sign, run: luciactl sign {code}{option}"),
        };
        let message = format!("The order names the file {sha256}, which the controller does not have. {fix}");
        Err(Refusal::new(Code::OrderRefused, message))
    }

    /// Opens a file for an authenticated node.
    ///
    /// # Errors
    /// `draft_not_found` unless a signed order that is still open on this node names the file; `not_found` if the file
    /// is gone; `invalid_body` for an offset beyond its end.
    pub(crate) fn open_download(&self, node: &NodeId, request: &DownloadRequest) -> Result<StoredFile, Refusal> {
        let now = self.clock.now();
        let (files, copy) = lock(&self.book)
            .find_including_archive(&request.order.verification_code())?
            .filter(|entry| entry.id == request.order && self.is_open_on_node(entry, node, now))
            .map(|entry| (entry.body.files(), entry.sent_copy()))
            .unwrap_or_default();
        let Some(file) = files.into_iter().find(|file| file.sha256 == request.sha256) else {
            let message = "No open order for this node names that file. Sign a new order.";
            return Err(Refusal::new(Code::DraftNotFound, message));
        };
        if request.offset > file.size {
            return Err(Refusal::new(Code::InvalidBody, format!("offset: the file has only {} bytes.", file.size)));
        }
        if let Some(key) = copy {
            return self.open_copy(&key).map(|(content, _)| StoredFile::on_disk(content, file));
        }
        let message =
            "The controller's copy of the file is missing or damaged. Sign a new order, which uploads it again.";
        match self.files.open_file(file) {
            Some(stored) if stored.has_last_chunk().map_err(Refusal::persistence_failed)? => Ok(stored),
            Some(_) | None => Err(Refusal::new(Code::NotFound, message)),
        }
    }
}
