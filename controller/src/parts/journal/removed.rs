//! Removed nodes, as far as the journal's events and the orders still record them.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::host_api::{EventLine, EventsView};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::files::journal::{Event, Journal};

use super::JournalStore;

/// Returns this node's last removal in the journal's events, or `None` while it exists.
pub(crate) fn last_removal_event<'a>(journal: &'a Journal, id: &NodeId) -> Option<&'a Event> {
    if journal.machine(id).is_some() {
        return None;
    }
    let is_its = |event: &&Event| event.kind == AuditAction::Removed && event.node_id.as_ref() == Some(id);
    journal.events.iter().rev().find(is_its)
}

/// Returns the removals of all nodes at once, since a list of orders may name many.
pub(crate) fn removal_events_by_node(journal: &Journal) -> BTreeMap<&NodeId, &Event> {
    let removed = journal.events.iter().filter(|event| event.kind == AuditAction::Removed);
    let mut removals: BTreeMap<_, _> = removed.filter_map(|event| Some((event.node_id.as_ref()?, event))).collect();
    for machine in journal.machines.iter() {
        removals.remove(&machine.node_id);
    }
    removals
}

/// Returns the removed node that last had each name, which the worker's ledger still reserves for it.
pub(super) fn removed_nodes_by_name(journal: &Journal) -> BTreeMap<&Hostname, &NodeId> {
    let (mut names, mut never_enrolled) = (BTreeMap::new(), BTreeSet::new());
    for event in &journal.events {
        let Some(id) = &event.node_id else { continue };
        if event.kind == AuditAction::Approved {
            never_enrolled.insert(id);
        } else if event.kind == AuditAction::Enrolled {
            never_enrolled.remove(id);
        } else if event.kind == AuditAction::Removed && !never_enrolled.contains(id) {
            names.extend(event.hostname.as_ref().map(|name| (name, id)));
        }
        // A replacement that was renamed has freed the name.
        if let Some(renamed) = &event.names {
            names.remove(&renamed.from);
        }
    }
    names
}

impl JournalStore {
    /// Returns the name of every machine that has one, or had one when it was removed.
    pub fn hostnames_including_removed(&self) -> BTreeMap<NodeId, Hostname> {
        let journal = self.snapshot();
        let was = journal.events.iter().filter_map(|event| Some((event.node_id.clone()?, event.hostname.clone()?)));
        let is =
            journal.machines.iter().filter_map(|machine| Some((machine.node_id.clone(), machine.hostname.clone()?)));
        was.chain(is).collect()
    }

    /// Returns the names of removed nodes. The worker gives such a name only to a machine that replaces the node.
    pub fn removed_node_names(&self) -> BTreeSet<Hostname> {
        removed_nodes_by_name(&self.snapshot()).into_keys().cloned().collect()
    }

    /// Returns at most `limit` events with a sequence above `after_sequence`.
    pub fn events_after(&self, after_sequence: u64, limit: usize) -> EventsView {
        let journal = self.snapshot();
        let start = journal.events.partition_point(|event| event.sequence <= after_sequence);
        let events = journal.events.iter().skip(start).take(limit).filter_map(event_line).collect();
        EventsView { events, last_sequence: journal.last_event_id }
    }
}

fn event_line(event: &Event) -> Option<EventLine> {
    Some(EventLine {
        sequence: event.sequence,
        at: event.at,
        kind: Label::from_str_lossy(event.kind.journal_name())?,
        actor: Label::from_str_lossy(&event.actor.to_string())?,
        node_id: event.node_id.clone(),
        task_id: event.task_id.clone(),
        instances: event.instances.clone(),
        names: event.names.clone(),
        hostname: event.hostname.clone(),
    })
}
