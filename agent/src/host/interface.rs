//! Finds the interface that has an address. The daemon's sandbox has no netlink, so this reads the routing table.

use std::net::{IpAddr, Ipv4Addr};

use lucia_proto::node::interface::LocalInterface;

use super::root::Root;
use super::{read, read_text};

const ROUTES_MAX: u64 = 1 << 20;

/// Returns `address`, which must be one of this machine's, with the MAC address of its interface.
#[must_use]
pub fn local_interface(root: &Root, address: IpAddr) -> LocalInterface {
    let address = address.to_canonical();
    let mac_address = || {
        let IpAddr::V4(address) = address else { return None };
        let routes = read_text(&root.join("proc/self/net/route"), ROUTES_MAX).ok()?;
        let dir = root.join("sys/class/net").join(interface_of(&routes, address)?);
        read::attribute(&dir.join("address"))?.parse().ok()
    };
    LocalInterface { address, mac_address: mac_address() }
}

/// Returns the interface of the most specific route to the address, and of those the one with the lowest metric.
fn interface_of(routes: &str, address: Ipv4Addr) -> Option<&str> {
    // The kernel prints addresses as numbers in its own byte order.
    let parse = |hex: &str| u32::from_str_radix(hex, 16).ok().map(u32::from_be);
    let matching = routes.lines().filter_map(|line| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let &[name, destination, _, _, _, _, metric, mask, ..] = columns.as_slice() else { return None };
        let (mask, metric) = (parse(mask)?, metric.parse::<u32>().ok()?);
        (address.to_bits() & mask == parse(destination)?).then_some((!mask, metric, name))
    });
    matching.min().map(|(_, _, name)| name)
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::extensions::Extensions;

    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn address_is_reported_with_the_mac_of_its_interface() {
        let scratch = Scratch::new();
        scratch.put(
            "proc/self/net/route",
            "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
             eth0\t00000000\t010AA8C0\t0003\t0\t0\t100\t00000000\t0\t0\t0\n\
             wlan0\t0014A8C0\t00000000\t0001\t0\t0\t600\t00FFFFFF\t0\t0\t0\n\
             br0\t0014A8C0\t00000000\t0001\t0\t0\t100\t00FFFFFF\t0\t0\t0\n\
             wg0\t0000080A\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\t0\t0\n",
        );
        for (name, mac) in [("eth0", "52:54:00:00:00:01"), ("br0", "52:54:00:00:00:02"), ("wg0", "")] {
            scratch.put(&format!("sys/class/net/{name}/address"), &format!("{mac}\n"));
        }
        for (address, mac) in [
            ("192.168.20.7", Some("52:54:00:00:00:02")),
            ("203.0.113.9", Some("52:54:00:00:00:01")),
            ("10.8.0.2", None),
            ("fd00::7", None),
        ] {
            let sent = local_interface(&scratch.root(), address.parse().unwrap()).add_to(Extensions::default());
            let found = LocalInterface::from_extensions(&sent).unwrap();
            assert_eq!(
                (found.address, found.mac_address),
                (address.parse().unwrap(), mac.map(|mac| mac.parse().unwrap()))
            );
        }
    }
}
