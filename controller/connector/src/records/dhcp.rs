//! Decides which DHCP reservations must change.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use lucia_people::api::records::{RecordKind, RecordState};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::network::Network;

use super::fleet::{ListedNode, is_within};
use super::{Change, Claim, Plan, Status, node_record};

/// What the server knows, by MAC address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leases {
    /// The fixed addresses.
    pub(crate) reserved: BTreeMap<String, IpAddr>,
    /// The address at which it sees each connected client.
    pub(crate) seen: BTreeMap<String, IpAddr>,
}

impl Leases {
    fn has(&self, claim: &Claim) -> bool {
        self.reserved.get(&claim.name) == Some(&claim.address)
    }
}

/// A reservation that must be made, and the node's present one.
struct Wanted<'a> {
    claim: Claim,
    own: Option<&'a Claim>,
}

pub(crate) fn plan(networks: &[Network], fleet: &[ListedNode], claims: &[Claim], leases: &Leases) -> Plan {
    let listed: BTreeSet<_> = fleet.iter().map(|node| &node.id).collect();
    let present: BTreeMap<_, _> =
        claims.iter().filter(|claim| leases.has(claim)).map(|claim| (&claim.name, claim)).collect();
    let own_by_node: BTreeMap<_, _> = present.values().map(|claim| (&claim.node, *claim)).collect();
    let last_by_node: BTreeMap<_, _> = claims.iter().map(|claim| (&claim.node, claim)).collect();
    let mut plan = Plan { claims: present.values().copied().cloned().collect(), ..Plan::default() };

    // The reservations as they will be, after the changes so far.
    let mut reserved = leases.reserved.clone();
    for claim in present.values().filter(|claim| !listed.contains(&claim.node)) {
        reserved.remove(&claim.name);
        plan.changes.push(Change::Delete((*claim).clone()));
    }
    let (mut statuses, mut wanted) = (BTreeMap::new(), BTreeMap::new());
    for node in fleet {
        let own = own_by_node.get(&node.id).copied();
        let status = match wanted_claim(networks, node, last_by_node.get(&node.id).copied(), leases) {
            Ok(claim) if Some(&claim) == own => (RecordState::Current, None),
            Ok(claim) => match obstacle(&claim, own, &reserved, leases) {
                None if !wanted.contains_key(&claim.name) => {
                    let status = (RecordState::Pending, Some(claim.address.to_string()));
                    wanted.insert(claim.name.clone(), Wanted { claim, own });
                    status
                }
                other => conflict(&other.unwrap_or(claim.name), &reserved),
            },
            Err(reason) => match (own, node.address.last_known(networks).and_then(|last| last.mac_address.as_ref())) {
                (Some(own), _) => node.address.status_of_unchanged(own.address, reason),
                (None, Some(mac)) if reserved.contains_key(mac.as_str()) => conflict(mac.as_str(), &reserved),
                (None, _) => reason,
            },
        };
        statuses.insert(&node.id, status);
    }
    let (changes, blocked) = order_changes(wanted.into_values().collect(), &reserved);
    plan.changes.extend(changes);
    for node in fleet {
        let status =
            blocked.get(&node.id).map(|other| conflict(other, &reserved)).or_else(|| statuses.remove(&node.id));
        let mac = node.address.last_known(networks).and_then(|last| last.mac_address.as_ref()).map(|mac| mac.as_str());
        let own = own_by_node.get(&node.id).copied();
        plan.records.extend(status.map(|status| node_record(RecordKind::Dhcp, node, mac, own, status)));
    }
    // A reservation that the server has lost is made again once it sees the client, even without the controller.
    let is_lost = |claim: &&Claim| !reserved.contains_key(&claim.name) && !own_by_node.contains_key(&claim.node);
    let is_rewritten: BTreeSet<_> = plan.changes.iter().map(|change| change.claim().node.clone()).collect();
    let lost = last_by_node.values().copied().filter(is_lost);
    plan.claims
        .extend(lost.filter(|claim| listed.contains(&claim.node) && !is_rewritten.contains(&claim.node)).cloned());
    plan.with_claims_of_changes()
}

fn conflict(mac: &str, reserved: &BTreeMap<String, IpAddr>) -> Status {
    let address = reserved.get(mac).map(|address| format!(" with {address}")).unwrap_or_default();
    (RecordState::Conflict, Some(format!("{mac}{address}")))
}

/// Returns the reservation that a node should have, provided that the server sees that client at that address.
fn wanted_claim(
    networks: &[Network],
    node: &ListedNode,
    last: Option<&Claim>,
    leases: &Leases,
) -> Result<Claim, Status> {
    let is_seen = |claim: &Claim| leases.seen.get(&claim.name) == Some(&claim.address) && claim.address.is_ipv4();
    match node.address.usable(networks) {
        Ok(own) => {
            let claim = |mac: &_| Claim { node: node.id.clone(), name: ToString::to_string(mac), address: own.address };
            let not_seen = || (RecordState::NotSeen, Some(own.address.to_string()));
            own.mac_address.as_ref().map(claim).filter(is_seen).ok_or_else(not_seen)
        }
        Err(reason) => last.filter(|last| is_seen(last) && is_within(networks, last.address)).cloned().ok_or(reason),
    }
}

/// Returns the MAC address of a reservation that forbids this claim, whichever others are made.
fn obstacle(
    claim: &Claim,
    own: Option<&Claim>,
    reserved: &BTreeMap<String, IpAddr>,
    leases: &Leases,
) -> Option<String> {
    match own {
        Some(own) if own.name == claim.name => None,
        _ if reserved.contains_key(&claim.name) => Some(claim.name.clone()),
        // Otherwise the controller could release a node's reservation by reporting another client's MAC address.
        Some(own) if leases.seen.contains_key(&own.name) => Some(own.name.clone()),
        Some(_) | None => None,
    }
}

/// Orders the writes so that each address is free when it is reserved. Also returns the nodes whose address stays
/// reserved for another client, with that client's MAC address.
fn order_changes(
    mut wanted: Vec<Wanted<'_>>,
    reserved: &BTreeMap<String, IpAddr>,
) -> (Vec<Change>, BTreeMap<NodeId, String>) {
    let mut by_address: BTreeSet<(IpAddr, &str)> =
        reserved.iter().map(|(mac, address)| (*address, mac.as_str())).collect();
    let others_at = |all: &BTreeSet<(IpAddr, &str)>, Wanted { claim, own }: &Wanted<'_>| -> Vec<String> {
        let at_address = all.range((claim.address, "")..).take_while(|(address, _)| *address == claim.address);
        at_address.filter(|(_, mac)| own.is_none_or(|own| own.name != *mac)).map(|(_, mac)| (*mac).to_owned()).collect()
    };
    let (mut blocked, mut targets) = (BTreeMap::new(), BTreeMap::new());
    wanted.retain(|one| {
        let first = targets.entry(one.claim.address).or_insert_with(|| one.claim.name.clone());
        *first == one.claim.name || blocked.insert(one.claim.node.clone(), first.clone()).is_some()
    });
    // A node that cannot move keeps its address from the next.
    loop {
        let moving: BTreeSet<_> = wanted.iter().filter_map(|one| Some(one.own?.name.clone())).collect();
        let before = wanted.len();
        wanted.retain(|one| {
            let staying = others_at(&by_address, one).into_iter().find(|mac| !moving.contains(mac));
            staying.map(|mac| blocked.insert(one.claim.node.clone(), mac)).is_none()
        });
        if wanted.len() == before {
            break;
        }
    }
    let mut changes = Vec::new();
    while !wanted.is_empty() {
        let (free, waiting): (Vec<_>, Vec<_>) =
            wanted.into_iter().partition(|one| others_at(&by_address, one).is_empty());
        wanted = waiting;
        // Nodes have swapped addresses, so one must give its own up first.
        if free.is_empty() {
            let Some(own) = wanted.iter_mut().find_map(|one| one.own.take()) else { break };
            by_address.remove(&(own.address, own.name.as_str()));
            changes.push(Change::Delete(own.clone()));
        }
        for Wanted { claim, own } in free {
            if let Some(own) = own {
                by_address.remove(&(own.address, own.name.as_str()));
                changes.extend((own.name != claim.name).then(|| Change::Delete(own.clone())));
            }
            let same_client = own.filter(|own| own.name == claim.name);
            changes.push(Change::write(claim, same_client));
        }
    }
    (changes, blocked)
}

pub(crate) fn matching(networks: &[Network], fleet: &[ListedNode], leases: &Leases) -> Vec<Claim> {
    let claim = |node: &ListedNode| {
        let own = node.address.last_known(networks)?;
        Some(Claim { node: node.id.clone(), name: own.mac_address.as_ref()?.to_string(), address: own.address })
    };
    fleet.iter().filter_map(claim).filter(|claim| leases.has(claim)).collect()
}
