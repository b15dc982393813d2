//! The fleet's updates, and rollouts.

use lucia_people::api::calls::on;
use lucia_people::api::updates::UpdatesView;
use lucia_people::api::waves::RolloutView;

use super::request::CheckedCall;
use crate::http::state::{AppState, run_blocking};
use crate::refusal::Refusal;

pub(super) async fn list_node_updates(state: &AppState) -> Result<UpdatesView, Refusal> {
    run_blocking(state, |parts| Ok(parts.fleet.updates_view())).await
}

pub(super) async fn add_rollout(state: &AppState, request: &CheckedCall<'_>) -> Result<RolloutView, Refusal> {
    let (form, by) = (request.json_body::<on::AddRollout>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.jobs.rollout_view(&parts.orders.add_rollout(form, &by)?)).await
}

pub(super) async fn create_rollout_from_form(
    state: &AppState,
    request: &CheckedCall<'_>,
) -> Result<RolloutView, Refusal> {
    let (form, by) = (request.json_body::<on::MakeRollout>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.jobs.rollout_view(&parts.orders.add_rollout_from_form(&form, &by)?)).await
}

pub(super) async fn get_rollout(state: &AppState, request: &CheckedCall<'_>) -> Result<RolloutView, Refusal> {
    let code = request.path_code()?.clone();
    run_blocking(state, move |parts| parts.jobs.rollout_view(&code)).await
}

pub(super) async fn cancel_rollout(state: &AppState, request: &CheckedCall<'_>) -> Result<RolloutView, Refusal> {
    let (code, by) = (request.path_code()?.clone(), request.requester()?.clone());
    run_blocking(state, move |parts| parts.orders.cancel_rollout(&code, &by)).await?;
    get_rollout(state, request).await
}
