//! The memory budget for bodies and answers, and how it is shared.
//!
//! A body is charged as it arrives, so a request head takes nothing. Unauthenticated callers share part of the budget,
//! and when there is no room their oldest unfinished body gives way. The last part is a floor for each proven caller.
//! Dropping the [`Reservation`] releases the bytes, however a call ends.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use hyper::body::Bytes;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::BODY_MAX;
use tokio::sync::Notify;

use crate::lock::lock;
use crate::refusal::Refusal;
use crate::source::Source;

const MIB: usize = 1024 * 1024;
/// A body or answer up to this size counts as part of its connection. Only a heartbeat with a long list of updates is
/// larger.
pub(crate) const SMALL: usize = 8 * 1024;
/// The total for everything larger.
pub(crate) const BODIES_MAX: usize = 36 * MIB;
/// The total beyond which only proven callers within their floor are served.
const ABOVE_FLOORS_MAX: usize = 32 * MIB;
/// The total for connections that have not authenticated.
const UNPROVEN_MAX: usize = 24 * MIB;
/// The part of that which unknown sources may use.
const STRANGERS_MAX: usize = 20 * MIB;
const PER_STRANGER: usize = MIB;
/// What any other account may use, except that its only body or answer may be of any size.
const PER_KNOWN: usize = 2 * MIB;
/// What a proven caller can use whatever others do.
const FLOOR: usize = 128 * 1024;
const _: () = assert!(FLOOR >= BODY_MAX);

/// Who the bytes are charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BudgetAccount {
    /// An unknown source.
    Stranger(Source),
    /// Unauthenticated connections from all the sources that one node or person made known.
    Known(u64),
    /// The node or owner authenticated on this connection, from any source.
    Proven(u64),
    /// A client of the operator's socket.
    Operator,
}

impl BudgetAccount {
    const fn is_stranger(self) -> bool {
        matches!(self, Self::Stranger(_))
    }

    const fn is_proven(self) -> bool {
        matches!(self, Self::Proven(_) | Self::Operator)
    }
}

#[derive(Debug, Default)]
pub(crate) struct MemoryBudget(Mutex<BudgetUsage>);

#[derive(Debug, Default)]
struct BudgetUsage {
    all: usize,
    unproven: usize,
    strangers: usize,
    by_account: BTreeMap<BudgetAccount, usize>,
    /// By the id of their reservation, which grows with time.
    charges: BTreeMap<u64, Charge>,
    last_id: u64,
}

#[derive(Debug)]
struct Charge {
    account: BudgetAccount,
    bytes: usize,
    /// Set while it is an unfinished body on an unauthenticated connection.
    evicted: Option<Arc<Notify>>,
}

/// The limit that more bytes would exceed.
#[derive(Clone, Copy)]
enum Shortage {
    OwnShare,
    StrangersShare,
    Total,
}

impl Shortage {
    fn to_refusal(self) -> Refusal {
        match self {
            Self::OwnShare => Refusal::new(
                Code::TooManyRequests,
                "too much data from this address is in flight; retry when the earlier calls have finished",
            ),
            Self::StrangersShare | Self::Total => {
                Refusal::new(Code::Busy, "the controller has too much data in flight; retry later")
            }
        }
        .closing_connection()
    }
}

impl BudgetUsage {
    fn used_by(&self, account: BudgetAccount) -> usize {
        self.by_account.get(&account).copied().unwrap_or(0)
    }

    fn find_shortage(&self, account: BudgetAccount, charged: usize, more: usize) -> Option<Shortage> {
        let used = self.used_by(account);
        let share = if account.is_stranger() { PER_STRANGER } else { PER_KNOWN };
        let total = if account.is_proven() && used + more <= FLOOR { BODIES_MAX } else { ABOVE_FLOORS_MAX };
        if used + more > share && (account.is_stranger() || used > charged) {
            Some(Shortage::OwnShare)
        } else if account.is_stranger() && self.strangers + more > STRANGERS_MAX {
            Some(Shortage::StrangersShare)
        } else if self.all + more > total || (!account.is_proven() && self.unproven + more > UNPROVEN_MAX) {
            Some(Shortage::Total)
        } else {
            None
        }
    }

    /// Picks the oldest unfinished body of the account that uses the most, among those whose eviction would help.
    fn pick_eviction(&self, id: u64, account: BudgetAccount, shortage: Shortage) -> Option<u64> {
        let helps = |other: BudgetAccount| match shortage {
            Shortage::OwnShare => other == account,
            Shortage::StrangersShare => other.is_stranger(),
            Shortage::Total => other.is_stranger() || !account.is_stranger(),
        };
        let others = self.charges.iter().filter(|(other, charge)| **other != id && charge.bytes > 0);
        let unfinished = others.filter(|(_, charge)| charge.evicted.is_some() && helps(charge.account));
        unfinished.max_by_key(|(id, charge)| (self.used_by(charge.account), Reverse(**id))).map(|(id, _)| *id)
    }

    fn grow(&mut self, id: u64, bytes: usize) -> Result<(), Shortage> {
        let &Charge { account, bytes: charged, .. } = self.charges.get(&id).ok_or(Shortage::Total)?;
        let more = bytes.saturating_sub(charged);
        while let Some(shortage) = self.find_shortage(account, charged, more) {
            let victim = self.pick_eviction(id, account, shortage).ok_or(shortage)?;
            if let Some(evicted) = self.release(victim).and_then(|charge| charge.evicted) {
                evicted.notify_one();
            }
        }
        self.charges.entry(id).and_modify(|charge| charge.bytes += more);
        self.update_totals(account, |total| total + more);
        Ok(())
    }

    fn release(&mut self, id: u64) -> Option<Charge> {
        let charge = self.charges.remove(&id);
        charge.inspect(|charge| self.update_totals(charge.account, |total| total.saturating_sub(charge.bytes)))
    }

    fn update_totals(&mut self, account: BudgetAccount, update: impl Fn(usize) -> usize) {
        self.all = update(self.all);
        if !account.is_proven() {
            self.unproven = update(self.unproven);
        }
        if account.is_stranger() {
            self.strangers = update(self.strangers);
        }
        match update(self.used_by(account)) {
            0 => self.by_account.remove(&account),
            used => self.by_account.insert(account, used),
        };
    }
}

/// Reserved bytes, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    id: u64,
}

/// The reservation for a body that is still arriving.
#[derive(Debug)]
pub(crate) struct Upload {
    reservation: Reservation,
    evicted: Arc<Notify>,
}

impl MemoryBudget {
    /// Reserves `bytes` for `account`. Small amounts need no reservation.
    ///
    /// # Errors
    /// `too_many_requests` if this account has used its share, `busy` if the budget is exhausted.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        account: impl FnOnce() -> BudgetAccount,
        bytes: usize,
    ) -> Result<Option<Reservation>, Refusal> {
        let Some(upload) = self.begin_upload(account, bytes) else { return Ok(None) };
        upload.grow_to(bytes)?;
        upload.finish().map(Some)
    }

    /// Starts a body of at most `max_bytes`, and charges nothing yet. A small one needs no reservation.
    pub(crate) fn begin_upload(
        self: &Arc<Self>,
        account: impl FnOnce() -> BudgetAccount,
        max_bytes: usize,
    ) -> Option<Upload> {
        let account = (max_bytes > SMALL).then(account)?;
        let evicted = Arc::<Notify>::default();
        let mut usage = lock(&self.0);
        usage.last_id += 1;
        let id = usage.last_id;
        let charge = Charge { account, bytes: 0, evicted: (!account.is_proven()).then(|| Arc::clone(&evicted)) };
        usage.charges.insert(id, charge);
        Some(Upload { reservation: Reservation { budget: Arc::clone(self), id }, evicted })
    }
}

impl Upload {
    /// Charges the body as `bytes` long.
    ///
    /// # Errors
    /// As [`MemoryBudget::reserve`].
    pub(crate) fn grow_to(&self, bytes: usize) -> Result<(), Refusal> {
        if bytes <= SMALL {
            return Ok(());
        }
        lock(&self.reservation.budget.0).grow(self.reservation.id, bytes).map_err(Shortage::to_refusal)
    }

    /// Completes when its bytes have been given to another call, and the body must be dropped.
    pub(crate) async fn wait_for_eviction(&self) -> Refusal {
        self.evicted.notified().await;
        Shortage::Total.to_refusal()
    }

    /// Records that the body is complete, so that it can no longer be evicted.
    ///
    /// # Errors
    /// `busy` if it just was.
    pub(crate) fn finish(self) -> Result<Reservation, Refusal> {
        let Reservation { budget, id } = &self.reservation;
        lock(&budget.0).charges.get_mut(id).ok_or_else(|| Shortage::Total.to_refusal())?.evicted = None;
        Ok(self.reservation)
    }
}

impl Reservation {
    /// Wraps `bytes` so that the hold is released once the last of them is written.
    pub(crate) fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _reservation: self })
    }
}

/// Bytes with their reservation.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        lock(&self.budget.0).release(self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::base::limits::DISCOVER_BODY_MAX;

    fn ip(last: u32) -> Source {
        Source::from_address(std::net::Ipv4Addr::from_bits(0x0a00_0000 + last).into())
    }

    /// Takes holds of this size until `account` is refused, and returns them with the reason.
    fn fill(budget: &Arc<MemoryBudget>, account: BudgetAccount, bytes: usize) -> (Vec<Reservation>, Code) {
        let mut reservations = Vec::new();
        loop {
            match budget.reserve(|| account, bytes) {
                Ok(hold) => reservations.push(hold.unwrap()),
                Err(error) => return (reservations, error.code),
            }
        }
    }

    #[test]
    fn strangers_cannot_exhaust_the_reserved_or_others_shares() {
        let budget = Arc::<MemoryBudget>::default();
        let (one, why) = fill(&budget, BudgetAccount::Stranger(ip(1)), DISCOVER_BODY_MAX);
        assert_eq!((one.len() * DISCOVER_BODY_MAX <= PER_STRANGER, why), (true, Code::TooManyRequests));
        assert!(one.len() >= 3, "{}", one.len());
        let mut flood: Vec<Reservation> =
            (2..30).flat_map(|n| fill(&budget, BudgetAccount::Stranger(ip(n)), DISCOVER_BODY_MAX).0).collect();
        assert!(flood.len() >= 19 * one.len(), "{} bodies of other sources", flood.len());
        for n in 30..99 {
            flood.extend(fill(&budget, BudgetAccount::Stranger(ip(n)), SMALL + 1).0);
        }
        assert_eq!(budget.reserve(|| BudgetAccount::Stranger(ip(99)), BODY_MAX).unwrap_err().code, Code::Busy);
        assert!(
            budget.reserve(|| BudgetAccount::Stranger(ip(99)), SMALL).unwrap().is_none(),
            "what is small takes nothing"
        );
        assert!(lock(&budget.0).all <= STRANGERS_MAX);
        let nodes: Vec<_> = (100..140).map(|n| budget.reserve(|| BudgetAccount::Known(n), BODY_MAX)).collect();
        assert!(nodes.iter().all(Result::is_ok), "forty nodes at once find room");
        assert!(budget.reserve(|| BudgetAccount::Operator, MIB).is_ok());
        drop((one, flood, nodes));
        let usage = lock(&budget.0);
        assert_eq!([usage.all, usage.unproven, usage.strangers, usage.by_account.len(), usage.charges.len()], [0; 5]);
    }

    #[test]
    fn known_callers_are_limited_after_their_first_reservation() {
        let budget = Arc::<MemoryBudget>::default();
        let (reservations, why) = fill(&budget, BudgetAccount::Known(1), BODY_MAX);
        assert_eq!((reservations.len() * BODY_MAX <= PER_KNOWN, why), (true, Code::TooManyRequests));
        let large = budget.reserve(|| BudgetAccount::Operator, 8 * MIB).unwrap();
        assert_eq!(budget.reserve(|| BudgetAccount::Operator, SMALL + 1).unwrap_err().code, Code::TooManyRequests);
        drop((large, reservations));
    }

    #[test]
    fn proven_callers_keep_a_floor_in_an_exhausted_budget() {
        let budget = Arc::<MemoryBudget>::default();
        let _unproven: Vec<_> = (0..20).map(|n| fill(&budget, BudgetAccount::Known(n), MIB)).collect();
        assert_eq!(lock(&budget.0).all, UNPROVEN_MAX);
        let _stolen: Vec<_> = (0..4).map(|n| fill(&budget, BudgetAccount::Proven(n), MIB)).collect();
        assert_eq!(budget.reserve(|| BudgetAccount::Proven(9), FLOOR + 1).unwrap_err().code, Code::Busy);
        let accounts = (10..40).map(BudgetAccount::Proven).chain([BudgetAccount::Operator]);
        let floors: Vec<_> = accounts.map(|account| budget.reserve(|| account, FLOOR)).collect();
        assert!(floors.iter().all(Result::is_ok));
    }

    #[test]
    fn oldest_unfinished_body_of_largest_account_gives_way() {
        let budget = Arc::<MemoryBudget>::default();
        let start = |account, bytes| {
            let upload = budget.begin_upload(|| account, bytes).unwrap();
            upload.grow_to(bytes).map(|()| upload)
        };
        let modest = start(BudgetAccount::Stranger(ip(99)), MIB / 4).unwrap();
        let flood: Vec<_> = (0..40).map(|n| start(BudgetAccount::Stranger(ip(n / 2)), MIB / 2).unwrap()).collect();
        let evicted: Vec<_> = flood.into_iter().map(|upload| upload.finish().is_err()).collect();
        assert!(evicted[0] && !evicted[1..].contains(&true) && modest.finish().is_ok(), "{evicted:?}");
        let _own = start(BudgetAccount::Proven(1), PER_KNOWN).unwrap();
        let refused = start(BudgetAccount::Proven(1), MIB).unwrap_err();
        assert_eq!(refused.code, Code::TooManyRequests, "a proven caller's body is never evicted");
    }
}
