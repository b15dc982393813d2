//! The issuing CA's certificate, and checks on the server certificates that it signs.

use std::time::Duration;

use lucia_proto::base::limits::LEAF_BACKDATE;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::NodePublicKey;
use x509_cert::Certificate;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::ExtendedKeyUsage;

use super::contract::{CaError, IssuedCertificate, IssuingCert, PemChain, certificate_ders};
use super::server::{SUBJECT_ALT_NAME, ServerCsr};

/// `extKeyUsage`.
const EXTENDED_KEY_USAGE: &str = "2.5.29.37";
/// `serverAuth`.
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");

/// Checks a server certificate signed by another program: exactly the requested key and names, server usage, no longer
/// than the requested lifetime, and issued by this CA.
pub(super) fn verify_server_leaf(
    chain: &PemChain,
    csr: &ServerCsr,
    issuing: &IssuingCert,
    lifetime: Duration,
    now: UnixTime,
) -> Result<IssuedCertificate, CaError> {
    let wrong = |field| CaError::Server { field };
    let pem = format!("{}{}", chain.leaf, chain.issuers);
    let blocks = certificate_ders(&pem);
    let (leaf, issuers) = blocks.split_first().ok_or_else(|| wrong("encoding"))?;
    let (serial, not_after) = check_server_matches_csr(leaf, csr)?;
    let certificate = Certificate::from_der(leaf).map_err(|_| wrong("encoding"))?;
    let tbs = certificate.tbs_certificate();
    let not_before = UnixTime::from_secs(tbs.validity().not_before.to_unix_duration().as_secs());
    if not_before > now.plus(LEAF_BACKDATE) || not_after < now || not_after > now.plus(lifetime).plus(LEAF_BACKDATE) {
        return Err(wrong("validity"));
    }
    let usage =
        extension_value(&certificate, EXTENDED_KEY_USAGE).and_then(|value| ExtendedKeyUsage::from_der(value).ok());
    if !usage.is_some_and(|usage| usage.0.contains(&SERVER_AUTH)) {
        return Err(wrong("extKeyUsage"));
    }
    let is_ours = issuers.first().is_some_and(|der| *der == issuing.der)
        && tbs.issuer().to_der().is_ok_and(|name| name == issuing.subject);
    let key = NodePublicKey::from_der(&issuing.spki).map_err(|_| CaError::Issuing)?;
    let is_signed = match (tbs.to_der(), certificate.signature().as_bytes()) {
        (Ok(text), Some(signature)) => key.verify_der(&text, signature).is_ok(),
        _ => false,
    };
    if is_ours && is_signed { Ok(IssuedCertificate { pem, serial, not_after }) } else { Err(CaError::WrongIssuer) }
}

/// Returns a certificate's lifetime in whole hours, or 0 if it is unreadable or ends before it starts.
pub(super) fn lifetime_hours(chain: &str) -> u64 {
    let leaf = certificate_ders(chain).first().and_then(|der| Certificate::from_der(der).ok());
    let secs = |time: &x509_cert::time::Time| time.to_unix_duration().as_secs();
    leaf.map_or(0, |leaf| {
        let validity = leaf.tbs_certificate().validity();
        secs(&validity.not_after).saturating_sub(secs(&validity.not_before)) / 3600
    })
}

pub(super) fn check_server_matches_csr(der: &[u8], csr: &ServerCsr) -> Result<(String, UnixTime), CaError> {
    let wrong = |field| CaError::Server { field };
    let leaf = Certificate::from_der(der).map_err(|_| wrong("encoding"))?;
    let tbs = leaf.tbs_certificate();
    let key = tbs.subject_public_key_info().to_der().map_err(|_| wrong("subjectPublicKey"))?;
    if key != csr.key().der() {
        return Err(wrong("subjectPublicKey"));
    }
    if !extension_value(&leaf, SUBJECT_ALT_NAME).is_some_and(|value| csr.matches_san(value)) {
        return Err(wrong("subjectAltName"));
    }
    let serial = tbs.serial_number().as_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    Ok((serial, UnixTime::from_secs(tbs.validity().not_after.to_unix_duration().as_secs())))
}

fn extension_value<'a>(certificate: &'a Certificate, oid: &str) -> Option<&'a [u8]> {
    let found = certificate.tbs_certificate().extensions()?.iter().find(|found| found.extn_id.to_string() == oid)?;
    Some(found.extn_value.as_bytes())
}
