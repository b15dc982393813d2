//! One request, from its head to the answer.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use lucia_proto::base::challenge::NEXT_CHALLENGE_HEADER;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::calls::{Delivery, Endpoint};
use lucia_proto::owners::owner::OwnerId;
use tokio::time::{Instant, timeout};

use super::caller::Caller;
use super::calls::{self, CheckedCall, Later, Reply};
use super::error;
use super::route::{ListenerKind, Route, RouteTarget};
use super::state::{AppState, Peer, budget_account};
use super::wire::body::ResponseBody;
use super::wire::budget::Upload;
use super::wire::gate::{Allowance, ConnectionPermit};
use super::wire::pace::ConnectionDeadlines;
use super::{auth, checks, observe, page, source, token};
use crate::parts::Requester;
use crate::refusal::Refusal;

/// The handler timeout. The agent and `luciactl` give up earlier; this frees the connection of a caller that does not.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(60);

impl AppState {
    /// Gives a new connection a slot, unless it comes from outside `allowed-networks` or there is no room.
    pub(super) fn admit_connection(&self, peer: SocketAddr) -> Option<Arc<ConnectionPermit>> {
        let (from, now) = (peer.ip().to_canonical(), Instant::now());
        // The clients of a proxy are checked with each request.
        if self.shared.allowed.iter().chain(&self.shared.proxies).any(|network| network.contains(from)) {
            return self.shared.gate.try_acquire(peer, now).map(Arc::new);
        }
        let code = Code::NetworkNotAllowed;
        if self.shared.refusals.count_and_should_log(code, now) {
            tracing::warn!(code = code.as_str(), %from, "dropped a connection: {from} is not in allowed-networks");
        }
        None
    }

    /// Counts and logs a refusal of input that was not a valid request.
    pub(super) fn log_unparsed_request(&self, code: Code, peer: &Peer) {
        let error = Refusal::new(code, "cannot parse the request head");
        if self.shared.refusals.count_and_should_log(code, Instant::now()) {
            log_refusal(&error, peer, None, None);
        }
    }

    pub(super) async fn handle_request(
        mut self,
        peer: Peer,
        pace: Arc<ConnectionDeadlines>,
        request: Request<Incoming>,
    ) -> Served {
        let arrived = pace.mark_request_dispatched();
        let (parts, body) = request.into_parts();
        let side = match peer {
            Peer::Network(..) => ListenerKind::Network,
            Peer::Operator(_) => ListenerKind::Operator,
            Peer::Observer => {
                return Served::Now(observe::handle_monitoring_request(&self, &pace, arrived, &parts).await);
            }
        };
        let mut from = None;
        let mut target = None;
        let result: Result<Reply, Refusal> = async {
            // After a freeze, a request may be read before the program has noticed that another has taken over.
            if let Some(reason) = self.shared.parts.database.lease_loss() {
                return Err(
                    Refusal::with_private_reason(Code::Busy, "the controller is stopping", reason).closing_connection()
                );
            }
            let source = self.client_address(&peer, &parts.headers)?;
            from = source;
            if let (Peer::Network(permit, _), Some(source)) = (&peer, source)
                && !permit.try_take_rate_token(source, Instant::now())
            {
                return Err(Refusal::new(Code::TooManyRequests, "too many calls from one source").closing_connection());
            }
            let found = target.insert(checks::check_head_and_find_route(side, arrived.verdict, &parts)?);
            if let Some(source) = source {
                self.check_before_body(found.row, &parts.headers, source)?;
            }
            let max = checks::announced_length_or_max(found.row, &body);
            let upload = self.shared.budget.begin_upload(|| budget_account(&peer, source), max);
            let body = checks::read_body(body, max, arrived.until, upload.as_ref()).await?;
            self.reservation = upload.map(Upload::finish).transpose()?.map(Arc::new);
            let by = match (&peer, source) {
                (Peer::Network(..), Some(source)) => match found.row.required_member_access() {
                    // Calls with a token have no identity and change nothing.
                    Some(person) if token::uses_api_token(&parts.headers) => {
                        token::authorize(&self, person, &parts.headers, source)?
                    }
                    Some(required) => match auth::authenticate_member(&self, found, required, &parts, &body, source)? {
                        (by, None) => Caller::Person(by),
                        (by, Some(scope)) => Caller::ReadOnly(by, scope),
                    },
                    // It was authenticated before its body was read.
                    None if found.row.is_for_connector() => Caller::Token,
                    None => Caller::Stranger(source),
                },
                (Peer::Operator(uid), _) => Caller::Person(Requester::Operator(*uid)),
                (Peer::Network(..) | Peer::Observer, _) => {
                    return Err(Refusal::new(Code::InvalidRequest, "no address"));
                }
            };
            let checked = CheckedCall { target: found, headers: &parts.headers, body: &body, caller: &by };
            let late = "the controller timed out; a change may still take effect, so check before you retry";
            let answer = timeout(HANDLER_TIMEOUT, calls::dispatch(&self, checked)).await;
            let answer = answer.map_err(|_| Refusal::new(Code::Busy, late).closing_connection())??;
            if let (Peer::Network(permit, _), Some(source)) = (&peer, source)
                && found.row.marks_source_as_known()
            {
                let name = match &by {
                    Caller::Person(by) => by.owner_id().map(OwnerId::to_string),
                    // A stolen session must not use up its owner's calls, connections or known addresses.
                    Caller::ReadOnly(by, _) => by.owner_id().map(|owner| format!("read-only {owner}")),
                    Caller::Stranger(_) => found.id.as_ref().map(NodeId::to_string),
                    Caller::Token => found.row.is_for_connector().then(|| "connector".to_owned()),
                };
                let is_person = matches!(by, Caller::Person(_) | Caller::ReadOnly(..));
                let allowance = if is_person { Allowance::Person } else { Allowance::Machine };
                permit.mark_authenticated(source, name.as_deref(), allowance, Instant::now());
                if let Caller::Person(Requester::Owner { id, .. }) = &by {
                    self.shared.parts.people.note_address(id, source);
                }
            }
            Ok(answer)
        }
        .await;
        self.reservation = None;
        let exchange = Exchange { state: self, peer, pace, from, target };
        match result {
            Ok(Reply::Now(answer)) => Served::Now(exchange.finish_response(Ok(answer), Some(&parts))),
            Err(error) => Served::Now(exchange.finish_response(Err(error), Some(&parts))),
            Ok(Reply::Later(later)) => {
                // The head stays behind: even its path is a slice of hyper's read buffer, and would keep all of it.
                Served::Later(
                    exchange.long_poll_limit(),
                    Box::pin(async move { exchange.finish_response(later.await, None) }),
                )
            }
        }
    }

    /// Makes the checks that need only the head and the address, before the body is read.
    ///
    /// # Errors
    /// `actor_required` if the call needs a member of the roster and has no credentials; as `Enrollment::check_discovery_allowed`
    /// and `Alerts::authenticate_connector`.
    fn check_before_body(&self, route: Route, headers: &http::HeaderMap, source: IpAddr) -> Result<(), Refusal> {
        if route == Route::Node(Endpoint::Discover) {
            return self.shared.parts.registration.check_discovery_allowed(source);
        }
        if matches!(route, Route::Node(Endpoint::Register | Endpoint::PollRegistration)) {
            return self.shared.parts.registration.check_enabled();
        }
        if route == Route::Node(Endpoint::Join) {
            return self.shared.parts.join_tokens.check_any_token_exists();
        }
        if route.is_for_connector() {
            return self.shared.parts.alerts.authenticate_connector(token::bearer_token(headers), source);
        }
        if route.required_member_access().is_none()
            || token::uses_api_token(headers)
            || auth::has_credentials(self, headers)
        {
            return Ok(());
        }
        Err(Refusal::actor_required("no owner proof and no session"))
    }

    /// Returns the caller's address, or `None` for the operator.
    fn client_address(&self, peer: &Peer, headers: &http::HeaderMap) -> Result<Option<IpAddr>, Refusal> {
        let Peer::Network(_, peer) = peer else { return Ok(None) };
        let Some(source) = source::client_address(*peer, headers, &self.shared.proxies) else {
            let message = "the trusted proxy sent no usable X-Forwarded-For";
            return Err(Refusal::new(Code::InvalidRequest, message).closing_connection());
        };
        if !self.shared.allowed.iter().any(|network| network.contains(source)) {
            return Err(Refusal::new(Code::NetworkNotAllowed, "this address is not in allowed-networks")
                .log_detail(format!("{source} is not in allowed-networks"))
                .closing_connection());
        }
        Ok(Some(source))
    }
}

/// A request that is being answered.
struct Exchange {
    state: AppState,
    peer: Peer,
    pace: Arc<ConnectionDeadlines>,
    from: Option<IpAddr>,
    target: Option<RouteTarget>,
}

/// The outcome of serving a request.
pub(super) enum Served {
    /// The response is ready.
    Now(Response<ResponseBody>),
    /// The response comes once there is something to report, within this time.
    Later(Duration, Later<Response<ResponseBody>>),
}

impl Exchange {
    fn delivery(&self) -> Delivery {
        self.target.as_ref().map_or(Delivery::Immediate, |target| target.row.delivery())
    }

    fn long_poll_limit(&self) -> Duration {
        match self.delivery() {
            Delivery::LongPoll(limit) => limit,
            Delivery::Immediate | Delivery::Events | Delivery::Stream(_) => Duration::ZERO,
        }
    }

    fn finish_response(
        &self,
        result: Result<Response<ResponseBody>, Refusal>,
        head: Option<&Parts>,
    ) -> Response<ResponseBody> {
        let result = result.and_then(|response| self.charge_to_memory_budget(response));
        let stops = *self.state.shared.stop.borrow();
        let close = match (&result, self.delivery()) {
            (Ok(_), Delivery::Events) => self.pace.begin_stream(None),
            (Ok(_), Delivery::Stream(limit)) => self.pace.begin_stream(Some(limit)),
            (Ok(_), Delivery::Immediate | Delivery::LongPoll(_)) => self.pace.begin_response(stops),
            (Err(error), _) => self.pace.begin_response(error.close || stops),
        };
        let refused_challenge = result.as_ref().is_err_and(|error| error.code == Code::ChallengeRefused);
        let mut response = result.unwrap_or_else(|error| self.refusal_response(&error, head));
        if close {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if let (Some(from), Some(target)) = (self.from, &self.target)
            && (target.row.requires_signed_challenge() || refused_challenge)
            && !response.headers().contains_key(NEXT_CHALLENGE_HEADER)
        {
            let next = self.state.shared.parts.challenges.issue(&target.challenge_scope(), from);
            if let Ok(value) = HeaderValue::try_from(next.to_header()) {
                response.headers_mut().insert(NEXT_CHALLENGE_HEADER, value);
            }
        }
        response
    }

    fn refusal_response(&self, error: &Refusal, head: Option<&Parts>) -> Response<ResponseBody> {
        if self.state.shared.refusals.count_and_should_log(error.code, Instant::now()) {
            log_refusal(error, &self.peer, self.from, self.target.as_ref());
        }
        let path = head.map(|head| head.uri.path()).or_else(|| Some(self.target.as_ref()?.row.path()));
        let head = head.filter(|_| matches!(self.peer, Peer::Network(..)));
        let document = head.and_then(|head| page::not_found_page_for_browser(&self.state, error, head));
        document.unwrap_or_else(|| error::refusal_response(error, path.unwrap_or_default()))
    }

    /// Charges the response to the budget until its last byte is written.
    ///
    /// # Errors
    /// `busy` if it exceeds its call's limit, and as [`super::wire::budget::MemoryBudget::reserve`].
    fn charge_to_memory_budget(&self, mut response: Response<ResponseBody>) -> Result<Response<ResponseBody>, Refusal> {
        if let ResponseBody::Buffered(body) = response.body_mut()
            && let Some(bytes) = std::mem::take(body).into_inner()
        {
            if self.target.as_ref().is_some_and(|target| bytes.len() > target.row.max_answer_bytes()) {
                let log = format!("a response of {} bytes exceeds the limit of its call", bytes.len());
                return Err(Refusal::with_private_reason(Code::Busy, "the response is too large to send", log));
            }
            let account = || budget_account(&self.peer, self.from);
            *body = Full::new(match self.state.shared.budget.reserve(account, bytes.len())? {
                Some(hold) => hold.attach_to(bytes),
                None => bytes,
            });
        }
        Ok(response)
    }
}

/// Logs a refusal on one line, which its content cannot break or colour.
fn log_refusal(error: &Refusal, peer: &Peer, from: Option<IpAddr>, target: Option<&RouteTarget>) {
    let from = match (peer, from) {
        (_, Some(source)) => source.to_string(),
        (Peer::Network(_, peer), None) => peer.to_string(),
        (Peer::Operator(uid), None) => format!("operator:{uid}"),
        (Peer::Observer, None) => "observer".to_owned(),
    };
    let id = target.and_then(|target| target.id.as_ref()).map_or("-", |id| id.as_str());
    let call = target.map_or_else(|| "-".to_owned(), |target| format!("{:?}", target.row));
    tracing::warn!(code = error.code.as_str(), from, id, call, "refused: {}", escape(&error.log));
}

#[cfg(test)]
mod tests;
