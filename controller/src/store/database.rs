//! An open database, and the right to write to it.
//!
//! One connection writes and another reads, so that a download never delays a commit. After a commit with an unknown
//! result, or once the lease is lost, memory and database may differ. Writing then stops permanently, and the program exits.

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::LeaseError;
use lucia_durable::crash_point::external_step;
use lucia_proto::base::time::Clock as _;

use super::lease::{Candidate, LEASE_LIFETIME, LeaseMark, LeaseStep, RENEW_INTERVAL, StoredLease};
use super::sql::{CommitError, Connection, Table, Write};
use crate::config::{Config, PostgresUrl};
use crate::lock::lock;
use crate::refusal::error_chain;

/// How soon a renewal that is due, or has failed, is tried.
const RENEW_CHECK: Duration = Duration::from_millis(200);

/// Checks that this process still owns the directory of an SQLite database.
pub(super) type DirectoryGuard = Box<dyn Fn() -> Result<(), LeaseError> + Send + Sync>;

/// An open database.
pub struct Database {
    reader: Mutex<Connection>,
    writer: Arc<Writer>,
    /// Ends the thread that renews the lease when it is dropped.
    _renewing: Option<mpsc::SyncSender<()>>,
}

/// What keeps a second writer out.
enum Fence {
    /// Nothing. This is for the rows in which each controller describes itself.
    None,
    Directory(DirectoryGuard),
    Lease(Box<Mutex<LeaseState>>),
}

struct LeaseState {
    stored: StoredLease,
    /// When the last successful commit was sent, as time since boot.
    renewed_at: Duration,
    last_failure: Option<String>,
}

struct Writer {
    /// Taken before the lease's lock.
    connection: Mutex<Connection>,
    fence: Fence,
    /// Why writing has stopped.
    stopped: OnceLock<String>,
    /// Crash points are keyed by this directory and the table.
    step_dir: PathBuf,
}

impl Database {
    fn new(config: &Config, [reader, writer]: [Connection; 2], fence: Fence) -> Result<Self, Failure> {
        let step_dir = config.state_dir.join("store");
        let writer = Arc::new(Writer { connection: Mutex::new(writer), fence, stopped: OnceLock::new(), step_dir });
        let mut renewing = None;
        if matches!(writer.fence, Fence::Lease(_)) {
            let ((sender, dropped), writer) = (mpsc::sync_channel(0), Arc::clone(&writer));
            let renew = move || {
                while dropped.recv_timeout(RENEW_CHECK) == Err(RecvTimeoutError::Timeout) {
                    writer.renew_if_due();
                }
            };
            std::thread::Builder::new().name("lease".to_owned()).spawn(renew).or_failed("cannot start a thread")?;
            renewing = Some(sender);
        }
        Ok(Self { reader: Mutex::new(reader), writer, _renewing: renewing })
    }

    pub(super) fn in_directory(
        config: &Config,
        connections: [Connection; 2],
        guard: DirectoryGuard,
    ) -> Result<Self, Failure> {
        Self::new(config, connections, Fence::Directory(guard))
    }

    /// Connects to PostgreSQL without a lease.
    pub(crate) fn without_lease(config: &Config, url: &PostgresUrl) -> Result<Self, Failure> {
        let connect = || Connection::postgres(url, &config.store);
        Self::new(config, [connect()?, connect()?], Fence::None)
    }

    /// Takes a lease in PostgreSQL and keeps renewing it. Returns `None` if it has changed since it was read.
    pub(crate) fn take_over(
        config: &Config,
        url: &PostgresUrl,
        candidate: &mut Candidate,
        lease: &StoredLease,
    ) -> Result<Option<Self>, Failure> {
        let (mut writer, renewed_at) = (Connection::postgres(url, &config.store)?, SystemClock.since_boot());
        let Some(stored) = candidate.take_over(&mut writer, lease)? else { return Ok(None) };
        let fence = Fence::Lease(Box::new(Mutex::new(LeaseState { stored, renewed_at, last_failure: None })));
        Self::new(config, [Connection::postgres(url, &config.store)?, writer], fence).map(Some)
    }

    /// Returns the connection for reading. It sees what is committed.
    pub(crate) fn reader(&self) -> MutexGuard<'_, Connection> {
        lock(&self.reader)
    }

    /// Commits these changes together. After an error nothing has changed, or writing has stopped.
    pub(crate) fn commit(&self, writes: Vec<Write>) -> Result<(), Failure> {
        if writes.is_empty() {
            return Ok(());
        }
        self.writer.commit(writes, LeaseStep::Change)
    }

    /// Returns why writing has stopped, if it has. This never waits for the database.
    #[must_use]
    pub fn stop_reason(&self) -> Option<&str> {
        self.writer.stop_reason()
    }

    /// Like [`Self::stop_reason`], but only where a standby may be serving by now.
    pub(crate) fn lease_loss(&self) -> Option<&str> {
        self.stop_reason().filter(|_| self.is_shared())
    }

    /// Whether writing can continue. This also checks whether another process has taken over the directory.
    pub(crate) fn is_writable(&self) -> bool {
        let _ = self.writer.check_directory();
        self.stop_reason().is_none()
    }

    /// Whether other controllers can share it.
    pub(crate) fn is_shared(&self) -> bool {
        !matches!(self.writer.fence, Fence::Directory(_))
    }

    /// The directory by which crash points are keyed.
    pub(crate) fn step_dir(&self) -> &Path {
        &self.writer.step_dir
    }

    /// Returns how far the last commit got, in PostgreSQL.
    pub(crate) fn lease_mark(&self) -> Option<LeaseMark> {
        self.writer.lease().map(|lease| lease.stored.row.mark())
    }

    /// Frees the lease, so that a standby takes over at once. If that fails, it takes over after the usual wait.
    pub(crate) fn release(&self) {
        if self.writer.lease().is_some() {
            let _ = self.writer.commit(Vec::new(), LeaseStep::Release);
        }
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        self.release();
    }
}

impl Writer {
    fn lease(&self) -> Option<MutexGuard<'_, LeaseState>> {
        if let Fence::Lease(lease) = &self.fence { Some(lock(lease)) } else { None }
    }

    fn stop(&self, reason: String) -> Failure {
        Failure::new(format!("writing has stopped: {}", self.stopped.get_or_init(|| reason)))
    }

    fn stop_reason(&self) -> Option<&str> {
        if let Some(lease) = self.lease()
            && SystemClock.since_boot() >= lease.renewed_at.saturating_add(LEASE_LIFETIME)
        {
            let why =
                lease.last_failure.as_deref().unwrap_or("this process was frozen, or the database did not answer");
            self.stop(format!("the lease was not renewed for 7 s: {why}"));
        }
        self.stopped.get().map(String::as_str)
    }

    /// A check that fails for another reason than a takeover, such as lack of descriptors, stops nothing.
    fn check_directory(&self) -> Result<(), Failure> {
        let Fence::Directory(guard) = &self.fence else { return Ok(()) };
        guard().map_err(|error| match error {
            LeaseError::TakenOver { .. } => self.stop(error.to_string()),
            error => error.into(),
        })
    }

    fn renew_if_due(&self) {
        let due_at = self.lease().map(|lease| lease.renewed_at.saturating_add(RENEW_INTERVAL));
        if due_at.is_some_and(|at| SystemClock.since_boot() >= at) {
            // The failure is remembered, and reported if the lease runs out.
            let _ = self.commit(Vec::new(), LeaseStep::Renew);
        }
    }

    fn commit(&self, writes: Vec<Write>, step: LeaseStep) -> Result<(), Failure> {
        let step_path = self.step_dir.join(writes.first().map_or(Table::Leases, Write::table).name());
        let mut connection = lock(&self.connection);
        if let Some(reason) = self.stop_reason() {
            return Err(self.stop(reason.to_owned()));
        }
        let (sent_at, current) = (SystemClock.since_boot(), self.lease().map(|lease| lease.stored.clone()));
        let mut renewed = None;
        let committed = connection.transact(|connection| {
            if let Some(current) = &current {
                let lost = "another process has taken the lease, or the database has lost commits";
                let next = current.replace(connection, current.row.after(step))?;
                renewed = Some(next.ok_or_else(|| self.stop(lost.to_owned()))?);
            }
            self.check_directory()?;
            connection.write(writes)?;
            Ok(external_step("database/write", &step_path)?)
        });
        let committed = committed.and_then(|()| {
            external_step("database/commit", &step_path).map_err(|error| CommitError::Unknown(error.into()))
        });
        match (committed, self.lease().zip(renewed)) {
            (Ok(()), None) => Ok(()),
            (Ok(()), Some((mut lease, stored))) => {
                *lease = LeaseState { stored, renewed_at: sent_at, last_failure: None };
                if step == LeaseStep::Release {
                    self.stop("the lease was released".to_owned());
                }
                Ok(())
            }
            (Err(CommitError::Unknown(failure)), _) if !matches!(self.fence, Fence::None) => {
                Err(self.stop(format!("the result of a commit is unknown: {}", error_chain(&*failure))))
            }
            (Err(error), lease) => {
                drop(lease);
                let failure = Failure::from(error);
                if let Some(mut lease) = self.lease() {
                    lease.last_failure = Some(error_chain(&*failure));
                }
                Err(failure)
            }
        }
    }
}
