//! Building blocks for messages: bounded text and a file's fixed version number.

use std::fmt;

use serde::de::{Error as _, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

use crate::base::text::{is_legacy_printable_char, is_printable, replace_unprintable};

/// The name by which [`Text`] identifies itself to a deserializer.
pub(crate) const TEXT: &str = "lucia.text";

/// `MIN` to `MAX` characters that are safe to display.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Text<const MIN: usize, const MAX: usize>(String);

/// The text is too long, too short or not safe to show.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{min} to {max} printable characters")]
pub struct BadText {
    min: usize,
    max: usize,
}

impl<const MIN: usize, const MAX: usize> Text<MIN, MAX> {
    /// The checked text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn validate(text: String, is_allowed: fn(&str) -> bool) -> Result<Self, BadText> {
        let length = text.chars().count();
        let fits = (MIN..=MAX).contains(&length) && is_allowed(&text);
        if fits { Ok(Self(text)) } else { Err(BadText { min: MIN, max: MAX }) }
    }

    /// Sanitizes `text` that we report about our own machine: unsafe characters become `?` and the excess is truncated.
    /// Returns `None` if there are fewer than `MIN` characters.
    #[must_use]
    pub fn from_str_lossy(text: &str) -> Option<Self> {
        let text: String = text.trim().chars().take(MAX).collect();
        Self::try_from(replace_unprintable(&text)).ok()
    }
}

impl<const MIN: usize, const MAX: usize> TryFrom<String> for Text<MIN, MAX> {
    type Error = BadText;
    fn try_from(text: String) -> Result<Self, BadText> {
        Self::validate(text, is_printable)
    }
}

impl<const MIN: usize, const MAX: usize> std::str::FromStr for Text<MIN, MAX> {
    type Err = BadText;
    fn from_str(text: &str) -> Result<Self, BadText> {
        Self::try_from(text.to_owned())
    }
}

impl<const MIN: usize, const MAX: usize> fmt::Display for Text<MIN, MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl<const MIN: usize, const MAX: usize> fmt::Debug for Text<MIN, MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// Also accepts text written under the laxer rule of earlier versions, so that their files still load and their hashes
/// stay the same. Such text is escaped for display ([`escape`](crate::base::text::escape)). New input goes through
/// [`from_user_input`](crate::base::json::from_user_input), which rejects it.
impl<'de, const MIN: usize, const MAX: usize> Deserialize<'de> for Text<MIN, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextVisitor<const MIN: usize, const MAX: usize>;
        impl<'de, const MIN: usize, const MAX: usize> Visitor<'de> for TextVisitor<MIN, MAX> {
            type Value = Text<MIN, MAX>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a string of {MIN} to {MAX} printable characters")
            }

            fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
                let text = String::deserialize(deserializer)?;
                Text::validate(text, |text| text.chars().all(is_legacy_printable_char)).map_err(D::Error::custom)
            }
        }
        deserializer.deserialize_newtype_struct(TEXT, TextVisitor)
    }
}

/// At most `MAX` bytes of text that could be PEM: printable ASCII and line feeds. The blocks are validated by the code
/// that parses them; this type only keeps other content out.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct PemText<const MAX: usize>(String);

/// The text cannot be PEM, or is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("PEM of at most {max} bytes")]
pub struct BadPemText {
    max: usize,
}

impl<const MAX: usize> PemText<MAX> {
    /// The checked text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl<const MAX: usize> TryFrom<String> for PemText<MAX> {
    type Error = BadPemText;
    fn try_from(text: String) -> Result<Self, BadPemText> {
        let plain = text.bytes().all(|b| matches!(b, b'\n' | b' '..=b'~'));
        if text.len() > MAX || !plain || !text.starts_with("-----BEGIN ") {
            return Err(BadPemText { max: MAX });
        }
        Ok(Self(text))
    }
}

impl<const MAX: usize> fmt::Debug for PemText<MAX> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PemText({} bytes)", self.0.len())
    }
}

/// At most `MAX` items. Reading more is an error; collecting more keeps the first `MAX`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct List<T, const MAX: usize>(Vec<T>);

impl<T, const MAX: usize> Default for List<T, MAX> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T, const MAX: usize> FromIterator<T> for List<T, MAX> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self(items.into_iter().take(MAX).collect())
    }
}

impl<T, const MAX: usize> std::ops::Deref for List<T, MAX> {
    type Target = [T];
    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for List<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(ListVisitor(Self::default()))
    }
}

/// Stops at the limit, because an item can take a hundred times the memory of its JSON.
struct ListVisitor<T, const MAX: usize>(List<T, MAX>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for ListVisitor<T, MAX> {
    type Value = List<T, MAX>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let Self(List(mut items)) = self;
        while let Some(item) = sequence.next_element()? {
            if items.len() == MAX {
                return Err(A::Error::custom(format_args!("at most {MAX} items")));
            }
            items.push(item);
        }
        Ok(List(items))
    }
}

/// The first `MAX` items of a collection, and its total size.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[cfg_attr(feature = "test-support", schemars(inline))]
pub struct Counted<T, const MAX: usize> {
    /// The total number of items.
    pub count: u32,
    /// The first items.
    pub first: List<T, MAX>,
}

impl<T, const MAX: usize> Default for Counted<T, MAX> {
    fn default() -> Self {
        Self { count: 0, first: List::default() }
    }
}

impl<T, const MAX: usize> FromIterator<T> for Counted<T, MAX> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let items: Vec<T> = items.into_iter().collect();
        Self { count: items.len().try_into().unwrap_or(u32::MAX), first: items.into_iter().collect() }
    }
}

/// A file's schema version. Any value other than `N` is rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version<const N: u64>;

impl<const N: u64> Serialize for Version<N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(N)
    }
}

impl<'de, const N: u64> Deserialize<'de> for Version<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if u64::deserialize(deserializer)? == N {
            Ok(Self)
        } else {
            Err(D::Error::custom(format_args!("unsupported version; this program supports version {N}")))
        }
    }
}

/// A field is out of bounds. The error omits the value, so it is safe to log and send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{field}: {rule}")]
pub struct OutOfBounds {
    /// The field's JSON name.
    pub field: &'static str,
    /// The rule it must satisfy.
    pub rule: &'static str,
}

/// The name of an event or its actor.
pub type Label = Text<1, 128>;
/// The label of an SSH key.
pub type KeyLabel = Text<1, 64>;

pub(crate) fn ensure(condition: bool, field: &'static str, rule: &'static str) -> Result<(), OutOfBounds> {
    if condition { Ok(()) } else { Err(OutOfBounds { field, rule }) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::de::value::{self, SeqDeserializer};

    use super::*;

    #[test]
    fn text_is_bounded_and_printable() {
        for (text, ok) in
            [("a", true), ("äöü€", true), ("", false), ("abcde", false), ("a\n", false), ("\u{202e}", false)]
        {
            assert_eq!(text.parse::<Text<1, 4>>().is_ok(), ok, "{text:?}");
        }
        assert_eq!(Text::<1, 4>::from_str_lossy(" a\tbcdef ").as_ref().map(Text::as_str), Some("a?bc"));
        assert_eq!(Text::<1, 4>::from_str_lossy(" "), None);
        assert_eq!("".parse::<Text<0, 4>>().map(|t| t.to_string()), Ok(String::new()));
    }

    #[test]
    fn list_stops_reading_at_its_limit() {
        let read = |items: &mut std::ops::Range<u8>| {
            List::<u8, 3>::deserialize(SeqDeserializer::<_, value::Error>::new(items)).is_ok()
        };
        let mut many = 0..100;
        assert_eq!([read(&mut (0..3)), read(&mut (0..4)), read(&mut many)], [true, false, false]);
        assert_eq!(many, 4..100);
    }

    #[test]
    fn legacy_text_loads_but_is_refused_as_new_input() {
        for (text, is_read) in [
            ("plain é 😀", true),
            ("my\u{a0}key", true),
            ("\u{2764}\u{fe0f}", true),
            ("a\u{3164}b", true),
            ("a\u{301}\u{301}\u{301}", true),
            ("a\u{202e}b", false),
            ("a\u{200b}b", false),
            ("thirteen long", false),
        ] {
            let json = crate::base::json::to_string(&BTreeMap::from([("text", text)])).unwrap();
            let read = crate::base::json::from_str::<BTreeMap<String, Text<1, 12>>>(&json, 100, 2).ok();
            let loaded = read.and_then(|texts| texts.get("text").map(ToString::to_string));
            assert_eq!(loaded.as_deref(), is_read.then_some(text), "{text:?}");
            let taken = text.parse::<Text<1, 12>>().is_ok();
            assert_eq!(taken, text.is_ascii() && is_read || text == "plain é 😀", "{text:?}");
            let handed_in =
                crate::base::json::from_user_input::<BTreeMap<String, Option<Text<1, 12>>>>(json.as_bytes(), 100, 2);
            assert_eq!(handed_in.is_ok(), taken, "{text:?}");
        }
    }

    #[test]
    fn pem_text_is_plain_and_bounded() {
        let begin = "-----BEGIN X-----\n";
        assert!(PemText::<18>::try_from(begin.to_owned()).is_ok());
        assert!(PemText::<17>::try_from(begin.to_owned()).is_err());
        for bad in ["", "x", "-----BEGIN X-----\r\n", "-----BEGIN \u{e4}"] {
            assert!(PemText::<100>::try_from(bad.to_owned()).is_err(), "{bad:?}");
        }
    }
}
