//! The wire form of a refusal.

use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use lucia_proto::base::code::{Code, ErrorBody, ErrorKind, ErrorText};

use super::answer::{HttpAnswer, into_response};
use super::wire::body::ResponseBody;
use crate::refusal::Refusal;

/// Picks the kind of error from the raw request path.
fn error_kind(path: &str, status: StatusCode) -> ErrorKind {
    if path.starts_with("/api/boot") {
        ErrorKind::DiscoveryError
    } else if path.starts_with("/api/nodes") {
        ErrorKind::NodeError
    } else if status.is_server_error() {
        ErrorKind::ServerError
    } else {
        ErrorKind::InvalidRequestError
    }
}

const fn retry_after_seconds(status: StatusCode) -> Option<&'static str> {
    match status {
        // A node's rate limit is per second.
        StatusCode::TOO_MANY_REQUESTS => Some("1"),
        // The worker polls its queue every 5 s and counts as unavailable after 45 s.
        StatusCode::SERVICE_UNAVAILABLE => Some("15"),
        _ => None,
    }
}

pub(super) fn refusal_response(error: &Refusal, path: &str) -> Response<ResponseBody> {
    let status = StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let body = ErrorBody {
        error: ErrorText { code: error.code, message: error.message.clone(), kind: error_kind(path, status) },
    };
    let mut response = into_response(HttpAnswer::json(status, &body));
    let headers = response.headers_mut();
    if let Some(seconds) = retry_after_seconds(status) {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static(seconds));
    }
    if let Some(allow) = error.allow.as_deref().and_then(|text| HeaderValue::from_str(text).ok()) {
        headers.insert(header::ALLOW, allow);
    }
    response
}

pub(super) fn unparsed_request_response(code: Code) -> Vec<u8> {
    let message = match code {
        Code::HeadersTooLarge => "the headers are too long, or there are too many",
        _ => "this is not a well-formed HTTP/1.1 request",
    };
    let (parts, body) = refusal_response(&Refusal::new(code, message), "").into_parts();
    let mut bytes = format!("HTTP/1.1 {}\r\nconnection: close\r\n", parts.status).into_bytes();
    for (name, value) in &parts.headers {
        bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    let body = body.into_buffered_bytes();
    bytes.extend(format!("content-length: {}\r\n\r\n", body.len()).into_bytes());
    bytes.extend_from_slice(&body);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_share_one_shape_and_omit_log_text() {
        for code in Code::ALL.iter().copied() {
            let error = Refusal::new(code, "for the peer").log_detail("for the log");
            for (path, kind) in
                [("/api/boot/x", "discovery_error"), ("/api/nodes/x", "node_error"), ("/api/host/x", "")]
            {
                let response = refusal_response(&error, path);
                assert_eq!(response.status().as_u16(), code.status());
                let kind = match (kind, code.status()) {
                    ("", 500..) => "server_error",
                    ("", _) => "invalid_request_error",
                    (kind, _) => kind,
                };
                let want =
                    format!(r#"{{"error":{{"code":"{}","message":"for the peer","type":"{kind}"}}}}"#, code.as_str());
                let ResponseBody::Buffered(body) = response.body() else { panic!("a refusal is whole") };
                assert_eq!(body.clone().into_inner().unwrap(), want.as_bytes());
                assert_eq!(response.headers()["cache-control"], "no-store");
                assert_eq!(response.headers().contains_key("retry-after"), matches!(code.status(), 429 | 503));
            }
        }
    }
}
