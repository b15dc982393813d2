//! Hostile HTTP as raw bytes. After each row the journal is unchanged and a valid request succeeds.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use lucia_controller::http::Timeouts;
use lucia_proto::base::limits::{BODY_MAX, DISCOVER_BODY_MAX};
use lucia_proto::calls::Endpoint;

use crate::machine::Machine;
use crate::site::{NAME, Site, exchange, is_closed, read_response, request};

const ID: &str = "0123456789abcdef0123456789abcdef";

/// A request that must be refused with `status`, and end its connection.
#[track_caller]
fn assert_refused(site: &Site, bytes: &[u8], status: u16) {
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(200)]).into_owned();
    let before = site.journal();
    let mut stream = site.tls();
    let answer = exchange(&mut stream, bytes).unwrap_or_else(|| panic!("no answer to {shown:?}"));
    assert_eq!(answer.status, status, "{shown:?} {answer:?}");
    assert!(is_closed(&mut stream), "{shown:?} leaves its connection open");
    assert_eq!(site.journal(), before, "{shown:?}");
    assert_eq!(site.send(&request("GET", &format!("/api/nodes/{ID}/challenge"), &[], "")).status, 200, "{shown:?}");
}

#[test]
fn ambiguous_head_is_refused() {
    let site = Site::new();
    let path = format!("/api/nodes/{ID}/heartbeat");
    for headers in [
        "Host: c\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n",
        "Host: c\r\nTransfer-Encoding: chunked\r\nContent-Length: 2\r\n",
        "Host: c\r\nTransfer-Encoding: gzip, chunked\r\n",
        "Host: c\r\nTransfer-Encoding: identity\r\nContent-Length: 2\r\n",
        "Host: c\r\nContent-Length: 2\r\nContent-Length: 2\r\n",
        "Host: c\r\nContent-Length: 2\r\nContent-Length: 3\r\n",
        "Host: c\r\nContent-Length: +2\r\n",
        "Host: c\r\nContent-Length: 2, 2\r\n",
        "Host: c\r\nContent-Length : 2\r\n",
        "Content-Length: 2\r\n",
        "Host: c\r\nHost: c\r\nContent-Length: 2\r\n",
        "Host: user@c\r\nContent-Length: 2\r\n",
        "Host: a, b\r\nContent-Length: 2\r\n",
        "Host: c\r\nX: a\nContent-Length: 2\r\n",
        "Host: c\r\nX: a\r\n b\r\nContent-Length: 2\r\n",
        "Host: c\r\nX: a\0b\r\nContent-Length: 2\r\n",
        "Host: c\r\nX: \u{e9}\r\nContent-Length: 2\r\n",
    ] {
        assert_refused(
            &site,
            format!("POST {path} HTTP/1.1\r\nContent-Type: application/json\r\n{headers}\r\n{{}}").as_bytes(),
            400,
        );
    }
    for line in [
        format!("GET https://elsewhere.test{path} HTTP/1.1"),
        format!("GET http://{NAME}/api/nodes/{ID}/challenge HTTP/1.1"),
        format!("GET /api/nodes/{ID}/challenge HTTP/1.0"),
        "CONNECT elsewhere.test:443 HTTP/1.1".to_owned(),
        "OPTIONS * HTTP/1.1".to_owned(),
    ] {
        let status = if line.starts_with("OPTIONS") { 404 } else { 400 };
        assert_refused(&site, format!("{line}\r\nHost: {NAME}\r\n\r\n").as_bytes(), status);
    }
}

#[test]
fn body_is_capped_never_decompressed() {
    let site = Site::new();
    // While the window is closed, the body of a first contact is never read.
    site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#);
    let json = ("Content-Type", "application/json");
    for (path, max) in [
        (format!("/api/nodes/{ID}/heartbeat"), BODY_MAX),
        (format!("/api/boot/devices/{ID}/grant"), BODY_MAX),
        ("/api/boot/discover".to_owned(), DISCOVER_BODY_MAX),
    ] {
        // Refused on its length alone, before any of it is sent.
        let length = (max + 1).to_string();
        assert_refused(&site, &request("POST", &path, &[json, ("Content-Length", &length)], ""), 413);
        // An endless chunked body is refused when it passes the limit.
        let mut endless = request("POST", &path, &[json, ("Transfer-Encoding", "chunked")], "");
        let chunk = format!("1000\r\n{}\r\n", "a".repeat(0x1000));
        (0..max / 0x1000 + 1).for_each(|_| endless.extend_from_slice(chunk.as_bytes()));
        assert_refused(&site, &endless, 413);
    }
    let path = format!("/api/nodes/{ID}/heartbeat");
    assert_refused(&site, &request("POST", &path, &[("Content-Encoding", "gzip")], "{}"), 415);
    assert_refused(&site, &request("POST", &path, &[("Content-Type", "text/plain"), ("Content-Length", "2")], ""), 415);
    assert_refused(&site, &request("GET", &format!("/api/nodes/{ID}/challenge"), &[], "{}"), 413);
    let many: Vec<(String, String)> = (0..150).map(|n| (format!("X-{n}"), "a".to_owned())).collect();
    let many: Vec<(&str, &str)> = many.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    assert_refused(&site, &request("GET", &format!("/api/nodes/{ID}/challenge"), &many, ""), 431);
    // Past the limit the server does not wait for the end: we get hyper's answer, or a reset while still sending.
    let mut stream = site.tls();
    let long = request("GET", "/", &[("X", &"a".repeat(500_000))], "");
    assert!(exchange(&mut stream, &long).is_none_or(|answer| answer.status == 431));
}

#[test]
fn alternative_path_spelling_looks_unknown() {
    let site = Site::new();
    let unknown = site.send(&request("GET", "/api/nodes/nothing", &[], ""));
    assert_eq!((unknown.status, unknown.code().as_str()), (404, "not_found"));
    for path in [
        "/api/nodes/0123456789ABCDEF0123456789ABCDEF/challenge".to_owned(),
        format!("/api/nodes/%2e%2e/nodes/{ID}/challenge"),
        format!("/api/nodes//{ID}/challenge"),
        format!("/api/nodes/{ID}%00/challenge"),
        format!("/api/nodes/{ID};x/challenge"),
        format!("/api/nodes/{ID}/challenge/"),
        format!("/api/nodes/{ID}/challenge?token=x"),
        format!("/api/nodes/{ID}/challenge?"),
    ] {
        assert_refused(&site, &request("GET", &path, &[], ""), 404);
        let answer = site.send(&request("GET", &path, &[], ""));
        assert_eq!(answer.body, unknown.body, "{path}");
    }
    let other = site.send(&request("DELETE", &format!("/api/nodes/{ID}/challenge"), &[], ""));
    assert_eq!((other.status, other.header("allow")), (405, Some("GET")));
}

#[test]
fn forwarded_address_needs_a_trusted_proxy() {
    // The challenge is bound to the requesting address, so an accepted proof shows which address was used.
    let forwarded = |site: &Site, asks: &str, answers: &str| {
        let machine = Machine::new(1);
        let path = Endpoint::NodeChallenge.path_for(machine.id());
        let challenge = site.send(&request("GET", &path, &[("X-Forwarded-For", asks)], "")).read();
        let proof =
            lucia_proto::node::report::Proof::sign(&machine.heartbeat_report(), &challenge, &machine.node.key).unwrap();
        let call = lucia_proto::node::report::NodeCall { certificate_pem: String::new(), proof };
        let body = lucia_proto::base::json::to_string(&call).unwrap();
        let path = Endpoint::Heartbeat.path_for(machine.id());
        site.send(&request("POST", &path, &[("X-Forwarded-For", answers)], &body)).code()
    };
    let direct = Site::new();
    assert_eq!(forwarded(&direct, "10.1.1.1", "10.2.2.2"), "node_identity_invalid", "the peer's own address is used");
    let proxied = Site::with_settings("trusted-proxies = [\"127.0.0.1\"]\n", Timeouts::default());
    assert_eq!(forwarded(&proxied, "10.1.1.1", "10.1.1.1"), "node_identity_invalid");
    assert_eq!(forwarded(&proxied, "10.1.1.1", "10.2.2.2"), "challenge_refused");
    assert_eq!(forwarded(&proxied, "10.9.9.9, 10.1.1.1", "10.1.1.1"), "node_identity_invalid", "from the right");
    assert_eq!(forwarded(&proxied, "10.1.1.1", "::ffff:10.1.1.1"), "node_identity_invalid", "mapped is the same");
    let path = format!("/api/nodes/{ID}/challenge");
    let ask = |from| proxied.send(&request("GET", &path, &[("X-Forwarded-For", from)], "")).code();
    assert_eq!(ask("garbage"), "invalid_request");
    assert_eq!(ask("192.0.2.1"), "network_not_allowed");
    assert_eq!(ask("10.0.0.1, 192.0.2.1"), "network_not_allowed");
}

#[test]
fn requires_modern_tls_our_name_and_http1() {
    let site = Site::new();
    assert_eq!(site.tls().protocol().as_deref(), Some(&b"http/1.1"[..]));
    assert!(site.dial("elsewhere.test").is_err(), "another name gets an alert");
    for version in [1, 2] {
        // A TLS 1.0 or 1.1 ClientHello with one cipher suite of that era.
        let hello = [&[3, version][..], &[7; 32], &[0, 0, 2, 0xc0, 0x09, 1, 0]].concat();
        let length = u8::try_from(hello.len()).unwrap();
        let message = [&[1, 0, 0, length][..], &hello].concat();
        let record = [&[22, 3, 1, 0, length + 4][..], &message].concat();
        let mut stream = site.connect_plain().unwrap();
        stream.write_all(&record).unwrap();
        let mut received = Vec::new();
        let _ = stream.read_to_end(&mut received);
        assert_eq!(received.first(), Some(&21), "an alert, not {received:?}");
    }
    let mut plain = site.connect_plain().unwrap();
    plain.write_all(&request("GET", "/", &[], "")).unwrap();
    assert!(read_response(&mut read_raw_reply(plain)).is_none(), "plain HTTP gets no HTTP");
    assert_eq!(site.send(&request("GET", &format!("/api/nodes/{ID}/challenge"), &[], "")).status, 200);
}

/// With a slower group, a large fleet needs minutes to return after a restart.
#[test]
fn our_programs_agree_on_x25519_at_once() {
    let (group, kind) = Site::new().tls().key_exchange();
    assert_eq!((group, kind), (rustls::NamedGroup::X25519, rustls::HandshakeKind::Full));
}

/// Returns a TLS listener's reply to plain text, which must not look like HTTP.
fn read_raw_reply(mut stream: TcpStream) -> std::io::Cursor<Vec<u8>> {
    let mut received = Vec::new();
    let _ = stream.read_to_end(&mut received);
    std::io::Cursor::new(received)
}

#[test]
fn one_source_has_its_own_limit() {
    let site = Site::with_settings("connections = { max = 64, per-source = 4, reserved = 16 }\n", Timeouts::default());
    let mut streams: Vec<_> = (0..4).map(|_| site.tls()).collect();
    // A fifth is turned away until the oldest has had its moment to authenticate, and then takes its place.
    crate::slow::wait_until("room for a fifth", || site.dial(NAME).map(|stream| streams.push(stream)).is_ok());
    assert!(is_closed(&mut streams.remove(0)));
    let path = format!("/api/nodes/{ID}/challenge");
    for stream in &mut streams {
        assert_eq!(exchange(stream, &request("GET", &path, &[], "")).unwrap().status, 200);
    }
}

#[test]
fn rate_limited_calls_are_refused_before_the_body() {
    let site = Site::with_settings("connections = { max = 64, per-source = 4, reserved = 16 }\n", Timeouts::default());
    let mut statuses = Vec::new();
    let mut last = None;
    // A burst of sixteen, including the connection itself. The rate refills a few more meanwhile.
    let mut stream = site.tls();
    for _ in 0..200 {
        let Some(answer) = exchange(&mut stream, &request("POST", "/api/boot/discover", &[], "{}")) else { break };
        statuses.push(answer.status);
        if answer.status == 429 {
            last = Some(answer);
            break;
        }
    }
    let last = last.unwrap_or_else(|| panic!("none of {} was refused", statuses.len()));
    assert!(statuses.len() >= 16, "{statuses:?}");
    assert_eq!(last.code(), "too_many_requests");
    assert_eq!((last.header("retry-after"), last.header("connection")), (Some("1"), Some("close")));
    assert!(is_closed(&mut stream));
}

#[test]
fn pipelined_request_is_not_read() {
    let site = Site::new();
    let one = request("GET", &format!("/api/nodes/{ID}/challenge"), &[], "");
    let mut stream = site.tls();
    let first = exchange(&mut stream, &[one.clone(), one.clone()].concat()).unwrap();
    assert_eq!((first.status, first.header("connection")), (200, Some("close")));
    assert!(is_closed(&mut stream));
    // A node makes its calls one after another, over one connection.
    let mut stream = site.tls();
    for _ in 0..3 {
        assert_eq!(exchange(&mut stream, &one).unwrap().status, 200);
    }
}
