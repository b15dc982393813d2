//! What a request's head decides before its body is read, and how many bytes of bodies are held at once.

use std::io::{Read, Write};

use lucia_controller::http::Timeouts;
use lucia_proto::base::limits::{BODY_MAX, DISCOVER_BODY_MAX};

use crate::machine::Machine;
use crate::observe::{METRICS, get, series_value};
use crate::site::{Site, Tls, exchange, is_closed, read_response, request};
use crate::slow::wait_until;

const ID: &str = "0123456789abcdef0123456789abcdef";
const JSON: (&str, &str) = ("Content-Type", "application/json");

/// A head that announces a body of `length` bytes.
fn head(path: &str, length: usize, more: &[(&str, &str)]) -> Vec<u8> {
    let length = length.to_string();
    request("POST", path, &[&[JSON, ("Content-Length", &length)], more].concat(), "")
}

/// Sends a head without its body, checks that the connection closes, and returns the answer.
#[track_caller]
fn send_refused_head(site: &Site, head: &[u8]) -> (u16, String) {
    let mut stream = site.tls();
    let answer = exchange(&mut stream, head).unwrap();
    assert!(is_closed(&mut stream), "{answer:?}");
    (answer.status, answer.code())
}

/// Opens a connection on which the controller has agreed to receive the body.
fn begin_upload(site: &Site, path: &str, length: usize) -> Result<Tls, (u16, String)> {
    begin_upload_on(site.tls(), path, length)
}

fn begin_upload_on<S: Read + Write>(mut stream: S, path: &str, length: usize) -> Result<S, (u16, String)> {
    stream.write_all(&head(path, length, &[("Expect", "100-continue")])).unwrap();
    let mut received = [0; 25];
    stream.read_exact(&mut received).unwrap();
    if received.starts_with(b"HTTP/1.1 100 Continue\r\n\r\n") {
        return Ok(stream);
    }
    let answer = read_response(&mut std::io::Cursor::new(received).chain(&mut stream)).unwrap();
    Err((answer.status, answer.code()))
}

#[test]
fn head_refusals_come_before_the_body_is_read() {
    let settings = "trusted-proxies = [\"127.0.0.1\"]\nlimits = { devices = 1, tasks = 1 }\n";
    let site = Site::with_settings(settings, Timeouts::default());
    let discover = head("/api/boot/discover", DISCOVER_BODY_MAX, &[]);
    assert_eq!(send_refused_head(&site, &discover), (409, "admission_closed".to_owned()));
    let chunked = request("POST", "/api/boot/discover", &[JSON, ("Transfer-Encoding", "chunked")], "");
    assert_eq!(send_refused_head(&site, &chunked), (409, "admission_closed".to_owned()));
    site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#);
    for (path, length, want) in [
        ("/api/host/orders", BODY_MAX, (403, "actor_required")),
        ("/api/host/onboarding/window", 100, (403, "actor_required")),
        ("/api/boot/discover", DISCOVER_BODY_MAX + 1, (413, "body_too_large")),
        ("/api/boot/nothing", 100, (404, "not_found")),
        ("/api/boot/challenge", 100, (405, "method_not_allowed")),
    ] {
        assert_eq!(send_refused_head(&site, &head(path, length, &[])), (want.0, want.1.to_owned()), "{path}");
    }
    // A machine elsewhere takes the only row, so no other can appear and only that one can return.
    assert_eq!(Machine::new(1).discover(&site).status, 200);
    let elsewhere = head("/api/boot/discover", DISCOVER_BODY_MAX, &[("X-Forwarded-For", "10.0.0.9")]);
    assert_eq!(send_refused_head(&site, &elsewhere), (503, "registry_full".to_owned()));
    assert!(begin_upload(&site, "/api/boot/discover", DISCOVER_BODY_MAX).is_ok(), "its own address may come again");
}

#[test]
fn refusal_reaches_a_client_that_cannot_finish_its_body() {
    let site = Site::new();
    let answer = site.send(&request("POST", "/api/host/orders", &[], &" ".repeat(16 << 20)));
    assert_eq!(answer.status, 413, "{answer:?}");
}

/// Sends all but the last byte of `count` bodies, then finishes each, and returns the statuses.
fn upload_at_once<S: Read + Write>(connect: impl Fn() -> S, path: &str, length: usize, count: usize) -> Vec<u16> {
    let start = |_| {
        let mut stream = begin_upload_on(connect(), path, length).unwrap();
        let _ = stream.write_all(&vec![b' '; length - 1]).and_then(|()| stream.flush());
        stream
    };
    let finish = |mut stream: S| {
        let _ = stream.write_all(b" ").and_then(|()| stream.flush());
        read_response(&mut stream).map_or(0, |answer| answer.status)
    };
    (0..count).map(start).collect::<Vec<_>>().into_iter().map(finish).collect()
}

#[test]
fn bodies_in_flight_are_bounded_but_heads_are_free() {
    let site = Site::new();
    site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#);
    let _heads: Vec<_> =
        (0..16).map(|_| begin_upload(&site, "/api/boot/discover", DISCOVER_BODY_MAX).unwrap()).collect();
    // 400 means that the whole body was read.
    let strangers = upload_at_once(|| site.tls(), "/api/boot/discover", DISCOVER_BODY_MAX, 16);
    assert_eq!((strangers[0] == 400, strangers[15]), (false, 400), "the oldest gives way: {strangers:?}");
    let operators = upload_at_once(|| site.operator(), "/api/host/orders", BODY_MAX, 48);
    assert!(operators[0] == 400 && operators.contains(&429), "{operators:?}");
    assert_eq!(upload_at_once(|| site.operator(), "/api/host/orders", BODY_MAX, 2), [400; 2], "bytes are released");
}

#[test]
fn hyper_refusals_use_our_format_and_are_counted() {
    let site = Site::with_settings(METRICS, Timeouts::default());
    let many: Vec<(String, String)> = (0..150).map(|n| (format!("X-{n}"), "a".to_owned())).collect();
    let many: Vec<(&str, &str)> = many.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
    let path = format!("/api/nodes/{ID}/challenge");
    for (bytes, status, code) in [
        (request("GET", &path, &many, ""), 431, "headers_too_large"),
        (b"GET /a\"b HTTP/1.1\r\nHost: c\r\nBad Name: x\r\n\r\n".to_vec(), 400, "invalid_request"),
        (b"G@T / HTTP/1.1\r\nHost: c\r\n\r\n".to_vec(), 400, "invalid_request"),
        (b"GET / HTTP/9.9\r\nHost: c\r\n\r\n".to_vec(), 400, "invalid_request"),
    ] {
        let mut stream = site.tls();
        let shown = String::from_utf8_lossy(&bytes).into_owned();
        let answer = exchange(&mut stream, &bytes).unwrap();
        assert_eq!((answer.status, answer.code()), (status, code.to_owned()), "{shown:?}");
        for (name, value) in
            [("content-type", "application/json"), ("cache-control", "no-store"), ("connection", "close")]
        {
            assert_eq!(answer.header(name), Some(value), "{shown:?}");
        }
        assert!(is_closed(&mut stream), "{shown:?}");
    }
    // A refusal is counted when its connection has ended, which the client can see first.
    for (code, count) in [("headers_too_large", 1.0), ("invalid_request", 3.0)] {
        let series = format!("lucia_controller_refusals_total{{code=\"{code}\"}}");
        wait_until(&series, || series_value(&get(&site, "/metrics").body, &series) == Some(count));
    }
}
