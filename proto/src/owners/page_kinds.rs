//! The kinds of order that the roster allows a passkey to sign on the page.

use std::collections::BTreeSet;
use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::base::order_kind::{LaterKind, OrderKind};

/// Kinds that may be signed on the page. It lists the kinds that this version knows, and preserves others by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageKinds {
    known: Vec<OrderKind>,
    later: Vec<LaterKind>,
}

impl PageKinds {
    /// Returns the kinds unknown to this version.
    #[must_use]
    pub fn unknown_kinds(&self) -> &[LaterKind] {
        &self.later
    }

    /// Returns whether it names no kinds, known or unknown.
    #[must_use]
    pub fn has_no_kinds(&self) -> bool {
        self.known.is_empty() && self.later.is_empty()
    }

    pub(super) fn has_duplicates(&self) -> bool {
        let (known, later): (BTreeSet<_>, BTreeSet<_>) = (self.known.iter().collect(), self.later.iter().collect());
        known.len() < self.known.len() || later.len() < self.later.len()
    }
}

impl From<Vec<OrderKind>> for PageKinds {
    fn from(kinds: Vec<OrderKind>) -> Self {
        Self { known: kinds, later: Vec::new() }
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
