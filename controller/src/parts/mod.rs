//! The controller's logic, in parts: `challenges`, `verifier`, `journal`, `audit`, `fleet`, `people`, `enrollment`,
//! `long_polls`, `orders`, `jobs`, `labels`, `join_tokens`, `provisioning`, `registration`, `scripts`, `history`, `alerts`. Each owns its locks and files and calls only parts
//! before it, so a thread that holds one part's lock may only lock earlier parts.
//!
//! Methods that change the journal or use the enrollment queue block on the disk, so they must be called where blocking
//! is allowed. Anything that spans parts is composed from their return values, with no lock held (`view`,
//! `readings`).

mod alerts;
mod audit;
mod challenges;
mod enrollment;
mod fleet;
mod foundation;
mod history;
mod jobs;
mod join_tokens;
mod journal;
mod labels;
mod long_polls;
mod open_error;
mod orders;
mod people;
mod provisioning;
mod readings;
mod registration;
mod scripts;
#[cfg(test)]
pub(crate) mod tests;
mod verifier;
mod view;

use std::net::IpAddr;
use std::sync::Arc;

use lucia_people::thresholds::Thresholds;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::Clock;
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::node::report::NodeCall;

use crate::bridge::owners::OwnerQueue;
use crate::bridge::queue::EnrollmentQueue;
use crate::config::Config;
use crate::store::audit_log::AuditLog;
use crate::store::drafts::OrderFiles;
use crate::store::files::{FileStore, STORE_BYTES_MAX};
use crate::store::history::HistoryFiles;
use crate::store::journal_file::JournalFile;
use crate::store::layout::Layout;
use crate::store::records::RecordFiles;
use crate::store::results::ResultFiles;
use crate::store::table::FileTable;
use fleet::AcceptedHeartbeat;
use foundation::Foundation;
use journal::CONTROLLER;
use orders::PartsBelowOrders;
use people::PeopleDirs;

pub use crate::refusal::Refusal;
pub use alerts::Alerts;
pub use audit::{Audit, AuditLogSize, AuditedChange, Requester};
pub use challenges::Challenges;
pub use enrollment::{CertificateStatus, Enrollment};
pub use fleet::{CertificateFacts, Fleet, MachineFacts, NodeCounts, ServerRow, Software};
pub use history::UsageHistory;
pub(crate) use jobs::queries::answer_to_view;
pub use jobs::{JobCounts, Jobs};
pub use join_tokens::JoinTokens;
pub use journal::JournalStore;
pub use labels::FleetLabels;
pub use open_error::OpenError;
pub use orders::Orders;
pub use people::{Applicant, NewSession, OwnerCall, PasskeyStatus, People, SessionUser, VerifiedToken, WaitingPasskey};
pub use provisioning::Provisioning;
pub use readings::Readings;
pub use registration::{PlainTokens, Registration};
pub use scripts::SavedScripts;
pub use verifier::{Verifier, read_root_certificate};

/// All parts. Share it through an [`Arc`].
pub struct Parts {
    pub clock: Arc<dyn Clock>,
    pub challenges: Arc<Challenges>,
    pub verifier: Arc<Verifier>,
    pub journal: Arc<JournalStore>,
    pub audit: Arc<Audit>,
    pub fleet: Arc<Fleet>,
    pub people: Arc<People>,
    pub enrollment: Arc<Enrollment>,
    pub orders: Arc<Orders>,
    pub jobs: Jobs,
    pub labels: Arc<FleetLabels>,
    pub join_tokens: Arc<JoinTokens>,
    pub provisioning: Provisioning,
    pub registration: Registration,
    pub scripts: SavedScripts,
    pub history: UsageHistory,
    pub alerts: Alerts,
    thresholds: Thresholds,
}

impl Parts {
    /// Takes the lease of the state directory and loads everything in it. The discovery window starts closed.
    ///
    /// `challenge_key` is the key for challenges: 32 random bytes, new at each start.
    ///
    /// # Errors
    /// Another controller holds the lease; state that is corrupt, torn, foreign or open to others; no root.
    pub fn open(config: &Config, clock: Arc<dyn Clock>, challenge_key: [u8; 32]) -> Result<Self, OpenError> {
        let root = read_root_certificate(&config.root_file)?;
        let layout = Layout::open(config)?;
        let Layout { onboarding, requests, removals, identities, responses, .. } = layout;
        let (orders, owner_requests) = (layout.orders, layout.owner_requests);
        let (file, journal) = JournalFile::open(onboarding).map_err(OpenError::Journal)?;
        // A controller that was suspended while another took over the state must not write any of it (F-12).
        let passkeys = layout.passkeys.with_write_guard(file.lease_checker());
        let tokens = layout.tokens.with_write_guard(file.lease_checker());
        let addresses = layout.addresses.with_write_guard(file.lease_checker());
        let [requests, removals, identities, orders, owner_requests] =
            [requests, removals, identities, orders, owner_requests]
                .map(|dir| dir.with_write_guard(file.lease_checker()));
        let [results, labels, scripts, states, history, uploaded] =
            [layout.results, layout.labels, layout.scripts, layout.states, layout.history, layout.files]
                .map(|dir| dir.with_write_guard(file.lease_checker()));
        let [credentials, mutes, announcements, plain_tokens] =
            [layout.connector, layout.mutes, layout.announcements, layout.plain_tokens]
                .map(|dir| dir.with_write_guard(file.lease_checker()));
        let journal = Arc::new(JournalStore::new(file, journal));
        let verifier = Arc::new(Verifier::new(root)?);
        let challenges = Arc::new(Challenges::new(&challenge_key, config.source_binding, Arc::clone(&clock)));
        let now = clock.now();
        // Always start closed: the operator who opened it may not know about the restart.
        journal
            .transact(|journal| {
                journal::close_discovery_window(journal, AuditAction::WindowClosedAtStart, CONTROLLER, now)
            })
            .map_err(OpenError::Write)?;
        let foundation = Foundation { clock, challenges, verifier, journal };
        let Foundation { clock, challenges, verifier, journal } = foundation.clone();
        let records = RecordFiles::new(identities);
        let fleet = Arc::new(Fleet::open(&foundation, records.clone())?);
        let queue = EnrollmentQueue::new(requests, removals, responses);
        let enrollment = Enrollment::open(&foundation, Arc::clone(&fleet), config.names.clone(), config.limits, queue);
        let enrollment = Arc::new(enrollment.map_err(OpenError::Write)?);
        let owner_queue = Arc::new(OwnerQueue::new(owner_requests, layout.owner_responses));
        owner_queue.remove_crash_leftovers().map_err(OpenError::Write)?;
        let log = AuditLog::open(layout.audit, now).map_err(OpenError::Audit)?;
        let audit =
            Arc::new(Audit::new(Arc::clone(&clock), Arc::clone(&journal), Arc::clone(&owner_queue), log, records));
        let dir = Arc::new(orders);
        let dirs = PeopleDirs { orders: Arc::clone(&dir), passkeys, tokens, addresses };
        let people = People::open(&foundation, Arc::clone(&audit), Arc::clone(&fleet), Arc::clone(&owner_queue), dirs);
        let people = Arc::new(people?);
        let long_polls = Arc::default();
        let results = Arc::new(ResultFiles::open(results, config.results).map_err(OpenError::Jobs)?);
        let below = PartsBelowOrders {
            audit: Arc::clone(&audit),
            fleet: Arc::clone(&fleet),
            people: Arc::clone(&people),
            enrollment: Arc::clone(&enrollment),
            long_polls: Arc::clone(&long_polls),
        };
        let (files, states) = (OrderFiles::new(dir), FileTable::open(states).map_err(OpenError::Jobs)?);
        let uploaded = FileStore::open(uploaded, STORE_BYTES_MAX)?;
        let orders =
            Orders::open(&foundation, below, Arc::clone(&owner_queue), files, Arc::clone(&results), states, uploaded)?;
        let orders = Arc::new(orders);
        let jobs =
            Jobs::new(&foundation, Arc::clone(&audit), Arc::clone(&fleet), Arc::clone(&orders), long_polls, results);
        let labels = FileTable::open(labels).map_err(OpenError::Jobs)?;
        let labels = Arc::new(FleetLabels::new(Arc::clone(&journal), Arc::clone(&fleet), labels));
        let join_tokens = Arc::new(JoinTokens::new(
            &foundation,
            Arc::clone(&people),
            Arc::clone(&enrollment),
            Arc::clone(&labels),
            Arc::clone(&owner_queue),
        ));
        let provisioning = Provisioning::new(
            &foundation,
            Arc::clone(&people),
            Arc::clone(&enrollment),
            Arc::clone(&fleet),
            Arc::clone(&join_tokens),
            owner_queue,
        );
        let plain_tokens = FileTable::open(plain_tokens).map_err(OpenError::Jobs)?;
        let registration = Registration::new(
            &foundation,
            Arc::clone(&people),
            Arc::clone(&enrollment),
            &config.names,
            FileTable::open(announcements).map_err(OpenError::Jobs)?,
            PlainTokens::new(Arc::clone(&clock), Arc::clone(&audit), Arc::clone(&people), plain_tokens),
        );
        let scripts = SavedScripts::new(
            Arc::clone(&clock),
            Arc::clone(&audit),
            FileTable::open(scripts).map_err(OpenError::Jobs)?,
        );
        let history =
            UsageHistory::open(&foundation, Arc::clone(&fleet), HistoryFiles::new(history), config.history_days);
        let alerts = Alerts::new(
            &foundation,
            Arc::clone(&audit),
            Arc::clone(&people),
            FileTable::open(credentials).map_err(OpenError::Jobs)?,
            FileTable::open(mutes).map_err(OpenError::Jobs)?,
        );
        // Load this before the first call, or owners would be refused for a second after each start.
        people.reload_worker_files();
        orders.push_trust_to_relay();
        Ok(Self {
            clock,
            challenges,
            verifier,
            journal,
            audit,
            fleet,
            people,
            enrollment,
            orders,
            jobs,
            labels,
            join_tokens,
            provisioning,
            registration,
            scripts,
            history,
            alerts,
            thresholds: config.thresholds,
        })
    }

    /// Handles a heartbeat.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn handle_heartbeat(&self, id: &NodeId, call: &NodeCall, from: IpAddr) -> Result<HeartbeatReply, Refusal> {
        let AcceptedHeartbeat { reply, orders, caller, at } = self.fleet.handle_heartbeat(id, call, from)?;
        Ok(match orders {
            Some(report) => self.orders.add_orders_to_reply(reply, id, &report, &caller, at),
            None => reply,
        })
    }

    /// Runs periodic work; call it every few seconds. Writes what heartbeats left pending, ends what has expired,
    /// collects the worker's answers and forgets used challenges.
    pub fn tick(&self) {
        self.challenges.prune_expired();
        if !self.journal.owns_lease() {
            return;
        }
        self.fleet.write_pending_freezes();
        self.enrollment.tick();
        self.fleet.forget_removed_machines();
        self.people.tick();
        self.orders.tick();
        self.jobs.tick();
        self.labels.tick();
        self.join_tokens.tick();
        self.provisioning.tick();
        self.registration.tick();
        self.alerts.tick();
        self.audit.tick();
        self.fleet.write_due_records();
        self.history.tick();
    }

    /// Writes everything still pending. Call it at shutdown, after the last call.
    pub fn flush(&self) {
        self.fleet.flush_dirty_records();
        self.audit.flush_refusal_counts();
        self.history.flush();
    }
}
