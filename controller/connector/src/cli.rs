//! The subcommands, their help, and the exit codes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::error::{ContextKind, ContextValue};
use clap::{Args, CommandFactory as _, Parser, Subcommand};
use lucia_daemon::clock::now;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::log;
use lucia_daemon::notify::Notifier;
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_daemon::self_install::{self, InstallVerb, SingleFile};
use lucia_people::api::alerts::ReceiverName;
use lucia_people::api::records::{NodeRecord, RecordKind};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::{escape, pluralize};
use nix::unistd::{User, geteuid, setgid, setgroups, setuid};
use serde::Serialize;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;

use crate::config::credentials::Credentials;
use crate::config::{Config, DEFAULT_FILE, USER};
use crate::controller::Controller;
use crate::manage::arguments::{self, AddArgs};
use crate::manage::draft::{Draft, send_test};
use crate::records::adguard::AdGuard;
use crate::records::fleet::{AddressTracker, ListedNode};
use crate::records::names::{self, NameList};
use crate::records::unifi::Unifi;
use crate::records::{self, Change, Claim, RecordServer};
use crate::state::StateDir;
use crate::{daemon, manage, setup};

/// How long `adopt` waits for the daemon to finish its writes.
const LOCK_WAIT: Duration = Duration::from_secs(300);

/// The Lucia connector: sends alerts, and keeps each node's DNS record and DHCP reservation
#[derive(Parser)]
#[command(name = "lucia-connector", version, arg_required_else_help = true, after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    verb: Verb,
}

const AFTER_HELP: &str = "\
Examples:
  sudo lucia-connector add ntfy https://ntfy.example.org/servers
  sudo lucia-connector list
  sudo lucia-connector check-config
  sudo lucia-connector plan

Exit codes:
  0   success
  1   failure
  64  invalid usage
  78  invalid settings

To see alerts and records, or to send a test, use luciactl alerts.";

#[derive(Subcommand)]
enum Verb {
    /// Add a receiver of alerts, and send it a test message; sets the connector up if needed
    #[command(after_help = arguments::EXAMPLES)]
    Add(Box<AddArgs>),
    /// List the receivers, without their secrets
    #[command(after_help = "Example:\n  sudo lucia-connector list --json")]
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a receiver, and the credentials that add stored for it
    #[command(after_help = "Example:\n  sudo lucia-connector remove ntfy")]
    Remove {
        /// Its name, as list shows it
        name: ReceiverName,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check the settings on standard input, and send a test message; add runs this
    #[command(hide = true)]
    TestDraft,
    /// Connect to the controller and start the service
    #[command(after_help = "\
Examples:
  sudo lucia-connector setup
  sudo lucia-connector setup https://controller.example.org:8443 --root-sha256 HEX

On the site's host it needs no arguments. On another host, it prints a command
for an owner, and waits. A fleet has one connector, so this replaces any other.")]
    Setup {
        /// The controller's URL, if it runs on another host
        #[arg(requires = "root_sha256")]
        url: Option<String>,
        /// The SHA-256 of the fleet's root certificate, as in lucia-node-agent join
        #[arg(long, value_name = "HEX", requires = "url", value_parser = Digest::parse_lenient)]
        root_sha256: Option<Digest>,
    },
    /// Check the settings, and the files that they name, without connecting anywhere
    CheckConfig {
        /// The settings file
        #[arg(value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
    /// Print the pending changes and conflicts in DNS and DHCP, and change nothing
    Plan(RecordsArgs),
    /// Take over the existing records that match the nodes, for example after the state was lost
    Adopt(RecordsArgs),
    /// Run the connector until SIGTERM or SIGINT
    Run {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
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

#[derive(Debug, Args)]
struct RecordsArgs {
    /// The settings file
    #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
    config: PathBuf,
    /// Print one JSON object for each line
    #[arg(long)]
    json: bool,
}

/// Runs the command given by the arguments.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let verb = match Cli::try_parse_from(args) {
        Ok(cli) => cli.verb,
        Err(error) => return exit::print_clap_error(&hide_secrets(error)),
    };
    match run_verb(verb) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => exit::print_failure("lucia-connector", &exit),
    }
}

/// The parser quotes what it cannot use, which may be a URL, a token or a password in the wrong place.
fn hide_secrets(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand] {
        let Some(ContextValue::String(text)) = error.get(kind) else { continue };
        let is_harmless = match kind {
            ContextKind::InvalidArg => text.starts_with(['-', '<', '[']),
            ContextKind::InvalidSubcommand => !text.contains('/'),
            _ => text.is_empty(),
        };
        if !is_harmless {
            error.insert(kind, ContextValue::String("...".to_owned()));
        }
    }
    error
}

fn run_verb(verb: Verb) -> Result<(), Exit> {
    match verb {
        Verb::Installation(verb) => self_install::CONNECTOR.run(verb, &SingleFile),
        Verb::Man { into } => Ok(lucia_manual::run_man_command(Cli::command(), into.as_deref())?),
        Verb::Setup { url, root_sha256 } => {
            require_root("setup")?;
            block_on(setup::run(url.zip(root_sha256), print))
        }
        Verb::Add(args) => {
            args.check()?;
            require_root("add")?;
            block_on(async { Ok(manage::add(&args).await) })?.map(|message| print(&message))
        }
        Verb::Remove { name, json } => {
            require_root("remove")?;
            manage::remove(&name, json).map(|message| print(&message))
        }
        Verb::List { json } => list_receivers(json),
        Verb::TestDraft => {
            drop_to_service_user()?;
            block_on(send_test(Draft::read_receiver().map_err(Failure::into_config_exit)?))
        }
        Verb::CheckConfig { config: path } => {
            // A draft has no credentials beside it.
            let config =
                if path == Path::new(DEFAULT_FILE) { load(&path)?.0 } else { load_as_service(&path, Config::load)? };
            let servers =
                [config.dns.map(|_| ", DNS"), config.dhcp.map(|_| ", DHCP")].map(Option::unwrap_or_default).concat();
            let receivers = pluralize(config.receivers.len() as u64, "receiver");
            print(&format!("{}: the settings are valid ({receivers}{servers})", path.display()));
            Ok(())
        }
        Verb::Plan(args) => visit_servers(&args, Task::Plan),
        Verb::Adopt(args) => visit_servers(&args, Task::Adopt),
        Verb::Run { config } => {
            let (config, controller) = load(&config)?;
            log::init_text(tracing::Level::INFO);
            block_on(async {
                let notifier = Notifier::from_environment();
                let (mut terminate, mut interrupt) =
                    (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
                tokio::select! {
                    ended = daemon::run(config, controller, &notifier) => return ended,
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
                notifier.notify_stopping();
                Ok(())
            })
        }
    }
}

fn require_root(verb: &str) -> Result<(), Exit> {
    if !geteuid().is_root() {
        return Err(Exit::failed(format!("{verb} needs root, so run this command with sudo")));
    }
    // Best effort: it will have credentials in memory.
    let _ = disable_core_dumps_and_ptrace();
    Ok(())
}

/// Shows only the host of a URL, whose path may be a credential.
fn list_receivers(json: bool) -> Result<(), Exit> {
    let path = Path::new(DEFAULT_FILE);
    let is_missing = path.try_exists().is_ok_and(|exists| !exists);
    let receivers = if is_missing { BTreeMap::new() } else { load_as_service(path, Config::load)?.receivers };
    let rows = receivers.iter().map(|(name, it)| (name.as_str(), it.protocol.name(), it.peer.url.host()));
    if json {
        let rows: Vec<_> = rows.map(|(name, kind, host)| json!({"name": name, "kind": kind, "host": host})).collect();
        print(&json!({"receivers": rows}).to_string());
    } else if receivers.is_empty() {
        print("There is no receiver. To add one: sudo lucia-connector add --help");
    } else {
        let width = receivers.keys().map(|name| name.as_str().len()).fold("NAME".len(), usize::max);
        for (name, kind, host) in std::iter::once(("NAME", "KIND", "HOST".to_owned())).chain(rows) {
            print(&format!("{name:width$}  {kind:7}  {host}"));
        }
    }
    Ok(())
}

fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Exit> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(LocalSet::new().run_until(work));
    // A name server that does not answer must not delay the exit.
    runtime.shutdown_background();
    Ok(result?)
}

fn print(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn load(path: &Path) -> Result<(Config, Controller), Exit> {
    load_as_service(path, |path| {
        let controller = Controller::new(&Credentials::load(path)?)?;
        Ok((Config::load(path)?, controller))
    })
}

/// Reads the settings as the service's user, so that root sees the errors that the service would.
fn load_as_service<T>(path: &Path, read: impl FnOnce(&Path) -> Result<T, Failure>) -> Result<T, Exit> {
    drop_to_service_user()?;
    if path == Path::new(DEFAULT_FILE) && User::from_name(USER)?.is_some_and(|user| user.uid != geteuid()) {
        return Err(Exit::failed("the settings contain credentials, so run this command with sudo"));
    }
    read(&std::path::absolute(path)?).map_err(Failure::into_config_exit)
}

fn drop_to_service_user() -> Result<(), Exit> {
    if let Some(user) = User::from_name(USER)?.filter(|_| geteuid().is_root()) {
        setgroups(&[])
            .and_then(|()| setgid(user.gid))
            .and_then(|()| setuid(user.uid))
            .or_failed("cannot change user")?;
    }
    // Best effort: the unit also forbids core files.
    let _ = disable_core_dumps_and_ptrace();
    Ok(())
}

#[derive(Clone, Copy)]
enum Task {
    Plan,
    Adopt,
}

/// A line of `plan` or `adopt`.
#[derive(Serialize)]
#[serde(rename_all = "kebab-case")]
enum Entry<'a> {
    Change(&'a Change),
    Conflict(&'a NodeRecord),
    Problem(&'a str),
    Adopted(&'a Claim),
}

impl Entry<'_> {
    fn print(&self, kind: RecordKind, json: bool) {
        let text = match self {
            _ if json => return print(&json!({"kind": kind, "entry": self}).to_string()),
            Self::Change(change) => change.to_string(),
            Self::Conflict(record) => format!("{}: {}", record.hostname, record.explain().unwrap_or_default()),
            Self::Problem(problem) => (*problem).to_owned(),
            Self::Adopted(claim) => format!("adopted {} with {}", claim.name, claim.address),
        };
        print(&format!("{kind}: {}", escape(&text)));
    }
}

fn visit_servers(args: &RecordsArgs, task: Task) -> Result<(), Exit> {
    let (config, mut controller) = load(&args.config)?;
    if config.dns.is_none() && config.dhcp.is_none() {
        return Err(Exit::new(exit::CONFIG, format!("{} has neither [dns] nor [dhcp]", args.config.display())));
    }
    block_on(async {
        let state = StateDir::open(&config.state_dir)?;
        let fleet = fetch_fleet(&mut controller, &state).await?;
        let (mut dns, mut dhcp) = (Ok(()), Ok(()));
        if let Some(settings) = config.dns {
            dns = visit(AdGuard::new(settings), &state, &fleet, task, args.json).await.or_failed(AdGuard::PRODUCT);
        }
        if let Some(settings) = config.dhcp {
            dhcp = visit(Unifi::new(settings), &state, &fleet, task, args.json).await.or_failed(Unifi::PRODUCT);
        }
        dns.and(dhcp)
    })
}

/// Returns the nodes as the daemon will see them once their addresses are stable.
async fn fetch_fleet(controller: &mut Controller, state: &StateDir) -> Result<Vec<ListedNode>, Failure> {
    let snapshot = controller.fetch_fleet().await.or_failed("cannot use the controller")?;
    let view = controller.fetch_names().await.or_failed("cannot use the controller")?;
    let known = state.read::<Option<NameList>>(names::FILE)?;
    let names = NameList::verify(&view, &controller.root().await?, known.as_ref(), now())?;
    Ok(AddressTracker::new(Duration::ZERO).update(&names, Some(&snapshot), now()))
}

async fn visit<S: RecordServer>(
    mut server: S,
    state: &StateDir,
    fleet: &[ListedNode],
    task: Task,
    json: bool,
) -> Result<(), Failure> {
    match task {
        Task::Plan => {
            let claims: Vec<Claim> = state.read(S::FILE)?;
            let listing = server.list(fleet, &claims).await?;
            let plan = server.plan(fleet, &claims, &listing);
            let conflicts = plan.records.iter().filter(|record| record.state.needs_attention()).map(Entry::Conflict);
            let entries =
                plan.changes.iter().map(Entry::Change).chain(conflicts).chain(plan.problem.map(Entry::Problem));
            entries.for_each(|entry| entry.print(S::KIND, json));
            for record in plan.records.iter().filter(|record| record.state.is_skipped()) {
                eprintln!(
                    "{}: {} is skipped: {}",
                    S::KIND,
                    record.hostname,
                    escape(&record.explain().unwrap_or_default())
                );
            }
        }
        Task::Adopt => {
            let _lock = state.lock(S::FILE, LOCK_WAIT)?;
            let mut claims = state.read(S::FILE)?;
            let adopted = records::adopt(&mut server, fleet, &mut claims).await?;
            state.write(S::FILE, &claims)?;
            adopted.iter().for_each(|claim| Entry::Adopted(claim).print(S::KIND, json));
            if !json {
                let result = if adopted.is_empty() {
                    "no other record matches a node"
                } else {
                    "these conflicts end within a minute"
                };
                print(&format!("{}: {result}", S::KIND));
            }
        }
    }
    Ok(())
}
