//! `updates`: which packages are pending, checking now, and installing them.

mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use lucia_people::api::host_api::NodeView;
use lucia_people::api::updates::{UpdatesLine, UpdatesView};
use lucia_people::text::table::{Screen, Tone, plain_cell, plain_cell_or, render_table};
use lucia_people::text::update_text::{
    describe_totals, describe_unlisted_count, describe_update_count, update_check_sections,
};
use lucia_proto::base::glob::Glob;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_duration, pluralize};
use lucia_proto::node::heartbeat::{UpdateState, Updates};
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::updates::CheckUpdates;
use lucia_proto::node::updates::PATCH_RUNS;
use lucia_proto::orders::{Body, Draft, InstallUpdates, OrderBody as _, OrderKind, RebootRule, UpdateScope};
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;
use tokio::time::sleep;

use self::versions::{PendingVersions, fetch_installed_versions, fetch_lines, fetch_remaining_packages};
use super::jobs::steps::{OldAgents, StepOptions, bounded_globs, require_fit};
use super::jobs::watch_job;
use crate::call_error::CallError;
use crate::orders::follow::NOT_DONE;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::schedule::submit_or_schedule;
use crate::orders::sign::resolve_order_code;
use crate::orders::timetable::ScheduleOptions;
use crate::output::print_note;
use crate::output::text::{abbreviated_list, format_update_facts};
use crate::problem::{FAILED, Failure, problems};
use crate::select::find::fetch_node;
use crate::select::prefix::IdPrefix;
use crate::select::{NodeChoice, SelectionError, single_list};
use crate::session::Session;

const CHECK_POLL_GAP: Duration = Duration::from_secs(1);
const CHECK_WAIT_MAX: Duration = Duration::from_secs(600);

problems! {
    /// Why updates were not checked or installed.
    enum UpdatesError {
        NotChecked(nodes: String) = "check_not_done", NOT_DONE, ["the check was not completed on {nodes}"];
        Unproven(code: VerificationCode, nodes: String) = "not_possible", FAILED,
            ["nothing was ordered: order {code} has not succeeded on {nodes}."],
            ["See luciactl orders result {code}. To install its versions anyway, run this without --yes."];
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
    /// Install updates: on one node first, and then on the others.
    ///
    /// You sign the packages and versions that the nodes' last checks found, and no node installs any other. Edited
    /// configuration files are kept, and no package is removed. The job fails if a unit, container or stack that was healthy
    /// before is not afterwards. Ctrl-C only stops watching.
    #[command(after_help = "\
Examples:
  luciactl updates install web-1
  luciactl updates install --all --security --dry-run
  luciactl updates install --all --only 'openssl,libssl*' --restart-services
  luciactl updates install --label env=prod --same-as 1a2b-3c4d-5e6f --then 25% --pause 15m
  luciactl updates install --label role=web --reboot if-needed --before drain.sh --check health.sh --after undrain.sh
  luciactl updates install --label env=prod --security --reboot if-needed --every 'Tue 03:00' --name weekly

Exit codes:
  0  it succeeded on every node
  1  it failed on a node, or the rollout stopped
  2  a node was left out or has not run it, or its result is unknown
  See luciactl --help for the others.")]
    #[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("nodes", single_list))]
    Install(Box<InstallArgs>),
    History(super::package_history::PackageHistoryArgs),
}

#[derive(Debug, Args)]
struct InstallArgs {
    /// Install security updates only.
    #[arg(long)]
    security: bool,
    /// Also upgrade Docker and containerd, which restarts containers. Packages held with apt-mark always stay.
    #[arg(long)]
    held_too: bool,
    /// Upgrade only these packages, separated by commas. * stands for any characters.
    #[arg(long, value_name = "PACKAGES", value_delimiter = ',')]
    only: Vec<Glob>,
    /// Neither upgrade nor add these packages.
    #[arg(long, value_name = "PACKAGES", value_delimiter = ',')]
    exclude: Vec<Glob>,
    /// Install exactly the versions that this earlier order did. A node that cannot get them installs nothing.
    #[arg(long, value_name = "CODE", conflicts_with_all = ["security", "latest", "every"])]
    same_as: Option<IdPrefix>,
    /// Sign no list of versions: each node installs whatever its sources offer when its turn comes.
    #[arg(long)]
    latest: bool,
    /// Whether each node reboots after the installation.
    #[arg(long, value_name = "WHEN", default_value = "never")]
    reboot: RebootChoice,
    /// Restart the services that use old libraries, unless the node reboots.
    #[arg(long)]
    restart_services: bool,
    /// Show what would be installed where, and sign nothing.
    #[arg(long, conflicts_with_all = ["every", "schedule_name"])]
    dry_run: bool,
    #[command(flatten)]
    options: JobOptions,
    #[command(flatten)]
    steps: StepOptions,
    #[command(flatten)]
    schedule: ScheduleOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum RebootChoice {
    IfNeeded,
    Always,
    Never,
}

pub(super) async fn run_updates(session: &Session, args: UpdatesArgs) -> Result<(), Failure> {
    match &args.verb {
        None => show_updates(session, &args).await,
        // Ignoring them could update more nodes than were meant.
        Some(_) if !args.nodes.is_empty() => Err(SelectionError::Misplaced.into()),
        Some(UpdatesVerb::Check(nodes)) => check_for_updates(session, nodes).await,
        Some(UpdatesVerb::Install(install_args)) => install_updates(session, install_args).await,
        Some(UpdatesVerb::History(history)) => super::package_history::show_package_history(session, history).await,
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
    if let ([node], Some(_)) = (chosen.as_slice(), args.nodes.single_name()) {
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

fn format_fleet_updates(view: &UpdatesView, screen: Screen) -> String {
    if view.nodes.is_empty() {
        return "No nodes yet. To add servers: luciactl nodes add USER@HOST\n".to_owned();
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
    let (first_wave, old_agents) = submit_installation(session, args).await.map_err(Failure::mark_not_run)?;
    if let Some(draft) = first_wave {
        watch_job(session, &draft, args.options.no_wait).await?;
    }
    old_agents.require_none()
}

/// Returns the order that the options describe, without any versions.
fn build_installation(args: &InstallArgs) -> Result<InstallUpdates, Failure> {
    let scope = if args.security { UpdateScope::Security } else { UpdateScope::All };
    Ok(InstallUpdates {
        only: bounded_globs("--only", &args.only)?,
        exclude: bounded_globs("--exclude", &args.exclude)?,
        reboot: match args.reboot {
            RebootChoice::IfNeeded => Some(RebootRule::IfNeeded),
            RebootChoice::Always => Some(RebootRule::Always),
            RebootChoice::Never => None,
        },
        restart_services: args.restart_services,
        steps: args.steps.to_steps()?,
        ..InstallUpdates::new(scope, args.held_too)
    })
}

/// Limits an order to the versions of `--same-as`, or else to the pending ones. Returns warnings about them.
async fn pin_versions(
    session: &Session,
    args: &InstallArgs,
    order: &mut InstallUpdates,
    pending: &PendingVersions,
) -> Result<Vec<String>, Failure> {
    let Some(earlier) = &args.same_as else {
        let versions = order.versions.insert(pending.to_signed_list());
        let unknown = abbreviated_list(&pending.unknown, session.out.wide).map(|names| {
            format!(
                "Warning: not all updates of {names} are known, and only those above get installed. See luciactl updates, or \
                 sign no list with --latest."
            )
        });
        let is_used = |glob: &&Glob| {
            versions.upgrades.names().flat_map(|name| name.split(':').chain([name])).any(|name| glob.matches(name))
        };
        let unused = abbreviated_list(order.only.iter().filter(|glob| !is_used(glob)), true);
        return Ok(unknown
            .into_iter()
            .chain(unused.map(|globs| format!("Warning: none of these updates matches {globs}.")))
            .collect());
    };
    let code = resolve_order_code(&session.client, earlier, args.options.yes).await?;
    let (versions, unproven) = fetch_installed_versions(&session.client, &code).await?;
    (order.versions, order.exact) = (Some(versions), true);
    match unproven {
        Some(nodes) if args.options.yes => Err(UpdatesError::Unproven(code, nodes).into()),
        nodes => {
            Ok(nodes.into_iter().map(|nodes| format!("Warning: order {code} has not succeeded on {nodes}.")).collect())
        }
    }
}

/// Returns the first wave, which a dry run or a schedule does not have.
async fn submit_installation(session: &Session, args: &InstallArgs) -> Result<(Option<Draft>, OldAgents), Failure> {
    let (client, me) = (&session.client, session.require_owner("installing updates")?);
    let mut order = build_installation(args)?;
    let mut targets = JobTargets::choose(session, me, &args.options, OrderKind::InstallUpdates).await?;
    if args.schedule.every.is_some() {
        // A schedule cannot know future versions, and waits for old agents to be updated.
        let job = Body::InstallUpdates(order);
        require_fit(&job)?;
        submit_or_schedule(session, me, &targets, &args.schedule, &job, "").await?;
        return Ok((None, OldAgents::default()));
    }
    let old_agents = if args.latest && !order.needs_patch_runs() {
        OldAgents::default()
    } else {
        OldAgents::leave_out(
            session,
            &mut targets,
            PATCH_RUNS,
            "use --latest with no other option than --security and --held-too",
        )
        .await?
    };
    let pending = if args.dry_run || !(args.latest || args.same_as.is_some()) {
        PendingVersions::fetch(client, &order, targets.ids()).await?
    } else {
        let lines = fetch_lines(client, targets.ids()).await?.into_iter();
        let idle = lines.filter(|line| (if args.security { line.security_count } else { line.count }) == 0);
        PendingVersions { idle: idle.map(|line| line.node_id).collect(), ..PendingVersions::default() }
    };
    let mut warnings = if args.latest { Vec::new() } else { pin_versions(session, args, &mut order, &pending).await? };
    let body = Body::InstallUpdates(order.clone());
    require_fit(&body)?;
    if args.dry_run {
        warnings.iter().for_each(|warning| print_note(warning));
        let report = DryRunReport::new(&order, &pending);
        session.out.print(&report, || report.describe(session.out.screen, session.out.wide))?;
        return Ok((None, old_agents));
    }
    warnings.extend(targets.is_all_at_once().then(|| "All nodes install at the same time.".to_owned()));
    Ok((Some(targets.submit(session, me, &body, &warnings.join("\n"), &pending.idle).await?), old_agents))
}

/// What `--dry-run` prints.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DryRunReport<'a> {
    /// The text that would be signed.
    description: Vec<String>,
    packages: Vec<PlannedPackage<'a>>,
    /// The nodes whose updates are not all known.
    unknown: &'a BTreeSet<Hostname>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct PlannedPackage<'a> {
    name: &'a str,
    version: &'a str,
    is_new: bool,
    /// The nodes that would get it, by their last check.
    nodes: BTreeSet<&'a Hostname>,
}

impl<'a> DryRunReport<'a> {
    fn new(order: &'a InstallUpdates, pending: &'a PendingVersions) -> Self {
        let mut description = Vec::new();
        order.describe(&mut description);
        let offered = pending.nodes_by_version.iter();
        let packages = match order.versions.as_ref().filter(|_| order.exact) {
            None => offered
                .map(|((name, version, is_new), nodes)| PlannedPackage {
                    name,
                    version,
                    is_new: *is_new,
                    nodes: nodes.iter().collect(),
                })
                .collect(),
            // A node that is offered a later version gets the signed one, if its source still has that.
            Some(versions) => versions
                .entries()
                .filter(|(name, _, is_new)| order.chooses(name, *is_new))
                .map(|(name, version, is_new)| {
                    let nodes = offered.clone().filter(|((other, ..), _)| other == name).flat_map(|(_, nodes)| nodes);
                    PlannedPackage { name, version, is_new, nodes: nodes.collect() }
                })
                .collect(),
        };
        Self { description, packages, unknown: &pending.unknown }
    }

    fn describe(&self, screen: Screen, names_all: bool) -> String {
        let row = |package: &PlannedPackage<'_>| {
            vec![
                plain_cell(escape(package.name)),
                plain_cell(escape(package.version)),
                plain_cell(if package.is_new { "add" } else { "upgrade" }),
                plain_cell_or(abbreviated_list(&package.nodes, names_all), "-"),
            ]
        };
        let rows = Vec::from_iter(self.packages.iter().map(row));
        let table = if rows.is_empty() {
            "There is nothing to install.\n".to_owned()
        } else {
            render_table(&["PACKAGE", "VERSION", "CHANGE", "NODES"], &rows, screen)
        };
        format!("{}\n\n{table}\nThis was a dry run, so nothing was signed.\n", self.description.join("\n"))
    }
}
