//! Signing in to the page, its sessions and passkeys.

use http::header::{self, HeaderValue};
use lucia_people::api::calls::on;
use lucia_people::api::read_only::ReadOnlyView;
use lucia_people::api::sign_in::{PasskeyReceipt, PasskeyView, PasskeysView, SessionsView, SignInLink};
use lucia_proto::base::code::Code;
use lucia_proto::owners::owner::PageOrigin;

use super::request::{CheckedCall, json_ok};
use crate::http::answer::HttpAnswer;
use crate::http::auth;
use crate::http::origins::passkey_origin;
use crate::http::state::{AppState, run_blocking};
use crate::parts::NewSession;
use crate::refusal::Refusal;

fn with_session_cookie(answer: HttpAnswer, token: Option<&str>) -> HttpAnswer {
    // Our cookies are plain ASCII.
    match HeaderValue::from_str(&auth::session_set_cookie_value(token)) {
        Ok(value) => answer.with_header(header::SET_COOKIE, value),
        Err(_) => answer,
    }
}

/// Checks that the call comes from the page, and returns its origin if passkeys work there.
fn require_passkey_origin(state: &AppState, request: &CheckedCall<'_>) -> Result<PageOrigin, Refusal> {
    state.shared.origins.check_origin(request.headers)?;
    let message = "Passkeys cannot work under an IP address. To sign in, run: luciactl page";
    passkey_origin(&state.shared.origins.of_request(request.headers))
        .ok_or_else(|| Refusal::new(Code::ActorRequired, message))
}

fn answer_sign_in(state: &AppState, request: &CheckedCall<'_>, begun: NewSession) -> Result<HttpAnswer, Refusal> {
    if let Some(replaced) = auth::session_token(request.headers) {
        state.shared.parts.people.end_replaced_session(replaced);
    }
    Ok(with_session_cookie(json_ok::<on::SignIn>(Ok(begun.answer))?, Some(&begun.token)))
}

pub(super) async fn sign_in(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let (form, from) = (request.json_body::<on::SignIn>()?, request.source_address()?);
    let origin = require_passkey_origin(state, request)?;
    let begun = run_blocking(state, move |parts| parts.people.sign_in(&form, &origin, from)).await?;
    answer_sign_in(state, request, begun)
}

pub(super) async fn make_link(state: &AppState, request: &CheckedCall<'_>) -> Result<SignInLink, Refusal> {
    let (by, key, origin) =
        (request.requester()?.clone(), request.owner_key()?, state.shared.origins.configured.clone());
    run_blocking(state, move |parts| parts.people.make_link(&by, key, origin)).await
}

pub(super) async fn sign_in_with_link(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let (form, from) = (request.json_body::<on::SignInWithLink>()?, request.source_address()?);
    state.shared.origins.check_origin(request.headers)?;
    let signed_in = auth::session_token(request.headers).filter(|_| !form.replace);
    let signed_in = signed_in.and_then(|token| state.shared.parts.people.authenticate_session(token, false).ok());
    let begun =
        run_blocking(state, move |parts| parts.people.sign_in_with_link(&form.secret, signed_in.as_ref(), from))
            .await?;
    answer_sign_in(state, request, begun)
}

pub(super) async fn start_read_only_session(
    state: &AppState,
    request: &CheckedCall<'_>,
) -> Result<ReadOnlyView, Refusal> {
    let (by, key) = (request.requester()?.clone(), request.owner_key()?);
    let form = request.json_body::<on::StartReadOnly>()?;
    run_blocking(state, move |parts| parts.people.start_read_only_session(&form, &by, key)).await
}

pub(super) async fn list_sessions(state: &AppState, request: &CheckedCall<'_>) -> Result<SessionsView, Refusal> {
    let (by, token) = (request.requester()?.clone(), auth::session_token(request.headers).map(str::to_owned));
    run_blocking(state, move |parts| Ok(parts.people.list_sessions(&by, token.as_deref()))).await
}

/// Ends one session or all, and returns the remaining ones.
pub(super) async fn end_sessions(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let (by, code) = (request.requester()?.clone(), request.target.code.clone());
    run_blocking(state, move |parts| parts.people.end_sessions(&by, code.as_ref())).await?;
    let answer = json_ok::<on::EndSessions>(list_sessions(state, request).await)?;
    let gone =
        auth::session_token(request.headers).is_some_and(|token| !state.shared.parts.people.is_session_live(token));
    Ok(if gone { with_session_cookie(answer, None) } else { answer })
}

pub(super) async fn request_passkey_approval(
    state: &AppState,
    request: &CheckedCall<'_>,
) -> Result<PasskeyReceipt, Refusal> {
    let (form, from) = (request.json_body::<on::AskPasskey>()?, request.source_address()?);
    require_passkey_origin(state, request)?;
    run_blocking(state, move |parts| parts.people.submit_passkey_for_approval(form, from)).await
}

pub(super) async fn list_passkeys(state: &AppState, request: &CheckedCall<'_>) -> Result<PasskeysView, Refusal> {
    let by = request.requester()?.clone();
    run_blocking(state, move |parts| Ok(parts.people.list_passkeys(&by))).await
}

pub(super) async fn approve_passkey(state: &AppState, request: &CheckedCall<'_>) -> Result<PasskeyView, Refusal> {
    let (by, code, key) = (request.requester()?.clone(), request.path_code()?.clone(), request.owner_key()?);
    run_blocking(state, move |parts| parts.people.approve_passkey(&code, &by, &key)).await
}

/// Returns the remaining passkeys.
pub(super) async fn remove_passkey(state: &AppState, request: &CheckedCall<'_>) -> Result<PasskeysView, Refusal> {
    let (by, code) = (request.requester()?.clone(), request.path_code()?.clone());
    run_blocking(state, move |parts| parts.people.remove_passkey(&code, &by)).await?;
    list_passkeys(state, request).await
}
