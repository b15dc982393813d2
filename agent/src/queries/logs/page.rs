//! Fills one answer in bounded memory, with either the last entries of a log or the first ones after a position.

use std::collections::VecDeque;

use lucia_daemon::failure::Failure;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::text::pluralize;
use lucia_proto::node::logs::{LOG_BYTES_MAX, LogPage, Logs};

/// Maximum bytes kept per entry.
const ENTRY_MAX: usize = 64 * 1024;
/// Maximum lines kept per entry, such as a stack trace.
const ENTRY_LINES_MAX: usize = 1000;
/// The digits of a Unix time.
const TIME_MAX: usize = 12;

/// One message of a log.
#[derive(Debug, Default)]
pub(super) struct LogEntry {
    /// Shown before its first line.
    pub(super) prefix: Vec<u8>,
    content: Vec<u8>,
    /// The length before truncation.
    pub(super) length: usize,
}

impl LogEntry {
    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.length += bytes.len();
        self.content.extend_from_slice(bytes.split_at(bytes.len().min(ENTRY_MAX - self.content.len())).0);
    }

    /// Returns the lines as they are sent, without the timestamp.
    fn render_text_and_line_count(&self) -> (Vec<u8>, usize) {
        let (mut text, mut lines, mut used) = (Vec::new(), 0, 0);
        for line in
            self.content.strip_suffix(b"\n").unwrap_or(&self.content).split(|byte| *byte == b'\n').take(ENTRY_LINES_MAX)
        {
            let prefix = if lines == 0 { self.prefix.as_slice() } else { &[] };
            text.extend([b" ", prefix, line.strip_suffix(b"\r").unwrap_or(line), b"\n"].concat());
            (lines, used) = (lines + 1, used + line.len() + 1);
        }
        let omitted = self.length - used.min(self.content.len());
        if omitted > 0 {
            text.pop();
            text.extend(format!(" [{} left out]\n", pluralize(omitted as u64, "byte")).bytes());
        }
        (text, lines)
    }
}

struct PageEntry {
    /// Unix time, in seconds.
    at: u64,
    text: Vec<u8>,
    lines: usize,
}

pub(super) struct PageBuilder<'a> {
    query: &'a Logs,
    entries: VecDeque<PageEntry>,
    bytes: usize,
    lines: usize,
    pub(super) more: bool,
    pub(super) restarted: bool,
}

impl<'a> PageBuilder<'a> {
    pub(super) const fn new(query: &'a Logs) -> Self {
        Self { query, entries: VecDeque::new(), bytes: 0, lines: 0, more: false, restarted: false }
    }

    /// Adds the next entry. Returns false if it belongs in a later answer or in no answer.
    pub(super) fn try_push(&mut self, timestamp_secs: u64, entry: &LogEntry) -> bool {
        if self.query.until.is_some_and(|until| timestamp_secs > until.secs()) {
            return false;
        }
        if self.query.since.is_some_and(|since| timestamp_secs < since.secs())
            || self.query.grep.as_ref().is_some_and(|text| !text.is_in(&entry.content))
        {
            return true;
        }
        let (text, lines) = entry.render_text_and_line_count();
        let has_room = |page: &Self| {
            page.bytes + text.len() + TIME_MAX <= LOG_BYTES_MAX && page.lines + lines <= page.query.lines.get()
        };
        while !has_room(self) && !self.entries.is_empty() {
            self.more = true;
            if self.query.position.is_some() {
                return false;
            }
            self.drop_oldest();
        }
        self.bytes += text.len() + timestamp_overhead_bytes(timestamp_secs, self.entries.back());
        self.lines += lines;
        self.entries.push_back(PageEntry { at: timestamp_secs, text, lines });
        true
    }

    fn drop_oldest(&mut self) {
        if let Some(PageEntry { at, text, lines }) = self.entries.pop_front() {
            self.bytes -= text.len() + timestamp_overhead_bytes(at, self.entries.front());
            self.lines -= lines;
        }
    }

    pub(super) fn finish(self, position: &str) -> Result<LogPage, Failure> {
        let (mut bytes, mut before) = (Vec::new(), None);
        for PageEntry { at, text, .. } in self.entries {
            if before.replace(at) != Some(at) {
                bytes.extend(at.to_string().bytes());
            }
            bytes.extend(text);
        }
        let more = self.more && (self.query.position.is_some() || self.lines < self.query.lines.get());
        Ok(LogPage { text: Base64::truncated(&bytes), position: position.parse()?, more, restarted: self.restarted })
    }
}

/// Adjacent entries from the same second share a timestamp.
fn timestamp_overhead_bytes(timestamp_secs: u64, adjacent_entry: Option<&PageEntry>) -> usize {
    if adjacent_entry.is_some_and(|other| other.at == timestamp_secs) { 0 } else { TIME_MAX }
}
