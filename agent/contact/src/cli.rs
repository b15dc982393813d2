//! The subcommands, their help, and the exit codes.

use std::ffi::OsString;
use std::io::Write as _;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory as _, Parser, Subcommand};
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::notify::Notifier;
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_daemon::self_install::{self, InstallVerb, SingleFile};
use lucia_proto::node::registration::MACHINE_API_PORT;
use serde_json::json;
use tokio::net::TcpListener;

use crate::ca::generate_key;
use crate::host::{Host, sanitize};
use crate::join::{SavedUserData, fleet_to_join};
use crate::state::{Daemon, State};
use crate::{announce, join, prepare, server};

const PROGRAM: &str = "lucia-node-contact";
/// Lets the answer to the call that caused a restart reach its client.
const RESTART_DELAY: Duration = Duration::from_millis(300);

const AFTER_HELP: &str = "\
Examples:
  sudo lucia-node-contact status
  journalctl -u 'lucia-node-contact*'

A new machine reads its settings from /etc/lucia/first-boot.json, or else from
a NoCloud volume. See /usr/share/doc/lucia-node-contact/docs/first-contact.md.

Exit codes:
  0   success
  1   failure
  64  invalid usage
  78  port 9505 is in use";

/// First contact for a new machine: prints its CA, announces it, and serves the API for orchestrators
#[derive(Debug, Parser)]
#[command(name = "lucia-node-contact", version, after_help = AFTER_HELP)]
struct Cli {
    /// The directory that stands for / in tests
    #[arg(long, hide = true, default_value = "/")]
    root: PathBuf,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the machine's CA, its fleet, and what it is waiting for
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Serve the API and announce the machine; only its systemd service does this
    Run,
    /// Read the user data, and create and print the CA; the service does this as root before each start
    #[command(hide = true)]
    Prepare,
    /// Restart the service if the agent's key or bundle has changed; its own service does this
    #[command(hide = true)]
    Refresh,
    /// Join the fleet that the user data names; its own service does this
    #[command(hide = true)]
    Join,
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

/// Runs the command given by the arguments.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let cli = match Cli::try_parse_from(args) {
        Ok(cli) => cli,
        Err(error) => return exit::print_clap_error(&error),
    };
    lucia_daemon::log::init_text(tracing::Level::INFO);
    // Best effort: the units also forbid core files.
    let _ = disable_core_dumps_and_ptrace();
    let host = Host(cli.root);
    let result = match cli.verb {
        Verb::Status { json } => print_status(&host, json),
        Verb::Run => {
            return run_daemon(host).map_or_else(|exit| exit::print_failure(PROGRAM, &exit), |()| ExitCode::SUCCESS);
        }
        Verb::Prepare => prepare::run(&host),
        Verb::Refresh => prepare::restart_if_outdated(&host),
        Verb::Join => join::run(&host),
        Verb::Installation(verb) => {
            self_install::CONTACT.run(verb, &SingleFile).map_err(|exit| Failure::new(exit.message))
        }
        Verb::Man { into } => lucia_manual::run_man_command(Cli::command(), into.as_deref()).map_err(Failure::from),
    };
    result.map_or_else(|error| exit::print_failure(PROGRAM, &Exit::from(error)), |()| ExitCode::SUCCESS)
}

fn load_state(host: &Host) -> Result<State, Failure> {
    State::load(host)?
        .ok_or_else(|| Failure::new("this machine has no CA yet. Run: systemctl start lucia-node-contact"))
}

fn run_daemon(host: Host) -> Result<(), Exit> {
    let state = load_state(&host)?;
    let (daemon, notifier) = (Arc::new(Daemon::new(host, state)), Notifier::from_environment());
    // The second is for a machine without IPv6.
    let addresses: [SocketAddr; 2] =
        [(Ipv6Addr::UNSPECIFIED, MACHINE_API_PORT).into(), (Ipv4Addr::UNSPECIFIED, MACHINE_API_PORT).into()];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let listener = TcpListener::bind(addresses.as_slice()).await.or_failed("cannot listen on port 9505");
        let listener = listener.map_err(Failure::into_config_exit)?;
        tracing::info!("listening on {}", listener.local_addr()?);
        tokio::spawn(server::serve(listener, Arc::clone(&daemon), generate_key()?));
        notifier.notify_ready();
        let announcing = async {
            announce::run(&daemon, &notifier).await;
            std::future::pending().await
        };
        tokio::select! {
            () = daemon.restart.notified() => {}
            () = announcing => {}
        }
        tokio::time::sleep(RESTART_DELAY).await;
        Ok(())
    });
    // A name server that does not answer must not delay the exit.
    runtime.shutdown_background();
    result
}

fn print_status(host: &Host, as_json: bool) -> Result<(), Failure> {
    let state = load_state(host)?;
    let is_joining =
        SavedUserData::open(host)?.read()?.is_some_and(|user_data| fleet_to_join(host, &user_data, &state).is_some());
    let (stage, next) = match &state.announcing {
        _ if is_joining => ("joining", "see journalctl -u lucia-node-contact-join"),
        _ if host.has_agent_file("stopped.json") => ("left", "see lucia-node-agent why"),
        _ if host.has_agent_file("installed.json") => ("joined", "see lucia-node-agent why"),
        _ if host.has_agent_settings() && host.has_node_key() => ("joining", "see lucia-node-agent why"),
        _ if host.has_agent_settings() => ("left", "to make it a node again, run lucia-node-agent join"),
        Some(announcing) if announcing.id.is_some() => ("waiting", "an owner approves it with the SHA-256 of its CA"),
        Some(_) => ("announcing", "if this lasts, correct what its last call reports"),
        None if state.fleet.is_some() => {
            ("trusting", "it serves the API. To make it a node, run lucia-node-agent join")
        }
        None if state.is_configured => ("serving", "it has no fleet. Call TrustSet, or run lucia-node-agent join"),
        None => ("unconfigured", "give it a NoCloud volume or /etc/lucia/first-boot.json, and restart the service"),
    };
    let (ca, endpoint) = (state.ca.certificate.fingerprint(), state.announcing.as_ref().map(|it| &it.endpoint.address));
    let (root, version) =
        state.fleet.as_ref().map(|fleet| (fleet.root.sha256(), fleet.bundle.bundle().version)).unzip();
    let last_call = endpoint.and_then(|_| host.daemon_status());
    let text = if as_json {
        json!({
            "state": stage, "caSha256": ca, "rootSha256": root, "bundleVersion": version, "endpoint": endpoint,
            "lastCall": last_call,
        })
        .to_string()
    } else {
        let fleet =
            root.zip(version).map_or_else(|| "none".to_owned(), |(root, version)| format!("{root}, bundle {version}"));
        let describe = |address: &String| {
            let last_call = last_call.as_deref().unwrap_or("unknown");
            format!("endpoint    {}\nlast call   {last_call}\n", sanitize(address))
        };
        let endpoint = endpoint.map(describe).unwrap_or_default();
        format!("state       {stage}\nCA SHA-256  {ca}\nfleet       {fleet}\n{endpoint}next        {next}")
    };
    Ok(writeln!(std::io::stdout(), "{text}")?)
}
