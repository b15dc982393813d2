//! The boundary between the protocol and the network: one request, one response. Implemented by `tls` and by test
//! fakes.

use std::net::IpAddr;
use std::time::Duration;

use lucia_daemon::failure::Cause;
use lucia_daemon::http::HttpError;
use thiserror::Error;

use super::proxy::ProxyError;

/// An outgoing request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// `GET` or `POST`.
    pub method: &'static str,
    /// The path.
    pub path: String,
    /// Value of `X-Lucia-Node-Proof`.
    pub proof: Option<String>,
    /// The body of a POST: JSON, or plain bytes if the proof is in the header.
    pub body: Option<Vec<u8>>,
    /// How long the controller may hold the request before responding.
    pub long_poll: Duration,
    /// The most that is read of the response, in bytes.
    pub answer_max: usize,
}

/// A response, not necessarily from the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// HTTP status.
    pub status: u16,
    /// Whether the content type is JSON.
    pub json: bool,
    /// Value of `Lucia-Challenge`.
    pub next_challenge: Option<String>,
    /// Value of `Retry-After`.
    pub retry_after: Option<Duration>,
    /// At most [`Request::answer_max`] bytes.
    pub body: Vec<u8>,
}

/// There was no response. Each message says what was attempted; [`TransportError::hint`] gives the fix.
#[derive(Debug, Error)]
pub enum TransportError {
    /// None of the controller's addresses accepted the connection.
    #[error("cannot connect to {0}")]
    Connect(String, #[source] std::io::Error),
    /// The controller's name has no address.
    #[error("cannot resolve {0}")]
    Resolve(String, #[source] std::io::Error),
    /// The controller is running, but has another name or no certificate yet.
    #[error("{to} has no certificate for {name}")]
    NameRefused {
        /// Host and port.
        to: String,
        /// The name that was requested.
        name: String,
    },
    /// The connection was accepted, and closed before TLS was set up.
    #[error("{0} closed the connection before the TLS handshake completed")]
    Dropped(String, #[source] std::io::Error),
    /// The server at this host and port has a certificate from a CA that a bundle has revoked.
    #[error("{0} has a certificate from a revoked CA")]
    RevokedCa(String),
    /// The server's certificate does not identify it as the controller.
    #[error("cannot verify that {to} is {name}")]
    Unverified {
        /// Host and port.
        to: String,
        /// The expected name.
        name: String,
        /// What is wrong with its certificate.
        #[source]
        source: std::io::Error,
    },
    /// The certificate is not valid at this time: the local clock is wrong, or the controller's certificate has
    /// expired.
    #[error("the controller's certificate is not valid according to this machine's clock")]
    Clock(#[source] std::io::Error),
    /// The proxy did not open a tunnel.
    #[error("cannot reach the controller through the proxy {0}")]
    Proxy(String, #[source] ProxyError),
    /// The connection closed or the response was truncated.
    #[error("the connection to the controller closed before the response was complete")]
    ConnectionLost(#[source] Cause),
    /// No complete response arrived in time.
    #[error("timed out after {} s", .0.as_secs())]
    Timeout(Duration),
    /// The response is larger than any the controller sends.
    #[error("the response exceeds 64 KiB, so it is not from the controller")]
    TooLarge,
}

impl From<HttpError> for TransportError {
    fn from(error: HttpError) -> Self {
        match error {
            HttpError::Broken(error) => Self::ConnectionLost(error.into()),
            HttpError::TooLarge => Self::TooLarge,
        }
    }
}

impl TransportError {
    /// Returns a one-line fix.
    #[must_use]
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::Connect { .. } => {
                "check that the controller is running and reachable from this machine; the agent retries"
            }
            Self::Resolve(..) => {
                "check this machine's DNS. If the controller has a new name, run `lucia-node-agent join` with its new \
                 URL and --root-sha256; a node keeps its key"
            }
            Self::NameRefused { .. } => {
                "if the controller has a new name, run `lucia-node-agent join` with its new URL and --root-sha256; a \
                 node keeps its key. Otherwise check `lucia-enrollment-worker status` on the site's host"
            }
            Self::Dropped(..) => {
                "this machine's address is probably not in allowed-networks in the controller's settings; the \
                 controller's log names the address"
            }
            Self::Unverified { .. } => {
                "check controller-url, controller-name and root-file in /etc/lucia/agent.toml, and what is answering \
                 at that address; exempt this connection from TLS inspection. If the site has a new root, run \
                 `lucia-node-agent join` with its URL and --root-sha256"
            }
            Self::RevokedCa(_) => {
                "it may be a thief's server, so check this machine's DNS; if the site was restored from before the \
                 revocation, run on its host: lucia-enrollment-worker ca renew --revoke --root-key FILE"
            }
            Self::Proxy(_, source) => source.hint(),
            Self::Clock { .. } => {
                "set the clock (timedatectl); if it is correct, the controller's certificate has expired"
            }
            Self::ConnectionLost(_) | Self::Timeout { .. } => "none needed; the agent retries",
            Self::TooLarge => "check for a proxy between this machine and the controller",
        }
    }
}

/// Sends requests over one persistent connection.
pub trait Transport {
    /// Waits for the complete response, at most 15 s longer than the request may be held.
    fn send(&mut self, request: &Request) -> impl Future<Output = Result<Response, TransportError>>;

    /// Returns this machine's address on the last connection.
    fn local_address(&self) -> impl Future<Output = Option<IpAddr>> {
        std::future::ready(None)
    }
}

/// Loops that share a connection take turns.
impl<T: Transport> Transport for &tokio::sync::Mutex<T> {
    async fn send(&mut self, request: &Request) -> Result<Response, TransportError> {
        self.lock().await.send(request).await
    }

    async fn local_address(&self) -> Option<IpAddr> {
        self.lock().await.local_address().await
    }
}
