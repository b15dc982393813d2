//! Request and response bodies of `/api/host`, used by the operator and by owners.
//!
//! A view is a snapshot for display, built from the journal, the records and the samples. It is never read back into
//! any of them. Views hold ids, fingerprints and times in full; clients shorten them for display.

mod rename;

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, de};

use lucia_proto::base::bounded::{List, Text};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, StartId, TaskId};
use lucia_proto::base::limits::{CHECKS_MAX, MESSAGE_MAX, WINDOW_MAX};
use lucia_proto::base::names::{DiskId, Hostname};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{CloneDecisionRow, FrozenRow, Instance, NameChange};
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::node::heartbeat::{DirectoryReport, DirectoryState, Gpu, Updates};
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::phase::{MachinePhase, TaskPhase};
use lucia_proto::node::usage::{MountPoint, UsageDetail};
use lucia_proto::orders::{Body, RenameNode};
use lucia_proto::pki::key::{Fingerprint, VerificationCode};
pub use rename::{Rename, RenameStep};

use lucia_proto::base::bounded::Label;

use crate::api::announcements::{ANNOUNCEMENTS_MAX, AnnouncementView};
use crate::api::labels::LabelKey;
use crate::api::mutes::{Mute, NODE_MUTES_MAX};
use crate::api::records::NodeRecord;
use crate::api::runtime::RuntimeView;
use crate::api::thresholds::{AppliedThreshold, MEASURES, Measure, Threshold, Thresholds, UsageTrends, find_threshold};

/// The confirmation that an approval must include when it erases a disk.
pub const ERASE: &str = "ERASE";
/// The maximum number of events in one response.
pub const EVENTS_PER_ANSWER_MAX: usize = 500;
/// Longest `wait` of a long poll for events.
pub const EVENTS_WAIT_MAX: Duration = Duration::from_secs(25);
/// The largest response that `luciactl` reads, which protects its memory from a faulty controller. It fits 128 machines
/// with the largest possible inventory.
pub const HOST_ANSWER_MAX: usize = 32 * 1024 * 1024;

/// A human-readable message about a machine or task.
pub type Message = Text<1, MESSAGE_MAX>;

/// Body of `POST /api/host/onboarding/window`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OpenWindow {
    /// How long new machines may ask for approval.
    pub minutes: Minutes,
}

/// 1 to 60 minutes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Minutes(u32);

/// The number is not a valid length for the discovery window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("1 to 60 minutes")]
pub struct BadMinutes;

impl Minutes {
    /// Validates the number.
    ///
    /// # Errors
    /// If it is 0 or over 60.
    pub fn new(minutes: u32) -> Result<Self, BadMinutes> {
        let span = Duration::from_secs(u64::from(minutes) * 60);
        if minutes == 0 || span > WINDOW_MAX { Err(BadMinutes) } else { Ok(Self(minutes)) }
    }

    /// Converts it to a duration.
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0 as u64 * 60)
    }
}

impl std::str::FromStr for Minutes {
    type Err = BadMinutes;
    fn from_str(text: &str) -> Result<Self, BadMinutes> {
        text.parse().map_err(|_| BadMinutes).and_then(Self::new)
    }
}

impl<'de> Deserialize<'de> for Minutes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(u32::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

/// Body of `POST /api/host/devices/{id}/approve-install`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ApproveForm {
    /// The node's name.
    pub hostname: Hostname,
    /// The inventory id of the disk that will be erased. Absent for a running machine, which joins as it is.
    pub disk_id: Option<DiskId>,
    /// Must be [`ERASE`] if a disk is given, and absent otherwise.
    pub confirmation: Option<String>,
    /// The node that has this name, if its machine lost its key or was reinstalled. That node is removed by this
    /// approval. Absent if the name is free.
    pub replaces: Option<NodeId>,
}

/// Body of `POST /api/host/nodes/{id}/clone/keep`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "KeepForm"))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct KeepInstanceForm {
    /// The start id of the instance to keep.
    pub start_id: StartId,
}

/// Response of `GET /api/host/onboarding` and of every call that changes it.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct OnboardingView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// Until when new machines may ask for approval; absent while they may not.
    pub window_expires_at: Option<UnixTime>,
    /// Whether the enrollment worker is available.
    pub worker: WorkerView,
    /// Every machine that is not a node yet, oldest first.
    #[serde(rename = "devices")]
    pub machines: Vec<MachineView>,
    /// The machines that announced themselves at `POST /register` and have not joined, oldest first.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub announcements: List<AnnouncementView, ANNOUNCEMENTS_MAX>,
}

/// The enrollment worker's status, as the controller sees it.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct WorkerView {
    /// Whether it was seen in the last 45 s and reports that it can issue certificates.
    pub ready: bool,
    /// When it last wrote its status.
    pub checked_at: Option<UnixTime>,
    /// What is wrong, when it is not ready.
    pub message: Option<Message>,
}

/// A machine that is not a node yet.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "DeviceView"))]
#[serde(rename_all = "camelCase")]
pub struct MachineView {
    /// The machine's id.
    #[serde(rename = "deviceId")]
    pub node_id: NodeId,
    /// The full fingerprint, to compare with the machine's own screen.
    pub fingerprint: Fingerprint,
    /// Its short form.
    pub verification_code: VerificationCode,
    /// The current phase.
    pub phase: MachinePhase,
    /// The address of its last discovery.
    pub address: Option<IpAddr>,
    /// When it was first seen.
    pub discovered_at: UnixTime,
    /// The deadline for approving it.
    pub expires_at: UnixTime,
    /// Increases whenever the inventory changes, ignoring addresses.
    pub inventory_revision: u32,
    /// The hardware it reports.
    pub inventory: HardwareInventory,
    /// Whether it is a running system, which joins as it is without erasing a disk.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub running: bool,
    /// The approved installation, if there is one.
    pub task: Option<TaskView>,
    /// A message from the machine or the controller.
    pub message: Option<Message>,
    /// Set if its key is barred because its node was removed. It cannot be approved then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub barred: bool,
    /// Another machine or node that reported the same machine id.
    pub same_machine_id: Option<MachineTwin>,
}

/// A machine or node that reported the same machine id as a new machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct MachineTwin {
    /// Its name, or the name it asks for.
    pub hostname: Hostname,
    /// The short form of its fingerprint.
    pub verification_code: VerificationCode,
}

impl MachineTwin {
    /// Returns the warning that an owner sees before approving.
    #[must_use]
    pub fn warning(&self) -> String {
        format!(
            "It has the same machine id as {} ({}): either it is that machine with a new key, or it was cloned from \
             the same disk image. Give a clone its own /etc/machine-id first.",
            self.hostname, self.verification_code
        )
    }
}

/// An approved installation.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct TaskView {
    /// The installation.
    pub task_id: TaskId,
    /// The current phase.
    pub phase: TaskPhase,
    /// The approved name.
    pub hostname: Hostname,
    /// The disk that will be erased; absent when a running machine joins.
    pub disk_id: Option<DiskId>,
    /// The node whose name it takes over. The worker requires a separate confirmation for this.
    pub replaces: Option<NodeId>,
    /// The deadline for the machine to request its grant.
    pub authority_expires_at: UnixTime,
    /// The deadline for requesting the certificate; absent before the grant.
    pub progress_expires_at: Option<UnixTime>,
    /// When the certificate request that is still unanswered was queued.
    pub enrollment_pending_since: Option<UnixTime>,
    /// Why the worker refused that request.
    pub refused: Option<Message>,
}

/// Response of `GET /api/host/nodes`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodesView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// One page of nodes, sorted by hostname: at most 1000.
    pub nodes: Vec<NodeLine>,
    /// Pass this name as `after` to get the next page. Absent on the last page.
    pub next: Option<Hostname>,
}

/// One node in a list.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeLine {
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// The hostname it reports, if that differs from its name. `rename` accepts it.
    pub new_hostname: Option<Hostname>,
    /// Its previous name, until it sends a heartbeat under the new one.
    pub former_hostname: Option<Hostname>,
    /// What a pending rename is waiting for; absent if no rename is pending.
    pub rename_step: Option<RenameStep>,
    /// Why the worker refused its last certificate request, if that still blocks it.
    pub refused: Option<Message>,
    /// Its fingerprint's short form.
    pub verification_code: VerificationCode,
    /// Its state, as the controller sees it.
    pub state: Liveness,
    /// The address it was last seen at.
    pub address: Option<IpAddr>,
    /// When it was last seen.
    pub last_seen_at: Option<UnixTime>,
    /// When its certificate expires.
    pub certificate_expires_at: Option<UnixTime>,
    /// Set if its identity was seen twice and that has not been resolved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub frozen: bool,
    /// Its directory state at the last heartbeat; absent without a directory.
    pub directory: Option<DirectoryState>,
    /// How many systemd units have failed, according to its last heartbeat. Absent if zero or not reported.
    pub failed_units: Option<u32>,
    /// Set if its agent cannot reach systemd, so that `failedUnits` is unknown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub systemd_unreachable: bool,
    /// Set if its policy file cannot be used, so that it refuses new orders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_invalid_policy: bool,
    /// The address of an instance that an owner rejected as a clone, if it called in the last ten minutes.
    pub rejected_clone_address: Option<IpAddr>,
    /// What an installation of updates has been stuck in for 15 minutes, and the fix, in the node's own words.
    pub stalled_update: Option<Message>,
    /// The last update of its agent, while that is on trial or if it was rolled back.
    pub agent_update: Option<crate::api::agents::AgentUpdate>,
    /// Set if its agent can no longer read its usage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub usage_unknown: bool,
    /// The mounts that its agent cannot measure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unmeasured_disks: Vec<MountPoint>,
    /// The keys of its labels that exclude a disk from its findings.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_disks: Vec<LabelKey>,
    /// Those of its thresholds that differ from the built-in ones.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub changed_thresholds: Thresholds,
    /// How long its usage has been high, and which disks are filling.
    #[serde(default, skip_serializing_if = "UsageTrends::is_empty")]
    pub trends: UsageTrends,
    /// Its used swap at the last heartbeat, which is 0 without any swap. Absent if its agent does not report it.
    pub swap_percent: Option<u32>,
    /// Its DNS and DHCP records that need attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub record_conflicts: Vec<NodeRecord>,
    /// Why the worker did not give it Choria credentials when it last asked.
    pub unprovisioned: Option<Message>,
    /// When the mute of all its alerts expires.
    pub muted_until: Option<UnixTime>,
    /// Each of its mutes, including those of single alerts.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub mutes: List<Mute, NODE_MUTES_MAX>,
    /// What needs attention, in a few words and most urgent first. Only in the list of nodes.
    pub attention: Option<Message>,
    /// Set while a signed order to remove it waits for the worker. Only in the list of nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removing: bool,
    /// Set if it was removed, and its access is not yet withdrawn.
    pub removal: Option<PendingRemoval>,
}

/// A removed node whose machine has not reported that it has withdrawn access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct PendingRemoval {
    /// When it was removed.
    pub at: UnixTime,
    /// What removed it.
    pub by: lucia_proto::register::Authority,
    /// The SSH keys that it last reported, each with its account.
    pub ssh_keys: lucia_proto::base::bounded::Counted<Label, 8>,
    /// Whether its agent is too old to report a withdrawal.
    pub cannot_report: bool,
}

impl NodeLine {
    /// Returns the threshold that applies to it.
    #[must_use]
    pub fn threshold(&self, measure: Measure) -> Threshold {
        find_threshold(&self.changed_thresholds, measure).unwrap_or_else(|| measure.built_in())
    }

    /// Returns whether it is being removed, is barred or has left.
    #[must_use]
    pub const fn is_leaving_or_gone(&self) -> bool {
        self.removing || matches!(self.state, Liveness::Left | Liveness::Barred)
    }

    /// Returns its name for display, with the former name during a rename, or else the hostname it reports if that
    /// differs.
    #[must_use]
    pub fn display_name(&self) -> String {
        match (&self.former_hostname, &self.new_hostname) {
            (Some(former), _) => format!("{} (renaming from {former})", self.hostname),
            (None, Some(new)) => format!("{} (reports hostname {new})", self.hostname),
            (None, None) => self.hostname.to_string(),
        }
    }

    /// Returns whether `text` is its name. Both names match during a rename.
    #[must_use]
    pub fn has_name(&self, text: &str) -> bool {
        [Some(&self.hostname), self.former_hostname.as_ref()].into_iter().flatten().any(|name| name.as_str() == text)
    }

    /// Returns the name in its current certificate, which orders for it must use.
    #[must_use]
    pub fn certified_name(&self) -> &Hostname {
        match self.rename_step {
            Some(RenameStep::Heartbeat) => &self.hostname,
            _ => self.former_hostname.as_ref().unwrap_or(&self.hostname),
        }
    }

    /// Returns the body of the order that gives it this name.
    #[must_use]
    pub fn rename_order(&self, new_hostname: Hostname) -> Body {
        Body::Rename(RenameNode { hostname: self.hostname.clone(), new_hostname })
    }
}

/// Response of `GET /api/host/nodes/{id}`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// Its entry in the list of nodes.
    pub node: NodeLine,
    /// The full fingerprint.
    pub fingerprint: Fingerprint,
    /// The installation it came from.
    pub task_id: TaskId,
    /// The name of its operating system, at the last heartbeat.
    pub os_version: Option<Text<1, 256>>,
    /// Seconds since the node booted, at the last heartbeat.
    pub uptime_seconds: Option<u64>,
    /// Its directory state at the last heartbeat; absent without a directory.
    pub directory: Option<DirectoryReport>,
    /// Its GPUs, at the last heartbeat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<Gpu>,
    /// The last hour, oldest first, at most 180.
    pub samples: Vec<Sample>,
    /// Five-minute means for the part of that hour before the controller's start, since samples do not survive one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_means: Vec<crate::api::history::HistoryPoint>,
    /// The running instance of its agent, once it has reported a start id.
    #[serde(rename = "holder")]
    pub instance: Option<Instance>,
    /// If its identity was seen twice: the instances, as each was last seen.
    pub frozen: Option<FrozenRow>,
    /// The last decision about a duplicate identity.
    #[serde(rename = "kept")]
    pub clone_decision: Option<CloneDecisionRow>,
    /// The last rejected instance that still tried to call.
    pub last_refused: Option<Instance>,
    /// Its last 8 renames that are still in the journal, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub renames: Vec<Rename>,
    /// Its readiness for orders; absent if its heartbeats do not report that.
    pub orders: Option<NodeOrderStatus>,
    /// Its package updates, at the last heartbeat.
    pub updates: Option<Updates>,
    /// Its disks and network interfaces, at the last heartbeat.
    pub usage: Option<UsageDetail>,
    /// Its container runtime, at the last heartbeat; absent if that is unknown.
    pub runtime: Option<RuntimeView>,
    /// Whether it has a Docker engine.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_engine: bool,
    /// How it stores its key, at the last heartbeat. This is the node's own report, not attestation.
    pub key_storage: Option<KeyStorage>,
    /// Its DNS and DHCP records, while the connector is running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub records: Vec<NodeRecord>,
    /// The threshold that applies to each measure, and where it is set.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub thresholds: List<AppliedThreshold, MEASURES>,
}

/// Whether a node is ready for orders, based on its last heartbeat and the reply.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "OrdersHeld"))]
#[serde(rename_all = "camelCase")]
pub struct NodeOrderStatus {
    /// The version of its bundle.
    pub bundle_version: u64,
    /// The version of its roster; 0 if it has no roster.
    pub roster_version: u64,
    /// The version of the controller's roster; 0 if it has no roster.
    pub roster_newest: u64,
    /// Whether it is waiting for the worker time.
    pub asks: bool,
    /// When it last received the worker time; absent if that was before the controller started.
    pub answered_at: Option<UnixTime>,
    /// The first orders queued for it. It receives one with each heartbeat.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<VerificationCode>,
    /// The signed order that will keep, split or remove it, until that has taken effect.
    pub decision: Option<VerificationCode>,
    /// The first lasting differences between its states and the orders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<crate::api::states::StateLine>,
    /// Why it may have more states than it reports.
    pub states_problem: Option<lucia_proto::orders::status::StateProblem>,
    /// The first problems with its stacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stack_problems: Vec<crate::api::stacks::StackProblem>,
    /// The first schedules whose last run here did not succeed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_runs: Vec<crate::api::schedules::FailedRun>,
    /// The checks that keep failing here, or that it lacks.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub failed_checks: List<crate::api::checks::FailedCheck, CHECKS_MAX>,
    /// Whether some check has neither passed nor kept failing since it began to run here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_undecided_checks: bool,
}

/// The measurements of one heartbeat. Values that the node could not measure are absent.
#[serde_with::skip_serializing_none]
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    /// When it arrived.
    pub at: UnixTime,
    /// Load average over a minute.
    pub load_average: Option<f64>,
    /// CPU use, 0 to 100.
    pub cpu_percent: Option<f64>,
    /// Temperature of the processor in degrees Celsius.
    pub cpu_temperature_celsius: Option<f64>,
    /// Use of the busiest GPU, 0 to 100.
    pub gpu_percent: Option<f64>,
    /// Temperature of the hottest GPU in degrees Celsius.
    pub gpu_temperature_celsius: Option<f64>,
    /// Memory in bytes.
    pub memory_total_bytes: u64,
    /// Available memory in bytes.
    pub memory_available_bytes: u64,
    /// Size of the root file system in bytes.
    pub storage_total_bytes: Option<u64>,
    /// Free space on the root file system in bytes.
    pub storage_available_bytes: Option<u64>,
    /// Use of the fullest file system, 0 to 100.
    pub fullest_disk_percent: Option<f64>,
    /// Swap in use, 0 to 100.
    pub swap_percent: Option<f64>,
}

/// Response of `GET /api/host/events`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct EventsView {
    /// Oldest first, at most 500. Pass the last sequence number as `after` to get more.
    pub events: Vec<EventLine>,
    /// The newest sequence number.
    pub last_sequence: u64,
}

/// An event concerning a machine, a node, or whether new machines are accepted.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct EventLine {
    /// Increases by one.
    pub sequence: u64,
    /// When it happened.
    pub at: UnixTime,
    /// What happened, as named in the journal.
    pub kind: Label,
    /// Who caused it.
    pub actor: Label,
    /// The machine or node concerned.
    #[serde(rename = "deviceId")]
    pub node_id: Option<NodeId>,
    /// The installation concerned.
    pub task_id: Option<TaskId>,
    /// The instances, for an event about a duplicate identity.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "holders")]
    pub instances: Vec<Instance>,
    /// The old and new names, for a rename.
    pub names: Option<NameChange>,
    /// The name of the removed node.
    pub hostname: Option<Hostname>,
}

/// Response of `status`: the state of the controller itself.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct StatusView {
    /// Its version.
    pub version: String,
    /// When it started.
    pub started_at: UnixTime,
    /// When its TLS certificate expires; absent until the worker has signed the first one.
    pub certificate_expires_at: Option<UnixTime>,
    /// Whether the worker was seen in the last 45 s.
    pub worker_available: bool,
    /// Total size of the audit log in bytes. It is never deleted automatically.
    pub audit_bytes: u64,
    /// Counters since the controller started.
    pub counters: CountersView,
    /// The site's controllers and relay; absent unless it uses PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<crate::api::failover::FailoverView>,
    /// Absent until the worker has reported it.
    pub maintenance: Option<crate::api::maintenance::MaintenanceView>,
}

/// Counters since the controller started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct CountersView {
    /// Verified signatures of machines and nodes, and verified certificate chains.
    pub public_key_operations: u64,
    /// Heartbeats accepted.
    pub heartbeats: u64,
    /// Used challenges currently remembered.
    pub used_challenges: u64,
    /// Refusals by code; codes that were never used are absent.
    pub refusals: std::collections::BTreeMap<Code, u64>,
}

#[cfg(test)]
mod tests;
