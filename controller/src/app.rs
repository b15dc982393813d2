//! A running controller: opens the state, serves both listeners, drives the ticks and shuts down cleanly.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::notify::Notifier;
use lucia_daemon::random;
use lucia_proto::base::time::Clock;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use crate::config::{Config, PostgresUrl};
use crate::failover::{Member, StandbyStatus};
use crate::http::{AppState, HostRoom, Timeouts, bind_operator, bind_tls, serve_monitoring, serve_operator, serve_tls};
use crate::parts::{Parts, read_root_certificate};
use crate::refusal::error_chain;
use crate::store::open::LEASE_POLL;
use crate::store::{Database, StoreError};
use crate::tls::{EndpointCertificate, PageCertificate, server_config};

/// Interval between calls of [`Parts::tick`] and checks of the certificate.
const TICK: Duration = Duration::from_secs(1);
/// Interval between checks of the lease in PostgreSQL.
const LEASE_CHECK: Duration = Duration::from_millis(50);
/// How long a stop waits for calls in progress while a standby waits for the lease. Any stranger can use it up.
const SHARED_DRAIN: Duration = Duration::from_secs(1);

/// Why the controller failed to start or stopped.
#[derive(Debug, Error)]
pub enum AppError {
    /// It cannot start, or one of its tasks ended unexpectedly.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// A commit has an unknown result, or another process has taken over.
    #[error("stopping, because {0}. The next start uses whatever the database has")]
    WritingStopped(String),
}

const STATE_ERROR: &str = "cannot open the controller's state";
const EXPIRED: &str = "giving up the lease, because this controller's TLS certificate has expired; on the worker's host, \
    run: lucia-enrollment-worker controller list";
const TLS_KEY_ERROR: &str = "cannot use the controller's TLS key";

/// A controller that is open and bound, but not yet serving.
pub struct App {
    controller: Arc<Parts>,
    certificate: Arc<EndpointCertificate>,
    page_certificate: Option<Arc<PageCertificate>>,
    /// With PostgreSQL.
    member: Option<Arc<Member>>,
    state: AppState,
    tls: TcpListener,
    operator: tokio::net::UnixListener,
    metrics: Option<TcpListener>,
    /// Stops the listeners.
    stop: watch::Sender<bool>,
}

impl App {
    /// Opens the state, creates the operator's socket and binds the TLS port.
    ///
    /// # Errors
    /// See [`AppError`]; nothing is served then.
    pub async fn open(config: &Config, clock: Arc<dyn Clock>, timeouts: Timeouts) -> Result<Self, AppError> {
        let secret = *random::bytes().map_err(Failure::from)?;
        let parts = Parts::open(config, clock, secret).or_failed(STATE_ERROR)?;
        let certificate =
            EndpointCertificate::open(&config.state_dir, config.names.clone()).or_failed(TLS_KEY_ERROR)?;
        let certificate = Arc::new(certificate.with_root(parts.verifier.root_certificate()));
        Self::bind(config, parts, certificate, None, timeouts).await
    }

    /// Waits as a standby, without a port, until it has the lease in PostgreSQL. Then it does what [`App::open`] does.
    ///
    /// # Errors
    /// See [`AppError`]. An unreachable database is no error: it is reported, and waited for.
    pub async fn open_after_takeover(
        config: &Config,
        url: &PostgresUrl,
        clock: Arc<dyn Clock>,
        timeouts: Timeouts,
        notify: &Notifier,
    ) -> Result<Self, AppError> {
        let root = read_root_certificate(&config.root_file)?;
        let certificate =
            EndpointCertificate::open(&config.state_dir, config.names.clone()).or_failed(TLS_KEY_ERROR)?;
        let certificate = Arc::new(certificate.with_root(&root));
        let member = Arc::new(Member::open(config, url, root.sha256(), Arc::clone(&certificate), Arc::clone(&clock))?);
        tracing::info!(name = %member.name(), fingerprint = %certificate.fingerprint(), "starting as a standby");
        notify.notify_ready();
        let database = wait_for_lease(&member, notify).await?;
        tracing::info!("took the lease; loading the state");
        let secret = *random::bytes().map_err(Failure::from)?;
        let parts = Parts::open_shared(config, clock, secret, database).or_failed(STATE_ERROR)?;
        let timeouts = Timeouts { drain: timeouts.drain.min(SHARED_DRAIN), ..timeouts };
        Self::bind(config, parts, certificate, Some(member), timeouts).await
    }

    async fn bind(
        config: &Config,
        parts: Parts,
        certificate: Arc<EndpointCertificate>,
        member: Option<Arc<Member>>,
        timeouts: Timeouts,
    ) -> Result<Self, AppError> {
        let (now, controller) = (parts.clock.now(), Arc::new(parts));
        for warning in HostRoom::current().warnings(config) {
            tracing::warn!("{warning}");
        }
        let operator = bind_operator(&config.socket).or_failed("cannot use the operator's socket")?;
        let no_port = format!(
            "cannot listen on {}; check that the port is free and that `listen` is an address of this machine. A \
             port other than 8443 needs SocketBindAllow= in the unit: systemctl edit lucia-controller",
            config.listen
        );
        let tls = bind_tls(config.listen).or_failed(no_port.clone())?;
        let metrics = match config.metrics {
            Some(address) => Some(TcpListener::bind(address).await.or_failed(format!(
                "cannot listen on {address} (metrics.listen); check that the port is free. A port other than 9464 \
                 needs SocketBindAllow= in the unit: systemctl edit lucia-controller"
            ))?),
            None => None,
        };
        let (stop, stop_signal) = watch::channel(false);
        // Use the assigned port if 0 was configured, because the page's origin includes it.
        let bound = Config { listen: tls.local_addr().or_failed(no_port)?, ..config.clone() };
        let state =
            AppState::new(Arc::clone(&controller), Arc::clone(&certificate), &bound, now, timeouts, stop_signal)
                .with_member(member.clone());
        let page_certificate = config.page_tls.clone().map(|files| Arc::new(PageCertificate::new(files)));
        Ok(Self { controller, certificate, page_certificate, member, state, tls, operator, metrics, stop })
    }

    /// Returns the address of the TLS listener, which is useful with port 0.
    ///
    /// # Errors
    /// The system cannot report the address.
    pub fn tls_address(&self) -> io::Result<SocketAddr> {
        self.tls.local_addr()
    }

    /// Returns the address of the metrics and health listener, if there is one.
    #[must_use]
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics.as_ref()?.local_addr().ok()
    }

    /// Serves until `stop_request` completes and most of what is pending has been saved. Then it drains.
    ///
    /// The TLS listener starts serving once there is a certificate to present.
    ///
    /// # Errors
    /// One of its tasks ended unexpectedly, or writing has stopped.
    pub async fn serve(self, notify: &Notifier, stop_request: impl Future<Output = ()>) -> Result<(), AppError> {
        let database = Arc::clone(&self.controller.database);
        let (certificate, clock) = (Arc::clone(&self.certificate), Arc::clone(&self.controller.clock));
        let Some(member) = self.member.clone() else { return self.serve_and_drain(notify, stop_request).await };
        // A standby may be about to serve, so nothing is drained once the lease is lost.
        let result = tokio::select! {
            biased;
            reason = wait_for_lease_loss(&database) => Err(AppError::WritingStopped(reason)),
            () = wait_for_expiry(&certificate, &*clock) => Err(Failure::new(EXPIRED).into()),
            result = self.serve_and_drain(notify, stop_request) => result,
        };
        member.save_last_seen(Some(&database));
        if database.stop_reason().is_none() {
            database.release();
        }
        result
    }

    async fn serve_and_drain(self, notify: &Notifier, stop_request: impl Future<Output = ()>) -> Result<(), AppError> {
        let Self { controller, certificate, page_certificate, member, state, tls, operator, metrics, stop } = self;
        let tls_config = server_config(Arc::clone(&certificate), page_certificate.clone()).or_failed(TLS_KEY_ERROR)?;
        let mut ready_to_stop = pin!(flush_on_stop_request(Arc::clone(&controller), stop_request));
        let mut parts = JoinSet::new();
        parts.spawn(run_and_return_name("the operator's socket", serve_operator(operator, state.clone())));
        parts.spawn(run_and_return_name("the page's event stream", state.clone().run_live_updates()));
        if let Some(listener) = metrics {
            parts.spawn(run_and_return_name("the metrics listener", serve_monitoring(listener, state.clone())));
        }
        let mut waiting = Some((tls, tls_config));
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut watchdog = interval(notify.watchdog_ping_interval().unwrap_or(Duration::from_secs(3600)));
        let mut last_status = String::new();
        notify.notify_ready();
        loop {
            tokio::select! {
                biased;
                () = &mut ready_to_stop => break,
                Some(part) = parts.join_next() => {
                    stop.send_replace(true);
                    let part = part.unwrap_or("a part");
                    let what = format!("{part} stopped unexpectedly; see the log above for the reason");
                    return Err(Failure::new(what).into());
                }
                _ = watchdog.tick() => notify.ping_watchdog(),
                _ = tick.tick() => {
                    let TickOutcome { status, is_journal_writable } = run_maintenance_tick(&controller, &certificate, page_certificate.clone(), member.clone(), &state).await;
                    if !is_journal_writable {
                        break;
                    }
                    if certificate.not_after().is_some()
                        && let Some((listener, config)) = waiting.take()
                    {
                        parts.spawn(run_and_return_name("the TLS listener", serve_tls(listener, config, state.clone())));
                    }
                    report_status(notify, &mut last_status, status);
                }
                () = controller.orders.wait_for_due_waves() => {
                    let controller = Arc::clone(&controller);
                    let _ = tokio::task::spawn_blocking(move || controller.orders.start_due_waves()).await;
                }
            }
        }
        tracing::info!("stopping: refusing new calls and finishing those in progress");
        notify.notify_stopping();
        stop.send_replace(true);
        while parts.join_next().await.is_some() {}
        let database = Arc::clone(&controller.database);
        let _ = tokio::task::spawn_blocking(move || controller.flush_except_history()).await;
        tracing::info!("stopped");
        database.stop_reason().map_or(Ok(()), |reason| Err(AppError::WritingStopped(reason.to_owned())))
    }
}

/// A large fleet takes seconds to save, so that is done while nodes are still served.
async fn flush_on_stop_request(parts: Arc<Parts>, request: impl Future<Output = ()>) {
    request.await;
    tracing::info!("preparing to stop: saving the nodes' last heartbeats and history");
    let _ = tokio::task::spawn_blocking(move || parts.flush()).await;
}

async fn wait_for_lease(member: &Arc<Member>, notify: &Notifier) -> Result<Arc<Database>, Failure> {
    let mut last_status = String::new();
    loop {
        let member = Arc::clone(member);
        let status = match tokio::task::spawn_blocking(move || member.poll_lease()).await? {
            Ok(StandbyStatus::Active(database)) => return Ok(database),
            Ok(StandbyStatus::Waiting(status)) => status,
            Err(StoreError::Failed(error)) => format!("not serving: {}", error_chain(&*error)),
            Err(error) => return Err(Failure::with_context(STATE_ERROR, error)),
        };
        report_status(notify, &mut last_status, status);
        notify.ping_watchdog();
        tokio::time::sleep(LEASE_POLL).await;
    }
}

async fn wait_for_lease_loss(database: &Database) -> String {
    loop {
        match database.lease_loss() {
            Some(reason) => return reason.to_owned(),
            None => tokio::time::sleep(LEASE_CHECK).await,
        }
    }
}

async fn wait_for_expiry(certificate: &EndpointCertificate, clock: &dyn Clock) {
    while certificate.not_after().is_some_and(|until| clock.now() < until) {
        tokio::time::sleep(TICK).await;
    }
}

/// Tells the log and systemd about a status that has changed.
pub(crate) fn report_status(notify: &Notifier, last_status: &mut String, status: String) {
    // It may quote the database or the worker.
    let status = lucia_proto::base::text::escape(&status).to_string();
    if status != *last_status {
        tracing::info!("{status}");
        notify.set_status(&status);
        *last_status = status;
    }
}

async fn run_and_return_name(name: &'static str, task: impl Future<Output = ()>) -> &'static str {
    task.await;
    name
}

struct TickOutcome {
    /// The endpoint's status, for the log and systemd.
    status: String,
    is_journal_writable: bool,
}

async fn run_maintenance_tick(
    controller: &Arc<Parts>,
    certificate: &Arc<EndpointCertificate>,
    page_certificate: Option<Arc<PageCertificate>>,
    member: Option<Arc<Member>>,
    state: &AppState,
) -> TickOutcome {
    state.log_suppressed_refusals();
    let (controller, certificate, state) = (Arc::clone(controller), Arc::clone(certificate), state.clone());
    let status = tokio::task::spawn_blocking(move || {
        controller.tick();
        state.refresh_owner_addresses();
        if !controller.journal.is_writable() {
            // Another controller may own the state directory by now.
            return TickOutcome { status: "writing has stopped".to_owned(), is_journal_writable: false };
        }
        let mut status = renew_tls_and_describe_status(&controller, &certificate, member.as_deref());
        if let Some(Err(error)) = page_certificate.map(|page| page.reload(controller.clock.now())) {
            status = format!("{status}; the page's certificate: {}", error_chain(&*error));
        }
        TickOutcome { status, is_journal_writable: controller.journal.is_writable() }
    });
    status.await.unwrap_or_else(|_| TickOutcome {
        status: "the last maintenance pass was interrupted".to_owned(),
        is_journal_writable: true,
    })
}

/// Requests the endpoint's certificate, and loads the worker's answer or a manually installed one.
///
/// The request is the same bytes each time, so repeating it is idempotent. The worker signs it again daily.
fn renew_tls_and_describe_status(
    controller: &Parts,
    certificate: &EndpointCertificate,
    member: Option<&Member>,
) -> String {
    let problem = match member {
        Some(member) => member.tick_as_active(&controller.database),
        None => certificate.renew(|csr| {
            controller.enrollment.request_endpoint_certificate(csr)?;
            controller.enrollment.poll_endpoint_certificate()
        }),
    };
    let state = match certificate.not_after() {
        Some(until) => format!("serving, certificate valid until {until}"),
        None => "waiting for the enrollment worker to sign the first TLS certificate".to_owned(),
    };
    match problem {
        Some(problem) => format!("{state}; {problem}"),
        None => state,
    }
}
