//! The worker as a service: `run`, `once`, `check-config` and `status`.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::log;
use lucia_daemon::notify::Notifier;
use lucia_daemon::process::harden;
use tracing::{debug, info};

use super::console::{Output, VerbResult, print_report};
use super::user::load_and_drop_root;
use crate::config::Config;
use crate::cycle::{CycleSummary, Worker};
use crate::owners::queue::OwnerQueue;
use crate::queue::Queue;
use crate::status::{self, Status};
use crate::watch::{Wake, Watch};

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
}

pub(super) fn dispatch(verb: ServiceVerb, settings: &Path) -> VerbResult {
    match verb {
        ServiceVerb::Run => run_service(settings),
        ServiceVerb::Once(output) => run_once(settings, output),
        ServiceVerb::CheckConfig { file } => check_config(file.as_deref().unwrap_or(settings)),
        ServiceVerb::Status(output) => show_status(settings, output),
    }
}

fn check_config(settings: &Path) -> VerbResult {
    Config::load(settings).map_err(Exit::config)?;
    Ok(format!("{}: the settings are valid\n", settings.display()))
}

fn show_status(settings: &Path, output: Output) -> VerbResult {
    let status = status::status(&load_and_drop_root(settings)?, now());
    print_report(status.ready, &output.render(&status, Status::table)?)
}

fn start(settings: &Path) -> Result<(Watch, Worker), Exit> {
    let config = load_and_drop_root(settings)?;
    log::init(config.log, tracing::Level::INFO);
    // The unit forbids core files too, so a system that refuses this is no reason to stop.
    let _ = harden();
    Ok((Watch::new()?, Worker::open(config)?))
}

fn run_service(settings: &Path) -> VerbResult {
    let (mut watch, mut worker) = start(settings)?;
    let notify = Notifier::from_environment();
    info!("started");
    notify.ready();
    notify.status("first turn");
    loop {
        if let Ok(queue) = Queue::open(worker.config()) {
            queue.watched().for_each(|dir| watch.add(dir));
        }
        if let Ok(Some(owners)) = OwnerQueue::open(worker.config()) {
            owners.watched().into_iter().for_each(|dir| watch.add(dir));
        }
        let summary = worker.run_cycle(now())?;
        debug!(?summary, "turn");
        let what = summary.problems.first().map_or("ready", String::as_str);
        notify.ping_watchdog();
        notify.status(what);
        let (rest, pause) = match &summary {
            CycleSummary { busy: true, .. } => (BUSY_MILLIS, 0),
            // Signing is rate-limited per hour, so continuing immediately cannot loop forever.
            CycleSummary { more: true, issued, ordered, .. } if issued + ordered > 0 => (0, 0),
            CycleSummary { more: true, .. } => (REST_MILLIS, 0),
            _ => (REST_MILLIS, POLL_MILLIS),
        };
        if watch.rest(rest)? == Wake::Stop || watch.wait(pause)? == Wake::Stop {
            notify.stopping();
            info!("stopped");
            return Ok(String::new());
        }
    }
}

fn run_once(settings: &Path, output: Output) -> VerbResult {
    let (mut watch, mut worker) = start(settings)?;
    let (mut all, mut busy) = (CycleSummary::default(), 0);
    // Take as many turns as the queue needs: each handles 128 requests, up to 65536 in total.
    while busy < BUSY_TRIES {
        let cycle = worker.run_cycle(now())?;
        if cycle.busy {
            busy += 1;
            if watch.wait(BUSY_MILLIS)? == Wake::Stop {
                return Err(Exit::failed("stopped"));
            }
            continue;
        }
        all.merge(cycle);
        if !all.more {
            return print_report(all.ready, &output.render(&all, CycleSummary::describe)?);
        }
    }
    Err(Exit::failed("the ledger is in use by another process; try again in a moment"))
}
