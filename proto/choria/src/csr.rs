//! The checks of a machine's certificate request (RFC 2986). A helper may sign it unread, so it may ask for one name only.

use lucia_proto::base::limits::CSR_PEM_MAX;
use lucia_proto::base::names::DnsName;
use lucia_proto::base::pem;
use lucia_proto::pki::key::PUBLIC_KEY_LABEL;
use ring::signature::{ECDSA_P256_SHA256_ASN1, RSA_PKCS1_2048_8192_SHA256, UnparsedPublicKey, VerificationAlgorithm};
use x509_cert::attr::Attribute;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::request::{CertReq, ExtensionReq};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const RSA_WITH_SHA256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.11");
const ECDSA_WITH_SHA256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.4.3.2");

/// Which field of a request is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    /// It cannot be parsed.
    #[error("csr: expected one certificate request in PEM")]
    Form,
    /// Its own key has not signed it.
    #[error("csr.signature: expected SHA-256 by its own key, which is RSA of at least 2048 bits, or P-256")]
    Signature,
    /// Its subject is not just the identity.
    #[error("csr.subject: expected the identity as its common name, and nothing else")]
    Subject,
    /// It asks for another name or for any other extension.
    #[error("csr.attributes: expected no extension and no name other than the identity")]
    Attributes,
}

/// Checks a request, and returns its key in PEM.
///
/// # Errors
/// [`CsrError`].
pub fn check(text: &str, identity: &DnsName) -> Result<String, CsrError> {
    let der = pem::decode_one(text, "CERTIFICATE REQUEST", CSR_PEM_MAX).map_err(|_| CsrError::Form)?;
    // The helper's parser must see the request that ours does.
    let request = CertReq::from_der(&der).ok().filter(|request| request.to_der().is_ok_and(|again| again == der));
    let CertReq { info, algorithm, signature } = request.ok_or(CsrError::Form)?;
    let algorithm: &'static dyn VerificationAlgorithm = match algorithm.oid {
        RSA_WITH_SHA256 => &RSA_PKCS1_2048_8192_SHA256,
        ECDSA_WITH_SHA256 => &ECDSA_P256_SHA256_ASN1,
        _ => return Err(CsrError::Signature),
    };
    UnparsedPublicKey::new(algorithm, info.public_key.subject_public_key.raw_bytes())
        .verify(&info.to_der().map_err(|_| CsrError::Form)?, signature.raw_bytes())
        .map_err(|_| CsrError::Signature)?;
    let subject: Vec<_> = info.subject.iter().map(|part| (part.oid, part.value.value())).collect();
    if subject != [(COMMON_NAME, identity.as_str().as_bytes())] {
        return Err(CsrError::Subject);
    }
    if !info.attributes.iter().all(|attribute| asks_only_for(attribute, identity)) {
        return Err(CsrError::Attributes);
    }
    Ok(pem::encode(&info.public_key.to_der().map_err(|_| CsrError::Form)?, PUBLIC_KEY_LABEL))
}

fn asks_only_for(attribute: &Attribute, identity: &DnsName) -> bool {
    let is_identity =
        |name: &GeneralName| matches!(name, GeneralName::DnsName(name) if name.as_str() == identity.as_str());
    let is_allowed = |extension: &Extension| {
        extension.extn_id == SubjectAltName::OID
            && SubjectAltName::from_der(extension.extn_value.as_bytes())
                .is_ok_and(|names| names.0.iter().all(is_identity))
    };
    attribute.oid == ExtensionReq::OID
        && attribute
            .values
            .iter()
            .all(|value| value.decode_as::<Vec<Extension>>().is_ok_and(|extensions| extensions.iter().all(is_allowed)))
}
