//! An executor's log of the state orders in force.

use serde::{Deserialize, Serialize};

use super::id::OrderId;
use super::refusal::OrderRefusal;
use super::state::DatedChange;
use crate::base::limits::{ORDER_SUBJECTS_MAX, REVOCATIONS_MAX};
use crate::base::order_kind::OrderKind;
use crate::base::time::UnixTime;

/// The state orders that no other has overridden.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StateLog {
    changes: Vec<DatedChange>,
    /// Revocations up to this date were dropped, so nothing that old may be set.
    forgotten_until: Option<UnixTime>,
}

impl StateLog {
    pub(super) const fn new() -> Self {
        Self { changes: Vec::new(), forgotten_until: None }
    }

    /// Returns whether no state order was ever recorded.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.forgotten_until.is_none()
    }

    /// Returns the subjects in force and the remembered revocations, in the order of their arrival.
    #[must_use]
    pub fn changes(&self) -> &[DatedChange] {
        &self.changes
    }

    /// Returns whether this is a revocation, and something that it covers is in force by a later order.
    #[must_use]
    pub fn loses_to_later_grant(&self, change: &DatedChange) -> bool {
        let outlasts = |other: &DatedChange| {
            !other.is_revocation && change.covers(other.kind, &other.subject) && !change.overrides(other)
        };
        change.is_revocation && self.changes.iter().any(outlasts)
    }

    /// Checks that recording the change would have an effect, and that it fits. A revocation always fits.
    pub(super) fn check(&self, new: &DatedChange) -> Result<(), OrderRefusal> {
        let is_known = self.changes.iter().any(|known| known.order_id == new.order_id);
        let is_overridden = self.changes.iter().any(|known| known.overrides(new));
        if new.is_revocation {
            return match (is_known || is_overridden, self.loses_to_later_grant(new)) {
                (false, _) => Ok(()),
                (true, false) => Err(OrderRefusal::AlreadyInForce),
                (true, true) => Err(OrderRefusal::LaterGrant),
            };
        }
        let others = self.changes.iter().filter(|known| !known.is_revocation && !new.overrides(known));
        if is_known {
            Err(OrderRefusal::AlreadyInForce)
        } else if self.has_cancellation_of(new.order_id) {
            Err(OrderRefusal::Canceled)
        } else if is_overridden {
            Err(OrderRefusal::Overridden)
        } else if let Some(until) = self.forgotten_until.filter(|until| new.signed_at <= *until) {
            Err(OrderRefusal::BeforeMemory(until))
        } else if others.count() >= ORDER_SUBJECTS_MAX {
            Err(OrderRefusal::MemoryFull)
        } else {
            Ok(())
        }
    }

    fn has_cancellation_of(&self, order: OrderId) -> bool {
        let name = order.to_string();
        self.changes.iter().any(|known| known.kind == OrderKind::Cancel && known.subject.name.as_str() == name)
    }

    pub(super) fn record(&mut self, new: DatedChange) {
        self.changes.retain(|known| !new.overrides(known));
        // Room is made first: the new revocation must stay until it has removed what no order explains.
        self.drop_oldest_revocations(REVOCATIONS_MAX - usize::from(new.is_revocation));
        self.changes.push(new);
    }

    fn drop_oldest_revocations(&mut self, keep: usize) {
        let revocations = self.changes.iter().filter(|change| change.is_revocation);
        let mut dates: Vec<UnixTime> = revocations.map(|change| change.signed_at).collect();
        dates.sort_unstable();
        let Some(&until) = dates.iter().rev().nth(keep) else { return };
        self.changes.retain(|change| !change.is_revocation || change.signed_at > until);
        self.forget_until(until);
    }

    /// Refuses from now on to set anything that was signed at `date` or before.
    pub fn forget_until(&mut self, date: UnixTime) {
        self.forgotten_until = self.forgotten_until.max(Some(date));
    }

    /// Adds subjects that orders of version 0.3 put in force.
    pub fn adopt(&mut self, changes: impl IntoIterator<Item = DatedChange>) {
        self.changes.extend(changes);
    }

    /// Ends what has expired at `now`. It stays as a revocation, so that an older order cannot bring it back.
    pub fn expire(&mut self, now: UnixTime) {
        for change in self.changes.iter_mut().filter(|change| change.is_expired(now)) {
            (change.is_revocation, change.expires_at) = (true, None);
        }
    }

    /// Ends the subjects that these orders set. Each stays as a revocation, so that its order cannot bring it back.
    pub fn end(&mut self, orders: &[OrderId]) {
        for change in self.changes.iter_mut().filter(|change| orders.contains(&change.order_id)) {
            (change.is_revocation, change.expires_at) = (true, None);
        }
    }

    /// Moves revocations that are dated after `latest` back to it, so that a wrong date cannot block a subject permanently.
    /// Every order signed before those revocations arrived must be dated `latest` or earlier.
    pub fn clamp_revocation_dates(&mut self, latest: UnixTime) {
        for change in self.changes.iter_mut().filter(|change| change.is_revocation) {
            change.signed_at = change.signed_at.min(latest);
        }
        self.forgotten_until = self.forgotten_until.map(|until| until.min(latest));
    }
}
