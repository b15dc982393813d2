//! The words for out-of-memory kills, containers outside stacks, arrays and disks.

use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::node::health::{HealthArea, HealthFault};

pub(super) fn summarize(area: HealthArea, fault: &HealthFault) -> String {
    let (name, state) = (escape(fault.name.as_str()), escape(fault.state.as_str()));
    match area {
        HealthArea::OomKills => format!("out of memory: {name:.70} was killed"),
        HealthArea::Containers => format!("container {name:.70} {state}"),
        HealthArea::Arrays => format!("array {name:.70} {state}"),
        HealthArea::Disks => format!("disk {name:.70} {state}"),
    }
}

pub(super) fn summarize_more(area: HealthArea, count: u32) -> String {
    let what = match area {
        HealthArea::OomKills => "more out-of-memory victim",
        HealthArea::Containers => "more failed container",
        HealthArea::Arrays => "more degraded array",
        HealthArea::Disks => "more failing disk",
    };
    pluralize(count.into(), what)
}

/// `plain` stands for its name in commands.
pub(super) fn describe(area: HealthArea, fault: &HealthFault, plain: &str, node: &Hostname) -> String {
    let (name, state) = (escape(fault.name.as_str()), escape(fault.state.as_str()));
    match area {
        HealthArea::OomKills => format!(
            "{name} {state} for lack of memory. Give it more, or have it use less. See the details with `luciactl logs \
             {node} --grep oom`. This clears after a day, or with a reboot"
        ),
        HealthArea::Containers => format!(
            "its container {name} {state}. See why with `luciactl logs {node} container:{plain}`. If it no longer matters, \
             run on the node: docker rm --force {plain}"
        ),
        HealthArea::Arrays => format!(
            "its array {name} {state}. Check your backups, and replace the disk that has failed. To see which, run on the \
             node: cat /proc/mdstat, or for ZFS: zpool status"
        ),
        HealthArea::Disks => format!(
            "its disk {name} {state}. Check your backups, and replace it. For the details, run on the node: smartctl -a \
             /dev/{plain}. If you have removed it, clear this with: systemctl restart lucia-node-agent"
        ),
    }
}
