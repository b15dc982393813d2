//! Protocol 2 of Janus's first contact: a machine announces its CA to a registration endpoint, and gets the fleet's trust.
//!
//! Other implementations speak it too, so unknown members are ignored. No type here can carry a private key.

use serde::{Deserialize, Serialize};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::ext::pkix::BasicConstraints;

use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json::{self, JsonError};
use crate::base::pem;
use crate::pki::bundle::SignedBundle;
use crate::pki::chain::Root;
use crate::pki::key::Fingerprint;
use crate::pki::signed::{from_base64, to_base64};

/// The only protocol that we speak. Protocol 1 sends a private key.
pub const PROTOCOL: u32 = 2;
/// The name under which a machine verifies the endpoint with the fleet's root, whatever its address.
pub const FLEET_SERVER_NAME: &str = "controller.fleet.janus";
/// The port of a machine's API.
pub const MACHINE_API_PORT: u16 = 9505;
/// The largest announcement, in bytes.
pub const ANNOUNCEMENT_MAX: usize = 256 * 1024;
/// The most that a machine reads of an answer, in bytes.
pub const REGISTRATION_ANSWER_MAX: usize = 64 * 1024;
/// The largest CA certificate in PEM. It fits an RSA key of 4096 bits, and keeps a stored announcement within one disk block.
pub const MACHINE_CA_PEM_MAX: usize = 2400;
/// The organization of a CA whose common name is the fingerprint of a node's key.
pub const NODE_CA_ORGANIZATION: &str = "Lucia Nodes machine";
/// The role that may read a machine's trust.
pub const READER_ROLE: &str = "os:reader";
/// A role between the other two. Our API has no call that needs it.
pub const OPERATOR_ROLE: &str = "os:operator";
/// The role that may change a machine's trust.
pub const ADMIN_ROLE: &str = "os:admin";

const TOKEN_ID_PREFIX: &str = "lucia_token_id_";
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const ORGANIZATION: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.10");

/// Body of `POST /register`. It has no Debug output, because of its two secrets.
#[serde_with::skip_serializing_none]
#[derive(Clone, Serialize, Deserialize)]
pub struct Announcement {
    /// [`PROTOCOL`].
    pub protocol: u32,
    /// The machine's hostname.
    pub name: String,
    /// `HOST:PORT` of its API.
    pub address: String,
    /// Its CA certificate.
    pub ca_cert_pem: String,
    /// Any text that the endpoint recognizes, or [`join_token_id`].
    pub registration_token: Option<String>,
    /// What it authenticates with when it polls, at least 32 characters.
    pub poll_secret: String,
}

/// Answer 201 to `POST /register`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    /// Where to poll: `GET /register/{id}`.
    pub id: String,
    /// Whether it gets the trust at once. That does not make it a node.
    #[serde(default)]
    pub admitted: bool,
    /// Present if it is admitted.
    pub trust: Option<FleetTrust>,
}

/// A fleet's root and bundle, not verified yet. Answer 200 to `GET /register/{id}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetTrust {
    /// PEM.
    pub root_cert: String,
    /// The bundle's file, in base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64::<REGISTRATION_ANSWER_MAX, _>")]
    pub bundle: Vec<u8>,
}

impl FleetTrust {
    /// Encodes a root and its bundle.
    ///
    /// # Errors
    /// The bundle cannot be written as JSON, which is a bug.
    pub fn new(root: &Root, bundle: &SignedBundle) -> Result<Self, JsonError> {
        Ok(Self { root_cert: root.pem(), bundle: json::to_string(bundle)?.into_bytes() })
    }
}

/// Returns what a machine sends in place of a join token, given the fingerprint of the token's key.
#[must_use]
pub fn join_token_id(token: &Fingerprint) -> String {
    format!("{TOKEN_ID_PREFIX}{token}")
}

/// The inverse of [`join_token_id`].
#[must_use]
pub fn parse_join_token_id(text: &str) -> Option<Fingerprint> {
    text.strip_prefix(TOKEN_ID_PREFIX)?.parse().ok()
}

/// The parts of a certificate's subject that carry a name and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The first `CN`, or empty.
    pub common_name: String,
    /// Every `O`.
    pub organizations: Vec<String>,
}

impl Subject {
    /// Reads the subject of a certificate in DER, without verifying it.
    #[must_use]
    pub fn of(der: &[u8]) -> Option<Self> {
        let certificate = Certificate::from_der(der).ok()?;
        let values = |oid| {
            let attributes = certificate.tbs_certificate().subject().iter().filter(move |found| found.oid == oid);
            attributes.map(|found| String::from_utf8_lossy(found.value.value()).into_owned())
        };
        Some(Self {
            common_name: values(COMMON_NAME).next().unwrap_or_default(),
            organizations: values(ORGANIZATION).collect(),
        })
    }
}

/// A machine's own CA. Nothing vouches for it until a person has compared its SHA-256 with the machine's console.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MachineCa {
    der: Vec<u8>,
    sha256: Digest,
    node_key: Option<Fingerprint>,
}

/// The text is not one CA certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("one CA certificate in PEM, of at most {MACHINE_CA_PEM_MAX} bytes")]
pub struct BadMachineCa;

impl MachineCa {
    /// Parses one CA certificate with a key of any type.
    ///
    /// # Errors
    /// If it is anything else.
    pub fn from_pem(text: &str) -> Result<Self, BadMachineCa> {
        let der = pem::decode_one(text.trim(), "CERTIFICATE", MACHINE_CA_PEM_MAX - 1).map_err(|_| BadMachineCa)?;
        let certificate = Certificate::from_der(&der).map_err(|_| BadMachineCa)?;
        let constraints = certificate.tbs_certificate().get_extension::<BasicConstraints>();
        if !matches!(constraints, Ok(Some((_, BasicConstraints { ca: true, .. })))) {
            return Err(BadMachineCa);
        }
        let subject = Subject::of(&der).filter(|subject| subject.organizations == [NODE_CA_ORGANIZATION]);
        Ok(Self {
            sha256: Digest::of(&der),
            node_key: subject.and_then(|subject| subject.common_name.parse().ok()),
            der,
        })
    }

    /// Returns the certificate in DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Returns the certificate in PEM.
    #[must_use]
    pub fn pem(&self) -> String {
        pem::encode(&self.der, "CERTIFICATE")
    }

    /// Returns the SHA-256 of its DER, as on the console. People compare it as they do the fingerprint of a key.
    #[must_use]
    pub const fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of_certificate(self.sha256)
    }

    /// Returns the id of its announcement: the first half of its SHA-256.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.fingerprint().node_id()
    }

    /// Returns the fingerprint of the machine's node key, or `None` for another vendor's machine.
    #[must_use]
    pub const fn node_key(&self) -> Option<Fingerprint> {
        self.node_key
    }
}

impl TryFrom<String> for MachineCa {
    type Error = BadMachineCa;
    fn try_from(text: String) -> Result<Self, BadMachineCa> {
        Self::from_pem(&text)
    }
}

impl From<MachineCa> for String {
    fn from(ca: MachineCa) -> Self {
        ca.pem()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, IsCa, KeyPair};

    use super::*;
    use crate::test_support::key;

    fn certificate(organization: &str, common_name: &str, is_ca: IsCa) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, organization);
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.is_ca = is_ca;
        params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem()
    }

    #[test]
    fn only_our_ca_names_a_node_key() {
        let (node, ca) = (key(1).public().fingerprint(), IsCa::Ca(rcgen::BasicConstraints::Unconstrained));
        let ours = certificate(NODE_CA_ORGANIZATION, &node.to_string(), ca);
        assert_eq!(MachineCa::from_pem(&ours).unwrap().node_key(), Some(node));
        assert_eq!(MachineCa::from_pem(&certificate("Other", &node.to_string(), ca)).unwrap().node_key(), None);
        for text in [certificate(NODE_CA_ORGANIZATION, "leaf", IsCa::ExplicitNoCa), ours.repeat(2), String::new()] {
            assert_eq!(MachineCa::from_pem(&text), Err(BadMachineCa));
        }
    }
}
