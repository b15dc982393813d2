//! Signs all waves of a rollout after one confirmation.

use std::collections::BTreeSet;

use lucia_people::calls::PeopleCall;
use lucia_people::owner_api::DraftView;
use lucia_people::waves::{RolloutDrafts, RolloutView, WAVES_MAX};
use lucia_proto::base::code::Code;
use lucia_proto::base::text::counted;
use lucia_proto::orders::{Draft, OrderSignature};
use lucia_proto::pki::key::VerificationCode;

use crate::client::{Client, Me};
use crate::nodes_named::{self, Meant};
use crate::problem::{FAILED, Failure, problems};
use crate::sign::{self, SignError};
use crate::tell::{ask, note};

problems! {
    /// Why no wave was signed.
    enum RolloutError {
        Foreign(code: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: the controller lists other orders as waves of {code}. It is faulty or compromised"];
    }
}

/// Shows every wave in full and asks once. `warnings` go right above the question.
pub(crate) async fn confirm(
    client: &Client,
    me: &Me,
    plan: &RolloutDrafts,
    meant: &[Meant],
    warnings: &str,
    yes: bool,
) -> Result<(), Failure> {
    let (mut sizes, mut unconfirmed) = (Vec::new(), None);
    for draft in &plan.drafts {
        let read = draft.read_new().map_err(SignError::Draft)?;
        let nodes = &read.intent().nodes;
        let meant: Vec<_> = meant.iter().filter(|meant| nodes.contains(&meant.node)).cloned().collect();
        sign::tell(client, me, draft, &meant, yes).await?;
        note("");
        sizes.push(nodes.len() as u64);
        unconfirmed = nodes_named::otherwise(&read, &meant).or(unconfirmed);
    }
    let sentence = format!(
        "This installs updates on {} in {} ({}). {}{warnings}{}",
        counted(sizes.iter().sum(), "node"),
        counted(sizes.len() as u64, "wave"),
        sizes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" + "),
        plan.rules.words(),
        unconfirmed.map(|line| format!("\n{line}")).unwrap_or_default(),
    );
    ask(&sentence, yes).map_err(|error| Failure::from(error).unsigned())
}

/// Signs waves that were confirmed and submitted to the controller.
pub(crate) async fn hand_in(client: &Client, me: &Me, plan: &RolloutDrafts) -> Result<Vec<OrderSignature>, Failure> {
    let mut signatures = Vec::new();
    for draft in &plan.drafts {
        signatures.push(sign::hand_in(client, me, &draft.read_new().map_err(SignError::Draft)?).await?);
    }
    Ok(signatures)
}

/// Returns the next steps to show after signing.
pub(crate) fn given(plan: &RolloutDrafts, code: &VerificationCode) -> String {
    format!(
        "Signed {}.\nFollow the rollout with: luciactl orders result {code} --wait\nCancel the rest with: luciactl updates cancel {code}",
        counted(plan.drafts.len() as u64, "wave")
    )
}

/// Returns the open waves that we have not signed in the rollout of `typed`, the draft with this code. `None` if no
/// wave is left.
pub(crate) async fn unsigned(
    client: &Client,
    me: &Me,
    code: &VerificationCode,
    typed: &Draft,
) -> Result<Option<RolloutDrafts>, Failure> {
    let rollout: RolloutView = match client.call(PeopleCall::Rollout, code).await {
        Err(error) if error.code() == Some(Code::DraftNotFound) => return Ok(None),
        rollout => rollout?,
    };
    if rollout.waves.len() > WAVES_MAX || !rollout.waves.iter().any(|wave| wave.order.code() == *code) {
        return Err(RolloutError::Foreign(code.clone()).into());
    }
    let (typed, mut drafts) = (sign::read(typed, code, &me.fleet())?, Vec::new());
    let mut nodes = BTreeSet::new();
    for wave in rollout.waves.iter().filter(|wave| !wave.state.is_over()) {
        let view: DraftView = client.call(PeopleCall::Draft, &wave.order.code()).await?;
        let read = sign::read(&view.draft, &wave.order.code(), &me.fleet())?;
        // Only the controller claims that these belong together, so they may differ only in their nodes.
        let overlaps = !read.intent().nodes.iter().all(|node| nodes.insert(node.clone()));
        if overlaps || read.body() != typed.body() || read.intent().owner != typed.intent().owner {
            return Err(RolloutError::Foreign(code.clone()).into());
        }
        if !view.signatures.iter().any(|signature| signature.owner == *me.id()) {
            drafts.push(view.draft);
        }
    }
    Ok((!drafts.is_empty()).then_some(RolloutDrafts { drafts, rules: rollout.rules }))
}
