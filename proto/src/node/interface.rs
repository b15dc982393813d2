//! What a heartbeat says about the interface that it was sent from.

use std::net::IpAddr;

use super::inventory::MacAddress;
use crate::base::extensions::Extensions;

/// Holds the address, and after a space the MAC address if there is one.
const INTERFACE: &str = "interface";

/// The node's own end of its connection to the controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalInterface {
    /// The connection's local address. NAT or a proxy makes the controller see another one.
    pub address: IpAddr,
    /// Absent for IPv6, and for an interface without one, such as a tunnel.
    pub mac_address: Option<MacAddress>,
}

impl LocalInterface {
    /// Adds it to a heartbeat's `extensions`.
    #[must_use]
    pub fn add_to(&self, extensions: Extensions) -> Extensions {
        let mac = self.mac_address.as_ref().map(|mac| format!(" {mac}")).unwrap_or_default();
        extensions.with(INTERFACE, &format!("{}{mac}", self.address))
    }

    /// Reads it from a heartbeat's `extensions`.
    #[must_use]
    pub fn from_extensions(extensions: &Extensions) -> Option<Self> {
        let mut words = extensions.get(INTERFACE)?.split(' ');
        Some(Self { address: words.next()?.parse().ok()?, mac_address: words.next().and_then(|mac| mac.parse().ok()) })
    }
}
