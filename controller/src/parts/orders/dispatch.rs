//! Moves orders from the database to heartbeat replies, and outcomes back, a little at each tick.
//!
//! An order is committed before it is delivered, and its outcome before it is reported. Every step can be repeated after
//! a crash, because executors remember the orders they have run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::host_api::{KeepInstanceForm, NodeOrderStatus};
use lucia_people::api::labels::Labels;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, StartId};
use lucia_proto::base::limits::HEARTBEAT_FRESH;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::EventActor;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::files::owner_queue::{FreshnessFile, OrderAnswerFile, OwnerFile};
use lucia_proto::node::agent::SupportedKinds;
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::orders::check_results::CHECK_RESULTS;
use lucia_proto::orders::exchange::OrdersReport;
use lucia_proto::orders::status::STATES;
use lucia_proto::orders::{Actor, CheckContext, Effect, OrderCode, OrderId, OrderKind, OrderMemory};
use lucia_proto::owners::freshness::{FreshnessRequest, WorkerTime};
use lucia_proto::owners::policy::OrderPolicy;
use lucia_proto::owners::schedules::SCHEDULES_CHANGED;

use super::Orders;
use super::book::{OrderBook, to_signed_order};
use super::checks::active_checks;
use super::delivery::{OutcomeNote, PendingOrder, WithheldScripts};
use super::progress::{TrackedOrder, check_signers_authorized, is_final_outcome, is_successful};
use super::states::{StateIndex, StatesReply};
use crate::lock::lock;
use crate::parts::fleet::{CallerKind, HeartbeatCaller};
use crate::refusal::Refusal;

/// Node questions written per tick, as one batch.
const FRESHNESS_QUERIES_PER_TICK: usize = 512;

impl Orders {
    /// Records what a heartbeat says about orders and states, and completes its reply.
    pub(crate) fn add_orders_to_reply(
        &self,
        mut reply: HeartbeatReply,
        node: &NodeId,
        report: &OrdersReport,
        caller: &HeartbeatCaller,
        now: UnixTime,
    ) -> HeartbeatReply {
        // The states first, so that no view pairs an order's outcome with the report from before it.
        let mut states = StatesReply::default();
        if caller.kind != CallerKind::Refused {
            let roster = self.people.verified_roster();
            states = lock(&self.states).on_heartbeat(node, caller.states_digest, report, roster.as_deref(), now);
        }
        if caller.kind == CallerKind::Sole && lock(&self.delivery).answer_probe(node) {
            self.waves_due.notify_one();
        }
        let mut orders = lock(&self.delivery).on_heartbeat(node, report, caller, now, self.clock.since_boot());
        // A copy must not answer for the real machine. Only an idle heartbeat gets the repeat, so it cannot loop.
        let is_disputed = matches!(caller.kind, CallerKind::Frozen | CallerKind::Removed);
        let may_repeat = is_disputed && orders.order.is_none() && report.outcomes.is_empty();
        let repeated = states.answered_revocation.filter(|_| may_repeat);
        if let Some(revocation) = states.revocation.or(repeated) {
            let other = orders.order.replace(Box::new(revocation));
            // Beside a large roster there may be no room, and the next heartbeat brings it.
            if !super::delivery::fits_in_reply(&orders) {
                orders.order = other;
            }
        }
        if let Some(offset) = states.wanted_page {
            reply.extensions = reply.extensions.with(STATES, &offset.to_string());
        }
        let changed_at = lock(&self.delivery).schedules_changed_at;
        if let Some(at) = changed_at.filter(|_| caller.supported_kinds.contains(OrderKind::Schedule)) {
            reply.extensions = reply.extensions.with(SCHEDULES_CHANGED, &at.to_string());
        }
        if caller.supported_kinds.contains(OrderKind::Check) {
            reply.extensions = reply.extensions.with(CHECK_RESULTS, "1");
        }
        if states.has_news {
            self.changes.send_modify(|count| *count += 1);
        }
        HeartbeatReply { orders: (!orders.is_empty()).then_some(orders), ..reply }
    }

    /// Returns the nodes whose signed removal waits for the worker.
    pub(crate) fn nodes_being_removed(&self) -> BTreeSet<NodeId> {
        let (now, book) = (self.clock.now(), lock(&self.book));
        let removals =
            book.all().filter(|entry| entry.kind() == OrderKind::RemoveIdentity && entry.is_pending_decision(now));
        removals.filter_map(|entry| entry.single_target_node().cloned()).collect()
    }

    /// Whether to tell a waiting node now to send a heartbeat.
    pub(crate) fn take_heartbeat_prompt(&self, node: &NodeId, supported_kinds: SupportedKinds) -> bool {
        lock(&self.delivery).take_heartbeat_prompt(node, supported_kinds, self.clock.now(), self.clock.since_boot())
    }

    pub(crate) fn node_order_status(&self, node: &NodeId, report: &OrdersReport, labels: &Labels) -> NodeOrderStatus {
        let roster = self.people.verified_roster();
        let (differences, stack_problems) = (self.lasting_differences(node), self.stack_problems(node, labels));
        let states_problem = lock(&self.states).last_report(node).and_then(|row| row.report.problem.clone());
        let failed_runs = self.failed_runs_of(node);
        let (failed_checks, has_undecided_checks) = self.failed_checks_of(node);
        let delivery = lock(&self.delivery);
        NodeOrderStatus {
            failed_runs,
            failed_checks: failed_checks.into_iter().collect(),
            has_undecided_checks,
            differences,
            states_problem,
            stack_problems,
            bundle_version: report.bundle_version,
            roster_version: report.roster_version,
            roster_newest: roster.map_or(0, |roster| roster.version()),
            asks: report.freshness.is_some(),
            answered_at: delivery.freshness_delivered_at(node),
            decision: delivery.pending_decisions.get(node).map(OrderId::verification_code),
            waiting: delivery.pending_order_codes(node, self.clock.now()),
        }
    }

    pub(super) fn advance_orders(&self) {
        let now = self.clock.now();
        // First collect what was done before its owner left.
        let done = self
            .flush_outcomes()
            .and_then(|()| self.sync_worker_queue(now))
            .and_then(|()| self.drop_former_signers_signatures(now))
            .and_then(|()| self.stop_unauthorized_orders(now))
            .and_then(|()| self.execute_due_controller_steps(now));
        if let Err(refusal) = done.and_then(|()| self.sync_freshness_queries()) {
            tracing::warn!(code = refusal.code.as_str(), "orders are delayed: {refusal}");
        }
    }

    /// Writes the outcomes that nodes reported, with one write per order.
    pub(super) fn flush_outcomes(&self) -> Result<(), Refusal> {
        // Lock the book first: an index built between taking and writing would deliver these orders again.
        let mut orders = lock(&self.book);
        let reported = lock(&self.delivery).take_outcomes();
        if reported.is_empty() {
            return Ok(());
        }
        let mut by_order: BTreeMap<OrderId, Vec<OutcomeNote>> = BTreeMap::new();
        for one in reported {
            by_order.entry(one.outcome.order_id).or_default().push(one);
        }
        while let Some((id, reported)) = by_order.pop_first() {
            let Some(entry) = orders.get(&id) else { continue };
            if entry.reported_change().is_some() {
                lock(&self.states).mark_unjudged(reported.iter().map(|one| one.node.clone()));
            }
            let mut next = entry.clone();
            let outcome =
                |one: &OutcomeNote| Outcome { node_id: one.node.clone(), at: one.at, refused: one.outcome.refused };
            let (mut news, mut changed) = (Vec::new(), false);
            // The second signature may have arrived while the node was refusing the first. It gets the order again.
            let is_outdated = |outcome: &Outcome| {
                outcome.refused == Some(OrderCode::SecondOwnerNeeded) && entry.row.signatures.len() > 1
            };
            for outcome in reported.iter().map(outcome).filter(|outcome| !is_outdated(outcome)) {
                // A node's reason for waiting may keep changing. Only the first reason and the end are audited.
                let is_line = is_final_outcome(&outcome) || next.node_outcome(&outcome.node_id).is_none();
                // A job that was accepted gets its line when it ends.
                let is_line = is_line && !(next.kind().is_job() && is_successful(&outcome));
                if next.update_node_outcome_if_changed(outcome.clone()) {
                    changed = true;
                    news.extend(is_line.then_some(outcome));
                }
            }
            if !changed {
                continue;
            }
            if let Err(refusal) = self.save_and_audit_outcomes(&mut orders, next, &news, Actor::Node) {
                let rest = reported.into_iter().chain(by_order.into_values().flatten());
                lock(&self.delivery).requeue_outcomes(rest.collect());
                return Err(refusal);
            }
        }
        self.rebuild_delivery_index(&orders);
        Ok(())
    }

    fn save_and_audit_outcomes(
        &self,
        orders: &mut OrderBook,
        updated: TrackedOrder,
        new_outcomes: &[Outcome],
        executor: Actor,
    ) -> Result<(), Refusal> {
        let (id, kind) = (updated.id, updated.kind().as_str());
        let note = |outcome: &Outcome| {
            let actor = match executor {
                Actor::Node => AuditActor::Node(outcome.node_id.clone()),
                Actor::Worker => AuditActor::Worker,
                Actor::Controller => AuditActor::Controller,
            };
            let (node, order_id) = (Some(outcome.node_id.clone()), Some(id));
            let note = AuditEntry::new(self.clock.now(), actor, AuditAction::OrderSettled);
            AuditEntry { node, order_id, order_refused: outcome.refused, ..note }
        };
        self.audit.commit_with(new_outcomes.iter().map(note).collect(), || orders.save(updated))?;
        for outcome in new_outcomes {
            let result = outcome.refused.map_or("done", OrderCode::as_str);
            tracing::info!(order = %id, kind, node = %outcome.node_id, by = executor.as_str(), result, "received the outcome of an order");
        }
        Ok(())
    }

    /// Keeps requests and answers of the worker in step with the orders that wait for it.
    fn sync_worker_queue(&self, now: UnixTime) -> Result<(), Refusal> {
        let mut orders = lock(&self.book);
        let waiting: BTreeSet<OrderId> =
            orders.all().filter(|entry| entry.waits_for_worker(now)).map(|entry| entry.id).collect();
        let queue = &self.queue;
        let mut queued = lock(&self.worker_queued);
        let roster = self.people.verified_roster();
        let is_in_force = |entry: &&TrackedOrder| {
            roster.as_ref().is_some_and(|roster| check_signers_authorized(&entry.row.signatures, roster).is_ok())
        };
        for id in waiting.difference(&queued.clone()) {
            if let Some(entry) = orders.get(id).filter(is_in_force) {
                let bytes = to_signed_order(entry).to_bytes().map_err(Refusal::persistence_failed)?;
                queue.write_request(&OwnerFile::Order(*id), &bytes)?;
                queued.insert(*id);
            }
        }
        let mut answered = Vec::new();
        if !waiting.is_empty()
            && let Ok(answers) = queue.open_answer_dir()
        {
            let present = answers.list_owner_answers();
            for id in &waiting {
                let file = OwnerFile::Order(*id);
                if !present.contains(&file) {
                    continue;
                }
                let read = answers
                    .read(&file.file_name(), OrderAnswerFile::MAX)
                    .map(|bytes| bytes.and_then(|bytes| OrderAnswerFile::from_bytes(&bytes).ok()));
                match (read, orders.get(id)) {
                    (Ok(Some(answer)), Some(entry)) if is_answer_to_order(&answer, entry) => {
                        answered.push((*id, answer))
                    }
                    (read, _) => tracing::debug!(order = %id, ?read, "the worker has no valid answer to an order yet"),
                }
            }
        }
        let mut changed = !answered.is_empty();
        for (id, answer) in answered {
            let Some(entry) = orders.get(&id) else { continue };
            if !answer.message.as_str().is_empty() {
                tracing::info!(order = %id, "the worker reports on an order: {}", escape(answer.message.as_str()));
            }
            let mut next = entry.clone();
            next.row.worker = Some(answer.outcome.clone());
            next.row.former = None;
            self.save_and_audit_outcomes(&mut orders, next, std::slice::from_ref(&answer.outcome), Actor::Worker)?;
        }
        // Withdraw requests for orders that no longer wait for the worker.
        for id in queued.clone() {
            if !orders.get(&id).is_some_and(|entry| entry.waits_for_worker(now)) {
                queue.withdraw_request(&OwnerFile::Order(id))?;
                queued.remove(&id);
                changed = true;
            }
        }
        if changed {
            self.rebuild_delivery_index(&orders);
        }
        Ok(())
    }

    /// Stops orders whose signer may no longer give orders, and records why. They are not delivered further.
    fn stop_unauthorized_orders(&self, now: UnixTime) -> Result<(), Refusal> {
        let Some(roster) = self.people.verified_roster() else { return Ok(()) };
        let mut orders = lock(&self.book);
        let stopped: Vec<(TrackedOrder, OrderCode)> = orders
            .all()
            .filter(|entry| entry.row.signed_at.is_some() && !entry.is_stopped_or_refused())
            .filter_map(|entry| Some((entry, entry.check_signers(&entry.row.signatures, &roster, now).err()?)))
            .filter(|(entry, _)| !entry.is_finished(now, |node| self.fleet.contains_node(node)))
            .filter(|(entry, _)| !entry.has_removed_node())
            // A job that every node has is out of the controller's hands.
            .filter(|(entry, _)| {
                !entry.kind().is_job() || entry.is_undelivered(now, |node| self.fleet.contains_node(node))
            })
            .map(|(entry, code)| (entry.clone(), code))
            .collect();
        let is_news = !stopped.is_empty();
        let mut all = Ok(());
        for (mut entry, code) in stopped {
            let (id, Some(node_id)) = (entry.id, entry.single_target_node().cloned()) else { continue };
            let outcome = Outcome { node_id, at: now, refused: Some(code) };
            entry.row.controller = Some(outcome.clone());
            let settled =
                self.save_and_audit_outcomes(&mut orders, entry, std::slice::from_ref(&outcome), Actor::Controller);
            all = settled.and_then(|()| self.withdraw_from_worker_queue(&id));
            if all.is_err() {
                break;
            }
        }
        // Rebuild once for all of them, even after a failure, because each rebuild covers every waiting order.
        if is_news {
            self.rebuild_delivery_index(&orders);
        }
        all
    }

    /// Keeps the clones that the worker has recorded a decision for.
    fn execute_due_controller_steps(&self, now: UnixTime) -> Result<(), Refusal> {
        let mut orders = lock(&self.book);
        let due = |entry: &&TrackedOrder| {
            entry.waits_for_controller()
                && revocation_deadline(&orders, entry, self.fleet.started_at()).is_none_or(|end| now >= end)
        };
        let mut due: Vec<TrackedOrder> = orders.all().filter(due).cloned().collect();
        // Of two decisions that waited together, the first one counts, as it does without a wait.
        due.sort_by_key(|entry| (entry.row.signed_at, entry.row.sequence));
        for mut entry in due {
            let Some(outcome) = self.execute_controller_step(&entry, now) else { continue };
            entry.row.controller = Some(outcome.clone());
            let settled = self.supersede_overruled_keeps(&mut orders, &outcome.node_id, now).and_then(|()| {
                self.save_and_audit_outcomes(&mut orders, entry, std::slice::from_ref(&outcome), Actor::Controller)
            });
            self.rebuild_delivery_index(&orders);
            settled?;
        }
        Ok(())
    }

    /// Verifies and executes the controller's part of an order. Returns `None` if it has to wait.
    fn execute_controller_step(&self, entry: &TrackedOrder, now: UnixTime) -> Option<Outcome> {
        let node = entry.single_target_node()?;
        let outcome = |refused| Some(Outcome { node_id: node.clone(), at: now, refused });
        let Some(hostname) = self.journal.snapshot().machine(node).and_then(|machine| machine.hostname.clone()) else {
            // Something else got there first, so the ordered state already holds.
            return outcome(None);
        };
        let trust = self.people.current_trust()?;
        let roster = trust.roster?;
        let bundle_version = trust.bundle.bundle().version;
        // It was valid when the worker carried it out, even if it has expired since.
        let at = entry.row.worker.as_ref().map_or(now, |outcome| outcome.at.min(now));
        let checker = CheckContext {
            actor: Actor::Controller,
            policy: &OrderPolicy::allow_all(),
            fleet: &self.verifier.fleet_id(),
            node,
            // A rename may have changed the name here since the draft. The worker has accepted the signed one.
            hostname: entry.body.hostname().unwrap_or(&hostname),
            aliases: &[],
            labels: None,
            roster: &roster,
            bundle_version,
            time: Some(WorkerTime::from_worker_clock(at, bundle_version, roster.version())),
            // The order's own row records what was carried out here.
            memory: &OrderMemory::starting_at(UnixTime::EPOCH),
        };
        if let Err(refusal) = to_signed_order(entry).verify(&checker) {
            return outcome(Some(refusal.code()));
        }
        let actor = roster.owner(&entry.head.owner).map(|owner| EventActor::Owner(owner.name.clone()))?;
        let done = match entry.body.effect() {
            Effect::Keeps(Some(start)) => {
                match self.fleet.keep_clone_instance(node, &KeepInstanceForm { start_id: start.clone() }, &actor) {
                    // Another decision came first, and this one would stop the machine that it chose.
                    Err(refusal) if refusal.code == Code::NotFrozen && !self.fleet.is_keep_in_force(node, start) => {
                        return outcome(Some(OrderCode::NotPossible));
                    }
                    done => done,
                }
            }
            Effect::Keeps(None) => return outcome(Some(OrderCode::Malformed)),
            _ => return outcome(Some(OrderCode::KindElsewhere)),
        };
        let Err(refusal) = done else { return outcome(None) };
        let code = refusal.code;
        tracing::warn!(order = %entry.id, code = code.as_str(), "the controller cannot carry out an order: {refusal}");
        if code == Code::PersistenceFailed {
            return None;
        }
        // Other obstacles are not the signer's fault: there is no such instance, or the identity is no longer frozen.
        outcome(match code {
            Code::UnknownNode => None,
            Code::NotFrozen => Some(OrderCode::AlreadyDone),
            Code::InvalidOnboardingRequest => Some(OrderCode::NotPossible),
            _ => Some(OrderCode::Malformed),
        })
    }

    /// Passes nodes' questions on to the worker, and its answers back.
    fn sync_freshness_queries(&self) -> Result<(), Refusal> {
        let since_boot = self.clock.since_boot();
        let (unwritten, unanswered, withdrawn) = {
            let mut delivery = lock(&self.delivery);
            delivery.prune_stale_state(since_boot, |node| self.fleet.contains_node(node));
            (
                delivery.unwritten_freshness_queries(FRESHNESS_QUERIES_PER_TICK, since_boot),
                delivery.unanswered_freshness_queries(),
                delivery.take_nodes_with_withdrawn_query(),
            )
        };
        if unwritten.is_empty() && unanswered.is_empty() && withdrawn.is_empty() {
            return Ok(());
        }
        let queue = &self.queue;
        let to_request = |(node, nonce): &(NodeId, Nonce)| {
            let with_labels = lock(&self.delivery).query_takes_labels(node, nonce);
            let request =
                FreshnessRequest { schema_version: Version, node_id: node.clone(), nonce: nonce.clone(), with_labels };
            Ok((OwnerFile::Freshness(node.clone()), request.to_bytes().map_err(Refusal::persistence_failed)?))
        };
        let requests = unwritten.iter().map(to_request).collect::<Result<_, Refusal>>()?;
        queue.update_requests(requests, &withdrawn.into_iter().map(OwnerFile::Freshness).collect::<Vec<_>>())?;
        unwritten.iter().for_each(|(node, nonce)| lock(&self.delivery).mark_query_written(node, nonce, since_boot));
        let Ok(answers) = queue.open_answer_dir() else { return Ok(()) };
        let present = if unanswered.is_empty() { BTreeSet::new() } else { answers.list_owner_answers() };
        for (node, nonce) in unanswered {
            let file = OwnerFile::Freshness(node.clone());
            if !present.contains(&file) {
                continue;
            }
            let bytes = answers.read(&file.file_name(), FreshnessFile::MAX).ok().flatten();
            if let Some(answer) = bytes.and_then(|bytes| FreshnessFile::from_bytes(&bytes).ok())
                && answer.nonce == nonce
            {
                lock(&self.delivery).record_freshness_answer(node, nonce, answer.answer, since_boot);
            }
        }
        Ok(())
    }

    /// Acts on a newly signed order: ends earlier ones with the same subject, and queues it for the worker.
    pub(super) fn dispatch_signed_order(&self, orders: &mut OrderBook, id: &OrderId, now: UnixTime) {
        if let Err(refusal) = self.save_overridden_verdicts(orders, id) {
            tracing::warn!("cannot save what nodes report about an order: {refusal}");
        }
        let done = self.supersede_earlier_orders(orders, id, now).and_then(|()| {
            let Some(entry) = orders.get(id).filter(|entry| entry.waits_for_worker(now)) else { return Ok(()) };
            let bytes = to_signed_order(entry).to_bytes().map_err(Refusal::persistence_failed)?;
            self.queue.write_request(&OwnerFile::Order(*id), &bytes)?;
            lock(&self.worker_queued).insert(*id);
            Ok(())
        });
        if let Err(refusal) = done {
            tracing::warn!(order = %id, "an order will be retried shortly: {refusal}");
        }
        self.rebuild_delivery_index(orders);
    }

    /// Of two orders with one subject the later one wins, whichever arrived first. A revocation still goes to its nodes,
    /// which may not take the later order.
    pub(super) fn supersede_earlier_orders(
        &self,
        orders: &mut OrderBook,
        id: &OrderId,
        now: UnixTime,
    ) -> Result<(), Refusal> {
        let is_order = |entry: &&TrackedOrder| entry.row.signed_at.is_some();
        let Some(one) = orders.get(id).filter(is_order).cloned() else { return Ok(()) };
        let pairs: Vec<(TrackedOrder, TrackedOrder)> = orders
            .all()
            .filter(is_order)
            .filter_map(|other| match (other.is_overridden_by(&one), one.is_overridden_by(other)) {
                (true, _) => Some((other.clone(), one.clone())),
                (_, true) => Some((one.clone(), other.clone())),
                (false, false) => None,
            })
            .filter(|(earlier, _)| !earlier.is_dated_revocation())
            .collect();
        for (earlier, later) in pairs {
            let Some(mut earlier) = orders.get(&earlier.id).cloned() else { continue };
            if earlier.supersede_on_shared_nodes(&later, now) {
                orders.save(earlier)?;
            }
        }
        Ok(())
    }

    pub(super) fn withdraw_from_worker_queue(&self, id: &OrderId) -> Result<(), Refusal> {
        self.queue.withdraw_request(&OwnerFile::Order(*id))?;
        lock(&self.worker_queued).remove(id);
        Ok(())
    }

    /// Keeps an instance without an order, and stops delivering the keeps that this overrules.
    ///
    /// # Errors
    /// `not_frozen`, `unknown_node`, `invalid_onboarding_request` unless exactly one instance has that start.
    pub fn keep_clone_instance_directly(
        &self,
        node: &NodeId,
        form: &KeepInstanceForm,
        actor: &EventActor,
    ) -> Result<(), Refusal> {
        let mut orders = lock(&self.book);
        self.fleet.keep_clone_instance(node, form, actor)?;
        let superseded = self.supersede_overruled_keeps(&mut orders, node, self.clock.now());
        self.rebuild_delivery_index(&orders);
        superseded
    }

    /// Ends a node's undelivered keeps that are no longer in force, which would otherwise show as waiting until they expire.
    fn supersede_overruled_keeps(&self, orders: &mut OrderBook, node: &NodeId, now: UnixTime) -> Result<(), Refusal> {
        let is_overruled = |entry: &&TrackedOrder| {
            matches!(entry.body.effect(), Effect::Keeps(Some(start)) if !self.fleet.is_keep_in_force(node, start))
                && entry.row.controller.as_ref().is_some_and(is_successful)
                && entry.waits_for_node(node, now)
        };
        let overruled: Vec<_> = orders.all().filter(is_overruled).cloned().collect();
        for mut entry in overruled {
            let refused = Some(OrderCode::Overridden);
            entry.update_node_outcome_if_changed(Outcome { node_id: node.clone(), at: now, refused });
            orders.save(entry)?;
        }
        Ok(())
    }

    pub(super) fn rebuild_delivery_index(&self, orders: &OrderBook) {
        // Every heartbeat needs the lock of `delivery`, so do the slow work before taking it.
        let now = self.clock.now();
        let is_keep_in_force = |node: &NodeId, start: &StartId| self.fleet.is_keep_in_force(node, start);
        let DeliveryIndex { waiting, decisions } =
            build_delivery_index(orders, is_keep_in_force, self.fleet.started_at(), now);
        let overtaken = orders.all().flat_map(TrackedOrder::superseded_nodes).collect();
        let withheld = scripts_withheld_by_stops(orders, now);
        let pending = orders.all().filter(|entry| entry.is_pending_decision(now));
        let pending = pending.filter_map(|entry| Some((entry.single_target_node()?.clone(), entry.id))).collect();
        let states = StateIndex::build(orders);
        // The old index is freed after the lock, which every heartbeat needs.
        let old_states = lock(&self.states).replace_index(states);
        drop(old_states);
        let checks = active_checks(orders.all());
        *lock(&self.active_checks) = checks;
        let mut delivery = lock(&self.delivery);
        delivery.pending_decisions = pending;
        let schedules = orders.all().filter(|entry| entry.kind().is_listed_by_worker());
        delivery.schedules_changed_at = schedules.filter_map(|entry| Some(entry.row.worker.as_ref()?.at)).max();
        delivery.set_withheld_scripts(withheld);
        delivery.set_pending_orders(waiting, decisions);
        delivery.set_superseded_orders(overtaken);
    }
}

/// Whether this is the worker's answer to this order with its current signatures.
fn is_answer_to_order(answer: &OrderAnswerFile, entry: &TrackedOrder) -> bool {
    answer.order_id == entry.id
        && entry.head.nodes.contains(&answer.outcome.node_id)
        && entry.row.former.as_ref() != Some(&answer.outcome)
}

/// A node that has not taken a script's stop would run the script, so it does not get it.
fn scripts_withheld_by_stops(orders: &OrderBook, now: UnixTime) -> WithheldScripts {
    let mut withheld = WithheldScripts::new();
    for stop in orders.all() {
        let Some(script) = stop.script_order_to_stop().and_then(|id| orders.get(&id)) else { continue };
        for node in stop.head.nodes.iter().filter(|node| script.waits_for_node(node, now)) {
            withheld.entry((node.clone(), script.id)).or_default().push(stop.id);
        }
    }
    withheld.retain(|(node, _), stops| {
        !stops.iter().filter_map(|stop| orders.get(stop)?.node_outcome(node)).any(is_successful)
    });
    withheld
}

/// The orders to deliver to nodes.
#[derive(Debug, Default)]
pub(super) struct DeliveryIndex {
    /// For each node: stops and revocations first, then in the order they were signed.
    pub(super) waiting: BTreeMap<NodeId, Vec<Arc<PendingOrder>>>,
    /// Decisions about cloned identities (another instance is kept, or none), for instances that have not received them
    /// yet.
    pub(super) decisions: BTreeMap<NodeId, Arc<PendingOrder>>,
}

pub(super) fn build_delivery_index(
    orders: &OrderBook,
    is_keep_in_force: impl Fn(&NodeId, &StartId) -> bool,
    started_at: UnixTime,
    now: UnixTime,
) -> DeliveryIndex {
    let mut entries: Vec<&TrackedOrder> = orders
        .all()
        .filter(|entry| {
            entry.row.signed_at.is_some()
                && entry.involves_executor(Actor::Node)
                && !entry.is_unstarted_wave()
                && !entry.is_started_by_nodes()
        })
        .collect();
    entries.sort_by_key(|entry| {
        let is_urgent = entry.kind() == OrderKind::ExecStop || entry.body.is_revocation();
        (!is_urgent, entry.row.signed_at, entry.row.sequence, entry.row.at)
    });
    let mut index = DeliveryIndex::default();
    for entry in entries {
        let nodes: Vec<&NodeId> = entry
            .head
            .nodes
            .iter()
            .filter(|node| entry.waits_for_node(node, now) && !entry.withholds_from(node))
            .collect();
        let effect = entry.body.effect();
        // A keep that is not yet or no longer in force would stop the machine that is the node.
        if let (Effect::Keeps(Some(start)), Some(node)) = (effect, entry.single_target_node())
            && !is_keep_in_force(node, start)
        {
            continue;
        }
        // A decision that the controller could not carry out, or whose signer left, does not block the node's other
        // orders.
        let decides = effect.resolves_clone()
            && entry.row.worker.as_ref().is_some_and(is_successful)
            && !entry.is_expired(now)
            && !entry.is_stopped_or_refused();
        if nodes.is_empty() && !decides {
            continue;
        }
        // Only an agent that knows schedules can read a run.
        let kind = if entry.head.schedule().is_some() { OrderKind::Schedule } else { entry.kind() };
        let mut order = PendingOrder::new(entry.id, kind, entry.not_after(), to_signed_order(entry));
        order.splits = decides && effect.removes_identity();
        if decides && !order.splits {
            order.not_before = revocation_deadline(orders, entry, started_at);
        }
        order.is_revocation = entry.body.is_revocation();
        let order = Arc::new(order);
        if let Some(node) = entry.single_target_node().filter(|_| decides) {
            index.decisions.insert(node.clone(), Arc::clone(&order));
        }
        for node in nodes {
            index.waiting.entry(node.clone()).or_default().push(Arc::clone(&order));
        }
    }
    index
}

/// Returns the time before which a keep must not take effect.
///
/// It cuts off a machine that may keep its SSH keys, so earlier revocations get two minutes in which this controller runs.
/// Only time ends the wait, because one instance's report says nothing about the other.
fn revocation_deadline(orders: &OrderBook, decision: &TrackedOrder, started_at: UnixTime) -> Option<UnixTime> {
    let has_taken_effect = decision.row.controller.is_some() || decision.row.nodes.iter().any(is_successful);
    let node = decision.single_target_node().filter(|_| !has_taken_effect)?;
    let revocations = orders.all().filter(|order| order.is_dated_revocation() && order.applies_to_node(node));
    let earlier = revocations.filter_map(|order| order.row.signed_at).filter(|at| Some(*at) <= decision.row.signed_at);
    Some(earlier.max()?.max(started_at).plus(HEARTBEAT_FRESH))
}
