//! Bounded reads. Missing, found and refused are distinct results, and a file is never truncated to fit.
//!
//! Every file is read this way, whether ours or written by another program (the queue). It must be a regular file with
//! a single link, the right owner, an allowed mode and an allowed size. Nothing put in its place can block the caller,
//! redirect the read or exhaust memory.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

use crate::rules::check_regular_file;
use crate::{FileName, FileRules, FormatVersion, PrivateDir, RuleBreach};

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileContents {
    /// The file does not exist.
    Missing,
    /// The file's contents.
    Found(Vec<u8>),
}

/// Why an existing file cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// It violates the rules.
    #[error("refusing to use file {path}")]
    Refused {
        /// The file.
        path: PathBuf,
        /// The violated rule and how to fix it.
        #[source]
        breach: RuleBreach,
    },
    /// The file is too large.
    #[error("file {path} is larger than {max} bytes, so Lucia did not write it; find out what did, then move it away")]
    TooLarge {
        /// The file.
        path: PathBuf,
        /// The limit, in bytes.
        max: u64,
    },
    /// A newer program wrote it.
    #[error("file {path} has format {found}, but this version only reads up to {known}: reinstall the newer version")]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u64,
        /// The newest known format.
        known: u64,
    },
    /// A system call failed.
    #[error("cannot read {path}; check its disk and that this user has permission to read it")]
    Failed {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl FileContents {
    /// Returns the contents, if the file exists.
    #[must_use]
    pub fn into_bytes(self) -> Option<Vec<u8>> {
        match self {
            Self::Missing => None,
            Self::Found(bytes) => Some(bytes),
        }
    }
}

impl FormatVersion {
    /// Checks the format of a file's contents, or of one of its lines.
    ///
    /// # Errors
    /// [`ReadError::Newer`].
    pub fn check(self, path: &Path, bytes: &[u8]) -> Result<(), ReadError> {
        match self.detect_newer_version(bytes) {
            Some(found) => Err(ReadError::Newer { path: path.to_owned(), found, known: self.max_supported() }),
            None => Ok(()),
        }
    }
}

impl PrivateDir {
    /// Reads a whole file that satisfies the rules and has at most `max_bytes` bytes.
    ///
    /// # Errors
    /// [`ReadError::Refused`] unless it is a regular file with a single link and the right owner and mode;
    /// [`ReadError::TooLarge`] beyond `max_bytes`, whatever its size when opened; otherwise [`ReadError::Failed`].
    pub fn read(&self, name: &FileName, max_bytes: u64, rules: FileRules) -> Result<FileContents, ReadError> {
        match self.open_checked(name, OFlag::O_RDONLY, rules)? {
            None => Ok(FileContents::Missing),
            Some(file) => read_capped(&file, max_bytes, &self.entry_path(name)).map(FileContents::Found),
        }
    }

    /// Reads a file that declares its format.
    ///
    /// # Errors
    /// As [`PrivateDir::read`], and [`ReadError::Newer`].
    pub fn read_versioned(
        &self,
        name: &FileName,
        max_bytes: u64,
        rules: FileRules,
        format: FormatVersion,
    ) -> Result<FileContents, ReadError> {
        let loaded = self.read(name, max_bytes, rules)?;
        if let FileContents::Found(bytes) = &loaded {
            format.check(&self.entry_path(name), bytes)?;
        }
        Ok(loaded)
    }

    /// Opens an existing file that satisfies the rules.
    pub(crate) fn open_checked(
        &self,
        name: &FileName,
        flags: OFlag,
        rules: FileRules,
    ) -> Result<Option<File>, ReadError> {
        let path = || self.entry_path(name);
        let failed = |source: io::Error| ReadError::Failed { path: path(), source };
        let refused = |breach| ReadError::Refused { path: path(), breach };
        // Stat first, because merely opening a device can have side effects. This check can only reject.
        match self.stat(name) {
            Ok(stat) => check_regular_file(stat.st_mode).map_err(refused)?,
            Err(Errno::ENOENT) => return Ok(None),
            Err(errno) => return Err(failed(errno.into())),
        }
        let file = match self.open_file(name.as_str(), flags, Mode::empty()) {
            Ok(file) => file,
            Err(err) => {
                return match err.raw_os_error().map(Errno::from_raw) {
                    Some(Errno::ENOENT) => Ok(None),
                    Some(Errno::ELOOP) => Err(refused(RuleBreach::Kind { want: "regular file", got: "symbolic link" })),
                    _ => Err(failed(err)),
                };
            }
        };
        rules.check(&file.metadata().map_err(failed)?).map_err(refused)?;
        Ok(Some(file))
    }
}

/// Reads to the end. Exceeding `max_bytes` is an error, so a growing file is never truncated.
pub(crate) fn read_capped(file: &File, max_bytes: u64, path: &Path) -> Result<Vec<u8>, ReadError> {
    let failed = |source| ReadError::Failed { path: path.to_owned(), source };
    let too_large = || ReadError::TooLarge { path: path.to_owned(), max: max_bytes };
    let size = file.metadata().map_err(failed)?.len();
    if size > max_bytes {
        return Err(too_large());
    }
    let mut bytes = Vec::with_capacity(usize::try_from(size).map_err(|_| too_large())?);
    file.take(max_bytes.saturating_add(1)).read_to_end(&mut bytes).map_err(failed)?;
    match u64::try_from(bytes.len()) {
        Ok(len) if len <= max_bytes => Ok(bytes),
        _ => Err(too_large()),
    }
}

#[cfg(test)]
mod tests;
