//! Orders a job, at once or in waves. One confirmation covers all waves.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::jobs::ProgressView;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::waves::{
    BadPlan, PlannedOrder, ROLLOUT_ORDERS_MAX, RolloutDrafts, RolloutView, WaveRules, WaveSize, count_waves,
    plan_orders,
};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::{format_duration, parse_duration, pluralize};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{Body, Draft, OrderCode, OrderKind, OrderSignature, ScheduleWaves, Terms};
use lucia_proto::pki::key::VerificationCode;

use crate::client::{Client, OwnerIdentity};
use crate::orders::sign::{self, SignError};
use crate::orders::{order, state_orders};
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::session::Session;
use crate::trust;

problems! {
    /// Why no wave was signed.
    enum RolloutError {
        Plan(why: BadPlan) = "", USAGE, ["nothing was ordered: {why}"];
        NeverExpires = "", USAGE, ["this order does not expire: it holds until a later one replaces it"], ["leave out --valid-for"];
        Foreign(code: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: the controller lists other orders as waves of {code}. It is faulty or compromised"];
    }
}

/// The waves of a rollout are drafted together.
const DRAFTED_WITHIN: Duration = Duration::from_secs(60);
const WAVES: &str = "Waves (updates and restarts have them by default; for other jobs, any size or rule turns them on)";

// A doc comment here would become the help of each command that has these.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct WaveOptions {
    /// Nodes in the first wave, as a number or a percentage. Those given by name go first [default: 1].
    #[arg(long, value_name = "SIZE", help_heading = WAVES)]
    pub(crate) first: Option<WaveSize>,
    /// Nodes in each further wave [default: 100%].
    #[arg(long, value_name = "SIZE", help_heading = WAVES)]
    pub(crate) then: Option<WaveSize>,
    /// The pause between waves [default: 0s].
    #[arg(long, value_name = "DURATION", value_parser = parse_pause, help_heading = WAVES)]
    pub(crate) pause: Option<u32>,
    /// Start no further wave once this many nodes have failed [default: 1].
    #[arg(long, value_name = "N", help_heading = WAVES)]
    pub(crate) stop_after: Option<u32>,
    /// Use no waves: all nodes start at the same time.
    #[arg(long, conflicts_with_all = ["first", "then", "pause", "stop_after"], help_heading = WAVES)]
    pub(crate) all_at_once: bool,
}

fn parse_pause(text: &str) -> Result<u32, &'static str> {
    let pause = parse_duration(if text == "0" { "0s" } else { text });
    pause.and_then(|pause| pause.as_secs().try_into().ok()).ok_or("expected a duration such as 30s, 15m or 2h")
}

impl WaveOptions {
    pub(crate) fn is_requested(self) -> bool {
        self != Self::default() && !self.all_at_once
    }

    /// Lets one node go first with a job that can take nodes down, unless an option says otherwise.
    pub(crate) fn with_default_for(self, kind: OrderKind) -> Self {
        let is_risky = matches!(
            kind,
            OrderKind::InstallUpdates | OrderKind::Restart | OrderKind::RestartService | OrderKind::UpdateAgent
        );
        if is_risky && self == Self::default() { Self { first: Some(WaveSize::Nodes(1)), ..self } } else { self }
    }

    /// Returns the waves that a schedule signs, unless all nodes start together.
    pub(crate) fn to_schedule_waves(self) -> Option<ScheduleWaves> {
        let WaveRules { pause_seconds, stop_after, all_at_once } = self.rules();
        let (first, then) = self.sizes();
        (!all_at_once).then_some(ScheduleWaves { first, then, pause_seconds, stop_after })
    }

    /// Takes a schedule's waves, unless an option says otherwise.
    pub(crate) fn default_to(&mut self, waves: Option<ScheduleWaves>) {
        *self = match waves {
            _ if *self != Self::default() => *self,
            None => Self { all_at_once: true, ..Self::default() },
            Some(ScheduleWaves { first, then, pause_seconds, stop_after }) => Self {
                first: Some(first),
                then: Some(then),
                pause: Some(pause_seconds),
                stop_after: Some(stop_after),
                all_at_once: false,
            },
        };
    }

    pub(crate) fn rules(self) -> WaveRules {
        WaveRules {
            pause_seconds: self.pause.unwrap_or(0),
            stop_after: self.stop_after.unwrap_or(1),
            all_at_once: !self.is_requested(),
        }
    }

    /// Returns the size of the first wave and of the others. Without any option there is one wave.
    fn sizes(self) -> (WaveSize, WaveSize) {
        let all = WaveSize::Percent(100);
        let usual_first = if self.is_requested() { WaveSize::Nodes(1) } else { all };
        (self.first.unwrap_or(usual_first), self.then.unwrap_or(all))
    }

    fn split(self, nodes: &[NodeId]) -> Result<Vec<PlannedOrder<NodeId>>, BadPlan> {
        let (first, then) = self.sizes();
        plan_orders(nodes, first, then)
    }
}

/// A job that is ready to be drafted.
pub(crate) struct JobPlan<'a> {
    pub(crate) body: &'a Body,
    /// In the order of their waves.
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) waves: WaveOptions,
    pub(crate) valid_for: Option<Duration>,
    /// Goes above the question.
    pub(crate) warning: &'a str,
}

impl JobPlan<'_> {
    /// Shows the job, asks once, and signs the orders of its waves. Returns them, of which there is at least one.
    pub(crate) async fn confirm_and_submit(
        &self,
        session: &Session,
        me: &OwnerIdentity,
        fleet: &[NodeLine],
        assume_yes: bool,
    ) -> Result<Vec<Draft>, Failure> {
        let (orders, rules) = (self.waves.split(&self.nodes).map_err(RolloutError::Plan)?, self.waves.rules());
        let (kind, wave_count) = (self.body.kind(), orders.iter().map(|order| count_waves(&order.wave_of_node)).sum());
        if kind.is_state() && self.valid_for.is_some() {
            return Err(RolloutError::NeverExpires.into());
        }
        let lifetime =
            (!kind.is_state()).then(|| self.valid_for.unwrap_or_else(|| rules.default_lifetime(kind, wave_count)));
        rules.check_plan(wave_count, lifetime.unwrap_or(Duration::MAX)).map_err(RolloutError::Plan)?;
        // A node compares the orders about one subject by their dates.
        let date = match self.body.job_subject() {
            Some(_) => state_orders::next_issue_time(&session.client, me, self.body).await?,
            None => now(),
        };
        let draft = |nodes| {
            let terms = lifetime.map_or(Ok(Terms::State), |lifetime| order::one_time_terms(date, lifetime))?;
            Ok::<_, Failure>(order::draft_with_terms(me, nodes, self.body, terms, date)?)
        };
        let plan = RolloutDrafts::from_plan(orders, rules, draft)?;
        let offline = self.describe_offline_nodes(fleet, lifetime, wave_count > 1 && !rules.all_at_once);
        if let ([only], 1) = (plan.drafts.as_slice(), wave_count) {
            let sentence = format!("{}{offline}", self.warning);
            let signature = sign::confirm_and_submit(session, me, only, &sentence, assume_yes).await?;
            print_note(&sign::next_steps_message(only, &signature));
        } else {
            let separator = if self.warning.is_empty() { "" } else { "\n" };
            let warnings = format!("{separator}{}{offline}", self.warning);
            confirm_waves(session, me, &plan, &warnings, assume_yes).await?;
            let form = plan.without_repeated_bodies();
            let added: Result<RolloutView, _> = session.client.post(PeopleCall::AddRollout, &"", &form).await;
            let code = added.map_err(|error| Failure::from(error).mark_unsigned())?.code;
            sign_waves(&session.client, me, &plan).await?;
            print_note(&next_steps_message(&plan, &code));
        }
        Ok(plan.drafts)
    }

    fn describe_offline_nodes(&self, fleet: &[NodeLine], lifetime: Option<Duration>, has_waves: bool) -> String {
        let chosen: BTreeSet<_> = self.nodes.iter().collect();
        let offline = fleet.iter().filter(|node| node.state != Liveness::Online && chosen.contains(&node.node_id));
        let Some(names) = abbreviated_list(offline.map(|node| &node.hostname), false) else { return String::new() };
        let delay = if has_waves { " Until then they hold up any wave after theirs." } else { "" };
        let when = lifetime.map_or_else(
            || "when they reconnect".to_owned(),
            |span| format!("if they reconnect within {}", format_duration(span)),
        );
        format!("\nOffline: {names}. These nodes will still run it {when}.{delay}")
    }
}

/// Shows one summary of all waves and asks once. `warnings` go right above the question.
pub(crate) async fn confirm_waves(
    session: &Session,
    me: &OwnerIdentity,
    plan: &RolloutDrafts,
    warnings: &str,
    assume_yes: bool,
) -> Result<(), Failure> {
    let count = Some(plan.wave_count()).filter(|count| *count > plan.drafts.len());
    let count = count.map(|count| format!("These nodes are split into {count} waves. ")).unwrap_or_default();
    let sentence = format!("{count}{}{warnings}", plan.rules.describe());
    sign::show_and_confirm(session, me, &plan.drafts, &sentence, assume_yes).await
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
    let waves = pluralize(plan.wave_count() as u64, "wave");
    let signed = format!("Signed {waves}.\nFollow the rollout with: luciactl orders result {code} --wait");
    if plan.rules.all_at_once {
        signed
    } else {
        format!("{signed}\nCancel the rest with: luciactl orders cancel {code}")
    }
}

/// Returns the rollout of `selected_draft`, the draft with this code, and the orders of the waves that `is_wanted` picks.
/// `None` if it is not a wave.
pub(crate) async fn fetch_waves(
    client: &Client,
    me: &OwnerIdentity,
    code: &VerificationCode,
    selected_draft: &Draft,
    is_wanted: impl Fn(&ProgressView) -> bool,
) -> Result<Option<(RolloutView, Vec<DraftView>)>, Failure> {
    let rollout: RolloutView = match client.call(PeopleCall::Rollout, code).await {
        Err(error) if error.refusal_code() == Some(Code::DraftNotFound) => return Ok(None),
        rollout => rollout?,
    };
    let mut orders = BTreeSet::from_iter(rollout.waves.iter().map(|wave| wave.order));
    if orders.len() > ROLLOUT_ORDERS_MAX || !rollout.waves.iter().any(|wave| wave.order.verification_code() == *code) {
        return Err(RolloutError::Foreign(code.clone()).into());
    }
    let typed = sign::parse_and_check_draft(selected_draft, code, &me.fleet_digest())?;
    let (mut views, mut nodes) = (Vec::new(), BTreeSet::new());
    for wave in rollout.waves.iter().filter(|wave| is_wanted(wave) && orders.remove(&wave.order)) {
        let view: DraftView = client.call(PeopleCall::Draft, &wave.order.verification_code()).await?;
        let read = sign::parse_and_check_draft(&view.draft, &wave.order.verification_code(), &me.fleet_digest())?;
        // Only the controller claims that these belong together, so they may differ only in their nodes.
        let overlaps = !read.head().nodes.iter().all(|node| nodes.insert(node.clone()));
        let (own, other) = (read.head().issued_at, typed.head().issued_at);
        let is_apart = own.since(other).max(other.since(own)) > DRAFTED_WITHIN;
        if overlaps || is_apart || read.body() != typed.body() || read.head().owner != typed.head().owner {
            return Err(RolloutError::Foreign(code.clone()).into());
        }
        views.push(view);
    }
    Ok(Some((rollout, views)))
}

/// Returns the waves that still need our signature, as for [`fetch_waves`]. `None` if no wave is left.
pub(crate) async fn fetch_unsigned_waves(
    client: &Client,
    me: &OwnerIdentity,
    code: &VerificationCode,
    selected_draft: &Draft,
) -> Result<Option<(WaveRules, Vec<DraftView>)>, Failure> {
    let is_open = |wave: &ProgressView| {
        !wave.state.is_finished() || wave.nodes.iter().any(|node| node.refused == Some(OrderCode::SecondOwnerNeeded))
    };
    let Some((rollout, mut views)) = fetch_waves(client, me, code, selected_draft, is_open).await? else {
        return Ok(None);
    };
    views.retain(|view| !view.signatures.iter().any(|signature| signature.owner == *me.id()));
    for view in &views {
        let draft = view.draft.parse().map_err(SignError::Draft)?;
        sign::check_signable(&draft, &trust::fetch(client, me).await?.roster, now())?;
    }
    Ok((!views.is_empty()).then_some((rollout.rules, views)))
}
