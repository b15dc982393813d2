//! HTTP, TCP and TLS probes. Viewers read their reasons, so none quotes a URL or anything that a server has sent.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Request, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use lucia_daemon::dial::{ConnectError, Dialer};
use lucia_daemon::http::{Connection, Stream};
use lucia_daemon::tls::{PeerTrust, TlsFailure, certificate_defect, classify_error, peer_client_config};
use lucia_proto::base::limits::CHECK_READ_MAX;
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::HttpProbe;
use lucia_proto::orders::addresses::ServerAddress;
use lucia_proto::orders::check_results::CheckState;
use lucia_proto::pki::peer_certificate::PeerCertificate;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;

use super::CheckOutcome;
use crate::host::read_bytes;
use crate::host::root::Root;

/// What `update-ca-certificates` writes.
const ROOTS_FILE: &str = "/etc/ssl/certs/ca-certificates.crt";
const ROOTS_FILE_MAX: u64 = 4 << 20;
const NOT_HTTP: &str = "the connection broke, or the answer is not HTTP";

/// The CAs that this machine trusts. They are read when a check first needs them, and again when their file changes.
#[derive(Debug, Default)]
pub struct SystemRoots(Option<(SystemTime, Arc<ClientConfig>)>);

impl SystemRoots {
    /// Returns the settings for a handshake.
    ///
    /// # Errors
    /// The outcome of a check that has no CA to verify with.
    pub fn tls_config(&mut self, root: &Root) -> Result<Arc<ClientConfig>, CheckOutcome> {
        let path = root.join(ROOTS_FILE);
        let modified = path.metadata().and_then(|file| file.modified()).ok();
        if modified != self.0.as_ref().map(|(read, _)| *read) {
            let pem = read_bytes(&path, ROOTS_FILE_MAX).unwrap_or_default();
            let trust = PeerTrust::from_certificates(CertificateDer::pem_slice_iter(&pem).flatten().collect());
            self.0 = modified.zip(trust.and_then(|trust| peer_client_config(trust).ok()).map(Arc::new));
        }
        let missing =
            || (CheckState::Unknown, "the node trusts no CA; run `apt install ca-certificates` on it".to_owned());
        self.0.as_ref().map(|(_, config)| Arc::clone(config)).ok_or_else(missing)
    }
}

/// One run of a check that connects to a server.
pub struct NetworkProbe<'a> {
    /// The server.
    pub server: ServerAddress<'a>,
    /// Present if it speaks TLS.
    pub tls: Option<Arc<ClientConfig>>,
    /// Present if a request follows.
    pub http: Option<&'a HttpProbe>,
    /// A certificate that ends within this many days is a warning.
    pub cert_days: Option<u16>,
    /// How long all of it may take.
    pub limit: Duration,
}

impl NetworkProbe<'_> {
    /// Connects, and judges the answer and the certificate.
    pub async fn run(self, now: UnixTime) -> CheckOutcome {
        let started = Instant::now();
        let exchange = async {
            let (stream, certificate_end) = self.connect(now).await?;
            let answer = match self.http {
                Some(http) => request(stream, http).await?,
                None => "connected".to_owned(),
            };
            Ok((answer, certificate_end))
        };
        let (answer, end) = match timeout_at(started + self.limit, exchange).await {
            Ok(Ok(passed)) => passed,
            Ok(Err(reason)) => return (CheckState::Critical, reason),
            Err(_) => return (CheckState::Critical, self.describe_timeout()),
        };
        let answer = format!("{answer} in {} ms", started.elapsed().as_millis());
        let Some(left) = end.map(|end| end.since(now)) else { return (CheckState::Ok, answer) };
        let ends = format!("the certificate ends in {}", format_duration(left));
        if self.cert_days.is_some_and(|days| left.as_secs() < u64::from(days) * 86_400) {
            (CheckState::Warning, ends)
        } else {
            (CheckState::Ok, format!("{answer}; {ends}"))
        }
    }

    fn describe_timeout(&self) -> String {
        format!("no answer within {}", format_duration(self.limit))
    }

    /// Also returns the first end in the server's chain. A CA that has ended already was not needed.
    async fn connect(&self, now: UnixTime) -> Result<(Box<dyn Stream>, Option<UnixTime>), String> {
        let ServerAddress { host, port } = self.server;
        let handshake = async |_, tcp| {
            let tcp: Box<dyn Stream> = Box::new(tcp);
            let Some(config) = &self.tls else { return Ok((tcp, None)) };
            let name = ServerName::try_from(host.to_owned()).map_err(|_| "no certificate can have this host's name")?;
            let tls = TlsConnector::from(Arc::clone(config)).connect(name, tcp).await;
            let tls = tls.map_err(|error| describe_tls_error(&error))?;
            let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().iter();
            let mut ends = chain.map(|der| Some(PeerCertificate::from_der(der)?.not_after));
            let own = ends.next().flatten().ok_or("the certificate's end cannot be read")?;
            let end = ends.flatten().filter(|end| *end >= now).fold(own, Ord::min);
            Ok::<_, &str>((Box::new(tls) as Box<dyn Stream>, Some(end)))
        };
        Dialer::new(host, port).connect(self.limit, handshake).await.map_err(|error| match error {
            ConnectError::TimedOut => self.describe_timeout(),
            ConnectError::Connect { address, source } => format!("cannot connect to {address}: {}", source.kind()),
            ConnectError::Resolve(_) | ConnectError::Unusable { .. } => error.to_string(),
        })
    }
}

fn describe_tls_error(error: &io::Error) -> &'static str {
    match classify_error(error) {
        TlsFailure::Time => "the certificate has expired, or is not valid yet",
        TlsFailure::Certificate if certificate_defect(error).is_some() => {
            "the certificate is self-signed or lists no names, and this node does not trust it"
        }
        TlsFailure::Certificate => "the certificate is for another name, or from a CA that this node does not trust",
        TlsFailure::NameRefused => "the server has no certificate for this name",
        TlsFailure::Protocol => "the server does not speak TLS 1.2 or 1.3",
        TlsFailure::Connection => "the connection broke during the TLS handshake",
    }
}

async fn request(stream: Box<dyn Stream>, probe: &HttpProbe) -> Result<String, String> {
    let url = probe.url.parts();
    let mut request = Request::get(format!("/{}", url.target.strip_prefix('/').unwrap_or(url.target)))
        .header(header::HOST, url.authority)
        .header(header::USER_AGENT, "lucia-node-agent")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close");
    if let Some(credentials) = url.credentials {
        request = request.header(header::AUTHORIZATION, basic_authorization(credentials));
    }
    let request = request.body(Vec::new()).map_err(|_| "the URL cannot be requested")?;
    let mut connection = Connection::start(stream).await.map_err(|_| NOT_HTTP)?;
    let response = connection.send_streaming(request).await.map_err(|_| NOT_HTTP)?;
    let status = response.status();
    let answer = format!("HTTP {}", status.as_u16());
    match probe.status {
        Some(expected) if expected != status.as_u16() => return Err(format!("{answer} instead of {expected}")),
        None if status.is_redirection() => return Err(format!("{answer}; a check follows no redirect")),
        None if !status.is_success() => return Err(answer),
        Some(_) | None => {}
    }
    match &probe.text {
        Some(text) if !body_contains(response.into_body(), text.as_str().as_bytes()).await? => {
            Err(format!("{answer} without the expected text"))
        }
        Some(_) | None => Ok(answer),
    }
}

/// Returns the header's value (RFC 7617) for a URL's `USER:PASSWORD`.
fn basic_authorization(credentials: &str) -> String {
    let mut decoded = Vec::from_iter(percent_encoding::percent_decode_str(credentials));
    decoded.extend((!credentials.contains(':')).then_some(b':'));
    format!("Basic {}", STANDARD.encode(decoded))
}

/// Searches the body's first mebibyte, and keeps only as much of it as a match could span.
async fn body_contains(mut body: Incoming, text: &[u8]) -> Result<bool, &'static str> {
    let (mut window, mut room) = (Vec::new(), CHECK_READ_MAX);
    while room > 0
        && let Some(frame) = body.frame().await
    {
        let mut data = frame.map_err(|_| NOT_HTTP)?.into_data().unwrap_or_default();
        data.truncate(room);
        room -= data.len();
        window.extend_from_slice(&data);
        if window.windows(text.len()).any(|part| part.first() == text.first() && part == text) {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}

#[cfg(test)]
mod tests;
