//! How the worker carries out a kind of order: a pure function of the order and the ledger.

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::{BadLabels, Labels};
use lucia_proto::base::limits::{CHECKS_MAX, JOIN_TOKENS_MAX, SCHEDULES_MAX};
use lucia_proto::base::names::{Hostname, JoinTokenName};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{JoinTokenTerms, OrderBody, OrderHead};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::Fingerprint;
use thiserror::Error;

use crate::config::Config;
use crate::decide::Refusal;
use crate::ledger::{CheckChange, NodeNames, NodeRecord, OrderEffect, Records, ScheduleChange};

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
    /// The node is still a member.
    #[error("{name} is not removed, so there is nothing to dismiss; first run: luciactl nodes remove {name}")]
    NotRemoved { name: Hostname },
    /// A node would have too many labels.
    #[error("cannot label {name}; nothing was changed")]
    Labels { name: Hostname, source: BadLabels },
    /// The node is in the ledger under another name.
    #[error("the worker's ledger has this node as {name}; a node keeps its name until it is renamed")]
    OtherName { name: Hostname },
    /// The node may not have this name, or not join.
    #[error(transparent)]
    Refused(Refusal),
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
    /// The register has no room for another open join token.
    #[error("the fleet has {JOIN_TOKENS_MAX} join tokens, which is the limit; revoke some")]
    TooManyTokens,
    /// The ledger has no such join token.
    #[error("the worker's ledger has no join token {0} with this key; nothing was changed")]
    UnknownToken(JoinTokenName),
    /// A worker time has no room for another schedule.
    #[error("the fleet has {SCHEDULES_MAX} schedules, which is the limit; cancel some")]
    TooManySchedules,
    /// Another order about the schedule is at least as late.
    #[error("another order has just changed this schedule; see luciactl schedules, and give the command again")]
    ScheduleChanged,
    /// A worker time has no room for another check.
    #[error("the fleet has {CHECKS_MAX} checks, which is the limit; remove some")]
    TooManyChecks,
    /// Another order about the check is at least as late.
    #[error("another order has just changed this check; see luciactl checks, and give the command again")]
    CheckChanged,
    /// Nodes carry out this kind, not the worker.
    #[error("this kind of order is carried out by the node, not the worker")]
    NotForWorker,
}

/// An order's effect on the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Execution {
    /// The order's own line says it all.
    OnNode {
        /// The node.
        node: NodeNames,
        /// The effect.
        effect: OrderEffect,
    },
    /// One line for each change, and then the order's own.
    Change {
        /// The order's first node, as the ledger has it afterwards.
        node: NodeNames,
        /// What is not so yet.
        changes: Vec<(NodeNames, NodeChange)>,
    },
    /// A change to a schedule.
    Schedule {
        /// The order's first node.
        node: NodeId,
        /// What the order says.
        change: ScheduleChange,
    },
    /// A change to a check.
    Check {
        /// The order's first node.
        node: NodeId,
        /// What the order says.
        change: CheckChange,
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

/// A change to one entry of the register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// It gets this name.
    Rename(Hostname),
    /// It has these labels from now on.
    Label(Labels),
    /// It is removed.
    Remove {
        /// The owner who ordered it.
        owner: OwnerId,
        /// Whether its machine wipes the identity.
        wipes: bool,
    },
    /// Its machine counts as gone.
    Dismiss,
}

impl Execution {
    pub(super) fn of_change(record: &NodeRecord, change: Option<NodeChange>) -> Self {
        let node = record.names.clone();
        Self::Change { changes: change.map(|change| (node.clone(), change)).into_iter().collect(), node }
    }
}

impl From<(NodeNames, OrderEffect)> for Execution {
    fn from((node, effect): (NodeNames, OrderEffect)) -> Self {
        Self::OnNode { node, effect }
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

/// Removes the node. One that is removed already can still get the order to wipe itself.
pub(super) fn removal(head: &OrderHead, record: &NodeRecord, wipes: bool) -> Execution {
    let is_new = !record.is_barred() || (wipes && record.wipe_order.is_none());
    Execution::of_change(record, is_new.then(|| NodeChange::Remove { owner: head.owner.clone(), wipes }))
}

/// Returns the member with this id.
pub(super) fn member<'a>(id: &NodeId, context: &OrderContext<'a>) -> Result<&'a NodeRecord, ExecuteError> {
    let record = context.records.node(id).ok_or_else(|| ExecuteError::Unknown(id.clone()))?;
    if record.is_barred() { Err(ExecuteError::Revoked { name: record.names.hostname.clone() }) } else { Ok(record) }
}
