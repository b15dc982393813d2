//! The interface of a directory with readers.

use std::collections::BTreeMap;

use lucia_proto::base::ids::NodeId;

use super::error::DirectoryError;
use super::password::PasswordHash;
use crate::config::DirectoryConfig;

/// The readers found, with their stored passwords.
pub type ReaderPasswords = BTreeMap<NodeId, Vec<String>>;

/// A directory with readers. Each call is atomic: it either succeeds, or fails and may be retried.
pub trait Directory: Send {
    /// Returns the configuration given to nodes; `None` without a directory.
    fn node_config(&self) -> Option<&DirectoryConfig>;

    /// Creates or updates the reader's entry so that it has exactly these passwords.
    ///
    /// # Errors
    /// The directory is unreachable or refuses.
    fn upsert_reader(&self, node_id: &NodeId, passwords: &[&PasswordHash]) -> Result<(), DirectoryError>;

    /// Deletes the reader's entry, if it exists.
    ///
    /// # Errors
    /// As [`Directory::upsert_reader`].
    fn delete_reader(&self, node_id: &NodeId) -> Result<(), DirectoryError>;

    /// Returns those of these readers that exist.
    ///
    /// # Errors
    /// As [`Directory::upsert_reader`]. An omitted reader does not exist: a list truncated by a limit is an error.
    fn fetch_reader_passwords(&self, nodes: &[NodeId]) -> Result<ReaderPasswords, DirectoryError>;
}
