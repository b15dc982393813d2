//! Imports the files in which version 0.3 kept the state, and then deletes them.

use std::path::{Path, PathBuf};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{AppendFile, DirError, DirRules, FileName, FileRules, PrivateDir};
use lucia_people::api::audit::{AuditActor, AuditEntry, verify_next_line};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::ORDER_FILE_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderFile;
use nix::unistd::{AccessFlags, access};

use super::audit_log::AuditPosition;
use super::damaged_rows::find_damaged_rows;
use super::document::StoreError;
use super::export::{ExportFile, STATE};
use super::files::{put_chunks, put_file};
use super::history::{NodeHistory, put_history_row};
use super::layout::parse_file_name;
use super::results::RESULTS_MAX;
use super::sql::{Connection, ROW_BYTES_MAX, Table, Write};
use crate::refusal::error_chain;

/// The directories in which each `<id>.json` is a row.
const TABLES: [(&str, Table); 11] = [
    ("nodes/identities", Table::NodeRecords),
    ("orders/addresses", Table::Addresses),
    ("orders/announcements", Table::Announcements),
    ("orders/connector", Table::Connector),
    ("orders/labels", Table::Labels),
    ("orders/mutes", Table::Mutes),
    ("orders/plain-tokens", Table::PlainTokens),
    ("orders/results", Table::Results),
    ("orders/scripts", Table::Scripts),
    ("orders/states", Table::States),
    ("orders", Table::Orders),
];
/// The directory and id of each row of the table `site`.
const SITE_ROWS: [(&str, &str); 4] =
    [("orders", "barred"), ("orders", "roster-mark"), ("passkeys", "passkeys"), ("tokens", "tokens")];
const OTHER_DIRS: [&str; 5] = ["audit", "history", "orders/files", "passkeys", "tokens"];
/// The record of no node, which held the format of the audit log.
const FORMAT_MARKER: &str = "00000000000000000000000000000000";
/// The largest file besides those that orders name.
const FILE_MAX: u64 = ROW_BYTES_MAX as u64;
const FILE_MODE: u32 = 0o600;

/// One of the old directories, with its entries.
struct OldDir {
    dir: PrivateDir,
    names: Vec<FileName>,
}

impl OldDir {
    fn open(state_dir: &Path, path: &str) -> Result<Option<Self>, Failure> {
        let dir = match PrivateDir::open(&state_dir.join(path), DirRules::private()) {
            Err(DirError::Missing { .. }) => return Ok(None),
            opened => opened?,
        };
        let path = dir.path().display();
        access(dir.path(), AccessFlags::W_OK).or_failed(format!("cannot write to {path}; give it mode 0700"))?;
        let listing = dir.list(RESULTS_MAX)?;
        if !listing.complete {
            return Err(Failure::new(format!(
                "{} holds too many files; move away any that are not Lucia's",
                dir.path().display()
            )));
        }
        Ok(Some(Self { dir, names: listing.names }))
    }

    fn read(&self, name: &FileName, max_bytes: u64) -> Result<Vec<u8>, Failure> {
        Ok(self.dir.read(name, max_bytes, FileRules::private())?.into_bytes().unwrap_or_default())
    }

    /// Returns the files whose names end in `suffix`, with the rest of each name.
    fn files<'a>(&'a self, suffix: &'a str) -> impl Iterator<Item = (&'a FileName, &'a str)> {
        self.names.iter().filter_map(move |name| Some((name, name.as_str().strip_suffix(suffix)?)))
    }
}

/// Copies everything but the journal into the open transaction, and fails if a start would refuse any of it.
pub(super) fn import_files(connection: &mut Connection, state_dir: &Path, now: UnixTime) -> Result<(), Failure> {
    for (path, table) in TABLES {
        let Some(old) = OldDir::open(state_dir, path)? else { continue };
        for (name, id) in old.files(".json").filter(|(_, id)| *id != FORMAT_MARKER && !SITE_ROWS.contains(&(path, id)))
        {
            connection.write(vec![Write::Put(table, id.to_owned(), old.read(name, FILE_MAX)?)])?;
        }
    }
    for (path, id) in SITE_ROWS {
        let Some(old) = OldDir::open(state_dir, path)? else { continue };
        for (name, _) in old.files(".json").filter(|(_, stem)| *stem == id) {
            connection.write(vec![Write::Put(Table::Site, id.to_owned(), old.read(name, FILE_MAX)?)])?;
        }
    }
    if let Some(old) = OldDir::open(state_dir, "orders/files")? {
        import_order_files(connection, &old, now)?;
    }
    if let Some(old) = OldDir::open(state_dir, "history")? {
        import_history(connection, &old)?;
    }
    if let Some(old) = OldDir::open(state_dir, "audit")? {
        import_audit_log(connection, &old, now)?;
    }
    find_damaged_rows(connection).into_iter().next().map_or(Ok(()), |fault| Err(blame_file(state_dir, fault)))
}

/// A damaged file is left out, and the next order that names it uploads it again.
fn import_order_files(connection: &mut Connection, old: &OldDir, now: UnixTime) -> Result<(), Failure> {
    for (name, sha256) in old.files("").filter_map(|(name, id)| Some((name, id.parse::<Digest>().ok()?))) {
        let bytes = old.read(name, ORDER_FILE_MAX)?;
        if Digest::of(&bytes) == sha256 {
            let row = put_file(OrderFile { sha256, size: bytes.len() as u64 }, now)?;
            connection.write(put_chunks(sha256, 0, &bytes).chain([row]).collect())?;
        }
    }
    Ok(())
}

fn import_history(connection: &mut Connection, old: &OldDir) -> Result<(), Failure> {
    for (name, node) in old.files(".v1.csv").filter_map(|(name, id)| Some((name, id.parse().ok()?))) {
        match old.read(name, FILE_MAX) {
            Ok(bytes) => {
                let rows = NodeHistory::parse(node, &bytes).lines_by_row();
                connection.write(rows.into_iter().map(|(id, lines)| put_history_row(id, lines)).collect())?;
            }
            Err(error) => tracing::warn!("not importing a node's history: {}", error_chain(&*error)),
        }
    }
    Ok(())
}

/// The log is `audit.jsonl`, and then `audit-<number of the first line>.jsonl`.
fn import_audit_log(connection: &mut Connection, old: &OldDir, now: UnixTime) -> Result<(), Failure> {
    let first_line =
        |stem: &str| if stem == "audit" { Some(1) } else { stem.strip_prefix("audit-")?.parse::<u64>().ok() };
    let mut files: Vec<_> = old.files(".jsonl").filter_map(|(name, stem)| Some((first_line(stem)?, name))).collect();
    files.sort();
    let (mut end, mut is_torn) = (AuditPosition::default(), false);
    for (first_line, name) in files {
        let altered = || {
            format!(
                "{} has been altered, or a file before it is missing. Restore the audit directory from a backup, or \
                 keep it as evidence: move all its files away, and a new audit log will begin",
                old.dir.entry_path(name).display()
            )
        };
        // Only the last file can have been cut off by a crash.
        if is_torn || first_line != end.chain.entries + 1 {
            return Err(Failure::new(altered()));
        }
        let (file, mut offset) = (AppendFile::open(&old.dir, name, FILE_MODE)?, 0);
        while offset < file.len() {
            let (lines, mut writes) = (file.read_lines_from(offset, 1 << 20)?, Vec::new());
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                verify_next_line(&mut end.chain, line).map_err(|error| Failure::with_context(altered(), error))?;
                writes.extend(end.put_line(line.to_vec())?);
            }
            connection.write(writes)?;
            offset += lines.len() as u64;
        }
        is_torn = file.torn_tail_len() > 0;
    }
    let dropped = is_torn.then(|| AuditEntry::new(now, AuditActor::Controller, AuditAction::TornLineDropped));
    connection.write(end.append(dropped.into_iter())?)
}

/// The row is rolled back, so the fix applies to the file that it came from.
fn blame_file(state_dir: &Path, fault: StoreError) -> Failure {
    let path = |table: &str, id: &str| -> PathBuf {
        let of_table = TABLES.iter().find(|(_, known)| known.name() == table).map(|(dir, _)| dir);
        let dir = of_table.or_else(|| SITE_ROWS.iter().find(|(_, known)| *known == id).map(|(dir, _)| dir));
        state_dir.join(dir.unwrap_or(&"")).join(format!("{id}.json"))
    };
    match fault {
        StoreError::Damaged { table, id, without: Some(without), source } => {
            let path = path(table, &id);
            let what =
                format!("{} is damaged: restore it from a backup, or move it away (then {without})", path.display());
            Failure::with_context(what, source)
        }
        StoreError::Newer { table, id, found, .. } => Failure::new(format!(
            "{} has format {found}, which this version cannot read: reinstall the newer version",
            path(table, &id).display()
        )),
        other => other.into(),
    }
}

/// In the order in which they can be deleted.
fn old_dir_paths() -> impl Iterator<Item = &'static str> {
    OTHER_DIRS.into_iter().chain(TABLES.map(|(path, _)| path))
}

/// Opens the directories that [`delete_imported_files`] opens.
pub(super) fn check_old_dirs(state_dir: &Path) -> Result<(), Failure> {
    old_dir_paths().try_for_each(|path| OldDir::open(state_dir, path).map(drop))
}

/// Deletes the imported files. The top directories stay, empty, because their parent is root's.
pub(super) fn delete_imported_files(state_dir: &Path, export: &ExportFile) -> Result<(), Failure> {
    const UNDELETABLE: &str = "cannot delete the files that were imported into the database";
    for path in old_dir_paths() {
        let Some(OldDir { dir, mut names }) = OldDir::open(state_dir, path)? else { continue };
        names.retain(|name| !dir.entry_path(name).is_dir());
        dir.remove_pending_files(RESULTS_MAX).or_failed(UNDELETABLE)?;
        dir.remove_all(&names).or_failed(UNDELETABLE)?;
        let _ = std::fs::remove_dir(dir.path());
    }
    let former = ["1", "2", "3", "before-restore"].map(|suffix| parse_file_name(&format!("{STATE}.{suffix}")));
    export.dir.remove_all(&former.into_iter().collect::<Result<Vec<_>, _>>()?).or_failed(UNDELETABLE)
}
