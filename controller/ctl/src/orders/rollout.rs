//! Signs all waves of a rollout after one confirmation.

use std::collections::BTreeSet;

use lucia_people::calls::PeopleCall;
use lucia_people::owner_api::DraftView;
use lucia_people::waves::{RolloutDrafts, RolloutView, WAVES_MAX};
use lucia_proto::base::code::Code;
use lucia_proto::base::text::pluralize;
use lucia_proto::orders::{Draft, OrderSignature};
use lucia_proto::pki::key::VerificationCode;

use crate::client::{Client, OwnerIdentity};
use crate::orders::sign::{self, SignError};
use crate::orders::verified_names::{self, ResolvedNode};
use crate::output::{confirm, print_note};
use crate::problem::{FAILED, Failure, problems};

problems! {
    /// Why no wave was signed.
    enum RolloutError {
        Foreign(code: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: the controller lists other orders as waves of {code}. It is faulty or compromised"];
    }
}

/// Shows every wave in full and asks once. `warnings` go right above the question.
pub(crate) async fn confirm_waves(
    client: &Client,
    me: &OwnerIdentity,
    plan: &RolloutDrafts,
    resolved: &[ResolvedNode],
    warnings: &str,
    assume_yes: bool,
) -> Result<(), Failure> {
    let (mut sizes, mut unconfirmed) = (Vec::new(), None);
    for draft in &plan.drafts {
        let read = draft.parse_for_signing().map_err(SignError::Draft)?;
        let nodes = &read.head().nodes;
        let resolved: Vec<_> = resolved.iter().filter(|resolved| nodes.contains(&resolved.node)).cloned().collect();
        sign::show_order(client, me, draft, &resolved, assume_yes).await?;
        print_note("");
        sizes.push(nodes.len() as u64);
        unconfirmed = verified_names::name_mismatch_warning(&read, &resolved).or(unconfirmed);
    }
    let sentence = format!(
        "This installs updates on {} in {} ({}). {}{warnings}{}",
        pluralize(sizes.iter().sum(), "node"),
        pluralize(sizes.len() as u64, "wave"),
        sizes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" + "),
        plan.rules.describe(),
        unconfirmed.map(|line| format!("\n{line}")).unwrap_or_default(),
    );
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
            drafts.push(view.draft);
        }
    }
    Ok((!drafts.is_empty()).then_some(RolloutDrafts { drafts, rules: rollout.rules }))
}
