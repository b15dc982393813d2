//! `updates`: which packages are pending, checking now, and installing them.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use lucia_people::api::host_api::NodeView;
use lucia_people::api::updates::{UpdatesLine, UpdatesView};
use lucia_people::text::table::{Screen, Tone, plain_cell, plain_cell_or, render_table};
use lucia_people::text::update_text::{
    describe_totals, describe_unlisted_count, describe_update_count, update_check_sections,
};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_duration, pluralize};
use lucia_proto::node::heartbeat::{UpdateState, Updates};
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::updates::CheckUpdates;
use lucia_proto::orders::{Body, Draft, InstallUpdates, OrderKind, UpdateScope};
use serde::Serialize;
use tokio::time::sleep;

use super::jobs::watch_job;
use crate::call_error::CallError;
use crate::client::Client;
use crate::orders::follow::NOT_DONE;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::output::print_note;
use crate::output::text::{abbreviated_list, format_update_facts};
use crate::problem::{Failure, problems};
use crate::select::find::fetch_node;
use crate::select::{NodeChoice, SelectionError, single_list};
use crate::session::Session;

const CHECK_POLL_GAP: Duration = Duration::from_secs(1);
const CHECK_WAIT_MAX: Duration = Duration::from_secs(600);

problems! {
    /// Why updates were not checked.
    enum UpdatesError {
        NotChecked(nodes: String) = "check_not_done", NOT_DONE, ["the check was not completed on {nodes}"];
    }
}

/// Show pending package updates, worst first; check for new ones; install them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl updates
  luciactl updates --label role=web
  luciactl updates web-1
  luciactl updates install web-1")]
#[command(mut_arg("nodes", |nodes| nodes.help("Show one node's packages, or the rows of several, separated by commas")))]
// Otherwise `updates instal --all` would print the table and succeed.
#[command(mut_arg("all", |all| all.conflicts_with_all(["nodes", "node"])))]
pub(crate) struct UpdatesArgs {
    #[command(subcommand)]
    verb: Option<UpdatesVerb>,
    #[command(flatten)]
    nodes: NodeChoice,
}

#[derive(Debug, Subcommand)]
enum UpdatesVerb {
    /// Check for updates now, and wait for the new counts.
    ///
    /// Nodes check by themselves every 6 hours, and refresh their lists on request at most every 10 minutes. In between they
    /// count again after a failed check or a change of packages. It exits with 2 if a node could not check, or did not count again.
    #[command(after_help = "Examples:\n  luciactl updates check web-1\n  luciactl updates check --all")]
    #[command(mut_group("NodeChoice", |nodes| nodes.required(true)))]
    Check(NodeChoice),
    /// Install updates, on all chosen nodes at once or in waves.
    ///
    /// Edited configuration files are kept, no package is removed, and no node reboots. Ctrl-C only stops watching.
    #[command(after_help = "\
Examples:
  luciactl updates install web-1
  luciactl updates install --all --security
  luciactl updates install --label role=web --first 1 --then 25% --pause 15m --stop-after 1

Exit codes:
  0  it succeeded on every node
  1  it failed on a node, or the rollout stopped
  2  a node has not run it, or its result is unknown
  See luciactl --help for the others.")]
    #[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("nodes", single_list))]
    Install(InstallArgs),
}

#[derive(Debug, Args)]
struct InstallArgs {
    /// Install security updates only.
    #[arg(long)]
    security: bool,
    /// Also upgrade Docker and containerd, which restarts containers. Packages held with apt-mark always stay.
    #[arg(long)]
    held_too: bool,
    #[command(flatten)]
    options: JobOptions,
}

pub(super) async fn run_updates(session: &Session, args: UpdatesArgs) -> Result<(), Failure> {
    match &args.verb {
        None => show_updates(session, &args).await,
        // Ignoring them could update more nodes than were meant.
        Some(_) if !args.nodes.is_empty() => Err(SelectionError::Misplaced.into()),
        Some(UpdatesVerb::Check(nodes)) => check_for_updates(session, nodes).await,
        Some(UpdatesVerb::Install(install_args)) => install_updates(session, install_args).await,
    }
}

/// What `--json` prints for one node.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeUpdatesReport<'a> {
    node_id: &'a NodeId,
    hostname: &'a Hostname,
    updates: &'a Option<Updates>,
}

async fn show_updates(session: &Session, args: &UpdatesArgs) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let chosen = args.nodes.select_for_reading(client).await?;
    if let ([node], [_], []) = (chosen.as_slice(), args.nodes.node_names().as_slice(), args.nodes.label.as_slice()) {
        let mut view = fetch_node(client, &node.node_id).await?;
        if let Some(updates) = view.updates.as_mut().filter(|updates| updates.count as usize > updates.packages.len())
            && let Err(error) = fetch_remaining_packages(client, &node.node_id, updates).await
        {
            print_note(&format!("Only the node has the names of the other packages. {error}"));
        }
        let report = NodeUpdatesReport { node_id: &node.node_id, hostname: &node.hostname, updates: &view.updates };
        return out.print(&report, || format_packages(&view, out.screen));
    }
    let mut view = client.fetch_updates().await?;
    view.nodes.retain(|line| chosen.iter().any(|node| node.node_id == line.node_id));
    out.print(&view, || format_fleet_updates(&view, out.screen))
}

/// Adds the packages that a heartbeat has no room for, unless the node has counted again since.
async fn fetch_remaining_packages(client: &Client, node: &NodeId, updates: &mut Updates) -> Result<(), CallError> {
    while let Some(from) = u32::try_from(updates.packages.len()).ok().filter(|listed| *listed < updates.count) {
        let query = CheckUpdates { stack: None, from: Some(from) };
        let page = client.query_node(node, QueryKind::CheckUpdates, &query, |view| view.check_updates).await?;
        match page.packages.filter(|more| !more.is_empty() && page.checked_at == updates.checked_at) {
            Some(more) => updates.packages.extend(more.iter().cloned()),
            None => break,
        }
    }
    Ok(())
}

fn format_fleet_updates(view: &UpdatesView, screen: Screen) -> String {
    if view.nodes.is_empty() {
        return "No nodes yet. To add servers: luciactl machines approve\n".to_owned();
    }
    let row = |line: &UpdatesLine| {
        let count = |count: u32, tone| {
            if line.has_reliable_counts() {
                (count.to_string(), if count > 0 { tone } else { Tone::Plain })
            } else {
                plain_cell("-")
            }
        };
        vec![
            plain_cell(&line.hostname),
            line.known_security_count().map_or_else(|| plain_cell("-"), |known| count(known, Tone::Bad)),
            count(line.count, Tone::Attention),
            if line.restart_required { ("needed".to_owned(), Tone::Attention) } else { plain_cell("-") },
            plain_cell_or(
                line.checked_at.map(|at| format!("{} ago", format_duration(view.server_time.since(at)))),
                "not yet",
            ),
            plain_cell(line.notes_column()),
        ]
    };
    let rows: Vec<_> = view.nodes.iter().map(row).collect();
    let message =
        |line: &UpdatesLine| Some(format!("{}: {}\n", line.hostname, escape(line.message.as_ref()?.as_str())));
    let is_unchecked = view.nodes.iter().all(|line| line.checked_at.is_none());
    let next = if is_unchecked {
        "To check now: luciactl updates check --all"
    } else {
        "To see a node's packages: luciactl updates NODE"
    };
    format!(
        "{}\n{}{}\n{next}\n",
        render_table(&["HOSTNAME", "SECURITY", "UPDATES", "REBOOT", "CHECKED", "NOTES"], &rows, screen),
        view.nodes.iter().filter_map(message).collect::<String>(),
        describe_totals(&view.nodes),
    )
}

fn format_packages(view: &NodeView, screen: Screen) -> String {
    let name = &view.node.hostname;
    let mut out = format!("{name}: {}\n", describe_update_count(view.updates.as_ref()));
    let Some(updates) = &view.updates else {
        return format!("{out}To check now: luciactl updates check {name}\n");
    };
    out += &format_update_facts(&update_check_sections(updates, view.server_time));
    if updates.count > 0 {
        let rows = updates.packages.iter().map(|package| {
            let security = if package.security { ("yes".to_owned(), Tone::Bad) } else { plain_cell("-") };
            vec![plain_cell(&package.name), security, plain_cell(&package.current), plain_cell(&package.candidate)]
        });
        out += "\n";
        out += &render_table(&["PACKAGE", "SECURITY", "INSTALLED", "AVAILABLE"], &rows.collect::<Vec<_>>(), screen);
        out.extend(describe_unlisted_count(updates.count, updates.packages.len()).map(|more| more + "\n"));
        out += &format!("\nTo install them: luciactl updates install {name}\n");
    }
    out.extend(updates.restart_required.then(|| format!("To reboot: luciactl reboot {name}\n")));
    out
}

async fn check_for_updates(session: &Session, args: &NodeChoice) -> Result<(), Failure> {
    let client = &session.client;
    let chosen = args.select_for_reading(client).await?;
    let (mut view, mut open, mut refused, mut recent) =
        (client.fetch_updates().await?, BTreeMap::new(), Vec::new(), Vec::new());
    for node in &chosen {
        match client
            .query_node(&node.node_id, QueryKind::CheckUpdates, &CheckUpdates::default(), |view| view.check_updates)
            .await
        {
            Ok(check) => {
                recent.extend((!check.started).then_some(&node.hostname));
                open.insert(&node.node_id, check);
            }
            Err(error @ CallError::Refused(_)) => {
                print_note(&format!("{}: {error}", node.hostname));
                refused.push(&node.node_id);
            }
            Err(error) => return Err(error.into()),
        }
    }
    if open.len() > recent.len() {
        print_note(&format!("Checking {}...", pluralize((open.len() - recent.len()) as u64, "node")));
    }
    if let Some(names) = abbreviated_list(recent.iter().copied(), false) {
        print_note(&format!(
            "Not checked again: {names}. This is the earlier result, since the last check was less than 10 minutes ago."
        ));
    }
    let deadline = view.server_time.plus(CHECK_WAIT_MAX);
    let has_failed = |line: &UpdatesLine| line.activity == Some(UpdateState::Failed);
    while !open.is_empty() && view.server_time < deadline {
        sleep(CHECK_POLL_GAP).await;
        let before = std::mem::replace(&mut view, client.fetch_updates().await?);
        for line in view.nodes.iter().filter(|line| line.activity != Some(UpdateState::Checking)) {
            let Some(check) = open.get(&line.node_id) else { continue };
            if !check.started
                || line.checked_at > check.checked_at
                || (has_failed(line) && !before.nodes.contains(line))
            {
                open.remove(&line.node_id);
            }
        }
    }
    view.nodes.retain(|line| chosen.iter().any(|node| node.node_id == line.node_id));
    session.out.print(&view, || format_fleet_updates(&view, session.out.screen))?;
    let was_skipped = |line: &UpdatesLine| refused.contains(&&line.node_id) || recent.contains(&&line.hostname);
    let missing =
        view.nodes.iter().filter(|line| has_failed(line) || open.contains_key(&line.node_id) || was_skipped(line));
    abbreviated_list(missing.map(|line| &line.hostname), false)
        .map_or(Ok(()), |names| Err(UpdatesError::NotChecked(names).into()))
}

async fn install_updates(session: &Session, args: &InstallArgs) -> Result<(), Failure> {
    let first_wave = submit_installation(session, args).await.map_err(Failure::mark_not_run)?;
    watch_job(session, &first_wave, args.options.no_wait).await
}

async fn submit_installation(session: &Session, args: &InstallArgs) -> Result<Draft, Failure> {
    let me = session.require_owner("installing updates")?;
    let targets = JobTargets::choose(session, me, &args.options, OrderKind::InstallUpdates).await?;
    let lines = session.client.fetch_updates().await?.nodes.into_iter();
    let idle = lines.filter(|line| (if args.security { line.security_count } else { line.count }) == 0);
    let scope = if args.security { UpdateScope::Security } else { UpdateScope::All };
    let body = Body::InstallUpdates(InstallUpdates { scope, held_too: args.held_too });
    let warning = if targets.is_all_at_once() { "All nodes install at the same time." } else { "" };
    targets.submit(session, me, &body, warning, &idle.map(|line| line.node_id).collect()).await
}
