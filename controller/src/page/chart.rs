//! Usage charts, rendered on the server as SVG coordinates with a text alternative.

use std::fmt::Write as _;
use std::time::Duration;

use lucia_people::api::history::{HistoryPoint, HistoryView};
use lucia_people::api::host_api::Sample;
use lucia_people::text::usage_text::{CONTAINERS_CHARTED, ChartValues, SERIES, UsageUnit};
use lucia_proto::base::limits::{HEARTBEAT_FRESH, SAMPLES_AGE_MAX};
use lucia_proto::base::time::UnixTime;

use super::words::format_time_ago;

/// Width and height of the drawing, in its own units.
const WIDTH: f64 = 300.0;
const HEIGHT: f64 = 60.0;
/// For sparklines: the horizontal step between points, and the lowest and highest position of a point.
const SPARK_STEP: i32 = 5;
const SPARK_LOW: i32 = 15;
const SPARK_SPAN: f64 = 14.0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Chart {
    /// Safe to display.
    pub(crate) name: String,
    pub(crate) is_of_container: bool,
    /// The newest value.
    pub(crate) now: String,
    /// When it was measured, for a node that has stopped reporting.
    pub(crate) old: Option<(UnixTime, String)>,
    /// The values at the top, middle and bottom of the drawing.
    pub(crate) value_ticks: [String; 3],
    /// The text alternative.
    pub(crate) words: String,
    /// The `x,y` of each point, with one line per stretch without gaps.
    pub(crate) lines: Vec<String>,
    /// The time from the left edge to the right.
    pub(crate) seconds: u64,
    /// For hovering: the age of each point in seconds, a space and its value, with semicolons between.
    pub(crate) values: String,
    /// The lowest, mean and highest value.
    pub(crate) range: Vec<(&'static str, String)>,
}

impl Chart {
    /// The times at the left edge, each quarter and the right edge.
    pub(super) fn time_ticks(&self, now: UnixTime) -> [UnixTime; 5] {
        [4, 3, 2, 1, 0].map(|quarters| now.minus(Duration::from_secs(self.seconds * quarters / 4)))
    }

    /// How `time.js` writes them.
    pub(super) const fn time_format(&self) -> &'static str {
        if self.seconds > 86_400 { "day" } else { "clock" }
    }

    /// The `x,y` of the dot at the end of the line. Without it, a new node's chart would look empty.
    pub(super) fn newest_point(&self) -> Option<&str> {
        self.lines.last()?.split_whitespace().next_back()
    }

    /// The polygon between a line and the bottom edge.
    pub(super) fn area_polygon_points(line_points: &str) -> String {
        let mut xs = line_points.split_whitespace().filter_map(|point| Some(point.split_once(',')?.0));
        let first = xs.next().unwrap_or("0");
        format!("{first},{HEIGHT} {line_points}{},{HEIGHT}", xs.next_back().unwrap_or(first))
    }
}

/// [`Chart::values`] and [`Chart::range`] of at least one value.
fn format_values_and_min_avg_max(
    values: &[(UnixTime, f64)],
    now: UnixTime,
    format_value: impl Fn(f64) -> String,
) -> (String, Vec<(&'static str, String)>) {
    let each: Vec<_> =
        values.iter().map(|(at, value)| format!("{} {}", now.since(*at).as_secs(), format_value(*value))).collect();
    let all = || values.iter().map(|(_, value)| *value);
    let (sum, count) = all().fold((0.0, 0.0), |(sum, count), value| (sum + value, count + 1.0));
    let (low, high) = (all().fold(f64::INFINITY, f64::min), all().fold(f64::NEG_INFINITY, f64::max));
    (each.join(";"), vec![("min", format_value(low)), ("avg", format_value(sum / count)), ("max", format_value(high))])
}

/// Samples further apart than this mean missed heartbeats, so no line connects them.
const GAP: Duration = Duration::from_secs(90);
/// The same after a mean, which stands for the five minutes that follow it.
const MEAN_GAP: Duration = GAP.saturating_add(Duration::from_secs(300));

/// Returns the path of a load sparkline. It uses relative integer coordinates, since a list holds hundreds. The top is
/// the highest load, and at least 1.
pub(super) fn sparkline_path(loads: &[Option<f64>]) -> String {
    let top = loads.iter().flatten().fold(1.0_f64, |top, load| top.max(*load));
    let mut path = String::new();
    let (mut x, mut last) = (0, None);
    for load in loads {
        let y = load.map(|load| SPARK_LOW - round_to_i32((load / top).clamp(0.0, 1.0) * SPARK_SPAN));
        match (last, y) {
            (_, None) => {}
            // An isolated point is drawn as a dot.
            (None, Some(y)) => _ = write!(path, "M{x} {y}h0"),
            (Some(before), Some(y)) => _ = write!(path, "l{SPARK_STEP} {}", y - before),
        }
        (x, last) = (x + SPARK_STEP, y);
    }
    path.replace(" -", "-")
}

#[expect(clippy::cast_possible_truncation, reason = "rounded on purpose, to a small number")]
fn round_to_i32(value: f64) -> i32 {
    value.round() as i32
}

/// One charted quantity of a sample.
struct Measure {
    name: &'static str,
    unit: UsageUnit,
    /// The top of the chart, or `None` to use the highest value.
    top: Option<f64>,
    value_of: fn(&Sample) -> Option<f64>,
}

const MEASURES: &[Measure] = &[
    Measure { name: "CPU", unit: UsageUnit::Percent, top: Some(100.0), value_of: |sample| sample.cpu_percent },
    Measure { name: "Load", unit: UsageUnit::Load, top: None, value_of: |sample| sample.load_average },
    Measure {
        name: "Memory",
        unit: UsageUnit::Percent,
        top: Some(100.0),
        value_of: |sample| used_percent(Some(sample.memory_total_bytes), Some(sample.memory_available_bytes)),
    },
    Measure {
        name: "Fullest disk",
        unit: UsageUnit::Percent,
        top: Some(100.0),
        value_of: |sample| sample.fullest_disk_percent,
    },
    Measure {
        name: "Root disk",
        unit: UsageUnit::Percent,
        top: Some(100.0),
        value_of: |sample| used_percent(sample.storage_total_bytes, sample.storage_available_bytes),
    },
    Measure { name: "Swap", unit: UsageUnit::Percent, top: Some(100.0), value_of: |sample| sample.swap_percent },
    Measure {
        name: "Temperature",
        unit: UsageUnit::Celsius,
        top: Some(100.0),
        value_of: |sample| sample.cpu_temperature_celsius,
    },
    Measure { name: "GPU", unit: UsageUnit::Percent, top: Some(100.0), value_of: |sample| sample.gpu_percent },
    Measure {
        name: "GPU temperature",
        unit: UsageUnit::Celsius,
        top: Some(100.0),
        value_of: |sample| sample.gpu_temperature_celsius,
    },
];

#[expect(clippy::cast_precision_loss, reason = "a share of a hundred is drawn")]
fn used_percent(total: Option<u64>, available: Option<u64>) -> Option<f64> {
    let (total, available) = (total?, available?);
    (total > 0).then(|| total.saturating_sub(available) as f64 * 100.0 / total as f64)
}

/// A chart of each thing that was measured. `earlier` has the five-minute means from before the controller started.
pub(crate) fn recent_sample_charts(earlier: &[HistoryPoint], samples: &[Sample], now: UnixTime) -> Vec<Chart> {
    MEASURES.iter().filter_map(|measure| chart_for_measure(measure, earlier, samples, now)).collect()
}

fn chart_for_measure(measure: &Measure, earlier: &[HistoryPoint], samples: &[Sample], now: UnixTime) -> Option<Chart> {
    let series = SERIES.iter().find(|series| series.name == measure.name);
    let earlier = earlier.iter().filter(|mean| samples.first().is_none_or(|first| mean.at < first.at));
    // Each point has its time, its value, and how long it may be until the next.
    let means = earlier.map(|mean| (mean.at, series.and_then(|series| (series.value)(mean)), MEAN_GAP));
    let points: Vec<_> = means.chain(samples.iter().map(|it| (it.at, (measure.value_of)(it), GAP))).collect();
    let timed: Vec<_> = points.iter().filter_map(|(at, value, _)| Some((*at, (*value)?))).collect();
    let values = || timed.iter().map(|(_, value)| *value);
    let &(measured, last) = timed.last()?;
    let old = (now.since(measured) >= HEARTBEAT_FRESH).then(|| (measured, format_time_ago(now, measured)));
    let (low, high) = values().fold((last, last), |(low, high), value| (low.min(value), high.max(value)));
    let top = measure.top.unwrap_or(high).max(1.0).ceil();
    let mut lines = Vec::new();
    let mut line = String::new();
    let mut due: Option<UnixTime> = None;
    for &(at, value, gap) in &points {
        if due.replace(at.plus(gap)).is_some_and(|due| at > due) && !line.is_empty() {
            lines.push(std::mem::take(&mut line));
        }
        match value {
            Some(value) => line.push_str(&svg_point(at, now, value / top)),
            None if line.is_empty() => {}
            None => lines.push(std::mem::take(&mut line)),
        }
    }
    if !line.is_empty() {
        lines.push(line);
    }
    // An isolated point is drawn as a line to itself.
    for line in lines.iter_mut().filter(|line| line.matches(',').count() == 1) {
        *line = line.repeat(2);
    }
    let unit = match measure.unit {
        UsageUnit::Percent | UsageUnit::Share => " %",
        UsageUnit::Celsius => " °C",
        UsageUnit::Load | UsageUnit::Rate | UsageUnit::Bytes => "",
    };
    let when = old.as_ref().map_or("now", |(_, ago)| ago.as_str());
    let words =
        format!("{}: {when} {last:.1}{unit}, between {low:.1} and {high:.1}{unit} in the last hour", measure.name);
    let in_words = |value: f64| measure.unit.format_value(value);
    let (values, range) = format_values_and_min_avg_max(&timed, now, in_words);
    let (now, value_ticks, seconds) = (in_words(last), [top, top / 2.0, 0.0].map(in_words), SAMPLES_AGE_MAX.as_secs());
    Some(Chart {
        name: measure.name.to_owned(),
        is_of_container: false,
        now,
        old,
        value_ticks,
        words,
        lines,
        seconds,
        values,
        range,
    })
}

/// A chart of each thing that was measured in the last `days`, with those of containers last.
pub(super) fn history_charts(view: &HistoryView, days: u16) -> Vec<Chart> {
    charts_of_means(view, u64::from(days) * 86_400)
}

/// The charts of the last hour for which samples have no values.
pub(super) fn further_hour_charts(view: &HistoryView) -> Vec<Chart> {
    let mut charts = charts_of_means(view, SAMPLES_AGE_MAX.as_secs());
    charts.retain(|chart| MEASURES.iter().all(|measure| measure.name != chart.name));
    charts
}

fn charts_of_means(view: &HistoryView, seconds: u64) -> Vec<Chart> {
    let chart = |ChartValues { name, unit, values }, is_of_container| {
        let peak = values.iter().map(|(_, value)| *value).reduce(f64::max)?;
        let (top, last) = (unit.chart_max(peak).ceil(), unit.format_value(values.last()?.1));
        let point = |&(at, value): &(UnixTime, f64)| {
            let age = view.server_time.since(at).as_secs_f64() / Duration::from_secs(seconds).as_secs_f64();
            format!("{:.1},{:.1} ", WIDTH * (1.0 - age.min(1.0)), HEIGHT * (1.0 - (value / top).max(0.0)))
        };
        let stretches = values.chunk_by(|before, next| next.0.since(before.0).as_secs() <= view.step_seconds);
        // The last point is repeated, so that a single one is visible.
        let lines = stretches.map(|stretch| stretch.iter().chain(stretch.last()).map(point).collect()).collect();
        let words = format!("{name}: peak {}, last {last}", unit.format_value(peak));
        // The newest point is a mean that may be days old, so the headline is the average.
        let (values, range) =
            format_values_and_min_avg_max(&values, view.server_time, |value| unit.format_value(value));
        let (mean, range): (Vec<_>, _) = range.into_iter().partition(|(name, _)| *name == "avg");
        let now = format!("avg {}", mean.first()?.1);
        let value_ticks = [top, top / 2.0, 0.0].map(|value| unit.format_value(value));
        Some(Chart { name, is_of_container, now, old: None, value_ticks, words, lines, seconds, values, range })
    };
    let of_node = ChartValues::for_node(view).into_iter().filter_map(|values| chart(values, false));
    let of_containers = ChartValues::for_containers(view, CONTAINERS_CHARTED).into_iter();
    of_node.chain(of_containers.filter_map(|values| chart(values, true))).collect()
}

#[expect(clippy::cast_precision_loss, reason = "seconds of an hour are drawn")]
fn svg_point(at: UnixTime, now: UnixTime, height_fraction: f64) -> String {
    let age = now.since(at).as_secs() as f64 / SAMPLES_AGE_MAX.as_secs() as f64;
    format!("{:.1},{:.1} ", WIDTH * (1.0 - age.clamp(0.0, 1.0)), HEIGHT * (1.0 - height_fraction.clamp(0.0, 1.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at: u64, load: Option<f64>) -> Sample {
        Sample {
            at: UnixTime::from_secs(at),
            load_average: load,
            cpu_percent: None,
            cpu_temperature_celsius: None,
            gpu_percent: None,
            gpu_temperature_celsius: None,
            memory_total_bytes: 100,
            memory_available_bytes: 25,
            storage_total_bytes: None,
            storage_available_bytes: None,
            fullest_disk_percent: None,
            swap_percent: None,
        }
    }

    #[test]
    fn sparkline_shows_gaps() {
        assert_eq!(sparkline_path(&[None, None]), "");
        assert_eq!(sparkline_path(&[Some(0.0), Some(0.5), Some(1.0)]), "M0 15h0l5-7l5-7");
        // Above 1 the maximum sets the scale, and a gap starts a new line.
        assert_eq!(sparkline_path(&[Some(4.0), None, Some(2.0), Some(2.0)]), "M0 1h0M10 8h0l5 0");
    }

    #[test]
    fn hour_chart_has_gaps_and_a_text_alternative() {
        let now = UnixTime::from_secs(10_000);
        assert_eq!(recent_sample_charts(&[], &[], now), []);
        let samples = [sample(6400, Some(2.0)), sample(8200, None), sample(9100, Some(4.0)), sample(10_000, Some(1.0))];
        let drawn = recent_sample_charts(&[], &samples, now);
        assert_eq!(drawn.iter().map(|chart| chart.name.as_str()).collect::<Vec<_>>(), ["Load", "Memory"]);
        // A missing value or a missed heartbeat ends a line.
        assert_eq!(drawn[0].lines, ["0.0,30.0 0.0,30.0 ", "225.0,0.0 225.0,0.0 ", "300.0,45.0 300.0,45.0 "]);
        assert_eq!(drawn[0].newest_point(), Some("300.0,45.0"));
        let near = [sample(9910, Some(4.0)), sample(10_000, Some(1.0))];
        assert_eq!(recent_sample_charts(&[], &near, now)[0].lines, ["292.5,0.0 300.0,45.0 "]);
        assert!(["Load", "now 1.0", "4.0"].iter().all(|word| drawn[0].words.contains(word)), "{}", drawn[0].words);
        assert_eq!((drawn[1].now.as_str(), drawn[1].lines.len()), ("75 %", 4));
        assert_eq!(drawn[0].old, None);
        assert_eq!(drawn[0].values, "3600 2.0;900 4.0;0 1.0");
        assert_eq!(drawn[0].range.iter().map(|(_, value)| value).collect::<Vec<_>>(), ["1.0", "2.3", "4.0"]);
        assert_eq!(Chart::area_polygon_points("1,5 2,6 3,7 "), "1,60 1,5 2,6 3,7 3,60");
    }

    #[test]
    fn stale_value_shows_its_age() {
        let at = UnixTime::from_secs(10_000);
        let old = |secs: u64| {
            recent_sample_charts(&[], &[sample(10_000, Some(2.0))], UnixTime::from_secs(10_000 + secs))[0].old.clone()
        };
        assert_eq!(old(119), None);
        assert_eq!(old(120), Some((at, "2 min ago".to_owned())));
    }
}
