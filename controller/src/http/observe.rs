//! The metrics and health port: plain HTTP on loopback, with three read-only paths.
//!
//! It uses the same stream, head scan and deadlines as every other connection. The page is rendered at most once a
//! second, so that a local scraper cannot starve heartbeats.

use std::sync::Arc;

use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode, Version};
use http_body_util::Full;
use hyper::body::Bytes;
use tokio::time::{Duration, Instant, timeout};

use super::answer::response_with_common_headers;
use super::checks::is_valid_host;
use super::state::{AppState, CachedReadings, run_blocking};
use super::wire::body::ResponseBody;
use super::wire::head::Framing;
use super::wire::pace::{ConnectionDeadlines, RequestArrival};
use crate::metrics::{self, CONTENT_TYPE, Readiness};

/// How long readings are cached.
const CACHE_LIFETIME: Duration = Duration::from_secs(1);
/// How long a request waits for readings that are blocked on the disk before it reports not ready.
const READING_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn handle_monitoring_request(
    state: &AppState,
    pace: &ConnectionDeadlines,
    arrival: RequestArrival,
    head: &Parts,
) -> Response<ResponseBody> {
    let answer = match find_route(arrival.verdict, head) {
        Err(status) => Err(status),
        Ok(ObserverRoute::Live) => Ok((StatusCode::OK, "application/json", Bytes::from_static(b"{\"live\":true}"))),
        Ok(page) => match state.cached_metrics_and_readiness().await {
            None => Err(StatusCode::SERVICE_UNAVAILABLE),
            Some((metrics, _)) if page == ObserverRoute::Metrics => Ok((StatusCode::OK, CONTENT_TYPE, metrics)),
            Some((_, health)) => {
                let status = if health.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
                Ok((status, "application/json", Bytes::from(health.to_json())))
            }
        },
    };
    let close = pace.begin_response(answer.is_err());
    let (status, kind, body) = answer.unwrap_or_else(|status| (status, CONTENT_TYPE, Bytes::new()));
    let mut response = response_with_common_headers(status, kind, ResponseBody::Buffered(Full::new(body)));
    let headers = response.headers_mut();
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(header::ALLOW, HeaderValue::from_static("GET"));
    }
    if close {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ObserverRoute {
    Metrics,
    Live,
    Ready,
}

fn find_route(framing: Framing, head: &Parts) -> Result<ObserverRoute, StatusCode> {
    match framing {
        Framing::Bad(_) => return Err(StatusCode::BAD_REQUEST),
        Framing::Length(0) => {}
        Framing::Length(_) | Framing::Chunked => return Err(StatusCode::PAYLOAD_TOO_LARGE),
    }
    if head.version != Version::HTTP_11 || head.uri.authority().is_some() || head.uri.scheme().is_some() {
        return Err(StatusCode::BAD_REQUEST);
    }
    if !head.headers.get(header::HOST).is_some_and(|host| is_loopback_host(host.as_bytes())) {
        return Err(StatusCode::MISDIRECTED_REQUEST);
    }
    let page = match (head.uri.path(), head.uri.query()) {
        ("/metrics", None) => ObserverRoute::Metrics,
        ("/health/live", None) => ObserverRoute::Live,
        ("/health/ready", None) => ObserverRoute::Ready,
        _ => return Err(StatusCode::NOT_FOUND),
    };
    if head.method == Method::GET { Ok(page) } else { Err(StatusCode::METHOD_NOT_ALLOWED) }
}

/// Whether the Host header names this machine. This defeats DNS rebinding in a local browser.
fn is_loopback_host(host: &[u8]) -> bool {
    let Some(text) = is_valid_host(host).then(|| std::str::from_utf8(host).ok()).flatten() else { return false };
    let name = match text.rsplit_once(':') {
        Some((name, port)) if !text.ends_with(']') && port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => text,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.to_canonical().is_loopback())
}

impl AppState {
    /// Returns readings from the last second, or `None` while the disk or a lock blocks them.
    async fn cached_metrics_and_readiness(&self) -> Option<(Bytes, Readiness)> {
        // Concurrent requests wait for the reading in progress.
        let mut last = timeout(READING_TIMEOUT, Arc::clone(&self.shared.observed).lock_owned()).await.ok()?;
        if let Some(CachedReadings { read_at, metrics, health }) = last.as_ref()
            && read_at.elapsed() < CACHE_LIFETIME
        {
            return Some((metrics.clone(), *health));
        }
        let state = self.clone();
        // A separate task, so that a request that times out does not allow a second concurrent reading.
        let reading_task = tokio::spawn(async move {
            let readings =
                run_blocking(&state, |controller| Ok((controller.collect_metrics(), controller.clock.now()))).await;
            let (readings, now) = readings.ok()?;
            let seen = metrics::MetricsInput {
                readings: &readings,
                refusals: &state.shared.refusals.totals_by_code(),
                connections: state.shared.gate.connection_counts(),
                started_at: state.shared.started_at,
                certificate_until: state.shared.certificate.not_after(),
                now,
            };
            let (page, health) = (Bytes::from(metrics::render_prometheus_text(&seen)), seen.readiness());
            *last = Some(CachedReadings { read_at: Instant::now(), metrics: page.clone(), health });
            Some((page, health))
        });
        timeout(READING_TIMEOUT, reading_task).await.ok()?.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::wire::head::BadHead;

    #[test]
    fn only_loopback_host_header_is_accepted() {
        for host in ["127.0.0.1:9464", "127.0.0.1", "localhost", "LocalHost:9464", "[::1]:9464", "[::1]", "127.1.2.3:1"]
        {
            assert!(is_loopback_host(host.as_bytes()), "{host}");
        }
        for host in
            ["", "evil.example", "127.0.0.1.evil.example:9464", "10.0.0.1:9464", "localhost.evil:1", "a@localhost"]
        {
            assert!(!is_loopback_host(host.as_bytes()), "{host}");
        }
    }

    #[test]
    fn only_get_of_three_paths_is_served() {
        let check = |verdict, method: &str, uri: &str| {
            let request = http::Request::builder().method(method).uri(uri).header("host", "127.0.0.1:9464");
            find_route(verdict, &request.body(()).unwrap().into_parts().0).map_err(|status| status.as_u16())
        };
        let none = Framing::Length(0);
        assert_eq!(check(none, "GET", "/metrics"), Ok(ObserverRoute::Metrics));
        assert_eq!(check(none, "GET", "/health/live"), Ok(ObserverRoute::Live));
        assert_eq!(check(none, "GET", "/health/ready"), Ok(ObserverRoute::Ready));
        for (verdict, method, uri, want) in [
            (none, "POST", "/metrics", 405),
            (none, "HEAD", "/metrics", 405),
            (none, "GET", "/", 404),
            (none, "GET", "/metrics/", 404),
            (none, "GET", "/metrics?a=b", 404),
            (none, "GET", "/api/host/status", 404),
            (none, "GET", "http://127.0.0.1:9464/metrics", 400),
            (Framing::Length(1), "GET", "/metrics", 413),
            (Framing::Chunked, "GET", "/metrics", 413),
            (Framing::Bad(BadHead::Hosts), "GET", "/metrics", 400),
        ] {
            assert_eq!(check(verdict, method, uri), Err(want), "{method} {uri}");
        }
    }
}
