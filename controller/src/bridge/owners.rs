//! The owner queue between this controller and the worker: the controller writes `owner-requests/` and the worker
//! writes `owner-responses/` (`lucia_proto::files::owner_queue`).
//!
//! This module only moves files. Their consumers validate the contents.

use std::collections::BTreeSet;

use lucia_durable::DirError;
use lucia_proto::base::limits::{APPLICATIONS_MAX, DRAFTS_MAX, MACHINES_MAX};
use lucia_proto::files::owner_queue::OwnerFile;

use super::files::{AnswerDir, AnswerSource, Outbox};
use crate::refusal::Refusal;

/// Maximum entries scanned in one directory: a question for each node, and every draft.
const ENTRIES_MAX: usize = 2 * (MACHINES_MAX + DRAFTS_MAX + APPLICATIONS_MAX);

/// The two directories. Callers serialise their calls.
pub(crate) struct OwnerQueue {
    requests: Outbox,
    responses: AnswerSource,
}

impl OwnerQueue {
    pub(crate) const fn new(requests: Outbox, responses: AnswerSource) -> Self {
        Self { requests, responses }
    }

    pub(crate) fn remove_crash_leftovers(&self) -> Result<(), Refusal> {
        self.requests.remove_crash_leftovers(ENTRIES_MAX)
    }

    pub(crate) fn list_requests(&self) -> Result<BTreeSet<OwnerFile>, Refusal> {
        Ok(self
            .requests
            .list(ENTRIES_MAX)?
            .iter()
            .filter_map(|file| OwnerFile::from_file_name(file.as_str()))
            .collect())
    }

    pub(crate) fn read_request(&self, file: &OwnerFile, max_bytes: usize) -> Result<Option<Vec<u8>>, Refusal> {
        self.requests.read(&file.file_name(), max_bytes)
    }

    pub(crate) fn write_request(&self, file: &OwnerFile, bytes: &[u8]) -> Result<(), Refusal> {
        self.requests.write(&file.file_name(), bytes)
    }

    /// Withdraws some requests and writes others, as one batch.
    pub(crate) fn update_requests(
        &self,
        written: Vec<(OwnerFile, Vec<u8>)>,
        withdrawn: &[OwnerFile],
    ) -> Result<(), Refusal> {
        let written = written.into_iter().map(|(file, bytes)| (file.file_name(), bytes)).collect();
        self.requests.update(written, &withdrawn.iter().map(OwnerFile::file_name).collect::<Vec<_>>())
    }

    /// Withdraws a request if it exists.
    pub(crate) fn withdraw_request(&self, file: &OwnerFile) -> Result<(), Refusal> {
        self.requests.remove_if_exists(&file.file_name())
    }

    /// Returns one of the worker's files, if it can be read.
    pub(crate) fn read_answer(&self, name: &str, max_bytes: usize) -> Option<Vec<u8>> {
        self.open_answer_dir().ok()?.read(name, max_bytes).ok()?
    }

    /// Opens the worker's directory.
    ///
    /// # Errors
    /// It is missing, or it cannot be trusted.
    pub(crate) fn open_answer_dir(&self) -> Result<AnswerDir, DirError> {
        self.responses.open()
    }
}

impl AnswerDir {
    pub(crate) fn list_owner_answers(&self) -> BTreeSet<OwnerFile> {
        let names = self.list(ENTRIES_MAX).unwrap_or_default();
        names.iter().filter_map(|file| OwnerFile::from_file_name(file.as_str())).collect()
    }
}
