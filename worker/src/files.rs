//! File names and text files in the worker's own directory.

use std::path::{Path, PathBuf};

use lucia_daemon::text_file;
use lucia_durable::{FileContents, FileName, FileRules, FormatVersion, PrivateDir, ReadError};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use thiserror::Error;
use zeroize::Zeroizing;

/// Maximum size of the worker's files, other than receipts and the ledger.
pub(crate) const SMALL_FILE_MAX: u64 = 64 * 1024;
/// The newest format of the worker's JSON files.
pub(crate) const OWN_FORMAT: FormatVersion = FormatVersion::in_schema_version_field(1);
/// Far more files than the worker's directory or its `ca` ever has.
pub(crate) const OWN_FILES_MAX: usize = 1024;

/// A file whose write was interrupted does not count.
pub(crate) fn has_files(dir: &Path) -> bool {
    let mut entries = dir.read_dir().into_iter().flatten().flatten();
    entries.any(|entry| entry.path().extension().is_none_or(|extension| extension != "pending"))
}

/// Why one of the worker's text files cannot be loaded.
#[derive(Debug, Error)]
pub enum FileError {
    /// It exists but cannot be read.
    #[error("cannot use a file in the worker's directory")]
    Read(#[source] ReadError),
    /// It is missing.
    #[error(
        "{path} is missing; run `lucia-enrollment-worker init` for a new fleet, or restore the worker from a backup"
    )]
    Missing { path: PathBuf },
    /// It is not UTF-8.
    #[error("{path} is not text; restore the worker from a backup")]
    NotText { path: PathBuf },
}

/// Converts a constant name, for which the checks in [`FileName`] cannot fail.
pub(crate) fn known_file_name(name: &str) -> FileName {
    FileName::new(name).unwrap_or_else(|_| unreachable!("a constant name, a hostname, or an id in hex"))
}

/// Returns one of root's directories beside the worker's, since systemd gives everything inside that to the worker's user.
pub(crate) fn sibling_dir(state_dir: &Path, suffix: &str) -> PathBuf {
    let mut name = state_dir.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    state_dir.with_file_name(name)
}

/// `<id>.json`.
#[must_use]
pub fn node_file_name(node_id: &NodeId) -> FileName {
    known_file_name(&format!("{node_id}.json"))
}

/// Names the request, answer and receipt for a controller's certificate: `controller-NAME.json`, or `endpoint.json` for
/// the unnamed controller of a site with one host.
pub(crate) fn endpoint_file_name(controller: Option<&Hostname>) -> FileName {
    known_file_name(&controller.map_or_else(|| "endpoint.json".to_owned(), |name| format!("controller-{name}.json")))
}

/// Reads one of the worker's text files. The text is zeroized on drop, since some are keys.
///
/// # Errors
/// [`FileError`].
pub(crate) fn read_text(dir: &PrivateDir, name: &str) -> Result<Zeroizing<String>, FileError> {
    let name = known_file_name(name);
    let path = dir.entry_path(&name);
    let read = dir.read_versioned(&name, SMALL_FILE_MAX, FileRules::private(), OWN_FORMAT).map_err(FileError::Read)?;
    let Some(bytes) = read.into_bytes().map(Zeroizing::new) else { return Err(FileError::Missing { path }) };
    text_file::decode(&bytes).map(Zeroizing::new).map_err(|_| FileError::NotText { path })
}

/// Reads one of the worker's JSON files, if it exists. A newer format is refused.
pub(crate) fn read_own_json(dir: &PrivateDir, name: &FileName, max_bytes: usize) -> Result<Option<Vec<u8>>, ReadError> {
    dir.read_versioned(name, u64::try_from(max_bytes).unwrap_or(u64::MAX), FileRules::private(), OWN_FORMAT)
        .map(FileContents::into_bytes)
}
