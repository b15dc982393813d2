//! The endpoint's key and certificate, and the listener's TLS configuration.
//!
//! The controller generates the key and requests a certificate, which the enrollment worker signs again every day. The
//! worker's answer, or a certificate placed in `tls/endpoint.pem` by hand, is used from the next handshake on, without
//! a restart. An expired certificate stops nothing here: nodes refuse it, and the operator's socket keeps working.

mod page;

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_durable::{DirRules, FileContents, FileName, FileRules, PrivateDir, crash_point};
use lucia_proto::base::limits::{CHAIN_CERTIFICATES_MAX, CHAIN_PEM_MAX};
use lucia_proto::base::pem::{self};
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::csr;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};
use lucia_proto::pki::key::{Fingerprint, PrivateKey};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::lock::{read_lock, write_lock};
use crate::refusal::{Refusal, error_chain};
use crate::store::layout::parse_file_name;

pub use self::page::PageCertificate;

/// Mode of both files.
const MODE: u32 = 0o600;
/// A key in PEM actually takes 241 characters.
const KEY_PEM_MAX: u64 = 1024;

const KEY_DIR: &str = "tls";
const KEY_FILE: &str = "endpoint.key";
const NO_KEY_DIR: &str = "cannot use the directory of the controller's TLS key";
const UNREADABLE: &str = "cannot read the controller's TLS key or certificate";
const UNWRITABLE: &str = "cannot write the controller's TLS key or certificate";
const NOT_OURS: &str = "the controller's TLS certificate does not match its key";
const NO_TLS: &str = "cannot set up TLS";

/// The currently served certificate.
pub struct EndpointCertificate {
    dir: PrivateDir,
    file: FileName,
    names: EndpointNames,
    key: PrivateKey,
    csr: String,
    root: Option<CertificateDer<'static>>,
    signing: Arc<dyn rustls::sign::SigningKey>,
    current: RwLock<Option<ServedCertificate>>,
}

struct ServedCertificate {
    pem: String,
    certified: CertifiedKey,
    not_after: UnixTime,
    /// Whether it covers all configured names.
    covers_names: bool,
}

impl ServedCertificate {
    /// Covering the configured names outranks a later expiry: a newly added name must be served however long the
    /// previous certificate lasts.
    const fn preference_rank(&self) -> (bool, UnixTime) {
        (self.covers_names, self.not_after)
    }
}

impl EndpointCertificate {
    /// Reads the key, or generates it at the first start, and loads the certificate if there is a usable one.
    ///
    /// # Errors
    /// An unusable key prevents the start, since a new one would be a different endpoint. An unusable certificate does
    /// not, because the worker signs another.
    pub fn open(state_dir: &Path, names: EndpointNames) -> Result<Self, Failure> {
        let dir = PrivateDir::create(&state_dir.join(KEY_DIR), DirRules::private()).or_failed(NO_KEY_DIR)?;
        let key = load_or_create_key(&dir)?;
        let pkcs8 = key.to_pem().or_failed(NO_TLS)?;
        let der = pem::decode_one(&pkcs8, "PRIVATE KEY", usize::MAX).or_failed(NO_TLS)?;
        let signing =
            ring::sign::any_ecdsa_type(&PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(der))).or_failed(NO_TLS)?;
        let csr = csr::build_endpoint_pem(&names, &key);
        let endpoint = Self {
            dir,
            file: parse_file_name("endpoint.pem")?,
            names,
            key,
            csr,
            root: None,
            signing,
            current: RwLock::new(None),
        };
        if let Err(error) = endpoint.reload_if_changed() {
            tracing::warn!("ignoring the TLS certificate file: {}", error_chain(&*error));
        }
        Ok(endpoint)
    }

    /// Fails where [`Self::open`] would, and changes nothing.
    pub(crate) fn check(state_dir: &Path) -> Result<(), Failure> {
        let dir = PrivateDir::preview_create(&state_dir.join(KEY_DIR), DirRules::private()).or_failed(NO_KEY_DIR)?;
        dir.map_or(Ok(()), |dir| read_key(&dir).map(drop))
    }

    /// Ends the served chain with `root`, which is where `luciactl login` and `lucia-node-agent join` get it from.
    #[must_use]
    pub fn with_root(self, root: &Root) -> Self {
        Self { root: Some(root.der().to_vec().into()), ..self }
    }

    /// Returns the CSR, which is always the same for the same key and names.
    #[must_use]
    pub fn csr_pem(&self) -> &str {
        &self.csr
    }

    /// Returns when the served certificate expires, or `None` without one.
    #[must_use]
    pub fn not_after(&self) -> Option<UnixTime> {
        read_lock(&self.current).as_ref().map(|current| current.not_after)
    }

    /// Reloads `endpoint.pem`, and returns whether the served certificate changed.
    ///
    /// # Errors
    /// The file is unusable. The served certificate stays.
    pub fn reload_if_changed(&self) -> Result<bool, Failure> {
        let max = u64::try_from(CHAIN_PEM_MAX).unwrap_or(u64::MAX);
        let loaded = self.dir.read(&self.file, max, FileRules::private()).or_failed(UNREADABLE)?;
        let FileContents::Found(bytes) = loaded else { return Ok(false) };
        let text = String::from_utf8(bytes).or_failed(NOT_OURS)?;
        if self.is_serving_chain(&text) {
            return Ok(false);
        }
        self.set_current(self.parse_chain(text)?);
        Ok(true)
    }

    /// Stores and serves the worker's answer. Returns whether it was new.
    ///
    /// # Errors
    /// It is not a certificate for our key, or cannot be written. The served certificate stays.
    pub fn install_if_better(&self, chain: &str) -> Result<bool, Failure> {
        if self.is_serving_chain(chain) {
            return Ok(false);
        }
        let current = self.parse_chain(chain.to_owned())?;
        let served = read_lock(&self.current).as_ref().map(ServedCertificate::preference_rank);
        if served.is_some_and(|served| current.preference_rank() <= served) {
            // No better than the current certificate, whether installed by hand or from an earlier answer.
            return Ok(false);
        }
        crash_point!("controller/endpoint-answered", self.dir.path()).or_failed(UNWRITABLE)?;
        self.dir.replace(&self.file, chain.as_bytes(), MODE).or_failed(UNWRITABLE)?;
        self.set_current(current);
        Ok(true)
    }

    /// Loads a certificate that was installed by hand, and the one that `ask_worker` returns for our CSR. Returns what
    /// went wrong, if anything did.
    pub(crate) fn renew(&self, ask_worker: impl FnOnce(&str) -> Result<Option<String>, Refusal>) -> Option<String> {
        let reloaded = self.reload_if_changed();
        if matches!(reloaded, Ok(true)) {
            tracing::info!("reloaded the TLS certificate from its file");
        }
        let installed = match ask_worker(&self.csr) {
            Ok(answer) => answer.map_or(Ok(false), |chain| self.install_if_better(&chain)),
            Err(refusal) => return Some(refusal.log),
        };
        if matches!(installed, Ok(true)) {
            tracing::info!("received a new TLS certificate");
        }
        installed.and(reloaded).err().map(|error| error_chain(&*error))
    }

    /// Checks a chain as a node would. Anyone who can write to the database can offer one for our key.
    pub(crate) fn verify_chain(&self, chain: &str, now: UnixTime) -> Result<(), Failure> {
        const FORGED: &str = "rejected a TLS certificate that nodes would not accept";
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(self.root.clone());
        let provider = lucia_daemon::tls::crypto_provider();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().or_failed(NO_TLS)?;
        let certificates = self.parse_chain(chain.to_owned())?.certified.cert;
        let (leaf, issuers) = certificates.split_first().ok_or_else(|| Failure::new(NOT_OURS))?;
        let name = self.names.iter().next().map(ToString::to_string).unwrap_or_default();
        let now = rustls::pki_types::UnixTime::since_unix_epoch(Duration::from_secs(now.secs()));
        verifier.verify_server_cert(leaf, issuers, &name.try_into().or_failed(NO_TLS)?, &[], now).or_failed(FORGED)?;
        Ok(())
    }

    /// Returns the fingerprint of the key, by which the worker's operator approves this controller.
    #[must_use]
    pub fn fingerprint(&self) -> Fingerprint {
        self.key.public().fingerprint()
    }

    fn is_serving_chain(&self, pem: &str) -> bool {
        let current = read_lock(&self.current);
        current.as_ref().is_some_and(|current| current.pem == pem)
    }

    fn set_current(&self, current: ServedCertificate) {
        *write_lock(&self.current) = Some(current);
    }

    fn covers_configured_names(&self, leaf: &x509_cert::Certificate) -> bool {
        let Ok(Some((_, found))) = leaf.tbs_certificate().get_extension::<SubjectAltName>() else { return false };
        self.names.iter().all(|ours| {
            found.0.iter().any(|name| match (ours, name) {
                (EndpointName::Dns(ours), GeneralName::DnsName(name)) => ours.as_str() == name.as_str(),
                (EndpointName::Ip(IpAddr::V4(ours)), GeneralName::IpAddress(name)) => name.as_bytes() == ours.octets(),
                (EndpointName::Ip(IpAddr::V6(ours)), GeneralName::IpAddress(name)) => name.as_bytes() == ours.octets(),
                _ => false,
            })
        })
    }

    fn parse_chain(&self, chain: String) -> Result<ServedCertificate, Failure> {
        let ders = pem::decode_many(&chain, "CERTIFICATE", CHAIN_PEM_MAX, CHAIN_CERTIFICATES_MAX)
            .or_failed("the controller's TLS certificate is not a PEM chain")?;
        let leaf = ders.first().ok_or_else(|| Failure::new(NOT_OURS))?;
        let leaf = x509_cert::Certificate::from_der(leaf).or_failed(NOT_OURS)?;
        let not_after = leaf.tbs_certificate().validity().not_after.to_unix_duration().as_secs();
        let ours = self.covers_configured_names(&leaf);
        let certificates = ders.into_iter().map(CertificateDer::from).collect();
        let certified = CertifiedKey::new(certificates, Arc::clone(&self.signing));
        certified.keys_match().or_failed(NOT_OURS)?;
        Ok(ServedCertificate { pem: chain, certified, not_after: UnixTime::from_secs(not_after), covers_names: ours })
    }
}

impl fmt::Debug for EndpointCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EndpointCertificate").field("key", self.key.public()).finish_non_exhaustive()
    }
}

impl ResolvesServerCert for EndpointCertificate {
    /// Returns the certificate, unless the client asks for a name that is not ours.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some(requested) = hello.server_name()
            && !self.names.iter().any(|name| matches!(name, EndpointName::Dns(name) if name.as_str() == requested))
        {
            return None;
        }
        let mut certified = read_lock(&self.current).as_ref()?.certified.clone();
        certified.cert.extend(self.root.clone());
        certified.cert.dedup();
        Some(Arc::new(certified))
    }
}

/// Chooses by the name that the client asks for.
#[derive(Debug)]
struct CertificateResolver {
    endpoint: Arc<EndpointCertificate>,
    page: Option<Arc<PageCertificate>>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let page = self.page.as_ref().and_then(|page| page.resolve(hello.server_name()));
        page.or_else(|| self.endpoint.resolve(hello))
    }
}

fn read_key(dir: &PrivateDir) -> Result<Option<PrivateKey>, Failure> {
    let file = parse_file_name(KEY_FILE)?;
    let hint = format!(
        "{} is not a private key; move it away, and a new one will be created",
        dir.entry_path(&file).display()
    );
    let Some(bytes) = dir.read(&file, KEY_PEM_MAX, FileRules::private()).or_failed(UNREADABLE)?.into_bytes() else {
        return Ok(None);
    };
    let text = zeroize::Zeroizing::new(bytes);
    let text = std::str::from_utf8(&text).or_failed(hint.clone())?;
    PrivateKey::from_pem(text).map(Some).or_failed(hint)
}

fn load_or_create_key(dir: &PrivateDir) -> Result<PrivateKey, Failure> {
    if let Some(key) = read_key(dir)? {
        return Ok(key);
    }
    let key = random::key()?;
    let text = key.to_pem().or_failed(NO_TLS)?;
    dir.create_new(&parse_file_name(KEY_FILE)?, text.as_bytes(), MODE).or_failed(UNWRITABLE)?;
    Ok(key)
}

/// Builds the listener's configuration: TLS 1.2 and 1.3, HTTP/1.1 only, and no tickets or session resumption. Every
/// connection does a full handshake, so nothing can be replayed.
///
/// # Errors
/// Never fails in our builds.
pub fn server_config(
    endpoint: Arc<EndpointCertificate>,
    page: Option<Arc<PageCertificate>>,
) -> Result<Arc<rustls::ServerConfig>, Failure> {
    // rustls picks P-384 from any client that knows it, whatever the order. It is too slow for a fleet that connects at once.
    let mut provider = Arc::unwrap_or_clone(lucia_daemon::tls::crypto_provider());
    provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
    let mut config = rustls::ServerConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
        .or_failed(NO_TLS)?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(CertificateResolver { endpoint, page }));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The worker's answer to `endpoint`'s request, expiring at the start of `year`.
    fn signed(endpoint: &EndpointCertificate, year: i32) -> String {
        let mut csr = rcgen::CertificateSigningRequestParams::from_pem(endpoint.csr_pem()).unwrap();
        csr.params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let issuer = rcgen::Issuer::new(rcgen::CertificateParams::default(), key);
        csr.signed_by(&issuer).unwrap().pem()
    }

    fn names(texts: &[&str]) -> EndpointNames {
        EndpointNames::new(texts.iter().map(|text| EndpointName::parse(text).unwrap()).collect()).unwrap()
    }

    #[test]
    fn certificate_with_added_name_replaces_longer_lived_one() {
        let dir = nix::unistd::mkdtemp(&std::env::temp_dir().join("lucia-tls-XXXXXX")).unwrap();
        let before = ["controller.test", "192.0.2.7"];
        let after = ["controller.test", "192.0.2.7", "2001:db8::7", "other.test"];
        let endpoint = EndpointCertificate::open(&dir, names(&before)).unwrap();
        assert!(endpoint.install_if_better(&signed(&endpoint, 2090)).unwrap());
        assert!(!endpoint.install_if_better(&signed(&endpoint, 2089)).unwrap(), "an older answer for the same names");
        let former = signed(&endpoint, 2095);

        let endpoint = EndpointCertificate::open(&dir, names(&after)).unwrap();
        assert!(endpoint.install_if_better(&signed(&endpoint, 2030)).unwrap());
        let expected = UnixTime::from_secs(1_893_456_000);
        assert_eq!(endpoint.not_after(), Some(expected), "2030-01-01");
        assert!(!endpoint.install_if_better(&former).unwrap(), "an answer for the names before, with a later end");
        assert_eq!(endpoint.not_after(), Some(expected));

        // After a name is removed the certificate has one name too many, and may be used until it expires.
        let endpoint = EndpointCertificate::open(&dir, names(&before)).unwrap();
        assert!(!endpoint.install_if_better(&signed(&endpoint, 2029)).unwrap());
        assert!(endpoint.install_if_better(&signed(&endpoint, 2031)).unwrap());
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
