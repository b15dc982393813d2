//! The command line, one file per noun. Each verb is a variant of its noun's enum plus one function.
//!
//! Root's commands are in `site`, and what all commands share is in `command`.

mod audit;
mod controller;
mod directory;
mod fleet;
mod join_token;
mod membership;
mod node;
mod orchestrator;
mod owner;
mod provisioning;
mod roster;
mod rules;
mod service;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use lucia_daemon::exit::{self, Exit};
use lucia_proto::node::provisioning::is_jwt_argument;
use lucia_proto::orders::join_tokens::contains_join_token;

use crate::command::console::{VerbResult, print};
use crate::command::user::load_and_drop_root;
use crate::config::DEFAULT_PATH;
use crate::site::{backup, ca, doctor, restore, setup};

const EXAMPLES: &str = "\
Examples:
  sudo lucia-enrollment-worker setup --local
  lucia-enrollment-worker setup --name controller.example.org
  lucia-enrollment-worker owner approve
  lucia-enrollment-worker backup setup --to /mnt/backup/lucia
  lucia-enrollment-worker doctor
  lucia-enrollment-worker status
  lucia-enrollment-worker owner approve 1a2b-3c4d-5e6f \\
    --fingerprint 1a2b3c4d5e6f... --for alice
  lucia-enrollment-worker owner remove alice
  lucia-enrollment-worker approve 1a2b-3c4d-5e6f --fingerprint 1a2b3c4d5e6f...
  lucia-enrollment-worker label --set role=db n1
  lucia-enrollment-worker remove n1 n2
  lucia-enrollment-worker roster policy set ssh-key=two-owners

Exit codes:
  0   success
  1   failed or refused; the message says why and how to fix it
  64  invalid usage
  78  invalid settings
  `status` and `once` exit 1 while nodes cannot get certificates, and
  `doctor` if it finds a problem.

Permissions:
setup, doctor, backup, restore and ca need root. Run the others as root or as
the worker's user: they switch to the owner of state-dir.";

/// The commands that `--help` lists, by heading.
const HEADINGS: [(&str, &[&str]); 6] = [
    ("Common commands", &["setup", "status", "doctor", "owner", "backup"]),
    ("Nodes", &["pending", "approve", "label", "rename", "remove", "dismiss", "release-lapse", "join-token"]),
    ("Rules and recovery", &["roster", "audit", "restore", "ca", "retire-key", "browser-ca"]),
    ("The service", &["run", "once", "check-config", "init", "controller", "self-install", "self-uninstall"]),
    ("LDAP directory", &["prepare-directory", "sign-directory"]),
    ("Provisioning", &["provisioning", "orchestrator-ca", "orchestrator-cert"]),
];

/// Returns the command definition. clap cannot group commands, so the help's template lists them.
fn command() -> clap::Command {
    let command = Cli::command();
    let row = |name: &&str| Some(format!("  {name:<19}{}\n", command.find_subcommand(name)?.get_about()?));
    let styled = command.get_styles().get_header();
    let section = |(heading, names): (&str, &[&str])| {
        format!("{styled}{heading}:{styled:#}\n{}\n", names.iter().filter_map(row).collect::<String>())
    };
    let sections = HEADINGS.map(section).concat();
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{sections}{styled}Options:{styled:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}

/// Set up and look after a site, and decide who its owners and nodes are.
#[derive(Debug, Parser)]
#[command(name = "lucia-enrollment-worker", version, after_help = EXAMPLES)]
struct Cli {
    /// The settings file.
    #[arg(long, global = true, value_name = "FILE", default_value = DEFAULT_PATH)]
    config: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set up a site on this host. Safe to repeat.
    ///
    /// This creates the settings and the CA, and starts the services and backups.
    Setup(setup::SetupArgs),
    /// Check the whole site, and show how to fix each problem. Changes nothing.
    Doctor(doctor::DoctorArgs),
    /// Choose where backups go, or make one.
    #[command(subcommand)]
    Backup(backup::BackupVerb),
    /// Restore the site from a backup.
    ///
    /// Do this on a host with the same name or address. It never overwrites, and is safe to repeat.
    Restore(restore::RestoreArgs),
    /// Renew the issuing CA, or revoke it after a theft.
    #[command(subcommand)]
    Ca(ca::CaVerb),
    /// Move the root key to a directory that only root can open. The service does this before each start.
    #[command(hide = true)]
    ProtectRootKey,
    #[command(flatten)]
    Fleet(fleet::FleetVerb),
    #[command(flatten)]
    Service(service::ServiceVerb),
    #[command(flatten)]
    Node(node::NodeVerb),
    #[command(flatten)]
    Membership(membership::MembershipVerb),
    /// Print the man page, or write all pages to a directory
    #[command(hide = true)]
    Man {
        /// The directory to write to
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
    },
    /// Approve, list or remove owners and viewers.
    ///
    /// This is the only place where they can be changed.
    #[command(subcommand)]
    Owner(owner::OwnerVerb),
    /// Show or change the roster: the signed list of owners and rules.
    #[command(subcommand)]
    Roster(roster::RosterVerb),
    /// List the join tokens, or revoke one.
    #[command(subcommand)]
    JoinToken(join_token::JoinTokenVerb),
    /// Approve, list or remove the controllers of a site that has several.
    #[command(subcommand)]
    Controller(controller::ControllerVerb),
    /// Check a provisioning token or the site's helper, or undo the helper's refusal.
    #[command(subcommand)]
    Provisioning(provisioning::ProvisioningVerb),
    /// Verify the controller's audit log against the worker's anchors.
    #[command(subcommand)]
    Audit(audit::AuditVerb),
    #[command(flatten)]
    Directory(directory::DirectoryVerb),
    #[command(flatten)]
    Orchestrator(orchestrator::OrchestratorVerb),
}

/// Runs the program; the only thing `main` calls.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<_> = args.into_iter().collect();
    // Before parsing, whose errors would quote it.
    if args.iter().any(|word| contains_join_token(&word.to_string_lossy())) {
        let exit = Exit::usage("that is a join token's secret. Give its name instead; see `join-token list`");
        return exit::print_failure("lucia-enrollment-worker", &exit);
    }
    if args.iter().any(|word| is_jwt_argument(&word.to_string_lossy())) {
        let exit = Exit::usage("every user can read arguments. Put the token in a file, and give the file's name");
        return exit::print_failure("lucia-enrollment-worker", &exit);
    }
    let cli = match command().try_get_matches_from(args).and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return exit::print_clap_error(&error),
    };
    match dispatch(cli.command, &cli.config).map(|text| print(&text)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => exit::print_failure("lucia-enrollment-worker", &exit),
    }
}

/// Nouns that take the path instead of the settings have verbs that must act before dropping root.
fn dispatch(command: Command, settings_path: &Path) -> VerbResult {
    match command {
        Command::Setup(args) => setup::run(&args, settings_path),
        Command::Doctor(args) => doctor::run(&args, settings_path),
        Command::Backup(verb) => backup::run(verb, settings_path),
        Command::Restore(args) => restore::run(&args, settings_path),
        Command::Ca(verb) => ca::run(verb, settings_path),
        Command::ProtectRootKey => setup::run_root_key_protection(settings_path),
        Command::Fleet(verb) => fleet::run(verb, settings_path),
        Command::Service(verb) => service::dispatch(verb, settings_path),
        Command::Directory(verb) => directory::run(verb, settings_path),
        Command::Orchestrator(verb) => orchestrator::run(verb, settings_path),
        Command::Provisioning(verb) => provisioning::run(verb, settings_path),
        Command::Node(verb) => node::run(verb, &load_and_drop_root(settings_path)?),
        Command::Membership(verb) => membership::run(verb, &load_and_drop_root(settings_path)?),
        Command::Owner(verb) => owner::run(verb, settings_path),
        Command::Roster(verb) => roster::run(verb, &load_and_drop_root(settings_path)?),
        Command::JoinToken(verb) => join_token::run(verb, &load_and_drop_root(settings_path)?),
        Command::Controller(verb) => controller::run(verb, &load_and_drop_root(settings_path)?),
        Command::Audit(verb) => audit::run(verb, &load_and_drop_root(settings_path)?),
        Command::Man { into } => {
            Ok(lucia_manual::run_man_command(Cli::command(), into.as_deref()).map(|()| String::new())?)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_each_command_under_one_heading() {
        let command = command();
        let mut visible: Vec<_> =
            command.get_subcommands().filter(|verb| !verb.is_hide_set()).map(clap::Command::get_name).collect();
        let mut grouped = HEADINGS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(visible, grouped);
    }

    /// Checks the verbatim text at the end of the program's and every verb's help.
    #[test]
    fn help_examples_fit_in_80_columns() {
        fn long(command: &clap::Command) -> Vec<String> {
            let after = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let here = after.lines().filter(|line| line.chars().count() > 80).map(str::to_owned);
            here.chain(command.get_subcommands().flat_map(long)).collect()
        }
        assert_eq!(long(&Cli::command()), Vec::<String>::new());
        assert!(directory::CSR_HELP.contains("-nodes \\\n    -keyout") && EXAMPLES.contains("Exit codes:\n"));
    }
}
