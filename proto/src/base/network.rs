//! An address range such as `10.0.0.0/8`.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;
use thiserror::Error;

/// A range of IPv4 or IPv6 addresses. An IPv4-mapped IPv6 address counts as IPv4.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

/// The text is not a range.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{text:?} is not a valid network; use a form such as 10.0.0.0/8 or fd00::/8, with no host bits set")]
pub struct BadNetwork {
    text: String,
}

impl Network {
    /// Returns whether the range contains `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Network {
    type Err = BadNetwork;

    /// Parses `address/prefix` or a single address. Bits beyond the prefix are rejected as misleading.
    fn from_str(text: &str) -> Result<Self, BadNetwork> {
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).ok();
        let is_exact = |network: &IpNet| network.addr().to_canonical() == network.network();
        network.filter(is_exact).map(Self).ok_or_else(|| BadNetwork { text: text.chars().take(64).collect() })
    }
}

/// Returns the source that limits count `address` under: an IPv4 address, or the first address of an IPv6 /64, since one
/// host can use all of that.
#[must_use]
pub fn source_of(address: IpAddr) -> IpAddr {
    let address = address.to_canonical();
    IpNet::new(address, if address.is_ipv4() { 32 } else { 64 }).map_or(address, |source| source.network())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_parses_strictly_and_matches_addresses() {
        for (text, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("10.0.0.0/8", "::ffff:10.1.2.3", "::10.1.2.3"),
            ("0.0.0.0/0", "255.255.255.255", "::1"),
            ("192.0.2.7", "192.0.2.7", "192.0.2.8"),
            ("fd00::/8", "fdff::1", "fc00::1"),
            ("::/0", "2001:db8::1", "10.0.0.1"),
            ("::1", "::1", "::2"),
        ] {
            let network: Network = text.parse().unwrap();
            assert!(network.contains(inside.parse().unwrap()), "{text} {inside}");
            assert!(!network.contains(outside.parse().unwrap()), "{text} {outside}");
        }
        for bad in [
            "",
            "10.0.0.1/8",
            "10.0.0.0/33",
            "10.0.0.0/+8",
            "10.0.0.0/",
            "fd00::/129",
            "::ffff:10.0.0.0/104",
            "010.0.0.0/8",
            "a",
        ] {
            assert!(bad.parse::<Network>().is_err(), "{bad:?}");
        }
    }
}
