//! What a node reports about its checks.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{List, Text};
use crate::base::limits::{CHECK_FAILURES, CHECKS_MAX};
use crate::owners::checks::CheckVersion;

/// The member of a reply's `extensions` that lets the next heartbeat have `orders.checks`.
pub const CHECK_RESULTS: &str = "checks";

/// Why a check has its state. It quotes no URL and nothing that a server has sent.
pub type CheckReason = Text<1, 200>;
/// One entry for each check that covers the node and has run.
pub type CheckResults = List<CheckResult, CHECKS_MAX>;

/// How a run of a check ended, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum CheckState {
    /// It works.
    Ok,
    /// The check could not tell, or did not run.
    Unknown,
    /// It works, and needs attention.
    Warning,
    /// It does not work.
    Critical,
}

/// The last run of one check.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CheckResult {
    /// Which check, as it was signed.
    pub version: CheckVersion,
    /// How it ended.
    pub state: CheckState,
    /// The runs in a row that were not `ok`, up to 3. Absent after one that was.
    pub failures: Option<u8>,
    /// Whether no run was `ok` since the agent began to run it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_new: bool,
    /// Absent if the heartbeat has no room for it.
    pub reason: Option<CheckReason>,
}

impl CheckResult {
    /// Returns whether it has failed often enough to be a finding.
    #[must_use]
    pub fn is_finding(&self) -> bool {
        self.state != CheckState::Ok && self.failures >= Some(CHECK_FAILURES)
    }
}
