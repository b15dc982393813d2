//! The table `audit`: who changed or ordered what, one line of `lucia_people::api::audit` in each row.
//!
//! No line is ever deleted, or an attacker could erase entries by filling the log. `luciactl status` and the metrics
//! report its size. A start verifies the lines since the last anchor, and `audit verify` all of them.

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_people::api::audit::{AuditEntry, AuditError, NewerLine, append_entry, verify_next_line};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::AUDIT_LINE_MAX;
use lucia_proto::files::audit_chain::AuditChain;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::document::{SiteDocument, StoreError};
use super::sql::{Connection, Table, Write};

/// The anchor moves on after this many lines.
const ANCHOR_LINES: u64 = 1024;
pub(super) const ANCHOR: SiteDocument<AuditPosition> =
    SiteDocument::new("audit-anchor", 1024, Some("the next start verifies the whole audit log"));

/// Why the audit log cannot be used.
#[derive(Debug, Error)]
pub enum AuditLogError {
    /// The database.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It has been altered.
    #[error(
        "the audit log has been altered. Restore the database from a \
         backup, or run `lucia-controller doctor --discard audit`, which saves the log as evidence and begins a new one"
    )]
    Damaged(#[source] AuditError),
    /// A later version wrote a line.
    #[error("{0}: reinstall the newer version")]
    Newer(NewerLine),
}

impl From<AuditError> for AuditLogError {
    fn from(error: AuditError) -> Self {
        match error {
            AuditError::Newer(line) => Self::Newer(line),
            damage => Self::Damaged(damage),
        }
    }
}

impl From<Failure> for AuditLogError {
    fn from(failure: Failure) -> Self {
        Self::Store(failure.into())
    }
}

/// The end of a log, or of its first lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditPosition {
    /// The number of lines, and the hash of the last.
    pub chain: AuditChain,
    /// The size of all those lines.
    pub bytes: u64,
}

fn line_id(sequence: u64) -> String {
    format!("{sequence:020}")
}

impl AuditPosition {
    /// Returns the writes that append these entries, and moves on to their end.
    pub(super) fn append(&mut self, entries: impl Iterator<Item = AuditEntry>) -> Result<Vec<Write>, Failure> {
        let mut writes = Vec::new();
        for entry in entries {
            let line = append_entry(&mut self.chain, entry).or_failed("cannot write an audit entry")?;
            writes.extend(self.put_line(line.into_bytes())?);
        }
        Ok(writes)
    }

    /// Returns the writes for the line that the chain has just taken.
    pub(super) fn put_line(&mut self, line: Vec<u8>) -> Result<Vec<Write>, Failure> {
        self.bytes = self.bytes.saturating_add(line.len() as u64);
        let anchor = self.chain.entries.is_multiple_of(ANCHOR_LINES).then(|| ANCHOR.put(self)).transpose()?;
        Ok(std::iter::once(Write::Put(Table::Audit, line_id(self.chain.entries), line)).chain(anchor).collect())
    }

    /// Verifies the lines after this position, and returns the end of the log.
    fn verify_rest(mut self, connection: &mut Connection) -> Result<Self, AuditLogError> {
        connection.scan(Table::Audit, ("", &line_id(self.chain.entries)), AUDIT_LINE_MAX, |rows| {
            rows.iter().try_for_each(|(id, line)| {
                verify_next_line(&mut self.chain, line)?;
                self.bytes = self.bytes.saturating_add(line.len() as u64);
                let (number, found) = (self.chain.entries, id.parse().unwrap_or_default());
                let is_in_place = *id == line_id(number);
                if is_in_place { Ok(()) } else { Err(AuditLogError::Damaged(AuditError::Sequence { number, found })) }
            })
        })?;
        Ok(self)
    }

    /// Returns the id from which [`Self::verify_since_anchor`] reads.
    pub(super) fn anchor_id(connection: &mut Connection) -> Result<String, StoreError> {
        Ok(line_id(ANCHOR.read(connection)?.unwrap_or_default().chain.entries))
    }

    /// Verifies the anchor's line and those after it.
    pub(super) fn verify_since_anchor(connection: &mut Connection) -> Result<Self, AuditLogError> {
        let Some(anchor) = ANCHOR.read(connection)? else { return Self::default().verify_rest(connection) };
        let number = anchor.chain.entries;
        let line = connection.get(Table::Audit, &line_id(number), AUDIT_LINE_MAX)?;
        let Some(line) = line.filter(|line| Digest::of(line) == anchor.chain.head) else {
            return Err(AuditLogError::Damaged(AuditError::Chain { number }));
        };
        AuditEntry::parse(number, &line)?;
        anchor.verify_rest(connection)
    }

    /// Verifies every line. The controller may be running.
    pub(super) fn verify_all(connection: &mut Connection) -> Result<Self, AuditLogError> {
        // The anchor shows whether the end was cut off.
        Self::verify_since_anchor(connection)?;
        Self::default().verify_rest(connection)
    }
}

/// Reads the entries numbered above `after`, up to and including `last`.
pub(super) fn read_entries(connection: &mut Connection, after: u64, last: u64) -> Result<Vec<AuditEntry>, Failure> {
    let count = usize::try_from(last.saturating_sub(after)).unwrap_or(0);
    let rows = connection.read_range(Table::Audit, (&line_id(after), &line_id(last)), count, AUDIT_LINE_MAX)?;
    let parse = |(id, line): &(String, Vec<u8>)| AuditEntry::parse(id.parse().unwrap_or_default(), line);
    rows.iter().map(parse).collect::<Result<_, _>>().or_failed("cannot read an audit entry")
}
