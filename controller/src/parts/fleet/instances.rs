//! Frozen identities: recording them in the journal, and applying the operator's decision.

use lucia_daemon::random;
use lucia_people::api::host_api::KeepInstanceForm;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::{NodeId, StartId};
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{CloneDecisionRow, EventActor};
use lucia_proto::node::enrollment::Lineage;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::node::report::NodeCall;

use super::Fleet;
use super::clones::{self, HeartbeatEffect, HeartbeatVerdict, InstanceClaim, KeepError};
use super::nodes::NodeState;
use crate::lock::lock;
use crate::parts::{challenges, journal};
use crate::refusal::Refusal;
use crate::store::audited::Store;

impl Fleet {
    /// Identifies the sender of a heartbeat from the node's starts.
    pub(super) fn track_instance_and_detect_clone(
        &self,
        id: &NodeId,
        state: &mut NodeState,
        call: &NodeCall,
        heartbeat: &Heartbeat,
        from: std::net::IpAddr,
        now: UnixTime,
    ) -> Option<HeartbeatEffect> {
        let NodeState { record, chain_state: thread, has_priority_write: first, .. } = state;
        let record = record.as_mut()?;
        let claim =
            InstanceClaim::from_heartbeat(heartbeat, from, challenges::issue_sequence(&call.proof.challenge_id));
        // Without randomness the chain does not advance, but the heartbeat is still accepted.
        let fresh = random::bytes::<32>().ok().map(|bytes| Digest::of(bytes.as_slice()));
        let is_new = clones::is_new_start(record.lineage.as_ref(), &claim);
        let heard = clones::apply_heartbeat(&mut record.lineage, thread, &claim, fresh, now);
        let is_new = is_new && heard.verdict != HeartbeatVerdict::Refused;
        if (is_new || heard.verdict == HeartbeatVerdict::Fresh) && !*first {
            *first = true;
            lock(&self.new_starts).push_back(id.clone());
        }
        if let HeartbeatVerdict::Frozen(evidence) = heard.verdict {
            let instances = record.lineage.as_ref().map(clones::conflicting_instances).unwrap_or_default();
            tracing::error!(node = %id, ?evidence, instances = %escape(&format!("{instances:?}")), "an identity was seen twice");
            lock(&self.to_freeze).insert(id.clone());
        }
        Some(heard)
    }

    /// Whether a freeze has yet to be written to the journal.
    pub fn has_pending_freezes(&self) -> bool {
        !lock(&self.to_freeze).is_empty()
    }

    /// Writes the pending freezes (see [`Fleet::has_pending_freezes`]). On failure the identity stays frozen in memory and
    /// pending.
    pub fn write_pending_freezes(&self) {
        let waiting: Vec<NodeId> = lock(&self.to_freeze).iter().cloned().collect();
        for id in waiting {
            let instances = self.nodes.get(&id).and_then(|known| {
                let state = lock(&known.state);
                state.lineage().filter(|lineage| lineage.frozen_at.is_some()).map(clones::conflicting_instances)
            });
            let written = instances.map_or(Ok(()), |instances| {
                let freeze = |journal: &mut _| journal::freeze_identity(journal, &id, instances, self.clock.now());
                Store::without_entries(|| self.journal.transact(freeze))
            });
            match written {
                Ok(()) => {
                    lock(&self.to_freeze).remove(&id);
                }
                Err(refusal) => {
                    tracing::error!(node = %id, code = refusal.code.as_str(), "cannot save a frozen identity: {refusal}");
                }
            }
        }
    }

    /// Returns what the journal knows of a node's starts, for a node with a new record.
    pub(super) fn lineage_from_journal(&self, id: &NodeId) -> Option<Lineage> {
        let journal = self.journal.snapshot();
        let machine = journal.machine(id)?;
        let mut lineage = None;
        clones::reconcile_with_journal(&mut lineage, machine.frozen.as_ref(), machine.clone_decision.as_ref());
        lineage
    }

    /// Returns whether the last decision about this node chose this start.
    pub(crate) fn is_keep_in_force(&self, id: &NodeId, start: &StartId) -> bool {
        let journal = self.journal.snapshot();
        let decision = journal.machine(id).and_then(|machine| machine.clone_decision.as_ref());
        decision.is_some_and(|decision| decision.instance.start_id.as_ref() == Some(start))
    }

    /// Keeps one instance of a frozen identity. The others learn that they are frozen.
    pub(crate) fn keep_clone_instance(
        &self,
        id: &NodeId,
        form: &KeepInstanceForm,
        actor: &EventActor,
    ) -> Result<(), Refusal> {
        let now = self.clock.now();
        let unknown = || Refusal::unknown_node(id);
        let known = self.nodes.get(id).ok_or_else(unknown)?;
        self.write_pending_freezes();
        let decision: CloneDecisionRow = {
            let state = lock(&known.state);
            let lineage = state.record.as_ref().ok_or_else(unknown)?.lineage.as_ref();
            clones::build_keep_decision(lineage, &form.start_id, now)
                .map_err(|why| keep_instance_refusal(id, form, why))?
        };
        self.journal.transact(|journal| journal::keep_clone_instance(journal, id, decision.clone(), actor, now))?;
        let mut state = lock(&known.state);
        let NodeState { record: Some(record), chain_state: thread, dirty, .. } = &mut *state else { return Ok(()) };
        clones::apply_clone_decision(&mut record.lineage, thread, &decision);
        clones::forget_rejected_reports(record, &decision);
        *dirty = true;
        Ok(())
    }
}

fn keep_instance_refusal(id: &NodeId, form: &KeepInstanceForm, error: KeepError) -> Refusal {
    let start = &form.start_id;
    match error {
        KeepError::NotFrozen => journal::not_frozen_refusal(id),
        KeepError::UnknownStart => Refusal::invalid_input(format!(
            "startId: node {id} has no instance with start id {start}. List its instances with luciactl nodes show."
        )),
        KeepError::AmbiguousStart => Refusal::invalid_input(format!(
            "startId: two instances of node {id} have the start id {start}. Restart the agent on the one to keep, \
             which gives it a new start id, or use luciactl nodes clone split."
        )),
    }
}
