//! A node's P-256 key, its fingerprint, and its 64-byte signatures.
//!
//! Signing is deterministic (RFC 6979, p256), so a machine with bad randomness leaks nothing. Verification uses ring,
//! which is four times faster.

use std::convert::Infallible;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use p256::ecdsa::signature::Signer as _;
use p256::pkcs8::{DecodePrivateKey as _, EncodePrivateKey as _, EncodePublicKey as _, LineEnding};
use ring::signature::{ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::limits::PUBLIC_KEY_PEM_MAX;
use crate::base::pem;

/// The DER of a P-256 SubjectPublicKeyInfo up to its point (RFC 5480, section 2): named curve, uncompressed point.
/// Other encodings are rejected, so that a key has only one fingerprint.
const SPKI_PREFIX: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce,
    0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// Length of that DER: the prefix and an uncompressed point of 65 bytes.
const SPKI_LEN: usize = SPKI_PREFIX.len() + 65;
/// Label of a public key in PEM.
pub const PUBLIC_KEY_LABEL: &str = "PUBLIC KEY";
/// Base64 characters of a 64-byte signature.
const SIGNATURE_TEXT_LEN: usize = 88;

/// Why a key or signature is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum KeyError {
    /// Not a P-256 public key in canonical form.
    #[error("not a P-256 public key (named curve, uncompressed point)")]
    NotP256,
    /// Not a public key in strict PEM.
    #[error("not a public key in PEM")]
    Pem(#[source] pem::PemError),
    /// Not a private key in PKCS#8 PEM.
    #[error("not a P-256 private key in PKCS#8 PEM")]
    NotPrivateKey,
    /// Not a signature of 64 bytes in 88 base64 characters.
    #[error("not a signature: 64 bytes in 88 base64 characters")]
    NotSignature,
    /// The signature does not match this key and these bytes.
    #[error("the signature does not verify")]
    Mismatch,
}

/// The SHA-256 of a public key's DER, which identifies a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Fingerprint(Digest);

impl Fingerprint {
    /// Lets a certificate's SHA-256 be shown and compared like that of a key.
    pub(crate) const fn of_certificate(sha256: Digest) -> Self {
        Self(sha256)
    }

    /// Returns the node id: the first 32 hex digits.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        let hex: String = self.0.to_string().chars().take(32).collect();
        hex.parse().unwrap_or_else(|_| unreachable!("a fingerprint must be 64 lower-case hex digits"))
    }

    /// Returns the code that a person compares: the first 12 hex digits as `xxxx-xxxx-xxxx`.
    #[must_use]
    pub fn verification_code(&self) -> VerificationCode {
        VerificationCode::from_digest(&self.0)
    }

    /// Formats it for comparison, as on every screen: two rows of eight space-separated groups of four digits.
    #[must_use]
    pub fn display_rows(&self) -> [String; 2] {
        let text = self.0.to_string();
        let (first, second) = text.split_at(text.len() / 2);
        [group_digits(first, " "), group_digits(second, " ")]
    }

    /// Parses a typed or pasted fingerprint: 64 digits in either case, with any spaces and line ends between them.
    ///
    /// # Errors
    /// [`BadDigest`](crate::base::digest::BadDigest) if the rest is not 64 hex digits.
    pub fn parse_lenient(text: &str) -> Result<Self, crate::base::digest::BadDigest> {
        text.split_whitespace().collect::<String>().to_ascii_lowercase().parse()
    }
}

/// Splits hex digits into groups of four.
fn group_digits(digits: &str, separator: &str) -> String {
    digits.as_bytes().chunks(4).map(String::from_utf8_lossy).collect::<Vec<_>>().join(separator)
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fingerprint({})", self.0)
    }
}

impl std::str::FromStr for Fingerprint {
    type Err = crate::base::digest::BadDigest;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// The short form of a fingerprint that a person compares between two screens.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
pub struct VerificationCode(String);

/// The text is not a verification code.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("a verification code: 12 hex digits such as 1a2b-3c4d-5e6f")]
pub struct BadVerificationCode;

impl VerificationCode {
    /// The short form of any SHA-256 value.
    #[must_use]
    pub fn from_digest(value: &Digest) -> Self {
        Self(group_digits(value.to_string().split_at(12).0, "-"))
    }

    /// The code as `xxxx-xxxx-xxxx`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for VerificationCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::str::FromStr for VerificationCode {
    type Err = BadVerificationCode;

    /// Parses a typed code: in either case, with or without its hyphens.
    fn from_str(text: &str) -> Result<Self, BadVerificationCode> {
        let lower = text.to_ascii_lowercase();
        let hex: String = match lower.len() {
            12 => lower,
            14 if lower.bytes().enumerate().all(|(at, b)| (b == b'-') == matches!(at, 4 | 9)) => lower.replace('-', ""),
            _ => return Err(BadVerificationCode),
        };
        if !crate::base::ids::is_lower_hex(&hex) {
            return Err(BadVerificationCode);
        }
        Ok(Self(group_digits(&hex, "-")))
    }
}

impl<'de> Deserialize<'de> for VerificationCode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let code: Self = text.parse().map_err(de::Error::custom)?;
        if code.0 == text { Ok(code) } else { Err(de::Error::custom(BadVerificationCode)) }
    }
}

/// A signature in IEEE P1363 form: r and s, 32 bytes each.
///
/// Not an identifier: `(r, n - s)` verifies as well, so nothing may be keyed by these bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Signature([u8; 64]);

impl Signature {
    /// Reads exactly 88 characters of padded standard base64.
    ///
    /// # Errors
    /// [`KeyError::NotSignature`] for every other text.
    pub fn from_text(text: &str) -> Result<Self, KeyError> {
        if text.len() != SIGNATURE_TEXT_LEN {
            return Err(KeyError::NotSignature);
        }
        let bytes = STANDARD.decode(text).map_err(|_| KeyError::NotSignature)?;
        bytes.try_into().map(Self).map_err(|_| KeyError::NotSignature)
    }

    /// The 88 characters.
    #[must_use]
    pub fn to_text(&self) -> String {
        STANDARD.encode(self.0)
    }
}

impl From<[u8; 64]> for Signature {
    fn from(bytes: [u8; 64]) -> Self {
        Self(bytes)
    }
}

/// A key that may decline to sign, as one in an ssh-agent does.
pub trait Signer {
    /// Why there is no signature.
    type Error;

    /// Returns the public key.
    fn public(&self) -> &NodePublicKey;

    /// Signs `text` in P1363 form.
    ///
    /// # Errors
    /// When the key is unavailable or declines.
    fn try_sign(&self, text: &[u8]) -> Result<Signature, Self::Error>;
}

impl Signer for PrivateKey {
    type Error = Infallible;

    fn public(&self) -> &NodePublicKey {
        &self.public
    }

    fn try_sign(&self, text: &[u8]) -> Result<Signature, Infallible> {
        Ok(self.sign(text))
    }
}

/// A P-256 public key in canonical form.
#[derive(Clone, PartialEq, Eq)]
pub struct NodePublicKey {
    der: [u8; SPKI_LEN],
    fingerprint: Fingerprint,
}

impl NodePublicKey {
    /// Reads the DER of a SubjectPublicKeyInfo: exactly 91 bytes, named curve, a point on it.
    ///
    /// # Errors
    /// [`KeyError::NotP256`] for anything else.
    pub fn from_der(der: &[u8]) -> Result<Self, KeyError> {
        let der: [u8; SPKI_LEN] = der.try_into().map_err(|_| KeyError::NotP256)?;
        let point = der.strip_prefix(&SPKI_PREFIX).ok_or(KeyError::NotP256)?;
        p256::PublicKey::from_sec1_bytes(point).map_err(|_| KeyError::NotP256)?;
        Ok(Self { der, fingerprint: Fingerprint(Digest::of(&der)) })
    }

    /// Reads one strict PEM block of type `PUBLIC KEY`.
    ///
    /// # Errors
    /// When the text is not that, or not a P-256 key.
    pub fn from_pem(text: &str) -> Result<Self, KeyError> {
        let der = pem::decode_one(text, PUBLIC_KEY_LABEL, PUBLIC_KEY_PEM_MAX).map_err(KeyError::Pem)?;
        Self::from_der(&der)
    }

    /// The key as one PEM block.
    #[must_use]
    pub fn to_pem(&self) -> String {
        pem::encode(&self.der, PUBLIC_KEY_LABEL)
    }

    /// The SubjectPublicKeyInfo in DER.
    #[must_use]
    pub const fn der(&self) -> &[u8] {
        &self.der
    }

    /// Returns the key's fingerprint.
    #[must_use]
    pub const fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Checks a P1363 signature of this key over `text`.
    ///
    /// # Errors
    /// [`KeyError::Mismatch`] if the signature is invalid.
    pub fn verify(&self, text: &[u8], signature: &Signature) -> Result<(), KeyError> {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, self.uncompressed_point())
            .verify(text, &signature.0)
            .map_err(|_| KeyError::Mismatch)
    }

    /// Checks an ASN.1 DER signature of this key over `text`: CSRs, bundles and the worker's answers.
    ///
    /// # Errors
    /// [`KeyError::Mismatch`] if the signature is invalid.
    pub fn verify_der(&self, text: &[u8], signature: &[u8]) -> Result<(), KeyError> {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, self.uncompressed_point())
            .verify(text, signature)
            .map_err(|_| KeyError::Mismatch)
    }

    pub(crate) fn from_uncompressed_point(point: &[u8]) -> Result<Self, KeyError> {
        Self::from_der(&[&SPKI_PREFIX, point].concat())
    }

    /// The uncompressed point, 65 bytes.
    pub(crate) fn uncompressed_point(&self) -> &[u8] {
        self.der.get(SPKI_PREFIX.len()..).unwrap_or_default()
    }
}

/// A P-256 public key as orders carry it: its DER, in base64.
#[derive(Clone, Debug, PartialEq, Eq, SerializeDisplay, DeserializeFromStr)]
pub struct Base64PublicKey(pub NodePublicKey);

impl std::str::FromStr for Base64PublicKey {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let key = STANDARD.decode(text).ok().and_then(|der| NodePublicKey::from_der(&der).ok());
        key.map(Self).ok_or("a P-256 public key, as DER in base64")
    }
}

impl fmt::Display for Base64PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0.der()))
    }
}

impl fmt::Debug for NodePublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodePublicKey({})", self.fingerprint)
    }
}

/// A P-256 private key. Its Debug output shows only the fingerprint, so it never reaches a log.
#[derive(Clone)]
pub struct PrivateKey {
    secret: p256::ecdsa::SigningKey,
    public: NodePublicKey,
}

impl PrivateKey {
    /// Creates a key from 32 random bytes. Returns `None` for the rare invalid values (under one in 2^32); the caller
    /// then retries.
    #[must_use]
    pub fn from_random(bytes: &Zeroizing<[u8; 32]>) -> Option<Self> {
        let secret = p256::ecdsa::SigningKey::from_slice(bytes.as_slice()).ok()?;
        Self::from_signing_key(secret).ok()
    }

    /// Reads a PKCS#8 PEM.
    ///
    /// # Errors
    /// [`KeyError::NotPrivateKey`] when the text is not one.
    pub fn from_pem(text: &str) -> Result<Self, KeyError> {
        let secret = p256::ecdsa::SigningKey::from_pkcs8_pem(text).map_err(|_| KeyError::NotPrivateKey)?;
        Self::from_signing_key(secret)
    }

    /// The key as PKCS#8 PEM, wiped from memory when dropped.
    ///
    /// # Errors
    /// [`KeyError::NotPrivateKey`] if the key cannot be encoded, which never happens for our keys.
    pub fn to_pem(&self) -> Result<Zeroizing<String>, KeyError> {
        self.secret.to_pkcs8_pem(LineEnding::LF).map_err(|_| KeyError::NotPrivateKey)
    }

    /// Returns the public key.
    #[must_use]
    pub const fn public(&self) -> &NodePublicKey {
        &self.public
    }

    /// Signs `text` in P1363 form.
    #[must_use]
    pub fn sign(&self, text: &[u8]) -> Signature {
        let signature: p256::ecdsa::Signature = self.secret.sign(text);
        Signature(signature.to_bytes().into())
    }

    /// Signs `text` in ASN.1 DER form.
    #[must_use]
    pub fn sign_der(&self, text: &[u8]) -> Vec<u8> {
        let signature: p256::ecdsa::DerSignature = self.secret.sign(text);
        signature.as_bytes().to_vec()
    }

    /// The private scalar, for opening what was sealed to this key; wiped from memory when dropped.
    pub(crate) fn secret_scalar(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(self.secret.to_bytes().into())
    }

    fn from_signing_key(secret: p256::ecdsa::SigningKey) -> Result<Self, KeyError> {
        let der = secret.verifying_key().to_public_key_der().map_err(|_| KeyError::NotP256)?;
        Ok(Self { public: NodePublicKey::from_der(der.as_bytes())?, secret })
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeKey({})", self.public.fingerprint)
    }
}

#[cfg(test)]
mod tests;
