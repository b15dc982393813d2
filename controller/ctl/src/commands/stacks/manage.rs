//! `stack stop`, `start`, `restart`, `update`, `rollback` and `remove`: the orders that name no files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::STACK_TIMEOUT_SECONDS;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{
    Body, DeleteStackData, Draft, OrderKind, StackAction, StackOrder, StackRollbackTo, parse_script_seconds,
    short_revision_id,
};
use lucia_proto::pki::key::{Base64PublicKey, VerificationCode};
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{ComposeName, StackState, StackStatus};
use tokio::time::sleep;

use crate::client::OwnerIdentity;
use crate::commands::jobs::watch_job;
use crate::encryption::Readers;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::schedule::submit_or_schedule;
use crate::orders::state_orders;
use crate::orders::timetable::ScheduleOptions;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::select::single_list;
use crate::session::Session;
use crate::stacks::history::StackHistory;
use crate::trust;

const REPORT_POLLS: u32 = 8;
const REPORT_POLL_GAP: Duration = Duration::from_millis(500);

problems! {
    /// Why no order was drafted.
    enum StackChangeError {
        NoNodes(name: StackName) = "not_found", NOT_FOUND, ["stack {name} is not on any node: it was removed, or no current owner has deployed it"],
            ["see luciactl stack list; if a node still has it, choose that with --node"];
        NothingToUndo(name: StackName) = "not_found", NOT_FOUND, ["no current owner has signed the last deploy or update of stack {name} on these nodes"],
            ["deploy the revision that you want with luciactl stack deploy"];
        NoRevision(name: StackName) = "not_found", NOT_FOUND, ["none of these nodes has that revision of stack {name}"], ["see luciactl stack history {name}"];
        SeveralRevisions(name: StackName) = "", USAGE, ["that matches several revisions of stack {name}; an update keeps the id, and changes the images"],
            ["give --to the code of an order in luciactl stack history {name}"];
        NoService(name: StackName, services: String) = "not_found", NOT_FOUND, ["stack {name} has no such service; it has {services}"],
            ["to choose nodes, use --node"];
        OldAgent(nodes: String) = "agent_too_old", FAILED, ["nothing was signed: the agent of {nodes} is too old for this order"],
            ["Its stacks keep running. Update it first: luciactl agents update {nodes} --release DIR"];
        SeveralDeploys(name: StackName, commands: String) = "", USAGE, ["these nodes last got stack {name} from different orders"],
            ["roll back each group separately (newest first): {commands}"];
    }
}

#[derive(Debug, Args)]
pub(crate) struct StackTarget {
    /// The stack.
    pub(super) name: StackName,
    #[command(flatten)]
    pub(super) change: ChangeOptions,
}

#[derive(Debug, Args)]
#[command(mut_arg("nodes", |nodes| single_list(nodes).help("The nodes, separated by commas [default: those that it was deployed to]")))]
#[command(mut_arg("valid_for", |valid_for| valid_for.hide(true)))]
pub(crate) struct ChangeOptions {
    #[command(flatten)]
    pub(super) options: JobOptions,
    /// How long the services may take to become healthy or to stop, from 10s to 1h.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_stack_timeout)]
    timeout: u32,
}

pub(super) fn parse_stack_timeout(text: &str) -> Result<u32, &'static str> {
    let seconds = parse_script_seconds(text).ok().filter(|seconds| STACK_TIMEOUT_SECONDS.contains(seconds));
    seconds.ok_or("expected 10s to 1h, for example 90s or 10m")
}

pub(super) fn parse_service(text: &str) -> Result<ComposeName, &'static str> {
    let is_valid = text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    text.parse().ok().filter(|_| is_valid).ok_or("expected the name of a service in the Compose file")
}

/// A revision, as a person names it.
#[derive(Clone, Debug)]
pub(crate) enum RevisionChoice {
    /// The start of its id.
    Id(String),
    /// The deploy or update that brought it.
    Order(VerificationCode),
}

impl std::str::FromStr for RevisionChoice {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(code) if text.contains('-') => Ok(Self::Order(code)),
            _ if text.len() >= 4 && text.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                Ok(Self::Id(text.to_ascii_lowercase()))
            }
            _ => Err("expected a revision's id or an order's code, as luciactl stack history shows them"),
        }
    }
}

impl RevisionChoice {
    pub(super) fn matches(&self, archive: Digest, order: &VerificationCode) -> bool {
        match self {
            Self::Id(start) => archive.to_string().starts_with(start),
            Self::Order(code) => code == order,
        }
    }
}

pub(super) enum StackChange {
    Order(StackAction),
    Update {
        roll_back: bool,
        schedule: ScheduleOptions,
    },
    /// A rollback, whose date is not known yet.
    Rollback {
        to: Option<RevisionChoice>,
        overwrite: bool,
    },
    RemoveWithData,
}

/// Returns the stack's signed orders, the chosen nodes, and what those report. `is_confidential` is for an order that
/// may have secrets, or makes its nodes get those of the next deploy.
pub(super) async fn choose_nodes<'a>(
    session: &Session,
    me: &OwnerIdentity,
    name: &StackName,
    options: &'a JobOptions,
    kind: OrderKind,
    is_confidential: bool,
) -> Result<(StackHistory, JobTargets<'a>, Vec<NodeStacks>), Failure> {
    trust::require_signing_permission(&session.client, me, &[kind]).await?;
    let history = StackHistory::new(name, state_orders::fetch_and_resend(&session.client, me).await?);
    let defaults = if is_confidential { history.nodes_for_files(me.id()) } else { history.nodes() };
    let targets = JobTargets::choose_with_defaults(session, me, options, kind, &defaults).await?;
    if targets.count() == 0 {
        return Err(StackChangeError::NoNodes(name.clone()).into());
    }
    let (chosen, others): (Vec<_>, Vec<_>) =
        session.client.fetch_stacks().await?.into_iter().partition(|host| targets.contains(&host.node_id));
    if options.nodes.is_empty() {
        warn_about_other_nodes(name, &others);
    }
    Ok((history, targets, chosen))
}

/// Catches a typo, and a node's name in the place of a service.
pub(super) fn require_service(name: &StackName, service: &ComposeName, hosts: &[NodeStacks]) -> Result<(), Failure> {
    let lists = Vec::from_iter(hosts.iter().filter_map(|host| host.stack(name)).map(|stack| &stack.services));
    let names: BTreeSet<_> = lists.iter().flat_map(|list| list.first.iter()).map(|it| it.name.as_str()).collect();
    if names.is_empty()
        || names.contains(service.as_str())
        || lists.iter().any(|list| list.count as usize > list.first.len())
    {
        return Ok(());
    }
    Err(StackChangeError::NoService(name.clone(), escape(&Vec::from_iter(names).join(", "))).into())
}

/// An agent of version 0.4 takes only the actions that need no new files, with one reader.
pub(super) fn build_order<'a>(
    name: &StackName,
    action: StackAction,
    timeout_seconds: u32,
    owners: &Readers,
    hosts: impl Iterator<Item = &'a NodeStacks>,
) -> Result<Body, Failure> {
    let old = Vec::from_iter(hosts.filter(|host| !host.opens_encrypted_stacks).map(|host| host.hostname.as_str()));
    let mut keys = owners.all.iter().map(|reader| Base64PublicKey(reader.key().clone()));
    let (log_key, readers) = match action {
        _ if old.is_empty() => (None, keys.collect()),
        StackAction::Deploy(_) | StackAction::Check(_) | StackAction::Restart(_) | StackAction::RollbackTo(_) => {
            return Err(StackChangeError::OldAgent(old.join(",")).into());
        }
        _ => (keys.next(), Default::default()),
    };
    Ok(Body::Stack(StackOrder { name: name.clone(), action, timeout_seconds, log_key, readers }))
}

/// Returns the first wave of the last order that it signs, which a schedule does not have.
pub(super) async fn submit_change(
    session: &Session,
    target: &StackTarget,
    change: StackChange,
) -> Result<Option<Draft>, Failure> {
    let me = session.require_owner("changing a stack")?;
    let StackTarget { name, change: ChangeOptions { options, timeout } } = target;
    if matches!(change, StackChange::RemoveWithData) {
        trust::require_signing_permission(&session.client, me, &[OrderKind::Stack, OrderKind::DeleteStackData]).await?;
    }
    let is_rollback = matches!(change, StackChange::Rollback { .. });
    let (history, targets, chosen) = choose_nodes(session, me, name, options, OrderKind::Stack, is_rollback).await?;
    let is_removal = matches!(change, StackChange::RemoveWithData | StackChange::Order(StackAction::Remove));
    let lacking =
        chosen.iter().filter(|host| if is_removal { host.stack(name).is_none() } else { !has_stack(host, name) });
    if let Some(names) = abbreviated_list(lacking.map(|host| &host.hostname), false) {
        print_note(&format!("Warning: stack {name} is not on {names}; see luciactl stack list."));
    }
    let action = match &change {
        StackChange::Order(action) => action.clone(),
        &StackChange::Update { roll_back, .. } => StackAction::Update { roll_back },
        StackChange::Rollback { to: Some(choice), overwrite } => {
            StackAction::RollbackTo(choose_revision(choice, *overwrite, &history, &chosen)?)
        }
        &StackChange::Rollback { to: None, overwrite } => {
            let before = find_rollback_date(name, &history, &targets)?;
            preview_rollback(name, &history, before, &chosen);
            StackAction::Rollback { before, overwrite }
        }
        StackChange::RemoveWithData => StackAction::Remove,
    };
    if let StackAction::Restart(Some(service)) = &action {
        require_service(name, service, &chosen)?;
    }
    let readers = Readers::fetch_for(&session.client, me, OrderKind::Stack, Some(name), targets.ids()).await?;
    let order = build_order(name, action, *timeout, &readers, chosen.iter())?;
    match &change {
        StackChange::Update { schedule, .. } => {
            return submit_or_schedule(session, me, &targets, schedule, &order, "").await;
        }
        StackChange::Order(_) | StackChange::Rollback { .. } => {
            return targets.submit(session, me, &order, "", &BTreeSet::new()).await.map(Some);
        }
        StackChange::RemoveWithData => {}
    }
    let warning = "This is the first of two orders. The second deletes the data.";
    targets.submit(session, me, &order, warning, &BTreeSet::new()).await?;
    // The owner may have taken long over the first question.
    trust::refresh(&session.client, me, true).await?;
    let deletion = Body::DeleteStackData(DeleteStackData { name: name.clone() });
    let warning = "The removal is signed. This second order cannot be undone.";
    let submitted = targets.submit(session, me, &deletion, warning, &BTreeSet::new()).await.map(Some);
    submitted
        .inspect_err(|_| print_note(&format!("Stack {name} is still being removed, because you signed that order.")))
}

/// Follows an order. A node's report comes a moment after its result, and the next command would show the old one.
pub(super) async fn watch_change(
    session: &Session,
    name: &StackName,
    first_wave: &Draft,
    options: &JobOptions,
) -> Result<(), Failure> {
    watch_job(session, first_wave, options.no_wait).await?;
    for _ in (0..REPORT_POLLS).filter(|_| !options.no_wait) {
        sleep(REPORT_POLL_GAP).await;
        let hosts = session.client.fetch_stacks().await.unwrap_or_default();
        let online = hosts.iter().filter(|host| host.state == Liveness::Online);
        if online.filter_map(|host| host.stack(name)).all(|stack| stack.state != StackState::Changing) {
            break;
        }
    }
    Ok(())
}

fn has_stack(host: &NodeStacks, name: &StackName) -> bool {
    host.stack(name).is_some_and(|stack| stack.state != StackState::Removed)
}

/// Finds a revision in the nodes' reports. They only complete what was typed: the id is in the order, and a code has a signed date.
fn choose_revision(
    choice: &RevisionChoice,
    overwrite: bool,
    history: &StackHistory,
    hosts: &[NodeStacks],
) -> Result<StackRollbackTo, StackChangeError> {
    let (name, mut found) = (&history.name, BTreeMap::<_, BTreeSet<_>>::new());
    let date = if let RevisionChoice::Order(code) = choice { history.date_of(code) } else { None };
    for (host, stack) in hosts.iter().filter_map(|host| Some((host, host.stack(name)?))) {
        for one in stack.revision.iter().chain(stack.other_revisions()) {
            // Each wave has its own code.
            if date.map_or_else(|| choice.matches(one.archive, &one.order), |date| one.signed_at == date) {
                found.entry((one.archive, one.signed_at)).or_default().insert(&host.node_id);
            }
        }
    }
    let ((sha256, signed_at), nodes) = found.pop_first().ok_or_else(|| StackChangeError::NoRevision(name.clone()))?;
    if !found.is_empty() {
        return Err(StackChangeError::SeveralRevisions(name.clone()));
    }
    let lacking = hosts.iter().filter(|host| !nodes.contains(&host.node_id)).map(|host| &host.hostname);
    if let Some(names) = abbreviated_list(lacking, false) {
        print_note(&format!(
            "{names}: this will fail, because that revision is not there, and it cancels any deploy that was missed."
        ));
    }
    if history.is_unverified(sha256) {
        print_note("Warning: this returns to a revision WHICH NO CURRENT OWNER HAS SIGNED.");
    }
    Ok(StackRollbackTo { sha256, signed_at, overwrite })
}

/// Says what the nodes' reports lead one to expect. The order names only the date.
fn preview_rollback(name: &StackName, history: &StackHistory, before: UnixTime, hosts: &[NodeStacks]) {
    let mut by_effect = BTreeMap::<_, Vec<_>>::new();
    for host in hosts {
        let revision = host.stack(name).and_then(|stack| stack.revision.as_ref());
        if host.state != Liveness::Online && revision.is_none_or(|revision| revision.signed_at < before) {
            let effect =
                "offline, and this order cancels every deploy that it has missed. Deploy to it again afterwards";
            by_effect.entry(effect.to_owned()).or_default().push(&host.hostname);
            continue;
        }
        let Some(StackStatus { revision: Some(current), previous, state, .. }) = host.stack(name) else { continue };
        let from = short_revision_id(current.archive);
        let effect = match previous.as_ref().filter(|previous| previous.signed_at < before) {
            _ if current.signed_at < before && *state == StackState::Changing => {
                format!("the running order ends, and revision {from} returns")
            }
            _ if current.signed_at < before => format!(
                "revision {from} stays, because the last deploy is not in place. To go back further, add --to REVISION; see luciactl stack history {name}"
            ),
            Some(previous) if previous.archive == current.archive => {
                format!("revision {from} returns to its earlier images")
            }
            Some(previous) if history.is_unverified(previous.archive) => {
                format!(
                    "from revision {from} to {}, WHICH NO CURRENT OWNER HAS SIGNED",
                    short_revision_id(previous.archive)
                )
            }
            Some(previous) => format!("from revision {from} to {}", short_revision_id(previous.archive)),
            None => format!("this will fail, because no revision before {from} was healthy"),
        };
        by_effect.entry(effect).or_default().push(&host.hostname);
    }
    for (effect, names) in by_effect {
        print_note(&format!("{}: {effect}.", abbreviated_list(names, false).unwrap_or_default()));
    }
}

/// A node is no default if a removed owner deployed to it, or if it has had a new key since.
fn warn_about_other_nodes(name: &StackName, others: &[NodeStacks]) {
    let others = others.iter().filter(|host| has_stack(host, name));
    let names = others.map(|host| host.hostname.as_str()).collect::<Vec<_>>().join(",");
    if !names.is_empty() {
        print_note(&format!(
            "Warning: this leaves out nodes that report stack {name}, because no current owner has deployed it there. \
             For those, give the command with --node {names}"
        ));
    }
}

/// An order has one date, and a node whose last deploy is older than that would stay as it is.
fn find_rollback_date(
    name: &StackName,
    history: &StackHistory,
    targets: &JobTargets<'_>,
) -> Result<UnixTime, StackChangeError> {
    let groups = history.last_changes(targets.ids()).unwrap_or_default();
    if groups.len() > 1 {
        let command = |nodes| format!("luciactl stack rollback {name} --node {}", targets.join_names(nodes));
        let commands: Vec<_> = groups.values().rev().map(command).collect();
        return Err(StackChangeError::SeveralDeploys(name.clone(), commands.join("; ")));
    }
    groups.into_keys().next().ok_or_else(|| StackChangeError::NothingToUndo(name.clone()))
}
