//! Apart from SQLite, the only code in Lucia Nodes that writes files which must survive a crash.
//!
//! Three programs keep files whose loss or theft would matter: keys, certificates, the journal's export, the worker's ledger,
//! and the queue between controller and worker. The rules for such files belong together because each depends on the
//! others: atomic replacement protects nothing if others can write to the directory or reads are unbounded.
//!
//! - [`PrivateDir`]: a directory with checked owner, mode and type. Files are reached only through its descriptor, so
//!   paths cannot be swapped under us.
//! - [`PrivateDir::read`]: a bounded read that never blocks on a FIFO, follows a link or truncates.
//! - [`PrivateDir::replace`]: write a pending file, sync, rename, sync the directory. After any crash the file is
//!   entirely old or entirely new.
//! - [`FileTree`]: the same replacement in a tree that others may change, where no link is followed.
//! - [`AppendFile`]: append-only lines; a torn last line is detected, never guessed at.
//! - [`Lease`]: a single-writer lock, enforced by the kernel, that names its process.
//! - [`FileLock`]: a lock that commands wait for, within a limit.
//! - [`mod@crash_point`]: lets a test stop a program at each of these steps in turn.
//!
//! Reading order, each module depending only on earlier ones: `file_name`, `rules`, `crash_point`, `private_dir`,
//! `read`, `replace`, `tree`, `append`, `lease`, `file_lock`. Nothing here knows what a file contains, reads
//! a clock or has a runtime: calls block for as long as the disk takes.

#![warn(missing_docs)]

pub mod crash_point;

mod append;
mod file_lock;
mod file_name;
mod lease;
mod private_dir;
mod read;
mod replace;
mod rules;
#[cfg(test)]
mod scratch;
mod tree;

pub use append::{AppendError, AppendFile, AppendLock};
pub use crash_point::{Crashed, crash_point};
pub use file_lock::FileLock;
pub use file_name::{BadName, FileName};
pub use lease::{Lease, LeaseError, MarkerState, process_may_exist};
pub use private_dir::{DirError, Listing, PrivateDir};
pub use read::{FileContents, FormatVersion, ReadError};
pub use replace::WriteError;
pub use rules::{DirRules, FileRules, Owner, RuleBreach};
pub use tree::{FileTree, TreeEntry, TreeError};
