//! A node's report of the states that it really has, such as the SSH keys in its files.
//!
//! Each heartbeat has the report's digest in the extension [`STATES`], unless the node is still applying an order. If
//! the controller lacks that report, its reply has the same extension with the number of entries that it has, and the
//! next heartbeat brings a [`StatusPage`] from there on.

use serde::{Deserialize, Serialize};

use super::id::OrderId;
use super::refusal::OrderCode;
use super::rights::may_sign;
use super::signed::OrderSignature;
use super::state::{DatedChange, StateSubject};
use crate::base::bounded::{KeyLabel, List, Text};
use crate::base::digest::Digest;
use crate::base::json;
use crate::base::limits::{ORDER_SIGNATURES_MAX, STACKS_PER_NODE_MAX, STATUS_ENTRIES_MAX};
use crate::base::order_kind::OrderKind;
use crate::base::time::UnixTime;
use crate::owners::owner::{KeyUse, OwnerId, Role};
use crate::owners::roster::VerifiedRoster;
use crate::owners::rules::{RuleNode, RuleSubject};
use crate::pki::key::Fingerprint;
use crate::stacks::status::StackStatus;

/// The feature of an agent that takes dated state orders and reports its states, and the name of the extension.
pub const STATES: &str = "states";
/// Bytes of entries in one page, which leaves room for the rest of a heartbeat.
const PAGE_BYTES: usize = 8 * 1024;
/// Entries in one page.
const PAGE_ENTRIES: usize = 64;

/// A node's explanation of what does not work.
pub type StateProblem = Text<1, 200>;
/// How a problem starts if the subject is in place, and would work without an obstacle that is not the agent's.
pub const BLOCKED_BY: &str = "blocked by ";

/// An owner who signed an order, and the key that they used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct OrderSigner {
    /// The owner.
    pub owner: OwnerId,
    /// The fingerprint of their key.
    pub key: Fingerprint,
}

impl OrderSigner {
    /// Checks that this person may still sign some orders with this key.
    ///
    /// # Errors
    /// The code with which an executor would refuse their order.
    pub fn check_authorized(&self, roster: &VerifiedRoster) -> Result<(), OrderCode> {
        let owner = roster.owner(&self.owner).ok_or(OrderCode::OwnerUnknown)?;
        if owner.role == Role::Viewer {
            return Err(OrderCode::NotAnOwner);
        }
        let has = |key_use| roster.key_for_use(&self.owner, &self.key, key_use).is_some();
        (has(KeyUse::OwnerKey) || has(KeyUse::OrderPasskey)).then_some(()).ok_or(OrderCode::KeyUnknown)
    }

    /// Returns whether this person could still sign an order of this kind for some node, with this key.
    #[must_use]
    pub fn may_still_sign(&self, kind: OrderKind, roster: &VerifiedRoster, now: UnixTime) -> bool {
        self.check_authorized(roster).is_ok()
            && roster
                .owner(&self.owner)
                .is_some_and(|person| may_sign(person, kind, RuleSubject::Any, RuleNode::Any, now))
    }
}

impl From<&OrderSignature> for OrderSigner {
    fn from(signature: &OrderSignature) -> Self {
        Self { owner: signature.owner.clone(), key: signature.key }
    }
}

/// The order that put a subject in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StateOrigin {
    /// The order's id.
    pub order: OrderId,
    /// Its date; 1970 for a key that version 0.3 granted.
    pub signed_at: UnixTime,
    /// Who signed it.
    pub signers: List<OrderSigner, ORDER_SIGNATURES_MAX>,
    /// The owner's name for the subject.
    pub label: KeyLabel,
}

/// One subject on one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StateStatus {
    /// The kind of order that sets it.
    pub kind: OrderKind,
    /// What it is.
    pub subject: StateSubject,
    /// Absent if the node has it and knows no order for it.
    pub origin: Option<StateOrigin>,
    /// When it ends by itself.
    pub expires_at: Option<UnixTime>,
    /// Why the node has accepted its order but not applied it; absent if it works.
    pub problem: Option<StateProblem>,
}

impl StateStatus {
    /// Returns whether the subject is in place on the node, even if something else blocks it for now.
    #[must_use]
    pub fn is_in_place(&self) -> bool {
        self.problem.as_ref().is_none_or(|problem| problem.as_str().starts_with(BLOCKED_BY))
    }

    /// Returns whether a node that accepts `change` no longer has this.
    #[must_use]
    pub fn is_revoked_by(&self, change: &DatedChange) -> bool {
        change.is_revocation
            && change.covers(self.kind, &self.subject)
            && self.origin.as_ref().is_none_or(|origin| origin.signed_at <= change.signed_at)
    }
}

/// Everything that a node has of all kinds of state.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StatusReport {
    /// The subjects.
    pub entries: List<StateStatus, STATUS_ENTRIES_MAX>,
    /// The stacks, by name.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub stacks: List<StackStatus, STACKS_PER_NODE_MAX>,
    /// Why the node may have more than it lists.
    pub problem: Option<StateProblem>,
}

/// A part of a [`StatusReport`], as a member of a heartbeat.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StatusPage {
    /// The number of entries and stacks before this page.
    pub offset: usize,
    /// The next entries.
    pub entries: List<StateStatus, PAGE_ENTRIES>,
    /// The next stacks, which follow the last entry.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub stacks: List<StackStatus, STACKS_PER_NODE_MAX>,
    /// Whether the report ends here.
    pub is_last: bool,
    /// See [`StatusReport::problem`].
    pub problem: Option<StateProblem>,
}

impl StatusReport {
    /// Returns the value by which a node and the controller tell reports apart.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(json::to_string(self).unwrap_or_default().as_bytes())
    }

    /// Returns the page that starts after `offset` entries and stacks.
    #[must_use]
    pub fn page(&self, offset: usize) -> StatusPage {
        let mut bytes = 0;
        let entries = self.entries.iter().skip(offset).take_while(|entry| fits_in_page(entry, &mut bytes));
        let entries: List<_, PAGE_ENTRIES> = entries.cloned().collect();
        let mut next = offset.saturating_add(entries.len());
        let first_stack = next.checked_sub(self.entries.len()).unwrap_or(usize::MAX);
        let stacks = self.stacks.iter().skip(first_stack).take_while(|stack| fits_in_page(stack, &mut bytes));
        let stacks: List<_, STACKS_PER_NODE_MAX> = stacks.cloned().collect();
        next = next.saturating_add(stacks.len());
        let is_last = next >= self.entries.len() + self.stacks.len();
        StatusPage { offset, entries, stacks, is_last, problem: self.problem.clone() }
    }
}

/// The first item always fits, since the report could otherwise never be sent.
fn fits_in_page(item: &impl Serialize, bytes: &mut usize) -> bool {
    let is_first = *bytes == 0;
    *bytes += json::to_string(item).map_or(0, |text| text.len());
    is_first || *bytes <= PAGE_BYTES
}
