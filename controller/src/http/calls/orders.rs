//! Drafts of orders, and signatures under them.

use lucia_people::calls::on;
use lucia_people::owner_api::{DraftView, DraftsView, InForceView};
use lucia_proto::pki::key::VerificationCode;

use super::asked::Asked;
use crate::http::site::{Edge, blocking};
use crate::refusal::Refusal;

/// The newest, or those older than the one whose code is `after`.
pub(super) async fn drafts(edge: &Edge, asked: &Asked<'_>) -> Result<DraftsView, Refusal> {
    let after: Option<VerificationCode> = asked.wanted()?.after()?;
    blocking(edge, move |parts| parts.orders.drafts(after.as_ref())).await
}

pub(super) async fn in_force(edge: &Edge) -> Result<InForceView, Refusal> {
    blocking(edge, |parts| Ok(parts.orders.in_force())).await
}

pub(super) async fn add_draft(edge: &Edge, asked: &Asked<'_>) -> Result<DraftView, Refusal> {
    let (draft, by) = (asked.read::<on::AddDraft>()?, asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.add_draft(draft, &by)).await
}

pub(super) async fn make_draft(edge: &Edge, asked: &Asked<'_>) -> Result<DraftView, Refusal> {
    let (form, by) = (asked.read::<on::MakeDraft>()?, asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.make_draft(form, &by)).await
}

pub(super) async fn draft(edge: &Edge, asked: &Asked<'_>) -> Result<DraftView, Refusal> {
    let code = asked.code()?.clone();
    blocking(edge, move |parts| parts.orders.draft(&code)).await
}

/// The signature is its own proof of who signs.
pub(super) async fn sign(edge: &Edge, asked: &Asked<'_>) -> Result<DraftView, Refusal> {
    let (code, signature, by) = (asked.code()?.clone(), asked.read::<on::Sign>()?, asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.sign(&code, signature, &by)).await
}

/// The answer is what is left.
pub(super) async fn drop_draft(edge: &Edge, asked: &Asked<'_>) -> Result<DraftsView, Refusal> {
    let (code, by) = (asked.code()?.clone(), asked.by()?.clone());
    blocking(edge, move |parts| parts.orders.drop_draft(&code, &by)).await?;
    drafts(edge, asked).await
}
