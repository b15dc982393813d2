//! First contact with a controller, for a caller that knows only the SHA-256 of the fleet's root.
//!
//! The controller ends its certificate chain with the root. The handshake succeeds only if that certificate has the
//! expected hash and the server is valid under it, so nothing is ever sent to an unverified peer.

use std::io;
use std::sync::{Arc, OnceLock};

use lucia_proto::base::digest::Digest;
use lucia_proto::base::pem;
use lucia_proto::pki::chain::Root;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;

/// Why no root was fetched. No variant holds what the peer sent: a person would copy it instead of comparing.
#[derive(Debug, Error)]
pub enum FetchRootError {
    /// The peer presented no root with the expected SHA-256.
    #[error("the controller's root certificate does not match the given SHA-256")]
    Mismatch,
    /// The handshake failed for another reason, which `tls::classify_error` classifies.
    #[error("the TLS handshake failed")]
    Handshake(#[source] io::Error),
}

/// Makes one handshake over `stream` and returns the root with the SHA-256 `root_sha256`, once the peer has proved to be
/// `name` under that root. The caller sets the time limit.
///
/// # Errors
/// See [`FetchRootError`].
pub async fn fetch_pinned_root(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    name: ServerName<'static>,
    root_sha256: Digest,
) -> Result<Root, FetchRootError> {
    let provider = crate::tls::crypto_provider();
    let verifier =
        Arc::new(PinnedRootVerifier { expected: root_sha256, provider: Arc::clone(&provider), found: OnceLock::new() });
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| FetchRootError::Handshake(io::Error::other(error)))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::<PinnedRootVerifier>::clone(&verifier))
        .with_no_client_auth();
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    match (connected, verifier.found.get()) {
        (Ok(mut tls), Some(Some(root))) => {
            let _ = tls.shutdown().await;
            Ok(root.clone())
        }
        (Ok(_), _) | (Err(_), Some(None)) => Err(FetchRootError::Mismatch),
        (Err(error), _) => Err(FetchRootError::Handshake(error)),
    }
}

#[derive(Debug)]
struct PinnedRootVerifier {
    expected: Digest,
    provider: Arc<CryptoProvider>,
    /// Set once the peer has sent its chain.
    found: OnceLock<Option<Root>>,
}

fn find_root(chain: &[CertificateDer<'_>], root_sha256: Digest) -> Option<Root> {
    let der = chain.iter().find(|der| Digest::of(der) == root_sha256)?;
    Root::from_pem(&pem::encode(der, "CERTIFICATE")).ok()
}

impl ServerCertVerifier for PinnedRootVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let root = self.found.get_or_init(|| find_root(chain, self.expected));
        let mut roots = RootCertStore::empty();
        roots.add(root.as_ref().ok_or(CertificateError::UnknownIssuer)?.der().into())?;
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&self.provider))
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?
            .verify_server_cert(leaf, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, leaf, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, leaf, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
