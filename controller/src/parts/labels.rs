//! The labels of nodes: those in the register, or else those of version 0.4, until an owner confirms them.

use std::sync::{Arc, Mutex};

use lucia_people::api::labels::{Labels, LabelsView, NodeLabels};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::files::journal::MachineRow;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::{Body, LabelNodes};
use lucia_proto::pki::key::VerificationCode;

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
    unconfirmed: Mutex<CachedTable<LabelsRow>>,
}

impl FleetLabels {
    pub(super) const fn new(journal: Arc<JournalStore>, fleet: Arc<Fleet>, table: CachedTable<LabelsRow>) -> Self {
        Self { journal, fleet, unconfirmed: Mutex::new(table) }
    }

    /// Every node that has a label, by name.
    pub fn all(&self) -> LabelsView {
        let labelled = |machine: &MachineRow| {
            let (node_id, hostname) = (machine.node_id.clone(), machine.hostname.clone()?);
            let (labels, unconfirmed) = (self.for_node(&node_id), self.signed(&node_id).is_none());
            (!labels.is_empty()).then_some(NodeLabels { node_id, hostname, labels, unconfirmed })
        };
        let journal = self.journal.snapshot();
        let nodes = journal.machines.iter().filter(|machine| machine.phase == MachinePhase::Managed);
        let mut nodes: Vec<NodeLabels> = nodes.filter_map(labelled).collect();
        nodes.sort_by_cached_key(|node| natural_sort_key(node.hostname.as_str()));
        LabelsView { nodes }
    }

    /// The labels of one node, for display.
    pub fn for_node(&self, node: &NodeId) -> Labels {
        let unconfirmed = || lock(&self.unconfirmed).rows().get(node).map(|row| row.labels.clone());
        self.signed(node).or_else(unconfirmed).unwrap_or_default()
    }

    /// The labels of one node, if the register has them.
    pub(crate) fn signed(&self, node: &NodeId) -> Option<Labels> {
        self.fleet.with_registered(node, |node| node.labels.clone()).flatten()
    }

    /// Checks that the worker would carry out this order on a node, and that no unconfirmed label is lost by it.
    pub(super) fn check_order(&self, node: &NodeId, order: &LabelNodes) -> Result<(), Refusal> {
        let name = self.fleet.with_registered(node, |node| node.is_member().then(|| node.hostname.clone()));
        let (name, labels) = (name.flatten().ok_or_else(|| Refusal::unknown_node(node))?, self.for_node(node));
        if self.signed(node).is_none() && !order.mentions_all(&labels) {
            let message =
                format!("{name} has labels that no owner has confirmed. First run: luciactl nodes label --confirm");
            return Err(Refusal::invalid_input(message));
        }
        let changed = labels.with_changes(&order.set, &order.remove);
        changed.map(drop).map_err(|error| Refusal::invalid_input(format!("Cannot label {name}: {error}.")))
    }

    /// Checks that this order undoes no change that its author has not seen: neither one since the labels were `seen`,
    /// nor one of the `open` orders of other owners.
    pub(super) fn check_seen(
        &self,
        node: &NodeId,
        order: &LabelNodes,
        seen: &Labels,
        open: &[(VerificationCode, Body)],
    ) -> Result<(), Refusal> {
        let current = self.for_node(node);
        let refuse = |why: String| Err(Refusal::new(Code::OrderRefused, format!("seenLabels: {why}")));
        for key in order.set.keys().chain(&order.remove) {
            let wanted = order.set.get(key);
            if ![seen.get(key), wanted].contains(&current.get(key)) {
                let change =
                    current.get(key).map_or_else(|| format!("removed {key}"), |value| format!("set {key}={value}"));
                return refuse(format!("someone has {change} meanwhile. To replace that, submit your change again."));
            }
            let differs = |body: &Body| {
                matches!(body, Body::Label(other) if other.set.get(key) != wanted
                    && (other.set.contains_key(key) || other.remove.contains(key)))
            };
            if let Some((code, _)) = open.iter().find(|(_, body)| differs(body)) {
                return refuse(format!("another owner's order {code} also changes {key}. Wait for it, or discard it."));
            }
        }
        Ok(())
    }

    /// Deletes the unconfirmed labels that the register has replaced, and passes those of a removed node to its successor.
    pub(super) fn tick(&self) {
        let mut table = lock(&self.unconfirmed);
        let is_over = |node: &&NodeId| self.signed(node).is_some() || !self.fleet.contains_node(node);
        let over: Vec<NodeId> = table.rows().keys().filter(is_over).take(DELETED_AT_ONCE).cloned().collect();
        let inherit = |node: &NodeId| Some((self.fleet.successor(node)?, table.rows().get(node)?.clone()));
        let inherited = over.iter().filter_map(inherit).collect();
        if let Err(error) = table.update(&over, inherited) {
            tracing::warn!("cannot delete unconfirmed labels: {}", error_chain(&*error));
        }
    }
}
