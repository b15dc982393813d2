//! Reads more of a log than one answer has room for, page by page from the node's position.

use std::collections::VecDeque;
use std::time::Duration;

use lucia_people::api::jobs::LogView;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::logs::{LOG_LINES_MAX, LOG_START, LogLine, Logs};
use lucia_proto::node::queries::QueryKind;

use crate::call_error::{CallError, malformed_response};
use crate::client::Client;
use crate::problem::Failure;

/// Stands for every line of the range.
pub(super) const ALL_LINES: usize = usize::MAX;

pub(super) struct LogRange<'a> {
    pub(super) client: &'a Client,
    pub(super) node: &'a NodeId,
    /// The request for the last lines, with as many as one answer can have.
    pub(super) query: &'a Logs,
    pub(super) wanted: usize,
}

/// Returns whether there may be lines before these last ones.
fn has_earlier_lines(page: &LogView) -> bool {
    !page.lines.is_empty() && (page.more || page.lines.len() >= LOG_LINES_MAX)
}

impl LogRange<'_> {
    async fn fetch(&self, query: &Logs) -> Result<LogView, CallError> {
        self.client.query_node(self.node, QueryKind::Logs, query, |view| view.logs).await
    }

    /// Passes on the last `wanted` lines, oldest first. Returns the last page, whose position is after them.
    pub(super) async fn read(
        &self,
        mut print: impl FnMut(&[LogLine], bool) -> Result<(), Failure>,
    ) -> Result<LogView, Failure> {
        let last = self.fetch(self.query).await?;
        if last.lines.len() >= self.wanted || !has_earlier_lines(&last) {
            return print(&last.lines, false).map(|()| last);
        }
        // A log that grows faster than it is read would never end.
        let until = last.lines.iter().map(|line| line.at).max();
        let mut query =
            Logs { until, lines: LOG_LINES_MAX.try_into().map_err(malformed_response)?, ..self.query.clone() };
        if self.wanted != ALL_LINES {
            query.since = self.find_start(last, query.clone()).await?;
        }
        query.position = Some(LOG_START.parse().map_err(malformed_response)?);
        let (mut newest, mut has_gap, mut is_first) = (VecDeque::new(), false, true);
        loop {
            let page = self.fetch(&query).await?;
            // A container's log has no such position, and so calls its start a restart.
            let is_after_gap = !std::mem::take(&mut is_first) && page.restarted;
            if self.wanted == ALL_LINES {
                print(&page.lines, is_after_gap)?;
            } else {
                has_gap |= is_after_gap;
                newest.extend(page.lines.iter().cloned());
                newest.drain(..newest.len().saturating_sub(self.wanted));
            }
            if !page.more {
                return print(newest.make_contiguous(), has_gap).map(|()| page);
            }
            if query.position.replace(page.position.clone()).as_ref() == Some(&page.position) {
                return Err(malformed_response("the log does not advance").into());
            }
        }
    }

    /// Returns a second from which on the range has at least `wanted` lines, or else its start. A node reads backward
    /// only from a whole second, so a busy one counts for less than it has.
    async fn find_start(&self, mut page: LogView, mut query: Logs) -> Result<Option<UnixTime>, CallError> {
        let mut count = 0;
        while let Some(oldest) = page.lines.first().map(|line| line.at).filter(|_| has_earlier_lines(&page)) {
            count += page.lines.len();
            if count >= self.wanted {
                return Ok(Some(oldest));
            }
            query.until = Some(oldest.minus(Duration::from_secs(1)));
            page = self.fetch(&query).await?;
        }
        Ok(self.query.since)
    }
}
