//! Calculates the controller's maximum memory use, and from it how many nodes a host has room for.

use lucia_people::api::scripts::SCRIPTS_MAX;
use std::fs;

use lucia_daemon::failure::Failure;
use lucia_proto::base::limits::{
    DISCOVER_REPORT_MAX, DRAFTS_BYTES_MAX, INVENTORY_ASSURED, INVENTORY_SHARED_MAX, MACHINE_ROW_MAX, MACHINES_DEFAULT,
    MACHINES_MAX, REPORT_MAX, SCRIPT_MAX, STATUS_ASSURED, STATUS_SHARED_MAX, TASK_ROW_MAX,
};
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::sysinfo::sysinfo;

use super::budget::{BODIES_MAX, SMALL};
use super::downloads::{CHUNK, DOWNLOADS_MAX};
use super::head::HEAD_MAX;
use crate::config::{CONNECTIONS_PER_NODE, Config, Limits};
use crate::store::results::BLOCK;

/// Maximum connections on the socket. An operator needs a few, and a runaway script must not use up all descriptors.
pub(crate) const OPERATORS_MAX: usize = 64;
/// Maximum metrics connections; a scraper needs one or two. A new one evicts the oldest, so that no local client can
/// lock out the others.
pub(crate) const OBSERVERS_MAX: usize = 16;
/// Maximum connections from load balancers whose PROXY header has not arrived. A new one evicts the oldest.
pub(super) const PENDING_HEADERS_MAX: usize = 512;
const KIB: usize = 1024;
/// The unit's `MemoryMax=`, in percent of the host's memory.
const UNIT_PERCENT: u64 = 75;

/// The TLS write buffer.
pub(crate) const TLS_OUT: usize = 16 * KIB;
/// The requested socket receive buffer. The kernel uses up to twice as much.
pub(crate) const SOCKET_IN: u32 = 32 * 1024;
/// The requested socket send buffer, likewise.
pub(crate) const SOCKET_OUT: u32 = 32 * 1024;

/// A partial TLS record in a buffer that doubles, plus the previous record's content. A handshake takes 64 KiB, but
/// nothing else is allocated during one.
const TLS_IN: usize = (32 + 16) * KIB;
/// A head, and as much again of what follows it.
const HTTP_IN: usize = 2 * HEAD_MAX;
/// The task with its deadlines, keys and headers.
const STATE: usize = 16 * KIB;
/// Kernel buffers, at twice the requested size.
const SOCKET: usize = 2 * (SOCKET_IN as usize + SOCKET_OUT as usize);
/// One connection, with a small body and a small answer.
const CONNECTION: usize = STATE + TLS_IN + TLS_OUT + HTTP_IN + 2 * SMALL + SOCKET;
/// The binary, its threads, and their working memory.
const PROGRAM: usize = 48 * KIB * KIB;
/// A node's samples, unwritten means, labels and used challenges; and its last heartbeat, which is larger parsed than sent.
const NODE: usize = 32 * KIB + 2 * REPORT_MAX;
/// Copies of the journal: as read, as changed, and as written.
const JOURNAL: usize = 4;
/// Copies of a node's status report: the last one, its row, the next one, and what parsing adds.
const STATUS: usize = 4;
/// Copies of a body: raw and parsed.
const BODY: usize = 2;
/// Orders as signed, as parsed and as delivered, plus the saved scripts.
const ORDERS: usize = 3 * DRAFTS_BYTES_MAX + SCRIPTS_MAX * SCRIPT_MAX;
/// One result in the index of their rows.
const RESULT: usize = 384;
/// Descriptors besides those of TLS connections: the other listeners' connections, directories, and files being written.
const OTHER_FILES: usize = OPERATORS_MAX + OBSERVERS_MAX + 432;

const fn max_pending_headers(config: &Config) -> usize {
    if config.proxy_protocol { PENDING_HEADERS_MAX } else { 0 }
}

const fn peak_memory_bytes(config: &Config) -> usize {
    let (connections, Limits { machines, tasks }) = (config.connections.max, config.limits);
    let large_inventories = machines * (DISCOVER_REPORT_MAX - INVENTORY_ASSURED);
    let shared = if large_inventories < INVENTORY_SHARED_MAX { large_inventories } else { INVENTORY_SHARED_MAX };
    let journal = machines * (MACHINE_ROW_MAX + INVENTORY_ASSURED) + shared + tasks * TASK_ROW_MAX;
    PROGRAM
        + (connections + OPERATORS_MAX + OBSERVERS_MAX) * CONNECTION
        + max_pending_headers(config) * (STATE + SOCKET)
        + BODY * BODIES_MAX
        + DOWNLOADS_MAX * 3 * CHUNK
        + machines * NODE
        + JOURNAL * journal
        + STATUS * (machines * STATUS_ASSURED + STATUS_SHARED_MAX)
        + ORDERS
        + config.results.max_mib * (KIB * KIB / BLOCK) * RESULT
}

/// What the host lets the controller use.
#[derive(Clone, Copy, Debug)]
pub struct HostRoom {
    memory: usize,
    open_files: u64,
}

impl HostRoom {
    /// Reads this host's.
    #[must_use]
    pub fn current() -> Self {
        // The unit hides /proc, so its own limit is calculated. In a container the root of the cgroups has the limit.
        let unit = sysinfo().map_or(0, |system| system.ram_total() / 100 * UNIT_PERCENT);
        let container = fs::read_to_string("/sys/fs/cgroup/memory.max").ok().and_then(|max| max.trim().parse().ok());
        let memory = usize::try_from(container.unwrap_or(unit).min(unit)).unwrap_or(usize::MAX);
        let open_files = getrlimit(Resource::RLIMIT_NOFILE).map_or(u64::MAX, |(soft, _)| soft);
        Self { memory, open_files }
    }

    /// Parses settings. Unless they limit the machines, the limit is the largest that leaves a fifth of the memory
    /// free in the worst case, and at least [`MACHINES_DEFAULT`].
    ///
    /// # Errors
    /// See [`Config::parse`].
    pub fn parse_config(self, text: &str) -> Result<Config, Failure> {
        let fitting = |machines: usize| {
            Config::parse_for_fleet(text, machines).ok().filter(|config| {
                peak_memory_bytes(config) <= self.memory / 5 * 4
                    && connection_limit_warning(config, self.open_files).is_none()
            })
        };
        let sizes: Vec<usize> = (MACHINES_DEFAULT..=MACHINES_MAX).step_by(MACHINES_DEFAULT).collect();
        let fitting_count = sizes.partition_point(|&machines| fitting(machines).is_some());
        Config::parse_for_fleet(text, fitting_count.max(1) * MACHINES_DEFAULT)
    }

    /// Returns what these settings need beyond this room, each with its fix.
    pub(crate) fn warnings(self, config: &Config) -> impl Iterator<Item = String> {
        let needed = peak_memory_bytes(config);
        let memory = (needed > self.memory).then(|| {
            format!(
                "with these connections.max and limits.devices a flood could make the controller use {} MiB of memory, \
                 but it may use {} MiB: add memory, or lower those settings",
                needed.div_ceil(KIB * KIB),
                self.memory / (KIB * KIB),
            )
        });
        memory.into_iter().chain(connection_limit_warning(config, self.open_files))
    }
}

/// A warning if a full fleet cannot connect with these settings and this limit of open files.
fn connection_limit_warning(config: &Config, open_files: u64) -> Option<String> {
    let (max, needed) = (config.connections.max, CONNECTIONS_PER_NODE * config.limits.machines);
    if max <= needed {
        return Some(format!(
            "connections.max is {max}, but limits.devices nodes alone need {needed} connections: raise it, or remove \
             it to use the default"
        ));
    }
    let files = max.saturating_add(OTHER_FILES + max_pending_headers(config));
    (files as u64 > open_files).then(|| {
        format!(
            "connections.max needs {files} open files, but the limit is {open_files}: set LimitNOFILE={files} with systemctl edit \
             lucia-controller"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The unit, as it is shipped.
    const UNIT: &str = include_str!("../../../../systemd/lucia-controller.service");

    const MEMORY_MIN: usize = 1280 << 20;
    const SMALLEST: HostRoom = HostRoom { memory: MEMORY_MIN, open_files: 49_152 };

    #[test]
    fn default_fleet_is_the_largest_that_fits_the_host() {
        assert!(UNIT.contains(&format!("\nMemoryMax={UNIT_PERCENT}%\n")));
        let limits = |gib: usize, open_files, more: &str| {
            let room = HostRoom { memory: (gib << 30).max(MEMORY_MIN), open_files };
            let config = room.parse_config(&format!("names = [\"a\"]\n{more}")).unwrap();
            assert_eq!(room.warnings(&config).next(), None);
            assert!(peak_memory_bytes(&config) * 5 <= room.memory * 4);
            (config.limits.machines, config.limits.tasks)
        };
        let [small, usual, large, huge] = [1, 3, 6, 48].map(|gib| limits(gib, SMALLEST.open_files, "").0);
        assert!(small >= MACHINES_DEFAULT && usual > 1500 && large > 2 * usual, "{small} {usual} {large}");
        assert_eq!(huge, MACHINES_MAX);
        // Other limits bound the default, and a setting replaces it.
        assert_eq!(limits(48, 8192, ""), (2944, 5888));
        assert_eq!(limits(48, 49_152, "[limits]\ntasks = 300"), (256, 300));
        assert_eq!(limits(48, 49_152, "[connections]\nmax = 2048").0, 896);
        assert_eq!(limits(48, 49_152, "[limits]\ndevices = 500"), (500, 1000));
    }

    #[test]
    fn largest_fleet_gets_two_connections_per_node() {
        let files = UNIT.lines().find_map(|line| line.strip_prefix("LimitNOFILE=")).unwrap().parse().unwrap();
        let config = |more| {
            Config::parse(&format!("names = [\"a\"]\n[limits]\ndevices = 20480\ntasks = 24576\n{more}")).unwrap()
        };
        let connections = config("").connections;
        assert_eq!((connections.reserved, connections.max - connections.reserved), (2 * 20480 + 256, 1536));
        assert_eq!(connection_limit_warning(&config(""), files), None);
        assert!(connection_limit_warning(&config(""), 8192).unwrap().contains("LimitNOFILE="));
        assert!(connection_limit_warning(&config("[connections]\nmax = 8192"), files).is_some());
    }

    #[test]
    fn settings_beyond_the_unit_limit_are_reported() {
        let text = |more: &str| format!("names = [\"controller.test\"]\n{more}");
        let beyond = |more: &str| SMALLEST.warnings(&SMALLEST.parse_config(&text(more)).unwrap()).next();
        assert_eq!(beyond(""), None);
        assert!(beyond("[connections]\nmax = 4096\n").unwrap().contains("may use 1280 MiB"));
        assert!(beyond("[limits]\ndevices = 5000\ntasks = 5000\n").is_some());
    }
}
