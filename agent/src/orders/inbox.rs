//! The inbox: accepts rosters and orders, and reports the outcomes.
//!
//! | module | holds |
//! |---|---|
//! | [`checks`] | which checks cover this node, and whether one may run |
//! | `removal` | the worker's notice that this node is removed |
//! | `runs` | the runs of schedules |
//! | `self_test` | the proof that a new release can verify orders |
//! | `states` | what only state orders need |
//! | [`offer`] | the parts of a heartbeat's reply, each checked separately |
//!
//! The controller relays all of it and is trusted for none of it: a bundle must be signed by the root, a roster and the
//! worker time by a worker in the bundle, and an order by an owner in the roster. A rejected part changes nothing and
//! does not affect the others. An order is remembered and in force on disk before it is acted on.

pub mod checks;
pub mod offer;
mod removal;
mod runs;
mod self_test;
mod states;

use std::sync::Arc;
use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::{ORDER_AHEAD, OUTCOMES_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::exchange::{NodeOutcome, OrdersReport};
use lucia_proto::orders::{Actor, Body, CheckContext, OrderHead, OrderId, OrderKind, OrderRefusal, SignedOrder};
use lucia_proto::owners::freshness::{Freshness, FreshnessError, SignedFreshness};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::roster::{SignedRoster, VerifiedRoster};
use lucia_proto::pki::bundle::{self, CaCutoff, SignedBundle, VerifiedBundle};
use lucia_proto::pki::chain::Root as FleetRoot;

use self::offer::{Offer, OfferError, PartOutcome};
use crate::ending::Ending;
use crate::host::root::Root;
use crate::host::state::{StateDir, StateError, StateFile};
use crate::host::status::{self, ORDERS_SHOWN, OwnersStatus, RecentOrder};
use crate::keys::OrderedKeys;
use crate::orders;
use crate::orders::execute::{AcceptedOrder, DesiredState, NodeContext, OrderError};
use crate::orders::job::Clearance;
use crate::orders::job::files::JobFiles;
use crate::orders::record::{LoadedRecord, OrderRecord, RefusedOrder, keep_last, verified_body};
use crate::owners::policy::{self, Policy, RuleInForce};
use crate::owners::stored::CurrentRoster;

/// How far the node's worker time can lag the worker's clock, since both count whole seconds.
const ROUNDING: Duration = Duration::from_secs(2);

/// The node's state about owners, and the entry point for their orders.
#[derive(Debug)]
pub struct OrderInbox {
    root: Root,
    fleet_root: FleetRoot,
    fleet: Digest,
    node_id: NodeId,
    bundle: Option<VerifiedBundle>,
    roster: CurrentRoster,
    /// The roster could not be written.
    is_roster_unsaved: bool,
    /// `None` if it was lost. A new one begins once the worker time is known.
    record: Option<OrderRecord>,
    /// The record has a revocation that could not be written.
    is_record_unsaved: bool,
    /// The latest time seen, to notice a clock that goes back.
    clock_mark: UnixTime,
    /// The latest time of boot that the clock has implied, to notice a clock that is held back.
    booted_at: UnixTime,
    freshness: Freshness,
    /// The digest of this node's labels, according to the controller's last reply.
    announced_labels: Option<Digest>,
    answered_at: Option<UnixTime>,
    /// When the worker's last answer arrived, as time since boot.
    answer_arrived_at: Duration,
    /// Orders that were refused since the start, oldest first.
    refused: Vec<(OrderId, RecentOrder)>,
    /// Unreported refusals. Kept only in memory: resending such an order produces the refusal again.
    unreported: Vec<NodeOutcome>,
    keys: Arc<OrderedKeys>,
    /// The schedules and checks in force.
    listed: Vec<AcceptedOrder>,
    has_news: bool,
    /// The last reply brought a stop, so the next one may bring another.
    stops_arriving: bool,
    /// The last order that was received twice, so that further repeats do not count as news.
    repeated: Option<OrderId>,
}

impl OrderInbox {
    /// Loads the stored state and verifies it against the newest bundle. Anything unreadable is logged.
    #[must_use]
    pub fn open(
        state: &StateDir,
        root: &Root,
        fleet_root: FleetRoot,
        node_id: NodeId,
        bundle: Option<VerifiedBundle>,
    ) -> Self {
        let record = match OrderRecord::load(state) {
            LoadedRecord::Found(record) => Some(*record),
            // A key gets its record when it is created, but in version 0.3 only with the first roster.
            LoadedRecord::Missing if status::was_upgraded_before_first_roster(state) => {
                // Without the file, a revocation could be forgotten, so a full disk makes this a loss.
                Some(OrderRecord::empty()).filter(|record| record.write(state).is_ok())
            }
            LoadedRecord::Missing | LoadedRecord::Broken => None,
        };
        if record.is_none() {
            tracing::warn!("the record of earlier orders was lost; orders signed before now are refused");
        }
        let mut inbox = Self {
            root: root.clone(),
            fleet: fleet_root.sha256(),
            fleet_root,
            node_id,
            bundle: None,
            roster: CurrentRoster::load(state),
            is_roster_unsaved: false,
            clock_mark: record.as_ref().and_then(OrderRecord::clock_mark).unwrap_or(UnixTime::EPOCH),
            booted_at: UnixTime::EPOCH,
            record,
            is_record_unsaved: false,
            freshness: Freshness::default(),
            announced_labels: None,
            answered_at: None,
            answer_arrived_at: Duration::ZERO,
            listed: Vec::new(),
            refused: Vec::new(),
            unreported: Vec::new(),
            keys: Arc::new(OrderedKeys::unknown()),
            has_news: false,
            stops_arriving: false,
            repeated: None,
        };
        if let Some(bundle) = bundle {
            // An agent of version 0.3 may have stored it.
            if let Err(error) = remember_revoked_cas(state, &bundle) {
                tracing::warn!("revoked CAs are still trusted: {}", crate::host::error_chain(&error));
            }
            inbox.set_bundle(bundle);
        }
        inbox.refresh_desired_state();
        inbox
    }

    /// Returns the newest bundle.
    #[must_use]
    pub const fn bundle(&self) -> Option<&VerifiedBundle> {
        self.bundle.as_ref()
    }

    /// Returns the SSH keys that owners ordered.
    #[must_use]
    pub fn ordered_ssh_keys(&self) -> Arc<OrderedKeys> {
        Arc::clone(&self.keys)
    }

    /// Returns whether the next report needs random bytes.
    #[must_use]
    pub fn needs_nonce(&self, since_boot: Duration) -> bool {
        self.freshness.is_request_due(since_boot)
    }

    /// Asks for the worker time again with the next heartbeat.
    pub fn refresh_worker_time(&mut self) {
        self.freshness.request_refresh();
    }

    /// Builds the orders part of the next heartbeat. `nonce` holds fresh bytes if the report needs them.
    #[must_use]
    pub fn build_report(&mut self, nonce: Option<&[u8; 32]>, since_boot: Duration) -> OrdersReport {
        let question = nonce.and_then(|random| self.freshness.request_if_due(&self.node_id, random, since_boot));
        let done = self.record.as_ref().map_or(&[][..], OrderRecord::unreported_outcomes);
        let news = self.unreported.iter().filter(|outcome| done.iter().all(|done| done.order_id != outcome.order_id));
        OrdersReport {
            bundle_version: self.bundle.as_ref().map_or(0, |bundle| bundle.bundle().version),
            // An untrusted roster is requested again, since the current worker has re-signed it. So is one without its rules.
            roster_version: self
                .roster
                .trusted_roster()
                .filter(|it| !it.lacks_rules())
                .map_or(0, VerifiedRoster::version),
            freshness: question.map(|question| question.nonce),
            outcomes: done.iter().chain(news).take(OUTCOMES_MAX).cloned().collect(),
            states: None,
            checks: None,
        }
    }

    /// Notes that this report was acknowledged. That needs no write: after a restart, an outcome is reported once more.
    pub fn acknowledge_report(&mut self, report: &OrdersReport) {
        self.unreported.retain(|outcome| !report.outcomes.contains(outcome));
        self.record.iter_mut().for_each(|record| record.drop_outcomes(&report.outcomes));
    }

    /// Takes the bundle and roster from an enrollment answer. The identity has already stored the bundle.
    ///
    /// # Errors
    /// [`StateError`]; the next reply or start supplies the rest.
    pub fn accept_bundle_and_roster(
        &mut self,
        state: &StateDir,
        bundle: Option<&VerifiedBundle>,
        roster: Option<VerifiedRoster>,
    ) -> Result<(), StateError> {
        bundle.map_or(Ok(()), |bundle| remember_revoked_cas(state, bundle))?;
        match (&self.bundle, bundle) {
            (Some(current), Some(new)) if current.bundle().version > new.bundle().version => {
                // A newer bundle arrived in a reply while the answer was in flight.
                state.replace_json_using_reserve(StateFile::Bundle, current.signed())?;
            }
            (_, Some(new)) => self.set_bundle(new.clone()),
            (_, None) => {}
        }
        let (Some(roster), Some(bundle)) = (roster, &self.bundle) else { return Ok(()) };
        // It was verified with the answer's own bundle, which may be older, so its worker may have been retired since.
        let roster = roster.signed().verify_even_without_rules(bundle, &self.fleet);
        match roster.and_then(|roster| self.roster.with_newer_roster(roster, bundle)) {
            Ok(Some(next)) => self.persist_roster(state, next),
            Ok(None) => Ok(()),
            Err(error) => {
                // The same answer may be delivered again, so an old roster in it is not an error.
                tracing::info!("ignoring the roster in the enrollment answer: {error}");
                Ok(())
            }
        }
    }

    /// Processes a reply's bundle, roster, worker time and order, in that sequence and independently.
    ///
    /// # Errors
    /// [`StateError`] if the contents of the disk are uncertain. All other failures are reported in the notes.
    pub fn process_offer(
        &mut self,
        state: &StateDir,
        offer: Offer,
        node: NodeContext<'_>,
    ) -> Result<Vec<PartOutcome>, StateError> {
        let Offer { bundle, roster, freshness, order } = offer;
        self.stops_arriving = false;
        let mut notes = Vec::new();
        let mut note = |call, done: Result<(), OfferError>| match done {
            Err(OfferError::State(error)) if error.disk_state_unknown() => Err(error),
            done => {
                notes.push(PartOutcome { call, refused: done.err() });
                Ok(())
            }
        };
        note("bundle", bundle.map_or(Ok(()), |bundle| self.accept_bundle(state, &bundle?)))?;
        note("roster", roster.map_or(Ok(()), |roster| self.accept_roster(state, &roster?)))?;
        note("freshness", freshness.map_or(Ok(()), |answer| self.accept_freshness(state, &answer?, node)))?;
        note("orders", order.map_or(Ok(()), |order| self.accept_order(state, &order?, node)))?;
        Ok(notes)
    }

    fn accept_bundle(&mut self, state: &StateDir, signed: &SignedBundle) -> Result<(), OfferError> {
        let new =
            signed.verify(&self.fleet_root).and_then(|new| bundle::accept_unless_rollback(self.bundle.as_ref(), new));
        let new = new.map_err(|error| OfferError::Refused("bundle", error.into()))?;
        if self.bundle.as_ref() != Some(&new) {
            remember_revoked_cas(state, &new)?;
            state.replace_json_using_reserve(StateFile::Bundle, new.signed())?;
            tracing::info!("now using bundle {}", new.bundle().version);
            self.set_bundle(new);
        }
        Ok(())
    }

    fn accept_roster(&mut self, state: &StateDir, signed: &SignedRoster) -> Result<(), OfferError> {
        let bundle = self.bundle.as_ref().ok_or(OfferError::NoBundle)?;
        let new = signed
            .verify_even_without_rules(bundle, &self.fleet)
            .and_then(|new| self.roster.with_newer_roster(new, bundle));
        match new.map_err(|error| OfferError::Refused("roster", error.into()))? {
            Some(next) => Ok(self.persist_roster(state, next)?),
            None => Ok(()),
        }
    }

    fn accept_freshness(
        &mut self,
        state: &StateDir,
        signed: &SignedFreshness,
        node: NodeContext<'_>,
    ) -> Result<(), OfferError> {
        let bundle = self.bundle.as_ref().ok_or(OfferError::NoBundle)?;
        match self.freshness.accept_answer(signed, bundle, &self.fleet, &self.node_id) {
            Ok(()) => {}
            // A repeat of the last answer, which was already accepted.
            Err(FreshnessError::NotRequested) => return Ok(()),
            Err(error) => return Err(OfferError::Refused("worker's answer", error.into())),
        }
        let Some(time) = self.freshness.worker_time(node.since_boot) else { return Ok(()) };
        (self.answered_at, self.answer_arrived_at) = (Some(time.now()), node.since_boot);
        Ok(self.apply_worker_time(state, time.now(), node.now)?)
    }

    fn accept_order(
        &mut self,
        state: &StateDir,
        signed: &SignedOrder,
        node: NodeContext<'_>,
    ) -> Result<(), OfferError> {
        if self.record.as_ref().is_some_and(|record| record.pending_shutdown().is_some()) {
            return Ok(());
        }
        match self.verify_into_next_record(signed, node) {
            // A rollback would lose it, and bring back what it revoked. The controller sends it again.
            Ok(next) if !self.may_write(&next) => {
                tracing::info!("order {} waits until this agent is confirmed", signed.id().verification_code());
            }
            Ok(next) => {
                self.stops_arriving =
                    next.recently_executed().last().is_some_and(|done| done.kind == OrderKind::ExecStop);
                if verified_body(signed).is_some_and(|body| body.is_revocation()) {
                    let date = OrderHead::parse(&signed.head_json).ok().map(|head| head.issued_at);
                    if self.freshness.worker_time(node.since_boot).map(|time| time.now().plus(ORDER_AHEAD)) < date {
                        // Only a time from after this moment may correct its date.
                        self.freshness.restart_request();
                    }
                    self.persist_revocation(state, next)?;
                } else if next.pending_shutdown().is_some() {
                    self.persist_record(state, next)?;
                } else if verified_body(signed)
                    .is_some_and(|body| matches!(body.kind(), OrderKind::Exec | OrderKind::ExecStop))
                {
                    self.persist_record_with(state, next, OrderRecord::write_for_script)?;
                } else {
                    self.persist_record_with(state, next, OrderRecord::write)?;
                }
                self.refused.retain(|(order_id, _)| *order_id != signed.id());
                self.unreported.retain(|outcome| outcome.order_id != signed.id());
                self.has_news = true;
                tracing::info!("order {} accepted", signed.id().verification_code());
            }
            Err(RefusedOrder { why: OrderError::QueueFull, .. }) => {}
            Err(RefusedOrder { why, next }) => {
                if let OrderError::Refused(OrderRefusal::AwaitingTime { issued_at, now }) = why {
                    if issued_at.since(now) <= ROUNDING {
                        // The next heartbeat brings it again.
                        self.has_news = true;
                        return Ok(());
                    }
                    self.freshness.request_refresh();
                }
                // Store before reporting: an owner who sees the refusal may issue another order, and this one must not
                // run after it.
                if let Some(next) = next {
                    self.persist_record_with(state, *next, OrderRecord::write)?;
                }
                self.queue_refusal(signed, &why, node.now);
            }
        }
        Ok(())
    }

    fn check_context<'a>(
        &'a self,
        record: &'a OrderRecord,
        policy: &'a Policy,
        hostname: &'a Hostname,
        since_boot: Duration,
    ) -> Result<CheckContext<'a>, OrderRefusal> {
        // Until the loss of a record is dated, any order but a revocation could be a replay.
        let time = self.freshness.worker_time(since_boot).filter(|_| !record.is_loss_undated());
        let Some(bundle) = &self.bundle else { return Err(OrderRefusal::NoFreshness) };
        let Some(roster) = self.roster.trusted_roster() else {
            let behind = |current| OrderRefusal::RosterBehind { local: 0, current };
            return Err(time.map_or(OrderRefusal::NoFreshness, |time| behind(time.roster_version())));
        };
        Ok(CheckContext {
            actor: Actor::Node,
            policy: &policy.rules,
            fleet: &self.fleet,
            node: &self.node_id,
            hostname,
            aliases: &[],
            labels: self.labels().filter(|_| !self.have_labels_changed()),
            roster,
            bundle_version: bundle.bundle().version,
            time,
            memory: record.replay_memory(),
        })
    }

    /// Returns the record of orders, unless it was lost.
    #[must_use]
    pub const fn order_record(&self) -> Option<&OrderRecord> {
        self.record.as_ref()
    }

    /// Returns the file system root.
    #[must_use]
    pub const fn root(&self) -> &Root {
        &self.root
    }

    /// Returns the jobs that are queued, running or not acknowledged yet, or `None` if that is unknown.
    #[must_use]
    pub fn open_jobs(&self) -> Option<std::collections::BTreeSet<OrderId>> {
        let queued = self.record.as_ref()?.open_job_orders().iter().map(SignedOrder::id);
        Some(queued.chain(JobFiles::list_without_creating(&self.root).ok()?).collect())
    }

    /// Returns whether a queued job may start now.
    #[must_use]
    pub fn job_clearance(&self, order: OrderId, hostname: &Hostname, since_boot: Duration) -> Clearance {
        if self.stops_arriving || self.record.as_ref().is_some_and(|record| record.pending_shutdown().is_some()) {
            return Clearance::Later;
        }
        self.recheck_job_order(order, hostname, since_boot)
    }

    /// Checks a job's order again: its time, the roster or the policy may have changed since it was accepted.
    #[must_use]
    pub fn recheck_job_order(&self, order: OrderId, hostname: &Hostname, since_boot: Duration) -> Clearance {
        let policy = self.read_policy();
        let Some(record) = &self.record else { return Clearance::Later };
        let Ok(checker) = self.check_context(record, &policy, hostname, since_boot) else { return Clearance::Later };
        let head = record.open_job_order(order).and_then(|job| OrderHead::parse(&job.head_json).ok());
        let run = head.filter(|head| head.schedule().is_some());
        let checked = match (record.authority_of_job(order), &run) {
            (None, None) => return Clearance::Later,
            (_, Some(run)) if self.follows_unfinished_run(run) => {
                return Clearance::Withdrawn("the last run of its schedule was still going on".to_owned());
            }
            (None, Some(_)) => Err(OrderRefusal::NotScheduled),
            (Some(schedule), Some(run)) => {
                self.recheck_run(order, run, since_boot).and_then(|()| schedule.verify(&checker))
            }
            (Some(signed), None) => signed.verify(&checker),
        };
        match checked {
            // The memory is checked last, and has covered this order since it was queued.
            Ok(_) | Err(OrderRefusal::AlreadyDone | OrderRefusal::AlreadyInForce | OrderRefusal::BeforeMemory(_)) => {
                Clearance::Granted
            }
            Err(refusal) if waits_for_worker(&refusal) => Clearance::Later,
            Err(OrderRefusal::Expired { not_after, .. }) if run.is_some() => Clearance::Withdrawn(format!(
                "its window ended at {not_after}, while it waited for another job or for the worker"
            )),
            Err(OrderRefusal::Expired { not_after, .. }) => {
                Clearance::Withdrawn(format!("the order expired at {not_after}, while it was queued"))
            }
            Err(refusal) => Clearance::Withdrawn(crate::host::error_chain(&refusal)),
        }
    }

    /// Takes a job that has ended off the queue.
    ///
    /// # Errors
    /// [`StateError`]: it stays there, and its file keeps it from starting again.
    pub fn dequeue_job(&mut self, state: &StateDir, order: OrderId) -> Result<(), StateError> {
        let next = self.record.as_ref().and_then(|record| record.without_job(order));
        let write = |record: &OrderRecord, state: &StateDir| match record.write_for_script(state) {
            Err(StateError::Write(lucia_durable::WriteError::Full { .. })) => record.write_using_reserve(state),
            written => written,
        };
        next.map_or(Ok(()), |next| self.persist_record_with(state, next, write))
    }

    /// Returns whether another job must wait at the controller.
    #[must_use]
    pub fn is_job_queue_full(&self) -> bool {
        self.record.as_ref().is_some_and(OrderRecord::is_job_queue_full)
    }

    /// Returns whether jobs are queued while the worker time is unknown, or a schedule or check waits for a new one.
    #[must_use]
    pub fn jobs_need_worker_time(&self, since_boot: Duration) -> bool {
        let has_jobs = self.record.as_ref().is_some_and(|record| !record.open_job_orders().is_empty());
        (has_jobs && self.freshness.worker_time(since_boot).is_none())
            || self.has_unconfirmed_schedule()
            || self.has_unconfirmed_check()
    }

    /// Returns whether an order has a new outcome since the last call. If so, the next heartbeat is sent immediately.
    pub fn take_new_outcome_flag(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    /// Verifies that an owner signed the order for this node and that it is valid now, and returns the record that
    /// remembers it and puts it in force.
    fn verify_into_next_record(
        &self,
        signed: &SignedOrder,
        node: NodeContext<'_>,
    ) -> Result<OrderRecord, RefusedOrder> {
        debug_assert!(!crate::host::build::has_test_fault("panic-on-order"));
        if let Some(run) = OrderHead::parse(&signed.head_json).ok().filter(|head| head.schedule().is_some()) {
            return self.with_released_run(signed.id(), &run, node).map_err(|why| RefusedOrder { why, next: None });
        }
        let policy = self.read_policy();
        let lost = OrderRecord::lost();
        let record = self.record.as_ref().unwrap_or(&lost);
        // A rename may be under way or just over, and the order has whichever name the owner saw.
        let aliases: Vec<_> = node.former_hostname.into_iter().chain(node.machine).collect();
        let checker = self.check_context(record, &policy, node.hostname, node.since_boot)?;
        let checker = CheckContext { aliases: &aliases, ..checker };
        match signed.verify(&checker) {
            Ok(verified) => {
                let mut next = record.with_order(signed, verified, |body| orders::plan(body, &node), node.now)?;
                if let (Some(Body::Schedule(schedule)), Some(time)) = (verified_body(signed), checker.time) {
                    next.clamp_last_run(&schedule.name, time.now().plus(ROUNDING));
                }
                Ok(next)
            }
            Err(refusal) => {
                let Some(memory) = signed.memory_with_refusal(&checker, &refusal) else { return Err(refusal.into()) };
                let next = record.with_memory(memory)?;
                Err(RefusedOrder { why: refusal.into(), next: Some(Box::new(next)) })
            }
        }
    }

    /// Queues a refusal for reporting, in memory only.
    fn queue_refusal(&mut self, signed: &SignedOrder, refusal: &OrderError, at: UnixTime) {
        let (order_id, code) = (signed.id(), refusal.code());
        let reported_code =
            self.record.as_ref().map_or(Some(code), |record| record.refusal_code_for_repeat(order_id, code));
        self.unreported.retain(|outcome| outcome.order_id != order_id);
        self.unreported.push(NodeOutcome { order_id, refused: reported_code });
        keep_last(&mut self.unreported, OUTCOMES_MAX);
        let Some(code) = reported_code else {
            self.has_news |= self.repeated.replace(order_id) != Some(order_id);
            return;
        };
        if !self.refused.iter().any(|(known, seen)| *known == order_id && seen.refused == Some(code)) {
            self.has_news = true;
            let why = lucia_proto::base::text::escape(&crate::host::error_chain(refusal));
            tracing::warn!(
                "order {} refused ({}): {why}; {}",
                order_id.verification_code(),
                code.as_str(),
                code.hint()
            );
        }
        let kind = OrderHead::parse(&signed.head_json).ok().map(|head| head.kind);
        self.refused.retain(|(known, _)| *known != order_id);
        self.refused
            .push((order_id, RecentOrder { code: order_id.verification_code(), kind, at, refused: Some(code) }));
        keep_last(&mut self.refused, ORDERS_SHOWN);
    }

    /// Writes the record, even on a full disk, then switches to it.
    fn persist_record(&mut self, state: &StateDir, next: OrderRecord) -> Result<(), StateError> {
        self.persist_record_with(state, next, OrderRecord::write_using_reserve)
    }

    /// Orders that withdraw nothing choose a `write` that leaves the reserve alone.
    fn persist_record_with(
        &mut self,
        state: &StateDir,
        next: OrderRecord,
        write: fn(&OrderRecord, &StateDir) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        if !self.may_write(&next) {
            return Err(StateError::Unconfirmed);
        }
        write(&next, state)?;
        self.record = Some(next);
        self.is_record_unsaved = false;
        self.refresh_desired_state();
        Ok(())
    }

    fn may_write(&self, record: &OrderRecord) -> bool {
        crate::release::may_write_orders_format(&self.root, record.format())
    }

    fn refresh_desired_state(&mut self) {
        let unknown = || DesiredState { keys: OrderedKeys::unknown(), listed: Vec::new() };
        let DesiredState { keys, listed } = self.record.as_ref().map_or_else(unknown, orders::desired_state);
        if listed.iter().any(|new| self.listed.iter().all(|known| known.id != new.id)) {
            // Only an answer from after this moment says whether the worker has it.
            self.freshness.restart_request();
        }
        self.listed = listed;
        if *self.keys != keys {
            self.keys = Arc::new(keys);
        }
    }

    fn set_bundle(&mut self, bundle: VerifiedBundle) {
        self.roster.reverify_with_bundle(&bundle, &self.fleet);
        self.freshness.drop_answer_if_untrusted(&bundle);
        self.bundle = Some(bundle);
    }

    /// Writes the roster state and switches to it, even on a full disk, so that a new owner can revoke and a removed one
    /// cannot. [`Self::save_what_is_due`] tries again.
    fn persist_roster(&mut self, state: &StateDir, next: CurrentRoster) -> Result<(), StateError> {
        let written = next.write(state);
        if next.version() != self.roster.version() {
            tracing::info!("now using roster {}", next.version());
        }
        (self.roster, self.is_roster_unsaved) = (next, written.is_err());
        written
    }

    /// Returns how an owner's order ends this instance, if one does.
    #[must_use]
    pub fn ending(&self) -> Option<Ending> {
        Some(self.record.as_ref()?.pending_shutdown()?.act.into())
    }

    /// Returns the labels in the worker's last answer, or `None` if they are unknown.
    #[must_use]
    pub fn labels(&self) -> Option<&Labels> {
        self.freshness.last_answer()?.labels.as_ref()
    }

    /// Notes the digest that the controller has of this node's labels. That can only make the node wait for the worker.
    pub fn note_announced_labels(&mut self, digest: Option<Digest>) {
        self.announced_labels = digest;
    }

    /// Returns whether the controller knows of other labels than the worker's last answer has.
    #[must_use]
    pub fn have_labels_changed(&self) -> bool {
        self.announced_labels.is_some_and(|digest| Some(digest) != self.labels().map(Labels::digest))
    }

    /// Returns this machine's policy for orders.
    #[must_use]
    pub fn read_policy(&self) -> Policy {
        policy::read(&self.root)
    }

    /// Returns the status that `status` and `why` show.
    #[must_use]
    pub fn status(&self, policy: &Policy) -> OwnersStatus {
        let roster = self.roster.trusted_roster();
        let named_in = |role| {
            let people = roster.iter().flat_map(|roster| &roster.roster().owners);
            people.filter(|person| person.role == role).map(|person| person.name.clone()).collect()
        };
        let rules = policy.rules_in_force().map(|RuleInForce { kind, rule, .. }| {
            (kind, roster.map_or(rule, |roster| policy.rules.stricter_rule(roster.policy(), kind)))
        });
        let done = self.record.as_ref().map_or(&[][..], OrderRecord::recently_executed);
        let done = done.iter().map(|done| RecentOrder {
            code: done.order_id.verification_code(),
            kind: Some(done.kind),
            at: done.at,
            refused: None,
        });
        let mut orders: Vec<_> = done.chain(self.refused.iter().map(|(_, seen)| seen.clone())).collect();
        orders.sort_by_key(|seen| seen.at);
        keep_last(&mut orders, ORDERS_SHOWN);
        OwnersStatus {
            roster_version: self.roster.version(),
            believed: roster.is_some(),
            owners: named_in(Role::Owner),
            permitted: named_in(Role::Permitted),
            decide: true,
            answered_at: self.answered_at,
            taken_until: self.freshness.valid_until(),
            rules: rules.collect(),
            policy_refused: policy.refused.as_ref().map(|error| crate::host::error_chain(error)),
            orders,
        }
    }
}

/// Returns whether a later reply may bring what the check of an order lacks.
const fn waits_for_worker(refusal: &OrderRefusal) -> bool {
    matches!(
        refusal,
        OrderRefusal::NoFreshness
            | OrderRefusal::AwaitingTime { .. }
            | OrderRefusal::BundleBehind { .. }
            | OrderRefusal::RosterBehind { .. }
    )
}

fn remember_revoked_cas(state: &StateDir, bundle: &VerifiedBundle) -> Result<(), StateError> {
    let cutoff = bundle.bundle().ca_cutoff();
    if cutoff > state.read_json_or_ignore(StateFile::RevokedCas).unwrap_or(CaCutoff::NONE) {
        state.replace_json_using_reserve(StateFile::RevokedCas, &cutoff)?;
        tracing::info!("rejecting every CA from before {}", cutoff.before);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
