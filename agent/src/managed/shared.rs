//! State shared by the loops: the current certificate, the status, and when each loop last made progress.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lucia_daemon::notify::Notifier;
use lucia_proto::base::bounded::List;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::StartId;
use lucia_proto::base::limits::STACKS_PER_NODE_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::node::agent_update::LastUpdate;
use lucia_proto::node::faults::FaultyUnits;
use lucia_proto::node::health::Health;
use lucia_proto::node::heartbeat::{DirectoryReport, Runtime};
use lucia_proto::node::packages::PackageList;
use lucia_proto::node::queries::QueryAnswer;
use lucia_proto::orders::OrderId;
use lucia_proto::orders::check_results::CheckResults;
use lucia_proto::orders::status::StatusReport;
use lucia_proto::pki::manifest::ReleaseVersion;
use lucia_proto::stacks::status::StackStatus;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::clock::ServerClock;
use crate::client::{CallError, hint};
use crate::directory::DirectorySettings;
use crate::host::state::StateDir;
use crate::host::status::{AgentStatus, CallRefusal, RefusalReason, StatusFile, error_gist};
use crate::identity::Certificate;
use crate::keys::OrderedKeys;
use crate::queries::images::SharedImageChecks;
use crate::queries::updates::SharedUpdates;
use crate::runtime::nvidia::GpuUsage;
use crate::usage::Readings;

/// A loop counts as stuck if it works this long, or sleeps this much longer than it announced.
pub const SLACK: Duration = Duration::from_secs(150);

/// The node's directory status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectoryGate {
    /// Whether heartbeats may be sent: the directory has worked once, or the node uses none.
    pub open: bool,
    /// What heartbeats and `status` report; `None` without a directory.
    pub report: Option<DirectoryReport>,
}

/// What is reported in `results` calls.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// Jobs that are running.
    pub running: Vec<OrderId>,
    /// Jobs whose results are unacknowledged, with their end times, oldest first.
    pub ended: Vec<(UnixTime, OrderId)>,
    /// Answers to asks, oldest first.
    pub answers: Vec<QueryAnswer>,
    /// The installed packages that the controller has asked for, and how many bytes of them it has.
    pub packages: Option<(Arc<PackageList>, usize)>,
}

/// The node's status report, and the orders that had been applied when it was made.
#[derive(Debug)]
pub struct AppliedStates {
    /// The orders.
    pub ordered: Arc<OrderedKeys>,
    /// The report.
    pub report: StatusReport,
    /// Its digest.
    pub digest: Digest,
}

type StackList = List<StackStatus, STACKS_PER_NODE_MAX>;

/// What heartbeats say about the agent itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReleaseStatus {
    /// The id of the release that this process runs.
    pub running: Option<Digest>,
    /// The version of the installed package.
    pub package: Option<ReleaseVersion>,
    /// The last update.
    pub last_update: Option<LastUpdate>,
}

/// Shared by all loops of one daemon.
pub struct DaemonState {
    /// The state directory, locked for as long as the daemon runs.
    pub state: StateDir,
    /// The machine's clocks.
    pub clock: Arc<dyn Clock>,
    /// The controller's clock.
    pub server: Arc<ServerClock>,
    /// The certificate loop's latest certificate, valid or expired.
    pub certificate: watch::Sender<Option<Arc<Certificate>>>,
    /// How the key is stored.
    pub key_storage: watch::Sender<KeyStorage>,
    /// The usage loop's latest readings.
    pub readings: watch::Sender<Option<Readings>>,
    /// The result of the last check of the container runtime.
    pub runtime: watch::Sender<Option<Runtime>>,
    /// Whether an `install-runtime` job is running.
    pub installing_runtime: watch::Sender<bool>,
    /// The latest usage of NVIDIA's GPUs.
    pub nvidia_usage: watch::Sender<GpuUsage>,
    /// The directory settings in the worker's answer.
    pub directory_settings: watch::Sender<DirectorySettings>,
    /// The node's directory status.
    pub directory_gate: watch::Sender<DirectoryGate>,
    /// Whether the directory loop may have written settings that sshd has not loaded yet.
    pub changing_logins: watch::Sender<bool>,
    /// Signals each reply to a heartbeat, so that new orders apply and a newly created account gets its keys.
    pub replies: watch::Sender<()>,
    /// The name in `/etc/hostname`, once the controller has approved it and until a certificate is issued for it.
    pub approved_name: watch::Sender<Option<Hostname>>,
    /// What the keys loop last found installed.
    pub states: watch::Sender<Option<AppliedStates>>,
    /// What the stacks loop last found; `None` before its first look.
    stacks: watch::Sender<Option<StackList>>,
    /// The last result of each check.
    pub check_results: watch::Sender<CheckResults>,
    /// How many systemd units have failed, or `None` while systemd is unreachable.
    pub failed_units: watch::Sender<Option<u32>>,
    /// Which units have failed or keep restarting, or `None` while that is unknown.
    pub faulty_units: watch::Sender<Option<FaultyUnits>>,
    /// What the health loop has found.
    pub health: watch::Sender<Health>,
    /// The last names that the health loop got from Docker.
    pub container_names: watch::Sender<crate::usage::ContainerNames>,
    /// This instance, while heartbeats succeed and the controller accepts requests and results. Republished with each
    /// heartbeat.
    pub contact: watch::Sender<Option<StartId>>,
    /// Requests an immediate heartbeat.
    pub wake: tokio::sync::Notify,
    /// Makes the removal loop ask whether this node was removed.
    pub suspect_removal: tokio::sync::Notify,
    /// What the results loop has to send.
    pub outbox: watch::Sender<Outbox>,
    /// What the trial loop last read.
    pub release: watch::Sender<ReleaseStatus>,
    /// Package updates.
    pub updates: SharedUpdates,
    /// The checks of stacks' images.
    pub image_checks: SharedImageChecks,
    /// Notifies systemd.
    pub notify: Notifier,
    status: Mutex<(StatusFile, AgentStatus)>,
    due: Mutex<BTreeMap<&'static str, Instant>>,
}

impl DaemonState {
    /// Creates the shared state of a daemon that starts with `status`.
    #[must_use]
    pub fn new(
        state: StateDir,
        file: StatusFile,
        status: AgentStatus,
        clock: Arc<dyn Clock>,
        notify: Notifier,
    ) -> Self {
        Self {
            state,
            clock,
            server: Arc::new(ServerClock::new()),
            certificate: watch::Sender::new(None),
            key_storage: watch::Sender::new(KeyStorage::File),
            readings: watch::Sender::new(None),
            runtime: watch::Sender::new(None),
            installing_runtime: watch::Sender::new(false),
            nvidia_usage: watch::Sender::default(),
            directory_settings: watch::Sender::new(DirectorySettings::Unknown),
            directory_gate: watch::Sender::new(DirectoryGate::default()),
            changing_logins: watch::Sender::new(false),
            replies: watch::Sender::new(()),
            approved_name: watch::Sender::new(None),
            states: watch::Sender::default(),
            stacks: watch::Sender::default(),
            check_results: watch::Sender::default(),
            failed_units: watch::Sender::new(Some(0)),
            faulty_units: watch::Sender::new(None),
            health: watch::Sender::default(),
            container_names: watch::Sender::default(),
            contact: watch::Sender::default(),
            wake: tokio::sync::Notify::new(),
            suspect_removal: tokio::sync::Notify::new(),
            outbox: watch::Sender::default(),
            release: watch::Sender::default(),
            updates: SharedUpdates::default(),
            image_checks: SharedImageChecks::default(),
            notify,
            status: Mutex::new((file, status)),
            due: Mutex::new(BTreeMap::new()),
        }
    }

    /// Waits until the controller accepts requests and results, and returns what those calls carry.
    pub async fn wait_for_call_credentials(&self) -> (StartId, Arc<Certificate>) {
        let mut contact = self.contact.subscribe();
        loop {
            let both = contact.borrow_and_update().clone().zip(self.certificate.borrow().clone());
            // A machine that was suspended may wake with an expired certificate.
            match both.filter(|(_, certificate)| self.server.now(self.clock.as_ref()) <= Some(certificate.not_after)) {
                Some(both) => return both,
                None => drop(contact.changed().await),
            }
        }
    }

    /// Replaces the SSH keys in the status report, and sends a heartbeat if that is news.
    pub fn publish_keys(&self, ordered: Arc<OrderedKeys>, mut report: StatusReport) {
        report.stacks = self.stacks.borrow().clone().unwrap_or_default();
        let digest = report.digest();
        let before = self.states.send_replace(Some(AppliedStates { ordered: Arc::clone(&ordered), report, digest }));
        if before.is_some_and(|before| before.digest != digest || !Arc::ptr_eq(&before.ordered, &ordered)) {
            self.wake.notify_one();
        }
    }

    /// Likewise for the stacks.
    pub fn publish_stacks(&self, stacks: StackList) {
        let is_news = self.stacks.send_replace(Some(stacks.clone())) != Some(stacks);
        let keys =
            self.states.borrow().as_ref().filter(|_| is_news).map(|it| (Arc::clone(&it.ordered), it.report.clone()));
        if let Some((ordered, report)) = keys {
            self.publish_keys(ordered, report);
        }
    }

    /// Returns whether the status report has the stacks, so that it is complete.
    #[must_use]
    pub fn are_stacks_known(&self) -> bool {
        self.stacks.borrow().is_some()
    }

    /// Records that a call works. Writes the status only if the call had been failing.
    pub fn clear_refusal_if_any(&self, call_name: &'static str) {
        let had_failed = lock(&self.status).1.refusals.iter().any(|last| last.call == call_name);
        if had_failed {
            self.record_success(call_name, |_| {});
        }
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self) -> AgentStatus {
        lock(&self.status).1.clone()
    }

    /// Changes the status and writes it.
    pub fn update_status(&self, change: impl FnOnce(&mut AgentStatus)) {
        let mut status = lock(&self.status);
        let (file, status) = &mut *status;
        let before = status.headline();
        change(status);
        // Both clocks count whole seconds, so a one-second step is rounding and not worth a write.
        let offset = self.server.seconds_ahead_of_local(self.clock.as_ref());
        if offset.zip(status.clock_offset_seconds).is_none_or(|(new, old)| new.abs_diff(old) > 1) {
            status.clock_offset_seconds = offset;
        }
        if status.headline() != before {
            self.notify.set_status(status.headline());
        }
        file.write(&self.state, status);
    }

    /// Records that a call was refused or unanswered, and logs it if that is new.
    pub fn record_refusal(&self, call_name: &'static str, message: String, hint: &str) {
        self.record_refusal_with_reason(call_name, message, hint, None);
    }

    fn record_refusal_with_reason(
        &self,
        call_name: &'static str,
        message: String,
        hint: &str,
        reason: Option<RefusalReason>,
    ) {
        self.update_status(|status| {
            let before = status.refusals.extract_if(.., |last| last.call == call_name).next();
            if before.as_ref().is_none_or(|last| error_gist(&last.what) != error_gist(&message)) {
                tracing::warn!("{call_name}: {message}; {hint}");
            }
            let at = self.clock.now();
            // Keep the time of the first failure, even if the reason has changed.
            let since = before.and_then(|last| last.since).or(Some(at));
            let refusal =
                CallRefusal { at, since, call: call_name.to_owned(), reason, what: message, hint: hint.to_owned() };
            status.refusals.push(refusal);
            status.refusals.sort_by(|one, two| one.call.cmp(&two.call));
        });
    }

    /// Records a failed call.
    pub fn record_call_error(&self, call_name: &'static str, error: &CallError) {
        self.record_refusal_with_reason(
            call_name,
            crate::host::error_chain(error),
            hint::for_error(error),
            hint::refusal_reason(error),
        );
    }

    /// Records that a call succeeded, clearing its refusal.
    pub fn record_success(&self, call_name: &'static str, change: impl FnOnce(&mut AgentStatus)) {
        self.update_status(|status| {
            if status.refusals.extract_if(.., |last| last.call == call_name).count() > 0 {
                tracing::info!("{call_name}: recovered");
            }
            change(status);
        });
    }

    /// Promises that loop `loop_name` will report again within `within` plus [`SLACK`].
    pub fn set_watchdog_deadline(&self, loop_name: &'static str, within: Duration) {
        lock(&self.due).insert(loop_name, Instant::now() + within + SLACK);
    }

    /// Returns the first overdue loop.
    #[must_use]
    pub fn overdue_loop(&self) -> Option<&'static str> {
        let now = Instant::now();
        lock(&self.due).iter().find(|(_, due)| **due < now).map(|(name, _)| *name)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No value guarded here is ever left half changed.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
