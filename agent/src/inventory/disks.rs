//! Disks from `/sys/block`, with stable ids so that an approval still refers to the same disk after a reboot.
//!
//! The [`DiskId`] of a disk is the first of these names that no other disk claims:
//!
//! 1. `wwn-0x...`: its world wide name (SCSI, SAS, SATA);
//! 2. `nvme-eui. / uuid. / nvme.`: the same for NVMe;
//! 3. a `/dev/disk/by-id` link that identifies the device rather than its contents (`ata-`, `scsi-`, `nvme-`, `mmc-`,
//!    `virtio-`, `usb-` and their like), the first in alphabetical order;
//! 4. `serial-MODEL_SERIAL`;
//! 5. `path-...`: the port it is attached to;
//! 6. `name-sda`: as a last resort, the kernel's name, which may change at the next boot.
//!
//! 1, 2 and most of 3 are built from sysfs the way udev builds them, so the id is the same before and after udev has
//! seen the disk. A name that two disks claim is used by neither: a device that imitates a disk must not be erased or
//! kept in its place.

use std::collections::BTreeMap;
use std::path::Path;

use lucia_proto::base::limits::{DISK_BYTES_MAX, DISKS_MAX};
use lucia_proto::base::names::DiskId;
use lucia_proto::node::inventory::{DevicePath, Disk};

use crate::host::read;
use crate::host::root::Root;

/// The unit of `size`, regardless of the disk's sector size.
const SECTOR: u64 = 512;
/// Maximum VPD page size: a SCSI device may report 64 KiB, but a serial number has 252 bytes.
const VPD_MAX: u64 = 256;
/// Block devices that cannot be installation targets: virtual, optical, or part of another device.
const NOT_DISKS: &[&str] =
    &["loop", "ram", "zram", "sr", "fd", "dm-", "md", "nbd", "rbd", "drbd", "zd", "bcache", "mtdblock", "ubiblock"];
/// Prefixes of the `/dev/disk/by-id` links that identify the device itself.
const LINKS: &[&str] = &["wwn-", "nvme-", "ata-", "scsi-", "mmc-", "virtio-", "usb-", "ieee1394-", "memstick-"];

/// Returns the machine's disks, non-removable ones first, then by path.
pub(super) fn gather(root: &Root) -> Vec<Disk> {
    let names = read::sorted_entry_names(&root.join("sys/block"), |name| {
        !NOT_DISKS.iter().any(|not| has_numbered_prefix(name, not))
    });
    let links = read_by_id_links(root);
    let drives = names.iter().filter_map(|name| Drive::read(root, name)).collect::<Vec<_>>();
    let claims = drives.iter().map(|drive| candidate_ids(drive, &links)).collect::<Vec<_>>();
    let mut claimed = BTreeMap::<&str, u32>::new();
    for claim in claims.iter().flatten() {
        *claimed.entry(claim.as_str()).or_default() += 1;
    }
    let own = |claim: &&DiskId| claimed.get(claim.as_str()) == Some(&1);
    let disks =
        drives.iter().zip(&claims).filter_map(|(drive, claims)| drive.to_disk(claims.iter().find(own)?.clone()));
    let mut disks = disks.collect::<Vec<_>>();
    disks.sort_by(|a, b| (a.is_removable, &a.path).cmp(&(b.is_removable, &b.path)));
    disks.truncate(DISKS_MAX);
    disks
}

/// Returns whether `name` is `prefix` followed by a number (`loop7`, not `loopback`) or, for `dm-`, by anything.
fn has_numbered_prefix(name: &str, prefix: &str) -> bool {
    name.strip_prefix(prefix).is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit() || c == '_'))
}

/// A disk as the kernel shows it.
struct Drive {
    name: String,
    model: Option<String>,
    serial: Option<String>,
    wwid: Option<String>,
    sectors: u64,
    removable: bool,
    read_only: bool,
    place: Option<String>,
}

impl Drive {
    /// Returns `None` for a block device that is not a disk in its own right.
    fn read(root: &Root, name: &str) -> Option<Self> {
        let dir = root.join("sys/block").join(name);
        let sysfs_path = sysfs_path_components(&dir);
        let made_up =
            sysfs_path.iter().any(|part| part == "virtual") && !sysfs_path.iter().any(|part| part == "nvme-subsystem");
        let part_of_emmc = name.starts_with("mmcblk") && (name.contains("boot") || name.contains("rpmb"));
        // One of several paths to an NVMe disk that also appears under its own name.
        let hidden = read::is_flag_set(&dir.join("hidden"));
        if made_up || part_of_emmc || hidden {
            return None;
        }
        let first = |paths: &[&str]| paths.iter().find_map(|path| read::attribute(&dir.join(path)));
        let on_usb = sysfs_path.iter().any(|part| parse_usb_port(part).is_some());
        let is_card = read::attribute(&dir.join("device/type")).is_some_and(|kind| kind == "SD");
        Some(Self {
            model: first(&["device/model", "device/name"]),
            serial: first(&["serial", "device/serial"]).or_else(|| read_vpd_serial(&dir.join("device/vpd_pg80"))),
            wwid: first(&["wwid", "device/wwid"]),
            sectors: read::number(&dir.join("size"))?,
            // A disk in a USB enclosure reports itself as non-removable.
            removable: read::is_flag_set(&dir.join("removable")) || on_usb || is_card,
            read_only: read::is_flag_set(&dir.join("ro")),
            place: stable_attachment_path(root, name, &sysfs_path),
            name: name.to_owned(),
        })
    }

    fn to_disk(&self, id: DiskId) -> Option<Disk> {
        Some(Disk {
            id,
            // sysfs writes a slash in a name as an exclamation mark.
            path: format!("/dev/{}", self.name.replace('!', "/")).parse::<DevicePath>().ok()?,
            model: self.model.as_deref().and_then(read::sanitize),
            serial: self.serial.as_deref().and_then(read::sanitize),
            size_bytes: self.sectors.checked_mul(SECTOR).filter(|bytes| *bytes <= DISK_BYTES_MAX)?,
            is_removable: self.removable,
            is_read_only: self.read_only,
        })
    }
}

/// Returns every candidate id for a disk, best first.
fn candidate_ids(drive: &Drive, links: &LinksByDisk) -> Vec<DiskId> {
    let mut by_hardware = links.get(&drive.name).cloned().unwrap_or_default();
    let serial = drive.serial.as_deref().and_then(to_id_component);
    let model = drive.model.as_deref().and_then(to_id_component);
    if let Some(wwid) = drive.wwid.as_deref().and_then(to_id_component) {
        let digits = wwid.strip_prefix("naa.").or_else(|| wwid.strip_prefix("eui."));
        match digits {
            Some(digits) if digits.bytes().all(|b| b == b'0') => {}
            Some(digits) if !drive.name.starts_with("nvme") => by_hardware.push(format!("wwn-0x{digits}")),
            _ if drive.name.starts_with("nvme") => by_hardware.push(format!("nvme-{wwid}")),
            _ => {}
        }
    }
    if let Some(serial) = &serial {
        if drive.name.starts_with("vd") {
            by_hardware.push(format!("virtio-{serial}"));
        }
        if drive.name.starts_with("mmcblk") {
            by_hardware.push(format!("mmc-{}_{serial}", model.as_deref().unwrap_or_default()));
        }
    }
    by_hardware.sort_by(|a, b| (id_preference_rank(a), a).cmp(&(id_preference_rank(b), b)));
    by_hardware.dedup();
    let by_serial = serial.map(|serial| format!("serial-{}_{serial}", model.as_deref().unwrap_or("disk")));
    let place = drive.place.as_ref().map(|place| format!("path-{place}"));
    let name = format!("name-{}", drive.name.replace('!', "/"));
    by_hardware.into_iter().chain(by_serial).chain(place).chain([name]).filter_map(|name| name.parse().ok()).collect()
}

fn id_preference_rank(link_name: &str) -> usize {
    let best = ["wwn-", "nvme-eui.", "nvme-uuid.", "nvme-nvme."];
    best.iter().position(|prefix| link_name.starts_with(prefix)).unwrap_or(best.len())
}

/// Converts device text into one component of a disk id, as udev does. All zeros counts as absent.
fn to_id_component(text: &str) -> Option<String> {
    let clean = read::sanitize::<200>(text)?;
    let safe = |c: char| if c.is_ascii_alphanumeric() || ".:+-".contains(c) { c } else { '_' };
    let word = clean.as_str().chars().map(safe).collect::<String>().replace("..", "__");
    word.bytes().any(|b| b.is_ascii_alphanumeric() && b != b'0').then_some(word)
}

/// The links in `/dev/disk/by-id`, keyed by the kernel name of their target.
type LinksByDisk = BTreeMap<String, Vec<String>>;

fn read_by_id_links(root: &Root) -> LinksByDisk {
    let dir = root.join("dev/disk/by-id");
    let mut links = LinksByDisk::new();
    for link in read::sorted_entry_names(&dir, |name| LINKS.iter().any(|prefix| name.starts_with(prefix))) {
        let target = std::fs::read_link(dir.join(&link)).ok();
        let target = target.as_deref().and_then(Path::to_str).and_then(|target| target.strip_prefix("../../"));
        if let Some(name) = target {
            links.entry(name.replace('/', "!")).or_default().push(link);
        }
    }
    links
}

/// Reads a SCSI disk's serial number from VPD page 80h, where bytes 2 and 3 give the length of the text.
fn read_vpd_serial(path: &Path) -> Option<String> {
    let page = read::bytes(path, VPD_MAX)?;
    let (head, rest) = page.split_first_chunk::<4>()?;
    let [_, 0x80, high, low] = head else { return None };
    let length = usize::from(u16::from_be_bytes([*high, *low]));
    let text = String::from_utf8_lossy(rest.get(..length)?).trim().to_owned();
    (!text.is_empty()).then_some(text)
}

/// Returns the directories between `devices` and the disk, if `/sys/block/NAME` is a link.
fn sysfs_path_components(dir: &Path) -> Vec<String> {
    let Ok(target) = std::fs::read_link(dir) else { return Vec::new() };
    let parts = target.components().map(|part| part.as_os_str().to_string_lossy().into_owned());
    let mut parts = parts.skip_while(|part| part != "devices").skip(1).collect::<Vec<_>>();
    parts.pop();
    parts
}

/// Returns where a disk is attached, without the numbers that depend on the kernel's discovery order.
fn stable_attachment_path(root: &Root, name: &str, sysfs_path: &[String]) -> Option<String> {
    if sysfs_path.iter().any(|part| part == "virtual") {
        return None;
    }
    let mut pci = None;
    let mut usb = None;
    let mut rest = Vec::new();
    for part in sysfs_path {
        if is_pci_address(part) {
            // PCI addresses nest behind bridges; the last one is enough.
            pci = Some(format!("pci-{part}"));
        } else if let Some(port) = parse_usb_port(part) {
            usb = Some(format!("usb-{port}"));
        } else if part.strip_prefix("ata").is_some_and(read::is_all_digits) {
            rest.extend(read_ata_port(root, part));
        } else if let Some(address) = parse_scsi_address(part) {
            rest.push(format!("scsi-{address}"));
        } else if part.contains("vbd-") || part.len() == 36 {
            // A Xen disk number or a Hyper-V controller UUID.
            rest.push(part.clone());
        }
    }
    let namespace = name.strip_prefix("nvme").and_then(|rest| rest.split_once('n'));
    let namespace = namespace.map(|(_, number)| format!("ns-{number}"));
    let parts = pci.into_iter().chain(usb).chain(rest).collect::<Vec<_>>();
    if parts.is_empty() {
        return None;
    }
    to_id_component(&parts.into_iter().chain(namespace).collect::<Vec<_>>().join("-"))
}

/// `0000:3b:00.0`
fn is_pci_address(component: &str) -> bool {
    let hex = |text: &str, least: usize| text.len() >= least && text.bytes().all(|b| b.is_ascii_hexdigit());
    component.rsplit_once('.').is_some_and(|(address, function)| {
        let numbers = address.split(':').collect::<Vec<_>>();
        hex(function, 1)
            && matches!(numbers.as_slice(), [domain, bus, slot] if hex(domain, 4) && hex(bus, 2) && hex(slot, 2))
    })
}

/// `1-4.2` is port 4.2 on a bus whose number depends on discovery order.
fn parse_usb_port(component: &str) -> Option<&str> {
    let (bus, port) = component.split_once('-')?;
    (read::is_all_digits(bus) && port.split('.').all(read::is_all_digits)).then_some(port)
}

/// `2:0:1:0` is channel 0, target 1, unit 0 on a host whose number depends on discovery order.
fn parse_scsi_address(component: &str) -> Option<&str> {
    let (_, address) = component.split_once(':')?;
    (component.split(':').count() == 4 && component.split(':').all(read::is_all_digits)).then_some(address)
}

/// Returns the port on its controller: `ata7` is numbered across all controllers, but its `port_no` is not.
fn read_ata_port(root: &Root, component: &str) -> Option<String> {
    let port = read::number::<u32>(&root.join("sys/class/ata_port").join(component).join("port_no"));
    port.map(|port| format!("ata-{port}"))
}

#[cfg(test)]
mod tests;
