//! An agent's capabilities beyond the heartbeat, so that the controller need not compare versions.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::base::limits::FEATURES_MAX;
use crate::base::names::is_identifier;
use crate::checked_text;

checked_text! {
    /// The name of an agent feature; newer agents may add names.
    FeatureName, BadFeatureName, "a feature name: a-z first, then up to 31 of a-z, 0-9 and -",
    |text| is_identifier(text, 32, "", "-")
}

/// The features of one agent, at most 64; names that this version does not know are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<FeatureName>")]
pub struct Features(BTreeSet<FeatureName>);

/// Not a list of features.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("at most {FEATURES_MAX} features, without duplicates")]
pub struct BadFeatures;

impl Features {
    /// Returns whether the agent has this feature.
    #[must_use]
    pub fn has(&self, feature: &str) -> bool {
        self.0.iter().any(|name| name.as_str() == feature)
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Every name, in order.
    pub fn names(&self) -> impl Iterator<Item = &FeatureName> {
        self.0.iter()
    }
}

impl TryFrom<Vec<FeatureName>> for Features {
    type Error = BadFeatures;
    fn try_from(names: Vec<FeatureName>) -> Result<Self, BadFeatures> {
        let count = names.len();
        let set = names.into_iter().collect::<BTreeSet<_>>();
        if count > FEATURES_MAX || set.len() < count { Err(BadFeatures) } else { Ok(Self(set)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_features_are_preserved_and_list_is_bounded() {
        let read = |names: Vec<&str>| {
            Features::try_from(names.iter().map(|n| n.parse::<FeatureName>().unwrap()).collect::<Vec<_>>())
        };
        let features = read(vec!["teleport", "exec"]).unwrap();
        assert!(features.has("exec"));
        assert_eq!(serde_json::to_string(&features).unwrap(), r#"["exec","teleport"]"#);
        assert!(!read(vec!["executive"]).unwrap().has("exec"));
        assert_eq!(read(vec!["exec", "exec"]), Err(BadFeatures));
        let many = (0..=FEATURES_MAX).map(|n| format!("f{n}")).collect::<Vec<_>>();
        assert_eq!(read(many.iter().map(String::as_str).collect()), Err(BadFeatures));
        assert!(read(many.iter().skip(1).map(String::as_str).collect()).is_ok());
        for bad in ["", "Exec", "-exec", "e x", &"e".repeat(33)] {
            assert!(bad.parse::<FeatureName>().is_err(), "{bad:?}");
        }
    }
}
