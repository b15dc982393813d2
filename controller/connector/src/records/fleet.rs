//! The nodes in the worker's list, each with the address that the controller reports for it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use lucia_people::api::connector::{FleetSnapshot, NodeSnapshot};
use lucia_people::api::records::RecordState;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::network::Network;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::interface::LocalInterface;
use lucia_proto::node::liveness::Liveness;

use super::names::NameList;

/// How long a node must have had an address before a record gets it.
pub(crate) const STABLE_AFTER: Duration = Duration::from_secs(30);

/// A record's state, and what that is about.
pub(super) type Status = (RecordState, Option<String>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedNode {
    pub(crate) id: NodeId,
    /// From the worker's list.
    pub(crate) hostname: Hostname,
    pub(crate) address: NodeAddress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeAddress {
    /// It has connected from its own address for long enough.
    Stable(LocalInterface),
    /// It connects from its own address, but not yet for long enough.
    Settling(LocalInterface),
    /// It is offline or frozen, or the controller does not say. This may be its last address.
    Inactive(Option<LocalInterface>),
    /// Its agent does not report its own address.
    Unreported,
    /// It connects from this address, which is not its own.
    BehindNat(IpAddr),
}

impl NodeAddress {
    /// Returns where its record must point, or else the state of a node that has no record.
    pub(super) fn usable(&self, networks: &[Network]) -> Result<&LocalInterface, Status> {
        let about = |state, address: IpAddr| Err((state, Some(address.to_string())));
        match self {
            Self::Stable(own) | Self::Settling(own) if !is_within(networks, own.address) => {
                about(RecordState::OutsideNetworks, own.address)
            }
            Self::Stable(own) => Ok(own),
            Self::Settling(own) => about(RecordState::Pending, own.address),
            Self::Inactive(_) => Err((RecordState::NoAddress, None)),
            Self::Unreported => Err((RecordState::Unreported, None)),
            Self::BehindNat(address) => about(RecordState::BehindNat, *address),
        }
    }

    /// Returns the state of a record with this address that nothing changes. `reason` is why nothing does.
    pub(super) fn status_of_unchanged(&self, recorded: IpAddr, reason: Status) -> Status {
        match self {
            Self::Stable(own) | Self::Settling(own) if own.address != recorded => reason,
            Self::BehindNat(_) => reason,
            Self::Stable(_) | Self::Settling(_) | Self::Inactive(_) | Self::Unreported => (RecordState::Current, None),
        }
    }

    pub(super) fn last_known(&self, networks: &[Network]) -> Option<&LocalInterface> {
        match self {
            Self::Stable(own) | Self::Settling(own) | Self::Inactive(Some(own)) => {
                Some(own).filter(|own| is_within(networks, own.address))
            }
            Self::Inactive(None) | Self::Unreported | Self::BehindNat(_) => None,
        }
    }
}

pub(super) fn is_within(networks: &[Network], address: IpAddr) -> bool {
    // An IPv4-mapped address would become an IPv6 record.
    address == address.to_canonical() && networks.iter().any(|network| network.contains(address))
}

/// Times how long each node has had its address. The controller is not trusted with that.
#[derive(Debug)]
pub(crate) struct AddressTracker {
    stable_after: Duration,
    /// Each active node's address, and when that is stable.
    addresses: BTreeMap<NodeId, (LocalInterface, UnixTime)>,
}

impl AddressTracker {
    pub(crate) const fn new(stable_after: Duration) -> Self {
        Self { stable_after, addresses: BTreeMap::new() }
    }

    /// Returns every node in the list, by name. Without a snapshot, all are inactive.
    pub(crate) fn update(
        &mut self,
        names: &NameList,
        snapshot: Option<&FleetSnapshot>,
        now: UnixTime,
    ) -> Vec<ListedNode> {
        let snapshot = snapshot.filter(|_| names.expiry(now).is_none());
        let reported: BTreeMap<_, _> =
            snapshot.iter().flat_map(|all| all.nodes.iter()).map(|it| (&it.node_id, it)).collect();
        let mut former = std::mem::take(&mut self.addresses);
        let mut fleet = Vec::with_capacity(names.entries.len());
        for entry in &names.entries {
            let node = reported.get(&entry.id).zip(snapshot);
            let mut address =
                node.map_or(NodeAddress::Inactive(None), |(node, all)| reported_address(node, all.started_at));
            if let NodeAddress::Settling(own) = &address {
                let same = former.remove(&entry.id).filter(|(before, _)| before == own);
                let latest = now.plus(self.stable_after);
                let stable_at = same.map_or(latest, |(_, at)| at.min(latest));
                self.addresses.insert(entry.id.clone(), (own.clone(), stable_at));
                if stable_at <= now {
                    address = NodeAddress::Stable(own.clone());
                }
            }
            fleet.push(ListedNode { id: entry.id.clone(), hostname: entry.hostname.clone(), address });
        }
        fleet.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
        fleet
    }

    /// Returns the next time at which an address becomes stable.
    pub(crate) fn next_due(&self, now: UnixTime) -> Option<UnixTime> {
        self.addresses.values().map(|(_, at)| *at).filter(|at| *at > now).min()
    }
}

fn reported_address(node: &NodeSnapshot, started_at: UnixTime) -> NodeAddress {
    let own = node.local_address.filter(|own| node.address == Some(*own) && !node.frozen);
    let own = own.map(|address| LocalInterface { address, mac_address: node.mac_address.clone() });
    // What the controller has from before its start may come from a backup.
    let is_active = node.state == Liveness::Online && !node.frozen && node.last_seen_at >= Some(started_at);
    match (own, node.local_address.and(node.address)) {
        (own, _) if !is_active => NodeAddress::Inactive(own),
        (Some(own), _) => NodeAddress::Settling(own),
        (None, Some(seen)) => NodeAddress::BehindNat(seen),
        (None, None) => NodeAddress::Unreported,
    }
}
