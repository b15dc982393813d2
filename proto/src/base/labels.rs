//! Labels help people choose nodes. Owners sign them, and the register has them. Only a schedule or a check covers nodes that it does not name.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::checked_text;

/// The maximum number of labels on one node.
pub const LABELS_MAX: usize = 16;

/// Whether `text` has 1 to `max_len` letters, digits, `_`, `.` and `-`, and starts with a letter or digit.
#[must_use]
pub fn is_valid_name(text: &str, max_len: usize) -> bool {
    text.len() <= max_len
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
}

checked_text! {
    /// The key of a label.
    LabelKey, BadLabelKey, "a label key of up to 32 letters, digits, '_', '.' and '-', starting with a letter or digit",
    |text| is_valid_name(text, 32)
}

checked_text! {
    /// The value of a label.
    LabelValue, BadLabelValue, "a label value of up to 63 letters, digits, '_', '.' and '-', starting with a letter or digit",
    |text| is_valid_name(text, 63)
}

/// Up to 16 labels. As text: `rack=b,role=db`, with commas or spaces between.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<LabelKey, LabelValue>")]
pub struct Labels(BTreeMap<LabelKey, LabelValue>);

/// Why labels are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLabels {
    /// Not `KEY=VALUE`.
    #[error("expected KEY=VALUE, for example role=db")]
    Form,
    /// An invalid key.
    #[error("expected {0}")]
    Key(BadLabelKey),
    /// An invalid value.
    #[error("expected {0}")]
    Value(BadLabelValue),
    /// One key with two values.
    #[error("the key {0} is given twice")]
    Twice(LabelKey),
    /// Too many.
    #[error("a node can have at most {LABELS_MAX} labels")]
    TooMany,
}

impl Labels {
    /// No labels.
    pub const NONE: &'static Self = &Self(BTreeMap::new());

    /// Returns whether there are none, for serde's `skip_serializing_if`.
    #[must_use]
    pub fn is_unset(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether they include all of `wanted`.
    #[must_use]
    pub fn includes(&self, wanted: &Self) -> bool {
        wanted.iter().all(|(key, value)| self.get(key) == Some(value))
    }

    /// Returns the SHA-256 of their text, by which a node notices that they have changed.
    #[must_use]
    pub fn digest(&self) -> super::digest::Digest {
        super::digest::Digest::of(self.to_string().as_bytes())
    }

    /// Returns these labels without the keys in `remove`, and then with those in `set`.
    ///
    /// # Errors
    /// [`BadLabels::TooMany`].
    pub fn with_changes(&self, set: &Self, remove: &[LabelKey]) -> Result<Self, BadLabels> {
        let mut labels = self.0.clone();
        labels.retain(|key, _| !remove.contains(key));
        labels.extend(set.0.clone());
        labels.try_into()
    }
}

impl std::ops::Deref for Labels {
    type Target = BTreeMap<LabelKey, LabelValue>;
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl TryFrom<BTreeMap<LabelKey, LabelValue>> for Labels {
    type Error = BadLabels;
    fn try_from(labels: BTreeMap<LabelKey, LabelValue>) -> Result<Self, BadLabels> {
        if labels.len() > LABELS_MAX { Err(BadLabels::TooMany) } else { Ok(Self(labels)) }
    }
}

impl FromStr for Labels {
    type Err = BadLabels;
    fn from_str(text: &str) -> Result<Self, BadLabels> {
        let mut labels = BTreeMap::new();
        for pair in text.split([',', ' ']).filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').ok_or(BadLabels::Form)?;
            let key: LabelKey = key.parse().map_err(BadLabels::Key)?;
            if labels.insert(key.clone(), value.parse().map_err(BadLabels::Value)?).is_some() {
                return Err(BadLabels::Twice(key));
            }
        }
        labels.try_into()
    }
}

impl fmt::Display for Labels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<String> = self.iter().map(|(key, value)| format!("{key}={value}")).collect();
        f.write_str(&pairs.join(","))
    }
}
