//! The public keys of the nodes for which an order encrypts.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::stacks::NodeStacks;
use lucia_proto::base::ids::NodeId;
use lucia_proto::pki::envelope::{EnvelopeError, Recipient};
use lucia_proto::pki::key::NodePublicKey;
use lucia_proto::register::Register;

/// Returns each node's public key, once it is checked against the full fingerprint of that member.
pub(crate) fn check_keys(
    register: &Register,
    nodes: &BTreeSet<NodeId>,
    hosts: &[NodeStacks],
) -> Result<Vec<Recipient>, EnvelopeError> {
    let hosts: BTreeMap<_, _> = hosts.iter().map(|host| (&host.node_id, host)).collect();
    let check = |node: &NodeId| {
        let host = hosts.get(node);
        let key = host.and_then(|host| NodePublicKey::from_pem(&host.public_key_pem).ok());
        let key = key.filter(|key| register.member(node).is_some_and(|member| member.fingerprint == key.fingerprint()));
        Recipient::of_node(node, key.ok_or_else(|| EnvelopeError::WrongKey(node.clone()))?)
    };
    nodes.iter().map(check).collect()
}
