//! The memory budget for bodies and answers, and how it is shared (H-2).
//!
//! Strangers share what is not reserved for known callers, and each source gets only part of that. So a client that
//! holds connections open with endless bodies blocks neither a node's call nor another stranger's first contact.
//! Dropping the [`Reservation`] releases the bytes, however a call ends.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use hyper::body::Bytes;
use lucia_proto::base::code::Code;

use crate::lock::lock;
use crate::refusal::Refusal;
use crate::source::Source;

/// A body or answer up to this size counts as part of its connection. Only a heartbeat with a long list of updates is
/// larger.
pub(crate) const SMALL: usize = 8 * 1024;
/// The total for everything larger.
pub(crate) const BODIES_MAX: usize = 32 * 1024 * 1024;
/// The part reserved for authenticated callers.
const RESERVED: usize = 8 * 1024 * 1024;
/// One source's part of the strangers' share. It takes as many sources to fill it as to fill the strangers'
/// connections.
const PER_STRANGER: usize = (BODIES_MAX - RESERVED) / 24;
/// What one known source may use in addition to its first body or answer, which may be of any size.
const PER_KNOWN: usize = 2 * 1024 * 1024;

/// Who the bytes are charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BudgetAccount {
    /// An unauthenticated source.
    Stranger(Source),
    /// A source from which a node or owner recently authenticated.
    Known(Source),
    /// The node or owner authenticated on this connection, from any source.
    Proven(u64),
    /// A client of the operator's socket.
    Operator,
}

#[derive(Debug, Default)]
pub(crate) struct MemoryBudget(Mutex<BudgetUsage>);

#[derive(Debug, Default)]
struct BudgetUsage {
    all: usize,
    strangers: usize,
    by_account: BTreeMap<BudgetAccount, usize>,
}

/// Reserved bytes, released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    account: BudgetAccount,
    bytes: usize,
}

impl MemoryBudget {
    /// Reserves `bytes` for `account`. Small amounts need no reservation.
    ///
    /// # Errors
    /// `too_many_requests` if this source has used its share, `busy` if the budget is exhausted.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        account: impl FnOnce() -> BudgetAccount,
        bytes: usize,
    ) -> Result<Option<Reservation>, Refusal> {
        if bytes <= SMALL {
            return Ok(None);
        }
        let account = account();
        let mut guard = lock(&self.0);
        let usage = &mut *guard;
        let used = usage.by_account.get(&account).copied().unwrap_or(0);
        let (is_stranger, has_its_part) = match account {
            BudgetAccount::Stranger(_) => (true, used + bytes > PER_STRANGER),
            BudgetAccount::Known(_) | BudgetAccount::Proven(_) | BudgetAccount::Operator => {
                (false, used > 0 && used + bytes > PER_KNOWN)
            }
        };
        if has_its_part {
            let message = "too much data from this address is in flight; retry when the earlier calls have finished";
            return Err(Refusal::new(Code::TooManyRequests, message).closing_connection());
        }
        if usage.all + bytes > BODIES_MAX || (is_stranger && usage.strangers + bytes > BODIES_MAX - RESERVED) {
            let message = "the controller has too much data in flight; retry later";
            return Err(Refusal::new(Code::Busy, message).closing_connection());
        }
        usage.all += bytes;
        usage.strangers += if is_stranger { bytes } else { 0 };
        usage.by_account.insert(account, used + bytes);
        Ok(Some(Reservation { budget: Arc::clone(self), account, bytes }))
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
        let mut usage = lock(&self.budget.0);
        usage.all = usage.all.saturating_sub(self.bytes);
        if matches!(self.account, BudgetAccount::Stranger(_)) {
            usage.strangers = usage.strangers.saturating_sub(self.bytes);
        }
        if let Some(used) = usage.by_account.get_mut(&self.account) {
            *used = used.saturating_sub(self.bytes);
            if *used == 0 {
                usage.by_account.remove(&self.account);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::base::limits::{BODY_MAX, DISCOVER_BODY_MAX};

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

    // spec: HT-213
    #[test]
    fn strangers_cannot_exhaust_the_reserved_or_others_shares() {
        let budget = Arc::<MemoryBudget>::default();
        let (one, why) = fill(&budget, BudgetAccount::Stranger(ip(1)), DISCOVER_BODY_MAX);
        assert_eq!((one.len() * DISCOVER_BODY_MAX <= PER_STRANGER, why), (true, Code::TooManyRequests));
        assert!(one.len() >= 3, "{}", one.len());
        let mut flood: Vec<Reservation> =
            (2..30).flat_map(|n| fill(&budget, BudgetAccount::Stranger(ip(n)), DISCOVER_BODY_MAX).0).collect();
        assert!(flood.len() >= 23 * one.len(), "{} bodies of other sources", flood.len());
        for n in 30..99 {
            flood.extend(fill(&budget, BudgetAccount::Stranger(ip(n)), SMALL + 1).0);
        }
        assert_eq!(budget.reserve(|| BudgetAccount::Stranger(ip(99)), BODY_MAX).unwrap_err().code, Code::Busy);
        assert!(
            budget.reserve(|| BudgetAccount::Stranger(ip(99)), SMALL).unwrap().is_none(),
            "what is small takes nothing"
        );
        assert!(lock(&budget.0).all <= BODIES_MAX - RESERVED);
        let nodes: Vec<_> = (100..180).map(|n| budget.reserve(|| BudgetAccount::Known(ip(n)), BODY_MAX)).collect();
        assert!(nodes.iter().all(Result::is_ok), "eighty nodes at once find room");
        assert!(budget.reserve(|| BudgetAccount::Operator, RESERVED / 8).is_ok());
        drop((one, flood, nodes));
        let usage = lock(&budget.0);
        assert_eq!((usage.all, usage.strangers, usage.by_account.len()), (0, 0, 0));
    }

    // spec: HT-213
    #[test]
    fn known_callers_are_limited_after_their_first_reservation() {
        let budget = Arc::<MemoryBudget>::default();
        let (reservations, why) = fill(&budget, BudgetAccount::Known(ip(1)), BODY_MAX);
        assert_eq!((reservations.len() * BODY_MAX <= PER_KNOWN, why), (true, Code::TooManyRequests));
        let large = budget.reserve(|| BudgetAccount::Operator, RESERVED).unwrap();
        assert_eq!(budget.reserve(|| BudgetAccount::Operator, SMALL + 1).unwrap_err().code, Code::TooManyRequests);
        drop(large);
        let all: Vec<Reservation> =
            (2..).map_while(|n| budget.reserve(|| BudgetAccount::Known(ip(n)), RESERVED / 4).ok()?).collect();
        assert!(all.len() <= BODIES_MAX / (RESERVED / 4));
        assert_eq!(budget.reserve(|| BudgetAccount::Known(ip(99)), RESERVED).unwrap_err().code, Code::Busy);
    }
}
