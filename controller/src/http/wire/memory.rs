//! Calculates the controller's maximum memory use.
//!
//! The unit's `MemoryMax=` is [`UNIT_MAX`]. A test compares the two, and the default settings leave a fifth of it free.

use lucia_people::api::scripts::SCRIPTS_MAX;
use lucia_proto::base::limits::{
    DISCOVER_REPORT_MAX, DRAFTS_BYTES_MAX, INVENTORY_ASSURED, INVENTORY_SHARED_MAX, MACHINE_ROW_MAX, REPORT_MAX,
    SCRIPT_MAX, STATUS_ASSURED, STATUS_SHARED_MAX, TASK_ROW_MAX,
};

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
/// The unit's memory limit.
const UNIT_MAX: usize = 1280 * KIB * KIB;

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

/// Returns the MiB that the settings allow, if that exceeds the unit's limit.
#[must_use]
pub fn mib_needed_if_over_unit_limit(config: &Config) -> Option<usize> {
    let most = peak_memory_bytes(config);
    (most > UNIT_MAX).then_some(most.div_ceil(KIB * KIB))
}

/// A warning if a full fleet cannot connect with these settings and this limit of open files.
#[must_use]
pub fn connection_limit_warning(config: &Config, open_files: u64) -> Option<String> {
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

    #[test]
    fn unit_memory_limit_leaves_headroom_over_defaults() {
        let given = UNIT.lines().find_map(|line| line.strip_prefix("MemoryMax=")?.strip_suffix('M'));
        let given = given.unwrap().parse::<usize>().unwrap() * KIB * KIB;
        assert_eq!(given, UNIT_MAX);
        let usual = peak_memory_bytes(&Config::parse("names = [\"a\"]").unwrap());
        println!("{} of {} MiB", usual >> 20, given >> 20);
        assert!(usual * 5 <= given * 4, "{} MiB of {}", usual >> 20, given >> 20);
        assert!(usual * 2 > given, "the unit gives more than twice what is reckoned");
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
        let beyond = |more: &str| mib_needed_if_over_unit_limit(&Config::parse(&text(more)).unwrap());
        assert_eq!(beyond(""), None);
        let [some, more] = [4096, 8192].map(|max| beyond(&format!("[connections]\nmax = {max}\n")));
        assert!(some.unwrap() > UNIT_MAX >> 20 && more.unwrap() > some.unwrap(), "{some:?} {more:?}");
        assert!(beyond("[limits]\ndevices = 5000\ntasks = 5000\n").is_some());
    }
}
