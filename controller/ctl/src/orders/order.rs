//! Drafts orders on the owner's machine, with their nodes and validity period.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_daemon::clock::now;
use lucia_daemon::random;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{ORDER_LIFETIME_MAX, ORDER_NODES_MAX};
use lucia_proto::base::text::{error_chain, escape};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, Draft, DraftError, OrderHead, Terms};

use crate::client::OwnerIdentity;
use crate::keys::owner_key::OwnerKeyError;
use crate::problem::{FAILED, Failure, problems};

problems! {
    /// Why nothing was ordered.
    pub(crate) enum OrderError {
        Draft(why: DraftError) = "", FAILED, ["nothing was ordered: {}", escape(&error_chain(why))];
    }
}

pub(crate) fn draft_one_time_order(me: &OwnerIdentity, node: NodeId, body: &Body) -> Result<Draft, Failure> {
    draft_one_time_order_with_lifetime(me, vec![node], body, ORDER_LIFETIME_MAX)
}

/// Drafts a one-time order that must reach these nodes within `lifetime`.
pub(crate) fn draft_one_time_order_with_lifetime(
    me: &OwnerIdentity,
    nodes: Vec<NodeId>,
    body: &Body,
    lifetime: Duration,
) -> Result<Draft, Failure> {
    let date = now();
    Ok(draft_with_terms(me, nodes, body, one_time_terms(date, lifetime)?, date)?)
}

/// Drafts as many state orders as it takes to name these nodes.
pub(crate) fn draft_state_orders(
    me: &OwnerIdentity,
    nodes: &BTreeSet<NodeId>,
    body: &Body,
    issued_at: UnixTime,
) -> Result<Vec<Draft>, OrderError> {
    let nodes: Vec<_> = nodes.iter().cloned().collect();
    nodes
        .chunks(ORDER_NODES_MAX)
        .map(|nodes| draft_with_terms(me, nodes.to_vec(), body, Terms::State, issued_at))
        .collect()
}

pub(crate) fn one_time_terms(date: UnixTime, lifetime: Duration) -> Result<Terms, Failure> {
    let nonce = random::bytes().map_err(OwnerKeyError::from)?;
    Ok(Terms::Once { not_after: date.plus(lifetime), nonce: Nonce::from_bytes(&nonce) })
}

pub(crate) fn draft_with_terms(
    me: &OwnerIdentity,
    nodes: Vec<NodeId>,
    body: &Body,
    terms: Terms,
    issued_at: UnixTime,
) -> Result<Draft, OrderError> {
    let (kind, fleet, owner) = (body.kind(), me.fleet_digest(), me.id().clone());
    // `Draft::new` fills in the hash of the body.
    let head = OrderHead { kind, fleet, owner, nodes, body_sha256: Digest::ZERO, issued_at, terms };
    Draft::new(head, body).map_err(OrderError::Draft)
}
