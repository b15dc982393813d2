//! The subcommands, their help, and the settings.

use std::ffi::OsString;
use std::io::{BufRead as _, ErrorKind, Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::{CommandFactory as _, Parser, Subcommand};
use lucia_daemon::clock::now;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::REPLY_MAX;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use zeroize::Zeroizing;

use crate::exchange::Exchange;
use crate::store::{self, CredentialStatus, Store};

const PROGRAM: &str = "lucia-node-provision";
const AGENT: &str = "/usr/lib/lucia/agent/lucia-node-agent";

const AFTER_HELP: &str = "\
Examples:
  lucia-node-provision status
  sudo lucia-node-provision renew --force

A timer renews the credentials when a third of their lifetime is left. See
/usr/share/doc/lucia-node-provision/docs/provisioning.md.

Exit codes:
  0   success
  1   failure; for status, the credentials are missing or have expired
  64  invalid usage
  78  invalid settings";

/// Keep this machine's Choria credentials: a server JWT or a certificate, with its settings
#[derive(Debug, Parser)]
#[command(name = "lucia-node-provision", version, after_help = AFTER_HELP)]
struct Cli {
    /// The settings file
    #[arg(long, hide = true, default_value = "/etc/lucia/provision.toml")]
    config: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the credentials' identity, and when they are renewed and expire
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Fetch new credentials if they are missing or due
    Renew {
        /// Fetch them even if they are not due, such as after a change to the helper
        #[arg(long)]
        force: bool,
    },
    /// Print whether the credentials are due at this Unix time; the agent runs this
    #[command(hide = true)]
    IsDue { node: NodeId, name: Hostname, now: u64 },
    /// Answer the challenge on the first line of input, and store the credentials on the second; the agent runs this
    #[command(hide = true)]
    Exchange { node: NodeId, name: Hostname },
    /// Print the man page, or write all man pages to a directory
    #[command(hide = true)]
    Man {
        /// The directory
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    directory: PathBuf,
}

impl Default for Settings {
    fn default() -> Self {
        Self { directory: "/var/lib/lucia/credentials".into() }
    }
}

fn read_directory(settings_path: &Path) -> Result<PathBuf, Exit> {
    let parse = || {
        let Settings { directory } = match std::fs::read_to_string(settings_path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Settings::default(),
            text => toml::from_str(&text?)?,
        };
        if directory.is_absolute() { Ok(directory) } else { Err(Failure::new("directory must be an absolute path")) }
    };
    parse().or_failed(format!("cannot use {}", settings_path.display())).map_err(Failure::into_config_exit)
}

/// Runs the command given by the arguments.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli = match Cli::try_parse_from(args) {
        Ok(cli) => cli,
        Err(error) => return exit::print_clap_error(&error),
    };
    // Best effort: the unit also forbids core files.
    let _ = disable_core_dumps_and_ptrace();
    run(cli).map_or_else(|exit| exit::print_failure(PROGRAM, &exit), |()| ExitCode::SUCCESS)
}

fn run(Cli { config, verb }: Cli) -> Result<(), Exit> {
    match verb {
        Verb::Status { json } => print_status(&read_directory(&config)?, json),
        Verb::Renew { force } => Err(run_agent(force)),
        Verb::IsDue { node, name, now } => {
            let is_current = |set: CredentialStatus| {
                (set.node_id, set.hostname) == (node, name)
                    && set.renew_at.is_none_or(|at| UnixTime::from_secs(now) < at)
            };
            Ok(print_line(&(!store::read_status(&read_directory(&config)?)?.is_some_and(is_current)).to_string())?)
        }
        Verb::Exchange { node, name } => Ok(run_exchange(&read_directory(&config)?, node, name)?),
        Verb::Man { into } => Ok(lucia_manual::run_man_command(Cli::command(), into.as_deref())?),
    }
}

/// Only the agent has the node's key and the connection. Returns only if it cannot be run.
#[expect(clippy::disallowed_methods, reason = "this is a command, not a daemon")]
fn run_agent(force: bool) -> Exit {
    let error = Command::new(AGENT).arg("provision").args(force.then_some("--force")).exec();
    Exit::failed(format!("cannot run {AGENT}: {error}"))
}

fn run_exchange(directory: &Path, node: NodeId, name: Hostname) -> Result<(), Failure> {
    let Some(challenge) = read_line()? else { return Ok(()) };
    let store = Store::lock(directory)?;
    let exchange = Exchange::begin(&store, node, name, challenge)?;
    print_line(&json::to_string(&exchange.keys)?)?;
    read_line()?.map_or(Ok(()), |credentials| exchange.finish(credentials, now()))
}

/// Returns `None` at the end of the input.
fn read_line<T: DeserializeOwned>() -> Result<Option<T>, Failure> {
    let mut line = Zeroizing::new(Vec::new());
    std::io::stdin().lock().take(REPLY_MAX as u64).read_until(b'\n', &mut line)?;
    Ok((!line.is_empty()).then(|| json::from_slice(&line, REPLY_MAX, JSON_DEPTH_MAX)).transpose()?)
}

fn print_line(text: &str) -> Result<(), Failure> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

fn print_status(directory: &Path, as_json: bool) -> Result<(), Exit> {
    let (set, now, path) = (store::read_status(directory)?, now(), store::current_path(directory));
    let (renew_at, expires_at) = set.as_ref().map_or((None, None), |set| (set.renew_at, set.expires_at));
    let state = match (&set, renew_at, expires_at) {
        (None, ..) => "missing",
        (_, _, Some(end)) if end <= now => "expired",
        (_, Some(due), _) if due <= now => "due",
        _ => "current",
    };
    let identity = set.as_ref().map(|set| set.identity.as_str());
    let time = |at: Option<UnixTime>| at.map_or_else(|| "never".to_owned(), |at| at.to_string());
    let details = identity.map(|identity| {
        format!("\nidentity   {identity}\nrenews     {}\nexpires    {}", time(renew_at), time(expires_at))
    });
    let next = if state == "current" {
        ""
    } else {
        "\nnext       run lucia-node-provision renew as root, which says why if it fails"
    };
    print_line(&match as_json {
        true => json!({"state": state, "directory": path, "identity": identity, "renewAt": renew_at, "expiresAt": expires_at})
            .to_string(),
        false => format!("state      {state}\ndirectory  {}{}{next}", path.display(), details.unwrap_or_default()),
    })?;
    if matches!(state, "current" | "due") { Ok(()) } else { Err(Exit::silent(exit::FAILED)) }
}
