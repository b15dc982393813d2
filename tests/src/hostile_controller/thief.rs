//! The attacker's own process in the controller's place, with its address, TLS key and disk, but none of its code.
//!
//! It trusts every caller, forwards to the worker whatever suits it, and answers each heartbeat according to its plan.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use lucia_proto::base::challenge::{Challenge, ChallengeId, Nonce};
use lucia_proto::base::ids::NodeId;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::node::report::EnrollRequest;
use lucia_proto::node::results::ResultsBody;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use super::serve::{acceptor, identify_call};
use super::stolen::{StolenDisk, now};
use crate::sim::Failure;

/// Maps a heartbeat to the members of its reply, other than `accepted`.
pub type Plan = Box<dyn FnMut(&Heartbeat) -> Value + Send>;

/// A running thief, which stops when dropped.
pub struct Thief {
    /// Where it listens.
    pub address: SocketAddr,
    state: Arc<ThiefState>,
    _runtime: Runtime,
}

struct ThiefState {
    disk: StolenDisk,
    plan: Mutex<Plan>,
    beats: AtomicUsize,
    requests_reply: Mutex<Value>,
    results: Mutex<Vec<ResultsBody>>,
}

impl Thief {
    /// Listens on a loopback port with the controller's own certificate and key.
    ///
    /// # Errors
    /// When they are not on the disk, or no port is free.
    pub fn start(disk: &StolenDisk) -> Result<Self, Failure> {
        let acceptor = acceptor(&disk.text("tls/endpoint.pem")?, &disk.text("tls/endpoint.key")?)?;
        // One thread is enough: answers are built on blocking threads, which may wait for the worker.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let address = listener.local_addr()?;
        let state = Arc::new(ThiefState {
            disk: disk.clone(),
            plan: Mutex::new(Box::new(|_| json!({}))),
            beats: AtomicUsize::new(0),
            requests_reply: Mutex::default(),
            results: Mutex::default(),
        });
        let shared = Arc::clone(&state);
        runtime.spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let (acceptor, state) = (acceptor.clone(), Arc::clone(&shared));
                tokio::spawn(async move {
                    let Ok(tls) = acceptor.accept(tcp).await else { return };
                    let service = hyper::service::service_fn(move |request| answer(Arc::clone(&state), request));
                    // A killed agent drops its connection.
                    let http = hyper::server::conn::http1::Builder::new();
                    let _ = http.serve_connection(TokioIo::new(tls), service).await;
                });
            }
        });
        Ok(Self { address, state, _runtime: runtime })
    }

    /// Answers heartbeats with this plan from now on.
    pub fn set_plan(&self, plan: impl FnMut(&Heartbeat) -> Value + Send + 'static) {
        *self.state.plan.lock().unwrap_or_else(PoisonError::into_inner) = Box::new(plan);
        self.state.beats.store(0, Ordering::SeqCst);
    }

    /// Answers `requests` immediately with this reply from now on.
    pub fn answer_requests(&self, reply: Value) {
        *self.state.requests_reply.lock().unwrap_or_else(PoisonError::into_inner) = reply;
    }

    /// The bodies of all `results` calls so far.
    #[must_use]
    pub fn results(&self) -> Vec<ResultsBody> {
        self.state.results.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Heartbeats since the last [`set_plan`](Self::set_plan).
    #[must_use]
    pub fn beats(&self) -> usize {
        self.state.beats.load(Ordering::SeqCst)
    }
}

async fn answer(state: Arc<ThiefState>, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let called = identify_call(&request);
    let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let response = tokio::task::spawn_blocking(move || {
        called.and_then(|(call, node)| state.respond(call, &node, &body)).unwrap_or((404, Value::Null))
    });
    let (status, body) = response.await.unwrap_or((500, Value::Null));
    let mut reply = Response::new(Full::new(Bytes::from(body.to_string())));
    *reply.status_mut() = hyper::StatusCode::from_u16(status).unwrap_or_default();
    reply.headers_mut().insert("content-type", hyper::header::HeaderValue::from_static("application/json"));
    Ok(reply)
}

impl ThiefState {
    fn respond(&self, call: Endpoint, node: &NodeId, body: &[u8]) -> Option<(u16, Value)> {
        let envelope: Value = serde_json::from_slice(body).unwrap_or_default();
        let report = envelope.pointer("/proof/reportJson").and_then(Value::as_str);
        match call {
            Endpoint::BootChallenge | Endpoint::MachineChallenge | Endpoint::NodeChallenge => {
                let expires_at = now().plus(Duration::from_secs(120));
                let challenge = Challenge {
                    challenge_id: ChallengeId::from_parts(now().secs() * 1000, 1),
                    nonce: Nonce::from_bytes(&[9; 32]),
                    expires_at,
                };
                Some((200, serde_json::to_value(challenge).ok()?))
            }
            Endpoint::Enroll | Endpoint::Renew => {
                let request: EnrollRequest = serde_json::from_str(report?).ok()?;
                Some(match self.disk.certificate(node, &request.csr_pem) {
                    Some(answer) => (200, serde_json::to_value(answer).ok()?),
                    None => (202, json!({"state": "Pending"})),
                })
            }
            Endpoint::Heartbeat => {
                let heartbeat: Heartbeat = serde_json::from_str(report?).ok()?;
                let mut reply = (self.plan.lock().unwrap_or_else(PoisonError::into_inner))(&heartbeat);
                reply.as_object_mut()?.insert("accepted".to_owned(), true.into());
                self.beats.fetch_add(1, Ordering::SeqCst);
                Some((200, reply))
            }
            Endpoint::Requests => Some((200, self.requests_reply.lock().ok()?.clone())),
            Endpoint::Results => {
                self.results.lock().ok()?.push(serde_json::from_str(envelope.get("body")?.as_str()?).ok()?);
                Some((200, json!({"accepted": true})))
            }
            // An attacker with the disk has no use for the installation calls.
            _ => None,
        }
    }
}
