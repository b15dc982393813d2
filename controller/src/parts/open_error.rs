//! Why a part cannot be opened.

use thiserror::Error;

use crate::failure::Failure;
use crate::refusal::Refusal;
use crate::store::{AuditLogError, JournalFileError, JsonFileError};

/// Why the controller does not start.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The root, the directories, a device's key, or the system.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The journal.
    #[error("the journal stops the start")]
    Journal(#[source] JournalFileError),
    /// A node's record.
    #[error("a node's record stops the start")]
    Record(#[source] JsonFileError),
    /// The mark of the roster.
    #[error("the mark of the roster stops the start")]
    RosterMark(#[source] JsonFileError),
    /// The audit.
    #[error("the audit stops the start")]
    Audit(#[source] AuditLogError),
    /// An order.
    #[error("an order stops the start")]
    Drafts(#[source] JsonFileError),
    /// Results, labels or saved scripts.
    #[error("cannot load results, labels or saved scripts")]
    Jobs(#[source] JsonFileError),
    /// The passkeys.
    #[error("the list of passkeys stops the start")]
    Passkeys(#[source] JsonFileError),
    /// The automation tokens.
    #[error("the list of automation tokens stops the start")]
    Tokens(#[source] JsonFileError),
    /// The queue or the first change could not be written.
    #[error("the first change cannot be written")]
    Write(#[source] Refusal),
}
