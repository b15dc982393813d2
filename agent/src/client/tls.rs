//! The real transport: HTTP/1.1 over TLS, with the controller authenticated by the pinned root.
//!
//! No redirects, cookies or session resumption. One persistent connection, direct or through the configured proxy. The
//! system trust store is ignored, as are `HTTPS_PROXY` and similar variables.
//!
//! Local users share this machine's address, and with it the controller's limits. So a connection that was dropped or
//! throttled is followed by one from a privileged port, which the controller counts apart.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONTENT_TYPE, HOST, HeaderMap, RETRY_AFTER};
use lucia_daemon::dial::{ConnectError, Dialer, PrivilegedNetwork};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::http::{Connection, Stream, read_body};
use lucia_daemon::tls::{
    CutoffSource, FetchRootError, TlsFailure, classify_error, http_client_config_with_cutoff, is_revoked_ca,
};
use lucia_proto::base::challenge::NEXT_CHALLENGE_HEADER;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::ANSWER_MAX;
use lucia_proto::node::report::PROOF_HEADER;
use lucia_proto::pki::bundle::CaCutoff;
use lucia_proto::pki::chain;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::config::Config;
use super::proxy::{ProxyConnector, ProxyError, format_authority};
use super::retry::parse_retry_after;
use super::transport::{Request, Response, Transport, TransportError};
use crate::host::root::Root;
use crate::host::state::StateFile;

/// Timeout for the TCP connection and TLS handshake, across all addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for one attempt, from connecting to the last byte of the response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);

const BAD_TLS: &str = "cannot set up TLS; check root-file and controller-name in /etc/lucia/agent.toml";

/// One persistent connection to the controller.
pub struct TlsTransport {
    server: ControllerRoute,
    tls: ServerTrust,
    /// The one with which the connection was verified.
    cutoff: CaCutoff,
    /// The first hop: the controller or the proxy.
    reach: Dialer<PrivilegedNetwork>,
    connection: Option<Connection>,
    local_address: Option<IpAddr>,
}

/// The controller and the route to it.
#[derive(Clone)]
struct ControllerRoute {
    host: String,
    port: u16,
    name: ServerName<'static>,
    proxy: Option<Arc<ProxyConnector>>,
}

/// Whom this machine trusts as a server. Shared by all loops.
#[derive(Clone)]
pub struct ServerTrust {
    /// For TLS.
    pub config: Arc<ClientConfig>,
    cutoff: CutoffSource,
}

/// Trusts only the `fleet`'s root, except for the CAs that the machine at `root` knows to be revoked.
///
/// # Errors
/// If rustls rejects the root.
pub fn client_config(fleet: &chain::Root, root: &Root) -> Result<ServerTrust, Failure> {
    // The file is read each time, so that a revocation applies at once to every loop and every job.
    let file = root.state().join(StateFile::RevokedCas.as_str());
    let read = move || json::from_str(&crate::host::read_text(&file, 1024).ok()?, 1024, 1).ok();
    let cutoff: CutoffSource = Arc::new(move || read().unwrap_or(CaCutoff::NONE));
    let config = http_client_config_with_cutoff(fleet, Arc::clone(&cutoff)).or_failed(BAD_TLS)?;
    Ok(ServerTrust { config: Arc::new(config), cutoff })
}

impl TlsTransport {
    /// Creates a transport without connecting yet.
    ///
    /// # Errors
    /// If the name is not a valid TLS server name, which cannot happen with validated settings.
    pub fn new(config: &Config, tls: &ServerTrust) -> Result<Self, Failure> {
        Ok(Self::with_route(ControllerRoute::new(config)?, tls.clone()))
    }

    fn with_route(server: ControllerRoute, tls: ServerTrust) -> Self {
        Self {
            reach: server.first_hop_dialer(),
            server,
            tls,
            cutoff: CaCutoff::NONE,
            connection: None,
            local_address: None,
        }
    }

    /// Returns a transport factory, so that only the initial setup can fail.
    ///
    /// # Errors
    /// As [`TlsTransport::new`].
    pub fn factory(config: &Config, tls: &ServerTrust) -> Result<impl Fn() -> Self + use<>, Failure> {
        let Self { server, tls, .. } = Self::new(config, tls)?;
        Ok(move || Self::with_route(server.clone(), tls.clone()))
    }

    async fn connect(&mut self) -> Result<Connection, TransportError> {
        let Self { server, reach, tls, local_address, .. } = self;
        let tls = &TlsConnector::from(Arc::clone(&tls.config));
        let start = async |address, tcp: TcpStream| {
            *local_address = tcp.local_addr().ok().map(|local| local.ip());
            server.start_http(tls, address, tcp).await
        };
        let connected = reach.connect(CONNECT_TIMEOUT, start).await;
        if let Err(failure) = &connected {
            // A firewall may refuse the privileged port, so it is tried only in turn with the others.
            let was_dropped = matches!(failure, ConnectError::Unusable { .. }) && server.proxy.is_none();
            reach.network_mut().is_enabled = was_dropped && !reach.network_mut().is_enabled;
        }
        connected.map_err(|failure| server.to_transport_error(failure))
    }
}

/// Fetches the fleet's root from the controller, provided that it has this SHA-256.
///
/// # Errors
/// [`Failure`], with a fix. The error never includes the fetched data.
pub async fn fetch_root(config: &Config, sha256: &Digest) -> Result<chain::Root, Failure> {
    let server = ControllerRoute::new(config)?;
    let fetch = async |address, tcp| match lucia_daemon::tls::fetch_pinned_root(
        server.tunnel_if_proxied(tcp).await?,
        server.name.clone(),
        *sha256,
    )
    .await
    {
        Err(FetchRootError::Handshake(source)) => Err(server.tls_error(server.describe_address(address), source)),
        fetched => Ok(fetched),
    };
    let text = match server
        .first_hop_dialer()
        .connect(CONNECT_TIMEOUT, fetch)
        .await
        .map_err(|failure| server.to_transport_error(failure))
    {
        Ok(Ok(root)) => return Ok(root),
        Ok(Err(mismatch)) => format!(
            "{mismatch}. Compare --root-sha256 with `lucia-enrollment-worker status` on the site's host. If they \
             match, a different server is answering at {}",
            server.describe()
        ),
        Err(error @ TransportError::Resolve(..)) => {
            format!("{}. Check the URL and this machine's DNS", crate::host::error_chain(&error))
        }
        Err(error @ TransportError::NameRefused { .. }) => {
            format!("{error}. Use the URL that `lucia-enrollment-worker setup` prints on the site's host")
        }
        Err(error @ (TransportError::Clock(_) | TransportError::Dropped(..))) => {
            format!("{}; {}", crate::host::error_chain(&error), error.hint())
        }
        Err(error) => format!(
            "{}. Check the URL and DNS, that lucia-controller is running, and that firewalls allow outgoing TCP to port {}",
            crate::host::error_chain(&error),
            server.port
        ),
    };
    Err(Failure::new(format!("{text}. Nothing was changed")))
}

impl ControllerRoute {
    fn new(config: &Config) -> Result<Self, Failure> {
        let name = ServerName::try_from(config.name.to_string()).or_failed(BAD_TLS)?;
        let proxy = config.proxy.as_ref().map(ProxyConnector::new).transpose().or_failed(BAD_TLS)?.map(Arc::new);
        Ok(Self { host: config.host.clone(), port: config.port, name, proxy })
    }

    fn first_hop_dialer(&self) -> Dialer<PrivilegedNetwork> {
        let (host, port) = self
            .proxy
            .as_ref()
            .map_or((&self.host, self.port), |connector| (&connector.proxy.host, connector.proxy.port));
        Dialer::with_network(PrivilegedNetwork::default(), host, port)
    }

    fn to_transport_error(&self, failure: ConnectError<TransportError>) -> TransportError {
        match failure {
            ConnectError::TimedOut => TransportError::Connect(self.describe(), io::ErrorKind::TimedOut.into()),
            ConnectError::Resolve(source) => match &self.proxy {
                Some(connector) => TransportError::Proxy(connector.proxy.url(), ProxyError::Name(source)),
                None => TransportError::Resolve(self.host.clone(), source),
            },
            ConnectError::Connect { address, source } => match &self.proxy {
                Some(connector) => TransportError::Proxy(connector.proxy.url(), ProxyError::Connect(source)),
                None => TransportError::Connect(self.describe_address(address), source),
            },
            ConnectError::Unusable { error, .. } => error,
        }
    }

    async fn tunnel_if_proxied(&self, tcp: TcpStream) -> Result<Box<dyn Stream>, TransportError> {
        let Some(connector) = &self.proxy else { return Ok(Box::new(tcp)) };
        connector
            .open_tunnel(tcp, &format_authority(&self.host, self.port))
            .await
            .map_err(|source| TransportError::Proxy(connector.proxy.url(), source))
    }

    fn describe(&self) -> String {
        let connector = self
            .proxy
            .as_ref()
            .map(|connector| format!(" through the proxy {}", connector.proxy.url()))
            .unwrap_or_default();
        format!("{} port {}{connector}", self.host, self.port)
    }

    fn describe_address(&self, address: SocketAddr) -> String {
        format!("{} ({address})", self.describe())
    }

    /// Opens the proxy tunnel if needed, authenticates the controller and starts HTTP.
    async fn start_http(
        &self,
        tls: &TlsConnector,
        address: SocketAddr,
        tcp: TcpStream,
    ) -> Result<Connection, TransportError> {
        let is_broken = crate::host::build::has_test_fault("no-tls");
        let name = if is_broken { ServerName::from(address.ip()) } else { self.name.clone() };
        let tls = tls.connect(name, self.tunnel_if_proxied(tcp).await?).await;
        let tls = tls.map_err(|source| self.tls_error(self.describe_address(address), source))?;
        Ok(Connection::start(Box::new(tls)).await?)
    }

    fn tls_error(&self, address: String, source: io::Error) -> TransportError {
        match classify_error(&source) {
            TlsFailure::Time => TransportError::Clock(source),
            TlsFailure::Certificate if is_revoked_ca(&source) => TransportError::RevokedCa(address),
            TlsFailure::Certificate => {
                TransportError::Unverified { to: address, name: self.name.to_str().into_owned(), source }
            }
            TlsFailure::NameRefused => {
                TransportError::NameRefused { to: address, name: self.name.to_str().into_owned() }
            }
            TlsFailure::Connection => TransportError::Dropped(address, source),
            TlsFailure::Protocol => TransportError::Connect(address, source),
        }
    }
}

impl TlsTransport {
    async fn send_and_receive(&mut self, request: &Request) -> Result<Response, TransportError> {
        let mut connection = self.take_or_open_connection().await?;
        let (head, body) = connection.send(self.to_http_request(request)?, request.answer_max).await?.into_parts();
        let network = self.reach.network_mut();
        if head.status == StatusCode::TOO_MANY_REQUESTS && !network.is_enabled && self.server.proxy.is_none() {
            network.is_enabled = true;
        } else {
            self.connection = Some(connection);
        }
        Ok(to_response(&head, &body))
    }

    /// Sends a request for a file. Returns its body, unread, or else the response that came instead. The connection is
    /// not used again.
    pub(super) async fn open_stream(
        &mut self,
        request: &Request,
    ) -> Result<Result<Incoming, Response>, TransportError> {
        let opened = async {
            let mut connection = self.take_or_open_connection().await?;
            let (head, body) = connection.send_streaming(self.to_http_request(request)?).await?.into_parts();
            let is_file = head.status == 200
                && header_text(&head.headers, CONTENT_TYPE.as_str()) == Some("application/octet-stream");
            Ok(if is_file { Ok(body) } else { Err(to_response(&head, &read_body(body, ANSWER_MAX).await?)) })
        };
        tokio::time::timeout(ATTEMPT_TIMEOUT, opened).await.unwrap_or(Err(TransportError::Timeout(ATTEMPT_TIMEOUT)))
    }

    async fn take_or_open_connection(&mut self) -> Result<Connection, TransportError> {
        // A thief could otherwise keep a connection from before the revocation open for years.
        let verified_with = std::mem::replace(&mut self.cutoff, (self.tls.cutoff)());
        // Detect a connection that the peer has closed before sending anything on it.
        if let Some(mut connection) = self.connection.take()
            && verified_with == self.cutoff
            && connection.is_open().await
        {
            return Ok(connection);
        }
        self.connect().await
    }

    fn to_http_request(&self, request: &Request) -> Result<hyper::Request<Vec<u8>>, TransportError> {
        let host = self.server.name.to_str();
        let mut message = hyper::Request::builder()
            .method(request.method)
            .uri(&request.path)
            .header(HOST, format!("{host}:{}", self.server.port))
            .header(ACCEPT, "application/json");
        if let Some(proof) = &request.proof {
            message = message.header(PROOF_HEADER, proof);
        }
        if request.body.is_some() {
            message = message.header(
                CONTENT_TYPE,
                if request.proof.is_some() { "application/octet-stream" } else { "application/json" },
            );
        }
        let body = request.body.clone().unwrap_or_default();
        message.body(body).map_err(|error| TransportError::ConnectionLost(error.into()))
    }
}

impl Transport for TlsTransport {
    async fn local_address(&self) -> Option<IpAddr> {
        self.local_address
    }

    async fn send(&mut self, request: &Request) -> Result<Response, TransportError> {
        let limit = ATTEMPT_TIMEOUT + request.long_poll;
        tokio::time::timeout(limit, self.send_and_receive(request)).await.unwrap_or(Err(TransportError::Timeout(limit)))
    }
}

fn to_response(head: &http::response::Parts, body: &[u8]) -> Response {
    Response {
        status: head.status.as_u16(),
        json: header_text(&head.headers, CONTENT_TYPE.as_str()).is_some_and(is_json),
        next_challenge: header_text(&head.headers, NEXT_CHALLENGE_HEADER).map(str::to_owned),
        retry_after: header_text(&head.headers, RETRY_AFTER.as_str()).and_then(parse_retry_after),
        body: body.to_vec(),
    }
}

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

fn is_json(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    essence.eq_ignore_ascii_case("application/json")
}

#[cfg(test)]
mod tests;
