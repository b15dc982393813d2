//! Signatures of people who may no longer give orders, on orders that have enough other signatures.
//!
//! An executor refuses the whole order if one signature is no longer valid, because it cannot tell a person who left
//! from one who was never an owner. So the controller stops delivering such a signature. What remains is either an
//! ordinary order or not an order at all.

use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::OrderCode;
use lucia_proto::owners::roster::VerifiedRoster;

use super::Orders;
use super::drafts::has_enough_signatures;
use super::progress::TrackedOrder;
use crate::lock::lock;
use crate::refusal::Refusal;

/// Whether it was refused for the signature of someone who may no longer give orders.
fn is_refused_for_former_signer(outcome: &Outcome) -> bool {
    let codes = [OrderCode::OwnerUnknown, OrderCode::NotAnOwner, OrderCode::NotPermitted, OrderCode::KeyUnknown];
    outcome.refused.is_some_and(|code| codes.contains(&code))
}

/// Returns the order without its invalid signatures, if it has any and the others suffice. For a draft they need not
/// suffice, since others may still sign. Executors that refused it for such a signature get it again.
pub(super) fn without_former_signers(
    entry: &TrackedOrder,
    roster: &VerifiedRoster,
    now: UnixTime,
) -> Option<TrackedOrder> {
    let mut next = entry.clone();
    next.row.signatures.retain(|signature| entry.check_signers(std::slice::from_ref(signature), roster, now).is_ok());
    if next.row.signatures.len() == entry.row.signatures.len()
        || entry.row.controller.is_some()
        || entry.is_expired(now)
    {
        return None;
    }
    if entry.row.signed_at.is_none() {
        return Some(next);
    }
    if !has_enough_signatures(&next, roster) {
        return None;
    }
    next.row.nodes.retain(|outcome| !is_refused_for_former_signer(outcome));
    if next.row.worker.as_ref().is_some_and(is_refused_for_former_signer) {
        next.row.former = next.row.worker.take();
    }
    Some(next)
}

impl Orders {
    /// Removes signatures that are no longer valid from orders whose other signatures suffice.
    pub(super) fn drop_former_signers_signatures(&self, now: UnixTime) -> Result<(), Refusal> {
        let Some(roster) = self.people.verified_roster() else { return Ok(()) };
        let mut orders = lock(&self.book);
        // An order that has ended keeps the names of all its signers.
        let goes_on = |next: &TrackedOrder| !next.is_finished(now, |node| self.fleet.contains_node(node));
        let left = orders.all().filter_map(|entry| without_former_signers(entry, &roster, now)).filter(goes_on);
        let left: Vec<TrackedOrder> = left.collect();
        let is_news = !left.is_empty();
        let mut all = Ok(());
        for entry in left {
            let id = entry.id;
            // First withdraw the version with the old signatures from the worker. The next tick queues it again.
            all = self.withdraw_from_worker_queue(&id).and_then(|()| orders.save(entry));
            if all.is_err() {
                break;
            }
            tracing::info!(order = %id, "dropped a signature from an order because its signer is no longer an owner");
        }
        if is_news {
            self.rebuild_delivery_index(&orders);
        }
        all
    }
}
