//! Diagnoses a state that prevents the start, and makes the two repairs that need a person's decision.

use std::path::PathBuf;
use std::sync::Arc;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_durable::{AppendFile, MarkerState, PrivateDir, ReadError, RuleBreach};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Journal;
use lucia_proto::pki::chain::Root;

use super::audit_log::{ANCHOR, AuditLogError, AuditPosition};
use super::damaged_rows::find_damaged_rows;
use super::document::StoreError;
use super::export::{ExportError, ExportFile, ExportedJournal, STATE, check_dir_is_unused, read_marker};
use super::import::check_old_dirs;
use super::journal_rows::{HEAD, load_journal};
use super::last_seen::LastSeen;
use super::layout::{Layout, parse_file_name};
use super::lease::{LeaseKind, StoredLease};
use super::open::{
    StartPlan, connect_sqlite, fill_database, open_postgres_exclusively, open_sqlite, plan_start, sqlite_path,
};
use super::register::read_register;
use super::site::SiteState;
use super::sql::{Connection, ROW_BYTES_MAX, Table, Write};
use crate::config::Config;
use crate::refusal::error_chain;

const NO_DIRECTORY: &str = "cannot use the journal's directory; run this as root";
const PROGRAM: &str = "lucia-controller doctor";

/// What `doctor` found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// What was examined, a line each.
    pub findings: Vec<String>,
    /// What prevents the start and how to fix it, a sentence each. Empty if nothing does.
    pub hints: Vec<String>,
}

impl Report {
    fn add_journal(&mut self, place: &str, journal: &Journal) {
        let (generation, machines, tasks) = (journal.generation, journal.machines.len(), journal.tasks.len());
        self.findings.push(format!("{place}  intact: generation {generation}, machines {machines}, tasks {tasks}"));
    }
}

pub(super) fn database_name(config: &Config) -> String {
    config.store.url.as_ref().map_or_else(|| sqlite_path(config).display().to_string(), ToString::to_string)
}

/// Connects to the configured database without a lease. Returns `None` if its file is missing.
pub(super) fn connect(config: &Config) -> Result<Option<Connection>, Failure> {
    match &config.store.url {
        Some(url) => Connection::postgres(url, &config.store).map(Some),
        None => connect_sqlite(config),
    }
}

pub(super) fn connect_to_site(config: &Config, fleet: Digest) -> Result<Connection, StoreError> {
    let missing = || {
        StoreError::Unusable(format!(
            "{} is missing or empty; start the controller, or restore it",
            database_name(config)
        ))
    };
    let mut connection = connect(config)?.ok_or_else(missing)?;
    match SiteState::read(&mut connection, fleet)? {
        None if config.store.url.is_none() => return Err(missing()),
        state => SiteState::check_in_use(state)?,
    }
    Ok(connection)
}

/// Examines the state without changing anything. The controller may be running.
///
/// # Errors
/// The state directory of a site in SQLite cannot be opened at all.
pub fn diagnose_state(config: &Config, fleet: Digest) -> Result<Report, Failure> {
    let mut report = Report::default();
    let dir = match Layout::open_journal_dir(config) {
        // With PostgreSQL, only the relay's host has an export.
        Err(_) if config.store.url.is_some() && !config.state_dir.join("onboarding").exists() => None,
        dir => Some(dir.or_failed(NO_DIRECTORY)?),
    };
    let has_shared_dirs = dir.is_some();
    // The export first, or it could be newer than our view of the database.
    let exported = dir.as_ref().and_then(|dir| examine_export(config, dir, &mut report));
    let has_marker = dir.is_some_and(|dir| matches!(read_marker(&dir), Ok(MarkerState::Present)));
    if let Err(error) = examine_database(config, fleet, exported.as_ref(), has_marker, &mut report) {
        report.hints.push(error_chain(&error));
    }
    let store = Layout::check_store_dir(config).and_then(|dir| match dir {
        Some(dir) if config.store.url.is_some() => LastSeen::read(&dir).map(drop),
        _ => Ok(()),
    });
    let shared = if has_shared_dirs { Layout::check(config) } else { Ok(()) };
    for hint in [store, shared].into_iter().filter_map(Result::err).map(|error| error_chain(&*error)) {
        // Opening the database may have reported the same directory.
        if !report.hints.contains(&hint) {
            report.hints.push(hint);
        }
    }
    Ok(report)
}

fn accept_hint(config: &Config) -> String {
    let program = if config.store.url.is_some() { "relay" } else { "controller" };
    format!("stop the {program}, run `lucia-controller doctor --accept-database`, and start it again")
}

fn examine_export(config: &Config, dir: &PrivateDir, report: &mut Report) -> Option<ExportedJournal> {
    let path = dir.path().join(STATE).display().to_string();
    let marker = read_marker(dir);
    match marker.and_then(|marker| if marker == MarkerState::Absent { check_dir_is_unused(dir, 0) } else { Ok(()) }) {
        Ok(()) => {}
        Err(ExportError::Foreign { .. }) => report.hints.push(format!(
            "the lease is missing, so this state came from elsewhere; if it is the right one, {}",
            accept_hint(config)
        )),
        Err(error) => report.hints.push(error_chain(&error)),
    }
    let error = match ExportedJournal::read(dir) {
        Ok(exported) => {
            exported.iter().for_each(|exported| report.add_journal(&path, &exported.journal));
            return exported;
        }
        Err(error) => error,
    };
    let cause = std::error::Error::source(&error).map_or_else(|| error.to_string(), error_chain);
    report.findings.push(format!("{path}  unusable: {cause}"));
    let has_database = config.store.url.is_some() || sqlite_path(config).exists();
    report.hints.push(match error {
        ExportError::Read(error) if may_be_intact(&error) => {
            format!("{cause}. Then run `lucia-controller doctor` again")
        }
        _ if has_database => format!("the export is only a copy of the database, so {}", accept_hint(config)),
        _ => format!("restore {path} from a backup; if version 0.3 wrote it, {path}.1 is only one change older"),
    });
    None
}

/// Whether the content may be intact: it is a regular file whose bytes were not read.
const fn may_be_intact(error: &ReadError) -> bool {
    match error {
        ReadError::Refused { breach, .. } => !matches!(breach, RuleBreach::Kind { .. }),
        // A later version wrote it and can read it.
        ReadError::Failed { .. } | ReadError::Newer { .. } => true,
        _ => false,
    }
}

/// The caller has read this file for the fleet's id, and reports what is wrong with it.
fn read_root(config: &Config) -> Option<Root> {
    Root::from_pem(&text_file::read_trimmed(&config.root_file).ok()?).ok()
}

fn examine_database(
    config: &Config,
    fleet: Digest,
    exported: Option<&ExportedJournal>,
    has_marker: bool,
    report: &mut Report,
) -> Result<(), StoreError> {
    let (name, mut connection) = (database_name(config), connect(config)?);
    let state = connection.as_mut().map(|connection| SiteState::read(connection, fleet)).transpose()?.flatten();
    if config.store.url.is_some() {
        SiteState::check_in_use(state)?;
    } else {
        match plan_start(config, state, exported, has_marker)? {
            StartPlan::Import => {
                let finding = format!("{name}  not created yet: the next start imports the files of version 0.3");
                report.findings.push(finding);
                let fill = |trial: &mut Connection| fill_database(trial, config, exported, fleet, UnixTime::EPOCH);
                Connection::temporary()?.transact(fill).map_err(Failure::from)?;
            }
            StartPlan::FinishImport => check_old_dirs(&config.state_dir)?,
            StartPlan::Create | StartPlan::Open => {}
        }
    }
    let Some(mut connection) = connection.filter(|_| state.is_some()) else { return Ok(()) };
    if let Some(damage) = connection.find_corruption()? {
        return Err(StoreError::Unusable(format!(
            "{name} is damaged ({damage}); restore the controller from a backup"
        )));
    }
    let mut faults = find_damaged_rows(&mut connection);
    faults.extend(read_root(config).and_then(|root| read_register(&mut connection, &root, &fleet).err()));
    let leases = LeaseKind::ALL.into_iter().filter(|_| config.store.url.is_some());
    faults.extend(leases.filter_map(|kind| StoredLease::read(&mut connection, kind).err()));
    report.hints.extend(faults.iter().map(|fault| error_chain(fault)));
    report
        .hints
        .extend(connection.in_snapshot(AuditPosition::verify_since_anchor).err().map(|error| error_chain(&error)));
    let journal = connection.in_snapshot(load_journal)?;
    report.add_journal(&name, &journal);
    if exported.is_some_and(|exported| exported.position().check_is_part_of(&journal).is_err()) {
        report.hints.push(format!(
            "the export has changes that the database lacks, so the database was restored or has lost commits. If there \
             is no newer copy of it, {}. Then run `lucia-enrollment-worker audit accept`",
            accept_hint(config)
        ));
    }
    Ok(())
}

/// Trusts the database: writes the export again, and adopts a directory that came from elsewhere.
///
/// # Errors
/// The controller or relay that writes the export is running, or the database is damaged. Nothing is changed then.
pub fn accept_database(config: &Config, fleet: Digest) -> Result<(), Failure> {
    let dir = Layout::open_journal_dir(config).or_failed(NO_DIRECTORY)?;
    if ExportedJournal::read(&dir).is_ok_and(|exported| exported.is_some_and(|exported| exported.predates_database())) {
        // It is no export, but the only copy of a journal that has yet to be imported.
        return ExportFile::adopt(dir, PROGRAM)?.write_marker();
    }
    let mut connection = connect_to_site(config, fleet)?;
    // Check before creating a lease, which would make the directory look like ours.
    connection.in_snapshot(load_journal)?;
    let export = ExportFile::adopt(dir, PROGRAM)?;
    export.write(&connection.in_snapshot(load_journal)?).map(drop)
}

/// Deletes the row `TABLE/ID`, or the whole log for `audit`, after saving it in a file. Returns that file.
///
/// # Errors
/// A controller is running, the row does not exist, or the site cannot do without it.
pub fn discard(config: &Config, fleet: Digest, target: &str, now: UnixTime) -> Result<PathBuf, Failure> {
    let (table, id) = target.split_once('/').unwrap_or((target, ""));
    let lease = LeaseKind::ALL.into_iter().find(|kind| table == Table::Leases.name() && id == kind.id());
    if let Some(kind) = lease.filter(|_| config.store.url.is_some()) {
        return replace_damaged_lease(config, fleet, kind, now);
    }
    let table = match (table.parse(), id) {
        (Ok(Table::Audit), "") => Table::Audit,
        (Ok(Table::Audit | Table::Machines | Table::Tasks | Table::Events | Table::Leases), _)
        | (_, "")
        | (Err(_), _) => {
            return Err(Failure::new("only a row that `lucia-controller doctor` names, or audit, can be discarded"));
        }
        (Ok(Table::Site), id) if id == HEAD.id || id == "site" => {
            return Err(Failure::new("the site cannot do without this row; restore the controller from a backup"));
        }
        (Ok(table), _) => table,
    };
    connect_to_site(config, fleet)?;
    let database = match &config.store.url {
        Some(url) => open_postgres_exclusively(config, url, fleet)?,
        None => {
            let dir = Layout::open_journal_dir(config).or_failed(NO_DIRECTORY)?;
            open_sqlite(config, &Arc::new(ExportFile::acquire(dir, PROGRAM)?))?
        }
    };
    let row = database.reader().get(table, id, ROW_BYTES_MAX)?;
    if table != Table::Audit && row.is_none() {
        return Err(Failure::new("the database has no such row; `lucia-controller doctor` lists the damaged ones"));
    }
    let (mut copy, path) = open_copy(config, table, now)?;
    let mut save = |body: &[u8]| append_row(&mut copy, body);
    let writes = match row {
        Some(body) => save(&body).map(|()| vec![Write::Delete(table, id.to_owned())])?,
        None => {
            let save_all = |rows: Vec<(String, Vec<u8>)>| rows.iter().try_for_each(|(_, line)| save(line));
            database.reader().scan(table, ("", ""), ROW_BYTES_MAX, save_all)?;
            vec![Write::DeleteAll(table), ANCHOR.kind.delete(ANCHOR.id)]
        }
    };
    copy.sync()?;
    database.commit(writes)?;
    Ok(path)
}

fn open_copy(config: &Config, table: Table, now: UnixTime) -> Result<(AppendFile, PathBuf), Failure> {
    let (dir, name) = (Layout::open_store_dir(config)?, parse_file_name(&format!("discarded-{table}-{}", now.secs()))?);
    Ok((AppendFile::open(&dir, &name, 0o600)?, dir.entry_path(&name)))
}

fn append_row(copy: &mut AppendFile, body: &[u8]) -> Result<(), Failure> {
    Ok(copy.append(&[body.strip_suffix(b"\n").unwrap_or(body), b"\n"].concat())?)
}

/// A process that still has the old lease fails at its next commit, and has stopped before a candidate takes the new one.
fn replace_damaged_lease(config: &Config, fleet: Digest, kind: LeaseKind, now: UnixTime) -> Result<PathBuf, Failure> {
    let mut connection = connect_to_site(config, fleet)?;
    match StoredLease::read(&mut connection, kind) {
        Err(StoreError::Damaged { .. }) => {}
        Err(error) => return Err(error.into()),
        Ok(_) => return Err(Failure::new("this lease is not damaged, and was left untouched")),
    }
    let (mut copy, path) = open_copy(config, Table::Leases, now)?;
    let body = connection.get(Table::Leases, kind.id(), ROW_BYTES_MAX)?.unwrap_or_default();
    append_row(&mut copy, &body)?;
    copy.sync()?;
    connection.transact(|connection| connection.write(vec![kind.create(Some(config.store.name()?))?]))?;
    Ok(path)
}

/// Verifies the whole audit log without changing it, and returns its end. The controller may be running.
///
/// # Errors
/// See [`AuditLogError`].
pub fn verify_audit(config: &Config, fleet: Digest) -> Result<AuditPosition, AuditLogError> {
    AuditPosition::verify_all(&mut connect_to_site(config, fleet)?)
}
