//! The labels of nodes. They are kept by node id, so they survive a rename and do not pass to a replacement.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use lucia_people::api::labels::{Labels, LabelsForm, LabelsView, NodeLabels};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::ids::NodeId;
use lucia_proto::files::journal::MachineRow;
use lucia_proto::node::phase::MachinePhase;

use super::fleet::Fleet;
use super::journal::JournalStore;
use crate::lock::lock;
use crate::refusal::{Refusal, error_chain};
use crate::store::results::DELETED_AT_ONCE;
use crate::store::table::{CachedTable, LabelsRow};

/// The labels of all nodes.
pub struct FleetLabels {
    journal: Arc<JournalStore>,
    fleet: Arc<Fleet>,
    table: Mutex<CachedTable<LabelsRow>>,
    changes: AtomicU64,
}

impl FleetLabels {
    pub(super) const fn new(journal: Arc<JournalStore>, fleet: Arc<Fleet>, table: CachedTable<LabelsRow>) -> Self {
        Self { journal, fleet, table: Mutex::new(table), changes: AtomicU64::new(0) }
    }

    /// Every node that has a label, by name.
    pub fn all(&self) -> LabelsView {
        let (journal, table) = (self.journal.snapshot(), lock(&self.table));
        let nodes = journal.machines.iter().filter(|machine| machine.phase == MachinePhase::Managed);
        let labelled = |machine: &MachineRow| {
            let labels = table.rows().get(&machine.node_id)?.labels.clone();
            Some(NodeLabels { node_id: machine.node_id.clone(), hostname: machine.hostname.clone()?, labels })
        };
        let mut nodes: Vec<NodeLabels> = nodes.filter_map(labelled).collect();
        nodes.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
        LabelsView { nodes }
    }

    /// The labels of one node.
    pub fn for_node(&self, node: &NodeId) -> Labels {
        lock(&self.table).rows().get(node).map(|row| row.labels.clone()).unwrap_or_default()
    }

    /// Sets and removes labels of a node.
    ///
    /// # Errors
    /// `unknown_node`; `invalid_onboarding_request` for too many labels; `persistence_failed`.
    pub fn update_node_labels(&self, node: &NodeId, form: &LabelsForm) -> Result<NodeLabels, Refusal> {
        let journal = self.journal.snapshot();
        let machine = journal.machine(node).filter(|machine| machine.phase == MachinePhase::Managed);
        let hostname =
            machine.and_then(|machine| machine.hostname.clone()).ok_or_else(|| Refusal::unknown_node(node))?;
        let mut table = lock(&self.table);
        let before = table.rows().get(node).map(|row| row.labels.clone()).unwrap_or_default();
        let labels = before
            .with_changes(&form.set, &form.remove)
            .map_err(|error| Refusal::invalid_input(format!("Cannot label {hostname}: {error}.")))?;
        self.store(&mut table, node, &labels)?;
        Ok(NodeLabels { node_id: node.clone(), hostname, labels })
    }

    /// Sets the labels that a machine will have once it is a node.
    pub(super) fn set_first_labels(&self, machine: &NodeId, labels: &Labels) -> Result<(), Refusal> {
        self.store(&mut lock(&self.table), machine, labels)
    }

    fn store(&self, table: &mut CachedTable<LabelsRow>, node: &NodeId, labels: &Labels) -> Result<(), Refusal> {
        let row = LabelsRow { schema_version: Version, labels: labels.clone() };
        let written = if labels.is_empty() { table.delete(node) } else { table.put(node.clone(), row) };
        written.map_err(Refusal::persistence_failed)?;
        self.changes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn change_count(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Deletes the labels of removed nodes.
    pub(super) fn tick(&self) {
        let mut table = lock(&self.table);
        let gone = table.rows().keys().filter(|node| !self.fleet.contains_node(node));
        let gone: Vec<NodeId> = gone.take(DELETED_AT_ONCE).cloned().collect();
        if let Err(error) = table.update(&gone, Vec::new()) {
            tracing::warn!("cannot delete the labels of a removed node: {}", error_chain(&*error));
        }
    }
}
