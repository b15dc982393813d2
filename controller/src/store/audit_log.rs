//! `audit/audit.jsonl` and its successors: who changed or ordered what, in the format of `lucia_people::audit`.
//!
//! The log is append-only. A full file is left as it is and the next one continues the chain: its name has the number
//! of its first line, and that line has the hash of the previous one. No file is renamed or deleted, or an attacker
//! could erase entries by filling the log. `luciactl status` and the metrics report its size.
//!
//! The whole log is read and its chain verified at the start. A last line torn by a crash was never acknowledged, since
//! answers are sent only after their line is on disk. It is dropped, and a new line records that. Any other damage
//! prevents the start.

use std::path::PathBuf;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{AppendError, AppendFile, FileName, PrivateDir};
use lucia_people::audit::{AuditActor, AuditEntry, AuditError};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::json;
use lucia_proto::base::limits::{AUDIT_FILE_MAX, AUDIT_FILES_MAX, AUDIT_LINE_MAX, JSON_DEPTH_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::audit_chain::AuditChain;
use thiserror::Error;

use super::layout::{Layout, parse_file_name};
use crate::config::Config;

const FIRST: &str = "audit.jsonl";
const MODE: u32 = 0o600;
/// Bytes read at a time.
const CHUNK: usize = 1 << 20;
/// The offset of every this many lines is indexed, so that a page is found without a full scan.
const STRIDE: u64 = 256;

/// Why the audit cannot be read or written.
#[derive(Debug, Error)]
pub enum AuditLogError {
    /// A failure with its directory or one entry.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// It does not exist.
    #[error("{path} is missing: either nothing was ever recorded, or it was removed")]
    Missing {
        /// Where it should be.
        path: PathBuf,
    },
    /// It cannot be opened, read or appended to.
    #[error("cannot use the audit log")]
    File(#[source] AppendError),
    /// An earlier failure left the state on disk unknown.
    #[error(
        "all changes are refused after an earlier disk error in the audit log; check the disk (dmesg), then restart \
         the controller"
    )]
    Stopped,
    /// It has been altered.
    #[error(
        "{path} has been altered (`lucia-controller audit verify` confirms this). Restore it from a backup, or keep \
         it as evidence: move it and all other audit files away, and a new audit log will begin"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Which line, and what is wrong with it.
        #[source]
        source: AuditError,
    },
    /// A file between two others is gone, or was renamed.
    #[error(
        "{path} continues after line {found}, but the files before it end at line {whole}: a file was removed, \
         truncated or renamed. Restore it from a backup, or keep the files as evidence: move all audit files away, \
         and a new audit log will begin"
    )]
    Gap {
        /// The file after the gap.
        path: PathBuf,
        /// The line that it follows, according to its name.
        found: u64,
        /// The last line present before the gap.
        whole: u64,
    },
}

/// One file of the log.
#[derive(Debug)]
struct Segment {
    file: AppendFile,
    path: PathBuf,
    /// Lines before its first.
    before: u64,
    /// Where its first line, and every [`STRIDE`]th after it, begins.
    offsets: Vec<u64>,
}

#[derive(Debug)]
pub(crate) struct AuditLog {
    dir: PrivateDir,
    /// In order. Lines are appended to the last.
    segments: Vec<Segment>,
    chain: AuditChain,
    /// The size in bytes at which a file is full.
    file_max: u64,
    /// Entries that could not be written yet. They are written first.
    pending: Vec<AuditEntry>,
    /// Set by a failure that leaves the state on disk unknown.
    broken: bool,
}

/// What `audit verify` found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditReport {
    /// The last file.
    pub path: PathBuf,
    /// The number of files.
    pub files: usize,
    /// Bytes of all complete lines.
    pub bytes: u64,
    /// The head of the verified chain.
    pub chain: AuditChain,
    /// Bytes of a last line that is being written, or was cut off by a crash.
    pub torn: u64,
}

impl AuditLog {
    /// Opens or creates the log, and reads all of it.
    pub(crate) fn open(dir: PrivateDir, now: UnixTime) -> Result<Self, AuditLogError> {
        let mut parts = Vec::new();
        let chain = open_and_verify_segments(&dir, &list_segment_files(&dir)?, &mut parts)?;
        let file_max = u64::try_from(AUDIT_FILE_MAX).unwrap_or(u64::MAX);
        let mut log = Self { dir, segments: parts, chain, file_max, pending: Vec::new(), broken: false };
        if log.segments.is_empty() {
            log.start_next_segment()?;
        }
        let Some(last) = log.segments.last_mut().filter(|part| part.file.torn_tail_len() > 0) else { return Ok(log) };
        let bytes = last.file.truncate_torn_tail().map_err(AuditLogError::File)?;
        tracing::warn!(
            bytes,
            "dropped the last line of the audit log, which a crash had cut off; its call was never answered"
        );
        log.append_entries(vec![AuditEntry::new(now, AuditActor::Controller, AuditAction::TornLineDropped)])?;
        Ok(log)
    }

    pub(crate) const fn chain_head(&self) -> AuditChain {
        self.chain
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.segments.iter().map(|part| part.file.len()).sum()
    }

    #[cfg(test)]
    pub(crate) const fn set_file_max(&mut self, bytes: u64) {
        self.file_max = bytes;
    }

    /// Starts the next file, reusing one that a crash left empty.
    fn start_next_segment(&mut self) -> Result<(), AuditLogError> {
        let before = self.chain.entries;
        let name = segment_file_name(before)?;
        let file = AppendFile::open(&self.dir, &name, MODE).map_err(AuditLogError::File)?;
        self.segments.push(Segment { file, path: self.dir.entry_path(&name), before, offsets: Vec::new() });
        Ok(())
    }

    /// Appends entries after any pending ones, with one wait for the disk. On failure they stay pending.
    pub(crate) fn append_entries(&mut self, entries: Vec<AuditEntry>) -> Result<(), AuditLogError> {
        self.pending.extend(entries);
        if self.broken {
            return Err(AuditLogError::Stopped);
        }
        if self.pending.is_empty() {
            return Ok(());
        }
        if self.segments.last().is_none_or(|part| part.file.len() >= self.file_max) {
            self.start_next_segment()?;
        }
        let part = self.segments.last_mut().ok_or(AuditLogError::Stopped)?;
        let (mut chain, mut text, mut places) = (self.chain, String::new(), Vec::new());
        for note in &self.pending {
            if chain.entries.saturating_sub(part.before).is_multiple_of(STRIDE) {
                places.push(part.file.len().saturating_add(u64::try_from(text.len()).unwrap_or(u64::MAX)));
            }
            let line = lucia_people::audit::append_entry(&mut chain, note.clone());
            text.push_str(&line.or_failed("cannot write an audit entry")?);
        }
        if let Err(error) = part.file.append(text.as_bytes()) {
            self.broken = !matches!(error, AppendError::Full { .. });
            return Err(AuditLogError::File(error));
        }
        // They are appended now, whatever the disk does next. A line must never be written twice.
        self.pending.clear();
        self.chain = chain;
        part.offsets.extend(places);
        part.file.sync().map_err(|error| {
            self.broken = true;
            AuditLogError::File(error)
        })
    }

    /// Returns at most `limit` entries numbered above `after_sequence`.
    pub(crate) fn read_entries_after(
        &self,
        after_sequence: u64,
        limit: usize,
    ) -> Result<Vec<AuditEntry>, AuditLogError> {
        let mut entries = Vec::new();
        let first = self.segments.partition_point(|part| part.before <= after_sequence).saturating_sub(1);
        for part in self.segments.iter().skip(first) {
            part.read_entries_into(after_sequence, limit, &mut entries)?;
        }
        Ok(entries)
    }
}

impl Segment {
    fn read_entries_into(
        &self,
        after_sequence: u64,
        limit: usize,
        entries: &mut Vec<AuditEntry>,
    ) -> Result<(), AuditLogError> {
        let skipped = after_sequence.saturating_sub(self.before) / STRIDE;
        let place = usize::try_from(skipped).ok().and_then(|at| self.offsets.get(at));
        let Some(mut offset) = place.copied() else { return Ok(()) };
        let mut number = self.before + skipped * STRIDE;
        while entries.len() < limit {
            let bytes = self.file.read_lines_from(offset, CHUNK).map_err(AuditLogError::File)?;
            if bytes.is_empty() {
                break;
            }
            for line in bytes.split_inclusive(|byte| *byte == b'\n') {
                number += 1;
                if number > after_sequence && entries.len() < limit {
                    // The chain was verified at the start. A line changed since then is detected here.
                    let entry = json::from_slice(line, AUDIT_LINE_MAX, JSON_DEPTH_MAX);
                    let entry = entry.map_err(|source| AuditError::Line { number, source });
                    entries.push(entry.or_failed("cannot read an audit entry")?);
                }
            }
            offset = offset.saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX));
        }
        Ok(())
    }
}

fn segment_file_name(preceding_lines: u64) -> Result<FileName, Failure> {
    let text = if preceding_lines == 0 { FIRST.to_owned() } else { format!("audit-{:020}.jsonl", preceding_lines + 1) };
    parse_file_name(&text)
}

/// Returns how many lines precede this file, or `None` if it is not an audit file.
fn parse_preceding_line_count(file: &FileName) -> Option<u64> {
    if file.as_str() == FIRST {
        return Some(0);
    }
    let digits = file.as_str().strip_prefix("audit-")?.strip_suffix(".jsonl")?;
    let is_ours = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse::<u64>().ok().filter(|first| is_ours && *first > 1).map(|first| first - 1)
}

/// Lists the files in order.
fn list_segment_files(dir: &PrivateDir) -> Result<Vec<(u64, FileName)>, Failure> {
    let listing = dir.list(AUDIT_FILES_MAX).or_failed("cannot list the audit directory")?;
    if !listing.complete {
        let path = dir.path().display();
        return Err(Failure::new(format!(
            "{path} holds too many files; move away any that are not part of the audit log"
        )));
    }
    let mut names: Vec<_> =
        listing.names.into_iter().filter_map(|name| Some((parse_preceding_line_count(&name)?, name))).collect();
    names.sort();
    Ok(names)
}

/// Reads all files and verifies the chain across them.
fn open_and_verify_segments(
    dir: &PrivateDir,
    names: &[(u64, FileName)],
    segments: &mut Vec<Segment>,
) -> Result<AuditChain, AuditLogError> {
    let mut chain = AuditChain::default();
    for (at, (before, name)) in names.iter().enumerate() {
        let path = dir.entry_path(name);
        if *before != chain.entries {
            return Err(AuditLogError::Gap { path, found: *before, whole: chain.entries });
        }
        let file = AppendFile::open(dir, name, MODE).map_err(AuditLogError::File)?;
        let mut part = Segment { file, path, before: *before, offsets: Vec::new() };
        part.verify_and_index(&mut chain)?;
        // Only the last file is being written.
        if part.file.torn_tail_len() > 0 && at + 1 < names.len() {
            let source = AuditError::Cut { number: chain.entries };
            return Err(AuditLogError::Damaged { path: part.path, source });
        }
        segments.push(part);
    }
    Ok(chain)
}

impl Segment {
    fn verify_and_index(&mut self, chain: &mut AuditChain) -> Result<(), AuditLogError> {
        let mut offset = 0_u64;
        loop {
            let bytes = self.file.read_lines_from(offset, CHUNK).map_err(AuditLogError::File)?;
            if bytes.is_empty() {
                return Ok(());
            }
            for line in bytes.split_inclusive(|byte| *byte == b'\n') {
                if chain.entries.saturating_sub(self.before).is_multiple_of(STRIDE) {
                    self.offsets.push(offset);
                }
                if let Err(source) = lucia_people::audit::verify_next_line(chain, line) {
                    return Err(AuditLogError::Damaged { path: self.path.clone(), source });
                }
                offset = offset.saturating_add(u64::try_from(line.len()).unwrap_or(u64::MAX));
            }
        }
    }
}

/// Verifies the audit log without changing it. The controller may be running.
///
/// # Errors
/// See [`AuditLogError`].
pub fn verify_audit(config: &Config) -> Result<AuditReport, AuditLogError> {
    let dir = Layout::open_audit_dir(config).or_failed("cannot use the audit directory")?;
    let mut parts = Vec::new();
    let chain = open_and_verify_segments(&dir, &list_segment_files(&dir)?, &mut parts)?;
    let (files, bytes) = (parts.len(), parts.iter().map(|part| part.file.len()).sum());
    let last = parts.pop().ok_or_else(|| AuditLogError::Missing { path: dir.path().join(FIRST) })?;
    Ok(AuditReport { path: last.path, files, bytes, chain, torn: last.file.torn_tail_len() })
}
