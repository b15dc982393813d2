//! JSON files in the controller's own directories. They are parsed strictly and replaced atomically, and an unreadable
//! one prevents the start. Each kind defines its content and the consequences of losing it.

use std::path::PathBuf;
use std::str::FromStr;

use lucia_daemon::failure::{Cause, Failure};
use lucia_durable::{FileContents, FileRules, FormatVersion, PrivateDir};
use lucia_proto::base::json::{self};
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use super::layout::{id_from_file_name, parse_file_name};

pub(super) const MODE: u32 = 0o600;
pub(super) const ENCODED: &str = "encoded as JSON; this is a bug, please report it";

/// Why such a file cannot be read or written.
#[derive(Debug, Error)]
pub enum JsonFileError {
    /// The disk, or the directory.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// Its content is invalid; `without` is the consequence of moving it away.
    #[error("{path} is damaged: restore it from a backup, or move it away (then {without})")]
    Damaged { path: PathBuf, without: &'static str, source: Cause },
    /// It has the name of one node or order, and the content of another.
    #[error("{path} belongs to {found}; it was renamed or copied: move it away")]
    WrongId { path: PathBuf, found: String },
}

/// A kind of file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonFile {
    /// What it holds, in a sentence.
    pub(crate) what: &'static str,
    /// The consequence for the fleet of moving it away.
    pub(crate) without: &'static str,
    /// Maximum size in bytes.
    pub(crate) max: usize,
}

impl JsonFile {
    /// For `map_err`: such a file cannot be read, written, and so on.
    pub(super) fn io_error_mapper<E: Into<Cause>>(self, failed_action: &str) -> impl FnOnce(E) -> JsonFileError {
        move |source| Failure::with_context(format!("{} cannot be {failed_action}", self.what), source).into()
    }

    pub(super) fn damaged_error_mapper<E: Into<Cause>>(
        self,
        dir: &PrivateDir,
        file: &str,
    ) -> impl FnOnce(E) -> JsonFileError {
        move |source| JsonFileError::Damaged {
            path: dir.path().join(file),
            without: self.without,
            source: source.into(),
        }
    }

    /// Removes leftovers of a crash from its directory, scanning at most `max_entries` entries.
    pub(super) fn remove_temp_files(self, dir: &PrivateDir, max_entries: usize) -> Result<(), JsonFileError> {
        dir.remove_pending_files(max_entries).map(drop).map_err(self.io_error_mapper("cleaned up"))
    }

    /// Cleans a directory of at most `max_entries` entries, and returns the ids of at most `max_ids` files in it.
    pub(super) fn clean_and_list_ids<T: FromStr>(
        self,
        dir: &PrivateDir,
        max_entries: usize,
        max_ids: usize,
    ) -> Result<Vec<T>, JsonFileError> {
        self.remove_temp_files(dir, max_entries)?;
        let listing = dir.list(max_entries).map_err(self.io_error_mapper("listed"))?;
        let ids: Vec<T> = listing.names.iter().filter_map(id_from_file_name).collect();
        if !listing.complete || ids.len() > max_ids {
            let what =
                format!("{} holds too many files; move away any that is not {}", dir.path().display(), self.what);
            return Err(Failure::new(what).into());
        }
        Ok(ids)
    }

    pub(super) fn read<T: DeserializeOwned>(self, dir: &PrivateDir, file: &str) -> Result<Option<T>, JsonFileError> {
        self.read_versioned(1, dir, file)
    }

    /// Reads a file that has several formats.
    pub(super) fn read_versioned<T: DeserializeOwned>(
        self,
        max_format: u64,
        dir: &PrivateDir,
        file: &str,
    ) -> Result<Option<T>, JsonFileError> {
        let max = u64::try_from(self.max).unwrap_or(u64::MAX);
        let loaded = dir.read_versioned(
            &parse_file_name(file)?,
            max,
            FileRules::private(),
            FormatVersion::in_schema_version_field(max_format),
        );
        let FileContents::Found(bytes) = loaded.map_err(self.io_error_mapper("read"))? else { return Ok(None) };
        json::from_slice(&bytes, self.max, JSON_DEPTH_MAX).map(Some).map_err(self.damaged_error_mapper(dir, file))
    }

    /// Replaces the file.
    pub(super) fn write<T: Serialize>(self, dir: &PrivateDir, file: &str, value: &T) -> Result<(), JsonFileError> {
        let text = json::to_string(value).map_err(self.io_error_mapper(ENCODED))?;
        dir.replace(&parse_file_name(file)?, text.as_bytes(), MODE).map_err(self.io_error_mapper("written"))
    }

    /// Removes the file if it exists.
    pub(super) fn remove(self, dir: &PrivateDir, file: &str) -> Result<(), JsonFileError> {
        dir.remove_if_exists(&parse_file_name(file)?).map(drop).map_err(self.io_error_mapper("removed"))
    }
}
