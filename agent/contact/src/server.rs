//! The listener: gRPC over TLS 1.3, for clients with a certificate. A stranger gets no further than the handshake.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use lucia_daemon::clock::now;
use lucia_daemon::failure::Failure;
use lucia_proto::base::names::DnsName;
use lucia_proto::base::network::source_of;
use lucia_proto::base::text::error_chain;
use rcgen::{KeyPair, SanType};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Acceptor, NoServerSessionStorage};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, PeerIncompatible, ServerConfig, SignatureScheme,
};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::codegen::Service as _;

use crate::access::authenticate;
use crate::api::Api;
use crate::grpc::access_service_server::AccessServiceServer;
use crate::grpc::system_service_server::SystemServiceServer;
use crate::host::{Host, sanitize};
use crate::state::Daemon;

const HANDSHAKES_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTIONS_MAX: usize = 32;
/// gRPC clients reconnect by themselves.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(600);
const STREAMS_MAX: u32 = 4;
const MESSAGE_MAX: usize = 128 * 1024;

/// A bounded set of running tasks. One more ends the oldest task of the peer that has the most, so no peer locks another out.
struct FairTasks<Peer> {
    max: usize,
    tasks: Vec<(Peer, AbortHandle)>,
}

impl<Peer: PartialEq> FairTasks<Peer> {
    fn new(max: usize) -> Self {
        Self { max, tasks: Vec::new() }
    }

    fn spawn(&mut self, peer: Peer, task: impl Future<Output: Send> + Send + 'static) {
        self.tasks.retain(|(_, task)| !task.is_finished());
        if self.tasks.len() >= self.max {
            let count = |peer: &Peer| self.tasks.iter().filter(|(other, _)| other == peer).count();
            if let Some((oldest, _)) = self.tasks.iter().enumerate().min_by_key(|(_, (peer, _))| Reverse(count(peer))) {
                self.tasks.remove(oldest).1.abort();
            }
        }
        self.tasks.push((peer, tokio::spawn(task).abort_handle()));
    }
}

/// Serves until the process ends.
pub(crate) async fn serve(listener: TcpListener, daemon: Arc<Daemon>, key: KeyPair) -> Infallible {
    let (key, (finished, mut results)) = (Arc::new(key), mpsc::channel(HANDSHAKES_MAX));
    let (mut handshakes, mut connections) = (FairTasks::new(HANDSHAKES_MAX), FairTasks::new(CONNECTIONS_MAX));
    let mut last_refusal = None;
    loop {
        tokio::select! {
            accepted = listener.accept() => {
                let Ok((tcp, peer)) = accepted else {
                    // Out of descriptors, which the timeouts will free.
                    sleep(Duration::from_millis(100)).await;
                    continue;
                };
                let (address, daemon, key, finished) =
                    (peer.ip().to_canonical(), Arc::clone(&daemon), Arc::clone(&key), finished.clone());
                handshakes.spawn(source_of(address), async move {
                    if let Ok(result) = timeout(HANDSHAKE_TIMEOUT, handshake(tcp, &daemon, &key)).await {
                        let _ = finished.send((address, result)).await;
                    }
                });
            }
            Some((address, result)) = results.recv() => match result {
                Ok(tls) => {
                    let Some([certificate, ..]) = tls.get_ref().1.peer_certificates() else { continue };
                    let api = Api { daemon: Arc::clone(&daemon), certificate: certificate.clone() };
                    connections.spawn(certificate.clone(), timeout(CONNECTION_LIFETIME, serve_connection(tls, api)));
                }
                // One a second, or a stranger could use up the journal's rate limit and hide who changed the trust.
                Err(error) if last_refusal != Some(now()) => {
                    last_refusal = Some(now());
                    tracing::info!("refused {address}: {}", sanitize(&error_chain(&*error)));
                }
                Err(_) => {}
            }
        }
    }
}

/// Each connection gets a new certificate, which therefore has the machine's current addresses and never needs renewing.
async fn handshake(tcp: TcpStream, daemon: &Arc<Daemon>, key: &KeyPair) -> Result<TlsStream<TcpStream>, Failure> {
    tcp.set_nodelay(true)?;
    // Nothing is signed for a peer that does not speak TLS.
    let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
    let (ca, provider) = (daemon.state()?.ca, lucia_daemon::tls::crypto_provider());
    let leaf = ca.sign_server(key, own_names(&daemon.host))?.der().clone();
    let chain = [leaf].into_iter().chain(ca.cross_signed.map(|ca| ca.der().to_vec().into())).collect();
    let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(Arc::new(Verifier { daemon: Arc::clone(daemon), provider }))
        .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(hello.into_stream(Arc::new(config)).await?)
}

fn own_names(host: &Host) -> Vec<SanType> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    let addresses = interfaces.filter_map(|address| match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
        (Some(v4), _) => (!v4.ip().is_link_local()).then_some(IpAddr::V4(v4.ip())),
        (_, Some(v6)) => (!v6.ip().is_unicast_link_local()).then_some(IpAddr::V6(v6.ip())),
        (None, None) => None,
    });
    let addresses: BTreeSet<_> = addresses.chain([Ipv4Addr::LOCALHOST.into()]).collect();
    let names = BTreeSet::from([host.hostname().to_ascii_lowercase(), "localhost".to_owned()]);
    let names = names.into_iter().filter(|name| name.parse::<DnsName>().is_ok());
    names
        .filter_map(|name| name.try_into().ok())
        .map(SanType::DnsName)
        .chain(addresses.into_iter().map(SanType::IpAddress))
        .collect()
}

async fn serve_connection(tls: TlsStream<TcpStream>, api: Api) {
    let route = service_fn(move |request: http::Request<Incoming>| {
        if request.uri().path().starts_with("/janus.v1alpha1.SystemService/") {
            SystemServiceServer::new(api.clone()).max_decoding_message_size(MESSAGE_MAX).call(request)
        } else {
            AccessServiceServer::new(api.clone()).max_decoding_message_size(MESSAGE_MAX).call(request)
        }
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).max_concurrent_streams(STREAMS_MAX).initial_connection_window_size(64 * 1024);
    // The client sees why its connection broke.
    let _ = builder.serve_connection(TokioIo::new(tls), route).await;
}

struct Verifier {
    daemon: Arc<Daemon>,
    provider: Arc<CryptoProvider>,
}

impl std::fmt::Debug for Verifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl ClientCertVerifier for Verifier {
    /// None, so that a stranger learns nothing about the fleet.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let client = self.daemon.state().ok().and_then(|state| authenticate(leaf, &state, now()));
        client.map(|_| ClientCertVerified::assertion()).ok_or_else(|| CertificateError::UnknownIssuer.into())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, leaf, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
