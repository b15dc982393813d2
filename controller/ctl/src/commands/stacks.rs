//! `stack`: Compose projects on nodes, and the Docker that runs them.

mod check;
pub(super) mod deploy;
mod exec;
mod export;
mod manage;
mod outdated;
mod show;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use lucia_proto::orders::{Body, Draft, InstallRuntime, OrderKind, StackAction};
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::ComposeName;

use self::manage::{ChangeOptions, RevisionChoice, StackChange, StackTarget, parse_service};
use super::jobs::watch_job;
use crate::orders::job_targets::{JobOptions, JobTargets};
use crate::orders::timetable::ScheduleOptions;
use crate::problem::Failure;
use crate::select::{NodeChoice, single_list};
use crate::session::Session;

/// Deploy and manage Compose stacks.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  luciactl stack deploy ./shop --node web-1\n  luciactl stack show shop")]
pub(crate) enum StackVerb {
    Deploy(deploy::DeployArgs),
    /// List the stacks that nodes report.
    #[command(after_help = "Examples:\n  luciactl stack list\n  luciactl stack list --label role=web")]
    List(NodeChoice),
    /// Show a stack's revisions, services, images, changed files and last failure on each node.
    #[command(after_help = "Example:\n  luciactl stack show shop --node web-1")]
    Show(show::ShowStackArgs),
    /// List the revisions that a stack can return to.
    #[command(after_help = "Example:\n  luciactl stack history shop")]
    History(show::ShowStackArgs),
    Logs(show::StackLogsArgs),
    Outdated(outdated::OutdatedArgs),
    Export(export::ExportArgs),
    Exec(exec::StackExecArgs),
    /// Restart a stack's containers, or those of one service, and wait until they are healthy.
    #[command(after_help = "Examples:\n  luciactl stack restart shop\n  luciactl stack restart shop web --node web-1")]
    Restart {
        /// The stack.
        name: StackName,
        /// The service [default: all but those that have finished].
        #[arg(value_parser = parse_service)]
        service: Option<ComposeName>,
        #[command(flatten)]
        change: ChangeOptions,
    },
    /// Stop a stack's containers, until a later order starts them.
    #[command(after_help = "Example:\n  luciactl stack stop shop")]
    Stop(StackTarget),
    /// Start a stack with the files and images that it had, and wait until it is healthy.
    #[command(after_help = "Example:\n  luciactl stack start shop --node web-1")]
    Start(StackTarget),
    /// Pull newer images for a stack and run them. A node rolls back unless the stack becomes healthy.
    #[command(
        after_help = "Examples:\n  luciactl stack update shop --first 1\n  luciactl stack update shop --every 'Sun 04:00' --name shop-images"
    )]
    Update {
        #[command(flatten)]
        target: StackTarget,
        /// Keep the new images even if the stack does not become healthy, as after a database migration.
        #[arg(long)]
        no_rollback: bool,
        #[command(flatten)]
        schedule: ScheduleOptions,
    },
    /// Undo a stack's last deploy or update. This restores files, secrets and images, but not data.
    #[command(
        after_help = "Examples:\n  luciactl stack rollback shop\n  luciactl stack rollback shop --to 1a2b3c4d5e6f"
    )]
    Rollback {
        #[command(flatten)]
        target: StackTarget,
        /// Go to this revision of luciactl stack history instead, given by its id or its order's code.
        #[arg(long, value_name = "REVISION")]
        to: Option<RevisionChoice>,
        /// Replace the files that were changed on the node. It saves a copy of each.
        #[arg(long)]
        overwrite: bool,
    },
    /// Remove a stack's containers and deployed files. Its volumes and other files stay.
    #[command(
        after_help = "Examples:\n  luciactl stack remove shop\n  luciactl stack remove shop --node web-1 --delete-data"
    )]
    #[command(override_usage = "luciactl stack remove [OPTIONS] <NAME> [NODES|--node NODE|--label KEY=VALUE|--all]")]
    Remove {
        #[command(flatten)]
        target: StackTarget,
        /// Then sign a second order, which permanently deletes its named volumes and its directory.
        #[arg(long, requires = "NodeChoice")]
        delete_data: bool,
    },
    /// Install Docker and Compose from each node's own apt sources.
    ///
    /// Only what is missing is installed. A Docker that is already installed is not upgraded, started or restarted. The
    /// exit codes are those of exec.
    #[command(after_help = "\
Examples:
  luciactl stack install-runtime web-1
  luciactl stack install-runtime --label role=gpu --nvidia")]
    #[command(mut_group("NodeChoice", |nodes| nodes.required(true)), mut_arg("nodes", single_list))]
    InstallRuntime(InstallRuntimeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct InstallRuntimeArgs {
    /// Also install the NVIDIA container toolkit. NVIDIA's driver must already work.
    #[arg(long)]
    nvidia: bool,
    #[command(flatten)]
    options: JobOptions,
}

pub(super) async fn run_stack(session: &Session, verb: StackVerb) -> Result<(), Failure> {
    let (target, change) = match verb {
        StackVerb::Deploy(args) => return deploy::deploy_stack(session, &args).await,
        StackVerb::List(nodes) => return show::list_stacks(session, &nodes).await,
        StackVerb::Show(args) => return show::show_stack(session, &args).await,
        StackVerb::History(args) => return show::show_history(session, &args).await,
        StackVerb::Outdated(args) => return outdated::show_outdated(session, &args).await,
        StackVerb::Export(args) => return export::export_revision(session, &args).await,
        StackVerb::Exec(args) => return exec::exec_in_service(session, &args).await,
        StackVerb::Restart { name, service, change } => {
            (StackTarget { name, change }, StackChange::Order(StackAction::Restart(service)))
        }
        StackVerb::Logs(args) => return show::show_stack_logs(session, &args).await,
        StackVerb::InstallRuntime(args) => {
            let first_wave = submit_installation(session, &args).await.map_err(Failure::mark_not_run)?;
            return watch_job(session, &first_wave, args.options.no_wait).await;
        }
        StackVerb::Stop(target) => (target, StackChange::Order(StackAction::Stop)),
        StackVerb::Start(target) => (target, StackChange::Order(StackAction::Start)),
        StackVerb::Update { target, no_rollback, schedule } => {
            (target, StackChange::Update { roll_back: !no_rollback, schedule })
        }
        StackVerb::Rollback { target, to, overwrite } => (target, StackChange::Rollback { to, overwrite }),
        StackVerb::Remove { target, delete_data: false } => (target, StackChange::Order(StackAction::Remove)),
        StackVerb::Remove { target, delete_data: true } => (target, StackChange::RemoveWithData),
    };
    let submitted = manage::submit_change(session, &target, change).await.map_err(Failure::mark_not_run)?;
    let Some(first_wave) = submitted else { return Ok(()) };
    manage::watch_change(session, &target.name, &first_wave, &target.change.options).await
}

async fn submit_installation(session: &Session, args: &InstallRuntimeArgs) -> Result<Draft, Failure> {
    let me = session.require_owner("installing Docker")?;
    let targets = JobTargets::choose(session, me, &args.options, OrderKind::InstallRuntime).await?;
    let body = Body::InstallRuntime(InstallRuntime { nvidia: args.nvidia });
    targets.submit(session, me, &body, "", &BTreeSet::new()).await
}
