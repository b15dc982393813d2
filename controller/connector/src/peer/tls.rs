//! The three ways to verify a peer's certificate. There is no way to skip that.

use std::sync::{Arc, OnceLock};

use lucia_daemon::failure::Failure;
use lucia_daemon::http::Stream;
use lucia_daemon::tls::{PeerTrust, TlsFailure, certificate_defect, classify_error, peer_client_config};
use lucia_proto::base::digest::Digest;
use rustls::ClientConfig;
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

    pub(super) const PROXY: Self =
        Self { config: None, advice: "its certificate is not valid for its name under this machine's roots" };

    pub(crate) fn new(config: ClientConfig, advice: &'static str) -> Self {
        Self { config: Some(Arc::new(config)), advice }
    }

    /// Trusts only the certificates in this PEM text, and those that they have issued.
    pub(crate) fn from_ca_pem(pem: &str) -> Result<Self, Failure> {
        let trust = PeerTrust::from_pem(pem)
            .ok_or_else(|| Failure::new("it contains no PEM certificate, or an invalid one"))?;
        Ok(Self::new(peer_client_config(trust)?, "its certificate is not valid for its name under ca-file"))
    }

    /// Trusts only the certificate with this SHA-256, whatever its names and dates.
    pub(crate) fn pinned(sha256: Digest) -> Result<Self, Failure> {
        let config = peer_client_config(PeerTrust::Pinned(sha256))?;
        Ok(Self::new(config, "its certificate does not match certificate-sha256; if you have replaced it, update that"))
    }

    pub(crate) async fn handshake<S: Stream>(&self, url: &Url, stream: S) -> Result<TlsStream<S>, PeerError> {
        let connector = TlsConnector::from(self.config.clone().map_or_else(system_config, Ok)?);
        in_time(async {
            connector
                .connect(url.server_name(), stream)
                .await
                .map_err(|error| Self::explain_handshake(&error, self.advice))
        })
        .await
    }

    /// The library's own text may contain the host name.
    pub(crate) fn explain_handshake(error: &std::io::Error, if_refused: &str) -> PeerError {
        if let Some(defect) = certificate_defect(error) {
            return PeerError::new(format!(
                "{defect}. If it signs itself, also name it in ca-file. Or trust it as it is, with certificate-sha256"
            ));
        }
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
    let trust = PeerTrust::from_certificates(rustls_native_certs::load_native_certs().certs)
        .ok_or_else(|| PeerError::new("this machine has no root certificates; run apt install ca-certificates"))?;
    let config = peer_client_config(trust).map_err(Failure::from)?;
    Ok(Arc::clone(CONFIG.get_or_init(|| Arc::new(config))))
}
