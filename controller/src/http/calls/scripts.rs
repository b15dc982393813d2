//! Saved scripts.

use lucia_people::api::calls::on;
use lucia_people::api::scripts::{ScriptView, ScriptsView};

use super::request::CheckedCall;
use crate::http::state::{AppState, run_blocking};
use crate::refusal::Refusal;

pub(super) async fn list(state: &AppState) -> Result<ScriptsView, Refusal> {
    run_blocking(state, |parts| Ok(parts.scripts.all())).await
}

pub(super) async fn get(state: &AppState, request: &CheckedCall<'_>) -> Result<ScriptView, Refusal> {
    let name = request.path_script_name()?.clone();
    run_blocking(state, move |parts| parts.scripts.get(&name)).await
}

pub(super) async fn save(state: &AppState, request: &CheckedCall<'_>) -> Result<ScriptView, Refusal> {
    let (form, by) = (request.json_body::<on::SaveScript>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.scripts.save(form, &by)).await
}

/// Returns the remaining scripts.
pub(super) async fn remove(state: &AppState, request: &CheckedCall<'_>) -> Result<ScriptsView, Refusal> {
    let (name, by) = (request.path_script_name()?.clone(), request.requester()?.clone());
    run_blocking(state, move |parts| parts.scripts.delete(&name, &by)).await?;
    list(state).await
}
