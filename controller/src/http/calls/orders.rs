//! Handlers for drafts of orders and their signatures.

use lucia_people::calls::on;
use lucia_people::jobs::is_for_owners;
use lucia_people::owner_api::{DraftView, DraftsView, InForceView};
use lucia_people::read_only::ReadScope;
use lucia_proto::base::code::Code;
use lucia_proto::orders::OrderHead;
use lucia_proto::orders::owner::Role;
use lucia_proto::pki::key::VerificationCode;

use super::asked::{Asking, CheckedCall};
use crate::http::site::{Edge, blocking};
use crate::parts::By;
use crate::refusal::Refusal;

/// Lists the newest drafts, or those older than the one whose code is `after`.
pub(super) async fn drafts(edge: &Edge, asked: &CheckedCall<'_>) -> Result<DraftsView, Refusal> {
    let after: Option<VerificationCode> = asked.wanted()?.after()?;
    blocking(edge, move |parts| parts.orders.drafts(after.as_ref())).await
}

pub(super) async fn in_force(edge: &Edge) -> Result<InForceView, Refusal> {
    blocking(edge, |parts| Ok(parts.orders.in_force())).await
}

pub(super) async fn add_draft(edge: &Edge, asked: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let (draft, by) = (asked.read::<on::AddDraft>()?, asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.add_draft(draft, &by)).await
}

pub(super) async fn make_draft(edge: &Edge, asked: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let (form, by) = (asked.read::<on::MakeDraft>()?, asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.make_draft(form, &by)).await
}

pub(super) async fn draft(edge: &Edge, asked: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let code = asked.code()?.clone();
    let view = blocking(edge, move |parts| parts.orders.draft(&code)).await?;
    let is_owner = match asked.by {
        Asking::Person(By::Operator(_)) => true,
        Asking::Person(By::Owner { id, .. }) | Asking::ReadOnly(By::Owner { id, .. }, ReadScope::WithLogs) => {
            edge.shared.parts.people.role_of(id) == Some(Role::Owner)
        }
        Asking::ReadOnly(By::Operator(_), _)
        | Asking::ReadOnly(_, ReadScope::Fleet)
        | Asking::Token
        | Asking::Stranger(_) => false,
    };
    if is_owner || OrderHead::parse(&view.draft.intent_json).is_ok_and(|head| !is_for_owners(head.kind)) {
        return Ok(view);
    }
    Err(Refusal::new(Code::RoleRequired, "Only owners can read a script, because it may hold secrets."))
}

/// The signature itself authenticates the signer.
pub(super) async fn sign(edge: &Edge, asked: &CheckedCall<'_>) -> Result<DraftView, Refusal> {
    let (code, signature, by) = (asked.code()?.clone(), asked.read::<on::Sign>()?, asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.sign(&code, signature, &by)).await
}

/// Returns the remaining drafts.
pub(super) async fn drop_draft(edge: &Edge, asked: &CheckedCall<'_>) -> Result<DraftsView, Refusal> {
    let (code, by) = (asked.code()?.clone(), asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.drop_draft(&code, &by)).await?;
    drafts(edge, asked).await
}
