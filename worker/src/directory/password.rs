//! A reader's password: 32 random bytes in base64url for the node, and a salted SHA-1 of it for the directory.
//!
//! Every slapd supports `{SSHA}` without a module. SHA-1's weak collision resistance does not matter here: recovering a
//! 256-bit random password from its hash is no faster than brute force (THREATS.md).

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use lucia_daemon::random;
use ring::digest;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::error::DirectoryError;

const SCHEME: &str = "{SSHA}";
const SALT_LEN: usize = 16;
const SHA1_LEN: usize = 20;

/// The stored form: `{SSHA}` and the base64 of SHA-1 and salt. Redacted in Debug output.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PasswordHash(String);

/// The text is not a stored password of ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stored password: {{SSHA}} and the base64 of {} bytes", SHA1_LEN + SALT_LEN)]
pub struct InvalidPasswordHash;

/// A new password, in plaintext only until it is sealed.
pub struct NewPassword {
    /// What the node gets.
    pub clear: Zeroizing<String>,
    /// What the directory gets.
    pub stored: PasswordHash,
}

impl NewPassword {
    /// Generates a password.
    ///
    /// # Errors
    /// [`DirectoryError::Random`].
    pub fn generate() -> Result<Self, DirectoryError> {
        let secret = random::bytes::<32>().map_err(|_| DirectoryError::Random)?;
        let clear = Zeroizing::new(URL_SAFE_NO_PAD.encode(secret.as_slice()));
        let salt = random::bytes::<SALT_LEN>().map_err(|_| DirectoryError::Random)?;
        let stored = PasswordHash::compute(&clear, &salt);
        Ok(Self { clear, stored })
    }
}

impl PasswordHash {
    fn compute(password: &str, salt: &[u8; SALT_LEN]) -> Self {
        let mut sha1 = digest::Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY);
        sha1.update(password.as_bytes());
        sha1.update(salt);
        let both = [sha1.finish().as_ref(), salt].concat();
        Self(format!("{SCHEME}{}", STANDARD.encode(both)))
    }

    /// Returns the value for the `userPassword` attribute.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Stored(..)")
    }
}

impl TryFrom<String> for PasswordHash {
    type Error = InvalidPasswordHash;

    fn try_from(text: String) -> Result<Self, InvalidPasswordHash> {
        let both = text.strip_prefix(SCHEME).and_then(|rest| STANDARD.decode(rest).ok());
        if both.is_some_and(|both| both.len() == SHA1_LEN + SALT_LEN) {
            Ok(Self(text))
        } else {
            Err(InvalidPasswordHash)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_needs_no_quoting_and_is_redacted() {
        let (one, two) = (NewPassword::generate().unwrap(), NewPassword::generate().unwrap());
        assert_ne!(*one.clear, *two.clear);
        assert_ne!(one.stored, two.stored);
        assert_eq!(one.clear.len(), 43);
        assert!(one.clear.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'));
        assert_eq!(format!("{:?}", one.stored), "Stored(..)");
        assert!(!one.stored.as_str().contains(one.clear.as_str()));
        assert_eq!(PasswordHash::try_from(one.stored.as_str().to_owned()), Ok(one.stored));
    }

    #[test]
    fn a_stored_password_has_one_form() {
        // SHA-1 of secret and salt, then the salt, in base64: computed by Python's hashlib.
        let known = PasswordHash::compute("secret", b"0123456789abcdef");
        assert_eq!(known.as_str(), "{SSHA}FTtLy4UHGF6CE6rK0obse+lIYuYwMTIzNDU2Nzg5YWJjZGVm");
        for bad in ["", "{SSHA}", "secret", "{SSHA}AAAA", "{CRYPT}x"] {
            assert_eq!(PasswordHash::try_from(bad.to_owned()), Err(InvalidPasswordHash));
        }
    }
}
