//! The real transport against real TLS on loopback: which servers are trusted, what is read, and when a connection is
//! reused.

use std::sync::atomic::{AtomicUsize, Ordering};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::RootCertStore;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::host::scratch::Scratch;
use crate::host::state::StateDir;

mod proxy;

const NAME: &str = "controller.test";

struct Ca(CertifiedIssuer<'static, KeyPair>);

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "Root");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(2090, 1, 1);
        Self(
            CertifiedIssuer::self_signed(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap(),
        )
    }

    fn root(&self) -> chain::Root {
        let certificate: &rcgen::Certificate = self.0.as_ref();
        chain::Root::from_pem(&certificate.pem().replace("\r\n", "\n")).unwrap()
    }

    /// Returns a server configuration with a certificate for this name and these years.
    fn server(&self, name: &str, (from, until): (i32, i32)) -> ServerConfig {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        self.server_config(params, None)
    }

    /// Returns a server configuration that requests a client certificate.
    fn server_with_client_auth(&self, name: &str) -> ServerConfig {
        let certificate: &rcgen::Certificate = self.0.as_ref();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).unwrap();
        let provider = lucia_daemon::tls::crypto_provider();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
        self.server_config(CertificateParams::new(vec![name.to_owned()]).unwrap(), Some(verifier))
    }

    fn server_config(&self, params: CertificateParams, verifier: Option<Arc<dyn ClientCertVerifier>>) -> ServerConfig {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let chain = vec![params.signed_by(&key, &self.0).unwrap().der().clone()];
        let provider = lucia_daemon::tls::crypto_provider();
        let config = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13, &TLS12]).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let config = match verifier {
            Some(verifier) => config.with_client_cert_verifier(verifier),
            None => config.with_no_client_auth(),
        };
        config.with_single_cert(chain, key).unwrap()
    }
}

const GOOD: (i32, i32) = (2020, 2090);

/// Answers every request with the same bytes, and closes each connection after `each` requests.
async fn serve(config: ServerConfig, answer: Vec<u8>, each: usize) -> (u16, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let connections = Arc::new(AtomicUsize::new(0));
    let (acceptor, count) = (TlsAcceptor::from(Arc::new(config)), Arc::clone(&connections));
    tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            count.fetch_add(1, Ordering::SeqCst);
            let (acceptor, answer) = (acceptor.clone(), answer.clone());
            tokio::spawn(async move {
                let Ok(mut tls) = acceptor.accept(tcp).await else { return };
                let mut buf = [0; 4096];
                for _ in 0..each {
                    // Each request in these tests is one TLS record.
                    if tls.read(&mut buf).await.unwrap_or(0) == 0 || tls.write_all(&answer).await.is_err() {
                        return;
                    }
                    let _ = tls.flush().await;
                }
                let _ = tls.shutdown().await;
            });
        }
    });
    (port, connections)
}

fn http_response(head: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

fn transport(root: &chain::Root, port: u16) -> TlsTransport {
    transport_via(root, port, None)
}

fn transport_via(root: &chain::Root, port: u16, proxy: Option<super::super::proxy::Proxy>) -> TlsTransport {
    let name = NAME.parse().unwrap();
    let config = Config { host: "127.0.0.1".into(), port, name, root_file: "/etc/lucia/root.pem".into(), proxy };
    TlsTransport::new(&config, &client_config(root, &Root::at("/nonexistent".as_ref())).unwrap()).unwrap()
}

fn get() -> Request {
    Request {
        method: "GET",
        path: "/api/x".into(),
        proof: None,
        body: None,
        long_poll: Duration::ZERO,
        answer_max: ANSWER_MAX,
    }
}

#[tokio::test]
async fn revoked_ca_is_rejected_even_on_an_open_connection() {
    let (ca, scratch) = (Ca::new(), Scratch::new());
    let state = StateDir::lock(&scratch.root(), "test").unwrap();
    let transport_to_server_of = async |year| {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        (params.is_ca, params.not_before) = (IsCa::Ca(BasicConstraints::Constrained(0)), date_time_ymd(year, 1, 1));
        let issuing =
            CertifiedIssuer::signed_by(params, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), &ca.0)
                .unwrap();
        let (key, mut leaf) = (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            CertificateParams::new(vec![NAME.to_owned()]).unwrap(),
        );
        leaf.distinguished_name.push(DnType::CommonName, NAME);
        let chain = vec![leaf.signed_by(&key, &issuing).unwrap().der().clone(), issuing.der().clone()];
        let provider = lucia_daemon::tls::crypto_provider();
        let server = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
        let server = server.with_no_client_auth().with_single_cert(chain, key.serialize_der().try_into().unwrap());
        let (port, _) =
            serve(server.unwrap(), http_response("200 OK\r\ncontent-type: application/json", "{}"), 9).await;
        let config =
            Config { host: "127.0.0.1".into(), port, name: NAME.parse().unwrap(), root_file: "/".into(), proxy: None };
        TlsTransport::new(&config, &client_config(&ca.root(), &scratch.root()).unwrap()).unwrap()
    };
    let (mut stolen, mut new) = (transport_to_server_of(2021).await, transport_to_server_of(2022).await);
    stolen.send(&get()).await.unwrap();
    let start_of_2022 = lucia_proto::base::time::UnixTime::from_secs(1_640_995_200);
    state.replace_json(StateFile::RevokedCas, &CaCutoff { before: start_of_2022 }).unwrap();
    // The second attempt could resume a session instead of verifying the chain.
    for _ in 0..2 {
        let refused = stolen.send(&get()).await;
        assert!(matches!(refused, Err(TransportError::RevokedCa(_))), "{refused:?}");
    }
    new.send(&get()).await.unwrap();
}

#[tokio::test]
async fn only_pinned_root_and_exact_name_are_trusted() {
    let (ours, other) = (Ca::new(), Ca::new());
    let answer = http_response("200 OK\r\ncontent-type: application/json", "{}");
    for (what, server) in [
        ("another root", other.server(NAME, GOOD)),
        ("another name", ours.server("controller.test.evil", GOOD)),
        ("a name below", ours.server("x.controller.test", GOOD)),
        ("a wildcard above", ours.server("*.test.x", GOOD)),
    ] {
        let (port, _) = serve(server, answer.clone(), 1).await;
        let refused = transport(&ours.root(), port).send(&get()).await;
        assert!(matches!(refused, Err(TransportError::Unverified { .. })), "{what}: {refused:?}");
    }
    for years in [(2020, 2021), (2080, 2090)] {
        let (port, _) = serve(ours.server(NAME, years), answer.clone(), 1).await;
        let refused = transport(&ours.root(), port).send(&get()).await;
        assert!(matches!(refused, Err(TransportError::Clock { .. })), "{years:?}: {refused:?}");
    }
    let (port, _) = serve(ours.server(NAME, GOOD), answer, 1).await;
    assert_eq!(transport(&ours.root(), port).send(&get()).await.unwrap().status, 200);
}

#[tokio::test]
async fn connection_is_reused_and_reopened_after_close() {
    let ca = Ca::new();
    let answer = http_response(
        "200 OK\r\ncontent-type: application/json; charset=utf-8\r\nlucia-challenge: abc\r\nretry-after: 7",
        "{}",
    );
    let (port, connections) = serve(ca.server(NAME, GOOD), answer, 3).await;
    let mut transport = transport(&ca.root(), port);
    let post = Request { method: "POST", body: Some(b"{}".to_vec()), ..get() };
    for sent in 1..=7 {
        let get = get();
        let response = transport.send(if sent % 2 == 0 { &post } else { &get }).await.unwrap();
        assert!(response.json && response.next_challenge.as_deref() == Some("abc"));
        assert_eq!(response.retry_after, Some(Duration::from_secs(7)));
        if sent % 3 == 0 {
            // The peer closes the connection now; wait until that is noticed.
            let mut connection = transport.connection.take().unwrap();
            let ended = async {
                while connection.is_open().await {
                    tokio::task::yield_now().await;
                }
            };
            tokio::time::timeout(Duration::from_secs(20), ended).await.expect("the peer ends the connection");
            transport.connection = Some(connection);
        }
    }
    assert_eq!(connections.load(Ordering::SeqCst), 3);
}

#[tokio::test]
async fn answers_are_capped_and_redirects_are_not_followed() {
    let ca = Ca::new();
    let body = "x".repeat(ANSWER_MAX);
    let (port, _) = serve(ca.server(NAME, GOOD), http_response("200 OK", &body), 1).await;
    assert_eq!(transport(&ca.root(), port).send(&get()).await.unwrap().body.len(), ANSWER_MAX);
    let (port, _) = serve(ca.server(NAME, GOOD), http_response("200 OK", &format!("{body}x")), 1).await;
    let refused = transport(&ca.root(), port).send(&get()).await;
    assert!(matches!(refused, Err(TransportError::TooLarge)), "{refused:?}");
    let (port, connections) = serve(ca.server(NAME, GOOD), http_response("302 Found\r\nlocation: /y", ""), 9).await;
    let response = transport(&ca.root(), port).send(&get()).await.unwrap();
    assert_eq!((response.status, response.json, connections.load(Ordering::SeqCst)), (302, false, 1));
    let cut = b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{".to_vec();
    let (port, _) = serve(ca.server(NAME, GOOD), cut, 1).await;
    let refused = transport(&ca.root(), port).send(&get()).await;
    assert!(matches!(refused, Err(TransportError::ConnectionLost(_))), "{refused:?}");
}

#[tokio::test]
async fn closed_port_is_a_connect_error() {
    let ca = Ca::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    drop(listener);
    let refused = transport(&ca.root(), port).send(&get()).await;
    assert!(matches!(refused, Err(TransportError::Connect { .. })), "{refused:?}");
}

#[tokio::test]
async fn dropped_connection_names_allowed_networks() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { drop(listener.accept().await) });
    let error = transport(&Ca::new().root(), port).send(&get()).await.unwrap_err();
    assert!(error.hint().contains("allowed-networks"), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_server_times_out_after_ten_seconds() {
    let ca = Ca::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let begun = tokio::time::Instant::now();
    let refused = transport(&ca.root(), port).send(&get()).await;
    assert!(matches!(refused, Err(TransportError::Connect { .. })), "{refused:?}");
    assert_eq!(begun.elapsed().as_secs(), 10);
}

/// Returns an address that drops packets: its accept queue is full and never drained.
async fn blackhole_address() -> (SocketAddr, Vec<TcpStream>, TcpListener) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    let mut queued = Vec::new();
    while let Ok(stream) = tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(address)).await {
        queued.push(stream.unwrap());
    }
    (address, queued, listener)
}

#[tokio::test]
async fn controller_is_found_after_leaving_a_blackholed_address() {
    let ca = Ca::new();
    let (port, _) =
        serve(ca.server(NAME, GOOD), http_response("200 OK\r\ncontent-type: application/json", "{}"), 1).await;
    let (old, _queued, _listener) = blackhole_address().await;
    let mut transport = transport(&ca.root(), port);
    transport.reach = transport.reach.with_last_good(old);
    assert_eq!(transport.send(&get()).await.unwrap().status, 200);
}

#[tokio::test]
async fn download_stops_reading_at_the_signed_size() {
    let ca = Ca::new();
    let endless = "HTTP/1.1 200 OK\r\ncontent-type: application/octet-stream\r\ncontent-length: 99999999999\r\n\r\n";
    // The first server keeps the connection open, and the second cuts it.
    for (requests, size, is_complete) in [(2, 1000, true), (1, 9000, false)] {
        let (port, _) = serve(ca.server(NAME, GOOD), [endless.as_bytes(), &[7; 8000]].concat(), requests).await;
        let body = transport(&ca.root(), port).open_stream(&get()).await.unwrap().unwrap();
        let mut content = vec![7; 10];
        assert_eq!(crate::client::download::read_up_to(body, size, &mut content).await.is_ok(), is_complete);
        assert_eq!(content.len() as u64, size.min(8010));
    }
}
