//! A short summary of each order. For a state order this needs the previous revision.

use std::collections::BTreeMap;

use lucia_proto::base::bounded::Label;
use lucia_proto::orders::{Body, OrderKind, Subject, Terms};

use super::progress::TrackedOrder;

/// Issued state orders by kind, subject and revision. `None` where two with one revision conflict.
pub(super) struct IssuedRevisions<'a>(BTreeMap<(OrderKind, &'a Subject, u64), Option<&'a Body>>);

/// Subject and revision of a state's order.
const fn subject_and_revision(entry: &TrackedOrder) -> Option<(&Subject, u64)> {
    match &entry.head.terms {
        Terms::State { subject, revision } => Some((subject, *revision)),
        Terms::Once { .. } => None,
    }
}

impl<'a> IssuedRevisions<'a> {
    pub(super) fn from_orders(entries: impl Iterator<Item = &'a TrackedOrder>) -> Self {
        let mut given = BTreeMap::new();
        for entry in entries.filter(|entry| entry.row.signed_at.is_some()) {
            let Some((subject, revision)) = subject_and_revision(entry) else { continue };
            let known = given.entry((entry.kind(), subject, revision)).or_insert(Some(&entry.body));
            *known = known.filter(|known| **known == entry.body);
        }
        Self(given)
    }

    pub(super) fn summarize_change(&self, entry: &TrackedOrder) -> Option<Label> {
        let Some((subject, revision)) = subject_and_revision(entry) else { return entry.body.summary(None) };
        let kind = entry.kind();
        let before = self.0.range((kind, subject, 0)..(kind, subject, revision)).next_back();
        match before {
            Some((_, before)) => entry.body.summary(*before),
            // Any later revision had a predecessor that is no longer kept.
            None if revision == 1 => entry.body.summary(entry.body.initial_state().as_ref()),
            None => entry.body.summary(None),
        }
    }
}
