//! The store that the parts write to. A change and its audit entries commit together.
//!
//! A change passes through several parts, which each hold their own lock while they write. So its entries are attached
//! to the thread ([`Store::with_entries`]), and the first commit that the thread makes takes them along.

use std::cell::RefCell;
use std::sync::{Arc, Mutex, MutexGuard};

use lucia_daemon::failure::Failure;
use lucia_people::api::audit::AuditEntry;

use super::audit_log::{AuditLogError, AuditPosition, read_entries};
use super::database::Database;
use super::sql::{Connection, Write};
use crate::lock::lock;

thread_local! {
    /// The entries of the change that this thread is making.
    static ATTACHED: RefCell<Vec<AuditEntry>> = const { RefCell::new(Vec::new()) };
}

/// The database with its audit log.
pub(crate) struct Store {
    pub(crate) database: Arc<Database>,
    /// Entries that could not be written yet. They go first. Its lock is held during every commit.
    pending: Mutex<Vec<AuditEntry>>,
    /// Apart from `pending`, so that a reader never waits for a commit.
    audit_end: Mutex<AuditPosition>,
}

impl Store {
    pub(crate) fn open(database: Arc<Database>) -> Result<Self, AuditLogError> {
        let audit_end = Mutex::new(AuditPosition::verify_since_anchor(&mut database.reader())?);
        Ok(Self { database, pending: Mutex::default(), audit_end })
    }

    pub(crate) fn reader(&self) -> MutexGuard<'_, Connection> {
        self.database.reader()
    }

    /// Commits these changes with the entries that are attached to this thread.
    pub(crate) fn commit(&self, mut writes: Vec<Write>) -> Result<(), Failure> {
        if writes.is_empty() {
            return Ok(());
        }
        let mut pending = lock(&self.pending);
        let mut end = self.audit_end();
        writes.extend(end.append(pending.iter().cloned().chain(ATTACHED.with_borrow(Vec::clone)))?);
        self.database.commit(writes)?;
        pending.clear();
        ATTACHED.take();
        *lock(&self.audit_end) = end;
        Ok(())
    }

    /// Appends entries that belong to no write, after any pending ones. On failure they stay pending.
    pub(crate) fn append_entries(&self, entries: Vec<AuditEntry>) -> Result<(), Failure> {
        let mut pending = lock(&self.pending);
        pending.extend(entries);
        let mut end = self.audit_end();
        self.database.commit(end.append(pending.iter().cloned())?)?;
        pending.clear();
        *lock(&self.audit_end) = end;
        Ok(())
    }

    /// Runs a change whose first commit also writes `entries`. Returns them if it made no commit.
    pub(crate) fn with_entries<T>(mut entries: Vec<AuditEntry>, change: impl FnOnce() -> T) -> (T, Vec<AuditEntry>) {
        let (count, outer) = (entries.len(), ATTACHED.take());
        entries.extend(outer);
        ATTACHED.set(entries);
        let result = change();
        let mut unwritten = ATTACHED.take();
        ATTACHED.set(unwritten.split_off(count.min(unwritten.len())));
        (result, unwritten)
    }

    /// Runs housekeeping in the middle of a change that may still be refused. Its commits take no attached entries.
    pub(crate) fn without_entries<T>(housekeeping: impl FnOnce() -> T) -> T {
        let attached = ATTACHED.take();
        let result = housekeeping();
        ATTACHED.set(attached);
        result
    }

    pub(crate) fn audit_end(&self) -> AuditPosition {
        *lock(&self.audit_end)
    }

    /// Returns at most `limit` entries numbered above `after`, and the end of the log as it was then.
    pub(crate) fn read_entries(&self, after: u64, limit: usize) -> Result<(Vec<AuditEntry>, AuditPosition), Failure> {
        let end = self.audit_end();
        let last = after.saturating_add(limit as u64).min(end.chain.entries);
        Ok((read_entries(&mut self.reader(), after, last)?, end))
    }
}
