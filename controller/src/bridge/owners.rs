//! The owners' files between this controller and the worker: `owner-requests/`, which is the controller's, and
//! `owner-responses/`, which is the worker's (`lucia_proto::files::owner_queue`).
//!
//! Files are carried here and not judged: what is in one is checked by whoever uses it.

use std::collections::BTreeSet;

use lucia_durable::{DirError, PrivateDir};
use lucia_proto::base::limits::{APPLICATIONS_MAX, DEVICES_MAX, DRAFTS_MAX};
use lucia_proto::files::owner_queue::OwnerFile;

use super::files::{Answers, Outbox};
use crate::refusal::Refusal;
use crate::store::layout::Responses;

/// Entries of one directory that are looked at: a question of each node, and every draft.
const ENTRIES_MAX: usize = 2 * (DEVICES_MAX + DRAFTS_MAX + APPLICATIONS_MAX);

/// The two directories. Callers serialise their calls.
#[derive(Debug)]
pub(crate) struct OwnerQueue {
    requests: Outbox,
    responses: Responses,
}

impl OwnerQueue {
    pub(crate) const fn new(requests: PrivateDir, responses: Responses) -> Self {
        Self { requests: Outbox(requests), responses }
    }

    /// Removes what a crash left in the controller's own directory.
    pub(crate) fn clean(&self) -> Result<(), Refusal> {
        self.requests.clean(ENTRIES_MAX)
    }

    /// Every request that lies there.
    pub(crate) fn requests(&self) -> Result<BTreeSet<OwnerFile>, Refusal> {
        Ok(self.requests.list(ENTRIES_MAX)?.iter().filter_map(|file| OwnerFile::of_name(file.as_str())).collect())
    }

    /// A request that lies there.
    pub(crate) fn request(&self, file: &OwnerFile, max: usize) -> Result<Option<Vec<u8>>, Refusal> {
        self.requests.read(&file.name(), max)
    }

    /// Writes a request.
    pub(crate) fn ask(&self, file: &OwnerFile, bytes: &[u8]) -> Result<(), Refusal> {
        self.requests.write(&file.name(), bytes)
    }

    /// Takes a request back, if it is there.
    pub(crate) fn withdraw(&self, file: &OwnerFile) -> Result<(), Refusal> {
        self.requests.remove(&file.name())
    }

    /// The worker's directory now.
    ///
    /// # Errors
    /// An older worker has made none, or it cannot be trusted.
    pub(crate) fn answers(&self) -> Result<Answers, DirError> {
        Answers::open(&self.responses)
    }
}

impl Answers {
    /// Which answers lie there.
    pub(crate) fn owner_files(&self) -> BTreeSet<OwnerFile> {
        let names = self.dir.list(ENTRIES_MAX).map(|listing| listing.names).unwrap_or_default();
        names.iter().filter_map(|file| OwnerFile::of_name(file.as_str())).collect()
    }
}
