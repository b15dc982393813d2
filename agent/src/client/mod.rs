//! The controller client: gets a challenge, signs, sends, and reads the response.
//!
//! Each loop has its own [`Client`] with its own connection and next challenge. An unanswered GET is tried three times;
//! a POST is never retried blindly. If the challenge is refused, the call is signed once more with the fresh challenge
//! from the refusal. The caller handles all other retries ([`retry`]).

pub mod clock;
pub mod config;
mod copies;
pub mod download;
pub mod hint;
pub mod proxy;
pub(crate) mod reply;
pub mod retry;
pub mod tls;
pub mod transport;

use std::sync::Arc;
use std::time::Duration;

use lucia_proto::base::challenge::{Challenge, NextChallenge};
use lucia_proto::base::code::{Code, ErrorBody};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{ANSWER_MAX, CHALLENGE_LIFETIME, JSON_DEPTH_MAX};
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::calls::{Caller, Delivery, Endpoint};
use lucia_proto::node::removal::Withdrawal;
use lucia_proto::node::report::{
    BodyCall, BodyProof, DiscoverCall, HeaderProof, MachineCall, NodeCall, Proof, ProofError, Purpose, Report,
};
use lucia_proto::pki::key::PrivateKey;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use self::clock::ServerClock;
use self::transport::{Request, Response, Transport, TransportError};

/// Total attempts for a GET.
const GET_TRIES: u32 = 3;
/// Delay between attempts; it grows by this much each time.
const GET_STEP: Duration = Duration::from_millis(250);
/// A challenge is discarded this long before it expires, to allow for transit time.
const CHALLENGE_MARGIN: Duration = Duration::from_secs(10);
/// Maximum length kept of a refusal: enough for a whole worker message, which ends with the fix.
const REFUSAL_MAX: usize = 600;

/// Why a call failed.
#[derive(Debug, Error)]
pub enum CallError {
    /// There was no response.
    #[error("the controller did not answer")]
    Unreachable(#[source] TransportError),
    /// The response is not one that the controller would send.
    #[error("something other than the controller answered (HTTP {status})")]
    NotController {
        /// The HTTP status.
        status: u16,
        /// The requested retry delay.
        retry_after: Option<Duration>,
    },
    /// The controller refused.
    #[error("the controller refused the request ({}): {message}", code.as_str())]
    Refused {
        /// The error code.
        code: Code,
        /// The controller's message, sanitized for display.
        message: String,
        /// The requested retry delay.
        retry_after: Option<Duration>,
    },
    /// The controller accepted the call, but its response does not follow the protocol.
    #[error("cannot read the controller's answer to {0:?}")]
    BadAnswer(Endpoint, #[source] json::JsonError),
    /// The report could not be signed; a bug in the agent.
    #[error("cannot sign the report")]
    Unsigned(#[source] ProofError),
    /// A node call was made without a certificate; a bug in the agent.
    #[error("this call needs a certificate, and the node has none")]
    NoCertificate,
}

impl CallError {
    /// Returns the retry delay that the server requested.
    #[must_use]
    pub const fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused { retry_after, .. } | Self::NotController { retry_after, .. } => *retry_after,
            _ => None,
        }
    }

    /// Returns the error code if this is a refusal.
    #[must_use]
    pub const fn code(&self) -> Option<Code> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            _ => None,
        }
    }
}

/// The controller's response to an accepted call.
#[derive(Debug)]
pub struct ControllerAnswer {
    call: Endpoint,
    status: u16,
    body: Vec<u8>,
}

impl ControllerAnswer {
    /// Returns whether the result is still pending (202).
    #[must_use]
    pub const fn is_pending(&self) -> bool {
        self.status == 202
    }

    /// Parses the response strictly.
    ///
    /// # Errors
    /// [`CallError::BadAnswer`].
    pub fn parse_json<T: DeserializeOwned>(&self) -> Result<T, CallError> {
        json::from_slice(&self.body, self.call.answer_max(), JSON_DEPTH_MAX)
            .map_err(|source| CallError::BadAnswer(self.call, source))
    }
}

#[derive(Debug)]
struct UnusedChallenge {
    challenge: Challenge,
    /// Whether it has boot scope rather than this node's scope.
    boot: bool,
    since: Duration,
}

/// A client for the controller.
pub struct Client<T> {
    transport: T,
    key: Arc<PrivateKey>,
    node_id: NodeId,
    clock: Arc<dyn Clock>,
    server: Arc<ServerClock>,
    next_challenge: Option<UnusedChallenge>,
}

impl<T: Transport> Client<T> {
    /// Creates a client for the node identified by `key`.
    #[must_use]
    pub fn new(transport: T, key: Arc<PrivateKey>, clock: Arc<dyn Clock>, server_clock: Arc<ServerClock>) -> Self {
        let node_id = key.public().fingerprint().node_id();
        Self { transport, key, node_id, clock, server: server_clock, next_challenge: None }
    }

    /// Returns this machine's address on the last connection.
    pub async fn local_address(&self) -> Option<std::net::IpAddr> {
        self.transport.local_address().await
    }

    /// Returns this node's id.
    #[must_use]
    pub const fn node_id(&self) -> &NodeId {
        &self.node_id
    }

    /// Returns this node's key.
    #[must_use]
    pub fn key(&self) -> Arc<PrivateKey> {
        Arc::clone(&self.key)
    }

    /// Returns the controller's time, if known.
    #[must_use]
    pub fn server_now(&self) -> Option<UnixTime> {
        self.server.now(self.clock.as_ref())
    }

    /// Fetches a challenge unless one is already held for this node's calls, so that the controller's time is known
    /// before any decision depends on it.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn prefetch_challenge_and_time(&mut self, endpoint: Endpoint) -> Result<UnixTime, CallError> {
        let fresh = self.take_or_fetch_challenge(endpoint).await?;
        self.next_challenge = Some(fresh);
        Ok(self.server_now().unwrap_or_else(|| self.clock.now()))
    }

    /// Makes a call; `certificate` is the chain that a node's call carries.
    ///
    /// # Errors
    /// Any [`CallError`]. A call that got no response may still have reached the controller, so every report is safe to
    /// resend.
    pub async fn call<R: Report>(
        &mut self,
        endpoint: Endpoint,
        report: &R,
        certificate: Option<&str>,
    ) -> Result<ControllerAnswer, CallError> {
        self.call_with_body(endpoint, report, certificate, None).await
    }

    /// Sends a body that is too large to sign, along with its signed hash.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn send_body(
        &mut self,
        endpoint: Endpoint,
        purpose: Purpose,
        body: &impl Serialize,
        certificate: &str,
    ) -> Result<ControllerAnswer, CallError> {
        let body = json::to_string(body).map_err(|error| CallError::Unsigned(ProofError::Report(error)))?;
        let report = BodyProof { node_id: self.node_id.clone(), purpose, body_sha256: Digest::of(body.as_bytes()) };
        self.call_with_body(endpoint, &report, Some(certificate), Some(&body)).await
    }

    async fn call_with_body<R: Report>(
        &mut self,
        endpoint: Endpoint,
        report: &R,
        certificate: Option<&str>,
        body: Option<&str>,
    ) -> Result<ControllerAnswer, CallError> {
        let mut is_first = true;
        loop {
            let unused = self.take_or_fetch_challenge(endpoint).await?;
            let proof = Proof::sign(report, &unused.challenge, &self.key).map_err(CallError::Unsigned)?;
            let request = self.build_request(endpoint, proof, certificate, body)?;
            match self.send(endpoint, &request).await {
                // The refusal carried a new challenge. Retry once with it, on the same connection.
                Err(CallError::Refused { code: Code::ChallengeRefused, .. }) if is_first => is_first = false,
                other => return other,
            }
        }
    }

    fn build_request(
        &self,
        endpoint: Endpoint,
        proof: Proof,
        certificate: Option<&str>,
        body: Option<&str>,
    ) -> Result<Request, CallError> {
        let long_poll = if let Delivery::LongPoll(span) = endpoint.row().delivery { span } else { Duration::ZERO };
        let (path, answer_max) = (endpoint.path_for(&self.node_id), endpoint.answer_max());
        let certificate_pem = match (endpoint.caller(), certificate) {
            (Caller::Node, None) => return Err(CallError::NoCertificate),
            (Caller::Node, Some(pem)) => Some(pem.to_owned()),
            _ => None,
        };
        if endpoint.method() == "GET" || endpoint == Endpoint::Upload {
            let proof = HeaderProof { certificate_pem, proof }.to_header();
            return Ok(Request {
                method: endpoint.method(),
                path,
                proof: Some(proof),
                body: None,
                long_poll,
                answer_max,
            });
        }
        let text = match certificate_pem {
            Some(certificate_pem) => match body {
                Some(body) => json::to_string(&BodyCall { certificate_pem, proof, body: body.to_owned() }),
                None => json::to_string(&NodeCall { certificate_pem, proof }),
            },
            None if matches!(
                endpoint,
                Endpoint::Discover | Endpoint::Join | Endpoint::Provision | Endpoint::Removal
            ) =>
            {
                json::to_string(&DiscoverCall {
                    challenge_id: proof.challenge_id,
                    public_key_pem: self.key.public().to_pem(),
                    report_json: proof.report_json,
                    signature: proof.signature,
                })
            }
            None => json::to_string(&MachineCall { proof }),
        };
        let text = text.map_err(|source| CallError::BadAnswer(endpoint, source))?;
        Ok(Request {
            method: endpoint.method(),
            path,
            proof: None,
            body: Some(text.into_bytes()),
            long_poll,
            answer_max,
        })
    }

    async fn take_or_fetch_challenge(&mut self, endpoint: Endpoint) -> Result<UnusedChallenge, CallError> {
        let boot = endpoint.caller() == Caller::WindowOpen;
        let now = self.clock.since_boot();
        let young = CHALLENGE_LIFETIME - CHALLENGE_MARGIN;
        if let Some(unused) = self.next_challenge.take()
            && unused.boot == boot
            && now.saturating_sub(unused.since) < young
        {
            return Ok(unused);
        }
        let challenge_endpoint = match endpoint.caller() {
            Caller::WindowOpen => Endpoint::BootChallenge,
            Caller::Node | Caller::Barred => Endpoint::NodeChallenge,
            _ => Endpoint::MachineChallenge,
        };
        let request = Request {
            method: challenge_endpoint.method(),
            path: challenge_endpoint.path_for(&self.node_id),
            proof: None,
            body: None,
            long_poll: Duration::ZERO,
            answer_max: ANSWER_MAX,
        };
        let challenge: Challenge = self.send(challenge_endpoint, &request).await?.parse_json()?;
        // The challenge was just issued, so its expiry gives the controller's time.
        self.server.record_server_time(challenge.expires_at.minus(CHALLENGE_LIFETIME), self.clock.as_ref());
        Ok(UnusedChallenge { challenge, boot, since: self.clock.since_boot() })
    }

    async fn send(&mut self, endpoint: Endpoint, request: &Request) -> Result<ControllerAnswer, CallError> {
        let mut tried = 0;
        loop {
            tried += 1;
            match self.transport.send(request).await {
                Ok(response) => return self.parse_response(endpoint, response),
                Err(error) if endpoint.method() == "GET" && tried < GET_TRIES => {
                    tracing::debug!("{endpoint:?}: {}", crate::host::error_chain(&error));
                    tokio::time::sleep(GET_STEP * tried).await;
                }
                Err(error) => return Err(CallError::Unreachable(error)),
            }
        }
    }

    /// Also keeps the next challenge, if the response is the controller's.
    fn parse_response(&mut self, endpoint: Endpoint, mut response: Response) -> Result<ControllerAnswer, CallError> {
        let next = response.next_challenge.take().and_then(|value| NextChallenge::from_header(&value).ok());
        let answer = parse_answer(endpoint, response);
        if let Some(next) = next.filter(|_| !matches!(answer, Err(CallError::NotController { .. }))) {
            self.server.record_server_time(next.server_time, self.clock.as_ref());
            self.next_challenge = Some(UnusedChallenge {
                challenge: next.into_challenge(),
                boot: endpoint.caller() == Caller::WindowOpen,
                since: self.clock.since_boot(),
            });
        }
        answer
    }
}

/// Distinguishes the controller's responses from those of any other server.
fn parse_answer(endpoint: Endpoint, response: Response) -> Result<ControllerAnswer, CallError> {
    let Response { status, json, retry_after, body, .. } = response;
    let ours = matches!(status, 200 | 202);
    let refusal = (!ours).then(|| json::from_slice::<ErrorBody>(&body, ANSWER_MAX, JSON_DEPTH_MAX).ok()).flatten();
    let refusal = refusal.filter(|body| body.error.code.status() == status);
    if !json || (!ours && refusal.is_none()) {
        return Err(CallError::NotController { status, retry_after });
    }
    match refusal {
        None => Ok(ControllerAnswer { call: endpoint, status, body }),
        Some(ErrorBody { error }) => Err(CallError::Refused {
            code: error.code,
            message: lucia_proto::base::text::escape(&error.message).chars().take(REFUSAL_MAX).collect(),
            retry_after,
        }),
    }
}

/// Makes the one call that needs no [`Client`], because the key may be destroyed by then.
///
/// # Errors
/// As [`Client::call`].
pub async fn send_withdrawal(
    transport: &mut impl Transport,
    withdrawal: &Withdrawal,
) -> Result<ControllerAnswer, CallError> {
    let endpoint = Endpoint::Withdrawal;
    let body = json::to_string(withdrawal).map_err(|error| CallError::Unsigned(ProofError::Report(error)))?;
    let request = Request {
        method: endpoint.method(),
        path: endpoint.path_for(&withdrawal.key.0.fingerprint().node_id()),
        proof: None,
        body: Some(body.into_bytes()),
        long_poll: Duration::ZERO,
        answer_max: endpoint.answer_max(),
    };
    parse_answer(endpoint, transport.send(&request).await.map_err(CallError::Unreachable)?)
}

#[cfg(test)]
pub(crate) mod fake;
#[cfg(test)]
mod tests;
