//! A certificate in canonical DER, and the rules that leaves and authorities share.

use x509_cert::Certificate;
use x509_cert::certificate::Version;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extension;

use crate::base::der::{
    BASIC_CONSTRAINTS, BIT_STRING, BOOLEAN, EXTENDED_KEY_USAGE, INTEGER, KEY_USAGE, NAME_CONSTRAINTS, SUBJECT_ALT_NAME,
    content_if_tagged, encode_ecdsa_with_sha256, split_children,
};
use crate::base::time::UnixTime;
use crate::pki::certificate_error::CertificateError;
use crate::pki::key::NodePublicKey;

/// The label of a certificate's PEM block.
pub(crate) const LABEL: &str = "CERTIFICATE";
/// Longest serial number (RFC 5280, 4.1.2.2).
const SERIAL_MAX: usize = 20;
/// keyCertSign in the first byte of a keyUsage value.
const KEY_CERT_SIGN: u8 = 0x04;

/// Extensions that validation checks, and that may therefore be critical.
const KNOWN_EXTENSIONS: [&[u8]; 5] =
    [BASIC_CONSTRAINTS, KEY_USAGE, EXTENDED_KEY_USAGE, NAME_CONSTRAINTS, SUBJECT_ALT_NAME];

/// A canonically encoded certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ParsedCertificate {
    der: Vec<u8>,
    certificate: Certificate,
    /// Position in its chain, for errors; 0 is the leaf.
    index: usize,
}

impl ParsedCertificate {
    pub(crate) fn from_der(der: Vec<u8>, chain_index: usize) -> Result<Self, CertificateError> {
        let bad = |source| CertificateError::Der { index: chain_index, source };
        let certificate = Certificate::from_der(&der).map_err(bad)?;
        if certificate.to_der().map_err(bad)? != der {
            return Err(CertificateError::NotCanonical { index: chain_index });
        }
        Ok(Self { der, certificate, index: chain_index })
    }

    pub(crate) fn der(&self) -> &[u8] {
        &self.der
    }

    pub(crate) fn field_error(&self, field: &'static str) -> CertificateError {
        CertificateError::Field { index: self.index, field }
    }

    pub(crate) fn ensure(&self, condition: bool, field: &'static str) -> Result<(), CertificateError> {
        if condition { Ok(()) } else { Err(self.field_error(field)) }
    }

    /// Returns the key if it is P-256 in canonical form.
    pub(crate) fn p256_key(&self) -> Result<NodePublicKey, CertificateError> {
        let der = self.tbs_certificate().subject_public_key_info().to_der().unwrap_or_default();
        NodePublicKey::from_der(&der).map_err(|_| self.field_error("subjectPublicKey"))
    }

    pub(crate) fn subject_der(&self) -> Vec<u8> {
        self.tbs_certificate().subject().to_der().unwrap_or_default()
    }

    pub(crate) fn issuer_der(&self) -> Vec<u8> {
        self.tbs_certificate().issuer().to_der().unwrap_or_default()
    }

    pub(crate) fn not_before(&self) -> UnixTime {
        UnixTime::from_secs(self.tbs_certificate().validity().not_before.to_unix_duration().as_secs())
    }

    pub(crate) fn not_after(&self) -> UnixTime {
        UnixTime::from_secs(self.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
    }

    /// The serial number as its content bytes, most significant first.
    pub(crate) fn serial(&self) -> &[u8] {
        self.tbs_certificate().serial_number().as_bytes()
    }

    /// The value of an extension. Meaningful after [`Self::check_common_rules`], which refuses repeated ones.
    pub(crate) fn extension(&self, oid: &[u8]) -> Option<&Extension> {
        self.extensions().iter().find(|extension| extension.extn_id.as_bytes() == oid)
    }

    /// Checks the rules for every certificate: v3, ecdsa-with-SHA256, a positive serial number, a validity period that
    /// is not reversed, and no duplicate or unknown critical extensions.
    pub(crate) fn check_common_rules(&self) -> Result<(), CertificateError> {
        let tbs = self.tbs_certificate();
        self.ensure(tbs.version() == Version::V3, "version")?;
        let algorithm = encode_ecdsa_with_sha256();
        for found in [tbs.signature(), self.certificate.signature_algorithm()] {
            self.ensure(found.to_der().ok().as_ref() == Some(&algorithm), "signatureAlgorithm")?;
        }
        let serial = self.serial();
        let negative = serial.first().is_none_or(|byte| byte & 0x80 != 0);
        self.ensure(!negative && serial.len() <= SERIAL_MAX && serial.iter().any(|byte| *byte != 0), "serialNumber")?;
        self.ensure(self.not_after() >= self.not_before(), "validity")?;
        self.ensure(tbs.issuer_unique_id().is_none() && tbs.subject_unique_id().is_none(), "uniqueID")?;
        let extensions = self.extensions();
        for (at, extension) in extensions.iter().enumerate() {
            let oid = extension.extn_id.as_bytes();
            self.ensure(extensions.iter().take(at).all(|earlier| earlier.extn_id.as_bytes() != oid), "extensions")?;
            self.ensure(!extension.critical || KNOWN_EXTENSIONS.contains(&oid), "critical extension")?;
        }
        Ok(())
    }

    /// Checks the additional rules for a CA: critical basicConstraints with CA true, and keyUsage with keyCertSign.
    ///
    /// Returns its path length, if any.
    pub(crate) fn check_ca_and_get_path_len(&self) -> Result<Option<u8>, CertificateError> {
        self.check_common_rules()?;
        self.p256_key()?;
        let usage =
            self.extension(KEY_USAGE).and_then(|usage| content_if_tagged(BIT_STRING, usage.extn_value.as_bytes()));
        self.ensure(matches!(usage, Some([_, first, ..]) if first & KEY_CERT_SIGN != 0), "keyUsage")?;
        // RFC 5280, 4.2.1.10 forbids empty constraints, but webpki accepts them.
        let constraints = self.extension(NAME_CONSTRAINTS).map(|found| split_children(found.extn_value.as_bytes()));
        self.ensure(!matches!(constraints, Some(Ok(subtrees)) if subtrees.is_empty()), "nameConstraints")?;
        let wrong = || self.field_error("basicConstraints");
        let constraints = self.extension(BASIC_CONSTRAINTS).filter(|found| found.critical).ok_or_else(wrong)?;
        let parts = split_children(constraints.extn_value.as_bytes()).map_err(|_| wrong())?;
        let is_ca = parts.first().and_then(|flag| content_if_tagged(BOOLEAN, flag)) == Some(&[0xff]);
        match parts.get(1..) {
            Some([]) if is_ca => Ok(None),
            Some([length]) if is_ca => match content_if_tagged(INTEGER, length) {
                Some([length @ 0..=0x7f]) => Ok(Some(*length)),
                _ => Err(wrong()),
            },
            _ => Err(wrong()),
        }
    }

    /// Returns whether this certificate names `issuer` and is signed by its key.
    pub(crate) fn is_signed_by(&self, issuer: &Self) -> bool {
        let (Some(signature), Ok(tbs), Ok(key)) =
            (self.certificate.signature().as_bytes(), self.tbs_certificate().to_der(), issuer.p256_key())
        else {
            return false;
        };
        self.issuer_der() == issuer.subject_der() && key.verify_der(&tbs, signature).is_ok()
    }

    fn tbs_certificate(&self) -> &x509_cert::TbsCertificate {
        self.certificate.tbs_certificate()
    }

    fn extensions(&self) -> &[Extension] {
        self.tbs_certificate().extensions().map(Vec::as_slice).unwrap_or_default()
    }
}
