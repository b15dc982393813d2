//! Whether a node can accept an order now, as far as the controller knows.

use std::fmt;
use std::time::Duration;

use crate::api::host_api::NodeOrderStatus;
use lucia_proto::base::limits::FRESHNESS_MAX;
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;

/// A node's readiness for orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It is frozen, and receives only revocations until that is resolved.
    Frozen,
    /// It left the fleet, or was removed or blocked.
    Gone,
    /// Its heartbeats do not report support for orders.
    Unsupported,
    /// It has the first roster version, but the second is current.
    OlderRoster(u64, u64),
    /// How long ago it received the worker time, and how much longer that is valid.
    Fresh(Duration, Duration),
    /// It is waiting for the worker time.
    AwaitingWorkerTime,
    /// It is not requesting the worker time, so it has one that this controller does not remember.
    FreshBeforeRestart,
}

impl Readiness {
    /// Derives the readiness from `status` at `now`.
    #[must_use]
    pub fn from_status(status: Option<&NodeOrderStatus>, frozen: bool, now: UnixTime) -> Self {
        if frozen {
            return Self::Frozen;
        }
        let Some(status) = status else { return Self::Unsupported };
        if status.roster_version < status.roster_newest {
            return Self::OlderRoster(status.roster_version, status.roster_newest);
        }
        let left = |at: UnixTime| at.plus(FRESHNESS_MAX).since(now);
        match (status.answered_at.filter(|at| !left(*at).is_zero()), status.asks) {
            (Some(at), _) => Self::Fresh(now.since(at), left(at)),
            (None, true) => Self::AwaitingWorkerTime,
            (None, false) => Self::FreshBeforeRestart,
        }
    }

    /// Describes the problem and its fix; `None` if the node accepts orders.
    #[must_use]
    pub fn describe_problem(self) -> Option<String> {
        match self {
            Self::Unsupported => Some(
                "its agent has not reported that it supports orders; if that lasts, update it to the controller's \
                 version"
                    .to_owned(),
            ),
            Self::OlderRoster(current, newest) => Some(format!(
                "orders are paused until it has roster version {newest} (it has {current}), which it will receive with \
                 its next heartbeat"
            )),
            Self::AwaitingWorkerTime => Some(
                "orders are paused until it hears from the worker. That takes up to a minute after a start; if it \
                 takes longer, check that the worker is running: lucia-enrollment-worker status"
                    .to_owned(),
            ),
            // A frozen node is reported first and separately, with its fix.
            Self::Frozen | Self::Gone | Self::Fresh(..) | Self::FreshBeforeRestart => None,
        }
    }

    /// Returns whether the node's next heartbeats will resolve this without intervention.
    #[must_use]
    pub const fn is_transient(self) -> bool {
        match self {
            Self::OlderRoster(..) | Self::AwaitingWorkerTime => true,
            Self::Gone | Self::Frozen | Self::Unsupported | Self::Fresh(..) | Self::FreshBeforeRestart => false,
        }
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Frozen => f.write_str("orders other than revocations are paused while it is frozen"),
            Self::Unsupported => f.write_str("orders are paused until its agent reports that it supports them"),
            Self::OlderRoster(..) => f.write_str("orders are paused until it has the current roster"),
            Self::Fresh(ago, left) => {
                write!(
                    f,
                    "accepts orders; heard from the worker {} ago, and must again within {}",
                    format_duration(*ago),
                    format_duration(*left)
                )
            }
            Self::Gone => f.write_str("accepts no orders because it has left, or is removed or blocked"),
            Self::AwaitingWorkerTime => f.write_str("orders are paused until it hears from the worker"),
            Self::FreshBeforeRestart => {
                f.write_str("accepts orders; heard from the worker before the controller started")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixTime = UnixTime::from_secs(1_800_000_000);

    #[test]
    fn readiness_explains_why_orders_are_paused() {
        let status = |answered: Option<u64>, awaits_worker_time, roster_version| NodeOrderStatus {
            differences: Vec::new(),
            decision: None,
            states_problem: None,
            stack_problems: Vec::new(),
            failed_runs: Vec::new(),
            failed_checks: Default::default(),
            has_undecided_checks: false,
            bundle_version: 1,
            roster_version,
            roster_newest: 5,
            asks: awaits_worker_time,
            answered_at: answered.map(|ago| NOW.minus(Duration::from_secs(ago))),
            waiting: Vec::new(),
        };
        let day = FRESHNESS_MAX.as_secs();
        let (hour, second) = (Duration::from_secs(3600), Duration::from_secs(1));
        let mut shown = String::new();
        for (status, want, hint) in [
            (None, Readiness::Unsupported, Some("")),
            (Some(status(Some(60), false, 4)), Readiness::OlderRoster(4, 5), Some("4")),
            (Some(status(Some(3600), false, 5)), Readiness::Fresh(hour, FRESHNESS_MAX - hour), None),
            (Some(status(Some(day - 1), true, 5)), Readiness::Fresh(FRESHNESS_MAX - second, second), None),
            (Some(status(Some(day), true, 5)), Readiness::AwaitingWorkerTime, Some("lucia-enrollment-worker status")),
            (Some(status(None, true, 5)), Readiness::AwaitingWorkerTime, Some("lucia-enrollment-worker status")),
            (Some(status(None, false, 5)), Readiness::FreshBeforeRestart, None),
        ] {
            let readiness = Readiness::from_status(status.as_ref(), false, NOW);
            assert_eq!(readiness, want);
            let found = readiness.describe_problem();
            assert_eq!(found.is_some(), hint.is_some(), "{found:?}");
            assert!(hint.is_none_or(|hint| found.as_ref().unwrap().contains(hint)), "{found:?}");
            // Being frozen takes precedence, and its text differs from that of a node that accepts orders.
            let frozen = Readiness::from_status(status.as_ref(), true, NOW);
            assert_eq!((frozen, frozen.describe_problem()), (Readiness::Frozen, None));
            assert_ne!(frozen.to_string(), readiness.to_string());
            shown.push_str(&format!("{readiness}\n"));
            shown.extend(found.map(|found| format!("    {found}\n")));
        }
        shown.push_str(&format!("{}\n", Readiness::Frozen));
        expect_test::expect_file!["snapshots/readiness.txt"].assert_eq(&shown);
    }
}
