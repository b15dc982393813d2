//! Signs the orders about a schedule, and waits until the worker's own answer shows them.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::schedules::{ON_ITS_WAY, ScheduleLine, ScheduleState, SchedulesView};
use lucia_people::api::waves::{BadPlan, WaveRules, count_waves, plan_orders};
use lucia_people::text::update_text::describe_unlisted_count;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::{ORDER_NODES_MAX, SCHEDULES_MAX, SCRIPT_MAX};
use lucia_proto::base::text::{escape, format_bytes, format_duration, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::timetable::{RUNS_SHOWN, Timetable};
use lucia_proto::orders::{
    Body, Draft, OrderId, OrderKind, RepeatedJob, ScheduleOrder, SchedulePlan, ScheduleStop, ScheduleWaves, Terms,
};
use lucia_proto::owners::schedules::{RecordedSchedule, ScheduleName, ScheduleVersion};
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::client::{Client, OwnerIdentity};
use crate::orders::follow::NOT_DONE;
use crate::orders::job_targets::JobTargets;
use crate::orders::sign::{self, SignError};
use crate::orders::timetable::ScheduleOptions;
use crate::orders::{order, state_orders, worker_time};
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::session::Session;
use crate::trust::verified::Trust;
use crate::trust::{self, POLL_GAP, WORKER_WAIT};

pub(crate) const DELIVERY_WAIT: Duration = Duration::from_secs(15);

problems! {
    /// Why a schedule was not signed, or is not confirmed.
    enum ScheduleError {
        LongScript = "", USAGE, ["--every: a schedule's script can have at most {}, since a node keeps it in the order", format_bytes(SCRIPT_MAX as u64)],
            ["install the script on the nodes, and schedule the command that runs it"];
        Waves(count: usize, window: Duration) = "", USAGE, ["--pause: {count} waves and their pauses do not fit the window of {}", format_duration(*window)],
            ["give a longer --window, a shorter --pause, or larger waves with --then"];
        Plan(why: BadPlan) = "", USAGE, ["nothing was ordered: {why}"];
        TooMany = "registry_full", FAILED, ["the fleet has {SCHEDULES_MAX} schedules, which is the limit"], ["see luciactl schedules, and cancel some"];
        Lacking(name: ScheduleName) = "not_done", NOT_DONE, ["the schedule {name} is active, but not on all its nodes"],
            ["a node that is off gets it when it is back; see luciactl schedules show {name}"];
        Unconfirmed(name: ScheduleName, code: VerificationCode) = "not_confirmed", NOT_DONE,
            ["order {code} is signed, but the worker has not confirmed it, so schedule {name} may still be as it was"],
            ["See luciactl orders result {code}, and on the worker's host: lucia-enrollment-worker status"];
    }
}

/// What `--json` prints.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ScheduleReceipt<'a> {
    name: &'a ScheduleName,
    code: VerificationCode,
    /// Whether the worker has confirmed the order.
    confirmed: bool,
    next_runs: Vec<UnixTime>,
}

/// An order about a schedule that is ready to be drafted.
pub(crate) struct ScheduleChange<'a> {
    pub(crate) order: ScheduleOrder<Body>,
    pub(crate) nodes: &'a BTreeSet<NodeId>,
    pub(crate) date: UnixTime,
    /// Goes above the question.
    pub(crate) warning: String,
    pub(crate) assume_yes: bool,
    pub(crate) no_wait: bool,
}

/// Shows a job and signs it, as a schedule if the options ask for one. Otherwise returns its first order. `warning` goes
/// above the question.
pub(crate) async fn submit_or_schedule(
    session: &Session,
    me: &OwnerIdentity,
    targets: &JobTargets<'_>,
    options: &ScheduleOptions,
    job: &Body,
    warning: &str,
) -> Result<Option<Draft>, Failure> {
    let Some((name, every)) = options.name.clone().zip(options.every) else {
        return targets.submit(session, me, job, warning, &BTreeSet::new()).await.map(Some);
    };
    let kinds = Vec::from_iter(job.governing_kinds().chain([OrderKind::Schedule]));
    let trust = trust::require_signing_permission(&session.client, me, &kinds).await?;
    let date = next_issue_time(&session.client, me, OrderKind::Schedule, name.as_str()).await?;
    let replaces = match trust.schedules().map(|recorded| (recorded.contains_key(&name), recorded.len())) {
        Some((true, _)) => {
            format!("There is a schedule {name} already. This replaces it, also on nodes that are not chosen now.")
        }
        Some((false, SCHEDULES_MAX..)) => return Err(ScheduleError::TooMany.into()),
        Some((false, _)) | None => String::new(),
    };
    let plan = plan_schedule(
        job,
        options.timetable(every, date)?,
        targets.labels()?,
        targets.schedule_waves(),
        targets.ids(),
    )?;
    let change = ScheduleChange {
        order: ScheduleOrder { name, plan: Some(plan), stop: None },
        nodes: targets.ids(),
        date,
        warning: format!("{warning}\n{replaces}"),
        assume_yes: targets.options().yes,
        no_wait: targets.options().no_wait,
    };
    change.sign_and_confirm(session, me).await.map(|()| None)
}

pub(crate) fn plan_schedule(
    job: &Body,
    times: Timetable,
    labels: Option<Labels>,
    waves: Option<ScheduleWaves>,
    nodes: &BTreeSet<NodeId>,
) -> Result<Box<SchedulePlan<Body>>, Failure> {
    // One named node needs no controller to tell it that it is its turn.
    let waves = waves.filter(|_| labels.is_some() || nodes.len() > 1);
    if let Some(ScheduleWaves { first, then, pause_seconds, stop_after }) = waves {
        let orders = plan_orders(&Vec::from_iter(nodes), first, then).unwrap_or_default();
        let count = orders.iter().map(|order| count_waves(&order.wave_of_node)).sum();
        let rules = WaveRules { pause_seconds, stop_after, all_at_once: false };
        rules.check_plan(count, times.window()).map_err(|why| match why {
            BadPlan::TooLong(window) => ScheduleError::Waves(count, window),
            why => ScheduleError::Plan(why),
        })?;
    }
    let job =
        job.to_text().ok().and_then(|text| RepeatedJob::new(job.kind(), text)).ok_or(ScheduleError::LongScript)?;
    Ok(Box::new(SchedulePlan { job, times, labels, waves }))
}

/// Returns the worker's time, once it is later than this computer's last order about the schedule or check.
pub(crate) async fn next_issue_time(
    client: &Client,
    me: &OwnerIdentity,
    kind: OrderKind,
    name: &str,
) -> Result<UnixTime, Failure> {
    let date = worker_time::date_order(client, me, false).await?;
    let own = state_orders::load_own(me, &*trust::fetch(client, me).await?);
    let mut changes = own.iter().filter_map(|known| known.change.as_ref());
    let is_as_late = changes.any(|it| it.signed_at >= date && it.kind == kind && it.subject.name.as_str() == name);
    Ok(if is_as_late { worker_time::wait_for_next_second(date).await } else { date })
}

/// Returns as many orders about a schedule or a check as it takes to name these nodes.
pub(crate) fn draft_for_nodes(
    me: &OwnerIdentity,
    body: &Body,
    nodes: &BTreeSet<NodeId>,
    date: UnixTime,
) -> Result<Vec<Draft>, Failure> {
    // The controller adds the nodes that get a label later, for which each order must have room.
    let per_order = if body.covers_labeled_nodes() { ORDER_NODES_MAX / 2 } else { ORDER_NODES_MAX };
    let draft = |nodes: &[NodeId]| order::draft_with_terms(me, nodes.to_vec(), body, Terms::State, date);
    Ok(Vec::from_iter(nodes.iter().cloned()).chunks(per_order).map(draft).collect::<Result<_, _>>()?)
}

impl ScheduleChange<'_> {
    /// Shows the order, asks, signs it, and prints what the worker has confirmed.
    pub(crate) async fn sign_and_confirm(self, session: &Session, me: &OwnerIdentity) -> Result<(), Failure> {
        let (client, ScheduleOrder { name, plan, stop }) = (&session.client, &self.order);
        let body = Body::Schedule(self.order.clone());
        let drafts = draft_for_nodes(me, &body, self.nodes, self.date)?;
        let first = drafts.first().ok_or(crate::select::SelectionError::NoNodes)?;
        let version = ScheduleVersion::of(first.parse().map_err(SignError::Draft)?.head().body_sha256, self.date);
        let code = OrderId::from_head_json(&first.head_json).verification_code();
        let warning = format!("{}\n{}", self.warning.trim(), describe_open_run(client, name).await.unwrap_or_default());
        sign::show_and_confirm(session, me, &drafts, warning.trim(), self.assume_yes).await?;
        sign::submit_and_sign_all(client, me, &drafts).await?;

        let is_shown = |recorded: Option<&RecordedSchedule>| match stop {
            None => recorded == Some(&RecordedSchedule { version, paused: false }),
            Some(ScheduleStop::Pause) => recorded.is_none_or(|recorded| recorded.paused),
            Some(ScheduleStop::Cancel) => recorded.is_none(),
        };
        let confirmed = !self.no_wait && !sign::needs_two_owners(me, &body);
        let is_recorded = |trust: &Trust| trust.schedules().is_some_and(|recorded| is_shown(recorded.get(name)));
        if confirmed && !wait_for_worker(client, me, is_recorded).await {
            return Err(ScheduleError::Unconfirmed(name.clone(), code).into());
        }
        let line = if confirmed && stop.is_none() { wait_for_nodes(client, name).await } else { None };
        let lacking = line.as_ref().map(describe_lacking_nodes).unwrap_or_default();
        let next_runs = Vec::from_iter(plan.iter().flat_map(|plan| plan.times.runs_after(self.date).take(RUNS_SHOWN)));
        let text = match (plan.as_ref().zip(next_runs.first()), stop) {
            _ if !confirmed => format!("Signed order {code}. To see whether it is in force: luciactl schedules\n"),
            _ if !lacking.is_empty() => format!("These nodes do not have it:\n  {}\n", lacking.join("\n  ")),
            (Some((plan, due)), _) => format!(
                "The schedule {name} is active, and runs next at {} {}. To see it: luciactl schedules show {name}\n",
                plan.times.format_time(*due),
                escape(plan.times.zone.as_str())
            ),
            (None, Some(ScheduleStop::Pause)) => {
                format!("The schedule {name} is paused. To sign it again: luciactl schedules resume {name}\n")
            }
            (None, _) => format!("The schedule {name} is canceled.\n"),
        };
        session.out.print(&ScheduleReceipt { name, code, confirmed, next_runs }, || text)?;
        if lacking.is_empty() { Ok(()) } else { Err(ScheduleError::Lacking(name.clone()).into()) }
    }
}

async fn fetch_line(client: &Client, name: &ScheduleName) -> Option<ScheduleLine> {
    let view: SchedulesView = client.call(PeopleCall::Schedules, &"").await.ok()?;
    view.schedules.iter().find(|line| line.name == *name).cloned()
}

/// Any order about a schedule ends its run on the nodes that have not started it.
async fn describe_open_run(client: &Client, name: &ScheduleName) -> Option<String> {
    let line = fetch_line(client, name).await?;
    let waiting = line.last_runs.first()?.stages.iter().find(|one| one.stage == NodeStage::Waiting)?;
    Some(format!(
        "Warning: its current run has yet to start on {}, and this ends it there.",
        pluralize(waiting.count.into(), "node")
    ))
}

/// Returns the schedule's line once the controller shows the change and no delivery is under way, or after some seconds.
async fn wait_for_nodes(client: &Client, name: &ScheduleName) -> Option<ScheduleLine> {
    let deadline = Instant::now() + DELIVERY_WAIT;
    loop {
        let line = fetch_line(client, name).await?;
        let is_coming = line.lacking.first.iter().any(|node| node.reason.as_str() == ON_ITS_WAY);
        if (line.state != ScheduleState::Pending && !is_coming) || Instant::now() > deadline {
            return Some(line);
        }
        sleep(POLL_GAP).await;
    }
}

/// Returns a line for each node that lacks the schedule, with the reason.
pub(crate) fn describe_lacking_nodes(line: &ScheduleLine) -> Vec<String> {
    let named = line.lacking.first.iter().map(|node| format!("{}: {}", node.hostname, escape(node.reason.as_str())));
    named.chain(describe_unlisted_count(line.lacking.count, line.lacking.first.len())).collect()
}

/// The controller's word would not do, since it could hide a cancellation.
pub(crate) async fn wait_for_worker(client: &Client, me: &OwnerIdentity, is_shown: impl Fn(&Trust) -> bool) -> bool {
    let deadline = Instant::now() + WORKER_WAIT;
    while Instant::now() < deadline {
        sleep(POLL_GAP).await;
        if trust::refresh(client, me, true).await.is_ok_and(|trust| is_shown(&trust)) {
            return true;
        }
    }
    false
}
