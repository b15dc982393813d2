//! Usage by disk and by network interface.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lucia_proto::base::bounded::Text;
use lucia_proto::base::limits::DISK_BYTES_MAX;
use lucia_proto::node::usage::{DiskUsage, InterfaceUsage};
use nix::sys::statvfs::statvfs;

use crate::host::root::Root;
use crate::inventory::read;

const FILE_MAX: u64 = 1 << 20;
/// Only these file systems are queried for their size: a network file system can hang, and an image is always full.
const LOCAL: [&str; 11] = ["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "vfat", "exfat", "ntfs3"];
/// Interfaces of guests. Only their names tell them from the uplink of a machine that is itself a container.
const VIRTUAL: [&str; 6] = ["veth", "docker", "br-", "tap", "vnet", "fw"];

/// Returns each local file system once, by its shortest mount point.
fn local_mount_points(mountinfo: &str) -> Vec<String> {
    let mut found: Vec<_> = mountinfo
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ');
            let (block_device, point) = (fields.nth(2)?, fields.nth(1)?);
            let kind = fields.skip_while(|field| *field != "-").nth(1)?;
            (point == "/" || LOCAL.contains(&kind)).then_some((point.len(), point, block_device))
        })
        .collect();
    found.sort_unstable();
    found.dedup_by_key(|(_, point, _)| *point);
    let mut block_devices = BTreeSet::new();
    found
        .into_iter()
        .filter(|(.., block_device)| block_devices.insert(*block_device))
        .map(|(_, point, _)| point.replace("\\040", " "))
        .collect()
}

pub(super) fn disk_usage(root: &Root, mount: &str) -> Option<DiskUsage> {
    let stat = statvfs(&root.join(mount)).ok()?;
    // Exclude root's reserve, so that the percentage in use matches df.
    let usable = stat.blocks().saturating_sub(stat.blocks_free()).saturating_add(stat.blocks_available());
    let (total_bytes, available_bytes) =
        total_and_available_bytes(usable, stat.blocks_available(), stat.fragment_size())?;
    let inodes = stat.files().saturating_sub(stat.files_free()).saturating_mul(100).checked_div(stat.files());
    let inodes_percent = inodes.and_then(|percent| percent.try_into().ok());
    Some(DiskUsage { mount: Text::from_str_lossy(mount)?, total_bytes, available_bytes, inodes_percent })
}

pub(super) fn total_and_available_bytes(blocks: u64, available_blocks: u64, block_size: u64) -> Option<(u64, u64)> {
    let total = blocks.checked_mul(block_size).filter(|total| (1..=DISK_BYTES_MAX).contains(total))?;
    Some((total, available_blocks.saturating_mul(block_size).min(total)))
}

/// Returns the disks, fullest first.
pub(super) fn all_disk_usage(root: &Root) -> Vec<DiskUsage> {
    let mountinfo = read::text(&root.join("proc/self/mountinfo"), FILE_MAX).unwrap_or_default();
    let mut disks: Vec<_> = local_mount_points(&mountinfo).iter().filter_map(|mount| disk_usage(root, mount)).collect();
    disks.sort_by_key(|disk| {
        (disk.available_bytes * 100 / disk.total_bytes).min(100 - u64::from(disk.inodes_percent.unwrap_or(0)))
    });
    disks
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
        let mut counters: BTreeMap<_, _> = counters.collect();
        let counted = uplinks(root, counters.keys());
        counters.retain(|name, _| counted.contains(name));
        let before = std::mem::replace(self, Self { uptime: uptime_secs, counters });
        let rate = |now: u64, then| {
            now.checked_sub(then)?
                .checked_div(uptime_secs.checked_sub(before.uptime)?)
                .filter(|rate| *rate < DISK_BYTES_MAX)
        };
        let mut rates: Vec<_> = self
            .counters
            .iter()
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

    // spec: RS-9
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

    // spec: LG-20
    #[test]
    fn disks_count_once_and_traffic_is_a_rate() {
        let mountinfo = "1 0 8:1 /usr/lib /usr/lib ro - ext4 /dev/sda1 rw\n2 0 8:1 / / ro shared:1 - ext4 /dev/sda1 rw\n\
            3 2 8:2 / /srv/my\\040data ro - xfs /dev/sda2 rw\n4 2 0:9 / /nfs ro - nfs4 a:/b rw\n5 2 7:0 / /snap ro - squashfs /dev/loop0 ro\n";
        assert_eq!(local_mount_points(mountinfo), ["/", "/srv/my data"]);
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
