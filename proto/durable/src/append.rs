//! An append-only file of lines, used for the worker's ledger and the events.
//!
//! A crash can leave the last line unterminated. The next open detects this, and appends fail until the caller
//! explicitly truncates it: appending to half a line would corrupt both lines.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::stat::{Mode, fchmod};

use crate::crash_point::{Crashed, StepError, run_step, write_step};
use crate::replace::{is_out_of_space, write_error};
use crate::{FileName, FileRules, Owner, PrivateDir, ReadError, WriteError};

/// Bytes read at a time while searching for the last newline.
const BLOCK: usize = 4096;

/// An open file of lines, each terminated by `\n`.
#[derive(Debug)]
pub struct AppendFile {
    file: File,
    path: PathBuf,
    /// Bytes up to and including the last `\n`.
    complete_len: u64,
    /// Bytes after it.
    torn: u64,
    /// Set after a failure that leaves the disk's contents uncertain; all later appends fail.
    stopped: bool,
}

/// The exclusive right to append, released on drop.
#[derive(Debug)]
pub struct AppendLock {
    file: File,
}

/// Why lines could not be appended or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The file exists but is unusable.
    #[error("cannot open {path} for appending")]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The cause and how to fix it.
        source: ReadError,
    },
    /// The file could not be created.
    #[error("cannot create {path}")]
    NotCreated {
        /// The file.
        path: PathBuf,
        /// The cause and how to fix it.
        source: WriteError,
    },
    /// Another process holds its lock.
    #[error("{path} is in use by another process; find it with `fuser -v {path}` and stop it first")]
    Locked {
        /// The file.
        path: PathBuf,
    },
    /// The last line is unterminated.
    #[error("a crash cut off the last line of {path} after byte {whole}; review that line, then remove it")]
    Torn {
        /// The file.
        path: PathBuf,
        /// Length of the complete lines before it, in bytes.
        whole: u64,
    },
    /// The data is empty or does not end with `\n`.
    #[error("tried to append an incomplete line to {path}, so nothing was written; this is a bug, please report it")]
    NotALine {
        /// The file.
        path: PathBuf,
    },
    /// A line exceeds the caller's limit.
    #[error("the line at byte {offset} of {path} is longer than {max} bytes, so Lucia did not write it")]
    LineTooLong {
        /// The file.
        path: PathBuf,
        /// Where the line begins.
        offset: u64,
        /// The caller's limit, in bytes.
        max: usize,
    },
    /// Out of space or quota; the file is unchanged.
    #[error(
        "no space left to append to {path}, so nothing was written; free some space on its disk (no restart needed)"
    )]
    Full {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A system call failed.
    #[error("cannot {doing} {path}; check its disk (dmesg), then restart this program")]
    Failed {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// An earlier failure left the disk's contents uncertain.
    #[error(
        "writing to {path} has stopped after an earlier disk error; check the disk (dmesg), then restart this \
         program"
    )]
    Stopped {
        /// The file.
        path: PathBuf,
    },
    /// A test stopped the program.
    #[error("a test interrupted appending to {path}")]
    Crashed {
        /// The file.
        path: PathBuf,
        /// The step at which it stopped.
        #[source]
        crashed: Crashed,
    },
}

impl AppendFile {
    /// Opens the file, creating it with exactly this mode if missing. An existing file must be ours, have a single link
    /// and not be more permissive.
    ///
    /// # Errors
    /// [`AppendError::Unusable`], [`AppendError::NotCreated`], [`AppendError::Failed`].
    pub fn open(dir: &PrivateDir, name: &FileName, mode: u32) -> Result<Self, AppendError> {
        let path = dir.entry_path(name);
        let rules = FileRules { mode, owner: Owner::Us };
        let flags = OFlag::O_RDWR | OFlag::O_APPEND;
        let unusable = |source| AppendError::Unusable { path: path.clone(), source };
        let open = || dir.open_checked(name, flags, rules).map_err(unusable);
        let file = match open()? {
            Some(file) => file,
            None => {
                create_empty(dir, name, mode, &path)?;
                let gone = || AppendError::Failed { doing: "open", path: path.clone(), source: Errno::ENOENT.into() };
                open()?.ok_or_else(gone)?
            }
        };
        // Always sync: the process that created the file may have died before syncing the directory.
        dir.sync_directory("append/dir-sync", &path)
            .map_err(|source| AppendError::NotCreated { path: path.clone(), source })?;
        let (whole, torn) = complete_and_torn_len(&file).map_err(|source| AppendError::Failed {
            doing: "read",
            path: path.clone(),
            source,
        })?;
        Ok(Self { file, path, complete_len: whole, torn, stopped: false })
    }

    /// Returns the length of all complete lines, in bytes.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.complete_len
    }

    /// Returns whether there is no complete line.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.complete_len == 0
    }

    /// Returns the number of bytes that a crash left after the last complete line; normally 0.
    #[must_use]
    pub fn torn_tail_len(&self) -> u64 {
        self.torn
    }

    /// Durably truncates a torn last line and returns its length.
    ///
    /// # Errors
    /// [`AppendError::Failed`], after which all appends fail.
    pub fn truncate_torn_tail(&mut self) -> Result<u64, AppendError> {
        self.check_not_poisoned()?;
        if self.torn > 0 {
            let whole = self.complete_len;
            self.run_step_or_poison("append/cut", "cut", |file| file.set_len(whole))?;
            self.run_step_or_poison("append/cut-sync", "sync", File::sync_all)?;
        }
        Ok(std::mem::take(&mut self.torn))
    }

    /// Appends one or more complete lines. They survive a power cut only after [`AppendFile::sync`].
    ///
    /// # Errors
    /// [`AppendError::Full`] and [`AppendError::Failed`] leave no partial write behind; [`AppendError::Torn`],
    /// [`AppendError::NotALine`] and [`AppendError::Stopped`] write nothing.
    pub fn append(&mut self, lines: &[u8]) -> Result<(), AppendError> {
        self.check_not_poisoned()?;
        if self.torn > 0 {
            return Err(AppendError::Torn { path: self.path.clone(), whole: self.complete_len });
        }
        if lines.last() != Some(&b'\n') {
            return Err(AppendError::NotALine { path: self.path.clone() });
        }
        if let Err(stop) = write_step("append/write", "append/half-written", &self.path, &mut self.file, lines) {
            // Roll back the partial write; if that fails too, the next open sees a torn line.
            self.stopped = matches!(stop, StepError::Failed(_)) && self.file.set_len(self.complete_len).is_err();
            return Err(match stop {
                StepError::Failed(source) if is_out_of_space(&source) => {
                    AppendError::Full { path: self.path.clone(), source }
                }
                stop => self.step_error("append to", stop),
            });
        }
        self.complete_len += u64::try_from(lines.len()).unwrap_or(u64::MAX);
        Ok(())
    }

    /// Makes all lines appended so far durable.
    ///
    /// # Errors
    /// [`AppendError::Failed`], after which all appends fail because the disk's contents are uncertain.
    pub fn sync(&mut self) -> Result<(), AppendError> {
        self.check_not_poisoned()?;
        self.run_step_or_poison("append/sync", "sync", File::sync_data)?;
        self.run_step_or_poison("append/done", "finish", |_| Ok(()))
    }

    /// Reads up to `max_bytes` bytes of complete lines from `offset`; empty at the end. Continue at `offset` plus their
    /// length.
    ///
    /// # Errors
    /// [`AppendError::LineTooLong`] if not even one line fits, [`AppendError::Failed`] if the read fails.
    pub fn read_lines_from(&self, offset: u64, max_bytes: usize) -> Result<Vec<u8>, AppendError> {
        let left = usize::try_from(self.complete_len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; left.min(max_bytes)];
        self.file
            .read_exact_at(&mut bytes, offset)
            .map_err(|source| self.step_error("read", StepError::Failed(source)))?;
        let lines = bytes.iter().rposition(|b| *b == b'\n').map_or(0, |at| at + 1);
        if lines == 0 && left > 0 {
            return Err(AppendError::LineTooLong { path: self.path.clone(), offset, max: max_bytes });
        }
        bytes.truncate(lines);
        Ok(bytes)
    }

    /// Takes the file's lock without blocking.
    ///
    /// # Errors
    /// [`AppendError::Locked`], [`AppendError::Failed`].
    pub fn lock_exclusive(&self) -> Result<AppendLock, AppendError> {
        let failed = |source| AppendError::Failed { doing: "lock", path: self.path.clone(), source };
        match self.file.try_lock() {
            Ok(()) => Ok(AppendLock { file: self.file.try_clone().map_err(failed)? }),
            Err(std::fs::TryLockError::WouldBlock) => Err(AppendError::Locked { path: self.path.clone() }),
            Err(std::fs::TryLockError::Error(source)) => Err(failed(source)),
        }
    }

    fn check_not_poisoned(&self) -> Result<(), AppendError> {
        if self.stopped { Err(AppendError::Stopped { path: self.path.clone() }) } else { Ok(()) }
    }

    /// Runs a step whose failure leaves the disk's contents uncertain.
    fn run_step_or_poison(
        &mut self,
        step_name: &'static str,
        operation: &'static str,
        act: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<(), AppendError> {
        run_step(step_name, &self.path, || act(&self.file)).map_err(|stop| {
            self.stopped = true;
            self.step_error(operation, stop)
        })
    }

    fn step_error(&self, operation: &'static str, error: StepError) -> AppendError {
        let path = self.path.clone();
        match error {
            StepError::Crashed(crashed) => AppendError::Crashed { path, crashed },
            StepError::Failed(source) => AppendError::Failed { doing: operation, path, source },
        }
    }
}

impl Drop for AppendLock {
    fn drop(&mut self) {
        // Closing is not enough, since the AppendFile shares the lock. On error it stays locked until that closes.
        let _ = self.file.unlock();
    }
}

/// Creates the file empty. An empty file is valid, so no pending file is needed; if another process wins the race, we
/// open its file.
fn create_empty(dir: &PrivateDir, name: &FileName, mode: u32, path: &Path) -> Result<(), AppendError> {
    run_step("append/make", path, || {
        let Some(file) = dir.create_if_missing(name)? else { return Ok(()) };
        fchmod(&file, Mode::from_bits_truncate(mode))?;
        file.sync_all()
    })
    .map_err(|stop| AppendError::NotCreated { path: path.to_owned(), source: write_error("create", path, stop) })
}

/// Returns the number of bytes up to the last newline, and after it.
fn complete_and_torn_len(file: &File) -> io::Result<(u64, u64)> {
    let size = file.metadata()?.len();
    let block = u64::try_from(BLOCK).unwrap_or(u64::MAX);
    let mut end = size;
    while end > 0 {
        let start = end.saturating_sub(block);
        let mut bytes = vec![0; usize::try_from(end - start).unwrap_or(BLOCK)];
        file.read_exact_at(&mut bytes, start)?;
        if let Some(at) = bytes.iter().rposition(|b| *b == b'\n') {
            let whole = start + u64::try_from(at).unwrap_or(u64::MAX) + 1;
            return Ok((whole, size - whole));
        }
        end = start;
    }
    Ok((0, size))
}

#[cfg(test)]
mod tests;
