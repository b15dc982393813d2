//! A container's log, from the engine's framed or TTY stream.
//!
//! Timestamps repeat, and those of standard output and standard error are slightly out of order. So the position is the
//! container's id, the latest time so far in nanoseconds, and the count of lines since the first one of that time.
//! If a split line was unfinished there, its time follows, so that the next read begins with its first part.

use http_body_util::BodyExt as _;
use lucia_daemon::failure::Failure;
use lucia_proto::base::names::ContainerName;
use lucia_proto::base::time::parse_rfc3339_nanos;
use lucia_proto::node::logs::{LogPage, Logs};

use super::page::{LogEntry, PageBuilder};
use crate::docker::{Container, DockerClient};
use crate::host::root::Root;

const SECOND: u64 = 1_000_000_000;
/// How far timestamps may be out of order.
const REORDER_WINDOW: u64 = SECOND / 4;
/// `2026-12-25T10:00:00.000000000+01:00` and a space. Docker 20.10's `local` driver has an offset where others have `Z`.
const TIMESTAMP_MAX: usize = 36;
/// The engine splits lines into entries of this size, which share their timestamp.
const PART_LEN: usize = 16 * 1024;
/// No entry is this long, even with each of its bytes replaced by U+FFFD.
const BUFFER_MAX: usize = 1 << 20;
/// Entries read beyond those wanted: the parts of a 32 MiB line. Without a tail the engine scans its whole file.
const TAIL: usize = 2048;
/// For a follower that has fallen behind. Beyond the last one it skips ahead, and the answer says so.
const LONGER_TAILS: [usize; 2] = [8 * TAIL, 64 * TAIL];

pub(super) async fn read_page(query: &Logs, root: &Root, name: &ContainerName) -> Result<LogPage, Failure> {
    let engine = DockerClient::if_running(root).ok_or_else(|| Failure::new("Docker is not running on this node"))?;
    let Some(container) = engine.inspect_container(name).await? else {
        // A followed container disappears briefly while it is recreated.
        let position =
            query.position.as_ref().ok_or_else(|| Failure::new(format!("this node has no container named {name}")))?;
        return PageBuilder::new(query).finish(position.as_str());
    };
    let tail = if query.position.is_some() { TAIL } else { TAIL + query.lines.get() };
    // The engine takes the tail first, which would leave nothing of an earlier range, or too little to search.
    let needs_all = query.until.is_some() || (query.grep.is_some() && query.position.is_none());
    let mut reader = read_stream(query, engine, &container, (!needs_all).then_some(tail)).await?;
    for longer in LONGER_TAILS {
        if query.position.is_some() && reader.fell_short {
            reader = read_stream(query, engine, &container, Some(longer)).await?;
        }
    }
    reader.finish(container.state.status == "running")
}

async fn read_stream<'a>(
    query: &'a Logs,
    engine: DockerClient<'_>,
    container: &'a Container,
    tail: Option<usize>,
) -> Result<LogReader<'a>, Failure> {
    let mut reader = LogReader::new(query, container.id.as_str(), container.config.tty);
    let mut body = engine.stream_log(container, tail, reader.stream_start_nanos(query)).await?;
    let position = Some(reader.latest);
    // If the tail begins at the position's very time, only its length says whether it reached back far enough.
    while (!reader.is_full || reader.first == position)
        && let Some(frame) = body.frame().await
    {
        reader.feed(&frame?.into_data().unwrap_or_default())?;
    }
    reader.fell_short =
        tail.is_some_and(|tail| reader.first > position || (reader.first == position && reader.entries >= tail));
    Ok(reader)
}

/// Turns the engine's stream into one answer.
pub(super) struct LogReader<'a> {
    page: PageBuilder<'a>,
    id: &'a str,
    tty: bool,
    buffer: Vec<u8>,
    /// The unfinished line of standard output and of standard error, with its time.
    open: [Option<(u64, LogEntry)>; 2],
    entries: usize,
    /// The time of the first entry read.
    first: Option<u64>,
    /// The stream may have begun after the position.
    fell_short: bool,
    is_full: bool,
    latest: u64,
    count: usize,
    /// The time of the oldest line that was unfinished at the position, else `latest`.
    begun: u64,
    /// How many of the `count` lines were sent in earlier answers and still have to be skipped.
    skip: usize,
}

impl<'a> LogReader<'a> {
    pub(super) fn new(query: &'a Logs, id: &'a str, tty: bool) -> Self {
        let resumed = query.position.as_ref().and_then(|position| {
            let (latest, count) = position.as_str().strip_prefix(id)?.strip_prefix(';')?.split_once(';')?;
            let (count, begun) = count.split_once(';').unwrap_or((count, latest));
            Some((latest.parse().ok()?, count.parse().ok()?, begun.parse().ok()?))
        });
        let (mut page, (latest, count, begun)) = (PageBuilder::new(query), resumed.unwrap_or_default());
        page.restarted = query.position.is_some() && resumed.is_none();
        Self {
            page,
            id,
            tty,
            buffer: Vec::new(),
            open: [None, None],
            entries: 0,
            first: None,
            fell_short: false,
            is_full: false,
            latest,
            count,
            begun,
            skip: count,
        }
    }

    /// Returns the time, in nanoseconds, from which the engine must send the log.
    pub(super) fn stream_start_nanos(&self, query: &Logs) -> u64 {
        let requested = query.since.map_or(0, |since| since.secs().saturating_mul(SECOND));
        (if self.latest > 0 { self.begun } else { requested }).saturating_sub(REORDER_WINDOW)
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);
        let mut rest = buffer.as_slice();
        while let Some(SplitEntry { is_stderr, entry, after }) =
            if self.tty { split_tty_entry(rest) } else { split_frame(rest) }
        {
            self.push_entry(is_stderr, entry)?;
            rest = after;
        }
        self.buffer = rest.to_vec();
        if rest.len() > BUFFER_MAX { Err(Failure::new("Docker sent a truncated log entry")) } else { Ok(()) }
    }

    fn push_entry(&mut self, is_stderr: bool, entry: &[u8]) -> Result<(), Failure> {
        let (at, text) = split_timestamp(entry)
            .ok_or_else(|| Failure::new(format!("Docker cannot read this log: {}", String::from_utf8_lossy(entry))))?;
        self.entries += 1;
        self.first.get_or_insert(at);
        let [stdout, stderr] = &mut self.open;
        let open = if is_stderr { stderr } else { stdout };
        // The container stopped in the middle of that line.
        let abandoned = open.take_if(|(began, _)| *began != at);
        open.get_or_insert_with(|| (at, LogEntry::default())).1.extend(text.strip_suffix(b"\n").unwrap_or(text));
        let whole = open.take_if(|_| text.ends_with(b"\n"));
        abandoned.into_iter().chain(whole).for_each(|(at, line)| self.push_line(at, &line));
        Ok(())
    }

    fn push_line(&mut self, timestamp_nanos: u64, line: &LogEntry) {
        if self.skip > 0 && timestamp_nanos <= self.latest {
            self.skip -= usize::from(timestamp_nanos == self.latest || self.skip < self.count);
            return;
        }
        // The line at the position was rotated away.
        self.page.restarted |= self.skip > 0 && self.skip == self.count;
        self.skip = 0;
        self.is_full = self.is_full || !self.page.try_push(timestamp_nanos / SECOND, line);
        if !self.is_full {
            let begun = if timestamp_nanos > self.latest { timestamp_nanos } else { self.begun };
            self.begun = self.open.iter().flatten().map(|(began, _)| *began).fold(begun, u64::min);
            (self.latest, self.count) = if timestamp_nanos > self.latest {
                (timestamp_nanos, 1)
            } else {
                (self.latest, self.count.saturating_add(1))
            };
        }
    }

    /// Finishes the answer. A running container's unfinished line is held back until it is complete.
    pub(super) fn finish(mut self, is_running: bool) -> Result<LogPage, Failure> {
        if !is_running && !self.is_full {
            let rest = std::mem::take(&mut self.buffer);
            if !rest.is_empty() {
                self.push_entry(false, &rest)?;
            }
            std::mem::take(&mut self.open).into_iter().flatten().for_each(|(at, line)| self.push_line(at, &line));
        }
        let begun = if self.begun < self.latest { format!(";{}", self.begun) } else { String::new() };
        self.page.finish(&format!("{};{};{}{begun}", self.id, self.latest, self.count))
    }
}

/// The first entry of a stream, and the bytes after it.
struct SplitEntry<'a> {
    is_stderr: bool,
    entry: &'a [u8],
    after: &'a [u8],
}

fn split_frame(bytes: &[u8]) -> Option<SplitEntry<'_>> {
    let (&[stream, _, _, _, length @ ..], rest) = bytes.split_first_chunk::<8>()?;
    let (entry, after) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
    Some(SplitEntry { is_stderr: stream == 2, entry, after })
}

/// A TTY stream has no frames: an entry ends at the end of its line, or where its timestamp repeats.
fn split_tty_entry(bytes: &[u8]) -> Option<SplitEntry<'_>> {
    let stamp = first_word(bytes).or_else(|| bytes.get(..TIMESTAMP_MAX))?;
    let ends = |(at, byte): (usize, &u8)| {
        let is_next_part = *byte == b'2' && at >= stamp.len() + PART_LEN && bytes.split_at(at).1.starts_with(stamp);
        if *byte == b'\n' { Some(at + 1) } else { is_next_part.then_some(at) }
    };
    let (entry, after) = bytes.split_at(bytes.iter().enumerate().find_map(ends)?);
    Some(SplitEntry { is_stderr: false, entry, after })
}

/// Returns what may be a timestamp, with its space.
fn first_word(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(..=bytes.iter().take(TIMESTAMP_MAX).position(|byte| *byte == b' ')?)
}

fn split_timestamp(entry: &[u8]) -> Option<(u64, &[u8])> {
    let (stamp, text) = entry.split_at(first_word(entry)?.len());
    Some((parse_rfc3339_nanos(str::from_utf8(stamp).ok()?.trim_end())?, text))
}
