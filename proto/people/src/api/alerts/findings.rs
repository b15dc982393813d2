//! The findings that become alerts: those of a node's diagnosis, its notices, and the problems of the site.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_proto::base::bounded::Text;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::health::Health;
use lucia_proto::node::heartbeat::UpdateState;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::usage::UsageDetail;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::checks::CheckName;
use serde::{Deserialize, Serialize};

use super::kinds::{AlertKind, AlertName, Severity};
use crate::api::announcements::AnnouncementView;
use crate::api::failover::{ControllerRole, ControllerView, FailoverView};
use crate::api::host_api::{NodeLine, OnboardingView, Sample};
use crate::api::mutes::AlertSelector;
use crate::api::order_state::{DraftState, NodeStage};
use crate::api::owner_api::DraftLine;
use crate::api::schedules::SchedulesView;
use crate::api::thresholds::Measure;
use crate::api::updates::UpdatesLine;
use crate::diagnosis::usage::undecided_measures;
use crate::diagnosis::{Diagnosis, FROZEN_SUMMARY, Finding, NodeFault};
use crate::text::display::describe_order_refusal;

/// A failed job is reported for this long after it was drafted, which includes the day that it may wait for its node.
pub const FAILURE_SHOWN_FOR: Duration = Duration::from_secs(2 * 86_400);

/// A problem in the words of `luciactl why`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AlertFinding {
    /// The stable name of its kind, such as `disk-full`.
    pub name: AlertName,
    /// How urgent it is.
    pub severity: Severity,
    /// Tells it from others of that name, such as a mount point or an order's code.
    pub subject: Option<Text<1, 128>>,
    /// A few words.
    pub summary: Text<1, 128>,
    /// What is wrong, and the fix.
    pub text: Text<1, 1024>,
    /// When it is no longer reported even if it has not been fixed.
    pub expires_at: Option<UnixTime>,
}

impl AlertFinding {
    /// Creates one, with long texts truncated. Returns `None` if a text is empty.
    #[must_use]
    pub fn new(kind: AlertKind, subject: Option<&str>, summary: &str, text: &str) -> Option<Self> {
        Some(Self {
            name: kind.name(),
            severity: kind.severity(),
            subject: subject.and_then(Text::from_str_lossy),
            summary: Text::from_str_lossy(summary)?,
            text: Text::from_str_lossy(text)?,
            expires_at: None,
        })
    }

    /// Returns whether a mute of these alerts covers it.
    #[must_use]
    pub fn is_selected_by(&self, selector: &AlertSelector) -> bool {
        selector.matches(self.name.as_str(), self.subject.as_ref().map(Text::as_str))
    }

    /// Converts a finding of a node's diagnosis.
    #[must_use]
    pub fn from_finding(finding: &Finding) -> Option<Self> {
        let (kind, subject) = finding.alert_kind();
        // The time in its usual summary would be wrong in the message that closes the alert.
        let summary = if kind == AlertKind::Offline { kind.to_string() } else { finding.summary() };
        Self::new(kind, subject.as_deref(), &summary, &finding.to_string())
    }
}

/// Converts everything in a diagnosis, most urgent first.
pub fn diagnosis_findings(node: &NodeLine, diagnosis: &Diagnosis) -> impl Iterator<Item = AlertFinding> {
    let frozen = diagnosis.frozen.then(|| {
        let text = format!(
            "two machines have used its identity, so it gets no new orders. To compare them and decide, run: luciactl \
             why {}",
            node.hostname
        );
        AlertFinding::new(AlertKind::Frozen, None, FROZEN_SUMMARY, &text)
    });
    let refused = diagnosis.refused.iter().map(|order| {
        let summary = format!("order {} ({}) refused", order.code, order.kind.as_str());
        let text = format!("{summary}: {}. {}", describe_order_refusal(order.refused), order.describe_fix());
        AlertFinding::new(AlertKind::OrderRefused, Some(order.kind.as_str()), &summary, &text)
    });
    // A schedule has one alert for all its nodes, which also covers those that are off.
    let own = diagnosis.findings.iter().filter(|finding| !matches!(finding, Finding::FailedRun(_)));
    frozen.into_iter().chain(own.map(AlertFinding::from_finding)).chain(refused).flatten()
}

/// Returns what is worth an alert although the node is healthy. `failed` is its entry in [`failed_jobs_by_node`].
#[must_use]
pub fn notices(
    node: &NodeLine,
    updates: Option<&UpdatesLine>,
    failed: &[(&DraftLine, NodeStage)],
) -> Vec<AlertFinding> {
    let name = &node.hostname;
    let security = updates.filter(|updates| updates.security_count > 0).map(|updates| {
        let summary = pluralize(updates.security_count.into(), "security update");
        let text = format!("it has {summary} to install. Run: luciactl updates install {name}");
        AlertFinding::new(AlertKind::SecurityUpdates, None, &summary, &text)
    });
    let reboot = updates.filter(|updates| updates.restart_required).map(|_| {
        let text = format!("it needs a reboot to finish its updates. Run: luciactl reboot {name}");
        AlertFinding::new(AlertKind::RebootRequired, None, "reboot required", &text)
    });
    let failed = failed.iter().map(|(order, stage)| {
        let (code, subject) = (&order.code, job_subject(order));
        let summary = format!("order {code} ({subject}): {}", stage.label());
        let text = format!("{summary}. See why: luciactl orders result {code}");
        let finding = AlertFinding::new(AlertKind::OrderFailed, Some(&subject), &summary, &text)?;
        Some(AlertFinding { expires_at: Some(order.at.plus(FAILURE_SHOWN_FOR)), ..finding })
    });
    security.into_iter().chain(reboot).chain(failed).flatten().collect()
}

/// Returns the kinds of alert for which a node currently reports too little, so that none of them closes.
#[must_use]
pub fn undetermined_kinds(
    node: &NodeLine,
    sample: Option<&Sample>,
    usage: Option<&UsageDetail>,
    updates: Option<&UpdatesLine>,
    diagnosis: &Diagnosis,
) -> Vec<AlertKind> {
    let mut kinds = Vec::new();
    if updates.and_then(UpdatesLine::known_security_count).is_none() {
        kinds.push(AlertKind::SecurityUpdates);
    }
    if !updates.is_some_and(UpdatesLine::has_known_count) {
        kinds.push(AlertKind::RebootRequired);
    }
    if updates.is_none_or(|updates| {
        updates.activity != Some(UpdateState::Idle) && updates.activity != Some(UpdateState::Failed)
    }) {
        kinds.push(AlertKind::UpdateFailed);
    }
    if updates.is_none_or(|updates| updates.gaps.is_none()) {
        kinds.extend([AlertKind::SecurityBlocked, AlertKind::OldLibraries]);
    }
    kinds.extend(undecided_measures(node, sample, usage).into_iter().map(AlertKind::of_measure));
    if node.threshold(Measure::Disk).level.is_some() && (node.usage_unknown || !node.trends.has_disk_rates) {
        kinds.push(AlertKind::DiskFilling);
    }
    let faults = usage.and_then(|usage| usage.faults.as_ref());
    if node.usage_unknown || faults.is_none() {
        kinds.extend([AlertKind::DiskReadOnly, AlertKind::AgentDisk]);
    }
    if node.systemd_unreachable || faults.is_some_and(|faults| faults.units.is_none()) {
        kinds.push(AlertKind::ServicesFailed);
    }
    let unread = Health::default();
    let health = faults.and_then(|faults| faults.health.as_deref()).unwrap_or(&unread);
    let incomplete = health.areas().into_iter().filter(|(_, read)| !read.is_complete);
    kinds.extend(incomplete.map(|(area, _)| AlertKind::of_area(area)));
    // Any subject may be among those that the node does not name.
    kinds.extend(diagnosis.findings.iter().filter_map(|finding| match finding {
        Finding::FailedUnits(..) | Finding::Fault(_, NodeFault::MoreUnits(_)) => Some(AlertKind::ServicesFailed),
        Finding::Fault(_, NodeFault::MoreReadOnlyDisks(_)) => Some(AlertKind::DiskReadOnly),
        Finding::Fault(_, NodeFault::MoreBlockedFixes(_) | NodeFault::NoSecuritySource) => {
            Some(AlertKind::SecurityBlocked)
        }
        Finding::Fault(_, NodeFault::MoreHealth(area, _)) => Some(AlertKind::of_area(*area)),
        Finding::MoreDisks(_) => Some(AlertKind::DiskFull),
        Finding::StatesUnknown(_) => Some(AlertKind::SshKeys),
        _ => None,
    }));
    kinds
}

/// Returns what a job works on. Only a later job with the same subject shows that a failure has ended.
fn job_subject(order: &DraftLine) -> String {
    match &order.about {
        // The other kinds work on the node as a whole, whatever their options.
        Some(about)
            if matches!(order.kind, OrderKind::Exec | OrderKind::RestartService | OrderKind::DeleteStackData)
                || order.kind.copy_direction().is_some() =>
        {
            format!("{} {}", order.kind.as_str(), escape(about.as_str()))
        }
        _ => order.kind.as_str().to_owned(),
    }
}

/// Returns, for each node, its last ended job of each subject if that failed recently. `drafts` are newest first.
#[must_use]
pub fn failed_jobs_by_node(drafts: &[DraftLine], now: UnixTime) -> BTreeMap<&NodeId, Vec<(&DraftLine, NodeStage)>> {
    let (mut failed, mut seen) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
    // A state that has failed is a finding for as long as its node reports that, and a run is one of its schedule.
    let jobs = drafts.iter().filter(|draft| draft.kind.is_one_time_job() && draft.schedule.is_none());
    for draft in jobs.filter(|draft| now.since(draft.at) < FAILURE_SHOWN_FOR) {
        for one in &draft.stages {
            let has_failed =
                matches!(one.stage, NodeStage::Failed | NodeStage::Killed | NodeStage::TimedOut | NodeStage::Lost);
            // Installing only some updates says nothing about the others.
            let is_narrow = draft.kind == OrderKind::InstallUpdates
                && draft
                    .about
                    .as_ref()
                    .is_some_and(|about| ["security", "chosen"].iter().any(|scope| about.as_str().starts_with(scope)));
            let key = |is_narrow| (&one.node_id, job_subject(draft), is_narrow);
            let is_latest = (has_failed || one.stage == NodeStage::Done)
                && !seen.contains(&key(false))
                && seen.insert(key(is_narrow));
            if is_latest && has_failed {
                seen.insert(key(false));
                failed.entry(&one.node_id).or_default().push((draft, one.stage));
            }
        }
    }
    failed
}

/// Returns the problems that belong to no node.
#[must_use]
pub fn site_findings(onboarding: &OnboardingView, drafts: &[DraftLine]) -> Vec<AlertFinding> {
    let worker = (!onboarding.worker.ready).then(|| {
        let why = onboarding
            .worker
            .message
            .as_ref()
            .map_or("the worker is not ready", |why| why.as_str().trim_end_matches('.'));
        let text = format!("no certificate is renewed: {why}. Run on its host: lucia-enrollment-worker status");
        AlertFinding::new(AlertKind::WorkerDown, None, "worker down", &text)
    });
    // The waves of a rollout are signed together.
    let needs_second_owner = |draft: &&DraftLine| {
        draft.state == DraftState::Drafted
            && !draft.signers.is_empty()
            && draft.wave.as_ref().is_none_or(|wave| wave.number == 1)
    };
    let orders = drafts.iter().filter(needs_second_owner).map(|draft| {
        let summary = format!("order {} ({}) needs a second owner", draft.code, draft.kind.as_str());
        let text = format!("{summary}. To read and sign it, run: luciactl sign {}", draft.code);
        AlertFinding::new(AlertKind::SecondOwnerNeeded, Some(draft.code.as_str()), &summary, &text)
    });
    let waiting = onboarding.machines.iter().filter(|machine| machine.phase == MachinePhase::Discovered);
    let machines = waiting.map(|machine| {
        let summary = format!("machine {} is waiting for approval", machine.verification_code);
        let text = format!("{summary}. If you expect it, run: luciactl machines approve");
        AlertFinding::new(AlertKind::MachineWaiting, Some(machine.verification_code.as_str()), &summary, &text)
    });
    // One for all, since any stranger can announce a machine.
    let announced = onboarding.announcements.iter().any(AnnouncementView::needs_owner).then(|| {
        let summary = "an announced machine is waiting for approval";
        let text = format!("{summary}. See luciactl machines, and if you expect it, run: luciactl machines approve");
        AlertFinding::new(AlertKind::MachineWaiting, Some("announced"), summary, &text)
    });
    worker.into_iter().chain(orders).chain(machines).chain(announced).flatten().collect()
}

/// Returns the problems of schedules.
#[must_use]
pub fn schedule_findings(view: &SchedulesView) -> Vec<AlertFinding> {
    let problems = view.schedules.iter().flat_map(|schedule| schedule.problems(view.server_time));
    problems
        .filter_map(|one| AlertFinding::new(AlertKind::Schedule, Some(&one.subject), &one.summary, &one.text))
        .collect()
}

/// Returns the finding for a check that no node runs, and which therefore can never fail.
#[must_use]
pub fn uncovered_check_finding(name: &CheckName) -> Option<AlertFinding> {
    let text =
        format!("the check {name} covers no node. Add it again for other nodes, or run: luciactl checks remove {name}");
    AlertFinding::new(AlertKind::CheckWarning, Some(name.as_str()), &format!("check {name} covers no node"), &text)
}

/// Stands in for [`failover_findings`] while they cannot be read, so that the site does not look healthy.
#[must_use]
pub fn unknown_failover_finding() -> Option<AlertFinding> {
    let text = "the state of the other controllers and the relay cannot be read. Run: lucia-controller doctor";
    AlertFinding::new(AlertKind::Failover, Some("unknown"), "failover state unknown", text)
}

/// Returns the problems of a site in PostgreSQL. One that has only a single controller lacks no standby.
#[must_use]
pub fn failover_findings(view: &FailoverView) -> Vec<AlertFinding> {
    let finding =
        |subject, summary, text: String| AlertFinding::new(AlertKind::Failover, Some(subject), summary, &text);
    let relay = view.relay_problem.as_ref().map(|problem| {
        let text = format!("the relay to the worker has a problem: {}", escape(problem));
        finding("relay", "relay not ready", text)
    });
    let explain = |ControllerView { name, role, .. }: &ControllerView| match role {
        ControllerRole::Active | ControllerRole::Standby | ControllerRole::Blocked => None,
        ControllerRole::Offline => {
            Some(format!("{name} is offline; on its host, run: systemctl status lucia-controller"))
        }
        ControllerRole::Uncertified => Some(format!(
            "{name} has no certificate; on the worker's host, run: lucia-enrollment-worker controller list"
        )),
    };
    let has_standby = view.controllers.iter().any(|controller| controller.role == ControllerRole::Standby);
    let standby = view.controllers.iter().find_map(explain).filter(|_| !has_standby);
    let standby = standby.map(|why| finding("standby", "no standby", format!("no standby can take over: {why}")));
    let lost = view.lost_changes.map(|lost| {
        let (count, at) = (pluralize(lost.count, "change"), lost.noticed_at);
        let text = format!(
            "the database lost at least {count} in a failover or a restore, noticed at {at}. Repeat the removals and \
             revocations that it lacks. Orders that were waiting for a node were canceled; see luciactl orders"
        );
        finding("lost-changes", "database lost changes", text)
    });
    let misconfigured = view.controllers.iter().find_map(|ControllerView { name, problem, .. }| {
        Some(finding("controller", "controller blocked", format!("{name}: {}", escape(problem.as_ref()?))))
    });
    [relay, standby, misconfigured, lost].into_iter().flatten().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::failover::LostChangesView;

    #[test]
    fn failover_problems_become_findings() {
        use ControllerRole::{Active, Blocked, Offline, Standby, Uncertified};
        let site = |roles: &[ControllerRole]| {
            let controller = |role: &ControllerRole| ControllerView {
                name: "ctl".parse().unwrap(),
                role: *role,
                version: String::new(),
                seen_at: UnixTime::EPOCH,
                certificate_expires_at: None,
                problem: (*role == Blocked).then(|| "its port is taken".to_owned()),
            };
            let controllers = roles.iter().map(controller).collect();
            FailoverView { controllers, relay_problem: None, is_synchronous: false, lost_changes: None }
        };
        let lost_changes = Some(LostChangesView { noticed_at: UnixTime::EPOCH, count: 3 });
        for (view, expected) in [
            (site(&[Active]), ""),
            (site(&[Active, Offline, Standby]), ""),
            (site(&[Active, Offline]), "standby"),
            (site(&[Uncertified, Active]), "standby"),
            (site(&[Active, Blocked]), "controller"),
            (FailoverView { relay_problem: Some("not running".to_owned()), ..site(&[Active]) }, "relay"),
            (FailoverView { lost_changes, ..site(&[Active]) }, "lost-changes"),
        ] {
            let subjects: String =
                failover_findings(&view).iter().flat_map(|it| &it.subject).map(Text::as_str).collect();
            assert_eq!(subjects, expected, "{view:?}");
        }
    }
}
