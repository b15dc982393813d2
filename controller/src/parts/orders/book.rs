//! All orders and their rows.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Draft, OrderId, SignedOrder};
use lucia_proto::pki::key::VerificationCode;
use tokio::sync::watch;

use super::progress::TrackedOrder;
use crate::refusal::Refusal;
use crate::store::StoreError;
use crate::store::audited::Store;
use crate::store::document::Document as _;
use crate::store::drafts::OrderRow;
use crate::store::results::ResultStore;

/// Memory that a job takes for each of its nodes, without the reason of its end.
const NODE_JOB_BYTES: usize = 256;

/// All orders and their rows.
pub(super) struct OrderBook {
    store: Arc<Store>,
    entries: BTreeMap<OrderId, TrackedOrder>,
    codes: BTreeMap<String, OrderId>,
    /// Where job orders go when they leave the book.
    archive: Arc<ResultStore>,
    /// Counts changes.
    pub(super) changes: watch::Sender<u64>,
}

impl OrderBook {
    pub(super) fn open(store: &Arc<Store>, archive: Arc<ResultStore>) -> Result<Self, StoreError> {
        let (entries, codes, changes) = Default::default();
        let mut orders = Self { store: Arc::clone(store), entries, codes, archive, changes };
        for (_, row) in OrderRow::load_all(&mut store.reader())? {
            // The row has already been validated.
            if let Some(entry) = parse_order_row(row) {
                orders.insert_in_memory(entry);
            }
        }
        Ok(orders)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &TrackedOrder> {
        self.entries.values()
    }

    pub(super) fn get(&self, id: &OrderId) -> Option<&TrackedOrder> {
        self.entries.get(id)
    }

    pub(super) fn get_by_code(&self, code: &VerificationCode) -> Option<&TrackedOrder> {
        self.entries.get(self.codes.get(code.as_str())?)
    }

    pub(super) fn rollout_waves<'a>(&'a self, order: &'a TrackedOrder) -> impl Iterator<Item = &'a TrackedOrder> {
        order.row.wave.iter().flat_map(|wave| &wave.orders).filter_map(|id| self.get(id))
    }

    /// Whether a wave of this order's rollout may still start. That depends on all of its orders, so they must stay.
    pub(super) fn has_waiting_wave_in_rollout(&self, entry: &TrackedOrder, now: UnixTime) -> bool {
        self.rollout_waves(entry).any(|wave| wave.wave_if_waiting(now).is_some())
    }

    pub(super) fn find_including_archive(
        &self,
        code: &VerificationCode,
    ) -> Result<Option<Cow<'_, TrackedOrder>>, Refusal> {
        match self.get_by_code(code) {
            Some(entry) => Ok(Some(Cow::Borrowed(entry))),
            None => Ok(self
                .archive
                .find_archived_order(code)
                .map_err(Refusal::file_unreadable)?
                .and_then(parse_order_row)
                .map(Cow::Owned)),
        }
    }

    /// Writes an order back to where [`Self::find_including_archive`] found it.
    pub(super) fn save_to_book_or_archive(&mut self, entry: TrackedOrder, now: UnixTime) -> Result<(), Refusal> {
        if self.entries.contains_key(&entry.id) {
            return self.save(entry);
        }
        self.archive.archive_order(entry.id, &entry.row, now).map_err(Refusal::persistence_failed)
    }

    /// Removes a fully delivered order from the book. A job goes to the archive, so that its results stay reachable and
    /// late ones are still accepted.
    pub(super) fn remove_and_archive_job(&mut self, id: &OrderId, now: UnixTime) -> Result<(), Refusal> {
        if let Some(job) = self.get(id).filter(|entry| entry.kind().is_job() && entry.row.signed_at.is_some()) {
            self.archive.archive_order(*id, &job.row, now).map_err(Refusal::persistence_failed)?;
        }
        self.remove(id)
    }

    /// Gives a code to another order, as a collision would.
    #[cfg(test)]
    pub(super) fn reassign_code(&mut self, code: &VerificationCode, id: OrderId) {
        self.codes.insert(code.as_str().to_owned(), id);
    }

    fn insert_in_memory(&mut self, entry: TrackedOrder) {
        self.codes.insert(entry.id.verification_code().as_str().to_owned(), entry.id);
        self.entries.insert(entry.id, entry);
    }

    /// Commits first, then changes memory.
    pub(super) fn save(&mut self, entry: TrackedOrder) -> Result<(), Refusal> {
        self.save_all(vec![entry])
    }

    /// Like [`Self::save`], in one commit.
    pub(super) fn save_all(&mut self, entries: Vec<TrackedOrder>) -> Result<(), Refusal> {
        let writes = entries.iter().map(|entry| entry.row.put(&entry.id)).collect::<Result<_, _>>();
        writes.and_then(|writes| self.store.commit(writes)).map_err(Refusal::persistence_failed)?;
        entries.into_iter().for_each(|entry| self.insert_in_memory(entry));
        self.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    pub(super) fn remove(&mut self, id: &OrderId) -> Result<(), Refusal> {
        self.store.commit(vec![OrderRow::KIND.delete(id)]).map_err(Refusal::persistence_failed)?;
        self.entries.remove(id);
        self.codes.remove(id.verification_code().as_str());
        self.changes.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Bytes that these orders take in memory.
    pub(super) fn memory_bytes<'a>(entries: impl Iterator<Item = &'a TrackedOrder>) -> usize {
        let bytes = |TrackedOrder { row, head, .. }: &TrackedOrder| {
            let nodes = if head.kind.is_job() && row.signed_at.is_some() { head.nodes.len() } else { 0 };
            let reasons =
                row.jobs.values().filter_map(|job| Some(job.summary.as_ref()?.reason.as_ref()?.as_str().len()));
            let reasons = reasons.chain(row.verdicts.values().map(|verdict| verdict.problem().len()));
            row.draft.head_json.len() + row.draft.body.len() + nodes * NODE_JOB_BYTES + reasons.sum::<usize>()
        };
        entries.map(bytes).sum()
    }
}

pub(super) fn parse_order_row(row: OrderRow) -> Option<TrackedOrder> {
    let read = row.draft.parse().ok()?;
    let (mut head, body, change) = (read.head().clone(), read.body().clone(), read.dated_change());
    head.nodes.extend(row.added_nodes.iter().cloned());
    head.nodes.sort();
    head.nodes.dedup();
    Some(TrackedOrder { id: OrderId::from_head_json(&row.draft.head_json), head, body, change, row })
}

pub(super) fn to_signed_order(entry: &TrackedOrder) -> SignedOrder {
    let Draft { head_json, body } = entry.row.draft.clone();
    SignedOrder { head_json, body, signatures: entry.row.signatures.clone() }
}
