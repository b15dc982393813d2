//! Schedules as people see them.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::order_state::NodeStage;
use lucia_people::api::schedules::{
    FailedRun, LackingNode, ON_ITS_WAY, RunLine, ScheduleLine, ScheduleState, SchedulesView, StageCount,
};
use lucia_people::text::display::describe_order_refusal;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::PENDING_ORDERS_LISTED_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::SupportedKinds;
use lucia_proto::orders::{OrderCode, OrderKind};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::register::Register;

use super::Orders;
use super::book::OrderBook;
use super::progress::{TrackedOrder, is_final_outcome};
use super::schedules::{ScheduleOrders, counts_under, current_schedules};
use crate::lock::lock;

/// The failed runs are computed again after this many seconds, even if no order has changed.
const REFRESH_SECONDS: u64 = 10;

impl Orders {
    /// Returns every schedule that is not canceled.
    pub fn schedules_view(&self) -> SchedulesView {
        let (book, now) = (lock(&self.book), self.clock.now());
        let line = |(roster, register): &(std::sync::Arc<VerifiedRoster>, lucia_proto::register::VerifiedRegister)| {
            let schedules = current_schedules(book.all());
            schedules.values().filter_map(|known| self.schedule_line(&book, known, roster, register, now)).collect()
        };
        let schedules = self.people.verified_roster().zip(self.fleet.register()).as_ref().map(line);
        SchedulesView { server_time: now, schedules: schedules.unwrap_or_default() }
    }

    pub(super) fn failed_runs_of(&self, node: &NodeId) -> Vec<FailedRun> {
        let memo = lock(&self.schedule_memo);
        memo.failed_runs.get(node).into_iter().flatten().take(PENDING_ORDERS_LISTED_MAX).cloned().collect()
    }

    pub(super) fn refresh_failed_runs(&self, book: &OrderBook, now: UnixTime) {
        let inputs = (*book.changes.borrow(), now.secs() / REFRESH_SECONDS);
        let is_news = lock(&self.schedule_memo).judged_for != inputs;
        let Some(register) = self.fleet.register().filter(|_| is_news) else { return };
        let mut by_node = BTreeMap::<_, Vec<_>>::new();
        for known in current_schedules(book.all()).values() {
            for run in self.failed_runs(book, known, &register, now) {
                by_node.entry(run.node_id.clone()).or_default().push(run);
            }
        }
        let mut memo = lock(&self.schedule_memo);
        (memo.judged_for, memo.failed_runs) = (inputs, by_node);
    }

    /// Returns each covered node's last ended run, unless that or a later order of the same job has succeeded there.
    fn failed_runs(
        &self,
        book: &OrderBook,
        known: &ScheduleOrders<'_>,
        register: &Register,
        now: UnixTime,
    ) -> Vec<FailedRun> {
        let (mut judged, mut failed) = (BTreeSet::new(), Vec::new());
        let runs = Vec::from_iter(known.runs.values().rev().map(|orders| (orders, counts_under(orders))));
        for (run, counts) in runs.iter().flat_map(|(orders, counts)| orders.iter().map(move |run| (run, counts))) {
            let is_later = |order: &&TrackedOrder| order.has_same_job(run) && order.row.signed_at > run.row.signed_at;
            let by_hand = Vec::from_iter(book.all().filter(|order| order.head.schedule().is_none()).filter(is_later));
            for node in run.head.nodes.iter().filter(|node| counts(run, node)) {
                let stage = (!judged.contains(node)).then(|| run.node_stage(node, now, self));
                let Some(stage) = stage.filter(|stage| stage.is_finished()) else { continue };
                judged.insert(node);
                let is_mended =
                    || by_hand.iter().any(|order| order.job_summary(node).is_some_and(|end| end.succeeded()));
                let is_covered = || known.orders.iter().any(|order| order.covers(node, register));
                let Some(registered) =
                    register.member(node).filter(|_| stage != NodeStage::Done && is_covered() && !is_mended())
                else {
                    continue;
                };
                let refusal = run.node_outcome(node).and_then(|outcome| outcome.refused).map(|code| match code {
                    OrderCode::NotPossible => "the schedule was signed again or stopped during the run",
                    code => describe_order_refusal(code),
                });
                let reason = self.summary_on_node(run, node, stage).and_then(|summary| summary.reason);
                failed.push(FailedRun {
                    schedule: known.schedule.name.clone(),
                    node_id: node.clone(),
                    hostname: registered.hostname.clone(),
                    code: run.id.verification_code(),
                    due: run.head.issued_at,
                    stage,
                    reason: reason.or_else(|| Text::from_str_lossy(refusal?)),
                });
            }
        }
        failed.sort_by_cached_key(|run| (run.stage, natural_sort_key(run.hostname.as_str())));
        failed
    }

    fn schedule_line(
        &self,
        book: &OrderBook,
        known: &ScheduleOrders<'_>,
        roster: &VerifiedRoster,
        register: &Register,
        now: UnixTime,
    ) -> Option<ScheduleLine> {
        let (schedule, state) = (known.schedule, known.state(roster, now));
        let (plan, times, is_active) = (schedule.plan, &schedule.plan.times, state == ScheduleState::Active);
        let named = |(id, order): (NodeId, _)| Some((register.node(&id)?.hostname.clone(), id, order));
        let mut nodes = Vec::from_iter(known.covered_nodes(register).into_iter().filter_map(named));
        nodes.sort_by_cached_key(|(name, ..)| natural_sort_key(name.as_str()));
        let lacking = nodes.iter().filter(|_| is_active).filter_map(|(hostname, id, order)| {
            let reason = self.explain_lack(*order, id, &format!("luciactl schedules renew {}", schedule.name), now)?;
            Some(LackingNode { hostname: hostname.clone(), reason: Text::from_str_lossy(&reason)? })
        });
        Some(ScheduleLine {
            name: schedule.name.clone(),
            code: schedule.id.verification_code(),
            owner: roster.owner(&schedule.head.owner).map(|owner| owner.name.clone()),
            state,
            kind: plan.job.body().kind(),
            about: plan.job.body().summary(),
            every: Text::from_str_lossy(&times.summary())?,
            window_seconds: times.window_seconds,
            from: times.from,
            until: times.until,
            labels: plan.labels.clone(),
            has_waves: plan.waves.is_some(),
            lacking: lacking.collect(),
            nodes: nodes.into_iter().map(|(name, ..)| name).collect(),
            next_runs: times.runs_after(now).take_while(|_| is_active).collect(),
            last_runs: known.runs.iter().rev().filter_map(|(due, orders)| self.run_line(*due, orders, now)).collect(),
            failures: self.failed_runs(book, known, register, now).into_iter().collect(),
        })
    }

    fn explain_lack(&self, order: Option<&TrackedOrder>, node: &NodeId, renew: &str, now: UnixTime) -> Option<String> {
        let Some(order) = order else {
            return Some(format!("too many nodes have joined since it was signed. Run: {renew}"));
        };
        if order.was_accepted_by(node, now) {
            return None;
        }
        let supports = |features: &_| SupportedKinds::from_features(features).contains(OrderKind::Schedule);
        let kinds = Vec::from_iter(order.body.governing_kinds().map(OrderKind::as_str)).join(" ");
        Some(
            match order
                .node_outcome(node)
                .filter(|outcome| is_final_outcome(outcome))
                .and_then(|outcome| outcome.refused)
            {
                Some(OrderCode::KindForbidden) => {
                    format!(
                        "its policy forbids it. Run `lucia-node-agent policy allow {kinds}` there, and then: {renew}"
                    )
                }
                Some(OrderCode::SecondOwnerNeeded) => {
                    format!(
                        "its policy needs a second owner, who signs with: luciactl sign {}",
                        order.id.verification_code()
                    )
                }
                Some(code) => format!("{}. Run: {renew}", describe_order_refusal(code)),
                None => self
                    .fleet
                    .delivery_wait_reason(node, false, supports)
                    .map_or(ON_ITS_WAY, |why| why.describe())
                    .to_owned(),
            },
        )
    }

    fn run_line(&self, due: UnixTime, orders: &[&TrackedOrder], now: UnixTime) -> Option<RunLine> {
        let (mut counts, is_counted) = (BTreeMap::<_, u32>::new(), counts_under(orders));
        for run in orders {
            let stages = run.node_stages(now, self).into_iter().filter(|(node, _)| is_counted(run, node));
            stages.for_each(|(_, stage)| *counts.entry(stage).or_default() += 1);
        }
        let first = orders.first()?;
        let code =
            first.row.wave.as_ref().and_then(|wave| wave.orders.first()).unwrap_or(&first.id).verification_code();
        Some(RunLine {
            code,
            due,
            stages: counts.into_iter().map(|(stage, count)| StageCount { stage, count }).collect(),
        })
    }
}
