//! Handlers for owners: challenges, applications, and the roster and node names signed by the worker.

use lucia_people::audit::AuditActor;
use lucia_people::calls::{CallerView, on};
use lucia_people::owner_api::{ApplicationReceipt, NamesView, RosterView};
use lucia_proto::base::challenge::{Challenge, Scope};

use super::request::CheckedCall;
use crate::http::state::{AppState, blocking};
use crate::parts::Requester;
use crate::refusal::Refusal;

/// Issues a challenge, regardless of who asks.
pub(super) fn challenge(state: &AppState, request: &CheckedCall<'_>) -> Result<Challenge, Refusal> {
    Ok(state.shared.parts.challenges.issue(&Scope::Owner, request.source_address()?).challenge())
}

pub(super) async fn apply(state: &AppState, request: &CheckedCall<'_>) -> Result<ApplicationReceipt, Refusal> {
    let (application, from) = (request.json_body::<on::Apply>()?, request.source_address()?);
    blocking(state, move |parts| parts.people.apply(application, from)).await
}

/// Returns the caller's identity according to the current roster.
pub(super) fn me(state: &AppState, request: &CheckedCall<'_>) -> Result<CallerView, Refusal> {
    Ok(match request.actor()? {
        Requester::Operator(uid) => CallerView { actor: AuditActor::Operator(*uid), role: None, via: None },
        Requester::Owner { id, name, via, .. } => CallerView {
            actor: AuditActor::Owner(id.clone(), name.clone()),
            role: state.shared.parts.people.role_of(id),
            via: Some(*via),
        },
    })
}

pub(super) async fn roster(state: &AppState) -> Result<RosterView, Refusal> {
    blocking(state, |parts| Ok(parts.people.roster_view())).await
}

/// Returns the exact bytes that the worker signed.
pub(super) async fn names(state: &AppState) -> Result<NamesView, Refusal> {
    blocking(state, |parts| Ok(parts.people.signed_names())).await
}
