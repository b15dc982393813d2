//! The worker as a service: `run`, `once`, `check-config`, `status`, and its installation.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::log;
use lucia_daemon::notify::Notifier;
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_daemon::self_install::{self, InstallVerb, SingleFile};
use tracing::{debug, info};

use crate::command::console::{Output, VerbResult, print_report};
use crate::command::user::{become_state_dir_owner, load_and_drop_root};
use crate::config::Config;
use crate::cycle::{CycleSummary, Worker};
use crate::owners::queue::OwnerQueue;
use crate::queue::Queue;
use crate::site::services::{Recovery, controller_urls};
use crate::site::setup::find_root_key;
use crate::status::{self, Status};
use crate::watch::{WakeReason, Watch};

/// Interval between turns when idle.
const POLL_MILLIS: u16 = 5000;
/// Rest after each turn that did nothing, however many files appear: a turn takes a few ms with an empty queue and more
/// with a full one.
const REST_MILLIS: u16 = 300;
/// Retry delay while another command holds the ledger.
const BUSY_MILLIS: u16 = 50;
/// Total number of such attempts for `once`.
const BUSY_TRIES: usize = 100;

#[derive(Debug, Subcommand)]
pub(super) enum ServiceVerb {
    /// Process requests until SIGTERM.
    Run,
    /// Process the queued requests once, then exit.
    Once(Output),
    /// Check the settings file for errors.
    CheckConfig {
        /// The settings file.
        file: Option<PathBuf>,
    },
    /// Show the worker's state, any problems, and how to fix them.
    Status(Output),
    #[command(flatten)]
    Installation(InstallVerb),
}

pub(super) fn dispatch(verb: ServiceVerb, settings_path: &Path) -> VerbResult {
    match verb {
        ServiceVerb::Run => run_service(settings_path),
        ServiceVerb::Once(output) => run_once(settings_path, output),
        ServiceVerb::CheckConfig { file } => check_config(file.as_deref().unwrap_or(settings_path)),
        ServiceVerb::Installation(verb) => self_install::WORKER.run(verb, &SingleFile).map(|()| String::new()),
        ServiceVerb::Status(output) => show_status(settings_path, output),
    }
}

fn check_config(settings_path: &Path) -> VerbResult {
    Config::load(settings_path).map_err(Exit::config)?;
    Ok(format!("{}: the settings are valid\n", settings_path.display()))
}

fn show_status(settings_path: &Path, output: Output) -> VerbResult {
    let config = Config::load(settings_path).map_err(Exit::config)?;
    // Every value would be unknown.
    if config.state_dir.read_dir().is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied) {
        return Err(Exit::failed(format!("cannot read {}; run this command as root", config.state_dir.display())));
    }
    // Only root can see the key once it has been moved.
    let root_key = find_root_key(&config.state_dir);
    let controller_urls = controller_urls(settings_path, &config);
    become_state_dir_owner(&config)?;
    let mut status = Status { root_key, controller_urls, ..status::collect_status(&config, now()) };
    status.acts.extend(super::provisioning::check_settings_applied(settings_path, &config));
    // The other problems follow from this one, and no service would start as they advise.
    if let Err(unfinished) = Recovery::refuse_if_unfinished(settings_path) {
        status.problems = vec![unfinished.message];
        status.ready = false;
    }
    print_report(status.ready, &output.render(&status, Status::format_table)?)
}

fn start_worker(settings_path: &Path, subcommand: &str) -> Result<(Watch, Worker), Exit> {
    let config = load_and_drop_root(settings_path)?;
    log::init(config.log, tracing::Level::INFO);
    // The unit forbids core files too, so a system that refuses this is no reason to stop.
    let _ = disable_core_dumps_and_ptrace();
    Ok((Watch::new()?, Worker::open_for(config, subcommand)?))
}

fn run_service(settings_path: &Path) -> VerbResult {
    let (mut watch, mut worker) = start_worker(settings_path, "run")?;
    let notify = Notifier::from_environment();
    info!("started");
    notify.notify_ready();
    notify.set_status("first turn");
    watch.add_touched_file(&worker.config().state_dir.join(crate::cycle::lease_file_name().as_str()));
    loop {
        if let Ok(queue) = Queue::open(worker.config()) {
            queue.dir_to_watch().into_iter().for_each(|dir| watch.add_directory(dir));
        }
        if let Ok(owners) = OwnerQueue::open(worker.config()) {
            watch.add_directory(owners.dir_to_watch());
        }
        let summary = worker.run_cycle(now())?;
        debug!(?summary, "turn");
        let what = summary.problems.first().map_or("ready", String::as_str);
        notify.ping_watchdog();
        notify.set_status(what);
        let (rest, pause) = match &summary {
            CycleSummary { busy: true, .. } => (BUSY_MILLIS, 0),
            // Signing is rate-limited per hour, so continuing immediately cannot loop forever.
            CycleSummary { more: true, issued, ordered, .. } if issued + ordered > 0 => (0, 0),
            CycleSummary { more: true, .. } => (REST_MILLIS, 0),
            _ => (REST_MILLIS, POLL_MILLIS),
        };
        if watch.sleep_unless_signaled(rest)? == WakeReason::Stop || watch.wait_for_change(pause)? == WakeReason::Stop {
            notify.notify_stopping();
            info!("stopped");
            return Ok(String::new());
        }
    }
}

fn run_once(settings_path: &Path, output: Output) -> VerbResult {
    let (mut watch, mut worker) = start_worker(settings_path, "once")?;
    let (mut all, mut busy) = (CycleSummary::default(), 0);
    // Take as many turns as the queue needs: each handles 128 requests, up to 65536 in total.
    while busy < BUSY_TRIES {
        let cycle = worker.run_cycle(now())?;
        if cycle.busy {
            busy += 1;
            if watch.wait_for_change(BUSY_MILLIS)? == WakeReason::Stop {
                return Err(Exit::failed("stopped"));
            }
            continue;
        }
        all.merge(cycle);
        if !all.more {
            return print_report(all.ready, &output.render(&all, CycleSummary::describe)?);
        }
        // It may be waiting for a helper.
        if worker.config().provisioning.is_some() && watch.sleep_unless_signaled(BUSY_MILLIS)? == WakeReason::Stop {
            return Err(Exit::failed("stopped"));
        }
    }
    Err(Exit::failed("the ledger is in use by another process; try again in a moment"))
}
