//! An owner's signature over one request, for REST and `luciactl`.
//!
//! The owner signs `lucia-owner-v1`, a fresh challenge of scope `owner`, and a text with the method, the path and the
//! body's hash. The first line separates it from node and order signatures, so the signature is useless elsewhere
//! whatever challenge the controller offers.

use std::ops::Deref;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::base::challenge::{Challenge, ChallengeId, Nonce, frame_with_challenge};
use crate::base::code::Code;
use crate::base::digest::Digest;
use crate::base::json::{self, JsonError};
use crate::base::limits::{JSON_DEPTH_MAX, OWNER_PROOF_HEADER_MAX, OWNER_REQUEST_MAX, REQUEST_TARGET_MAX};
use crate::checked_text;
use crate::owners::owner::{Owner, OwnerId, Role};
use crate::owners::roster::VerifiedRoster;
use crate::pki::key::{Fingerprint, KeyError, NodePublicKey, PrivateKey, Signature, Signer};

/// First line of every text that an owner signs for a request.
pub const OWNER_TEXT_HEAD: &str = "lucia-owner-v1";
/// Name of the header in which a request carries its owner's proof.
pub const OWNER_PROOF_HEADER: &str = "X-Lucia-Owner-Proof";

checked_text! {
    /// A request's path and query, as in the request line.
    Target, BadTarget, "a path that begins with /, at most 1024 printable ASCII characters without spaces",
    |text| text.starts_with('/') && text.len() <= REQUEST_TARGET_MAX && text.bytes().all(|b| b.is_ascii_graphic())
}

/// The methods of `/api/host`. A closed list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Method {
    /// Reads.
    Get,
    /// Changes.
    Post,
    /// Removes.
    Delete,
}

impl Method {
    /// Returns the method as written in the request line.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }

    /// Returns the method with this name.
    #[must_use]
    pub fn from_name(word: &str) -> Option<Self> {
        [Self::Get, Self::Post, Self::Delete].into_iter().find(|method| method.as_str() == word)
    }
}

/// The signed description of one request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OwnerRequest {
    /// The SHA-256 of the root, so that an owner of two fleets signs for only one.
    pub fleet: Digest,
    /// The caller.
    pub owner: OwnerId,
    /// The method.
    pub method: Method,
    /// Path and query.
    pub target: Target,
    /// The SHA-256 of the body, or of the empty string if there is no body.
    pub body_sha256: Digest,
}

/// A request as received.
#[derive(Clone, Copy, Debug)]
pub struct ReceivedRequest<'a> {
    /// The SHA-256 of the root of the receiver's fleet.
    pub fleet: &'a Digest,
    /// The method.
    pub method: Method,
    /// Path and query, as received.
    pub target: &'a str,
    /// The body, as received.
    pub body: &'a [u8],
}

/// The proof as sent in [`OWNER_PROOF_HEADER`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OwnerProof {
    /// The challenge that was signed over.
    pub challenge_id: ChallengeId,
    /// The key that signed.
    pub key: Fingerprint,
    /// An [`OwnerRequest`], exactly as it was signed.
    pub request_json: String,
    /// P1363, 64 bytes in 88 base64 characters.
    pub signature: String,
}

/// Why a request's proof was rejected.
#[derive(Debug, thiserror::Error)]
pub enum OwnerProofError {
    /// The header is not a proof.
    #[error("the header must be a base64-encoded owner proof of at most {OWNER_PROOF_HEADER_MAX} characters")]
    Header,
    /// The signed request cannot be serialized or parsed.
    #[error("the signed request is malformed")]
    Request(#[source] JsonError),
    /// The roster has no owner key with this fingerprint.
    #[error("the roster has no owner key {0}")]
    Unknown(Fingerprint),
    /// The signature is malformed or does not match the key.
    #[error("the owner's signature is invalid")]
    Signature(#[source] KeyError),
    /// The signed request differs from the one received.
    #[error("the signed {field} does not match the request")]
    Field {
        /// Its name on the wire.
        field: &'static str,
    },
}

impl OwnerProofError {
    /// Returns the code for the caller, which is the same for an unknown key, a wrong key and a different request.
    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::Header => Code::InvalidRequest,
            Self::Request(_) | Self::Unknown(_) | Self::Signature(_) | Self::Field { .. } => Code::ActorRequired,
        }
    }
}

impl OwnerProof {
    /// Signs a request over a challenge.
    ///
    /// # Errors
    /// The request cannot be written as JSON.
    pub fn sign(request: &OwnerRequest, challenge: &Challenge, key: &PrivateKey) -> Result<Self, OwnerProofError> {
        let request_json = json::to_string(request).map_err(OwnerProofError::Request)?;
        let Ok(proof) = Self::try_sign(request_json, challenge, key);
        Ok(proof)
    }

    /// Like [`sign`](Self::sign), with a key that may decline; `request_json` is an [`OwnerRequest`].
    ///
    /// # Errors
    /// Any error from the signer.
    pub fn try_sign<S: Signer>(request_json: String, challenge: &Challenge, key: &S) -> Result<Self, S::Error> {
        let text = signed_text(&challenge.challenge_id, &challenge.nonce, &request_json);
        Ok(Self {
            challenge_id: challenge.challenge_id.clone(),
            key: key.public().fingerprint(),
            signature: key.try_sign(&text)?.to_text(),
            request_json,
        })
    }

    /// The header's value.
    #[must_use]
    pub fn to_header(&self) -> String {
        STANDARD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    /// Reads the header's value.
    ///
    /// # Errors
    /// [`OwnerProofError::Header`] when it is longer than the limit, not base64 or not strict JSON of this shape.
    pub fn from_header(value: &[u8]) -> Result<Self, OwnerProofError> {
        if value.len() > OWNER_PROOF_HEADER_MAX {
            return Err(OwnerProofError::Header);
        }
        let bytes = STANDARD.decode(value).map_err(|_| OwnerProofError::Header)?;
        json::from_slice(&bytes, OWNER_PROOF_HEADER_MAX, JSON_DEPTH_MAX).map_err(|_| OwnerProofError::Header)
    }

    /// Verifies the signature, parses the request from the signed bytes, then compares it with the one received. For a
    /// key that is not in the roster, it still runs one verification, with `dummy_key`.
    ///
    /// # Errors
    /// Any [`OwnerProofError`] except the header error.
    pub fn verify(
        &self,
        nonce: &Nonce,
        roster: &VerifiedRoster,
        dummy_key: &NodePublicKey,
        received: &ReceivedRequest<'_>,
    ) -> Result<VerifiedRequest, OwnerProofError> {
        self.verify_with_caller(nonce, roster.find_owner_key(&self.key), dummy_key, received)
    }

    /// Like [`verify`](Self::verify), with a key and owner that the receiver has already looked up.
    ///
    /// # Errors
    /// Any [`OwnerProofError`] except the header error.
    pub fn verify_with_caller(
        &self,
        nonce: &Nonce,
        caller: Option<(&Owner, &NodePublicKey)>,
        dummy_key: &NodePublicKey,
        received: &ReceivedRequest<'_>,
    ) -> Result<VerifiedRequest, OwnerProofError> {
        let signature = Signature::from_text(&self.signature).map_err(OwnerProofError::Signature)?;
        let text = signed_text(&self.challenge_id, nonce, &self.request_json);
        let verified = caller.map_or(dummy_key, |(_, key)| key).verify(&text, &signature);
        let (owner, _) = caller.ok_or(OwnerProofError::Unknown(self.key))?;
        verified.map_err(OwnerProofError::Signature)?;
        let request: OwnerRequest =
            json::from_str(&self.request_json, OWNER_REQUEST_MAX, JSON_DEPTH_MAX).map_err(OwnerProofError::Request)?;
        for (field, same) in [
            ("fleet", request.fleet == *received.fleet),
            // A client with an owner's additional key does not know the owner's id before the first response.
            ("owner", request.owner == owner.id || request.owner == OwnerId::from_first_key(&self.key)),
            ("method", request.method == received.method),
            ("target", request.target.as_str() == received.target),
            ("bodySha256", request.body_sha256 == Digest::of(received.body)),
        ] {
            if !same {
                return Err(OwnerProofError::Field { field });
            }
        }
        Ok(VerifiedRequest { request, owner: owner.clone() })
    }
}

fn signed_text(id: &ChallengeId, nonce: &Nonce, request_json: &str) -> Vec<u8> {
    frame_with_challenge(OWNER_TEXT_HEAD, id, nonce, request_json)
}

/// A received request that a roster member signed. Only [`OwnerProof::verify_with_caller`] creates one.
#[derive(Debug)]
pub struct VerifiedRequest {
    request: OwnerRequest,
    owner: Owner,
}

impl VerifiedRequest {
    /// Returns the caller's roster entry.
    #[must_use]
    pub const fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Checks that the caller has the rights of `role`.
    ///
    /// # Errors
    /// [`Code::RoleRequired`] if not.
    pub fn require_role(&self, role: Role) -> Result<(), Code> {
        if self.owner.role >= role { Ok(()) } else { Err(Code::RoleRequired) }
    }
}

impl Deref for VerifiedRequest {
    type Target = OwnerRequest;
    fn deref(&self) -> &OwnerRequest {
        &self.request
    }
}

#[cfg(test)]
mod tests;
