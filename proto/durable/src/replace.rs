//! Atomic replacement: write a pending file, sync, rename, sync the directory. After any crash the file is entirely old
//! or entirely new.
//!
//! A failed `fsync` is never retried: the kernel may have dropped the pages that it could not write, and a second call
//! would falsely succeed. Such an error ends the write, and should end the program.

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::thread::{Builder, ScopedJoinHandle};

use nix::errno::Errno;
use nix::fcntl::{OFlag, RenameFlags, openat, renameat, renameat2};
use nix::sys::stat::{Mode, fchmod};
use nix::unistd::{UnlinkatFlags, unlinkat};

use crate::crash_point::{Crashed, StepError, run_step, write_step};
use crate::{DirError, FileName, PrivateDir};

/// How many pending files of one batch are open at once; well under the smallest usual limit of 1024 descriptors.
const OPEN_AT_ONCE: usize = 64;

/// How many of them are synced at once.
const SYNCED_AT_ONCE: usize = 16;

/// Why a file was not written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// Out of space or quota; the old file is unchanged.
    #[error("no space left to write {path}, so it is unchanged; free some space on its disk (no restart needed)")]
    Full {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A system call failed; the old file is unchanged.
    #[error("cannot {doing} {path}, so it is unchanged; check its disk (dmesg), mount and owner, then restart")]
    Failed {
        /// The operation that failed: `create`, `write`, `sync` or `rename`.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The new contents are in place, but the directory could not be synced: a power cut may restore the old ones.
    #[error("{path} was written but may not survive a power cut; check its disk (dmesg), then restart this program")]
    NotDurable {
        /// The file, or the directory if there were several.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// [`PrivateDir::create_new`] found an existing entry and left it unchanged.
    #[error("{path} already exists and was not overwritten; to replace it, move it away first")]
    AlreadyExists {
        /// The file.
        path: PathBuf,
    },
    /// One batch names a file twice; nothing was written.
    #[error("{path} appears twice in one batch, so nothing was written; this is a bug, please report it")]
    DuplicateName {
        /// The file.
        path: PathBuf,
    },
    /// The directory's guard failed; nothing was written.
    #[error("{path} was not written: this program no longer holds the lease on its directory")]
    LeaseLost {
        /// The file, or the directory if there were several.
        path: PathBuf,
        /// The guard's error.
        source: io::Error,
    },
    /// A test stopped the program.
    #[error("a test interrupted writing {path}")]
    Crashed {
        /// The file.
        path: PathBuf,
        /// The step at which it stopped.
        #[source]
        crashed: Crashed,
    },
}

impl WriteError {
    /// Returns whether the write was obstructed or not permitted. The disk did not fail, the old file is unchanged, and
    /// other files can still be written.
    #[must_use]
    pub fn is_obstructed(&self) -> bool {
        let Self::Failed { source, .. } = self else { return false };
        let ways = [
            Errno::EISDIR,
            Errno::ENOTDIR,
            Errno::EEXIST,
            Errno::ENOTEMPTY,
            Errno::ENOENT,
            Errno::ELOOP,
            Errno::EACCES,
            Errno::EPERM,
            Errno::EROFS,
            Errno::EBUSY,
        ];
        source.raw_os_error().is_some_and(|code| ways.contains(&Errno::from_raw(code)))
    }
}

impl PrivateDir {
    /// Atomically replaces this name with `bytes`, with exactly this mode (such as 0o600).
    ///
    /// On `Ok` the new contents survive a power cut. After any error except [`WriteError::NotDurable`], the old file is
    /// unchanged.
    ///
    /// # Errors
    /// Any [`WriteError`] except `AlreadyExists` and `Twice`.
    pub fn replace(&self, name: &FileName, bytes: &[u8], mode: u32) -> Result<(), WriteError> {
        self.replace_prepared(name, bytes, mode, |_| Ok(()))
    }

    /// Like [`PrivateDir::replace`], for a file that someone else has set up: it gets the owner, the group and the
    /// permissions of `former` before it takes the name.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`].
    pub fn replace_like(&self, name: &FileName, bytes: &[u8], former: &Metadata) -> Result<(), WriteError> {
        self.replace_prepared(name, bytes, former.mode() & 0o777, |file| {
            fchown(file, Some(former.uid()), Some(former.gid()))
        })
    }

    /// Like [`PrivateDir::replace`], for contents that do not fit in memory: `write` fills the file.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`]. If `write` fails, the file is not replaced.
    pub fn replace_streaming(
        &self,
        name: &FileName,
        mode: u32,
        write: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<(), WriteError> {
        self.replace_prepared(name, &[], mode, write)
    }

    /// Like [`PrivateDir::replace`], without waiting for the disk. After a power cut the file may be old, missing or damaged.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`].
    pub fn replace_unsynced(&self, name: &FileName, bytes: &[u8], mode: u32) -> Result<(), WriteError> {
        let _one = self.lock_writer();
        let path = self.entry_path(name);
        self.check_lease(&path)?;
        let staged = self.write_pending(name, bytes, mode).and_then(|_| {
            run_step("replace/rename", &path, || self.rename_pending(name))
                .map_err(|stop| write_error("rename", &path, stop))
        });
        staged.inspect_err(|err| self.discard_pending(name, err))
    }

    pub(crate) fn replace_prepared(
        &self,
        name: &FileName,
        bytes: &[u8],
        mode: u32,
        prepare: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<(), WriteError> {
        let _one = self.lock_writer();
        let path = self.entry_path(name);
        self.check_lease(&path)?;
        let staged = self.write_pending(name, bytes, mode).and_then(|file| {
            prepare(&file).map_err(|error| write_error("write", &path, StepError::Failed(error)))?;
            sync_file(&file, &path)?;
            run_step("replace/rename", &path, || self.rename_pending(name))
                .map_err(|stop| write_error("rename", &path, stop))
        });
        staged.inspect_err(|err| self.discard_pending(name, err))?;
        self.sync_directory("replace/dir-sync", &path)?;
        final_crash_point("replace/done", &path)
    }

    /// Replaces several files in one batch: writes and syncs all pending files, renames them all, then syncs the
    /// directory once. Each file gets the guarantees of [`PrivateDir::replace`].
    ///
    /// A crash leaves every file complete, the first few new and the rest old. An error before the renames changes
    /// nothing; a failed rename leaves the earlier files new, so the caller should retry the whole batch.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`], and [`WriteError::DuplicateName`].
    pub fn replace_all<B: AsRef<[u8]>>(&self, files: &[(FileName, B)], mode: u32) -> Result<(), WriteError> {
        let mut names = BTreeSet::new();
        if let Some((name, _)) = files.iter().find(|(name, _)| !names.insert(name)) {
            return Err(WriteError::DuplicateName { path: self.entry_path(name) });
        }
        if files.is_empty() {
            return Ok(());
        }
        let _one = self.lock_writer();
        self.check_lease(self.path())?;
        let staged = files
            .chunks(OPEN_AT_ONCE)
            .try_for_each(|chunk| self.write_and_sync_pending(chunk, mode))
            .and_then(|()| files.chunks(OPEN_AT_ONCE).try_for_each(|chunk| self.rename_pending_batch(chunk)));
        staged.inspect_err(|err| files.iter().for_each(|(name, _)| self.discard_pending(name, err)))?;
        self.sync_directory("replace/dir-sync", self.path())?;
        final_crash_point("replace/done", self.path())
    }

    /// Writes a file that must not exist yet, such as a key. Never overwrites, even in a race.
    ///
    /// # Errors
    /// [`WriteError::AlreadyExists`] if the name exists; otherwise as [`PrivateDir::replace`].
    pub fn create_new(&self, name: &FileName, bytes: &[u8], mode: u32) -> Result<(), WriteError> {
        let _one = self.lock_writer();
        let path = self.entry_path(name);
        self.check_lease(&path)?;
        if self.stat(name).is_ok() {
            return Err(WriteError::AlreadyExists { path });
        }
        let staged = self.write_pending(name, bytes, mode).and_then(|file| {
            sync_file(&file, &path)?;
            run_step("create/rename", &path, || self.rename_pending_no_replace(name)).map_err(|stop| match stop {
                StepError::Failed(err) if err.kind() == io::ErrorKind::AlreadyExists => {
                    WriteError::AlreadyExists { path: path.clone() }
                }
                stop => write_error("rename", &path, stop),
            })
        });
        staged.inspect_err(|err| self.discard_pending(name, err))?;
        self.sync_directory("create/dir-sync", &path)?;
        final_crash_point("create/done", &path)
    }

    /// Removes a file or link and returns whether it existed. On `Ok` the removal survives a power cut.
    ///
    /// # Errors
    /// [`WriteError::Failed`] if it still exists, [`WriteError::NotDurable`] if it may reappear.
    pub fn remove_if_exists(&self, name: &FileName) -> Result<bool, WriteError> {
        let path = self.entry_path(name);
        self.check_lease(&path)?;
        let existed = run_step("remove/unlink", &path, || self.unlink_if_exists(name.as_str()))
            .map_err(|stop| write_error("remove", &path, stop))?;
        // Sync even if it was already gone: an earlier removal may have died before its own sync.
        self.sync_directory("remove/dir-sync", &path)?;
        final_crash_point("remove/done", &path)?;
        Ok(existed)
    }

    /// Removes several files with one wait for the disk. After an error, some of them may remain.
    ///
    /// # Errors
    /// As [`PrivateDir::remove_if_exists`].
    pub fn remove_all(&self, names: &[FileName]) -> Result<(), WriteError> {
        let Some((last, others)) = names.split_last() else { return Ok(()) };
        self.check_lease(self.path())?;
        for name in others {
            let path = self.entry_path(name);
            run_step("remove/unlink", &path, || self.unlink_if_exists(name.as_str()))
                .map_err(|stop| write_error("remove", &path, stop))?;
        }
        // Its sync of the directory covers the others.
        self.remove_if_exists(last).map(drop)
    }

    /// Removes pending files left by a crash, examining at most `max_entries` entries, and returns how many. Call this at
    /// startup while holding the directory's lease.
    ///
    /// # Errors
    /// [`WriteError::Failed`] when one cannot be removed.
    pub fn remove_pending_files(&self, max_entries: usize) -> Result<usize, WriteError> {
        let _one = self.lock_writer();
        let mut leftovers = Vec::new();
        self.for_each_entry(max_entries, |entry| {
            leftovers.extend(entry.filter(|entry| FileName::is_pending_name(entry)).map(str::to_owned));
        })
        .map_err(|err| write_error("list", self.path(), StepError::Failed(into_io_error(err))))?;
        for entry in &leftovers {
            let path = self.path().join(entry);
            run_step("leftover/unlink", &path, || self.unlink_if_exists(entry))
                .map_err(|stop| write_error("remove", &path, stop))?;
        }
        Ok(leftovers.len())
    }

    pub(crate) fn check_lease(&self, path: &Path) -> Result<(), WriteError> {
        self.check_writes_allowed().map_err(|source| WriteError::LeaseLost { path: path.to_owned(), source })
    }

    /// Writes the pending file of `name`, not yet synced. The caller holds [`PrivateDir::lock_writer`].
    pub(crate) fn write_pending(&self, name: &FileName, bytes: &[u8], mode: u32) -> Result<File, WriteError> {
        let path = self.entry_path(name);
        let pending = name.pending_name();
        run_step("replace/clear", &path, || self.unlink_if_exists(&pending))
            .map_err(|stop| write_error("clear", &path, stop))?;
        let flags = OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL;
        let mut file =
            run_step("replace/create", &path, || self.open_file(&pending, flags, Mode::S_IRUSR | Mode::S_IWUSR))
                .map_err(|stop| write_error("create", &path, stop))?;
        write_step("replace/write", "replace/half-written", &path, &mut file, bytes)
            .map_err(|stop| write_error("write", &path, stop))?;
        // Set the mode last and on the descriptor, so that the umask does not apply and a partial file is never
        // readable.
        run_step("replace/mode", &path, || Ok(fchmod(&file, Mode::from_bits_truncate(mode))?))
            .map_err(|stop| write_error("set the mode of", &path, stop))?;
        Ok(file)
    }

    /// Writes all files before syncing any, so that the file system's journal commits them together.
    fn write_and_sync_pending<B: AsRef<[u8]>>(&self, chunk: &[(FileName, B)], mode: u32) -> Result<(), WriteError> {
        let mut open = Vec::with_capacity(chunk.len());
        for (name, bytes) in chunk {
            open.push((self.write_pending(name, bytes.as_ref(), mode)?, self.entry_path(name)));
        }
        sync_in_parallel(&open)
    }

    /// Holds the old files open until all renames are done: freeing a file's space takes milliseconds on ext4, and each
    /// rename over a last reference would wait for that in turn.
    fn rename_pending_batch<B>(&self, chunk: &[(FileName, B)]) -> Result<(), WriteError> {
        let hold = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let formers = chunk.iter().filter_map(|(name, _)| openat(self.fd(), name.as_str(), hold, Mode::empty()).ok());
        let formers: Vec<OwnedFd> = formers.collect();
        let renamed = chunk.iter().try_for_each(|(name, _)| {
            let path = self.entry_path(name);
            run_step("replace/rename", &path, || self.rename_pending(name))
                .map_err(|stop| write_error("rename", &path, stop))
        });
        close_in_parallel(formers);
        renamed
    }

    pub(crate) fn rename_pending(&self, name: &FileName) -> io::Result<()> {
        Ok(renameat(self.fd(), name.pending_name().as_str(), self.fd(), name.as_str())?)
    }

    /// Uses the kernel's no-replace rename. A hard link would also work, but a crash would leave the file with two
    /// links.
    pub(crate) fn rename_pending_no_replace(&self, name: &FileName) -> io::Result<()> {
        let flags = RenameFlags::RENAME_NOREPLACE;
        Ok(renameat2(self.fd(), name.pending_name().as_str(), self.fd(), name.as_str(), flags)?)
    }

    /// Makes a rename or removal durable. On error the outcome is uncertain.
    pub(crate) fn sync_directory(&self, step_name: &'static str, path: &Path) -> Result<(), WriteError> {
        run_step(step_name, path, || self.fd().sync_all()).map_err(|stop| match stop {
            StepError::Failed(source) => WriteError::NotDurable { path: path.to_owned(), source },
            stop @ StepError::Crashed(_) => write_error("sync", path, stop),
        })
    }

    pub(crate) fn unlink_if_exists(&self, entry: &str) -> io::Result<bool> {
        match unlinkat(self.fd(), entry, UnlinkatFlags::NoRemoveDir) {
            Ok(()) => Ok(true),
            Err(Errno::ENOENT) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    /// Frees the space of a failed write immediately. After a crash, the next write does so.
    pub(crate) fn discard_pending(&self, name: &FileName, err: &WriteError) {
        if !matches!(err, WriteError::Crashed { .. }) {
            // The write already failed; if the pending file cannot be removed, the next write reports that.
            let _ = self.unlink_if_exists(&name.pending_name());
        }
    }
}

pub(crate) fn sync_file(file: &File, path: &Path) -> Result<(), WriteError> {
    run_step("replace/sync", path, || file.sync_all()).map_err(|stop| write_error("sync", path, stop))
}

/// Syncs files from several threads, so that the file system's journal commits many at once instead of one per sync
/// (measured: three to four times as fast).
fn sync_in_parallel(files: &[(File, PathBuf)]) -> Result<(), WriteError> {
    let share = files.len().div_ceil(SYNCED_AT_ONCE).max(1);
    if files.len() <= share {
        return files.iter().try_for_each(|(file, path)| sync_file(file, path));
    }
    let sync_some = |some: &[(File, PathBuf)]| some.iter().try_for_each(|(file, path)| sync_file(file, path));
    std::thread::scope(|scope| {
        // If no thread can be spawned, sync here: slower but equally safe.
        let start = |some| Builder::new().spawn_scoped(scope, move || sync_some(some)).map_err(|_| sync_some(some));
        let started: Vec<_> = files.chunks(share).map(start).collect();
        // Join every thread, even after a failure, so that none outlives this call.
        let end = |one: Result<ScopedJoinHandle<'_, _>, _>| match one {
            Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(done) => done,
        };
        let ended: Vec<_> = started.into_iter().map(end).collect();
        ended.into_iter().collect()
    })
}

/// Closes files from a few threads at once, for the same reason.
fn close_in_parallel(files: Vec<OwnedFd>) {
    let threads = files.len().min(SYNCED_AT_ONCE);
    let left = Mutex::new(files);
    let next = || left.lock().unwrap_or_else(PoisonError::into_inner).pop();
    std::thread::scope(|scope| {
        for _ in 0..threads {
            // If no thread can be spawned, the files are closed when the list is dropped.
            let _ = Builder::new().spawn_scoped(scope, || while next().is_some() {});
        }
    });
}

fn final_crash_point(name: &'static str, path: &Path) -> Result<(), WriteError> {
    run_step(name, path, || Ok(())).map_err(|stop| write_error("finish", path, stop))
}

pub(crate) fn write_error(operation: &'static str, path: &Path, error: StepError) -> WriteError {
    let path = path.to_owned();
    match error {
        StepError::Crashed(crashed) => WriteError::Crashed { path, crashed },
        StepError::Failed(source) if is_out_of_space(&source) => WriteError::Full { path, source },
        StepError::Failed(source) => WriteError::Failed { doing: operation, path, source },
    }
}

pub(crate) fn is_out_of_space(err: &io::Error) -> bool {
    matches!(err.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn into_io_error(err: DirError) -> io::Error {
    match err {
        DirError::Failed { source, .. } => source,
        other => io::Error::other(other),
    }
}

#[cfg(test)]
mod tests;
