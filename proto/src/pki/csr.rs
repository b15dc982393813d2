//! Certificate requests, checked against their only allowed form.
//!
//! A node's request is a template with three variables: node id, hostname and key. [`build_node_pem`] fills it in; [`check_node`]
//! splits the received request, fills in the template itself and compares each part byte for byte. Nothing can hide in
//! an attribute, a second name or an unusual string type: any deviation is rejected, naming the field. The controller's
//! endpoint request ([`build_endpoint_pem`], [`check_endpoint`]) works the same way with its configured names.
//!
//! The costly check, the request's own signature, comes last.

use crate::base::der::{
    CONTEXT_0, EXTENSION_REQUEST, INTEGER, OID, SET, SUBJECT_ALT_NAME, UTF8_STRING, content_if_tagged,
    encode_bit_string, encode_common_name, encode_constructed, encode_ecdsa_with_sha256, encode_extension,
    encode_sequence, encode_tlv, split_children,
};
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::limits::CSR_PEM_MAX;
use crate::base::names::Hostname;
use crate::base::pem;
use crate::pki::endpoint_names::EndpointNames;
use crate::pki::general_names;
use crate::pki::key::{Fingerprint, NodePublicKey, PrivateKey};

/// The label of a request's PEM block.
pub(crate) const LABEL: &str = "CERTIFICATE REQUEST";

/// Why a request was refused.
#[derive(Debug, thiserror::Error)]
pub enum CsrError {
    /// Too long, or not one strict PEM block of the right label.
    #[error("the CSR is not a single strict PEM block")]
    Pem(#[source] pem::PemError),
    /// Not DER, or bytes after its end.
    #[error("the CSR is not valid DER")]
    Der(#[source] x509_cert::der::Error),
    /// A part differs from the template.
    #[error("the CSR's {field} is invalid for this node")]
    Field {
        /// The field's name in RFC 2986.
        field: &'static str,
    },
    /// All parts are valid, but the signature does not match the key.
    #[error("the CSR's own signature does not verify")]
    Signature,
}

/// A request that matches the template and is signed by the key it names. Only the checks in this module create one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedCsr {
    der: Vec<u8>,
    public_key: NodePublicKey,
}

impl CheckedCsr {
    /// The request, DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Returns the SHA-256 of the DER, by which an answer identifies the request.
    #[must_use]
    pub fn sha256(&self) -> Digest {
        Digest::of(&self.der)
    }

    /// Returns the requester's key.
    #[must_use]
    pub fn public_key(&self) -> &NodePublicKey {
        &self.public_key
    }
}

/// An endpoint's request: its names are exactly the configured ones. Only [`check_endpoint`] makes one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedEndpointCsr {
    csr: CheckedCsr,
    names: EndpointNames,
}

impl CheckedEndpointCsr {
    /// The request itself.
    #[must_use]
    pub fn csr(&self) -> &CheckedCsr {
        &self.csr
    }

    /// Returns the requested names, which are those it was checked against.
    #[must_use]
    pub fn names(&self) -> &EndpointNames {
        &self.names
    }
}

/// Builds a node's request as PEM. Signing is deterministic, so the same arguments give the same bytes.
#[must_use]
pub fn build_node_pem(node_id: &NodeId, hostname: &Hostname, key: &PrivateKey) -> String {
    let names = general_names::encode_single_dns_name(hostname.as_str());
    Template::new(node_id.as_str(), key.public(), &names).sign_to_pem(key)
}

/// Builds the controller endpoint's request as PEM, for all the names, with the first as CN.
#[must_use]
pub fn build_endpoint_pem(names: &EndpointNames, key: &PrivateKey) -> String {
    Template::new(&names.common_name().to_string(), key.public(), &names.subject_alt_name_der()).sign_to_pem(key)
}

/// Checks a node's request against the template for this node id, hostname and key.
///
/// # Errors
/// The first part that differs, cheap parts first; see [`CsrError`].
pub fn check_node(
    text: &str,
    node_id: &NodeId,
    hostname: &Hostname,
    fingerprint: &Fingerprint,
) -> Result<CheckedCsr, CsrError> {
    let parsed = ParsedCsr::from_pem(text)?;
    if parsed.public_key.fingerprint() != *fingerprint {
        return Err(CsrError::Field { field: "subjectPublicKey" });
    }
    parsed.compare_with_template(node_id.as_str(), &general_names::encode_single_dns_name(hostname.as_str()))
}

/// Checks the controller's own request against the names in the worker's configuration, whatever its key.
///
/// # Errors
/// As [`check_node`].
pub fn check_endpoint(text: &str, names: &EndpointNames) -> Result<CheckedEndpointCsr, CsrError> {
    let csr = ParsedCsr::from_pem(text)?
        .compare_with_template(&names.common_name().to_string(), &names.subject_alt_name_der())?;
    Ok(CheckedEndpointCsr { csr, names: names.clone() })
}

/// The parts of a `CertificationRequestInfo`, each a whole DER value.
struct Template {
    version: Vec<u8>,
    subject: Vec<u8>,
    key: Vec<u8>,
    attributes: Vec<u8>,
}

impl Template {
    fn new(common_name_text: &str, key: &NodePublicKey, general_names: &[u8]) -> Self {
        let extensions = encode_sequence(&[&encode_extension(SUBJECT_ALT_NAME, false, general_names)]);
        let request = encode_sequence(&[&encode_tlv(OID, EXTENSION_REQUEST), &encode_constructed(SET, &[&extensions])]);
        Self {
            version: encode_tlv(INTEGER, &[0]),
            subject: encode_common_name(UTF8_STRING, common_name_text),
            key: key.der().to_vec(),
            attributes: encode_constructed(CONTEXT_0, &[&request]),
        }
    }

    fn sign_to_pem(&self, key: &PrivateKey) -> String {
        let info = encode_sequence(&[&self.version, &self.subject, &self.key, &self.attributes]);
        let signature = key.sign_der(&info);
        pem::encode(&encode_sequence(&[&info, &encode_ecdsa_with_sha256(), &encode_bit_string(&signature)]), LABEL)
    }
}

/// A request split into its parts; only the key has been parsed.
struct ParsedCsr {
    der: Vec<u8>,
    public_key: NodePublicKey,
}

/// Splits a value into exactly `N` parts, or fails naming `field`.
fn split_exact<'a, const N: usize>(encoded: &'a [u8], field: &'static str) -> Result<[&'a [u8]; N], CsrError> {
    split_children(encoded).map_err(CsrError::Der)?.try_into().map_err(|_| CsrError::Field { field })
}

impl ParsedCsr {
    fn from_pem(text: &str) -> Result<Self, CsrError> {
        let der = pem::decode_one(text, LABEL, CSR_PEM_MAX).map_err(CsrError::Pem)?;
        let [info, _, _] = split_exact(&der, "structure")?;
        let [_, _, key, _] = split_exact(info, "structure")?;
        let public_key = NodePublicKey::from_der(key).map_err(|_| CsrError::Field { field: "subjectPublicKey" })?;
        Ok(Self { der, public_key })
    }

    fn compare_with_template(self, common_name_text: &str, general_names: &[u8]) -> Result<CheckedCsr, CsrError> {
        let template = Template::new(common_name_text, &self.public_key, general_names);
        let [info, algorithm, signature] = split_exact(&self.der, "structure")?;
        let [version, subject, key, attributes] = split_exact(info, "structure")?;
        for (field, got, want) in [
            ("version", version, &template.version),
            ("subject", subject, &template.subject),
            ("subjectPublicKey", key, &template.key),
            ("signatureAlgorithm", algorithm, &encode_ecdsa_with_sha256()),
        ] {
            if got != want.as_slice() {
                return Err(CsrError::Field { field });
            }
        }
        if attributes != template.attributes {
            return Err(CsrError::Field { field: mismatched_attribute_name(attributes) });
        }
        // Only the outer headers have not been compared yet; rebuilding the request checks their tags.
        if self.der != encode_sequence(&[&encode_sequence(&[version, subject, key, attributes]), algorithm, signature])
        {
            return Err(CsrError::Field { field: "structure" });
        }
        match content_if_tagged(crate::base::der::BIT_STRING, signature) {
            Some([0, bytes @ ..]) => self.public_key.verify_der(info, bytes).map_err(|_| CsrError::Signature)?,
            _ => return Err(CsrError::Field { field: "signature" }),
        }
        Ok(CheckedCsr { der: self.der, public_key: self.public_key })
    }
}

/// Names the differing part, for the log, of attributes that are known not to match the template.
fn mismatched_attribute_name(attributes: &[u8]) -> &'static str {
    let only = |whole| match split_children(whole).as_deref() {
        Ok([one]) => Some(*one),
        _ => None,
    };
    let Some(attribute) = content_if_tagged(CONTEXT_0, attributes).and_then(|_| only(attributes)) else {
        return "attributes";
    };
    let values = match split_children(attribute).as_deref() {
        Ok([oid, values]) if content_if_tagged(OID, oid) == Some(EXTENSION_REQUEST) => *values,
        _ => return "attributes",
    };
    let Some(extension) = only(values).and_then(only) else { return "extensions" };
    match split_children(extension).as_deref() {
        Ok([oid, ..]) if content_if_tagged(OID, oid) == Some(SUBJECT_ALT_NAME) => "subjectAltName",
        _ => "extensions",
    }
}

#[cfg(test)]
mod tests;
