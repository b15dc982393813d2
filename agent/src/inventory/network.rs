//! Network interfaces from `/sys/class/net`, with addresses supplied by the caller.
//!
//! Physical interfaces with an Ethernet address are listed, and then the bridges, bonds and VLANs that have one of the
//! machine's addresses. If a machine has no physical one, as in a container, all virtual ones are listed.

use std::net::IpAddr;
use std::path::Path;

use lucia_proto::base::limits::{ADDRESSES_PER_INTERFACE_MAX, INTERFACES_MAX};
use lucia_proto::node::inventory::{Interface, InterfaceName, MacAddress};

use crate::host::read;
use crate::host::root::Root;

/// ARPHRD_ETHER, the kernel's type for interfaces with six-byte addresses, including WLAN.
const ETHERNET: u32 = 1;
/// How the names start of the interfaces whose addresses only the machine's own guests can reach.
const GUEST_NETWORKS: [&str; 7] = ["docker", "veth", "virbr", "lxcbr", "lxdbr", "podman", "cni"];

/// An address and the interface that has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InterfaceIp {
    /// The kernel's name for the interface.
    pub interface: String,
    /// The address.
    pub ip: IpAddr,
}

/// Returns the addresses in this process's network namespace, the only inventory data that no file provides.
#[must_use]
pub fn system_addresses() -> Vec<InterfaceIp> {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let address = |found: nix::ifaddrs::InterfaceAddress| {
        let storage = found.address?;
        let v4 = storage.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
        let ip = v4.or_else(|| storage.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))?;
        Some(InterfaceIp { interface: found.interface_name, ip })
    };
    interfaces.filter_map(address).collect()
}

pub(super) fn gather(root: &Root, addresses: &[InterfaceIp]) -> Vec<Interface> {
    let net = root.join("sys/class/net");
    let found = read::sorted_entry_names(&net, |name| name != "lo");
    let (real, imaginary): (Vec<_>, Vec<_>) = found.into_iter().partition(|name| !is_virtual(&net, name));
    let describe = |names: Vec<String>| {
        let described = names.iter().filter_map(|name| read_interface(&net, name, addresses));
        described.take(INTERFACES_MAX).collect::<Vec<_>>()
    };
    let physical = describe(real.clone());
    let has_address = |name: &String| addresses.iter().any(|it| it.interface == *name && !is_link_local(&it.ip));
    let is_listed = |name: &String| physical.is_empty() || (has_address(name) && !is_guest_network(name));
    describe(real.into_iter().chain(imaginary.into_iter().filter(is_listed)).collect())
}

/// Docker names the bridge of a network `br-` and twelve digits of its id.
fn is_guest_network(name: &str) -> bool {
    GUEST_NETWORKS.iter().any(|prefix| name.starts_with(prefix))
        || name.strip_prefix("br-").is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

fn is_virtual(sysfs_net_dir: &Path, name: &str) -> bool {
    let target = std::fs::read_link(sysfs_net_dir.join(name));
    target.is_ok_and(|target| target.components().any(|part| part.as_os_str() == "virtual"))
}

fn read_interface(sysfs_net_dir: &Path, name: &str, addresses: &[InterfaceIp]) -> Option<Interface> {
    let dir = sysfs_net_dir.join(name);
    if read::number::<u32>(&dir.join("type")) != Some(ETHERNET) {
        return None;
    }
    let mac = read::attribute(&dir.join("address"))?.to_ascii_lowercase();
    // The tunnel devices in every network namespace have this address.
    if mac == "00:00:00:00:00:00" {
        return None;
    }
    let name = name.parse::<InterfaceName>().ok()?;
    let mac_address = mac.parse::<MacAddress>().ok()?;
    let own = addresses.iter().filter(|address| address.interface == name.as_str());
    let mut own = own.map(|address| address.ip.to_canonical()).collect::<Vec<_>>();
    own.sort_by_key(|ip| (is_link_local(ip), *ip));
    own.dedup();
    own.truncate(ADDRESSES_PER_INTERFACE_MAX);
    Some(Interface { name, mac_address, addresses: own })
}

fn is_link_local(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    fn add_interface(scratch: &Scratch, name: &str, kind: &str, mac: &str) {
        let parent = if name.starts_with('e') { "pci0000:00/0000:00:03.0" } else { "virtual" };
        let dir = format!("sys/devices/{parent}/net/{name}");
        scratch.put(&format!("{dir}/type"), kind);
        scratch.put(&format!("{dir}/address"), mac);
        std::fs::create_dir_all(scratch.root().join("sys/class/net")).unwrap();
        let link = scratch.root().join("sys/class/net").join(name);
        std::os::unix::fs::symlink(format!("../../devices/{parent}/net/{name}"), link).unwrap();
    }

    fn names(scratch: &Scratch) -> Vec<String> {
        gather(&scratch.root(), &[]).iter().map(|found| found.name.to_string()).collect()
    }

    #[test]
    fn virtual_interfaces_are_only_a_fallback() {
        let scratch = Scratch::new();
        assert!(names(&scratch).is_empty());
        add_interface(&scratch, "lo", "772\n", "00:00:00:00:00:00\n");
        add_interface(&scratch, "gretap0", "1\n", "00:00:00:00:00:00\n");
        add_interface(&scratch, "tunl0", "768\n", "0.0.0.0\n");
        assert!(names(&scratch).is_empty());
        add_interface(&scratch, "veth0", "1\n", "02:00:00:00:00:01\n");
        assert_eq!(names(&scratch), ["veth0"]);
        add_interface(&scratch, "eib0", "32\n", "80:00:02:08:fe:80:00:00:00:00:00:00:f4:52:14:03:00:1b:b2:51\n");
        add_interface(&scratch, "ebad", "1\n", "zz\n");
        add_interface(&scratch, "e\u{202e}", "1\n", "02:00:00:00:00:03\n");
        assert_eq!(names(&scratch), ["veth0"]);
        add_interface(&scratch, "eno1", "1\n", "02:00:00:00:00:0A\n");
        assert_eq!(names(&scratch), ["eno1"]);
        assert_eq!(gather(&scratch.root(), &[])[0].mac_address.as_str(), "02:00:00:00:00:0a");
    }

    #[test]
    fn bridge_with_the_machines_address_is_listed() {
        let (scratch, mut addresses) = (Scratch::new(), Vec::new());
        add_interface(&scratch, "eno1", "1\n", "02:00:00:00:00:01\n");
        for (name, ip) in [
            ("vmbr0", "192.0.2.7"),
            ("br-lan", "192.0.2.8"),
            ("tap0", "fe80::1"),
            ("docker0", "172.17.0.1"),
            ("br-0123456789ab", "172.18.0.1"),
        ] {
            add_interface(&scratch, name, "1\n", "02:00:00:00:00:01\n");
            addresses.push(InterfaceIp { interface: name.into(), ip: ip.parse().unwrap() });
        }
        let found = gather(&scratch.root(), &addresses);
        let found: Vec<_> = found.iter().map(|one| format!("{} {:?}", one.name, one.addresses)).collect();
        assert_eq!(found, ["eno1 []", "br-lan [192.0.2.8]", "vmbr0 [192.0.2.7]"]);
    }

    #[test]
    fn addresses_are_unique_sorted_and_bounded() {
        let scratch = Scratch::new();
        add_interface(&scratch, "eno1", "1\n", "02:00:00:00:00:01\n");
        let on = |interface: &str, ip: &str| InterfaceIp { interface: interface.into(), ip: ip.parse().unwrap() };
        let few = [
            on("eno1", "fe80::1"),
            on("eno1", "2001:db8::1"),
            on("eno1", "::ffff:192.0.2.7"),
            on("eno1", "192.0.2.7"),
            on("eno2", "192.0.2.8"),
        ];
        let found = gather(&scratch.root(), &few).remove(0).addresses;
        assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), ["192.0.2.7", "2001:db8::1", "fe80::1"]);
        let many = (0..99).map(|n| on("eno1", &format!("192.0.2.{n}"))).collect::<Vec<_>>();
        assert_eq!(gather(&scratch.root(), &many)[0].addresses.len(), ADDRESSES_PER_INTERFACE_MAX);
    }

    #[test]
    fn the_machine_knows_its_own_addresses() {
        assert!(system_addresses().iter().all(|address| !address.interface.is_empty()));
    }
}
