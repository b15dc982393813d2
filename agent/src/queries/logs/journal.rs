//! The journal, from journalctl's export format. The position is the cursor of the last entry.

use lucia_daemon::failure::Failure;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::logs::{LOG_START, LogPage, LogPosition, Logs};

use super::page::{LogEntry, PageBuilder};
use crate::systemd::program::{JOURNAL_BYTES_MAX, JournalFilter, JournalRange};
use crate::systemd::{Program, Runner};

/// Bytes of a program's name that are shown.
const IDENTIFIER_MAX: usize = 64;

pub(super) fn journalctl_program(filter: JournalFilter, query: &Logs) -> Program {
    let (lines, since, until) = (query.lines.get(), query.since, query.until);
    let range = match &query.position {
        None => match query.grep.clone() {
            Some(text) => JournalRange::Matching { text, lines, since, until },
            None => JournalRange::Last(lines, until),
        },
        Some(position) if position.as_str() == LOG_START => JournalRange::Since(query.since.unwrap_or(UnixTime::EPOCH)),
        Some(cursor) => JournalRange::From(cursor.clone()),
    };
    Program::ReadJournal(filter, query.priority, range)
}

/// Returns the last matching entries of the whole range. The position is the end of the log, so that following need not
/// read everything since the last match.
pub(super) async fn search(filter: JournalFilter, query: &Logs, runner: &impl Runner) -> Result<LogPage, Failure> {
    // journalctl has seen each entry whole, and the page sees only its start.
    let unfiltered = Logs { grep: None, ..query.clone() };
    let last = Program::ReadJournal(filter.clone(), query.priority, JournalRange::Last(1, query.until));
    let end = runner.read_output_head(&last).await?;
    let matches = runner.read_output_head(&journalctl_program(filter, query)).await?;
    let page = build_page(&unfiltered, &matches)?;
    let newest = |export| parse_entries(export).first().map(|entry| entry.at_micros);
    // A match may have been written between the two reads.
    if newest(&matches) >= newest(&end) {
        return Ok(page);
    }
    Ok(LogPage { position: build_page(&unfiltered, &end)?.position, ..page })
}

#[derive(Default)]
struct JournalEntry<'a> {
    cursor: &'a str,
    at_micros: u64,
    message: LogEntry,
    /// Bytes of its values in the export.
    size: usize,
}

/// Parses an export; the last entry may be truncated. A value is a line of text or length-prefixed binary.
fn parse_entries(mut export: &[u8]) -> Vec<JournalEntry<'_>> {
    let mut entries = Vec::<JournalEntry<'_>>::new();
    while !export.is_empty() {
        let (line, rest) = split_at_byte(export, b'\n');
        let ((name, mut value), mut next) = (split_at_byte(line, b'='), rest);
        if matches!(line, b"MESSAGE" | b"SYSLOG_IDENTIFIER")
            && let Some((length, rest)) = rest.split_first_chunk()
        {
            (value, next) =
                rest.split_at(usize::try_from(u64::from_le_bytes(*length)).unwrap_or(usize::MAX).min(rest.len()));
        }
        export = next;
        let text = || str::from_utf8(value).unwrap_or_default();
        match (name, entries.last_mut()) {
            (b"__CURSOR", _) => entries.push(JournalEntry { cursor: text(), ..JournalEntry::default() }),
            (b"__REALTIME_TIMESTAMP", Some(entry)) => entry.at_micros = text().parse().unwrap_or(0),
            (b"MESSAGE", Some(entry)) => entry.message.extend(value),
            (b"SYSLOG_IDENTIFIER", Some(entry)) => {
                let name = split_at_byte(value, b'\n').0.iter().take(IDENTIFIER_MAX);
                entry.message.prefix = name.chain(b": ").copied().collect();
            }
            _ => {}
        }
        if let Some(entry) = entries.last_mut() {
            entry.size += value.len();
        }
    }
    entries
}

fn split_at_byte(bytes: &[u8], delimiter: u8) -> (&[u8], &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == delimiter);
    (parts.next().unwrap_or_default(), parts.next().unwrap_or_default())
}

pub(super) fn build_page(query: &Logs, export: &[u8]) -> Result<LogPage, Failure> {
    let (mut entries, mut page) = (parse_entries(export), PageBuilder::new(query));
    if entries.is_empty() && !export.is_empty() {
        return Err(Failure::new(format!(
            "journalctl failed: {}",
            String::from_utf8_lossy(split_at_byte(export, b'\n').0)
        )));
    }
    let is_cut = export.len() >= JOURNAL_BYTES_MAX;
    // A truncated entry is sent whole in the next answer, unless it is too large for any answer.
    if is_cut && entries.last().is_some_and(|last| last.size < JOURNAL_BYTES_MAX / 4) {
        entries.pop();
    }
    let before = query.position.as_ref().map(LogPosition::as_str);
    match before {
        None => entries.reverse(),
        Some(cursor) if !cursor.starts_with("s=") => {}
        Some(cursor) if entries.first().is_some_and(|first| first.cursor == cursor) => drop(entries.remove(0)),
        Some(_) => page.restarted = !entries.is_empty(),
    }
    let taken = entries.iter().take_while(|entry| page.try_push(entry.at_micros / 1_000_000, &entry.message)).count();
    page.more |= is_cut && taken == entries.len();
    match entries.iter().take(taken).next_back() {
        Some(last) if last.size >= JOURNAL_BYTES_MAX / 4 => page.finish(&cursor_after(last.cursor)),
        Some(last) => page.finish(last.cursor),
        None => page.finish(before.unwrap_or(LOG_START)),
    }
}

/// Returns a cursor with the next sequence number, so that the next read does not start at the same huge entry.
fn cursor_after(cursor: &str) -> String {
    let part = |key| cursor.split(';').find_map(|part| part.strip_prefix(key)).unwrap_or_default();
    let next = |key| u64::from_str_radix(part(key), 16).unwrap_or(0).saturating_add(1);
    format!("i={:x};s={};t={:x}", next("i="), part("s="), next("t="))
}
