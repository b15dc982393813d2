//! `store export` and `store import`: the whole site as one stream, for a backup. Either database reads the other's.
//!
//! The stream is the line `lucia-store 1`, then for each row the JSON line `[TABLE, ID, LENGTH]` and that many bytes, and
//! last the line `null`, so that a truncated one is noticed.

use std::collections::BTreeSet;
use std::io::{BufRead, Read as _, Write as IoWrite};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::restore::{CredentialKind, ImportReport, RestoredCredential};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Journal;
use lucia_proto::node::enrollment::IdentityRecord;
use lucia_proto::pki::key::VerificationCode;

use super::audit_log::AuditPosition;
use super::doctor::{connect, connect_to_site, database_name};
use super::document::{Document as _, StoreError};
use super::drafts::OrderRow;
use super::export::ExportFile;
use super::journal_rows::load_journal;
use super::layout::Layout;
use super::lease::LeaseKind;
use super::open::connect_or_create_sqlite;
use super::passkeys::{load_passkeys, retain_passkeys};
use super::roster_mark::ROSTER_MARK;
use super::site::SiteState;
use super::sql::{Connection, ROW_BYTES_MAX, Table, Write};
use super::table::ConnectorRow;
use super::tokens::TOKENS;
use crate::config::Config;

const FIRST_LINE: &[u8] = b"lucia-store 1\n";
/// More than a table's name and the longest id take.
const LINE_MAX: u64 = 4096;
/// Bytes of rows that one statement of an import writes.
const BATCH_BYTES: usize = 4 << 20;
const UNRESTORABLE: &str = "a backup of this database could not be restored; run: lucia-controller doctor";
/// We write no longer id.
const ID_BYTES_MAX: usize = 256;
/// Bytes of rows that an export copies into memory to check them. The largest fleet has less.
const CHECKED_BYTES_MAX: usize = 512 << 20;
const TRUNCATED: &str = "the export is truncated or damaged";

/// Writes one consistent view of the site. The controller may be running.
///
/// # Errors
/// The database cannot be read, has damage that [`import_site`] would refuse, or `output` cannot be written.
pub fn export_site(config: &Config, fleet: Digest, output: &mut impl IoWrite, now: UnixTime) -> Result<(), Failure> {
    output.write_all(FIRST_LINE)?;
    // The rows that an import parses are copied here and checked. A second query of the source could return other rows.
    let (mut copy, mut copied_bytes) = (Connection::in_memory()?, 0);
    copy.create_or_empty_tables()?;
    connect_to_site(config, fleet)?.in_snapshot(|connection| {
        connection.allow_idle_transaction()?;
        Table::all().filter(|table| table.is_state()).try_for_each(|table| {
            let first_id = first_id_that_an_import_reads(table, &mut copy).or_failed(UNRESTORABLE)?;
            connection.scan(table, ("", ""), ROW_BYTES_MAX, |mut rows| {
                rows.iter().try_for_each(|(id, body)| write_row(output, table, id, body))?;
                rows.retain(|(id, _)| first_id.as_ref().is_some_and(|first| first <= id));
                copied_bytes += rows.iter().map(|(id, body)| id.len() + body.len()).sum::<usize>();
                if copied_bytes > CHECKED_BYTES_MAX {
                    return Err(Failure::new(format!("the table {table} is too large; run: lucia-controller doctor")));
                }
                copy.write(rows.into_iter().map(|(id, body)| Write::Put(table, id, body)).collect())
            })
        })
    })?;
    check_importable(&mut copy, fleet, now).or_failed(UNRESTORABLE)?;
    output.write_all(b"null\n")?;
    Ok(output.flush()?)
}

/// Returns `None` for a table whose rows an import only stores. The site's table, with the audit anchor, comes first.
fn first_id_that_an_import_reads(table: Table, copy: &mut Connection) -> Result<Option<String>, StoreError> {
    Ok(match table {
        Table::Site | Table::Machines | Table::Tasks | Table::Events | Table::Connector => Some(String::new()),
        Table::Audit => Some(AuditPosition::anchor_id(copy)?),
        _ => None,
    })
}

/// Reads what an import reads. A backup that cannot be restored would otherwise replace those that can.
fn check_importable(copy: &mut Connection, fleet: Digest, now: UnixTime) -> Result<(), Failure> {
    SiteState::check_in_use(SiteState::read(copy, fleet)?)?;
    finish_import(copy, &[], now).map(drop)
}

fn write_row(output: &mut impl IoWrite, table: Table, id: &str, body: &[u8]) -> Result<(), Failure> {
    // SQLite's `length` undercounts an id with a NUL or invalid UTF-8, so the query may have let a long one through.
    if id.len() > ID_BYTES_MAX || id.contains('\0') {
        return Err(Failure::new(UNRESTORABLE));
    }
    if body.len() > ROW_BYTES_MAX {
        return Err(Failure::new(format!("the row {table}/{} is too large; run: lucia-controller doctor", escape(id))));
    }
    writeln!(output, "{}", serde_json::to_string(&(table.name(), id, body.len()))?)?;
    Ok(output.write_all(body)?)
}

fn read_line(input: &mut impl BufRead) -> Result<Vec<u8>, Failure> {
    let mut line = Vec::new();
    input.take(LINE_MAX).read_until(b'\n', &mut line)?;
    Ok(line)
}

/// Returns `None` after the last row.
fn read_row(input: &mut impl BufRead) -> Result<Option<(Table, String, Vec<u8>)>, Failure> {
    let head: Option<(String, String, usize)> = serde_json::from_slice(&read_line(input)?).or_failed(TRUNCATED)?;
    let Some((table, id, length)) = head else { return Ok(None) };
    let table = table.parse::<Table>().ok().filter(|table| table.is_state() && length <= ROW_BYTES_MAX);
    let table = table.ok_or_else(|| Failure::new("the export has an unknown table; install a newer version"))?;
    let mut body = vec![0; length];
    input.read_exact(&mut body).or_failed(TRUNCATED)?;
    Ok(Some((table, id, body)))
}

/// Checks that an import would overwrite nothing.
///
/// # Errors
/// The database has a site that a controller has used, or cannot be read.
pub fn check_can_import(config: &Config, fleet: Digest) -> Result<(), Failure> {
    connect(config)?.map_or(Ok(()), |mut connection| check_is_unused(config, &mut connection, fleet))
}

fn check_is_unused(config: &Config, connection: &mut Connection, fleet: Digest) -> Result<(), Failure> {
    let hint = match (SiteState::read(connection, fleet), &config.store.url) {
        (Ok(None | Some(SiteState::Restored(_))), _) => return Ok(()),
        (Err(StoreError::Failed(failure)), Some(_)) => return Err(failure),
        (_, Some(_)) => {
            "If it is intact, restore only the worker: --only worker. Otherwise use an empty database".to_owned()
        }
        (_, None) => format!("To replace it, stop the services and run: mv {0} {0}.old", config.state_dir.display()),
    };
    Err(Failure::new(format!("{} has a site, which is never overwritten. {hint}", database_name(config))))
}

/// Fills an empty database from an export, in one transaction. It replaces an import that no controller has used yet.
/// Of the passkeys and API tokens, only those in `keep` stay.
///
/// # Errors
/// As [`check_can_import`], or the export is truncated, damaged or of another fleet. Nothing is changed then.
pub fn import_site(
    config: &Config,
    fleet: Digest,
    input: &mut impl BufRead,
    keep: &[VerificationCode],
    now: UnixTime,
) -> Result<ImportReport, Failure> {
    if read_line(input)? != FIRST_LINE {
        return Err(Failure::new("this is not the output of `store export`, or that of a newer version"));
    }
    let Layout { onboarding, .. } = Layout::open(config).or_failed("run this on the worker's host, as root")?;
    check_can_import(config, fleet)?;
    let export = ExportFile::adopt(onboarding, "lucia-controller store import")?;
    let mut connection = match &config.store.url {
        Some(url) => Connection::postgres(url, &config.store)?,
        None => connect_or_create_sqlite(config)?,
    };
    let mut imported = None;
    connection.transact(|connection| {
        check_is_unused(config, connection, fleet)?;
        connection.allow_idle_transaction()?;
        connection.create_or_empty_tables()?;
        let canceled_orders = copy_rows(input, connection, now)?;
        SiteState::check_in_use(SiteState::read(connection, fleet)?)?;
        connection.write(vec![SiteState::Restored(now).put(fleet)?])?;
        if config.store.url.is_some() {
            LeaseKind::ALL.iter().try_for_each(|kind| connection.write(vec![kind.create(None)?]))?;
        }
        let (journal, report) = finish_import(connection, keep, now)?;
        imported = Some((journal, ImportReport { canceled_orders, ..report }));
        Ok(())
    })?;
    let (journal, report) = imported.ok_or_else(|| Failure::new(TRUNCATED))?;
    export.write(&journal)?;
    Ok(report)
}

/// Returns how many orders it has canceled.
fn copy_rows(input: &mut impl BufRead, connection: &mut Connection, now: UnixTime) -> Result<u64, Failure> {
    let (mut batch, mut bytes, mut corrections) = (Vec::new(), 0, Corrections::default());
    while let Some((table, id, body)) = read_row(input)? {
        bytes += id.len() + body.len();
        batch.extend(corrections.apply(table, id, body, now));
        if bytes >= BATCH_BYTES {
            connection.write(std::mem::take(&mut batch))?;
            bytes = 0;
        }
    }
    connection.write(batch)?;
    Ok(corrections.canceled_orders)
}

/// Drops what is wrong once the fleet has moved on.
#[derive(Default)]
struct Corrections {
    /// An export has these before the orders.
    machines: BTreeSet<NodeId>,
    canceled_orders: u64,
}

impl Corrections {
    /// A damaged row stays as it is, for `doctor` to report. One that is too large once it is corrected was padded by an
    /// attacker, and is dropped.
    fn apply(&mut self, table: Table, id: String, body: Vec<u8>, now: UnixTime) -> Option<Write> {
        match table {
            // They may have been used up or revoked since.
            Table::PlainTokens => return None,
            // It is not signed, and a forged one would reject every roster.
            Table::Site if id == ROSTER_MARK.id => return None,
            Table::Machines => self.machines.extend(id.parse::<NodeId>()),
            Table::NodeRecords => {
                // The agent may have restarted more often than it remembers, and would then look like a clone.
                if let Ok((_, mut record)) = IdentityRecord::parse_row(&id, &body)
                    && let Some(lineage) = record.lineage.as_mut()
                {
                    lineage.forget_current_start();
                    return IdentityRecord::KIND.put(&id, &record).ok();
                }
            }
            Table::Orders => {
                if let Ok((_, mut order)) = OrderRow::parse_row(&id, &body)
                    && order.cancel_undelivered(|node| self.machines.contains(node), now)
                {
                    self.canceled_orders += 1;
                    return OrderRow::KIND.put(&id, &order).ok();
                }
            }
            _ => {}
        }
        Some(Write::Put(table, id, body))
    }
}

/// No site counts this far, and a counter that passes 2^53 can no longer be read. The limit grows faster than a counter, so
/// that one which was forged to just under it does not pass it after a restore.
const fn counter_max(now: UnixTime) -> u64 {
    now.secs().saturating_mul(1 << 18).saturating_add(1 << 48)
}

/// Checks the journal and the audit log, and records the restore there.
fn finish_import(
    connection: &mut Connection,
    keep: &[VerificationCode],
    now: UnixTime,
) -> Result<(Journal, ImportReport), Failure> {
    let journal = load_journal(connection)?;
    let mut end = AuditPosition::verify_since_anchor(connection)?;
    if [journal.generation, journal.last_event_id, end.chain.entries, end.bytes]
        .iter()
        .any(|count| *count > counter_max(now))
    {
        return Err(Failure::new("a counter of the journal or the audit log is forged; restore an older backup"));
    }
    connection
        .write(end.append([AuditEntry::new(now, AuditActor::Controller, AuditAction::SiteRestored)].into_iter())?)?;
    let credentials = revoke_credentials(connection, keep, now)?;
    Ok((journal, ImportReport { audit: end.chain, credentials, canceled_orders: 0 }))
}

/// Deletes the passkeys and tokens that are not in `keep`, and returns all that the backup had.
fn revoke_credentials(
    connection: &mut Connection,
    keep: &[VerificationCode],
    now: UnixTime,
) -> Result<Vec<RestoredCredential>, Failure> {
    let mut credentials = Vec::new();
    for key in load_passkeys(connection)? {
        credentials.push(RestoredCredential {
            owner: Some(key.owner),
            code: key.code,
            kind: CredentialKind::Passkey(key.label),
        });
    }
    retain_passkeys(connection, keep)?;
    if let Some(mut row) = TOKENS.read(connection)? {
        for token in row.tokens.iter().filter(|token| now < token.expires_at) {
            let kind = CredentialKind::Token(token.name.clone());
            credentials.push(RestoredCredential { owner: Some(token.owner.clone()), code: token.code(), kind });
        }
        row.tokens.retain(|token| keep.contains(&token.code()));
        connection.write(vec![TOKENS.put(&row)?])?;
    }
    for (hash, _) in ConnectorRow::load_all(connection)? {
        let code = VerificationCode::from_digest(&hash);
        if !keep.contains(&code) {
            connection.write(vec![ConnectorRow::KIND.delete(hash)])?;
        }
        credentials.push(RestoredCredential { owner: None, code, kind: CredentialKind::Connector });
    }
    Ok(credentials)
}
