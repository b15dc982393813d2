//! TLS clients. For the fleet's own servers only the fleet's root is trusted, never the system's trust store.

mod fetch;
mod peer;
mod revocation;

use std::io;
use std::sync::Arc;

use lucia_proto::pki::chain::Root;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group;
use rustls::pki_types::CertificateDer;
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, RootCertStore};

pub use fetch::{FetchRootError, fetch_pinned_root};
pub use peer::{PeerTrust, certificate_defect};
pub use revocation::CutoffSource;

/// Returns a configuration that trusts only `root`, without resumption.
///
/// # Errors
/// Fails if rustls rejects the root.
pub fn client_config(root: &Root) -> Result<ClientConfig, rustls::Error> {
    client_config_with_roots(store_with_root(root)?)
}

fn store_with_root(root: &Root) -> Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(root.der().to_vec()))?;
    Ok(roots)
}

/// Like [`client_config`], for HTTP/1.1.
///
/// # Errors
/// As [`client_config`].
pub fn http_client_config(root: &Root) -> Result<ClientConfig, rustls::Error> {
    let mut config = client_config(root)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Like [`http_client_config`], and rejects the CAs that `cutoff` revokes.
///
/// # Errors
/// As [`client_config`].
pub fn http_client_config_with_cutoff(root: &Root, cutoff: CutoffSource) -> Result<ClientConfig, rustls::Error> {
    let mut config = http_client_config(root)?;
    let (roots, provider) = (Arc::new(store_with_root(root)?), Arc::clone(config.crypto_provider()));
    let inner = WebPkiServerVerifier::builder_with_provider(roots, provider).build();
    let inner = inner.map_err(|error| rustls::Error::General(error.to_string()))?;
    config.dangerous().set_certificate_verifier(Arc::new(revocation::RevocationVerifier { inner, cutoff }));
    Ok(config)
}

/// Returns whether a handshake failed because the server's CA is revoked.
#[must_use]
pub fn is_revoked_ca(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(inner, Some(rustls::Error::InvalidCertificate(CertificateError::Revoked)))
}

/// Returns a configuration for a server that is not the fleet's, without resumption.
///
/// # Errors
/// As [`client_config_with_roots`].
pub fn peer_client_config(trust: PeerTrust) -> Result<ClientConfig, rustls::Error> {
    let mut config = client_config_with_roots(RootCertStore::empty())?;
    let algorithms = config.crypto_provider().signature_verification_algorithms;
    config.dangerous().set_certificate_verifier(Arc::new(peer::PeerVerifier { trust, algorithms }));
    Ok(config)
}

/// Returns the cryptography of every TLS connection.
#[must_use]
#[expect(deprecated, reason = "ring has no post-quantum key exchange, but the alternative is a second crypto library")]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    // A client sends a key only for its first group. rustls would begin with P-384, which the controller does not take.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() })
}

/// Returns a configuration that trusts only these CAs, without resumption.
///
/// # Errors
/// Passes on rustls errors, which cannot occur in our builds.
pub fn client_config_with_roots(roots: RootCertStore) -> Result<ClientConfig, rustls::Error> {
    let provider = crypto_provider();
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13, &TLS12])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Why a TLS connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFailure {
    /// The certificate is for another name or from an untrusted authority.
    Certificate,
    /// The certificate is expired or not yet valid.
    Time,
    /// The peer has no certificate for the name that was requested.
    NameRefused,
    /// The peer does not speak TLS, has no version in common with us, or sent another alert.
    Protocol,
    /// The underlying connection failed.
    Connection,
}

/// Classifies an error from a TLS stream.
#[must_use]
pub fn classify_error(error: &io::Error) -> TlsFailure {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. },
        )) => TlsFailure::Time,
        Some(rustls::Error::InvalidCertificate(_)) => TlsFailure::Certificate,
        Some(rustls::Error::AlertReceived(AlertDescription::AccessDenied | AlertDescription::UnrecognisedName)) => {
            TlsFailure::NameRefused
        }
        Some(_) if certificate_defect(error).is_some() => TlsFailure::Certificate,
        Some(_) => TlsFailure::Protocol,
        None => TlsFailure::Connection,
    }
}
