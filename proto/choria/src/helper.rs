//! What a site's helper reads on its standard input, and what it prints.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::bounded::PemText;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::names::DnsName;
use lucia_proto::base::text::escape;
use lucia_proto::node::provisioning::{
    CREDENTIAL_PEM_MAX, Credentials, HELPER_OUTPUT_MAX, MachineKeys, Model, PolicyName, ProvisioningChallenge,
    SignedNonce,
};
use lucia_proto::pki::issuer::IssuerKey;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde::de::{Error as _, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

use crate::csr;
use crate::encrypted_key::KeyExchange;
use crate::jwt::Claims;

/// The helper's input. Every member is always present. It has no Debug output, because claims can be secrets.
#[derive(Serialize)]
pub struct HelperInput {
    identity: DnsName,
    csr: Option<CsrInput>,
    ed25519_pubkey: Option<Ed25519Input>,
    /// JSON inside a string.
    inventory: String,
    jwt: Option<Claims>,
}

#[derive(Serialize)]
struct CsrInput {
    csr: String,
    public_key: String,
    ssldir: String,
}

#[derive(Serialize)]
struct Ed25519Input {
    public_key: String,
    directory: String,
    signature: String,
}

impl HelperInput {
    /// Checks a machine's keys against its challenge, and returns the input. `claims` must be verified.
    ///
    /// # Errors
    /// A message that starts with the name of the invalid field.
    pub fn new(
        challenge: &ProvisioningChallenge,
        keys: Option<&MachineKeys>,
        facts: &impl Serialize,
        claims: Option<Claims>,
    ) -> Result<Self, Failure> {
        let inventory = json!({
            "agents": [], "classes": [], "collectives": [], "data_plugins": [], "facts": facts, "machines": [],
            "main_collective": "", "version": "", "upgradable": false,
        });
        let (identity, inventory) = (challenge.identity.clone(), inventory.to_string());
        let mut input = Self { identity, csr: None, ed25519_pubkey: None, inventory, jwt: claims };
        let Some(MachineKeys { directory, ecdh_public, ed25519, csr }) = keys else { return Ok(input) };
        // Helpers put it into configuration lines and shell commands.
        let (directory, is_plain) = (directory.to_string(), |c: char| c.is_ascii_alphanumeric() || "/_-.".contains(c));
        if !directory.starts_with('/') || !directory.chars().all(is_plain) {
            return Err(Failure::new("directory: expected an absolute path of letters, digits, _, - and ."));
        }
        KeyExchange::check_public_key(ecdh_public)?;
        match (challenge.model, ed25519, csr) {
            (None, None, None) => {}
            (Some(Model::Ed25519), Some(SignedNonce { public_key, signature }), None) => {
                let key = IssuerKey::from_hex(public_key)
                    .map_err(|_| Failure::new("ed25519.public_key: expected an Ed25519 key in 64 hex digits"))?;
                let signature = hex::decode(signature).unwrap_or_default();
                if !key.has_signed("EdDSA", challenge.nonce.as_str().as_bytes(), &signature) {
                    return Err(Failure::new("ed25519.signature: it is not this key's signature of the nonce"));
                }
                let (public_key, signature) = (key.to_string(), hex::encode(signature));
                input.ed25519_pubkey = Some(Ed25519Input { public_key, directory, signature });
            }
            (Some(Model::Pki), None, Some(csr)) => {
                let public_key = csr::check(csr, &challenge.identity)?;
                input.csr = Some(CsrInput { csr: csr.clone(), public_key, ssldir: directory });
            }
            _ => return Err(Failure::new("ed25519 and csr: expected only the one that the challenge asks for")),
        }
        Ok(input)
    }

    /// Returns the machine's verified Ed25519 key in hex.
    #[must_use]
    pub fn ed25519_public_key(&self) -> Option<&str> {
        self.ed25519_pubkey.as_ref().map(|input| input.public_key.as_str())
    }
}

/// The helper's output. As in Go, a member that is null or empty counts as absent. It has no Debug output, because of the key.
#[derive(Default)]
pub struct HelperOutput {
    defer: Option<bool>,
    shutdown: Option<bool>,
    msg: Option<String>,
    key: Option<String>,
    certificate: Option<String>,
    ca: Option<String>,
    pub(crate) server_claims: Option<ServerClaims>,
    pub(crate) configuration: Option<BTreeMap<String, Option<String>>>,
    action_policies: Option<BTreeMap<String, String>>,
    opa_policies: Option<BTreeMap<String, String>>,
    ssldir: Option<String>,
    upgrade: Option<String>,
    unknown: Vec<String>,
}

struct OutputVisitor;

/// Names match in any case, as in Go, so that `Shutdown` is not taken for an unknown member.
impl<'de> Visitor<'de> for OutputVisitor {
    type Value = HelperOutput;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<HelperOutput, A::Error> {
        const UNKNOWN_SHOWN: usize = 8;
        let (mut output, mut seen) = (HelperOutput::default(), BTreeSet::new());
        while let Some(name) = members.next_key::<String>()?.map(|name| name.to_lowercase()) {
            match name.as_str() {
                "defer" => output.defer = members.next_value()?,
                "shutdown" => output.shutdown = members.next_value()?,
                "msg" => output.msg = members.next_value()?,
                "key" => output.key = members.next_value()?,
                "certificate" => output.certificate = members.next_value()?,
                "ca" => output.ca = members.next_value()?,
                "server_claims" => {
                    let claims = members.next_value::<Option<AnyCaseObject>>()?.map(|object| object.0).into();
                    output.server_claims = serde_json::from_value(claims).map_err(A::Error::custom)?;
                }
                "configuration" => output.configuration = members.next_value()?,
                "action_policies" => output.action_policies = members.next_value()?,
                "opa_policies" => output.opa_policies = members.next_value()?,
                "ssldir" => output.ssldir = members.next_value()?,
                "upgrade" => output.upgrade = members.next_value()?,
                _ => {
                    members.next_value::<IgnoredAny>()?;
                    if output.unknown.len() < UNKNOWN_SHOWN {
                        output.unknown.push(escape(&name.chars().take(32).collect::<String>()));
                    }
                    continue;
                }
            }
            if !seen.insert(name) {
                return Err(A::Error::custom("a member appears twice"));
            }
        }
        Ok(output)
    }
}

/// `server_claims`, or its `permissions`, with every name in lower case. No name may appear twice.
#[derive(Default)]
struct AnyCaseObject(Map<String, Value>);

impl<'de> Deserialize<'de> for AnyCaseObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for AnyCaseObject {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(name) = members.next_key::<String>()?.map(|name| name.to_lowercase()) {
            let value = match name.as_str() {
                "permissions" => members.next_value::<Option<Self>>()?.map(|object| object.0).into(),
                _ => members.next_value()?,
            };
            if self.0.insert(name, value).is_some() {
                return Err(A::Error::custom("a member appears twice"));
            }
        }
        Ok(self)
    }
}

/// The claims that a helper may choose. It cannot choose the identity, the key or the issuer.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ServerClaims {
    pub(crate) ou: Option<String>,
    pub(crate) collectives: Option<Vec<String>>,
    #[serde(deserialize_with = "number_or_zero")]
    pub(crate) exp: Option<f64>,
    pub(crate) permissions: Option<Permissions>,
    #[serde(alias = "additional_publish_subjects")]
    pub(crate) pub_subjects: Option<Vec<String>>,
}

/// Text counts as a time in the past, so the token gets the configured validity.
fn number_or_zero<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f64>, D::Error> {
    Ok(Option::deserialize(deserializer).unwrap_or(Some(0.0)))
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Permissions {
    #[serde(skip_serializing_if = "is_unset")]
    submission: Option<bool>,
    #[serde(skip_serializing_if = "is_unset")]
    streams: Option<bool>,
    #[serde(skip_serializing_if = "is_unset")]
    governor: Option<bool>,
    #[serde(skip_serializing_if = "is_unset")]
    service_host: Option<bool>,
}

fn is_unset(permission: &Option<bool>) -> bool {
    *permission != Some(true)
}

/// What the helper wants for a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HelperDecision {
    /// It has no objection.
    Accept,
    /// The machine should try again later.
    Defer,
    /// The machine should be refused.
    Shutdown,
}

fn non_empty(text: Option<&String>) -> Option<&str> {
    text.map(|text| text.trim()).filter(|text| !text.is_empty())
}

impl HelperOutput {
    /// Parses it as leniently as Choria does, since a certificate or a policy may have carriage returns.
    ///
    /// # Errors
    /// If it is empty, too long, or not JSON of this shape. The message never quotes it.
    pub fn parse(bytes: &[u8]) -> Result<Self, Failure> {
        if bytes.len() > HELPER_OUTPUT_MAX {
            return Err(Failure::new("it printed more than 1 MiB"));
        }
        if bytes.trim_ascii().is_empty() {
            return Err(Failure::new("it printed nothing"));
        }
        let describe = |error: serde_json::Error| {
            let what = if error.is_data() { "a member twice or of the wrong type" } else { "invalid JSON" };
            Failure::new(format!("it printed {what}, at line {}, column {}", error.line(), error.column()))
        };
        let mut reader = serde_json::Deserializer::from_slice(bytes);
        let output = reader.deserialize_map(OutputVisitor).map_err(describe)?;
        reader.end().map_err(describe).map(|()| output)
    }

    /// Returns its decision. As in Choria, `defer` wins over `shutdown`.
    #[must_use]
    pub fn decision(&self) -> HelperDecision {
        match (self.defer, self.shutdown) {
            (Some(true), _) => HelperDecision::Defer,
            (_, Some(true)) => HelperDecision::Shutdown,
            _ => HelperDecision::Accept,
        }
    }

    /// Returns its reason.
    #[must_use]
    pub fn message(&self) -> &str {
        non_empty(self.msg.as_ref()).unwrap_or("it gave no reason")
    }

    /// Returns the names of the members that have a value and no effect: `upgrade`, `ssldir`, `ca` alone, and unknown ones.
    #[must_use]
    pub fn ignored_members(&self) -> Vec<String> {
        let lone_ca = self.ca.as_ref().filter(|_| non_empty(self.certificate.as_ref()).is_none());
        let known = [("upgrade", self.upgrade.as_ref()), ("ssldir", self.ssldir.as_ref()), ("ca", lone_ca)];
        let set = known.into_iter().filter(|(_, value)| non_empty(*value).is_some());
        set.map(|(name, _)| name.to_owned()).chain(self.unknown.clone()).collect()
    }

    /// Returns everything but the server JWT, with any key encrypted for `ecdh_public`.
    ///
    /// # Errors
    /// A message that names the invalid member.
    pub fn to_credentials(&self, ecdh_public: &str) -> Result<Credentials, Failure> {
        let (certificate, ca) = (
            parse_certificates("certificate", self.certificate.as_ref())?,
            parse_certificates("ca", self.ca.as_ref())?,
        );
        let key = non_empty(self.key.as_ref());
        if (certificate.is_some() && ca.is_none()) || (key.is_some() && certificate.is_none()) {
            return Err(Failure::new("certificate needs ca, and key needs both"));
        }
        let encrypt = |pem: &str| {
            let der = PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok().filter(|_| pem.len() <= CREDENTIAL_PEM_MAX);
            let der =
                Zeroizing::new(der.ok_or_else(|| Failure::new("key: expected an unencrypted private key in PEM"))?);
            KeyExchange::generate()?.encrypt(der.secret_der(), ecdh_public)
        };
        Ok(Credentials {
            server_jwt: None,
            ca: ca.filter(|_| certificate.is_some()),
            certificate,
            key: key.map(encrypt).transpose()?,
            configuration: Base64::truncated(self.configuration_lines()?.as_bytes()),
            policies: self.policies()?,
        })
    }

    fn configuration_lines(&self) -> Result<String, Failure> {
        let to_line = |(key, value): (&String, &Option<String>)| {
            let value = value.as_deref().unwrap_or_default();
            if key.is_empty() || key.contains('=') || key.chars().chain(value.chars()).any(char::is_control) {
                return Err(Failure::new(
                    "configuration: a key is empty or has =, or an entry has a control character",
                ));
            }
            Ok(format!("{key}={value}\n"))
        };
        self.configuration.iter().flatten().map(to_line).collect()
    }

    fn policies(&self) -> Result<BTreeMap<PolicyName, Base64<HELPER_OUTPUT_MAX>>, Failure> {
        const POLICIES_MAX: usize = 256;
        let mut policies = BTreeMap::new();
        for (member, suffix, files) in
            [("action_policies", ".policy", &self.action_policies), ("opa_policies", ".rego", &self.opa_policies)]
        {
            for (name, text) in files.iter().flatten() {
                let name = name.parse().ok().filter(|_| name.ends_with(suffix) && policies.len() < POLICIES_MAX);
                let invalid = || {
                    Failure::new(format!(
                        "{member}: expected at most {POLICIES_MAX} plain file names that end in {suffix}"
                    ))
                };
                policies.insert(name.ok_or_else(invalid)?, Base64::truncated(text.as_bytes()));
            }
        }
        Ok(policies)
    }
}

/// Keeps only the certificates, since `openssl ca` prints text before them, and a careless helper may add a key.
fn parse_certificates(
    member: &'static str,
    text: Option<&String>,
) -> Result<Option<PemText<CREDENTIAL_PEM_MAX>>, Failure> {
    let parse = |text: &str| {
        let blocks = rustls::pki_types::CertificateDer::pem_slice_iter(text.as_bytes()).map_while(Result::ok);
        let pem: String = blocks.map(|der| lucia_proto::base::pem::encode(&der, "CERTIFICATE")).collect();
        PemText::try_from(pem).or_failed(format!("{member}: expected certificates"))
    };
    non_empty(text).map(parse).transpose()
}
