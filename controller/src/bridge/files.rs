//! The two kinds of directory shared with the worker: those the controller writes, and those it only reads.

use lucia_durable::{DirError, FileContents, FileName, FileRules, Owner, PrivateDir};

use crate::refusal::{Refusal, error_chain};
use crate::store::layout::{ResponseDir, SHARED_FILE, parse_file_name};

/// A directory that the controller owns. Every failure here is `persistence_failed`.
#[derive(Debug)]
pub(super) struct Outbox(pub(super) PrivateDir);

impl Outbox {
    pub(super) fn remove_crash_leftovers(&self, max_entries: usize) -> Result<(), Refusal> {
        self.0.remove_pending_files(max_entries).map(drop).map_err(Refusal::persistence_failed)
    }

    pub(super) fn list(&self, max_entries: usize) -> Result<Vec<FileName>, Refusal> {
        Ok(self.0.list(max_entries).map_err(Refusal::persistence_failed)?.names)
    }

    pub(super) fn read(&self, file: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, Refusal> {
        let (file, max) =
            (parse_file_name(file).map_err(Refusal::persistence_failed)?, u64::try_from(max_bytes).unwrap_or(u64::MAX));
        let rules = FileRules { mode: SHARED_FILE, owner: Owner::Us };
        self.0.read(&file, max, rules).map(FileContents::into_bytes).map_err(Refusal::persistence_failed)
    }

    pub(super) fn write(&self, file: &str, bytes: &[u8]) -> Result<(), Refusal> {
        self.0
            .replace(&parse_file_name(file).map_err(Refusal::persistence_failed)?, bytes, SHARED_FILE)
            .map_err(Refusal::persistence_failed)
    }

    pub(super) fn remove_if_exists(&self, file: &str) -> Result<(), Refusal> {
        self.0
            .remove_if_exists(&parse_file_name(file).map_err(Refusal::persistence_failed)?)
            .map(drop)
            .map_err(Refusal::persistence_failed)
    }
}

/// An open directory that the worker owns.
#[derive(Debug)]
pub(crate) struct AnswerDir {
    pub(super) dir: PrivateDir,
    owner: Owner,
}

impl AnswerDir {
    pub(super) fn open(responses: &ResponseDir) -> Result<Self, DirError> {
        Ok(Self { dir: PrivateDir::open(&responses.path, responses.rules)?, owner: responses.rules.owner })
    }

    /// Reads a file owned by the worker, or returns `None` if it does not exist.
    ///
    /// # Errors
    /// Why it cannot be read, for the log.
    pub(crate) fn read(&self, file: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, String> {
        let (file, max) = (
            parse_file_name(file).map_err(|error| error_chain(&*error))?,
            u64::try_from(max_bytes).unwrap_or(u64::MAX),
        );
        let rules = FileRules { mode: SHARED_FILE, owner: self.owner };
        self.dir.read(&file, max, rules).map(FileContents::into_bytes).map_err(|error| error_chain(&error))
    }
}
