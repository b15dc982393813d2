//! What every controller on PostgreSQL does, active or not: it publishes its status, renews its certificate, and remembers how
//! far the database has got. A standby also watches the lease.

use std::io::ErrorKind;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_durable::PrivateDir;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::Clock;
use tokio::net::TcpSocket;

use crate::bridge::files::controller_request_file;
use crate::bridge::open::QueueEnds;
use crate::bridge::queue::{ENDPOINT, EnrollmentQueue};
use crate::config::{Config, PostgresUrl};
use crate::lock::lock;
use crate::refusal::{Refusal, error_chain};
use crate::store::document::Document as _;
use crate::store::last_seen::LastSeen;
use crate::store::layout::Layout;
use crate::store::lease::{Candidate, LeaseKind, LeaseRow, StoredLease, TAKEOVER_AFTER};
use crate::store::members::{ControllerRow, NoticedGap};
use crate::store::site::SiteState;
use crate::store::{Database, StoreError};
use crate::tls::EndpointCertificate;

const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// What a standby has found.
pub(crate) enum StandbyStatus {
    /// What it is waiting for.
    Waiting(String),
    /// It has taken the lease.
    Active(Arc<Database>),
}

/// One of a site's controllers.
pub(crate) struct Member {
    config: Config,
    url: PostgresUrl,
    name: Hostname,
    fleet: Digest,
    clock: Arc<dyn Clock>,
    /// Without a lease.
    database: Arc<Database>,
    certificate: Arc<EndpointCertificate>,
    /// Where it asks for its certificate, and in which file.
    queues: Vec<(EnrollmentQueue, String)>,
    dir: PrivateDir,
    candidate: Mutex<Candidate>,
    /// As it is now, and as its file has it.
    last_seen: Mutex<(LastSeen, LastSeen)>,
    /// The time since boot when its row was last written, and what was wrong then.
    published: Mutex<Option<(Duration, Option<String>)>>,
}

impl Member {
    /// Opens the local files. The database need not be reachable yet.
    pub(crate) fn open(
        config: &Config,
        url: &PostgresUrl,
        fleet: Digest,
        certificate: Arc<EndpointCertificate>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, Failure> {
        let (name, dir) = (config.store.name()?, Layout::open_store_dir(config)?);
        let database = Arc::new(Database::without_lease(config, url)?);
        let mut queues = vec![(QueueEnds::in_database(&database).into_queues().0, controller_request_file(&name))];
        // On the worker's host it can also ask directly, which needs no approval while it is the only controller.
        if config.state_dir.join("nodes/enrollment-responses").is_dir()
            && let Ok(layout) = Layout::open(config)
        {
            queues.push((QueueEnds::in_files(layout.queues, None, None).into_queues().0, ENDPOINT.to_owned()));
        }
        let last_seen = LastSeen::read(&dir)?;
        Ok(Self {
            config: config.clone(),
            url: url.clone(),
            candidate: Mutex::new(Candidate::new(name.clone())),
            name,
            fleet,
            clock,
            database,
            certificate,
            queues,
            dir,
            last_seen: Mutex::new((last_seen, last_seen)),
            published: Mutex::default(),
        })
    }

    pub(crate) const fn name(&self) -> &Hostname {
        &self.name
    }

    /// Looks at the lease once, and takes it if it may.
    ///
    /// # Errors
    /// [`StoreError::Failed`] is temporary; any other means that this is not the site's database.
    pub(crate) fn poll_lease(&self) -> Result<StandbyStatus, StoreError> {
        SiteState::check_in_use(SiteState::read(&mut self.database.reader(), self.fleet)?)?;
        let lease = StoredLease::read(&mut self.database.reader(), LeaseKind::Controller)?;
        let mut candidate = lock(&self.candidate);
        let is_free = candidate.may_take_over(&lease, self.clock.since_boot());
        self.compare_with_last_seen(&lease.row);
        let is_certified = || self.certificate.not_after().is_some_and(|until| self.clock.now() < until);
        let port_problem = self.find_port_problem();
        // Without a certificate or its port it could serve no node, and would only keep another standby out.
        if is_free && is_certified() && port_problem.is_none() {
            let row = self.own_row()?;
            if row.gap.is_some() {
                // The state is loaded next, and only a published gap cancels its waiting orders.
                self.database.commit(vec![ControllerRow::KIND.put(&self.name, &row)?])?;
            }
            if let Some(database) = Database::take_over(&self.config, &self.url, &mut candidate, &lease)? {
                *lock(&self.published) = None;
                return Ok(StandbyStatus::Active(Arc::new(database)));
            }
        }
        let problem = self.publish_status_if_due(port_problem)?;
        let status = match &lease.row.owner {
            _ if !is_certified() => "standby, waiting for a TLS certificate".to_owned(),
            Some(owner) => format!("standby; {owner} has the lease"),
            None => "standby".to_owned(),
        };
        Ok(StandbyStatus::Waiting(problem.map_or_else(|| status.clone(), |problem| format!("{status}; {problem}"))))
    }

    fn compare_with_last_seen(&self, lease: &LeaseRow) {
        let seen = &mut lock(&self.last_seen).0;
        if let Some(gap) = seen.mark.and_then(|mark| lease.gap_since(&mark)) {
            tracing::error!(
                "the database has lost at least {} commits, as when a lagging replica is promoted; check what was \
                 revoked or removed shortly before",
                gap.changes
            );
            seen.gap = Some(NoticedGap { gap, noticed_at: self.clock.now() });
        }
        seen.mark = Some(lease.mark());
    }

    /// Saves how far the database has got: with `active`, up to this controller's own last commit.
    pub(crate) fn save_last_seen(&self, active: Option<&Database>) {
        let (seen, saved) = &mut *lock(&self.last_seen);
        seen.mark = active.and_then(Database::lease_mark).or(seen.mark);
        if seen == saved {
            return;
        }
        match seen.write(&self.dir) {
            Ok(()) => *saved = *seen,
            Err(error) => tracing::warn!("lost commits may go unnoticed: {}", error_chain(&*error)),
        }
    }

    /// Does the periodic work of the active controller, and returns what is wrong, if anything is.
    pub(crate) fn tick_as_active(&self, active: &Database) -> Option<String> {
        self.save_last_seen(Some(active));
        self.publish_status_if_due(None).unwrap_or_else(|error| Some(error_chain(&*error)))
    }

    /// Renews the certificate and writes this controller's row. Returns what is wrong, if anything is.
    fn publish_status_if_due(&self, port_problem: Option<String>) -> Result<Option<String>, Failure> {
        let (mut published, since_boot) = (lock(&self.published), self.clock.since_boot());
        if let Some((_, problem)) = published.as_ref().filter(|(at, _)| since_boot < at.saturating_add(STATUS_INTERVAL))
        {
            return Ok(problem.clone());
        }
        self.save_last_seen(None);
        let ask = |(queue, file): &(_, String)| self.certificate.renew(|csr| self.ask_worker(queue, file, csr));
        let problems: Vec<Option<String>> = self.queues.iter().map(ask).collect();
        // One working way is enough.
        let certificate_problem = problems.into_iter().reduce(|first, other| other.and(first)).flatten();
        let own_problem = self.find_name_problem().or(port_problem);
        let row = ControllerRow { problem: own_problem.as_deref().and_then(Text::from_str_lossy), ..self.own_row()? };
        self.database.commit(vec![ControllerRow::KIND.put(&self.name, &row)?])?;
        // With a duplicate name, the worker's advice would replace the other controller's approval.
        let problem = own_problem.or(certificate_problem);
        *published = Some((since_boot, problem.clone()));
        Ok(problem)
    }

    fn own_row(&self) -> Result<ControllerRow, Failure> {
        Ok(ControllerRow {
            version: env!("CARGO_PKG_VERSION").parse()?,
            seen_at: self.clock.now(),
            certificate_expires_at: self.certificate.not_after(),
            fingerprint: Some(self.certificate.fingerprint()),
            problem: None,
            has_stopped: false,
            gap: lock(&self.last_seen).0.gap,
        })
    }

    /// Binds its ports without listening, because any local user can take them while this controller waits.
    fn find_port_problem(&self) -> Option<String> {
        std::iter::once(self.config.listen).chain(self.config.metrics).find_map(|address| {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
            let error =
                socket.and_then(|socket| socket.set_reuseaddr(true).and_then(|()| socket.bind(address))).err()?;
            Some(match error.kind() {
                ErrorKind::AddrInUse => {
                    format!("another process listens on {address}; to find it, run on that host: ss -tlnp")
                }
                _ => {
                    format!("cannot listen on {address}: {error}; check its settings, and SocketBindAllow= in its unit")
                }
            })
        })
    }

    fn find_name_problem(&self) -> Option<String> {
        let row: ControllerRow = ControllerRow::KIND.read(&mut self.database.reader(), self.name.as_str()).ok()??;
        let is_running = !row.has_stopped && self.clock.now().since(row.seen_at) < TAKEOVER_AFTER;
        let is_another = row.fingerprint.is_some_and(|key| key != self.certificate.fingerprint());
        (is_running && is_another).then(|| {
            format!("two running controllers are named {}; set name under [store] on the newer one", self.name)
        })
    }

    fn ask_worker(&self, queue: &EnrollmentQueue, file: &str, csr: &str) -> Result<Option<String>, Refusal> {
        queue.request_endpoint_certificate(file, csr)?;
        let Some(chain) = queue.poll_endpoint_certificate(file, self.clock.now())? else { return Ok(None) };
        self.certificate.verify_chain(&chain, self.clock.now()).map_err(Refusal::file_unreadable)?;
        Ok(Some(chain))
    }
}

impl Drop for Member {
    /// Without this, it would be listed as a standby for another 30 s.
    fn drop(&mut self) {
        let is_recent = |(at, _): &(Duration, _)| self.clock.since_boot() < at.saturating_add(2 * STATUS_INTERVAL);
        // Otherwise the database is probably unreachable, and waiting for it would delay the exit.
        if lock(&self.published).as_ref().is_some_and(is_recent) {
            let put = |row| ControllerRow::KIND.put(&self.name, &ControllerRow { has_stopped: true, ..row });
            let _ = self.own_row().and_then(put).and_then(|write| self.database.commit(vec![write]));
        }
    }
}
