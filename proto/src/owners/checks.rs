//! The worker's record of the checks. Each worker time brings it, and a node runs only what it lists.

use std::collections::BTreeMap;

use crate::base::digest::Digest;
use crate::base::labels::is_valid_name;
use crate::base::time::UnixTime;
use crate::checked_text;

/// Short, so that a worker time and a heartbeat have room for every check. Only signed orders can collide.
const VERSION_DIGITS: usize = 20;

checked_text! {
    /// The name of a check, which is unique in the fleet.
    CheckName, BadCheckName, "a check's name of up to 32 letters, digits, '_', '.' and '-', starting with a letter or digit",
    |text| is_valid_name(text, 32)
}

checked_text! {
    /// Identifies what was signed for a check. All orders that it takes to name its nodes have the same.
    CheckVersion, BadCheckVersion, "a check's version: 20 lower-case hex digits",
    |text| text.len() == VERSION_DIGITS && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

impl CheckVersion {
    /// Returns the version of an order with this body and date.
    #[must_use]
    pub fn of(body_sha256: Digest, issued_at: UnixTime) -> Self {
        let mut digits = Digest::of(format!("{body_sha256} {issued_at}").as_bytes()).to_string();
        digits.truncate(VERSION_DIGITS);
        Self(digits)
    }
}

/// All checks that are not removed.
pub type RecordedChecks = BTreeMap<CheckName, CheckVersion>;
