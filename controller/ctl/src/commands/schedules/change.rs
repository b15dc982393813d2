//! The orders about an existing schedule. The worker's answer says which version is in force, so the controller
//! cannot offer an older one, or one that it has made up.

use std::collections::BTreeSet;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::schedules::SchedulesView;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, Draft, OrderKind, Schedule, ScheduleOrder, SchedulePlan, ScheduleStop};
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::pki::key::Base64PublicKey;
use lucia_proto::register::{Register, RegisteredNode};

use crate::client::OwnerIdentity;
use crate::encryption::Readers;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::schedule::{ScheduleChange, next_issue_time, plan_schedule};
use crate::orders::state_orders::{self, KnownOrder};
use crate::orders::timetable::{ScheduleEnd, build_timetable};
use crate::orders::worker_time;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::session::Session;
use crate::trust;

problems! {
    /// Why nothing was signed.
    pub(super) enum ChangeError {
        Unknown(name: ScheduleName) = "not_found", NOT_FOUND, ["there is no schedule {name}"], ["see luciactl schedules"];
        Lost(name: ScheduleName) = "not_found", FAILED, ["the worker has a schedule {name}, but the controller does not have its order, or your rules do not let you read it"],
            ["give its command again, with --every and --name"];
        Unverified(name: ScheduleName) = "owner_unknown", USAGE, ["no current owner has signed the schedule {name}"],
            ["run this on a terminal without --yes, and read it"];
        OfColleague(name: ScheduleName, signer: OwnerName) = "owner_unknown", USAGE,
            ["{signer} signed the schedule {name} within their rules, which would not limit your signature"],
            ["run this on a terminal without --yes, and read it"];
        NoNodes(name: ScheduleName) = "not_found", NOT_FOUND, ["the schedule {name} covers no node of the fleet"],
            ["give its command again for other nodes, or run luciactl schedules cancel {name}"];
        NotPaused(name: ScheduleName) = "", FAILED, ["the schedule {name} is not paused"], ["to sign it again anyway: luciactl schedules renew {name}"];
        Ended(name: ScheduleName) = "expired", FAILED, ["the schedule {name} has no run left before its end"], ["run luciactl schedules renew {name}"];
    }
}

/// The version of a schedule that the worker has recorded.
struct CurrentSchedule {
    plan: SchedulePlan<Body>,
    /// Those that it covers now.
    nodes: BTreeSet<NodeId>,
    is_paused: bool,
    /// Goes above the question.
    warning: String,
}

fn schedules_named<'a>(
    known: &'a [KnownOrder],
    name: &'a ScheduleName,
) -> impl Iterator<Item = (Schedule<'a>, &'a KnownOrder)> {
    let schedules = known.iter().filter_map(|order| Some((Schedule::of(order.id, &order.head, &order.body)?, order)));
    schedules.filter(move |(schedule, _)| schedule.name == name)
}

fn covered_nodes<'a>(schedules: &'a [Schedule<'_>], register: &'a Register) -> impl Iterator<Item = NodeId> {
    let is_covered = |node: &&RegisteredNode| schedules.iter().any(|schedule| node.is_covered_by(*schedule));
    register.members().filter(is_covered).map(RegisteredNode::id)
}

async fn fetch_current(
    session: &Session,
    me: &OwnerIdentity,
    name: &ScheduleName,
    assume_yes: bool,
) -> Result<CurrentSchedule, Failure> {
    let trust = trust::fetch_confirmed(&session.client, me).await?;
    let recorded = trust.schedules().and_then(|all| all.get(name)).ok_or_else(|| ChangeError::Unknown(name.clone()))?;
    me.stop_using_session().await;
    let known = state_orders::fetch_and_resend(&session.client, me).await?;
    let mut current =
        Vec::from_iter(schedules_named(&known, name).filter(|(schedule, _)| schedule.version() == recorded.version));
    // The version does not cover the nodes, so only a signature vouches for those.
    let is_verified = current.iter().any(|(_, order)| order.is_verified);
    current.retain(|(_, order)| order.is_verified == is_verified);
    let colleague = current.iter().find_map(|(_, order)| order.colleague(me.id())).cloned();
    let schedules = Vec::from_iter(current.into_iter().map(|(schedule, _)| schedule));
    let plan = schedules.first().ok_or_else(|| ChangeError::Lost(name.clone()))?.plan.clone();
    let warning = match (is_verified, colleague) {
        (true, None) => String::new(),
        (true, Some(signer)) if assume_yes => return Err(ChangeError::OfColleague(name.clone(), signer).into()),
        (true, Some(signer)) => format!(
            "WARNING: {signer} signed this within their rules, which do not limit your signature. Read its job and its nodes."
        ),
        (false, _) if assume_yes => return Err(ChangeError::Unverified(name.clone()).into()),
        (false, _) => {
            "WARNING: no current owner has signed this. Read its job and its nodes as if they were new.".to_owned()
        }
    };
    let nodes: BTreeSet<_> = covered_nodes(&schedules, trust.register()?).collect();
    nodes.first().ok_or_else(|| ChangeError::NoNodes(name.clone()))?;
    Ok(CurrentSchedule { plan, nodes, is_paused: recorded.paused, warning })
}

/// Returns the job for the owners of today, since a removed one must not read what Compose prints.
async fn with_current_readers(session: &Session, me: &OwnerIdentity, job: &Body) -> Result<Body, Failure> {
    let Body::Stack(mut stack) = job.clone() else { return Ok(job.clone()) };
    let readers = Readers::fetch(&session.client, me).await?.all.into_iter();
    (stack.log_key, stack.readers) = (None, readers.map(|reader| Base64PublicKey(reader.key().clone())).collect());
    Ok(Body::Stack(stack))
}

/// Signs the schedule's job as an order, and returns its first wave. `left` limits the nodes that it has by default.
pub(in crate::commands) async fn submit_run(
    session: &Session,
    name: &ScheduleName,
    mut options: JobOptions,
    left: Option<BTreeSet<NodeId>>,
) -> Result<Draft, Failure> {
    let me = session.require_owner("running a schedule")?;
    let CurrentSchedule { plan, mut nodes, warning, .. } = fetch_current(session, me, name, options.yes).await?;
    nodes.retain(|node| left.as_ref().is_none_or(|left| left.contains(node)));
    options.waves.default_to(plan.waves);
    let job = with_current_readers(session, me, plan.job.body()).await?;
    let targets = JobTargets::choose_with_defaults(session, me, &options, job.kind(), &nodes).await?;
    targets.submit(session, me, &job, &warning, &BTreeSet::new()).await
}

pub(super) async fn resume(session: &Session, name: &ScheduleName, assume_yes: bool) -> Result<(), Failure> {
    let end = |current: &CurrentSchedule, now| match current.plan.times.runs_after(now).next() {
        _ if !current.is_paused => Err(ChangeError::NotPaused(name.clone())),
        Some(_) => Ok(Some(ScheduleEnd::After(current.plan.times.until.since(now)))),
        None => Err(ChangeError::Ended(name.clone())),
    };
    sign_again(session, name, end, assume_yes).await
}

pub(super) async fn renew(
    session: &Session,
    name: &ScheduleName,
    end: Option<ScheduleEnd>,
    assume_yes: bool,
) -> Result<(), Failure> {
    sign_again(session, name, |_, _| Ok(end), assume_yes).await
}

async fn sign_again(
    session: &Session,
    name: &ScheduleName,
    choose_end: impl FnOnce(&CurrentSchedule, UnixTime) -> Result<Option<ScheduleEnd>, ChangeError>,
    assume_yes: bool,
) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("signing a schedule")?);
    trust::require_signing_permission(client, me, &[OrderKind::Schedule]).await?;
    let current = fetch_current(session, me, name, assume_yes).await?;
    let date = next_issue_time(client, me, OrderKind::Schedule, name.as_str()).await?;
    let (end, CurrentSchedule { plan: old, nodes, warning, is_paused }) = (choose_end(&current, date)?, current);
    let warning = format!("{warning}\n{}", if is_paused { "It is paused now. This resumes it." } else { "" });
    let times = build_timetable(old.times.every, old.times.zone.as_str(), old.times.window(), date, end)?;
    let job = with_current_readers(session, me, old.job.body()).await?;
    let order = ScheduleOrder {
        name: name.clone(),
        plan: Some(plan_schedule(&job, times, old.labels, old.waves, &nodes)?),
        stop: None,
    };
    ScheduleChange { order, nodes: &nodes, date, warning, assume_yes, no_wait: false }
        .sign_and_confirm(session, me)
        .await
}

/// Works without the worker, and without the schedule's order, since it only takes something away.
pub(super) async fn stop(
    session: &Session,
    name: ScheduleName,
    stop: ScheduleStop,
    assume_yes: bool,
) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("stopping a schedule")?);
    let now = worker_time::date_order(client, me, true).await?;
    me.stop_using_session().await;
    let (trust, known) = (trust::fetch(client, me).await?, state_orders::fetch_and_resend(client, me).await?);
    let schedules = Vec::from_iter(schedules_named(&known, &name).map(|(schedule, _)| schedule));
    // After a restore of the worker, only the controller may still list it.
    let listed = client.call::<SchedulesView>(PeopleCall::Schedules, &"").await;
    let is_listed = listed.is_ok_and(|view| view.schedules.iter().any(|line| line.name == name));
    // It may wait for a second owner, or an earlier cancellation for the worker.
    let is_named = |order: &KnownOrder| matches!(&order.body, Body::Schedule(order) if order.name == name);
    let was_signed = stop == ScheduleStop::Cancel && known.iter().any(is_named);
    if !is_listed && !was_signed && trust.schedules().is_none_or(|recorded| !recorded.contains_key(&name)) {
        return Err(ChangeError::Unknown(name).into());
    }
    // A clock that is behind must not date it before the schedule.
    let verified = schedules_named(&known, &name).filter(|(_, order)| order.is_verified);
    let date = verified.map(|(schedule, _)| schedule.head.issued_at).fold(now, UnixTime::max);
    let register = trust.register().ok();
    let mut nodes: BTreeSet<_> = register.iter().flat_map(|register| covered_nodes(&schedules, register)).collect();
    if nodes.is_empty() {
        // An order must name a node, although this one applies to all.
        let named = schedules.iter().flat_map(|schedule| schedule.head.nodes.clone());
        nodes.extend(
            named
                .chain(register.iter().flat_map(|register| register.nodes.first().map(RegisteredNode::id)))
                .take(ORDER_NODES_MAX),
        );
    }
    let order = ScheduleOrder { name: name.clone(), plan: None, stop: Some(stop) };
    ScheduleChange { order, nodes: &nodes, date, warning: String::new(), assume_yes, no_wait: false }
        .sign_and_confirm(session, me)
        .await
}
