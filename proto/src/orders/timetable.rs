//! When the runs of a schedule are due.
//!
//! The owner signs the zone's offsets, and not only its name. So every node and the controller compute the same seconds,
//! whatever time zone data they have.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::recurrence::{Recurrence, format_local_time};
use crate::base::bounded::{List, OutOfBounds, Text, ensure};
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::limits::{SCHEDULE_LIFETIME_MAX, SCHEDULE_WINDOW};
use crate::base::text::{escape, format_duration};
use crate::base::time::UnixTime;

/// Enough for a zone that changes four times a year.
pub const ZONE_OFFSETS_MAX: usize = 24;
/// More than the days between two runs of a month, with a day's offset on each side.
const SEARCHED_DAYS: i64 = 40;
/// Nodes spread their starts over this long, or over a quarter of a short window.
const SPREAD: Duration = Duration::from_secs(60);
/// How many runs a person is shown.
pub const RUNS_SHOWN: usize = 3;

/// A zone's offset from UTC, until the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ZoneOffset {
    /// When it begins.
    pub from: UnixTime,
    /// Minutes east of UTC.
    pub minutes: i16,
}

impl ZoneOffset {
    fn seconds(self) -> i64 {
        i64::from(self.minutes) * 60
    }
}

impl std::fmt::Display for ZoneOffset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (sign, minutes) = (if self.minutes < 0 { '-' } else { '+' }, self.minutes.unsigned_abs());
        write!(f, "UTC{sign}{:02}:{:02}", minutes / 60, minutes % 60)
    }
}

/// The times of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Timetable {
    /// How often it runs.
    pub every: Recurrence,
    /// The zone's name, from which a renewal computes new offsets.
    pub zone: Text<1, 64>,
    /// The zone's offsets, in order. The first also counts before its date.
    pub offsets: List<ZoneOffset, ZONE_OFFSETS_MAX>,
    /// How long after its time a run may still start.
    pub window_seconds: u32,
    /// Runs are due after this time.
    pub from: UnixTime,
    /// No run is due after this time.
    pub until: UnixTime,
}

/// Returns how long after its time a node starts a run without waves, so that not all start in one second.
#[must_use]
pub fn start_offset(node: &NodeId, window: Duration) -> Duration {
    let share = Digest::of(node.as_str().as_bytes()).as_bytes().first().copied().unwrap_or_default();
    Duration::from_secs(SPREAD.min(window / 4).as_secs() * u64::from(share) / 256)
}

const fn signed_seconds(time: UnixTime) -> i64 {
    time.secs().cast_signed()
}

impl Timetable {
    pub(super) fn check(&self) -> Result<(), OutOfBounds> {
        let lifetime = self.until.since(self.from);
        ensure(!lifetime.is_zero() && lifetime <= SCHEDULE_LIFETIME_MAX, "until", "after from, by at most 5 years")?;
        ensure(SCHEDULE_WINDOW.contains(&self.window()), "windowSeconds", "60 to 43200")?;
        let overlaps = matches!(self.every, Recurrence::Interval(span) if span < self.window());
        ensure(!overlaps, "windowSeconds", "at most the interval")?;
        let is_sorted = self.offsets.is_sorted_by(|one, next| one.from.plus(Duration::from_secs(86_400)) <= next.from);
        let are_small = self.offsets.iter().all(|offset| offset.minutes.unsigned_abs() <= 15 * 60);
        ensure(!self.offsets.is_empty() && is_sorted && are_small, "offsets", "at least one, a day apart, within 15 h")
    }

    /// Returns how long after its time a run may still start.
    #[must_use]
    pub fn window(&self) -> Duration {
        Duration::from_secs(self.window_seconds.into())
    }

    /// Returns the last second in which the run of `due` may start.
    #[must_use]
    pub fn window_end(&self, due: UnixTime) -> UnixTime {
        due.plus(self.window()).minus(Duration::from_secs(1))
    }

    /// Returns the runs that are due after `time`, in order.
    pub fn runs_after(&self, time: UnixTime) -> impl Iterator<Item = UnixTime> {
        std::iter::successors(self.next_after(time), |last| self.next_after(*last))
    }

    fn next_after(&self, time: UnixTime) -> Option<UnixTime> {
        let time = time.max(self.from);
        self.around(time, -2..SEARCHED_DAYS).find(|due| *due > time).filter(|due| *due <= self.until)
    }

    /// Returns the last run that was due at `time` or before.
    #[must_use]
    pub fn last_due(&self, time: UnixTime) -> Option<UnixTime> {
        let time = time.min(self.until);
        self.around(time, -SEARCHED_DAYS..2).rfind(|due| *due <= time).filter(|due| *due > self.from)
    }

    /// Returns the times in these days, or intervals, counted from that of `time`.
    fn around(&self, time: UnixTime, steps: std::ops::Range<i64>) -> impl DoubleEndedIterator<Item = UnixTime> {
        let due = move |step: i64| match self.every {
            Recurrence::Interval(span) => {
                let span = span.as_secs().cast_signed();
                Some((signed_seconds(time).checked_div(span)? + step) * span)
            }
            Recurrence::Clock(clock) => Some(self.to_utc(clock.on_day(signed_seconds(time) / 86_400 + step)?)),
        };
        steps.filter_map(due).filter_map(|second| second.try_into().ok()).map(UnixTime::from_secs)
    }

    /// A time that a change skips or repeats keeps the offset from before it. So it moves forward, or counts once.
    fn to_utc(&self, local: i64) -> i64 {
        let in_force = self.offsets.iter().copied().reduce(|last, next| {
            if local >= signed_seconds(next.from) + last.seconds().max(next.seconds()) { next } else { last }
        });
        local - in_force.map_or(0, ZoneOffset::seconds)
    }

    /// Formats a time as the zone's clock shows it: `Tue 2027-01-12 03:00`.
    #[must_use]
    pub fn format_time(&self, time: UnixTime) -> String {
        let offset = self.offsets.iter().rfind(|offset| offset.from <= time).or_else(|| self.offsets.first());
        format_local_time(signed_seconds(time) + offset.map_or(0, |offset| offset.seconds()))
    }

    /// Returns how often it runs, with the zone if that matters: `Tue 03:00 Europe/Berlin`.
    #[must_use]
    pub fn summary(&self) -> String {
        match self.every {
            Recurrence::Interval(_) => self.every.to_string(),
            Recurrence::Clock(_) => format!("{} {}", self.every, escape(self.zone.as_str())),
        }
    }

    pub(super) fn describe(&self, lines: &mut Vec<String>) {
        let offset = |(place, offset): (usize, &ZoneOffset)| match place {
            0 => offset.to_string(),
            _ => format!("{offset} from {}", offset.from),
        };
        let (zone, window) = (escape(self.zone.as_str()), format_duration(self.window()));
        lines.push(format!(
            "Every {}, from {} until {}. A run starts within {window}, or is missed",
            self.every, self.from, self.until
        ));
        lines.push(format!("Zone {zone}: {}", Vec::from_iter(self.offsets.iter().enumerate().map(offset)).join(", ")));
        let first = Vec::from_iter(self.runs_after(self.from).take(RUNS_SHOWN).map(|due| self.format_time(due)));
        lines.push(format!("Next runs: {}", if first.is_empty() { "none".to_owned() } else { first.join(", ") }));
    }
}
