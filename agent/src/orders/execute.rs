//! How a node handles a kind of order: the trait that each body implements in its own file.
//!
//! A kind's file imports this module, never the table in [`super`].

use std::time::Duration;

use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::base::ids::StartId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::state::DatedChange;
use lucia_proto::orders::status::{OrderSigner, StateOrigin};
use lucia_proto::orders::{Body, OrderBody, OrderCode, OrderHead, OrderId, OrderRefusal, SignedOrder};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::keys::OrderedKeys;

/// The node's current state.
#[derive(Clone, Copy, Debug)]
pub struct NodeContext<'a> {
    /// The name in its certificate.
    pub hostname: &'a Hostname,
    /// The name in its previous certificate, for a day after a rename.
    pub former_hostname: Option<&'a Hostname>,
    /// The machine's hostname, if it is a valid name.
    pub machine: Option<&'a Hostname>,
    /// The start that it reports.
    pub start_id: Option<&'a StartId>,
    /// Its earlier starts, newest first.
    pub former_starts: &'a [StartId],
    /// Time since boot.
    pub since_boot: Duration,
    /// The local time, used only for display.
    pub now: UnixTime,
}

/// Why an order is not carried out.
#[derive(Debug, Error)]
pub enum OrderError {
    /// The order is not valid for this node, or not at this time.
    #[error(transparent)]
    Refused(#[from] OrderRefusal),
    /// The order keeps one of this machine's earlier starts rather than its current one.
    #[error(
        "the order keeps an earlier instance of this machine. If this machine is a copy, stop the agent and leave it \
         stopped, then run `systemd-id128 new >/etc/machine-id`, `lucia-node-agent rekey` and \
         `lucia-node-agent join --name NEW`. Otherwise, if the node is still frozen, decide again with the current instance"
    )]
    FormerStart,
    /// The machine's hostname does not match the order.
    #[error("the machine's hostname is not {0}; run `hostnamectl set-hostname {0}` on it, then sign the order again")]
    MachineName(Hostname),
    /// The node's name is not one of those in the order.
    #[error("the order is for {0}, but this node has been renamed")]
    OtherNode(Hostname),
    /// Too many jobs are queued. This is no refusal: the controller sends the order again.
    #[error("this node's job queue is full")]
    QueueFull,
}

impl OrderError {
    /// Returns the code that is reported.
    #[must_use]
    pub const fn code(&self) -> OrderCode {
        match self {
            Self::Refused(refusal) => refusal.code(),
            Self::FormerStart | Self::MachineName(_) | Self::QueueFull => OrderCode::NotPossible,
            Self::OtherNode(_) => OrderCode::NameDiffers,
        }
    }
}

/// The work that an order requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderPlan {
    /// Nothing beyond storing it.
    Nothing,
    /// This instance or its identity ends.
    Shutdown(Shutdown),
    /// A job is queued.
    Job,
    /// The script of this other order stops, or never starts.
    Stop(OrderId),
}

/// How an order ends this instance, stored by the order's id. A new variant needs a new `orders.json` format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Shutdown {
    /// This instance stops permanently, and another continues.
    OtherGoesOn,
    /// This instance stops permanently, as do all others.
    NoneGoesOn,
    /// The identity will be removed.
    #[serde(alias = "wipe")]
    Remove,
}

/// The combined states in force, as the loops use them.
#[derive(Debug)]
pub struct DesiredState {
    /// The SSH keys of accounts.
    pub keys: OrderedKeys,
    /// The orders that set schedules and checks, which count only while the worker lists them.
    pub listed: Vec<AcceptedOrder>,
}

/// An order in force, parsed.
#[derive(Debug)]
pub struct AcceptedOrder {
    /// Its id.
    pub id: OrderId,
    /// Its head.
    pub head: OrderHead,
    /// Its body.
    pub body: Body,
}

/// One subject in force, and the order that set it.
#[derive(Clone, Copy, Debug)]
pub struct StateInForce<'a> {
    /// Its entry in the log.
    pub change: &'a DatedChange,
    /// The order as it was signed.
    pub order: &'a SignedOrder,
}

impl StateInForce<'_> {
    /// Returns the order with its parsed body, or `None` if its head is damaged.
    #[must_use]
    pub fn with_body(&self, body: Body) -> Option<AcceptedOrder> {
        Some(AcceptedOrder { id: self.change.order_id, head: OrderHead::parse(&self.order.head_json).ok()?, body })
    }

    /// Returns what the node reports about the order.
    #[must_use]
    pub fn origin(&self, label: KeyLabel) -> StateOrigin {
        let signers = self.order.signatures.iter().map(OrderSigner::from).collect();
        StateOrigin { order: self.change.order_id, signed_at: self.change.signed_at, signers, label }
    }
}

/// A kind that a node carries out.
pub trait Execute: OrderBody {
    /// Plans the work that the order requires here. Has no side effects: the order is not remembered or stored yet.
    ///
    /// # Errors
    /// If the order cannot be carried out after all.
    fn plan(&self, node: &NodeContext<'_>) -> Result<OrderPlan, OrderError>;

    /// Adds a state in force to what the loops use. Called at each start and whenever an order is stored.
    fn add_to_desired_state(self, _: &StateInForce<'_>, _: &mut DesiredState) {}
}
