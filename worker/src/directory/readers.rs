//! Which readers and passwords the directory must have, and when to retry after it fails.
//!
//! A node's receipt holds the stored forms of its reader's current and previous passwords. A new password is added to
//! the directory alongside the current one *from the receipt* before it is stored or sent. A crash at any point thus
//! leaves an entry that the node can still bind with, and the next turn starts from the receipt again, so nothing needs
//! cleaning up.

use std::time::Duration;

use lucia_daemon::backoff::RetryPolicy;
use lucia_daemon::random;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::directory::{DirectoryAccess, reader_dn};
use lucia_proto::pki::key::NodePublicKey;
use lucia_proto::pki::sealed::SealedSecret;
use serde::{Deserialize, Serialize};

use super::budget::{ANSWER_SHARE, Budget, SCAN_SHARE, Stopwatch};
use super::contract::{Directory, ReaderPasswords};
use super::error::DirectoryError;
use super::password::{self, PasswordHash};
use crate::error_chain;

/// A recovered directory is noticed within the cap.
const RETRY: RetryPolicy = RetryPolicy::exact(5, 60);
/// Interval between reader scans when nothing happened.
const SWEEP_EVERY: Duration = Duration::from_secs(600);
/// Readers fetched per query.
const BATCH_MAX: usize = 16;

/// The passwords of a node's reader, in its receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ReaderRecord {
    /// The one in the node's newest answer.
    pub current: PasswordHash,
    /// The previous one, which the node uses until it has that answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<PasswordHash>,
}

/// What a node's answer says of the directory, and what its receipt keeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reader {
    /// For the answer.
    pub access: DirectoryAccess,
    /// For the receipt.
    pub record: ReaderRecord,
}

/// The recipient of a password.
#[derive(Clone, Copy, Debug)]
pub struct ReaderSubject<'a> {
    /// The node.
    pub node_id: &'a NodeId,
    /// Its key.
    pub key: &'a NodePublicKey,
    /// SHA-256 of the DER of the CSR that is answered.
    pub csr_sha256: &'a Digest,
}

/// The desired state of a node's reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesiredReader {
    /// It has these passwords.
    Present(NodeId, ReaderRecord),
    /// It does not exist.
    Absent(NodeId),
}

/// The readers of a fleet.
pub struct Readers {
    directory: Box<dyn Directory>,
    outage: Option<Outage>,
    budget: Budget,
    /// Whether a slow directory deferred work to the next turn.
    is_late: bool,
    /// The scan in progress.
    scan: Option<ReaderScan>,
    /// The last completed scan.
    last_scan: Option<ScanResult>,
    batch_size: usize,
}

/// The last failure, while the directory has not answered since.
struct Outage {
    retry_at: UnixTime,
    pause: Duration,
    reason: String,
}

/// A scan of all readers, which may take several turns.
struct ReaderScan {
    /// The last reader scanned.
    after: Option<ScanPosition>,
    /// Number of barred nodes when it began.
    barred: usize,
    /// Whether it skipped entries that the directory refused.
    has_failed: bool,
}

struct ScanResult {
    at: UnixTime,
    barred: usize,
    /// Delay until the next scan is due.
    next: Duration,
}

/// A reader's position in the scan order; readers to delete come first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ScanPosition {
    /// Whether it should exist.
    pub should_exist: bool,
    /// Its node.
    pub node_id: NodeId,
}

impl ReaderRecord {
    fn password_hashes(&self) -> Vec<&PasswordHash> {
        std::iter::once(&self.current).chain(&self.former).collect()
    }
}

impl Readers {
    /// The readers in a directory.
    #[must_use]
    pub fn new(directory: Box<dyn Directory>, stopwatch: Stopwatch) -> Self {
        let budget = Budget::new(stopwatch);
        Self { directory, outage: None, budget, is_late: false, scan: None, last_scan: None, batch_size: BATCH_MAX }
    }

    /// Starts a turn with a fresh time budget.
    pub fn start_cycle(&mut self) {
        self.budget.reset(ANSWER_SHARE);
        self.is_late = false;
    }

    /// Returns the current problem with the directory, if any.
    #[must_use]
    pub fn outage_reason(&self) -> Option<&str> {
        self.outage.as_ref().map(|outage| outage.reason.as_str())
    }

    /// Returns a warning if a slow directory deferred work to the next turn.
    #[must_use]
    pub fn slow_directory_warning(&self) -> Option<String> {
        let site = self.directory.node_config().filter(|_| self.is_late)?;
        Some(format!(
            "{} is too slow to finish in one turn, so the rest follows in later turns; check that slapd is healthy",
            site.uri
        ))
    }

    /// Checks whether the directory may be queried for a node now. Always passes without a directory.
    ///
    /// # Errors
    /// [`DirectoryError::BackingOff`]: it failed a short while ago. [`DirectoryError::BudgetExhausted`]: it had its time of this turn.
    pub fn check_allowed(&mut self, now: UnixTime) -> Result<(), DirectoryError> {
        if self.directory.node_config().is_none() {
            return Ok(());
        }
        self.check_backoff(now)?;
        if self.has_time_or_note_deferral() { Ok(()) } else { Err(DirectoryError::BudgetExhausted) }
    }

    /// Puts the reader of a node that is about to be answered into the directory and returns it; `None` without a
    /// directory.
    ///
    /// `previous` is the reader in the node's last answer. It is reused if `reuse_password` is set and it still names this
    /// directory. Otherwise a new password is generated, and the one in `previous` keeps working.
    ///
    /// # Errors
    /// The directory failed, now or recently; the request must wait.
    pub fn provision_reader(
        &mut self,
        subject: &ReaderSubject<'_>,
        previous: Option<Reader>,
        reuse_password: bool,
        now: UnixTime,
    ) -> Result<Option<Reader>, DirectoryError> {
        let Some(site) = self.directory.node_config() else { return Ok(None) };
        let Some(bind_dn) = reader_dn(subject.node_id, &site.base_dn) else {
            return Err(DirectoryError::MissingEntry { dn: site.base_dn.to_string() });
        };
        let names = |access: &DirectoryAccess| {
            access.uri == site.uri
                && access.base_dn == site.base_dn
                && access.bind_dn == bind_dn
                && access.owner_group == site.owner_group
        };
        let reader = match previous {
            Some(before) if reuse_password && names(&before.access) => before,
            before => {
                let new = password::NewPassword::generate()?;
                let ephemeral = random::bytes::<32>().map_err(|_| DirectoryError::Random)?;
                let sealed = SealedSecret::seal(
                    new.clear.as_bytes(),
                    subject.key,
                    subject.node_id,
                    subject.csr_sha256,
                    &ephemeral,
                )
                .map_err(DirectoryError::Seal)?;
                let access = DirectoryAccess {
                    uri: site.uri.clone(),
                    base_dn: site.base_dn.clone(),
                    bind_dn,
                    bind_password: sealed,
                    owner_group: site.owner_group.clone(),
                };
                let former = before.map(|before| before.record.current);
                Reader { access, record: ReaderRecord { current: new.stored, former } }
            }
        };
        self.check_allowed(now)?;
        self.query_with_backoff(now, |directory| {
            directory.upsert_reader(subject.node_id, &reader.record.password_hashes())
        })?;
        Ok(Some(reader))
    }

    /// Returns whether a scan is due, given the number of barred nodes: one is in progress, the last is old, or a node
    /// was barred since, possibly by another process.
    #[must_use]
    pub fn is_scan_due(&self, revoked_count: usize, now: UnixTime) -> bool {
        let is_due =
            |last: &ScanResult| last.barred != revoked_count || now < last.at || now.since(last.at) >= last.next;
        self.directory.node_config().is_some() && (self.scan.is_some() || self.last_scan.as_ref().is_none_or(is_due))
    }

    /// Returns where the current scan resumes. It restarts if a node was barred since it began, because those come
    /// first.
    pub fn scan_resume_position(&mut self, revoked_count: usize) -> Option<&ScanPosition> {
        if self.scan.as_ref().is_some_and(|scan| scan.barred != revoked_count) {
            self.scan = None;
        }
        self.scan.as_ref().and_then(|scan| scan.after.as_ref())
    }

    /// Deletes the readers of barred nodes, recreates those that the directory lost, and returns the number of
    /// entries changed. Takes the readers after [`Readers::scan_resume_position`] in `DesiredReader::position` order, and
    /// defers what does not fit in this turn. Entries of unknown nodes are left alone, since another fleet may share
    /// the directory.
    ///
    /// # Errors
    /// The directory failed. The scan resumes when it recovers; a refused entry is left for the next scan.
    pub fn reconcile_counting_changes(
        &mut self,
        desired: impl IntoIterator<Item = DesiredReader>,
        revoked_count: usize,
        now: UnixTime,
    ) -> Result<usize, DirectoryError> {
        self.budget.reset(SCAN_SHARE);
        let mut scan = self.scan.take().unwrap_or(ReaderScan { after: None, barred: revoked_count, has_failed: false });
        let (mut wanted, mut changed) = (desired.into_iter(), 0);
        loop {
            let batch: Vec<DesiredReader> = wanted.by_ref().take(self.batch_size).collect();
            if batch.is_empty() {
                let next = if scan.has_failed { RETRY.cap } else { SWEEP_EVERY };
                self.last_scan = Some(ScanResult { at: now, barred: scan.barred, next });
                return Ok(changed);
            }
            let goes_on = self.reconcile_batch_within_budget(&batch, &mut scan, &mut changed, now);
            if !matches!(goes_on, Ok(true)) {
                self.scan = Some(scan);
                return goes_on.map(|_| changed);
            }
        }
    }

    /// Reconciles a batch of readers, advances the scan, and returns whether there is time for more.
    fn reconcile_batch_within_budget(
        &mut self,
        batch: &[DesiredReader],
        scan: &mut ReaderScan,
        changed: &mut usize,
        now: UnixTime,
    ) -> Result<bool, DirectoryError> {
        let nodes: Vec<NodeId> = batch.iter().map(|wanted| wanted.node_id().clone()).collect();
        if !self.has_time_or_note_deferral() {
            return Ok(false);
        }
        self.check_allowed(now)?;
        let found = self.query_with_backoff(now, |directory| directory.fetch_reader_passwords(&nodes)).inspect_err(
            |error| match error {
                // A smaller batch may be quicker.
                DirectoryError::Slow { .. } => self.batch_size = (self.batch_size / 2).max(1),
                // Skip them, or the scan would never get past them.
                error if is_entry_specific_error(error) => scan.skip_failed_entry(batch.last()),
                _ => {}
            },
        )?;
        if self.budget.has_time() {
            self.batch_size = (self.batch_size * 2).min(BATCH_MAX);
        }
        let mut is_first = true;
        for wanted in batch {
            if !is_in_sync(wanted, &found) {
                // Always make the first change, or reading alone could use up every turn.
                if !is_first && !self.has_time_or_note_deferral() {
                    return Ok(false);
                }
                is_first = false;
                let done = self.query_with_backoff(now, |directory| match wanted {
                    DesiredReader::Present(node_id, record) => {
                        directory.upsert_reader(node_id, &record.password_hashes())
                    }
                    DesiredReader::Absent(node_id) => directory.delete_reader(node_id),
                });
                if done.as_ref().is_err_and(is_entry_specific_error) {
                    scan.skip_failed_entry(Some(wanted));
                }
                done?;
                *changed += 1;
            }
            scan.after = Some(wanted.position());
        }
        Ok(true)
    }

    /// Returns whether the turn has time for another query, and records the deferral if the directory is slow.
    fn has_time_or_note_deferral(&mut self) -> bool {
        let has_room = self.budget.has_time();
        self.is_late |= !has_room && self.budget.is_spent_by_slow_queries();
        has_room
    }

    /// Queries the directory unless it failed recently, so that an outage costs a turn only one timeout.
    fn query_with_backoff<T>(
        &mut self,
        now: UnixTime,
        operation: impl FnOnce(&dyn Directory) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        self.check_backoff(now)?;
        let pause = RETRY.delay_after(self.outage.as_ref().map(|outage| outage.pause));
        let Self { directory, budget, .. } = self;
        let answer = budget.run_and_charge(|| operation(directory.as_ref()));
        self.outage =
            answer.as_ref().err().map(|error| Outage { retry_at: now.plus(pause), pause, reason: error_chain(error) });
        answer
    }

    fn check_backoff(&self, now: UnixTime) -> Result<(), DirectoryError> {
        match &self.outage {
            // Setting the clock back must not extend the wait.
            Some(Outage { retry_at, pause, reason }) if now < *retry_at && retry_at.since(now) <= *pause => {
                Err(DirectoryError::BackingOff { at: *retry_at, before: reason.clone() })
            }
            _ => Ok(()),
        }
    }
}

impl DesiredReader {
    /// Returns the reader's node.
    #[must_use]
    pub fn node_id(&self) -> &NodeId {
        let (Self::Present(node_id, _) | Self::Absent(node_id)) = self;
        node_id
    }

    fn position(&self) -> ScanPosition {
        ScanPosition { should_exist: matches!(self, Self::Present(..)), node_id: self.node_id().clone() }
    }
}

impl ReaderScan {
    fn skip_failed_entry(&mut self, last: Option<&DesiredReader>) {
        self.after = last.map(DesiredReader::position);
        self.has_failed = true;
    }
}

/// Returns whether the directory responded but refused these entries, in which case others may be fine.
fn is_entry_specific_error(error: &DirectoryError) -> bool {
    matches!(error, DirectoryError::Refused { .. } | DirectoryError::Limit { .. })
}

fn is_in_sync(desired: &DesiredReader, actual: &ReaderPasswords) -> bool {
    match desired {
        DesiredReader::Absent(node_id) => !actual.contains_key(node_id),
        DesiredReader::Present(node_id, record) => actual.get(node_id).is_some_and(|stored| {
            let values = record.password_hashes();
            stored.len() == values.len() && values.iter().all(|value| stored.iter().any(|text| text == value.as_str()))
        }),
    }
}

#[cfg(test)]
pub(crate) mod tests;
