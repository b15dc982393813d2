//! Making room for a new order: what may be evicted, and the limit on each person's unsigned drafts.
//!
//! An unsigned draft, which anyone may submit, never evicts anything that is still needed. That means waiting orders
//! and the last issued order of each subject, which is in force, or a revocation that a node may need again.
//! The exception is the oldest job for offline nodes, once signed jobs have filled their half of the book.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::audit::AuditVia;
use lucia_people::api::waves::UNSHARED_WAVES_MAX;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{
    COMMANDS_AT_ONCE_MAX, DRAFTS_BYTES_MAX, DRAFTS_MAX, DRAFTS_UNSIGNED_PER_PERSON_MAX, ORDERS_PER_OWNER_MAX,
    OWNERS_MAX,
};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{OrderCode, OrderId};
use lucia_proto::owners::owner::OwnerId;

use super::book::OrderBook;
use super::checks::current_checks;
use super::progress::TrackedOrder;
use super::schedules::{ScheduleOrders, current_schedules};
use super::stacks::revisions_in_use;
use crate::parts::audit::Requester;
use crate::parts::fleet::Fleet;
use crate::refusal::Refusal;

/// Unsigned drafts beyond their authors' limits, in total. Only commands at once and rollouts for a large fleet add to them.
const SURPLUS_DRAFTS_MAX: usize = 80;

// Even with a full roster, plus root and the controller's own user on the socket, room is left for signed orders.
const _: () =
    assert!((OWNERS_MAX + 2) * DRAFTS_UNSIGNED_PER_PERSON_MAX + SURPLUS_DRAFTS_MAX <= DRAFTS_MAX - DRAFTS_MAX / 8);

/// One owner's undelivered grants, and also the undelivered revocations that a full book keeps for them.
pub(super) const STATE_ORDERS_PER_OWNER_MAX: usize = ORDERS_PER_OWNER_MAX / 2;

impl OrderBook {
    /// Makes room for a new draft.
    ///
    /// # Errors
    /// `registry_full`; nothing that is still needed has been evicted.
    pub(super) fn evict_to_fit_order(
        &mut self,
        new: &TrackedOrder,
        requester: &Requester,
        now: UnixTime,
        fleet: &Fleet,
    ) -> Result<(), Refusal> {
        let (owner, kind) = (&new.head.owner, new.kind());
        let bytes = new.row.draft.head_json.len() + new.row.draft.body.len();
        let node_exists = |node: &NodeId| fleet.contains_node(node);
        let is_ended = |entry: &TrackedOrder| entry.is_finished(now, node_exists);
        let signed = || self.all().filter(|entry| entry.row.signed_at.is_some() && !entry.kind().is_job());
        let is_own = |entry: &&TrackedOrder| entry.head.owner == *owner;
        if kind.is_one_time_job() {
            self.make_room_for_job(owner, now, fleet)?;
        } else if kind.is_state() {
            // No limit stops a revocation.
            if !new.body.is_revocation()
                && self.undelivered_state_orders(owner, false, now, node_exists).len() >= STATE_ORDERS_PER_OWNER_MAX
            {
                let message = format!(
                    "{STATE_ORDERS_PER_OWNER_MAX} grants and deploys of this owner are waiting for nodes (luciactl orders). Bring those \
                     nodes back, upgrade their agents, or remove them."
                );
                return Err(Refusal::new(Code::RegistryFull, message));
            }
        } else if signed().filter(is_own).filter(|entry| !entry.kind().is_state() && !is_ended(entry)).count()
            >= ORDERS_PER_OWNER_MAX
        {
            let message = format!(
                "This owner has reached the limit of {ORDERS_PER_OWNER_MAX} pending orders; drop some first \
                 (luciactl orders)."
            );
            return Err(Refusal::new(Code::RegistryFull, message));
        }
        // Otherwise a stolen cookie could block a revocation with drafts in its owner's name.
        self.enforce_draft_limit(&new.row.drafted_by, self.draft_limit_for(new, requester), |entry| {
            new.body.is_revocation() || is_ended(entry)
        })?;
        self.evict_until_room_for(1, bytes, now, fleet)
    }

    /// Makes room for this many orders of this size in all.
    ///
    /// # Errors
    /// `registry_full`.
    pub(super) fn evict_until_room_for(
        &mut self,
        count: usize,
        bytes: usize,
        now: UnixTime,
        fleet: &Fleet,
    ) -> Result<(), Refusal> {
        let node_exists = |node: &NodeId| fleet.contains_node(node);
        while self.all().count() + count > DRAFTS_MAX || Self::memory_bytes(self.all()) + bytes > DRAFTS_BYTES_MAX {
            let Some(leaves) =
                self.next_to_evict(now, node_exists).or_else(|| self.surplus_revocation(now, node_exists))
            else {
                let message = "Too many orders are pending; sign or drop some first (luciactl orders).";
                return Err(Refusal::new(Code::RegistryFull, message));
            };
            self.remove_and_archive_job(&leaves, now)?;
        }
        Ok(())
    }

    /// Returns an owner's grants or revocations that some node has yet to receive. They never expire.
    fn undelivered_state_orders(
        &self,
        owner: &OwnerId,
        is_revocation: bool,
        now: UnixTime,
        node_exists: impl Fn(&NodeId) -> bool + Copy,
    ) -> Vec<&TrackedOrder> {
        let is_meant = |entry: &&TrackedOrder| {
            entry.not_after().is_none() && entry.head.owner == *owner && entry.body.is_revocation() == is_revocation
        };
        self.all().filter(is_meant).filter(|entry| entry.is_undelivered(now, node_exists)).collect()
    }

    /// Picks the oldest undelivered revocation of an owner who has more than their share, so that a node that never
    /// answers cannot block new ones. That node still reports the key when it returns.
    fn surplus_revocation(&self, now: UnixTime, node_exists: impl Fn(&NodeId) -> bool + Copy) -> Option<OrderId> {
        let owners: BTreeSet<&OwnerId> = self.all().map(|entry| &entry.head.owner).collect();
        let lists = owners.into_iter().map(|owner| self.undelivered_state_orders(owner, true, now, node_exists));
        let longest = lists.max_by_key(Vec::len).filter(|list| list.len() > STATE_ORDERS_PER_OWNER_MAX)?;
        longest.into_iter().min_by_key(|entry| (entry.head.issued_at, entry.id)).map(|entry| entry.id)
    }

    /// Jobs count apart and fill at most half of the book, so a stop or a revocation always has room. A node that is off
    /// must not block jobs for the others: its jobs do not count against their owner, and the oldest expire early.
    fn make_room_for_job(&mut self, owner: &OwnerId, now: UnixTime, fleet: &Fleet) -> Result<(), Refusal> {
        let node_exists = |node: &NodeId| fleet.contains_node(node);
        let is_online = |node: &NodeId| Liveness::from_last_seen(fleet.last_seen(node), now) == Liveness::Online;
        let refusal = || {
            let message = "Too many jobs are waiting for their wave, or for nodes that are online but have not accepted \
                           them (luciactl orders). Cancel a rollout, check those nodes with luciactl why, or wait.";
            Refusal::new(Code::RegistryFull, message)
        };
        let waits_for_online_node =
            |job: &TrackedOrder| job.kind().is_one_time_job() && job.is_undelivered(now, is_online);
        if self.all().filter(|job| job.head.owner == *owner && waits_for_online_node(job)).count()
            >= ORDERS_PER_OWNER_MAX
        {
            return Err(refusal());
        }
        loop {
            let jobs: Vec<&TrackedOrder> = self
                .all()
                .filter(|entry| entry.kind().is_one_time_job() && entry.is_undelivered(now, node_exists))
                .collect();
            if jobs.len() < DRAFTS_MAX / 2 && Self::memory_bytes(jobs.iter().copied()) < DRAFTS_BYTES_MAX / 2 {
                return Ok(());
            }
            let may_expire =
                |job: &&TrackedOrder| !waits_for_online_node(job) && !self.has_waiting_wave_in_rollout(job, now);
            let oldest = jobs.into_iter().filter(may_expire).min_by_key(|job| (job.row.signed_at, job.id));
            let mut job = oldest.ok_or_else(refusal)?.clone();
            let absent: Vec<NodeId> =
                job.head.nodes.iter().filter(|node| job.waits_for_node(node, now)).cloned().collect();
            for node_id in absent {
                job.update_node_outcome_if_changed(Outcome { node_id, at: now, refused: Some(OrderCode::Expired) });
            }
            tracing::warn!(order = %job.id.verification_code(), "too many jobs wait for offline nodes; the oldest has expired early");
            self.save(job)?;
        }
    }

    /// A rollout's orders are all drafted before the first is signed, so those beyond [`UNSHARED_WAVES_MAX`] raise the limit.
    /// So does the owner key, since each of many commands at once has a draft until its next call signs it.
    fn draft_limit_for(&self, new: &TrackedOrder, requester: &Requester) -> usize {
        let has_key = matches!(requester, Requester::Owner { via: AuditVia::Key, .. });
        let extra_commands = if has_key { COMMANDS_AT_ONCE_MAX - DRAFTS_UNSIGNED_PER_PERSON_MAX } else { 0 };
        let extra_waves = new.row.wave.as_ref().map_or(0, |wave| wave.orders.len().saturating_sub(UNSHARED_WAVES_MAX));
        let mut drafts_of_others: BTreeMap<&Label, usize> = BTreeMap::new();
        for entry in
            self.all().filter(|entry| entry.row.signed_at.is_none() && entry.row.drafted_by != new.row.drafted_by)
        {
            *drafts_of_others.entry(&entry.row.drafted_by).or_default() += 1;
        }
        let surplus: usize =
            drafts_of_others.values().map(|count| count.saturating_sub(DRAFTS_UNSIGNED_PER_PERSON_MAX)).sum();
        DRAFTS_UNSIGNED_PER_PERSON_MAX + (extra_commands + extra_waves).min(SURPLUS_DRAFTS_MAX.saturating_sub(surplus))
    }

    /// Limits one person's unsigned drafts, evicting those that `is_ended` picks.
    fn enforce_draft_limit(
        &mut self,
        drafted_by: &Label,
        limit: usize,
        is_ended: impl Fn(&TrackedOrder) -> bool,
    ) -> Result<(), Refusal> {
        let mut own: Vec<(bool, &TrackedOrder)> = self
            .all()
            .filter(|entry| entry.row.signed_at.is_none() && entry.row.drafted_by == *drafted_by)
            .map(|entry| (is_ended(entry), entry))
            .collect();
        let Some(over) = (own.len() + 1).checked_sub(limit) else { return Ok(()) };
        own.retain(|(ended, _)| *ended);
        own.sort_by_key(|(_, entry)| (entry.row.at, entry.id));
        if own.len() < over {
            let message = format!(
                "{drafted_by} has reached the limit of {limit} unsigned drafts; sign or drop some \
                 first (luciactl sign --list, luciactl orders drop CODE)."
            );
            return Err(Refusal::new(Code::RegistryFull, message));
        }
        let leave: Vec<OrderId> = own.iter().take(over).map(|(_, entry)| entry.id).collect();
        leave.iter().try_for_each(|id| self.remove(id))
    }

    /// Picks what to evict, oldest first within each group: expired drafts, then done or refused orders, then jobs that
    /// every node has received. The last orders of subjects go only when nothing else is left, from the owner who has
    /// most of them, so that one owner cannot push out another's.
    fn next_to_evict(&self, now: UnixTime, node_exists: impl Fn(&NodeId) -> bool + Copy) -> Option<OrderId> {
        let may_leave = |entry: &&TrackedOrder| {
            if self.has_waiting_wave_in_rollout(entry, now) {
                return false;
            }
            if entry.kind().is_job() && entry.row.signed_at.is_some() {
                return !entry.is_undelivered(now, node_exists);
            }
            // A stop may be what withholds its script.
            let script = entry.script_order_to_stop().and_then(|id| self.get(&id));
            entry.is_finished(now, node_exists) && !script.is_some_and(|script| script.is_undelivered(now, node_exists))
        };
        let mut ended: Vec<&TrackedOrder> = self.all().filter(may_leave).collect();
        let mut listed =
            BTreeSet::from_iter(current_schedules(self.all()).values().flat_map(ScheduleOrders::order_ids));
        listed.extend(current_checks(self.all()).values().flat_map(|known| &known.orders).map(|order| order.id));
        ended.sort_by_cached_key(|entry| {
            let is_listed = entry.kind().is_listed_by_worker() && listed.contains(&entry.id);
            (is_listed, !entry.is_finished(now, node_exists), entry.row.signed_at.is_some(), entry.row.at, entry.id)
        });
        let revisions = revisions_in_use(self, node_exists);
        let is_needed = |entry: &TrackedOrder| {
            revisions.contains(&entry.id) || listed.contains(&entry.id) || self.is_in_force(entry, now, node_exists)
        };
        if let Some(entry) = ended.iter().find(|entry| !is_needed(entry)) {
            return Some(entry.id);
        }
        let mut of: BTreeMap<&OwnerId, usize> = BTreeMap::new();
        ended.iter().for_each(|entry| *of.entry(&entry.head.owner).or_default() += 1);
        let most = of.into_iter().max_by_key(|(_, count)| *count).map(|(owner, _)| owner)?;
        ended.iter().find(|entry| entry.head.owner == *most).map(|entry| entry.id)
    }

    /// Whether it was issued and has not been superseded on all of its existing nodes.
    fn is_in_force(&self, entry: &TrackedOrder, now: UnixTime, node_exists: impl Fn(&NodeId) -> bool) -> bool {
        let is_expired = entry.change.as_ref().is_some_and(|change| change.is_expired(now));
        if entry.row.signed_at.is_none() || is_expired || entry.not_after().is_some() {
            return false;
        }
        let mut nodes: BTreeSet<&NodeId> = entry.head.nodes.iter().filter(|node| node_exists(node)).collect();
        for later in self.all().filter(|later| later.row.signed_at.is_some() && entry.is_overridden_by(later)) {
            nodes.retain(|node| !later.applies_to_node(node));
        }
        !nodes.is_empty()
    }
}
