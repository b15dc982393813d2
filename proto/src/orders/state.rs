//! State orders: what they change, and which of two wins.
//!
//! A state order sets or revokes one subject. The later signing time wins, whichever order arrives first, so neither
//! the controller's memory nor its honesty decides what is in force. A revocation wins a tie.

use serde::{Deserialize, Serialize};

use super::id::OrderId;
use crate::base::bounded::{KeyLabel, Text};
use crate::base::order_kind::OrderKind;
use crate::base::time::UnixTime;

/// A subject's name or scope.
pub type SubjectPart = Text<1, 64>;

/// What a state order is about, such as one SSH key on one account.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StateSubject {
    /// For an SSH key, its fingerprint.
    pub name: SubjectPart,
    /// For an SSH key, the account. A revocation without a scope covers all scopes.
    pub scope: Option<SubjectPart>,
}

impl StateSubject {
    /// Returns whether an order about this subject also decides about `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.name == other.name && (self.scope.is_none() || self.scope == other.scope)
    }
}

/// What a state order does to its subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateAction {
    /// Puts it in force on the order's nodes.
    Set {
        /// The owner's name for it.
        label: KeyLabel,
        /// When it ends by itself.
        expires_at: Option<UnixTime>,
    },
    /// Ends it. One owner can, whatever a policy says.
    Revoke {
        /// Whether it also applies to nodes that the order does not name.
        whole_fleet: bool,
    },
}

/// What a kind of state order declares about a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateChange {
    /// What it is about.
    pub subject: StateSubject,
    /// What it does.
    pub action: StateAction,
}

impl StateChange {
    /// Returns its place among the orders of its kind.
    #[must_use]
    pub fn dated(self, kind: OrderKind, signed_at: UnixTime, order_id: OrderId) -> DatedChange {
        let (is_revocation, expires_at) = match self.action {
            StateAction::Set { expires_at, .. } => (false, expires_at),
            StateAction::Revoke { .. } => (true, None),
        };
        DatedChange { kind, subject: self.subject, is_revocation, signed_at, expires_at, order_id }
    }
}

/// The part of a state order that decides whether it wins against another.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DatedChange {
    /// The order's kind.
    pub kind: OrderKind,
    /// What it is about.
    pub subject: StateSubject,
    /// Whether it ends its subject.
    pub is_revocation: bool,
    /// The order's date. For a key from a whole set it is 1970, so that every later order wins.
    pub signed_at: UnixTime,
    /// When the subject ends by itself.
    pub expires_at: Option<UnixTime>,
    /// The order.
    pub order_id: OrderId,
}

impl DatedChange {
    /// Returns whether this order decides about everything that `other` does, and wins.
    #[must_use]
    pub fn overrides(&self, other: &Self) -> bool {
        // The id settles a tie the same way on every node.
        let rank = |change: &Self| (change.signed_at, change.is_revocation, change.order_id);
        self.covers(other.kind, &other.subject) && rank(self) > rank(other)
    }

    /// Returns whether it decides about this subject.
    #[must_use]
    pub fn covers(&self, kind: OrderKind, subject: &StateSubject) -> bool {
        self.kind == kind && self.subject.covers(subject)
    }

    /// Returns whether its subject has ended by itself at `now`.
    #[must_use]
    pub fn is_expired(&self, now: UnixTime) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}
