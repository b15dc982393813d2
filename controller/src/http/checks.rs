//! Checks that run before any handler: the head, then the body as it arrives.

use http::request::Parts;
use http::{HeaderMap, Method, Version, header};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use lucia_proto::base::code::Code;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::calls::Call;
use lucia_proto::node::report::{HeaderProof, PROOF_HEADER};
use lucia_proto::owners::owner_proof::{OWNER_PROOF_HEADER, OwnerProof};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::route::{ListenerKind, NoRoute, Route, RouteTarget, find_route};
use super::wire::budget::Upload;
use super::wire::head::Framing;
use crate::refusal::{Refusal, describe_invalid_member};

/// Checks the head and finds the route.
///
/// # Errors
/// `invalid_request`, `not_found`, `method_not_allowed`, `unsupported_content`, `body_too_large`.
pub(super) fn check_head_and_find_route(
    listener: ListenerKind,
    framing: Framing,
    head: &Parts,
) -> Result<RouteTarget, Refusal> {
    let malformed = |reason: &str| {
        Refusal::new(Code::InvalidRequest, "this is not a well-formed HTTP/1.1 request")
            .log_detail(reason)
            .closing_connection()
    };
    let length = match framing {
        Framing::Bad(reason) => return Err(malformed(reason.as_str())),
        Framing::Length(length) => Some(length),
        Framing::Chunked => None,
    };
    if head.version != Version::HTTP_11 {
        return Err(malformed("malformed HTTP/1.1"));
    }
    if head.method == Method::CONNECT || head.uri.authority().is_some() || head.uri.scheme().is_some() {
        return Err(malformed("the request target is not in origin form"));
    }
    if !head.headers.get(header::HOST).is_some_and(|host| is_valid_host(host.as_bytes())) {
        return Err(malformed("invalid Host header"));
    }
    let mut target = find_route(listener, head.method.as_str(), head.uri.path()).map_err(|none| match none {
        NoRoute::Path => Refusal::not_found().closing_connection(),
        NoRoute::Method(methods) => {
            let mut error =
                Refusal::new(Code::MethodNotAllowed, "this path does not support that method").closing_connection();
            error.allow = Some(methods.join(", "));
            error
        }
    })?;
    let row = target.row;
    if head.uri.query().is_some() && !row.accepts_query() {
        return Err(Refusal::not_found().log_detail("query string").closing_connection());
    }
    check_content_headers(row, length, &head.headers)?;
    target.query = head.uri.query().map(str::to_owned);
    Ok(target)
}

/// A host with or without a port: no user, no path, no list.
pub(super) fn is_valid_host(text: &[u8]) -> bool {
    !text.is_empty()
        && text.len() <= 255 + 6
        && text.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b':' | b'[' | b']'))
}

fn check_content_headers(route: Route, length: Option<u64>, headers: &HeaderMap) -> Result<(), Refusal> {
    let max = route.max_body_bytes();
    match length {
        Some(0) if max == 0 => return Ok(()),
        Some(length) if usize::try_from(length).is_ok_and(|length| length <= max) => {}
        // The length of a chunked body is not known yet, so it is counted as it arrives.
        None if max > 0 => {}
        Some(_) | None => return Err(body_too_large_refusal(max)),
    }
    let unsupported = |log: &str| {
        Refusal::new(Code::UnsupportedContent, "the body must be plain application/json")
            .log_detail(log)
            .closing_connection()
    };
    if headers.contains_key(header::CONTENT_ENCODING) {
        return Err(unsupported("Content-Encoding"));
    }
    let mut types = headers.get_all(header::CONTENT_TYPE).iter();
    match (types.next(), types.next()) {
        (Some(one), None) if is_json_content_type(one.as_bytes()) => Ok(()),
        (Some(one), None) if route.takes_bytes() && one == "application/octet-stream" => Ok(()),
        _ => Err(unsupported("Content-Type")),
    }
}

fn is_json_content_type(content_type: &[u8]) -> bool {
    let spellings = ["application/json", "application/json; charset=utf-8", "application/json;charset=utf-8"];
    spellings.iter().any(|json| content_type.trim_ascii().eq_ignore_ascii_case(json.as_bytes()))
}

fn body_too_large_refusal(max_bytes: usize) -> Refusal {
    Refusal::new(Code::BodyTooLarge, format!("the body of this call must be at most {max_bytes} bytes"))
        .closing_connection()
}

/// Returns the body length that the head announces, or the row's limit if it announces none.
pub(super) fn announced_length_or_max(route: Route, body: &Incoming) -> usize {
    let max = route.max_body_bytes();
    body.size_hint().exact().map_or(max, |length| usize::try_from(length).map_or(max, |length| length.min(max)))
}

/// Reads a body of at most `max_bytes` bytes, until `deadline` at the latest, and charges it to `upload` as it arrives.
///
/// # Errors
/// `body_too_large`, `request_timeout`, `invalid_request`, and as [`Upload::grow_to`].
pub(super) async fn read_body(
    body: Incoming,
    max_bytes: usize,
    deadline: Instant,
    upload: Option<&Upload>,
) -> Result<Vec<u8>, Refusal> {
    if max_bytes == 0 {
        return Ok(Vec::new());
    }
    let evicted = async {
        match upload {
            Some(upload) => upload.wait_for_eviction().await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        refusal = evicted => Err(refusal),
        bytes = collect_body(body, max_bytes, upload) => bytes,
        () = tokio::time::sleep_until(deadline) => {
            Err(Refusal::new(Code::RequestTimeout, "timed out while reading the request").closing_connection())
        }
    }
}

async fn collect_body(mut body: Incoming, max_bytes: usize, upload: Option<&Upload>) -> Result<Vec<u8>, Refusal> {
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            Refusal::new(Code::InvalidRequest, "the body is incomplete")
                .log_detail(error.to_string())
                .closing_connection()
        })?;
        if let Some(data) = frame.data_ref() {
            let length = bytes.len() + data.len();
            if length > max_bytes {
                return Err(body_too_large_refusal(max_bytes));
            }
            if length > bytes.capacity() {
                // What is allocated is charged, and that is at most twice what has arrived.
                let capacity = length.max(2 * bytes.capacity()).min(max_bytes);
                upload.map_or(Ok(()), |upload| upload.grow_to(capacity))?;
                bytes.reserve_exact(capacity - bytes.len());
            }
            bytes.extend_from_slice(data);
        }
    }
    Ok(bytes)
}

/// Reads a body as strict JSON.
///
/// # Errors
/// `invalid_body`, with the location of the error but never a value.
pub(super) fn parse_json<C: Call<Request: DeserializeOwned>>(bytes: &[u8]) -> Result<C::Request, Refusal> {
    json::from_user_input(bytes, C::BODY_MAX, JSON_DEPTH_MAX)
        .map_err(|error| Refusal::new(Code::InvalidBody, format!("invalid body: {}", describe_invalid_member(&error))))
}

/// The proof in the header of a GET.
///
/// # Errors
/// `invalid_body` unless there is exactly one well-formed proof.
pub(super) fn parse_proof_header(headers: &HeaderMap) -> Result<HeaderProof, Refusal> {
    let mut values = headers.get_all(PROOF_HEADER).iter();
    let refused = |log: String| {
        Refusal::new(Code::InvalidBody, format!("this call requires exactly one proof in {PROOF_HEADER}"))
            .log_detail(log)
    };
    match (values.next(), values.next()) {
        (Some(one), None) => HeaderProof::from_header(one.as_bytes()).map_err(|error| refused(error.to_string())),
        (None, _) => Err(refused("no proof header".to_owned())),
        (Some(_), Some(_)) => Err(refused("more than one proof header".to_owned())),
    }
}

/// Parses the proof of a member of the roster.
///
/// # Errors
/// `actor_required` if it is missing, `invalid_request` if it is repeated or malformed.
pub(super) fn parse_owner_proof_header(headers: &HeaderMap) -> Result<OwnerProof, Refusal> {
    let mut values = headers.get_all(OWNER_PROOF_HEADER).iter();
    match (values.next(), values.next()) {
        (Some(one), None) => OwnerProof::from_header(one.as_bytes()).map_err(|error| {
            Refusal::new(error.code(), format!("{OWNER_PROOF_HEADER}: {error}")).log_detail(error.to_string())
        }),
        (None, _) => Err(Refusal::actor_required("no owner proof")),
        (Some(_), Some(_)) => {
            let message = format!("this call requires exactly one proof in {OWNER_PROOF_HEADER}");
            Err(Refusal::new(Code::InvalidRequest, message))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::wire::head::BadHead;
    use lucia_proto::calls::Endpoint;

    const ID: &str = "0123456789abcdef0123456789abcdef";

    #[track_caller]
    fn check(length: Framing, request: http::request::Builder, want: Result<Endpoint, Code>) {
        let want = want.map(Route::Node);
        let (parts, ()) = request.body(()).unwrap().into_parts();
        let got = check_head_and_find_route(ListenerKind::Network, length, &parts);
        assert_eq!(got.as_ref().map(|target| target.row).map_err(|error| error.code), want, "{parts:?}");
        assert!(got.is_ok() || got.is_err_and(|error| error.close), "what was refused is not read on");
    }

    fn post(path: &str) -> http::request::Builder {
        http::Request::post(path).header("host", "c.example:8443")
    }

    #[test]
    fn only_plain_json_within_the_body_limit_is_accepted() {
        let heartbeat = format!("/api/nodes/{ID}/heartbeat");
        let challenge = format!("/api/nodes/{ID}/challenge");
        let json = || post(&heartbeat).header("content-type", "application/json");
        let max = u64::try_from(Endpoint::Heartbeat.body_max()).unwrap();
        check(Framing::Length(2), json(), Ok(Endpoint::Heartbeat));
        check(Framing::Length(max), json(), Ok(Endpoint::Heartbeat));
        check(Framing::Length(max + 1), json(), Err(Code::BodyTooLarge));
        check(Framing::Length(u64::MAX), json(), Err(Code::BodyTooLarge));
        check(Framing::Chunked, json(), Ok(Endpoint::Heartbeat));
        check(Framing::Length(2), json().header("content-encoding", "gzip"), Err(Code::UnsupportedContent));
        check(Framing::Length(2), json().header("content-encoding", "identity"), Err(Code::UnsupportedContent));
        check(Framing::Length(2), post(&heartbeat), Err(Code::UnsupportedContent));
        check(Framing::Length(2), post(&heartbeat).header("content-type", "text/json"), Err(Code::UnsupportedContent));
        check(Framing::Length(2), json().header("content-type", "application/json"), Err(Code::UnsupportedContent));
        let get = || http::Request::get(&challenge).header("host", "c.example");
        check(Framing::Length(0), get(), Ok(Endpoint::NodeChallenge));
        check(Framing::Length(1), get(), Err(Code::BodyTooLarge));
        check(Framing::Chunked, get(), Err(Code::BodyTooLarge));
    }

    #[test]
    fn requires_origin_form_and_one_plain_host() {
        let path = format!("/api/nodes/{ID}/challenge");
        let get = |uri: &str, host: &str| http::Request::get(uri).header("host", host);
        check(Framing::Length(0), get(&path, "[2001:db8::1]:8443"), Ok(Endpoint::NodeChallenge));
        for host in ["user@c.example", "a, b", "c.example/x", "", "c example"] {
            check(Framing::Length(0), get(&path, host), Err(Code::InvalidRequest));
        }
        check(Framing::Length(0), get(&format!("https://c.example{path}"), "c.example"), Err(Code::InvalidRequest));
        check(Framing::Length(0), get(&format!("{path}?a=b"), "c.example"), Err(Code::NotFound));
        check(Framing::Length(0), get(&format!("{path}?"), "c.example"), Err(Code::NotFound));
        check(Framing::Bad(BadHead::Hosts), get(&path, "c.example"), Err(Code::InvalidRequest));
        check(Framing::Length(0), get(&path, "c.example").version(Version::HTTP_10), Err(Code::InvalidRequest));
        check(Framing::Length(0), post(&path), Err(Code::MethodNotAllowed));
    }
}
