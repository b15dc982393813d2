//! A secret sealed to one node's key (RFC 9180).
//!
//! HPKE in base mode: DHKEM(P-256, HKDF-SHA256), HKDF-SHA256, AES-256-GCM. Its `info` binds it to its context, so that
//! it does not open if moved into an answer for another node or CSR:
//!
//! ```text
//! lucia-reader-v1\n{nodeId}\n{SHA-256 of the CSR's DER, 64 hex digits}
//! ```
//!
//! Anything that carries it (the controller, a queue file, a log) learns only its length.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hpke::aead::AesGcm256;
use hpke::kdf::HkdfSha256;
use hpke::kem::DhP256HkdfSha256;
use hpke::rand_core::utils::next_word_via_fill;
use hpke::rand_core::{TryCryptoRng, TryRng};
use hpke::{Deserializable as _, Kem, OpModeR, OpModeS, Serializable as _};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::pki::key::{NodePublicKey, PrivateKey};

type Kem256 = DhP256HkdfSha256;

/// Bytes of an encapsulated key: an uncompressed point.
const ENC_LEN: usize = 65;
/// Bytes AES-256-GCM adds.
const TAG_LEN: usize = 16;
/// Longest secret: protects the recipient.
pub const SECRET_MAX: usize = 256;

/// A sealed secret of at most `MAX` bytes, in wire form: `{"enc": base64, "ciphertext": base64}`, in canonical padded base64.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SealedWire", into = "SealedWire")]
pub struct SealedSecret<const MAX: usize = SECRET_MAX> {
    enc: [u8; ENC_LEN],
    ciphertext: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SealedWire {
    enc: String,
    ciphertext: String,
}

/// Why sealing or opening failed. Contains no plaintext or ciphertext.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SealedError {
    /// Not `{enc, ciphertext}` with valid lengths.
    #[error("a sealed secret: enc of {ENC_LEN} bytes and a ciphertext within its limit, in padded base64")]
    Form,
    /// Empty or too long.
    #[error("the secret is empty, or too long to be sealed")]
    Length,
    /// The key cannot be sealed to.
    #[error("cannot seal a secret to this key")]
    Key,
    /// Sealed to another key, for another node or another CSR, or damaged.
    #[error("the sealed secret is not for this key, node and CSR, or it is damaged")]
    Open,
}

/// Supplies the ephemeral key's seed as the RNG, from which hpke reads 32 bytes once.
struct Seed<'a>(&'a Zeroizing<[u8; 32]>);

impl TryRng for Seed<'_> {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Self::Error> {
        for (to, from) in out.iter_mut().zip(self.0.iter().cycle()) {
            *to = *from;
        }
        Ok(())
    }
}

impl TryCryptoRng for Seed<'_> {}

impl SealedSecret {
    /// Seals `secret` (1 to [`SECRET_MAX`] bytes) to a node's key, for its answer to this CSR.
    ///
    /// `ephemeral` must be 32 fresh random bytes; reusing them would reveal whether two secrets are equal.
    ///
    /// # Errors
    /// [`SealedError::Length`], [`SealedError::Key`].
    pub fn seal(
        secret: &[u8],
        key: &NodePublicKey,
        node_id: &NodeId,
        csr_sha256: &Digest,
        ephemeral: &Zeroizing<[u8; 32]>,
    ) -> Result<Self, SealedError> {
        Self::seal_with_info(secret, key, &hpke_info(node_id, csr_sha256), ephemeral)
    }

    /// Opens it with the node's key; wiped from memory when dropped.
    ///
    /// # Errors
    /// [`SealedError::Open`]: not for this key, node and CSR, or changed on its way.
    pub fn unseal(
        &self,
        key: &PrivateKey,
        node_id: &NodeId,
        csr_sha256: &Digest,
    ) -> Result<Zeroizing<Vec<u8>>, SealedError> {
        self.unseal_with_info(key, &hpke_info(node_id, csr_sha256))
    }
}

impl<const MAX: usize> SealedSecret<MAX> {
    /// Seals for another purpose, whose `info` must start with a tag of its own.
    pub(crate) fn seal_with_info(
        secret: &[u8],
        key: &NodePublicKey,
        info: &[u8],
        ephemeral: &Zeroizing<[u8; 32]>,
    ) -> Result<Self, SealedError> {
        if secret.is_empty() || secret.len() > MAX {
            return Err(SealedError::Length);
        }
        let to = <Kem256 as Kem>::PublicKey::from_bytes(key.uncompressed_point()).map_err(|_| SealedError::Key)?;
        let (enc, ciphertext) = hpke::single_shot_seal_with_rng::<AesGcm256, HkdfSha256, Kem256>(
            &OpModeS::Base,
            &to,
            info,
            secret,
            &[],
            &mut Seed(ephemeral),
        )
        .map_err(|_| SealedError::Key)?;
        let enc = enc.to_bytes().as_slice().try_into().map_err(|_| SealedError::Key)?;
        Ok(Self { enc, ciphertext })
    }

    pub(crate) fn unseal_with_info(&self, key: &PrivateKey, info: &[u8]) -> Result<Zeroizing<Vec<u8>>, SealedError> {
        let scalar = key.secret_scalar();
        let key = <Kem256 as Kem>::PrivateKey::from_bytes(scalar.as_slice()).map_err(|_| SealedError::Open)?;
        let enc = <Kem256 as Kem>::EncappedKey::from_bytes(&self.enc).map_err(|_| SealedError::Open)?;
        hpke::single_shot_open::<AesGcm256, HkdfSha256, Kem256>(&OpModeR::Base, &key, &enc, info, &self.ciphertext, &[])
            .map(Zeroizing::new)
            .map_err(|_| SealedError::Open)
    }
}

fn hpke_info(node_id: &NodeId, csr_sha256: &Digest) -> Vec<u8> {
    format!("lucia-reader-v1\n{node_id}\n{csr_sha256}").into_bytes()
}

impl<const MAX: usize> std::fmt::Debug for SealedSecret<MAX> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Sealed({} bytes)", self.ciphertext.len())
    }
}

impl<const MAX: usize> TryFrom<SealedWire> for SealedSecret<MAX> {
    type Error = SealedError;

    fn try_from(wire: SealedWire) -> Result<Self, SealedError> {
        // Check the length first, to avoid decoding oversized input.
        if wire.enc.len() > 2 * ENC_LEN || wire.ciphertext.len() > 2 * (TAG_LEN + MAX) {
            return Err(SealedError::Form);
        }
        let read = |text: &str| STANDARD.decode(text).map_err(|_| SealedError::Form);
        let enc = read(&wire.enc)?.try_into().map_err(|_| SealedError::Form)?;
        let ciphertext = read(&wire.ciphertext)?;
        if !(TAG_LEN + 1..=TAG_LEN + MAX).contains(&ciphertext.len()) {
            return Err(SealedError::Form);
        }
        Ok(Self { enc, ciphertext })
    }
}

impl<const MAX: usize> From<SealedSecret<MAX>> for SealedWire {
    fn from(sealed: SealedSecret<MAX>) -> Self {
        Self { enc: STANDARD.encode(sealed.enc), ciphertext: STANDARD.encode(sealed.ciphertext) }
    }
}

#[cfg(test)]
mod tests;
