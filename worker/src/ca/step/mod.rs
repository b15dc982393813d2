//! step-ca as the issuing CA: calls `/1.0/sign` with a one-time token from a JWK provisioner.
//!
//! The fleet's root is step-ca's root, and its TLS certificate must chain to it. Each request uses its own connection
//! and has a timeout. Responses are untrusted: [`super::issue_node_certificate`] and `verify_server_leaf` check them fully before use.

mod jwk;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::http::request::Builder;
use hyper::{Request, Response, StatusCode};
use lucia_daemon::dial::{ConnectError, Dialer};
use lucia_daemon::http::{Connection, HttpError};
use lucia_daemon::random;
use lucia_daemon::tls::{self, TlsFailure};
use lucia_durable::PrivateDir;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::LEAF_LIFETIME;
use lucia_proto::base::pem;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::certificate::LeafRules;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::csr::CheckedCsr;
use lucia_proto::pki::endpoint_names::EndpointName;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::contract::{Ca, CaError, IssuedCertificate, IssuingCert, PemChain, Trust};
use super::issuing::verify_server_leaf;
use super::server::ServerCsr;
use super::step_error::StepError;
use crate::config::StepCaConfig;
use crate::files::{FileError, read_text};
use crate::remote::block_on_with_timeout;
use jwk::{Claims, ProvisionerKey};

/// The provisioner's key, in `ca` of the worker's own directory.
pub const KEY_FILE: &str = "provisioner.jwk";
const SIGN: &str = "/1.0/sign";
const HEALTH: &str = "/health";
const LIMITS: Timeouts = Timeouts { connect: Duration::from_secs(4), total: Duration::from_secs(8) };
/// Maximum response size; a chain is a few kB.
const ANSWER_MAX: usize = 128 * 1024;
/// Maximum length kept of step-ca's error message.
const ERROR_MESSAGE_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
struct Timeouts {
    /// For TCP and TLS setup.
    connect: Duration,
    /// For the whole request.
    total: Duration,
}

/// A step-ca client.
pub struct StepCa {
    site: StepCaConfig,
    name: ServerName<'static>,
    tls: Arc<ClientConfig>,
    key: ProvisionerKey,
    root: Digest,
    issuing: IssuingCert,
    limits: Timeouts,
}

/// The request, with step-ca's member names.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SignRequest<'a> {
    csr: &'a str,
    ott: &'a str,
    /// Relative to step-ca's clock, in seconds, so that the clocks need not agree.
    not_after: String,
}

/// The response; other members are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SignResponse {
    crt: String,
    ca: String,
    #[serde(default)]
    cert_chain: Vec<String>,
}

#[derive(Deserialize)]
struct ErrorResponse {
    message: String,
}

impl StepCa {
    /// Creates the client without connecting.
    ///
    /// # Errors
    /// The provisioner's key or the root cannot be used.
    pub fn open(config: StepCaConfig, dir: &PrivateDir, root: &Root, issuing: IssuingCert) -> Result<Self, StepError> {
        let jwk = read_text(dir, KEY_FILE).map_err(|error| match error {
            FileError::Missing { path } => StepError::Key { path },
            error => StepError::KeyFile(error),
        })?;
        let key = ProvisionerKey::from_jwk(&jwk)
            .ok_or_else(|| StepError::Key { path: dir.entry_path(&crate::files::known_file_name(KEY_FILE)) })?;
        let name = match &config.host {
            EndpointName::Ip(address) => ServerName::from(*address),
            EndpointName::Dns(name) => ServerName::try_from(name.as_str().to_owned()).map_err(|_| {
                StepError::Strange { to: config.authority(), what: "invalid TLS server name".to_owned() }
            })?,
        };
        let tls = tls::http_client_config(root).map(Arc::new).map_err(StepError::Tls)?;
        Ok(Self { site: config, name, tls, key, root: root.sha256(), issuing, limits: LIMITS })
    }

    fn request_certificate(
        &self,
        csr: &str,
        subject: &str,
        names: &[String],
        lifetime: Duration,
        now: UnixTime,
    ) -> Result<PemChain, CaError> {
        let jti = *random::bytes().map_err(|_| CaError::Random)?;
        let audience = format!("https://{}{SIGN}", self.site.authority());
        let (iss, aud) = (self.site.provisioner.as_str(), audience.as_str());
        let claims = Claims { iss, aud, sub: subject, sans: names, sha: &self.root };
        let ott = self
            .key
            .sign_token(&claims, jti, now)
            .ok_or_else(|| self.protocol_error("cannot create a token for it"))?;
        let lasts = lifetime.min(self.issuing.not_after.since(now)).as_secs();
        let question = SignRequest { csr, ott: &ott, not_after: format!("{lasts}s") };
        let body = serde_json::to_vec(&question).map_err(|_| self.protocol_error("cannot build a request for it"))?;
        let response = self.send_blocking(Request::post(SIGN), body)?;
        Ok(self.parse_response(response.status(), response.body())?)
    }

    fn send_blocking(&self, request: Builder, body: Vec<u8>) -> Result<Response<Bytes>, StepError> {
        let answer = block_on_with_timeout(self.limits.total, self.connect_and_send(request, body))
            .map_err(StepError::Runtime)?;
        answer.unwrap_or_else(|| Err(self.timeout_error(self.limits.total)))
    }

    fn protocol_error(&self, message: impl Into<String>) -> StepError {
        StepError::Strange { to: self.site.authority(), what: message.into() }
    }

    fn timeout_error(&self, limit: Duration) -> StepError {
        StepError::Slow { limit, to: self.site.authority() }
    }

    async fn connect_and_send(&self, request: Builder, body: Vec<u8>) -> Result<Response<Bytes>, StepError> {
        let to_step_error = |error| match error {
            HttpError::Broken(error) => self.protocol_error(crate::error_chain(&error)),
            HttpError::TooLarge => self.protocol_error(format!("its response exceeds {} kB", ANSWER_MAX / 1024)),
        };
        let mut connection = Connection::start(Box::new(self.connect().await?)).await.map_err(to_step_error)?;
        let request = request.header(HOST, self.site.authority()).header(CONTENT_TYPE, "application/json").body(body);
        let request = request.map_err(|error| self.protocol_error(crate::error_chain(&error)))?;
        connection.send(request, ANSWER_MAX).await.map_err(to_step_error)
    }

    async fn connect(&self) -> Result<tokio_rustls::client::TlsStream<TcpStream>, StepError> {
        let to = self.site.authority();
        let host = self.site.host.to_string();
        let tls = TlsConnector::from(Arc::clone(&self.tls));
        let connect = async |_, tcp| tls.connect(self.name.clone(), tcp).await;
        let connected = Dialer::new(host, self.site.port).connect(self.limits.connect, connect).await;
        connected.map_err(|failure| match failure {
            ConnectError::TimedOut => self.timeout_error(self.limits.connect),
            ConnectError::Resolve(source) | ConnectError::Connect { source, .. } => {
                StepError::Unreachable { to, source }
            }
            ConnectError::Unusable { error: source, .. } => match tls::classify_error(&source) {
                TlsFailure::Certificate | TlsFailure::Time => StepError::Stranger { to, source },
                TlsFailure::Protocol | TlsFailure::NameRefused | TlsFailure::Connection => {
                    StepError::Unreachable { to, source }
                }
            },
        })
    }

    fn parse_response(&self, status: StatusCode, body: &[u8]) -> Result<PemChain, StepError> {
        let error_message = || {
            let message =
                serde_json::from_slice::<ErrorResponse>(body).map(|refusal| refusal.message).unwrap_or_default();
            let text = if message.is_empty() { "no reason given".to_owned() } else { message };
            escape(&text.chars().take(ERROR_MESSAGE_MAX).collect::<String>()).to_string()
        };
        let number = status.as_u16();
        if status.is_client_error() {
            return Err(StepError::Refused { status: number, message: error_message() });
        }
        if status.is_server_error() {
            return Err(StepError::Failed { status: number, message: error_message() });
        }
        if status != StatusCode::CREATED {
            return Err(self.protocol_error(format!("it answered with {number}")));
        }
        let answer: SignResponse = serde_json::from_slice(body)
            .map_err(|error| self.protocol_error(format!("its response is not a certificate: {error}")))?;
        Ok(match answer.cert_chain.split_first() {
            Some((leaf, issuers)) => PemChain { leaf: leaf.clone(), issuers: issuers.concat() },
            None => PemChain { leaf: answer.crt, issuers: answer.ca },
        })
    }
}

impl Ca for StepCa {
    fn sign_node(&self, csr: &CheckedCsr, node: &LeafRules<'_>, now: UnixTime) -> Result<PemChain, CaError> {
        let text = pem::encode(csr.der(), super::server::LABEL);
        self.request_certificate(&text, node.node_id.as_str(), &[node.hostname.to_string()], LEAF_LIFETIME, now)
    }

    fn sign_server(&self, csr: &ServerCsr, lifetime: Duration, now: UnixTime) -> Result<IssuedCertificate, CaError> {
        let names: Vec<String> = csr.names().iter().map(ToString::to_string).collect();
        let chain =
            self.request_certificate(csr.pem(), &csr.names().common_name().to_string(), &names, lifetime, now)?;
        verify_server_leaf(&chain, csr, &self.issuing, lifetime, now)
    }

    fn issuing_certificate(&self) -> &IssuingCert {
        &self.issuing
    }

    fn check_health(&self) -> Result<String, CaError> {
        let to = self.site.authority();
        let status = self.send_blocking(Request::get(HEALTH), Vec::new())?.status();
        if status != StatusCode::OK {
            let message = format!("{HEALTH} does not report it healthy");
            return Err(StepError::Failed { status: status.as_u16(), message }.into());
        }
        Ok(format!("step-ca at {to}, reachable"))
    }

    fn trust_level(&self) -> Trust {
        Trust::Foreign
    }
}
