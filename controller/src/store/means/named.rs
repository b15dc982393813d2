//! Five-minute means of what a node has several of: each disk's usage, and each container's CPU and memory.
//!
//! A row covers four hours, and has a line for each name: `d` or `c`, two characters for each value of each step, and
//! the name. So a name is stored once for 48 steps, and a value has three significant digits. The node chooses the
//! names, so memory, rows and views each have a bound. Rows and views keep the busiest.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use lucia_people::api::history::{ContainerHistory, ContainerPoint, DISKS_CHARTED_MAX, DiskHistory, DiskPoint};
use lucia_proto::base::bounded::{Counted, List, Text};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::usage::{CONTAINERS_LISTED_MAX, UsageDetail};

use super::step::{STEP, used_percent};

const ROW_STEPS: u32 = 48;
/// Seconds that one row covers.
pub(crate) const NAMED_ROW_SECS: u64 = ROW_STEPS as u64 * STEP;
/// Room for 12 disks and 64 containers with names of 60 characters.
pub(crate) const NAMED_ROW_MAX: usize = 18 * 1024;
/// Steps that wait for the disk, which is longer than a round of writes takes. Beyond that the oldest is dropped.
const UNWRITTEN_STEPS_MAX: usize = 16;
/// The memory of a track with that many steps, without its name.
const TRACK_BYTES: usize = 256;
const NAME_BYTES_MAX: usize = 4 * 128;
/// Percentages are stored in tenths, and memory in this many bytes.
const MEMORY_UNIT: f64 = 256.0 * 1024.0;
const UNKNOWN: u16 = 0;
const CODE_MAX: u16 = 64 * 64 - 1;

/// Returns the code of a value: 1 to 1000 for the whole numbers below 1000, and then 900 codes for each power of ten.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "rounded on purpose, and saturates")]
fn encode(mut value: f64) -> u16 {
    if value.is_nan() {
        return UNKNOWN;
    }
    let mut first: u16 = 1;
    while value >= 999.5 && first < CODE_MAX {
        (value, first) = (value / 10.0, first + 900);
    }
    first.saturating_add(value.round() as u16).min(CODE_MAX)
}

fn decode(code: u16) -> Option<f64> {
    let number = code.checked_sub(1)?;
    let power = number.saturating_sub(100) / 900;
    Some(f64::from(u32::from(number - 900 * power) * 10_u32.pow(power.into())))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TrackKind {
    Disk,
    Container,
}

impl TrackKind {
    const ALL: [Self; 2] = [Self::Disk, Self::Container];

    /// Returns the first character of its lines, and its number of values.
    const fn letter_and_width(self) -> (u8, usize) {
        match self {
            Self::Disk => (b'd', 1),
            Self::Container => (b'c', 2),
        }
    }

    /// Returns the memory for means that wait for a write: enough for a heartbeat's names at 60 characters each.
    const fn unwritten_bytes_max(self) -> usize {
        match self {
            Self::Disk => 4 * 1024,
            Self::Container => 20 * 1024,
        }
    }
}

/// The sum and the count of each of the two values.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct PairSums([(f32, f32); 2]);

impl PairSums {
    #[expect(clippy::cast_possible_truncation, reason = "precise enough for three digits")]
    fn add(&mut self, values: [Option<f64>; 2]) {
        for ((sum, count), value) in self.0.iter_mut().zip(values) {
            if let Some(value) = value {
                (*sum, *count) = (*sum + value as f32, *count + 1.0);
            }
        }
    }

    fn means(self) -> [Option<f64>; 2] {
        self.0.map(|(sum, count)| (count > 0.0).then(|| f64::from(sum) / f64::from(count)))
    }
}

/// The means of one disk or container.
#[derive(Clone, Debug, Default, PartialEq)]
struct Track {
    /// The codes of each step, by its number since 1970, oldest first.
    steps: Vec<(u32, [u16; 2])>,
    /// The step that has not ended yet.
    open: PairSums,
}

impl Track {
    /// A step comes twice if the controller has restarted in it. Then the later mean counts.
    fn set(&mut self, step: u32, codes: [u16; 2]) {
        if codes == [UNKNOWN; 2] {
            return;
        }
        let is_newest = self.steps.last().is_none_or(|(last, _)| *last < step);
        let index = if is_newest { self.steps.len() } else { self.steps.partition_point(|(other, _)| *other < step) };
        match self.steps.get_mut(index).filter(|(other, _)| *other == step) {
            Some((_, stored)) => *stored = codes,
            None => self.steps.insert(index, (step, codes)),
        }
    }

    fn totals(&self) -> [f64; 2] {
        let add = |[first, second]: [f64; 2], (_, codes): &(u32, [u16; 2])| {
            let [one, other] = codes.map(|code| decode(code).unwrap_or(0.0));
            [first + one, second + other]
        };
        self.steps.iter().fold([0.0; 2], add)
    }

    /// Averages its means into steps of `step_secs`, the first of which starts at `from_secs`.
    fn downsample(&self, from_secs: u64, step_secs: u64) -> impl Iterator<Item = (UnixTime, [Option<f64>; 2])> {
        let start =
            move |step: u32| from_secs + (u64::from(step) * STEP).saturating_sub(from_secs) / step_secs * step_secs;
        self.steps.chunk_by(move |(one, _), (next, _)| start(*one) == start(*next)).filter_map(move |steps| {
            let mut sums = PairSums::default();
            steps.iter().for_each(|(_, codes)| sums.add(codes.map(decode)));
            Some((UnixTime::from_secs(start(steps.first()?.0)), sums.means()))
        })
    }
}

/// Some means of a node's disks and containers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NamedMeans {
    disks: BTreeMap<Box<str>, Track>,
    containers: BTreeMap<Box<str>, Track>,
}

impl NamedMeans {
    const fn tracks(&self, kind: TrackKind) -> &BTreeMap<Box<str>, Track> {
        match kind {
            TrackKind::Disk => &self.disks,
            TrackKind::Container => &self.containers,
        }
    }

    const fn tracks_mut(&mut self, kind: TrackKind) -> &mut BTreeMap<Box<str>, Track> {
        match kind {
            TrackKind::Disk => &mut self.disks,
            TrackKind::Container => &mut self.containers,
        }
    }

    /// Adds a heartbeat's figures to the open step.
    pub(super) fn add_usage(&mut self, usage: &UsageDetail) {
        for disk in usage.disks.iter() {
            let tenths = 10.0 * used_percent(disk.total_bytes, disk.available_bytes);
            self.add(TrackKind::Disk, disk.mount.as_str(), [Some(tenths), None]);
        }
        for container in usage.activity.iter().flat_map(|activity| activity.listed_containers()) {
            let memory = container.memory_bytes.map(|bytes| bytes as f64 / MEMORY_UNIT);
            self.add(TrackKind::Container, container.name.as_str(), [container.cpu_millicores.map(f64::from), memory]);
        }
    }

    fn add(&mut self, kind: TrackKind, name: &str, values: [Option<f64>; 2]) {
        let tracks = self.tracks_mut(kind);
        if let Some(track) = tracks.get_mut(name) {
            track.open.add(values);
        } else if tracks.keys().map(|name| TRACK_BYTES + name.len()).sum::<usize>() + TRACK_BYTES + name.len()
            <= kind.unwritten_bytes_max()
        {
            tracks.entry(name.into()).or_default().open.add(values);
        }
    }

    /// Ends the open step, which began at `at_secs`.
    pub(super) fn close_step(&mut self, at_secs: u64) {
        let step = u32::try_from(at_secs / STEP).unwrap_or(u32::MAX);
        for track in self.disks.values_mut().chain(self.containers.values_mut()) {
            let means = std::mem::take(&mut track.open).means();
            if track.steps.len() >= UNWRITTEN_STEPS_MAX {
                track.steps.remove(0);
            }
            track.set(step, means.map(|mean| mean.map_or(UNKNOWN, encode)));
        }
    }

    /// Takes the steps that have ended, and forgets the names that the open one does not have.
    pub(super) fn take_closed(&mut self) -> Self {
        let mut closed = Self::default();
        for kind in TrackKind::ALL {
            self.tracks_mut(kind).retain(|name, track| {
                if !track.steps.is_empty() {
                    let steps = std::mem::take(&mut track.steps);
                    closed.tracks_mut(kind).insert(name.clone(), Track { steps, ..Track::default() });
                }
                track.open != PairSums::default()
            });
        }
        closed
    }

    /// Returns the numbers of the rows that have a part of it, counted from 1970.
    pub(crate) fn row_numbers(&self) -> Vec<u32> {
        let mut numbers = Vec::new();
        for (step, _) in self.disks.values().chain(self.containers.values()).flat_map(|track| &track.steps) {
            if let Err(index) = numbers.binary_search(&(step / ROW_STEPS)) {
                numbers.insert(index, step / ROW_STEPS);
            }
        }
        numbers
    }

    /// Adds the means that `other` has for these rows.
    pub(crate) fn merge(&mut self, other: &Self, rows: &RangeInclusive<u32>) {
        for kind in TrackKind::ALL {
            for (name, track) in other.tracks(kind) {
                let first = track.steps.partition_point(|(step, _)| step / ROW_STEPS < *rows.start());
                let steps = track.steps.iter().skip(first).take_while(|(step, _)| step / ROW_STEPS <= *rows.end());
                let mut steps = steps.peekable();
                if steps.peek().is_some() {
                    let merged = self.tracks_mut(kind).entry(name.clone()).or_default();
                    steps.for_each(|(step, codes)| merged.set(*step, *codes));
                }
            }
        }
    }

    /// Adds the means of a stored row. A damaged line is skipped.
    pub(crate) fn read_row(&mut self, number: u32, row: &[u8]) {
        for line in row.split_inclusive(|byte| *byte == b'\n') {
            self.read_line(number, line);
        }
    }

    fn read_line(&mut self, row_number: u32, line: &[u8]) -> Option<()> {
        let (letter, rest) = line.strip_suffix(b"\n")?.split_first()?;
        let kind = TrackKind::ALL.into_iter().find(|kind| kind.letter_and_width().0 == *letter)?;
        let step_bytes = 2 * kind.letter_and_width().1;
        let (digits, name) = rest.split_at_checked(ROW_STEPS as usize * step_bytes)?;
        let name = str::from_utf8(name).ok().filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()))?;
        let first = row_number.checked_mul(ROW_STEPS)?;
        let steps = first..first.checked_add(ROW_STEPS)?;
        digits.iter().all(|digit| (b'0'..b'0' + 64).contains(digit)).then_some(())?;
        let track = self.tracks_mut(kind).entry(name.into()).or_default();
        track.steps.reserve(ROW_STEPS as usize);
        for (step, digits) in steps.zip(digits.chunks_exact(step_bytes)) {
            let mut codes = [UNKNOWN; 2];
            for (code, [high, low]) in codes.iter_mut().zip(digits.as_chunks::<2>().0) {
                *code = u16::from(high - b'0') * 64 + u16::from(low - b'0');
            }
            track.set(step, codes);
        }
        Some(())
    }

    /// Writes means that all belong to one row, with as many names as fit.
    pub(crate) fn to_row(&self) -> Vec<u8> {
        let mut row = Vec::new();
        for kind in TrackKind::ALL {
            let (letter, width) = kind.letter_and_width();
            let length = ROW_STEPS as usize * 2 * width;
            let most = if kind == TrackKind::Disk { DISKS_CHARTED_MAX } else { usize::MAX };
            for (name, track) in self.ranked(kind).into_iter().take(most) {
                if row.len() + length + name.len() + 2 > NAMED_ROW_MAX {
                    break;
                }
                let mut digits = vec![[b'0'; 2]; length / 2];
                for (step, codes) in &track.steps {
                    let place = digits.iter_mut().skip((step % ROW_STEPS) as usize * width).take(width);
                    for (pair, code) in place.zip(codes) {
                        *pair = [code / 64, code % 64].map(|digit| b'0' + u8::try_from(digit).unwrap_or(0));
                    }
                }
                row.push(letter);
                row.extend_from_slice(digits.as_flattened());
                row.extend_from_slice(name.as_bytes());
                row.push(b'\n');
            }
        }
        row
    }

    /// Sorts the names by their share of all that was used over the time, of CPU or of memory, whichever is larger. So
    /// a container that runs for a minute displaces one that runs all day only if it has used more.
    fn ranked(&self, kind: TrackKind) -> Vec<(&str, &Track)> {
        let tracks = self.tracks(kind).iter().filter(|(_, track)| !track.steps.is_empty());
        let mut ranked: Vec<_> = tracks.map(|(name, track)| (track.totals(), &**name, track)).collect();
        let all = ranked.iter().fold([1.0; 2], |[first, second], ([one, other], ..)| [first + one, second + other]);
        let share = |[first, second]: [f64; 2]| f64::max(first / all[0], second / all[1]);
        ranked.sort_by(|(one, ..), (other, ..)| share(*other).total_cmp(&share(*one)));
        ranked.into_iter().map(|(_, name, track)| (name, track)).collect()
    }

    /// Averages the means of `span` into steps: the disks by mount point, and the busiest containers first.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a code stands for at most 1.3 TB")]
    pub(crate) fn into_views(
        mut self,
        span: &RangeInclusive<u64>,
        step_secs: u64,
    ) -> (List<DiskHistory, DISKS_CHARTED_MAX>, Counted<ContainerHistory, CONTAINERS_LISTED_MAX>) {
        for track in self.disks.values_mut().chain(self.containers.values_mut()) {
            track.steps.retain(|(step, _)| span.contains(&(u64::from(*step) * STEP)));
        }
        let percent = |tenths: f64| (tenths * 10.0).round() / 100.0;
        let mut disks = self.ranked(TrackKind::Disk);
        disks.truncate(DISKS_CHARTED_MAX);
        disks.sort_by_key(|(mount, _)| *mount);
        let disks = disks.into_iter().filter_map(|(mount, track)| {
            let points = track.downsample(*span.start(), step_secs);
            let points = points.filter_map(|(at, [used, _])| Some(DiskPoint { at, used_percent: percent(used?) }));
            Some(DiskHistory { mount: Text::from_str_lossy(mount)?, points: points.collect() })
        });
        let containers = self.ranked(TrackKind::Container);
        let first = containers.iter().filter_map(|(name, track)| {
            let points = track.downsample(*span.start(), step_secs).map(|(at, [cpu, memory])| ContainerPoint {
                at,
                cpu_percent: cpu.map(percent),
                memory_bytes: memory.map(|units| (units * MEMORY_UNIT) as u64),
            });
            Some(ContainerHistory { name: Text::from_str_lossy(name)?, points: points.collect() })
        });
        (disks.collect(), Counted { count: containers.len().try_into().unwrap_or(u32::MAX), first: first.collect() })
    }
}

#[cfg(test)]
mod tests;
