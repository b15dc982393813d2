//! Metrics and health from outside: on their own port, numbers only, and bounded like every other connection.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use lucia_controller::http::Timeouts;

use crate::machine::Machine;
use crate::site::{RawResponse, Site, exchange, is_closed, read_response, request, until_closed};
use crate::slow::wait_until;

pub(crate) const METRICS: &str = "[metrics]\nlisten = \"127.0.0.1:0\"\n";

fn dial(site: &Site) -> TcpStream {
    let stream = TcpStream::connect(site.metrics.unwrap()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream
}

pub(crate) fn get(site: &Site, path: &str) -> RawResponse {
    // This is not the described interface, whatever the path.
    let mut stream = dial(site);
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1:9464\r\n\r\n").as_bytes()).unwrap();
    read_response(&mut stream).unwrap()
}

pub(crate) fn series_value(page: &str, series: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[test]
fn metrics_count_what_happens_and_name_nobody() {
    let site = Site::with_settings(METRICS, Timeouts::default());
    let node = Machine::managed(&site, 1);
    node.heartbeat(&site);
    let strange = request("GET", "/api/nodes/nobody/challenge", &[], "");
    assert_eq!(site.send(&strange).status, 404);
    // A page is at most a second old.
    wait_until("the page", || {
        series_value(&get(&site, "/metrics").body, "lucia_controller_nodes{state=\"online\"}") == Some(1.0)
    });
    let answer = get(&site, "/metrics");
    assert_eq!((answer.status, answer.header("content-type")), (200, Some("text/plain; version=0.0.4; charset=utf-8")));
    let page = answer.body;
    assert!(series_value(&page, "lucia_controller_heartbeats_total").unwrap() >= 2.0, "{page}");
    assert_eq!(series_value(&page, "lucia_controller_refusals_total{code=\"not_found\"}"), Some(1.0), "{page}");
    assert_eq!(series_value(&page, "lucia_controller_devices{phase=\"managed\"}"), Some(1.0), "{page}");
    assert_eq!(series_value(&page, "lucia_controller_ready"), Some(1.0), "{page}");
    // Counters start with the process. The journal's generation is a separate number.
    let writes = series_value(&page, "lucia_controller_journal_writes_total").unwrap();
    let generation = series_value(&page, "lucia_controller_journal_generation").unwrap();
    assert!(writes >= 1.0 && generation >= writes, "{page}");
    for secret in [node.id().as_str(), "192.0.2.", "n1", "BEGIN"] {
        assert!(!page.contains(secret), "{secret}");
    }
    // As many series as before the first node.
    let empty = get(&Site::with_settings(METRICS, Timeouts::default()), "/metrics").body;
    assert_eq!(page.lines().count(), empty.lines().count());
    // Neither port serves the other's paths.
    assert_eq!(site.send(&request("GET", "/metrics", &[], "")).status, 404);
    assert_eq!(get(&site, "/api/host/status").status, 404);
    assert!(Site::new().metrics.is_none(), "off unless asked for");
}

#[test]
fn liveness_is_immediate_readiness_needs_worker_and_certificate() {
    let site = Site::with_settings(METRICS, Timeouts::default());
    assert_eq!(
        (get(&site, "/health/live").status, get(&site, "/health/live").body.as_str()),
        (200, r#"{"live":true}"#)
    );
    wait_until("readiness", || get(&site, "/health/ready").status == 200);
    std::fs::remove_file(site.file("nodes/enrollment-responses/enrollment-worker.json")).unwrap();
    wait_until("the worker's absence", || get(&site, "/health/ready").status == 503);
    let answer = get(&site, "/health/ready");
    assert_eq!(answer.body, r#"{"ready":false,"journal":true,"worker":false,"certificate":true}"#);
    site.write_worker_status();
    wait_until("readiness", || get(&site, "/health/ready").status == 200);
}

#[test]
fn metrics_port_enforces_the_same_limits() {
    let site = Site::with_settings(METRICS, crate::slow::short_timeouts());
    for (bytes, status) in [
        ("GET /metrics HTTP/1.1\r\n\r\n", 400),
        ("GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nHost: 127.0.0.1\r\n\r\n", 400),
        ("GET /metrics HTTP/1.1\r\nHost: evil.example\r\n\r\n", 421),
        ("POST /metrics HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n", 405),
        ("GET /metrics HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n", 413),
    ] {
        let mut stream = dial(&site);
        assert_eq!(exchange(&mut stream, bytes.as_bytes()).unwrap().status, status, "{bytes:?}");
        assert!(is_closed(&mut stream), "{bytes:?}");
    }
    // A client that sends nothing, or half a request, is disconnected.
    let mut half = dial(&site);
    half.write_all(b"GET /metr").unwrap();
    assert!(matches!(half.read(&mut [0; 64]), Ok(0) | Err(_)));
    let mut silent = dial(&site);
    assert!(is_closed(&mut silent));
}

/// A client that holds every slot blocks no one else, even with very long timeouts.
#[test]
fn idle_connections_cannot_block_scrapers() {
    let site = Site::with_settings(METRICS, Timeouts { head: Duration::from_secs(600), ..Timeouts::default() });
    let mut streams: Vec<_> = (0..40).map(|_| dial(&site)).collect();
    for _ in 0..3 {
        assert_eq!(get(&site, "/health/live").status, 200);
    }
    // The oldest was evicted, and the newest was not.
    until_closed(&mut streams[0]);
    let request = b"GET /health/live HTTP/1.1\r\nHost: localhost\r\n\r\n";
    assert_eq!(exchange(streams.last_mut().unwrap(), request).unwrap().status, 200);
}
