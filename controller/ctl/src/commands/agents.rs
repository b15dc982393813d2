//! `agents`: which release each node runs, and updating it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use lucia_daemon::clock::now;
use lucia_people::api::agents::{AgentLine, Obstacle, versions_with_several_builds};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::{DraftLine, DraftsView, StageOnNode};
use lucia_people::text::table::{PrintedRow, Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::node::agent_update::UpdateStage;
use lucia_proto::orders::{Body, Draft, OrderKind, UpdateAgent};
use lucia_proto::pki::manifest::ReleaseVersion;
use serde::Serialize;

use super::jobs::watch_job;
use crate::orders::follow::NOT_DONE;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::output::text::abbreviated_list;
use crate::output::{as_list, print_note};
use crate::problem::{Failure, problems};
use crate::select::single_list;
use crate::session::Session;

problems! {
    /// Why not every chosen node was updated.
    enum AgentsError {
        LeftOut(nodes: String) = "nodes_left_out", NOT_DONE, ["these nodes were left out: {nodes}"],
            ["follow the advice above, wait for a heartbeat, and run this command again"];
    }
}

/// Show which agent each node runs, or update it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl agents\n  luciactl agents update target/packages --all")]
pub(crate) struct Agents {
    #[command(subcommand)]
    verb: Option<AgentsVerb>,
}

#[derive(Debug, Subcommand)]
enum AgentsVerb {
    /// Update the agent: on one node first, and then on the others.
    ///
    /// Each node tries the new agent, and rolls back by itself unless it works. Nodes that already run the release are
    /// skipped, so you can run the command again to catch up. Ctrl-C only stops watching.
    #[command(after_help = "\
Examples:
  luciactl agents update target/packages web-1
  luciactl agents update target/packages --all --then 25% --pause 15m
  luciactl agents update lucia-node-agent_0.4.0_amd64.tar --label role=db --downgrade

Exit codes:
  0  every chosen node runs the release
  1  a node rolled back or failed, or the rollout stopped
  2  a node was left out or has not run it, or its result is unknown
  See luciactl --help for the others.")]
    #[command(override_usage = "luciactl agents update [OPTIONS] <PATH> <NODES|--node NODE|--label KEY=VALUE|--all>")]
    #[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("nodes", single_list))]
    Update(UpdateArgs),
}

#[derive(Debug, Args)]
struct UpdateArgs {
    /// The directory with the release's lucia-node-agent_VERSION_ARCH.tar files, or one such file.
    path: PathBuf,
    /// Also update nodes that run a higher version.
    #[arg(long)]
    downgrade: bool,
    #[command(flatten)]
    options: JobOptions,
}

pub(super) async fn run_agents(session: &Session, args: Agents) -> Result<(), Failure> {
    match args.verb {
        None => list_agents(session).await,
        Some(AgentsVerb::Update(args)) => update_agents(session, &args).await,
    }
}

pub(super) async fn list_agents(session: &Session) -> Result<(), Failure> {
    let agents = session.client.fetch_agents().await?;
    let empty = "No agents to show: no node has sent a heartbeat yet.";
    let heading = ["HOSTNAME", "AGENT", "PACKAGE", "LAST UPDATE", "RESTRICTIONS"];
    let ambiguous = versions_with_several_builds(agents.iter().map(|agent| (agent.version.as_ref(), agent.release)));
    let needs_id = |agent: &AgentLine| agent.version.as_ref().is_some_and(|version| ambiguous.contains(version));
    let rows = agents.iter().map(|agent| agent_row(agent, session.out.wide || needs_id(agent)));
    session
        .out
        .print(&as_list("agents", &agents), || render_table_or_message(&heading, rows, empty, session.out.screen))
}

fn agent_row(agent: &AgentLine, with_release_id: bool) -> PrintedRow {
    let obstacles = agent.describe_obstacles();
    let obstacles = if obstacles.is_empty() { plain_cell("-") } else { (obstacles.join(". "), Tone::Attention) };
    let update = agent.last_update.as_ref().map(|update| {
        let tone = match update.stage {
            UpdateStage::Trial => Tone::Attention,
            UpdateStage::Confirmed => Tone::Plain,
            UpdateStage::RolledBack => Tone::Bad,
        };
        (update.summary(now()), tone)
    });
    vec![
        plain_cell(&agent.hostname),
        plain_cell(agent.describe_version(with_release_id)),
        plain_cell_or(agent.differing_package_version().map(|version| escape(version.as_str())), "-"),
        update.unwrap_or_else(|| plain_cell("-")),
        obstacles,
    ]
}

/// Why a chosen node gets no order. In a wave, all but the first would hold up or stop the rollout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SkipReason {
    Current,
    OnTrial,
    Unsupported,
    Forbidden,
    HigherVersion,
}

impl SkipReason {
    fn find(agent: &AgentLine, update: &UpdateAgent) -> Option<Self> {
        let running = agent.version.as_ref().and_then(|version| version.as_str().parse::<ReleaseVersion>().ok());
        let is_higher = running.is_some_and(|running| running.number() > update.version.number());
        if update.archives.iter().any(|archive| agent.release == Some(archive.release_id)) {
            let is_on_trial = agent.last_update.as_ref().is_some_and(|last| last.stage == UpdateStage::Trial);
            return Some(if is_on_trial { Self::OnTrial } else { Self::Current });
        }
        match agent.obstacle_for(OrderKind::UpdateAgent) {
            Some(Obstacle::Unsupported) => Some(Self::Unsupported),
            Some(Obstacle::Forbidden | Obstacle::InvalidPolicy) => Some(Self::Forbidden),
            Some(Obstacle::TwoOwners) | None => (is_higher && !update.downgrade).then_some(Self::HigherVersion),
        }
    }

    fn describe(self, version: &ReleaseVersion) -> String {
        let allow = format!("lucia-node-agent policy allow {}", OrderKind::UpdateAgent.as_str());
        match self {
            Self::Current => format!("already on this release of {version}."),
            Self::OnTrial => {
                format!("{version} is still on trial, and may be rolled back. To see the verdict: luciactl agents")
            }
            Self::Unsupported => "its agent cannot update itself. Upgrade lucia-node-agent there with apt.".to_owned(),
            Self::Forbidden => format!("the node's policy forbids it. To allow it, run as root on the node: {allow}"),
            Self::HigherVersion => format!("the agent is newer than {version}. To go back to it, add --downgrade."),
        }
    }
}

/// What `--json` prints if no node gets an order. Otherwise it prints what it does for any job.
#[derive(Serialize)]
struct NothingOrdered<'a> {
    version: &'a ReleaseVersion,
    /// The nodes that already run the release.
    current: &'a [Hostname],
    /// Always empty.
    nodes: [(); 0],
}

struct SubmittedUpdate {
    version: ReleaseVersion,
    /// `None` if every node was skipped.
    first_wave: Option<Draft>,
    skipped: BTreeMap<SkipReason, Vec<Hostname>>,
}

async fn update_agents(session: &Session, args: &UpdateArgs) -> Result<(), Failure> {
    let SubmittedUpdate { version, first_wave, mut skipped } =
        submit_update(session, args).await.map_err(Failure::mark_not_run)?;
    let current = skipped.remove(&SkipReason::Current).unwrap_or_default();
    match first_wave {
        Some(draft) => watch_job(session, &draft, args.options.no_wait).await?,
        None if skipped.is_empty() => {
            let report = NothingOrdered { version: &version, current: &current, nodes: [] };
            session.out.print(&report, || format!("Nothing to do: every chosen node runs {version}.\n"))?;
        }
        None => {}
    }
    abbreviated_list(skipped.values().flatten(), false).map_or(Ok(()), |names| Err(AgentsError::LeftOut(names).into()))
}

async fn submit_update(session: &Session, args: &UpdateArgs) -> Result<SubmittedUpdate, Failure> {
    let me = session.require_owner("updating agents")?;
    let update = me.load_release(&args.path)?.to_order(args.downgrade);
    let mut targets = JobTargets::choose(session, me, &args.options, OrderKind::UpdateAgent).await?;
    let (version, mut skipped) = (update.version.clone(), BTreeMap::<_, Vec<_>>::new());
    for agent in session.client.fetch_agents().await? {
        if let Some(reason) = SkipReason::find(&agent, &update).filter(|_| targets.contains(&agent.node_id)) {
            targets.leave_out(&agent.node_id);
            skipped.entry(reason).or_default().push(agent.hostname);
        }
    }
    for (reason, nodes) in &skipped {
        let names = abbreviated_list(nodes, session.out.wide || *reason != SkipReason::Current).unwrap_or_default();
        print_note(&format!("Skipping {names}: {}", reason.describe(&version)));
    }
    if targets.count() == 0 {
        return Ok(SubmittedUpdate { version, first_wave: None, skipped });
    }
    warn_about_open_update(session, &targets).await?;
    warn_if_newer_than_luciactl(&version);
    let warning = if targets.is_all_at_once() { "All nodes update at the same time." } else { "" };
    let first_wave = targets.submit(session, me, &Body::UpdateAgent(update), warning, &BTreeSet::new()).await?;
    Ok(SubmittedUpdate { version, first_wave: Some(first_wave), skipped })
}

fn warn_if_newer_than_luciactl(version: &ReleaseVersion) {
    let own = env!("CARGO_PKG_VERSION");
    if own.parse::<ReleaseVersion>().is_ok_and(|own| own.number() < version.number()) {
        print_note(&format!(
            "Warning: {version} is newer than this luciactl, {own}. Upgrade the site's host and this computer before the agents."
        ));
    }
}

/// Warns about an earlier update of these nodes, whose waves and pauses a new order would bypass.
async fn warn_about_open_update(session: &Session, targets: &JobTargets<'_>) -> Result<(), Failure> {
    let recent: DraftsView = session.client.call(PeopleCall::Drafts, &"").await?;
    let is_open = |on: &StageOnNode| !on.stage.is_finished() && targets.contains(&on.node_id);
    let open = recent.drafts.iter().find(|line| line.kind == OrderKind::UpdateAgent && line.stages.iter().any(is_open));
    if let Some(DraftLine { code, .. }) = open {
        print_note(&format!(
            "Warning: update {code} is still open on some of these nodes, and a new order does not wait for its waves. \
             To follow that one instead: luciactl orders result {code} --wait"
        ));
    }
    Ok(())
}
