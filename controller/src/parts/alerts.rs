//! The connector's credential and last report, the tests that wait for it, and the muted nodes.
//!
//! The controller sends no alert itself, and knows no receiver's address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_daemon::random;
use lucia_people::api::alerts::kinds::AlertKind;
use lucia_people::api::alerts::{
    AlertsView, CONNECTOR_FRESH, ConnectorReport, MUTE_MAX, MuteView, ReceiverName, TestRequest,
};
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::mutes::{AlertSelector, MUTED_ALERTS_MAX, Mute};
use lucia_people::api::records::NodeRecord;
use lucia_people::api::token::TokenSecret;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::{Label, Text, Version};
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::TOKEN_CALLS_PER_SOURCE;
use lucia_proto::base::time::{Clock, UnixTime};
use subtle::ConstantTimeEq as _;

use super::audit::{Audit, AuditedChange, Requester};
use super::fleet::Fleet;
use super::foundation::Foundation;
use super::people::People;
use crate::lock::lock;
use crate::refusal::{Refusal, error_chain};
use crate::source::SourceRateLimiter;
use crate::store::results::DELETED_AT_ONCE;
use crate::store::table::{CachedTable, ConnectorRow, MuteRow, StoredMute};

/// A test that the connector has not fetched by then is forgotten, since its owner no longer waits.
const TEST_LIFETIME: Duration = Duration::from_secs(60);

/// Everything about alerts.
pub struct Alerts {
    clock: Arc<dyn Clock>,
    /// When the controller started, since boot.
    started: Duration,
    audit: Arc<Audit>,
    fleet: Arc<Fleet>,
    people: Arc<People>,
    /// Has one row, unless a backup was copied over it; then the newest counts.
    credentials: Mutex<CachedTable<ConnectorRow>>,
    /// Apart from `credentials`, so that a call never waits for a commit.
    token_sha256: Mutex<Option<Digest>>,
    mutes: Mutex<CachedTable<MuteRow>>,
    connector: Mutex<ConnectorState>,
    /// The calls with the connector's token.
    calls: SourceRateLimiter,
}

/// What is known since the controller started.
#[derive(Default)]
struct ConnectorState {
    /// Its last call, by the wall clock and since boot.
    seen: Option<(UnixTime, Duration)>,
    report: Option<ConnectorReport>,
    report_sha256: Option<Digest>,
    records: BTreeMap<NodeId, Vec<NodeRecord>>,
    /// At most one for each receiver, with the time since boot of its request.
    tests: BTreeMap<ReceiverName, (Digest, Duration)>,
}

impl ConnectorState {
    fn fresh_report(&self, since_boot: Duration) -> Option<&ConnectorReport> {
        self.report
            .as_ref()
            .filter(|_| self.seen.is_some_and(|(_, at)| since_boot.saturating_sub(at) <= CONNECTOR_FRESH))
    }
}

impl Alerts {
    pub(super) fn new(
        foundation: &Foundation,
        audit: Arc<Audit>,
        fleet: Arc<Fleet>,
        people: Arc<People>,
        credentials: CachedTable<ConnectorRow>,
        mutes: CachedTable<MuteRow>,
    ) -> Self {
        let clock = Arc::clone(&foundation.clock);
        let newest = credentials.rows().iter().max_by_key(|(_, row)| row.added_at).map(|(hash, _)| *hash);
        let (credentials, mutes) = (Mutex::new(credentials), Mutex::new(mutes));
        Self {
            started: clock.since_boot(),
            clock,
            audit,
            fleet,
            people,
            credentials,
            token_sha256: Mutex::new(newest),
            mutes,
            connector: Mutex::default(),
            calls: SourceRateLimiter::new(TOKEN_CALLS_PER_SOURCE, Duration::from_secs(1)),
        }
    }

    /// Returns the controller's start by today's clock, which may have been set since.
    pub(super) fn started_at(&self, now: UnixTime) -> UnixTime {
        now.minus(self.clock.since_boot().saturating_sub(self.started))
    }

    fn token_sha256(&self) -> Option<Digest> {
        *lock(&self.token_sha256)
    }

    /// Checks the connector's token. Its calls have a rate of their own, which others at its address cannot use up.
    ///
    /// # Errors
    /// `actor_required` for any other token, `too_many_requests`.
    pub fn authenticate_connector(&self, presented: Option<&str>, from: IpAddr) -> Result<(), Refusal> {
        let presented = presented.and_then(|text| text.parse::<TokenSecret>().ok()).map(|secret| secret.digest());
        match presented.zip(self.token_sha256()) {
            Some((presented, known)) if bool::from(presented.as_bytes().ct_eq(known.as_bytes())) => {
                self.calls.charge_call(from, self.clock.since_boot())
            }
            _ => {
                self.people.charge_token_call(from)?;
                let message = "This call is for the connector. To set one up, run lucia-connector setup.";
                Err(Refusal::with_private_reason(Code::ActorRequired, message, "not the connector's token"))
            }
        }
    }

    /// Accepts the token with this hash, or none, in place of the current one.
    ///
    /// # Errors
    /// `persistence_failed`.
    pub fn replace_connector(&self, token_sha256: Option<Digest>, requester: &Requester) -> Result<(), Refusal> {
        let action = if token_sha256.is_some() { AuditAction::ConnectorAdded } else { AuditAction::ConnectorRemoved };
        let mut table = lock(&self.credentials);
        self.audit.run_audited(requester, &AuditedChange::new(action, None), || {
            let former: Vec<_> = table.rows().keys().copied().filter(|hash| Some(*hash) != token_sha256).collect();
            let row = |hash| (hash, ConnectorRow { schema_version: Version, added_at: self.clock.now() });
            table.update(&former, token_sha256.into_iter().map(row).collect()).map_err(Refusal::persistence_failed)?;
            *lock(&self.token_sha256) = token_sha256;
            if !former.is_empty() {
                *lock(&self.connector) = ConnectorState::default();
            }
            Ok(())
        })
    }

    /// Notes that the connector has called. Returns the SHA-256 of its report, and the tests that wait for it.
    pub(super) fn record_call(&self) -> (Option<Digest>, Vec<TestRequest>) {
        let (mut state, since_boot) = (lock(&self.connector), self.clock.since_boot());
        state.seen = Some((self.clock.now(), since_boot));
        state.tests.retain(|_, (_, at)| since_boot.saturating_sub(*at) < TEST_LIFETIME);
        let tests = state.tests.iter().map(|(receiver, (id, _))| TestRequest { id: *id, receiver: receiver.clone() });
        (state.report_sha256, tests.collect())
    }

    /// Stores the connector's report, in memory.
    pub fn accept_report(&self, report: ConnectorReport, sha256: Digest) {
        let mut records = BTreeMap::<_, Vec<_>>::new();
        for server in report.record_reports() {
            // One for each node and server, whatever the connector sends.
            let by_node: BTreeMap<_, _> = server.records.iter().map(|record| (&record.node_id, record)).collect();
            by_node.into_iter().for_each(|(id, record)| records.entry(id.clone()).or_default().push(record.clone()));
        }
        let mut state = lock(&self.connector);
        state.tests.retain(|name, (id, _)| {
            report.receivers.iter().any(|receiver| receiver.name == *name)
                && report.deliveries.iter().all(|delivery| delivery.id != *id)
        });
        (state.report, state.report_sha256, state.records) = (Some(report), Some(sha256), records);
    }

    /// Returns a node's records; none unless the connector is running.
    pub(super) fn records_of(&self, node: &NodeId) -> Vec<NodeRecord> {
        let state = lock(&self.connector);
        state.fresh_report(self.clock.since_boot()).and_then(|_| state.records.get(node)).cloned().unwrap_or_default()
    }

    /// Returns the connector's report, without mutes.
    pub(super) fn view(&self) -> AlertsView {
        let now = self.clock.now();
        let (connector, state) = (self.token_sha256(), lock(&self.connector));
        AlertsView {
            server_time: now,
            connector,
            seen_at: state.seen.map(|(at, _)| at),
            report: state.fresh_report(self.clock.since_boot()).cloned(),
            unsent: None,
            mutes: Default::default(),
        }
    }

    /// Has the connector send a test message with its next call.
    ///
    /// # Errors
    /// `invalid_onboarding_request` if the connector is not running or has no such receiver; `persistence_failed`.
    pub fn request_test(&self, receiver: ReceiverName, requester: &Requester) -> Result<TestRequest, Refusal> {
        let view = self.view();
        self.audit.run_audited(requester, &AuditedChange::new(AuditAction::AlertTested, None), || {
            let report = view.report.as_ref().ok_or_else(|| Refusal::invalid_input(view.describe_missing_report()))?;
            report.require_receiver(&receiver).map_err(Refusal::invalid_input)?;
            let (id, since_boot) = (Digest::of(&*random::bytes::<32>()?), self.clock.since_boot());
            let (id, _) = *lock(&self.connector).tests.entry(receiver.clone()).or_insert((id, since_boot));
            Ok(TestRequest { id, receiver })
        })
    }

    /// Mutes some or all alerts of a node from now on, in place of an earlier mute of the same. A zero span ends that
    /// mute, and without `only` all of the node's.
    ///
    /// # Errors
    /// `unknown_node`; `invalid_onboarding_request` beyond 30 days, for an unknown alert or for too many mutes;
    /// `persistence_failed`.
    pub fn mute(
        &self,
        node: &NodeId,
        only: Option<AlertSelector>,
        span: Duration,
        requester: &Requester,
    ) -> Result<MuteView, Refusal> {
        let now = self.clock.now();
        let until = (!span.is_zero()).then(|| now.plus(span));
        let action = if until.is_some() { AuditAction::AlertsMuted } else { AuditAction::AlertsUnmuted };
        let about = only.as_ref().and_then(|only| Text::from_str_lossy(only.as_str()));
        let audited = AuditedChange { until, about, ..AuditedChange::new(action, Some(node.clone())) };
        let mut table = lock(&self.mutes);
        self.audit.run_audited(requester, &audited, || {
            let hostname = self.fleet.managed_hostname(node)?;
            if span > MUTE_MAX {
                return Err(Refusal::invalid_input("A mute can last at most 30 days."));
            }
            let checked = only.as_ref().map_or(Ok(()), AlertKind::check_selector);
            checked.map_err(|why| Refusal::invalid_input(format!("only: {why}.")))?;
            let muted_by = Label::from_str_lossy(&requester.to_event_actor().to_string())
                .ok_or_else(|| Refusal::invalid_input("The caller has no name."))?;
            let mut mutes: Vec<_> = table.rows().get(node).into_iter().flat_map(|row| row.active(now)).collect();
            mutes.retain(|mute| mute.only != only && (only.is_some() || until.is_some()));
            mutes.extend(until.map(|until| StoredMute { only: only.clone(), until, muted_by }));
            if mutes.iter().filter(|mute| mute.only.is_some()).count() > MUTED_ALERTS_MAX {
                let message = format!("At most {MUTED_ALERTS_MAX} alerts of a node can be muted one by one.");
                return Err(Refusal::invalid_input(message));
            }
            let written =
                if mutes.is_empty() { table.delete(node) } else { table.put(node.clone(), MuteRow::new(mutes)) };
            written.map_err(Refusal::persistence_failed)?;
            Ok(MuteView { hostname, only, until })
        })
    }

    /// Returns the mutes that owners have set for a node.
    pub(super) fn mutes_of(&self, node: &NodeLine, now: UnixTime) -> Vec<Mute> {
        let mute = |StoredMute { only, until, muted_by }| Mute {
            node_id: node.node_id.clone(),
            hostname: node.hostname.clone(),
            only,
            until,
            muted_by,
            order: None,
        };
        lock(&self.mutes).rows().get(&node.node_id).into_iter().flat_map(|row| row.active(now)).map(mute).collect()
    }

    /// Deletes the mutes that have expired, and those of removed nodes.
    pub(super) fn tick(&self) {
        let (mut table, now) = (lock(&self.mutes), self.clock.now());
        let ended = table
            .rows()
            .iter()
            .filter(|(node, row)| row.active(now).next().is_none() || !self.fleet.contains_node(node));
        let ended: Vec<NodeId> = ended.map(|(node, _)| node.clone()).take(DELETED_AT_ONCE).collect();
        if let Err(error) = table.update(&ended, Vec::new()) {
            tracing::warn!("cannot delete an expired mute: {}", error_chain(&*error));
        }
    }
}
