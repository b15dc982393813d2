//! The head of an order, which is the signed part.

use serde::{Deserialize, Serialize};

use super::{Body, OrderKind};
use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::challenge::Nonce;
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json::{self, JsonError};
use crate::base::limits::{JSON_DEPTH_MAX, ORDER_LIFETIME_MAX, ORDER_MAX, ORDER_NODES_MAX};
use crate::base::names::is_identifier;
use crate::base::time::UnixTime;
use crate::checked_text;
use crate::owners::owner::OwnerId;
use crate::owners::schedules::ScheduleName;

/// First line of the text that an owner key signs, so that no other signature by that key is valid for an order.
pub const ORDER_TAG: &str = "lucia-intent-v1\n";

checked_text! {
    /// The subject of a revision: the account, for SSH keys.
    Subject, BadSubject, "a subject: a-z or _ first, then up to 63 of a-z, 0-9, _, . and -",
    |text| is_identifier(text, 64, "_", "_.-")
}

/// An order's validity terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Terms {
    /// Runs once.
    Once {
        /// The last second at which it may run; at most 24 hours after `issuedAt`.
        not_after: UnixTime,
        /// Remembered until then.
        nonce: Nonce,
    },
    /// Sets or revokes a state. Of two orders about one subject, the one with the later `issuedAt` wins.
    State,
    /// One run of a schedule, which is due at `issuedAt`. It has no signature; see [`Schedule`](super::Schedule).
    Run {
        /// The schedule.
        schedule: ScheduleName,
        /// The last second of its window.
        not_after: UnixTime,
        /// Tells apart the orders of one run.
        part: Nonce,
    },
    /// Sets a state the way version 0.3 did. Only stored orders have it.
    Revision {
        /// The subject of the state.
        subject: Subject,
        /// Greater than 0. A revision lower than the last is refused.
        revision: u64,
    },
}

/// The head of an order, which is the signed part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "OrderHeadWire", into = "OrderHeadWire")]
pub struct OrderHead {
    /// The kind of order.
    pub kind: OrderKind,
    /// The SHA-256 of the fleet's root.
    pub fleet: Digest,
    /// The issuing owner, who must be among the signers.
    pub owner: OwnerId,
    /// The nodes it is for, by id: at most 512, never "all".
    pub nodes: Vec<NodeId>,
    /// The SHA-256 of the body's text.
    pub body_sha256: Digest,
    /// When it was drafted: by the drafter's clock or, for a state, by a fresh worker time.
    pub issued_at: UnixTime,
    /// Its expiry or revision.
    pub terms: Terms,
}

/// The wire form of [`OrderHead`].
#[serde_with::skip_serializing_none]
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct OrderHeadWire {
    /// First, because [`OrderId`](super::OrderId) tells a run by it.
    run: Option<ScheduleName>,
    kind: OrderKind,
    fleet: Digest,
    owner: OwnerId,
    nodes: Vec<NodeId>,
    body_sha256: Digest,
    issued_at: UnixTime,
    not_after: Option<UnixTime>,
    nonce: Option<Nonce>,
    subject: Option<Subject>,
    revision: Option<u64>,
}

impl TryFrom<OrderHeadWire> for OrderHead {
    type Error = OutOfBounds;

    fn try_from(wire: OrderHeadWire) -> Result<Self, OutOfBounds> {
        let refuse = |field, rule| Err(OutOfBounds { field, rule });
        let OrderHeadWire { kind, fleet, owner, nodes, body_sha256, issued_at, .. } = wire;
        ensure((1..=ORDER_NODES_MAX).contains(&nodes.len()), "nodes", "1 to 512")?;
        // Strictly ascending, so that a set of nodes has one encoding and no duplicates.
        ensure(
            nodes.windows(2).all(|pair| pair.first() < pair.last()),
            "nodes",
            "must be in ascending order, without duplicates",
        )?;
        let in_time = |not_after: UnixTime| {
            let is_in_time = not_after > issued_at && not_after.since(issued_at) <= ORDER_LIFETIME_MAX;
            ensure(is_in_time, "notAfter", "must be after issuedAt, by at most 24 h").map(|()| not_after)
        };
        let terms = match (wire.run, wire.not_after, wire.nonce, wire.subject, wire.revision) {
            (None, Some(not_after), Some(nonce), None, None) if !kind.is_state() => {
                Terms::Once { not_after: in_time(not_after)?, nonce }
            }
            (Some(schedule), Some(not_after), Some(part), None, None) if kind.is_job() => {
                Terms::Run { schedule, not_after: in_time(not_after)?, part }
            }
            (None, None, None, None, None) if kind.is_state() => Terms::State,
            (None, None, None, Some(subject), Some(revision)) if kind.is_state() => {
                ensure(revision != 0, "revision", "over 0")?;
                Terms::Revision { subject, revision }
            }
            _ => {
                return refuse("kind", "a one-time order needs notAfter and nonce, a state order has neither");
            }
        };
        Ok(Self { kind, fleet, owner, nodes, body_sha256, issued_at, terms })
    }
}

impl From<OrderHead> for OrderHeadWire {
    fn from(head: OrderHead) -> Self {
        let OrderHead { kind, fleet, owner, nodes, body_sha256, issued_at, terms } = head;
        let (run, not_after, nonce, subject, revision) = match terms {
            Terms::Once { not_after, nonce } => (None, Some(not_after), Some(nonce), None, None),
            Terms::Run { schedule, not_after, part } => (Some(schedule), Some(not_after), Some(part), None, None),
            Terms::State => (None, None, None, None, None),
            Terms::Revision { subject, revision } => (None, None, None, Some(subject), Some(revision)),
        };
        Self { run, kind, fleet, owner, nodes, body_sha256, issued_at, not_after, nonce, subject, revision }
    }
}

impl OrderHead {
    /// Returns the last second in which the order may be carried out, or `None` for a state order.
    #[must_use]
    pub const fn not_after(&self) -> Option<UnixTime> {
        match self.terms {
            Terms::Once { not_after, .. } | Terms::Run { not_after, .. } => Some(not_after),
            Terms::State | Terms::Revision { .. } => None,
        }
    }

    /// Returns the schedule, if this is one of its runs.
    #[must_use]
    pub const fn schedule(&self) -> Option<&ScheduleName> {
        if let Terms::Run { schedule, .. } = &self.terms { Some(schedule) } else { None }
    }

    /// Parses the signed text.
    ///
    /// # Errors
    /// If it is longer than 24 KiB or not a valid order head.
    pub fn parse(head_json: &str) -> Result<Self, JsonError> {
        json::from_str(head_json, ORDER_MAX, JSON_DEPTH_MAX)
    }

    /// Checks that the body matches this head.
    ///
    /// # Errors
    /// The first member that does not match.
    pub fn check_body(&self, body: &Body) -> Result<(), OutOfBounds> {
        ensure(body.kind() == self.kind, "kind", "must match the body")?;
        let subject = match &self.terms {
            Terms::Revision { subject, .. } => Some(subject.as_str()),
            Terms::Once { .. } | Terms::Run { .. } | Terms::State => None,
        };
        body.check_head(&self.nodes, subject)
    }
}

pub(super) fn signed_text(head_json: &str) -> Vec<u8> {
    [ORDER_TAG, head_json].concat().into_bytes()
}
