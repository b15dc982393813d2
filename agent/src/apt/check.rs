//! The update check, which PID 1 runs as `lucia-node-agent check-updates`.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_daemon::failure::Failure;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::UPDATE_COUNT_MAX;
use lucia_proto::base::time::Clock as _;
use lucia_proto::node::heartbeat::{Message, UpdateState, Updates};
use lucia_proto::node::updates::{Package, UncountedPackage, UpdateDetail, UpdateGaps, UpdateOffer};
use lucia_proto::orders::{InstallUpdates, UpdateScope};
use tokio::time::Instant;

use super::machine::{self, APT_GET};
use super::output::{AptSimulation, first_names, to_plain_ascii};
use super::plan::{AptSurvey, apt_setting, run_with_timeout, services_to_restart, write_runtime_file};
use super::sources::OsRelease;
use crate::host::error_chain;
use crate::host::root::Root;

const LISTS_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The loop tries again later, so a check does not wait long for another apt.
const LOCK_WAIT: Duration = Duration::from_secs(20);
const UNATTENDED_UPGRADES: &str = "unattended-upgrades";
const UPGRADERS: [&str; 4] = [UNATTENDED_UPGRADES, "cron-apt", "apt-dater-host", "landscape-client"];

/// The summary before the first check.
pub const UNCHECKED: Updates = Updates {
    state: UpdateState::Idle,
    checked_at: None,
    count: 0,
    security_count: 0,
    packages: Vec::new(),
    restart_required: false,
    detail: None,
    message: None,
};

/// The output of a check: the summary, or the reason it failed.
pub type UpdateFindings = Result<Updates, String>;

/// Refreshes the package lists if they are old or a refresh was requested, then counts the updates.
pub async fn refresh_and_count_updates(root: &Root, force_refresh: bool) -> UpdateFindings {
    let waited = machine::wait_for_locks(root, Instant::now() + LOCK_WAIT).await;
    waited.and_then(|()| count_updates(root, force_refresh)).map_err(|error| {
        match machine::program_holding_lock(root) {
            // While another apt is running, dpkg only appears to be broken.
            Some(lock_owner) => format!("{lock_owner} holds apt's lock; the node will check again"),
            None => error_chain(&*error),
        }
    })
}

fn count_updates(root: &Root, force_refresh: bool) -> Result<Updates, Failure> {
    let not_refreshed = refresh_lists_if_due(root, force_refresh).err();
    let lists_from = machine::lists_updated_at(root, SystemClock.now());
    let survey = AptSurvey::read(root)?;
    let order = |scope| InstallUpdates::new(scope, false);
    let plan = |scope| survey.plan_upgrade(root, &order(scope));
    let (all, security) = (plan(UpdateScope::All)?, plan(UpdateScope::Security)?);
    // Old lists still give a lower bound, so the counts are reported with the failure.
    let state = if not_refreshed.is_some() { UpdateState::Failed } else { UpdateState::Idle };
    let notes = [
        not_refreshed,
        hidden_security_note(&survey),
        skipped_security_note(&survey.available, &security.simulation),
        survey.phased_note(),
    ];
    let notes: Vec<_> = notes.into_iter().flatten().collect();
    let is_on = |name| {
        name != UNATTENDED_UPGRADES
            || apt_setting("APT::Periodic::Unattended-Upgrade").is_ok_and(|days| !matches!(days.as_str(), "" | "0"))
    };
    let upgraders = UPGRADERS.into_iter().filter(|name| survey.installed.contains_key(*name) && is_on(*name));
    let services_to_restart = services_to_restart();
    // Without this option, apt leaves out a source that has no packages yet.
    let suites = run_with_timeout(
        APT_GET,
        ["indextargets", "--no-release-info", "--format", "$(RELEASE)", "Created-By: Packages"],
    )?;
    let gaps = UpdateGaps {
        blocked_fixes: survey.blocked_fixes(&order(UpdateScope::All), &all),
        lacks_security_source: OsRelease::read(root).is_some_and(|release| release.lacks_security_suite(&suites)),
        has_unknown_old_libraries: services_to_restart.is_none() && machine::uses_replaced_library(root),
    };
    let summary = summarize_updates(&all.simulation, &security.simulation);
    let with_docker = |scope| survey.plan_upgrade(root, &InstallUpdates::new(scope, true)).map(|plan| plan.simulation);
    let [docker_all, docker_security] = if survey.offers_docker() {
        [with_docker(UpdateScope::All)?, with_docker(UpdateScope::Security)?]
    } else {
        Default::default()
    };
    let offer =
        describe_offer(&summary.packages, [&all.simulation, &security.simulation, &docker_all, &docker_security])?;
    let detail = UpdateDetail {
        gaps: Some(gaps),
        offer: Some(offer),
        lists_from,
        kept_back: all.kept_back,
        services_to_restart,
        newer_kernel: machine::newer_installed_kernel(root).as_deref().and_then(to_plain_ascii),
        other_upgraders: upgraders.filter_map(to_plain_ascii).collect(),
    };
    Ok(Updates {
        state,
        restart_required: machine::is_reboot_required(root),
        detail: Some(Box::new(detail)),
        message: Message::from_str_lossy(&notes.join(". ")).filter(|_| !notes.is_empty()),
        ..summary
    })
}

/// Adds to the counted packages what else these plans install: all and security updates, without and with `heldToo`.
fn describe_offer(counted: &[Package], plans: [&AptSimulation; 4]) -> Result<UpdateOffer, Failure> {
    let [all, security, _, docker_security] = plans;
    let installs: BTreeMap<_, _> = plans.iter().rev().flat_map(|plan| &plan.installs).collect();
    let uncounted = installs.into_iter().filter_map(|(name, new)| {
        let is_in = |plan: &AptSimulation| plan.installs.contains_key(name);
        let package = UncountedPackage {
            name: to_plain_ascii(name)?,
            candidate: to_plain_ascii(&new.to)?,
            security: is_in(security) || is_in(docker_security),
            is_new: new.from.is_none(),
            needs_held_too: !is_in(all) && !is_in(security),
        };
        (package.is_new || !is_in(all)).then_some(package)
    });
    let uncounted = uncounted.collect();
    let versions = Vec::from_iter(counted.iter().map(|package| (&package.name, &package.candidate, package.security)));
    Ok(UpdateOffer { digest: Digest::of(json::to_string(&(versions, &uncounted))?.as_bytes()), uncounted })
}

/// Names the security updates that the security count leaves out, which would otherwise go unnoticed.
fn skipped_security_note(available: &AptSimulation, security: &AptSimulation) -> Option<String> {
    let left = available.upgrades().filter(|(name, new)| new.is_security && !security.installs.contains_key(*name));
    let names = first_names(left.map(|(name, _)| name))?;
    Some(format!("--security skips the fixes for {names}; install all updates, with --held-too for Docker"))
}

fn hidden_security_note(survey: &AptSurvey) -> Option<String> {
    let (names, first) = (first_names(survey.hidden_fixes.iter())?, survey.hidden_fixes.first()?);
    Some(format!(
        "APT::Default-Release or a pin hides the security fixes for {names}; see `apt-cache policy {first}` on the node"
    ))
}

/// Returns whether the package lists are younger than this, as far as can be known.
#[must_use]
pub fn are_lists_newer_than(root: &Root, age: Duration) -> bool {
    let now = SystemClock.now();
    machine::lists_updated_at(root, now).is_some_and(|from| now.since(from) < age)
}

/// Refreshes the package lists if they are over a day old, the last attempt failed, or that is forced. Fails with the
/// reason and the fix.
pub fn refresh_lists_if_due(root: &Root, force_refresh: bool) -> Result<(), String> {
    // A source that has never worked has no list whose age would tell.
    let unfinished = root.runtime().join("lists-refresh-unfinished");
    if !force_refresh && !unfinished.exists() && are_lists_newer_than(root, LISTS_AGE_MAX) {
        return Ok(());
    }
    write_runtime_file(&unfinished, b"\n")
        // By default, apt only warns about a source that it cannot reach.
        .and_then(|()| run_with_timeout(APT_GET, ["update", "-oquiet=2", "-oAPT::Update::Error-Mode=any"]))
        .and_then(|_| write_runtime_file(&machine::refresh_stamp_path(root), b"\n"))
        .map(|()| drop(std::fs::remove_file(&unfinished)))
        .map_err(|error| {
            format!("cannot refresh the package lists: {error}; run `apt-get update` on the node for details")
        })
}

/// Returns the counts and the first packages, security updates first, always within a heartbeat's bounds.
pub(super) fn summarize_updates(all: &AptSimulation, security: &AptSimulation) -> Updates {
    let named = all.upgrades().filter_map(|(name, new)| {
        let security = new.is_security || security.installs.contains_key(name);
        Some(Package {
            name: to_plain_ascii(name)?,
            current: to_plain_ascii(new.from.as_ref()?)?,
            candidate: to_plain_ascii(&new.to)?,
            security,
        })
    });
    let (urgent, others): (Vec<_>, Vec<_>) = named.partition(|package| package.security);
    let counted = |plan: &AptSimulation, max: u32| plan.upgrades().count().try_into().unwrap_or(max).min(max);
    let count = counted(all, UPDATE_COUNT_MAX);
    Updates {
        count,
        security_count: counted(security, count),
        packages: urgent.into_iter().chain(others).collect(),
        ..UNCHECKED
    }
}
