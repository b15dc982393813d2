//! The row `site/thresholds`: the thresholds that owners have set for the fleet, for labels and for nodes.

use std::sync::{Arc, Mutex};

use lucia_people::api::thresholds::{THRESHOLD_RULES_MAX, ThresholdRule};
use lucia_proto::base::bounded::{List, Version};
use serde::{Deserialize, Serialize};

use super::audited::Store;
use super::document::{SiteDocument, StoreError};
use crate::lock::lock;
use crate::refusal::Refusal;

pub(super) const THRESHOLDS: SiteDocument<ThresholdsRow> =
    SiteDocument::new("thresholds", THRESHOLD_RULES_MAX * 1024, Some("owners must set their thresholds again"));

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ThresholdsRow {
    schema_version: Version<1>,
    /// Without the nodes' names, which can change.
    rules: List<ThresholdRule, THRESHOLD_RULES_MAX>,
}

/// The rules and their row.
pub(crate) struct ThresholdStore {
    /// Locked during a change.
    store: Mutex<Arc<Store>>,
    /// Apart from `store`, so that a view never waits for a commit.
    rules: Mutex<Arc<[ThresholdRule]>>,
}

impl ThresholdStore {
    pub(crate) fn open(store: &Arc<Store>) -> Result<Self, StoreError> {
        let rules = THRESHOLDS.read(&mut store.reader())?.map(|row| row.rules.to_vec()).unwrap_or_default();
        Ok(Self { store: Mutex::new(Arc::clone(store)), rules: Mutex::new(rules.into()) })
    }

    pub(crate) fn rules(&self) -> Arc<[ThresholdRule]> {
        Arc::clone(&lock(&self.rules))
    }

    /// Changes the rules, and drops those that set nothing. Commits first.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Vec<ThresholdRule>)) -> Result<(), Refusal> {
        let (store, former) = (lock(&self.store), self.rules());
        let mut rules = former.to_vec();
        change(&mut rules);
        rules.retain(|rule| !rule.thresholds.is_empty());
        if rules.len() > THRESHOLD_RULES_MAX {
            return Err(Refusal::invalid_input(format!(
                "At most {THRESHOLD_RULES_MAX} nodes and labels can have thresholds of their own. Set them for a label \
                 that the nodes share."
            )));
        }
        if *rules != *former {
            let row = ThresholdsRow { schema_version: Version, rules: rules.iter().cloned().collect() };
            THRESHOLDS.put(&row).and_then(|write| store.commit(vec![write])).map_err(Refusal::persistence_failed)?;
            *lock(&self.rules) = rules.into();
        }
        Ok(())
    }
}
