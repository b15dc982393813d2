//! The hardware inventory that a machine reports in discovery. Every field is bounded, since the machine has not been
//! approved yet.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::base::bounded::{OutOfBounds, Text, ensure};
use crate::base::digest::Digest;
use crate::base::limits::{
    ADDRESSES_PER_INTERFACE_MAX, CPUS_MAX, DISK_BYTES_MAX, DISKS_MAX, INTERFACES_MAX, MEMORY_BYTES_MAX,
};
use crate::base::names::{DiskId, Hostname};
use crate::checked_text;

/// One line of text about the hardware, as its maker wrote it.
pub type HardwareText = Text<1, 128>;

checked_text! {
    /// A network interface, as the kernel names it (IFNAMSIZ less one; no space, no slash).
    InterfaceName, BadInterfaceName, "an interface name: 1 to 15 printable ASCII characters without spaces or slashes",
    |text| (1..=15).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_graphic() && b != b'/')
}

checked_text! {
    /// A hardware address: six bytes in lower-case hex, colons between.
    MacAddress, BadMacAddress, "a MAC address such as 52:54:00:12:34:56 in lower case",
    |text| {
        text.len() == 17
            && text.bytes().enumerate().all(|(at, b)| match at % 3 {
                2 => b == b':',
                _ => matches!(b, b'0'..=b'9' | b'a'..=b'f'),
            })
    }
}

checked_text! {
    /// Where the installer finds a disk.
    DevicePath, BadDevicePath, "a device path: /dev/ and up to 123 of A-Z, a-z, 0-9, . _ : + - and /, without ..",
    |text| {
        text.len() <= 128
            && text.strip_prefix("/dev/").is_some_and(|name| !name.is_empty())
            && !text.contains("..")
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._:+-/".contains(&b))
    }
}

/// How the machine booted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub enum BootMode {
    /// UEFI firmware.
    Uefi,
    /// A BIOS, or UEFI's imitation of one.
    Bios,
}

/// The plain fields of [`HardwareInventory`], before they are checked together.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct InventoryFields {
    /// Machine architecture as the kernel names it: `x86_64`.
    pub architecture: Text<1, 32>,
    /// How the machine booted.
    pub boot_mode: BootMode,
    /// Whether Secure Boot is enabled; absent if unknown.
    pub secure_boot: Option<bool>,
    /// The manufacturer; absent if the firmware does not report it.
    pub manufacturer: Option<HardwareText>,
    /// The model name.
    pub model: Option<HardwareText>,
    /// The serial number.
    pub serial_number: Option<HardwareText>,
    /// The machine's firmware UUID.
    pub hardware_uuid: Option<Text<1, 64>>,
    /// The CPU's model name.
    pub cpu_model: Option<HardwareText>,
    /// Logical processors, 1 to 4096.
    pub logical_cpu_count: u32,
    /// Memory in bytes, 1 to 2^50.
    pub memory_bytes: u64,
    /// Network interfaces, 1 to 128, with unique names. A running system may have none.
    pub interfaces: Vec<Interface>,
    /// Disks, at most 128, with unique ids and paths.
    pub disks: Vec<Disk>,
    /// The installed system, if the machine asks to join as it runs.
    pub system: Option<RunningSystem>,
}

/// What a machine that asks to join reports about its installed system.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RunningSystem {
    /// `PRETTY_NAME` of os-release.
    pub os: HardwareText,
    /// The kernel's release.
    pub kernel: HardwareText,
    /// A hash of `/etc/machine-id`, since the id itself is confidential; absent if the machine has none.
    pub machine_id: Option<Digest>,
    /// The node name it asks for.
    pub requested_name: Hostname,
    /// Whether it wants to take part in the fleet's directory.
    pub wants_directory: bool,
}

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Interface {
    /// The kernel's name.
    pub name: InterfaceName,
    /// The hardware address.
    pub mac_address: MacAddress,
    /// Its current addresses, at most 32.
    pub addresses: Vec<IpAddr>,
}

/// A disk.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Disk {
    /// Identifies the disk in an approval. Stable across reboots.
    pub id: DiskId,
    /// Its current path.
    pub path: DevicePath,
    /// Its model name.
    pub model: Option<HardwareText>,
    /// Its serial number.
    pub serial: Option<HardwareText>,
    /// Size in bytes; 0 for a drive without a medium.
    pub size_bytes: u64,
    /// Whether it is removable.
    pub is_removable: bool,
    /// Whether it is read-only.
    pub is_read_only: bool,
}

/// A checked hardware inventory. Reading it from JSON goes through the same check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "InventoryFields")]
pub struct HardwareInventory(InventoryFields);

impl HardwareInventory {
    /// Returns the SHA-256 of the inventory without IP addresses, which identifies the hardware regardless of its
    /// network.
    ///
    /// The order in which the machine lists its interfaces, disks and addresses does not count. A change of this hash
    /// raises the inventory's revision and invalidates an approval.
    #[must_use]
    pub fn inventory_hash(&self) -> Digest {
        let mut fields = self.0.clone();
        for interface in &mut fields.interfaces {
            interface.addresses.clear();
        }
        fields.interfaces.sort_by(|a, b| a.name.cmp(&b.name));
        fields.disks.sort_by(|a, b| a.id.cmp(&b.id));
        // Strings, numbers and lists always serialize.
        Digest::of(&serde_json::to_vec(&fields).unwrap_or_default())
    }

    /// Returns the disk with this id.
    #[must_use]
    pub fn disk(&self, id: &DiskId) -> Option<&Disk> {
        self.0.disks.iter().find(|disk| disk.id == *id)
    }
}

impl TryFrom<InventoryFields> for HardwareInventory {
    type Error = OutOfBounds;

    fn try_from(fields: InventoryFields) -> Result<Self, OutOfBounds> {
        ensure((1..=CPUS_MAX).contains(&fields.logical_cpu_count), "logicalCpuCount", "1 to 4096")?;
        ensure((1..=MEMORY_BYTES_MAX).contains(&fields.memory_bytes), "memoryBytes", "1 to 2^50")?;
        let fewest = usize::from(fields.system.is_none());
        ensure((fewest..=INTERFACES_MAX).contains(&fields.interfaces.len()), "interfaces", "1 to 128")?;
        ensure(fields.disks.len() <= DISKS_MAX, "disks", "at most 128")?;
        let mut names = BTreeSet::new();
        for interface in &fields.interfaces {
            ensure(interface.addresses.len() <= ADDRESSES_PER_INTERFACE_MAX, "addresses", "at most 32 per interface")?;
            let canonical = interface.addresses.iter().all(|address| address.to_canonical() == *address);
            ensure(canonical, "addresses", "IPv4 addresses must not be in IPv6 form")?;
            ensure(names.insert(&interface.name), "interfaces", "no duplicate names")?;
        }
        let (mut ids, mut paths) = (BTreeSet::new(), BTreeSet::new());
        for disk in &fields.disks {
            ensure(disk.size_bytes <= DISK_BYTES_MAX, "sizeBytes", "at most 2^53")?;
            ensure(ids.insert(&disk.id) && paths.insert(&disk.path), "disks", "no duplicate ids or paths")?;
        }
        Ok(Self(fields))
    }
}

impl Deref for HardwareInventory {
    type Target = InventoryFields;
    fn deref(&self) -> &InventoryFields {
        &self.0
    }
}

#[cfg(test)]
mod tests;
