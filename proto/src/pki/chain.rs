//! Path validation from a leaf to the private root, at a given time.
//!
//! rustls-webpki builds the paths, restricted to ECDSA P-256 with SHA-256 and to the chain's own intermediates (at most
//! three). In addition, every intermediate must be a CA that may sign certificates (webpki ignores keyUsage), and the
//! root's own lifetime and path length are enforced.
//!
//! There are two kinds of proof. [`VerifiedChain`]: valid now, until its [`VerifiedChain::not_after`].
//! [`LapsedChain`]: was valid when it was issued. It allows only a renewal, so it has its own type.

use std::time::Duration;

use pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::base::digest::Digest;
use crate::base::limits::{LAPSED_CHAIN_OFFSET, ROOT_PEM_MAX};
use crate::base::pem;
use crate::base::time::UnixTime;
use crate::pki::certificate::{CertificateError, CheckedLeaf};
use crate::pki::key::NodePublicKey;
use crate::pki::x509::{LABEL, ParsedCertificate};

/// The only allowed certificate signature algorithm.
const ALGORITHMS: &[&dyn SignatureVerificationAlgorithm] = &[webpki::ring::ECDSA_P256_SHA256];

/// The leaf's intended use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Authenticating the node to the controller.
    Client,
    /// Also acting as a server, which the leaf must allow.
    Server,
}

/// Why there is no path.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    /// The leaf came without its issuing CA.
    #[error("the chain has {count} certificate(s), but needs both the certificate and its issuing CA")]
    TooShort {
        /// The number of certificates received.
        count: usize,
    },
    /// A certificate of the path is not valid yet.
    #[error("a certificate in the chain is not valid before {not_before}")]
    NotYetValid {
        /// When it becomes valid.
        not_before: UnixTime,
    },
    /// A certificate in the path has expired.
    #[error("a certificate in the chain expired at {not_after}")]
    Expired {
        /// Its last valid second.
        not_after: UnixTime,
    },
    /// A certificate above the leaf may not issue.
    #[error("an issuer in the chain is not a CA")]
    Issuer(#[source] CertificateError),
    /// The leaf is not for this usage.
    #[error("the certificate is not a server certificate")]
    Usage,
    /// The path has more CAs than the root allows.
    #[error("the chain is longer than the root allows, or has no issuing CA")]
    PathLength,
    /// No root was given.
    #[error("no root certificate is available to verify the chain")]
    NoRoot,
    /// No path satisfies RFC 5280.
    #[error("no valid chain to the root")]
    Path(#[source] webpki::Error),
}

/// A private root: a self-signed authority with a P-256 key. Only [`Root::from_pem`] makes one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    certificate: ParsedCertificate,
    key: NodePublicKey,
    path_length: Option<u8>,
}

impl Root {
    /// Parses one PEM block and checks that it is a self-signed CA. Its lifetime is only checked when a chain is built
    /// to it.
    ///
    /// # Errors
    /// If it is not; the error names the field.
    pub fn from_pem(text: &str) -> Result<Self, CertificateError> {
        let der = pem::decode_one(text, LABEL, ROOT_PEM_MAX).map_err(CertificateError::Pem)?;
        let certificate = ParsedCertificate::from_der(der, 0)?;
        let path_length = certificate.check_ca_and_get_path_len()?;
        let key = certificate.p256_key()?;
        if !certificate.is_signed_by(&certificate) {
            return Err(CertificateError::Signature { index: 0 });
        }
        Ok(Self { certificate, key, path_length })
    }

    /// The root as one PEM block.
    #[must_use]
    pub fn pem(&self) -> String {
        pem::encode(self.certificate.der(), LABEL)
    }

    /// The root, DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        self.certificate.der()
    }

    /// Returns the SHA-256 of the root's DER, which identifies the fleet.
    #[must_use]
    pub fn sha256(&self) -> Digest {
        Digest::of(self.der())
    }

    /// The root's key.
    #[must_use]
    pub fn public_key(&self) -> &NodePublicKey {
        &self.key
    }

    /// First second it is valid.
    #[must_use]
    pub fn not_before(&self) -> UnixTime {
        self.certificate.not_before()
    }

    /// Last second it is valid.
    #[must_use]
    pub fn not_after(&self) -> UnixTime {
        self.certificate.not_after()
    }

    /// Checks that a certificate is an authority other than the root, signed by the root itself.
    pub(crate) fn verify_issuing_ca(&self, text: &str, index: usize) -> Result<ParsedCertificate, CertificateError> {
        let der = pem::decode_one(text, LABEL, ROOT_PEM_MAX).map_err(CertificateError::Pem)?;
        let issuing = ParsedCertificate::from_der(der, index)?;
        issuing.check_ca_and_get_path_len()?;
        if issuing.der() == self.der() || !issuing.is_signed_by(&self.certificate) {
            return Err(CertificateError::Signature { index });
        }
        Ok(issuing)
    }
}

/// Proof that a leaf chained to a root at some time, with the chain's expiry. Only [`verify_leaf_chain`] creates one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedChain {
    leaf: Digest,
    not_after: UnixTime,
}

impl VerifiedChain {
    /// Returns the earliest expiry in the path, after which this proof is no longer valid.
    #[must_use]
    pub fn not_after(&self) -> UnixTime {
        self.not_after
    }

    /// Returns the SHA-256 of the leaf's DER.
    #[must_use]
    pub fn leaf_sha256(&self) -> Digest {
        self.leaf
    }
}

/// Proof that a leaf chained to a root when it was issued: it may renew. Only [`verify_ignoring_expiry`] makes one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LapsedChain {
    leaf: Digest,
}

impl LapsedChain {
    /// Returns the SHA-256 of the leaf's DER.
    #[must_use]
    pub fn leaf_sha256(&self) -> Digest {
        self.leaf
    }
}

/// Builds the path from `leaf` to one of `roots` as of `at`.
///
/// # Errors
/// If there is no path. An expired or not yet valid leaf or path is distinguished from an invalid one.
pub fn verify_leaf_chain(
    leaf: &CheckedLeaf,
    roots: &[Root],
    at: UnixTime,
    usage: Usage,
) -> Result<VerifiedChain, ChainError> {
    let not_after = valid_path_expiry(leaf, roots, at, usage)?;
    Ok(VerifiedChain { leaf: leaf.sha256(), not_after })
}

/// Builds the path of `leaf` as of one minute after it was issued, ignoring any later expiry.
///
/// # Errors
/// As for [`verify_leaf_chain`]; a leaf that is not yet valid at `now` is refused.
pub fn verify_ignoring_expiry(leaf: &CheckedLeaf, roots: &[Root], now: UnixTime) -> Result<LapsedChain, ChainError> {
    if now < leaf.not_before() {
        return Err(ChainError::NotYetValid { not_before: leaf.not_before() });
    }
    valid_path_expiry(leaf, roots, leaf.not_before().plus(LAPSED_CHAIN_OFFSET), Usage::Client)?;
    Ok(LapsedChain { leaf: leaf.sha256() })
}

/// Returns the earliest expiry in the first valid path.
fn valid_path_expiry(leaf: &CheckedLeaf, roots: &[Root], at: UnixTime, usage: Usage) -> Result<UnixTime, ChainError> {
    let issuers = leaf.issuers();
    if issuers.is_empty() {
        return Err(ChainError::TooShort { count: 1 });
    }
    check_validity(at, leaf.not_before(), leaf.not_after())?;
    let key_usage = match usage {
        Usage::Client => KeyUsage::client_auth(),
        Usage::Server if leaf.has_server_auth() => KeyUsage::server_auth(),
        Usage::Server => return Err(ChainError::Usage),
    };
    for issuer in issuers {
        issuer.check_ca_and_get_path_len().map_err(ChainError::Issuer)?;
    }
    let mut refused = ChainError::NoRoot;
    for root in roots {
        match valid_path_expiry_for_root(leaf, root, at, key_usage) {
            Ok(not_after) => return Ok(not_after),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}

fn valid_path_expiry_for_root(
    leaf: &CheckedLeaf,
    root: &Root,
    at: UnixTime,
    usage: KeyUsage,
) -> Result<UnixTime, ChainError> {
    check_validity(at, root.not_before(), root.not_after())?;
    let leaf_der = CertificateDer::from(leaf.leaf().der());
    let root_der = CertificateDer::from(root.der());
    let issuers: Vec<CertificateDer<'_>> =
        leaf.issuers().iter().map(|issuer| CertificateDer::from(issuer.der())).collect();
    let end_entity = EndEntityCert::try_from(&leaf_der).map_err(ChainError::Path)?;
    let anchors = [anchor_from_trusted_cert(&root_der).map_err(ChainError::Path)?];
    let at = pki_types::UnixTime::since_unix_epoch(Duration::from_secs(at.secs()));
    let path =
        end_entity.verify_for_usage(ALGORITHMS, &anchors, &issuers, at, usage, None, None).map_err(from_webpki)?;
    let mut not_after = leaf.not_after().min(root.not_after());
    let mut between = 0_u8;
    for issuer in path.intermediate_certificates() {
        let der = issuer.der();
        let end = leaf.issuers().iter().find(|known| known.der() == der.as_ref()).map(ParsedCertificate::not_after);
        not_after = not_after.min(end.unwrap_or(UnixTime::EPOCH));
        between = between.saturating_add(1);
    }
    // webpki checks the path length of every CA except the root.
    if between == 0 || root.path_length.is_some_and(|allowed| between > allowed) {
        return Err(ChainError::PathLength);
    }
    Ok(not_after)
}

fn check_validity(at: UnixTime, not_before: UnixTime, not_after: UnixTime) -> Result<(), ChainError> {
    if at < not_before {
        Err(ChainError::NotYetValid { not_before })
    } else if at > not_after {
        Err(ChainError::Expired { not_after })
    } else {
        Ok(())
    }
}

fn from_webpki(error: webpki::Error) -> ChainError {
    match error {
        webpki::Error::CertExpired { not_after, .. } => {
            ChainError::Expired { not_after: UnixTime::from_secs(not_after.as_secs()) }
        }
        webpki::Error::CertNotValidYet { not_before, .. } => {
            ChainError::NotYetValid { not_before: UnixTime::from_secs(not_before.as_secs()) }
        }
        other => ChainError::Path(other),
    }
}

#[cfg(test)]
mod tests;
