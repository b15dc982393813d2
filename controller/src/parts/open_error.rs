//! Why a part cannot be opened.

use lucia_daemon::failure::Failure;
use thiserror::Error;

use crate::refusal::Refusal;
use crate::store::{AuditLogError, JournalFileError, JsonFileError};

/// Why the controller does not start.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The root, the directories, a machine's key, or the system.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The journal.
    #[error("cannot load the journal")]
    Journal(#[source] JournalFileError),
    /// A node's record.
    #[error("cannot load a node's record")]
    Record(#[source] JsonFileError),
    /// The mark of the roster.
    #[error("cannot load the last known roster version")]
    RosterMark(#[source] JsonFileError),
    /// The audit.
    #[error("cannot load the audit log")]
    Audit(#[source] AuditLogError),
    /// An order.
    #[error("cannot load an order")]
    Drafts(#[source] JsonFileError),
    /// Results, labels or saved scripts.
    #[error("cannot load results, labels or saved scripts")]
    Jobs(#[source] JsonFileError),
    /// People's addresses.
    #[error("cannot load the addresses of owners and viewers")]
    Addresses(#[source] JsonFileError),
    /// The passkeys.
    #[error("cannot load the passkeys")]
    Passkeys(#[source] JsonFileError),
    /// The automation tokens.
    #[error("cannot load the API tokens")]
    Tokens(#[source] JsonFileError),
    /// The queue or the first change could not be written.
    #[error("cannot write to the journal at startup")]
    Write(#[source] Refusal),
}
