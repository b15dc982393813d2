//! A revision as the one file that an order names by its hash: an [`envelope`] with the purpose `stack NAME`, around
//! [`StackFiles::to_parts`].

mod v1;

use thiserror::Error;
use zeroize::Zeroizing;

use super::files::{BadStackFiles, StackFiles};
use super::names::StackName;
use crate::base::digest::Digest;
use crate::pki::envelope::{self, EnvelopeError, Recipient};
use crate::pki::key::PrivateKey;

/// Why an archive cannot be made or read. No variant contains any part of a file.
#[derive(Debug, Error)]
pub enum StackArchiveError {
    /// The bytes are not the ones that were signed.
    #[error("the stack's archive does not have the hash that its order names; check the controller, and deploy again")]
    WrongHash,
    /// It cannot be decrypted.
    #[error("cannot open the stack's archive: {0}; deploy the directory again")]
    Envelope(EnvelopeError),
    /// The files are not a revision.
    #[error(transparent)]
    Files(#[from] BadStackFiles),
}

/// Otherwise an order for one stack could put the secrets of another where its containers read them.
fn purpose(name: &StackName) -> String {
    format!("stack {name}")
}

/// Writes a revision as an archive. `seed` must be 32 fresh random bytes.
///
/// # Errors
/// As [`envelope::seal`].
pub fn pack(
    name: &StackName,
    files: &StackFiles,
    recipients: &[Recipient],
    seed: &Zeroizing<[u8; 32]>,
) -> Result<Vec<u8>, EnvelopeError> {
    envelope::seal(&purpose(name), &files.to_parts(), recipients, seed)
}

/// An archive that has the signed hash.
#[derive(Clone, Copy)]
pub struct StackArchive<'a>(&'a [u8]);

impl<'a> StackArchive<'a> {
    /// Checks that the SHA-256 of `bytes` is `signed`.
    ///
    /// # Errors
    /// [`StackArchiveError::WrongHash`].
    pub fn new(bytes: &'a [u8], signed: &Digest) -> Result<Self, StackArchiveError> {
        if Digest::of(bytes) == *signed { Ok(Self(bytes)) } else { Err(StackArchiveError::WrongHash) }
    }

    /// Decrypts all files with the key of a node or of an owner's login.
    ///
    /// # Errors
    /// If it is not for that key and stack, or is invalid.
    pub fn unpack(self, name: &StackName, key: &PrivateKey) -> Result<StackFiles, StackArchiveError> {
        match v1::Archive::parse(self.0, name) {
            Some(old) => old.unpack(key).map_err(StackArchiveError::Envelope),
            None => {
                let contents = envelope::open(&purpose(name), self.0, key).map_err(StackArchiveError::Envelope)?;
                Ok(StackFiles::from_bytes(&super::files::wiped_on_drop(contents))?)
            }
        }
    }

    /// Returns the files of an archive of version 0.4, in which the secret ones are empty. Only its nodes can read those.
    #[must_use]
    pub fn unencrypted_files(self, name: &StackName) -> Option<StackFiles> {
        v1::Archive::parse(self.0, name).map(|old| old.visible)
    }
}

#[cfg(test)]
mod tests;
