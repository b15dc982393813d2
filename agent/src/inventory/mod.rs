//! The hardware inventory, read only from `/proc` and `/sys` without running any program.
//!
//! | module | reads |
//! |---|---|
//! | `cpu` | `/proc/cpuinfo` |
//! | `memory` | `/proc/meminfo` |
//! | `disks` | `/sys/block`, `/dev/disk/by-id` |
//! | [`network`] | `/sys/class/net` |
//! | `firmware` | `/sys/class/dmi/id`, `/sys/firmware/efi` |
//!
//! Device-supplied text is sanitized before it is reported, and invalid values are omitted: a plugged-in device must
//! not keep a machine from being discovered. Only processors, memory and, for an installation, one network interface are
//! required, because an inventory without them is refused.

mod cpu;
mod disks;
mod firmware;
#[cfg(test)]
pub(crate) mod fixture;
pub(crate) mod memory;
pub mod network;

use std::path::Path;

use lucia_proto::base::bounded::{OutOfBounds, Text};
use lucia_proto::base::limits::DISCOVER_REPORT_MAX;
use lucia_proto::node::inventory::{HardwareInventory, InventoryFields, RunningSystem};
use thiserror::Error;

use crate::host::read;
use crate::host::root::Root;
use network::InterfaceIp;

/// Room in a discovery report for everything but the inventory.
const REPORT_REST: usize = 1024;

/// Why the inventory cannot be gathered.
#[derive(Debug, Error)]
pub enum InventoryError {
    /// No processor was found.
    #[error("{} lists no processor; is /proc mounted?", cpu::CPUINFO)]
    Processors,
    /// The memory size was not found.
    #[error("{} does not list the total memory; is /proc mounted?", memory::MEMINFO)]
    Memory,
    /// No network interface was found.
    #[error("/sys/class/net has no interface with a MAC address; is its driver loaded?")]
    Interfaces,
    /// The architecture has no usable name.
    #[error("cannot determine this machine's architecture")]
    Architecture,
    /// The inventory exceeds a protocol limit.
    #[error("this machine's inventory exceeds the limits")]
    Bounds(#[source] OutOfBounds),
}

/// Describes the machine under `root`, including this process's IP addresses if `root` is the real root.
///
/// # Errors
/// [`InventoryError`]; never because of a disk, an address or a string.
pub fn gather(root: &Root) -> Result<HardwareInventory, InventoryError> {
    gather_with_addresses(root, &own_addresses(root))
}

fn own_addresses(root: &Root) -> Vec<InterfaceIp> {
    if root.path() == Path::new("/") { network::system_addresses() } else { Vec::new() }
}

/// Like [`gather`], for a machine that joins as a running system.
///
/// # Errors
/// As [`gather`].
pub fn gather_for_running_system(root: &Root, system: RunningSystem) -> Result<HardwareInventory, InventoryError> {
    gather_fields(root, &own_addresses(root), Some(system))
}

/// Like [`gather`], with the given addresses.
///
/// # Errors
/// As [`gather`].
pub fn gather_with_addresses(root: &Root, addresses: &[InterfaceIp]) -> Result<HardwareInventory, InventoryError> {
    gather_fields(root, addresses, None)
}

fn gather_fields(
    root: &Root,
    addresses: &[InterfaceIp],
    system: Option<RunningSystem>,
) -> Result<HardwareInventory, InventoryError> {
    let cpu = cpu::gather(root);
    if cpu.count == 0 {
        return Err(InventoryError::Processors);
    }
    let memory = memory::gather(root).ok_or(InventoryError::Memory)?;
    let interfaces = network::gather(root, addresses);
    // A running server may have only a tunnel, and its owner knows it by other means.
    if interfaces.is_empty() && system.is_none() {
        return Err(InventoryError::Interfaces);
    }
    let fields = InventoryFields {
        architecture: architecture(root)?,
        boot_mode: firmware::boot_mode(root),
        secure_boot: firmware::is_secure_boot_enabled(root),
        manufacturer: firmware::read_dmi(root, "sys_vendor", "board_vendor"),
        model: firmware::read_dmi(root, "product_name", "board_name"),
        serial_number: firmware::read_dmi(root, "product_serial", "board_serial"),
        hardware_uuid: firmware::hardware_uuid(root),
        cpu_model: cpu.model,
        logical_cpu_count: cpu.count,
        memory_bytes: memory.total,
        interfaces,
        disks: disks::gather(root),
        system,
    };
    HardwareInventory::try_from(trim_to_report_size(fields)).map_err(InventoryError::Bounds)
}

/// Returns the architecture that the kernel reports (since Linux 6.1), or else the one this program was built for.
fn architecture(root: &Root) -> Result<Text<1, 32>, InventoryError> {
    let reported = read::attribute(&root.join("proc/sys/kernel/arch"));
    let word = |text: &String| text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    let name = reported.filter(word).unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    name.parse().or_else(|_| std::env::consts::ARCH.parse()).map_err(|_| InventoryError::Architecture)
}

/// Trims the least useful data, addresses first. Each list is bounded, but together they can exceed one report.
fn trim_to_report_size(mut fields: InventoryFields) -> InventoryFields {
    while serde_json::to_vec(&fields).map_or(0, |json| json.len()) > DISCOVER_REPORT_MAX - REPORT_REST {
        let most = fields.interfaces.iter().map(|interface| interface.addresses.len()).max().unwrap_or(0);
        if most > 1 {
            fields.interfaces.iter_mut().for_each(|interface| interface.addresses.truncate(most / 2));
        } else if fields.disks.len() > fields.interfaces.len() {
            fields.disks.pop();
        } else if fields.interfaces.len() > 1 {
            fields.interfaces.pop();
        } else {
            break;
        }
    }
    fields
}

#[cfg(test)]
mod tests;
