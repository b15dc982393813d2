//! Probes against real servers on loopback.

use CheckState::{Critical, Ok as Passed, Unknown, Warning};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::host::scratch::Scratch;

/// 2090-01-01, when the valid certificates end.
const END: UnixTime = UnixTime::from_secs(3_786_912_000);
const LIMIT: Duration = Duration::from_secs(60);

/// Answers one connection with these parts. Its task returns the request, once the client has closed the connection.
async fn serve(tls: Option<ServerConfig>, parts: Vec<String>) -> (u16, JoinHandle<Option<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let task = tokio::spawn(async move {
        let mut stream: Box<dyn Stream> = Box::new(listener.accept().await.unwrap().0);
        if let Some(config) = tls {
            stream = Box::new(TlsAcceptor::from(Arc::new(config)).accept(stream).await.ok()?);
        }
        let mut request = vec![0; 8192];
        let length = stream.read(&mut request).await.ok()?;
        for part in parts {
            let _ = stream.write_all(part.as_bytes()).await;
            let _ = stream.flush().await;
        }
        let _ = stream.read_to_end(&mut Vec::new()).await;
        Some(String::from_utf8_lossy(&request[..length]).into_owned())
    });
    (port, task)
}

fn response(status: u16, chunks: &[&str]) -> Vec<String> {
    let head = format!("HTTP/1.1 {status} s3cret\r\nlocation: /s3cret\r\ntransfer-encoding: chunked\r\n\r\n");
    let chunks = chunks.iter().chain(&[""]).map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len()));
    [head].into_iter().chain(chunks).collect()
}

fn http_probe(url: &str, status: Option<u16>, text: Option<&str>) -> HttpProbe {
    HttpProbe { url: url.parse().unwrap(), status, text: text.map(|text| text.parse().unwrap()) }
}

fn on_port<'a>(port: u16, http: Option<&'a HttpProbe>) -> NetworkProbe<'a> {
    NetworkProbe { server: ServerAddress { host: "127.0.0.1", port }, tls: None, http, cert_days: None, limit: LIMIT }
}

#[tokio::test]
async fn status_and_text_decide_and_no_reason_quotes_a_secret() {
    let filler = "s3cret  ".repeat(CHECK_READ_MAX / 8 - 1);
    for (answer, status, text, expected) in [
        (response(204, &[]), None, None, Passed),
        (response(503, &["s3cret"]), None, None, Critical),
        (response(301, &[]), None, None, Critical),
        (response(301, &[]), Some(301), None, Passed),
        (response(200, &[]), Some(401), None, Critical),
        (response(200, &["is re", "a", "dy now"]), None, Some("ready"), Passed),
        (response(200, &["s3cret"]), None, Some("s3cret!"), Critical),
        (response(200, &[&filler, "   ready"]), None, Some("ready"), Passed),
        (response(200, &[&filler, "    ready"]), None, Some("ready"), Critical),
        (vec!["s3cret\r\n\r\n".to_owned()], None, None, Critical),
    ] {
        let (port, server) = serve(None, answer).await;
        let probe = http_probe(&format!("http://me:s3cret@127.0.0.1:{port}/s3cret?s3cret"), status, text);
        let (state, reason) = on_port(port, Some(&probe)).run(END).await;
        assert_eq!(state, expected, "{status:?} {text:?}: {reason}");
        assert!(!reason.contains("s3cret"), "{reason}");
        server.await.unwrap();
    }
}

#[tokio::test]
async fn request_has_the_host_target_and_credentials_of_its_url() {
    let (port, server) = serve(None, response(200, &[])).await;
    let probe = http_probe(&format!("http://Aladdin:open%20sesame@127.0.0.1:{port}?a=1"), None, None);
    on_port(port, Some(&probe)).run(END).await;
    let request = server.await.unwrap().unwrap();
    assert!(request.starts_with(&format!("GET /?a=1 HTTP/1.1\r\nhost: 127.0.0.1:{port}\r\n")), "{request}");
    assert!(request.contains("authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==\r\n"), "{request}");
    assert_eq!(basic_authorization("%zz%+1%"), format!("Basic {}", STANDARD.encode("%zz%+1%:")));
}

#[tokio::test]
async fn server_that_stalls_is_critical_and_its_connection_is_closed() {
    for sent in [0, 2] {
        let (port, server) = serve(None, response(200, &["a"]).into_iter().take(sent).collect()).await;
        let probe = http_probe(&format!("http://127.0.0.1:{port}"), None, Some("ready"));
        let short = NetworkProbe { limit: Duration::from_millis(200), ..on_port(port, Some(&probe)) };
        assert_eq!(short.run(END).await.0, Critical);
        // The server has no connection if the time was up before that was open.
        drop(timeout_at(Instant::now() + LIMIT, server).await.unwrap());
    }
}

#[tokio::test]
async fn port_must_take_a_connection() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let port = socket.local_addr().unwrap().port();
    assert_eq!(on_port(port, None).run(END).await.0, Critical);
    let _listener = socket.listen(1).unwrap();
    assert_eq!(on_port(port, None).run(END).await.0, Passed);
}

fn new_ca() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, "Root");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// The chain has a certificate for each year in which one ends.
fn server_config(ca: &CertifiedIssuer<'static, KeyPair>, name: &str, last_years: &[i32]) -> ServerConfig {
    let key = KeyPair::generate().unwrap();
    let certify = |last_year: &i32| {
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(*last_year, 1, 1));
        params.signed_by(&key, ca).unwrap().der().clone()
    };
    let chain = last_years.iter().map(certify).collect();
    let builder = ServerConfig::builder_with_provider(lucia_daemon::tls::crypto_provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    builder.with_single_cert(chain, PrivateKeyDer::try_from(key.serialize_der()).unwrap()).unwrap()
}

#[tokio::test]
async fn certificate_must_be_trusted_and_not_end_soon() {
    let (scratch, mut roots, ca) = (Scratch::new(), SystemRoots::default(), new_ca());
    assert_eq!(roots.tls_config(&scratch.root()).unwrap_err().0, Unknown);
    scratch.put(&ROOTS_FILE[1..], &ca.pem());
    let two_weeks = Duration::from_hours(14 * 24);
    for (server, left, expected) in [
        (server_config(&ca, "127.0.0.1", &[2090]), two_weeks, Passed),
        (server_config(&ca, "127.0.0.1", &[2090]), two_weeks - Duration::from_secs(1), Warning),
        (server_config(&ca, "127.0.0.1", &[2021]), two_weeks, Critical),
        (server_config(&ca, "127.0.0.1", &[2095, 2090]), Duration::from_hours(1), Warning),
        (server_config(&ca, "127.0.0.1", &[2090, 2021]), two_weeks, Passed),
        (server_config(&ca, "127.0.0.1", &[2089, 2095]), two_weeks, Warning),
        (server_config(&ca, "other.test", &[2090]), two_weeks, Critical),
        (server_config(&new_ca(), "127.0.0.1", &[2090]), two_weeks, Critical),
    ] {
        for has_request in [false, true] {
            let (port, task) = serve(Some(server.clone()), response(200, &[])).await;
            let http = has_request.then(|| http_probe(&format!("https://me:s3cret@127.0.0.1:{port}"), None, None));
            let tls = roots.tls_config(&scratch.root()).ok();
            let probe = NetworkProbe { tls, cert_days: Some(14), ..on_port(port, http.as_ref()) };
            let (state, reason) = probe.run(END.minus(left)).await;
            assert_eq!(state, expected, "{reason}");
            let has_credentials = task.await.unwrap().is_some_and(|request| request.contains("authorization"));
            assert_eq!(has_credentials, has_request && expected != Critical);
        }
    }
    std::fs::remove_file(scratch.root().join(ROOTS_FILE)).unwrap();
    assert!(roots.tls_config(&scratch.root()).is_err());
}
