//! An SSH public key as installed on a node: only its type and blob.
//!
//! `authorized_keys` is read line by line, and a line may start with options, so a line feed could add a key and an
//! option could add a right. Keys are therefore parsed and re-encoded: options are rejected, the comment is dropped,
//! and the blob must contain exactly one key of the named type. The `ssh-key` crate would pull in a second p256 and a
//! second sha2 for just these five types.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

use crate::base::digest::Digest;
use crate::base::limits::{RSA_BITS_MAX, RSA_BITS_MIN, SSH_KEY_LINE_MAX};
use crate::pki::key::NodePublicKey;

crate::checked_text! {
    /// A key's fingerprint, as `ssh-keygen -l` shows it.
    SshFingerprint, BadSshFingerprint, "an SSH key's fingerprint: SHA256: and 43 characters, as ssh-keygen -l shows it",
    |text| text.strip_prefix("SHA256:").and_then(|hash| STANDARD_NO_PAD.decode(hash).ok()).is_some_and(|hash| hash.len() == 32)
}

/// The key types that a node accepts. A closed list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SshKeyKind {
    /// `ssh-ed25519`.
    Ed25519,
    /// `ecdsa-sha2-nistp256`.
    EcdsaP256,
    /// `ssh-rsa` of 2048 bits and more.
    Rsa,
    /// `sk-ssh-ed25519@openssh.com`: a FIDO authenticator holds the private key.
    FidoEd25519,
    /// `sk-ecdsa-sha2-nistp256@openssh.com`: a FIDO authenticator holds the private key.
    FidoEcdsaP256,
}

impl SshKeyKind {
    /// Every kind.
    pub const ALL: [Self; 5] = [Self::Ed25519, Self::EcdsaP256, Self::Rsa, Self::FidoEd25519, Self::FidoEcdsaP256];

    /// Returns OpenSSH's name for it.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ed25519 => "ssh-ed25519",
            Self::EcdsaP256 => "ecdsa-sha2-nistp256",
            Self::Rsa => "ssh-rsa",
            Self::FidoEd25519 => "sk-ssh-ed25519@openssh.com",
            Self::FidoEcdsaP256 => "sk-ecdsa-sha2-nistp256@openssh.com",
        }
    }
}

/// A validated key. Its canonical text is `kind base64`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, SerializeDisplay, DeserializeFromStr)]
pub struct SshKey {
    kind: SshKeyKind,
    blob: Vec<u8>,
}

/// Why a line is not an acceptable key. Never quotes the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadSshKey {
    /// It is a private key.
    #[error("this is a private key: use the matching .pub file instead")]
    Private,
    /// The line is too long or has a forbidden character.
    #[error("a key must be one line of at most {SSH_KEY_LINE_MAX} printable characters")]
    Line,
    /// The first word is not a key type, which includes lines that start with options.
    #[error(
        "a key must start with ssh-ed25519, ecdsa-sha2-nistp256, ssh-rsa or a FIDO type (sk-ssh-ed25519@openssh.com, \
         sk-ecdsa-sha2-nistp256@openssh.com), with no options before it"
    )]
    Kind,
    /// The second word is not base64 as OpenSSH writes it.
    #[error("the second field is not a base64-encoded key")]
    Base64,
    /// The blob holds something other than one key of this kind.
    #[error("the key data is damaged or does not match the key type")]
    Blob,
    /// An RSA key of an unsupported size.
    #[error("an RSA key must have {RSA_BITS_MIN} to {RSA_BITS_MAX} bits and an odd exponent greater than 1")]
    Rsa,
}

impl SshKey {
    /// Its kind.
    #[must_use]
    pub const fn kind(&self) -> SshKeyKind {
        self.kind
    }

    /// The key in SSH's wire format, by which an ssh-agent knows it.
    #[must_use]
    pub fn blob(&self) -> &[u8] {
        &self.blob
    }

    /// The same key in our own form, if it is `ecdsa-sha2-nistp256`.
    #[must_use]
    pub fn to_p256(&self) -> Option<NodePublicKey> {
        let point = self.blob.last_chunk::<65>().filter(|_| self.kind == SshKeyKind::EcdsaP256)?;
        NodePublicKey::from_uncompressed_point(point).ok()
    }

    /// `SHA256:` and base64 without padding, as `ssh-keygen -l` shows it.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        format!("SHA256:{}", STANDARD_NO_PAD.encode(Digest::of(&self.blob).as_bytes()))
    }
}

impl FromStr for SshKey {
    type Err = BadSshKey;

    /// Reads a line of a public key file: kind, base64, and a comment that is dropped.
    fn from_str(line: &str) -> Result<Self, BadSshKey> {
        if line.contains("PRIVATE KEY") {
            return Err(BadSshKey::Private);
        }
        let line = line.strip_suffix('\n').unwrap_or(line);
        if line.len() > SSH_KEY_LINE_MAX || !crate::base::text::is_printable(line) {
            return Err(BadSshKey::Line);
        }
        let mut words = line.splitn(3, ' ');
        let first = words.next().unwrap_or_default();
        let kind = SshKeyKind::ALL.into_iter().find(|kind| kind.as_str() == first).ok_or(BadSshKey::Kind)?;
        // Strict: canonical padding and no trailing bits.
        let blob = STANDARD.decode(words.next().unwrap_or_default()).map_err(|_| BadSshKey::Base64)?;
        check_blob(kind, &blob)?;
        Ok(Self { kind, blob })
    }
}

/// Checks that `blob` is exactly one key of `kind` (RFC 4253 section 6.6, RFC 5656 section 3.1, RFC 8709 section 4; for
/// FIDO kinds, OpenSSH's PROTOCOL.u2f: the key, then its application).
fn check_blob(kind: SshKeyKind, blob: &[u8]) -> Result<(), BadSshKey> {
    let mut rest = blob;
    let mut field = || -> Result<&[u8], BadSshKey> {
        let (length, after) = rest.split_first_chunk::<4>().ok_or(BadSshKey::Blob)?;
        let length = usize::try_from(u32::from_be_bytes(*length)).map_err(|_| BadSshKey::Blob)?;
        let (field, after) = after.split_at_checked(length).ok_or(BadSshKey::Blob)?;
        rest = after;
        Ok(field)
    };
    if field()? != kind.as_str().as_bytes() {
        return Err(BadSshKey::Blob);
    }
    match kind {
        SshKeyKind::Ed25519 | SshKeyKind::FidoEd25519 => {
            if field()?.len() != 32 {
                return Err(BadSshKey::Blob);
            }
        }
        SshKeyKind::EcdsaP256 | SshKeyKind::FidoEcdsaP256 => {
            let (curve, point) = (field()?, field()?);
            // The point must be uncompressed and on the curve, or sshd would reject every login with no clear reason.
            let point = point.len() == 65 && p256::PublicKey::from_sec1_bytes(point).is_ok();
            if curve != b"nistp256" || !point {
                return Err(BadSshKey::Blob);
            }
        }
        SshKeyKind::Rsa => {
            let (exponent, modulus) = (inspect_mpint(field()?)?, inspect_mpint(field()?)?);
            if !exponent.odd || exponent.count < 2 || !(RSA_BITS_MIN..=RSA_BITS_MAX).contains(&modulus.count) {
                return Err(BadSshKey::Rsa);
            }
        }
    }
    if matches!(kind, SshKeyKind::FidoEd25519 | SshKeyKind::FidoEcdsaP256) {
        // ssh-keygen creates no keys for other applications, and a website's credential is not a login key.
        let application = field()?;
        if !application.starts_with(b"ssh:") || application.len() > 255 || !application.iter().all(u8::is_ascii_graphic)
        {
            return Err(BadSshKey::Blob);
        }
    }
    if rest.is_empty() { Ok(()) } else { Err(BadSshKey::Blob) }
}

struct MpintInfo {
    count: usize,
    odd: bool,
}

/// Returns the size of a positive `mpint` in its shortest form (RFC 4251 section 5).
fn inspect_mpint(number: &[u8]) -> Result<MpintInfo, BadSshKey> {
    let digits = match number {
        [0, rest @ ..] if rest.first().is_some_and(|first| *first >= 0x80) => rest,
        [0x01..=0x7f, ..] => number,
        _ => return Err(BadSshKey::Blob),
    };
    let (Some(first), Some(last)) = (digits.first(), digits.last()) else { return Err(BadSshKey::Blob) };
    let unused = usize::try_from(first.leading_zeros()).unwrap_or(0);
    Ok(MpintInfo { count: digits.len() * 8 - unused, odd: last & 1 == 1 })
}

impl fmt::Display for SshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind.as_str(), STANDARD.encode(&self.blob))
    }
}

impl fmt::Debug for SshKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SshKey({} {})", self.kind.as_str(), self.fingerprint())
    }
}

#[cfg(test)]
mod tests;
