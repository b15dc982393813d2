//! The file of `join-token create --to`. Unlike a shell's `>`, it is private, and never replaces an earlier token.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use crate::files::display_path;
use crate::output::print_note;
use crate::problem::{FAILED, problems};

problems! {
    /// Why a token cannot be saved.
    pub(super) enum TokenFileError {
        Exists(path: PathBuf) = "exists", FAILED, ["{} already exists", display_path(path)], ["give --to a new file"];
        Io(path: PathBuf, source: io::Error) = "", FAILED, ["cannot write {}: {source}", display_path(path)],
            ["give --to a file in a directory that you can write to"];
    }
}

/// A path at which a file could be created a moment ago.
pub(super) struct TokenFile(PathBuf);

impl TokenFile {
    /// Leaves no file behind, so that a command that is then interrupted can be repeated.
    pub(super) fn check(path: PathBuf) -> Result<Self, TokenFileError> {
        create_private(&path)?;
        std::fs::remove_file(&path).map_err(|source| TokenFileError::Io(path.clone(), source))?;
        Ok(Self(path))
    }

    pub(super) fn write(&self, text: &str) -> Result<(), TokenFileError> {
        let mut file = create_private(&self.0)?;
        if let Err(source) = file.write_all(text.as_bytes()).and_then(|()| file.sync_all()) {
            let _ = std::fs::remove_file(&self.0);
            return Err(TokenFileError::Io(self.0.clone(), source));
        }
        print_note(&format!("Saved {}, which has the only copy of the token.", display_path(&self.0)));
        Ok(())
    }
}

fn create_private(path: &Path) -> Result<File, TokenFileError> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => TokenFileError::Exists(path.to_owned()),
        _ => TokenFileError::Io(path.to_owned(), source),
    })
}
