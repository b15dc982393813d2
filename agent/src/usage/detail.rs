//! Usage by disk and by network interface.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lucia_proto::base::bounded::Text;
use lucia_proto::base::limits::DISK_BYTES_MAX;
use lucia_proto::node::faults::{Faults, StateDiskFault};
use lucia_proto::node::usage::{DISKS_LISTED_MAX, DiskUsage, InterfaceUsage, MORE_DISKS, MountPoint, unescape_mount};
use nix::sys::statvfs::{FsFlags, statvfs};

use crate::host::mounts::{LocalFileSystem, is_read_only_in_fstab, local_file_systems};
use crate::host::read;
use crate::host::root::Root;

const FILE_MAX: u64 = 1 << 20;
/// With less space than this, the agent cannot count on saving an order.
const STATE_ROOM_MIN: u64 = 256 * 1024;
/// The room in a member of a heartbeat's `extensions`.
const UNMEASURED_TEXT_MAX: usize = 256;
/// How long the uplinks are taken as known while the interfaces stay the same.
const UPLINKS_VALID_SECS: u64 = 600;
/// Interfaces of guests. Only their names tell them from the uplink of a machine that is itself a container.
const VIRTUAL: [&str; 6] = ["veth", "docker", "br-", "tap", "vnet", "fw"];

pub(super) fn disk_usage(root: &Root, mount: &str) -> Option<DiskUsage> {
    let stat = statvfs(&root.join(mount)).ok()?;
    // Exclude root's reserve, so that the percentage in use matches df.
    let usable = stat.blocks().saturating_sub(stat.blocks_free()).saturating_add(stat.blocks_available());
    let (total_bytes, available_bytes) =
        total_and_available_bytes(usable, stat.blocks_available(), stat.fragment_size())?;
    let inodes = (stat.files() > 0)
        .then(|| stat.files().saturating_sub(stat.files_free()).saturating_mul(100).div_ceil(stat.files()));
    let inodes_percent = inodes.and_then(|percent| percent.try_into().ok());
    Some(DiskUsage { mount: Text::from_str_lossy(mount)?, total_bytes, available_bytes, inodes_percent })
}

pub(super) fn total_and_available_bytes(blocks: u64, available_blocks: u64, block_size: u64) -> Option<(u64, u64)> {
    let total = blocks.checked_mul(block_size).filter(|total| (1..=DISK_BYTES_MAX).contains(total))?;
    Some((total, available_blocks.saturating_mul(block_size).min(total)))
}

/// Returns the disks, fullest first, and those that cannot be measured, as [`UNMEASURED_DISKS`] lists them.
///
/// [`UNMEASURED_DISKS`]: lucia_proto::node::agent::UNMEASURED_DISKS
pub(super) fn all_disk_usage(root: &Root) -> (Vec<DiskUsage>, String) {
    let mountinfo = read::text(&root.join("proc/self/mountinfo"), FILE_MAX).unwrap_or_default();
    let (mut disks, mut unmeasured) = (Vec::new(), Vec::new());
    for LocalFileSystem { name, reachable_at, .. } in local_file_systems(&mountinfo) {
        match reachable_at.iter().find_map(|point| disk_usage(root, &unescape_mount(point))) {
            Some(disk) => disks.push(disk),
            None => unmeasured.extend(MountPoint::from_str_lossy(name)),
        }
    }
    disks.sort_by_key(percent_free);
    let has_more_full = disks.get(DISKS_LISTED_MAX).is_some_and(|disk| percent_free(disk) <= 10);
    (disks, list_unmeasured(&unmeasured, has_more_full))
}

/// Returns the disks that refuse writes.
pub(super) fn disk_faults(root: &Root) -> Faults {
    let [mountinfo, fstab] =
        ["proc/self/mountinfo", "etc/fstab"].map(|path| read::text(&root.join(path), FILE_MAX).unwrap_or_default());
    let is_intended =
        |disk: &LocalFileSystem<'_>| disk.reachable_at.iter().any(|point| is_read_only_in_fstab(&fstab, point));
    let read_only = local_file_systems(&mountinfo).into_iter().filter(|disk| disk.is_read_only && !is_intended(disk));
    Faults {
        health: None,
        units: None,
        read_only_disks: read_only.filter_map(|disk| Text::from_str_lossy(&unescape_mount(disk.name))).collect(),
        state_disk: state_disk_fault(root),
    }
}

fn state_disk_fault(root: &Root) -> Option<StateDiskFault> {
    let disk = statvfs(&root.state()).ok()?;
    if disk.flags().contains(FsFlags::ST_RDONLY) {
        return Some(StateDiskFault::ReadOnly);
    }
    // The agent may use root's reserve. A file system that reports no total has no such limit.
    let lacks_space = disk.blocks() > 0 && disk.blocks_free().saturating_mul(disk.fragment_size()) < STATE_ROOM_MIN;
    (lacks_space || (disk.files() > 0 && disk.files_free() == 0)).then_some(StateDiskFault::Full)
}

fn percent_free(disk: &DiskUsage) -> u64 {
    (disk.available_bytes * 100 / disk.total_bytes).min(100 - u64::from(disk.inodes_percent.unwrap_or(0)))
}

/// Lists as many mounts as fit, and says so if any that need attention are left out.
fn list_unmeasured(mounts: &[MountPoint], has_more_full: bool) -> String {
    let mut length = MORE_DISKS.len();
    let fits = |mount: &&str| {
        length += mount.len() + 1;
        length <= UNMEASURED_TEXT_MAX
    };
    let mut listed: Vec<_> =
        mounts.iter().map(MountPoint::as_str).take(DISKS_LISTED_MAX - 1).take_while(fits).collect();
    listed.extend((has_more_full || listed.len() < mounts.len()).then_some(MORE_DISKS));
    listed.join(" ")
}

/// Returns the interfaces through which traffic enters and leaves the machine. A bridge, bond, VLAN or tunnel would count
/// the same bytes again.
fn uplinks<'a>(root: &Root, names: impl Iterator<Item = &'a String> + Clone) -> BTreeSet<String> {
    let dir = |name: &str| root.join("sys/class/net").join(name);
    let below = |name: &str| {
        let links = read::sorted_entry_names(&dir(name), |entry| entry.starts_with("lower_"));
        links.into_iter().filter_map(|link| link.strip_prefix("lower_").map(str::to_owned)).collect::<Vec<_>>()
    };
    let physical: BTreeSet<_> = names.clone().filter(|name| dir(name).join("device").exists()).cloned().collect();
    if physical.is_empty() {
        let is_tunnel = |name: &str| read::number(&dir(name).join("type")) == Some(nix::libc::ARPHRD_NONE);
        let is_guest = |name: &str| VIRTUAL.iter().any(|prefix| name.starts_with(prefix));
        let is_uplink = |name: &&String| !is_guest(name) && !is_tunnel(name) && below(name).is_empty();
        return names.filter(is_uplink).cloned().collect();
    }
    &physical - &physical.iter().flat_map(|name| below(name)).collect()
}

/// The byte counters of the interfaces at one uptime.
#[derive(Debug, Default)]
pub(super) struct TrafficCounters {
    uptime: u64,
    counters: BTreeMap<String, ByteCounts>,
    /// The [`uplinks`], and the uptime at which they were found.
    uplinks: (BTreeSet<String>, u64),
}

#[derive(Debug)]
struct ByteCounts {
    received: u64,
    sent: u64,
}

impl TrafficCounters {
    /// Rereads the counters and returns the rates since the last read, busiest first. An interface whose counter
    /// decreased is skipped once.
    pub(super) fn sample_rates(&mut self, root: &Root, uptime_secs: u64) -> Vec<InterfaceUsage> {
        let text = read::text(&root.join("proc/net/dev"), FILE_MAX).unwrap_or_default();
        let counters = text.lines().filter_map(|line| {
            let (name, numbers) = line.trim().split_once(':')?;
            let mut numbers = numbers.split_ascii_whitespace().map(|number| number.parse().ok());
            let (received, sent) = (numbers.next()??, numbers.nth(7)??);
            (name != "lo" && (received, sent) != (0, 0)).then(|| (name.to_owned(), ByteCounts { received, sent }))
        });
        let counters: BTreeMap<_, _> = counters.collect();
        let mut counted = std::mem::take(&mut self.uplinks);
        if !counters.keys().eq(self.counters.keys()) || uptime_secs.abs_diff(counted.1) >= UPLINKS_VALID_SECS {
            counted = (uplinks(root, counters.keys()), uptime_secs);
        }
        let before = std::mem::replace(self, Self { uptime: uptime_secs, counters, uplinks: counted });
        let rate = |now: u64, then| {
            now.checked_sub(then)?
                .checked_div(uptime_secs.checked_sub(before.uptime)?)
                .filter(|rate| *rate < DISK_BYTES_MAX)
        };
        let mut rates: Vec<_> = self
            .counters
            .iter()
            .filter(|(name, _)| self.uplinks.0.contains(*name))
            .filter_map(|(name, now)| {
                let then = before.counters.get(name)?;
                Some(InterfaceUsage {
                    name: Text::from_str_lossy(name)?,
                    received_per_second: rate(now.received, then.received)?,
                    sent_per_second: rate(now.sent, then.sent)?,
                })
            })
            .collect();
        rates.sort_by_key(|one| Reverse(one.received_per_second + one.sent_per_second));
        rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn each_byte_is_counted_on_one_interface() {
        for (links, expected) in [
            // A Proxmox host with a bond, a VLAN and a tunnel.
            ("eth0/device eth1/device bond0/lower_eth0 vmbr0/lower_bond0 vmbr0.7/lower_vmbr0 wg0/type", "eth0 eth1"),
            // A container, whose interfaces are all virtual.
            ("eth0/mtu vmbr0/lower_eth0 veth1/mtu wg0/type", "eth0"),
            // Hyper-V counts the traffic of the accelerated interface on the synthetic one too.
            ("eth0/device eth0/lower_enP1 enP1/device", "eth0"),
        ] {
            let (scratch, mut traffic) = (Scratch::new(), TrafficCounters::default());
            for link in links.split(' ') {
                scratch.put(&format!("sys/class/net/{link}"), "65534\n");
            }
            let names: BTreeSet<_> = links.split(' ').filter_map(|link| link.split('/').next()).collect();
            let mut rates_at = |uptime| {
                let lines = names.iter().map(|name| format!("{name}: {uptime} 0 0 0 0 0 0 0 0 0\n"));
                scratch.put("proc/net/dev", &lines.collect::<String>());
                traffic.sample_rates(&scratch.root(), uptime)
            };
            rates_at(1);
            assert_eq!(rates_at(2).iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn disk_is_faulty_if_read_only_against_fstab() {
        let scratch = Scratch::new();
        let mountinfo = [
            "2 1 8:1 / / ro - ext4 /dev/sda1 rw,errors=remount-ro",
            "3 2 8:2 / /srv/my\\040data ro - xfs /dev/sda2 ro,noquota",
            "4 2 8:3 / /var/db ro - ext4 /dev/sda3 rw,emergency_ro",
            "5 2 8:4 / /archive ro - ext4 /dev/sda4 ro",
            "6 2 7:0 / /snap ro - squashfs /dev/loop0 ro",
        ];
        scratch.put("proc/self/mountinfo", &mountinfo.join("\n"));
        scratch.put(
            "etc/fstab",
            "/dev/sda4 /archive/ ext4 noatime,ro 0 2\n#old /var/db ext4 ro\nb /var/db ext4 errors=remount-ro",
        );
        let found = disk_faults(&scratch.root()).read_only_disks.first;
        assert_eq!(found.iter().map(Text::as_str).collect::<Vec<_>>(), ["/srv/my data", "/var/db"]);
    }

    #[test]
    fn disks_that_do_not_fit_are_announced() {
        for (count, length, has_more_full, expected) in [
            (0, 1, false, (0, false)),
            (0, 1, true, (1, true)),
            (11, 9, false, (11, false)),
            (12, 9, false, (12, true)),
            (3, 110, false, (3, true)),
        ] {
            let text = list_unmeasured(&vec!["/".repeat(length).parse().unwrap(); count], has_more_full);
            assert_eq!((text.split_whitespace().count(), text.ends_with(MORE_DISKS)), expected, "{text}");
        }
    }

    #[test]
    fn traffic_is_a_rate() {
        let (scratch, mut traffic) = (Scratch::new(), TrafficCounters::default());
        for (uptime, received, expected) in
            [(10, 100, vec![]), (40, 400, vec![(10, 20)]), (40, 500, vec![]), (70, 5, vec![])]
        {
            let line = |name| format!("  {name}: {received} 0 0 0 0 0 0 0 {} 0\n", 2 * received);
            scratch.put("proc/net/dev", &["lo", "eth0", "veth1"].map(line).concat());
            let rates = traffic.sample_rates(&scratch.root(), uptime);
            assert_eq!(
                rates.iter().map(|one| (one.received_per_second, one.sent_per_second)).collect::<Vec<_>>(),
                expected
            );
        }
    }
}
