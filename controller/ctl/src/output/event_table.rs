//! A streaming table of events: the heading once, then lines as they arrive.

use lucia_proto::base::ids::NodeId;
use serde::Serialize;

use crate::output::names::DisplayNames;
use crate::output::spinner;
use crate::output::table::{OMITTED_NOTICE, PrintedRow, Screen, StreamingTable};
use crate::output::text::wrapped;
use crate::output::{to_json, write};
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
    /// Creates an empty table. The `ids` columns appear only in wide output.
    pub(crate) fn new(session: &'a Session, heading: &[&str], ids: &[&str], follow: bool) -> Self {
        if follow {
            spinner::turn_off();
        }
        let table = StreamingTable::new(&[heading, if session.out.wide { ids } else { &[] }].concat());
        Self { session, follow, table, names: DisplayNames::default(), omission_noted: false }
    }

    /// Prints `nothing` if there were no lines, except in JSON mode.
    pub(crate) fn finish(self, nothing: &str) -> Result<(), Failure> {
        if self.table.begun || self.session.out.json { Ok(()) } else { Ok(write(nothing.as_bytes())?) }
    }

    /// Writes these lines. `ids` gives the nodes that a line is about, and `row` its cells and the text below them.
    pub(crate) async fn write<'l, T: Serialize, I: Iterator<Item = &'l NodeId>>(
        &mut self,
        lines: &'l [T],
        ids: impl Fn(&'l T) -> I,
        row: impl Fn(&T, &DisplayNames, Screen) -> (PrintedRow, String),
    ) -> Result<(), Failure> {
        if self.session.out.json {
            return lines.iter().try_for_each(|line| Ok(write(format!("{}\n", to_json(line)?).as_bytes())?));
        }
        self.names.fetch_missing(&self.session.client, lines.iter().flat_map(ids), self.follow).await;
        // A relative time would go stale while following.
        let times = if self.follow { self.session.out.unwrapped() } else { self.session.out }.screen;
        let rows: Vec<_> = lines.iter().map(|line| row(line, &self.names, times)).collect();
        let text = self.table.format_rows(&rows, self.session.out.screen);
        Ok(write(wrapped(&text, self.session.out.screen.width).as_bytes())?)
    }

    /// Notes, only once, that a column with content did not fit. Call this after catching up with the list.
    pub(crate) fn note_omitted_columns(&mut self) -> Result<(), Failure> {
        if self.table.has_omitted && !std::mem::replace(&mut self.omission_noted, true) {
            write(OMITTED_NOTICE.as_bytes())?;
        }
        Ok(())
    }
}
