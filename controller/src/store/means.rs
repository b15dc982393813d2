//! Five-minute means of a node's usage: summed in memory as heartbeats arrive, and averaged again for charts.

pub(crate) mod named;
mod step;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;

use lucia_people::api::history::HistoryPoint;
use lucia_people::api::labels::LabelKey;
use lucia_people::diagnosis::disks::is_ignored_by;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::SWAP_PERCENT;
use lucia_proto::node::heartbeat::HeartbeatFields;
use lucia_proto::node::usage::{Activity, DiskUsage, InterfaceUsage};

use self::named::NamedMeans;
pub(crate) use self::step::STEP;
use self::step::used_percent;

/// The members of a [`HistoryPoint`] after its time, in that order.
const SERIES: usize = 16;
/// A line that version 0.4 stored ends after this many.
const FIRST_SERIES: usize = 9;
/// Means that wait for the disk: two hours. Beyond that the oldest is dropped.
const UNWRITTEN_MAX: usize = 24;
/// Bounds a line's length whatever a node reports.
const VALUE_MAX: f32 = 1e12;

/// The disks that none of the `ignored` keys excludes.
fn watched_disks<'a>(heartbeat: &'a HeartbeatFields, ignored: &'a [LabelKey]) -> impl Iterator<Item = &'a DiskUsage> {
    heartbeat
        .usage
        .iter()
        .flat_map(|usage| usage.disks.iter())
        .filter(|disk| !is_ignored_by(ignored, disk.mount.as_str()))
}

pub(super) fn fullest_disk_percent(heartbeat: &HeartbeatFields, ignored: &[LabelKey]) -> Option<f64> {
    watched_disks(heartbeat, ignored).map(|disk| used_percent(disk.total_bytes, disk.available_bytes)).reduce(f64::max)
}

pub(crate) fn swap_percent(heartbeat: &HeartbeatFields) -> Option<u32> {
    heartbeat.extensions.get(SWAP_PERCENT)?.parse().ok().filter(|percent| *percent <= 100)
}

/// The means of one step. NaN stands for what was not measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UsageMean {
    pub(crate) at: u64,
    values: [f32; SERIES],
}

impl UsageMean {
    #[expect(clippy::cast_possible_truncation, reason = "precise enough for a chart")]
    fn from_heartbeat(heartbeat: &HeartbeatFields, ignored: &[LabelKey], at_secs: u64) -> Self {
        let activity = heartbeat.usage.as_ref().and_then(|usage| usage.activity.as_deref());
        let waiting = activity.map(Activity::waiting_permille).unwrap_or_default();
        let [io_wait, cpu_pressure, memory_pressure, io_pressure] = waiting.map(|permille| Some(permille? / 10.0));
        let traffic = |rate: fn(&InterfaceUsage) -> u64| {
            heartbeat.usage.as_ref()?.network.iter().map(rate).reduce(u64::saturating_add).map(|sum| sum as f64)
        };
        let values = [
            heartbeat.cpu_percent,
            Some(used_percent(heartbeat.memory_total_bytes, heartbeat.memory_available_bytes)),
            heartbeat.load_average,
            heartbeat
                .storage_total_bytes
                .zip(heartbeat.storage_available_bytes)
                .map(|(total, available)| used_percent(total, available)),
            fullest_disk_percent(heartbeat, ignored),
            watched_disks(heartbeat, ignored).filter_map(|disk| disk.inodes_percent).max().map(f64::from),
            traffic(|interface| interface.received_per_second),
            traffic(|interface| interface.sent_per_second),
            heartbeat.cpu_temperature_celsius,
            swap_percent(heartbeat).map(f64::from),
            activity.and_then(|activity| activity.disk_read_per_second).map(|rate| rate as f64),
            activity.and_then(|activity| activity.disk_written_per_second).map(|rate| rate as f64),
            io_wait,
            cpu_pressure,
            memory_pressure,
            io_pressure,
        ];
        Self { at: at_secs, values: values.map(|value| value.map_or(f32::NAN, |value| (value as f32).min(VALUE_MAX))) }
    }

    /// Reads a line as [`fmt::Display`] writes it.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(line).ok()?.strip_suffix('\n')?.split(',');
        let mut mean = Self { at: fields.next()?.parse().ok()?, values: [f32::NAN; SERIES] };
        for (index, value) in mean.values.iter_mut().enumerate() {
            match fields.next() {
                None => return (index == FIRST_SERIES).then_some(mean),
                Some("") => {}
                Some(text) => *value = text.parse().ok().filter(|value: &f32| value.abs() <= 2.0 * VALUE_MAX)?,
            }
        }
        fields.next().is_none().then_some(mean)
    }

    /// To two decimals. Adding 0.0 turns a negative zero, which strict JSON refuses, into zero.
    fn rounded_values(&self) -> [Option<f64>; SERIES] {
        self.values.map(|value| value.is_finite().then(|| (f64::from(value) * 100.0).round() / 100.0 + 0.0))
    }

    fn to_history_point(self) -> HistoryPoint {
        let [cpu, memory, load, storage, disk, inodes, received, sent, celsius, later @ ..] = self.rounded_values();
        let [swap, read, written, io_wait, cpu_pressure, memory_pressure, io_pressure] = later;
        HistoryPoint {
            at: UnixTime::from_secs(self.at),
            cpu_percent: cpu,
            memory_percent: memory,
            load_average: load,
            storage_percent: storage,
            fullest_disk_percent: disk,
            inodes_percent: inodes,
            received_per_second: received,
            sent_per_second: sent,
            cpu_temperature_celsius: celsius,
            swap_percent: swap,
            disk_read_per_second: read,
            disk_written_per_second: written,
            io_wait_percent: io_wait,
            cpu_pressure_percent: cpu_pressure,
            memory_pressure_percent: memory_pressure,
            io_pressure_percent: io_pressure,
        }
    }
}

impl fmt::Display for UsageMean {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.at)?;
        for value in self.rounded_values() {
            f.write_str(",")?;
            value.map_or(Ok(()), |value| value.fmt(f))?;
        }
        f.write_str("\n")
    }
}

/// A time in which a node was offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outage {
    /// The last heartbeat before it.
    pub(crate) from: UnixTime,
    /// The first one after it.
    pub(crate) until: UnixTime,
}

impl Outage {
    /// Reads a line as [`fmt::Display`] writes it.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let (from, until) =
            str::from_utf8(line.strip_prefix(b"offline,")?).ok()?.strip_suffix('\n')?.split_once(',')?;
        Some(Self { from: UnixTime::from_secs(from.parse().ok()?), until: UnixTime::from_secs(until.parse().ok()?) })
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "offline,{},{}", self.from.secs(), self.until.secs())
    }
}

/// The sum and the count of each series.
#[derive(Clone, Copy, Debug, Default)]
struct SeriesSums([(f32, f32); SERIES]);

impl SeriesSums {
    fn accumulate(&mut self, mean: &UsageMean) {
        for ((sum, count), value) in self.0.iter_mut().zip(mean.values).filter(|(_, value)| value.is_finite()) {
            *sum += value;
            *count += 1.0;
        }
    }

    fn into_mean(self, at_secs: u64) -> UsageMean {
        UsageMean { at: at_secs, values: self.0.map(|(sum, count)| sum / count) }
    }
}

/// The means of one node that are not on disk yet.
#[derive(Debug, Default)]
pub(crate) struct UnwrittenMeans {
    closed: Vec<UsageMean>,
    open: Option<(u64, SeriesSums)>,
    named: NamedMeans,
    pub(crate) outages: Vec<Outage>,
}

impl UnwrittenMeans {
    pub(crate) fn add_heartbeat(&mut self, heartbeat: &HeartbeatFields, ignored: &[LabelKey], now: UnixTime) {
        self.close_finished_interval(Some(now));
        let (at, sums) = self.open.get_or_insert_with(|| (now.secs() / STEP * STEP, SeriesSums::default()));
        sums.accumulate(&UsageMean::from_heartbeat(heartbeat, ignored, *at));
        if let Some(usage) = &heartbeat.usage {
            self.named.add_usage(usage);
        }
    }

    pub(crate) fn push_outage(&mut self, outage: Outage) {
        if self.outages.len() >= UNWRITTEN_MAX {
            self.outages.remove(0);
        }
        self.outages.push(outage);
    }

    fn close_finished_interval(&mut self, now: Option<UnixTime>) {
        if let Some((at, sums)) = self.open.take_if(|(at, _)| now.is_none_or(|now| now.secs() / STEP != *at / STEP)) {
            if self.closed.len() >= UNWRITTEN_MAX {
                self.closed.remove(0);
            }
            self.closed.push(sums.into_mean(at));
            self.named.close_step(at);
        }
    }

    /// Takes the means of every step but the one that `now` is in. Outages wait for a mean, to share its write.
    pub(crate) fn take_finished(&mut self, now: Option<UnixTime>) -> (Vec<UsageMean>, NamedMeans, Vec<Outage>) {
        self.close_finished_interval(now);
        if self.closed.is_empty() {
            return Default::default();
        }
        (std::mem::take(&mut self.closed), self.named.take_closed(), std::mem::take(&mut self.outages))
    }

    pub(crate) fn all_named_means(&self) -> NamedMeans {
        let mut named = self.named.clone();
        if let Some((at, _)) = self.open {
            named.close_step(at);
        }
        named
    }

    pub(crate) fn all_means(&self) -> Vec<UsageMean> {
        self.closed.iter().copied().chain(self.open.map(|(at, sums)| sums.into_mean(at))).collect()
    }
}

/// Averages the means of `span` into steps. They may come in any order and twice, as after a restart or a clock change.
pub(crate) fn downsample(means: &[UsageMean], span: RangeInclusive<u64>, step_secs: u64) -> Vec<HistoryPoint> {
    let mut steps: BTreeMap<u64, SeriesSums> = BTreeMap::new();
    for mean in means.iter().filter(|mean| span.contains(&mean.at)) {
        steps.entry(mean.at - (mean.at - span.start()) % step_secs).or_default().accumulate(mean);
    }
    steps.into_iter().map(|(at, sums)| sums.into_mean(at).to_history_point()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_the_first_series_or_all() {
        let rewritten = |line: &str| UsageMean::parse(line.as_bytes()).map(|mean| mean.to_string());
        assert_eq!(rewritten("300,1,2,3,4,5,6,7,8,9\n").as_deref(), Some("300,1,2,3,4,5,6,7,8,9,,,,,,,\n"));
        for line in ["300,1,,,,,,,,,10,11,12,13,14,15,16.25\n", "300,,,,,,,,,,0,,,,,,\n"] {
            assert_eq!(rewritten(line).as_deref(), Some(line));
        }
        for fields in (0..20).filter(|fields| ![FIRST_SERIES, SERIES].contains(fields)) {
            assert_eq!(rewritten(&format!("300{}\n", ",1".repeat(fields))), None);
        }
    }

    #[test]
    fn excluded_disk_is_not_the_fullest() {
        let disk = |mount, free: u8| serde_json::json!({"mount": mount, "totalBytes": 100, "availableBytes": free, "inodesPercent": 100 - free});
        let heartbeat = serde_json::json!({
            "nodeId": "0".repeat(32), "purpose": "heartbeat", "hostname": "n1", "osVersion": "x", "uptimeSeconds": 1,
            "memoryTotalBytes": 1, "memoryAvailableBytes": 1, "usage": {"disks": [disk("/", 60), disk("/srv", 1)], "network": []},
        });
        let heartbeat = serde_json::from_value(heartbeat).unwrap();
        for (key, expected) in [("disk.other", 99.0), ("disk.srv", 40.0)] {
            let point = UsageMean::from_heartbeat(&heartbeat, &[key.parse().unwrap()], 0).to_history_point();
            assert_eq!([point.fullest_disk_percent, point.inodes_percent], [Some(expected); 2]);
        }
    }
}
