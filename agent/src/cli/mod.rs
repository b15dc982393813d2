//! Subcommands, help and exit codes. Each subcommand is wired up here and implemented elsewhere.

mod health;
mod install;
mod installer;
mod job;
mod join;
mod key;
mod key_options;
mod leave;
mod managed;
mod obstacle;
mod policy;
mod provision;
mod rekey;
mod releases;
mod self_install;
mod show;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use lucia_daemon::exit::{self, Exit};
use lucia_daemon::self_install::{AGENT, InstallVerb};
use lucia_proto::node::provisioning::is_jwt_argument;
use lucia_proto::orders::join_tokens::contains_join_token;

use crate::host::root::Root;

/// Keep lines within 80 columns: a terminal of that width wraps longer ones and breaks up tables and commands.
const AFTER_HELP: &str = "\
On a running server:
  lucia-node-agent join https://controller.example.org:8443 --root-sha256 HEX
  lucia-node-agent leave

To install a new machine, `install -- COMMAND` runs these in order:
  lucia-node-agent discover      announce it and show its code
  lucia-node-agent wait-install  wait for approval
  lucia-node-agent installation-guard && (erase the disk, install on /target)
  lucia-node-agent stage-managed --root /target

On a node:
  lucia-node-agent why           what is wrong, and how to fix it
  lucia-node-agent status --json
  lucia-node-agent policy show   what owners may order this node to do

Exit codes:
  0   success; for `why` and `status`: healthy
  1   failure; for `why` and `status`: unhealthy (see standard output)
  64  invalid usage
  78  invalid settings (agent.toml or agent-policy.toml in /etc/lucia)
  managed-run:
  10  not run from its installed path
  11  not the installed system, or /etc/machine-id has changed
  12  the installer has not rebooted yet
  13  /etc/hostname is not the approved name (before enrollment only)
  14  stopped by an owner's clone decision
  15  an owner removed this node's identity
  installation-guard:
  20  no grant
  21  grant expired
  22  rebooted since the grant
  23  disk missing or not erasable
  24  not confirmed by the controller
  25  approved to join, so no disk may be erased
  wait-install (30 and 31 also for join):
  30  not approved in time
  31  rejected, or the join token was refused
  32  cannot be installed in its current state
  rekey (40 also for key, 41 also for leave):
  40  the daemon or another command is running
  41  not confirmed
  42  no key to replace";

/// Node agent for Lucia Nodes: joins a fleet, reports status and runs signed orders.
#[derive(Debug, Parser)]
#[command(name = "lucia-node-agent", version = crate::host::build::version(), after_help = AFTER_HELP, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Make this running server a managed node
    Join(join::JoinArguments),
    /// Leave the fleet: notify the controller, remove the fleet's access, destroy the node's key
    Leave {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Leave even if the controller cannot be notified
        #[arg(long)]
        force: bool,
    },
    /// Install a new server from a live system: wait for approval, run COMMAND, stage the agent
    Install(install::InstallArguments),
    /// Remove the fleet's SSH keys and sshd drop-in; run when the package is removed
    #[command(hide = true)]
    WithdrawAccess,
    /// Show this machine's hardware
    Inspect {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Announce this machine to the controller, creating its key if needed
    Discover {
        /// Print JSON
        #[arg(long)]
        json: bool,
        /// Keep retrying this long while the controller is unreachable or not accepting new machines
        #[arg(long, value_name = "SECONDS", default_value_t = 0)]
        timeout: u64,
        #[command(flatten)]
        tpm: key_options::TpmOption,
    },
    /// Show the agent's state and recent problems; exit 1 unless it is healthy
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Explain what is wrong and how to fix it; exit 1 unless the agent is healthy
    #[command(alias = "doctor")]
    Why {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Wait until this machine is approved for installation
    WaitInstall {
        /// Give up after this long [default: keep waiting]
        #[arg(long, value_name = "SECONDS")]
        timeout: Option<u64>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check that the approved disk may be erased now
    InstallationGuard,
    /// Copy the agent, its key and its settings to the installed system
    StageManaged {
        /// Where the installed system is mounted
        #[arg(long, value_name = "DIR")]
        root: PathBuf,
        /// The node's policy file [default: one owner may sign any kind of order]
        #[arg(long, value_name = "FILE")]
        policy: Option<PathBuf>,
    },
    /// Show or change what owners may order this node to do
    Policy {
        #[command(subcommand)]
        verb: policy::PolicyVerb,
    },
    /// Replace this machine's key, for example after cloning; it must then be approved again
    Rekey {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Switch the installed system to the new key, after `wait-install`
        #[arg(long, conflicts_with_all = ["yes", "tpm", "no_tpm"])]
        finish: bool,
        /// Do not seal the new key, even if the old one is sealed
        #[arg(long, conflicts_with = "tpm")]
        no_tpm: bool,
        #[command(flatten)]
        tpm: key_options::TpmOption,
    },
    /// Seal this machine's key with its TPM, undo that, or print its fingerprint
    #[command(after_help = key::EXAMPLES)]
    Key {
        #[command(subcommand)]
        verb: key::KeyVerb,
    },
    /// Fetch Choria credentials if they are due; `lucia-node-provision renew` runs this
    #[command(hide = true)]
    Provision {
        /// Fetch them even if they are not due
        #[arg(long)]
        force: bool,
    },
    /// End the trial of a new agent
    #[command(after_help = releases::EXAMPLES)]
    Release {
        #[command(subcommand)]
        verb: releases::ReleaseVerb,
    },
    /// Make the package's agent the current release, unless a newer one is; the package runs this for you
    Adopt {
        /// The directory with the program and its release.json
        #[arg(value_name = "DIR", default_value = "/usr/lib/lucia/package")]
        package: PathBuf,
    },
    /// Print the release.json of this program
    #[command(hide = true)]
    DescribeRelease {
        /// The package's version
        #[arg(value_name = "VERSION")]
        package_version: String,
    },
    /// Print the archive of a release
    #[command(hide = true)]
    PackRelease {
        /// The directory with the program and its release.json
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    #[command(flatten)]
    Installation(InstallVerb),
    /// Print the man page, or write all pages to a directory
    #[command(hide = true)]
    Man {
        /// The directory to write to
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
    },
    /// Run the daemon; only its systemd service does this
    ManagedRun,
    /// Print the available package updates as JSON; systemd does this at the daemon's request
    #[command(hide = true)]
    CheckUpdates {
        /// Refresh the package lists even if they are less than a day old
        #[arg(long)]
        refresh: bool,
    },
    /// Compare a stack's images with their registries, and print that as JSON; systemd does this at the daemon's request
    #[command(hide = true)]
    CheckImages {
        /// The stack
        stack: lucia_proto::stacks::names::StackName,
    },
    /// Run the script of a signed check, and print how it ended; systemd does this at the daemon's request
    #[command(hide = true)]
    RunCheck {
        /// The order's id
        #[arg(value_name = "ID")]
        order: lucia_proto::orders::OrderId,
    },
    /// Run the job of a signed order; systemd does this at the daemon's request
    #[command(hide = true)]
    Job {
        /// The order's id
        #[arg(value_name = "ID")]
        order: lucia_proto::orders::OrderId,
    },
}

/// Returns the command-line definition, for man pages and completions.
#[must_use]
pub fn command() -> clap::Command {
    Cli::command()
}

/// Returns the option that takes this token's file, or `None` if the argument is not a token.
fn file_option_for_token(argument: &str) -> Option<&'static str> {
    let for_jwt = is_jwt_argument(argument).then_some("--provisioning-token");
    contains_join_token(argument).then_some("--token-file").or(for_jwt)
}

/// Runs the subcommand in `arguments`.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let arguments: Vec<_> = arguments.into_iter().collect();
    // Before parsing, whose errors would quote it.
    if let Some(option) = arguments.iter().find_map(|argument| file_option_for_token(&argument.to_string_lossy())) {
        let exit =
            Exit::usage(format!("every user can read arguments. Put the token in a file, and pass {option} FILE"));
        return exit::print_failure("lucia-node-agent", &exit);
    }
    let parsed = Cli::command().try_get_matches_from(arguments);
    let arguments = match parsed.and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => return exit::print_clap_error(&error),
    };
    // The journal adds time and priority itself.
    lucia_daemon::log::init_text(tracing::Level::INFO);
    match run(arguments.verb, &Root::system()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => exit::print_failure("lucia-node-agent", &exit),
    }
}

fn run(verb: Verb, root: &Root) -> Result<(), Exit> {
    match verb {
        Verb::Join(arguments) => join::run(root, &arguments),
        Verb::Leave { yes, force } => leave::run(root, yes, force),
        Verb::Install(arguments) => install::run(root, &arguments),
        Verb::WithdrawAccess => leave::withdraw_ssh_access(root),
        Verb::Inspect { json } => show::print_inventory(root, json),
        Verb::Status { json } => show::print_status(root, json),
        Verb::Why { json } => show::print_diagnosis(root, json),
        Verb::Discover { json, timeout, tpm } => {
            tpm.check(root)?;
            installer::run_discover(root, tpm.storage(), json, Duration::from_secs(timeout))
        }
        Verb::WaitInstall { timeout, json } => {
            installer::run_wait_install(root, json, timeout.map(Duration::from_secs))
        }
        Verb::InstallationGuard => installer::authorize_disk_erase(root).map(drop),
        Verb::StageManaged { root: target, policy } => {
            installer::stage_agent_on_target(root, &target, policy.as_deref())
        }
        Verb::Policy { verb } => policy::run(root, verb),
        Verb::Rekey { finish: true, .. } => installer::finish_rekey(root),
        Verb::Rekey { yes, tpm, no_tpm, .. } => {
            rekey::run(root, yes, rekey::choose_storage(root, tpm.storage(), no_tpm))
        }
        Verb::Key { verb } => key::run(root, verb),
        Verb::Provision { force } => provision::run(root, force),
        Verb::Release { verb } => releases::run(root, verb),
        Verb::Adopt { package } => releases::adopt_package_release(root, &package),
        Verb::DescribeRelease { package_version } => releases::print_own_release_json(root, &package_version),
        Verb::PackRelease { dir } => releases::print_archive(&dir),
        Verb::Installation(verb) => AGENT.run(verb, &self_install::AgentFiles(root)),
        Verb::Man { into } => lucia_manual::run_man_command(command(), into.as_deref()).map_err(Exit::from),
        Verb::ManagedRun => managed::run(root),
        Verb::CheckUpdates { refresh } => show::print_json(
            &managed::build_runtime()?.block_on(crate::apt::check::refresh_and_count_updates(root, refresh)),
        ),
        Verb::CheckImages { stack } => {
            let check = managed::build_runtime()?.block_on(crate::stacks::registry::check_images(root, &stack));
            show::print_json(&check)
        }
        Verb::RunCheck { order } => job::run_check(root, order),
        Verb::Job { order } => job::run(root, order),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definition_is_valid() {
        command().debug_assert();
        let managed_run = command().find_subcommand("managed-run").unwrap().get_arguments().count();
        assert_eq!(managed_run, 0, "managed-run takes no flags");
    }

    #[test]
    fn every_exit_code_is_in_the_help() {
        for code in [0, 1, 10, 11, 12, 13, 14, 15, 20, 21, 22, 23, 24, 30, 31, 32, 40, 41, 42, 64, 78] {
            assert!(AFTER_HELP.lines().any(|line| line.starts_with(&format!("  {code:<2}  "))), "{code}");
        }
    }

    #[test]
    fn help_text_fits_in_80_columns() {
        let long: Vec<_> = AFTER_HELP.lines().filter(|line| line.chars().count() > 80).collect();
        assert!(long.is_empty(), "{long:?}");
    }
}
