//! The terminal's width and colors, and times as they fit on it.

use std::io::IsTerminal as _;

use lucia_daemon::clock;
use lucia_people::text::table::Screen;
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;

/// The width of a terminal that does not report one.
const DEFAULT_WIDTH: usize = 80;

/// Describes standard output. Color is used only on a terminal and without `NO_COLOR` (no-color.org).
pub(crate) fn stdout_screen() -> Screen {
    let terminal = std::io::stdout().is_terminal();
    let reported = terminal_size::terminal_size_of(std::io::stdout()).map(|(width, _)| usize::from(width.0));
    let columns = std::env::var_os("COLUMNS").and_then(|text| text.to_str()?.parse().ok());
    let no_color = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    Screen { width: choose_width(terminal, reported, columns), colour: terminal && !no_color, terminal }
}

/// Formats a time: relative where width matters, exact in a pipe and with `-o wide`.
pub(crate) fn format_time(screen: Screen, at: UnixTime) -> String {
    match clock::now() {
        _ if screen.width.is_none() => at.to_string(),
        now if at > now => format!("in {}", format_duration(at.since(now))),
        now => format!("{} ago", format_duration(now.since(at))),
    }
}

/// Returns the width of standard error if it is a terminal. Notes and prompts go there, and may be redirected to a
/// file.
pub(crate) fn stderr_width() -> Option<usize> {
    let terminal = std::io::stderr().is_terminal();
    let reported = terminal_size::terminal_size_of(std::io::stderr()).map(|(width, _)| usize::from(width.0));
    choose_width(terminal, reported, None)
}

/// Returns the terminal's reported width, else `COLUMNS` (as set by `watch`), else the default for a terminal, else
/// `None`.
fn choose_width(is_terminal: bool, reported_width: Option<usize>, columns_env: Option<usize>) -> Option<usize> {
    let some = |width: Option<usize>| width.filter(|width| *width > 0);
    some(reported_width.filter(|_| is_terminal))
        .or_else(|| some(columns_env))
        .or_else(|| is_terminal.then_some(DEFAULT_WIDTH))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_relative_on_screen_and_exact_in_pipes() {
        let (now, offset) = (clock::now(), std::time::Duration::from_secs(330));
        let screen = Screen { width: Some(80), ..Screen::PLAIN };
        assert_eq!(
            [format_time(screen, now.minus(offset)), format_time(screen, now.plus(offset))],
            ["5 min ago", "in 5 min"]
        );
        assert_eq!(format_time(Screen::PLAIN, now), now.to_string());
    }

    #[test]
    fn terminal_has_a_width_and_pipe_needs_columns() {
        for (terminal, reported, columns, want) in [
            (true, Some(120), None, Some(120)),
            (true, Some(120), Some(60), Some(120)),
            (true, Some(0), Some(100), Some(100)),
            (true, None, Some(100), Some(100)),
            (true, Some(0), Some(0), Some(80)),
            (true, None, None, Some(80)),
            (false, None, Some(100), Some(100)),
            (false, Some(120), None, None),
            (false, None, None, None),
        ] {
            assert_eq!(choose_width(terminal, reported, columns), want, "{terminal} {reported:?} {columns:?}");
        }
    }
}
