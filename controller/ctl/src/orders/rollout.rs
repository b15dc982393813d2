//! Signs all waves of a rollout after one confirmation.

use std::collections::BTreeSet;

use lucia_daemon::clock::now;
use lucia_people::calls::PeopleCall;
use lucia_people::owner_api::DraftView;
use lucia_people::waves::{RolloutDrafts, RolloutView, WAVES_MAX};
use lucia_proto::base::code::Code;
use lucia_proto::base::text::pluralize;
use lucia_proto::orders::{Draft, OrderSignature};
use lucia_proto::pki::key::VerificationCode;

use crate::client::{Client, OwnerIdentity};
use crate::orders::screen;
use crate::orders::sign::{self, SignError};
use crate::orders::verified_names::{self, ResolvedNode};
use crate::output::confirm;
use crate::problem::{FAILED, Failure, problems};
use crate::roster;
use crate::session::Session;

problems! {
    /// Why no wave was signed.
    enum RolloutError {
        Foreign(code: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: the controller lists other orders as waves of {code}. It is faulty or compromised"];
    }
}

/// Shows one summary of all waves and asks once. `warnings` go right above the question.
pub(crate) async fn confirm_waves(
    session: &Session,
    me: &OwnerIdentity,
    plan: &RolloutDrafts,
    resolved: &[ResolvedNode],
    warnings: &str,
    assume_yes: bool,
) -> Result<(), Failure> {
    let waves = sign::parse_all(&plan.drafts)?;
    screen::show_orders(session, me, &waves, resolved, assume_yes).await?;
    let unconfirmed = waves.first().and_then(|wave| verified_names::name_mismatch_warning(wave, resolved));
    let unconfirmed = unconfirmed.map(|line| format!("\n{line}")).unwrap_or_default();
    let sentence = format!("{}{warnings}{unconfirmed}", plan.rules.describe());
    confirm(&sentence, assume_yes).map_err(|error| Failure::from(error).mark_unsigned())
}

/// Signs waves that were confirmed and submitted to the controller.
pub(crate) async fn sign_waves(
    client: &Client,
    me: &OwnerIdentity,
    plan: &RolloutDrafts,
) -> Result<Vec<OrderSignature>, Failure> {
    let mut signatures = Vec::new();
    for draft in &plan.drafts {
        signatures.push(
            sign::sign_and_submit_signature(client, me, &draft.parse_for_signing().map_err(SignError::Draft)?).await?,
        );
    }
    Ok(signatures)
}

pub(crate) fn next_steps_message(plan: &RolloutDrafts, code: &VerificationCode) -> String {
    format!(
        "Signed {}.\nFollow the rollout with: luciactl orders result {code} --wait\nCancel the rest with: luciactl updates cancel {code}",
        pluralize(plan.drafts.len() as u64, "wave")
    )
}

/// Returns the open waves that we have not signed in the rollout of `selected_draft`, the draft with this code. `None` if no
/// wave is left.
pub(crate) async fn fetch_unsigned_waves(
    client: &Client,
    me: &OwnerIdentity,
    code: &VerificationCode,
    selected_draft: &Draft,
) -> Result<Option<RolloutDrafts>, Failure> {
    let rollout: RolloutView = match client.call(PeopleCall::Rollout, code).await {
        Err(error) if error.refusal_code() == Some(Code::DraftNotFound) => return Ok(None),
        rollout => rollout?,
    };
    if rollout.waves.len() > WAVES_MAX || !rollout.waves.iter().any(|wave| wave.order.verification_code() == *code) {
        return Err(RolloutError::Foreign(code.clone()).into());
    }
    let (typed, mut drafts) = (sign::parse_and_check_draft(selected_draft, code, &me.fleet_digest())?, Vec::new());
    let mut nodes = BTreeSet::new();
    for wave in rollout.waves.iter().filter(|wave| !wave.state.is_finished()) {
        let view: DraftView = client.call(PeopleCall::Draft, &wave.order.verification_code()).await?;
        let read = sign::parse_and_check_draft(&view.draft, &wave.order.verification_code(), &me.fleet_digest())?;
        // Only the controller claims that these belong together, so they may differ only in their nodes.
        let overlaps = !read.head().nodes.iter().all(|node| nodes.insert(node.clone()));
        if overlaps || read.body() != typed.body() || read.head().owner != typed.head().owner {
            return Err(RolloutError::Foreign(code.clone()).into());
        }
        if !view.signatures.iter().any(|signature| signature.owner == *me.id()) {
            sign::check_signable(&read, &roster::fetch_verified(client, me).await?, now())?;
            drafts.push(view.draft);
        }
    }
    Ok((!drafts.is_empty()).then_some(RolloutDrafts { drafts, rules: rollout.rules }))
}
