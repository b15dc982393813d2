//! One exchange with the worker: the keys that answer its challenge, then the checks of what it returns.

use std::time::Duration;

use lucia_choria::encrypted_key::KeyExchange;
use lucia_choria::jwt::{Jwt, SigningKey};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{DnsName, Hostname};
use lucia_proto::base::pem;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::{CREDENTIAL_PEM_MAX, Credentials, MachineKeys, Model, ProvisioningChallenge};
use lucia_proto::node::registration::Subject;
use x509_cert::Certificate;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::time::Time;
use zeroize::Zeroizing;

use crate::openssl;
use crate::store::{CredentialStatus, Secret, SetFile, Store};

/// How long a set with only settings is current, since the site may begin to issue more.
const SETTINGS_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// How far the issuer's clock may be ahead.
const CLOCK_LEEWAY: Duration = Duration::from_secs(3600);

/// From when to when a credential is valid.
type Lifetime = (UnixTime, UnixTime);

pub(crate) struct Exchange<'a> {
    store: &'a Store,
    status: CredentialStatus,
    ecdh: KeyExchange,
    seed: Option<Secret>,
    private_key: Option<Secret>,
    /// What the worker gets.
    pub(crate) keys: MachineKeys,
}

impl<'a> Exchange<'a> {
    /// A key is on the disk before its public half leaves.
    pub(crate) fn begin(
        store: &'a Store,
        node_id: NodeId,
        hostname: Hostname,
        challenge: ProvisioningChallenge,
    ) -> Result<Self, Failure> {
        let (ecdh, ProvisioningChallenge { nonce, identity, model }) = (KeyExchange::generate()?, challenge);
        let (directory, ecdh_public) = (store.current_path().to_string_lossy().parse()?, ecdh.public_key().to_owned());
        let mut keys = MachineKeys { directory, ecdh_public, ed25519: None, csr: None };
        let (mut seed, mut private_key) = (None, None);
        let damaged = |extension| format!("keys/{node_id}.{extension} is damaged. Delete it to get a new key");
        match model {
            None => {}
            Some(Model::Ed25519) => {
                let generate = || Ok(Zeroizing::new(hex::encode(random::bytes::<32>()?).into_bytes()));
                let seed = seed.insert(store.load_or_create_key(&node_id, "seed", generate)?);
                let key = SigningKey::parse(&String::from_utf8_lossy(seed)).or_failed(damaged("seed"))?;
                keys.ed25519 = Some(key.sign_nonce(&nonce)?);
            }
            Some(Model::Pki) => {
                let key = private_key.insert(store.load_or_create_key(&node_id, "pem", openssl::generate_key)?);
                openssl::public_key(key).or_failed(damaged("pem"))?;
                keys.csr = Some(openssl::create_csr(key, &identity)?);
            }
        }
        let status =
            CredentialStatus { schema_version: Version, node_id, hostname, identity, renew_at: None, expires_at: None };
        Ok(Self { store, status, ecdh, seed, private_key, keys })
    }

    /// Checks everything, and only then replaces the files.
    pub(crate) fn finish(self, credentials: Credentials, now: UnixTime) -> Result<(), Failure> {
        let Self { store, mut status, ecdh, seed, private_key, keys } = self;
        let (mut files, mut lifetimes) = (Vec::new(), Vec::new());
        let mut add = |path: &str, bytes: &[u8], mode| {
            files.push(SetFile { path: path.to_owned(), bytes: Zeroizing::new(bytes.to_vec()), mode });
        };
        if let Some((seed, proof)) = seed.zip(keys.ed25519) {
            let jwt = credentials.server_jwt.unwrap_or_default();
            lifetimes
                .push(check_server_jwt(&jwt, &proof.public_key, &status.identity).or_failed("refused the server JWT")?);
            add("server.seed", &seed, 0o600);
            add("server.jwt", jwt.as_bytes(), 0o600);
        }
        if let Some((certificate, ca)) = credentials.certificate.zip(credentials.ca) {
            let key = match credentials.key {
                Some(encrypted) => {
                    openssl::key_to_pem(&ecdh.decrypt(&encrypted)?).or_failed("refused the helper's key")?
                }
                None => private_key.ok_or_else(|| Failure::new("refused the certificate: it came without a key"))?,
            };
            lifetimes.push(
                check_certificate(certificate.as_str(), &key, &status.identity, now)
                    .or_failed("refused the certificate")?,
            );
            add("private.pem", &key, 0o600);
            add("certificate.pem", certificate.as_str().as_bytes(), 0o644);
            add("ca.pem", ca.as_str().as_bytes(), 0o644);
        }
        if lifetimes.is_empty() {
            check_nothing_valid_is_lost(store, &status.node_id, now)?;
        }
        // It may have passwords.
        add("server.conf", &credentials.configuration, 0o600);
        for (name, text) in &credentials.policies {
            let folder = if name.as_str().ends_with(".rego") { "policies/rego" } else { "policies" };
            add(&format!("{folder}/{name}"), text, 0o600);
        }
        let renew_at = lifetimes.iter().map(|(start, end)| end.minus(end.since(*start) / 3)).min();
        status.renew_at = Some(renew_at.unwrap_or_else(|| now.plus(SETTINGS_LIFETIME)));
        status.expires_at = lifetimes.iter().map(|(_, end)| *end).min();
        store.replace_set(&status, &files)
    }
}

/// A mistake in the site's settings or its helper must not take a working server off its broker.
fn check_nothing_valid_is_lost(store: &Store, node: &NodeId, now: UnixTime) -> Result<(), Failure> {
    // A rekeyed copy must not keep the credentials of its original.
    let own = store.read_status()?.filter(|set| set.node_id == *node);
    let Some(end) = own.and_then(|set| set.expires_at).filter(|end| *end > now) else { return Ok(()) };
    Err(Failure::new(format!(
        "the site sent neither a server JWT nor a certificate, so the current one stays; it expires at {end}. Check \
         the helper and [provisioning] in worker.toml. If that is intended, delete {} and renew again",
        store.current_path().display()
    )))
}

fn check_server_jwt(text: &str, public_key: &str, identity: &DnsName) -> Result<Lifetime, Failure> {
    let jwt = Jwt::parse(text)?;
    if (jwt.text("public_key")?, jwt.text("identity")?) != (public_key, identity.as_str()) {
        return Err(Failure::new("it is for another key or name"));
    }
    jwt.time("iat")?.zip(jwt.time("exp")?).ok_or_else(|| Failure::new("it has no iat or no exp"))
}

fn check_certificate(chain: &str, key_pem: &[u8], identity: &DnsName, now: UnixTime) -> Result<Lifetime, Failure> {
    const CHAIN_MAX: usize = 16;
    let der =
        pem::decode_many(chain, "CERTIFICATE", CREDENTIAL_PEM_MAX, CHAIN_MAX)?.into_iter().next().unwrap_or_default();
    let certificate = Certificate::from_der(&der)?;
    let certificate = certificate.tbs_certificate();
    if certificate.subject_public_key_info().to_der()? != *openssl::public_key(key_pem)? {
        return Err(Failure::new("it is for another key"));
    }
    if Subject::of(&der).is_none_or(|subject| subject.common_name != identity.as_str()) {
        return Err(Failure::new(format!("its common name is not {identity}")));
    }
    // Verifiers ignore the common name if there are alternative names.
    let is_identity =
        |name: &GeneralName| matches!(name, GeneralName::DnsName(name) if name.as_str() == identity.as_str());
    if certificate.get_extension::<SubjectAltName>()?.is_some_and(|(_, names)| !names.0.iter().any(is_identity)) {
        return Err(Failure::new(format!("{identity} is not among its alternative names")));
    }
    let to_time = |time: Time| UnixTime::from_secs(time.to_unix_duration().as_secs());
    let (start, end) = (to_time(certificate.validity().not_before), to_time(certificate.validity().not_after));
    if start > now.plus(CLOCK_LEEWAY) || end <= now {
        return Err(Failure::new(format!("it is valid from {start} to {end}, and this machine's time is {now}")));
    }
    Ok((start, end))
}
