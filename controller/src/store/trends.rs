//! How long a node's usage has been at each level, and how fast its disks fill. In memory only.
//!
//! Nothing here depends on the thresholds, so a new one applies at once to what has already been seen.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_people::api::host_api::NodeLine;
use lucia_people::api::thresholds::{FillingDisk, LastingUsage, Measure, UsageTrends};
use lucia_people::diagnosis::usage::UsageLevel;
use lucia_proto::base::limits::HEARTBEAT_FRESH;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::usage::{DiskUsage, MountPoint};

/// A disk's free space is noted this often.
const RATE_STEP: Duration = Duration::from_secs(600);
/// A rate is taken from this many steps.
const RATE_STEPS: usize = 6;
/// Older notes say nothing about the present rate.
const RATE_AGE_MAX: Duration = Duration::from_secs(2 * 3600);
/// A disk that will be full within this many seconds is reported.
const FULL_WITHIN_SECS: u64 = 86_400;

/// Rising levels, each with the time since when no value has been below it. The last is the current value.
#[derive(Debug, Default)]
struct LevelStarts(Vec<(u32, UnixTime)>);

impl LevelStarts {
    fn add(&mut self, value: u32, now: UnixTime) {
        let since = self.since(value).unwrap_or(now);
        self.0.retain(|(level, _)| *level < value);
        self.0.push((value, since));
    }

    fn since(&self, wanted: u32) -> Option<UnixTime> {
        self.0.iter().find(|(level, _)| *level >= wanted).map(|(_, since)| *since)
    }
}

/// A disk's free bytes.
#[derive(Debug, Default)]
struct FreeSpace {
    /// Oldest first, at least a step apart.
    notes: Vec<(UnixTime, u64)>,
    current: u64,
}

impl FreeSpace {
    fn add(&mut self, bytes: u64, now: UnixTime) {
        self.notes.retain(|(at, _)| *at <= now && now.since(*at) <= RATE_AGE_MAX);
        if self.notes.last().is_none_or(|(at, _)| now.since(*at) >= RATE_STEP) {
            if self.notes.len() > RATE_STEPS {
                self.notes.remove(0);
            }
            self.notes.push((now, bytes));
        }
        self.current = bytes;
    }

    /// Returns the bytes that it loses in a day, once that is known. The median of the steps ignores a single large
    /// file, and the net loss lets a cleanup count at once.
    fn loss_per_day(&self, now: UnixTime) -> Option<u64> {
        let rate = |(from, before): (UnixTime, u64), (until, after): (UnixTime, u64)| {
            before.saturating_sub(after).saturating_mul(86_400) / until.since(from).as_secs().max(1)
        };
        let mut rates: Vec<_> = self.notes.iter().zip(self.notes.iter().skip(1)).map(|(a, b)| rate(*a, *b)).collect();
        rates.sort_unstable();
        let median = rates.get((RATE_STEPS - 1) / 2).filter(|_| rates.len() == RATE_STEPS)?;
        Some(rate(*self.notes.first()?, (now, self.current)).min(*median))
    }
}

/// The trends of one node.
#[derive(Debug, Default)]
pub(crate) struct Trends {
    measured_at: Option<UnixTime>,
    levels: Vec<(Measure, Option<MountPoint>, LevelStarts)>,
    disks: Vec<(MountPoint, FreeSpace)>,
}

impl Trends {
    /// Adds the values of a heartbeat. What it lacks starts again, and so does every level after a silence.
    pub(crate) fn add(&mut self, levels: Vec<UsageLevel>, disks: &[DiskUsage], now: UnixTime) {
        if self.measured_at.replace(now).is_none_or(|last| now < last || now.since(last) > HEARTBEAT_FRESH) {
            self.levels.clear();
        }
        let mut former: BTreeMap<_, _> =
            self.levels.drain(..).map(|(measure, mount, starts)| ((measure, mount), starts)).collect();
        for UsageLevel { measure, mount, value } in levels {
            let mut starts = former.remove(&(measure, mount.clone())).unwrap_or_default();
            starts.add(value.min(measure.level_max()), now);
            self.levels.push((measure, mount, starts));
        }
        let mut former: BTreeMap<_, _> = self.disks.drain(..).collect();
        for disk in disks {
            let mut space = former.remove(&disk.mount).unwrap_or_default();
            space.add(disk.available_bytes, now);
            self.disks.push((disk.mount.clone(), space));
        }
    }

    /// Returns what the diagnosis needs for this node's thresholds, as of its last measurement.
    pub(crate) fn view(&self, node: &NodeLine) -> UsageTrends {
        let Some(now) = self.measured_at else { return UsageTrends::default() };
        let lasting = self.levels.iter().filter_map(|(measure, mount, starts)| {
            let threshold = node.threshold(*measure);
            let since = starts.since(threshold.level.filter(|_| threshold.seconds > 0)?)?;
            let seconds = now.since(since).as_secs().try_into().unwrap_or(u32::MAX);
            Some(LastingUsage { measure: *measure, mount: mount.clone(), seconds })
        });
        let filling = self.disks.iter().filter_map(|(mount, space)| {
            let left = space.current.saturating_mul(86_400).checked_div(space.loss_per_day(now)?)?;
            let seconds_left = left.try_into().ok().filter(|_| space.current > 0 && left <= FULL_WITHIN_SECS)?;
            Some(FillingDisk { mount: mount.clone(), seconds_left })
        });
        UsageTrends {
            lasting: lasting.collect(),
            filling: filling.collect(),
            has_disk_rates: self.disks.iter().all(|(_, space)| space.loss_per_day(now).is_some()),
        }
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::test_support::soak::{random_below, rounds};

    use super::*;

    #[test]
    fn each_level_starts_after_the_last_value_below_it() {
        let (mut starts, mut values) = (LevelStarts::default(), Vec::new());
        for at in 0..rounds(200_u64, 2000) {
            let value = u32::try_from(random_below(8)).unwrap();
            starts.add(value, UnixTime::from_secs(at));
            values.push(value);
            for level in 0..=8 {
                let first = values.iter().rposition(|value| *value < level).map_or(0, |below| below + 1);
                let expected = (first < values.len()).then(|| UnixTime::from_secs(first as u64));
                assert_eq!(starts.since(level), expected, "{level} in {values:?}");
            }
            assert!(starts.0.len() <= 8);
        }
    }

    #[test]
    fn only_steady_growth_has_a_rate() {
        let rate = |minutes: u64, free: fn(u64) -> u64| {
            let (mut space, at) = (FreeSpace::default(), |minute| UnixTime::from_secs(minute * 60));
            (0..=minutes).for_each(|minute| space.add(free(minute), at(minute)));
            space.loss_per_day(at(minutes))
        };
        assert_eq!(rate(59, |minute| 9000 - minute), None, "too early to tell");
        assert_eq!(rate(60, |minute| 9000 - minute), Some(1440));
        assert_eq!(rate(600, |minute| 9000 - minute), Some(1440));
        assert_eq!(rate(60, |minute| if minute < 25 { 9000 } else { 100 }), Some(0), "one large file");
        assert_eq!(rate(61, |minute| if minute < 61 { 9000 - minute } else { 9500 }), Some(0), "a cleanup");
        assert_eq!(rate(90, |minute| 9000 - minute.min(60)), Some(0), "it has stopped");
    }
}
