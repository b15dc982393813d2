//! `install-updates`: waits for apt, checks, downloads, and then lets nothing interrupt dpkg.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::node::updates::UpdatesResult;
use lucia_proto::orders::InstallUpdates;
use tokio::time::Instant;

use super::job::process::{JobProcess, RunAsJob};
use crate::apt::check::{are_lists_newer_than, refresh_lists_if_due};
use crate::apt::output::{diff_packages, first_names, to_plain_ascii, values_with_prefix};
use crate::apt::plan::{AptSurvey, UpgradePlan, installed_packages, run_with_timeout, services_to_restart};
use crate::apt::{debconf, machine, stall};
use crate::host::root::Root;
use crate::systemd::job::{JobLimits, Sandbox};

const LOCK_WAIT: Duration = Duration::from_secs(600);
/// Checks refresh the lists once a day, so lists this old have missed a refresh.
const LISTS_OUTDATED_AFTER: Duration = Duration::from_secs(48 * 3600);
/// Only the download has a time limit.
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(2 * 3600);
const DOWNLOAD_FAILED: &str =
    "the download failed and nothing was installed; run `apt-get update` on the node and try again";
const NOTHING_LISTED: &str = "its package lists offer none of the ordered updates; they can be a day old, and `luciactl updates check NODE` refreshes them";

impl RunAsJob for InstallUpdates {
    fn unit_limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::PackageManager, time: DOWNLOAD_LIMIT, at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let (root, deadline) = (process.root.clone(), Instant::now() + LOCK_WAIT);
        machine::require_apt(&root)?;
        stall::clear_note(&root);
        if let Some(lock_owner) = machine::program_holding_lock(&root) {
            process.append_output_line(&format!("Waiting up to 10 minutes for {lock_owner}, which holds apt's lock."));
        }
        tokio::select! {
            waited = machine::wait_for_locks(&root, deadline) => waited?,
            true = process.wait_for_stop_signal(LOCK_WAIT) => return Ok(Some(process.build_summary(JobEnd::Stopped))),
        }
        let lock_wait = deadline.duration_since(Instant::now());
        let survey = AptSurvey::read(&root)?;
        let (plan, old_files) = (survey.plan_upgrade(&root, self)?, list_dist_files_with_times());
        let old_answers = debconf::unseen_answers(&root);
        let mut summary = if plan.simulation.installs.is_empty() {
            process.append_output_line("There are no updates to install.");
            JobSummary {
                exit_code: Some(0),
                reason: Message::from_str_lossy(NOTHING_LISTED),
                ..process.build_summary(JobEnd::Done)
            }
        } else {
            plan.require_free_space(&root, &survey.installed)?;
            run_upgrade(&plan, lock_wait, process).await?
        };
        // Packages may have changed by now, so no error may end the job as refused.
        let audit = installed_packages().and_then(|after| {
            process.record_updates(UpdatesResult {
                kept_back: plan.kept_back,
                config_files: list_dist_files_with_times()
                    .difference(&old_files)
                    .filter_map(|(path, _)| to_plain_ascii(path))
                    .collect(),
                services_to_restart: services_to_restart(),
                restart_required: machine::is_reboot_required(&root),
                ..diff_packages(&survey.installed, &after)
            });
            if summary.succeeded() { Ok(()) } else { machine::require_dpkg_configured(&root, &after) }
        });
        if let Err(error) = audit {
            summary.reason = Message::from_str_lossy(&error.to_string());
        }
        // After an installation from outdated lists, success would say that the node is up to date.
        if summary.succeeded()
            && let Err(why) = check_nothing_is_missed(&root, self).await
        {
            let reason = Message::from_str_lossy(&format!("updates may be missing: {why}"));
            summary = JobSummary { exit_code: Some(1), reason, ..summary };
        }
        let defaults = first_names(debconf::unseen_answers(&root).difference(&old_answers)).map(|names| {
            format!("debconf did not ask {names}, and took the default; to choose, run `dpkg-reconfigure PACKAGE` on the node")
        });
        let notes = [summary.reason.as_ref().map(ToString::to_string), defaults, survey.phased_note()];
        let notes: Vec<_> = notes.into_iter().flatten().collect();
        Ok(Some(JobSummary {
            reason: Message::from_str_lossy(&notes.join(". ")).filter(|_| !notes.is_empty()),
            ..summary
        }))
    }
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
    let plan = AptSurvey::read(root).and_then(|survey| survey.plan_upgrade(root, order));
    match plan.map_err(|error| error.to_string())?.simulation.upgrades().count() {
        0 => Ok(()),
        count => Err(format!("its package lists were outdated, and now offer {count} more; install again")),
    }
}

async fn run_upgrade(plan: &UpgradePlan, lock_wait: Duration, process: &mut JobProcess) -> Result<JobSummary, Failure> {
    // Another apt may slip in before either step.
    let wait = format!("-oDPkg::Lock::Timeout={}", lock_wait.as_secs() / 2);
    process.append_output_line("Downloading packages.");
    let download =
        process.run_until_exit_or_stop(plan.upgrade_command(&[&wait, "--download-only", "-oquiet=2"])).await?;
    if !download.succeeded() {
        return Ok(JobSummary { reason: Message::from_str_lossy(DOWNLOAD_FAILED), ..download });
    }
    let root = process.root.clone();
    plan.require_boot_space(&root)?;
    if process.wait_for_stop_signal(Duration::ZERO).await {
        return Ok(process.build_summary(JobEnd::Stopped));
    }
    let ended = tokio::select! {
        ended = process.run_uninterrupted(plan.upgrade_command(&[&wait])) => ended,
        never = stall::watch_dpkg(&root) => match never {},
    };
    stall::clear_note(&root);
    ended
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
