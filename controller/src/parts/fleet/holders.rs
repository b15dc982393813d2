//! Frozen identities: recording them in the journal, and applying the operator's decision.

use lucia_people::host_api::KeepForm;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::shown;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{EventActor, KeptRow};
use lucia_proto::node::enrollment::Lineage;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::node::report::NodeCall;

use super::Fleet;
use super::clones::{self, Claim, Heard, Unkept, Verdict};
use super::nodes::NodeState;
use crate::lock::lock;
use crate::parts::{challenges, journal};
use crate::random;
use crate::refusal::Refusal;

impl Fleet {
    /// Identifies the sender of a heartbeat from the node's starts.
    pub(super) fn hear(
        &self,
        id: &NodeId,
        state: &mut NodeState,
        call: &NodeCall,
        heartbeat: &Heartbeat,
        from: std::net::IpAddr,
        now: UnixTime,
    ) -> Option<Heard> {
        let NodeState { record, thread, first, .. } = state;
        let record = record.as_mut()?;
        let told = Claim::of(heartbeat, from, challenges::order(&call.proof.challenge_id));
        // Without randomness the chain does not advance, but the heartbeat is still accepted.
        let fresh = random::bytes().ok().map(|bytes: [u8; 32]| Digest::of(&bytes));
        let is_new = clones::is_new(record.lineage.as_ref(), &told);
        let heard = clones::hear(&mut record.lineage, thread, &told, fresh, now);
        if is_new && !*first {
            *first = true;
            lock(&self.new_starts).push_back(id.clone());
        }
        if let Verdict::Frozen(evidence) = heard.verdict {
            let holders = record.lineage.as_ref().map(clones::pair).unwrap_or_default();
            tracing::error!(node = %id, ?evidence, holders = %shown(&format!("{holders:?}")), "an identity was seen twice");
            lock(&self.to_freeze).insert(id.clone());
        }
        Some(heard)
    }

    /// Whether a freeze has yet to be written to the journal.
    pub fn freezes_wait(&self) -> bool {
        !lock(&self.to_freeze).is_empty()
    }

    /// Writes the pending freezes (see [`Fleet::freezes_wait`]). On failure the identity stays frozen in memory and
    /// pending.
    pub fn write_freezes(&self) {
        let waiting: Vec<NodeId> = lock(&self.to_freeze).iter().cloned().collect();
        for id in waiting {
            let holders = self.nodes.get(&id).and_then(|known| {
                let state = lock(&known.state);
                state.lineage().filter(|lineage| lineage.frozen_at.is_some()).map(clones::pair)
            });
            let written = holders.map_or(Ok(()), |holders| {
                self.journal.change(|journal| journal::freeze(journal, &id, holders, self.clock.now()))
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
    pub(super) fn decided(&self, id: &NodeId) -> Option<Lineage> {
        let journal = self.journal.read();
        let device = journal.device(id)?;
        let mut lineage = None;
        clones::settle(&mut lineage, device.frozen.as_ref(), device.kept.as_ref());
        lineage
    }

    /// Keeps one instance of a frozen identity. The others learn that they are frozen.
    ///
    /// # Errors
    /// `not_frozen`, `unknown_node`, `invalid_onboarding_request` unless exactly one instance has that start.
    pub fn keep_clone(&self, id: &NodeId, form: &KeepForm, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        let unknown = || Refusal::unknown_node(id);
        let known = self.nodes.get(id).ok_or_else(unknown)?;
        self.write_freezes();
        let kept: KeptRow = {
            let state = lock(&known.state);
            let lineage = state.record.as_ref().ok_or_else(unknown)?.lineage.as_ref();
            clones::keep(lineage, &form.start_id, now).map_err(|why| refused(id, form, why))?
        };
        self.journal.change(|journal| journal::keep(journal, id, kept.clone(), actor, now))?;
        let mut state = lock(&known.state);
        let NodeState { record: Some(record), thread, dirty, .. } = &mut *state else { return Ok(()) };
        clones::follow(&mut record.lineage, thread, &kept);
        *dirty = true;
        Ok(())
    }
}

fn refused(id: &NodeId, form: &KeepForm, why: Unkept) -> Refusal {
    let start = &form.start_id;
    match why {
        Unkept::NotFrozen => journal::not_frozen(id),
        Unkept::NoSuch => Refusal::invalid(format!(
            "startId: node {id} has no instance with start id {start}. List its instances with luciactl nodes show."
        )),
        Unkept::Twice => Refusal::invalid(format!(
            "startId: two instances of node {id} have the start id {start}. Restart the agent on the one to keep, \
             which gives it a new start id, or use luciactl nodes clone split."
        )),
    }
}
