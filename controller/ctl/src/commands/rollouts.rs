//! `orders cancel` and `orders retry`: what is left of a job that was ordered.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use clap::Args;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::jobs::ProgressView;
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::waves::{RolloutRetry, RolloutView, WaveRules, WaveSize, WaveState};
use lucia_proto::base::code::Code;
use lucia_proto::base::text::pluralize;
use lucia_proto::orders::{Body, CancelOrder, Draft, OrderCode, OrderId, Terms};
use lucia_proto::pki::key::VerificationCode;

use super::jobs::watch_job;
use super::schedules::change::submit_run;
use crate::client::Client;
use crate::orders::job_targets::JobOptions;
use crate::orders::rollout::{self, JobPlan, WaveOptions};
use crate::orders::sign::{self, SignError};
use crate::orders::{order, state_orders, worker_time};
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::select::prefix::IdPrefix;
use crate::session::Session;
use crate::trust;

problems! {
    /// Why a job is not ordered again.
    enum RetryError {
        Encrypted(code: VerificationCode) = "not_possible", FAILED,
            ["order {code} is private or has secrets, which nodes decrypt only in an order of the same issuer"],
            ["ask its issuer to retry it, or give your own order with luciactl exec"];
        NoTerminal = "", USAGE, ["retry shows the nodes and asks, so it needs a terminal"],
            ["in a script, give the order again with its own command; luciactl orders result --json lists the nodes"];
        NotAJob(code: VerificationCode) = "not_a_job", FAILED,
            ["cannot retry order {code}: its kind cannot be retried"], ["give the order again with its own command"];
        NothingLeft(code: VerificationCode) = "nothing_to_retry", FAILED,
            ["nothing to retry: order {code} or a retry of it is still open, or has succeeded on every node that is left"], ["see luciactl orders result {code}"];
        Unsigned(code: VerificationCode) = "order_unsigned", FAILED,
            ["nothing was signed: no current owner has signed order {code} with luciactl, for all of those nodes"], ["give the order again with its own command"];
    }
}

/// Cancel the waves of a rollout that have not started. Running jobs finish.
///
/// A stack's orders do not expire, so this also signs their cancellation, without a question. Nodes that have not accepted
/// one then refuse it. That also works for a single order, and for a rollout that has stopped by itself.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Example:\n  luciactl orders cancel 1a2b-3c4d-5e6f")]
pub(crate) struct CancelArgs {
    /// The code of any of its waves, or a unique prefix of it.
    code: IdPrefix,
}

pub(super) async fn cancel_rollout(session: &Session, args: CancelArgs) -> Result<(), Failure> {
    let code = &sign::resolve_order_code(&session.client, &args.code, false).await?;
    let client = &session.client;
    let (mut view, mut refusal): (RolloutView, _) = match client.call(PeopleCall::CancelRollout, code).await {
        // No wave was waiting, but a stack's order may still lack a cancellation.
        Err(error) if matches!(error.refusal_code(), Some(Code::OrderRefused | Code::DraftNotFound)) => {
            (fetch_as_rollout(client, code).await?, Some(error))
        }
        view => (view?, None),
    };
    let is_stack = view.waves.iter().any(|wave| wave.kind.is_state() && wave.kind.is_job());
    let typed = if is_stack { Some(client.call::<DraftView>(PeopleCall::Draft, code).await?) } else { None };
    // A schedule's run ends with its window, whatever its kind.
    let typed = typed.filter(|typed| !typed.draft.parse().is_ok_and(|read| read.head().schedule().is_some()));
    let is_stack = typed.is_some();
    if let Some(typed) = typed
        && sign_cancellations(session, code, typed, &view).await? > 0
    {
        (view, refusal) = (fetch_as_rollout(client, code).await?, None);
    }
    refusal.map_or(Ok(()), Err)?;
    let stopped = view.waves.iter().filter(|wave| wave.has_wave_state(WaveState::Stopped));
    let stopped = Some(stopped.count() as u64).filter(|count| *count > 0 || !is_stack);
    let stopped = stopped.map(|count| format!("{} will not start. ", pluralize(count, "wave"))).unwrap_or_default();
    let refused = if is_stack { "Nodes that have not accepted the order refuse it. " } else { "" };
    session.out.print(&view, || format!("{stopped}{refused}Running jobs finish; see luciactl orders result {code}\n"))
}

/// An order without waves counts as a rollout of one.
async fn fetch_single_wave(client: &Client, code: &VerificationCode) -> Result<RolloutView, Failure> {
    let waves = vec![client.fetch_order_progress(code, None).await?];
    Ok(RolloutView { code: code.clone(), rules: WaveOptions::default().rules(), waves })
}

async fn fetch_as_rollout(client: &Client, code: &VerificationCode) -> Result<RolloutView, Failure> {
    match client.call(PeopleCall::Rollout, code).await {
        Err(error) if error.refusal_code() == Some(Code::DraftNotFound) => fetch_single_wave(client, code).await,
        view => Ok(view?),
    }
}

/// Signs a cancellation for each wave that some node could still accept, unless it has one. Returns how many.
async fn sign_cancellations(
    session: &Session,
    code: &VerificationCode,
    typed: DraftView,
    view: &RolloutView,
) -> Result<usize, Failure> {
    let client = &session.client;
    let me = session.require_owner("the controller has stopped the waves, but signing their cancellation")?;
    let known = state_orders::fetch_and_resend(client, me).await?;
    let is_wanted = |wave: &ProgressView| {
        let cancellation = Body::Cancel(CancelOrder { order: wave.order });
        wave.nodes.iter().any(|node| matches!(node.stage, NodeStage::Waiting | NodeStage::Skipped))
            && !known.iter().any(|one| one.is_verified && one.body == cancellation)
    };
    let waves = rollout::fetch_waves(client, me, code, &typed.draft, is_wanted).await?;
    let waves = match waves {
        Some((_, waves)) => waves,
        None => {
            sign::parse_and_check_draft(&typed.draft, code, &me.fleet_digest())?;
            Vec::from_iter(view.waves.iter().any(is_wanted).then_some(typed))
        }
    };
    let now = worker_time::date_order(client, me, true).await?;
    let mut drafts = Vec::new();
    for wave in waves.iter().filter(|wave| !wave.signatures.is_empty()) {
        let read = wave.draft.parse().map_err(SignError::Draft)?;
        let body = Body::Cancel(CancelOrder { order: OrderId::from_head_json(&wave.draft.head_json) });
        // A node that has to forget the cancellation refuses everything up to its date.
        let date = now.max(read.head().issued_at);
        drafts.push(order::draft_with_terms(me, read.head().nodes.clone(), &body, Terms::State, date)?);
    }
    for (draft, signature) in drafts.iter().zip(sign::submit_and_sign_all(client, me, &drafts).await?) {
        print_note(&sign::next_steps_message(draft, &signature));
    }
    Ok(drafts.len())
}

/// Order a script, restart or update again, on the nodes where it failed or never ran.
///
/// A rollout keeps its wave sizes and rules. You read and sign the new orders. There is no --yes, because the controller
/// says which nodes are left. The exit codes are those of exec.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl orders retry 1a2b-3c4d-5e6f")]
pub(crate) struct RetryArgs {
    /// The code of the order or of any of its waves, or a unique prefix of it.
    code: IdPrefix,
    /// Print the new order's code and exit after signing.
    #[arg(long)]
    no_wait: bool,
    /// For an update of the agent: your own copy of its archives. They are hashed, and uploaded if the controller lacks them.
    #[arg(long, value_name = "DIR")]
    release: Option<PathBuf>,
}

pub(super) async fn retry_job(session: &Session, args: RetryArgs) -> Result<(), Failure> {
    let draft = submit_retry(session, &args).await.map_err(Failure::mark_not_run)?;
    watch_job(session, &draft, args.no_wait).await
}

async fn submit_retry(session: &Session, args: &RetryArgs) -> Result<Draft, Failure> {
    let (client, me) = (&session.client, session.require_owner("retrying a job")?);
    if !io::stdin().is_terminal() {
        return Err(RetryError::NoTerminal.into());
    }
    args.release.as_deref().map(|path| me.load_release(path)).transpose()?;
    let code = sign::resolve_order_code(client, &args.code, false).await?;
    let view: DraftView = client.call(PeopleCall::Draft, &code).await?;
    let read = sign::parse_and_check_draft(&view.draft, &code, &me.fleet_digest())?;
    if let Some(schedule) = read.head().schedule() {
        let rollout = fetch_as_rollout(client, &code).await?;
        let left = rollout.retry_plan().ok_or(RetryError::NothingLeft(code))?;
        let left = Some(left.nodes.iter().map(|node| node.node_id.clone()).collect());
        return submit_run(session, schedule, JobOptions::default(), left).await;
    }
    if !read.head().kind.can_retry() {
        return Err(RetryError::NotAJob(code).into());
    }
    if matches!(read.body(), Body::Exec(exec) if exec.inputs.is_encrypted()) && read.head().owner != *me.id() {
        return Err(RetryError::Encrypted(code).into());
    }
    if read.head().kind.has_files() {
        me.check_files(&read)?;
    }
    let roster = &trust::require_signing_permission(client, me, &[read.head().kind]).await?.roster;
    let (rollout, orders) = if let Some(found) = rollout::fetch_waves(client, me, &code, &view.draft, |_| true).await? {
        found
    } else {
        (fetch_single_wave(client, &code).await?, vec![view.clone()])
    };
    let RolloutRetry { nodes, first, then } =
        rollout.retry_plan().ok_or_else(|| RetryError::NothingLeft(code.clone()))?;

    // A person reads a repeat less closely, so it must not be a way to a signature for something new.
    let signed = orders.iter().filter(|order| sign::is_signed_with_an_owner_key(order, roster));
    let mut allowed: BTreeSet<_> =
        signed.filter_map(|order| order.draft.parse().ok()).flat_map(|order| order.head().nodes.clone()).collect();
    if !sign::is_signed_with_an_owner_key(&view, roster) || !nodes.iter().all(|node| allowed.remove(&node.node_id)) {
        return Err(RetryError::Unsigned(code).into());
    }
    crate::orders::script_file::review_script_file(client, me, &read, &view, roster).await?;
    let lost = nodes
        .iter()
        .filter(|node| node.stage == NodeStage::Lost || node.refused == Some(OrderCode::BeforeMemory))
        .map(|node| node.display_name());
    let lost = abbreviated_list(lost, false).map(|names| format!(" It may already have run on {names}."));
    let issuer = roster.owner(&read.head().owner).map_or("a former owner", |owner| owner.name.as_str());
    let warning = format!(
        "This repeats order {code}, which {issuer} gave at {}.{}",
        read.head().issued_at,
        lost.unwrap_or_default()
    );
    let WaveRules { pause_seconds, stop_after, all_at_once } = rollout.rules;
    let waves = if all_at_once {
        WaveOptions::default()
    } else {
        WaveOptions {
            first: Some(WaveSize::Nodes(first)),
            then: Some(WaveSize::Nodes(then)),
            pause: Some(pause_seconds),
            stop_after: Some(stop_after),
            all_at_once: false,
        }
    };
    let plan = JobPlan {
        body: read.body(),
        nodes: nodes.iter().map(|node| node.node_id.clone()).collect(),
        waves,
        valid_for: read.head().not_after().map(|end| end.since(read.head().issued_at)),
        warning: &warning,
    };
    let drafts = plan.confirm_and_submit(session, me, &client.fetch_nodes().await?.nodes, false).await?;
    Ok(drafts.into_iter().next().ok_or(RetryError::NothingLeft(code))?)
}
