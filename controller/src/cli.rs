//! The subcommands, their help, and the exit codes.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{CommandFactory as _, Parser, Subcommand};
use lucia_daemon::clock::{self, SystemClock};
use lucia_daemon::dial::Dialer;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::log;
use lucia_daemon::notify::Notifier;
use lucia_daemon::process::{disable_core_dumps_and_ptrace, drop_root};
use lucia_daemon::self_install::{self, InstallVerb, SingleFile};
use lucia_daemon::text_file;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::pki::key::VerificationCode;
use nix::unistd::Uid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};

use crate::app::{App, AppError, report_status};
use crate::config::{Config, DEFAULT_FILE};
use crate::failover::{Destination, QueueRelay, move_store};
use crate::http::Timeouts;
use crate::parts::read_root_certificate;
use crate::refusal::error_chain;
use crate::store::{
    AuditPosition, Report, accept_database, check_can_import, diagnose_state, discard, export_site, import_site,
    verify_audit,
};
use crate::tls::{EndpointCertificate, PageCertificate};

/// The Lucia controller: authenticates nodes, relays signed orders, and serves the API and the web page
#[derive(Debug, Parser)]
#[command(name = "lucia-controller", version, arg_required_else_help = true, after_help = AFTER_HELP)]
struct Cli {
    #[command(subcommand)]
    verb: Subcommands,
}

const AFTER_HELP: &str = "\
Examples:
  lucia-controller check-config /etc/lucia/controller.toml
  lucia-controller run --config /etc/lucia/controller.toml
  lucia-controller doctor
  lucia-controller audit verify
  lucia-controller store move --to postgresql://lucia@db.example.com/lucia
  lucia-controller fingerprint

Exit codes:
  0   success
  1   failure
  64  invalid usage
  78  invalid settings

Permissions:
`doctor`, `audit`, `store` and `fingerprint` use the controller's state directory. Run them as root: they change to its user.
To manage the fleet, use luciactl.";

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Run the controller until SIGTERM or SIGINT
    Run {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
        /// Write the TLS address to this file once it is bound; useful with port 0
        #[arg(long, value_name = "FILE", hide = true)]
        ready_file: Option<PathBuf>,
    },
    /// Check a settings file and the root certificate that it names
    CheckConfig {
        /// The settings file
        #[arg(value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
    /// Copy requests from PostgreSQL to the enrollment worker and its answers back, until SIGTERM or SIGINT
    Relay {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
    /// Print this controller's name and the fingerprint of its TLS key, for approval on the worker's host
    Fingerprint {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
    /// Work with the database
    Store {
        #[command(subcommand)]
        verb: StoreCommand,
    },
    /// Diagnose the database and the journal's export when the controller does not start, and optionally repair them
    Doctor {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
        /// Trust the database, and export its journal again
        #[arg(long)]
        accept_database: bool,
        /// Delete a damaged row (TABLE/ID) or the whole audit log (audit), after saving a copy
        #[arg(long, value_name = "ROW", conflicts_with = "accept_database")]
        discard: Option<String>,
    },
    /// Check that the running controller is ready, for a container's health check. Needs metrics.listen
    Health {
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
    /// Work with the audit log of changes and orders
    Audit {
        #[command(subcommand)]
        verb: AuditCommand,
    },
}

#[derive(Debug, Subcommand)]
enum StoreCommand {
    /// Move a stopped site from the configured database to another. Run it again if it is interrupted
    Move {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
        /// `sqlite`, or a PostgreSQL URL without a password. It uses store.password-file and store.ca-file
        #[arg(long, value_name = "sqlite|URL")]
        to: String,
    },
    /// Write the whole site to standard output, unencrypted. The worker's `backup` runs this
    Export {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
    /// Fill an empty database from an export on standard input. The worker's `restore` runs this
    Import {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
        /// Only check that the database is empty
        #[arg(long)]
        dry_run: bool,
        /// Keep the passkey or API token with this code. All others are revoked
        #[arg(long, value_name = "CODE")]
        keep: Vec<VerificationCode>,
    },
}

#[derive(Debug, Subcommand)]
enum AuditCommand {
    /// Verify the audit log's hash chain, and report the first line that was altered
    Verify {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
}

/// Runs the command given by the arguments.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    // Best effort: the unit also forbids core files.
    let _ = disable_core_dumps_and_ptrace();
    let verb = match Cli::try_parse_from(args) {
        Ok(cli) => cli.verb,
        Err(error) => return exit::print_clap_error(&error),
    };
    match run_subcommand(verb) {
        Ok(()) => ExitCode::SUCCESS,
        Err(exit) => exit::print_failure("lucia-controller", &exit),
    }
}

fn run_subcommand(subcommand: Subcommands) -> Result<(), Exit> {
    match subcommand {
        Subcommands::Run { config, ready_file } => run_controller(&config, ready_file.as_deref()),
        Subcommands::Installation(verb) => self_install::CONTROLLER.run(verb, &SingleFile),
        Subcommands::CheckConfig { config } => {
            let settings = load_config(&config)?;
            print_line(&format!("{}: the settings are valid", config.display()));
            // Not an error in the settings, but it would be the next thing to prevent a start.
            if let Err(error) = read_root_certificate(&settings.root_file) {
                print_line(&format!("before it can start: {}", error_chain(&*error)));
            }
            Ok(())
        }
        Subcommands::Man { into } => lucia_manual::run_man_command(Cli::command(), into.as_deref())
            .map_err(|error| Exit::failed(format!("cannot write the manual: {error}"))),
        Subcommands::Health { config } => check_health(&config),
        Subcommands::Relay { config } => run_relay(&load_config(&config)?),
        Subcommands::Fingerprint { config } => print_fingerprint(&load_and_drop_root(&config)?),
        Subcommands::Store { verb: StoreCommand::Move { config, to } } => run_store_move(&config, &to),
        Subcommands::Store { verb: StoreCommand::Export { config } } => run_store_export(&load_and_drop_root(&config)?),
        Subcommands::Store { verb: StoreCommand::Import { config, dry_run, keep } } => {
            run_store_import(&load_and_drop_root(&config)?, dry_run, &keep)
        }
        Subcommands::Doctor { config, accept_database, discard } => {
            run_doctor(&load_and_drop_root(&config)?, accept_database, discard.as_deref())
        }
        Subcommands::Audit { verb: AuditCommand::Verify { config } } => run_audit_verify(&load_and_drop_root(&config)?),
    }
}

/// Prints a line. Having no reader is not an error.
fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn load_config(config_path: &Path) -> Result<Config, Exit> {
    let config = |text| Exit::new(exit::CONFIG, text);
    let text = text_file::read(config_path).map_err(|error| {
        let hint = if error.kind() == io::ErrorKind::NotFound {
            "; check --config, or create it with: lucia-enrollment-worker setup --name NAME"
        } else {
            ""
        };
        config(format!("cannot read the settings file {}: {error}{hint}", config_path.display()))
    })?;
    crate::http::HostRoom::current()
        .parse_config(&text)
        .map_err(|error| config(format!("{}: {}", config_path.display(), error_chain(&*error))))
}

/// Switches from root to the owner of the controller's files, so that root follows no planted link and creates no file there.
fn load_and_drop_root(config_path: &Path) -> Result<Config, Exit> {
    let config = load_config(config_path)?;
    if Uid::effective().is_root()
        && let Ok(shared) = fs::metadata(&config.state_dir)
        && let tls = fs::symlink_metadata(config.state_dir.join("tls")).ok()
        && let Some(own) = [Some(&shared), tls.as_ref()].into_iter().flatten().find(|dir| dir.uid() != 0)
    {
        drop_root(own.uid().into(), own.gid().into(), shared.gid().into())
            .or_failed("cannot change to the controller's user; nothing was opened")?;
    }
    Ok(config)
}

/// Asks `/health/ready`, so that the image needs no HTTP client.
fn check_health(config_path: &Path) -> Result<(), Exit> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let address = load_config(config_path)?.metrics.ok_or_else(|| {
        let hint = "Set listen = \"127.0.0.1:9464\" under [metrics], and restart the controller.";
        Exit::new(exit::CONFIG, format!("{} has no health port. {hint}", config_path.display()))
    })?;
    let mut reach = Dialer::new(address.ip().to_string(), address.port());
    let probe = reach.connect(TIMEOUT, async |_, mut stream: TcpStream| {
        let mut answer = String::new();
        stream.write_all(b"GET /health/ready HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").await?;
        stream.take(4096).read_to_string(&mut answer).await.map(|_| answer)
    });
    let answer =
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(probe).map_err(|error| {
            Exit::failed(format!("health check failed: {error}. Check that the controller is running."))
        })?;
    if !answer.starts_with("HTTP/1.1 200 ") {
        let checks = escape(answer.lines().last().unwrap_or_default());
        let hint = "See the controller's log and lucia-enrollment-worker status.";
        return Err(Exit::failed(format!("the controller is not ready: {checks}. {hint}")));
    }
    print_line("ready");
    Ok(())
}

fn read_fleet_id(config: &Config) -> Result<Digest, Failure> {
    Ok(read_root_certificate(&config.root_file)?.sha256())
}

fn run_doctor(config: &Config, accepts_database: bool, discarded_row: Option<&str>) -> Result<(), Exit> {
    let fleet = read_fleet_id(config)?;
    if accepts_database {
        accept_database(config, fleet)?;
        print_line("accepted the database");
    }
    if let Some(row) = discarded_row {
        let copy = discard(config, fleet, row, clock::now())?;
        print_line(&format!("discarded {}; a copy is in {}", escape(row), copy.display()));
    }
    let Report { findings, mut hints } = diagnose_state(config, fleet)?;
    hints.extend(EndpointCertificate::check(&config.state_dir).err().map(|error| error_chain(&*error)));
    if let Some(Err(error)) = config.page_tls.clone().map(|files| PageCertificate::new(files).reload(clock::now())) {
        hints.push(format!("browsers may not be able to open the page: {}", error_chain(&*error)));
    }
    findings.iter().for_each(|finding| print_line(&escape(finding)));
    hints.iter().for_each(|hint| print_line(&format!("fix: {}", escape(hint))));
    if !hints.is_empty() {
        return Err(Exit::silent(exit::FAILED));
    }
    print_line("the controller can start with this state");
    Ok(())
}

fn run_audit_verify(config: &Config) -> Result<(), Exit> {
    let AuditPosition { chain, bytes } = verify_audit(config, read_fleet_id(config)?)?;
    print_line(&format!("{} verified, head {}; {bytes} bytes", pluralize(chain.entries, "line"), chain.head));
    Ok(())
}

fn print_fingerprint(config: &Config) -> Result<(), Exit> {
    let certificate = EndpointCertificate::open(&config.state_dir, config.names.clone())
        .or_failed("cannot read the TLS key; run this as root")?;
    print_line(&format!("{}  {}", config.store.name()?, certificate.fingerprint()));
    Ok(())
}

fn run_store_move(config_path: &Path, to: &str) -> Result<(), Exit> {
    // Not parsed by clap, whose error would repeat a password in the URL.
    let to: Destination = to.parse().map_err(|error| Exit::usage(format!("invalid --to: {error}")))?;
    let config = load_and_drop_root(config_path)?;
    log::init_text(tracing::Level::INFO);
    move_store(&config, read_fleet_id(&config)?, &to, clock::now())?;
    let path = config_path.display();
    print_line(&match &to {
        Destination::Sqlite => {
            format!("The site is now in SQLite. Remove url under [store] in {path}, and start the controller.")
        }
        Destination::Postgres(url) => format!(
            "The site is now in PostgreSQL. Set url = \"{url}\" under [store] in {path}, and run: systemctl \
             enable --now lucia-relay lucia-controller"
        ),
    });
    Ok(())
}

fn run_store_export(config: &Config) -> Result<(), Exit> {
    if io::IsTerminal::is_terminal(&io::stdout()) {
        return Err(Exit::usage("this writes the whole database; redirect it to a file or a program"));
    }
    Ok(export_site(config, read_fleet_id(config)?, &mut io::BufWriter::new(io::stdout().lock()), clock::now())?)
}

fn run_store_import(config: &Config, is_dry_run: bool, keep: &[VerificationCode]) -> Result<(), Exit> {
    let fleet = read_fleet_id(config)?;
    if is_dry_run {
        return Ok(check_can_import(config, fleet)?);
    }
    print_line(&serde_json::to_string(&import_site(config, fleet, &mut io::stdin().lock(), keep, clock::now())?)?);
    Ok(())
}

/// Runs a daemon, and logs why it has failed.
fn run_daemon(config: &Config, daemon: impl Future<Output = Result<(), AppError>>) -> Result<(), Exit> {
    log::init(config.log.format, config.log.level.into());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_io()
        .enable_time()
        // One thread: a call takes a tenth of a millisecond, so waking a second one costs more than it gains.
        // Disk I/O runs on its own threads.
        .worker_threads(1)
        // Blocking calls are serialised on one journal, so more threads would only use more memory.
        .max_blocking_threads(16)
        .build()
        .or_failed("cannot start the runtime");
    let result = runtime.map_err(AppError::from).and_then(|runtime| {
        let result = runtime.block_on(daemon);
        // Do not wait for calls that wait for an unreachable database. Whatever was acknowledged is committed.
        runtime.shutdown_background();
        result
    });
    result.map_err(|error| {
        tracing::error!("{}", escape(&error_chain(&error)));
        Exit::silent(exit::FAILED)
    })
}

/// Installs the handlers, and returns what waits for SIGTERM or SIGINT.
fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let mut terminate = signal(SignalKind::terminate()).or_failed("cannot install signal handlers")?;
    let mut interrupt = signal(SignalKind::interrupt()).or_failed("cannot install signal handlers")?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

fn run_relay(config: &Config) -> Result<(), Exit> {
    run_daemon(config, async {
        let (signal, is_stopping) = (stop_signal()?, Arc::new(AtomicBool::new(false)));
        let mut relay = QueueRelay::open(config, read_fleet_id(config)?, Arc::new(SystemClock))
            .or_failed("cannot start the relay")?;
        let stop = Arc::clone(&is_stopping);
        tokio::spawn(async move {
            signal.await;
            stop.store(true, Ordering::Relaxed);
        });
        let (notify, mut last_status) = (Notifier::from_environment(), String::new());
        notify.notify_ready();
        while !is_stopping.load(Ordering::Relaxed) {
            report_status(&notify, &mut last_status, relay.copy_once()?);
            notify.ping_watchdog();
            relay.wait();
        }
        notify.notify_stopping();
        Ok(())
    })
}

fn run_controller(config_path: &Path, ready_file: Option<&Path>) -> Result<(), Exit> {
    let config = load_config(config_path)?;
    run_daemon(&config, serve_until_signal(&config, ready_file))
}

async fn serve_until_signal(config: &Config, ready_file: Option<&Path>) -> Result<(), AppError> {
    let (mut signal, notify) = (Box::pin(stop_signal()?), Notifier::from_environment());
    let (clock, timeouts) = (Arc::new(SystemClock), Timeouts::default());
    let app = match &config.store.url {
        None => App::open(config, clock, timeouts).await?,
        Some(url) => tokio::select! {
            () = &mut signal => return Ok(()),
            app = App::open_after_takeover(config, url, clock, timeouts, &notify) => app?,
        },
    };
    let address = app.tls_address().or_failed("cannot determine the listening port")?;
    if let Some(address) = app.metrics_address() {
        tracing::info!(%address, "serving metrics and health checks on loopback");
    }
    tracing::info!(%address, socket = %config.socket.display(), "lucia-controller {}", env!("CARGO_PKG_VERSION"));
    if let Some(path) = ready_file {
        fs::write(path, address.to_string()).or_failed(format!("cannot write {}", path.display()))?;
    }
    app.serve(&notify, signal).await
}
