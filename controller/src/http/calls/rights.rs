//! Limits a permitted person's calls to their rules.
//!
//! Nodes check orders for themselves. What people read is checked only here.

use lucia_people::api::calls::{PeopleCall, on};
use lucia_people::api::jobs::QueryForm;
use lucia_people::rights::Rights;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::queries::QueryBody;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::rules::RuleSubject;

use super::request::CheckedCall;
use crate::http::state::{AppState, run_blocking};
use crate::parts::Parts;
use crate::refusal::Refusal;

/// Returns the caller's rights, unless the caller is not in the roster, as the operator is not.
pub(super) fn of_caller(state: &AppState, request: &CheckedCall<'_>) -> Option<Rights> {
    state.shared.parts.orders.rights_of(request.requester().ok()?.owner_id()?)
}

pub(super) fn outside_rules() -> Refusal {
    Refusal::new(Code::RoleRequired, "Your rules do not allow this. To see them: luciactl account owners")
}

/// Refuses a call that needs more than a viewer, unless the caller is an owner or a rule allows it.
pub(super) async fn require_rule(state: &AppState, call: PeopleCall, request: &CheckedCall<'_>) -> Result<(), Refusal> {
    let is_open_to_permitted = call.member_access().is_some_and(|access| access.role == Role::Permitted);
    let Some(id) = request.requester().ok().and_then(|by| by.owner_id()).filter(|_| is_open_to_permitted) else {
        return Ok(());
    };
    if state.shared.parts.people.owner_role(id) == Some(Role::Owner) {
        return Ok(());
    }
    let rights = of_caller(state, request).ok_or_else(outside_rules)?;
    let (code, node) = (request.target.code.clone(), request.target.id.clone());
    let query = (call == PeopleCall::Ask).then(|| request.json_body::<on::Ask>()).transpose()?;
    run_blocking(state, move |parts| {
        let code = || code.as_ref().ok_or_else(Refusal::not_found);
        let is_allowed = match call {
            // A draft and a signature are checked when they are stored, and saved scripts by their handlers.
            PeopleCall::AddDraft
            | PeopleCall::MakeDraft
            | PeopleCall::AddRollout
            | PeopleCall::MakeRollout
            | PeopleCall::Sign
            | PeopleCall::Scripts
            | PeopleCall::Script
            | PeopleCall::WorkerTime
            | PeopleCall::AddEncryptionKey => true,
            PeopleCall::UploadFile => {
                OrderKind::ALL.iter().any(|kind| kind.gives_root() && rights.may_sign(*kind, RuleSubject::Any, None))
            }
            // Reading a fetched copy deletes it.
            PeopleCall::DropDraft | PeopleCall::CancelRollout | PeopleCall::UploadCopy | PeopleCall::FetchedCopy => {
                parts.orders.draft_line(code()?)?.owner == rights.person.id
            }
            PeopleCall::JobResults | PeopleCall::JobResult | PeopleCall::StackArchive | PeopleCall::SentCopy => {
                parts.orders.is_within_rules(&rights, code()?, node.as_ref())?
            }
            PeopleCall::Ask => query.zip(node).is_some_and(|(query, node)| may_query(parts, &rights, &query, &node)),
            _ => false,
        };
        is_allowed.then_some(()).ok_or_else(outside_rules)
    })
    .await
}

fn may_query(parts: &Parts, rights: &Rights, query: &QueryForm, node: &NodeId) -> bool {
    match QueryBody::parse(query.kind, &query.body) {
        Ok(QueryBody::Logs(logs)) => rights.may_read_logs(RuleSubject::One(&logs.source.to_string()), Some(node)),
        Ok(QueryBody::ExecStatus(status)) => {
            parts.orders.is_within_rules(rights, &status.order.verification_code(), Some(node)).unwrap_or(false)
        }
        Ok(QueryBody::CheckUpdates(check)) => match check.stack {
            Some(stack) => rights.may_sign(OrderKind::Stack, RuleSubject::One(stack.as_str()), Some(node)),
            None => rights.may_sign(OrderKind::InstallUpdates, RuleSubject::Every, Some(node)),
        },
        // The handler says what is wrong with a malformed one.
        Ok(QueryBody::Services(_) | QueryBody::Containers(_) | QueryBody::Top(_)) | Err(_) => rights.has_rule_for(node),
    }
}
