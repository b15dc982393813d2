//! The hostile controller as a TLS proxy: it has the endpoint's own key, and applies a trick to a real controller's
//! answers.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{Reply, ReplyAction, Tape, Trick, TrickInput};
use crate::sim::{Dialer, Failure};

/// A running proxy, which ends with the runtime.
#[derive(Clone)]
pub struct HostileProxy {
    /// Where it listens.
    pub address: SocketAddr,
    state: Arc<Mutex<ProxyState>>,
}

#[derive(Default)]
struct ProxyState {
    tape: Tape,
    trick: Option<Trick>,
    now: Option<UnixTime>,
    call_count: usize,
}

impl HostileProxy {
    fn lock_state(&self) -> MutexGuard<'_, ProxyState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies this trick from now on, with `now` as the time. `None` restores honest answers.
    pub fn set_trick(&self, trick: Option<Trick>, now: UnixTime) {
        let mut state = self.lock_state();
        (state.trick, state.now, state.call_count) = (trick, Some(now), 0);
    }

    /// Calls since the last [`set_trick`](Self::set_trick).
    #[must_use]
    pub fn calls(&self) -> usize {
        self.lock_state().call_count
    }
}

/// Listens on a loopback port with this certificate and key, in front of the controller at `behind`.
///
/// # Errors
/// When certificate or key cannot be read, or no port is free.
pub async fn serve(certificate_pem: &str, key_pem: &str, behind: Dialer) -> Result<HostileProxy, Failure> {
    let acceptor = acceptor(certificate_pem, key_pem)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let hostile = HostileProxy { address: listener.local_addr()?, state: Arc::default() };
    let shared = hostile.clone();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let (acceptor, hostile, behind) = (acceptor.clone(), shared.clone(), behind.clone());
            tokio::spawn(async move {
                let Ok(tls) = acceptor.accept(tcp).await else { return };
                let service =
                    hyper::service::service_fn(move |request| answer(hostile.clone(), behind.clone(), request));
                // Some tricks cut the connection on purpose.
                let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(tls), service).await;
            });
        }
    });
    Ok(hostile)
}

pub(super) fn acceptor(certificate_pem: &str, key_pem: &str) -> Result<TlsAcceptor, Failure> {
    let chain = CertificateDer::pem_slice_iter(certificate_pem.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())?;
    let mut config = ServerConfig::builder_with_provider(lucia_daemon::tls::crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn answer(
    hostile: HostileProxy,
    behind: Dialer,
    request: Request<Incoming>,
) -> Result<Response<TruncatableBody>, Infallible> {
    let called = identify_call(&request);
    let Ok(honest) = forward(&behind, request).await else {
        let mut down = Response::new(TruncatableBody::default());
        *down.status_mut() = hyper::StatusCode::BAD_GATEWAY;
        return Ok(down);
    };
    let deed = match called {
        Some((call, node)) => apply_trick(&mut hostile.lock_state(), call, &node, honest),
        None => ReplyAction::Respond(honest),
    };
    Ok(match deed {
        ReplyAction::Respond(reply) => {
            reply.map(|body| TruncatableBody { length: body.len(), data: Some(body), cut: false })
        }
        ReplyAction::Cut(reply, at) => reply.map(|body| {
            let whole = body.len();
            TruncatableBody { length: whole.max(at + 1), data: Some(body.slice(..at.min(whole))), cut: true }
        }),
        ReplyAction::Withhold => std::future::pending().await,
    })
}

fn apply_trick(state: &mut ProxyState, call: Endpoint, node: &NodeId, honest: Reply) -> ReplyAction {
    let ProxyState { tape, trick, now, call_count: twisted } = state;
    *twisted += 1;
    let deed = match (trick, *now) {
        (Some(trick), Some(now)) => trick.apply(TrickInput { call, node, honest: honest.clone(), tape, now }),
        _ => ReplyAction::Respond(honest.clone()),
    };
    tape.record(call, node, &honest);
    deed
}

/// Identifies a request's call and node. A path without an id belongs to no node.
pub(super) fn identify_call(request: &Request<Incoming>) -> Option<(Endpoint, NodeId)> {
    let path = request.uri().path();
    let node: NodeId = path.split('/').find_map(|part| part.parse().ok())?;
    let call =
        Endpoint::ALL.iter().find(|call| call.method() == request.method().as_str() && call.path_for(&node) == path)?;
    Some((*call, node))
}

async fn forward(behind: &Dialer, request: Request<Incoming>) -> Result<Reply, Failure> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let mut sender = behind.connect().await?;
    let (head, body) = sender.send_request(Request::from_parts(head, Full::new(body))).await?.into_parts();
    let mut reply = Response::from_parts(head, body.collect().await?.to_bytes());
    // hyper sets the length and connection headers again.
    for name in ["content-length", "connection", "transfer-encoding"] {
        reply.headers_mut().remove(name);
    }
    Ok(reply)
}

/// A body that may end short of its declared length.
#[derive(Default)]
struct TruncatableBody {
    data: Option<Bytes>,
    length: usize,
    cut: bool,
}

impl Body for TruncatableBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        match self.data.take() {
            Some(data) if !data.is_empty() => Poll::Ready(Some(Ok(Frame::data(data)))),
            _ if self.cut => Poll::Ready(Some(Err(io::ErrorKind::ConnectionAborted.into()))),
            _ => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        !self.cut && self.data.as_ref().is_none_or(Bytes::is_empty)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(u64::try_from(self.length).unwrap_or(u64::MAX))
    }
}
