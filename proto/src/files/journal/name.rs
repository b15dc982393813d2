//! A rename, as recorded in an event.

use serde::{Deserialize, Serialize};

use crate::base::names::Hostname;

/// A change of name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "NewName"))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NameChange {
    /// The old name.
    pub from: Hostname,
    /// The new name.
    pub to: Hostname,
}
