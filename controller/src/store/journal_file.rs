//! `onboarding/state.json`: one file under a lease, replaced as a whole, never recreated.
//!
//! The lease's marker and the file belong together. A marker without the file means lost state, and a file without the
//! marker came from elsewhere. Both prevent the start, as does a file that cannot be read in full. Three earlier
//! generations are kept beside it: `state.json.1` is one change old, `.2` at most 16, `.3` at most 256 changes older.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{
    DirError, FileContents, FileName, FileRules, FormatVersion, Lease, LeaseError, MarkerState, Owner, PrivateDir,
    ReadError, WriteError,
};
use lucia_proto::base::limits::JOURNAL_MAX;
use lucia_proto::files::journal::{Journal, JournalError};
use thiserror::Error;

use super::layout::{SHARED_FILE, parse_file_name};

/// First line of the lease once there is state.
pub(crate) const MARKER: &[u8] = b"Lucia.Onboarding.v1";
/// The lease beside the journal.
pub(crate) const LEASE: &str = ".onboarding.lease";
pub(crate) const STATE: &str = "state.json";
/// Maximum directory entries scanned: the journal, three generations, the lease, and crash leftovers.
pub(crate) const ENTRIES_MAX: usize = 64;
/// `state.json.1` moves to `.2` every this many changes, and `.2` to `.3` at the square of it.
const ROTATION: u64 = 16;

/// Why the journal cannot be opened or written.
#[derive(Debug, Error)]
pub enum JournalFileError {
    /// Another controller is running, or the lease is not usable.
    #[error("cannot acquire the journal's lease")]
    Lease(#[source] LeaseError),
    /// The lease records a journal, but it is missing.
    #[error(
        "{path} is missing, although this controller wrote it earlier; run `lucia-controller doctor` to see what is \
         left and how to restore it"
    )]
    Lost {
        /// Where it should be.
        path: PathBuf,
    },
    /// There is a journal, but no lease that says who wrote it.
    #[error("{path} came from elsewhere (its lease is missing); run `lucia-controller doctor` to see how to adopt it")]
    Foreign { path: PathBuf },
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
    #[error("cannot read the journal; run `lucia-controller doctor` for details")]
    Read(#[source] ReadError),
    /// It is malformed or incomplete.
    #[error(
        "{path} is damaged and was left untouched; run `lucia-controller doctor` to see what is left and how to \
         restore it"
    )]
    Damaged {
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: JournalError,
    },
    /// The directory cannot be listed.
    #[error("cannot list the journal's directory")]
    Dir(#[source] DirError),
    /// It could not be written.
    #[error("cannot write the journal")]
    Write(#[source] WriteError),
    /// One of our file names is invalid.
    #[error("invalid file name for the journal")]
    Name(#[source] Failure),
}

impl JournalFileError {
    /// Whether it is certain that nothing reached the disk, so that the next change may be tried: the earlier
    /// generations could not be examined, no file could be created, or there was no space.
    pub(crate) fn wrote_nothing(&self) -> bool {
        match self {
            Self::Write(WriteError::Full { .. } | WriteError::DuplicateName { .. }) | Self::Read(_) | Self::Dir(_) => {
                true
            }
            Self::Write(WriteError::Failed { doing, .. }) => matches!(*doing, "clear" | "create"),
            _ => false,
        }
    }
}

/// The journal's file, with its lease held.
#[derive(Debug)]
pub(crate) struct JournalFile {
    dir: Arc<PrivateDir>,
    names: JournalFileNames,
    lease: Arc<Lease>,
}

/// The file names in the journal's directory.
#[derive(Debug)]
pub(crate) struct JournalFileNames {
    pub(crate) state: FileName,
    pub(crate) former: [FileName; 3],
    pub(crate) lease: FileName,
}

impl JournalFileNames {
    pub(crate) fn new() -> Result<Self, Failure> {
        let former = |at| parse_file_name(&format!("{STATE}.{at}"));
        Ok(Self {
            state: parse_file_name(STATE)?,
            former: [former(1)?, former(2)?, former(3)?],
            lease: FileName::hidden(LEASE).or_failed("invalid file name for the lease")?,
        })
    }
}

pub(crate) const fn file_rules() -> FileRules {
    FileRules { mode: SHARED_FILE, owner: Owner::Us }
}

/// Reads one of the journal's files; `None` when it is not there.
pub(crate) fn read_journal(dir: &PrivateDir, file: &FileName) -> Result<Option<Journal>, JournalFileError> {
    let max = u64::try_from(JOURNAL_MAX).unwrap_or(u64::MAX);
    let bytes = dir
        .read_versioned(file, max, file_rules(), FormatVersion::in_version_field(4))
        .map_err(JournalFileError::Read)?
        .into_bytes();
    let journal = bytes.as_deref().map(Journal::from_bytes).transpose();
    journal.map_err(|source| JournalFileError::Damaged { path: dir.entry_path(file), source })
}

/// Checks that a directory in which no controller has started is empty, except for `own_hidden_files` hidden files.
fn check_dir_is_unused(
    dir: &PrivateDir,
    names: &JournalFileNames,
    own_hidden_files: usize,
) -> Result<(), JournalFileError> {
    if dir.exists(&names.state).map_err(JournalFileError::Dir)? {
        return Err(JournalFileError::Foreign { path: dir.entry_path(&names.state) });
    }
    let listing = dir.list(ENTRIES_MAX).map_err(JournalFileError::Dir)?;
    if !listing.names.is_empty() || listing.ignored > own_hidden_files || !listing.complete {
        return Err(JournalFileError::NotEmpty { path: dir.path().to_owned() });
    }
    Ok(())
}

impl JournalFile {
    /// Takes the lease and reads the journal, creating an empty one at the first start.
    pub(crate) fn open(dir: PrivateDir) -> Result<(Self, Journal), JournalFileError> {
        let names = JournalFileNames::new().map_err(JournalFileError::Name)?;
        // Check before creating the lease: if a refusal left one behind, the next start would not refuse.
        if Lease::read_marker(&dir, &names.lease, MARKER).map_err(JournalFileError::Lease)? == MarkerState::Absent {
            check_dir_is_unused(&dir, &names, 0)?;
        }
        let description = format!("lucia-controller, pid {}", std::process::id());
        let mut lease =
            Lease::try_acquire(&dir, &names.lease, MARKER, &description).map_err(JournalFileError::Lease)?;
        let path = || dir.entry_path(&names.state);
        let exists = dir.exists(&names.state).map_err(JournalFileError::Dir)?;
        match (lease.marker_state(), exists) {
            (MarkerState::Present, false) => return Err(JournalFileError::Lost { path: path() }),
            // Check again under the lease, which is the only hidden file.
            (MarkerState::Absent, _) => check_dir_is_unused(&dir, &names, 1)?,
            (MarkerState::Starting, _) | (MarkerState::Present, true) => {
                dir.remove_pending_files(ENTRIES_MAX).map_err(JournalFileError::Write)?;
            }
        }
        let journal = match read_journal(&dir, &names.state)? {
            Some(journal) => journal,
            None => {
                let journal = Journal::empty();
                let bytes = journal.to_bytes().map_err(|source| JournalFileError::Damaged { path: path(), source })?;
                dir.replace(&names.state, &bytes, SHARED_FILE).map_err(JournalFileError::Write)?;
                journal
            }
        };
        lease.write_marker(&dir).map_err(JournalFileError::Lease)?;
        Ok((Self { dir: Arc::new(dir), names, lease: Arc::new(lease) }, journal))
    }

    /// Checks that this process still holds the lease, which also covers the other directories.
    pub(crate) fn check_lease(&self) -> Result<(), LeaseError> {
        self.lease.check_still_owned(&self.dir)
    }

    /// Returns the lease check that runs before each write to the other directories.
    pub(crate) fn lease_checker(&self) -> impl Fn() -> io::Result<()> + Send + Sync + use<> {
        self.lease.write_guard(&self.dir)
    }

    /// Replaces the journal with `bytes`, of generation `generation`; the previous one becomes `state.json.1`. On any
    /// error but `WriteError::NotDurable` the previous journal remains.
    pub(crate) fn write(&self, bytes: &[u8], generation: u64) -> Result<(), JournalFileError> {
        // A controller that was suspended while another took over the directory must not write to it (F-12).
        self.check_lease().map_err(JournalFileError::Lease)?;
        let [first, second, third] = &self.names.former;
        let mut files: Vec<(FileName, Vec<u8>)> = Vec::new();
        let mut shift = |from: &FileName, to: &FileName| -> Result<(), JournalFileError> {
            let max = u64::try_from(JOURNAL_MAX).unwrap_or(u64::MAX);
            if let FileContents::Found(bytes) =
                self.dir.read(from, max, file_rules()).map_err(JournalFileError::Read)?
            {
                files.push((to.clone(), bytes));
            }
            Ok(())
        };
        let missing = |file: &FileName| self.dir.exists(file).map(|exists| !exists).map_err(JournalFileError::Dir);
        // Oldest first, so that a crash in between duplicates a generation instead of losing one.
        if generation.is_multiple_of(ROTATION * ROTATION) || missing(third)? {
            shift(second, third)?;
        }
        if generation.is_multiple_of(ROTATION) || missing(second)? {
            shift(first, second)?;
        }
        shift(&self.names.state, first)?;
        files.push((self.names.state.clone(), bytes.to_vec()));
        self.dir.replace_all(&files, SHARED_FILE).map_err(JournalFileError::Write)
    }

    /// Returns its path, for messages.
    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }
}

#[cfg(test)]
mod tests;
