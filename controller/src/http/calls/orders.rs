//! Handlers for drafts of orders and their signatures.

use lucia_people::api::calls::on;
use lucia_people::api::checks::ChecksView;
use lucia_people::api::jobs::is_body_owner_only;
use lucia_people::api::owner_api::{DraftView, DraftsView, StateOrdersView};
use lucia_people::api::read_only::ReadScope;
use lucia_people::api::schedules::SchedulesView;
use lucia_people::api::states::StatesView;
use lucia_proto::base::code::Code;
use lucia_proto::owners::owner::Role;
use lucia_proto::pki::key::VerificationCode;

use super::request::CheckedCall;
use crate::http::caller::Caller;
use crate::http::state::{AppState, run_blocking};
use crate::parts::Requester;
use crate::refusal::Refusal;

/// Lists the newest drafts, or those older than the one whose code is `after`.
pub(super) async fn list_drafts(state: &AppState, request: &CheckedCall<'_>) -> Result<DraftsView, Refusal> {
    let after: Option<VerificationCode> = request.query_params()?.parse_after_cursor()?;
    run_blocking(state, move |parts| parts.orders.list_drafts(after.as_ref())).await
}

/// Leaves out the schedules and checks whose script or URL the caller may not read.
pub(super) async fn list_state_orders(state: &AppState, request: &CheckedCall<'_>) -> Result<StateOrdersView, Refusal> {
    let may_read = draft_reader(state, request);
    run_blocking(state, move |parts| {
        let mut view = parts.orders.state_orders();
        view.orders.retain(|listed| may_read(&listed.order));
        Ok(view)
    })
    .await
}

/// Returns a test of whether the caller may read an order, which may have a script.
fn draft_reader(state: &AppState, request: &CheckedCall<'_>) -> impl Fn(&DraftView) -> bool + use<> {
    let reads_all = may_read_scripts(state, request);
    let rights = super::rights::of_caller(state, request)
        .filter(|_| !matches!(request.caller, Caller::ReadOnly(_, ReadScope::Fleet)));
    move |view| {
        reads_all
            || view.draft.parse().is_ok_and(|read| {
                !is_body_owner_only(read.body())
                    || rights.as_ref().is_some_and(|it| it.find_missing(read.body(), &read.head().nodes).is_none())
            })
    }
}

pub(super) async fn list_states(state: &AppState, request: &CheckedCall<'_>) -> Result<StatesView, Refusal> {
    let params = request.query_params()?;
    let (after, limit) = (params.parse_after_cursor()?, params.limit);
    run_blocking(state, move |parts| Ok(parts.orders.states_after(after.as_ref(), limit))).await
}

pub(super) async fn add_draft(state: &AppState, request: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let (draft, by) = (request.json_body::<on::AddDraft>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.orders.add_draft(draft, &by)).await
}

pub(super) async fn create_draft_from_form(state: &AppState, request: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let (form, by) = (request.json_body::<on::MakeDraft>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.orders.add_draft_from_form(form, &by)).await
}

pub(super) async fn get_draft(state: &AppState, request: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let code = request.path_code()?.clone();
    let view = run_blocking(state, move |parts| parts.orders.get_draft(&code)).await?;
    if draft_reader(state, request)(&view) {
        return Ok(view);
    }
    Err(Refusal::new(
        Code::RoleRequired,
        "Only owners can read a script, and those who may run it, because it may hold secrets.",
    ))
}

/// The signature itself authenticates the signer.
pub(super) async fn add_signature(state: &AppState, request: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let (code, signature, by) =
        (request.path_code()?.clone(), request.json_body::<on::Sign>()?, request.requester()?.clone());
    run_blocking(state, move |parts| parts.orders.add_signature_and_dispatch(&code, signature, &by)).await
}

/// Returns the remaining drafts.
pub(super) async fn drop_draft(state: &AppState, request: &CheckedCall<'_>) -> Result<DraftsView, Refusal> {
    let (code, by) = (request.path_code()?.clone(), request.requester()?.clone());
    run_blocking(state, move |parts| parts.orders.drop_draft(&code, &by)).await?;
    list_drafts(state, request).await
}

pub(super) fn may_read_scripts(state: &AppState, request: &CheckedCall<'_>) -> bool {
    match request.caller {
        Caller::Person(Requester::Operator(_)) => true,
        Caller::Person(Requester::Owner { id, .. })
        | Caller::ReadOnly(Requester::Owner { id, .. }, ReadScope::WithLogs | ReadScope::Following) => {
            state.shared.parts.people.owner_role(id) == Some(Role::Owner)
        }
        Caller::ReadOnly(Requester::Operator(_), _)
        | Caller::ReadOnly(_, ReadScope::Fleet)
        | Caller::Token
        | Caller::Stranger(_) => false,
    }
}

pub(super) async fn list_schedules(state: &AppState) -> Result<SchedulesView, Refusal> {
    run_blocking(state, |parts| Ok(parts.orders.schedules_view())).await
}

pub(super) async fn list_checks(state: &AppState) -> Result<ChecksView, Refusal> {
    run_blocking(state, |parts| Ok(parts.checks.view())).await
}
