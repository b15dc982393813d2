//! `orders.json`: what owners ordered, in one file that is replaced as a whole.
//!
//! It holds the order memory, the signed text of the states in force, the pending work of one-shot orders, and
//! unreported outcomes. A single write both remembers an order and puts it in force, so a crash can neither lose an
//! order nor run it twice: the next start resumes pending work from this file. The memory says which order is in force
//! for each kind and subject; any text that it does not name is ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::{
    JSON_DEPTH_MAX, NODE_ORDERS_MAX, ORDER_LIFETIME_MAX, OUTCOMES_MAX, REVOCATIONS_MAX, SCHEDULE_WINDOW,
};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::exchange::NodeOutcome;
use lucia_proto::orders::{
    Body, Decision, Draft, OrderCode, OrderHead, OrderId, OrderKind, OrderMemory, OrderRefusal, SignedOrder,
    VerifiedOrder,
};
use lucia_proto::owners::schedules::ScheduleName;
use serde::{Deserialize, Serialize};

use super::execute::{OrderError, OrderPlan, Shutdown};
use crate::host::state::{StateDir, StateError, StateFile};
use crate::host::status::ORDERS_SHOWN;

/// The fix for a file that cannot be written.
pub const WRITE_HINT: &str =
    "free up disk space for /var/lib/lucia; the controller resends the order with the next heartbeat";

/// Maximum open jobs: those whose result is not acknowledged. Their orders must leave room in the file for orders that stop or revoke.
const QUEUE_MAX: usize = 64;
/// Bytes of the file that only revocations may use, so that they always fit.
pub(crate) const REVOCATION_ROOM: usize = REVOCATIONS_MAX * 512;
/// The format for as long as the memory fits it, so that a node can return to the agent that it had before.
const FORMER_FORMAT: u64 = 4;
/// How long a stop is remembered: twice the maximum lifetime of an order.
const STOP_RETENTION: Duration = ORDER_LIFETIME_MAX.saturating_mul(2);

/// A refused order, with the record that remembers the refusal if it must be remembered.
#[derive(Debug)]
pub struct RefusedOrder {
    /// Why it was refused.
    pub why: OrderError,
    /// The record to store before reporting the refusal.
    pub next: Option<Box<OrderRecord>>,
}

impl From<OrderRefusal> for RefusedOrder {
    fn from(refusal: OrderRefusal) -> Self {
        Self { why: refusal.into(), next: None }
    }
}

/// The pending work of a one-shot order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PendingShutdown {
    /// The order's id.
    #[serde(rename = "intent")]
    pub order_id: OrderId,
    /// The pending action.
    pub act: Shutdown,
}

/// A script that an owner stopped. The script may arrive after its stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ScriptStop {
    order: OrderId,
    until: UnixTime,
}

/// An order that was carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ExecutedOrder {
    /// The order's id.
    #[serde(rename = "intent")]
    pub order_id: OrderId,
    /// The order's kind.
    pub kind: OrderKind,
    /// When it was carried out, by the agent's own clock.
    pub at: UnixTime,
}

/// `orders.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OrderRecord {
    schema_version: u64,
    memory: OrderMemory,
    /// When an earlier record was lost. Orders issued before then may be older than those that were in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lost_at: Option<UnixTime>,
    /// An earlier record was lost, and no worker time has said when.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_loss_undated: bool,
    /// A recent time, saved while a state can expire, to notice a clock that goes back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    clock_mark: Option<UnixTime>,
    /// The signed order for each state in force.
    states: Vec<SignedOrder>,
    once: Vec<PendingShutdown>,
    /// Open jobs, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    jobs: Vec<SignedOrder>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stops: Vec<ScriptStop>,
    /// The time of each schedule's last run that was queued.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    last_runs: BTreeMap<ScheduleName, UnixTime>,
    /// Outcomes of executed orders that have not been reported yet.
    #[serde(rename = "untold")]
    unreported: Vec<NodeOutcome>,
    /// The most recently executed orders, oldest first.
    done: Vec<ExecutedOrder>,
}

/// Format 1, which had the kinds built in by name.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RecordV1 {
    #[serde(rename = "schemaVersion")]
    _schema_version: Version<1>,
    memory: OrderMemory,
    lost_at: Option<UnixTime>,
    keys: Vec<SignedOrder>,
    leaving: Option<LeavingV1>,
    stopped: Option<StoppedV1>,
    #[serde(rename = "untold")]
    unreported: Vec<NodeOutcome>,
    done: Vec<ExecutedOrder>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LeavingV1 {
    order: SignedOrder,
    #[serde(rename = "wiping")]
    _wiping: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StoppedV1 {
    #[serde(rename = "intent")]
    order_id: OrderId,
    decision: Decision,
}

impl From<RecordV1> for OrderRecord {
    fn from(old: RecordV1) -> Self {
        let act = |decision| match decision {
            Decision::Keep => Shutdown::OtherGoesOn,
            Decision::Split => Shutdown::NoneGoesOn,
        };
        let stopped = old.stopped.map(|old| PendingShutdown { order_id: old.order_id, act: act(old.decision) });
        let leaving = old.leaving.map(|old| PendingShutdown { order_id: old.order.id(), act: Shutdown::Remove });
        let once = stopped.into_iter().chain(leaving).collect();
        Self {
            states: old.keys,
            once,
            unreported: old.unreported,
            done: old.done,
            ..Self::new(old.memory, old.lost_at)
        }
    }
}

/// The result of loading the record.
#[derive(Debug)]
pub enum LoadedRecord {
    /// There is no file.
    Missing,
    /// The file cannot be read.
    Broken,
    /// The record.
    Found(Box<OrderRecord>),
}

impl OrderRecord {
    /// Returns the record of a node that has never received an order.
    #[must_use]
    pub const fn empty() -> Self {
        Self::new(OrderMemory::starting_at(UnixTime::EPOCH), None)
    }

    /// Returns the record of a node that lost its previous one. Only revocations need no worker time, so it takes no
    /// other order before [`Self::date_loss`].
    #[must_use]
    pub fn lost() -> Self {
        Self { is_loss_undated: true, ..Self::empty() }
    }

    /// Refuses orders issued up to `now`, if the loss of the previous record has no date yet.
    pub fn date_loss(&mut self, now: UnixTime) {
        if std::mem::take(&mut self.is_loss_undated) {
            self.lost_at = Some(now);
            self.memory.restart_at(now);
        }
    }

    /// Returns whether it waits for [`Self::date_loss`].
    #[must_use]
    pub const fn is_loss_undated(&self) -> bool {
        self.is_loss_undated
    }

    const fn new(memory: OrderMemory, lost_at: Option<UnixTime>) -> Self {
        Self {
            schema_version: FORMER_FORMAT,
            memory,
            lost_at,
            is_loss_undated: false,
            clock_mark: None,
            states: Vec::new(),
            once: Vec::new(),
            jobs: Vec::new(),
            stops: Vec::new(),
            last_runs: BTreeMap::new(),
            unreported: Vec::new(),
            done: Vec::new(),
        }
    }

    /// Loads the record.
    #[must_use]
    pub fn load(state: &StateDir) -> LoadedRecord {
        let broken = |what: String| {
            tracing::warn!("cannot use {}: {what}", StateFile::Orders.as_str());
            LoadedRecord::Broken
        };
        match state.read(StateFile::Orders) {
            Ok(None) => LoadedRecord::Missing,
            Ok(Some(bytes)) => {
                let old = json::from_slice::<RecordV1>(&bytes, NODE_ORDERS_MAX, JSON_DEPTH_MAX).map(Self::from);
                match old.or_else(|_| json::from_slice(&bytes, NODE_ORDERS_MAX, JSON_DEPTH_MAX)) {
                    Ok(record) => LoadedRecord::Found(Box::new(Self::into_present_format(record))),
                    Err(error) => broken(error.to_string()),
                }
            }
            Err(error) => broken(crate::host::error_chain(&error)),
        }
    }

    /// Writes the record.
    ///
    /// # Errors
    /// [`StateError`]. The previous record remains, unless the state of the disk is uncertain.
    pub fn write(&self, state: &StateDir) -> Result<(), StateError> {
        state.replace_json(StateFile::Orders, self)
    }

    /// Like [`Self::write`], for a change that must not wait for free space.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn write_using_reserve(&self, state: &StateDir) -> Result<(), StateError> {
        state.replace_json_using_reserve(StateFile::Orders, self)
    }

    /// Like [`Self::write`], for a script, which may be the one that frees the disk.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn write_for_script(&self, state: &StateDir) -> Result<(), StateError> {
        state.replace_orders_for_script(self)
    }

    /// Returns the format in which it is written.
    #[must_use]
    pub const fn format(&self) -> u64 {
        self.schema_version
    }

    /// Returns the memory of earlier orders.
    #[must_use]
    pub const fn replay_memory(&self) -> &OrderMemory {
        &self.memory
    }

    /// Returns the record in which `verified` is remembered and either in force or in progress as planned.
    ///
    /// # Errors
    /// If the order cannot be carried out after all.
    pub fn with_order(
        &self,
        signed: &SignedOrder,
        verified: VerifiedOrder,
        plan: impl FnOnce(&Body) -> Result<OrderPlan, OrderError>,
        at: UnixTime,
    ) -> Result<Self, RefusedOrder> {
        let mut next = self.clone();
        let order = next.memory.record_for_execution(verified)?;
        let change = order.dated_change();
        next.raise_format_if_needed();
        let plan = plan(order.body()).and_then(|plan| match plan {
            OrderPlan::Job if self.is_job_queue_full() => Err(OrderError::QueueFull),
            plan => Ok(plan),
        });
        match plan {
            // These are not remembered, so that they can be sent again.
            Err(why) if change.is_some() || matches!(why, OrderError::QueueFull) => {
                return Err(RefusedOrder { why, next: None });
            }
            Err(why) => {
                next.memory.mark_refused(order.id(), order.head(), why.code());
                return Err(RefusedOrder { why, next: Some(Box::new(next.require_within_size_limit()?)) });
            }
            Ok(OrderPlan::Nothing) => {}
            Ok(OrderPlan::Shutdown(act)) => next.once.push(PendingShutdown { order_id: order.id(), act }),
            Ok(OrderPlan::Job) => next.jobs.push(signed.clone()),
            Ok(OrderPlan::Stop(order)) => {
                next.stops.push(ScriptStop { order, until: next.memory.worker_time_lower_bound().plus(STOP_RETENTION) })
            }
        }
        let floor = next.memory.worker_time_lower_bound();
        next.stops.retain(|stop| stop.until >= floor);
        if change.is_some() {
            next.states.push(signed.clone());
            next.drop_unused_state_orders();
        }
        let loses_to_later_grant =
            change.as_ref().is_some_and(|change| next.memory.state_log().loses_to_later_grant(change));
        let executed = ExecutedOrder { order_id: order.id(), kind: order.head().kind, at };
        next.note_executed(executed, loses_to_later_grant.then_some(OrderCode::LaterGrant));
        Ok(if order.body().is_revocation() { next } else { next.require_within_size_limit()? })
    }

    fn note_executed(&mut self, executed: ExecutedOrder, refused: Option<OrderCode>) {
        self.unreported.retain(|outcome| outcome.order_id != executed.order_id);
        self.unreported.push(NodeOutcome { order_id: executed.order_id, refused });
        keep_last(&mut self.unreported, OUTCOMES_MAX);
        self.done.push(executed);
        keep_last(&mut self.done, ORDERS_SHOWN);
    }

    /// Returns whether this run of a schedule, or a later one, was ever queued.
    #[must_use]
    pub fn has_run(&self, schedule: &ScheduleName, due: UnixTime) -> bool {
        self.last_runs.get(schedule).is_some_and(|last| *last >= due)
    }

    /// Returns the record that has queued a run, which this node has derived from one of its schedules.
    ///
    /// # Errors
    /// If there is no room for it, or this instance is ending.
    pub fn with_run(&self, Draft { head_json, body }: Draft, at: UnixTime) -> Result<Self, OrderError> {
        let head = OrderHead::parse(&head_json).map_err(OrderRefusal::Malformed)?;
        let schedule = head.schedule().filter(|_| self.once.is_empty()).ok_or(OrderRefusal::NotScheduled)?;
        if self.is_job_queue_full() {
            return Err(OrderError::QueueFull);
        }
        let (mut next, run) = (self.clone(), SignedOrder { head_json, body, signatures: Vec::new() });
        next.last_runs.retain(|name, last| {
            self.schedule_order(name).is_some() || last.plus(*SCHEDULE_WINDOW.end()) >= head.issued_at
        });
        next.last_runs.insert(schedule.clone(), head.issued_at);
        next.note_executed(ExecutedOrder { order_id: run.id(), kind: head.kind, at }, None);
        next.jobs.push(run);
        Ok(next.require_within_size_limit()?)
    }

    /// Forgets that a schedule has run after `now`, as it did if the worker's clock was once far ahead.
    pub fn clamp_last_run(&mut self, schedule: &ScheduleName, now: UnixTime) {
        self.last_runs.get_mut(schedule).into_iter().for_each(|last| *last = now.min(*last));
    }

    fn schedule_order(&self, name: &ScheduleName) -> Option<OrderId> {
        let in_force = self.memory.state_log().changes().iter().filter(|change| !change.is_revocation);
        let mut schedules = in_force.filter(|change| change.kind == OrderKind::Schedule);
        Some(schedules.find(|change| change.subject.name.as_str() == name.as_str())?.order_id)
    }

    /// Returns the order whose signatures allow an open job: its own or, for a run, its schedule's.
    #[must_use]
    pub fn authority_of_job(&self, id: OrderId) -> Option<&SignedOrder> {
        let job = self.open_job_order(id)?;
        let Some(name) = OrderHead::parse(&job.head_json).ok()?.schedule().cloned() else { return Some(job) };
        self.state_order(self.schedule_order(&name)?)
    }

    /// Returns the signed text of a state in force.
    #[must_use]
    pub fn state_order(&self, id: OrderId) -> Option<&SignedOrder> {
        self.states.iter().find(|order| order.id() == id)
    }

    /// Ends the states that these orders set.
    pub fn end_states(&mut self, orders: &[OrderId]) {
        self.memory.state_log_mut().end(orders);
        self.drop_unused_state_orders();
    }

    fn drop_unused_state_orders(&mut self) {
        let changes = self.memory.state_log().changes().iter();
        let in_force: BTreeSet<_> =
            changes.filter(|change| !change.is_revocation).map(|change| change.order_id).collect();
        self.states.retain(|order| in_force.contains(&order.id()));
    }

    /// Gives each key of version 0.3's whole sets its own entry in the log, older than any dated order.
    fn into_present_format(mut self) -> Self {
        self.schema_version = self.schema_version.max(FORMER_FORMAT);
        for id in self.memory.take_revision_orders() {
            let Some(Body::SshKey(set)) = self.states.iter().find(|order| order.id() == id).and_then(verified_body)
            else {
                // What it installed stays, as after a loss.
                self.lost_at.get_or_insert(UnixTime::EPOCH);
                continue;
            };
            let changes = set.grants().into_iter().filter_map(|grant| grant.state_change());
            self.memory
                .state_log_mut()
                .adopt(changes.map(|change| change.dated(OrderKind::SshKey, UnixTime::EPOCH, id)));
        }
        self
    }

    /// Returns the earliest end time of a state in force.
    #[must_use]
    pub fn next_expiry(&self) -> Option<UnixTime> {
        self.memory.state_log().changes().iter().filter_map(|change| change.expires_at).min()
    }

    /// Returns the saved time.
    #[must_use]
    pub const fn clock_mark(&self) -> Option<UnixTime> {
        self.clock_mark
    }

    /// Returns the record without what has expired at `now`, and with `mark` saved if more can expire.
    #[must_use]
    pub fn with_clock(&self, now: Option<UnixTime>, mark: UnixTime) -> Self {
        let mut next = self.clone();
        if let Some(now) = now {
            next.memory.state_log_mut().expire(now);
            next.drop_unused_state_orders();
        }
        next.clock_mark = next.next_expiry().map(|_| mark);
        next
    }

    /// See [`lucia_proto::orders::state_log::StateLog::clamp_revocation_dates`].
    pub fn clamp_revocation_dates(&mut self, latest: UnixTime) {
        self.memory.state_log_mut().clamp_revocation_dates(latest);
    }

    /// Returns the record with this memory.
    ///
    /// # Errors
    /// [`OrderRefusal::MemoryFull`] if it does not fit.
    pub fn with_memory(&self, memory: OrderMemory) -> Result<Self, OrderRefusal> {
        let mut next = Self { memory, ..self.clone() };
        next.raise_format_if_needed();
        next.require_within_size_limit()
    }

    fn raise_format_if_needed(&mut self) {
        if self.memory.needs_newest_format() {
            self.schema_version = StateFile::Orders.newest_format();
        }
    }

    /// Returns the record if the next start can read it. An oversized file counts as damaged, and all orders would be
    /// lost with it.
    fn require_within_size_limit(self) -> Result<Self, OrderRefusal> {
        let length = StateFile::Orders.to_json(&self).map_or(usize::MAX, |text| text.len());
        if length > NODE_ORDERS_MAX - REVOCATION_ROOM { Err(OrderRefusal::MemoryFull) } else { Ok(self) }
    }

    /// Drops the outcomes that have been reported.
    pub fn drop_outcomes(&mut self, reported: &[NodeOutcome]) {
        self.unreported.retain(|outcome| !reported.contains(outcome));
    }

    /// Returns the outcomes that have not been reported yet.
    #[must_use]
    pub fn unreported_outcomes(&self) -> &[NodeOutcome] {
        &self.unreported
    }

    /// Returns the most recently executed orders, oldest first.
    #[must_use]
    pub fn recently_executed(&self) -> &[ExecutedOrder] {
        &self.done
    }

    /// Returns the outcome for an order that is sent again: done, if this same order was carried out.
    #[must_use]
    pub fn refusal_code_for_repeat(&self, order_id: OrderId, code: OrderCode) -> Option<OrderCode> {
        match code {
            OrderCode::AlreadyInForce => None,
            OrderCode::AlreadyDone if self.done.iter().any(|done| done.order_id == order_id) => None,
            code => Some(code),
        }
    }

    /// Returns the orders of the open jobs, oldest first.
    #[must_use]
    pub fn open_job_orders(&self) -> &[SignedOrder] {
        &self.jobs
    }

    /// Returns whether another job must wait at the controller.
    #[must_use]
    pub const fn is_job_queue_full(&self) -> bool {
        self.jobs.len() >= QUEUE_MAX
    }

    /// Returns the order of an open job.
    #[must_use]
    pub fn open_job_order(&self, id: OrderId) -> Option<&SignedOrder> {
        self.jobs.iter().find(|order| order.id() == id)
    }

    /// Returns whether an owner stopped this job. `exec-stop` stops only scripts.
    #[must_use]
    pub fn is_job_stopped(&self, kind: OrderKind, id: OrderId) -> bool {
        kind == OrderKind::Exec && self.stops.iter().any(|stop| stop.order == id)
    }

    /// Returns the record without a job that has ended, or `None` if nothing changes.
    #[must_use]
    pub fn without_job(&self, id: OrderId) -> Option<Self> {
        let mut next = self.open_job_order(id).map(|_| self.clone())?;
        next.jobs.retain(|order| order.id() != id);
        Some(next)
    }

    /// Returns the order that ends this instance, if any. No further orders are accepted after it.
    #[must_use]
    pub fn pending_shutdown(&self) -> Option<PendingShutdown> {
        self.once.first().copied()
    }

    /// Returns whether an earlier record was lost.
    #[must_use]
    pub const fn was_previous_record_lost(&self) -> bool {
        self.lost_at.is_some() || self.is_loss_undated
    }

    /// Returns the signed text of the states in force, by id.
    #[must_use]
    pub fn state_orders(&self) -> BTreeMap<OrderId, &SignedOrder> {
        self.states.iter().map(|order| (order.id(), order)).collect()
    }
}

/// Returns the date of a job's order.
///
/// # Errors
/// If the job is no longer queued.
pub fn issue_time(state: &StateDir, order: OrderId) -> Result<UnixTime, Failure> {
    Ok(queued_head(state, order)?.issued_at)
}

pub(super) fn queued_head(state: &StateDir, order: OrderId) -> Result<OrderHead, Failure> {
    let record = load_for_job(state)?;
    let job = record.open_job_order(order).ok_or_else(|| Failure::new("its order is no longer queued"))?;
    Ok(OrderHead::parse(&job.head_json)?)
}

pub(super) fn load_for_job(state: &StateDir) -> Result<Box<OrderRecord>, Failure> {
    match OrderRecord::load(state) {
        LoadedRecord::Found(record) => Ok(record),
        LoadedRecord::Missing | LoadedRecord::Broken => Err(Failure::new("cannot read orders.json")),
    }
}

/// Returns an order's body, if it matches the one that was signed.
#[must_use]
pub fn verified_body(order: &SignedOrder) -> Option<Body> {
    let head = OrderHead::parse(&order.head_json).ok()?;
    let is_signed = head.body_sha256 == Digest::of(order.body.as_bytes());
    Body::parse(head.kind, &order.body).ok().filter(|_| is_signed)
}

/// Drops the oldest entries of a list longer than `max_len`.
pub fn keep_last<T>(list: &mut Vec<T>, max_len: usize) {
    let over = list.len().saturating_sub(max_len);
    list.drain(..over);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    fn load(text: &str) -> OrderRecord {
        let scratch = Scratch::new();
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        state.replace(StateFile::Orders, text.as_bytes()).unwrap();
        match OrderRecord::load(&state) {
            LoadedRecord::Found(record) => *record,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn formats_one_and_two_are_read_alike() {
        let at = "1970-01-01T00:00:00Z";
        let id = "0123456789abcdef".repeat(4);
        let text = r#"{"intentJson":"{}","body":"{}","signatures":[]}"#;
        let state = format!(r#"{{"kind":"ssh-key","subject":"alice","revision":4,"intent":"{id}"}}"#);
        let memory = format!(r#"{{"schemaVersion":1,"begunAt":"{at}","floor":"{at}","nonces":[],"states":[{state}]}}"#);
        let done = format!(r#"{{"intent":"{id}","kind":"ssh-key","at":"{at}"}}"#);
        let rest = format!(r#""untold":[{{"intent":"{id}"}}],"done":[{done}]"#);
        let empty = Digest::of(b"{}");
        for (old, once) in [
            (String::new(), String::new()),
            (
                format!(r#""stopped":{{"intent":"{id}","decision":"split"}},"#),
                format!(r#"{{"intent":"{id}","act":"none-goes-on"}}"#),
            ),
            (
                format!(r#""leaving":{{"order":{text},"wiping":true}},"#),
                format!(r#"{{"intent":"{empty}","act":"remove"}}"#),
            ),
        ] {
            let first = load(&format!(
                r#"{{"schemaVersion":1,"memory":{memory},"lostAt":"{at}","keys":[{text}],{old}{rest}}}"#
            ));
            let second = format!(
                r#"{{"schemaVersion":2,"memory":{memory},"lostAt":"{at}","states":[{text}],"once":[{once}],{rest}}}"#
            );
            assert_eq!(first, load(&second));
            assert!(first.was_previous_record_lost() && first.pending_shutdown().is_some() != old.is_empty());
        }
    }
}
