//! `stack stop`, `start`, `update`, `rollback` and `remove`: the orders that name no files.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::limits::STACK_TIMEOUT_SECONDS;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{
    Body, DeleteStackData, Draft, OrderKind, StackAction, StackOrder, parse_script_seconds, short_revision_id,
};
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{StackState, StackStatus};
use tokio::time::sleep;

use crate::commands::jobs::watch_job;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::state_orders;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};
use crate::roster;
use crate::select::single_list;
use crate::session::Session;
use crate::stacks::history::StackHistory;
use crate::stacks::notes;

const REPORT_POLLS: u32 = 8;
const REPORT_POLL_GAP: Duration = Duration::from_millis(500);

problems! {
    /// Why no order was drafted.
    enum StackChangeError {
        NoNodes(name: StackName) = "not_found", NOT_FOUND, ["stack {name} is not on any node: it was removed, or no current owner has deployed it"],
            ["see luciactl stack list; if a node still has it, choose that with --node"];
        NothingToUndo(name: StackName) = "not_found", NOT_FOUND, ["no current owner has signed the last deploy or update of stack {name} on these nodes"],
            ["deploy the revision that you want with luciactl stack deploy"];
        SeveralDeploys(name: StackName, commands: String) = "", USAGE, ["these nodes last got stack {name} from different orders"],
            ["roll back each group separately (newest first): {commands}"];
    }
}

#[derive(Debug, Args)]
#[command(mut_arg("nodes", |nodes| single_list(nodes).help("The nodes, separated by commas [default: those that it was deployed to]")))]
#[command(mut_arg("valid_for", |valid_for| valid_for.hide(true)))]
pub(crate) struct StackTarget {
    /// The stack.
    pub(super) name: StackName,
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

pub(super) enum StackChange {
    Order(StackAction),
    /// A rollback, whose date is not known yet.
    Rollback {
        overwrite: bool,
    },
    RemoveWithData,
}

/// Returns the first wave of the last order that it signs.
pub(super) async fn submit_change(
    session: &Session,
    target: &StackTarget,
    change: StackChange,
) -> Result<Draft, Failure> {
    let (me, StackTarget { name, options, timeout }) = (session.require_owner("changing a stack")?, target);
    if matches!(change, StackChange::RemoveWithData) {
        roster::require_signing_permission(&session.client, me, &[OrderKind::DeleteStackData]).await?;
    }
    let history = StackHistory::new(name, state_orders::fetch_and_resend(&session.client, me).await?);
    let default = if options.nodes.is_empty() { history.nodes() } else { BTreeSet::new() };
    let targets = JobTargets::choose_with_defaults(session, me, options, OrderKind::Stack, &default).await?;
    if targets.count() == 0 {
        return Err(StackChangeError::NoNodes(name.clone()).into());
    }
    let (chosen, others): (Vec<_>, Vec<_>) =
        session.client.fetch_stacks().await?.into_iter().partition(|host| targets.contains(&host.node_id));
    if options.nodes.is_empty() {
        warn_about_other_nodes(name, &others);
    }
    let is_removal = matches!(change, StackChange::RemoveWithData | StackChange::Order(StackAction::Remove));
    let lacking =
        chosen.iter().filter(|host| if is_removal { host.stack(name).is_none() } else { !has_stack(host, name) });
    if let Some(names) = abbreviated_list(lacking.map(|host| &host.hostname), false) {
        print_note(&format!("Warning: stack {name} is not on {names}; see luciactl stack list."));
    }
    let action = match &change {
        StackChange::Order(action) => action.clone(),
        &StackChange::Rollback { overwrite } => {
            let before = find_rollback_date(name, &history, &targets)?;
            preview_rollback(name, &history, before, &chosen);
            StackAction::Rollback { before, overwrite }
        }
        StackChange::RemoveWithData => StackAction::Remove,
    };
    let order = StackOrder { name: name.clone(), action, timeout_seconds: *timeout, log_key: notes::log_key(me)? };
    if !matches!(change, StackChange::RemoveWithData) {
        return targets.submit(session, me, &Body::Stack(order), "", &BTreeSet::new()).await;
    }
    let warning = "This is the first of two orders. The second deletes the data.";
    targets.submit(session, me, &Body::Stack(order), warning, &BTreeSet::new()).await?;
    let deletion = Body::DeleteStackData(DeleteStackData { name: name.clone() });
    let warning = "The removal is signed. This second order cannot be undone.";
    let submitted = targets.submit(session, me, &deletion, warning, &BTreeSet::new()).await;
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
                "revision {from} stays, because the last deploy is not in place. To go back further, deploy the old directory"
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
