//! What gives way, and in which order, when a heartbeat is too long.

use lucia_proto::base::json;
use lucia_proto::base::limits::{REPORT_MAX, UPDATE_PACKAGES_MAX};
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatFields, Updates};
use lucia_proto::orders::check_results::{CheckResult, CheckResults};

/// The least needed comes first: what only feeds charts, and last what raises alerts.
const REDUCTIONS: [fn(&mut HeartbeatFields); 6] = [
    |_| {},
    |fields| {
        if let Some(activity) = fields.usage.as_mut().and_then(|usage| usage.activity.as_mut()) {
            activity.containers = None;
        }
    },
    |fields| keep_reasons(fields, CheckResult::is_finding),
    |fields| {
        if let Some(updates) = &mut fields.updates {
            (updates.packages, updates.detail) = (Vec::new(), None);
        }
    },
    |fields| keep_reasons(fields, |_| false),
    |fields| fields.updates = None,
];

/// Adds as much of the results and the summary as the report has room for. Never makes a heartbeat fail.
pub(super) fn attach_what_fits(report: Heartbeat, checks: Option<CheckResults>, updates: Option<Updates>) -> Heartbeat {
    let mut fields = HeartbeatFields { updates, ..HeartbeatFields::clone(&report) };
    fields.updates.iter_mut().for_each(|updates| updates.packages.truncate(UPDATE_PACKAGES_MAX));
    if let Some(orders) = &mut fields.orders {
        orders.checks = checks;
    }
    let reduce = |reduction: &fn(&mut HeartbeatFields)| {
        reduction(&mut fields);
        let full = Heartbeat::try_from(fields.clone()).ok()?;
        (json::to_string(&full).ok()?.len() <= REPORT_MAX).then_some(full)
    };
    REDUCTIONS.iter().find_map(reduce).unwrap_or(report)
}

fn keep_reasons(fields: &mut HeartbeatFields, has_reason: fn(&CheckResult) -> bool) {
    if let Some(results) = fields.orders.as_mut().and_then(|orders| orders.checks.as_mut()) {
        let shorten =
            |it: &CheckResult| CheckResult { reason: it.reason.clone().filter(|_| has_reason(it)), ..it.clone() };
        *results = results.iter().map(shorten).collect();
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::digest::Digest;
    use lucia_proto::base::limits::CHECKS_MAX;
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::node::updates::Package;
    use lucia_proto::orders::check_results::CheckState;
    use lucia_proto::owners::checks::CheckVersion;
    use serde_json::json;

    use super::*;
    use crate::apt::check::UNCHECKED;

    #[test]
    fn least_needed_part_gives_way_first() {
        let container = json!({"name": "a".repeat(128), "cpuMillicores": 1000, "memoryBytes": 1_000_000_000});
        let report = json!({
            "nodeId": "0".repeat(32), "purpose": "heartbeat", "hostname": "n1", "osVersion": "x", "uptimeSeconds": 1,
            "memoryTotalBytes": 1, "memoryAvailableBytes": 1, "orders": {"bundleVersion": 1, "rosterVersion": 1},
            "usage": {"disks": [], "network": [], "activity": {"containers": {"count": 64, "first": vec![container; 64]}}},
        });
        let report: Heartbeat = serde_json::from_value(report).unwrap();
        // Checks, failing ones, a package's text and the count of updates; then containers, reasons and packages.
        for (checks, failing, text, count, expected) in [
            (20, 1, "a".repeat(20), 50, (64, 20, Some(50))),
            (20, 1, "a".repeat(100), 50, (0, 20, Some(50))),
            (CHECKS_MAX, 10, "a".repeat(20), 50, (0, 10, Some(50))),
            (20, 1, "語".repeat(100), 50, (0, 1, Some(0))),
            (CHECKS_MAX, CHECKS_MAX, "a".repeat(20), 50, (0, 0, Some(0))),
            (20, 1, "a".repeat(20), u32::MAX, (0, 0, None)),
        ] {
            let result = |number| CheckResult {
                version: CheckVersion::of(Digest::ZERO, UnixTime::EPOCH),
                state: if number < failing { CheckState::Critical } else { CheckState::Ok },
                failures: (number < failing).then_some(3),
                is_new: number < failing,
                reason: "x".repeat(200).parse().ok(),
            };
            let text = || text.parse().unwrap();
            let packages = vec![Package { name: text(), current: text(), candidate: text(), security: false }; 50];
            let updates = Updates { count, packages, ..UNCHECKED };
            let sent = attach_what_fits(report.clone(), Some((0..checks).map(result).collect()), Some(updates));
            let results = sent.orders.as_ref().unwrap().checks.as_ref().unwrap();
            let found = (
                sent.usage.as_ref().unwrap().activity.as_ref().unwrap().listed_containers().len(),
                results.iter().filter(|result| result.reason.is_some()).count(),
                sent.updates.as_ref().map(|updates| updates.packages.len()),
            );
            assert_eq!((results.len(), found), (checks, expected));
        }
    }
}
