//! The key that the worker's `owner create-key` prints, from `--key-file` or the environment.
//!
//! It is never written to a file. Only its root and what this computer has verified are, as for any login.

use std::path::Path;

use lucia_people::key_secret::{BadKeySecret, KEY_SECRET_MAX, KeySecret, PREFIX};
use zeroize::Zeroizing;

use crate::files::{self, FileError};
use crate::problem::{CONFIG, problems};

const VARIABLE: &str = "LUCIACTL_KEY";

problems! {
    /// Why the key cannot be used.
    pub(crate) enum KeySecretError {
        File(error: FileError) = error.code(), CONFIG, ["cannot use the key: {error}"], ["{}", error.hint()];
        AsPath = "key_invalid", CONFIG, ["--key-file takes the name of a file, but got the key itself"], ["put the key into {VARIABLE} instead"];
        Empty = "key_invalid", CONFIG, ["{VARIABLE} is set, but empty"], ["check that this job gets the secret, or unset the variable"];
        Invalid(place: String) = "key_invalid", CONFIG, ["{place} is not a key: {BadKeySecret}"],
            ["copy all that the worker's owner create-key printed"];
    }
}

/// Equal to another if it has the same key.
#[derive(Clone, Debug)]
pub(crate) struct LoadedSecret(pub(crate) std::sync::Arc<KeySecret>);

impl PartialEq for LoadedSecret {
    fn eq(&self, other: &Self) -> bool {
        self.0.key.public() == other.0.key.public()
    }
}

impl Eq for LoadedSecret {}

/// Reads the key from `file`, or else from the environment.
pub(crate) fn read(file: Option<&Path>) -> Result<Option<KeySecret>, KeySecretError> {
    let (place, text) = match (file, std::env::var_os(VARIABLE)) {
        (Some(file), _) if file.to_string_lossy().contains(PREFIX) => return Err(KeySecretError::AsPath),
        (Some(file), _) => {
            (files::display_path(file), files::read_secret(file, KEY_SECRET_MAX).map_err(KeySecretError::File)?)
        }
        // A CI system sets a secret that does not exist to nothing. Another login must not sign in its place.
        (None, Some(value)) if value.is_empty() => return Err(KeySecretError::Empty),
        (None, Some(value)) => (VARIABLE.to_owned(), Zeroizing::new(value.to_string_lossy().into_owned())),
        (None, None) => return Ok(None),
    };
    text.parse().map(Some).map_err(|BadKeySecret| KeySecretError::Invalid(place))
}
