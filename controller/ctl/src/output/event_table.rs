//! A streaming table of events: the heading once, then lines as they arrive.

use lucia_people::text::table::{OMITTED_NOTICE, PrintedRow, Screen, StreamingTable};
use lucia_proto::base::ids::NodeId;
use serde::Serialize;

use crate::output::names::DisplayNames;
use crate::output::spinner;
use crate::output::text::wrapped;
use crate::output::{to_json, write_stdout};
use crate::problem::Failure;
use crate::session::Session;

pub(crate) struct EventTable<'a> {
    session: &'a Session,
    follow: bool,
    table: StreamingTable,
    names: DisplayNames,
    omission_noted: bool,
}

impl<'a> EventTable<'a> {
    /// Creates an empty table. The `wide_only_columns` columns appear only in wide output.
    pub(crate) fn new(session: &'a Session, heading: &[&str], wide_only_columns: &[&str], follow: bool) -> Self {
        if follow {
            spinner::turn_off();
        }
        let table = StreamingTable::new(&[heading, if session.out.wide { wide_only_columns } else { &[] }].concat());
        Self { session, follow, table, names: DisplayNames::default(), omission_noted: false }
    }

    /// Prints `empty_message` if there were no lines, except in JSON mode.
    pub(crate) fn finish(self, empty_message: &str) -> Result<(), Failure> {
        if self.table.begun || self.session.out.json { Ok(()) } else { Ok(write_stdout(empty_message.as_bytes())?) }
    }

    /// Writes these lines. `node_ids` gives the nodes that a line is about, and `to_row` its cells and the text below them.
    pub(crate) async fn print_lines<'l, T: Serialize, I: Iterator<Item = &'l NodeId>>(
        &mut self,
        lines: &'l [T],
        node_ids: impl Fn(&'l T) -> I,
        to_row: impl Fn(&T, &DisplayNames, Screen) -> (PrintedRow, String),
    ) -> Result<(), Failure> {
        if self.session.out.json {
            return lines.iter().try_for_each(|line| Ok(write_stdout(format!("{}\n", to_json(line)?).as_bytes())?));
        }
        self.names.fetch_missing(&self.session.client, lines.iter().flat_map(node_ids), self.follow).await;
        // A relative time would go stale while following.
        let times = if self.follow { self.session.out.without_wrapping() } else { self.session.out }.screen;
        let rows: Vec<_> = lines.iter().map(|line| to_row(line, &self.names, times)).collect();
        let text = self.table.format_rows(&rows, self.session.out.screen);
        Ok(write_stdout(wrapped(&text, self.session.out.screen.width).as_bytes())?)
    }

    /// Notes, only once, that a column with content did not fit. Call this after catching up with the list.
    pub(crate) fn warn_omitted_columns_once(&mut self) -> Result<(), Failure> {
        if self.table.has_omitted && !std::mem::replace(&mut self.omission_noted, true) {
            write_stdout(OMITTED_NOTICE.as_bytes())?;
        }
        Ok(())
    }
}
