//! Rollouts: their waves are drafted together, and each is held back until its row says that it has started.
//!
//! A wave's row has the hold from its first write on, so no crash can leave it as an ordinary order.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::jobs::{NodeProgress, ProgressView};
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::owner_api::DraftForm;
use lucia_people::api::uploads::release_option;
use lucia_people::api::waves::{
    BadPlan, RolloutDrafts, RolloutForm, WaveRules, WaveState, WaveView, count_waves, plan_orders,
};
use lucia_people::text::display::actor_display_name;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::SupportedKinds;
use lucia_proto::orders::{Body, CancelOrder, OrderId};
use lucia_proto::pki::key::VerificationCode;

use super::Orders;
use super::book::OrderBook;
use super::progress::TrackedOrder;
use super::wave_gate::{LastHeard, WaveGate, evaluate_gate, second_signature_wait_reason};
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, Requester};
use crate::refusal::Refusal;
use crate::store::audited::Store;
use crate::store::drafts::{NODES_NAMED, SharedWaves, WavePhase, WaveRow, WaveStop};

fn bad_plan_refusal(reason: BadPlan) -> Refusal {
    Refusal::invalid_input(format!("Cannot plan the rollout: {reason}."))
}

fn check_rollout_plan(waves: &[TrackedOrder], form: &RolloutDrafts, now: UnixTime) -> Result<(), Refusal> {
    let first = waves.first().ok_or_else(|| bad_plan_refusal(BadPlan::Empty))?;
    let is_alike = |wave: &TrackedOrder| wave.body == first.body && wave.head.owner == first.head.owner;
    if !first.kind().is_job() || !waves.iter().all(is_alike) {
        return Err(Refusal::invalid_input("All waves must be the same job, with the same owner."));
    }
    let mut seen = BTreeSet::new();
    if let Some(node) = waves.iter().flat_map(|wave| &wave.head.nodes).find(|node| !seen.insert(*node)) {
        return Err(Refusal::invalid_input(format!("Node {node} is in more than one wave.")));
    }
    let valid_for = waves.iter().filter_map(TrackedOrder::not_after).min().map_or(Duration::MAX, |end| end.since(now));
    form.check_waves(&Vec::from_iter(waves.iter().map(|wave| wave.head.nodes.len()))).map_err(bad_plan_refusal)?;
    form.rules.check_plan(form.wave_count(), valid_for).map_err(bad_plan_refusal)
}

fn shared_waves(form: &RolloutDrafts, place: usize) -> Option<SharedWaves> {
    let before: usize = form.wave_of_node.iter().take(place).map(|waves| count_waves(waves)).sum();
    let (before, total) = (before.try_into().ok()?, form.wave_count().try_into().ok()?);
    Some(SharedWaves { of_node: form.wave_of_node.get(place)?.clone(), started: 0, before, total })
}

impl OrderBook {
    fn require_wave(&self, code: &VerificationCode) -> Result<WaveRow, Refusal> {
        let wave = self.find_including_archive(code)?.and_then(|entry| entry.row.wave.clone());
        wave.ok_or_else(|| Refusal::new(Code::DraftNotFound, format!("Order {code} has no waves, or does not exist.")))
    }

    /// Whether some node would still accept this order from a stolen controller, however late.
    pub(super) fn lacks_signed_cancellation(&self, wave: &TrackedOrder) -> bool {
        let cancels_it = |other: &TrackedOrder| {
            other.row.signed_at.is_some() && other.body == Body::Cancel(CancelOrder { order: wave.id })
        };
        wave.not_after().is_none()
            && wave.row.signed_at.is_some()
            && wave.head.nodes.iter().any(|node| wave.node_outcome(node).is_none())
            && !self.all().any(cancels_it)
    }

    fn write_wave(&mut self, id: &OrderId, wave: WaveRow) -> Result<(), Refusal> {
        let Some(mut entry) = self.get(id).cloned() else { return Ok(()) };
        entry.row.wave = Some(wave);
        self.save(entry)
    }
}

impl Orders {
    /// Takes the drafts of a rollout, and returns its code. Repeating the call changes nothing.
    ///
    /// # Errors
    /// As [`Self::add_draft`]; `invalid_onboarding_request` for a plan that cannot work.
    pub fn add_rollout(&self, form: RolloutDrafts, requester: &Requester) -> Result<VerificationCode, Refusal> {
        let form = form.with_all_bodies();
        let orders: Vec<OrderId> = form.drafts.iter().map(|draft| OrderId::from_head_json(&draft.head_json)).collect();
        let first = *orders.first().ok_or_else(|| bad_plan_refusal(BadPlan::Empty))?;
        let act = AuditedChange { order_id: Some(first), ..AuditedChange::new(AuditAction::DraftAdded, None) };
        self.audit.run_audited(requester, &act, || {
            let now = self.clock.now();
            let waves = form
                .drafts
                .iter()
                .map(|draft| self.validate_new_draft(draft.clone(), requester, now))
                .collect::<Result<Vec<_>, _>>()?;
            check_rollout_plan(&waves, &form, now)?;
            let wave = WaveRow {
                orders,
                rules: form.rules,
                former_ended_at: None,
                phase: WavePhase::NotStarted,
                shared: None,
            };
            let mut book = lock(&self.book);
            let new: Vec<&OrderId> = wave.orders.iter().filter(|id| book.get(id).is_none()).collect();
            for (number, mut entry) in (1..).zip(waves) {
                entry.row.wave = Some(WaveRow { shared: shared_waves(&form, number - 1), ..wave.clone() });
                // The audit entry commits with the last wave, since any of them may be refused.
                let store = || self.store_draft(&mut book, entry, requester, now);
                if let Err(refusal) = if number == wave.orders.len() { store() } else { Store::without_entries(store) }
                {
                    let undo = |id| if book.get(id).is_some() { book.remove(id) } else { Ok(()) };
                    Store::without_entries(|| new.into_iter().try_for_each(undo))?;
                    return Err(refusal);
                }
            }
            Ok(first.verification_code())
        })
    }

    /// Splits nodes into waves and drafts their orders.
    ///
    /// # Errors
    /// As [`Self::add_rollout`].
    pub fn add_rollout_from_form(
        &self,
        form: &RolloutForm,
        requester: &Requester,
    ) -> Result<VerificationCode, Refusal> {
        let size = |text: &str| text.parse().map_err(|why| bad_plan_refusal(BadPlan::Size(why)));
        let (first, then) = (size(form.first.as_str())?, size(form.then.as_str())?);
        let plan = plan_orders(&form.nodes, first, then).map_err(bad_plan_refusal)?;
        let wave_count = plan.iter().map(|order| count_waves(&order.wave_of_node)).sum();
        let lifetime = form.rules.default_lifetime(form.kind, wave_count);
        let draft = |nodes| {
            let wave = DraftForm { kind: form.kind, nodes, body: form.body.clone(), seen_labels: None };
            self.build_draft(wave, lifetime, requester)
        };
        self.add_rollout(RolloutDrafts::from_plan(plan, form.rules, draft)?, requester)
    }

    pub(crate) fn rollout_rules_and_orders(
        &self,
        code: &VerificationCode,
    ) -> Result<(WaveRules, Vec<OrderId>), Refusal> {
        lock(&self.book).require_wave(code).map(|wave| (wave.rules, wave.orders))
    }

    /// Stops the waves that have not started.
    ///
    /// # Errors
    /// `draft_not_found`; `intent_refused` if no wave is left.
    pub fn cancel_rollout(&self, code: &VerificationCode, requester: &Requester) -> Result<(), Refusal> {
        self.audit.run_audited(requester, &self.audited_change_for(AuditAction::RolloutStopped, code), || {
            let mut book = lock(&self.book);
            let orders = book.require_wave(code)?.orders;
            if self.stop_waiting_waves(
                &mut book,
                &orders,
                &WaveStop::Canceled(requester.to_event_actor().to_string()),
            )? == 0
            {
                let message = "Nothing is left to cancel: every wave has already started or stopped.";
                return Err(Refusal::new(Code::OrderRefused, message));
            }
            Ok(())
        })
    }

    /// Writes the earliest wave first: after a crash the later ones follow it. Returns how many were stopped.
    fn stop_waiting_waves(
        &self,
        book: &mut OrderBook,
        orders: &[OrderId],
        reason: &WaveStop,
    ) -> Result<usize, Refusal> {
        let (now, mut stopped) = (self.clock.now(), 0);
        for id in orders {
            if let Some(wave) = book.get(id).and_then(|entry| entry.wave_if_waiting(now)).cloned() {
                book.write_wave(id, WaveRow { phase: WavePhase::Stopped(reason.clone()), ..wave })?;
                stopped += 1;
            }
        }
        Ok(stopped)
    }

    fn evaluate_wave_gate(&self, book: &OrderBook, id: OrderId, wave: &WaveRow, now: UnixTime) -> WaveGate {
        let last_heard = |node: &NodeId| {
            let has_answered = lock(&self.delivery).has_answered_probe(node, (id, wave.started_count()));
            LastHeard { at: self.fleet.last_seen(node), has_answered }
        };
        evaluate_gate(id, wave, |id| book.get(id), self, last_heard, now)
    }

    /// Starts or stops each wave whose turn has come. A failed write is retried at the next tick.
    pub(super) fn advance_waves(&self, book: &mut OrderBook, now: UnixTime) {
        let waiting: Vec<OrderId> =
            book.all().filter_map(|entry| entry.wave_if_waiting(now).map(|_| entry.id)).collect();
        let started = |book: &OrderBook| {
            waiting.iter().filter_map(|id| book.get(id)?.row.wave.as_ref()).map(WaveRow::started_count).sum::<usize>()
        };
        let before = started(book);
        if let Err(refusal) = waiting.iter().try_for_each(|id| self.advance_wave(book, *id, now)) {
            tracing::warn!("cannot advance a rollout: {refusal}");
        }
        lock(&self.delivery).retain_probes(|id| waiting.binary_search(id).is_ok());
        // Once for all of them, because each rebuild covers every waiting order.
        if started(book) > before {
            self.rebuild_delivery_index(book);
        }
    }

    fn advance_wave(&self, book: &mut OrderBook, id: OrderId, now: UnixTime) -> Result<(), Refusal> {
        let Some(wave) = book.get(&id).and_then(|entry| entry.wave_if_waiting(now)).cloned() else { return Ok(()) };
        match self.evaluate_wave_gate(book, id, &wave, now) {
            WaveGate::Unsigned | WaveGate::Behind | WaveGate::Running(_) | WaveGate::Paused(_) => {}
            WaveGate::AwaitingHeartbeats(nodes) => {
                let mut delivery = lock(&self.delivery);
                nodes.iter().for_each(|node| delivery.probe(node, (id, wave.started_count())));
            }
            WaveGate::PreviousEnded => {
                book.write_wave(&id, WaveRow { former_ended_at: Some(now), ..wave })?;
                self.waves_due.notify_one();
            }
            WaveGate::Start => {
                book.write_wave(&id, wave.with_next_wave_started())?;
                tracing::info!(order = %id, "a wave has started");
                self.supersede_earlier_orders(book, &id, now)?;
            }
            WaveGate::Stop(why) => {
                let line = AuditEntry::new(now, AuditActor::Controller, AuditAction::RolloutStopped);
                let line = AuditEntry { order_id: Some(id), ..line };
                self.audit.commit_with(vec![line], || self.stop_waiting_waves(book, &wave.orders, &why))?;
                tracing::warn!(order = %id, "{}", self.describe_wave_stop(book, &wave, &why));
            }
        }
        Ok(())
    }

    /// An order's place in its rollout, and why it has not started.
    pub(super) fn wave_view(&self, book: &OrderBook, entry: &TrackedOrder, now: UnixTime) -> Option<WaveView> {
        let wave = entry.row.wave.as_ref()?;
        let (rollout, place) =
            (wave.orders.first()?.verification_code(), wave.orders.iter().position(|id| *id == entry.id)?);
        let (before, total) = wave
            .shared
            .as_ref()
            .map_or((place, wave.orders.len()), |shared| (shared.before as usize, shared.total as usize));
        let before = before + wave.started_count().min(wave.wave_count() - 1);
        let former = if entry.is_unstarted_wave() {
            place.checked_sub(1).and_then(|at| book.get(wave.orders.get(at)?))
        } else {
            Some(entry)
        };
        let names = |nodes: &[NodeId]| self.describe_blocked_nodes(nodes, nodes.len(), former);
        let stopped = |why: &str| (WaveState::Stopped, Some(why.to_owned()));
        let (state, why) = match &wave.phase {
            WavePhase::Started => (WaveState::Started, None),
            WavePhase::Stopped(why) if book.lacks_signed_cancellation(entry) => stopped(&format!(
                "{} Its signature does not expire, so have the nodes refuse it: luciactl orders cancel {rollout}",
                self.describe_wave_stop(book, wave, why)
            )),
            WavePhase::Stopped(why) => stopped(&self.describe_wave_stop(book, wave, why)),
            WavePhase::NotStarted if entry.is_stopped_or_refused() => {
                stopped("The rollout stopped because its signature is no longer accepted.")
            }
            WavePhase::NotStarted if entry.is_expired(now) => {
                stopped("The order expired before this wave could start. Start a new rollout for the remaining nodes.")
            }
            WavePhase::NotStarted => {
                let why = match self.evaluate_wave_gate(book, entry.id, wave, now) {
                    WaveGate::Unsigned => {
                        let release = release_option(entry.kind());
                        format!("The rollout starts once every wave is signed: luciactl sign {rollout}{release}")
                    }
                    WaveGate::Behind | WaveGate::PreviousEnded => format!("Waiting for wave {before}."),
                    WaveGate::Running(nodes) => format!("Waiting for wave {before} to finish on {}.", names(&nodes)),
                    WaveGate::Paused(until) if entry.is_expired(until) => {
                        format!("Paused until {until}, but the order expires before then.")
                    }
                    WaveGate::Paused(until) => format!("Paused until {until}."),
                    WaveGate::AwaitingHeartbeats(nodes) => {
                        format!("Checking that the earlier nodes are online; not confirmed yet: {}.", names(&nodes))
                    }
                    WaveGate::Start => "Starting.".to_owned(),
                    WaveGate::Stop(why) => self.describe_wave_stop(book, wave, &why),
                };
                (WaveState::Waiting, Some(why))
            }
        };
        Some(WaveView { rollout, number: (before + 1).try_into().ok()?, of: total.try_into().ok()?, state, why })
    }

    /// Splits an order's progress into that of its waves.
    pub(crate) fn split_by_wave(&self, mut view: ProgressView) -> Result<Vec<ProgressView>, Refusal> {
        let book = lock(&self.book);
        let entry = book.find_including_archive(&view.order.verification_code())?;
        let shared = entry.as_ref().and_then(|entry| entry.row.wave.as_ref()?.shared.as_ref());
        let (Some(entry), Some(shared), Some(next)) = (&entry, shared, view.wave.clone()) else {
            return Ok(vec![view]);
        };
        let mut waves = vec![Vec::new(); count_waves(&shared.of_node)];
        for node in std::mem::take(&mut view.nodes) {
            if let Some(wave) = waves.get_mut(entry.wave_of(&node.node_id)) {
                wave.push(node);
            }
        }
        let to_view = |(number, nodes): (u32, Vec<NodeProgress>)| {
            let (state, why) = match next.state {
                _ if number < next.number => (WaveState::Started, None),
                WaveState::Waiting if number > next.number => {
                    (next.state, Some(format!("Waiting for wave {}.", number - 1)))
                }
                state => (state, next.why.clone()),
            };
            let of_nodes = NodeStage::order_state(nodes.iter().map(|node| node.stage));
            ProgressView {
                state: of_nodes.filter(|_| entry.row.signed_at.is_some()).unwrap_or(view.state),
                wave: Some(WaveView { number, state, why, ..next.clone() }),
                nodes,
                ..view.clone()
            }
        };
        Ok((shared.before + 1..).zip(waves).map(to_view).collect())
    }

    fn describe_wave_stop(&self, book: &OrderBook, wave: &WaveRow, reason: &WaveStop) -> String {
        match reason {
            WaveStop::Failed(nodes) => {
                // A node that failed first and was removed later stopped the rollout by failing.
                let has_failed = |node: &NodeId| {
                    wave.orders.iter().filter_map(|id| book.get(id)?.job_summary(node)).any(|job| !job.succeeded())
                };
                let (failed, removed): (Vec<NodeId>, Vec<NodeId>) =
                    nodes.first.iter().cloned().partition(|node| self.fleet.is_member(node) || has_failed(node));
                let mut causes = Vec::new();
                if !failed.is_empty() {
                    causes.push(format!(
                        "the job failed on {}",
                        self.describe_blocked_nodes(&failed, failed.len(), None)
                    ));
                }
                if !removed.is_empty() {
                    let verb = if removed.len() == 1 { "was" } else { "were" };
                    causes.push(format!(
                        "{} {verb} removed from the fleet",
                        self.describe_blocked_nodes(&removed, removed.len(), None)
                    ));
                }
                let more = match (nodes.count as usize).saturating_sub(nodes.first.len()) {
                    0 => String::new(),
                    more => format!(", and {more} more failed or were removed"),
                };
                format!("The rollout stopped because {}{more}.", causes.join(", and "))
            }
            stop if *stop == WaveStop::by_restore() => {
                "The rollout was canceled by a restore or a loss of commits.".to_owned()
            }
            WaveStop::Canceled(by) => format!("The rollout was canceled by {}.", actor_display_name(by)),
            WaveStop::Incomplete => {
                "The rollout stopped because one of its orders is missing. Start a new one.".to_owned()
            }
        }
    }

    /// Names the first few of `total` nodes, each with what keeps it from carrying out `order`.
    fn describe_blocked_nodes(&self, nodes: &[NodeId], total: usize, order: Option<&TrackedOrder>) -> String {
        let name = |node: &NodeId| {
            let name = self.fleet.with_registered(node, |node| node.hostname.clone());
            let name = name.or_else(|| self.fleet.latest_certificate_name(node));
            let name = name.map_or_else(|| node.to_string(), |name| name.to_string());
            let obstacle = order.and_then(|order| {
                second_signature_wait_reason(order, node).or_else(|| {
                    self.fleet.delivery_wait_reason(node, false, |features| {
                        SupportedKinds::from_features(features).contains(order.kind())
                    })
                })
            });
            name + &obstacle.map(|why| format!(" ({})", why.describe())).unwrap_or_default()
        };
        let mut named: Vec<String> = nodes.iter().take(NODES_NAMED).map(name).collect();
        named.sort_by_cached_key(|name| natural_sort_key(name));
        lucia_proto::base::text::name_first(named, NODES_NAMED, total)
    }
}
