//! TLS to the controller, authenticated only by the context's root.
//!
//! The system trust store, `HTTPS_PROXY` and similar variables are ignored, and redirects are not followed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::dial::{ConnectError, Dialer};
use lucia_daemon::tls::{
    FetchRootError, TlsFailure, classify_error, fetch_pinned_root, http_client_config_with_cutoff, is_revoked_ca,
};
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::bundle::CaCutoff;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::controller_url::ControllerUrl;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::call_error::CallError;

/// The timeout for connecting and the handshake, across all addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A controller's address, and the name that its certificate must have.
pub(crate) struct Address {
    url: ControllerUrl,
    name: ServerName<'static>,
}

impl Address {
    pub(crate) fn new(controller: &ControllerUrl) -> Result<Self, CallError> {
        let name = ServerName::try_from(controller.host.to_string());
        Ok(Self { url: controller.clone(), name: name.map_err(|error| CallError::Root(error.to_string()))? })
    }

    /// Returns the `Host` header.
    pub(crate) fn authority(&self) -> String {
        self.url.authority()
    }

    pub(crate) async fn fetch_root_if_matching(&self, expected_sha256: Digest) -> Result<Option<Root>, CallError> {
        self.connect(async |tcp| match fetch_pinned_root(tcp, self.name.clone(), expected_sha256).await {
            Ok(root) => Ok(Some(root)),
            Err(FetchRootError::Mismatch) => Ok(None),
            Err(FetchRootError::Handshake(error)) => Err(error),
        })
        .await
    }

    async fn connect<S>(&self, handshake: impl AsyncFn(TcpStream) -> io::Result<S>) -> Result<S, CallError> {
        let host = self.url.host.to_string();
        let connected =
            Dialer::new(&host, self.url.port).connect(CONNECT_TIMEOUT, async |_, tcp| handshake(tcp).await).await;
        connected.map_err(|unreached| match unreached {
            ConnectError::TimedOut => self.unreachable_error(io::ErrorKind::TimedOut.into()),
            ConnectError::Resolve(source) => CallError::Resolve(host, source),
            ConnectError::Connect { source, .. } => self.unreachable_error(source),
            ConnectError::Unusable { error, .. } => match classify_error(&error) {
                TlsFailure::Time => CallError::Clock(self.authority()),
                TlsFailure::Certificate if is_revoked_ca(&error) => CallError::RevokedCa(self.authority()),
                TlsFailure::Certificate => CallError::Stranger(self.authority(), host),
                TlsFailure::NameRefused => CallError::NameRefused(self.authority()),
                TlsFailure::Connection => CallError::Dropped(self.authority()),
                TlsFailure::Protocol => self.unreachable_error(error),
            },
        })
    }

    pub(crate) fn unreachable_error(&self, err: io::Error) -> CallError {
        CallError::Unreachable(self.authority(), err)
    }
}

/// A TLS connector for one controller.
pub(crate) struct Tls {
    pub(crate) address: Address,
    connector: TlsConnector,
}

impl Tls {
    /// Creates a connector that trusts only `root`, except for the CAs that `cutoff` revokes.
    pub(crate) fn new(controller: &ControllerUrl, root: &Root, cutoff: CaCutoff) -> Result<Self, CallError> {
        let config = http_client_config_with_cutoff(root, Arc::new(move || cutoff))
            .map_err(|error| CallError::Root(error.to_string()))?;
        Ok(Self { address: Address::new(controller)?, connector: TlsConnector::from(Arc::new(config)) })
    }

    /// Connects to the controller and verifies it.
    pub(crate) async fn connect(&self) -> Result<TlsStream<TcpStream>, CallError> {
        self.address.connect(async |tcp| self.connector.connect(self.address.name.clone(), tcp).await).await
    }
}
