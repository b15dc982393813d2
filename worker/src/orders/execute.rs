//! How the worker carries out a kind of order: a pure function of the order and the ledger.

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::JOIN_TOKENS_MAX;
use lucia_proto::base::names::{Hostname, JoinTokenName};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{JoinTokenTerms, OrderBody, OrderHead};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::Fingerprint;
use thiserror::Error;

use crate::config::Config;
use crate::decide::Refusal;
use crate::ledger::{NodeNames, NodeRecord, OrderEffect, Records};

/// The inputs to a decision, besides the order.
#[derive(Clone, Copy, Debug)]
pub struct OrderContext<'a> {
    /// The administrator's settings.
    pub config: &'a Config,
    /// The worker's ledger.
    pub records: &'a Records,
    /// The roster in force.
    pub roster: &'a VerifiedRoster,
    /// The version of the bundle in force.
    pub bundle_version: u64,
}

/// Why an otherwise valid order cannot be carried out.
#[derive(Debug, Error)]
pub enum ExecuteError {
    /// The ledger has no such node.
    #[error("the worker's ledger has no node {0}; nothing was changed")]
    Unknown(NodeId),
    /// The node was removed.
    #[error("{name} was removed and its key is barred; give it a new key with `lucia-node-agent rekey`")]
    Revoked { name: Hostname },
    /// The controller removed the node, and a decision is pending.
    #[error(
        "{name} was removed by the controller and is suspended; on the worker's host, run: lucia-enrollment-worker \
         resume {name}"
    )]
    Suspended { name: Hostname },
    /// The node is in the ledger under another name.
    #[error("the worker's ledger has this node as {name}; a node keeps its name until it is renamed")]
    OtherName { name: Hostname },
    /// The node may not have this name.
    #[error("cannot assign the name")]
    Name(#[source] Refusal),
    /// The order names a different key.
    #[error("the worker's ledger has a different key for {name}")]
    OtherKey { name: Hostname },
    /// The order names a different expiry.
    #[error(
        "{name}'s last certificate expires at {end}, but the order names a later expiry or was issued before then; \
         draft it again"
    )]
    OtherExpiry { name: Hostname, end: UnixTime },
    /// The node has not lapsed.
    #[error(
        "{name} never had a certificate, or is within max-lapse and renews automatically; there is nothing to \
         release"
    )]
    NotLapsed { name: Hostname },
    /// An open join token has this name, or an earlier one had this key.
    #[error("the join token {0} already exists; revoke it, or choose another name")]
    TokenExists(JoinTokenName),
    /// The signed list has no room for another open join token.
    #[error("the fleet has {JOIN_TOKENS_MAX} join tokens, which is the limit; revoke some")]
    TooManyTokens,
    /// The ledger has no such join token.
    #[error("the worker's ledger has no join token {0} with this key; nothing was changed")]
    UnknownToken(JoinTokenName),
    /// Nodes carry out this kind, not the worker.
    #[error("this kind of order is carried out by the node, not the worker")]
    NotForWorker,
}

/// An order's effect on the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Execution {
    /// One line about a node, preceded by another if it is renamed.
    OnNode {
        /// The node, as the ledger had it before.
        node: NodeNames,
        /// Its new name.
        renamed: Option<Hostname>,
        /// Any other effect.
        effect: OrderEffect,
    },
    /// A new join token.
    CreateJoinToken {
        /// What it allows.
        terms: JoinTokenTerms,
        /// When it expires.
        not_after: UnixTime,
    },
    /// The end of the join token with this key.
    RevokeJoinToken {
        /// The one that the order names.
        token: Fingerprint,
        /// The others of its name.
        namesakes: Vec<Fingerprint>,
    },
}

impl From<(NodeNames, OrderEffect)> for Execution {
    fn from((node, effect): (NodeNames, OrderEffect)) -> Self {
        Self::OnNode { node, renamed: None, effect }
    }
}

/// A kind that the worker carries out.
pub(super) trait Execute: OrderBody {
    /// Returns the order's effect on the current ledger.
    fn execute(&self, head: &OrderHead, context: &OrderContext<'_>, now: UnixTime) -> Result<Execution, ExecuteError>;
}

pub(super) fn target_node(head: &OrderHead) -> Result<&NodeId, ExecuteError> {
    head.nodes.first().ok_or(ExecuteError::NotForWorker)
}

pub(super) fn target_record<'a>(head: &OrderHead, context: &OrderContext<'a>) -> Result<&'a NodeRecord, ExecuteError> {
    let node = target_node(head)?;
    context.records.node(node).ok_or_else(|| ExecuteError::Unknown(node.clone()))
}

/// Permanently bars the node's key.
pub(super) fn revocation(record: &NodeRecord) -> Execution {
    let effect = if record.revoked_at.is_some() { OrderEffect::Note } else { OrderEffect::Bar };
    (record.names.clone(), effect).into()
}
