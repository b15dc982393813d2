//! The bundle: the root-signed trust configuration.
//!
//! It lists the issuing CAs, the keys with which the enrollment worker signs answers, and the keys that sign releases.
//! The root signs `lucia-bundle-v1\n` and its exact bytes, and its version only increases. One invalid CA or key
//! invalidates the bundle.
//!
//! A bundle that grants roles to orchestrators is signed without that first line, as other implementations expect and as our
//! oldest bundles were. It starts with `{`, which no text with a first line does, so the two forms cannot be confused.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::extensions::Extensions;
use crate::base::json::{self, JsonError};
use crate::base::limits::{BUNDLE_ENTRIES_MAX, BUNDLE_PAYLOAD_MAX, JSON_DEPTH_MAX};
use crate::base::time::{UnixTime, from_any_rfc3339};
use crate::pki::certificate::CertificateError;
use crate::pki::chain::Root;
use crate::pki::key::{KeyError, NodePublicKey, PrivateKey};
use crate::pki::signed::{SignedPayload, signed_kind};
use crate::pki::x509::ParsedCertificate;

/// The first line of what the root signs.
const TAG: &[u8] = b"lucia-bundle-v1\n";
/// The form of Janus.
const NO_TAG: &[u8] = b"";
/// The extension that has the [`CaCutoff`], in seconds since 1970.
const CUTOFF: &str = "casRevokedBefore";
/// The extension that has the version of the first bundle with that cutoff.
const CUTOFF_SINCE: &str = "casRevokedSince";

/// Revokes every CA under the root whose validity began before this time.
///
/// A time needs no list of CAs, so it also revokes those that a worker restored from a backup has never seen. Clients
/// remember the latest cutoff, even if a later bundle has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CaCutoff {
    /// The earliest `notBefore` that is still trusted.
    pub before: UnixTime,
}

impl CaCutoff {
    /// Revokes nothing.
    pub const NONE: Self = Self { before: UnixTime::EPOCH };

    /// Returns whether it revokes the CA with this certificate, in DER. It revokes any that cannot be parsed.
    #[must_use]
    pub fn revokes(self, der: &[u8]) -> bool {
        self != Self::NONE
            && !ParsedCertificate::from_der(der.to_vec(), 0).is_ok_and(|ca| ca.not_before() >= self.before)
    }
}

/// What the root signs, as JSON. Member names follow the reference; `workers` and `release_keys` are our additions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bundle {
    /// Greater than 0, and only increases.
    pub version: u64,
    /// When it was created; displayed but not checked.
    #[serde(deserialize_with = "from_any_rfc3339")]
    pub issued: UnixTime,
    /// CAs signed directly by the root, PEM, at most 8.
    pub issuing_cas: Vec<String>,
    /// Roles that a CA may issue for, by the SHA-256 of its DER. A CA without an entry may issue for any role; one that
    /// issues node certificates has an empty list.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub limits: BTreeMap<Digest, Vec<String>>,
    /// Keys that sign enrollment answers, PEM SubjectPublicKeyInfo, at most 8.
    #[serde(default)]
    pub workers: Vec<String>,
    /// Keys that sign release manifests, PEM SubjectPublicKeyInfo, at most 8.
    #[serde(default)]
    pub release_keys: Vec<String>,
    /// Members unknown to this version, so that later versions can add some without breaking older readers.
    #[serde(default, skip_serializing_if = "Extensions::is_empty")]
    pub extensions: Extensions,
}

impl Bundle {
    /// Returns whether it names roles for a CA, which orchestrators then use.
    #[must_use]
    pub fn grants_roles(&self) -> bool {
        self.limits.values().any(|roles| !roles.is_empty())
    }

    /// Returns which CAs it revokes.
    #[must_use]
    pub fn ca_cutoff(&self) -> CaCutoff {
        let seconds = self.extensions.get(CUTOFF).and_then(|text| text.parse().ok());
        seconds.map_or(CaCutoff::NONE, |seconds| CaCutoff { before: UnixTime::from_secs(seconds) })
    }

    /// Returns the version of the first bundle that revoked them, if it revokes any.
    #[must_use]
    pub fn revoking_version(&self) -> Option<u64> {
        self.extensions.get(CUTOFF_SINCE)?.parse().ok()
    }

    /// Sets which CAs it revokes.
    pub fn set_ca_cutoff(&mut self, cutoff: CaCutoff) {
        let extensions = std::mem::take(&mut self.extensions).with(CUTOFF, &cutoff.before.secs().to_string());
        self.extensions = extensions.with(CUTOFF_SINCE, &self.version.to_string());
    }
}

/// Why a bundle was refused.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The root did not sign these bytes.
    #[error("the bundle is not signed by the root")]
    Signature,
    /// The root signed the payload, but it is not a bundle.
    #[error("the bundle's payload is malformed")]
    Json(#[source] JsonError),
    /// Version 0 means no bundle.
    #[error("the bundle has version 0")]
    Version,
    /// Too many entries.
    #[error("the bundle lists {count} {what}, but the limit is {BUNDLE_ENTRIES_MAX}")]
    TooMany {
        /// Which list.
        what: &'static str,
        /// Its length.
        count: usize,
    },
    /// An issuing CA is not an authority signed directly by the root.
    #[error("issuing CA {index} in the bundle is not a CA signed by the root")]
    IssuingCa {
        /// Zero-based position in the list.
        index: usize,
        /// The rule it breaks.
        #[source]
        source: CertificateError,
    },
    /// A key of the bundle is not a P-256 public key in PEM.
    #[error("key {index} of the bundle's {what} is invalid")]
    Key {
        /// Which list.
        what: &'static str,
        /// Zero-based position in the list.
        index: usize,
        /// Why it is invalid.
        #[source]
        source: KeyError,
    },
    /// The version decreased.
    #[error("bundle version {offered} is older than the known version {current}")]
    Older {
        /// The current version.
        current: u64,
        /// The offered version.
        offered: u64,
    },
    /// A different bundle has the current version.
    #[error("a different bundle with version {version} is already known")]
    Conflict {
        /// The version both have.
        version: u64,
    },
}

signed_kind! {
    /// An unverified bundle, as sent and stored.
    SignedBundle
}

impl SignedBundle {
    /// Signs a bundle with the root's key. Its CAs and keys are only validated by [`SignedBundle::verify`].
    ///
    /// # Errors
    /// The bundle cannot be written as JSON.
    pub fn sign(bundle: &Bundle, root_key: &PrivateKey) -> Result<Self, BundleError> {
        let payload = json::to_string(bundle).map_err(BundleError::Json)?.into_bytes();
        Ok(Self(SignedPayload::sign(if bundle.grants_roles() { NO_TAG } else { TAG }, payload, root_key)))
    }

    /// Checks the signature, the version, and every CA and key. CA lifetimes are checked when a chain is built.
    ///
    /// # Errors
    /// The first rule that is broken; one bad entry invalidates the bundle.
    pub fn verify(&self, root: &Root) -> Result<VerifiedBundle, BundleError> {
        let payload = self.0.payload();
        let root_key = [root.public_key().clone()];
        if ![TAG, NO_TAG].iter().any(|tag| self.0.is_signed_by(tag, &root_key)) {
            return Err(BundleError::Signature);
        }
        let bundle: Bundle =
            json::from_slice(payload, BUNDLE_PAYLOAD_MAX, JSON_DEPTH_MAX).map_err(BundleError::Json)?;
        if bundle.version == 0 {
            return Err(BundleError::Version);
        }
        for (what, count) in [
            ("issuing CAs", bundle.issuing_cas.len()),
            ("limits", bundle.limits.len()),
            ("workers", bundle.workers.len()),
            ("release keys", bundle.release_keys.len()),
        ] {
            if count > BUNDLE_ENTRIES_MAX {
                return Err(BundleError::TooMany { what, count });
            }
        }
        let issuing = bundle.issuing_cas.iter().enumerate().map(|(index, text)| {
            root.verify_issuing_ca(text, index).map_err(|source| BundleError::IssuingCa { index, source })
        });
        Ok(VerifiedBundle {
            issuing: issuing.collect::<Result<_, _>>()?,
            workers: parse_keys("workers", &bundle.workers)?,
            release_keys: parse_keys("release keys", &bundle.release_keys)?,
            signed: self.clone(),
            bundle,
        })
    }
}

fn parse_keys(field: &'static str, texts: &[String]) -> Result<Vec<NodePublicKey>, BundleError> {
    let read = |(index, text): (usize, &String)| {
        NodePublicKey::from_pem(text).map_err(|source| BundleError::Key { what: field, index, source })
    };
    texts.iter().enumerate().map(read).collect()
}

/// A bundle of valid entries, signed by the root. Only [`SignedBundle::verify`] creates one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedBundle {
    signed: SignedBundle,
    bundle: Bundle,
    issuing: Vec<ParsedCertificate>,
    workers: Vec<NodePublicKey>,
    release_keys: Vec<NodePublicKey>,
}

impl VerifiedBundle {
    /// Returns the contents.
    #[must_use]
    pub fn bundle(&self) -> &Bundle {
        &self.bundle
    }

    /// Returns the signed form as received, for storing and forwarding.
    #[must_use]
    pub fn signed(&self) -> &SignedBundle {
        &self.signed
    }

    /// Returns the keys that sign enrollment answers.
    #[must_use]
    pub fn worker_keys(&self) -> &[NodePublicKey] {
        &self.workers
    }

    /// Returns the keys that sign release manifests.
    #[must_use]
    pub fn release_keys(&self) -> &[NodePublicKey] {
        &self.release_keys
    }

    /// The issuing CAs, DER.
    pub fn issuing_cas(&self) -> impl Iterator<Item = &[u8]> {
        self.issuing.iter().map(ParsedCertificate::der)
    }
}

/// Accepts a bundle in place of the current one if it has a higher version, or an identical payload and signature.
///
/// # Errors
/// [`BundleError::Older`] for a lower version, [`BundleError::Conflict`] for another bundle with the same one.
pub fn accept_unless_rollback(
    current: Option<&VerifiedBundle>,
    new: VerifiedBundle,
) -> Result<VerifiedBundle, BundleError> {
    let Some(current) = current else { return Ok(new) };
    let (known, offered) = (current.bundle.version, new.bundle.version);
    if offered < known {
        Err(BundleError::Older { current: known, offered })
    } else if offered == known && current.signed != new.signed {
        Err(BundleError::Conflict { version: known })
    } else {
        Ok(new)
    }
}

#[cfg(test)]
mod tests;
