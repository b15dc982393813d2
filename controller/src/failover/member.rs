//! What every controller on PostgreSQL does, active or not: it announces itself, renews its certificate, and remembers how
//! far the database has got. A standby also watches the lease.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{FileRules, PrivateDir};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::Clock;
use serde::{Deserialize, Serialize};

use crate::bridge::files::controller_request_file;
use crate::bridge::open::QueueEnds;
use crate::bridge::queue::{ENDPOINT, EnrollmentQueue};
use crate::config::{Config, PostgresUrl};
use crate::lock::lock;
use crate::refusal::{Refusal, error_chain};
use crate::store::document::Document as _;
use crate::store::layout::{Layout, parse_file_name};
use crate::store::lease::{Candidate, LeaseKind, LeaseMark, LeaseRow, StoredLease};
use crate::store::members::{ControllerRow, NoticedGap};
use crate::store::site::SiteState;
use crate::store::{Database, StoreError};
use crate::tls::EndpointCertificate;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);
const LAST_SEEN_FILE: &str = "last-seen.json";
const LAST_SEEN_MAX: usize = 4096;

/// `store/last-seen.json`. It is outside the database so that it survives what the database loses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct LastSeen {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mark: Option<LeaseMark>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gap: Option<NoticedGap>,
}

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
    /// The time since boot of the last announcement, and what was wrong with the certificate then.
    announced: Mutex<Option<(Duration, Option<String>)>>,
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
        let file = parse_file_name(LAST_SEEN_FILE)?;
        let unreadable =
            format!("cannot read {}; delete it, which only hides lost commits", dir.entry_path(&file).display());
        let bytes =
            dir.read(&file, LAST_SEEN_MAX as u64, FileRules::private()).or_failed(unreadable.clone())?.into_bytes();
        let last_seen = bytes.map(|bytes| json::from_slice(&bytes, LAST_SEEN_MAX, JSON_DEPTH_MAX));
        let last_seen: LastSeen = last_seen.transpose().or_failed(unreadable)?.unwrap_or_default();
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
            announced: Mutex::default(),
        })
    }

    pub(crate) const fn name(&self) -> &Hostname {
        &self.name
    }

    /// Looks at the lease once, and takes it if it may.
    ///
    /// # Errors
    /// [`StoreError::Failed`] may pass; any other means that this is not the site's database.
    pub(crate) fn poll_lease(&self) -> Result<StandbyStatus, StoreError> {
        SiteState::check_in_use(SiteState::read(&mut self.database.reader(), self.fleet)?)?;
        let lease = StoredLease::read(&mut self.database.reader(), LeaseKind::Controller)?;
        let mut candidate = lock(&self.candidate);
        let is_free = candidate.may_take_over(&lease, self.clock.since_boot());
        self.compare_with_last_seen(&lease.row);
        let is_certified = || self.certificate.not_after().is_some_and(|until| self.clock.now() < until);
        // Without a certificate it could serve no node, and would only keep another standby out.
        if is_free
            && is_certified()
            && let Some(database) = Database::take_over(&self.config, &self.url, &mut candidate, &lease)?
        {
            *lock(&self.announced) = None;
            return Ok(StandbyStatus::Active(Arc::new(database)));
        }
        let problem = self.announce_if_due()?;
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
        let write =
            || Ok(self.dir.replace(&parse_file_name(LAST_SEEN_FILE)?, json::to_string(seen)?.as_bytes(), 0o600)?);
        match write() {
            Ok(()) => *saved = *seen,
            Err::<_, Failure>(error) => tracing::warn!("lost commits may go unnoticed: {}", error_chain(&*error)),
        }
    }

    /// Does the periodic work of the active controller, and returns what is wrong, if anything is.
    pub(crate) fn tick_as_active(&self, active: &Database) -> Option<String> {
        self.save_last_seen(Some(active));
        self.announce_if_due().unwrap_or_else(|error| Some(error_chain(&*error)))
    }

    /// Renews the certificate and writes this controller's row. Returns what is wrong with the certificate.
    fn announce_if_due(&self) -> Result<Option<String>, Failure> {
        let (mut announced, since_boot) = (lock(&self.announced), self.clock.since_boot());
        if let Some((_, problem)) =
            announced.as_ref().filter(|(at, _)| since_boot < at.saturating_add(ANNOUNCE_INTERVAL))
        {
            return Ok(problem.clone());
        }
        self.save_last_seen(None);
        let ask = |(queue, file): &(_, String)| self.certificate.renew(|csr| self.ask_worker(queue, file, csr));
        let problems: Vec<Option<String>> = self.queues.iter().map(ask).collect();
        // One working way is enough.
        let problem = problems.into_iter().reduce(|first, other| other.and(first)).flatten();
        let row = ControllerRow {
            version: env!("CARGO_PKG_VERSION").parse()?,
            seen_at: self.clock.now(),
            certificate_expires_at: self.certificate.not_after(),
            gap: lock(&self.last_seen).0.gap,
        };
        self.database.commit(vec![ControllerRow::KIND.put(&self.name, &row)?])?;
        *announced = Some((since_boot, problem.clone()));
        Ok(problem)
    }

    fn ask_worker(&self, queue: &EnrollmentQueue, file: &str, csr: &str) -> Result<Option<String>, Refusal> {
        queue.request_endpoint_certificate(file, csr)?;
        let Some(chain) = queue.poll_endpoint_certificate(file, self.clock.now())? else { return Ok(None) };
        self.certificate.verify_chain(&chain, self.clock.now()).map_err(Refusal::file_unreadable)?;
        Ok(Some(chain))
    }
}
