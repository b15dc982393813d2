//! The trial loop: keeps the watcher running, and gives it the evidence that this release works.

use std::cell::RefCell;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent_update::{LastUpdate, UpdateStage};
use lucia_proto::pki::key::PrivateKey;
use tokio::time::{Instant, sleep, timeout};

use super::shared::DaemonState;
use crate::host::error_chain;
use crate::host::root::Root;
use crate::host::state::StateFile;
use crate::orders::inbox::OrderInbox;
use crate::orders::job::files::JobFiles;
use crate::orders::job::self_test_job;
use crate::release;
use crate::release::history::{History, Trial};
use crate::release::report::TrialReport;
use crate::systemd::{JobRunner, Runner, ServiceAction};

const POLL: Duration = Duration::from_millis(500);
/// Without a trial, the loop looks again after each heartbeat, or after this long.
const IDLE: Duration = Duration::from_secs(60);
/// How often it makes sure that the watcher runs.
const WATCHER_CHECK: Duration = Duration::from_secs(10);
/// How long the self-test's job may take.
const JOB_LIMIT: Duration = Duration::from_secs(20);

const DAMAGED_HINT: &str = "run `rm /usr/lib/lucia/updates.json`";

pub(super) struct TrialLoop<'a, R> {
    pub(super) runner: &'a R,
    pub(super) root: &'a Root,
    pub(super) shared: &'a DaemonState,
    pub(super) inbox: &'a RefCell<OrderInbox>,
    pub(super) key: &'a PrivateKey,
    /// The release that this process runs.
    pub(super) running: Option<Digest>,
}

impl<R: Runner + JobRunner> TrialLoop<'_, R> {
    pub(super) async fn run_forever(self) -> String {
        let (mut heartbeats, mut report) = (self.shared.contact.subscribe(), None);
        let mut next_check = Instant::now() + WATCHER_CHECK;
        loop {
            let history = self.publish_history();
            if !release::has_watcher_link(self.root) {
                let _ = timeout(IDLE, heartbeats.changed()).await;
                continue;
            }
            if let Some(trial) = history.open_trial().filter(|trial| Some(trial.release.id) == self.running) {
                report = Some(self.update_report(trial, report).await);
            }
            if Instant::now() >= next_check {
                if let Err(error) = self.runner.control_service(ServiceAction::StartWatcher).await {
                    tracing::warn!("{}", error_chain(&error));
                }
                next_check = Instant::now() + WATCHER_CHECK;
            }
            sleep(POLL).await;
        }
    }

    /// Writes the first report. The watcher restarts an agent that is ready and has none.
    pub(super) fn announce_start(&self) {
        if let Some(trial) = self.publish_history().open_trial().filter(|trial| Some(trial.release.id) == self.running)
        {
            self.write(&first_report(trial));
        }
    }

    /// Reads the trials, and hands them to the heartbeat loop.
    fn publish_history(&self) -> History {
        let history = match History::read(self.root) {
            Ok(history) => {
                self.shared.clear_refusal_if_any("agent update");
                history
            }
            Err(error) => {
                self.shared.record_refusal("agent update", error_chain(&*error), DAMAGED_HINT);
                History::default()
            }
        };
        // The removal of an earlier identity may have been what ended its trial.
        let key_created_at = self.key_created_at();
        let is_ours = |last: &LastUpdate| last.stage != UpdateStage::RolledBack || Some(last.at) > key_created_at;
        let last = history.trials.last().and_then(Trial::to_last_update).filter(is_ours);
        let package = release::read_manifest(self.root, release::PACKAGE).map(|package| package.version);
        let status = super::shared::ReleaseStatus { running: self.running, package, last_update: last };
        if self.shared.release.send_replace(status.clone()) != status && self.shared.contact.borrow().is_some() {
            self.shared.wake.notify_one();
        }
        history
    }

    fn key_created_at(&self) -> Option<UnixTime> {
        // Sealing rewrites the key's file, but not the request that was made with it.
        let modified = |file: StateFile| Some(std::fs::metadata(self.root.state().join(file.as_str())).ok()?.mtime());
        [StateFile::Key, StateFile::Csr]
            .into_iter()
            .filter_map(modified)
            .min()?
            .try_into()
            .ok()
            .map(UnixTime::from_secs)
    }

    async fn update_report(&self, trial: &Trial, before: Option<TrialReport>) -> TrialReport {
        let (status, mut report) = (self.shared.status(), before.clone().unwrap_or_else(|| first_report(trial)));
        report.heartbeats = status.heartbeats;
        report.problem = status.refusals.into_iter().find(|last| last.call == "heartbeat").map(|last| last.what);
        if !report.has_passed_self_test && report.heartbeats > 0 {
            match self.run_self_test(trial).await {
                Ok(()) => report.has_passed_self_test = true,
                Err(error) => drop(report.problem.get_or_insert_with(|| error_chain(&*error))),
            }
        }
        if before.as_ref() != Some(&report) {
            self.write(&report);
        }
        report
    }

    fn write(&self, report: &TrialReport) {
        if let Err(error) = report.write(self.root) {
            tracing::warn!("cannot report to the watcher: {}", error_chain(&*error));
        }
    }

    /// An agent that cannot do both of these could never be updated again.
    async fn run_self_test(&self, trial: &Trial) -> Result<(), Failure> {
        let certificate = self.shared.certificate.borrow().clone().ok_or_else(|| Failure::new("no certificate"))?;
        let (unit, clock) = (trial.cause.job_unit.as_deref(), &*self.shared.clock);
        self.inbox.borrow().test_verification(unit, &certificate.hostname, self.key, clock)?;

        let (job, files) = (self_test_job(), JobFiles::open_or_create(self.root)?);
        files.remove(job.order)?;
        self.runner.start_job(&job).await?;
        let ended = timeout(JOB_LIMIT, async {
            while files.read(job.order)?.is_none_or(|file| file.summary.is_none()) {
                sleep(POLL / 5).await;
            }
            files.remove(job.order)
        });
        ended.await.map_err(|_| Failure::new(format!("its job did not run; see journalctl -u {}", job.unit_name())))?
    }
}

fn first_report(trial: &Trial) -> TrialReport {
    let invocation_id = std::env::var_os("INVOCATION_ID").and_then(|id| id.into_string().ok()).unwrap_or_default();
    TrialReport { release: trial.release.id, invocation_id, heartbeats: 0, has_passed_self_test: false, problem: None }
}
