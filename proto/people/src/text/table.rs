//! Tables that fit the terminal, with control characters escaped.

use lucia_proto::base::text::escape;
use textwrap::core::display_width;

/// A column is never narrowed below this to make room for another. It fits a full time, and enough of an id to tell it
/// apart.
const NARROW: usize = 20;
/// A column up to this wide is useless when truncated, so it is shown in full or omitted.
const SHORT: usize = 10;
/// Other commands take the values of these columns, so they are shown in full or left out, unless wider than the screen.
const NEVER_CUT: [&str; 14] = [
    "ACCOUNT",
    "CODE",
    "CONTAINER",
    "CONTEXT",
    "FINGERPRINT",
    "HOSTNAME",
    "LABEL",
    "NAME",
    "NODE",
    "NODE ID",
    "ORDER",
    "OWNER",
    "STATUS",
    "UNIT",
];

/// The display that output goes to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Screen {
    /// The width in columns, from the terminal or `COLUMNS`.
    pub width: Option<usize>,
    /// Whether to use color.
    pub colour: bool,
    /// Whether it is a terminal, which can be redrawn.
    pub terminal: bool,
}

impl Screen {
    /// No limit on the width, and no color.
    pub const PLAIN: Self = Self { width: None, colour: false, terminal: false };
}

/// The meaning of a cell, which determines its color.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    /// No color.
    Plain,
    /// Green.
    Good,
    /// Yellow.
    Attention,
    /// Red.
    Bad,
}

/// The cells of a row, not yet escaped.
pub type PrintedRow = Vec<(String, Tone)>;

/// Returns a cell without color.
pub fn plain_cell(text: impl ToString) -> (String, Tone) {
    (text.to_string(), Tone::Plain)
}

/// Like [`plain_cell`], with a placeholder for a missing value.
pub fn plain_cell_or(text: Option<impl ToString>, placeholder: &str) -> (String, Tone) {
    text.map_or_else(|| plain_cell(placeholder), plain_cell)
}

/// Colors text if color is enabled. The text must already be escaped.
pub fn colorize(text: &str, tone: Tone, screen: Screen) -> String {
    let code = match tone {
        Tone::Plain => return text.to_owned(),
        Tone::Good => "32",
        Tone::Attention => "33",
        Tone::Bad => "31",
    };
    if screen.colour { format!("\u{1b}[{code}m{text}\u{1b}[0m") } else { text.to_owned() }
}

/// Printed once below a table whose columns do not all fit.
pub const OMITTED_NOTICE: &str = "More with -o wide.\n";

/// Formats a table with a heading. On a narrow terminal, empty columns are dropped first. Then the widest ones are
/// truncated with an ellipsis. Finally the last ones are cut, or omitted with a notice if nothing of them would remain.
pub fn render_table(heading: &[&str], rows: &[PrintedRow], screen: Screen) -> String {
    let mut streaming = StreamingTable::new(heading);
    let mut out = streaming.format_heading(rows, screen);
    rows.iter().for_each(|row| out.push_str(&streaming.format_row(row, screen)));
    if streaming.has_omitted && screen.width.is_some_and(|width| width > OMITTED_NOTICE.len()) {
        out.push_str(OMITTED_NOTICE);
    }
    out
}

/// Like [`render_table`], with a message in place of an empty table.
pub fn render_table_or_message(
    heading: &[&str],
    rows: impl IntoIterator<Item = PrintedRow>,
    empty_message: &str,
    screen: Screen,
) -> String {
    let rows: Vec<PrintedRow> = rows.into_iter().collect();
    if rows.is_empty() { format!("{empty_message}\n") } else { render_table(heading, &rows, screen) }
}

/// A table that is printed in parts. Its columns only grow. Cells beyond the heading are not shown.
#[derive(Debug)]
pub struct StreamingTable {
    heading: PrintedRow,
    /// Whether the heading was printed.
    pub begun: bool,
    widths: Vec<usize>,
    /// Empty columns that are dropped to make room for the others.
    empty: Vec<bool>,
    /// Whether an omitted column has content.
    pub has_omitted: bool,
}

impl StreamingTable {
    /// Starts a table with this heading.
    pub fn new(heading: &[&str]) -> Self {
        let widths = heading.iter().map(|title| display_width(title)).collect();
        let heading: PrintedRow = heading.iter().map(plain_cell).collect();
        Self { widths, empty: vec![false; heading.len()], heading, begun: false, has_omitted: false }
    }

    /// Formats these rows, each with the text below it. The heading precedes the first row.
    pub fn format_rows(&mut self, rows: &[(PrintedRow, String)], screen: Screen) -> String {
        let cells: Vec<PrintedRow> = rows.iter().map(|(row, _)| row.clone()).collect();
        let mut out = if self.begun || rows.is_empty() { String::new() } else { self.format_heading(&cells, screen) };
        self.begun |= !rows.is_empty();
        self.widen_columns(&cells);
        rows.iter().for_each(|(row, under)| out.extend([self.format_row(row, screen), under.clone()]));
        out
    }

    fn widen_columns(&mut self, rows: &[PrintedRow]) {
        for row in rows {
            for (width, (text, _)) in self.widths.iter_mut().zip(row) {
                *width = (*width).max(display_width(&escape(text)));
            }
        }
    }

    /// Formats the heading, sized to fit these rows.
    fn format_heading(&mut self, rows: &[PrintedRow], screen: Screen) -> String {
        self.widen_columns(rows);
        if screen.width.is_some_and(|all| excess_width(self.widths.iter().copied(), all) > 0) && !rows.is_empty() {
            for (at, empty) in self.empty.iter_mut().enumerate() {
                *empty = rows.iter().all(|row| row.get(at).is_none_or(is_blank_cell));
            }
        }
        self.render_row_noting_omission(&self.heading, screen).0
    }

    fn format_row(&mut self, row: &[(String, Tone)], screen: Screen) -> String {
        let (out, lost) = self.render_row_noting_omission(row, screen);
        self.has_omitted |= lost;
        out
    }

    /// Formats a row, and returns whether any of it was omitted.
    fn render_row_noting_omission(&self, row: &[(String, Tone)], screen: Screen) -> (String, bool) {
        let columns = || row.iter().zip(&self.widths).zip(&self.heading).zip(&self.empty);
        let staying = columns().filter(|(_, empty)| !**empty).map(|((((text, tone), width), (title, _)), _)| {
            let can_fit = screen.width.is_none_or(|all| *width <= all);
            let is_whole = *width <= SHORT || (can_fit && NEVER_CUT.contains(&title.as_str()));
            ((escape(text), *tone), ColumnFit { width: *width, is_whole })
        });
        let (cells, fits): (PrintedRow, _) = staying.unzip();
        let (out, drawn) = format_line(&cells, &fit_columns(fits, screen.width.unwrap_or(usize::MAX)), screen);
        let gone = columns().filter(|(_, empty)| **empty).map(|(((cell, _), _), _)| cell);
        (out + "\n", !cells.iter().skip(drawn).chain(gone).all(is_blank_cell))
    }
}

fn is_blank_cell((text, _): &(String, Tone)) -> bool {
    matches!(text.as_str(), "" | "-")
}

struct ColumnFit {
    width: usize,
    is_whole: bool,
}

fn excess_width(widths: impl Iterator<Item = usize>, max_width: usize) -> usize {
    widths.map(|width| width + 2).sum::<usize>().saturating_sub(2).saturating_sub(max_width)
}

/// Narrows the widest columns that may be truncated, until the table fits or no wide column is left.
fn fit_columns(mut fits: Vec<ColumnFit>, max_width: usize) -> Vec<ColumnFit> {
    for _ in 0..excess_width(fits.iter().map(|fit| fit.width), max_width) {
        let wide = fits.iter_mut().filter(|fit| !fit.is_whole && fit.width > NARROW);
        let Some(widest) = wide.max_by_key(|fit| fit.width) else { break };
        widest.width -= 1;
    }
    fits
}

/// Formats a line, and returns how many cells fit.
fn format_line(row: &[(String, Tone)], fits: &[ColumnFit], screen: Screen) -> (String, usize) {
    let mut out = String::new();
    let (mut used, mut drawn) = (0, 0);
    for (at, ((text, tone), ColumnFit { width, is_whole })) in row.iter().zip(fits).enumerate() {
        let gap = if at == 0 { 0 } else { 2 };
        let room = screen.width.map_or(usize::MAX, |all| all.saturating_sub(used + gap));
        if room < 3 || (room < *width && *is_whole) {
            break;
        }
        let padded = room.min(*width);
        let text = truncated(text, padded);
        out.extend([" ".repeat(gap), colorize(&text, *tone, screen), " ".repeat(padded - display_width(&text))]);
        used += gap + padded;
        drawn += 1;
    }
    (out.trim_end().to_owned(), drawn)
}

fn truncated(text: &str, max_width: usize) -> String {
    if display_width(text) <= max_width {
        return text.to_owned();
    }
    let mut out = text.to_owned();
    while display_width(&out) >= max_width && out.pop().is_some() {}
    out + "…"
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIPE: Screen = Screen::PLAIN;

    fn row(cells: &[&str]) -> Vec<(String, Tone)> {
        cells.iter().map(|cell| ((*cell).to_owned(), Tone::Plain)).collect()
    }

    #[test]
    fn a_table_fits_the_terminal() {
        let rows = [row(&["web-1", "Online", "10.0.0.5"]), row(&["a", "Stale", "2001:db8::1"])];
        let heading = ["HOSTNAME", "STATE", "ADDRESS"];
        assert_eq!(
            render_table(&heading, &rows, PIPE),
            "HOSTNAME  STATE   ADDRESS\nweb-1     Online  10.0.0.5\na         Stale   2001:db8::1\n"
        );
        for width in 1..40 {
            let text = render_table(&heading, &rows, Screen { width: Some(width), colour: false, terminal: false });
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}: {text}");
        }
        let narrow = render_table(&heading, &rows, Screen { width: Some(22), colour: false, terminal: false });
        assert_eq!(narrow, "HOSTNAME  STATE   ADD…\nweb-1     Online  10.…\na         Stale   200…\n");
    }

    #[test]
    fn widest_column_is_truncated_first_and_never_wraps() {
        let (key, id) = ("f".repeat(64), "0".repeat(32));
        let rows = [row(&["alice", "2026-11-30T20:00:00Z", &key, &id])];
        let heading = ["NAME", "SINCE", "SHA-256", "ABOUT"];
        let at = |width| render_table(&heading, &rows, Screen { width, ..PIPE });
        assert!(at(None).contains(&key) && at(None).contains(&id));
        for width in 1..140 {
            let text = at(Some(width));
            assert!(text.lines().all(|line| line.chars().count() <= width), "{width}: {text}");
        }
        for (width, own, owner) in [(127, 64, 32), (120, 57, 32), (100, 37, 32), (80, 25, 24)] {
            let text = at(Some(width));
            let cells: Vec<usize> = text.lines().nth(1).unwrap().split("  ").map(|cell| cell.chars().count()).collect();
            assert_eq!(cells, [5, 20, own, owner], "{width}: {text}");
        }
        let narrow = at(Some(60));
        assert!(narrow.contains("2026-11-30T20:00:00Z"), "{narrow}");
    }

    #[test]
    fn values_that_other_commands_take_are_never_cut() {
        let (name, code) = ("a-rather-long-hostname-in-rack-seven", "1a2b-3c4d-5e6f");
        let rows = [row(&[name, &"x".repeat(40), code])];
        let at = |width| render_table(&["HOSTNAME", "STATE", "CODE"], &rows, Screen { width: Some(width), ..PIPE });
        assert!(at(80).contains(name) && at(80).contains(code), "{}", at(80));
        assert!(at(30).contains("a-rather"), "{}", at(30));
        for text in (name.len()..100).map(at) {
            assert_eq!(text.contains("a-r"), text.contains(name), "{text}");
            assert_eq!(text.contains("1a"), text.contains(code), "{text}");
        }
    }

    #[test]
    fn empty_columns_are_dropped_first_and_omissions_noted() {
        let heading = ["HOSTNAME", "TEMPERATURE", "STORAGE FREE"];
        let rows = [row(&["web-1", "-", "14.9 GiB of 20.0 GiB"]), row(&["a", "", "1.0 GiB of 20.0 GiB"])];
        let at = |rows: &[PrintedRow], width| render_table(&heading, rows, Screen { width: Some(width), ..PIPE });
        assert!(at(&rows, 80).contains("TEMPERATURE"));
        let narrow = at(&rows, 32);
        assert!(!narrow.contains("TEMP") && narrow.contains("14.9 GiB of 20.0 GiB"), "{narrow}");
        assert!(!narrow.contains(OMITTED_NOTICE), "{narrow}");
        let rows = [row(&["a-node-with-a-long-name", "55.0 °C of most", "14.9 GiB of 20.0 GiB"])];
        let text = at(&rows, 38);
        assert!(!text.contains("14.9") && text.ends_with(OMITTED_NOTICE), "{text}");
        assert_eq!(text.matches(OMITTED_NOTICE).count(), 1);
        // A short column is omitted rather than truncated.
        let rows = [row(&["a-node-with-a-name", "1 h 0 min"])];
        assert_eq!(
            render_table(&["A", "AGE"], &rows, Screen { width: Some(24), ..PIPE }),
            format!("A\na-node-with-a-name\n{OMITTED_NOTICE}")
        );
        // Later content in a dropped column is reported as omitted.
        let mut list = StreamingTable::new(&["A", "B"]);
        let narrow = Screen { width: Some(5), ..PIPE };
        assert_eq!(list.format_heading(&[row(&["12345", ""])], narrow), "A\n");
        assert_eq!((list.format_row(&row(&["12345", ""]), narrow).as_str(), list.has_omitted), ("12345\n", false));
        assert_eq!((list.format_row(&row(&["12345", "b"]), narrow).as_str(), list.has_omitted), ("12345\n", true));
    }

    #[test]
    fn control_characters_in_cells_are_escaped() {
        let rows = [row(&["\u{1b}[31mred\u{1b}[0m", "line\nbreak"])];
        for colour in [false, true] {
            let text = render_table(&["A", "B"], &rows, Screen { width: None, colour, terminal: false });
            assert!(!text.contains('\u{1b}'), "{text:?}");
            assert_eq!(text.lines().count(), 2, "{text:?}");
        }
        let rows = [vec![("\u{1b}[2J".to_owned(), Tone::Bad)]];
        let text = render_table(&["A"], &rows, Screen { width: None, colour: true, terminal: false });
        assert_eq!(text, "A\n\u{1b}[31m\\u{1b}[2J\u{1b}[0m\n");
    }
}
