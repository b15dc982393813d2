//! The view of a removed node.

use std::collections::BTreeSet;

use lucia_people::diagnosis::{KeyRevocation, RemovalSummary, WipeState};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::orders::OrderKind;

use super::Orders;
use crate::lock::lock;
use crate::parts::journal::last_removal_event;

impl Orders {
    /// Returns the nodes that a signed removal names, unless it was refused or has expired.
    pub(crate) fn nodes_being_removed(&self) -> BTreeSet<NodeId> {
        let (now, book) = (self.clock.now(), lock(&self.book));
        let signed =
            book.all().filter(|entry| entry.kind() == OrderKind::RemoveIdentity && entry.row.signed_at.is_some());
        signed
            .filter(|entry| !entry.is_stopped_or_refused() && !entry.is_expired(now))
            .filter_map(|entry| entry.single_target_node().cloned())
            .collect()
    }

    /// Describes a removed node. Returns `None` if it still exists or nothing records it.
    pub fn removal_summary(&self, id: &NodeId) -> Option<RemovalSummary> {
        // Lock the orders first, as everywhere.
        let ordered = self.find_revoking_order(id);
        let has_owner = self.people.verified_roster().is_some();
        let barred = self.fleet.verified_revocations();
        let is_barred =
            || barred.as_ref().is_some_and(|list| list.payload().entries.iter().any(|key| key.node_id() == *id));
        let journal = self.journal.snapshot();
        let event = last_removal_event(&journal, id)?;
        let before = event.sequence.checked_sub(1);
        let replaced = journal.events.iter().find(|other| {
            Some(other.sequence) == before && other.kind == AuditAction::Replaced && other.node_id.as_ref() == Some(id)
        });
        let task = replaced.and_then(|event| event.task_id.as_ref());
        let heir = journal.machines.iter().find(|machine| task.is_some() && machine.task_id.as_ref() == task);
        Some(RemovalSummary {
            node_id: id.clone(),
            hostname: event.hostname.clone(),
            at: event.at,
            by: Label::from_str_lossy(&event.actor.to_string())?,
            replaced: replaced.is_some(),
            successor: heir.map(|machine| machine.verification_code.clone()),
            machine: ordered.as_ref().map_or(WipeState::NotWiped, |(_, machine)| *machine),
            key: match (ordered, has_owner) {
                (Some((code, _)), _) => KeyRevocation::Revoked(code),
                (None, _) if is_barred() => KeyRevocation::Barred,
                (None, true) => KeyRevocation::AwaitsConfirmation,
                (None, false) => KeyRevocation::AwaitsWorker,
            },
        })
    }
}
