//! `stack`: Docker on nodes.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use lucia_proto::orders::{Body, Draft, InstallRuntime, OrderKind};

use super::jobs::{JobOptions, JobTargets, watch_job};
use crate::problem::Failure;
use crate::select::single_list;
use crate::session::Session;

/// Prepare nodes to run Compose stacks.
#[derive(Debug, Subcommand)]
#[command(after_help = "Example:\n  luciactl stack install-runtime web-1")]
pub(crate) enum StackVerb {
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
    match verb {
        StackVerb::InstallRuntime(args) => {
            let first_wave = submit_installation(session, &args).await.map_err(Failure::mark_not_run)?;
            watch_job(session, &first_wave, args.options.no_wait).await
        }
    }
}

async fn submit_installation(session: &Session, args: &InstallRuntimeArgs) -> Result<Draft, Failure> {
    let me = session.require_owner("installing Docker")?;
    let targets = JobTargets::choose(session, me, &args.options, OrderKind::InstallRuntime).await?;
    let body = Body::InstallRuntime(InstallRuntime { nvidia: args.nvidia });
    targets.submit(session, me, &body, "", &BTreeSet::new()).await
}
