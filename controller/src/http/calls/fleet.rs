//! Handlers for the discovery window, waiting machines and nodes.

use lucia_people::agents::AgentsView;
use lucia_people::calls::on;
use lucia_people::history::HistoryView;
use lucia_people::host_api::{CountersView, NodeView, NodesView, OnboardingView, StatusView};
use lucia_people::labels::{LabelsView, NodeLabels};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::EventActor;

use super::request::{Caller, CheckedCall, audited};
use crate::http::state::{AppState, blocking};
use crate::parts::Enrollment;
use crate::refusal::Refusal;

pub(super) async fn onboarding(state: &AppState) -> Result<OnboardingView, Refusal> {
    blocking(state, |parts| Ok(parts.enrollment.onboarding())).await
}

pub(super) async fn open_window(state: &AppState, request: &CheckedCall<'_>) -> Result<OnboardingView, Refusal> {
    let form = request.json_body::<on::OpenWindow>()?;
    audited(state, request, move |parts, actor| parts.enrollment.open_window(form.minutes, actor)).await?;
    onboarding(state).await
}

pub(super) async fn close_window(state: &AppState, request: &CheckedCall<'_>) -> Result<OnboardingView, Refusal> {
    audited(state, request, |parts, actor| parts.enrollment.close_window(actor)).await?;
    onboarding(state).await
}

pub(super) async fn approve(state: &AppState, request: &CheckedCall<'_>) -> Result<OnboardingView, Refusal> {
    let (id, form) = (request.id()?.clone(), request.json_body::<on::Approve>()?);
    audited(state, request, move |parts, actor| parts.enrollment.approve(&id, &form, actor)).await?;
    onboarding(state).await
}

/// Handles a change to one machine or node that takes no form.
pub(super) async fn change_enrollment(
    state: &AppState,
    request: &CheckedCall<'_>,
    change: fn(&Enrollment, &NodeId, &EventActor) -> Result<(), Refusal>,
) -> Result<OnboardingView, Refusal> {
    let id = request.id()?.clone();
    audited(state, request, move |parts, actor| change(&parts.enrollment, &id, actor)).await?;
    onboarding(state).await
}

pub(super) async fn rename(state: &AppState, request: &CheckedCall<'_>) -> Result<NodeView, Refusal> {
    let (id, form) = (request.id()?.clone(), request.json_body::<on::Rename>()?);
    audited(state, request, move |parts, actor| parts.enrollment.rename(&id, &form, actor)).await?;
    node(state, request).await
}

pub(super) async fn keep_clone(state: &AppState, request: &CheckedCall<'_>) -> Result<NodeView, Refusal> {
    let (id, form) = (request.id()?.clone(), request.json_body::<on::KeepClone>()?);
    audited(state, request, move |parts, actor| parts.fleet.keep_clone(&id, &form, actor)).await?;
    node(state, request).await
}

pub(super) async fn status(state: &AppState) -> Result<StatusView, Refusal> {
    let (worker_available, counters, audit_bytes) = blocking(state, |parts| {
        Ok((parts.enrollment.worker_status().ready, parts.counters(), parts.audit.size().bytes))
    })
    .await?;
    Ok(StatusView {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: state.shared.started_at,
        certificate_expires_at: state.shared.certificate.not_after(),
        worker_available,
        audit_bytes,
        counters: CountersView {
            refusals: state.shared.refusals.totals().into_iter().filter(|(_, count)| *count > 0).collect(),
            ..counters
        },
    })
}

/// Lists the nodes whose name sorts after `after`, by name.
pub(super) async fn nodes(state: &AppState, request: &CheckedCall<'_>) -> Result<NodesView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.after()?, params.limit);
    blocking(state, move |parts| Ok(parts.nodes_after(after.as_ref(), limit))).await
}

/// Lists agents, paginated like nodes.
pub(super) async fn agents(state: &AppState, request: &CheckedCall<'_>) -> Result<AgentsView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.after()?, params.limit);
    blocking(state, move |parts| Ok(parts.fleet.agents_after(after.as_ref(), limit))).await
}

pub(super) async fn node(state: &AppState, request: &CheckedCall<'_>) -> Result<NodeView, Refusal> {
    let id = request.id()?;
    let node_id = id.clone();
    blocking(state, move |parts| parts.node(&node_id)).await.map_err(|error| match request.caller {
        // Who removed a node, and by which order, belongs to other scopes.
        Caller::Token if error.code == Code::UnknownNode => Refusal::unknown_node(id),
        Caller::Token | Caller::Person(_) | Caller::ReadOnly(..) | Caller::Stranger(_) => error,
    })
}

pub(super) async fn history(state: &AppState, request: &CheckedCall<'_>) -> Result<HistoryView, Refusal> {
    let (id, params) = (request.id()?.clone(), request.query_params()?);
    let (after, limit) = (params.after()?.map(UnixTime::from_secs), params.limit);
    blocking(state, move |parts| parts.history.view(&id, after, limit)).await
}

pub(super) async fn labels(state: &AppState) -> Result<LabelsView, Refusal> {
    blocking(state, |parts| Ok(parts.labels.all())).await
}

pub(super) async fn set_labels(state: &AppState, request: &CheckedCall<'_>) -> Result<NodeLabels, Refusal> {
    let (id, form) = (request.id()?.clone(), request.json_body::<on::SetLabels>()?);
    audited(state, request, move |parts, _| parts.labels.change(&id, &form)).await
}
