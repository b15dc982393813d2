//! Group H: misbehaving HTTP and TLS clients.

use lucia_proto::base::limits::{BODY_MAX, DISCOVER_BODY_MAX};
use lucia_proto::calls::Endpoint;
use lucia_tests::programs::CONTROLLER_NAME;
use lucia_tests::sim::Dialer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{Stack, open_window, send_raw};

/// Returns each case's name, bytes and expected status.
fn rows(id: &str) -> Vec<(String, Vec<u8>, u16)> {
    let mut rows: Vec<(String, Vec<u8>, u16)> = Vec::new();
    let beat = format!("/api/nodes/{id}/heartbeat");
    let json = "Content-Type: application/json\r\n";
    for (name, headers) in [
        ("CL and TE", "Host: c\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n"),
        ("TE and CL", "Host: c\r\nTransfer-Encoding: chunked\r\nContent-Length: 2\r\n"),
        ("gzip, chunked", "Host: c\r\nTransfer-Encoding: gzip, chunked\r\n"),
        ("two CL", "Host: c\r\nContent-Length: 2\r\nContent-Length: 3\r\n"),
        ("two CL alike", "Host: c\r\nContent-Length: 2\r\nContent-Length: 2\r\n"),
        ("CL +2", "Host: c\r\nContent-Length: +2\r\n"),
        ("CL list", "Host: c\r\nContent-Length: 2, 2\r\n"),
        ("no host", "Content-Length: 2\r\n"),
        ("two hosts", "Host: c\r\nHost: c\r\nContent-Length: 2\r\n"),
        ("host with user", "Host: user@c\r\nContent-Length: 2\r\n"),
        ("bare LF", "Host: c\r\nX: a\nContent-Length: 2\r\n"),
        ("folded", "Host: c\r\nX: a\r\n b\r\nContent-Length: 2\r\n"),
        ("NUL", "Host: c\r\nX: a\0b\r\nContent-Length: 2\r\n"),
        ("8 bit", "Host: c\r\nX: \u{e9}\r\nContent-Length: 2\r\n"),
    ] {
        let text = format!("POST {beat} HTTP/1.1\r\n{json}{headers}\r\n{{}}");
        rows.push((name.to_owned(), text.into_bytes(), 400));
    }
    let elsewhere = format!("GET https://elsewhere.test{beat} HTTP/1.1\r\nHost: {CONTROLLER_NAME}\r\n\r\n");
    rows.push(("absolute".to_owned(), elsewhere.into_bytes(), 400));
    for (path, max) in [(beat.clone(), BODY_MAX), ("/api/boot/discover".to_owned(), DISCOVER_BODY_MAX)] {
        let head = format!("POST {path} HTTP/1.1\r\nHost: c\r\n{json}");
        let by_length = format!("{head}Content-Length: {}\r\n\r\n", max + 1);
        rows.push((format!("{path} by length"), by_length.into_bytes(), 413));
        let chunk = format!("1000\r\n{}\r\n", "a".repeat(0x1000));
        let endless = format!("{head}Transfer-Encoding: chunked\r\n\r\n{}", chunk.repeat(max / 0x1000 + 2));
        rows.push((format!("{path} endless"), endless.into_bytes(), 413));
    }
    let gzip =
        format!("POST {beat} HTTP/1.1\r\nHost: c\r\n{json}Content-Encoding: gzip\r\nContent-Length: 2\r\n\r\n{{}}");
    rows.push(("gzip".to_owned(), gzip.into_bytes(), 415));
    for path in [
        format!("/api/nodes/{}/challenge", id.to_uppercase()),
        format!("/api/nodes/%2e%2e/nodes/{id}/challenge"),
        format!("/api/nodes//{id}/challenge"),
        format!("/api/nodes/{id}%00/challenge"),
        format!("/api/nodes/{id};x/challenge"),
        format!("/api/nodes/{id}/challenge?token=x"),
        "/metrics".to_owned(),
    ] {
        rows.push((path.to_owned(), format!("GET {path} HTTP/1.1\r\nHost: c\r\n\r\n").into_bytes(), 404));
    }
    // Owner calls require a proof.
    rows.push(("/api/host/nodes".to_owned(), b"GET /api/host/nodes HTTP/1.1\r\nHost: c\r\n\r\n".to_vec(), 403));
    rows
}

#[tokio::test]
async fn group_h_is_refused_and_changes_nothing() {
    let mut stack = Stack::up("stack-edge").await;
    // While the window is closed, first-contact bodies are not read.
    open_window(&stack.site);
    let before = stack.files();
    let rows = rows(stack.id().as_str());
    assert!(rows.len() > 25);
    for (name, bytes, status) in rows {
        let received = send_raw(&stack.target, &bytes).await;
        let line = String::from_utf8_lossy(&received[..received.len().min(12)]).into_owned();
        assert_eq!(line, format!("HTTP/1.1 {status}"), "{name}");
    }
    // No proxy is configured, so a forwarded address is just a header.
    let mut stranger = stack.stranger().await;
    let challenge = stranger.challenge(stack.id()).await;
    let proof = stack.prove(stack.key(), &challenge, &stack.beat);
    let call = lucia_proto::node::report::NodeCall { certificate_pem: String::new(), proof };
    let request = hyper::Request::post(Endpoint::Heartbeat.path_for(stack.id()))
        .header("host", CONTROLLER_NAME)
        .header("content-type", "application/json")
        .header("x-forwarded-for", "192.0.2.1")
        .body(http_body_util::Full::new(serde_json::to_vec(&call).unwrap().into()))
        .unwrap();
    let reply = stranger.send(request).await;
    assert_eq!(reply.code(), Some(lucia_proto::base::code::Code::NodeIdentityInvalid), "{reply:?}");
    stack.assert_unchanged(&before);
    stack.assert_node_works().await;
}

#[tokio::test]
async fn group_h_foreign_tls_fails_at_the_handshake() {
    let mut stack = Stack::up("stack-tls").await;
    let before = stack.files();
    let elsewhere = Dialer::new(stack.site.address, "elsewhere.test", &stack.site.root_pem().unwrap()).unwrap();
    assert!(elsewhere.connect_tls().await.is_err(), "another name");
    for version in [1, 2] {
        // A TLS 1.0 or 1.1 ClientHello with one legacy cipher suite.
        let hello = [&[3, version][..], &[7; 32], &[0, 0, 2, 0xc0, 0x09, 1, 0]].concat();
        let length = u8::try_from(hello.len()).unwrap();
        let message = [&[1, 0, 0, length][..], &hello].concat();
        let received = send_plain(&stack.target, &[&[22, 3, 1, 0, length + 4][..], &message].concat()).await;
        assert_eq!(received.first(), Some(&21), "TLS 1.{}: an alert, not {received:?}", version - 1);
    }
    let received = send_plain(&stack.target, b"GET / HTTP/1.1\r\nHost: c\r\n\r\n").await;
    assert!(!received.starts_with(b"HTTP"), "plain HTTP: {received:?}");
    stack.assert_unchanged(&before);
    stack.assert_node_works().await;
}

async fn send_plain(target: &Dialer, bytes: &[u8]) -> Vec<u8> {
    let mut stream = target.dial().await.unwrap();
    stream.write_all(bytes).await.unwrap();
    let mut received = Vec::new();
    let _ = tokio::time::timeout(std::time::Duration::from_secs(10), stream.read_to_end(&mut received)).await;
    received
}
