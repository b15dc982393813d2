//! A single-writer lock on a directory. The kernel releases it when its process dies, and its file records whether
//! state was ever written there.
//!
//! The lease file has two lines. The first is `starting` until the caller has written its first state and called
//! [`Lease::write_marker`], and the caller's marker from then on. The second names the last process to hold the lease. A
//! caller can thus distinguish a first start (`Absent` or `Starting`, no state) and an interrupted first start
//! (`Starting`, complete state) from lost state (`Present`, no state) and state copied from elsewhere (`Absent`,
//! state). The last two need an operator and must never be "repaired" by starting empty.
//!
//! The marker has a blind spot between the first state and the confirmation: state lost or copied in at that moment
//! looks like a first start. The state must therefore not be exposed before then. A caller that finds `Starting` with
//! complete state confirms before it answers, signs or shows anything.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use crate::crash_point::{Crashed, StepError, run_step};
use crate::read::read_capped;
use crate::replace::{sync_file, write_error};
use crate::{FileName, FileRules, PrivateDir, ReadError, WriteError};

/// The first line until [`Lease::write_marker`].
const STARTING: &[u8] = b"starting";

/// Maximum length of either line, in bytes.
const MAX_LINE: usize = 200;

/// Maximum file size: two lines with their newlines.
const MAX_FILE: u64 = 402;

/// Attempts to open a lease file that is replaced while we open it.
const TRIES: usize = 3;

/// A held lease, released on drop or when the process ends for any reason.
#[derive(Debug)]
pub struct Lease {
    file: File,
    path: PathBuf,
    name: FileName,
    marker: Vec<u8>,
    process: String,
    found: MarkerState,
}

/// What the lease file said before it was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerState {
    /// There was no lease file.
    Absent,
    /// Taken before but never confirmed: the first start was interrupted, or the caller never confirms.
    Starting,
    /// Confirmed: state has been written.
    Present,
}

/// Why the lease was not taken or confirmed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// Another process holds the lease.
    #[error(
        "{path} is held by {process}, and only one process may write here; stop that process, or use another \
         directory"
    )]
    InUse {
        /// The lease file.
        path: PathBuf,
        /// How that process describes itself; printable ASCII only.
        process: String,
    },
    /// The lease was lost: the file was removed, and another process may hold a new one.
    #[error(
        "{path} was removed or replaced while this program held it; writing has stopped because another process may \
         be using the directory"
    )]
    TakenOver {
        /// The lease file.
        path: PathBuf,
    },
    /// The first line belongs to another program or is corrupt.
    #[error("{path} is another program's lease (its first line is {found:?}); correct the directory in the settings")]
    Foreign {
        /// The lease file.
        path: PathBuf,
        /// The line, shortened; printable ASCII only.
        found: String,
    },
    /// The file exists but is unusable.
    #[error("cannot acquire the lease {path}")]
    Unusable {
        /// The lease file.
        path: PathBuf,
        /// The cause and how to fix it.
        source: ReadError,
    },
    /// It could not be confirmed.
    #[error("cannot write the lease {path}")]
    NotWritten {
        /// The lease file.
        path: PathBuf,
        /// The cause and how to fix it.
        source: WriteError,
    },
    /// A system call failed.
    #[error("cannot {doing} the lease {path}; check that it is on a local, writable disk")]
    Failed {
        /// The operation that failed.
        doing: &'static str,
        /// The lease file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The marker is not a line of 1 to 200 printable ASCII characters, or is a prefix of `starting`.
    #[error("the marker for {path} is not a single plain line; this is a bug, please report it")]
    BadMarker {
        /// The lease file.
        path: PathBuf,
    },
    /// A test stopped the program.
    #[error("a test interrupted work on {path}")]
    Crashed {
        /// The lease file.
        path: PathBuf,
        /// The step at which it stopped.
        #[source]
        crashed: Crashed,
    },
}

impl Lease {
    /// Takes the lease without blocking, or reports who holds it. `process_label` is shown to the next process that is
    /// refused, such as `pid 7 lucia-controller on host h`; anything but printable ASCII in it becomes `?`.
    ///
    /// # Errors
    /// [`LeaseError::InUse`], [`LeaseError::Foreign`] when the file is not ours, and the others.
    pub fn try_acquire(
        dir: &PrivateDir,
        name: &FileName,
        marker: &[u8],
        process_label: &str,
    ) -> Result<Self, LeaseError> {
        let path = dir.entry_path(name);
        validate_marker_text(marker, &path)?;
        let mut made = false;
        for _ in 0..TRIES {
            let Some(file) = open_lease_file(dir, name, OFlag::O_RDWR)? else {
                made = create_if_missing(dir, name, &path)?;
                continue;
            };
            if let Some(mut lease) = Self::lock_if_current(dir, name, file, marker, process_label)? {
                if made && lease.found == MarkerState::Starting {
                    lease.found = MarkerState::Absent;
                }
                lease.write_process_line(dir)?;
                return Ok(lease);
            }
        }
        Err(LeaseError::Failed { doing: "keep", path, source: Errno::EAGAIN.into() })
    }

    /// Locks a newly opened lease file. Returns `None` if the file has since been replaced because the previous process
    /// confirmed.
    fn lock_if_current(
        dir: &PrivateDir,
        name: &FileName,
        file: File,
        marker: &[u8],
        process_label: &str,
    ) -> Result<Option<Self>, LeaseError> {
        let path = dir.entry_path(name);
        let lock = file.try_lock();
        if let Err(TryLockError::Error(source)) = lock {
            return Err(LeaseError::Failed { doing: "lock", path, source });
        }
        let bytes = read_lease_file(&file, &path)?;
        if lock.is_err() {
            return Err(LeaseError::InUse { path, process: parse_process_label(&bytes) });
        }
        if !name_refers_to_file(dir, name, &file, &path)? {
            return Ok(None);
        }
        let found = parse_marker(&bytes, marker, &path)?;
        let process = printable_line(process_label.as_bytes());
        Ok(Some(Self { file, path, name: name.clone(), marker: marker.to_owned(), process, found }))
    }

    /// Reads the marker without taking the lease, for `doctor` and for checks before the first start.
    ///
    /// # Errors
    /// [`LeaseError::Foreign`], [`LeaseError::Unusable`], [`LeaseError::BadMarker`].
    pub fn read_marker(dir: &PrivateDir, name: &FileName, marker: &[u8]) -> Result<MarkerState, LeaseError> {
        let path = dir.entry_path(name);
        validate_marker_text(marker, &path)?;
        match open_lease_file(dir, name, OFlag::O_RDONLY)? {
            None => Ok(MarkerState::Absent),
            Some(file) => parse_marker(&read_lease_file(&file, &path)?, marker, &path),
        }
    }

    /// Returns the self-description of the process that holds the lease, if any. It takes nothing, and probes the lock
    /// only if `may_be_alive` says that the last named process may still be running, so that it never blocks a starting
    /// program.
    ///
    /// # Errors
    /// [`LeaseError::Unusable`], [`LeaseError::Failed`].
    pub fn owning_process(
        dir: &PrivateDir,
        name: &FileName,
        may_be_alive: impl FnOnce(&str) -> bool,
    ) -> Result<Option<String>, LeaseError> {
        let path = dir.entry_path(name);
        let Some(file) = open_lease_file(dir, name, OFlag::O_RDONLY)? else { return Ok(None) };
        let process = parse_process_label(&read_lease_file(&file, &path)?);
        if !may_be_alive(&process) {
            return Ok(None);
        }
        match file.try_lock_shared() {
            Ok(()) => Ok(None),
            Err(TryLockError::WouldBlock) => Ok(Some(process)),
            Err(TryLockError::Error(source)) => Err(LeaseError::Failed { doing: "inspect", path, source }),
        }
    }

    /// Returns the marker found when this lease was taken, or [`MarkerState::Present`] once confirmed.
    #[must_use]
    pub fn marker_state(&self) -> MarkerState {
        self.found
    }

    /// Returns whether state was ever written here under this lease.
    #[must_use]
    pub fn marker_present(&self) -> bool {
        self.found == MarkerState::Present
    }

    /// Checks that the locked file is still the lease file. A process that slept while the directory was forcibly taken
    /// over holds a meaningless lock. Call this before a write that could undo another process's.
    ///
    /// # Errors
    /// [`LeaseError::TakenOver`], or the file cannot be inspected.
    pub fn check_still_owned(&self, dir: &PrivateDir) -> Result<(), LeaseError> {
        match name_refers_to_file(dir, &self.name, &self.file, &self.path)? {
            true => Ok(()),
            false => Err(LeaseError::TakenOver { path: self.path.clone() }),
        }
    }

    /// Writes the marker, so that missing state counts as lost from now on. Call this after the first state is written
    /// (its [`PrivateDir::replace`] returned `Ok`); later calls do nothing.
    ///
    /// # Errors
    /// [`LeaseError::NotWritten`]. The lease is still held, and is still `Starting` or, at worst, confirmed.
    pub fn write_marker(&mut self, dir: &PrivateDir) -> Result<(), LeaseError> {
        if self.marker_present() {
            return Ok(());
        }
        let bytes = [self.marker.as_slice(), b"\n", self.process.as_bytes(), b"\n"].concat();
        let path = self.path.clone();
        let not_written = |source| LeaseError::NotWritten { path: path.clone(), source };
        let _one = dir.lock_writer();
        let staged = dir.write_pending(&self.name, &bytes, 0o600).and_then(|file| {
            sync_file(&file, &path)?;
            // Lock before the rename, so that the lease is never free.
            run_step("lease/lock", &path, || Ok(file.try_lock()?)).map_err(|stop| write_error("lock", &path, stop))?;
            run_step("lease/rename", &path, || dir.rename_pending(&self.name))
                .map_err(|stop| write_error("rename", &path, stop))?;
            Ok(file)
        });
        self.file = staged.inspect_err(|err| dir.discard_pending(&self.name, err)).map_err(not_written)?;
        dir.sync_directory("lease/dir-sync", &path).map_err(not_written)?;
        self.found = MarkerState::Present;
        Ok(())
    }

    /// Writes the second line, and the first unless it is already the marker.
    fn write_process_line(&self, dir: &PrivateDir) -> Result<(), LeaseError> {
        let process = format!("{}\n", self.process);
        let first = if self.marker_present() { self.marker.as_slice() } else { STARTING };
        let after = u64::try_from(first.len() + 1).unwrap_or(MAX_FILE);
        self.run_step("lease/sign", || {
            if !self.marker_present() {
                self.file.write_all_at(&[STARTING, b"\n"].concat(), 0)?;
            }
            // The first line is untouched, so a crash here loses only the name.
            self.file.set_len(after)?;
            self.file.write_all_at(process.as_bytes(), after)
        })?;
        if self.marker_present() {
            return Ok(());
        }
        // Sync before any state is written: state without a lease file would look copied from elsewhere.
        self.run_step("lease/sync", || self.file.sync_all())?;
        self.run_step("lease/made-sync", || dir.fd().sync_all())
    }

    fn run_step(&self, name: &'static str, act: impl FnOnce() -> io::Result<()>) -> Result<(), LeaseError> {
        run_step(name, &self.path, act).map_err(|stop| step_error("sign", &self.path, stop))
    }
}

impl Drop for Lease {
    /// Closing is not enough: a child that another thread is starting shares the lock until its `exec`.
    fn drop(&mut self) {
        let _ = self.file.unlock();
    }
}

/// Returns whether the process in a label that starts with `pid N` may exist. A reused process id counts as existing.
#[must_use]
pub fn process_may_exist(lease_owner: &str) -> bool {
    let pid = lease_owner.strip_prefix("pid ").and_then(|rest| rest.split(' ').next()).and_then(|pid| pid.parse().ok());
    pid.is_none_or(|pid| kill(Pid::from_raw(pid), None) != Err(Errno::ESRCH))
}

/// Creates an empty lease file and returns whether we created it. Uses no pending file, since two programs may start at
/// once.
fn create_if_missing(dir: &PrivateDir, name: &FileName, path: &Path) -> Result<bool, LeaseError> {
    run_step("lease/make", path, || dir.create_if_missing(name))
        .map(|made| made.is_some())
        .map_err(|stop| step_error("make", path, stop))
}

fn step_error(operation: &'static str, path: &Path, error: StepError) -> LeaseError {
    let path = path.to_owned();
    match error {
        StepError::Crashed(crashed) => LeaseError::Crashed { path, crashed },
        StepError::Failed(source) => LeaseError::Failed { doing: operation, path, source },
    }
}

fn open_lease_file(dir: &PrivateDir, name: &FileName, flags: OFlag) -> Result<Option<File>, LeaseError> {
    dir.open_checked(name, flags, FileRules::private())
        .map_err(|source| LeaseError::Unusable { path: dir.entry_path(name), source })
}

fn read_lease_file(file: &File, path: &Path) -> Result<Vec<u8>, LeaseError> {
    read_capped(file, MAX_FILE, path).map_err(|source| LeaseError::Unusable { path: path.to_owned(), source })
}

fn name_refers_to_file(dir: &PrivateDir, name: &FileName, file: &File, path: &Path) -> Result<bool, LeaseError> {
    let failed = |source| LeaseError::Failed { doing: "check", path: path.to_owned(), source };
    let id = |file: &File| file.metadata().map(|facts| (facts.dev(), facts.ino())).map_err(failed);
    let Some(current) = open_lease_file(dir, name, OFlag::O_RDONLY)? else { return Ok(false) };
    Ok(id(file)? == id(&current)?)
}

fn parse_marker(bytes: &[u8], marker: &[u8], path: &Path) -> Result<MarkerState, LeaseError> {
    let line = bytes.split(|b| *b == b'\n').next().unwrap_or_default();
    let ended = line.len() < bytes.len();
    if ended && line == marker {
        Ok(MarkerState::Present)
    } else if STARTING.starts_with(line) || bytes.iter().all(|b| *b == 0) {
        // A file truncated by a crash during creation (zero-filled on some file systems) counts as a first start.
        Ok(MarkerState::Starting)
    } else {
        Err(LeaseError::Foreign { path: path.to_owned(), found: printable_line(line) })
    }
}

fn parse_process_label(bytes: &[u8]) -> String {
    match bytes.split(|b| *b == b'\n').nth(1) {
        Some(line) if !line.is_empty() => printable_line(line),
        _ => "a process that has not identified itself yet".to_owned(),
    }
}

fn validate_marker_text(marker: &[u8], path: &Path) -> Result<(), LeaseError> {
    let fits = (1..=MAX_LINE).contains(&marker.len()) && !STARTING.starts_with(marker);
    if fits && marker.iter().all(|b| matches!(b, b' '..=b'~')) {
        Ok(())
    } else {
        Err(LeaseError::BadMarker { path: path.to_owned() })
    }
}

/// Returns one line that is safe to write and to show.
fn printable_line(bytes: &[u8]) -> String {
    bytes.iter().take(MAX_LINE).map(|b| if matches!(b, b' '..=b'~') { char::from(*b) } else { '?' }).collect()
}

#[cfg(test)]
mod tests;
