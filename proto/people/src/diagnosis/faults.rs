//! What a node reports about its own units, disks and package sources.

use lucia_proto::base::bounded::Counted;
use lucia_proto::base::names::{Hostname, UnitName};
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::node::faults::{Faults, FaultyUnit, StateDiskFault};
use lucia_proto::node::health::{HealthArea, HealthFault};
use lucia_proto::node::heartbeat::{UpdateState, Updates};
use lucia_proto::node::updates::{KeptBack, KeptBackReason, UpdateGaps};
use lucia_proto::node::usage::MountPoint;
use lucia_proto::orders::ServiceName;

use super::disks::{ignore_label, is_ignored};
use super::health;
use crate::api::host_api::NodeLine;

/// One such problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeFault {
    /// Its policy file cannot be used.
    InvalidPolicy,
    /// Its agent cannot save orders.
    StateDisk(StateDiskFault),
    /// This file system refuses writes.
    ReadOnlyDisk(MountPoint),
    /// So do this many others.
    MoreReadOnlyDisks(u32),
    /// This unit has failed or keeps restarting.
    Unit(FaultyUnit),
    /// So do this many others.
    MoreUnits(u32),
    /// A process was killed, or a container, an array or a disk does not work.
    Health(HealthArea, HealthFault),
    /// The same holds for this many others.
    MoreHealth(HealthArea, u32),
    /// apt has no source of security updates.
    NoSecuritySource,
    /// This package's security update is not installed with the others.
    BlockedFix(KeptBack),
    /// Nor are those of this many others.
    MoreBlockedFixes(u32),
    /// Some service uses a replaced library.
    UnknownOldLibraries,
}

fn unlisted<T, const MAX: usize>(items: &Counted<T, MAX>) -> Option<u32> {
    items.count.checked_sub(items.first.len().try_into().ok()?).filter(|more| *more > 0)
}

fn gaps_of(updates: &Updates) -> Option<&UpdateGaps> {
    updates.detail.as_ref()?.gaps.as_ref()
}

/// Returns whether a diagnosis needs this update check.
#[must_use]
pub fn has_update_findings(updates: &Updates) -> bool {
    updates.state == UpdateState::Failed || gaps_of(updates).is_some_and(|gaps| *gaps != UpdateGaps::default())
}

/// Returns the faults of a node, most urgent first.
pub(super) fn node_faults(node: &NodeLine, faults: Option<&Faults>, updates: Option<&Updates>) -> Vec<NodeFault> {
    let mut found = Vec::from_iter(node.has_invalid_policy.then_some(NodeFault::InvalidPolicy));
    if let Some(Faults { units, read_only_disks, state_disk, health }) = faults {
        found.extend(state_disk.map(NodeFault::StateDisk));
        let watched = read_only_disks.first.iter().filter(|mount| !is_ignored(node, mount.as_str()));
        found.extend(watched.cloned().map(NodeFault::ReadOnlyDisk));
        found.extend(unlisted(read_only_disks).filter(|_| !is_ignored(node, "more")).map(NodeFault::MoreReadOnlyDisks));
        found.extend(units.iter().flat_map(|units| units.first.iter().cloned().map(NodeFault::Unit)));
        found.extend(units.as_ref().and_then(unlisted).map(NodeFault::MoreUnits));
        for (area, read) in health.iter().flat_map(|health| health.areas()) {
            found.extend(read.faults.first.iter().map(|fault| NodeFault::Health(area, fault.clone())));
            found.extend(unlisted(&read.faults).map(|count| NodeFault::MoreHealth(area, count)));
        }
    }
    if let Some(gaps) = updates.and_then(gaps_of) {
        found.extend(gaps.lacks_security_source.then_some(NodeFault::NoSecuritySource));
        found.extend(gaps.blocked_fixes.first.iter().cloned().map(NodeFault::BlockedFix));
        found.extend(unlisted(&gaps.blocked_fixes).map(NodeFault::MoreBlockedFixes));
        found.extend(gaps.has_unknown_old_libraries.then_some(NodeFault::UnknownOldLibraries));
    }
    found
}

/// A node chooses the name, so only a plain one goes into a command that a person may copy.
fn plain_or<'a>(name: &'a str, placeholder: &'a str) -> &'a str {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"@:+-_.".contains(&byte));
    if is_plain && name.starts_with(|c: char| c.is_ascii_alphanumeric()) { name } else { placeholder }
}

impl NodeFault {
    /// Returns the service that an order could restart to fix this.
    #[must_use]
    pub fn service_to_restart(&self) -> Option<ServiceName> {
        let Self::Unit(unit) = self else { return None };
        unit.name.as_str().parse().ok().filter(|name: &ServiceName| !name.is_agent_unit())
    }

    pub(super) fn summary(&self) -> String {
        let more = |count: &u32, what| pluralize((*count).into(), &format!("more {what}"));
        match self {
            Self::InvalidPolicy => "policy invalid".to_owned(),
            Self::StateDisk(fault) => format!("agent's disk {fault}"),
            Self::ReadOnlyDisk(mount) => format!("disk {} read-only", escape(mount.as_str())),
            Self::MoreReadOnlyDisks(count) => more(count, "read-only disk"),
            Self::Unit(FaultyUnit { name, is_restarting }) => {
                format!("{:.100} {}", escape(name.as_str()), if *is_restarting { "keeps restarting" } else { "failed" })
            }
            Self::MoreUnits(count) => more(count, "failed service"),
            Self::Health(area, fault) => health::summarize(*area, fault),
            Self::MoreHealth(area, count) => health::summarize_more(*area, *count),
            Self::NoSecuritySource => "no security source".to_owned(),
            Self::BlockedFix(package) => format!("security update of {} blocked", escape(package.name.as_str())),
            Self::MoreBlockedFixes(count) => more(count, "blocked security update"),
            Self::UnknownOldLibraries => "old libraries in use".to_owned(),
        }
    }

    /// Says what is wrong, and the fix.
    pub(super) fn describe(&self, node: &Hostname) -> String {
        let (summary, check) = (self.summary(), format!("Then check again: luciactl updates check {node}"));
        match self {
            Self::InvalidPolicy => "its policy file is invalid, so it refuses new orders. SSH keys stay. To see the line, run on the node: lucia-node-agent policy show".to_owned(),
            Self::StateDisk(fault) => {
                let fix = match fault {
                    StateDiskFault::Full => "Free some space or inodes there",
                    StateDiskFault::ReadOnly | StateDiskFault::Failing => {
                        "See why on the node: journalctl -k; lucia-node-agent why"
                    }
                };
                format!(
                    "the disk that holds /var/lib/lucia is {fault}, so its agent cannot save orders, and they wait. {fix}"
                )
            }
            Self::ReadOnlyDisk(mount) => format!(
                "its disk {} is read-only, which usually follows an I/O error. See why with `luciactl logs {node} kernel`, \
                 then repair and remount it. If it is read-only by design, write ro in /etc/fstab, or run: luciactl nodes \
                 label {node} {}",
                escape(mount.as_str()),
                ignore_label(mount.as_str())
            ),
            Self::MoreReadOnlyDisks(_) => format!("it has {summary}. See them with findmnt on the node"),
            Self::Unit(unit) => {
                let name = plain_or(unit.name.as_str(), "UNIT");
                let source = if name.parse::<UnitName>().is_ok() { name } else { "journal" };
                let restart = self
                    .service_to_restart()
                    .map(|_| format!(" Once the cause is fixed, run `luciactl restart {node} --service {name}`."));
                let clear = if unit.is_restarting { "stop" } else { "reset-failed" };
                format!(
                    "its unit {summary}. See why with `luciactl logs {node} {source}`.{} If it no longer matters, run on the node: \
                     systemctl {clear} {name}",
                    restart.unwrap_or_default()
                )
            }
            Self::MoreUnits(_) | Self::MoreHealth(HealthArea::Containers, _) => {
                format!("it has {summary}. See which: luciactl services {node}")
            }
            Self::Health(area, fault) => health::describe(*area, fault, plain_or(fault.name.as_str(), "NAME"), node),
            Self::MoreHealth(..) => format!("it has {summary}. They are named once the others have cleared"),
            Self::NoSecuritySource => format!(
                "apt has no source of security updates, so they are neither counted nor installed. Add the suite \
                 CODENAME-security to the sources in /etc/apt on the node. {check}"
            ),
            Self::BlockedFix(KeptBack { name, why }) => {
                let name = plain_or(name.as_str(), "PACKAGE");
                match why {
                    KeptBackReason::Held => format!(
                        "a hold or a pin blocks the security update of {name}. On the node, run `apt-mark unhold {name}`, or \
                         find the pin with `apt-cache policy {name}`. {check}"
                    ),
                    KeptBackReason::Engine => format!(
                        "the security update of {name} is kept back, because it restarts containers. Run: luciactl updates \
                         install {node} --held-too"
                    ),
                    KeptBackReason::Dependencies | KeptBackReason::Unsigned => format!(
                        "the security update of {name} needs a removal, or a package that is kept back or unavailable. See \
                         which on the node with `apt-get --simulate install {name}`. {check}"
                    ),
                }
            }
            Self::MoreBlockedFixes(_) => format!("it has {summary}. See what is kept back: luciactl updates {node}"),
            Self::UnknownOldLibraries => format!(
                "a process still uses a library that has been replaced, and without needrestart it is unknown which \
                 services to restart. Reboot it, or run `apt-get install needrestart` on the node. {check}"
            ),
        }
    }
}
