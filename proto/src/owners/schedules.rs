//! The worker's record of the schedules. Each worker time brings it, and a node runs only what it lists as active.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::labels::is_valid_name;
use crate::base::time::UnixTime;
use crate::checked_text;

/// The member of a heartbeat reply's `extensions` that says when the worker's record last changed.
pub const SCHEDULES_CHANGED: &str = "schedules";

checked_text! {
    /// The name of a schedule, which is unique in the fleet.
    ScheduleName, BadScheduleName, "a schedule's name of up to 32 letters, digits, '_', '.' and '-', starting with a letter or digit",
    |text| is_valid_name(text, 32)
}

/// Identifies what an owner signed for a schedule. All orders that it takes to name its nodes have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ScheduleVersion(Digest);

impl ScheduleVersion {
    /// Returns the version of an order with this body and date.
    #[must_use]
    pub fn of(body_sha256: Digest, issued_at: UnixTime) -> Self {
        Self(Digest::of(format!("{body_sha256} {issued_at}").as_bytes()))
    }
}

/// A schedule that is not canceled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordedSchedule {
    /// What was last signed for it.
    pub version: ScheduleVersion,
    /// Whether an owner has paused it since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// All schedules that are not canceled.
pub type RecordedSchedules = BTreeMap<ScheduleName, RecordedSchedule>;
