//! Serving the page: routing of documents, access checks and headers.

use std::borrow::Cow;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use lucia_proto::base::code::Code;

use super::answer::accepts_gzip;
use super::answer::{HttpAnswer, into_response};
use super::auth;
use super::documents::PageRequest;
use super::origins::passkey_origin;
use super::pages::{BACKGROUND, Page};
use super::route::RouteTarget;
use super::state::{AppState, run_blocking};
use super::wire::body::ResponseBody;
use crate::page::{Asset, CsvChunk, CurrentUser, ErrorPage, PageContext, gzip, render};
use crate::refusal::Refusal;

/// Security headers for every document and file: no external resources, no inline code, no framing.
const HEADERS: &[(&str, &str)] = &[
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; form-action \
         'self'; frame-ancestors 'none'; base-uri 'none'",
    ),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    (
        "permissions-policy",
        "camera=(), microphone=(), geolocation=(), payment=(), usb=(), publickey-credentials-get=(self), \
         publickey-credentials-create=(self)",
    ),
];

const HTML: &str = "text/html; charset=utf-8";

fn answer_with_security_headers(
    status: StatusCode,
    content_type: &'static str,
    body: Cow<'static, [u8]>,
) -> HttpAnswer {
    let mut answer = HttpAnswer { status, body, headers: Vec::new() };
    for (name, value) in HEADERS {
        answer = answer.with_header(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    answer.with_header(header::CONTENT_TYPE, HeaderValue::from_static(content_type))
}

fn html_answer(status: StatusCode, body: String) -> HttpAnswer {
    answer_with_security_headers(status, HTML, body.into_bytes().into())
}

fn gzipped_answer(content_type: &'static str, gzipped_body: Cow<'static, [u8]>) -> HttpAnswer {
    answer_with_security_headers(StatusCode::OK, content_type, gzipped_body)
        .with_header(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))
}

/// Serves a static file, which is the same for everyone and is cached only briefly.
fn serve_asset(asset: Asset, headers: &HeaderMap) -> HttpAnswer {
    let answer = match accepts_gzip(headers).then(|| asset.gzipped()).flatten() {
        Some(bytes) => gzipped_answer(asset.content_type(), bytes.into()),
        None => answer_with_security_headers(StatusCode::OK, asset.content_type(), asset.text().as_bytes().into()),
    };
    answer
        .with_header(header::CACHE_CONTROL, HeaderValue::from_static("max-age=60"))
        .with_header(header::VARY, HeaderValue::from_static("accept-encoding"))
}

fn csv_answer(chunk: CsvChunk) -> HttpAnswer {
    let answer =
        answer_with_security_headers(StatusCode::OK, "text/csv; charset=utf-8", chunk.text.into_bytes().into());
    // The path is percent-encoded, so it is always a valid header value.
    let link = chunk.next.and_then(|next| HeaderValue::try_from(format!("<{next}>; rel=\"next\"")).ok());
    link.into_iter().fold(answer, |answer, link| answer.with_header(header::LINK, link))
}

/// The fragment lets the sign-in page go on to a page that an alert links to.
fn redirect_to_sign_in(page: Page, target: &RouteTarget) -> HttpAnswer {
    let location = match (page, &target.id) {
        (Page::Server, Some(id)) => HeaderValue::try_from(format!("/sign-in#/servers/{id}")).ok(),
        (Page::Alerts, _) => Some(HeaderValue::from_static("/sign-in#/alerts")),
        _ => None,
    };
    html_answer(StatusCode::SEE_OTHER, String::new())
        .with_header(header::LOCATION, location.unwrap_or(HeaderValue::from_static("/sign-in")))
}

/// Whether the Accept header shows a browser asking for a document. A program that accepts anything does not count.
fn wants_html(head: &Parts) -> bool {
    let takes = head.headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let mut takes = takes.flat_map(|value| value.split(',')).filter_map(|one| one.split(';').next());
    // API paths always get API errors.
    let is_api =
        ["/api", "/v1"].iter().any(|api| head.uri.path().strip_prefix(api).is_some_and(starts_at_segment_boundary));
    head.method == Method::GET && !is_api && takes.any(|kind| kind.trim().eq_ignore_ascii_case("text/html"))
}

fn starts_at_segment_boundary(path_suffix: &str) -> bool {
    path_suffix.is_empty() || path_suffix.starts_with('/')
}

/// Returns the "not found" page for browsers, or `None` for programs.
pub(super) fn not_found_page_for_browser(
    state: &AppState,
    error: &Refusal,
    head: &Parts,
) -> Option<Response<ResponseBody>> {
    if error.code != Code::NotFound || !wants_html(head) {
        return None;
    }
    let controller = &state.shared.parts;
    let session =
        auth::session_token(&head.headers).and_then(|token| controller.people.authenticate_session(token, false).ok());
    let who = session.map(|session| CurrentUser { name: session.name, role: session.role });
    let frame = PageContext::new("Not found", "", who, controller.clock.now());
    let message =
        "Nothing was found at this address. Check it for typos; it may also belong to another version of this page.";
    let text = render(&ErrorPage::new(frame, message)).ok()?;
    Some(into_response(html_answer(StatusCode::NOT_FOUND, text)))
}

/// Answers a document or file.
///
/// # Errors
/// A template that fails to render.
pub(super) async fn serve_page(
    state: &AppState,
    page: Page,
    target: &RouteTarget,
    headers: &HeaderMap,
) -> Result<HttpAnswer, Refusal> {
    if let Page::File(asset) = page {
        return Ok(serve_asset(asset, headers));
    }
    let origin = state.shared.origins.of_request(headers);
    let token = auth::session_token(headers).map(str::to_owned);
    let uses = !headers.contains_key(BACKGROUND);
    let session = token.as_deref().and_then(|token| state.shared.parts.people.authenticate_session(token, uses).ok());
    if session.is_none() && !page.is_public() {
        return Ok(redirect_to_sign_in(page, target));
    }
    let (login_address, passkey_origin) = (state.shared.origins.login_address(&origin), passkey_origin(&origin));
    let request = PageRequest { page, target: target.clone(), session, token, passkey_origin, login_address };
    let who = request.current_user();
    // No other document is compressed: its size could reveal a script or an output (THREATS.md).
    let compress = page == Page::Servers && accepts_gzip(headers);
    let respond = move |parts: &crate::parts::Parts| match page {
        Page::AuditExport | Page::OrdersExport => request.export_csv_chunk(parts).map(csv_answer),
        _ => request.render_document(parts).map(|text| match compress.then(|| gzip(&text)).flatten() {
            Some(bytes) => gzipped_answer(HTML, bytes.into()),
            None => html_answer(StatusCode::OK, text),
        }),
    };
    match run_blocking(state, respond).await {
        Ok(answer) => Ok(answer),
        Err(error) => {
            let status = StatusCode::from_u16(error.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            let title = if status == StatusCode::NOT_FOUND { "Not found" } else { "Cannot show this page" };
            let frame = PageContext::new(title, page.path(), who, state.shared.parts.clock.now());
            let text = render(&ErrorPage::new(frame, &error.message));
            text.map(|text| html_answer(status, text)).map_err(|_| error)
        }
    }
}
