//! `onboarding/state.json`: the journal without inventories, exported for the worker. It is one file under a lease,
//! replaced as a whole.
//!
//! The lease's marker says that the directory has been used. So the file also guards the database: one that is missing, or
//! older than the export, was lost or restored, and prevents the start.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{FileName, FileRules, FormatVersion, Lease, LeaseError, MarkerState, Owner, PrivateDir, ReadError};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::JOURNAL_MAX;
use lucia_proto::files::journal::{Journal, JournalError, JournalFormat};
use thiserror::Error;

use super::layout::{SHARED_FILE, parse_file_name};
use crate::lock::lock;

/// First line of the lease once there is state.
const MARKER: &[u8] = b"Lucia.Onboarding.v1";
const LEASE: &str = ".onboarding.lease";
pub(super) const STATE: &str = "state.json";
/// Maximum directory entries scanned.
const ENTRIES_MAX: usize = 64;
/// The export of a journal with up to this many machines is cheap enough to follow every change at once.
const EXPORTED_AT_ONCE: usize = 256;
const UNWRITABLE: &str = "cannot export the journal";

/// Why the export prevents the start.
#[derive(Debug, Error)]
pub enum ExportError {
    /// The directory or the disk.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// Another controller is running, or the lease is not usable.
    #[error("cannot acquire the journal's lease")]
    Lease(#[source] LeaseError),
    /// There is a journal, but no lease that says who wrote it.
    #[error("{path} came from elsewhere (its lease is missing); run `lucia-controller doctor` to see how to adopt it")]
    Foreign {
        /// The file.
        path: PathBuf,
    },
    /// There is no journal yet, but the directory holds files.
    #[error(
        "{path} holds unexpected files before the controller's first start; find out where they came from, then move \
         them away"
    )]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// It exists but cannot be read: wrong owner or mode, too large, or a disk error.
    #[error("cannot read the journal's export; run `lucia-controller doctor` for details")]
    Read(#[source] ReadError),
    /// It is malformed or incomplete.
    #[error("{path} is damaged and was left untouched; run `lucia-controller doctor` to see how to repair it")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: JournalError,
    },
    /// It has changes that the database lacks.
    #[error(
        "{path} (generation {exported}) has changes that the database (generation {stored}) lacks: the database was \
         restored, or has lost commits. Run `lucia-controller doctor` to see how to recover"
    )]
    Ahead {
        /// The file.
        path: PathBuf,
        /// Its generation.
        exported: u64,
        /// That of the database.
        stored: u64,
    },
}

/// What `state.json` holds.
#[derive(Debug)]
pub(crate) struct ExportedJournal {
    pub(crate) journal: Journal,
    path: PathBuf,
}

impl ExportedJournal {
    /// Reads the file if it exists. This needs no lease.
    pub(crate) fn read(dir: &PrivateDir) -> Result<Option<Self>, ExportError> {
        let (file, max) = (parse_file_name(STATE)?, u64::try_from(JOURNAL_MAX).unwrap_or(u64::MAX));
        let (rules, path) = (FileRules { mode: SHARED_FILE, owner: Owner::Us }, dir.entry_path(&file));
        let format = FormatVersion::in_version_field(JournalFormat::Export.into());
        let Some(bytes) = dir.read_versioned(&file, max, rules, format).map_err(ExportError::Read)?.into_bytes() else {
            return Ok(None);
        };
        match Journal::from_bytes(&bytes) {
            Ok(journal) => Ok(Some(Self { journal, path })),
            Err(source) => Err(ExportError::Damaged { path, source }),
        }
    }

    /// Whether it is the journal itself, as version 0.3 kept it.
    pub(crate) fn predates_database(&self) -> bool {
        self.journal.version == JournalFormat::Complete
    }

    pub(crate) fn position(&self) -> ExportPosition {
        ExportPosition::of(&self.journal, self.path.clone())
    }
}

/// How far an export has got.
#[derive(Clone, Debug)]
pub(crate) struct ExportPosition {
    generation: u64,
    last_event_id: u64,
    chain_head: Digest,
    path: PathBuf,
}

impl ExportPosition {
    const fn of(journal: &Journal, path: PathBuf) -> Self {
        Self {
            generation: journal.generation,
            last_event_id: journal.last_event_id,
            chain_head: journal.chain_head,
            path,
        }
    }

    /// Fails unless the database's journal has everything that was exported.
    pub(crate) fn check_is_part_of(&self, stored: &Journal) -> Result<(), ExportError> {
        let has_diverged = stored.chain_head_after(self.last_event_id).is_some_and(|head| head != self.chain_head);
        if self.generation > stored.generation || self.last_event_id > stored.last_event_id || has_diverged {
            return Err(ExportError::Ahead {
                path: self.path.clone(),
                exported: self.generation,
                stored: stored.generation,
            });
        }
        Ok(())
    }
}

fn lease_name() -> Result<FileName, Failure> {
    FileName::hidden(LEASE).or_failed("invalid file name for the lease")
}

pub(super) fn read_marker(dir: &PrivateDir) -> Result<MarkerState, ExportError> {
    Lease::read_marker(dir, &lease_name()?, MARKER).map_err(ExportError::Lease)
}

/// Checks that a directory in which no controller has started is empty, except for `own_hidden_files` hidden files.
pub(super) fn check_dir_is_unused(dir: &PrivateDir, own_hidden_files: usize) -> Result<(), ExportError> {
    let listing = dir.list(ENTRIES_MAX).or_failed("cannot list the journal's directory")?;
    if let Some(file) = listing.names.iter().find(|name| name.as_str() == STATE) {
        return Err(ExportError::Foreign { path: dir.entry_path(file) });
    }
    if !listing.names.is_empty() || listing.ignored > own_hidden_files || !listing.complete {
        return Err(ExportError::NotEmpty { path: dir.path().to_owned() });
    }
    Ok(())
}

/// The file, with its lease. That lease also covers the queue's directories and an SQLite database.
#[derive(Debug)]
pub(crate) struct ExportFile {
    pub(super) dir: PrivateDir,
    lease: Mutex<Lease>,
}

impl ExportFile {
    /// Takes the lease of a directory that is ours or unused. `program` is shown to a second process that wants it.
    pub(crate) fn acquire(dir: PrivateDir, program: &str) -> Result<Self, ExportError> {
        // Check before creating the lease: if a refusal left one behind, the next start would not refuse.
        if read_marker(&dir)? == MarkerState::Absent {
            check_dir_is_unused(&dir, 0)?;
        }
        let file = Self::adopt(dir, program)?;
        if lock(&file.lease).marker_state() == MarkerState::Absent {
            // Check again under the lease, which is the only hidden file.
            check_dir_is_unused(&file.dir, 1)?;
        }
        Ok(file)
    }

    /// Takes the lease, even if the files came from elsewhere.
    pub(super) fn adopt(dir: PrivateDir, program: &str) -> Result<Self, ExportError> {
        let process = format!("{program}, pid {}", std::process::id());
        let lease = Lease::try_acquire(&dir, &lease_name()?, MARKER, &process).map_err(ExportError::Lease)?;
        dir.remove_pending_files(ENTRIES_MAX).or_failed(UNWRITABLE)?;
        Ok(Self { dir, lease: Mutex::new(lease) })
    }

    pub(crate) fn read(&self) -> Result<Option<ExportedJournal>, ExportError> {
        ExportedJournal::read(&self.dir)
    }

    /// Whether the directory has been used before.
    pub(crate) fn has_marker(&self) -> bool {
        lock(&self.lease).marker_present()
    }

    pub(super) fn write_marker(&self) -> Result<(), Failure> {
        lock(&self.lease).write_marker(&self.dir).or_failed(UNWRITABLE)
    }

    pub(crate) fn check_lease(&self) -> Result<(), LeaseError> {
        lock(&self.lease).check_still_owned(&self.dir)
    }

    /// Replaces the export with that of a valid journal.
    pub(crate) fn write(&self, journal: &Journal) -> Result<ExportPosition, Failure> {
        // A controller that was suspended while another took over the directory must not write to it.
        self.check_lease().or_failed(UNWRITABLE)?;
        let (file, bytes) = (parse_file_name(STATE)?, journal.to_export_bytes().or_failed(UNWRITABLE)?);
        self.dir.replace(&file, &bytes, SHARED_FILE).or_failed(UNWRITABLE)?;
        self.write_marker()?;
        Ok(ExportPosition::of(journal, self.dir.entry_path(&file)))
    }
}

/// Keeps the export of a running controller up to date.
#[derive(Debug)]
pub(crate) struct Exporter {
    file: Arc<ExportFile>,
    /// The newest committed journal.
    latest: Mutex<Arc<Journal>>,
    /// The generation in the file. Its lock is held during a write.
    exported: Mutex<u64>,
}

impl Exporter {
    /// `journal` has been exported already.
    pub(super) fn new(file: Arc<ExportFile>, journal: Arc<Journal>) -> Self {
        Self { file, exported: Mutex::new(journal.generation), latest: Mutex::new(journal) }
    }

    /// Notes a commit. A large journal waits for the next tick, or for a queue file that depends on it.
    pub(crate) fn note_commit(&self, journal: &Arc<Journal>) {
        *lock(&self.latest) = Arc::clone(journal);
        if journal.machines.len() <= EXPORTED_AT_ONCE {
            // The change is committed, so it stands. The next tick tries again, and logs a failure.
            let _ = self.write_if_stale();
        }
    }

    pub(crate) fn write_if_stale(&self) -> Result<(), Failure> {
        let mut exported = lock(&self.exported);
        let journal = Arc::clone(&lock(&self.latest));
        if *exported != journal.generation {
            *exported = self.file.write(&journal)?.generation;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
