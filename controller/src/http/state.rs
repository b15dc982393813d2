//! State shared by all connections, and the peer of each.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::Bytes;
use lucia_proto::base::code::Code;
use lucia_proto::base::network::Network;
use lucia_proto::base::time::UnixTime;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::hub::LiveUpdateHub;
use super::origins::PageOrigins;
use super::refusals::RefusalLog;
use super::wire::budget::{BudgetAccount, MemoryBudget, Reservation};
use super::wire::downloads::Downloads;
use super::wire::gate::{ConnectionGate, ConnectionPermit};
use super::wire::timeouts::Timeouts;
use crate::config::Config;
use crate::failover::Member;
use crate::metrics::Readiness;
use crate::parts::Parts;
use crate::refusal::Refusal;
use crate::tls::EndpointCertificate;

/// State shared by all connections.
#[derive(Clone)]
pub struct AppState {
    pub(super) shared: Arc<Shared>,
    /// Present with PostgreSQL.
    pub(super) member: Option<Arc<Member>>,
    /// The budget held for the body of the current call.
    pub(super) reservation: Option<Arc<Reservation>>,
}

pub(super) struct CachedReadings {
    pub(super) read_at: Instant,
    pub(super) metrics: Bytes,
    pub(super) health: Readiness,
}

pub(super) struct Shared {
    pub(super) parts: Arc<Parts>,
    pub(super) certificate: Arc<EndpointCertificate>,
    pub(super) started_at: UnixTime,
    pub(super) gate: Arc<ConnectionGate>,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) downloads: Arc<Downloads>,
    pub(super) refusals: RefusalLog,
    pub(super) observed: Arc<Mutex<Option<CachedReadings>>>,
    /// Locked by the `results` call that stores the next batch.
    pub(super) storing_results: Arc<Mutex<()>>,
    /// Locked by the call that renders the metrics of all nodes.
    pub(super) rendering_metrics: Arc<Mutex<()>>,
    /// The subscribers of the live stream.
    pub(super) hub: Arc<LiveUpdateHub>,
    /// Peers whose `X-Forwarded-For` is trusted.
    pub(super) proxies: Vec<Network>,
    /// Peers that must send a PROXY header.
    pub(super) load_balancers: Vec<Network>,
    pub(super) allowed: Vec<Network>,
    pub(super) origins: PageOrigins,
    pub(super) timeouts: Timeouts,
    pub(super) stop: watch::Receiver<bool>,
}

impl AppState {
    /// Creates the edge of `controller`, started at `now`. It shuts down cleanly when `stop` becomes true.
    #[must_use]
    pub fn new(
        parts: Arc<Parts>,
        certificate: Arc<EndpointCertificate>,
        config: &Config,
        now: UnixTime,
        timeouts: Timeouts,
        stop: watch::Receiver<bool>,
    ) -> Self {
        // Behind a TCP load balancer the client itself writes `X-Forwarded-For`, so no peer is a proxy for HTTP.
        let trusted = config.trusted_proxies.clone();
        let (proxies, load_balancers) =
            if config.proxy_protocol { (Vec::new(), trusted) } else { (trusted, Vec::new()) };
        let gate = ConnectionGate::new(config.connections, proxies.clone());
        let addresses = parts.people.stored_addresses().into_iter().chain(parts.fleet.node_addresses());
        gate.seed_known_sources(addresses, Instant::now());
        let shared = Shared {
            parts,
            certificate,
            started_at: now,
            gate,
            budget: Arc::default(),
            downloads: Arc::default(),
            refusals: RefusalLog::new(Instant::now()),
            observed: Arc::default(),
            storing_results: Arc::default(),
            rendering_metrics: Arc::default(),
            hub: Arc::default(),
            proxies,
            load_balancers,
            allowed: config.allowed_networks.clone(),
            origins: PageOrigins::new(config),
            timeouts,
            stop,
        };
        Self { shared: Arc::new(shared), member: None, reservation: None }
    }

    pub(crate) fn with_member(self, member: Option<Arc<Member>>) -> Self {
        Self { member, ..self }
    }

    /// Returns a clone for work that outlives the body of its call.
    pub(super) fn clone_without_body_reservation(&self) -> Self {
        Self { reservation: None, ..self.clone() }
    }

    /// Keeps people's addresses known however long ago they called, since they have no heartbeat. Blocks on the disk.
    pub(crate) fn refresh_owner_addresses(&self) {
        self.shared.gate.seed_known_sources(self.shared.parts.people.stored_addresses(), Instant::now());
    }

    /// Logs the refused connections and calls that were only counted since the last report.
    pub(crate) fn log_suppressed_refusals(&self) {
        if let Some((refused, latest)) = self.shared.gate.take_refusals() {
            tracing::warn!(refused, %latest, "rejected or closed unauthenticated connections: too many at once");
        }
        if let Some(counted) = self.shared.refusals.take_suppressed_summary() {
            tracing::warn!("further refusals, not logged individually: {counted}");
        }
    }
}

#[derive(Clone, Debug)]
pub(super) enum Peer {
    /// A client on the network.
    Network(Arc<ConnectionPermit>, IpAddr),
    /// The operator, by user id.
    Operator(u32),
    /// A local reader of metrics and health.
    Observer,
}

/// Waits until the controller is stopped or the sender is dropped.
pub async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

pub(super) async fn run_blocking<T, F>(state: &AppState, work: F) -> Result<T, Refusal>
where
    T: Send + 'static,
    F: FnOnce(&Parts) -> Result<T, Refusal> + Send + 'static,
{
    let parts = Arc::clone(&state.shared.parts);
    // If the caller disconnects, the call keeps waiting and keeps its body in memory.
    let reservation = state.reservation.clone();
    let call = move || {
        let result = work(&parts);
        drop(reservation);
        result
    };
    let joined = tokio::task::spawn_blocking(call).await;
    joined.map_err(|error| Refusal::with_private_reason(Code::Busy, "the controller is stopping", error.to_string()))?
}

pub(super) fn budget_account(peer: &Peer, source: Option<IpAddr>) -> BudgetAccount {
    match peer {
        Peer::Network(permit, address) => permit.budget_account(source.unwrap_or(*address), Instant::now()),
        Peer::Operator(_) | Peer::Observer => BudgetAccount::Operator,
    }
}
