//! Handlers for the discovery window, waiting machines and nodes.

use lucia_people::api::agents::AgentsView;
use lucia_people::api::calls::on;
use lucia_people::api::history::HistoryView;
use lucia_people::api::host_api::{CountersView, NodeView, NodesView, OnboardingView, StatusView};
use lucia_people::api::labels::LabelsView;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::EventActor;

use super::request::{CheckedCall, require_removal_allowed, run_audited};
use crate::http::caller::Caller;
use crate::http::state::{AppState, run_blocking};
use crate::parts::Enrollment;
use crate::refusal::Refusal;

pub(super) async fn get_onboarding(state: &AppState) -> Result<OnboardingView, Refusal> {
    run_blocking(state, |parts| Ok(parts.onboarding_view())).await
}

pub(super) async fn open_enrollment_window(
    state: &AppState,
    request: &CheckedCall<'_>,
) -> Result<OnboardingView, Refusal> {
    let form = request.json_body::<on::OpenWindow>()?;
    run_audited(state, request, move |parts, actor| parts.enrollment.open_discovery_window(form.minutes, actor))
        .await?;
    get_onboarding(state).await
}

pub(super) async fn close_enrollment_window(
    state: &AppState,
    request: &CheckedCall<'_>,
) -> Result<OnboardingView, Refusal> {
    run_audited(state, request, |parts, actor| parts.enrollment.close_discovery_window(actor)).await?;
    get_onboarding(state).await
}

pub(super) async fn approve_machine(state: &AppState, request: &CheckedCall<'_>) -> Result<OnboardingView, Refusal> {
    let (id, form) = (request.path_node_id()?.clone(), request.json_body::<on::Approve>()?);
    require_removal_allowed(state, request, form.replaces.as_ref()).await?;
    run_audited(state, request, move |parts, actor| parts.enrollment.approve_installation(&id, &form, actor)).await?;
    get_onboarding(state).await
}

/// Handles a change to one machine or node that takes no form.
pub(super) async fn change_enrollment(
    state: &AppState,
    request: &CheckedCall<'_>,
    change: fn(&Enrollment, &NodeId, &EventActor) -> Result<(), Refusal>,
) -> Result<OnboardingView, Refusal> {
    let id = request.path_node_id()?.clone();
    run_audited(state, request, move |parts, actor| change(&parts.enrollment, &id, actor)).await?;
    get_onboarding(state).await
}

/// One owner may not cut a node off where a removal needs two.
pub(super) async fn set_blocked(
    state: &AppState,
    request: &CheckedCall<'_>,
    is_blocked: bool,
) -> Result<NodeView, Refusal> {
    let id = request.path_node_id()?.clone();
    require_removal_allowed(state, request, is_blocked.then_some(&id)).await?;
    run_audited(state, request, move |parts, actor| parts.fleet.set_blocked(&id, is_blocked, actor)).await?;
    get_node(state, request).await
}

pub(super) async fn keep_one_clone_instance(state: &AppState, request: &CheckedCall<'_>) -> Result<NodeView, Refusal> {
    let (id, form) = (request.path_node_id()?.clone(), request.json_body::<on::KeepClone>()?);
    require_removal_allowed(state, request, Some(&id)).await?;
    run_audited(state, request, move |parts, actor| parts.orders.keep_clone_instance_directly(&id, &form, actor))
        .await?;
    get_node(state, request).await
}

pub(super) async fn get_controller_status(state: &AppState) -> Result<StatusView, Refusal> {
    let (worker_available, counters, audit_bytes, failover, maintenance) = run_blocking(state, |parts| {
        let audit_bytes = parts.audit.line_and_byte_counts().bytes;
        Ok((
            parts.enrollment.worker_status().ready,
            parts.counters(),
            audit_bytes,
            parts.failover.view()?,
            parts.maintenance.view(),
        ))
    })
    .await?;
    Ok(StatusView {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_at: state.shared.started_at,
        certificate_expires_at: state.shared.certificate.not_after(),
        worker_available,
        audit_bytes,
        failover,
        maintenance,
        counters: CountersView {
            refusals: state.shared.refusals.totals_by_code().into_iter().filter(|(_, count)| *count > 0).collect(),
            ..counters
        },
    })
}

/// Lists the nodes whose name sorts after `after`, by name.
pub(super) async fn list_nodes(state: &AppState, request: &CheckedCall<'_>) -> Result<NodesView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.parse_after_cursor()?, params.limit);
    run_blocking(state, move |parts| Ok(parts.list_nodes_after(after.as_ref(), limit))).await
}

/// Lists agents, paginated like nodes.
pub(super) async fn list_agents(state: &AppState, request: &CheckedCall<'_>) -> Result<AgentsView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.parse_after_cursor()?, params.limit);
    run_blocking(state, move |parts| Ok(parts.fleet.agents_after(after.as_ref(), limit))).await
}

pub(super) async fn get_node(state: &AppState, request: &CheckedCall<'_>) -> Result<NodeView, Refusal> {
    let id = request.path_node_id()?;
    let node_id = id.clone();
    run_blocking(state, move |parts| parts.node_view(&node_id)).await.map_err(|error| match request.caller {
        // Who removed a node, and by which order, belongs to other scopes.
        Caller::Token if error.code == Code::UnknownNode => Refusal::unknown_node(id),
        Caller::Token | Caller::Person(_) | Caller::ReadOnly(..) | Caller::Stranger(_) => error,
    })
}

pub(super) async fn get_node_history(state: &AppState, request: &CheckedCall<'_>) -> Result<HistoryView, Refusal> {
    let (id, params) = (request.path_node_id()?.clone(), request.query_params()?);
    let (after, limit) = (params.parse_after_cursor()?.map(UnixTime::from_secs), params.limit);
    run_blocking(state, move |parts| parts.history.view(&id, after, limit)).await
}

pub(super) async fn list_labels(state: &AppState) -> Result<LabelsView, Refusal> {
    run_blocking(state, |parts| Ok(parts.labels.all())).await
}
