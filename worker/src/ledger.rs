//! `ledger.jsonl`: the worker's own record of everything it has admitted, issued and removed.
//!
//! One JSON object per line, each holding the SHA-256 of the previous line. Lines are never changed. A line is on disk
//! and counted in `ledger.head` before any answer that depends on it leaves, so a torn last line beyond that count is
//! meaningless. The next transaction drops it and records that in a new line; any other damage stops the worker.
//!
//! Each line declares its own format, since the hashes keep old lines from being rewritten; see `FORMAT`.
//!
//! Two processes write it: `run`, and `admit` or another command. A [`Transaction`] holds the file's lock, first reads
//! what the other process appended, and appends all its lines with one sync. Lines are atomic individually, not as a
//! group: a crash may leave only the first few, so every prefix must be a valid state.

mod anchor;
mod audit_anchors;
mod checks;
mod controllers;
mod entry;
mod error;
mod join_tokens;
mod membership;
mod node;
mod people;
mod provisioning;
mod recent;
mod records;
mod schedules;
#[cfg(test)]
mod tests;

use lucia_durable::{AppendError, AppendFile, AppendLock, FormatVersion, PrivateDir};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use tracing::warn;

pub(crate) use anchor::ANCHOR;
pub use audit_anchors::{AuditAnchor, AuditAnchors};
pub use checks::{CheckChange, Checks};
pub use controllers::ControllerRecord;
pub use entry::{AuthorizedBy, Entry, JoinTokenSigner, JournalMark, NodeNames, OrderEffect, OrderedBy, ShutdownReason};
pub use error::LedgerError;
pub use join_tokens::JoinTokenRecord;
pub use membership::Membership;
pub use node::NodeRecord;
pub use provisioning::{AcceptedToken, Shutdown};
pub use recent::HourlyWindow;
pub use records::{Rates, Records};
pub use schedules::{ScheduleChange, Schedules};

use anchor::Anchor;
use entry::Line;

pub(crate) const NAME: &str = "ledger.jsonl";
/// A line without a number has the first format. One with a later kind or member must begin with a higher number.
pub(crate) const FORMAT: FormatVersion = FormatVersion::in_schema_version_field(2);
/// Longest line: that of a removal, which holds an order.
const LINE_MAX: usize = 4096 + lucia_proto::base::limits::SIGNED_ORDER_MAX;
/// Bytes read at a time.
const CHUNK: usize = 1 << 20;
const MODE: u32 = 0o600;

/// The ledger as read so far.
#[derive(Debug)]
pub struct Ledger {
    records: Records,
    offset: u64,
    head: Digest,
    /// The prefix that answers depend on, as far as this process knows.
    anchor: Anchor,
    /// A transaction changed memory but not the disk; reload before use.
    stale: bool,
}

/// The file's lock: no other process adds lines until this is dropped.
#[derive(Debug)]
pub struct LedgerLock {
    _lock: AppendLock,
    _file: AppendFile,
}

/// Exclusive use of the ledger until dropped.
#[derive(Debug)]
pub struct Transaction<'a> {
    ledger: &'a mut Ledger,
    dir: &'a PrivateDir,
    file: AppendFile,
    lines: Vec<u8>,
    _lock: LedgerLock,
}

impl Ledger {
    /// Creates a new fleet's ledger with its first line.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn create(dir: &PrivateDir, root: Digest, at: UnixTime) -> Result<(), LedgerError> {
        Self::empty().begin_transaction(dir, try_lock_file(dir)?)?.add_and_commit(at, [Entry::Initialised { root }])
    }

    /// Reads the whole ledger and verifies its chain. An unterminated last line is skipped: it is still being written,
    /// or was torn by a crash.
    ///
    /// # Errors
    /// Any [`LedgerError`] except `Busy`.
    pub fn load(dir: &PrivateDir) -> Result<Self, LedgerError> {
        check_file_exists(dir)?;
        // Read the anchor first, so that it never counts lines that we have not seen.
        let mut ledger = Self { anchor: Anchor::read(dir)?, ..Self::empty() };
        ledger.read_new_lines(&open_file(dir)?, dir)?;
        if ledger.records.line_count() == 0 {
            return Err(LedgerError::Empty { path: dir.entry_path(&crate::files::known_file_name(NAME)) });
        }
        Ok(ledger)
    }

    /// Returns the ledger's state.
    #[must_use]
    pub fn records(&self) -> &Records {
        &self.records
    }

    /// SHA-256 of its last line.
    #[must_use]
    pub fn head_hash(&self) -> Digest {
        self.head
    }

    /// Takes the file's lock without blocking.
    ///
    /// # Errors
    /// [`LedgerError::Busy`], [`LedgerError::Lost`], [`LedgerError::File`].
    pub fn try_lock(dir: &PrivateDir) -> Result<LedgerLock, LedgerError> {
        check_file_exists(dir)?;
        try_lock_file(dir)
    }

    /// Catches up with other writers and starts a transaction. Drops a torn last line.
    ///
    /// # Errors
    /// As [`Ledger::load`].
    pub fn begin_transaction<'a>(
        &'a mut self,
        dir: &'a PrivateDir,
        guard: LedgerLock,
    ) -> Result<Transaction<'a>, LedgerError> {
        // Reopen under the lock, since only then is the length stable.
        let file = open_file(dir)?;
        if self.stale {
            *self = Self::empty();
        }
        self.anchor = Anchor::read(dir)?;
        self.read_new_lines(&file, dir)?;
        let (bytes, at) = (file.torn_tail_len(), self.records.last_written_at().unwrap_or(UnixTime::EPOCH));
        let mut transaction = Transaction { ledger: self, dir, file, lines: Vec::new(), _lock: guard };
        if bytes == 0 {
            return Ok(transaction);
        }
        let path = dir.entry_path(&crate::files::known_file_name(NAME));
        transaction.file.truncate_torn_tail().map_err(LedgerError::File)?;
        warn!("dropped the last line of {}, which a crash had truncated; no answer depended on it", path.display());
        transaction.add(at, Entry::TornLineDropped { bytes })?;
        transaction.flush()?;
        Ok(transaction)
    }

    fn empty() -> Self {
        Self { records: Records::default(), offset: 0, head: Digest::ZERO, anchor: Anchor::NONE, stale: false }
    }

    fn read_new_lines(&mut self, file: &AppendFile, dir: &PrivateDir) -> Result<(), LedgerError> {
        let path = || dir.entry_path(&crate::files::known_file_name(NAME));
        if file.len() < self.offset {
            return Err(LedgerError::Shrunk { path: path() });
        }
        while self.offset < file.len() {
            let bytes = file.read_lines_from(self.offset, CHUNK).map_err(LedgerError::File)?;
            for text in bytes.split_inclusive(|byte| *byte == b'\n') {
                let number = self.records.line_count() + 1;
                let line = Line::parse(text, LINE_MAX).map_err(|source| match FORMAT.check(&path(), text) {
                    Err(newer) => LedgerError::Newer { number, source: newer },
                    Ok(()) => LedgerError::Line { path: path(), number, source },
                })?;
                line.into_checked_entry(number, self.head)
                    .and_then(|(at, entry)| self.records.apply(at, &entry))
                    .map_err(|what| LedgerError::Chain { path: path(), number, what })?;
                self.head = Digest::of(text);
                if number == self.anchor.lines && self.head != self.anchor.head {
                    return Err(LedgerError::Other { path: path(), number });
                }
            }
            self.offset += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        }
        let (lines, anchored) = (self.records.line_count(), self.anchor.lines);
        if lines < anchored { Err(LedgerError::Short { path: path(), lines, anchored }) } else { Ok(()) }
    }
}

impl Transaction<'_> {
    /// Returns the ledger's state, including this transaction's entries.
    #[must_use]
    pub fn records(&self) -> &Records {
        &self.ledger.records
    }

    /// Adds an entry; it is on the disk after [`Transaction::commit`].
    ///
    /// # Errors
    /// [`LedgerError::Entry`]: it contradicts the ledger.
    pub fn add(&mut self, at: UnixTime, entry: Entry) -> Result<(), LedgerError> {
        let number = self.ledger.records.line_count() + 1;
        let text = Line::encode(number, at, &entry, self.ledger.head)
            .map_err(|_| LedgerError::Entry("it cannot be encoded"))?;
        if text.len() > LINE_MAX {
            return Err(LedgerError::Entry("it is too long"));
        }
        // Some values are the controller's, and one unreadable line would stop the worker permanently.
        Line::parse(text.as_bytes(), LINE_MAX).map_err(|_| LedgerError::Entry("it could not be read back"))?;
        self.ledger.records.apply(at, &entry).map_err(LedgerError::Entry)?;
        self.ledger.stale = true;
        self.ledger.head = Digest::of(text.as_bytes());
        self.lines.extend_from_slice(text.as_bytes());
        Ok(())
    }

    /// Whether there is anything to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Writes all entries with one sync, updates the anchor, and ends the transaction.
    ///
    /// # Errors
    /// [`LedgerError::File`], [`LedgerError::Anchor`]; nothing may be answered then.
    pub fn commit(mut self) -> Result<(), LedgerError> {
        self.flush()?;
        let anchor = Anchor { lines: self.ledger.records.line_count(), head: self.ledger.head };
        if self.ledger.anchor != anchor {
            anchor.write(self.dir)?;
            self.ledger.anchor = anchor;
        }
        Ok(())
    }

    pub(crate) fn add_and_commit(
        mut self,
        at: UnixTime,
        entries: impl IntoIterator<Item = Entry>,
    ) -> Result<(), LedgerError> {
        entries.into_iter().try_for_each(|entry| self.add(at, entry))?;
        self.commit()
    }

    /// Writes the entries so far and keeps the transaction open. Anything that depends on them must still wait for
    /// [`Transaction::commit`].
    ///
    /// # Errors
    /// [`LedgerError::File`].
    pub fn flush(&mut self) -> Result<(), LedgerError> {
        if self.lines.is_empty() {
            return Ok(());
        }
        self.file.append(&self.lines).map_err(LedgerError::File)?;
        self.file.sync().map_err(LedgerError::File)?;
        self.lines.clear();
        self.ledger.offset = self.file.len();
        self.ledger.stale = false;
        Ok(())
    }
}

pub(crate) fn open_file(dir: &PrivateDir) -> Result<AppendFile, LedgerError> {
    AppendFile::open(dir, &crate::files::known_file_name(NAME), MODE).map_err(LedgerError::File)
}

fn try_lock_file(dir: &PrivateDir) -> Result<LedgerLock, LedgerError> {
    let file = open_file(dir)?;
    match file.lock_exclusive() {
        Ok(lock) => Ok(LedgerLock { _lock: lock, _file: file }),
        Err(AppendError::Locked { .. }) => Err(LedgerError::Busy),
        Err(error) => Err(LedgerError::File(error)),
    }
}

/// Opening would create a missing file, and a lost ledger must not come back empty.
fn check_file_exists(dir: &PrivateDir) -> Result<(), LedgerError> {
    let name = crate::files::known_file_name(NAME);
    match dir.exists(&name).map_err(LedgerError::Dir)? {
        true => Ok(()),
        false => Err(LedgerError::Lost { path: dir.entry_path(&name) }),
    }
}
