//! The controller's logic, in parts: `challenges`, `verifier`, `journal`, `audit`, `fleet`, `people`, `enrollment`,
//! `long_polls`, `labels`, `removals`, `orders`, `packages`, `jobs`, `join_tokens`, `provisioning`, `registration`,
//! `scripts`, `history`, `thresholds`, `checks`, `alerts`, `failover`, `maintenance`. Each owns its locks and tables and calls only parts
//! before it, so a thread that holds one part's lock may only lock earlier parts.
//!
//! Methods that change the journal or use the enrollment queue block on the database, so they must be called where blocking
//! is allowed. Anything that spans parts is composed from their return values, with no lock held (`view`,
//! `readings`).

mod acts;
mod alerts;
mod audit;
mod challenges;
mod checks;
mod criteria;
mod enrollment;
mod failover;
mod fleet;
mod foundation;
mod history;
mod jobs;
mod join_tokens;
mod journal;
mod labels;
mod long_polls;
mod maintenance;
mod orders;
mod packages;
mod people;
mod provisioning;
mod readings;
mod registration;
mod removals;
mod scripts;
#[cfg(test)]
pub(crate) mod tests;
mod thresholds;
mod verifier;
mod view;

use std::net::IpAddr;
use std::sync::Arc;

use lucia_people::diagnosis::disks::ignore_keys;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::Clock;
use lucia_proto::files::journal::Journal;
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::node::packages::INSTALLED_PACKAGES;
use lucia_proto::node::report::NodeCall;

use crate::bridge::open::QueueEnds;
use crate::config::Config;
use crate::store::audited::Store;
use crate::store::export::{ExportFile, Exporter};
use crate::store::journal_rows::load_journal;
use crate::store::layout::Layout;
use crate::store::open::{SqliteSite, open_postgres_exclusively};
use crate::store::results::ResultStore;
use crate::store::site::SiteState;
use crate::store::table::CachedTable;
use crate::store::thresholds::ThresholdStore;
use crate::store::{Database, StoreError};
use fleet::AcceptedHeartbeat;
use foundation::Foundation;
use journal::CONTROLLER;
use orders::PartsBelowOrders;

pub use crate::refusal::Refusal;
pub use crate::store::OpenError;
pub(crate) use acts::ActRange;
pub use alerts::Alerts;
pub use audit::{Audit, AuditLogSize, AuditedChange, Requester};
pub use challenges::Challenges;
pub use checks::FleetChecks;
pub(crate) use criteria::Criteria;
pub use enrollment::{CertificateStatus, Enrollment};
pub use failover::Failover;
pub use fleet::{
    CertificateFacts, Fleet, MachineFacts, NodeCounts, PendingPackage, PendingPackages, ServerRow, Software,
};
pub use history::UsageHistory;
pub(crate) use jobs::queries::answer_to_view;
pub use jobs::{JobCounts, Jobs, QueuedResults};
pub use join_tokens::JoinTokens;
pub use journal::JournalStore;
pub use labels::FleetLabels;
pub use maintenance::Maintenance;
pub use orders::Orders;
pub use packages::{PackageFilter, Packages};
pub use people::{Applicant, NewSession, OwnerCall, PasskeyStatus, People, SessionUser, VerifiedToken, WaitingPasskey};
pub use provisioning::Provisioning;
pub use readings::Readings;
pub use registration::{PlainTokens, Registration};
pub use removals::Removals;
pub use scripts::SavedScripts;
pub use thresholds::FleetThresholds;
pub use verifier::{Verifier, read_root_certificate};
pub use view::FleetReadings;

/// All parts. Share it through an [`Arc`].
pub struct Parts {
    pub clock: Arc<dyn Clock>,
    pub database: Arc<Database>,
    pub challenges: Arc<Challenges>,
    pub verifier: Arc<Verifier>,
    pub journal: Arc<JournalStore>,
    pub audit: Arc<Audit>,
    pub fleet: Arc<Fleet>,
    pub people: Arc<People>,
    pub enrollment: Arc<Enrollment>,
    pub orders: Arc<Orders>,
    pub packages: Arc<Packages>,
    pub jobs: Jobs,
    pub labels: Arc<FleetLabels>,
    pub join_tokens: Arc<JoinTokens>,
    pub provisioning: Provisioning,
    pub registration: Registration,
    pub removals: Removals,
    pub scripts: SavedScripts,
    pub history: UsageHistory,
    pub thresholds: FleetThresholds,
    pub checks: FleetChecks,
    pub alerts: Alerts,
    pub failover: Failover,
    /// The site's CAs and backups.
    pub maintenance: Maintenance,
}

/// A database that this process may write, with what depends on its kind.
struct OpenSite {
    database: Arc<Database>,
    journal: Arc<Journal>,
    exporter: Option<Arc<Exporter>>,
    queues: QueueEnds,
}

impl Parts {
    /// Takes the site's lease and loads its state. The discovery window starts closed.
    ///
    /// `challenge_key` is the key for challenges: 32 random bytes, new at each start.
    ///
    /// # Errors
    /// Another controller holds the lease; state that is corrupt, torn, foreign or open to others; no root.
    pub fn open(config: &Config, clock: Arc<dyn Clock>, challenge_key: [u8; 32]) -> Result<Self, OpenError> {
        let root = read_root_certificate(&config.root_file)?;
        if let Some(url) = &config.store.url {
            let database = open_postgres_exclusively(config, url, root.sha256())?;
            return Self::open_shared(config, clock, challenge_key, Arc::new(database));
        }
        let Layout { onboarding, queues } = Layout::open(config)?;
        let export = ExportFile::acquire(onboarding, "lucia-controller")?;
        let SqliteSite { database, journal, export, exporter } =
            SqliteSite::open(config, export, root.sha256(), clock.now())?;
        let queues = QueueEnds::in_files(queues, Some(&export), Some(&exporter));
        let site = OpenSite { database, journal, exporter: Some(exporter), queues };
        Self::load(config, clock, challenge_key, Verifier::new(root)?, site)
    }

    /// Like [`Parts::open`], for a controller that has taken the lease in PostgreSQL.
    pub(crate) fn open_shared(
        config: &Config,
        clock: Arc<dyn Clock>,
        challenge_key: [u8; 32],
        database: Arc<Database>,
    ) -> Result<Self, OpenError> {
        let verifier = Verifier::new(read_root_certificate(&config.root_file)?)?;
        SiteState::check_in_use(SiteState::read(&mut database.reader(), verifier.fleet_id())?)?;
        let (journal, queues) = (Arc::new(load_journal(&mut database.reader())?), QueueEnds::in_database(&database));
        Self::load(config, clock, challenge_key, verifier, OpenSite { database, journal, exporter: None, queues })
    }

    fn load(
        config: &Config,
        clock: Arc<dyn Clock>,
        challenge_key: [u8; 32],
        verifier: Verifier,
        OpenSite { database, journal, exporter, queues }: OpenSite,
    ) -> Result<Self, OpenError> {
        let store = Arc::new(Store::open(Arc::clone(&database))?);
        let journal = Arc::new(JournalStore::new(Arc::clone(&store), journal, exporter));
        let challenges = Arc::new(Challenges::new(&challenge_key, config.source_binding, Arc::clone(&clock)));
        let now = clock.now();
        // Always start closed: the operator who opened it may not know about the restart.
        journal
            .transact(|journal| {
                journal::close_discovery_window(journal, AuditAction::WindowClosedAtStart, CONTROLLER, now)
            })
            .map_err(OpenError::Write)?;
        let foundation = Foundation { clock, store, challenges, verifier: Arc::new(verifier), journal };
        let Foundation { clock, store, challenges, verifier, journal } = foundation.clone();
        let fleet = Arc::new(Fleet::open(&foundation)?);
        let (queue, owner_queue) = queues.into_queues();
        let enrollment = Enrollment::open(&foundation, Arc::clone(&fleet), config.names.clone(), config.limits, queue);
        let (enrollment, owner_queue) = (Arc::new(enrollment.map_err(OpenError::Write)?), Arc::new(owner_queue));
        owner_queue.remove_crash_leftovers().map_err(OpenError::Write)?;
        let audit = Arc::new(Audit::new(Arc::clone(&clock), Arc::clone(&store), Arc::clone(&owner_queue)));
        let people =
            Arc::new(People::open(&foundation, Arc::clone(&audit), Arc::clone(&fleet), Arc::clone(&owner_queue))?);
        let long_polls = Arc::default();
        let labels = CachedTable::open(&store)?;
        let labels = Arc::new(FleetLabels::new(Arc::clone(&journal), Arc::clone(&fleet), labels));
        let results = Arc::new(ResultStore::open(&store, config.results)?);
        let below = PartsBelowOrders {
            audit: Arc::clone(&audit),
            fleet: Arc::clone(&fleet),
            people: Arc::clone(&people),
            labels: Arc::clone(&labels),
            long_polls: Arc::clone(&long_polls),
        };
        let copies = Layout::copies_path(config);
        let orders =
            Arc::new(Orders::open(&foundation, below, Arc::clone(&owner_queue), Arc::clone(&results), copies)?);
        let removals = Removals::open(
            &foundation,
            Arc::clone(&fleet),
            Arc::clone(&people),
            Arc::clone(&enrollment),
            Arc::clone(&orders),
            Arc::clone(&long_polls),
            Arc::clone(&owner_queue),
        )
        .map_err(OpenError::Write)?;
        let packages = Arc::new(Packages::open(
            &foundation,
            Arc::clone(&fleet),
            Arc::clone(&labels),
            Arc::clone(&orders),
            Arc::clone(&results),
        )?);
        let jobs = Jobs::new(
            &foundation,
            Arc::clone(&audit),
            Arc::clone(&fleet),
            Arc::clone(&orders),
            Arc::clone(&packages),
            long_polls,
            results,
        );
        let join_tokens = Arc::new(JoinTokens::new(
            &foundation,
            Arc::clone(&people),
            Arc::clone(&enrollment),
            Arc::clone(&owner_queue),
        ));
        let provisioning = Provisioning::new(
            &foundation,
            Arc::clone(&people),
            Arc::clone(&enrollment),
            Arc::clone(&fleet),
            Arc::clone(&join_tokens),
            Arc::clone(&owner_queue),
        );
        let plain_tokens = CachedTable::open(&store)?;
        let registration = Registration::new(
            &foundation,
            Arc::clone(&people),
            Arc::clone(&enrollment),
            &config.names,
            CachedTable::open(&store)?,
            PlainTokens::new(Arc::clone(&clock), Arc::clone(&audit), Arc::clone(&people), plain_tokens),
        );
        let scripts = SavedScripts::new(Arc::clone(&clock), Arc::clone(&audit), CachedTable::open(&store)?);
        let history = UsageHistory::new(&foundation, Arc::clone(&fleet), config.history_days);
        let rules = ThresholdStore::open(&store)?;
        let thresholds = FleetThresholds::new(Arc::clone(&audit), Arc::clone(&fleet), config.thresholds.clone(), rules);
        let checks =
            FleetChecks::open(&foundation, Arc::clone(&people), Arc::clone(&orders)).map_err(StoreError::from)?;
        let alerts = Alerts::new(
            &foundation,
            Arc::clone(&audit),
            Arc::clone(&fleet),
            Arc::clone(&people),
            CachedTable::open(&store)?,
            CachedTable::open(&store)?,
        );
        let failover =
            Failover::open(&foundation, Arc::clone(&audit), Arc::clone(&orders)).map_err(OpenError::Write)?;
        let maintenance = Maintenance::open(&foundation, Arc::clone(&fleet), Arc::clone(&people), owner_queue)?;
        // Load this before the first call, or owners would be refused for a second after each start.
        people.reload_worker_files();
        orders.update_delivered_trust();
        Ok(Self {
            clock,
            database,
            challenges,
            verifier,
            journal,
            audit,
            fleet,
            people,
            enrollment,
            orders,
            packages,
            jobs,
            labels,
            join_tokens,
            provisioning,
            registration,
            removals,
            scripts,
            history,
            thresholds,
            checks,
            alerts,
            failover,
            maintenance,
        })
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn handle_heartbeat(&self, id: &NodeId, call: &NodeCall, from: IpAddr) -> Result<HeartbeatReply, Refusal> {
        let AcceptedHeartbeat { mut reply, orders, caller, at, packages } =
            self.fleet.handle_heartbeat(id, call, from, &ignore_keys(&self.labels.for_node(id)))?;
        if packages.is_some_and(|digest| self.packages.request_list_if_changed(id, digest)) {
            reply.extensions = reply.extensions.with(INSTALLED_PACKAGES, "1");
        }
        Ok(match orders {
            Some(report) => self.orders.add_orders_to_reply(reply, id, &report, &caller, at),
            None => reply,
        })
    }

    /// Returns the saved name and the text of each listed order's script, as its act has them.
    pub(crate) fn script_names_and_texts(
        &self,
    ) -> Result<std::collections::BTreeMap<lucia_proto::orders::OrderId, [String; 2]>, Refusal> {
        let (texts, index) = (self.orders.script_texts(), self.audit.current_index()?);
        let with_name = |(id, text): (_, String)| {
            let name = index.script_name(&id, &lucia_proto::base::digest::Digest::of(text.as_bytes()));
            (id, [name.map(|name| name.to_string()).unwrap_or_default(), text])
        };
        Ok(texts.into_iter().map(with_name).collect())
    }

    /// Returns the acts that match, newest first. Only `with_scripts` are their scripts searched and shown.
    pub(crate) fn search_acts(
        &self,
        wanted: &Criteria,
        range: ActRange,
        with_scripts: bool,
    ) -> Result<lucia_people::api::acts::ActsView, Refusal> {
        acts::search((&self.audit, &self.fleet, &self.orders), wanted, range, with_scripts)
    }

    /// Holds a first certificate back until the register lists its node, or following that would drop the node again.
    pub fn release_certificate(&self, id: &NodeId, status: CertificateStatus) -> CertificateStatus {
        if status != CertificateStatus::Pending {
            self.people.reload_worker_files();
        }
        let is_unlisted = self.fleet.register().is_some_and(|register| register.member(id).is_none());
        if is_unlisted { CertificateStatus::Pending } else { status }
    }

    /// Runs periodic work; call it every few seconds. Writes what heartbeats left pending, ends what has expired,
    /// collects the worker's answers and forgets used challenges.
    pub fn tick(&self) {
        self.challenges.prune_expired();
        if !self.database.is_writable() {
            return;
        }
        self.fleet.write_pending_freezes();
        self.enrollment.tick();
        self.fleet.forget_removed_machines();
        self.people.tick();
        self.removals.tick();
        self.orders.tick();
        self.packages.tick();
        self.jobs.tick();
        self.labels.tick();
        self.join_tokens.tick();
        self.provisioning.tick();
        self.registration.tick();
        self.thresholds.tick();
        self.checks.tick();
        self.alerts.tick();
        self.audit.tick();
        self.fleet.write_due_records();
        self.history.tick();
        self.failover.tick();
        self.journal.export_if_stale();
    }

    /// Writes everything still pending. Call it before a stop.
    pub fn flush(&self) {
        self.history.flush();
        self.checks.flush();
        self.flush_except_history();
    }

    /// Writes what the last calls have left pending. A few seconds of charts are not worth delaying a restart.
    pub(crate) fn flush_except_history(&self) {
        self.fleet.flush_dirty_records();
        self.audit.flush_refusal_counts();
        self.journal.export_if_stale();
    }
}
