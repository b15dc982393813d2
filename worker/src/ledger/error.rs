//! Why the ledger cannot be used.

use std::path::PathBuf;

use lucia_durable::{AppendError, DirError, ReadError, WriteError};
use lucia_proto::base::json::JsonError;
use thiserror::Error;

/// Why the ledger cannot be used. Nothing is issued without it.
#[derive(Debug, Error)]
pub enum LedgerError {
    /// It is gone.
    #[error("{path} is missing; restore the worker from a backup. Without it, names and keys could be issued twice")]
    Lost { path: PathBuf },
    /// The directory cannot be inspected.
    #[error("cannot access the ledger")]
    Dir(#[source] DirError),
    /// It cannot be opened, read or written.
    #[error("cannot use the ledger")]
    File(#[source] AppendError),
    /// Another process holds it.
    #[error("the ledger is in use by another process; try again in a moment")]
    Busy,
    /// It lacks even its first line.
    #[error(
        "{path} is empty: `init` was interrupted at its last step. Nothing was issued: move the directory's contents \
         away, then run `lucia-enrollment-worker init` again"
    )]
    Empty { path: PathBuf },
    /// Lines that answers depended on are missing.
    #[error(
        "{path} ends after line {lines}, but had {anchored} lines before: it is truncated or an older copy. Restore \
         the newest copy. If there is no newer one, delete ledger.head beside it and start again; keys barred and \
         names given after line {lines} will be forgotten"
    )]
    Short { path: PathBuf, lines: u64, anchored: u64 },
    /// The last line counted in `ledger.head` has a different hash.
    #[error("line {number} of {path} does not match ledger.head; restore the worker from a backup")]
    Other { path: PathBuf, number: u64 },
    /// `ledger.head` cannot be read.
    #[error("cannot read ledger.head")]
    AnchorRead(#[source] ReadError),
    /// It is damaged.
    #[error("{path} is damaged; restore the worker from a backup")]
    AnchorBad { path: PathBuf, source: JsonError },
    /// `ledger.head` cannot be written. Nothing may be answered then.
    #[error("cannot write ledger.head")]
    Anchor(#[source] WriteError),
    /// It has fewer lines than this process saw.
    #[error("{path} was truncated while the worker was running; restore the worker from a backup")]
    Shrunk { path: PathBuf },
    /// A later version wrote a line. An older copy would forget what that version barred.
    #[error("a later version wrote line {number} of the ledger")]
    Newer { number: u64, source: ReadError },
    /// A line is malformed.
    #[error("cannot read line {number} of {path}; restore the worker from a backup")]
    Line { path: PathBuf, number: u64, source: JsonError },
    /// A line does not follow from those before it.
    #[error("line {number} of {path} contradicts earlier lines: {what}; restore the worker from a backup")]
    Chain { path: PathBuf, number: u64, what: &'static str },
    /// An entry could not be written as a line.
    #[error("cannot add an entry to the ledger: {0}; this is a bug, please report it")]
    Entry(&'static str),
}

/// Whether an entry fits the lines before it, or what it contradicts.
pub(super) type ApplyResult = Result<(), &'static str>;
