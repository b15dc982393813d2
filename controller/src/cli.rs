//! The subcommands, their help, and the exit codes.

use std::ffi::OsString;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory as _, Parser, Subcommand};
use lucia_daemon::clock::SystemClock;
use lucia_daemon::dial::Dialer;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::OrFailed as _;
use lucia_daemon::log;
use lucia_daemon::notify::Notifier;
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_proto::base::text::pluralize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};

use crate::app::{App, AppError};
use crate::config::{Config, DEFAULT_FILE};
use crate::http::Timeouts;
use crate::parts::read_root_certificate;
use crate::refusal::error_chain;
use crate::store::{AuditReport, Generation, Health, Report, diagnose_state, restore, verify_audit};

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
  lucia-controller doctor --restore 1
  lucia-controller audit verify

Exit codes:
  0   success
  1   failure
  64  invalid usage
  78  invalid settings

Permissions:
`doctor` and `audit` read the controller's state directory, so run them as its user:
  runuser -u lucia-controller -- lucia-controller doctor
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
    /// Diagnose the journal when the controller does not start, and optionally restore an earlier generation
    Doctor {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
        /// Restore an earlier journal: 1 is the newest, 3 the oldest; 0 adopts the current one
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=3))]
        restore: Option<u8>,
    },
    /// Check that the running controller is ready, for a container's health check. Needs metrics.listen
    Health {
        /// The settings file
        #[arg(long, value_name = "FILE", default_value = DEFAULT_FILE)]
        config: PathBuf,
    },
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
        Subcommands::Doctor { config, restore } => run_doctor(&config, restore),
        Subcommands::Audit { verb: AuditCommand::Verify { config } } => run_audit_verify(&config),
    }
}

/// Prints a line. Having no reader is not an error.
fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

fn load_config(config_path: &Path) -> Result<Config, Exit> {
    let config = |text| Exit::new(exit::CONFIG, text);
    let text = fs::read_to_string(config_path)
        .map_err(|error| config(format!("cannot read the settings file {}: {error}", config_path.display())))?;
    Config::parse(&text).map_err(|error| config(format!("{}: {}", config_path.display(), error_chain(&*error))))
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
        let checks = lucia_proto::base::text::escape(answer.lines().last().unwrap_or_default());
        let hint = "See the controller's log and lucia-enrollment-worker status.";
        return Err(Exit::failed(format!("the controller is not ready: {checks}. {hint}")));
    }
    print_line("ready");
    Ok(())
}

fn run_doctor(config_path: &Path, restore_generation: Option<u8>) -> Result<(), Exit> {
    let config = load_config(config_path)?;
    if let Some(generation) = restore_generation.and_then(Generation::from_number) {
        restore(&config, generation)?;
        print_line("restored; you can start the controller now");
        return Ok(());
    }
    let report = diagnose_state(&config)?;
    print_line(&format_doctor_report(&report));
    if report.healthy { Ok(()) } else { Err(Exit::silent(exit::FAILED)) }
}

fn run_audit_verify(config_path: &Path) -> Result<(), Exit> {
    let report = verify_audit(&load_config(config_path)?)?;
    let AuditReport { path, files, bytes, chain, torn } = report;
    let files = pluralize(u64::try_from(files).unwrap_or(u64::MAX), "file");
    let lines = pluralize(chain.entries, "line");
    print_line(&format!("{}: {lines} verified, head {}; {files}, {bytes} bytes", path.display(), chain.head));
    if torn > 0 {
        print_line(&format!(
            "the last {torn} bytes are an incomplete line: it is still being written, or a crash cut it off"
        ));
    }
    Ok(())
}

fn format_doctor_report(report: &Report) -> String {
    let mut lines = Vec::new();
    for finding in &report.findings {
        let health = match &finding.health {
            Health::Intact { generation, machines, tasks } => {
                format!("intact: generation {generation}, machines {machines}, tasks {tasks}")
            }
            Health::Missing => "missing".to_owned(),
            Health::Refused(reason) => format!("unreadable: {reason}"),
            Health::Damaged(reason) => format!("damaged: {reason}"),
            Health::Lease(state) => state.clone(),
        };
        lines.push(format!("{}  {health}", finding.path.display()));
    }
    lines.extend(report.hints.iter().map(|hint| format!("fix: {hint}")));
    if report.healthy {
        lines.push("the controller can start with this state".to_owned());
    }
    lines.join("\n")
}

fn run_controller(config_path: &Path, ready_file: Option<&Path>) -> Result<(), Exit> {
    let config = load_config(config_path)?;
    log::init(config.log.format, config.log.level.into());
    let result = tokio::runtime::Builder::new_multi_thread()
        .enable_io()
        .enable_time()
        // One thread: a call takes a tenth of a millisecond, so waking a second one costs more than it gains
        // (BENCHMARKS.md). Disk I/O runs on its own threads.
        .worker_threads(1)
        // Blocking calls are serialised on one journal, so more threads would only use more memory.
        .max_blocking_threads(16)
        .build()
        .or_failed("cannot start the runtime")
        .map_err(AppError::from)
        .and_then(|runtime| runtime.block_on(serve_until_signal(&config, ready_file)));
    result.map_err(|error| {
        tracing::error!("{}", lucia_proto::base::text::escape(&error_chain(&error)));
        Exit::silent(exit::FAILED)
    })
}

async fn serve_until_signal(config: &Config, ready_file: Option<&Path>) -> Result<(), AppError> {
    let mut terminate = signal(SignalKind::terminate()).or_failed("cannot install signal handlers")?;
    let mut interrupt = signal(SignalKind::interrupt()).or_failed("cannot install signal handlers")?;
    let notify = Notifier::from_environment();
    let app = App::open(config, Arc::new(SystemClock), Timeouts::default()).await?;
    let address = app.tls_address().or_failed("cannot determine the listening port")?;
    if let Some(address) = app.metrics_address() {
        tracing::info!(%address, "serving metrics and health checks on loopback");
    }
    tracing::info!(%address, socket = %config.socket.display(), "lucia-controller {}", env!("CARGO_PKG_VERSION"));
    if let Some(path) = ready_file {
        fs::write(path, address.to_string()).or_failed(format!("cannot write {}", path.display()))?;
    }
    let stop = app.stop_handle();
    tokio::spawn(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        let _ = stop.send(true);
    });
    app.serve(&notify).await
}
