//! The checks, according to the ledger. Of two orders about one name the later date wins, as on a node.

use std::collections::BTreeMap;

use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::checks::{CheckName, CheckVersion, RecordedChecks};
use serde::{Deserialize, Serialize};

/// What an order says about a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CheckChange {
    /// The check.
    pub name: CheckName,
    /// The order's date.
    pub signed_at: UnixTime,
    /// What it sets; absent if it removes the check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<CheckVersion>,
}

/// Every name that an order was about, so that no earlier order brings a removed check back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    signed_at: BTreeMap<CheckName, UnixTime>,
    recorded: RecordedChecks,
}

impl Checks {
    /// Returns those that are not removed.
    #[must_use]
    pub const fn recorded(&self) -> &RecordedChecks {
        &self.recorded
    }

    /// Returns whether another order about its name wins. In a tie that is a removal, or else the first to arrive.
    #[must_use]
    pub fn outranks(&self, change: &CheckChange) -> bool {
        let CheckChange { name, signed_at, version } = change;
        let loses_tie = version.is_some() && self.recorded.get(name) != version.as_ref();
        self.signed_at.get(name).is_some_and(|last| last > signed_at || (last == signed_at && loses_tie))
    }

    pub(super) fn apply(&mut self, change: &CheckChange) {
        if !self.outranks(change) {
            self.signed_at.insert(change.name.clone(), change.signed_at);
            self.recorded.remove(&change.name);
            self.recorded.extend(change.version.clone().map(|version| (change.name.clone(), version)));
        }
    }
}
