//! What an owner can do about a finding without leaving the page.

use lucia_people::diagnosis::disks::ignore_label;
use lucia_people::diagnosis::{Finding, NodeFault};
use lucia_proto::base::ids::NodeId;
use lucia_proto::node::health::HealthArea;
use lucia_proto::node::usage::MORE_DISKS;

/// The button beside a finding.
pub(super) enum FixButton {
    /// Its text and its target.
    Link(&'static str, String),
    /// Sets this label.
    IgnoreDisk(String),
    /// One link for each failed service, once the node has named them.
    RestartUnits,
    CheckUpdates,
    RemoveNode,
}

/// Renames, expired certificates and clones have buttons of their own, which explain the order that they draft.
pub(super) fn fix_button(finding: &Finding, node: &NodeId) -> Option<FixButton> {
    let link = |text, target: &str| FixButton::Link(text, target.to_owned());
    Some(match finding {
        Finding::DiskFull(_, mount, _)
        | Finding::InodesFull(_, mount, _)
        | Finding::DiskFilling(_, mount, _)
        | Finding::DiskUnmeasured(_, mount)
        | Finding::Fault(_, NodeFault::ReadOnlyDisk(mount)) => FixButton::IgnoreDisk(ignore_label(mount.as_str())),
        Finding::MoreDisks(_) => FixButton::IgnoreDisk(ignore_label(MORE_DISKS)),
        Finding::UpdateCheckFailed(..) => FixButton::CheckUpdates,
        Finding::Revoked(..) | Finding::Blocked(_) | Finding::Left(_) => FixButton::RemoveNode,
        Finding::FailedUnits(..) | Finding::Fault(_, NodeFault::MoreUnits(_)) => FixButton::RestartUnits,
        Finding::Fault(_, NodeFault::Health(HealthArea::Containers, container)) => {
            let name: String = form_urlencoded::byte_serialize(container.name.as_str().as_bytes()).collect();
            link("Read its log", &format!("/logs#node={node}&source=container:{name}"))
        }
        Finding::Fault(_, fault) => {
            let service: String =
                form_urlencoded::byte_serialize(fault.service_to_restart()?.as_str().as_bytes()).collect();
            link("Restart…", &format!("/restart#nodes={node}&service={service}"))
        }
        Finding::HighUsage(..) => link("Show what is using it", "#tab=top"),
        Finding::AgentRolledBack(..) => {
            link("Read its log", &format!("/logs#node={node}&source=lucia-node-agent.service"))
        }
        Finding::State(..) => link("Review SSH keys", "/keys"),
        Finding::FailedRun(_) => link("Show schedules", "/schedules"),
        Finding::Stack(..) => link("Show stacks", "/stacks"),
        _ => return None,
    })
}
