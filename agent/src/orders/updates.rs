//! `install-updates`: waits for apt, checks, downloads, and then lets nothing interrupt dpkg. The [steps]
//! of a run surround that.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::node::updates::{KeptBackReason, UpdatesResult};
use lucia_proto::orders::{InstallUpdates, RebootRule, ServiceName};
use tokio::time::Instant;

use super::job::process::{JobProcess, RunAsJob};
use super::job::progress::RunStep;
use super::job::step_script::require_runnable;
use super::job::steps::{self, RunError, failed, with_note};
use crate::apt::check::{are_lists_newer_than, refresh_lists_if_due};
use crate::apt::output::{diff_packages, first_names, to_plain_ascii, values_with_prefix};
use crate::apt::plan::{AptSurvey, UpgradePlan, installed_packages, run_with_timeout, services_to_restart};
use crate::apt::services::restartable_services;
use crate::apt::{debconf, machine, stall};
use crate::host::command::isolated_command;
use crate::host::error_chain;
use crate::host::root::Root;
use crate::release::has_watcher_link;
use crate::systemd::dbus::Systemd;
use crate::systemd::job::{JobLimits, Sandbox};

/// Longer than a trial of the agent.
const TRIAL_WAIT: Duration = Duration::from_secs(900);
const LOCK_WAIT: Duration = Duration::from_secs(600);
/// Checks refresh the lists once a day, so lists this old have missed a refresh.
const LISTS_OUTDATED_AFTER: Duration = Duration::from_secs(48 * 3600);
/// Only the download has a time limit.
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(2 * 3600);
const DOWNLOAD_FAILED: &str =
    "the download failed and nothing was installed; run `apt-get update` on the node and try again";
const NOTHING_LISTED: &str =
    "it needs none of the listed versions; to look for newer ones, run `luciactl updates check`";
const NOT_SIGNED: &str = "it has updates that the order does not list; to install them, run the command again";

impl RunAsJob for InstallUpdates {
    fn unit_limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::PackageManager, time: DOWNLOAD_LIMIT, at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        if process.is_resumed() {
            update_what_is_left(process);
            return Ok(steps::conclude(process, &self.steps, true).await);
        }
        machine::require_apt(&process.root)?;
        require_runnable(&process.root, &self.steps)?;
        stall::clear_note(&process.root);
        // First, so that a node is drained neither in vain nor during the download.
        let mut download = match download_packages(self, process, self.versions.is_none()).await? {
            Ok(download) => download,
            Err(end) => return Ok(Some(end)),
        };
        if self.steps.before.is_some() {
            download = match run_before_and_plan_again(self, process).await {
                Ok(download) => download,
                Err(error) => return Ok(steps::abandon(process, &self.steps, error).await),
            };
        }
        steps::record_baseline(process, &self.steps).await;
        let has_packages = !download.plan.simulation.installs.is_empty();
        let outcome = install_packages(download, self, process).await;
        Ok(match outcome {
            Ok(outcome) => {
                process.progress.outcome = Some(outcome);
                finish_run(self, process, has_packages).await
            }
            Err(end) => Some(with_note(end, steps::skipped_after_note(&self.steps))),
        })
    }
}

/// A plan whose packages are in apt's cache.
struct DownloadedPlan {
    survey: AptSurvey,
    plan: UpgradePlan,
    /// Another apt may slip in before either step.
    wait_option: String,
}

/// Plans the installation and downloads its packages, or returns how the job ends.
async fn download_packages(
    order: &InstallUpdates,
    process: &mut JobProcess,
    refreshes_lists: bool,
) -> Result<Result<DownloadedPlan, JobSummary>, Failure> {
    let (root, deadline) = (process.root.clone(), Instant::now() + LOCK_WAIT);
    if let Some(lock_owner) = machine::program_holding_lock(&root) {
        process.append_output_line(&format!("Waiting up to 10 minutes for {lock_owner}, which holds apt's lock."));
    }
    tokio::select! {
        waited = machine::wait_for_locks(&root, deadline) => waited?,
        true = process.wait_for_stop_signal(LOCK_WAIT) => return Ok(Err(process.build_summary(JobEnd::Stopped))),
    }
    let wait_option = format!("-oDPkg::Lock::Timeout={}", deadline.duration_since(Instant::now()).as_secs() / 2);
    if refreshes_lists {
        // A failure is reported at the end, after installing what the old lists offer.
        let _ = refresh_lists_if_due(&root, true);
    }
    let (survey, plan) = plan_installation(&root, order)?;
    if !plan.simulation.installs.is_empty() {
        plan.require_free_space(&root, &survey.installed)?;
        process.append_output_line("Downloading packages.");
        let command = plan.upgrade_command(&[&wait_option, "--download-only", "-oquiet=2"]);
        let download = process.run_until_exit_or_stop(command).await?;
        if !download.succeeded() {
            process.record_updates(UpdatesResult { kept_back: plan.kept_back, ..UpdatesResult::default() });
            update_what_is_left(process);
            return Ok(Err(JobSummary { reason: Message::from_str_lossy(DOWNLOAD_FAILED), ..download }));
        }
        plan.require_boot_space(&root)?;
    }
    if process.wait_for_stop_signal(Duration::ZERO).await {
        return Ok(Err(process.build_summary(JobEnd::Stopped)));
    }
    Ok(Ok(DownloadedPlan { survey, plan, wait_option }))
}

fn plan_installation(root: &Root, order: &InstallUpdates) -> Result<(AptSurvey, UpgradePlan), Failure> {
    let read = || AptSurvey::read(root).and_then(|survey| survey.plan_upgrade(root, order).map(|plan| (survey, plan)));
    let first = read()?;
    if !order.exact || first.1.missed.is_empty() {
        return Ok(first);
    }
    // The versions come from another node, whose lists may be newer.
    let not_refreshed = refresh_lists_if_due(root, true).err();
    let (survey, plan) = read()?;
    let Some(names) = first_names(plan.missed.iter()) else { return Ok((survey, plan)) };
    let why = not_refreshed.as_deref().unwrap_or("its sources no longer offer them, or they need an unlisted package");
    Err(Failure::new(format!("it cannot get the signed versions of {names}: {why}")))
}

/// The script may take long, or use apt itself.
async fn run_before_and_plan_again(
    order: &InstallUpdates,
    process: &mut JobProcess,
) -> Result<DownloadedPlan, RunError> {
    steps::run_before(process, &order.steps).await?;
    match download_packages(order, process, false).await {
        Ok(Ok(download)) => Ok(download),
        Ok(Err(JobSummary { end: JobEnd::Stopped, .. })) => Err(RunError::Interrupted),
        Ok(Err(_)) => Err(RunError::Failed(DOWNLOAD_FAILED.to_owned())),
        Err(error) => Err(RunError::Failed(error_chain(&*error))),
    }
}

/// Installs the packages, and returns how the job ends if the rest of it succeeds.
///
/// # Errors
/// The job's end, if apt has failed.
async fn install_packages(
    download: DownloadedPlan,
    order: &InstallUpdates,
    process: &mut JobProcess,
) -> Result<JobSummary, JobSummary> {
    let (DownloadedPlan { survey, plan, wait_option }, root) = (download, process.root.clone());
    let (old_files, old_answers) = (list_dist_files_with_times(), debconf::unseen_answers(&root));
    let has_unsigned = plan.kept_back.first.iter().any(|package| package.why == KeptBackReason::Unsigned);
    let mut summary = if plan.simulation.installs.is_empty() {
        process.append_output_line("There are no updates to install.");
        let reason = Message::from_str_lossy(NOTHING_LISTED).filter(|_| !has_unsigned && order.versions.is_some());
        JobSummary { exit_code: Some(0), reason, ..process.build_summary(JobEnd::Done) }
    } else {
        let ended = tokio::select! {
            ended = process.run_uninterrupted(plan.upgrade_command(&[&wait_option])) => ended,
            never = stall::watch_dpkg(&root) => match never {},
        };
        stall::clear_note(&root);
        ended.map_err(|error| failed(process, &error_chain(&*error), None))?
    };
    let audit = installed_packages().and_then(|after| {
        process.record_updates(UpdatesResult {
            kept_back: plan.kept_back,
            config_files: list_dist_files_with_times()
                .difference(&old_files)
                .filter_map(|(path, _)| to_plain_ascii(path))
                .collect(),
            ..diff_packages(&survey.installed, &after)
        });
        update_what_is_left(process);
        if summary.succeeded() { Ok(()) } else { machine::require_dpkg_configured(&root, &after) }
    });
    if let Err(error) = audit {
        summary.reason = Message::from_str_lossy(&error.to_string());
    }
    let has_installed = summary.succeeded();
    if has_installed && !order.exact {
        // Success would say that the node has what was ordered.
        let missed = first_names(plan.missed.iter()).map(|names| {
            format!("{names} needs a version or a package that the order does not cover; check for updates, and order it again")
        });
        if let Some(why) = check_nothing_is_missed(&root, order).await.err().or(missed) {
            summary = failed(process, &format!("updates may be missing: {why}"), None);
        } else {
            summary = with_note(summary, has_unsigned.then_some(NOT_SIGNED));
        }
    }
    let defaults = first_names(debconf::unseen_answers(&root).difference(&old_answers)).map(|names| {
        format!(
            "debconf did not ask {names}, and took the default; to choose, run `dpkg-reconfigure PACKAGE` on the node"
        )
    });
    let summary = with_note(with_note(summary, defaults.as_deref()), survey.phased_note().as_deref());
    if has_installed { Ok(summary) } else { Err(summary) }
}

/// Puts into the result what still needs a restart.
fn update_what_is_left(process: &mut JobProcess) {
    let restart_required = machine::is_reboot_required(&process.root);
    if let Some(result) = process.updates_mut() {
        (result.services_to_restart, result.restart_required) = (services_to_restart(), restart_required);
    }
}

/// Does what follows a successful installation.
async fn finish_run(order: &InstallUpdates, process: &mut JobProcess, has_packages: bool) -> Option<JobSummary> {
    let reboots =
        order.reboot.is_some_and(|rule| rule == RebootRule::Always || machine::is_reboot_required(&process.root));
    if process.has_ignored_stop && (reboots || order.restart_services || order.steps.has_scripts()) {
        return obey_ignored_stop(process).await;
    }
    if reboots {
        // A reboot would interrupt the trial of an agent that apt has just installed.
        let deadline = Instant::now() + TRIAL_WAIT;
        while has_watcher_link(&process.root) && Instant::now() < deadline {
            if process.wait_for_stop_signal(Duration::from_secs(1)).await {
                return steps::end_interrupted(process).await;
            }
        }
        process.append_output_line("Rebooting.");
        return steps::reboot_or_conclude(process, &order.steps, false).await;
    }
    let has_restarted = order.restart_services && restart_services(order, process).await;
    if process.has_ignored_stop && order.steps.has_scripts() {
        return obey_ignored_stop(process).await;
    }
    steps::conclude(process, &order.steps, has_packages || has_restarted).await
}

/// A stop that had to wait prevents any further change. After a shutdown, the job goes on with its checks.
async fn obey_ignored_stop(process: &mut JobProcess) -> Option<JobSummary> {
    if Systemd::is_shutting_down().await {
        steps::try_record(process, RunStep::Verify);
    }
    steps::end_interrupted(process).await
}

/// Restarts the services that use old libraries, and returns whether there were any.
async fn restart_services(order: &InstallUpdates, process: &mut JobProcess) -> bool {
    let mut services = Vec::new();
    for service in restartable_services(&process.root) {
        // A restart would cut a backup off, and run it again.
        if Systemd::service_state(&service).await.is_ok_and(|state| state.active == "active" && !state.is_oneshot) {
            services.push(service);
        }
    }
    let names = Vec::from_iter(services.iter().map(ServiceName::as_str));
    if names.is_empty() {
        return false;
    }
    process.append_output_line(&format!("Restarting {}.", names.join(", ")));
    let mut command = isolated_command("/usr/bin/timeout");
    command.arg(order.steps.seconds_per_step().to_string()).args(["/bin/systemctl", "try-restart", "--"]).args(&names);
    if !process.run_uninterrupted(command).await.is_ok_and(|ended| ended.succeeded()) {
        let outcome = failed(process, "not every service could be restarted", process.progress.outcome.as_ref());
        process.progress.outcome = Some(outcome);
    }
    if let Some(result) = process.updates_mut() {
        result.restarted_services = Some(names.into_iter().filter_map(to_plain_ascii).collect());
    }
    update_what_is_left(process);
    true
}

/// Refreshes the lists if that is due. Fails if it cannot, or if they were outdated and now offer more.
async fn check_nothing_is_missed(root: &Root, order: &InstallUpdates) -> Result<(), String> {
    let were_recent = are_lists_newer_than(root, LISTS_OUTDATED_AFTER);
    if refresh_lists_if_due(root, false).is_err() {
        // Another apt may have taken the lock as soon as ours was done.
        let _ = machine::wait_for_locks(root, Instant::now() + LOCK_WAIT / 10).await;
        refresh_lists_if_due(root, false)?;
    }
    if were_recent {
        return Ok(());
    }
    let unlisted = InstallUpdates { versions: None, ..order.clone() };
    let plan = AptSurvey::read(root).and_then(|survey| survey.plan_upgrade(root, &unlisted));
    match plan.map_err(|error| error.to_string())?.simulation.upgrades().count() {
        0 => Ok(()),
        count => Err(format!("its package lists were outdated, and now offer {count} more; install again")),
    }
}

/// Returns each `.dpkg-dist` or `.ucf-dist` file next to a configuration file, with the time it was put there.
fn list_dist_files_with_times() -> BTreeSet<(String, i64)> {
    let listed =
        run_with_timeout("/usr/bin/dpkg-query", ["--show", "--showformat=${Conffiles}\\n"]).unwrap_or_default();
    let paths =
        values_with_prefix(&listed, " ").filter_map(|line| Some(format!("{}.dpkg-dist", line.rsplit_once(' ')?.0)));
    let ucf = std::fs::read("/var/lib/ucf/hashfile").unwrap_or_default();
    let ucf = String::from_utf8_lossy(&ucf);
    let of_ucf = ucf.lines().filter_map(|line| Some(format!("{}.ucf-dist", line.split_once(' ')?.1.trim())));
    paths.chain(of_ucf).filter_map(|path| std::fs::metadata(&path).ok().map(|file| (path, file.ctime()))).collect()
}
