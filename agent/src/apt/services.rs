//! Which services `--restart-services` restarts.

use std::collections::BTreeSet;

use lucia_proto::orders::ServiceName;

use super::machine::units_using_replaced_libraries;
use super::plan::list_needrestart_services;
use crate::host::root::Root;

/// The starts of the names of services whose restart would end sessions, the network, containers or guests. needrestart
/// leaves these alone too, but lists them.
const NEVER_RESTARTED: [&str; 29] = [
    "ModemManager",
    "NetworkManager",
    "apt-daily",
    "cloud-",
    "console-getty",
    "container-getty@",
    "containerd",
    "dbus",
    "docker",
    "emergency",
    "frr",
    "gdm",
    "getty@",
    "ifup@",
    "libvirt",
    "lightdm",
    "lxc",
    "networking",
    "openvpn",
    "pve-container@",
    "rc-local",
    "rescue",
    "sddm",
    "serial-getty@",
    "systemd-logind",
    "unattended-upgrades",
    "user@",
    "virtlogd",
    "wpa_supplicant",
];

/// Returns the services that use old libraries and can be restarted. Without needrestart, the processes' maps tell.
#[must_use]
pub fn restartable_services(root: &Root) -> BTreeSet<ServiceName> {
    let found = list_needrestart_services().unwrap_or_else(|| units_using_replaced_libraries(root));
    let is_safe = |unit: &ServiceName| {
        !unit.is_agent_unit() && !NEVER_RESTARTED.iter().any(|start| unit.as_str().starts_with(start))
    };
    found.iter().filter_map(|unit| unit.parse().ok()).filter(is_safe).collect()
}
