//! A node's row in the list, and its columns.

use lucia_proto::base::ids::NodeId;
use serde::Serialize;

use crate::page::Tone;

/// The columns after name and state: the member of [`LiveNodeCells`], which is also the cell's class, and the heading.
pub(super) const OPTIONAL_COLUMNS: [(&str, &str); 13] = [
    ("cpu", "CPU"),
    ("load", "Load"),
    ("memory", "Memory"),
    ("storage", "Disk"),
    ("temperature", "Temp."),
    ("updates", "Updates"),
    ("system", "System"),
    ("address", "Address"),
    ("agent", "Agent"),
    ("uptime", "Uptime"),
    ("certificate", "Certificate"),
    ("labels", "Labels"),
    ("look", "Attention"),
];

/// The counts above the list, as words of [`LiveNodeCells::flags`].
pub(super) const COUNTS: [&str; 10] =
    ["attention", "offline", "stale", "frozen", "barred", "left", "updates", "security", "reboot", "muted"];

/// A node in the list.
pub(super) struct NodeListRow {
    pub(super) id: NodeId,
    pub(super) labels: String,
    pub(super) cells: LiveNodeCells,
}

impl NodeListRow {
    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.cells.flags.split(' ').any(|word| word == flag)
    }
}

/// The cells of a node's row that update live.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct LiveNodeCells {
    /// Its name, or both names during a rename.
    pub(crate) name: String,
    pub(crate) state: String,
    /// The tone of its state.
    pub(crate) tone: Tone,
    /// Its sort key, worst first.
    pub(crate) rank: u8,
    /// The counts that include it and the meters that have reached their threshold, with spaces between.
    pub(crate) flags: String,
    /// Its numbers are as old as its last heartbeat.
    pub(crate) silent: bool,
    /// Processor use.
    pub(crate) cpu: String,
    /// Load average over a minute.
    pub(crate) load: String,
    /// The last hour of load, as a sparkline path.
    pub(crate) spark: String,
    /// Memory used.
    pub(crate) memory: String,
    /// Use of its fullest disk.
    pub(crate) storage: String,
    /// Temperature of the processor.
    pub(crate) temperature: String,
    /// Pending updates.
    pub(crate) updates: String,
    /// Operating system.
    pub(crate) system: String,
    /// The address it calls from.
    pub(crate) address: String,
    /// Version of its agent.
    pub(crate) agent: String,
    /// Time since it booted.
    pub(crate) uptime: String,
    /// Time until its certificate expires.
    pub(crate) certificate: String,
    /// What needs attention, or empty.
    pub(crate) look: String,
    /// What an owner has silenced, or empty.
    pub(crate) marks: String,
}
