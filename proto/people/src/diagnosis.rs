//! Diagnoses a node from what the controller knows, and suggests fixes. `luciactl why`, the page, the lists and
//! the metrics all use [`Diagnosis::from_input`], so that they agree.

mod clone_cause;
pub mod disks;
mod faults;
mod health;
mod next_step;
pub mod node_status;
mod readiness;
mod removed;
mod renaming;
pub mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use crate::api::host_api::{NodeLine, NodeOrderStatus, NodeView, PendingRemoval, Sample};
use crate::api::order_state::NodeStage;
use crate::api::owner_api::DraftLine;
use crate::api::records::NodeRecord;
use crate::api::schedules::FailedRun;
use crate::api::stacks::StackProblem;
use crate::api::states::StateLine;
use crate::api::thresholds::{Measure, Threshold};
use crate::diagnosis::disks::{ignore_label, is_ignored, percent_used, watched_disks};
use crate::diagnosis::usage::watched_levels;
use crate::text::display::describe_refusal_fix;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{HEARTBEAT_FRESH, LEAF_BACKDATE, LEAF_LIFETIME};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent_update::UpdateStage;
use lucia_proto::node::heartbeat::{DirectoryReport, DirectoryState, UpdateState, Updates};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::usage::{MORE_DISKS, MountPoint, UsageDetail};
use lucia_proto::orders::{OrderCode, OrderKind};
use lucia_proto::pki::key::VerificationCode;

pub use clone_cause::likely_clone_cause;
pub use faults::{NodeFault, has_update_findings};
pub use next_step::NextStep;
pub use readiness::Readiness;
pub use removed::describe_removed_node;
pub use renaming::PendingRename;

/// An owner may choose to stay on the former release, so a rollback does not need attention forever.
const ROLLBACK_SHOWN_FOR: Duration = Duration::from_secs(7 * 86_400);
/// A trial takes ten minutes of uptime, and may be cut by two reboots.
const TRIAL_STUCK_AFTER: Duration = Duration::from_secs(40 * 60);
/// A node renews with six days left, so less than this means that renewal is blocked.
const CERTIFICATE_LOW: Duration = Duration::from_secs(5 * 24 * 3600);
/// How long a node has after its first certificate to send a heartbeat and request the worker time.
const GRACE_PERIOD: Duration = Duration::from_secs(60);
pub(crate) const FROZEN_SUMMARY: &str = "identity seen twice: decision needed";

/// A problem with a node. Its text includes the fix.
#[derive(Clone, Debug, PartialEq)]
pub enum Finding {
    /// It was removed, and its access is not yet withdrawn.
    Revoked(Hostname, Option<PendingRemoval>),
    /// The controller refuses its calls.
    Blocked(Hostname),
    /// It announced that it is leaving the fleet.
    Left(Hostname),
    /// It has never sent a heartbeat.
    NeverSeen,
    /// Its last heartbeat was this long ago.
    Offline(Duration),
    /// An instance that an owner rejected still calls from this address.
    RejectedClone(Hostname, IpAddr),
    /// It has no certificate yet.
    NoCertificate,
    /// Its certificate expired this long ago.
    Lapsed(Hostname, Duration),
    /// Its certificate should have been renewed and has this long left.
    NotRenewed(Duration),
    /// Its directory message, and whether directory setup failed.
    Directory(Option<String>, bool),
    /// This much of a file system's space is used, in percent.
    DiskFull(Hostname, MountPoint, u64),
    /// This many of a file system's inodes are used, in percent.
    InodesFull(Hostname, MountPoint, u64),
    /// A file system will be full after this time, at its present rate.
    DiskFilling(Hostname, MountPoint, Duration),
    /// Its agent cannot measure this file system.
    DiskUnmeasured(Hostname, MountPoint),
    /// It has more full or unmeasured file systems than a heartbeat lists.
    MoreDisks(Hostname),
    /// Its agent can no longer read its usage.
    UsageUnknown,
    /// A measure other than a disk has met its threshold, and now has this value.
    HighUsage(Hostname, Threshold, u32),
    /// Orders for it are paused, with the reason and the fix.
    NoOrders(Readiness, String),
    /// The fleet knows it by the first name, but it reports the second.
    OtherName(Hostname, Hostname),
    /// It is being renamed.
    Renaming(PendingRename),
    /// The worker refuses to issue its certificate, for this reason.
    Refused(String),
    /// It asked for Choria credentials, and got none for this reason.
    Unprovisioned(String),
    /// One of its states differs from the orders, or needs a review.
    State(Hostname, Box<StateLine>),
    /// It may have more states than it reports, for this reason.
    StatesUnknown(String),
    /// One of its stacks needs attention.
    Stack(Hostname, Box<StackProblem>),
    /// Its last run of a schedule did not succeed.
    FailedRun(Box<FailedRun>),
    /// Its last update check failed for this reason, such as a half-configured dpkg.
    UpdateCheckFailed(Hostname, Option<String>),
    /// An installation of updates is stuck. The node's text names the package, the process and the fix.
    UpdateStalled(String),
    /// The last update of its agent was rolled back. The node's sentence says why.
    AgentRolledBack(Hostname, String),
    /// An update of its agent should have had a verdict by now. The text names the version and the time.
    AgentTrialStuck(String),
    /// Its agent cannot reach systemd.
    SystemdUnreachable,
    /// It reports a fault of a unit, a disk or its package sources.
    Fault(Hostname, NodeFault),
    /// This many of its systemd units have failed, and its agent does not name them.
    FailedUnits(Hostname, u32),
    /// The connector cannot keep its DNS record or DHCP reservation.
    RecordConflict(Box<NodeRecord>),
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revoked(name, removal) => f.write_str(&removed::describe_pending(name, removal.as_ref())),
            Self::Blocked(name) => write!(
                f,
                "it is blocked, so the controller refuses its calls and it gets no revocation. Its SSH keys still work. \
                 Remove it with `luciactl nodes remove {name}`, or let it call again: luciactl nodes unblock {name}"
            ),
            Self::Left(name) => write!(
                f,
                "it has left the fleet. Remove it with `luciactl nodes remove {name}`, or run `lucia-node-agent join` on it \
                 and approve it as the replacement: luciactl machines approve"
            ),
            Self::NeverSeen => f.write_str("it has never sent a heartbeat. Start the machine and check its console"),
            Self::Offline(ago) => write!(
                f,
                "its last heartbeat was {} ago. Check that it is running, that it can reach the controller and that \
                 its clock is correct",
                format_duration(*ago)
            ),
            Self::RejectedClone(name, address) => write!(
                f,
                "a rejected clone called from {address} with this node's key. This clears 10 min after its last call. If \
                 the clone is yours, run `lucia-node-agent why` on the clone. If not, revoke the key with `luciactl nodes \
                 remove {name}`; {name} then loses the fleet's SSH keys, and must join again"
            ),
            Self::NoCertificate => f.write_str(
                "it has no certificate yet. To see what the worker is waiting for, run on its host: \
                     lucia-enrollment-worker pending",
            ),
            Self::Lapsed(name, ago) => write!(
                f,
                "its certificate expired {} ago. It renews automatically within the worker's grace period; after \
                 that, run: luciactl nodes release-lapse {name}",
                format_duration(*ago)
            ),
            Self::NotRenewed(left) => write!(
                f,
                "its certificate expires in {} and renewal is overdue. To check that the worker can sign, run on its \
                 host: lucia-enrollment-worker status",
                format_duration(*left)
            ),
            Self::Directory(Some(detail), _) => write!(f, "directory: {detail}"),
            Self::Directory(None, _) => f.write_str(
                "its directory setup failed and it reported no reason. Run on the node: lucia-node-agent why",
            ),
            Self::DiskFull(name, mount, percent) => write!(
                f,
                "its disk {} is {percent} % full. Free some space. If it is full by design, run: luciactl nodes label \
                 {name} {}",
                escape(mount.as_str()),
                ignore_label(mount.as_str())
            ),
            Self::InodesFull(name, mount, percent) => write!(
                f,
                "its disk {} has used {percent} % of its inodes. Delete some files. If it is full by design, run: \
                 luciactl nodes label {name} {}",
                escape(mount.as_str()),
                ignore_label(mount.as_str())
            ),
            Self::DiskFilling(name, mount, left) => write!(
                f,
                "its disk {} will be full in about {} at the rate of the last hour. Find what is writing to it, or free \
                 some space. If it fills by design, run: luciactl nodes label {name} {}",
                escape(mount.as_str()),
                format_time_to_fill(*left),
                ignore_label(mount.as_str())
            ),
            Self::DiskUnmeasured(name, mount) => write!(
                f,
                "its disk {} cannot be measured, usually because it is below another user's private directory or another mount. Also \
                 mount it where the agent can reach it, with mount --bind, or run: luciactl nodes label {name} {}",
                escape(mount.as_str()),
                ignore_label(mount.as_str())
            ),
            Self::MoreDisks(name) => write!(
                f,
                "it has more full or unmeasured disks than it can report. See them with df on the node, or run: \
                 luciactl nodes label {name} {}",
                ignore_label(MORE_DISKS)
            ),
            Self::UsageUnknown => f.write_str(
                "its usage is unknown, because the agent cannot read /proc/meminfo or /proc/uptime. In a container, \
                 start lxcfs on the host, and restart the container",
            ),
            Self::AgentRolledBack(name, sentence) => write!(
                f,
                "agent {sentence}. Read its log with `luciactl logs {name} lucia-node-agent`. Once the cause is fixed, \
                 update again: luciactl agents update PATH {name}"
            ),
            Self::AgentTrialStuck(summary) => write!(
                f,
                "its agent update is stuck: {summary}, but a trial takes at most 10 min. As root on the node, check \
                 `journalctl -u lucia-agent-watch`, then run `lucia-node-agent release confirm` or `lucia-node-agent release rollback`"
            ),
            Self::RecordConflict(record) => {
                write!(f, "its {} record: {}", record.kind, escape(&record.explain().unwrap_or_default()))
            }
            Self::UpdateStalled(what) => write!(f, "its update is stuck: {what}"),
            Self::HighUsage(name, threshold, value) => {
                let (state, hint, sort) = match threshold.measure {
                    Measure::Cpu => (format!("CPU is {value} % busy"), "See what is using it", ""),
                    Measure::Load => (format!("load is {value}"), "See what is using the CPU or a disk", ""),
                    Measure::Temperature => (format!("CPU is at {value} °C"), "Check its fans, and its load", ""),
                    measure @ (Measure::Memory | Measure::Swap | Measure::Disk) => {
                        (format!("{measure} is {value} % full"), "See what is using it", " --sort memory")
                    }
                };
                write!(
                    f,
                    "its {state}. {hint} with `luciactl top {name}{sort}`. The threshold is {}; see luciactl alerts rules {name}",
                    threshold.describe()
                )
            }
            Self::NoOrders(_, why) => f.write_str(why),
            Self::OtherName(name, other) => write!(
                f,
                "it reports the hostname {other}. To accept that, run `luciactl nodes rename {name} {other}`; otherwise put \
                 {name} back in its /etc/hostname, or undo `lucia-node-agent join --name`"
            ),
            Self::Renaming(renaming) => renaming.fmt(f),
            Self::Refused(why) => write!(f, "the worker refuses to issue its certificate: {why}"),
            Self::Unprovisioned(why) => write!(f, "it got no Choria credentials when it last asked: {why}"),
            Self::State(name, line) => f.write_str(&line.describe_difference(name)),
            Self::Stack(name, problem) => f.write_str(&problem.describe(name)),
            Self::FailedRun(run) => f.write_str(&run.describe()),
            Self::StatesUnknown(why) => {
                write!(
                    f,
                    "it may have SSH keys that it does not report: {why}. Check /etc/ssh/lucia-authorized-keys on the node"
                )
            }
            Self::SystemdUnreachable => f.write_str(
                "its agent cannot reach systemd over D-Bus, so it cannot read logs, check for updates or count failed \
                 services. Scripts still work. If dbus is running, end the process that holds many connections to it. \
                 Otherwise run on the node: systemctl start dbus",
            ),
            Self::Fault(name, fault) => f.write_str(&fault.describe(name)),
            Self::FailedUnits(name, _) => write!(
                f,
                "it has {}. See which with `luciactl services {name}`. To clear one that no longer matters, run on the \
                 node: systemctl reset-failed UNIT",
                self.summary()
            ),
            Self::UpdateCheckFailed(name, why) => write!(
                f,
                "its update check failed: {}. Then check again: luciactl updates check {name}",
                why.as_deref()
                    .unwrap_or("run `lucia-node-agent check-updates` on the node to see why")
                    .trim_end_matches('.')
            ),
        }
    }
}

impl Finding {
    /// Returns a short form for lists. Every finding has one, so lists and details show the same count.
    #[must_use]
    pub fn summary(&self) -> String {
        match self {
            Self::Revoked(..) => crate::api::agents::REMOVED.to_owned(),
            Self::Blocked(_) => "blocked".to_owned(),
            Self::Left(_) => "left the fleet".to_owned(),
            Self::NeverSeen => "never seen".to_owned(),
            Self::Offline(ago) => format!("last seen {} ago", format_duration(*ago)),
            Self::RejectedClone(..) => "rejected clone called".to_owned(),
            Self::NoCertificate => "no certificate yet".to_owned(),
            Self::Lapsed(..) => "certificate expired".to_owned(),
            Self::NotRenewed(left) => format!("certificate expires in {}", format_duration(*left)),
            Self::Directory(_, true) => "directory setup failed".to_owned(),
            Self::Directory(_, false) => "directory setup pending".to_owned(),
            Self::NoOrders(readiness, _) => readiness.to_string(),
            Self::OtherName(_, other) => format!("reports hostname {other}: rename it"),
            Self::Renaming(renaming) => renaming.summary(),
            Self::Refused(_) => "certificate refused by the worker".to_owned(),
            Self::Unprovisioned(_) => "Choria credentials not renewed".to_owned(),
            Self::State(_, line) => line.summarize_difference(),
            Self::Stack(_, problem) => problem.summary(),
            Self::FailedRun(run) => run.summary(),
            Self::StatesUnknown(_) => "SSH keys unknown".to_owned(),
            Self::SystemdUnreachable => "systemd unreachable".to_owned(),
            Self::Fault(_, fault) => fault.summary(),
            Self::FailedUnits(_, 1) => "1 failed service".to_owned(),
            Self::FailedUnits(_, count) => format!("{count} failed services"),
            Self::UpdateCheckFailed(..) => "update check failed".to_owned(),
            Self::MoreDisks(_) => "more disks not reported".to_owned(),
            Self::UsageUnknown => "usage unknown".to_owned(),
            Self::AgentRolledBack(..) => "agent rolled back".to_owned(),
            Self::AgentTrialStuck(_) => "agent update stuck".to_owned(),
            Self::RecordConflict(record) => format!("{} record {}", record.kind, record.state.label()),
            Self::UpdateStalled(_) => "update stuck".to_owned(),
            Self::DiskFull(_, mount, percent) => format!("disk {} {percent} % full", escape(mount.as_str())),
            Self::InodesFull(_, mount, percent) => {
                format!("disk {} {percent} % of inodes used", escape(mount.as_str()))
            }
            Self::DiskUnmeasured(_, mount) => format!("disk {} not measured", escape(mount.as_str())),
            Self::DiskFilling(_, mount, left) => {
                format!("disk {} full in {}", escape(mount.as_str()), format_time_to_fill(*left))
            }
            Self::HighUsage(_, Threshold { measure, .. }, value) => match measure {
                Measure::Cpu => format!("CPU {value} % busy"),
                Measure::Load => format!("load {value}"),
                Measure::Memory | Measure::Swap | Measure::Disk => format!("{measure} {value} % full"),
                Measure::Temperature => format!("{value} °C"),
            },
        }
    }
}

/// Rounds to whole minutes or hours, because the time is only an estimate.
fn format_time_to_fill(left: Duration) -> String {
    match left.as_secs() {
        seconds @ 0..3600 => format!("{} min", seconds.div_ceil(60)),
        seconds => format!("{} h", (seconds + 1800) / 3600),
    }
}

/// Returns the problems that follow from a node's heartbeats and certificate, most urgent first.
fn node_findings(input: &DiagnosisInput<'_>, now: UnixTime) -> Vec<Finding> {
    let DiagnosisInput { node, directory, sample, usage, .. } = *input;
    let mut found = Vec::new();
    match (node.state, node.last_seen_at) {
        // Any other problem follows from this one, and no other fix helps.
        (Liveness::Barred, _) => return vec![Finding::Revoked(node.hostname.clone(), node.removal.clone())],
        (Liveness::Blocked, _) => return vec![Finding::Blocked(node.hostname.clone())],
        (Liveness::Left, _) => return vec![Finding::Left(node.hostname.clone())],
        (Liveness::Online, _) => (),
        (Liveness::AwaitingHeartbeat, _) if is_in_new_certificate_grace(node, now) => (),
        (Liveness::AwaitingHeartbeat, _) | (Liveness::Stale, None) => found.push(Finding::NeverSeen),
        (Liveness::Stale, Some(at)) => found.push(Finding::Offline(now.since(at))),
    }
    found.extend(node.rejected_clone_address.map(|address| Finding::RejectedClone(node.hostname.clone(), address)));
    // A refused rename has its own finding.
    let refused = node.refused.as_ref().filter(|_| node.rename_step.is_none());
    found.extend(refused.map(|why| Finding::Refused(escape(why.as_str()))));
    match node.certificate_expires_at.filter(|_| refused.is_none()) {
        None if refused.is_some() => (),
        None => found.push(Finding::NoCertificate),
        Some(until) if until <= now => found.push(Finding::Lapsed(node.hostname.clone(), now.since(until))),
        Some(until) if until.since(now) < CERTIFICATE_LOW => found.push(Finding::NotRenewed(until.since(now))),
        Some(_) => (),
    }
    found.extend(node.unprovisioned.as_ref().map(|why| Finding::Unprovisioned(escape(why.as_str()))));
    let failed = node.directory == Some(DirectoryState::Failed);
    let detail = directory.and_then(|report| report.message.as_ref()).map(|message| escape(message.as_str()));
    if failed || detail.is_some() {
        found.push(Finding::Directory(detail, failed));
    }
    let faults = usage.and_then(|usage| usage.faults.as_ref());
    if node.state == Liveness::Online {
        let faults = faults::node_faults(node, faults, input.updates);
        found.extend(faults.into_iter().map(|fault| Finding::Fault(node.hostname.clone(), fault)));
    }
    let names_units = faults.is_some_and(|faults| faults.units.is_some());
    let failed_units = node.failed_units.filter(|count| *count > 0 && node.state == Liveness::Online && !names_units);
    found.extend(failed_units.map(|count| Finding::FailedUnits(node.hostname.clone(), count)));
    found.extend((node.systemd_unreachable && node.state == Liveness::Online).then_some(Finding::SystemdUnreachable));
    let stalled = node.stalled_update.as_ref().filter(|_| node.state == Liveness::Online);
    found.extend(stalled.map(|what| Finding::UpdateStalled(escape(what.as_str()))));
    found.extend(agent_update_finding(node, now));
    found.extend(node.usage_unknown.then_some(Finding::UsageUnknown));
    found.extend(usage_findings(node, sample, usage));
    found.extend(node.record_conflicts.iter().cloned().map(Box::new).map(Finding::RecordConflict));
    found
}

fn agent_update_finding(node: &NodeLine, now: UnixTime) -> Option<Finding> {
    let update = node.agent_update.as_ref()?;
    let age = now.since(update.at);
    match update.stage {
        UpdateStage::RolledBack if age < ROLLBACK_SHOWN_FOR => {
            Some(Finding::AgentRolledBack(node.hostname.clone(), update.sentence()))
        }
        UpdateStage::Trial if age >= TRIAL_STUCK_AFTER && node.state == Liveness::Online => {
            Some(Finding::AgentTrialStuck(update.summary(now)))
        }
        UpdateStage::RolledBack | UpdateStage::Trial | UpdateStage::Confirmed => None,
    }
}

/// Describes an update of the agent that is not confirmed yet, unless that has become a finding.
#[must_use]
pub fn describe_agent_trial(node: &NodeLine, drafts: &[DraftLine], now: UnixTime) -> Option<String> {
    let Some(trial) = node.agent_update.as_ref().filter(|update| update.stage == UpdateStage::Trial) else {
        // A release that cannot connect never reports its trial.
        let is_running = |draft: &&DraftLine| {
            draft.kind == OrderKind::UpdateAgent
                && matches!(draft.stage_on(&node.node_id), Some(NodeStage::Queued | NodeStage::Running))
        };
        let code = &drafts.iter().find(is_running)?.code;
        return Some(format!(
            "order {code} is updating it. If the new agent cannot connect, the node rolls back after 10 min"
        ));
    };
    agent_update_finding(node, now)
        .is_none()
        .then(|| format!("{}. The node confirms it or rolls it back by itself", trial.summary(now)))
}

/// A disk stays full while its node is off, so those findings need no recent sample.
fn usage_findings(node: &NodeLine, sample: Option<&Sample>, usage: Option<&UsageDetail>) -> Vec<Finding> {
    let (name, mut found) = (|| node.hostname.clone(), Vec::new());
    let mut high = watched_levels(node, sample, usage);
    high.retain(|level| level.is_finding(node));
    let threshold = node.threshold(Measure::Disk);
    for disk in watched_disks(node, sample, usage) {
        if high.iter().any(|level| level.mount.as_ref() == Some(&disk.mount)) {
            let full = |share: Option<u64>| share.filter(|share| threshold.level.is_some_and(|it| *share >= it.into()));
            let space = full(percent_used(disk.total_bytes, disk.available_bytes));
            found.extend(space.map(|percent| Finding::DiskFull(name(), disk.mount.clone(), percent)));
            let inodes = full(disk.inodes_percent.map(u64::from));
            found.extend(inodes.map(|percent| Finding::InodesFull(name(), disk.mount.clone(), percent)));
        }
        let filling = node.trends.filling.iter().find(|filling| filling.mount == disk.mount);
        let left =
            filling.filter(|_| threshold.level.is_some() && node.state == Liveness::Online && !node.usage_unknown);
        found.extend(
            left.map(|it| Finding::DiskFilling(name(), disk.mount, Duration::from_secs(it.seconds_left.into()))),
        );
    }
    let unmeasured = node.unmeasured_disks.iter().filter(|mount| !is_ignored(node, mount.as_str()));
    found.extend(unmeasured.map(|mount| match mount.as_str() {
        MORE_DISKS => Finding::MoreDisks(name()),
        _ => Finding::DiskUnmeasured(name(), mount.clone()),
    }));
    let others = high.iter().filter(|level| level.mount.is_none());
    found.extend(others.map(|level| Finding::HighUsage(name(), node.threshold(level.measure), level.value)));
    found
}

/// Returns whether its certificate is so new that pending steps are not yet a problem.
fn is_in_new_certificate_grace(node: &NodeLine, now: UnixTime) -> bool {
    // A certificate's lifetime starts a little before it is issued.
    let issued = node.certificate_expires_at.map(|until| until.plus(LEAF_BACKDATE).minus(LEAF_LIFETIME));
    issued.is_some_and(|issued| now < issued.plus(GRACE_PERIOD))
}

/// Returns whether the roster is so new that a healthy node may not have reported it. Its version is its time.
fn is_in_new_roster_grace(orders: Readiness, now: UnixTime) -> bool {
    // One heartbeat fetches it, and the next reports it. An order wakes the node, so none waits for that.
    matches!(orders, Readiness::OlderRoster(_, newest) if now.secs().abs_diff(newest) < HEARTBEAT_FRESH.as_secs())
}

/// A refused order for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedOrder {
    /// The order's code.
    pub code: VerificationCode,
    /// The kind of order.
    pub kind: OrderKind,
    /// When it was refused.
    pub at: UnixTime,
    /// The reason, which also determines the fix.
    pub refused: OrderCode,
}

impl RefusedOrder {
    /// Returns what a person can do about it.
    #[must_use]
    pub fn describe_fix(&self) -> String {
        describe_refusal_fix(self.refused, self.kind, &self.code)
    }
}

/// The controller's data about a node that is needed to diagnose it.
#[derive(Clone, Copy, Debug)]
pub struct DiagnosisInput<'a> {
    /// Its entry in the list of nodes.
    pub node: &'a NodeLine,
    /// Its directory state.
    pub directory: Option<&'a DirectoryReport>,
    /// Its latest sample.
    pub sample: Option<&'a Sample>,
    /// Its disks, at the last heartbeat.
    pub usage: Option<&'a UsageDetail>,
    /// Its readiness for orders.
    pub orders: Option<&'a NodeOrderStatus>,
    /// Its last update check. It matters here only if it [has findings](has_update_findings).
    pub updates: Option<&'a Updates>,
}

/// The diagnosis of one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Diagnosis {
    /// Its problems, most urgent first.
    pub findings: Vec<Finding>,
    /// Its refused orders, in the order of the drafts.
    pub refused: Vec<RefusedOrder>,
    /// Its identity was seen twice, and that has not been resolved.
    pub frozen: bool,
    /// The signed order that will keep, split or remove it.
    pub decision: Option<VerificationCode>,
    /// Whether that order is known to be a removal.
    is_being_removed: bool,
    /// Whether it can accept an order now.
    pub orders: Readiness,
    /// Orders that it will receive with its next heartbeats; empty while it is frozen.
    pub waiting: Vec<VerificationCode>,
}

impl Diagnosis {
    /// Diagnoses a node from its view and the outcomes of these orders.
    #[must_use]
    pub fn from_view(view: &NodeView, drafts: &[DraftLine]) -> Self {
        let (node, orders) = (&view.node, view.orders.as_ref());
        let (directory, updates) = (view.directory.as_ref(), view.updates.as_ref());
        let input = DiagnosisInput {
            node,
            directory,
            sample: view.samples.last(),
            usage: view.usage.as_ref(),
            orders,
            updates,
        };
        let refused = refused_orders_by_node(drafts).remove(&node.node_id).unwrap_or_default();
        let diagnosis = Self::from_input(&input, refused, view.server_time);
        let decision = drafts.iter().find(|draft| Some(&draft.code) == diagnosis.decision.as_ref());
        Self { is_being_removed: decision.is_some_and(|draft| draft.kind == OrderKind::RemoveIdentity), ..diagnosis }
    }

    /// Diagnoses a node from list data. `refused` is its entry in [`refused_orders_by_node`].
    #[must_use]
    pub fn from_input(input: &DiagnosisInput<'_>, refused: Vec<RefusedOrder>, now: UnixTime) -> Self {
        let node = input.node;
        let is_gone = matches!(node.state, Liveness::Barred | Liveness::Blocked | Liveness::Left);
        let orders = if is_gone { Readiness::Gone } else { Readiness::from_status(input.orders, node.frozen, now) };
        // A node that sends no heartbeats has a more basic problem.
        let wrong = orders.describe_problem().filter(|_| {
            (input.orders.is_some() || node.state == Liveness::Online)
                && !(orders.is_transient() && is_in_new_certificate_grace(node, now))
                && !is_in_new_roster_grace(orders, now)
        });
        // On a frozen node, the other name may be the clone's.
        let name = node
            .new_hostname
            .clone()
            .filter(|_| !node.frozen)
            .map(|other| Finding::OtherName(node.hostname.clone(), other));
        let name = PendingRename::from_node(node).map(Finding::Renaming).or(name);
        let mut found = node_findings(input, now);
        if let Some(status) = input.orders.filter(|_| !is_gone) {
            let finding = |line: &StateLine| Finding::State(node.hostname.clone(), Box::new(line.clone()));
            found.extend(status.differences.iter().map(finding));
            found.extend(status.states_problem.iter().map(|why| Finding::StatesUnknown(escape(why.as_str()))));
            found.extend(status.failed_runs.iter().cloned().map(Box::new).map(Finding::FailedRun));
            // What an offline node last said about its containers may no longer be true.
            let stacks = status.stack_problems.iter().filter(|_| node.state == Liveness::Online).cloned();
            found.extend(stacks.map(|problem| Finding::Stack(node.hostname.clone(), Box::new(problem))));
        }
        // Only a node that is online can check again.
        let failed = input.updates.filter(|last| last.state == UpdateState::Failed && node.state == Liveness::Online);
        found.extend(failed.map(|failed| {
            Finding::UpdateCheckFailed(node.hostname.clone(), failed.message.as_ref().map(|why| escape(why.as_str())))
        }));
        Self {
            findings: found.into_iter().chain(wrong.map(|why| Finding::NoOrders(orders, why))).chain(name).collect(),
            orders,
            waiting: input.orders.filter(|_| !node.frozen).map(|status| status.waiting.clone()).unwrap_or_default(),
            refused,
            frozen: node.frozen,
            decision: input.orders.and_then(|status| status.decision.clone()),
            is_being_removed: false,
        }
    }

    /// Describes its unfinished removal, or else the orders awaiting delivery. Neither is a problem.
    #[must_use]
    pub fn describe_pending_orders(&self) -> Option<String> {
        if let Some(code) = self.decision.as_ref().filter(|_| self.is_being_removed) {
            return Some(format!("order {code} removes it, and is not finished yet"));
        }
        let codes: Vec<&str> = self.waiting.iter().map(VerificationCode::as_str).collect();
        match codes.as_slice() {
            [] => None,
            [code] => Some(format!("order {code} is waiting to be delivered")),
            codes => Some(format!("orders {} are waiting to be delivered", codes.join(", "))),
        }
    }

    /// Returns a short form of everything that needs attention, most urgent first; empty if nothing is wrong.
    #[must_use]
    pub fn problem_summaries(&self) -> Vec<String> {
        let summary = if self.decision.is_some() { "identity seen twice: decision under way" } else { FROZEN_SUMMARY };
        let frozen = self.frozen.then(|| summary.to_owned());
        let refused = match self.refused.len() {
            0 => None,
            1 => Some("an order was refused".to_owned()),
            count => Some(format!("{count} orders were refused")),
        };
        frozen.into_iter().chain(self.findings.iter().map(Finding::summary)).chain(refused).collect()
    }

    /// Returns whether nothing is wrong.
    #[must_use]
    pub const fn is_healthy(&self) -> bool {
        self.findings.is_empty() && self.refused.is_empty() && !self.frozen
    }
}

/// Groups the refusals of these orders by the node concerned. An order that waits, has expired or was replaced is not
/// refused, and a refused job, rename or clone decision no longer counts once a later one of its kind is accepted.
/// `drafts` are newest first.
#[must_use]
pub fn refused_orders_by_node(drafts: &[DraftLine]) -> BTreeMap<NodeId, Vec<RefusedOrder>> {
    let mut orders: BTreeMap<NodeId, Vec<RefusedOrder>> = BTreeMap::new();
    let mut accepted_later = BTreeSet::new();
    // A schedule has its own line for the nodes that lack it, and its own finding for a run.
    for draft in drafts.iter().filter(|draft| draft.schedule.is_none()) {
        for outcome in &draft.outcomes {
            if outcome.refused.is_none() && (draft.kind.is_job() || draft.kind == OrderKind::CloneDecision) {
                accepted_later.insert((&outcome.node_id, draft.kind));
            }
            if accepted_later.contains(&(&outcome.node_id, draft.kind)) {
                continue;
            }
            let refused = outcome.refused.filter(|code| NodeStage::from_answer(Some(*code)) == NodeStage::Refused);
            let Some(refused) = refused else { continue };
            let order = RefusedOrder { code: draft.code.clone(), kind: draft.kind, at: outcome.at, refused };
            orders.entry(outcome.node_id.clone()).or_default().push(order);
        }
        // Several executors report on a rename, and none may have refused it so far.
        if draft.kind == OrderKind::Rename && draft.outcomes.iter().all(|outcome| outcome.refused.is_none()) {
            accepted_later.extend(draft.outcomes.iter().map(|outcome| (&outcome.node_id, draft.kind)));
        }
    }
    orders
}

#[cfg(test)]
mod tests;
