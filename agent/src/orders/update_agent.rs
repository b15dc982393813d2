//! `update-agent`: downloads a release, checks it, and switches to it. The watcher's verdict is the job's end.

use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::limits::DOWNLOAD_TIME_MAX;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::base::time::{Clock as _, UnixTime};
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{OrderKind, ReleaseArchive, UpdateAgent};
use lucia_proto::owners::policy::Rule;
use lucia_proto::pki::manifest::{Manifest, Release, ReleaseVersion};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::job::download::download;
use super::job::process::{JobProcess, RunAsJob};
use super::job::signers::{require_authorized, wait_for_recent_heartbeat};
use super::record::issue_time;
use crate::client::download::DownloadError;
use crate::host::error_chain;
use crate::host::root::{RELEASES_HOME, Root};
use crate::host::state::StateDir;
use crate::owners::policy;
use crate::release::history::{History, TrialCause};
use crate::release::store::{ReleaseStore, Supervision};
use crate::release::{self, CURRENT, FIRST_WITH_UPDATES, PACKAGE};
use crate::systemd::dbus::Systemd;
use crate::systemd::job::{JobLimits, Sandbox};
use crate::systemd::program::{AGENT_UNIT, WATCHER_UNIT};
use crate::systemd::{Program, Runner, ServiceAction};

/// For everything but the download.
const INSTALL_TIME: Duration = Duration::from_secs(5 * 60);
/// Room for the links and `updates.json`.
const SPARE_BYTES: u64 = 1 << 20;

/// A signal that has arrived is seen only once the runtime has waited.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(10);
const STOPPED: &str = "nothing was installed. During the download the order expired, its owner was removed, the policy \
    changed, or the job was stopped on the node; the agent's log says which";

impl RunAsJob for UpdateAgent {
    fn unit_limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::AgentUpdate, time: DOWNLOAD_TIME_MAX + INSTALL_TIME, at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let (root, order) = (process.root.clone(), process.job.order);
        let state = StateDir::open(&root)?;
        let (issued_at, archive) = (issue_time(&state, order)?, own_archive(self)?);
        let current = release::read_manifest(&root, CURRENT);
        require_allowed(self, issued_at, current.as_ref(), &History::read(&root)?)?;
        if current.is_some_and(|current| current.id == archive.release_id) {
            ReleaseStore::lock(&root)?.record_order(issued_at)?;
            let reason = Message::from_str_lossy("the node already runs this release");
            return Ok(Some(JobSummary { exit_code: Some(0), reason, ..process.build_summary(JobEnd::Done) }));
        }
        if Systemd::service_state(&WATCHER_UNIT.parse()?).await?.file != "enabled" {
            return Err(Failure::new(format!(
                "{WATCHER_UNIT} is not enabled, so nothing could roll the update back. Run on the node: \
                 systemctl unmask {WATCHER_UNIT}; systemctl enable {WATCHER_UNIT}"
            )));
        }
        require_space(&root, archive.size.saturating_add(SPARE_BYTES))?;

        process.append_output_line(&format!("Downloading {}.", format_bytes(archive.size)));
        let bytes = tokio::select! {
            downloaded = download(&root, &state, order, archive.file()) => match downloaded? {
                Err(error @ DownloadError::TimedOut { .. }) => {
                    let reason = Message::from_str_lossy(&error_chain(&error));
                    return Ok(Some(JobSummary { reason, ..process.build_summary(JobEnd::TimedOut) }));
                }
                downloaded => downloaded?,
            },
            true = process.wait_for_stop_signal(DOWNLOAD_TIME_MAX + INSTALL_TIME) => {
                let reason = Message::from_str_lossy(STOPPED);
                return Ok(Some(JobSummary { reason, ..process.build_summary(JobEnd::Stopped) }));
            }
        };
        wait_for_recent_heartbeat(process, async |process| require_not_withdrawn(process, &state).await).await?;
        let cause =
            TrialCause { order_issued_at: Some(issued_at), job_unit: Some(process.job.unit_name()), was_online: true };
        let new = Release::from_archive(&bytes)?;
        drop(bytes);
        let mut has_run = false;
        let recheck = async || require_not_withdrawn(process, &state).await.map(|()| has_run = true);
        match install(self, &new, cause, &root, &Systemd, recheck).await {
            // A refusal would say that nothing has run.
            Err(error) if has_run => {
                let reason = Message::from_str_lossy(&error_chain(&*error));
                return Ok(Some(JobSummary { exit_code: Some(1), reason, ..process.build_summary(JobEnd::Done) }));
            }
            installed => installed?,
        }
        process.append_output_line(&format!("Switched to {}. Its trial takes 3 to 10 minutes.", self.version));
        // The daemon starts it too, should this fail.
        if let Err(error) = Systemd.control_service(ServiceAction::StartWatcher).await {
            tracing::warn!("{}", error_chain(&error));
        }
        Ok(None)
    }
}

/// The daemon checks the whole order and stops the job, but it may be down, be waiting for a roster, or have a new key.
async fn require_not_withdrawn(process: &mut JobProcess, state: &StateDir) -> Result<(), Failure> {
    if policy::read(&process.root).rules.effective_rule(OrderKind::UpdateAgent) == Rule::Forbid {
        return Err(Failure::new("nothing was installed, because the node's policy now forbids update-agent"));
    }
    issue_time(state, process.job.order).or_failed("nothing was installed")?;
    if matches!(Systemd::service_state(&AGENT_UNIT.parse()?).await?.active.as_str(), "inactive" | "failed") {
        return Err(Failure::new(
            "nothing was installed, because the agent was stopped, and so could not check that the order is still valid. \
             Start it, and update again",
        ));
    }
    if process.wait_for_stop_signal(SIGNAL_DELIVERY).await {
        return Err(Failure::new(STOPPED));
    }
    // Last, because PID 1 may have taken long to answer.
    require_authorized(&process.root, state, process.job.order).or_failed("nothing was installed")
}

fn own_archive(order: &UpdateAgent) -> Result<&ReleaseArchive, Failure> {
    let own = release::architecture();
    order.archives.iter().find(|archive| archive.architecture.as_str() == own).ok_or_else(|| {
        Failure::new(format!(
            "the order has no archive for {own}; build both with: sudo make packages ARCH='amd64 arm64'"
        ))
    })
}

/// Refuses an order that would take the node back, or that comes during a trial.
fn require_allowed(
    order: &UpdateAgent,
    issued_at: UnixTime,
    current: Option<&Manifest>,
    history: &History,
) -> Result<(), Failure> {
    let why = if let Some(last) = history.last_order_issued_at.filter(|last| *last > issued_at) {
        format!("the order is from {issued_at}, and this node has run a later update, from {last}. Sign a new one")
    } else if let Some(trial) = history.open_trial() {
        format!("{} is still on trial. Update again once that has ended", trial.release.version)
    } else if let Some(current) = current.filter(|current| current.number > order.version.number() && !order.downgrade)
    {
        format!(
            "the node runs {}, which is higher than {}. To go back, use --downgrade",
            current.version, order.version
        )
    } else {
        return Ok(());
    };
    Err(Failure::new(why))
}

fn require_space(root: &Root, bytes: u64) -> Result<(), Failure> {
    let disk = statvfs(&root.join(RELEASES_HOME)).or_failed(format!("cannot measure {RELEASES_HOME}"))?;
    let (needed, free) = (bytes.div_ceil(1 << 20), disk.blocks_available().saturating_mul(disk.fragment_size()) >> 20);
    let why = if disk.flags().contains(FsFlags::ST_RDONLY) {
        "is read-only. Mount it writable".to_owned()
    } else if free < needed {
        format!("has {free} MiB free. Free some space")
    } else {
        return Ok(());
    };
    Err(Failure::new(format!("the update needs {needed} MiB in {RELEASES_HOME}, which {why}, and update again")))
}

/// Checks the release and switches to it, or leaves nothing of it on disk. `recheck` comes before each step that runs it.
async fn install(
    order: &UpdateAgent,
    new: &Release,
    cause: TrialCause,
    root: &Root,
    runner: &impl Runner,
    mut recheck: impl AsyncFnMut() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let manifest = new.manifest();
    require_as_ordered(order, manifest)?;
    require_package(manifest, release::read_manifest(root, PACKAGE).map(|package| package.version))?;
    let mut store = ReleaseStore::lock(root)?;
    // apt may have been here during the download.
    let issued_at = cause.order_issued_at.unwrap_or(UnixTime::EPOCH);
    require_allowed(order, issued_at, store.linked(CURRENT).as_ref(), store.history())?;
    let switched = async {
        store.add_for_check(new)?;
        recheck().await?;
        check_program(manifest, runner).await?;
        recheck().await?;
        // The order came with a heartbeat, so the current release works.
        store.switch_to(manifest, Supervision::Trial(cause), Some(UnixTime::from_secs(u64::MAX)), SystemClock.now())
    };
    let switched = switched.await;
    if switched.is_err() {
        store.remove_watcher_link()?;
    }
    switched
}

fn require_as_ordered(order: &UpdateAgent, manifest: &Manifest) -> Result<(), Failure> {
    let archive = own_archive(order)?;
    let differs = if manifest.id != archive.release_id {
        "release id"
    } else if manifest.version != order.version {
        "version"
    } else if manifest.architecture.as_ref() != Some(&archive.architecture) {
        "architecture"
    } else {
        return Ok(());
    };
    Err(Failure::new(format!("the archive's {differs} does not match the order")))
}

/// An update changes no unit file, so the package must have brought the ones that the release needs.
fn require_package(manifest: &Manifest, package: Option<ReleaseVersion>) -> Result<(), Failure> {
    // Without a package, the installer wrote the units.
    let installed = package.map_or_else(|| FIRST_WITH_UPDATES.parse(), Ok)?;
    match manifest.oldest_package.as_ref().filter(|oldest| oldest.number() > installed.number()) {
        Some(oldest) => Err(Failure::new(format!(
            "{} needs the systemd units of package {oldest} or later, and the node has those of {installed}. \
             Run on the node: apt update && apt install lucia-node-agent",
            manifest.version
        ))),
        None => Ok(()),
    }
}

/// Runs the new program once, read-only. It prints its version if it can read this node's settings and state.
async fn check_program(manifest: &Manifest, runner: &impl Runner) -> Result<(), Failure> {
    let ended = runner.run(&Program::CheckRelease(manifest.id)).await.or_failed("the new program failed its check")?;
    let how = ended.code.map_or_else(|| "a signal".to_owned(), |code| format!("exit code {code}"));
    if !ended.succeeded() {
        Err(Failure::new(format!("the new program failed its check, with {how}: {}", escape(ended.last_line()))))
    } else if ended.output.trim() != manifest.version.as_str() {
        let (found, ordered) = (escape(ended.output.trim()), &manifest.version);
        Err(Failure::new(format!("the new program says that it is version {found:.40}, not {ordered}")))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
