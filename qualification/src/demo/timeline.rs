//! The timeline of the demo: when, who, what.

use std::cell::RefCell;
use std::io::{self, IsTerminal as _, Write};
use std::time::Instant;

/// The actor in a timeline entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Actor {
    /// The demo itself.
    Demo,
    /// The enrollment worker.
    Worker,
    /// The controller.
    Controller,
    /// The directory server.
    Directory,
    /// The operator of the controller's and the worker's host.
    Operator,
    /// The console of the machine while it runs the installer.
    Console,
    /// The installed node.
    Node,
    /// A user who logs in by SSH from her own computer.
    Person,
    /// Her browser.
    Browser,
}

impl Actor {
    const fn name(self) -> &'static str {
        match self {
            Self::Demo => "demo",
            Self::Worker => "worker",
            Self::Controller => "controller",
            Self::Directory => "directory",
            Self::Operator => "operator",
            Self::Console => "console",
            Self::Node => "node",
            Self::Person => "person",
            Self::Browser => "browser",
        }
    }

    /// Returns the terminal color code.
    const fn colour(self) -> &'static str {
        match self {
            Self::Demo => "1",
            Self::Worker => "35",
            Self::Controller => "34",
            Self::Directory => "31",
            Self::Operator => "33",
            Self::Console => "36",
            Self::Node => "32",
            Self::Person => "96",
            Self::Browser => "94",
        }
    }
}

/// Where the timeline is written.
pub struct Timeline {
    out: RefCell<Box<dyn Write>>,
    colours: bool,
    start: Instant,
}

impl Timeline {
    /// Writes to standard output, in color on a terminal unless `NO_COLOR` is set.
    pub fn stdout() -> Self {
        let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self::new(Box::new(io::stdout()), io::stdout().is_terminal() && !plain)
    }

    /// Writes to standard error without color, leaving standard output for a result.
    pub fn stderr() -> Self {
        Self::new(Box::new(io::stderr()), false)
    }

    fn new(out: Box<dyn Write>, colours: bool) -> Self {
        Self { out: RefCell::new(out), colours, start: now() }
    }

    /// Prints a timeline entry of one or more lines.
    pub fn print_entry(&self, who: Actor, text: &str) {
        let seconds = self.start.elapsed().as_secs_f64();
        for (number, line) in text.trim_end().lines().enumerate() {
            let head = if number == 0 { line_prefix(seconds, who, self.colours) } else { " ".repeat(PREFIX_WIDTH) };
            self.write(&format!("{}\n", format!("{head}{line}").trim_end()));
        }
    }

    /// Prints the demo's own text, without a timestamp.
    pub fn print_plain(&self, text: &str) {
        self.write(&format!("{}\n", text.trim_end()));
    }

    /// A closed pipe is not an error.
    fn write(&self, text: &str) {
        let mut out = self.out.borrow_mut();
        let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    }
}

/// The width of the time and name columns.
const PREFIX_WIDTH: usize = 22;
/// The width assumed if the terminal reports none.
const COLUMNS: usize = 100;

/// Returns the width left for a program's output. Programs are given this width and shorten their tables to fit.
pub(super) fn output_width() -> usize {
    let reported = terminal_size::terminal_size_of(io::stdout()).map(|(width, _)| usize::from(width.0));
    reported.filter(|width| *width > PREFIX_WIDTH * 2).unwrap_or(COLUMNS) - PREFIX_WIDTH
}

fn line_prefix(seconds: f64, who: Actor, colours: bool) -> String {
    let (time, name) = (format!("{seconds:6.1} s  "), who.name());
    if colours {
        format!("\x1b[2m{time}\x1b[0m\x1b[{}m{name:12}\x1b[0m", who.colour())
    } else {
        format!("{time}{name:12}")
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the one clock of this crate: seconds on the screen since the demo began"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_has_time_name_and_optional_color() {
        let plain = line_prefix(3.25, Actor::Controller, false);
        assert_eq!(plain, "   3.2 s  controller  ");
        assert_eq!(plain.len(), PREFIX_WIDTH);
        assert!(line_prefix(3.25, Actor::Controller, true).contains("\x1b[34mcontroller"));
    }
}
