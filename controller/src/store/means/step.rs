//! What the means of a whole node share with those of its disks and containers.

/// Seconds that one mean covers.
pub(crate) const STEP: u64 = 300;

pub(super) fn used_percent(total: u64, available: u64) -> f64 {
    100.0 * total.saturating_sub(available) as f64 / total as f64
}
