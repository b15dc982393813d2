//! The schedules, according to the ledger. Of two orders about one name the later date wins, as on a node.

use std::collections::BTreeMap;

use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::ScheduleStop;
use lucia_proto::owners::schedules::{RecordedSchedule, RecordedSchedules, ScheduleName, ScheduleVersion};
use serde::{Deserialize, Serialize};

/// What an order says about a schedule. It has one of `version` and `stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ScheduleChange {
    /// The schedule.
    pub name: ScheduleName,
    /// The order's date.
    pub signed_at: UnixTime,
    /// What it sets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ScheduleVersion>,
    /// How it stops the schedule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<ScheduleStop>,
}

/// Every name that an order was about, so that no earlier order brings a canceled schedule back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedules {
    signed_at: BTreeMap<ScheduleName, UnixTime>,
    recorded: RecordedSchedules,
}

impl Schedules {
    /// Returns those that are not canceled.
    #[must_use]
    pub const fn recorded(&self) -> &RecordedSchedules {
        &self.recorded
    }

    /// Returns whether another order about its name wins. In a tie that is a stop, or else the first to arrive.
    #[must_use]
    pub fn outranks(&self, ScheduleChange { name, signed_at, version, stop }: &ScheduleChange) -> bool {
        let is_current = || self.recorded.get(name).is_some_and(|it| Some(it.version) == *version && !it.paused);
        let loses_tie = || stop.is_none() && !is_current();
        self.signed_at.get(name).is_some_and(|last| last > signed_at || (last == signed_at && loses_tie()))
    }

    pub(super) fn apply(&mut self, change: &ScheduleChange) {
        if self.outranks(change) {
            return;
        }
        let ScheduleChange { name, signed_at, version, stop } = change;
        self.signed_at.insert(name.clone(), *signed_at);
        let former = self.recorded.remove(name).filter(|_| *stop == Some(ScheduleStop::Pause));
        let version = version.or_else(|| Some(former?.version));
        self.recorded
            .extend(version.map(|version| (name.clone(), RecordedSchedule { version, paused: stop.is_some() })));
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::digest::Digest;

    use super::*;

    #[test]
    fn no_earlier_order_undoes_a_later_one() {
        use ScheduleStop::{Cancel, Pause};
        let version = |second| ScheduleVersion::of(Digest::ZERO, UnixTime::from_secs(second));
        for (orders, expected) in [
            (&[(1, None), (2, None), (1, None)][..], Some((2, false))),
            (&[(1, None), (2, Some(Pause)), (1, None)], Some((1, true))),
            (&[(1, None), (2, Some(Pause)), (3, None), (2, Some(Cancel))], Some((3, false))),
            (&[(1, None), (1, Some(Cancel)), (1, None)], None),
            (&[(2, Some(Cancel)), (1, None)], None),
            (&[(1, None), (2, Some(Cancel)), (3, Some(Pause))], None),
        ] {
            let mut schedules = Schedules::default();
            for &(second, stop) in orders {
                let (name, signed_at) = ("weekly".parse().unwrap(), UnixTime::from_secs(second));
                schedules.apply(&ScheduleChange {
                    name,
                    signed_at,
                    version: stop.is_none().then(|| version(second)),
                    stop,
                });
            }
            let expected = expected.map(|(second, paused)| RecordedSchedule { version: version(second), paused });
            assert_eq!(schedules.recorded().values().next().copied(), expected, "{orders:?}");
        }
    }
}
