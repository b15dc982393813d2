//! The stable name and the severity of each kind of alert.

use lucia_proto::checked_text;
use lucia_proto::node::health::HealthArea;
use serde::{Deserialize, Serialize};
use strum::{Display, EnumString, IntoStaticStr, VariantArray};

use crate::api::labels::is_valid_name;
use crate::api::mutes::AlertSelector;
use crate::api::thresholds::Measure;
use crate::diagnosis::{Finding, NodeFault};

/// How urgent an alert is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Severity {
    /// Something waits for an owner.
    Info,
    /// Something needs attention soon.
    Warning,
    /// Something is down, or may be compromised.
    Critical,
}

checked_text! {
    /// The name of an [`AlertKind`] on the wire, so that a connector also sends the alerts of a newer controller.
    AlertName, BadAlertName, "an alert's name, such as disk-full",
    |text| is_valid_name(text, 32)
}

macro_rules! alert_kinds {
    ($($severity:ident: $($kind:ident)+;)+) => {
        /// Every kind of alert. docs/alert-rules.md describes them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Display, EnumString, IntoStaticStr, VariantArray)]
        #[strum(serialize_all = "kebab-case")]
        pub enum AlertKind { $($(#[doc = stringify!($severity)] $kind,)+)+ }

        impl AlertKind {
            /// Every kind, most severe first.
            pub const ALL: &'static [Self] = Self::VARIANTS;

            /// Returns its severity.
            #[must_use]
            pub const fn severity(self) -> Severity {
                match self { $($(Self::$kind)|+ => Severity::$severity,)+ }
            }
        }
    };
}

alert_kinds! {
    Critical: SiteCutOff Offline Frozen CertificateExpired ControllerDown WorkerDown;
    Warning: NodeRemoved NeverSeen Certificate Directory DiskFull DiskFilling DiskReadOnly DiskUnmeasured AgentDisk UsageUnknown
        CpuBusy LoadHigh MemoryFull SwapFull Temperature OomKill ContainerFailed ArrayDegraded DiskFailing
        OrdersPaused SshKeys UpdateFailed
        SecurityBlocked AgentUpdate SystemdUnreachable ServicesFailed Stack Schedule OrderFailed OrderRefused
        RejectedClone RecordConflict Failover Ca Backup ReceiverFailing MessagesDropped ConnectorFailing;
    Info: SecurityUpdates RebootRequired OldLibraries Hostname SecondOwnerNeeded MachineWaiting BackupOnHost;
}

impl AlertKind {
    /// Returns its stable name.
    #[must_use]
    pub fn name(self) -> AlertName {
        AlertName(self.to_string())
    }

    pub(super) const fn of_measure(measure: Measure) -> Self {
        match measure {
            Measure::Cpu => Self::CpuBusy,
            Measure::Load => Self::LoadHigh,
            Measure::Memory => Self::MemoryFull,
            Measure::Swap => Self::SwapFull,
            Measure::Disk => Self::DiskFull,
            Measure::Temperature => Self::Temperature,
        }
    }

    pub(super) const fn of_area(area: HealthArea) -> Self {
        match area {
            HealthArea::OomKills => Self::OomKill,
            HealthArea::Containers => Self::ContainerFailed,
            HealthArea::Arrays => Self::ArrayDegraded,
            HealthArea::Disks => Self::DiskFailing,
        }
    }

    const fn is_of_site(self) -> bool {
        use AlertKind::{
            Backup, BackupOnHost, Ca, ConnectorFailing, ControllerDown, Failover, MachineWaiting, MessagesDropped,
            ReceiverFailing, Schedule, SecondOwnerNeeded, SiteCutOff, WorkerDown,
        };
        matches!(self, SiteCutOff | ControllerDown | WorkerDown | Schedule | Failover | Ca | Backup | BackupOnHost)
            || matches!(self, ReceiverFailing | MessagesDropped | ConnectorFailing | SecondOwnerNeeded | MachineWaiting)
    }

    /// Checks that a node can have such an alert.
    ///
    /// # Errors
    /// A message that lists the names of those that it can have.
    pub fn check_selector(selector: &AlertSelector) -> Result<(), String> {
        let (name, _) = selector.name_and_subject();
        let mut names: Vec<&str> = Self::ALL.iter().filter(|kind| !kind.is_of_site()).map(Into::into).collect();
        if names.contains(&name) {
            return Ok(());
        }
        names.sort_unstable();
        Err(format!("a node has no alert named {name}; use one of {}", names.join(", ")))
    }
}

/// The subject that stands for those that a node has no room to name.
const MORE: &str = "more";

impl NodeFault {
    fn alert_kind(&self) -> (AlertKind, Option<String>) {
        let (kind, subject) = match self {
            Self::StateDisk(_) => return (AlertKind::AgentDisk, None),
            Self::InvalidPolicy => (AlertKind::OrdersPaused, "policy"),
            Self::UnknownOldLibraries => return (AlertKind::OldLibraries, None),
            Self::ReadOnlyDisk(mount) => (AlertKind::DiskReadOnly, mount.as_str()),
            Self::MoreReadOnlyDisks(_) => (AlertKind::DiskReadOnly, MORE),
            Self::Unit(unit) => (AlertKind::ServicesFailed, unit.name.as_str()),
            Self::MoreUnits(_) => (AlertKind::ServicesFailed, MORE),
            Self::Health(area, fault) => (AlertKind::of_area(*area), fault.name.as_str()),
            Self::MoreHealth(area, _) => (AlertKind::of_area(*area), MORE),
            Self::NoSecuritySource => (AlertKind::SecurityBlocked, "apt sources"),
            Self::BlockedFix(package) => (AlertKind::SecurityBlocked, package.name.as_str()),
            Self::MoreBlockedFixes(_) => (AlertKind::SecurityBlocked, MORE),
        };
        (kind, Some(subject.to_owned()))
    }
}

impl Finding {
    /// Returns its kind of alert, and what tells it from others of that kind on the same node.
    pub(super) fn alert_kind(&self) -> (AlertKind, Option<String>) {
        let kind = match self {
            Self::Revoked(..) | Self::Blocked(_) | Self::Left(_) => AlertKind::NodeRemoved,
            Self::NeverSeen => AlertKind::NeverSeen,
            Self::Offline(_) => AlertKind::Offline,
            Self::RejectedClone(..) => AlertKind::RejectedClone,
            Self::Lapsed(..) => AlertKind::CertificateExpired,
            Self::NoCertificate | Self::NotRenewed(_) | Self::Refused(_) => AlertKind::Certificate,
            Self::Unprovisioned(_) => return (AlertKind::Certificate, Some("choria".to_owned())),
            Self::Directory(..) => AlertKind::Directory,
            Self::DiskFull(_, mount, _) | Self::InodesFull(_, mount, _) => {
                return (AlertKind::DiskFull, Some(mount.to_string()));
            }
            Self::DiskUnmeasured(_, mount) => return (AlertKind::DiskUnmeasured, Some(mount.to_string())),
            Self::MoreDisks(_) => return (AlertKind::DiskUnmeasured, Some(MORE.to_owned())),
            Self::Fault(_, fault) => return fault.alert_kind(),
            Self::UsageUnknown => AlertKind::UsageUnknown,
            Self::DiskFilling(_, mount, _) => return (AlertKind::DiskFilling, Some(mount.to_string())),
            Self::HighUsage(_, threshold, _) => AlertKind::of_measure(threshold.measure),
            Self::NoOrders(..) => AlertKind::OrdersPaused,
            Self::OtherName(..) | Self::Renaming(_) => AlertKind::Hostname,
            Self::State(_, line) => {
                return (AlertKind::SshKeys, Some(format!("{} {}", line.account(), line.fingerprint())));
            }
            Self::StatesUnknown(_) => AlertKind::SshKeys,
            Self::Stack(_, problem) => return (AlertKind::Stack, Some(problem.subject())),
            Self::FailedRun(run) => return (AlertKind::Schedule, Some(run.schedule.to_string())),
            Self::UpdateCheckFailed(..) => AlertKind::UpdateFailed,
            Self::UpdateStalled(_) => return (AlertKind::UpdateFailed, Some("installation".to_owned())),
            Self::AgentRolledBack(..) | Self::AgentTrialStuck(_) => AlertKind::AgentUpdate,
            Self::SystemdUnreachable => AlertKind::SystemdUnreachable,
            Self::FailedUnits(..) => AlertKind::ServicesFailed,
            Self::RecordConflict(record) => return (AlertKind::RecordConflict, Some(record.kind.to_string())),
        };
        (kind, None)
    }
}
