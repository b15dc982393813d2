//! Slow callers and shutdown, with deadlines shortened for testing.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use lucia_controller::http::Timeouts;
use lucia_people::api::host_api::EventsView;
use tokio::time::Instant;

use crate::site::{Site, Tls, exchange, is_closed, read_response, request, until_closed};

const ID: &str = "0123456789abcdef0123456789abcdef";

/// Waits until `condition` holds, or fails with `what`.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "spinning would take a core from what is awaited")]
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let until = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < until, "{what} did not come about");
        std::thread::sleep(Duration::from_millis(1));
    }
}

pub(crate) fn short_timeouts() -> Timeouts {
    // Prompt clients must meet these too, on a busy machine.
    let [handshake, head, request, idle, drain] = [1000, 1200, 1500, 2400, 800].map(Duration::from_millis);
    Timeouts { handshake, head, request, idle, drain }
}

/// How long the peer takes to close the connection, including `connect`, during which its deadline starts.
fn time_until_closed<S: std::io::Read>(connect: impl FnOnce() -> S) -> Duration {
    let start = Instant::now();
    until_closed(&mut connect());
    start.elapsed()
}

#[test]
fn slow_clients_are_disconnected() {
    let limits = short_timeouts();
    let slack = Duration::from_secs(5);
    let site = Site::with_settings("", limits);
    let before = site.journal();
    let path = format!("/api/nodes/{ID}/heartbeat");

    let took = time_until_closed(|| site.connect_plain().unwrap());
    assert!(took >= limits.handshake / 2 && took < slack, "no handshake: {took:?}");

    let took = time_until_closed(|| site.tls());
    assert!(took >= limits.head / 2 && took < slack, "no request: {took:?}");

    // Trickling bytes does not extend the head timeout.
    let start = Instant::now();
    let mut drip = site.tls();
    let head = format!("GET {path} HTTP/1.1\r\nHost: c\r\nX: {}", "a".repeat(4000));
    for byte in head.bytes() {
        if drip.write_all(&[byte]).and_then(|()| drip.flush()).is_err() || start.elapsed() > slack {
            break;
        }
        std::thread::park_timeout(Duration::from_millis(20));
    }
    let took = start.elapsed();
    assert!(took >= limits.head / 2 && took < slack, "a dripping head: {took:?}");

    let mut body = site.tls();
    body.write_all(&request("POST", &path, &[("Content-Type", "application/json"), ("Content-Length", "100")], ""))
        .unwrap();
    body.write_all(b"{").unwrap();
    let late = read_response(&mut body).unwrap();
    assert_eq!((late.status, late.code().as_str()), (408, "request_timeout"));
    assert!(is_closed(&mut body));

    // The idle timeout is longer than the head timeout.
    let mut idle = site.tls();
    let one = request("GET", &format!("/api/nodes/{ID}/challenge"), &[], "");
    assert_eq!(exchange(&mut idle, &one).unwrap().status, 200);
    let took = time_until_closed(|| idle);
    assert!(took > limits.head && took < slack, "idle: {took:?}");
    assert_eq!(site.journal(), before);
    assert_eq!(site.send(&one).status, 200);
}

#[test]
fn long_poll_outlives_deadlines_until_event_or_stop() {
    let mut site = Site::with_settings("", short_timeouts());
    let last = site.operator_call("GET", "/api/host/events", "").read::<EventsView>().last_sequence;
    let mut waiting = site.operator();
    waiting.write_all(&request("GET", &format!("/api/host/events?after={last}&wait=25"), &[], "")).unwrap();
    waiting.set_read_timeout(Some(short_timeouts().idle * 2)).unwrap();
    let silent = waiting.read(&mut [0; 1]).unwrap_err();
    assert!(matches!(silent.kind(), std::io::ErrorKind::WouldBlock | std::io::ErrorKind::TimedOut), "{silent}");
    waiting.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#);
    let view: EventsView = read_response(&mut waiting).unwrap().read();
    assert_eq!(view.events.iter().map(|event| event.sequence).collect::<Vec<_>>(), [last + 1]);

    let mut waiting = site.operator();
    waiting.write_all(&request("GET", &format!("/api/host/events?after={}&wait=25", last + 1), &[], "")).unwrap();
    // The call is known to be in progress once a later call on the same listener has been answered.
    assert_eq!(site.operator_call("GET", "/api/host/nodes", "").status, 200);
    site.request_stop();
    // The stop ends the wait with a complete, empty answer. A dropped connection would have none.
    let view: EventsView = read_response(&mut waiting).expect("an answer at the stop").read();
    assert_eq!((view.events.len(), view.last_sequence), (0, last + 1));
    site.stop();
}

/// A call whose body has not come yet.
fn begin_call(site: &Site) -> Tls {
    let mut stream = site.tls();
    let path = format!("/api/nodes/{ID}/heartbeat");
    let length = [("Content-Type", "application/json"), ("Content-Length", "2")];
    stream.write_all(&request("POST", &path, &length, "")).unwrap();
    stream
}

#[test]
fn stop_finishes_current_calls_and_refuses_new_ones() {
    // Only the stop may end these calls, however busy this machine is.
    let patient = Duration::from_secs(20);
    let limits = Timeouts { handshake: patient, head: patient, request: patient, idle: patient, drain: patient };
    let mut site = Site::with_settings("", limits);
    let mut calls: Vec<_> = (0..40).map(|_| begin_call(&site)).collect();
    assert_eq!(site.send(&request("GET", &format!("/api/nodes/{ID}/challenge"), &[], "")).status, 200);
    site.request_stop();
    wait_until("the port closes", || TcpStream::connect(site.address).is_err());
    // One after the other, so that the last of them has waited for a while.
    for stream in &mut calls {
        stream.write_all(b"{}").unwrap();
        let answer = read_response(stream).expect("the answer to a call in progress");
        assert_eq!((answer.status, answer.header("connection")), (400, Some("close")));
        assert!(is_closed(stream));
    }
    site.stop();
}

#[test]
fn stuck_call_delays_stop_only_until_drain_timeout() {
    let limits = Timeouts { request: Duration::from_secs(3600), drain: short_timeouts().drain, ..Timeouts::default() };
    let mut site = Site::with_settings("", limits);
    let mut stream = begin_call(&site);
    assert_eq!(site.send(&request("GET", &format!("/api/nodes/{ID}/challenge"), &[], "")).status, 200);
    site.stop();
    assert!(read_response(&mut stream).is_none());
}
