//! How large and how long a run is. The groups state their full size, and this scales it down.

use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq)]
#[allow(dead_code, reason = "the benchmark and its test each use only their own sizes")]
pub(crate) enum Size {
    /// The size for which the goals are set.
    Full,
    /// A fifth, for a rough comparison of two commits.
    Quick,
    /// Just enough to reach every line, for `make soak`.
    Tiny,
}

impl Size {
    /// Scales a number of nodes, connections or repetitions.
    pub(crate) fn count(self, full: u32) -> u32 {
        const FEWEST: u32 = 3;
        match self {
            Self::Full => full,
            Self::Quick => (full / 5).max(FEWEST),
            Self::Tiny => FEWEST,
        }
    }

    /// Scales a wait or an interval.
    pub(crate) fn time(self, full: Duration) -> Duration {
        match self {
            Self::Full => full,
            Self::Quick => full / 5,
            Self::Tiny => full / 30,
        }
    }
}
