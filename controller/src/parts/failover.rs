//! What the active controller of a site in PostgreSQL knows about the others: it shows them, acts on the gaps that they
//! have noticed, and forgets those that are gone.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_people::api::alerts::findings::{AlertFinding, failover_findings, unknown_failover_finding};
use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::failover::{CONTROLLERS_MAX, ControllerRole, ControllerView, FailoverView, LostChangesView};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::{Clock, UnixTime};

use super::audit::Audit;
use super::foundation::Foundation;
use super::orders::Orders;
use crate::bridge::files::{RequestDir, controller_request_file};
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::StoreError;
use crate::store::audited::Store;
use crate::store::document::Document as _;
use crate::store::lease::{LeaseKind, StoredLease};
use crate::store::members::{AUDITED_GAPS, AuditedGaps, ControllerRow, NoticedGap, RELAY};
use crate::store::sql::{Table, Write};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Long enough for two hosts whose clocks differ a little.
const OFFLINE_AFTER: Duration = Duration::from_secs(30);
/// By then its certificate has expired.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(7 * 86_400);
const GAP_SHOWN_FOR: Duration = Duration::from_secs(30 * 86_400);

type NamedController = (Hostname, ControllerRow);

/// The site's other controllers and its relay.
pub struct Failover {
    clock: Arc<dyn Clock>,
    store: Arc<Store>,
    audit: Arc<Audit>,
    orders: Arc<Orders>,
    /// As time since boot.
    checked_at: Mutex<Option<Duration>>,
}

impl Failover {
    /// Acts on the gaps that are known already, before any order can be delivered.
    pub(super) fn open(foundation: &Foundation, audit: Arc<Audit>, orders: Arc<Orders>) -> Result<Self, Refusal> {
        let Foundation { clock, store, .. } = foundation.clone();
        let failover = Self { clock, store, audit, orders, checked_at: Mutex::default() };
        if failover.store.database.is_shared() {
            let (controllers, _) = failover.controllers().map_err(Refusal::file_unreadable)?;
            failover.handle_new_gaps(&controllers, failover.clock.now())?;
        }
        Ok(failover)
    }

    /// Returns the valid rows, and the ids of the others.
    fn controllers(&self) -> Result<(Vec<NamedController>, Vec<String>), StoreError> {
        let (kind, every_id) = (ControllerRow::KIND, ("", "\u{10ffff}"));
        let (mut controllers, mut invalid) = (Vec::new(), Vec::new());
        for (id, body) in self.store.reader().read_range(kind.table, every_id, ControllerRow::ROWS_MAX, kind.max)? {
            match ControllerRow::parse_row(&id, &body) {
                Ok(row) => controllers.push(row),
                Err(_) => invalid.push(id),
            }
        }
        Ok((controllers, invalid))
    }

    fn audited_gaps(&self) -> Result<Vec<NoticedGap>, StoreError> {
        match AUDITED_GAPS.read(&mut self.store.reader()) {
            // At worst a gap is audited twice.
            Ok(None) | Err(StoreError::Damaged { .. }) => Ok(Vec::new()),
            Ok(Some(row)) => Ok(row.gaps.to_vec()),
            Err(error) => Err(error),
        }
    }

    /// Returns the site's controllers, relay and replication, or `None` with SQLite. Blocks on the database.
    ///
    /// # Errors
    /// `persistence_failed`.
    pub fn view(&self) -> Result<Option<FailoverView>, Refusal> {
        self.store.database.is_shared().then(|| self.read_view()).transpose().map_err(Refusal::file_unreadable)
    }

    /// Returns the view if it can be read, and the site's problems. Blocks on the database.
    pub(crate) fn view_and_findings(&self) -> (Option<FailoverView>, Vec<AlertFinding>) {
        match self.view() {
            Ok(view) => (view.clone(), view.iter().flat_map(failover_findings).collect()),
            Err(_) => (None, unknown_failover_finding().into_iter().collect()),
        }
    }

    fn read_view(&self) -> Result<FailoverView, StoreError> {
        let now = self.clock.now();
        let active = StoredLease::read(&mut self.store.reader(), LeaseKind::Controller)?.row.owner;
        let to_view = |(name, row): NamedController| {
            let ControllerRow { version, seen_at, certificate_expires_at, problem, has_stopped, .. } = row;
            let role = match certificate_expires_at {
                _ if active.as_ref() == Some(&name) => ControllerRole::Active,
                _ if has_stopped || now.since(seen_at) >= OFFLINE_AFTER => ControllerRole::Offline,
                _ if problem.is_some() => ControllerRole::Blocked,
                Some(until) if now < until => ControllerRole::Standby,
                Some(_) | None => ControllerRole::Uncertified,
            };
            let problem = problem.filter(|_| role != ControllerRole::Offline).map(|problem| problem.to_string());
            ControllerView { name, role, version: version.to_string(), seen_at, certificate_expires_at, problem }
        };
        let relay = RELAY.read(&mut self.store.reader()).ok().flatten();
        // A relay that stops cleanly gives up its lease.
        let has_lease =
            StoredLease::read(&mut self.store.reader(), LeaseKind::Relay).is_ok_and(|it| it.row.owner.is_some());
        let relay_problem = match relay.filter(|relay| has_lease && now.since(relay.seen_at) < OFFLINE_AFTER) {
            None => Some(
                "not running; on the worker's host, run: systemctl enable --now lucia-relay; systemctl status lucia-relay"
                    .to_owned(),
            ),
            Some(relay) => relay.problem.map(|problem| problem.to_string()),
        };
        let lost_changes = self.audited_gaps()?.into_iter().find(|gap| now.since(gap.noticed_at) < GAP_SHOWN_FOR);
        let is_synchronous = self.store.reader().is_replicated_synchronously()?;
        Ok(FailoverView {
            controllers: self.controllers()?.0.into_iter().take(CONTROLLERS_MAX).map(to_view).collect(),
            relay_problem,
            is_synchronous,
            lost_changes: lost_changes
                .map(|NoticedGap { gap, noticed_at }| LostChangesView { noticed_at, count: gap.changes }),
        })
    }

    pub(super) fn tick(&self) {
        let (mut checked_at, since_boot) = (lock(&self.checked_at), self.clock.since_boot());
        if !self.store.database.is_shared() || checked_at.is_some_and(|at| since_boot < at + CHECK_INTERVAL) {
            return;
        }
        *checked_at = Some(since_boot);
        let (controllers, now) = (self.controllers().map_err(Refusal::file_unreadable), self.clock.now());
        let done = controllers.and_then(|(controllers, invalid)| {
            let deletes = invalid.iter().map(|id| ControllerRow::KIND.delete(id));
            self.store.commit(deletes.collect()).map_err(Refusal::persistence_failed)?;
            self.handle_new_gaps(&controllers, now)?;
            self.forget_gone_controllers(&controllers, now)
        });
        if let Err(refusal) = done {
            tracing::warn!("cannot check the other controllers: {refusal}");
        }
    }

    fn handle_new_gaps(&self, controllers: &[NamedController], now: UnixTime) -> Result<(), Refusal> {
        let mut gaps: Vec<NoticedGap> = controllers.iter().filter_map(|(_, row)| row.gap).collect();
        gaps.sort_by_key(|noticed| std::cmp::Reverse(noticed.gap.changes));
        for noticed in gaps {
            let audited = self.audited_gaps().map_err(Refusal::file_unreadable)?;
            if audited.iter().any(|known| known.gap.token == noticed.gap.token) {
                continue;
            }
            // First, so that it is repeated after a crash.
            self.orders.cancel_after_lost_commits()?;
            let row = AuditedGaps { schema_version: Version, gaps: std::iter::once(noticed).chain(audited).collect() };
            let entry = AuditEntry::new(now, AuditActor::Controller, AuditAction::ChangesLost);
            self.audit.commit_with(vec![entry], || {
                AUDITED_GAPS
                    .put(&row)
                    .and_then(|write| self.store.commit(vec![write]))
                    .map_err(Refusal::persistence_failed)
            })?;
        }
        Ok(())
    }

    fn forget_gone_controllers(&self, controllers: &[NamedController], now: UnixTime) -> Result<(), Refusal> {
        let gone = controllers.iter().filter(|(_, row)| now.since(row.seen_at) >= FORGOTTEN_AFTER);
        let deletes = gone.flat_map(|(name, _)| {
            let request = RequestDir::Enrollment.row_id(&controller_request_file(name));
            [ControllerRow::KIND.delete(name), Write::Delete(Table::Requests, request)]
        });
        self.store.commit(deletes.collect()).map_err(Refusal::persistence_failed)
    }
}
