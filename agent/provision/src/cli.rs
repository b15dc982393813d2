//! The subcommands, their help, and the settings.

use std::ffi::OsString;
use std::io::{BufRead as _, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::{CommandFactory as _, Parser, Subcommand};
use lucia_daemon::clock::now;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_daemon::self_install::{self, InstallVerb, SingleFile};
use lucia_daemon::text_file;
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
const AGENT: &str = "usr/lib/lucia/agent/lucia-node-agent";
/// What the unit's sandbox replaces, or makes read-only.
const UNWRITABLE: [&str; 8] = ["/usr", "/boot", "/efi", "/home", "/root", "/run/user", "/tmp", "/var/tmp"];

const AFTER_HELP: &str = "\
Examples:
  lucia-node-provision status
  sudo lucia-node-provision renew --force

A timer renews the credentials when a third of their lifetime is left. See
/usr/share/doc/lucia-node-provision/docs/provisioning.md.

Exit codes:
  0   success
  1   failure; for status, the credentials are missing or have expired, or root
      sees that the machine is no longer a node
  64  invalid usage
  78  invalid settings";

/// Keep this machine's Choria credentials: a server JWT or a certificate, with its settings
#[derive(Debug, Parser)]
#[command(name = "lucia-node-provision", version, after_help = AFTER_HELP)]
struct Cli {
    /// The directory that stands for / in tests
    #[arg(long, hide = true, default_value = "/")]
    root: PathBuf,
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
    #[command(flatten)]
    Installation(InstallVerb),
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

fn read_directory(root: &Path) -> Result<PathBuf, Exit> {
    let settings_path = root.join("etc/lucia/provision.toml");
    let parse = || {
        let Settings { directory } = match text_file::read(&settings_path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Settings::default(),
            text => toml::from_str(&text?)?,
        };
        if let Some(parent) = UNWRITABLE.iter().find(|parent| directory.starts_with(parent)) {
            return Err(Failure::new(format!(
                "the timer cannot write to {parent}. Choose a directory in /var/lib or /etc"
            )));
        }
        let below_root = directory.strip_prefix("/").map_err(|_| Failure::new("directory must be an absolute path"));
        below_root.map(|path| root.join(path))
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

fn run(Cli { root, verb }: Cli) -> Result<(), Exit> {
    match verb {
        Verb::Status { json } => print_status(&root, json),
        Verb::Renew { force } => run_agent(&root, force),
        Verb::IsDue { node, name, now } => {
            let (set, node) = (store::read_status(&read_directory(&root)?)?, Node { node_id: node, hostname: name });
            let is_due = set.is_none_or(|set| !node.has(&set) || set.is_due_at(UnixTime::from_secs(now)));
            Ok(print_line(&is_due.to_string())?)
        }
        Verb::Exchange { node, name } => Ok(run_exchange(&read_directory(&root)?, node, name)?),
        Verb::Installation(verb) => self_install::PROVISION.run(verb, &SingleFile),
        Verb::Man { into } => Ok(lucia_manual::run_man_command(Cli::command(), into.as_deref())?),
    }
}

/// Only the agent has the node's key and the connection.
#[expect(clippy::disallowed_methods, reason = "this is a command, not a daemon")]
fn run_agent(root: &Path, force: bool) -> Result<(), Exit> {
    let status = Command::new(root.join(AGENT)).arg("provision").args(force.then_some("--force")).status();
    let status = status.or_failed(format!("cannot run /{AGENT}"))?;
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(0) => Ok(()),
        Some(code) => Err(Exit::silent(code)),
        None => Err(Exit::failed(format!("the agent failed ({status})"))),
    }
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

/// The part of the agent's `installed.json` that credentials depend on.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    node_id: NodeId,
    hostname: Hostname,
}

impl Node {
    /// Returns `None` if the machine is not a node. Fails for any user but root.
    fn read(root: &Path) -> Result<Option<Self>, Failure> {
        if root.join("var/lib/lucia/agent/stopped.json").exists() {
            return Ok(None);
        }
        match std::fs::read(root.join("var/lib/lucia/agent/installed.json")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(json::from_slice(&bytes?, REPLY_MAX, JSON_DEPTH_MAX)?)),
        }
    }

    /// False after a rename or a rekey.
    fn has(&self, set: &CredentialStatus) -> bool {
        (&self.node_id, &self.hostname) == (&set.node_id, &set.hostname)
    }
}

fn print_status(root: &Path, as_json: bool) -> Result<(), Exit> {
    let directory = read_directory(root)?;
    let (set, node, now) = (store::read_status(&directory)?, Node::read(root), now());
    let state = match (&set, &node) {
        (None, _) => "missing",
        (Some(set), _) if set.expires_at.is_some_and(|end| end <= now) => "expired",
        (_, Ok(None)) => "orphaned",
        (Some(set), Ok(Some(node))) if !node.has(set) => "due",
        (Some(set), _) if set.is_due_at(now) => "due",
        _ => "current",
    };
    let next = match (&node, state) {
        (Ok(None), _) => "\nnext       this machine is not a node. To get credentials, run lucia-node-agent join",
        (Err(_), "current") => {
            "\nnote       cannot tell whether this machine is still a node. As root, run lucia-node-agent why"
        }
        (_, "current") => "",
        _ => "\nnext       run lucia-node-provision renew as root, which says why if it fails",
    };
    let (path, is_node) = (store::current_path(&directory), node.ok().map(|node| node.is_some()));
    let identity = set.as_ref().map(|set| set.identity.as_str());
    let renew_at = set.as_ref().and_then(|set| set.renew_at).filter(|_| is_node != Some(false));
    let expires_at = set.as_ref().and_then(|set| set.expires_at);
    let time = |at: Option<UnixTime>| at.map_or_else(|| "never".to_owned(), |at| at.to_string());
    let details = identity.map(|identity| {
        format!("\nidentity   {identity}\nrenews     {}\nexpires    {}", time(renew_at), time(expires_at))
    });
    print_line(&match as_json {
        true => json!({
            "state": state, "isNode": is_node, "directory": path, "identity": identity, "renewAt": renew_at,
            "expiresAt": expires_at,
        })
        .to_string(),
        false => format!("state      {state}\ndirectory  {}{}{next}", path.display(), details.unwrap_or_default()),
    })?;
    if matches!(state, "current" | "due") { Ok(()) } else { Err(Exit::silent(exit::FAILED)) }
}
