//! The measured figures, each printed with its goal as soon as it is known.

use std::fmt;
use std::time::Duration;

/// The figures of one group.
#[derive(Default)]
pub(crate) struct Figures {
    /// The group that is running.
    pub(crate) group: &'static str,
    pub(crate) rows: Vec<Figure>,
    /// Why parts could not be measured on this machine.
    pub(crate) skipped: Vec<String>,
}

pub(crate) struct Figure {
    pub(crate) group: &'static str,
    pub(crate) name: String,
    pub(crate) value: f64,
    pub(crate) unit: &'static str,
    pub(crate) goal: Goal,
}

#[derive(Clone, Copy)]
pub(crate) enum Goal {
    AtMost(f64),
    AtLeast(f64),
    Exactly(f64),
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(bound) => write!(f, "at most {bound}"),
            Self::AtLeast(bound) => write!(f, "at least {bound}"),
            Self::Exactly(bound) => write!(f, "{bound}"),
        }
    }
}

impl Figure {
    pub(crate) fn meets_goal(&self) -> bool {
        match self.goal {
            Goal::AtMost(bound) => self.value <= bound,
            Goal::AtLeast(bound) => self.value >= bound,
            Goal::Exactly(bound) => (self.value - bound).abs() < 1e-9,
        }
    }

    /// The value with about three digits, and a count without decimals.
    pub(crate) fn rounded_value(&self) -> String {
        let decimals = match self.value.abs() {
            value if value >= 100.0 || value.fract() == 0.0 => 0,
            10.0.. => 1,
            0.1.. => 2,
            _ => 3,
        };
        format!("{:.decimals$}", self.value)
    }
}

impl Figures {
    /// Records and prints one figure.
    pub(crate) fn add(&mut self, name: &str, value: f64, unit: &'static str, goal: Goal) {
        let figure = Figure { group: self.group, name: name.to_owned(), value, unit, goal };
        let verdict = if figure.meets_goal() { "ok" } else { "MISS" };
        let Figure { group, name, unit, .. } = &figure;
        println!("{group:<10} {name:<64} {:>7} {unit:<5} {verdict:<4} (goal: {goal})", figure.rounded_value());
        self.rows.push(figure);
    }

    /// Records the median and the 99th percentile of an order's delay.
    pub(crate) fn add_latency(&mut self, name: &str, [median, p99]: [f64; 2]) {
        self.add(&format!("{name}, median"), median, "ms", Goal::AtMost(150.0));
        self.add(&format!("{name}, 99th percentile"), p99, "ms", Goal::AtMost(500.0));
    }

    /// Prints a note about the last figure.
    pub(crate) fn note(&self, text: &str) {
        println!("{:<12} {text}", "");
    }

    /// Records that this machine cannot measure `what`.
    pub(crate) fn skip(&mut self, what: &str, reason: impl fmt::Display) {
        let text = format!("cannot measure {what}: {reason}");
        self.note(&text);
        self.skipped.push(text);
    }
}

/// The median and the 99th percentile in milliseconds.
pub(crate) fn percentiles(mut times: Vec<Duration>) -> [f64; 2] {
    times.sort();
    [50, 99].map(|rank| times.get(times.len() * rank / 100).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3))
}
