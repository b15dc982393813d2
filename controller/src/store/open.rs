//! Opening a site's database for writing: SQLite under the directory's lease, or PostgreSQL under the lease in a row.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::LeaseError;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::{Clock as _, UnixTime};
use lucia_proto::files::journal::Journal;
use nix::unistd::{AccessFlags, access};

use super::database::Database;
use super::document::StoreError;
use super::export::{ExportFile, ExportedJournal, Exporter};
use super::import::{delete_imported_files, import_files};
use super::journal_rows::{journal_writes, load_journal};
use super::layout::{Layout, parse_file_name};
use super::lease::{Candidate, LeaseKind, StoredLease, TAKEOVER_AFTER};
use super::open_error::OpenError;
use super::site::SiteState;
use super::sql::Connection;
use crate::config::{Config, PostgresUrl};

const SQLITE_FILE: &str = "controller.db";
/// How often a candidate reads the lease.
pub(crate) const LEASE_POLL: Duration = Duration::from_millis(250);

pub(crate) fn sqlite_path(config: &Config) -> PathBuf {
    config.state_dir.join("store").join(SQLITE_FILE)
}

/// Connects to the SQLite file if it exists.
pub(crate) fn connect_sqlite(config: &Config) -> Result<Option<Connection>, Failure> {
    let path = sqlite_path(config);
    let exists = path.try_exists().or_failed(format!("cannot access {}; run this as root", path.display()))?;
    if !exists {
        return Ok(None);
    }
    // The directory's owner and mode protect the file.
    Layout::open_store_dir(config)?;
    // SQLite would open it for reading, and fail only at the first commit.
    let hint = "give it to the controller's user with mode 0600, on a disk that can be written";
    access(&path, AccessFlags::W_OK).or_failed(format!("cannot write to {}; {hint}", path.display()))?;
    Connection::sqlite(&path).map(Some)
}

pub(crate) fn connect_or_create_sqlite(config: &Config) -> Result<Connection, Failure> {
    if let Some(connection) = connect_sqlite(config)? {
        return Ok(connection);
    }
    // SQLite would make it readable by others, and gives its log the same mode.
    Layout::open_store_dir(config)?.create_new(&parse_file_name(SQLITE_FILE)?, &[], 0o600)?;
    Connection::sqlite(&sqlite_path(config))
}

/// Opens an existing SQLite file for the process that has the directory's lease.
pub(crate) fn open_sqlite(config: &Config, export: &Arc<ExportFile>) -> Result<Database, Failure> {
    let (path, export) = (sqlite_path(config), Arc::clone(export));
    let connections = [Connection::sqlite(&path)?, Connection::sqlite(&path)?];
    let identity = |path: &PathBuf| std::fs::metadata(path).map(|file| (file.dev(), file.ino())).ok();
    let opened = identity(&path);
    // Commits to a file that was deleted or replaced would be lost without an error.
    let guard = move || match identity(&path) {
        current if current == opened => export.check_lease(),
        _ => Err(LeaseError::TakenOver { path: path.clone() }),
    };
    Database::in_directory(config, connections, Box::new(guard))
}

/// What a start finds in the state directory, and has to do about it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum StartPlan {
    Create,
    Import,
    /// The import is committed, but its files may still exist.
    FinishImport,
    Open,
}

/// Decides how to start on SQLite. Nothing is ever recreated.
pub(super) fn plan_start(
    config: &Config,
    state: Option<SiteState>,
    exported: Option<&ExportedJournal>,
    has_marker: bool,
) -> Result<StartPlan, StoreError> {
    let has_old_journal = exported.is_some_and(ExportedJournal::predates_database);
    let path = sqlite_path(config);
    match (state, has_old_journal) {
        // Until its journal is replaced, version 0.3 can still run, and change its files.
        (None | Some(SiteState::Imported), true) => Ok(StartPlan::Import),
        (None, false) if exported.is_none() && !has_marker => Ok(StartPlan::Create),
        (None, false) => Err(StoreError::Unusable(format!(
            "{} is missing or empty, although this directory has been used before (`lucia-controller doctor` shows what is left). \
             Restore the controller from a backup; if the site uses PostgreSQL, set store.url",
            path.display()
        ))),
        (Some(SiteState::Imported), false) => Ok(StartPlan::FinishImport),
        (Some(_), true) => Err(StoreError::Unusable(format!(
            "onboarding/state.json is from version 0.3, but {0} exists too, as after restoring an old backup over this \
             site. To import the backup, move {0} and the files beside it away",
            path.display()
        ))),
        (Some(_), false) => SiteState::check_in_use(state).map(|()| StartPlan::Open),
    }
}

/// A site in SQLite, open and exported.
pub(crate) struct SqliteSite {
    pub(crate) database: Arc<Database>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) export: Arc<ExportFile>,
    pub(crate) exporter: Arc<Exporter>,
}

impl SqliteSite {
    /// Opens the database. The first start creates it, from the files of version 0.3 if there are any.
    pub(crate) fn open(config: &Config, export: ExportFile, fleet: Digest, now: UnixTime) -> Result<Self, OpenError> {
        let (exported, export) = (export.read()?, Arc::new(export));
        let mut existing = connect_sqlite(config)?;
        let state = existing.as_mut().map(|connection| SiteState::read(connection, fleet)).transpose()?.flatten();
        let plan = plan_start(config, state, exported.as_ref(), export.has_marker())?;
        if matches!(plan, StartPlan::Create | StartPlan::Import) {
            create_database(config, exported.as_ref(), fleet, now)?;
        }
        let database = open_sqlite(config, &export)?;
        let journal = load_journal(&mut database.reader())?;
        exported.iter().try_for_each(|exported| exported.position().check_is_part_of(&journal))?;
        let is_current = |exported: &ExportedJournal| {
            !exported.predates_database() && exported.journal.generation == journal.generation && export.has_marker()
        };
        if !exported.as_ref().is_some_and(is_current) {
            // Its format also keeps version 0.3 from starting on files that are about to be deleted.
            export.write(&journal)?;
        }
        if matches!(plan, StartPlan::Import | StartPlan::FinishImport) {
            delete_imported_files(&config.state_dir, &export)?;
            database.commit(vec![SiteState::InUse.put(fleet)?])?;
            tracing::info!("imported the state into {}", sqlite_path(config).display());
        }
        let journal = Arc::new(journal);
        let exporter = Arc::new(Exporter::new(Arc::clone(&export), Arc::clone(&journal)));
        Ok(Self { database: Arc::new(database), journal, export, exporter })
    }
}

/// Creates the tables and fills them, in one transaction.
fn create_database(
    config: &Config,
    old: Option<&ExportedJournal>,
    fleet: Digest,
    now: UnixTime,
) -> Result<(), Failure> {
    let created = connect_or_create_sqlite(config)?.transact(|connection| {
        fill_database(connection, config, old, fleet, now)?;
        Ok(lucia_durable::crash_point!("controller/database-filled", &config.state_dir)?)
    });
    Ok(created?)
}

/// Gives a new database its first rows. `doctor` does this with a temporary one.
pub(super) fn fill_database(
    connection: &mut Connection,
    config: &Config,
    old: Option<&ExportedJournal>,
    fleet: Digest,
    now: UnixTime,
) -> Result<(), Failure> {
    let empty = Journal::empty();
    connection.create_or_empty_tables()?;
    connection.write(journal_writes(&empty, old.map_or(&empty, |old| &old.journal))?)?;
    connection.write(vec![old.map_or(SiteState::InUse, |_| SiteState::Imported).put(fleet)?])?;
    if old.is_some() {
        tracing::info!("importing the files of version 0.3 into a database; a large site takes some minutes");
        import_files(connection, &config.state_dir, now).or_failed("cannot import the files of version 0.3")?;
    }
    Ok(())
}

/// Takes the controllers' lease in PostgreSQL, unless one of them is running. After a crash, that takes 10 s.
pub(crate) fn open_postgres_exclusively(
    config: &Config,
    url: &PostgresUrl,
    fleet: Digest,
) -> Result<Database, StoreError> {
    let mut connection = Connection::postgres(url, &config.store)?;
    if SiteState::read(&mut connection, fleet)?.is_none() {
        SiteState::check_in_use(None)?;
    }
    let mut candidate = Candidate::new(config.store.name()?);
    let first = StoredLease::read(&mut connection, LeaseKind::Controller)?;
    for _ in 0..2 * TAKEOVER_AFTER.as_millis() / LEASE_POLL.as_millis() {
        let lease = StoredLease::read(&mut connection, LeaseKind::Controller)?;
        if candidate.may_take_over(&lease, SystemClock.since_boot())
            && let Some(database) = Database::take_over(config, url, &mut candidate, &lease)?
        {
            return Ok(database);
        }
        if lease.row != first.row {
            break;
        }
        std::thread::park_timeout(LEASE_POLL);
    }
    let owner = first.owner_name();
    Err(StoreError::Unusable(format!("the controller on {owner} is running; stop every controller of the site first")))
}
