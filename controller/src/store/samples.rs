//! The numbers of a node's last hour of heartbeats, in memory only: at most 180 samples of 36 bytes.
//!
//! Sizes are stored to one part in sixteen million, which is enough for a chart. The record has the last heartbeat
//! exactly.

use std::collections::VecDeque;

use lucia_people::api::host_api::Sample;
use lucia_people::api::labels::LabelKey;
use lucia_proto::base::limits::{SAMPLES_AGE_MAX, SAMPLES_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::HeartbeatFields;

use super::means::{fullest_disk_percent, swap_percent};

/// The buffer grows by this many samples at a time: a quarter of an hour.
const STEP: usize = 30;
/// The load of the last hour is drawn from this many means.
pub(crate) const LOADS: usize = 12;
/// Seconds per mean, aligned to multiples of it so that the chart does not change between heartbeats.
const LOAD_STEP: u32 = 300;
/// Fractions are stored in hundredths, which is as precise as any sensor and short as text.
const HUNDREDTHS: f64 = 100.0;

/// A packed heartbeat. A missing value is the type's maximum, and a missing size is NaN.
#[derive(Clone, Copy, Debug)]
struct PackedSample {
    /// Unix seconds, until 2106.
    at: u32,
    memory_total: f32,
    memory_available: f32,
    storage_total: f32,
    storage_available: f32,
    load: u32,
    cpu: u16,
    celsius: i16,
    gpu: u16,
    gpu_celsius: i16,
    fullest_disk: u16,
    swap: u16,
}

impl PackedSample {
    fn sampled_at(self) -> UnixTime {
        UnixTime::from_secs(u64::from(self.at))
    }

    fn unpacked(self) -> Sample {
        Sample {
            at: self.sampled_at(),
            load_average: unpack_hundredths(self.load, u32::MAX),
            cpu_percent: unpack_hundredths(self.cpu, u16::MAX),
            cpu_temperature_celsius: unpack_hundredths(self.celsius, i16::MAX),
            gpu_percent: unpack_hundredths(self.gpu, u16::MAX),
            gpu_temperature_celsius: unpack_hundredths(self.gpu_celsius, i16::MAX),
            memory_total_bytes: unpack_size(self.memory_total).unwrap_or(0),
            memory_available_bytes: unpack_size(self.memory_available).unwrap_or(0),
            storage_total_bytes: unpack_size(self.storage_total),
            storage_available_bytes: unpack_size(self.storage_available),
            fullest_disk_percent: unpack_hundredths(self.fullest_disk, u16::MAX),
            swap_percent: unpack_hundredths(self.swap, u16::MAX),
        }
    }
}

/// The samples of one node, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Samples(VecDeque<PackedSample>);

impl Samples {
    /// Adds a heartbeat's numbers, and drops samples that are over an hour old or beyond the limit.
    pub(crate) fn add_heartbeat(&mut self, heartbeat: &HeartbeatFields, ignored: &[LabelKey], at: UnixTime) {
        self.0.retain(|sample| at.since(sample.sampled_at()) <= SAMPLES_AGE_MAX);
        while self.0.len() >= SAMPLES_MAX {
            self.0.pop_front();
        }
        if self.0.len() == self.0.capacity() {
            self.0.reserve_exact(STEP);
        }
        self.0.push_back(PackedSample {
            at: u32::try_from(at.secs()).unwrap_or(u32::MAX),
            memory_total: pack_size(Some(heartbeat.memory_total_bytes)),
            memory_available: pack_size(Some(heartbeat.memory_available_bytes)),
            storage_total: pack_size(heartbeat.storage_total_bytes),
            storage_available: pack_size(heartbeat.storage_available_bytes),
            load: pack_hundredths(heartbeat.load_average, u32::MAX),
            cpu: pack_hundredths(heartbeat.cpu_percent, u16::MAX),
            celsius: pack_hundredths(heartbeat.cpu_temperature_celsius, i16::MAX),
            gpu: pack_hundredths(heartbeat.gpu_percent, u16::MAX),
            gpu_celsius: pack_hundredths(heartbeat.gpu_temperature_celsius, i16::MAX),
            fullest_disk: pack_hundredths(fullest_disk_percent(heartbeat, ignored), u16::MAX),
            swap: pack_hundredths(swap_percent(heartbeat).map(f64::from), u16::MAX),
        });
    }

    /// Returns the newest sample, if it is from the hour before `now`.
    pub(crate) fn latest_within_hour(&self, now: UnixTime) -> Option<Sample> {
        self.0.back().filter(|sample| now.since(sample.sampled_at()) <= SAMPLES_AGE_MAX).map(|sample| sample.unpacked())
    }

    /// Returns the mean load of each five minutes, oldest first, ending with the newest sample of the last hour.
    pub(crate) fn five_minute_load_means(&self, now: UnixTime) -> [Option<f64>; LOADS] {
        let mut sums = [(0.0, 0_u32); LOADS];
        let newest = self.0.back().filter(|sample| now.since(sample.sampled_at()) <= SAMPLES_AGE_MAX);
        let Some(last) = newest.map(|sample| sample.at / LOAD_STEP) else { return [None; LOADS] };
        for sample in &self.0 {
            let Some(load) = unpack_hundredths(sample.load, u32::MAX) else { continue };
            let age = usize::try_from(last.saturating_sub(sample.at / LOAD_STEP)).unwrap_or(usize::MAX);
            if let Some(place) = LOADS.checked_sub(1).and_then(|end| end.checked_sub(age))
                && let Some((sum, count)) = sums.get_mut(place)
            {
                *sum += load;
                *count += 1;
            }
        }
        sums.map(|(sum, count)| (count > 0).then(|| sum / f64::from(count)))
    }

    pub(crate) fn last_hour(&self, now: UnixTime) -> Vec<Sample> {
        let fresh = self.0.iter().filter(|sample| now.since(sample.sampled_at()) <= SAMPLES_AGE_MAX);
        fresh.map(|sample| sample.unpacked()).collect()
    }
}

fn pack_hundredths<T: TryFrom<i64>>(value: Option<f64>, none_sentinel: T) -> T {
    #[expect(clippy::cast_possible_truncation, reason = "rounded on purpose; a checked heartbeat's values are small")]
    let hundredths = value.map(|value| (value * HUNDREDTHS).round() as i64);
    hundredths.and_then(|value| T::try_from(value).ok()).unwrap_or(none_sentinel)
}

fn unpack_hundredths<T: Into<f64> + PartialEq>(value: T, none_sentinel: T) -> Option<f64> {
    (value != none_sentinel).then(|| value.into() / HUNDREDTHS)
}

#[expect(clippy::cast_precision_loss, reason = "on purpose, see the head of this file")]
fn pack_size(bytes: Option<u64>) -> f32 {
    bytes.map_or(f32::NAN, |bytes| bytes as f32)
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "made from a u64 by `pack_size`")]
fn unpack_size(bytes: f32) -> Option<u64> {
    (!bytes.is_nan()).then_some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn fields(load: Option<f64>) -> HeartbeatFields {
        lucia_proto::base::json::from_str(
            &format!(
                r#"{{"nodeId":"0123456789abcdef0123456789abcdef","purpose":"heartbeat","hostname":"n1","osVersion":"Debian",
                "uptimeSeconds":1,"memoryTotalBytes":2048,"memoryAvailableBytes":1024{}}}"#,
                load.map_or_else(String::new, |load| format!(r#","loadAverage":{load},"cpuTemperatureCelsius":-12.5,"gpuPercent":100,
                "gpuTemperatureCelsius":91.5"#))
            ),
            4096,
            4,
        )
        .unwrap()
    }

    #[test]
    fn retention_is_one_hour_and_180_samples() {
        let start = UnixTime::from_secs(1_000_000);
        let mut samples = Samples::default();
        for at in 0..400 {
            samples.add_heartbeat(&fields(None), &[], start.plus(Duration::from_secs(10 * at)));
        }
        let end = start.plus(Duration::from_secs(3990));
        assert_eq!(samples.last_hour(end).len(), SAMPLES_MAX);
        assert!(samples.0.capacity() <= SAMPLES_MAX + STEP);
        assert!(size_of::<PackedSample>() <= 36);
        samples.add_heartbeat(&fields(None), &[], end.plus(Duration::from_secs(3601)));
        assert_eq!(samples.0.len(), 1);
        assert!(samples.last_hour(end.plus(Duration::from_secs(9000))).is_empty());
    }

    #[test]
    fn load_chart_uses_five_minute_means() {
        let mut samples = Samples::default();
        let at = |secs: u64| UnixTime::from_secs(1_200_000 + secs);
        assert_eq!(samples.five_minute_load_means(at(0)), [None; LOADS]);
        for (secs, load) in [(0, Some(9.0)), (300, Some(1.0)), (310, Some(2.0)), (599, None), (3300, Some(0.5))] {
            samples.add_heartbeat(&fields(load), &[], at(secs));
        }
        let mut want = [None; LOADS];
        (want[0], want[1], want[11]) = (Some(9.0), Some(1.5), Some(0.5));
        assert_eq!(samples.five_minute_load_means(at(3300)), want);
        // Time alone does not change it, as long as there is an hour to draw.
        assert_eq!(samples.five_minute_load_means(at(6900)), want);
        assert_eq!(samples.five_minute_load_means(at(6901)), [None; LOADS]);
        // Samples older than an hour are not drawn.
        samples.add_heartbeat(&fields(Some(3.0)), &[], at(3600));
        want = [None; LOADS];
        (want[0], want[10], want[11]) = (Some(1.5), Some(0.5), Some(3.0));
        assert_eq!(samples.five_minute_load_means(at(3600)), want);
    }

    #[test]
    fn packed_samples_round_trip() {
        let mut samples = Samples::default();
        let now = UnixTime::from_secs(10);
        samples.add_heartbeat(&fields(Some(1.25)), &[], now);
        samples.add_heartbeat(&fields(None), &[], now);
        let view = samples.last_hour(now);
        assert_eq!((view[0].load_average, view[0].cpu_temperature_celsius), (Some(1.25), Some(-12.5)));
        assert_eq!((view[0].gpu_percent, view[0].gpu_temperature_celsius), (Some(100.0), Some(91.5)));
        assert_eq!((view[1].gpu_percent, view[1].gpu_temperature_celsius), (None, None));
        assert_eq!((view[1].load_average, view[1].storage_total_bytes), (None, None));
        assert_eq!((view[1].memory_total_bytes, view[1].memory_available_bytes), (2048, 1024));
    }
}
