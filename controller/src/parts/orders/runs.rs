//! The runs of schedules, as rows of the book.
//!
//! The controller derives each run as its nodes do. A run with waves is then delivered like any rollout. One without
//! is never delivered: its row only collects what its nodes report.

use std::time::Duration;

use lucia_people::api::audit::{AuditActor, AuditEntry, AuditedOrder};
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::schedules::ScheduleState;
use lucia_people::api::waves::{WaveRules, count_waves, plan_orders_sharing_from};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{ORDER_AHEAD, ORDER_NODES_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::status::StateProblem;
use lucia_proto::orders::timetable::RUNS_SHOWN;
use lucia_proto::orders::{Body, OrderId, ScheduleWaves, UpdateScope};
use lucia_proto::register::Register;

use super::Orders;
use super::book::{OrderBook, parse_order_row};
use super::checks::current_checks;
use super::progress::TrackedOrder;
use super::schedules::{ScheduleOrders, current_schedules, with_added_nodes};
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::audited::Store;
use crate::store::drafts::{OrderRow, SharedWaves, StateVerdict, WavePhase, WaveRow};

/// How long after its time a result still finds its run, if the book lacks that.
const LATE_RESULT_MAX: Duration = Duration::from_secs(30 * 86_400);

/// Derives the row of a run. It has the schedule's signatures, so that it ends when they do.
fn derive_run(order: &TrackedOrder, due: UnixTime, part: Option<Nonce>, nodes: Vec<NodeId>) -> Option<TrackedOrder> {
    let schedule = order.as_schedule()?;
    let draft = schedule.run(due, part.unwrap_or_else(|| schedule.own_part()), nodes);
    let mut row = OrderRow::new(draft, Label::from_str_lossy(&format!("schedule {}", schedule.name))?, due);
    (row.signatures, row.signed_at) = (order.row.signatures.clone(), Some(due));
    parse_order_row(row)
}

fn link_as_rollout(runs: &mut [TrackedOrder], rules: WaveRules, phase: &WavePhase) {
    let orders = Vec::from_iter(runs.iter().map(|run| run.id));
    for run in runs {
        run.row.wave =
            Some(WaveRow { orders: orders.clone(), rules, former_ended_at: None, phase: phase.clone(), shared: None });
    }
}

impl Orders {
    /// Runs periodic work. A failed write is retried at the next tick.
    pub(super) fn advance_schedules(&self) {
        let (mut book, now) = (lock(&self.book), self.clock.now());
        let done = self.deliver_to_newly_labeled_nodes(&mut book).and_then(|()| self.open_due_runs(&mut book, now));
        if let Err(refusal) = done.and_then(|()| self.close_runs(&mut book, now)) {
            tracing::warn!("schedules are delayed: {refusal}");
        }
        self.refresh_failed_runs(&book, now);
    }

    fn deliver_to_newly_labeled_nodes(&self, book: &mut OrderBook) -> Result<(), Refusal> {
        let mut schedules = current_schedules(book.all());
        schedules.retain(|_, known| known.schedule.plan.labels.is_some() && known.pause.is_none());
        let mut checks = current_checks(book.all());
        checks.retain(|_, known| known.plan.labels.is_some());
        let orders = schedules.values().map(|known| &known.orders).chain(checks.values().map(|known| &known.orders));
        let ids = Vec::from_iter(orders.flatten().map(|order| order.id));
        let inputs = (self.fleet.register_change_count(), ids);
        let is_news = lock(&self.schedule_memo).labeled_for != inputs;
        let Some(register) = self.fleet.register().filter(|_| is_news) else { return Ok(()) };
        let unreached = schedules.values().map(|known| (&known.orders, known.unreached_nodes(&register)));
        let unreached = unreached.chain(checks.values().map(|known| (&known.orders, known.unreached_nodes(&register))));
        let changed = Vec::from_iter(unreached.flat_map(|(orders, nodes)| with_added_nodes(orders, nodes, &register)));
        if !changed.is_empty() {
            let saved = changed.into_iter().try_for_each(|order| book.save(order));
            self.rebuild_delivery_index(book);
            saved?;
        }
        lock(&self.schedule_memo).labeled_for = inputs;
        Ok(())
    }

    fn open_due_runs(&self, book: &mut OrderBook, now: UnixTime) -> Result<(), Refusal> {
        let Some((roster, register)) = self.people.verified_roster().zip(self.fleet.register()) else { return Ok(()) };
        let mut runs = Vec::new();
        for known in current_schedules(book.all()).values() {
            // An outage may have covered several.
            let times = &known.schedule.plan.times;
            let dues =
                std::iter::successors(times.last_due(now), |due| times.last_due(due.minus(Duration::from_secs(1))));
            let dues = Vec::from_iter(dues.take(RUNS_SHOWN).filter(|due| !known.runs.contains_key(due)));
            if !dues.is_empty() && matches!(known.state(&roster, now), ScheduleState::Active | ScheduleState::Ended) {
                runs.extend(dues.into_iter().rev().map(|due| self.plan_run(known, due, &register, now)));
            }
        }
        runs.into_iter().try_for_each(|orders| self.store_run(book, orders, now))
    }

    /// Returns the orders of one run.
    fn plan_run(
        &self,
        known: &ScheduleOrders<'_>,
        due: UnixTime,
        register: &Register,
        now: UnixTime,
    ) -> Vec<TrackedOrder> {
        let end = known.schedule.plan.times.window_end(due);
        // Afterwards, a node that has only just got the schedule has missed nothing.
        let reached = known.covered_nodes(register).into_iter().filter_map(|(node, order)| Some((node, order?)));
        let nodes = Vec::from_iter(reached.filter(|(node, order)| now <= end || order.was_accepted_by(node, end)));
        if let Some(waves) = known.schedule.plan.waves {
            return self.plan_waves(nodes, waves, due, register, now).unwrap_or_default();
        }
        let nodes_of =
            |id| Vec::from_iter(nodes.iter().filter(|(_, order)| order.id == id).map(|(node, _)| node.clone()));
        let mut runs =
            Vec::from_iter(known.orders.iter().filter_map(|order| derive_run(order, due, None, nodes_of(order.id))));
        if runs.len() > 1 {
            link_as_rollout(
                &mut runs,
                WaveRules { pause_seconds: 0, stop_after: 1, all_at_once: true },
                &WavePhase::Started,
            );
        }
        runs
    }

    /// A node that cannot start would hold up the later waves, and one without updates would prove nothing, so those go last.
    fn plan_waves(
        &self,
        mut nodes: Vec<(NodeId, &TrackedOrder)>,
        waves: ScheduleWaves,
        due: UnixTime,
        register: &Register,
        now: UnixTime,
    ) -> Option<Vec<TrackedOrder>> {
        nodes.sort_by_cached_key(|(node, order)| {
            let is_ready =
                order.was_accepted_by(node, now) && self.fleet.delivery_wait_reason(node, false, |_| true).is_none();
            let is_idle = match order.body.work() {
                Body::InstallUpdates(updates) => !self.fleet.has_updates(node, updates.scope == UpdateScope::Security),
                _ => false,
            };
            (!is_ready, is_idle, register.node(node).map(|node| natural_sort_key(node.hostname.as_str())))
        });
        let (order, nodes) = (nodes.first()?.1, Vec::from_iter(nodes.into_iter().map(|(node, _)| node)));
        let plan = plan_orders_sharing_from(0, &nodes, waves.first, waves.then).ok()?;
        let derive = |(planned, place): (&lucia_people::api::waves::PlannedOrder<NodeId>, u32)| {
            let part = Nonce::from_bytes(Digest::of(&place.to_be_bytes()).as_bytes());
            derive_run(order, due, Some(part), planned.nodes.clone())
        };
        let mut runs: Vec<_> = plan.iter().zip(0..).map(derive).collect::<Option<_>>()?;
        let rules = WaveRules { pause_seconds: waves.pause_seconds, stop_after: waves.stop_after, all_at_once: false };
        link_as_rollout(&mut runs, rules, &WavePhase::NotStarted);
        let count = |wave_of_node: &[u16]| u32::try_from(count_waves(wave_of_node)).unwrap_or(u32::MAX);
        let (mut before, total) = (0, plan.iter().map(|planned| count(&planned.wave_of_node)).sum());
        for (run, planned) in runs.iter_mut().zip(plan) {
            let own = count(&planned.wave_of_node);
            run.row.wave.as_mut()?.shared =
                Some(SharedWaves { of_node: planned.wave_of_node, started: 0, before, total });
            before += own;
        }
        Some(runs)
    }

    /// Stores the orders of one run in one commit, unless they were stored before.
    fn store_run(&self, book: &mut OrderBook, orders: Vec<TrackedOrder>, now: UnixTime) -> Result<(), Refusal> {
        let Some(first) = orders.first() else { return Ok(()) };
        if book.find_including_archive(&first.id.verification_code())?.is_some() {
            return Ok(());
        }
        tracing::info!(order = %first.id, schedule = ?first.head.schedule(), "a run is due");
        let bytes = OrderBook::memory_bytes(orders.iter());
        Store::without_entries(|| book.evict_until_room_for(orders.len(), bytes, now, &self.fleet))?;
        let roster = self.people.verified_roster();
        let entry = |run: &TrackedOrder| {
            let owner = roster.as_ref().and_then(|roster| roster.owner(&run.head.owner));
            let actor =
                owner.map_or(AuditActor::Controller, |owner| AuditActor::Owner(owner.id.clone(), owner.name.clone()));
            let node_count = run.head.nodes.len().try_into().unwrap_or(u32::MAX);
            let order = Some(AuditedOrder { kind: run.kind(), about: run.about(), node_count });
            AuditEntry { order_id: Some(run.id), order, ..AuditEntry::new(now, actor, AuditAction::OrderGiven) }
        };
        self.audit.commit_with(orders.iter().map(entry).collect(), || book.save_all(orders))
    }

    /// Notes why nodes have missed a run while that is still known, and moves older runs to the archive.
    fn close_runs(&self, book: &mut OrderBook, now: UnixTime) -> Result<(), Refusal> {
        let (mut explained, mut old) = (Vec::new(), Vec::new());
        for known in current_schedules(book.all()).values() {
            let mut runs = known.runs.values().rev();
            for run in runs.by_ref().take(RUNS_SHOWN).flatten().filter(|run| run.is_expired(now)) {
                let is_open = |node: &&NodeId| !run.row.jobs.contains_key(node) && !run.row.verdicts.contains_key(node);
                let missed = run
                    .head
                    .nodes
                    .iter()
                    .filter(is_open)
                    .filter(|node| run.node_stage(node, now, self) == NodeStage::Missed);
                let reason = |node: &NodeId| StateProblem::from_str_lossy(self.explain_miss(known, run, node, now));
                let verdicts = Vec::from_iter(missed.map(|node| (node.clone(), StateVerdict::Failed(reason(node)))));
                if !verdicts.is_empty() {
                    let mut next = (*run).clone();
                    next.row.verdicts.extend(verdicts);
                    explained.push(next);
                }
            }
            old.extend(runs.flatten().map(|run| run.id));
        }
        explained.into_iter().try_for_each(|run| book.save(run))?;
        old.iter().try_for_each(|id| book.remove_and_archive_job(id, now))
    }

    fn explain_miss(
        &self,
        known: &ScheduleOrders<'_>,
        run: &TrackedOrder,
        node: &NodeId,
        now: UnixTime,
    ) -> &'static str {
        let (due, last_seen) = (run.head.issued_at, self.fleet.last_seen(node));
        let is_running = |earlier: &&TrackedOrder| {
            earlier.targets_node(node) && earlier.node_stage(node, now, self) == NodeStage::Running
        };
        if self.fleet.started_at() > due && !run.is_started_by_nodes() {
            "the controller was down, and waves need it"
        } else if self.fleet.started_at() > due {
            "the controller was down, and the node has reported nothing of this run since"
        } else if last_seen < Some(due) {
            "the node was off or unreachable for the whole window"
        } else if Liveness::from_last_seen(last_seen, now) != Liveness::Online {
            "the node went offline before it reported a start"
        } else if !known.orders.iter().any(|order| order.was_accepted_by(node, now)) {
            "the node does not have the schedule"
        } else if known.runs.range(..due).flat_map(|(_, orders)| orders).any(is_running) {
            "the last run of its schedule was still going on"
        } else if run.withholds_from(node) {
            "the window ended before its wave could start"
        } else {
            "the node was online and did not start it; run lucia-node-agent why there"
        }
    }

    /// Gives a result a row, if it is of a run that the book lacks or does not expect from this node. That happens after
    /// the controller was down, and on a node that had not heard of a change yet.
    pub(super) fn admit_unexpected_run(
        &self,
        book: &mut OrderBook,
        id: OrderId,
        node: &NodeId,
        summary: &JobSummary,
    ) -> Result<(), Refusal> {
        let (now, register) = (self.clock.now(), self.fleet.register());
        let began = summary.started_at.unwrap_or(summary.ended_at);
        let derive = |order: &TrackedOrder| {
            let times = &order.as_schedule()?.plan.times;
            // The node's clock may differ from the time by which it has started the run.
            let dues = [began, began.plus(ORDER_AHEAD), began.minus(ORDER_AHEAD)].map(|time| times.last_due(time));
            let recent = dues
                .into_iter()
                .flatten()
                .filter(|due| (now.minus(LATE_RESULT_MAX)..=now.plus(ORDER_AHEAD)).contains(due));
            recent.filter_map(|due| derive_run(order, due, None, vec![node.clone()])).find(|run| run.id == id)
        };
        let is_self_started = |order: &&TrackedOrder| order.as_schedule().is_some_and(|it| it.plan.waves.is_none());
        let accepted = book.all().filter(is_self_started).filter(|order| order.was_accepted_by(node, now));
        let found =
            accepted.filter_map(|order| Some((order, derive(order)?))).map(|(order, run)| (order.clone(), run)).next();
        let Some((order, run)) = found else { return Ok(()) };
        let due = run.head.issued_at;
        let planned =
            current_schedules(book.all()).into_values().find(|known| known.orders.iter().any(|it| it.id == order.id));
        let planned = planned.zip(register).map(|(known, register)| self.plan_run(&known, due, &register, now));
        self.store_run(book, planned.unwrap_or_default(), now)?;
        let Some(mut stored) = book.find_including_archive(&id.verification_code())?.map(std::borrow::Cow::into_owned)
        else {
            return self.store_run(book, vec![run], now);
        };
        let Err(place) = stored.head.nodes.binary_search(node) else { return Ok(()) };
        stored.head.nodes.insert(place, node.clone());
        let wider = derive_run(&order, due, None, stored.head.nodes.clone());
        let Some(wider) = wider.filter(|_| stored.id == id && stored.head.nodes.len() <= ORDER_NODES_MAX) else {
            return Ok(());
        };
        stored.row.draft = wider.row.draft;
        book.save_to_book_or_archive(stored, now)
    }
}
