//! One key in the register.

use serde::{Deserialize, Serialize};

use crate::base::ids::NodeId;
use crate::base::labels::Labels;
use crate::base::names::{Hostname, JoinTokenName};
use crate::base::time::UnixTime;
use crate::files::journal::EventActor;
use crate::orders::Schedule;
use crate::owners::owner::OwnerName;
use crate::pki::key::Fingerprint;

/// A member, or a node that was removed.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RegisteredNode {
    /// Its key.
    pub fingerprint: Fingerprint,
    /// Its name.
    pub hostname: Hostname,
    /// The names that it had before a rename.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_names: Vec<FormerName>,
    /// Its labels; absent if they were never set.
    pub labels: Option<Labels>,
    /// When it was admitted.
    pub joined_at: UnixTime,
    /// What admitted it.
    pub joined_by: Authority,
    /// Set until it has its first certificate. Until then it is a machine, and takes no orders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joining: bool,
    /// Absent for a member.
    pub removal: Option<Removal>,
}

/// A name that a node gave up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FormerName {
    /// The name.
    pub hostname: Hostname,
    /// When its last certificate for that name expires. No other node gets the name before then, unless this one is
    /// removed.
    pub until: UnixTime,
}

/// What changed a node's membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, tag = "kind", content = "name", rename_all = "camelCase")]
pub enum Authority {
    /// An order that this owner signed.
    Owner(OwnerName),
    /// This join token.
    JoinToken(JoinTokenName),
    /// A command on the worker's host.
    Operator,
    /// The controller's journal, which `admission = "journal"` trusts.
    Journal,
}

impl std::fmt::Display for Authority {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Owner(name) => name.fmt(f),
            Self::JoinToken(name) => write!(f, "the join token {name}"),
            Self::Operator => f.write_str("root on the site's host"),
            Self::Journal => f.write_str("the controller"),
        }
    }
}

impl From<&Authority> for EventActor {
    fn from(authority: &Authority) -> Self {
        match authority {
            Authority::Owner(name) => Self::Owner(name.clone()),
            Authority::JoinToken(name) => Self::JoinToken(name.clone()),
            Authority::Operator | Authority::Journal => Self::Worker,
        }
    }
}

/// The end of a membership. The key is barred permanently.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Removal {
    /// When the key was barred.
    pub at: UnixTime,
    /// What removed it.
    pub by: Authority,
    /// Whether the fleet's SSH keys and logins still work on its machine.
    pub access: AccessState,
    /// The node that replaced it, and got its name and labels.
    pub successor: Option<NodeId>,
}

/// What is known about the access that the fleet gave to a removed node's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum AccessState {
    /// The machine has not reported yet, so its SSH keys may still work.
    Pending,
    /// The node's key has signed that access was withdrawn. The machine still has that key.
    Withdrawn,
    /// The node's key has signed that access was withdrawn and the identity wiped.
    Wiped,
    /// A person has declared the machine gone, or replaced it.
    Dismissed,
    /// It never had a certificate, so it never took an order.
    NeverGiven,
    /// It was removed before nodes reported this.
    Unknown,
}

impl AccessState {
    /// Returns whether it already says what a node's report of a withdrawal would.
    #[must_use]
    pub fn includes(self, is_wiped: bool) -> bool {
        self == Self::Wiped || (self == Self::Withdrawn && !is_wiped)
    }
}

impl RegisteredNode {
    /// Returns what a rule is compared with.
    #[must_use]
    pub fn as_rule_node(&self) -> crate::owners::rules::RuleNode<'_> {
        crate::owners::rules::RuleNode::One(&self.hostname, self.labels.as_ref().unwrap_or(Labels::NONE))
    }

    /// Returns whether it is one of the schedule's nodes now.
    #[must_use]
    pub fn is_covered_by(&self, schedule: Schedule<'_>) -> bool {
        self.is_managed() && schedule.covers(&self.id(), &self.labels.clone().unwrap_or_default())
    }

    /// Returns its id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.fingerprint.node_id()
    }

    /// Returns whether it has not been removed.
    #[must_use]
    pub const fn is_member(&self) -> bool {
        self.removal.is_none()
    }

    /// Returns whether it is a member that has had a certificate, and so can take orders.
    #[must_use]
    pub const fn is_managed(&self) -> bool {
        self.is_member() && !self.joining
    }

    /// Returns whether it was removed, and its access is not yet withdrawn.
    #[must_use]
    pub fn is_withdrawal_pending(&self) -> bool {
        self.removal.as_ref().is_some_and(|removal| removal.access == AccessState::Pending)
    }

    /// Returns whether lists of nodes show it.
    #[must_use]
    pub fn is_listed(&self) -> bool {
        self.is_managed() || self.is_withdrawal_pending()
    }

    /// Returns the node that replaced it.
    #[must_use]
    pub fn successor(&self) -> Option<&NodeId> {
        self.removal.as_ref()?.successor.as_ref()
    }

    /// Returns this name if it is one that the node gave up.
    #[must_use]
    pub fn former_name(&self, name: &Hostname) -> Option<&FormerName> {
        self.former_names.iter().find(|former| former.hostname == *name)
    }
}
