//! The audit log. Every change, signature and outcome is recorded before its answer is sent.
//!
//! The entry of a change commits with it. Entries that belong to no commit, such as refusals, wait in memory while they
//! cannot be written, and no change is made meanwhile.

mod index;
mod refused_calls;
mod requester;
mod sieve;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_people::api::audit::{AuditActor, AuditEntry, AuditView};
use lucia_people::api::scripts::AuditedScript;
use lucia_people::api::token::TokenName;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::{Text, Version};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::AUDIT_HEAD_INTERVAL;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::files::owner_queue::{AuditHeadFile, OwnerFile};
use lucia_proto::node::queries::QueryKind;
use lucia_proto::orders::OrderId;

use crate::bridge::owners::OwnerQueue;
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::audited::Store;
use refused_calls::RefusedCalls;

pub(super) use index::ActIndex;
pub use requester::Requester;
pub(super) use sieve::WordSieve;

/// Entries that the index reads at a time, so that other readers of the database get their turn.
const INDEX_STEP: usize = 2000;
/// Entries that each tick adds to the index, so that a search seldom has to wait for it.
const INDEX_PER_TICK: u64 = 10_000;

/// The audit log. No change is acknowledged before it is recorded.
pub struct Audit {
    clock: Arc<dyn Clock>,
    store: Arc<Store>,
    queue: Arc<OwnerQueue>,
    /// Never held together with another lock.
    refused_calls: Mutex<RefusedCalls>,
    /// The head of the chain as last reported to the worker.
    published_head: Mutex<PublishedHead>,
    /// Taken before any other lock.
    index: Mutex<ActIndex>,
}

/// An action and its subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditedChange {
    /// The action.
    pub action: AuditAction,
    /// The machine or node.
    pub node: Option<NodeId>,
    /// The order.
    pub order_id: Option<OrderId>,
    /// The automation token.
    pub token: Option<TokenName>,
    /// The saved script.
    pub script: Option<AuditedScript>,
    /// The uploaded file.
    pub file: Option<Digest>,
    /// When the mute expires.
    pub until: Option<UnixTime>,
    /// The alerts of a mute, or the thresholds.
    pub about: Option<Text<1, 600>>,
    /// The kind of ask.
    pub query: Option<QueryKind>,
    /// The log.
    pub log: Option<Text<1, 255>>,
}

impl AuditedChange {
    /// Describes an action, optionally on a node.
    #[must_use]
    pub const fn new(action: AuditAction, node: Option<NodeId>) -> Self {
        Self {
            action,
            node,
            order_id: None,
            token: None,
            script: None,
            file: None,
            until: None,
            about: None,
            query: None,
            log: None,
        }
    }
}

/// The size of the audit log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditLogSize {
    pub lines: u64,
    pub bytes: u64,
}

impl Audit {
    pub(super) fn new(clock: Arc<dyn Clock>, store: Arc<Store>, queue: Arc<OwnerQueue>) -> Self {
        let (refused_calls, published_head, index) = Default::default();
        Self { clock, store, queue, refused_calls, published_head, index }
    }

    /// Makes a change, and records its author and result.
    ///
    /// # Errors
    /// The change's own refusal; `persistence_failed` if it cannot be recorded.
    pub fn run_audited<T>(
        &self,
        requester: &Requester,
        audited: &AuditedChange,
        apply: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        // Flush pending entries first: no change is made while the audit log is unwritable.
        self.append_entries(Vec::new())?;
        let (result, unwritten) = Store::with_entries(vec![self.entry_for(requester, audited)], apply);
        if result.is_ok() && unwritten.is_empty() {
            return result;
        }
        self.record_result(requester, audited, result)
    }

    /// Makes a change whose first commit also writes these entries. If it succeeds without one, they are appended.
    pub(super) fn commit_with<T>(
        &self,
        entries: Vec<AuditEntry>,
        apply: impl FnOnce() -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let (result, unwritten) = Store::with_entries(entries, apply);
        if result.is_ok() && !unwritten.is_empty() {
            self.append_entries(unwritten)?;
        }
        result
    }

    /// Returns the entry of a change that succeeds.
    pub(super) fn entry_for(&self, requester: &Requester, audited: &AuditedChange) -> AuditEntry {
        let (actor, from, via) = match requester {
            Requester::Operator(uid) => (AuditActor::Operator(*uid), None, None),
            Requester::Owner { id, name, from, via } => {
                (AuditActor::Owner(id.clone(), name.clone()), Some(*from), Some(*via))
            }
        };
        let note = AuditEntry::new(self.clock.now(), actor, audited.action);
        let AuditedChange { node, order_id, token, script, file, until, about, query, log, .. } = audited.clone();
        AuditEntry { from, via, node, order_id, token, script, file, until, about, ask: query, log, ..note }
    }

    /// Records a change that was made or refused. For changes that are safe to make even if they cannot be recorded
    /// yet.
    ///
    /// # Errors
    /// As [`Audit::run_audited`]. The change stays in effect and is recorded when possible.
    pub(super) fn record_result<T>(
        &self,
        requester: &Requester,
        audited: &AuditedChange,
        result: Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let refused = result.as_ref().err().map(|refusal| refusal.code);
        let note = AuditEntry { refused, ..self.entry_for(requester, audited) };
        self.append_entries(match refused {
            None => vec![note],
            Some(_) => lock(&self.refused_calls).record_refusal(
                &requester.to_event_actor().to_string(),
                note,
                self.clock.since_boot(),
            ),
        })?;
        result
    }

    /// Writes pending entries and the counts of refused calls for past minutes, and reports the head of the chain to
    /// the worker.
    pub(super) fn tick(&self) {
        if let Ok(mut index) = self.index.try_lock() {
            // A search reports the error.
            let _ = self.extend_index(&mut index, INDEX_PER_TICK);
        }
        if let Err(refusal) = self.publish_head_if_changed() {
            tracing::warn!(
                code = refusal.code.as_str(),
                "cannot send the head of the audit log to the worker: {refusal}"
            );
        }
        let counted = lock(&self.refused_calls).drain_expired_summaries(self.clock.since_boot());
        // The failure has already been logged.
        let _ = self.append_entries(counted);
    }

    /// Writes the counts for the current minute too, before the program exits.
    pub(super) fn flush_refusal_counts(&self) {
        let counted = lock(&self.refused_calls).drain_all_summaries();
        let _ = self.append_entries(counted);
    }

    /// Writes entries, after any pending ones.
    ///
    /// # Errors
    /// `persistence_failed`; the entries then stay pending.
    pub(super) fn append_entries(&self, entries: Vec<AuditEntry>) -> Result<(), Refusal> {
        let is_news = !entries.is_empty();
        self.store.append_entries(entries).map_err(|error| {
            let refusal = Refusal::persistence_failed(error);
            if is_news {
                tracing::error!("audit log: {refusal}");
            }
            refusal
        })
    }

    pub fn line_and_byte_counts(&self) -> AuditLogSize {
        let end = self.store.audit_end();
        AuditLogSize { lines: end.chain.entries, bytes: end.bytes }
    }

    /// Returns at most `limit` entries numbered above `after_sequence`.
    ///
    /// # Errors
    /// `persistence_failed` when it cannot be read.
    pub fn entries_after(&self, after_sequence: u64, limit: usize) -> Result<AuditView, Refusal> {
        let (entries, end) = self.store.read_entries(after_sequence, limit).map_err(Refusal::persistence_failed)?;
        Ok(AuditView { entries, last_sequence: end.chain.entries, head: end.chain.head })
    }

    /// Returns the log as acts.
    ///
    /// # Errors
    /// `persistence_failed` if it cannot be read.
    pub(super) fn current_index(&self) -> Result<std::sync::MutexGuard<'_, ActIndex>, Refusal> {
        let mut index = lock(&self.index);
        self.extend_index(&mut index, u64::MAX).map(|()| index)
    }

    fn extend_index(&self, index: &mut ActIndex, entries_max: u64) -> Result<(), Refusal> {
        let last = self.line_and_byte_counts().lines.min(index.last_sequence.saturating_add(entries_max));
        while index.last_sequence < last {
            let entries = self.entries_after(index.last_sequence, INDEX_STEP)?.entries;
            if entries.last().is_none_or(|entry| entry.sequence <= index.last_sequence) {
                let message = "The audit log has a gap. Run: lucia-controller audit verify";
                return Err(Refusal::new(lucia_proto::base::code::Code::PersistenceFailed, message));
            }
            entries.iter().for_each(|entry| index.add(entry));
        }
        Ok(())
    }

    fn publish_head_if_changed(&self) -> Result<(), Refusal> {
        let (chain, since_boot) = (self.store.audit_end().chain, self.clock.since_boot());
        let is_due = lock(&self.published_head).is_publish_due(chain, since_boot);
        // A controller that was suspended while another took over the state has an outdated chain.
        if chain.entries == 0 || !is_due || !self.store.database.is_writable() {
            return Ok(());
        }
        let file = AuditHeadFile { schema_version: Version, chain };
        let bytes = file.to_bytes().map_err(Refusal::persistence_failed)?;
        self.queue.write_request(&OwnerFile::AuditHead, &bytes)?;
        lock(&self.published_head).last = Some((chain, since_boot));
        Ok(())
    }
}

/// The head of the chain as it is in the queue.
#[derive(Clone, Copy, Debug, Default)]
struct PublishedHead {
    /// What was written, and when. `None` after a start, since the file may be from a previous controller.
    last: Option<(AuditChain, Duration)>,
}

impl PublishedHead {
    /// Whether to write now: at the start, and after a change once the interval has passed.
    fn is_publish_due(&self, chain: AuditChain, since_boot: Duration) -> bool {
        self.last.is_none_or(|(written, at)| written != chain && since_boot >= at.saturating_add(AUDIT_HEAD_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::tests::bench::World;
    use crate::parts::tests::owners::{order_world, publish_roster};
    use lucia_proto::base::limits::AUDIT_HEAD_INTERVAL;

    #[test]
    fn audit_head_is_published_at_start_and_after_changes() {
        let world = World::new();
        let path = world.file("nodes/owner-requests/audit-head.json");
        world.parts.tick();
        assert!(!path.exists(), "there is nothing to tell of");
        // The roster gets an audit entry.
        publish_roster(&world, &order_world(&world));
        let published = || AuditHeadFile::from_bytes(&std::fs::read(&path).unwrap()).unwrap().chain;
        let first = world.parts.audit.store.audit_end().chain;
        assert_eq!((first.entries, published()), (1, first));
        let operator = Requester::Operator(0);
        let act = || {
            let act = AuditedChange::new(AuditAction::WindowClosed, None);
            world.parts.audit.run_audited(&operator, &act, || Ok(())).unwrap();
        };
        act();
        world.advance(AUDIT_HEAD_INTERVAL.as_secs() - 1);
        world.parts.tick();
        assert_eq!(published(), first, "each is a write");
        world.advance(1);
        world.parts.tick();
        assert_eq!(published(), world.parts.audit.store.audit_end().chain);
        let plan = lucia_durable::crash_point::record(&world.file("nodes/owner-requests"));
        world.advance(AUDIT_HEAD_INTERVAL.as_secs());
        world.parts.tick();
        assert!(plan.steps().is_empty(), "no news is no write: {:?}", plan.steps());
        drop(plan);
        std::fs::write(&path, b"{}").unwrap();
        let world = world.restart();
        world.parts.tick();
        assert_eq!(published(), world.parts.audit.store.audit_end().chain, "whatever lay there before");
    }

    #[test]
    fn later_search_reads_only_the_new_entries() {
        let world = World::new();
        let (audit, change) = (&world.parts.audit, AuditedChange::new(AuditAction::WindowClosed, None));
        let act = || audit.run_audited(&Requester::Operator(0), &change, || Ok(())).unwrap();
        let indexed = || audit.current_index().unwrap().acts.iter().map(|act| act.sequence).collect::<Vec<_>>();
        act();
        assert_eq!(indexed(), [1]);
        // Reading the first entry again would bring its act back.
        audit.current_index().unwrap().acts.clear();
        act();
        assert_eq!(indexed(), [2]);
    }
}
