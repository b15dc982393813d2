//! The table that is printed: name, value, goal, ok or MISS.

use std::process::ExitCode;
use std::time::Duration;

/// Every figure measured so far.
#[derive(Default)]
pub(crate) struct Figures {
    missed: usize,
    printed: usize,
}

/// Which side of the goal is good.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    /// At most this.
    AtMost(f64),
    /// At least this.
    AtLeast(f64),
    /// Exactly this.
    Exactly(f64),
}

impl Figures {
    /// Prints one figure.
    pub(crate) fn add(&mut self, name: &str, value: f64, unit: &str, goal: Goal) {
        let (sign, bound, good) = match goal {
            Goal::AtMost(bound) => ("<=", bound, value <= bound),
            Goal::AtLeast(bound) => (">=", bound, value >= bound),
            Goal::Exactly(bound) => ("=", bound, (value - bound).abs() < 1e-9),
        };
        self.printed += 1;
        self.missed += usize::from(!good);
        let verdict = if good { "ok" } else { "MISS" };
        println!("{name:<58} {value:>10.2} {unit:<8} goal {sign} {bound:<8} {verdict}");
    }

    /// Prints the median and the 99th percentile of an order's delay.
    pub(crate) fn add_latency(&mut self, name: &str, [median, p99]: [f64; 2]) {
        self.add(&format!("{name}, median"), median, "ms", Goal::AtMost(150.0));
        self.add(&format!("{name}, p99"), p99, "ms", Goal::AtMost(500.0));
    }

    /// Prints a note about a figure.
    pub(crate) fn note(&self, text: &str) {
        println!("  {text}");
    }

    /// Prints the last line. A miss does not fail the run: BENCHMARKS.md explains it.
    pub(crate) fn finish(&self) -> ExitCode {
        println!("bench: {} figures, {} missed", self.printed, self.missed);
        if self.printed == 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}

/// The median and the 99th percentile in milliseconds.
pub(crate) fn percentiles(mut times: Vec<Duration>) -> [f64; 2] {
    times.sort();
    [50, 99].map(|rank| times.get(times.len() * rank / 100).map_or(f64::NAN, |time| time.as_secs_f64() * 1e3))
}
