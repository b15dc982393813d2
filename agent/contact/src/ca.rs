//! The machine's own CA. Its subject has the fingerprint of the node's key, so comparing its SHA-256 covers both.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_daemon::random;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::LEAF_BACKDATE;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::registration::{ADMIN_ROLE, MachineCa, NODE_CA_ORGANIZATION};
use lucia_proto::pki::key::Fingerprint;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// A machine's clock is often wrong at first boot, so the CA and the server's certificate do not depend on it. The end is
/// that of RFC 5280, 4.1.2.5, for a certificate without one.
const ALWAYS: (UnixTime, UnixTime) = (UnixTime::EPOCH, UnixTime::from_secs(u64::MAX));

/// The CA and its key. It has no Debug output.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct LocalCa {
    pub(crate) certificate: MachineCa,
    key_pem: String,
    /// The same CA, signed by the one that it replaced, so that a client which pinned that one can still connect.
    pub(crate) cross_signed: Option<MachineCa>,
}

impl LocalCa {
    pub(crate) fn generate(node_key: Option<Fingerprint>) -> Result<Self, Failure> {
        Self::generate_after(None, node_key)
    }

    /// Returns a new CA for the same node key, which this one vouches for.
    pub(crate) fn rotate(&self) -> Result<Self, Failure> {
        Self::generate_after(Some(self), self.certificate.node_key())
    }

    fn generate_after(former: Option<&Self>, node_key: Option<Fingerprint>) -> Result<Self, Failure> {
        let key = generate_key()?;
        let name = node_key.map_or_else(|| "no node key".to_owned(), |key| key.to_string());
        let mut params = base_params(&name, NODE_CA_ORGANIZATION, ALWAYS)?;
        // Two CAs of one machine need different names, or one cannot sign the other.
        let unit: String = Digest::of(key.der_bytes()).to_string().chars().take(16).collect();
        params.distinguished_name.push(DnType::OrganizationalUnitName, unit);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let cross_signed =
            former.map(|former| Ok::<_, Failure>(MachineCa::from_pem(&former.sign(&params, &key)?.pem())?));
        Ok(Self {
            certificate: MachineCa::from_pem(&params.self_signed(&key)?.pem())?,
            cross_signed: cross_signed.transpose()?,
            key_pem: key.serialize_pem(),
        })
    }

    /// Signs a client certificate with the role `os:admin`, valid for a year. Returns it in PEM.
    pub(crate) fn sign_admin(&self, key: &impl PublicKeyData, now: UnixTime) -> Result<String, Failure> {
        let mut params = base_params("admin", ADMIN_ROLE, (now.minus(LEAF_BACKDATE), now.plus(YEAR)))?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        Ok(self.sign(&params, key)?.pem())
    }

    /// Signs the API's certificate. Its key lives only as long as the process.
    pub(crate) fn sign_server(&self, key: &KeyPair, names: Vec<SanType>) -> Result<Certificate, Failure> {
        let mut params = base_params("lucia-node-contact", "Lucia Nodes", ALWAYS)?;
        params.subject_alt_names = names;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(&params, key)
    }

    fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<Certificate, Failure> {
        let issuer = Issuer::from_ca_cert_der(&self.certificate.der().into(), KeyPair::from_pem(&self.key_pem)?)?;
        Ok(params.signed_by(key, &issuer)?)
    }
}

pub(crate) fn generate_key() -> Result<KeyPair, Failure> {
    Ok(KeyPair::from_pem(&random::key()?.to_pem()?)?)
}

fn base_params(name: &str, organization: &str, validity: (UnixTime, UnixTime)) -> Result<CertificateParams, Failure> {
    let to_date = |at: UnixTime| Ok::<_, Failure>(OffsetDateTime::from_unix_timestamp(at.secs().try_into()?)?);
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(SerialNumber::from_slice(&*random::bytes::<16>()?));
    (params.not_before, params.not_after) = (to_date(validity.0)?, to_date(validity.1)?);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}
