//! Handlers for alerts, mutes, thresholds and the connector.

use std::sync::Arc;

use http::{HeaderValue, StatusCode, header};
use std::time::Duration;

use lucia_people::api::alerts::{AlertsView, MuteForm, MuteView, TestRequest};
use lucia_people::api::calls::on;
use lucia_people::api::connector::{FleetSnapshot, ReportReceipt};
use lucia_people::api::thresholds::ThresholdsView;
use lucia_proto::base::digest::Digest;

use super::request::CheckedCall;
use crate::http::answer::{HttpAnswer, accepts_gzip};
use crate::http::state::{AppState, run_blocking};
use crate::metrics::{self, nodes::render_node_metrics};
use crate::page::gzip;
use crate::refusal::Refusal;

pub(super) async fn view(state: &AppState) -> Result<AlertsView, Refusal> {
    run_blocking(state, |parts| Ok(parts.alerts_view())).await
}

pub(super) async fn request_test(state: &AppState, request: &CheckedCall<'_>) -> Result<TestRequest, Refusal> {
    let (form, by) = (request.json_body::<on::TestReceiver>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.alerts.request_test(form.receiver, &by)).await
}

pub(super) async fn mute(state: &AppState, request: &CheckedCall<'_>) -> Result<MuteView, Refusal> {
    let (id, by) = (request.path_node_id()?.clone(), request.requester()?.clone());
    let MuteForm { seconds, only } = request.json_body::<on::MuteNode>()?;
    run_blocking(state, move |parts| parts.alerts.mute(&id, only, Duration::from_secs(seconds.into()), &by)).await
}

pub(super) async fn thresholds(state: &AppState) -> Result<ThresholdsView, Refusal> {
    run_blocking(state, |parts| Ok(parts.thresholds.view())).await
}

pub(super) async fn set_thresholds(state: &AppState, request: &CheckedCall<'_>) -> Result<ThresholdsView, Refusal> {
    let (form, by) = (request.json_body::<on::SetThresholds>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.thresholds.set(&form, &by)).await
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

pub(super) async fn node_metrics(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let should_compress = accepts_gzip(request.headers);
    // The text of a large fleet takes tens of megabytes, so only one is built at a time. The memory budget covers the rest.
    let guard = Arc::clone(&state.shared.rendering_metrics).lock_owned().await;
    run_blocking(state, move |parts| {
        let (_guard, text) = (guard, render_node_metrics(&parts.fleet_readings()) + &parts.checks.render_gauge());
        let answer = |body: Vec<u8>| {
            HttpAnswer { status: StatusCode::OK, body: body.into(), headers: Vec::new() }
                .with_header(header::CONTENT_TYPE, HeaderValue::from_static(metrics::CONTENT_TYPE))
        };
        Ok(match should_compress.then(|| gzip(&text)).flatten() {
            Some(bytes) => answer(bytes).with_header(header::CONTENT_ENCODING, HeaderValue::from_static("gzip")),
            None => answer(text.into_bytes()),
        })
    })
    .await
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
