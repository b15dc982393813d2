//! Handlers that list, create and remove automation tokens.

use lucia_people::calls::on;
use lucia_people::token::{CreatedToken, TokensView};

use super::request::CheckedCall;
use crate::http::state::{AppState, blocking};
use crate::refusal::Refusal;

pub(super) async fn list(state: &AppState, request: &CheckedCall<'_>) -> Result<TokensView, Refusal> {
    let by = request.actor()?.clone();
    blocking(state, move |parts| Ok(parts.people.tokens(&by))).await
}

pub(super) async fn create(state: &AppState, request: &CheckedCall<'_>) -> Result<CreatedToken, Refusal> {
    let (form, by) = (request.json_body::<on::MakeToken>()?, request.actor()?.clone());
    blocking(state, move |parts| parts.people.create_token(form, &by)).await
}

/// Returns the remaining tokens.
pub(super) async fn remove(state: &AppState, request: &CheckedCall<'_>) -> Result<TokensView, Refusal> {
    let (by, code) = (request.actor()?.clone(), request.code()?.clone());
    blocking(state, move |parts| parts.people.remove_token(&code, &by)).await?;
    list(state, request).await
}
