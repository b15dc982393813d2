//! The interface of a CA for this fleet.

use std::time::Duration;

use lucia_proto::base::limits::{CHAIN_CERTIFICATES_MAX, CHAIN_PEM_MAX};
use lucia_proto::base::pem;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::certificate::{CertificateError, CheckedLeaf, LeafRules};
use lucia_proto::pki::chain::ChainError;
use lucia_proto::pki::csr::CheckedCsr;
use thiserror::Error;
use x509_cert::Certificate;
use x509_cert::der::{DecodePem as _, Encode as _};

use super::server::ServerCsr;
use super::step_error::StepError;
use crate::files::FileError;

/// A certificate authority that issues certificates for this fleet.
pub trait Ca {
    /// Signs a node's certificate and returns it with its intermediates.
    ///
    /// # Errors
    /// The CA refused or could not be reached.
    fn sign_node(&self, csr: &CheckedCsr, node: &LeafRules<'_>, now: UnixTime) -> Result<PemChain, CaError>;

    /// Signs a certificate for the endpoint or the directory server and returns it with its intermediates. It never
    /// outlives the issuing CA.
    ///
    /// # Errors
    /// As [`Ca::sign_node`].
    fn sign_server(&self, csr: &ServerCsr, lifetime: Duration, now: UnixTime) -> Result<IssuedCertificate, CaError>;

    /// Returns the latest expiry that this CA can issue.
    fn not_after(&self) -> UnixTime {
        self.issuing_certificate().not_after
    }

    /// The issuing CA, which the bundle must name.
    fn issuing_certificate(&self) -> &IssuingCert;

    /// Describes the CA for people, after checking that an external one responds.
    ///
    /// # Errors
    /// The CA does not respond.
    fn check_health(&self) -> Result<String, CaError>;

    /// Returns whether its certificates are signed by another program.
    fn trust_level(&self) -> Trust;
}

/// How far a CA's output is trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// Just signed by this process, with a key and certificate that were checked against the root at startup. Only the
    /// certificate's own rules are checked: verifying its two signatures again would double the cost of issuing it.
    Own,
    /// Signed by another program: rules and chain are checked in full.
    Foreign,
}

/// What a CA returns, not checked yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PemChain {
    /// The certificate.
    pub leaf: String,
    /// Its intermediates, in order.
    pub issuers: String,
}

/// A certificate that was checked against the rules for its node or server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The certificate and its intermediates, as PEM.
    pub pem: String,
    /// Serial number in lower-case hex.
    pub serial: String,
    /// When the certificate expires.
    pub not_after: UnixTime,
}

impl IssuedCertificate {
    /// Combines a checked certificate with its chain.
    #[must_use]
    pub fn new(leaf: &CheckedLeaf, pem: String) -> Self {
        Self { pem, serial: leaf.serial(), not_after: leaf.not_after() }
    }
}

/// Why no certificate was issued.
#[derive(Debug, Error)]
pub enum CaError {
    /// The issuing CA's key is invalid or does not match its certificate.
    #[error("the issuing CA's key does not match its certificate")]
    Key,
    /// The issuing CA's certificate cannot be read.
    #[error("cannot read the issuing CA's certificate")]
    Issuing,
    /// The issuing CA has expired.
    #[error("the issuing CA expired at {not_after}; run: lucia-enrollment-worker ca renew")]
    Ended { not_after: UnixTime },
    /// One of the CA's files cannot be read.
    #[error("cannot read the issuing CA's files")]
    File(#[source] FileError),
    /// Random bytes are unavailable.
    #[error("cannot read random bytes from the system")]
    Random,
    /// The certificate could not be built.
    #[error("cannot sign the certificate")]
    Sign(#[source] rcgen::Error),
    /// step-ca did not sign.
    #[error(transparent)]
    Step(#[from] StepError),
    /// The CA recently failed or refused.
    #[error("retrying the CA at {at}; {before}")]
    BackingOff { at: UnixTime, before: String },
    /// This turn's quota of CA requests is used up.
    #[error("the request goes to the CA in the next turn")]
    QuotaExhausted,
    /// Rejected the CA's certificate: it violates a rule.
    #[error("rejected the CA's certificate: it is not for this node")]
    Rules(#[source] CertificateError),
    /// Rejected the CA's certificate: wrong key.
    #[error("rejected the CA's certificate: it is for a different key")]
    WrongKey,
    /// Rejected the CA's certificate: wrong names.
    #[error("rejected the CA's certificate: its {field} differs from the request. Check the CA's template")]
    WrongName { field: &'static str },
    /// Rejected the CA's certificate: wrong lifetime.
    #[error(
        "rejected the CA's certificate: it is valid for {hours} h. Set maxTLSCertDuration 168h on the CA's \
         provisioner"
    )]
    Lifetime { hours: u64 },
    /// Rejected the CA's certificate: it outlives its issuing CA.
    #[error(
        "rejected the CA's certificate: it expires after its issuing CA ({not_after}). Create a new issuing CA, or \
         correct the clock on the CA's host"
    )]
    Outlives { not_after: UnixTime },
    /// Rejected the CA's certificate: it does not chain to our root.
    #[error("rejected the CA's certificate: it does not chain to the root")]
    Chain(#[source] ChainError),
    /// Rejected the CA's certificate: its issuer is not the one in the bundle.
    #[error(
        "rejected the CA's certificate: its issuer is not the issuing CA in the bundle. If step-ca has a new \
         intermediate, run: lucia-enrollment-worker ca renew --root-key FILE --issuing FILE"
    )]
    WrongIssuer,
    /// Rejected the CA's server certificate: it violates a rule.
    #[error("rejected the server's certificate: its {field} is invalid")]
    Server { field: &'static str },
}

/// The issuing CA, without its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuingCert {
    /// Its certificate.
    pub(crate) pem: String,
    pub(crate) not_before: UnixTime,
    /// The latest expiry that it can issue.
    pub(crate) not_after: UnixTime,
    pub(crate) der: Vec<u8>,
    pub(super) subject: Vec<u8>,
    pub(crate) spki: Vec<u8>,
}

impl IssuingCert {
    /// Parses the certificate. The bundle check verifies that the root signed it.
    ///
    /// # Errors
    /// [`CaError::Issuing`].
    pub fn from_pem(pem: &str) -> Result<Self, CaError> {
        let certificate = Certificate::from_pem(pem).map_err(|_| CaError::Issuing)?;
        let tbs = certificate.tbs_certificate();
        Ok(Self {
            pem: pem.to_owned(),
            not_before: UnixTime::from_secs(tbs.validity().not_before.to_unix_duration().as_secs()),
            not_after: UnixTime::from_secs(tbs.validity().not_after.to_unix_duration().as_secs()),
            der: certificate.to_der().map_err(|_| CaError::Issuing)?,
            subject: tbs.subject().to_der().map_err(|_| CaError::Issuing)?,
            spki: tbs.subject_public_key_info().to_der().map_err(|_| CaError::Issuing)?,
        })
    }

    /// Returns whether it is the issuer in this chain, which is in PEM.
    pub(crate) fn has_issued(&self, chain: &str) -> bool {
        certificate_ders(chain).get(1) == Some(&self.der)
    }
}

pub(crate) fn certificate_ders(chain: &str) -> Vec<Vec<u8>> {
    pem::decode_many(chain, "CERTIFICATE", CHAIN_PEM_MAX, CHAIN_CERTIFICATES_MAX).unwrap_or_default()
}
