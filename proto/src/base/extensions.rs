//! A bounded place for members from other versions in otherwise strict messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::bounded::{OutOfBounds, Text, ensure};
use super::limits::EXTENSIONS_MAX;
use crate::checked_text;

checked_text! {
    /// The name of a member of `extensions`.
    ExtensionName, BadExtensionName, "an extension name: a-z first, then up to 63 of A-Z, a-z, 0-9, . and -",
    |text| {
        text.len() <= 64
            && text.starts_with(|c: char| c.is_ascii_lowercase())
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-'))
    }
}

/// At most 16 members of at most 256 characters. Unknown members are preserved and otherwise ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<ExtensionName, Text<0, 256>>")]
pub struct Extensions(BTreeMap<ExtensionName, Text<0, 256>>);

impl Extensions {
    /// Returns whether there are no extensions, in which case the member is omitted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a member, unless that would exceed the bounds.
    #[must_use]
    pub fn with(mut self, name: &str, text: &str) -> Self {
        if let (Ok(name), Ok(text), true) = (name.parse(), text.parse(), self.0.len() < EXTENSIONS_MAX) {
            self.0.insert(name, text);
        }
        self
    }

    /// Returns the member with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(member, _)| member.as_str() == name).map(|(_, text)| text.as_str())
    }
}

impl TryFrom<BTreeMap<ExtensionName, Text<0, 256>>> for Extensions {
    type Error = OutOfBounds;

    fn try_from(members: BTreeMap<ExtensionName, Text<0, 256>>) -> Result<Self, OutOfBounds> {
        ensure(members.len() <= EXTENSIONS_MAX, "extensions", "must have at most 16 entries")?;
        Ok(Self(members))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::json;

    #[test]
    fn extensions_are_bounded_in_count_and_length() {
        let members = |count: usize, length: usize| {
            let member = |n: usize| format!("\"x{n}\":\"{}\"", "y".repeat(length));
            format!("{{{}}}", (0..count).map(member).collect::<Vec<_>>().join(","))
        };
        let read = |text: &str| json::from_str::<Extensions>(text, 8192, 2);
        let full = read(&members(16, 256)).unwrap();
        assert_eq!(json::to_string(&full).unwrap().len(), members(16, 256).len());
        assert_eq!(full.get("x15").map(str::len), Some(256));
        assert_eq!(full.get("x16"), None);
        for bad in [members(17, 0), members(1, 257), "[]".to_owned(), r#"{"Upper":""}"#.to_owned()] {
            assert!(read(&bad).is_err(), "{bad}");
        }
    }
}
