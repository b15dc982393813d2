//! Server CSRs: the controller endpoint's, which follows a strict template, and a directory server's, which an operator
//! creates with any tool.
//!
//! Only the key and names are taken from an operator's CSR; the certificate is built here. Extra fields would be
//! harmless but are still rejected, so that they are not silently dropped.

use std::net::IpAddr;

use lucia_proto::base::limits::CSR_PEM_MAX;
use lucia_proto::base::pem::{self, PemError};
use lucia_proto::pki::csr::CheckedEndpointCsr;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNameError, EndpointNames};
use lucia_proto::pki::key::NodePublicKey;
use thiserror::Error;
use x509_cert::attr::Attribute;
use x509_cert::der::asn1::{PrintableStringRef, Utf8StringRef};
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::name::Name;
use x509_cert::request::{CertReq, ExtensionReq};

pub(super) const LABEL: &str = "CERTIFICATE REQUEST";
/// `commonName`.
const COMMON_NAME: &str = "2.5.4.3";
/// `extensionRequest`.
const EXTENSION_REQUEST: &str = "1.2.840.113549.1.9.14";
/// `subjectAltName`.
pub(super) const SUBJECT_ALT_NAME: &str = "2.5.29.17";

/// A server's CSR, with a valid signature and only names that the settings allow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerCsr {
    pem: String,
    key: NodePublicKey,
    names: EndpointNames,
}

/// Why an operator's request is refused.
#[derive(Debug, Error)]
pub enum ServerCsrError {
    /// Not one PEM block.
    #[error("the request must be a single PEM block of type {LABEL}")]
    Pem(#[source] PemError),
    /// Not DER.
    #[error("the request is not valid PKCS #10 DER")]
    Der(#[source] x509_cert::der::Error),
    /// Unsupported key type.
    #[error("the request's key is not a P-256 key; see `lucia-enrollment-worker sign-directory --help` to create one")]
    Key,
    /// The subject has more than a single common name.
    #[error(
        "the request's subject must contain only a common name; see `lucia-enrollment-worker sign-directory --help`"
    )]
    Subject,
    /// The common name is not among the alternative names.
    #[error("the request's common name is not among its subjectAltNames; make them match")]
    CommonName,
    /// An attribute or extension besides the names.
    #[error("the request contains the unsupported extension or attribute {oid}; remove it")]
    More { oid: String },
    /// No names.
    #[error("the request has no subjectAltName; see `lucia-enrollment-worker sign-directory --help` to add one")]
    NoNames,
    /// A name is unsupported, or the list of names is invalid.
    #[error("the request's names are invalid")]
    Names(#[source] EndpointNameError),
    /// A name is neither a DNS name nor an address.
    #[error("the request has a name that is neither a DNS name nor an address")]
    NameKind,
    /// A name that the settings do not allow.
    #[error(
        "the request is for {name}, which is not listed in [directory] names in worker.toml; correct the request or \
         the setting"
    )]
    NotOurs { name: EndpointName },
    /// The signature is invalid.
    #[error("the request's signature is invalid (expected ECDSA with SHA-256)")]
    Signature,
}

impl ServerCsr {
    /// Parses an operator's CSR: at most one common name, subjectAltNames from `allowed`, and nothing else.
    ///
    /// # Errors
    /// [`ServerCsrError`] for the first violation.
    pub fn parse_and_check(text: &str, allowed: &EndpointNames) -> Result<Self, ServerCsrError> {
        let der = pem::decode_one(text, LABEL, CSR_PEM_MAX).map_err(ServerCsrError::Pem)?;
        let CertReq { info, signature, .. } = CertReq::from_der(&der).map_err(ServerCsrError::Der)?;
        let key = info.public_key.to_der().ok().and_then(|der| NodePublicKey::from_der(&der).ok());
        let key = key.ok_or(ServerCsrError::Key)?;
        let common_name = common_name(&info.subject)?;
        let mut names = requested_names(info.attributes.iter())?;
        if let Some(name) = names.iter().find(|name| !allowed.iter().any(|known| known == *name)) {
            return Err(ServerCsrError::NotOurs { name: name.clone() });
        }
        if let Some(text) = common_name {
            let at = names.iter().position(|name| name.to_string() == text).ok_or(ServerCsrError::CommonName)?;
            names.swap(0, at);
        }
        let signed = info.to_der().map_err(ServerCsrError::Der)?;
        let signature = signature.as_bytes().ok_or(ServerCsrError::Signature)?;
        key.verify_der(&signed, signature).map_err(|_| ServerCsrError::Signature)?;
        let names = EndpointNames::new(names).map_err(ServerCsrError::Names)?;
        Ok(Self { pem: text.to_owned(), key, names })
    }

    /// The request, PEM.
    #[must_use]
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// The server's key.
    #[must_use]
    pub fn key(&self) -> &NodePublicKey {
        &self.key
    }

    /// Returns whether a subjectAltName value has exactly these names, in any order.
    pub(super) fn matches_san(&self, value: &[u8]) -> bool {
        let Ok(found) = SubjectAltName::from_der(value) else { return false };
        let found = found.0.iter().map(parse_general_name).collect::<Result<std::collections::BTreeSet<_>, _>>();
        found.is_ok_and(|found| found.iter().eq(self.names.iter().collect::<std::collections::BTreeSet<_>>()))
    }

    /// The server's names; the first is the common name.
    #[must_use]
    pub fn names(&self) -> &EndpointNames {
        &self.names
    }
}

impl From<CheckedEndpointCsr> for ServerCsr {
    fn from(csr: CheckedEndpointCsr) -> Self {
        let (pem, key) = (pem::encode(csr.csr().der(), LABEL), csr.csr().public_key().clone());
        Self { pem, key, names: csr.names().clone() }
    }
}

/// Returns the single common name, or `None` if the subject is empty.
fn common_name(subject: &Name) -> Result<Option<String>, ServerCsrError> {
    let mut parts = subject.iter();
    let Some(part) = parts.next() else { return Ok(None) };
    if parts.next().is_some() || part.oid.to_string() != COMMON_NAME {
        return Err(ServerCsrError::Subject);
    }
    let utf8 = part.value.decode_as::<Utf8StringRef<'_>>().map(|text| text.as_str().to_owned());
    let text = utf8.or_else(|_| part.value.decode_as::<PrintableStringRef<'_>>().map(|text| text.as_str().to_owned()));
    text.map(Some).map_err(|_| ServerCsrError::Subject)
}

/// Returns the names in the only allowed extension.
fn requested_names<'a>(attributes: impl Iterator<Item = &'a Attribute>) -> Result<Vec<EndpointName>, ServerCsrError> {
    let mut extensions: Vec<Extension> = Vec::new();
    for attribute in attributes {
        if attribute.oid.to_string() != EXTENSION_REQUEST {
            return Err(ServerCsrError::More { oid: attribute.oid.to_string() });
        }
        for value in attribute.values.iter() {
            let request = value.to_der().and_then(|der| ExtensionReq::from_der(&der)).map_err(ServerCsrError::Der)?;
            extensions.extend(request.0);
        }
    }
    if let Some(more) = extensions.iter().find(|extension| extension.extn_id.to_string() != SUBJECT_ALT_NAME) {
        return Err(ServerCsrError::More { oid: more.extn_id.to_string() });
    }
    let [extension] = extensions.as_slice() else { return Err(ServerCsrError::NoNames) };
    let found = SubjectAltName::from_der(extension.extn_value.as_bytes()).map_err(ServerCsrError::Der)?;
    found.0.iter().map(parse_general_name).collect()
}

fn parse_general_name(name: &GeneralName) -> Result<EndpointName, ServerCsrError> {
    match name {
        GeneralName::DnsName(text) => match EndpointName::parse(text.as_str()).map_err(ServerCsrError::Names)? {
            name @ EndpointName::Dns(_) => Ok(name),
            EndpointName::Ip(_) => Err(ServerCsrError::NameKind),
        },
        GeneralName::IpAddress(bytes) => {
            let bytes = bytes.as_bytes();
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.map(EndpointName::Ip).map_err(|_| ServerCsrError::NameKind)
        }
        _ => Err(ServerCsrError::NameKind),
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::pki::csr::build_endpoint_pem;
    use lucia_proto::test_support::key;
    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair};

    use super::*;

    /// By `openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=directory.example
    /// -addext subjectAltName=DNS:directory.example,IP:192.0.2.7`, OpenSSL 3.0.19.
    const OPENSSL: &str = "-----BEGIN CERTIFICATE REQUEST-----
MIIBDDCBswIBADAcMRowGAYDVQQDDBFkaXJlY3RvcnkuZXhhbXBsZTBZMBMGByqG
SM49AgEGCCqGSM49AwEHA0IABO3L0NYoQpGB5PiHA4MTgGSqLTiGLWDEiAImP09/
pLcXAziZMIXp71r6dmPrcL2A34dW819wp1Cg7zo49dSzo2CgNTAzBgkqhkiG9w0B
CQ4xJjAkMCIGA1UdEQQbMBmCEWRpcmVjdG9yeS5leGFtcGxlhwTAAAIHMAoGCCqG
SM49BAMCA0gAMEUCIQDje8Nf3UKfjMM5v3cqAY/j2PY+Oq8uDS+jvs8w+IWNagIg
F5OSHUeKjqZUrVhBKkpRc3KXPNvJY8xShj8/Z8+lSnY=
-----END CERTIFICATE REQUEST-----
";

    fn endpoint_names(texts: &[&str]) -> EndpointNames {
        EndpointNames::new(texts.iter().map(|text| EndpointName::parse(text).unwrap()).collect()).unwrap()
    }

    fn build_csr(change: impl FnOnce(&mut CertificateParams)) -> String {
        let mut params = CertificateParams::new(vec!["directory.example".to_owned()]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        change(&mut params);
        params.serialize_request(&KeyPair::from_pem(&key(7).to_pem().unwrap()).unwrap()).unwrap().pem().unwrap()
    }

    #[test]
    fn requests_of_common_tools_are_read() {
        let allowed = endpoint_names(&["directory.example", "192.0.2.7", "spare.example"]);
        let csr = ServerCsr::parse_and_check(OPENSSL, &allowed).unwrap();
        assert_eq!(csr.names(), &endpoint_names(&["directory.example", "192.0.2.7"]));
        let of_template = build_endpoint_pem(&endpoint_names(&["spare.example", "directory.example"]), &key(7));
        let csr = ServerCsr::parse_and_check(&of_template, &allowed).unwrap();
        assert_eq!((csr.names().common_name().to_string().as_str(), csr.key()), ("spare.example", key(7).public()));
        let bare = build_csr(|_| {}).replace("\r\n", "\n");
        assert_eq!(
            ServerCsr::parse_and_check(&bare, &allowed).unwrap().names(),
            &endpoint_names(&["directory.example"])
        );
    }

    #[test]
    fn invalid_key_or_names_get_specific_errors() {
        let allowed = endpoint_names(&["directory.example"]);
        let refused = |text: &str, allowed: &EndpointNames, want: &str| {
            let error = ServerCsr::parse_and_check(&text.replace("\r\n", "\n"), allowed).expect_err(want);
            let shown = format!("{error:?} {}", crate::error_chain(&error));
            assert!(shown.contains(want), "{want}: {shown}");
        };
        refused(OPENSSL, &allowed, "192.0.2.7");
        refused(OPENSSL, &endpoint_names(&["other.example"]), "directory.example");
        refused("-----BEGIN CERTIFICATE-----\n", &allowed, "Pem(");
        refused(&OPENSSL.replace("GLWDEiAImP09/", "GLWDEiAImP09+"), &allowed, "P-256");
        refused(
            &OPENSSL.replace("F5OSHUeKjqZ", "F5OSHUeKjqY"),
            &endpoint_names(&["directory.example", "192.0.2.7"]),
            "Signature",
        );
        refused(&build_csr(|params| params.subject_alt_names.clear()), &allowed, "NoNames");
        let usage = |params: &mut CertificateParams| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        };
        refused(&build_csr(usage), &allowed, "2.5.29.37");
        refused(&build_csr(|params| params.distinguished_name.push(DnType::CommonName, "n1")), &allowed, "CommonName");
        refused(
            &build_csr(|params| params.distinguished_name.push(DnType::OrganizationName, "x")),
            &allowed,
            "Subject",
        );
        let node = rcgen::SanType::DnsName("n1".try_into().unwrap());
        refused(&build_csr(|params| params.subject_alt_names.push(node)), &allowed, "n1");
        let mail = rcgen::SanType::Rfc822Name("a@b".try_into().unwrap());
        refused(&build_csr(|params| params.subject_alt_names.push(mail)), &allowed, "NameKind");
        let twice = rcgen::SanType::DnsName("directory.example".try_into().unwrap());
        refused(&build_csr(|params| params.subject_alt_names.push(twice)), &allowed, "Names(");
        let rsa = "-----BEGIN CERTIFICATE REQUEST-----\nMAA=\n-----END CERTIFICATE REQUEST-----\n";
        refused(rsa, &allowed, "Der(");
    }
}
