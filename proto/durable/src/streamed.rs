//! Atomic replacement of a file that arrives in chunks. The steps, and so the crash points, are those of `replace`.

use std::fs::File;

use crate::crash_point::write_step;
use crate::replace::{sync_file, write_error};
use crate::{FileName, PrivateDir, WriteError};

/// A pending file. Only one may exist per name, and it does not survive [`PrivateDir::remove_pending_files`].
#[derive(Debug)]
pub struct StreamedFile {
    name: FileName,
    file: File,
}

impl PrivateDir {
    /// Starts an empty pending file with exactly this mode.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`].
    pub fn begin_streamed(&self, name: &FileName, mode: u32) -> Result<StreamedFile, WriteError> {
        let _one = self.lock_writer();
        self.check_lease(&self.entry_path(name))?;
        let file = self.write_pending(name, &[], mode).inspect_err(|err| self.discard_pending(name, err))?;
        Ok(StreamedFile { name: name.clone(), file })
    }

    /// Adds bytes to a pending file. After an error that file is gone.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`].
    pub fn extend_streamed(&self, mut pending: StreamedFile, bytes: &[u8]) -> Result<StreamedFile, WriteError> {
        let path = self.entry_path(&pending.name);
        write_step("replace/write", "replace/half-written", &path, &mut pending.file, bytes)
            .map_err(|stop| write_error("write", &path, stop))
            .inspect_err(|err| self.discard_pending(&pending.name, err))?;
        Ok(pending)
    }

    /// Gives a pending file its name, with the guarantees of [`PrivateDir::replace`].
    ///
    /// # Errors
    /// As [`PrivateDir::replace`].
    pub fn finish_streamed(&self, pending: StreamedFile) -> Result<(), WriteError> {
        let StreamedFile { name, file } = pending;
        let (_one, path) = (self.lock_writer(), self.entry_path(&name));
        self.check_lease(&path)?;
        self.commit_pending(&name, sync_file(&file, &path))
    }

    /// Deletes a pending file. If that fails, the next start deletes it.
    pub fn discard_streamed(&self, pending: StreamedFile) {
        let StreamedFile { name, .. } = pending;
        if self.check_lease(self.path()).is_ok() {
            let _ = self.unlink_if_exists(&name.pending_name());
        }
    }
}
