//! `managed-run`: the only place where loops are started.
//!
//! | loop | does | interval |
//! |---|---|---|
//! | `usage` | reads load, memory, storage, processor, temperature and which units have failed or keep restarting | 30 s |
//! | `runtime` | checks Docker, Compose and NVIDIA's driver | at the start, then 15 min, or its back-off; after a change |
//! | `nvidia` | has `nvidia-smi` read GPU use and temperature | 30 s, or its back-off |
//! | `certificate` | first certificate, renewal, recovery of a lapsed one | 60 s ± a tenth, or its back-off |
//! | `directory` | sets sssd and sshd up as the worker's answer says | 15 min ± a tenth, or its back-off |
//! | `heartbeat` | says that the node is alive | 30 s ± a tenth, or its back-off |
//! | `keys` | writes the SSH keys that owners signed, and removes all others | at the start and with each reply |
//! | `stacks` | reports the state of stacks, and retries containers whose share was unreachable | 20 s; when a stack's job starts or ends |
//! | `requests` | waits at the controller, and wakes the heartbeat loop | held for up to 35 s |
//! | `asks` | answers what the policy allows | when asked |
//! | `jobs` | starts, adopts and stops jobs | with each reply; at least every second while there is a job |
//! | `schedules` | queues the runs that are due | when one is due; with each reply; 30 s |
//! | `checks` | runs the checks that owners signed | when one is due; with each reply |
//! | `results` | reports on jobs and sends answers, until acknowledged | when there is something to send |
//! | `health` | looks for out-of-memory kills, failed containers and degraded arrays; asks the disks | 30 s; each hour |
//! | `updates` | has apt count the waiting updates | after 2 min, then 6 h ± a tenth; when asked; after an installation |
//! | `trial` | reads the agent's own updates, and reports to the watcher | with each reply; twice a second during a trial |
//! | `removal` | fetches the worker's notice that this node is removed | when a reply or a refusal suggests one |
//! | `watchdog` | tells systemd that the loops make progress | half of `WatchdogSec=` |
//!
//! If any loop ends, the daemon exits. systemd restarts it unless the identity has ended, in which case it first
//! withdraws access and reports that. The daemon has no settings of its own.

pub mod certificate;
mod checks;
pub mod directory;
mod fit;
mod health;
pub mod heartbeat;
mod jobs;
pub mod keys;
mod names;
pub mod removal;
mod requests;
mod results;
mod runtime;
mod schedules;
pub mod shared;
mod stacks;
mod trial;
pub mod unseal;
mod updates;

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::backoff::Backoff;
use lucia_proto::base::limits::QUERIES_MAX;
use lucia_proto::pki::key::PrivateKey;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{sleep, timeout};

use self::certificate::CertificateLoop;
use self::checks::ChecksLoop;
use self::directory::DirectoryLoop;
use self::heartbeat::HeartbeatLoop;
use self::jobs::JobsLoop;
use self::keys::KeysLoop;
use self::removal::{EndingRun, ExitReason};
use self::shared::DaemonState;
use self::trial::TrialLoop;
use crate::client::Client;
use crate::client::transport::Transport;
use crate::directory::change::ChangeContext;
use crate::directory::ldap::Directory;
use crate::host::root::Root;
use crate::host::write_error::tolerate_write_error;
use crate::identity::Identity;
use crate::orders::inbox::OrderInbox;
use crate::queries::QuerySources;
use crate::startup::VerifiedInstall;
use crate::systemd::unit_faults::UnitWatch;
use crate::systemd::{JobRunner, Runner};
use crate::usage::{SAMPLE_EVERY, Sampler};

/// How long PID 1 may take to count the failed units.
const COUNT_WITHIN: Duration = Duration::from_secs(5);
const NO_DBUS: &str = "cannot reach it over D-Bus, so logs, update checks and some jobs do not work";
/// The watchdog interval if systemd sets none. An overdue loop is then only logged.
const WATCH_EVERY: Duration = Duration::from_secs(60);

/// The parts of a daemon. `transport` creates a connection for each loop that needs one.
pub struct Daemon<F, R, D> {
    /// Shared by the loops.
    pub shared: Arc<DaemonState>,
    /// The node's key.
    pub key: Arc<PrivateKey>,
    /// The node's identity.
    pub identity: Identity,
    /// Creates a transport.
    pub transport: F,
    /// Runs programs.
    pub runner: R,
    /// Queries the fleet's directory.
    pub directory: D,
    /// The file system root.
    pub root: Root,
    /// Path of the fleet's root certificate on the node.
    pub root_file: PathBuf,
    /// Samples the machine's usage.
    pub sampler: Sampler,
    /// The seed for jitter.
    pub seed: u64,
}

/// Runs until a loop ends, and returns which one and why. Requires the proof that the start conditions hold.
pub async fn run_loops_until_exit<T: Transport>(
    installed: &VerifiedInstall,
    daemon: Daemon<impl Fn() -> T, impl Runner + JobRunner, impl Directory>,
) -> ExitReason {
    let Daemon { shared, key, mut identity, transport, runner, directory, root, root_file, sampler, seed } = daemon;
    if !installed.facts().uses_directory() {
        identity.ignore_directory_settings();
    }
    // Results share the heartbeat's connection, so that a node keeps two connections rather than three.
    let [for_certificate, for_reports, for_requests] = std::array::from_fn(|_| Mutex::new(transport()));
    let client =
        |connection| Client::new(connection, Arc::clone(&key), Arc::clone(&shared.clock), Arc::clone(&shared.server));
    let backoff = |factor, offset| Backoff::new(seed.wrapping_mul(factor).wrapping_add(offset));
    let (trust, node_id) = (identity.root().clone(), identity.node_id().clone());
    let fleet = trust.sha256();
    shared.state.restore_reserve();
    let mut inbox = OrderInbox::open(&shared.state, &root, trust, node_id, identity.bundle().cloned());
    // The controller has the roster as well.
    if let Err(error) =
        inbox.accept_bundle_and_roster(&shared.state, None, identity.take_roster()).or_else(tolerate_write_error)
    {
        return ExitReason::LoopFailed(crate::host::error_chain(&*error));
    }
    shared.update_status(|status| status.owners = Some(inbox.status(&inbox.read_policy())));
    let inbox = RefCell::new(inbox);

    let certificate = CertificateLoop::new(client(&for_certificate), identity, backoff(3, 0), &shared, &inbox);
    let context = ChangeContext { root: &root, state: &shared.state, runner: &runner, directory: &directory };
    let directory = DirectoryLoop::new(context, &root_file, &key, backoff(7, 2), &shared);
    if installed.facts().joined.is_some() {
        // A joined server was already usable, so it is managed whether or not the directory works.
        shared.directory_gate.send_modify(|gate| gate.open = true);
    }
    let nvidia = runtime::sample_nvidia_forever(&runner, &root, backoff(23, 7), &shared.nvidia_usage);
    let runtime = runtime::check_runtime_forever(
        &runner,
        &root,
        backoff(19, 6),
        &shared.runtime,
        shared.installing_runtime.subscribe(),
        &shared.wake,
    );
    let keys = KeysLoop::new(&runner, &root, &shared, &inbox);
    let stacks = stacks::watch_stacks_forever(&runner, &root, &shared, &inbox);
    let heartbeat = HeartbeatLoop::new(client(&for_reports), backoff(5, 1), &shared, &inbox);
    let (query_sender, query_receiver) = mpsc::channel(QUERIES_MAX);
    let requests = requests::long_poll_forever(client(&for_requests), backoff(11, 3), &shared, query_sender);
    let queries = requests::answer_queries_forever(
        QuerySources {
            root: &root,
            runner: &runner,
            inbox: &inbox,
            updates: &shared.updates,
            images: &shared.image_checks,
            log_reads: RefCell::default(),
        },
        &shared,
        query_receiver,
    );
    let jobs = JobsLoop::new(&runner, &root, &shared, &inbox);
    let updates = updates::check_updates_forever(
        &runner,
        &root,
        backoff(17, 5),
        &shared.updates,
        || shared.clock.now(),
        &shared.wake,
    );
    let results = results::upload_until_fatal_error(client(&for_reports), backoff(13, 4), &root, &shared, &inbox);
    let notice = removal::wait_for_notice(client(&for_certificate), backoff(29, 8), &shared, &inbox);
    let running = crate::release::read_manifest(&root, crate::release::CURRENT).map(|manifest| manifest.id);
    let trial = TrialLoop { runner: &runner, root: &root, shared: &shared, inbox: &inbox, key: &key, running };

    trial.announce_start();
    shared.notify.notify_ready();
    shared.notify.set_status(shared.status().headline());
    let broke = |name: &str, why: String| Err(format!("the {name} loop ended: {why}"));
    // The order ensures that the first heartbeat has its readings. Once one loop ends, no other writes again.
    let ending = tokio::select! {
        biased;
        why = Box::pin(sample_usage_forever(sampler, &runner, installed, &shared)) => broke("usage", why),
        why = Box::pin(runtime) => broke("runtime", why),
        why = Box::pin(nvidia) => broke("nvidia", why),
        why = Box::pin(health::watch_health_forever(&runner, &root, &shared)) => broke("health", why),
        why = Box::pin(stacks) => broke("stacks", why),
        why = Box::pin(certificate.run_until_fatal_error()) => broke("certificate", why),
        why = Box::pin(directory.run_until_fatal_error()) => broke("directory", why),
        ending = Box::pin(heartbeat.run_until_exit()) => ending.or_else(|why| broke("heartbeat", why)),
        ending = Box::pin(notice) => Ok(ending),
        why = Box::pin(keys.run_forever()) => broke("keys", why),
        why = Box::pin(requests) => broke("requests", why),
        why = Box::pin(queries) => broke("asks", why),
        why = Box::pin(jobs.run_until_fatal_error()) => broke("jobs", why),
        why = Box::pin(schedules::queue_runs_until_fatal_error(&shared, &inbox)) => broke("schedules", why),
        why = Box::pin(ChecksLoop::new(&runner, &root, &shared, &inbox).run_forever()) => broke("checks", why),
        why = Box::pin(results) => broke("results", why),
        why = Box::pin(updates) => broke("updates", why),
        why = Box::pin(trial.run_forever()) => broke("trial", why),
        why = ping_watchdog_forever(&shared) => broke("watchdog", why),
    };
    match ending {
        Ok(ending) => {
            // A loop may have ended in the middle of a call, so its connection is not used again.
            let (transport, key) = (transport(), Some(key));
            EndingRun { shared: &shared, root: &root, runner: &runner, transport, fleet, key, seed }
                .finish(ending)
                .await
        }
        Err(why) => ExitReason::LoopFailed(why),
    }
}

async fn sample_usage_forever(
    mut sampler: Sampler,
    runner: &impl Runner,
    installed: &VerifiedInstall,
    shared: &DaemonState,
) -> String {
    // A restart during an outage must not hide it.
    let mut has_missed_count = true;
    let mut units = UnitWatch::default();
    loop {
        sampler.name_containers(&shared.container_names.borrow());
        if let Some(mut readings) = sampler.sample() {
            readings.machine_name = readings.machine_name.map(|name| installed.facts().node_name_for(&name));
            shared.readings.send_replace(Some(readings));
        } else {
            // Heartbeats must go on, because they bring the revocations.
            shared.readings.send_modify(|last| last.iter_mut().for_each(|last| last.is_stale = true));
        }
        shared.set_watchdog_deadline("usage", COUNT_WITHIN + SAMPLE_EVERY);
        let (failed, sampled) = tokio::join!(
            timeout(COUNT_WITHIN, runner.count_failed_units()),
            timeout(COUNT_WITHIN, runner.sample_units())
        );
        let failed = failed.ok().flatten();
        shared
            .faulty_units
            .send_replace(sampled.ok().flatten().map(|sampled| units.update(sampled, shared.clock.since_boot())));
        // One miss is usual while systemd is re-executed.
        if failed.is_some() || has_missed_count {
            shared.failed_units.send_replace(failed);
            match failed {
                Some(_) => shared.clear_refusal_if_any("systemd"),
                None => shared.record_refusal(
                    "systemd",
                    NO_DBUS.to_owned(),
                    "run `systemctl start dbus`; if it is running, end the process that holds many connections to it",
                ),
            }
        }
        has_missed_count = failed.is_none();
        sleep(lucia_daemon::clock::shortened_for_tests("sample", SAMPLE_EVERY)).await;
    }
}

async fn ping_watchdog_forever(shared: &DaemonState) -> String {
    let every = shared.notify.watchdog_ping_interval().unwrap_or(WATCH_EVERY);
    loop {
        match shared.overdue_loop() {
            None => shared.notify.ping_watchdog(),
            Some(name) => tracing::error!("the {name} loop is stuck; no longer notifying systemd's watchdog"),
        }
        sleep(every).await;
    }
}

#[cfg(test)]
mod tests;
