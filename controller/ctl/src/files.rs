//! A user's files: contexts, root and key, with mode 0600 in a 0700 directory.
//!
//! A file is read only if it is a regular file, not a symlink, and not writable by others. A key must also be
//! unreadable by others. Writes are atomic across crashes, and concurrent runs take turns.

use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::text_file;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::text::escape;
use serde::Serialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use lucia_durable::{FileLock, FormatVersion};

use crate::problem::{FAILED, problems};

/// Locked while writing in its directory.
const LOCK: &str = ".luciactl.lock";
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// Any access by group or others.
const OTHERS: u32 = 0o077;
/// Write access by group or others.
const OTHERS_WRITE: u32 = 0o022;

problems! {
    /// Why a file cannot be used.
    pub(crate) enum FileError {
        Io(path: PathBuf, source: io::Error) = "", FAILED, ["{}: {source}", display_path(path)];
        Kind(path: PathBuf) = "file_irregular", FAILED, ["{} is not a regular file", display_path(path)], ["replace it with the actual file"];
        Owner(path: PathBuf) = "file_foreign", FAILED, ["{} belongs to another user", display_path(path)],
            ["run luciactl as that user, or use a file of your own"];
        Mode(path: PathBuf, mode: u32, what: &'static str, right: &'static str) = "file_mode", FAILED,
            ["{} has mode {mode:04o}, which lets other users {what} it", display_path(path)], ["run chmod {right} {}", display_path(path)];
        TooLong(path: PathBuf, max: usize) = "file_too_long", FAILED, ["{} is larger than {max} bytes", display_path(path)],
            ["check that it is the right file"];
        Newer(path: PathBuf, found: u64) = "file_newer", FAILED,
            ["{} has format {found}, but this luciactl reads only format 1", display_path(path)], ["upgrade luciactl"];
        Note(path: PathBuf) = "", FAILED, ["{} is corrupt or was not written by luciactl", display_path(path)], ["remove it if you are sure that no one has tampered with it"];
        EncryptionKey(path: PathBuf) = "", FAILED, ["{} is corrupt; it holds this login's encryption key", display_path(path)],
            ["restore it from a backup, or remove it and lose access to the revisions and logs that were encrypted so far"];
        Text(path: PathBuf) = "file_not_text", FAILED, ["{} is not a UTF-8 text file", display_path(path)],
            ["save it as UTF-8, and a key or certificate as PEM"];
    }
}

pub(crate) fn display_path(path: &Path) -> String {
    escape(&path.to_string_lossy())
}

/// Returns a file's directory; `None` for a bare name.
pub(crate) fn parent_dir(path: &Path) -> Option<&Path> {
    path.parent().filter(|parent| !parent.as_os_str().is_empty())
}

impl FileError {
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Io(_, source) if source.kind() == io::ErrorKind::NotFound)
    }
}

/// The write lock of a directory. The kernel releases it when the process exits, even after a crash.
pub(crate) struct DirectoryLock {
    directory: PathBuf,
    _lock: FileLock,
}

impl DirectoryLock {
    /// Waits for the write lock of the directory that contains `path`.
    ///
    /// # Errors
    /// If the lock cannot be created or acquired.
    pub(crate) fn acquire_for(path: &Path) -> Result<Self, FileError> {
        let directory = parent_dir(path).unwrap_or_else(|| Path::new(".")).to_owned();
        // A run by another user may have left a lock file that we cannot open.
        let failed = |source| FileError::Io(directory.join(LOCK), source);
        let lock = FileLock::acquire(&directory.join(LOCK), LOCK_TIMEOUT).map_err(failed)?;
        Ok(Self { directory, _lock: lock })
    }

    /// Stores a JSON note for later runs, replacing the previous one.
    pub(crate) fn write_note(&self, path: &Path, value: &impl Serialize) -> Result<(), FileError> {
        let text = json::to_string(value).map_err(|_| FileError::Note(path.to_owned()))?;
        self.write_atomically(path, &text, |from, to| std::fs::rename(from, to))
    }

    fn write_atomically(
        &self,
        path: &Path,
        text: &str,
        move_into_place: fn(&Path, &Path) -> io::Result<()>,
    ) -> Result<(), FileError> {
        let failed = |source| FileError::Io(path.to_owned(), source);
        let beside = path.with_added_extension("new");
        match std::fs::remove_file(&beside) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => (),
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&beside).map_err(failed)?;
        let written = file
            .write_all(text.as_bytes())
            .and_then(|()| file.sync_all())
            .and_then(|()| move_into_place(&beside, path));
        if let Err(error) = written {
            let _ = std::fs::remove_file(&beside);
            return Err(failed(error));
        }
        File::open(&self.directory).and_then(|directory| directory.sync_all()).map_err(failed)
    }
}

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IsSecret {
    /// Only its owner: contexts and keys.
    Yes,
    /// Anyone: a root certificate.
    No,
}

/// Reads a text file of at most `max_bytes` bytes.
///
/// # Errors
/// If the file is missing or cannot be trusted; see [`FileError`].
pub(crate) fn read_trusted_text(path: &Path, max_bytes: usize, is_secret: IsSecret) -> Result<String, FileError> {
    let failed = |source| FileError::Io(path.to_owned(), source);
    // Do not block on a FIFO or follow a symlink.
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(failed)?;
    let found = file.metadata().map_err(failed)?;
    if !found.is_file() {
        return Err(FileError::Kind(path.to_owned()));
    }
    check_permissions(path, &found, is_secret)?;
    let mut bytes = Zeroizing::new(Vec::new());
    if file.take(max_bytes as u64 + 1).read_to_end(&mut bytes).map_err(failed)? > max_bytes {
        return Err(FileError::TooLong(path.to_owned(), max_bytes));
    }
    text_file::decode(&bytes).map_err(|_| FileError::Text(path.to_owned()))
}

/// Like [`read_trusted_text`], for a file that may be missing.
///
/// # Errors
/// As [`read_trusted_text`].
pub(crate) fn read_optional(path: &Path, max_bytes: usize) -> Result<Option<String>, FileError> {
    match read_trusted_text(path, max_bytes, IsSecret::Yes) {
        Err(error) if error.is_missing() => Ok(None),
        found => {
            let newer = found
                .as_ref()
                .ok()
                .and_then(|text| FormatVersion::in_schema_version_field(1).detect_newer_version(text.as_bytes()));
            newer.map_or(found, |found| Err(FileError::Newer(path.to_owned(), found))).map(Some)
        }
    }
}

/// Reads the JSON note of an earlier run, if there is one.
pub(crate) fn read_note<T: DeserializeOwned>(path: &Path, max_bytes: usize) -> Result<Option<T>, FileError> {
    let read =
        |text: String| json::from_str(&text, max_bytes, JSON_DEPTH_MAX).map_err(|_| FileError::Note(path.to_owned()));
    read_optional(path, max_bytes)?.map(read).transpose()
}

/// Reads the first line of `path` that is not blank, untrimmed. `path` may be a file or an inherited descriptor.
///
/// # Errors
/// If it cannot be read, or is a file that others can read.
pub(crate) fn read_first_line(path: &Path, max_bytes: usize) -> Result<Zeroizing<String>, FileError> {
    let bytes = read_secret_bytes(path, max_bytes)?;
    let decoded = Zeroizing::new(text_file::decode(&bytes).map_err(|_| FileError::Text(path.to_owned()))?);
    // A key of 0.4.0 may have the byte order mark in its passphrase.
    let text = str::from_utf8(&bytes).unwrap_or(&decoded);
    let line = text.lines().find(|line| !text_file::trim(line).is_empty());
    Ok(Zeroizing::new(line.unwrap_or(text).trim_end_matches('\n').to_owned()))
}

/// Like [`read_first_line`], for the whole text.
pub(crate) fn read_secret(path: &Path, max_bytes: usize) -> Result<Zeroizing<String>, FileError> {
    text_file::decode(&read_secret_bytes(path, max_bytes)?)
        .map(Zeroizing::new)
        .map_err(|_| FileError::Text(path.to_owned()))
}

fn read_secret_bytes(path: &Path, max_bytes: usize) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let failed = |source| FileError::Io(path.to_owned(), source);
    let file = File::open(path).map_err(failed)?;
    let found = file.metadata().map_err(failed)?;
    if found.is_file() {
        check_permissions(path, &found, IsSecret::Yes)?;
    }
    // Allocate up front, because reallocating would leave copies of the secret behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(max_bytes + 2));
    if file.take(max_bytes as u64 + 1).read_to_end(&mut bytes).map_err(failed)? > max_bytes {
        return Err(FileError::TooLong(path.to_owned(), max_bytes));
    }
    Ok(bytes)
}

/// Creates a private directory, or checks the existing one.
///
/// # Errors
/// If it cannot be created, belongs to another user, or is writable by others.
pub(crate) fn ensure_private_directory(path: &Path) -> Result<(), FileError> {
    let failed = |source| FileError::Io(path.to_owned(), source);
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(failed)?;
    check_directory_permissions(path)
}

/// Checks a directory that must exist.
///
/// # Errors
/// If it is missing, belongs to another user, or is writable by others.
pub(crate) fn check_directory_permissions(path: &Path) -> Result<(), FileError> {
    let found = std::fs::metadata(path).map_err(|source| FileError::Io(path.to_owned(), source))?;
    check_permissions(path, &found, IsSecret::No)
}

/// Creates a new file.
///
/// # Errors
/// If it exists or cannot be written.
pub(crate) fn create_new(path: &Path, text: &str) -> Result<(), FileError> {
    DirectoryLock::acquire_for(path)?.write_atomically(path, text, |from, to| {
        // Unlike a rename, a link fails if the target exists, so a key is never overwritten.
        std::fs::hard_link(from, to)?;
        std::fs::remove_file(from)
    })
}

/// Writes a file, replacing any existing one.
///
/// # Errors
/// If it cannot be written.
pub(crate) fn replace(path: &Path, text: &str) -> Result<(), FileError> {
    DirectoryLock::acquire_for(path)?.write_atomically(path, text, |from, to| std::fs::rename(from, to))
}

/// Checks that it belongs to us or to root, and is closed to others.
fn check_permissions(path: &Path, metadata: &Metadata, is_secret: IsSecret) -> Result<(), FileError> {
    if metadata.uid() != 0 && metadata.uid() != nix::unistd::geteuid().as_raw() {
        return Err(FileError::Owner(path.to_owned()));
    }
    let mode = metadata.mode() & 0o7777;
    let (mask, what, safe_mode) = match is_secret {
        IsSecret::Yes => (OTHERS, "read or write", "600"),
        IsSecret::No if metadata.is_dir() => (OTHERS_WRITE, "write in", "700"),
        IsSecret::No => (OTHERS_WRITE, "write", "644"),
    };
    if mode & mask == 0 { Ok(()) } else { Err(FileError::Mode(path.to_owned(), mode, what, safe_mode)) }
}
