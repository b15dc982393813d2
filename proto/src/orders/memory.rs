//! The order memory: nonces of one-shot orders that ran or were permanently refused, and the log of state orders.
//!
//! The executor keeps the memory in a file and stores it before executing an order, so a crash in between loses the
//! order but never repeats it. The floor is the latest time confirmed by an owner's signature; the time for orders
//! never falls below it, and entries that expired before it are forgotten.
//!
//! The memory does not run out. When it is full it forgets the oldest order, and refuses every order that old.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::head::{OrderHead, Subject, Terms};
use super::id::OrderId;
use super::refusal::{OrderCode, OrderRefusal};
use super::state::DatedChange;
use super::state_log::StateLog;
use super::verified::VerifiedOrder;
use super::{Body, OrderKind};
use crate::base::bounded::Version;
use crate::base::challenge::Nonce;
use crate::base::json::json_file;
use crate::base::limits::{ORDER_MEMORY_MAX, ORDER_NONCES_MAX};
use crate::base::time::UnixTime;
use crate::owners::owner::OwnerId;

/// The first nonces get no date, and stay until they expire. So only a busy node needs the format that has dates.
const UNDATED_NONCES_MAX: usize = 256;

/// A remembered order, ready to execute. Only [`OrderMemory::record_for_execution`] creates one.
#[derive(Debug)]
#[must_use = "store the memory, then carry it out"]
pub struct Order {
    id: OrderId,
    head: OrderHead,
    body: Body,
    signers: Vec<OwnerId>,
}

impl Order {
    /// Returns its id.
    #[must_use]
    pub const fn id(&self) -> OrderId {
        self.id
    }

    /// Its head.
    #[must_use]
    pub const fn head(&self) -> &OrderHead {
        &self.head
    }

    /// Returns its body.
    #[must_use]
    pub const fn body(&self) -> &Body {
        &self.body
    }

    /// Returns what it changes, if it is a state order.
    #[must_use]
    pub fn dated_change(&self) -> Option<DatedChange> {
        dated_change(self.id, &self.head, &self.body)
    }

    /// Returns the distinct owners who signed it.
    #[must_use]
    pub fn signers(&self) -> &[OwnerId] {
        &self.signers
    }
}

fn dated_change(id: OrderId, head: &OrderHead, body: &Body) -> Option<DatedChange> {
    Some(body.state_change()?.dated(head.kind, head.issued_at, id))
}

/// The order memory, as stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OrderMemory {
    schema_version: Version<1>,
    /// One-shot orders issued before this are refused, since they may already have run.
    begun_at: UnixTime,
    /// The lower bound on the time for orders.
    floor: UnixTime,
    nonces: Vec<UsedNonce>,
    /// What version 0.3 left in force, until [`Self::take_revision_orders`].
    #[serde(rename = "states")]
    revisions: Vec<RevisionInForce>,
    #[serde(default, skip_serializing_if = "StateLog::is_empty")]
    log: StateLog,
}

#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct UsedNonce {
    nonce: Nonce,
    until: UnixTime,
    /// The order's date. Without it, the entry cannot be forgotten early.
    at: Option<UnixTime>,
    /// Why it was permanently refused.
    refused: Option<OrderCode>,
    /// The refused order. Another owner's order with the same nonce is distinct, so an owner cannot cancel a jointly
    /// signed order with one that they may not issue alone.
    #[serde(rename = "intent")]
    order_id: Option<OrderId>,
}

impl UsedNonce {
    fn applies_to(&self, nonce: &Nonce, id: OrderId) -> bool {
        self.nonce == *nonce && self.order_id.is_none_or(|refused| refused == id)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RevisionInForce {
    kind: OrderKind,
    subject: Subject,
    revision: u64,
    #[serde(rename = "intent")]
    order_id: OrderId,
}

json_file!(OrderMemory, ORDER_MEMORY_MAX);

impl OrderMemory {
    /// Creates an empty memory starting at `now`. If an earlier memory was lost, the start time keeps its orders from
    /// being replayed.
    #[must_use]
    pub const fn starting_at(now: UnixTime) -> Self {
        Self {
            schema_version: Version,
            begun_at: now,
            floor: now,
            nonces: Vec::new(),
            revisions: Vec::new(),
            log: StateLog::new(),
        }
    }

    /// The lower bound on the time for orders.
    #[must_use]
    pub const fn worker_time_lower_bound(&self) -> UnixTime {
        self.floor
    }

    /// Returns the log of state orders.
    #[must_use]
    pub const fn state_log(&self) -> &StateLog {
        &self.log
    }

    /// Returns the log of state orders, to expire or correct entries.
    pub const fn state_log_mut(&mut self) -> &mut StateLog {
        &mut self.log
    }

    /// Forgets and returns the orders that version 0.3 left in force, for [`StateLog::adopt`].
    pub fn take_revision_orders(&mut self) -> Vec<OrderId> {
        std::mem::take(&mut self.revisions).into_iter().map(|state| state.order_id).collect()
    }

    /// Refuses from now on every order issued before `now`, because the record of those was lost.
    pub fn restart_at(&mut self, now: UnixTime) {
        (self.begun_at, self.floor) = (now, self.floor.max(now));
        self.log.forget_until(now);
    }

    /// Returns whether it has what version 0.4 cannot read.
    #[must_use]
    pub fn needs_newest_format(&self) -> bool {
        self.nonces.iter().any(|used| used.at.is_some())
            || self
                .log
                .changes()
                .iter()
                .any(|change| matches!(change.kind, OrderKind::Cancel | OrderKind::Schedule | OrderKind::Check))
    }

    /// Checks that the order is new, and that a state fits.
    ///
    /// # Errors
    /// If it is not new, or too many states are in force.
    pub(super) fn check_replay_and_capacity(
        &self,
        id: OrderId,
        head: &OrderHead,
        body: &Body,
    ) -> Result<(), OrderRefusal> {
        match &head.terms {
            Terms::Once { nonce, .. } => match self.nonces.iter().find(|used| used.applies_to(nonce, id)) {
                Some(used) => Err(used.refused.map_or(OrderRefusal::AlreadyDone, OrderRefusal::RefusedBefore)),
                None if head.issued_at < self.begun_at => Err(OrderRefusal::BeforeMemory(self.begun_at)),
                None => Ok(()),
            },
            Terms::State => {
                dated_change(id, head, body).map_or(Err(OrderRefusal::WholeSet), |new| self.log.check(&new))
            }
            Terms::Revision { .. } => Err(OrderRefusal::WholeSet),
            Terms::Run { .. } => Err(OrderRefusal::NotScheduled),
        }
    }

    /// Records an order and returns it for execution. Store the memory first, or an executed order could run again.
    ///
    /// # Errors
    /// If it was recorded, or expired, after it was checked.
    pub fn record_for_execution(&mut self, verified: VerifiedOrder) -> Result<Order, OrderRefusal> {
        let VerifiedOrder { id, head, body, signers, now } = verified;
        // Another order may have been remembered since this one was checked.
        let now = now.max(self.floor);
        self.check_replay_and_capacity(id, &head, &body)?;
        match &head.terms {
            Terms::Once { not_after, .. } if *not_after < now => {
                return Err(OrderRefusal::Expired { not_after: *not_after, now });
            }
            Terms::Once { not_after, nonce } => {
                // `now` is within the day that the owner signed for, so a runaway worker clock alone cannot raise the
                // floor.
                self.floor = now;
                let floor = self.floor;
                self.nonces.retain(|used| used.until >= floor);
                self.make_room_for_nonce();
                let at = (self.nonces.len() >= UNDATED_NONCES_MAX).then_some(head.issued_at);
                self.nonces.push(UsedNonce {
                    nonce: nonce.clone(),
                    until: *not_after,
                    at,
                    refused: None,
                    order_id: None,
                });
            }
            Terms::Run { .. } => return Err(OrderRefusal::NotScheduled),
            Terms::State | Terms::Revision { .. } => {
                let change = dated_change(id, &head, &body).ok_or(OrderRefusal::WholeSet)?;
                // A revocation may be dated by any clock.
                if !change.is_revocation {
                    self.floor = self.floor.max(head.issued_at.min(now));
                }
                self.log.record(change);
            }
        }
        Ok(Order { id, head, body, signers })
    }

    fn make_room_for_nonce(&mut self) {
        let dated = || self.nonces.iter().enumerate().filter_map(|(place, used)| Some((used.at?, place)));
        if let Some((at, place)) = dated().min().filter(|_| dated().count() >= ORDER_NONCES_MAX) {
            self.begun_at = self.begun_at.max(at.plus(Duration::from_secs(1)));
            self.nonces.remove(place);
        }
    }

    /// Marks a remembered order as refused after all, so that a resubmission gets the same refusal whatever the
    /// circumstances. State orders are not marked, since they may be sent again.
    pub fn mark_refused(&mut self, id: OrderId, head: &OrderHead, code: OrderCode) {
        if let Terms::Once { nonce, .. } = &head.terms {
            let used = self.nonces.iter_mut().filter(|used| used.applies_to(nonce, id));
            used.for_each(|used| (used.refused, used.order_id) = (Some(code), Some(id)));
        }
    }
}
