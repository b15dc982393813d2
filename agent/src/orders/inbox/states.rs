//! What only state orders need of the inbox: revocations that cannot be saved, dates, and the clock for expiry.

use std::time::Duration;

use lucia_proto::base::limits::ORDER_AHEAD;
use lucia_proto::base::time::UnixTime;

use super::OrderInbox;
use crate::host::state::{StateDir, StateError, StateFile};
use crate::orders::record::OrderRecord;

/// A clock may step back by this much without counting as wrong, as when NTP corrects it.
const CLOCK_SLACK: Duration = Duration::from_secs(60);
/// How often the time is saved while something can expire. A smaller step back across a restart goes unnoticed.
const MARK_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The mark after the clock went back. No clock reaches it, so only a worker time ends the doubt.
const CLOCK_WENT_BACK: UnixTime = UnixTime::from_secs(u64::MAX);

impl OrderInbox {
    /// Switches to a record that has a new revocation, even if the reserve fails too. The old file is then removed, because the
    /// next start would bring the revoked state back from it. Without a file, it keeps what is installed.
    pub(super) fn persist_revocation(&mut self, state: &StateDir, next: OrderRecord) -> Result<(), StateError> {
        match self.persist_record(state, next.clone()) {
            Err(error) if !error.disk_state_unknown() => {
                tracing::warn!("cannot save a revocation, which applies anyway: {}", crate::host::error_chain(&error));
                (self.record, self.is_record_unsaved) = (Some(next), true);
                self.refresh_desired_state();
                state.remove(StateFile::Orders).map(drop)
            }
            saved => saved,
        }
    }

    /// Dates a lost record, corrects revocations from the future and ends schedules and checks, with a worker time that has just arrived.
    pub(super) fn apply_worker_time(
        &mut self,
        state: &StateDir,
        worker_time: UnixTime,
        local_time: UnixTime,
    ) -> Result<(), StateError> {
        let mut next = self.record.clone().unwrap_or_else(OrderRecord::lost);
        // A delayed answer makes the worker time run ahead, which would refuse orders signed after the loss.
        next.date_loss(self.freshness.signed_time().unwrap_or(worker_time));
        // One clock that is behind must not weaken a revocation.
        let latest = worker_time.max(local_time).max(next.replay_memory().worker_time_lower_bound());
        next.clamp_revocation_dates(latest.plus(ORDER_AHEAD));
        self.end_unrecorded_schedules(&mut next);
        self.end_unrecorded_checks(&mut next);
        if self.record.as_ref() == Some(&next) { Ok(()) } else { self.persist_record(state, next) }
    }

    /// Returns the time by which states expire, or `None` if the machine's clock has gone back and there is no worker
    /// time.
    pub fn expiry_time(&mut self, local_time: UnixTime, since_boot: Duration) -> Option<UnixTime> {
        let floor =
            self.record.as_ref().map_or(UnixTime::EPOCH, |record| record.replay_memory().worker_time_lower_bound());
        let seen = self.clock_mark.max(floor).max(self.freshness.signed_time().unwrap_or(UnixTime::EPOCH));
        // The time since boot cannot be stepped, so small steps back add up.
        let is_behind = local_time.plus(CLOCK_SLACK) < seen.max(self.booted_at.plus(since_boot));
        // The worker time runs ahead by as long as its answer took, so it only replaces a clock that is behind.
        let now = if is_behind {
            self.freshness.worker_time(since_boot).map(|worker| worker.now().max(local_time))
        } else {
            Some(local_time.max(seen))
        };
        self.clock_mark = now.unwrap_or(CLOCK_WENT_BACK);
        if let Some(booted_at) = now.map(|now| now.minus(since_boot)) {
            self.booted_at = if is_behind { booted_at } else { booted_at.max(self.booted_at) };
        }
        now
    }

    /// Ends what has expired at `now`, which is from [`Self::expiry_time`], and writes what a full disk has kept from
    /// being saved.
    ///
    /// # Errors
    /// [`StateError`]; the next call tries again.
    pub fn save_what_is_due(&mut self, state: &StateDir, now: Option<UnixTime>) -> Result<(), StateError> {
        // Either file may fit while the other does not.
        let roster = if self.is_roster_unsaved { self.roster.write(state) } else { Ok(()) };
        self.is_roster_unsaved = roster.is_err();
        if roster.as_ref().is_err_and(StateError::disk_state_unknown) {
            return roster;
        }
        self.save_expiry(state, now).and(roster)
    }

    fn save_expiry(&mut self, state: &StateDir, now: Option<UnixTime>) -> Result<(), StateError> {
        let Some(record) = &self.record else { return Ok(()) };
        let mark = now.unwrap_or(CLOCK_WENT_BACK);
        let has_moved = |saved: UnixTime| mark.since(saved).max(saved.since(mark)) >= MARK_INTERVAL;
        let is_due = record
            .next_expiry()
            .is_some_and(|end| now.is_some_and(|now| end <= now) || record.clock_mark().is_none_or(has_moved));
        if !is_due && !self.is_record_unsaved {
            return Ok(());
        }
        let next = record.with_clock(now, mark);
        self.persist_record(state, next)
    }
}
