//! The thresholds of usage: the defaults from the settings, and those that owners set.

use std::sync::Arc;

use lucia_people::api::labels::{LabelSelector, Labels};
use lucia_people::api::thresholds::{
    AppliedThreshold, MEASURES, RULE_LABELS_MAX, ThresholdChange, ThresholdRule, Thresholds, ThresholdsForm,
    ThresholdsView, applied_thresholds, change_thresholds,
};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::{List, Text};
use lucia_proto::base::ids::NodeId;

use super::audit::{Audit, AuditedChange, Requester};
use super::fleet::Fleet;
use crate::refusal::Refusal;
use crate::store::thresholds::ThresholdStore;

/// The thresholds of all nodes.
pub struct FleetThresholds {
    audit: Arc<Audit>,
    fleet: Arc<Fleet>,
    defaults: Thresholds,
    store: ThresholdStore,
}

impl FleetThresholds {
    pub(super) const fn new(audit: Arc<Audit>, fleet: Arc<Fleet>, defaults: Thresholds, store: ThresholdStore) -> Self {
        Self { audit, fleet, defaults, store }
    }

    /// Returns the defaults and every rule.
    pub fn view(&self) -> ThresholdsView {
        let with_name = |rule: &ThresholdRule| {
            let hostname = rule.node_id.as_ref().map(|id| self.fleet.managed_hostname(id)).transpose().ok()?;
            Some(ThresholdRule { hostname, ..rule.clone() })
        };
        let mut rules: Vec<_> = self.store.rules().iter().filter_map(with_name).collect();
        rules.sort_by_cached_key(|rule| (rule.source(), natural_sort_key(&rule.describe_scope())));
        ThresholdsView { defaults: self.defaults.clone(), rules: rules.into_iter().collect() }
    }

    /// Returns the threshold of each measure for a node with these labels.
    pub(super) fn for_node(&self, node: &NodeId, labels: &Labels) -> List<AppliedThreshold, MEASURES> {
        applied_thresholds(&self.defaults, &self.store.rules(), node, labels)
    }

    /// Changes some thresholds of a node, of the nodes with some labels, or of the fleet.
    ///
    /// # Errors
    /// `invalid_onboarding_request` for an invalid form or too many rules; `unknown_node`; `persistence_failed`.
    pub fn set(&self, form: &ThresholdsForm, requester: &Requester) -> Result<ThresholdsView, Refusal> {
        let changes = ThresholdChange::parse_all(form.set.iter().map(Text::as_str))
            .map_err(|error| Refusal::invalid_input(format!("{error}.")))?;
        let scope = parse_scope(form)?;
        let words = changes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let about = if scope.node_id.is_some() { words } else { format!("{words} for {}", scope.describe_scope()) };
        let audited = AuditedChange {
            about: Text::from_str_lossy(&about),
            ..AuditedChange::new(AuditAction::ThresholdsSet, scope.node_id.clone())
        };
        self.audit.run_audited(requester, &audited, || {
            scope.node_id.as_ref().map(|id| self.fleet.managed_hostname(id)).transpose()?;
            self.store.update(|rules| {
                let is_same =
                    |rule: &mut ThresholdRule| (&rule.node_id, &rule.labels) == (&scope.node_id, &scope.labels);
                let former = rules.extract_if(.., is_same).next().unwrap_or_default();
                rules.push(ThresholdRule { thresholds: change_thresholds(&former.thresholds, &changes), ..scope });
            })
        })?;
        Ok(self.view())
    }

    /// Deletes the rules of removed nodes, or passes them to successors that have none.
    pub(super) fn tick(&self) {
        // A replaced node can stay listed long after its successor has joined.
        let has_ended = |id: &NodeId| {
            let is_member = self.fleet.with_registered(id, |node| node.is_member()).unwrap_or(false);
            !is_member && (self.fleet.successor(id).is_some() || !self.fleet.contains_node(id))
        };
        let is_removed = |rule: &ThresholdRule| rule.node_id.as_ref().is_some_and(has_ended);
        if !self.store.rules().iter().any(is_removed) {
            return;
        }
        let result = self.store.update(|rules| {
            for rule in rules.extract_if(.., |rule| is_removed(rule)).collect::<Vec<_>>() {
                let node_id = rule.node_id.as_ref().and_then(|id| self.fleet.successor(id));
                if node_id.is_some() && rules.iter().all(|other| other.node_id != node_id) {
                    rules.push(ThresholdRule { node_id, ..rule });
                }
            }
        });
        if let Err(refusal) = result {
            tracing::warn!("cannot delete the thresholds of a removed node: {refusal}");
        }
    }
}

/// Returns the rule that a form is about, without thresholds.
fn parse_scope(form: &ThresholdsForm) -> Result<ThresholdRule, Refusal> {
    let refuse = |why: String| Refusal::invalid_input(format!("label: {why}."));
    let selector = form.label.as_ref().map(|text| text.as_str().parse::<LabelSelector>()).transpose();
    let labels = selector.map_err(|error| refuse(error.to_string()))?.map(Labels::from).unwrap_or_default();
    if labels.len() > RULE_LABELS_MAX {
        return Err(refuse(format!("thresholds can be set for at most {RULE_LABELS_MAX} labels together")));
    }
    if form.node_id.is_some() && !labels.is_empty() {
        return Err(refuse("give a node or a label, not both".to_owned()));
    }
    Ok(ThresholdRule { node_id: form.node_id.clone(), labels, ..ThresholdRule::default() })
}
