//! Selecting nodes by label, and the call that reads labels.

use std::fmt;
use std::str::FromStr;

use lucia_proto::base::ids::NodeId;
pub(crate) use lucia_proto::base::labels::is_valid_name;
pub use lucia_proto::base::labels::{BadLabels, LABELS_MAX, LabelKey, LabelValue, Labels};
use lucia_proto::base::names::Hostname;
use serde::{Deserialize, Serialize};

/// Selects the nodes that have all of its labels. It is never empty, so an unset variable cannot select the whole
/// fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelSelector(Labels);

impl LabelSelector {
    /// Returns whether a node with these labels matches.
    #[must_use]
    pub fn matches(&self, labels: &Labels) -> bool {
        labels.includes(&self.0)
    }
}

impl From<LabelSelector> for Labels {
    fn from(selector: LabelSelector) -> Self {
        selector.0
    }
}

impl FromStr for LabelSelector {
    type Err = BadLabels;
    fn from_str(text: &str) -> Result<Self, BadLabels> {
        let labels: Labels = text.parse()?;
        if labels.is_empty() { Err(BadLabels::Form) } else { Ok(Self(labels)) }
    }
}

impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The labels of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeLabels {
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// Its labels.
    pub labels: Labels,
    /// Set if they are from before labels were signed, and no owner has confirmed them. They choose no node for an order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unconfirmed: bool,
}

/// Response of `Labels`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct LabelsView {
    /// Every node that has a label, sorted by name.
    pub nodes: Vec<NodeLabels>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selector_matches_nodes_with_all_its_labels() {
        let labels: Labels = "role=db rack=b".parse().unwrap();
        assert_eq!(labels.to_string(), "rack=b,role=db");
        let many: String = (0..=LABELS_MAX).map(|n| format!("k{n}=v,")).collect();
        for (selector, chooses) in [
            ("role=db", Some(true)),
            ("role=db,rack=b", Some(true)),
            ("role=db,rack=a", Some(false)),
            ("zone=b", Some(false)),
            ("", None),
            (" ,", None),
            ("role", None),
            ("role=", None),
            ("role=<b>", None),
            ("role=web,role=db", None),
            (&many, None),
        ] {
            assert_eq!(selector.parse::<LabelSelector>().ok().map(|it| it.matches(&labels)), chooses, "{selector}");
        }
    }
}
