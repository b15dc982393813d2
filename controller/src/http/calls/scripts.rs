//! Saved scripts.

use lucia_people::api::calls::on;
use lucia_people::api::scripts::{ScriptView, ScriptsView};
use lucia_proto::base::code::Code;

use super::request::CheckedCall;
use super::rights;
use crate::http::state::{AppState, run_blocking};
use crate::refusal::Refusal;

pub(super) async fn list(state: &AppState, request: &CheckedCall<'_>) -> Result<ScriptsView, Refusal> {
    let mut view = run_blocking(state, |parts| Ok(parts.scripts.all())).await?;
    if let Some(rights) = rights::of_caller(state, request) {
        view.scripts.retain(|line| rights.may_read_saved_script(line));
    }
    Ok(view)
}

pub(super) async fn get(state: &AppState, request: &CheckedCall<'_>) -> Result<ScriptView, Refusal> {
    let name = request.path_script_name()?.clone();
    let view = run_blocking(state, move |parts| parts.scripts.get(&name)).await?;
    match rights::of_caller(state, request) {
        Some(rights) if !rights.may_read_saved_script(&view.line) => Err(Refusal::new(
            Code::RoleRequired,
            format!(
                "No rule of yours names this version of the script. On the site's host: lucia-enrollment-worker owner allow {} script:{} --nodes NAMES",
                rights.person.name, view.line.name
            ),
        )),
        _ => Ok(view),
    }
}

pub(super) async fn save(state: &AppState, request: &CheckedCall<'_>) -> Result<ScriptView, Refusal> {
    let (form, by) = (request.json_body::<on::SaveScript>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.scripts.save(form, &by)).await
}

/// Returns the remaining scripts.
pub(super) async fn remove(state: &AppState, request: &CheckedCall<'_>) -> Result<ScriptsView, Refusal> {
    let (name, by) = (request.path_script_name()?.clone(), request.requester()?.clone());
    run_blocking(state, move |parts| parts.scripts.delete(&name, &by)).await?;
    list(state, request).await
}
