//! The lease in PostgreSQL: one row that says who may write. Every commit replaces it, and only if it is exactly what
//! the writer last committed. So a writer is stopped by a takeover, and also by a database that has lost commits.
//!
//! No clocks are compared. The writer stops [`LEASE_LIFETIME`] after it sent its last commit, and a candidate waits until
//! it has seen the row unchanged for [`TAKEOVER_AFTER`].

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_daemon::random;
use lucia_proto::base::bounded::{List, Version};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::names::Hostname;
use serde::{Deserialize, Serialize};

use super::document::{DocumentKind, StoreError};
use super::sql::{Connection, Table, Write};

/// How often a writer without changes renews.
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(2);
pub(crate) const LEASE_LIFETIME: Duration = Duration::from_secs(7);
pub(crate) const TAKEOVER_AFTER: Duration = Duration::from_secs(10);
/// Earlier terms that the row remembers.
const TERMS_MAX: usize = 8;

const LEASE: DocumentKind = DocumentKind::new(Table::Leases, 4096, "commits that were lost before now go unnoticed");
/// Far beyond any real count, and far enough below the largest number in strict JSON that counting on stays readable.
const COUNTER_MAX: u64 = 1 << 52;

/// The two leases of a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseKind {
    Controller,
    Relay,
}

impl LeaseKind {
    pub(crate) const ALL: [Self; 2] = [Self::Controller, Self::Relay];

    pub(super) const fn id(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Relay => "relay",
        }
    }

    /// Creates this lease without a past. With an owner, candidates wait as they would after a crash.
    pub(crate) fn create(self, owner: Option<Hostname>) -> Result<Write, Failure> {
        let (origin, term) = (random_token()?, Term { number: 0, token: Digest::ZERO, changes: 0 });
        let row = LeaseRow { schema_version: Version, origin, term, renewals: 0, owner, earlier: List::default() };
        LEASE.put(self.id(), &row)
    }
}

pub(crate) fn random_token() -> Result<Digest, Failure> {
    Ok(Digest::of(&*random::bytes::<32>()?))
}

/// The time from one takeover to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Term {
    number: u64,
    /// Random, because the number repeats after a database loses commits.
    token: Digest,
    /// Changes committed so far, in this term and all before it.
    changes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct LeaseRow {
    schema_version: Version<1>,
    /// Random for each database, so that a move to another is not taken for a loss.
    origin: Digest,
    term: Term,
    renewals: u64,
    /// Absent after a clean stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owner: Option<Hostname>,
    /// How the last terms ended, newest first.
    earlier: List<Term, TERMS_MAX>,
}

/// How far a controller has seen the database get.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LeaseMark {
    origin: Digest,
    term: Term,
}

/// Changes that were committed, and that the database no longer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Gap {
    /// The term that lost them. It identifies the loss across controllers.
    pub(crate) token: Digest,
    /// At least this many.
    pub(crate) changes: u64,
}

impl LeaseRow {
    pub(crate) const fn mark(&self) -> LeaseMark {
        LeaseMark { origin: self.origin, term: self.term }
    }

    /// Returns the commits seen at `mark` that this row no longer has.
    pub(crate) fn gap_since(&self, mark: &LeaseMark) -> Option<Gap> {
        let terms = || std::iter::once(&self.term).chain(self.earlier.iter()).filter(|_| self.origin == mark.origin);
        // If the term is missing, count from the end of the previous one.
        let survivor = terms().find(|term| term.token == mark.term.token);
        let survivor = survivor.or_else(|| terms().find(|term| term.number < mark.term.number))?;
        let changes = mark.term.changes.saturating_sub(survivor.changes);
        (changes > 0).then_some(Gap { token: mark.term.token, changes })
    }

    fn taken_over(&self, token: Digest, owner: &Hostname) -> Self {
        let earlier = std::iter::once(self.term).chain(self.earlier.iter().copied()).take(TERMS_MAX).collect();
        let term = Term { number: self.term.number.saturating_add(1), token, changes: self.term.changes };
        Self { term, renewals: 0, owner: Some(owner.clone()), earlier, ..self.clone() }
    }

    pub(super) fn after(&self, step: LeaseStep) -> Self {
        let mut next = Self { renewals: self.renewals.wrapping_add(1), ..self.clone() };
        match step {
            LeaseStep::Renew => {}
            LeaseStep::Change => next.term.changes = next.term.changes.saturating_add(1),
            LeaseStep::Release => next.owner = None,
        }
        next
    }
}

/// What a commit does besides proving that it has the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseStep {
    Renew,
    Change,
    Release,
}

/// A lease as it was last read or committed.
#[derive(Clone, Debug)]
pub(crate) struct StoredLease {
    kind: LeaseKind,
    pub(crate) row: LeaseRow,
    bytes: Vec<u8>,
}

impl StoredLease {
    pub(crate) fn read(connection: &mut Connection, kind: LeaseKind) -> Result<Self, StoreError> {
        let bytes = connection.get(LEASE.table, kind.id(), LEASE.max)?;
        let bytes = bytes.ok_or_else(|| LEASE.damaged(kind.id(), "it is missing"))?;
        let row: LeaseRow = LEASE.parse(kind.id(), &bytes)?;
        if row.term.number.max(row.term.changes).max(row.renewals) > COUNTER_MAX {
            return Err(LEASE.damaged(kind.id(), "a counter is too large"));
        }
        Ok(Self { kind, row, bytes })
    }

    pub(crate) fn owner_name(&self) -> &str {
        self.row.owner.as_ref().map_or("another host", Hostname::as_str)
    }

    /// Replaces the row inside a transaction. Returns `None` if it is no longer as we know it.
    pub(super) fn replace(&self, connection: &mut Connection, row: LeaseRow) -> Result<Option<Self>, Failure> {
        let bytes = lucia_proto::base::json::to_string(&row)?.into_bytes();
        let is_ours = connection.replace_if_equal(LEASE.table, self.kind.id(), &self.bytes, &bytes)?;
        Ok(is_ours.then_some(Self { kind: self.kind, row, bytes }))
    }
}

/// A process that waits for a lease.
pub(crate) struct Candidate {
    name: Hostname,
    /// The row, and the time since boot at which it was first seen so.
    seen: Option<(Vec<u8>, Duration)>,
    /// The token of its last attempt. No other process can be writing under that.
    own_token: Option<Digest>,
}

impl Candidate {
    pub(crate) const fn new(name: Hostname) -> Self {
        Self { name, seen: None, own_token: None }
    }

    /// Notes a reading that had returned by `now`, and returns whether the lease may be taken.
    pub(crate) fn may_take_over(&mut self, lease: &StoredLease, now: Duration) -> bool {
        self.seen.take_if(|(bytes, _)| *bytes != lease.bytes);
        let (_, since) = self.seen.get_or_insert_with(|| (lease.bytes.clone(), now));
        lease.row.owner.is_none()
            || self.own_token == Some(lease.row.term.token)
            || now >= since.saturating_add(TAKEOVER_AFTER)
    }

    /// Takes the lease, unless it has changed since it was read.
    pub(super) fn take_over(
        &mut self,
        connection: &mut Connection,
        lease: &StoredLease,
    ) -> Result<Option<StoredLease>, Failure> {
        let (token, mut taken) = (random_token()?, None);
        connection.transact(|connection| {
            taken = lease.replace(connection, lease.row.taken_over(token, &self.name))?;
            self.own_token = taken.as_ref().map(|_| token).or(self.own_token);
            Ok(())
        })?;
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free_lease() -> LeaseRow {
        let Write::Put(_, id, bytes) = LeaseKind::Controller.create(None).unwrap() else { panic!("no row") };
        LEASE.parse(&id, &bytes).unwrap()
    }

    fn take(row: &LeaseRow) -> LeaseRow {
        row.taken_over(random_token().unwrap(), &"a".parse().unwrap())
    }

    fn change(row: &LeaseRow, count: u64) -> LeaseRow {
        (0..count).fold(row.clone(), |row, _| row.after(LeaseStep::Change))
    }

    #[test]
    fn candidate_waits_for_ten_unchanged_seconds() {
        let stored = |row: &LeaseRow| StoredLease {
            kind: LeaseKind::Controller,
            row: row.clone(),
            bytes: serde_json::to_vec(row).unwrap(),
        };
        let (mut candidate, first) = (Candidate::new("b".parse().unwrap()), take(&free_lease()));
        let (renewed, at) = (first.after(LeaseStep::Renew), Duration::from_millis);
        for (row, millis, may) in [(&first, 0, false), (&first, 9999, false), (&renewed, 10_000, false)]
            .into_iter()
            .chain([(&renewed, 19_999, false), (&renewed, 20_000, true), (&first, 20_001, false)])
        {
            assert_eq!(candidate.may_take_over(&stored(row), at(millis)), may, "{millis}");
        }
        assert!(candidate.may_take_over(&stored(&first.after(LeaseStep::Release)), at(20_002)));
        assert!(LEASE_LIFETIME + RENEW_INTERVAL < TAKEOVER_AFTER);
    }

    #[test]
    fn gap_is_found_although_counters_repeat() {
        let replica = change(&take(&free_lease()), 5);
        let (later, next_term) = (change(&replica, 100), change(&take(&change(&replica, 3)), 4));
        let many_terms = (0..=TERMS_MAX).fold(later.clone(), |row, _| take(&row));
        for (name, row, seen, lost) in [
            ("unchanged", later.clone(), &later, None),
            ("went on", change(&take(&change(&later, 1)), 1), &later, None),
            ("only renewals lost", replica.clone(), &replica.after(LeaseStep::Renew), None),
            ("promoted", replica.clone(), &later, Some(100)),
            ("promoted, and caught up", change(&take(&replica), 500), &later, Some(100)),
            ("a whole term lost", replica.clone(), &next_term, Some(7)),
            ("a whole term lost, and repeated", change(&take(&replica), 500), &next_term, Some(7)),
            ("too long ago to know", many_terms, &later, None),
            ("another database", take(&free_lease()), &next_term, None),
        ] {
            assert_eq!(row.gap_since(&seen.mark()).map(|gap| gap.changes), lost, "{name}");
        }
    }
}
