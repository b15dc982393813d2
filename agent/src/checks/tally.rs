//! A check's failures in a row, and when it runs next. In memory only.

use std::time::Duration;

use lucia_proto::base::limits::{CHECK_FAILURES, CHECK_RETRY};
use lucia_proto::orders::check_results::{CheckReason, CheckResult, CheckState};
use lucia_proto::owners::checks::CheckVersion;

use super::CheckOutcome;

/// Returns a check's result after one more run.
#[must_use]
pub fn next_result(last: Option<&CheckResult>, version: CheckVersion, (state, reason): CheckOutcome) -> CheckResult {
    let has_failed = state != CheckState::Ok;
    let before = last.and_then(|last| last.failures).unwrap_or(0);
    CheckResult {
        version,
        state,
        failures: has_failed.then(|| before.saturating_add(1).min(CHECK_FAILURES)),
        is_new: has_failed && last.is_none_or(|last| last.is_new),
        reason: CheckReason::from_str_lossy(&reason),
    }
}

/// Returns whether the controller should hear of `next` before the next heartbeat is due.
#[must_use]
pub fn is_news(last: Option<&CheckResult>, next: &CheckResult) -> bool {
    last.is_none_or(|last| (last.state, last.is_finding()) != (next.state, next.is_finding()))
}

/// Returns the time from the start of the run with this result to the next. A daily check would otherwise take two days to alert.
#[must_use]
pub fn interval_after(result: &CheckResult, every: Duration) -> Duration {
    if result.failures.is_some() && !result.is_finding() { every.min(CHECK_RETRY) } else { every }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::digest::Digest;
    use lucia_proto::base::time::UnixTime;

    use super::*;

    #[test]
    fn only_three_failures_in_a_row_are_a_finding() {
        use CheckState::{Critical, Ok, Unknown, Warning};
        let (version, mut last) = (CheckVersion::of(Digest::ZERO, UnixTime::EPOCH), None);
        // The state; then whether it is a finding, news and still new, and the seconds until the next run.
        for (step, (state, expected)) in [
            (Critical, (false, true, true, 60)),
            (Critical, (false, false, true, 60)),
            (Ok, (false, true, false, 3600)),
            (Ok, (false, false, false, 3600)),
            (Warning, (false, true, false, 60)),
            (Unknown, (false, true, false, 60)),
            (Unknown, (true, true, false, 3600)),
            (Unknown, (true, false, false, 3600)),
            (Ok, (false, true, false, 3600)),
        ]
        .into_iter()
        .enumerate()
        {
            let next = next_result(last.as_ref(), version.clone(), (state, String::new()));
            let wait = interval_after(&next, Duration::from_hours(1)).as_secs();
            assert_eq!((next.is_finding(), is_news(last.as_ref(), &next), next.is_new, wait), expected, "step {step}");
            last = Some(next);
        }
    }
}
