//! Handlers for alerts, mutes and the connector.

use std::time::Duration;

use lucia_people::alerts::{AlertsView, MuteView, TestRequest};
use lucia_people::calls::on;
use lucia_people::connector::{FleetSnapshot, ReportReceipt};
use lucia_proto::base::digest::Digest;

use super::request::CheckedCall;
use crate::http::state::{AppState, run_blocking};
use crate::refusal::Refusal;

pub(super) async fn view(state: &AppState) -> Result<AlertsView, Refusal> {
    run_blocking(state, |parts| Ok(parts.alerts.view())).await
}

pub(super) async fn request_test(state: &AppState, request: &CheckedCall<'_>) -> Result<TestRequest, Refusal> {
    let (form, by) = (request.json_body::<on::TestReceiver>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.alerts.request_test(form.receiver, &by)).await
}

pub(super) async fn mute(state: &AppState, request: &CheckedCall<'_>) -> Result<MuteView, Refusal> {
    let (id, by) = (request.path_node_id()?.clone(), request.requester()?.clone());
    let span = Duration::from_secs(request.json_body::<on::MuteNode>()?.seconds.into());
    run_blocking(state, move |parts| parts.alerts.mute(&id, span, &by)).await
}

pub(super) async fn connect(state: &AppState, request: &CheckedCall<'_>) -> Result<AlertsView, Refusal> {
    let (form, by) = (request.json_body::<on::Connect>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.alerts.replace_connector(Some(form.token_sha256), &by)).await?;
    view(state).await
}

pub(super) async fn disconnect(state: &AppState, request: &CheckedCall<'_>) -> Result<AlertsView, Refusal> {
    let by = request.requester()?.clone();
    run_blocking(state, move |parts| parts.alerts.replace_connector(None, &by)).await?;
    view(state).await
}

pub(super) async fn fleet_snapshot(state: &AppState) -> Result<FleetSnapshot, Refusal> {
    run_blocking(state, |parts| Ok(parts.fleet_snapshot())).await
}

pub(super) async fn accept_report(state: &AppState, request: &CheckedCall<'_>) -> Result<ReportReceipt, Refusal> {
    // A large fleet's report takes long enough to parse that it would delay heartbeats.
    let body = request.body.to_vec();
    run_blocking(state, move |parts| {
        parts.alerts.accept_report(crate::http::checks::parse_json::<on::ConnectorReport>(&body)?, Digest::of(&body));
        Ok(ReportReceipt { server_time: parts.clock.now() })
    })
    .await
}
