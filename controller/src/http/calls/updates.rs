//! The fleet's updates, and rollouts.

use lucia_people::calls::on;
use lucia_people::updates::UpdatesView;
use lucia_people::waves::RolloutView;

use super::request::CheckedCall;
use crate::http::state::{AppState, blocking};
use crate::refusal::Refusal;

pub(super) async fn list(state: &AppState) -> Result<UpdatesView, Refusal> {
    blocking(state, |parts| Ok(parts.fleet.updates())).await
}

pub(super) async fn add_rollout(state: &AppState, request: &CheckedCall<'_>) -> Result<RolloutView, Refusal> {
    let (form, by) = (request.json_body::<on::AddRollout>()?, request.actor()?.clone());
    blocking(state, move |parts| parts.jobs.rollout(&parts.orders.add_rollout(form, &by)?)).await
}

pub(super) async fn make_rollout(state: &AppState, request: &CheckedCall<'_>) -> Result<RolloutView, Refusal> {
    let (form, by) = (request.json_body::<on::MakeRollout>()?, request.actor()?.clone());
    blocking(state, move |parts| parts.jobs.rollout(&parts.orders.rollout_from_form(&form, &by)?)).await
}

pub(super) async fn rollout(state: &AppState, request: &CheckedCall<'_>) -> Result<RolloutView, Refusal> {
    let code = request.code()?.clone();
    blocking(state, move |parts| parts.jobs.rollout(&code)).await
}

pub(super) async fn cancel_rollout(state: &AppState, request: &CheckedCall<'_>) -> Result<RolloutView, Refusal> {
    let (code, by) = (request.code()?.clone(), request.actor()?.clone());
    blocking(state, move |parts| parts.orders.cancel_rollout(&code, &by)).await?;
    rollout(state, request).await
}
