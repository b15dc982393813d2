//! The three ways to verify a peer's certificate. There is no way to skip that.

use std::sync::{Arc, OnceLock};

use lucia_daemon::failure::Failure;
use lucia_daemon::tls::{TlsFailure, classify_error, client_config_with_roots};
use lucia_proto::base::digest::Digest;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::error::{PeerError, in_time};
use super::url::Url;

/// What a peer's certificate must be.
#[derive(Clone)]
pub(crate) struct Trust {
    /// Absent for the system's roots, which are read when they are first needed.
    config: Option<Arc<ClientConfig>>,
    /// What to do about a certificate that is refused.
    advice: &'static str,
}

impl Trust {
    pub(crate) const SYSTEM: Self = Self {
        config: None,
        advice: "its certificate is not valid for its name under this machine's roots; for a private CA set ca-file, \
                 and for a self-signed certificate set certificate-sha256",
    };

    pub(crate) fn new(config: ClientConfig, advice: &'static str) -> Self {
        Self { config: Some(Arc::new(config)), advice }
    }

    /// Trusts only the CA certificates in this PEM text.
    pub(crate) fn from_ca_pem(pem: &[u8]) -> Result<Self, Failure> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem).flatten());
        if roots.is_empty() {
            return Err(Failure::new("it contains no PEM certificate"));
        }
        Ok(Self::new(client_config_with_roots(roots)?, "its certificate is not valid for its name under ca-file"))
    }

    /// Trusts only the certificate with this SHA-256, whatever its names and dates.
    pub(crate) fn pinned(sha256: Digest) -> Result<Self, Failure> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = PinnedCertificate { sha256, algorithms: provider.signature_verification_algorithms };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let config = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
        Ok(Self::new(config, "its certificate does not match certificate-sha256; if you have replaced it, update that"))
    }

    pub(crate) async fn handshake(&self, url: &Url, tcp: TcpStream) -> Result<TlsStream<TcpStream>, PeerError> {
        let connector = TlsConnector::from(self.config.clone().map_or_else(system_config, Ok)?);
        in_time(async {
            connector
                .connect(url.server_name(), tcp)
                .await
                .map_err(|error| Self::explain_handshake(&error, self.advice))
        })
        .await
    }

    /// The library's own text may contain the host name.
    pub(crate) fn explain_handshake(error: &std::io::Error, if_refused: &str) -> PeerError {
        PeerError::new(match classify_error(error) {
            TlsFailure::Certificate => if_refused,
            TlsFailure::Time => {
                "its certificate has expired or is not valid yet; renew it, or check this machine's clock"
            }
            TlsFailure::NameRefused => "it has no certificate for the name in its URL",
            TlsFailure::Protocol => "the TLS handshake failed; check the scheme and the port of its URL",
            TlsFailure::Connection => "it closed the connection during the TLS handshake",
        })
    }
}

fn system_config() -> Result<Arc<ClientConfig>, PeerError> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    if let Some(config) = CONFIG.get() {
        return Ok(Arc::clone(config));
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err(PeerError::new("this machine has no root certificates; run apt install ca-certificates"));
    }
    let config = client_config_with_roots(roots).map_err(Failure::from)?;
    Ok(Arc::clone(CONFIG.get_or_init(|| Arc::new(config))))
}

#[derive(Debug)]
struct PinnedCertificate {
    sha256: Digest,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if Digest::of(certificate) == self.sha256 {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
