//! Calls through a scripted proxy on loopback, plain and over TLS.

use std::sync::Mutex;

use super::super::super::config::{Config, TrustConfig};
use super::super::super::proxy::{BadHead, Proxy, ProxyCa};
use super::*;

/// What the proxy does with a CONNECT.
#[derive(Clone)]
enum ProxyBehavior {
    /// Forwards bytes to this port.
    Tunnels(u16),
    /// Sends this and waits for the client to close.
    Says(Vec<u8>),
    /// Sends this and closes.
    SaysAndGoes(&'static str),
    /// Starts a response and never finishes it.
    NeverEnds,
    /// Sends nothing.
    Waits,
}

/// Starts a proxy, and returns its port and the requests it receives.
async fn start_proxy(tls: Option<ServerConfig>, behavior: ProxyBehavior) -> (u16, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let (acceptor, seen) = (tls.map(|tls| TlsAcceptor::from(Arc::new(tls))), Arc::clone(&requests));
    tokio::spawn(async move {
        loop {
            let (tcp, _) = listener.accept().await.unwrap();
            let (acceptor, behavior, seen) = (acceptor.clone(), behavior.clone(), Arc::clone(&seen));
            tokio::spawn(async move {
                match acceptor {
                    None => serve_one(tcp, behavior, &seen).await,
                    Some(acceptor) => {
                        if let Ok(tls) = acceptor.accept(tcp).await {
                            serve_one(tls, behavior, &seen).await;
                        }
                    }
                }
            });
        }
    });
    (port, requests)
}

async fn serve_one<S>(mut stream: S, behavior: ProxyBehavior, seen: &Mutex<Vec<String>>)
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
{
    let (mut head, mut byte) = (Vec::new(), [0]);
    while !head.ends_with(b"\r\n\r\n") {
        if stream.read(&mut byte).await.unwrap_or(0) == 0 {
            return;
        }
        head.push(byte[0]);
    }
    seen.lock().unwrap().push(String::from_utf8(head).unwrap());
    let mut rest = Vec::new();
    match behavior {
        ProxyBehavior::Tunnels(port) => {
            let mut onward = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 Connection established\r\nVia: 1.1 test\r\n\r\n").await.unwrap();
            stream.flush().await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut stream, &mut onward).await;
        }
        ProxyBehavior::Says(text) => {
            let _ = stream.write_all(&text).await;
            let _ = stream.flush().await;
            let _ = stream.read_to_end(&mut rest).await;
        }
        ProxyBehavior::SaysAndGoes(text) => {
            let _ = stream.write_all(text.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
        ProxyBehavior::NeverEnds => {
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n").await;
            while stream.write_all(b"X-More: and more\r\n").await.is_ok() {
                let _ = stream.flush().await;
            }
        }
        ProxyBehavior::Waits => {
            let _ = stream.read_to_end(&mut rest).await;
        }
    }
}

fn proxy_at(port: u16, ca: Option<&Ca>) -> Proxy {
    let ca = ca.map(|ca| {
        let certificate: &rcgen::Certificate = ca.0.as_ref();
        ProxyCa { file: "/etc/lucia/proxy-ca.pem".into(), pem: certificate.pem() }
    });
    Proxy { host: "127.0.0.1".into(), port, ca }
}

/// Extracts the proxy error from a call through `port`, checking that it names this proxy and has a fix.
#[track_caller]
fn expect_proxy_error(refused: Result<Response, TransportError>, port: u16) -> ProxyError {
    let error = refused.unwrap_err();
    let hint = error.hint();
    let TransportError::Proxy(proxy, source) = error else { panic!("{error:?}") };
    assert!(proxy.ends_with(&format!("127.0.0.1:{port}")), "{proxy}");
    assert!(!hint.is_empty(), "{source:?}");
    source
}

#[tokio::test]
async fn controller_is_authenticated_through_a_proxy() {
    let (ours, proxys, other) = (Ca::new(), Ca::new(), Ca::new());
    let answer = http_response("200 OK\r\ncontent-type: application/json", "{}");
    let (good, connections) = serve(ours.server(NAME, GOOD), answer.clone(), 9).await;
    let (stranger, _) = serve(other.server(NAME, GOOD), answer.clone(), 1).await;
    // The proxy's CA is trusted only for the proxy, whatever name the certificate has.
    let (lookalike, _) = serve(proxys.server(NAME, GOOD), answer, 1).await;
    for tls in [false, true] {
        let server = || tls.then(|| proxys.server("127.0.0.1", GOOD));
        let ca = tls.then_some(&proxys);
        let (port, requests) = start_proxy(server(), ProxyBehavior::Tunnels(good)).await;
        let before = connections.load(Ordering::SeqCst);
        let mut transport = transport_via(&ours.root(), 8443, Some(proxy_at(port, ca)));
        for _ in 0..3 {
            assert_eq!(transport.send(&get()).await.unwrap().status, 200, "tls {tls}");
        }
        // One persistent tunnel; the proxy learns only the host and port.
        assert_eq!(connections.load(Ordering::SeqCst), before + 1);
        let requests = requests.lock().unwrap().clone();
        assert_eq!(requests, ["CONNECT 127.0.0.1:8443 HTTP/1.1\r\nHost: 127.0.0.1:8443\r\n\r\n"]);
        for impostor in [stranger, lookalike] {
            let (port, _) = start_proxy(server(), ProxyBehavior::Tunnels(impostor)).await;
            let refused = transport_via(&ours.root(), 8443, Some(proxy_at(port, ca))).send(&get()).await;
            assert!(matches!(refused, Err(TransportError::Unverified { .. })), "tls {tls}: {refused:?}");
        }
    }
}

#[tokio::test]
async fn tls_proxy_is_verified_by_its_own_ca() {
    let (ours, theirs) = (Ca::new(), Ca::new());
    let (good, _) = serve(ours.server(NAME, GOOD), http_response("200 OK", ""), 1).await;
    for (what, server, is_clock) in [
        ("another CA", Ca::new().server("127.0.0.1", GOOD), false),
        ("another name", theirs.server("proxy.example", GOOD), false),
        ("the fleet's own root is not the proxy's CA", ours.server("127.0.0.1", GOOD), false),
        ("over", theirs.server("127.0.0.1", (2020, 2021)), true),
        ("not yet", theirs.server("127.0.0.1", (2080, 2090)), true),
    ] {
        let (port, requests) = start_proxy(Some(server), ProxyBehavior::Tunnels(good)).await;
        let refused = transport_via(&ours.root(), 8443, Some(proxy_at(port, Some(&theirs)))).send(&get()).await;
        match expect_proxy_error(refused, port) {
            ProxyError::Clock(_) => assert!(is_clock, "{what}"),
            ProxyError::Unverified { name, .. } => assert!(!is_clock && name == "127.0.0.1", "{what}"),
            error => panic!("{what}: {error:?}"),
        }
        assert!(requests.lock().unwrap().is_empty(), "{what}: the proxy receives nothing");
    }
}

/// Failures unrelated to certificates are not reported as certificate errors.
#[tokio::test]
async fn a_proxy_without_tls_is_distinguished_from_a_stranger() {
    let (ours, theirs) = (Ca::new(), Ca::new());
    let with = |change: &dyn Fn(&mut ServerConfig)| {
        let mut server = theirs.server("127.0.0.1", GOOD);
        change(&mut server);
        server
    };
    let alpn = with(&|server| server.alpn_protocols = vec![b"h2".to_vec()]);
    let (no_common, _) = start_proxy(Some(alpn), ProxyBehavior::Waits).await;
    let (wants_certificate, _) =
        start_proxy(Some(theirs.server_with_client_auth("127.0.0.1")), ProxyBehavior::Waits).await;
    // A plain proxy configured as https: it answers the TLS hello as a bad request, or closes.
    let plain = start_raw_server(b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
    let (goes, garbage) = (start_raw_server(b"").await, start_raw_server(&[0x16, 3, 3, 0, 4, 2, 0, 0, 0]).await);
    for (what, port, goes) in [
        ("no protocol in common", no_common, false),
        ("wants a certificate", wants_certificate, false),
        ("plain", plain, false),
        ("garbage", garbage, false),
        ("goes", goes, true),
    ] {
        let refused = transport_via(&ours.root(), 8443, Some(proxy_at(port, Some(&theirs)))).send(&get()).await;
        match expect_proxy_error(refused, port) {
            ProxyError::Tls(_) => assert!(!goes, "{what}"),
            ProxyError::Closed => assert!(goes, "{what}"),
            error => panic!("{what}: {error:?}"),
        }
    }
}

/// Starts a server that reads a TLS hello, sends `text` and closes.
async fn start_raw_server(text: &'static [u8]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut tcp, _) = listener.accept().await.unwrap();
        let mut hello = [0; 4096];
        // The hello is one segment here. Unread data would turn the close into a reset.
        let _ = tcp.read(&mut hello).await;
        let _ = tcp.write_all(text).await;
        let _ = tcp.shutdown().await;
        let _ = tcp.read_to_end(&mut Vec::new()).await;
    });
    port
}

#[tokio::test]
async fn proxy_failures_are_reported_with_a_hint() {
    let ca = Ca::new();
    let says = |text: &str| ProxyBehavior::Says(text.as_bytes().to_vec());
    type ProxyErrorCheck = fn(&ProxyError) -> bool;
    let bytes_after: ProxyErrorCheck = |why| matches!(why, ProxyError::InvalidResponse(BadHead::BytesAfter));
    let closed: ProxyErrorCheck = |why| matches!(why, ProxyError::Closed);
    let cases: [(ProxyBehavior, ProxyErrorCheck); 9] = [
        (says("HTTP/1.1 407 Proxy Authentication Required\r\nProxy-Authenticate: Basic\r\n\r\n"), |why| {
            matches!(why, ProxyError::Refused(407))
        }),
        (says("HTTP/1.1 403 Forbidden\r\nContent-Length: 2\r\n\r\nno"), |why| matches!(why, ProxyError::Refused(403))),
        (says("HTTP/1.1 502 Bad Gateway\r\n\r\n"), |why| matches!(why, ProxyError::Refused(502))),
        (says("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 504 Gateway Timeout\r\n\r\n"), |why| {
            matches!(why, ProxyError::Refused(504))
        }),
        (says("HTTP/1.1 200 OK\r\n\r\n<html>"), bytes_after),
        (says("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n<html>"), bytes_after),
        (ProxyBehavior::NeverEnds, |why| matches!(why, ProxyError::InvalidResponse(BadHead::TooLong))),
        (ProxyBehavior::SaysAndGoes("HTTP/1.1 200 O"), closed),
        (ProxyBehavior::SaysAndGoes(""), closed),
    ];
    for (behavior, is_why) in cases {
        for tls in [false, true] {
            let server = tls.then(|| ca.server("127.0.0.1", GOOD));
            let (port, _) = start_proxy(server, behavior.clone()).await;
            let refused = transport_via(&ca.root(), 8443, Some(proxy_at(port, tls.then_some(&ca)))).send(&get()).await;
            let why = expect_proxy_error(refused, port);
            assert!(is_why(&why), "{why:?}");
        }
    }
    // Closed in the middle of the tunnel: the call fails, and the next one reconnects.
    let (port, _) = start_proxy(None, ProxyBehavior::SaysAndGoes("HTTP/1.1 200 OK\r\n\r\n")).await;
    let refused = transport_via(&ca.root(), 8443, Some(proxy_at(port, None))).send(&get()).await;
    assert!(matches!(refused, Err(TransportError::Dropped(..))), "{refused:?}");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gone = listener.local_addr().unwrap().port();
    drop(listener);
    let refused = transport_via(&ca.root(), 8443, Some(proxy_at(gone, None))).send(&get()).await;
    assert!(matches!(expect_proxy_error(refused, gone), ProxyError::Connect(_)));
    // This name is invalid without any DNS query.
    let nowhere = Proxy { host: "x".repeat(70), port: 3128, ca: None };
    let refused = transport_via(&ca.root(), 8443, Some(nowhere)).send(&get()).await;
    assert!(matches!(refused, Err(TransportError::Proxy(_, ProxyError::Name(_)))), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_proxy_times_out_after_ten_seconds() {
    let ca = Ca::new();
    let (port, _) = start_proxy(None, ProxyBehavior::Waits).await;
    let begun = tokio::time::Instant::now();
    let refused = transport_via(&ca.root(), 8443, Some(proxy_at(port, None))).send(&get()).await;
    let Err(TransportError::Connect(to, _)) = refused else { panic!("{refused:?}") };
    assert!(to.contains(&format!("http://127.0.0.1:{port}")), "{to}");
    assert_eq!(begun.elapsed().as_secs(), 10);
}

#[test]
fn proxy_ca_is_loaded_with_the_settings() {
    let scratch = Scratch::new();
    let ca = Ca::new();
    let certificate: &rcgen::Certificate = ca.0.as_ref();
    scratch.put("etc/lucia/root.pem", &certificate.pem().replace("\r\n", "\n"));
    scratch.put(
        "etc/lucia/agent.toml",
        "controller-url = \"https://c:1\"\ncontroller-name = \"c\"\n[proxy]\nurl = \"https://p:1\"\n\
         ca-file = \"/etc/p.pem\"\n",
    );
    let load = || TrustConfig::load(&scratch.root());
    let missing = load().unwrap_err();
    assert!(missing.to_string().contains("p.pem"), "{missing:?}");
    for bad in ["", "nothing", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"] {
        scratch.put("etc/p.pem", bad);
        let error = load().unwrap_err();
        assert!(error.to_string().contains("p.pem: proxy.ca-file"), "{bad:?}: {error}");
    }
    // As tools write them: with leading text, CRLF and several certificates.
    let pem = certificate.pem().replace("\r\n", "\n").replace('\n', "\r\n");
    scratch.put("etc/p.pem", &format!("our proxy\r\n{pem}{pem}"));
    let config: Config = load().unwrap().config;
    assert!(!config.proxy.unwrap().ca.unwrap().pem.is_empty());
}
