//! Order kinds from later versions, as named in a roster or a node's policy.

use std::collections::BTreeSet;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::OrderKind;
use crate::base::names::is_identifier;
use crate::checked_text;

checked_text! {
    /// An order kind unknown to this version, as named in a roster or a node's policy. It allows nothing here.
    LaterKind, BadLaterKind, "an order kind from a later version: a-z first, then up to 63 of a-z, 0-9 and -",
    |text| is_identifier(text, 64, "", "-") && OrderKind::from_name(text).is_none()
}

/// Kinds that may be signed on the page. It lists the kinds that this version knows, and preserves others by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageKinds {
    known: Vec<OrderKind>,
    later: Vec<LaterKind>,
}

impl PageKinds {
    /// Returns the kinds unknown to this version.
    #[must_use]
    pub fn later(&self) -> &[LaterKind] {
        &self.later
    }

    /// Returns whether it names no kinds, known or unknown.
    #[must_use]
    pub fn has_no_kinds(&self) -> bool {
        self.known.is_empty() && self.later.is_empty()
    }

    /// Returns whether it names a kind twice.
    pub(super) fn has_duplicates(&self) -> bool {
        let (known, later): (BTreeSet<_>, BTreeSet<_>) = (self.known.iter().collect(), self.later.iter().collect());
        known.len() < self.known.len() || later.len() < self.later.len()
    }
}

impl From<Vec<OrderKind>> for PageKinds {
    fn from(known: Vec<OrderKind>) -> Self {
        Self { known, later: Vec::new() }
    }
}

impl Deref for PageKinds {
    type Target = [OrderKind];

    fn deref(&self) -> &[OrderKind] {
        &self.known
    }
}

impl Serialize for PageKinds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer
            .collect_seq(self.known.iter().map(|kind| kind.as_str()).chain(self.later.iter().map(LaterKind::as_str)))
    }
}

impl<'de> Deserialize<'de> for PageKinds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut kinds = Self::default();
        for word in Vec::<String>::deserialize(deserializer)? {
            match OrderKind::from_name(&word) {
                Some(kind) => kinds.known.push(kind),
                None => kinds.later.push(word.parse().map_err(de::Error::custom)?),
            }
        }
        Ok(kinds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::orders::Actor;

    // spec: IN-1
    #[test]
    fn each_kind_has_a_unique_name_and_an_actor() {
        let mut words = BTreeSet::new();
        for kind in OrderKind::ALL {
            assert!(words.insert(kind.as_str()), "{kind:?}");
            assert_eq!(serde_json::to_string(kind).unwrap(), format!("\"{}\"", kind.as_str()));
            assert_eq!(OrderKind::from_name(kind.as_str()), Some(*kind));
            assert!(!kind.actors().is_empty());
        }
        for word in ["", "Admit", "later", "all", "ssh_key"] {
            assert_eq!(OrderKind::from_name(word), None);
        }
        // The worker decides about a machine's key and name; the node decides what is written on it.
        assert_eq!(OrderKind::Admit.actors(), [Actor::Worker]);
        assert_eq!(OrderKind::SshKey.actors(), [Actor::Node]);
        assert_eq!(OrderKind::ReleaseLapse.actors(), [Actor::Worker]);
    }
}
