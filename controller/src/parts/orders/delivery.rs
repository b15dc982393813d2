//! The order traffic of heartbeats, in memory only: what each node receives next, and what it reported.
//!
//! A heartbeat only reads and updates this state, and never waits for the disk. The ticks in `dispatch` write its
//! reports out and load the files in.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::ids::{NodeId, StartId};
use lucia_proto::base::json;
use lucia_proto::base::limits::{
    ANSWER_MAX, FRESHNESS_PENDING_MAX, FRESHNESS_QUERY_INTERVAL, FRESHNESS_QUERY_LIFETIME, PENDING_ORDERS_LISTED_MAX,
};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::SupportedKinds;
use lucia_proto::orders::exchange::{NodeOutcome, OrdersReply, OrdersReport};
use lucia_proto::orders::{OrderCode, OrderId, OrderKind, SignedOrder};
use lucia_proto::owners::freshness::SignedFreshness;
use lucia_proto::pki::key::VerificationCode;

use super::progress::check_signers_authorized;
use crate::parts::fleet::{CallerKind, HeartbeatCaller};
use crate::parts::long_polls::LongPolls;
use crate::parts::people::Trust;

/// Minimum interval between recording two temporary refusals from one node, since each is a write.
const RETRIED_INTERVAL: Duration = Duration::from_secs(60);

/// A node that was woken and has sent no heartbeat for this long is woken again: the reply may have been lost.
const WAKE_AGAIN: Duration = Duration::from_secs(5);

/// How often removed nodes are forgotten.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Bytes of a reply without orders, including the JSON around them.
const REPLY_BASE: usize = 1024;

/// Returns whether a heartbeat's reply has room for all of this.
pub(super) fn fits_in_reply(orders: &OrdersReply) -> bool {
    json::to_string(orders).is_ok_and(|text| text.len() <= ANSWER_MAX - REPLY_BASE)
}

/// An owner's request for the worker time, as it stands in their file.
#[derive(Debug)]
pub(super) struct OwnerQuery {
    pub(super) nonce: Nonce,
    pub(super) written_at: Duration,
}

/// An order ready for delivery.
#[derive(Clone, Debug)]
pub(super) struct PendingOrder {
    pub(super) id: OrderId,
    kind: OrderKind,
    /// Until when it is held back, so that it does not overtake a revocation.
    pub(super) not_before: Option<UnixTime>,
    pub(super) not_after: Option<UnixTime>,
    pub(super) signed: SignedOrder,
    /// Whether it ends all instances of the identity. Each must receive it, whichever reports first.
    pub(super) splits: bool,
    /// Whether it only takes something away, so that a frozen node gets it too.
    pub(super) is_revocation: bool,
    bytes: usize,
}

impl PendingOrder {
    pub(super) fn new(id: OrderId, kind: OrderKind, not_after: Option<UnixTime>, signed: SignedOrder) -> Self {
        let bytes = signed.to_bytes().map_or(usize::MAX, |bytes| bytes.len());
        Self { id, kind, not_before: None, not_after, signed, splits: false, is_revocation: false, bytes }
    }

    fn is_delayed(&self, now: UnixTime) -> bool {
        self.not_before.is_some_and(|first| now < first)
    }

    fn is_expired(&self, now: UnixTime) -> bool {
        self.not_after.is_some_and(|last| last < now)
    }
}

/// An unanswered question from one instance of a node. Only its age or a later question from the same instance ends it,
/// because a caller that asks nothing or something else may be another instance.
#[derive(Clone, Debug)]
struct FreshnessQuery {
    instance: Option<StartId>,
    nonce: Nonce,
    at: Duration,
    is_written: bool,
    takes_labels: bool,
}

/// The worker's answer to a question, and when it arrived.
#[derive(Clone, Debug)]
struct FreshnessReply {
    nonce: Nonce,
    at: Duration,
    answer: SignedFreshness,
}

/// A node's report on an order, waiting to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OutcomeNote {
    pub(super) node: NodeId,
    pub(super) outcome: NodeOutcome,
    pub(super) at: UnixTime,
}

/// Scripts that a node gets only after it has taken one of these stops.
pub(super) type WithheldScripts = BTreeMap<(NodeId, OrderId), Vec<OrderId>>;

/// An order, and how many of its waves have started.
pub(super) type WaveKey = (OrderId, usize);

/// A request for a heartbeat. Heartbeats are dated in whole seconds, which cannot tell whether one came after a wave.
#[derive(Debug)]
struct Probe {
    wave: WaveKey,
    is_answered: bool,
}

/// How much room each takes in a reply.
#[derive(Clone, Copy, Debug, Default)]
struct TrustBytes {
    bundle: usize,
    roster: usize,
}

#[derive(Debug, Default)]
pub(super) struct DeliveryState {
    trust: Option<Trust>,
    trust_bytes: TrustBytes,
    /// For each node: stops and revocations first, then in the order they were signed.
    waiting: BTreeMap<NodeId, Vec<Arc<PendingOrder>>>,
    /// Decisions about cloned identities (another instance is kept, or none), for instances that have not received them
    /// yet.
    decisions: BTreeMap<NodeId, Arc<PendingOrder>>,
    /// For views: the keep, split or removal of each node that has not taken effect yet.
    pub(super) pending_decisions: BTreeMap<NodeId, OrderId>,
    /// When the worker last recorded a change to a schedule or a check.
    pub(super) schedules_changed_at: Option<UnixTime>,
    /// Orders replaced by a later one with the same subject, which the node may already have carried out.
    overtaken: BTreeSet<(NodeId, OrderId)>,
    reported: Vec<OutcomeNote>,
    /// The last temporary refusal and its time since boot. A repeat is ignored, and a different one is written at most
    /// once a minute.
    retried: BTreeMap<(NodeId, OrderId), (OrderCode, Duration)>,
    /// One per instance of an identity, a few at most. The worker gets one at a time.
    queries: BTreeMap<NodeId, Vec<FreshnessQuery>>,
    /// When a node's question was last written. Each is a write, whichever instance asks.
    written: BTreeMap<NodeId, Duration>,
    /// Nodes with a question that was answered or has expired.
    withdrawn: Vec<NodeId>,
    answers: BTreeMap<NodeId, Vec<FreshnessReply>>,
    /// When an answer was last delivered, to explain why a node takes no orders.
    delivered_at: BTreeMap<NodeId, UnixTime>,
    /// Orders that a node cannot check yet. They go to the back until a reply brings it something to check them with.
    deferred: BTreeMap<NodeId, BTreeSet<OrderId>>,
    /// Nodes with news since their last heartbeat, and the time since boot from which they may be woken.
    wakes: BTreeMap<NodeId, Duration>,
    /// Nodes whose last reply had no room for their order.
    crowded: BTreeSet<NodeId>,
    withheld: WithheldScripts,
    /// The nodes whose heartbeat a wave waits for.
    probes: BTreeMap<NodeId, Probe>,
    /// The order that each node with a queue got last.
    sent: BTreeMap<NodeId, OrderId>,
    /// As time since boot.
    next_sweep: Duration,
    long_polls: Arc<LongPolls>,
}

impl DeliveryState {
    pub(super) fn new(long_polls: Arc<LongPolls>) -> Self {
        Self { long_polls, ..Self::default() }
    }

    /// Only news wakes a node, so an order that it cannot take causes no loop.
    fn wake_if_orders_waiting(&mut self, node: &NodeId) {
        if self.waiting.contains_key(node) {
            self.wakes.insert(node.clone(), Duration::ZERO);
            self.long_polls.wake_in_turn(node);
        }
    }

    /// Wakes the node once for this wave.
    pub(super) fn probe(&mut self, node: &NodeId, wave: WaveKey) {
        if self.probes.get(node).is_none_or(|probe| probe.wave != wave) {
            self.probes.insert(node.clone(), Probe { wave, is_answered: false });
            self.wakes.insert(node.clone(), Duration::ZERO);
            self.long_polls.wake_in_turn(node);
        }
    }

    /// Notes a heartbeat, and returns whether a wave was waiting for it.
    pub(super) fn answer_probe(&mut self, node: &NodeId) -> bool {
        self.probes.get_mut(node).is_some_and(|probe| !std::mem::replace(&mut probe.is_answered, true))
    }

    pub(super) fn has_answered_probe(&self, node: &NodeId, wave: WaveKey) -> bool {
        self.probes.get(node).is_some_and(|probe| probe.wave == wave && probe.is_answered)
    }

    pub(super) fn retain_probes(&mut self, is_waiting: impl Fn(&OrderId) -> bool) {
        self.probes.retain(|_, probe| is_waiting(&probe.wave.0));
    }

    /// Whether to tell the node now to send a heartbeat.
    pub(super) fn take_heartbeat_prompt(
        &mut self,
        node: &NodeId,
        supported_kinds: SupportedKinds,
        now: UnixTime,
        since_boot: Duration,
    ) -> bool {
        let is_due = self.wakes.get(node).is_some_and(|from| *from <= since_boot)
            && (self.probes.get(node).is_some_and(|probe| !probe.is_answered)
                || self.next_deliverable_order(node, CallerKind::Sole, supported_kinds, now).is_some());
        if is_due {
            self.wakes.insert(node.clone(), since_boot.saturating_add(WAKE_AGAIN));
        }
        is_due
    }

    /// The node has this order, whether or not a heartbeat has said so yet.
    pub(super) fn mark_delivered(&mut self, node: &NodeId, order: OrderId) {
        if let Some(orders) = self.waiting.get_mut(node) {
            orders.retain(|waiting| waiting.id != order);
        }
    }

    /// Sets the bundle and roster that nodes receive.
    pub(super) fn set_trust(&mut self, trust: Option<Trust>) {
        let bytes = |text: Result<String, json::JsonError>| text.map_or(usize::MAX, |text| text.len());
        self.trust_bytes = trust.as_ref().map_or_else(TrustBytes::default, |trust| {
            let roster = trust.roster.as_ref().map_or(0, |roster| bytes(json::to_string(roster.signed())));
            TrustBytes { bundle: bytes(json::to_string(trust.bundle.signed())), roster }
        });
        self.trust = trust;
        let nodes: Vec<NodeId> = self.waiting.keys().cloned().collect();
        nodes.iter().for_each(|node| self.wake_if_orders_waiting(node));
    }

    pub(super) fn set_trust_if_changed(&mut self, trust: Option<Trust>) {
        let is_same = match (&self.trust, &trust) {
            (Some(current), Some(trust)) => current.ptr_eq(trust),
            (current, trust) => current.is_none() && trust.is_none(),
        };
        if !is_same {
            self.set_trust(trust);
        }
    }

    /// Sets the waiting orders, oldest first for each node, and the decisions about cloned identities.
    pub(super) fn set_pending_orders(
        &mut self,
        waiting: BTreeMap<NodeId, Vec<Arc<PendingOrder>>>,
        clone_decisions: BTreeMap<NodeId, Arc<PendingOrder>>,
    ) {
        let waits = |(node, order_id): &(NodeId, OrderId)| {
            waiting.get(node).is_some_and(|orders| orders.iter().any(|order| order.id == *order_id))
        };
        self.retried.retain(|key, _| waits(key));
        self.deferred.retain(|node, orders| {
            orders.retain(|order| waits(&(node.clone(), *order)));
            !orders.is_empty()
        });
        self.wakes.retain(|node, _| waiting.contains_key(node) || self.probes.contains_key(node));
        self.sent.retain(|node, _| waiting.contains_key(node));
        self.crowded.retain(|node| waiting.contains_key(node));
        let before = std::mem::replace(&mut self.waiting, waiting);
        self.decisions = clone_decisions;
        // An order with a reported but unwritten outcome no longer waits.
        for reported in
            self.reported.iter().filter(|reported| !reported.outcome.refused.is_some_and(OrderCode::is_retryable))
        {
            if let Some(orders) = self.waiting.get_mut(&reported.node) {
                orders.retain(|order| order.id != reported.outcome.order_id);
            }
        }
        let has_news = |(node, orders): &(&NodeId, &Vec<Arc<PendingOrder>>)| {
            let known: BTreeSet<OrderId> = before.get(*node).into_iter().flatten().map(|order| order.id).collect();
            orders.iter().any(|order| !known.contains(&order.id))
        };
        let nodes: Vec<NodeId> = self.waiting.iter().filter(has_news).map(|(node, _)| node.clone()).collect();
        nodes.iter().for_each(|node| self.wake_if_orders_waiting(node));
    }

    pub(super) fn set_withheld_scripts(&mut self, withheld: WithheldScripts) {
        let before = std::mem::replace(&mut self.withheld, withheld);
        for key in before.keys() {
            if !self.withheld.contains_key(key) {
                self.wake_if_orders_waiting(&key.0);
            }
        }
    }

    /// Whether this script is withheld from the node and none of its stops is still on the way there.
    pub(super) fn is_script_permanently_withheld(&self, node: &NodeId, script: OrderId, now: UnixTime) -> bool {
        let mut waiting = self.waiting.get(node).into_iter().flatten().filter(|order| !order.is_expired(now));
        self.withheld.get(&(node.clone(), script)).is_some_and(|stops| !waiting.any(|order| stops.contains(&order.id)))
    }

    /// Sets the replaced orders for which a node's report of success is still accepted.
    pub(super) fn set_superseded_orders(&mut self, superseded: BTreeSet<(NodeId, OrderId)>) {
        self.overtaken = superseded;
    }

    /// Records a node's report and builds the reply.
    pub(super) fn on_heartbeat(
        &mut self,
        node: &NodeId,
        report: &OrdersReport,
        caller: &HeartbeatCaller,
        now: UnixTime,
        since_boot: Duration,
    ) -> OrdersReply {
        if caller.kind != CallerKind::Refused {
            self.wakes.remove(node);
            self.long_polls.end_turn(node);
            report.outcomes.iter().for_each(|outcome| self.record_outcome(node, outcome, now, since_boot));
            report.freshness.iter().for_each(|nonce| self.record_freshness_query(node, caller, nonce, since_boot));
        }
        let reply = self.build_reply(node, report, caller, now);
        if reply.freshness.is_some() && caller.kind != CallerKind::Refused {
            self.delivered_at.insert(node.clone(), now);
        }
        reply
    }

    /// Returns when this node last received a worker time, since the start.
    pub(super) fn freshness_delivered_at(&self, node: &NodeId) -> Option<UnixTime> {
        self.delivered_at.get(node).copied()
    }

    fn record_outcome(&mut self, node: &NodeId, outcome: &NodeOutcome, now: UnixTime, since_boot: Duration) {
        let done = outcome.refused.is_none_or(OrderCode::is_duplicate_delivery);
        if done && self.overtaken.remove(&(node.clone(), outcome.order_id)) {
            self.reported.push(OutcomeNote { node: node.clone(), outcome: outcome.clone(), at: now });
            return;
        }
        let Some(orders) = self.waiting.get_mut(node) else { return };
        if !orders.iter().any(|order| order.id == outcome.order_id && !order.is_delayed(now)) {
            return;
        }
        if done {
            self.withheld.retain(|(from, _), stops| from != node || !stops.contains(&outcome.order_id));
        }
        match outcome.refused.filter(|code| code.is_retryable()) {
            Some(code) => {
                self.deferred.entry(node.clone()).or_default().insert(outcome.order_id);
                let key = (node.clone(), outcome.order_id);
                let is_early = |at: Duration| since_boot < at.saturating_add(RETRIED_INTERVAL);
                if self.retried.get(&key).is_some_and(|(last, at)| *last == code || is_early(*at)) {
                    return;
                }
                self.retried.insert(key, (code, since_boot));
            }
            None => orders.retain(|order| order.id != outcome.order_id),
        }
        self.reported.push(OutcomeNote { node: node.clone(), outcome: outcome.clone(), at: now });
    }

    fn record_freshness_query(&mut self, node: &NodeId, caller: &HeartbeatCaller, nonce: &Nonce, since_boot: Duration) {
        if self.find_freshness_answer(node, nonce).is_some() {
            return;
        }
        let (instance, takes_labels) = (caller.querying_start.as_ref(), caller.takes_labels);
        let query = FreshnessQuery {
            instance: instance.cloned(),
            nonce: nonce.clone(),
            at: since_boot,
            is_written: false,
            takes_labels,
        };
        let open_queries = self.queries.entry(node.clone()).or_default();
        let has_room = open_queries.len() < FRESHNESS_PENDING_MAX;
        match open_queries.iter_mut().find(|open_queries| open_queries.instance.as_ref() == instance) {
            Some(open_queries)
                if open_queries.nonce != *nonce
                    && since_boot >= open_queries.at.saturating_add(FRESHNESS_QUERY_INTERVAL) =>
            {
                *open_queries = query;
            }
            // The same question, or another one too soon.
            Some(_) => {}
            None if has_room => open_queries.push(query),
            // An instance beyond the limit asks again with each heartbeat, until another one has its answer.
            None => {}
        }
    }

    fn find_freshness_answer(&self, node: &NodeId, nonce: &Nonce) -> Option<&SignedFreshness> {
        self.answers.get(node)?.iter().find(|stored| stored.nonce == *nonce).map(|stored| &stored.answer)
    }

    /// What the rest is verified with comes first. Whatever does not fit goes with the next heartbeat.
    fn build_reply(
        &mut self,
        node: &NodeId,
        report: &OrdersReport,
        caller: &HeartbeatCaller,
        now: UnixTime,
    ) -> OrdersReply {
        let mut room = ANSWER_MAX - REPLY_BASE;
        let mut fits = |bytes: usize| {
            let fits = bytes <= room;
            room -= if fits { bytes } else { 0 };
            fits
        };
        let mut reply = OrdersReply::default();
        if let Some(trust) = &self.trust {
            if trust.bundle.bundle().version > report.bundle_version && fits(self.trust_bytes.bundle) {
                reply.bundle = Some(trust.bundle.signed().clone());
            }
            if let Some(roster) = &trust.roster
                && roster.version() > report.roster_version
                && fits(self.trust_bytes.roster)
            {
                reply.roster =
                    Some(roster.signed().with_rules(roster.signed().rules().filter(|_| caller.takes_rules).cloned()));
            }
        }
        let answer = report.freshness.as_ref().and_then(|nonce| self.find_freshness_answer(node, nonce));
        if let Some(answer) = answer
            && json::to_string(answer).is_ok_and(|text| fits(text.len()))
        {
            reply.freshness = Some(answer.clone());
        }
        if !reply.is_empty() {
            self.deferred.remove(node);
        }
        let Some(order) = self.next_deliverable_order(node, caller.kind, caller.supported_kinds, now) else {
            return reply;
        };
        if fits(order.bytes) {
            let id = order.id;
            reply.order = Some(Box::new(order.signed.clone()));
            self.crowded.remove(node);
            // The next one follows at once, but only for as long as the node makes progress.
            let has_more = self.waiting.get(node).is_some_and(|orders| orders.len() > 1);
            if has_more && self.sent.insert(node.clone(), id) != Some(id) {
                self.wake_if_orders_waiting(node);
            }
        } else if self.crowded.insert(node.clone()) {
            self.wake_if_orders_waiting(node);
        }
        reply
    }

    /// Whether it may be delivered: it has not expired and its signers may still give orders. A signer may have left
    /// since the last tick.
    fn is_deliverable(&self, order: &PendingOrder, now: UnixTime) -> bool {
        let roster = self.trust.as_ref().and_then(|trust| trust.roster.as_ref());
        !order.is_expired(now)
            && roster.is_some_and(|roster| check_signers_authorized(&order.signed.signatures, roster).is_ok())
    }

    /// An order of a kind that the agent does not support waits for an update, without blocking later ones.
    fn next_deliverable_order(
        &self,
        node: &NodeId,
        caller_kind: CallerKind,
        supported_kinds: SupportedKinds,
        now: UnixTime,
    ) -> Option<&PendingOrder> {
        let is_due = |order: &&Arc<PendingOrder>| {
            supported_kinds.contains(order.kind)
                && self.is_deliverable(order, now)
                && !order.is_delayed(now)
                && !self.withheld.contains_key(&(node.clone(), order.id))
        };
        let mut waiting = self.waiting.get(node).into_iter().flatten().filter(is_due);
        let decision =
            self.decisions.get(node).filter(|order| self.is_deliverable(order, now) && !order.is_delayed(now));
        let split = decision.filter(|order| order.splits);
        let is_ready = |order: &&Arc<PendingOrder>| self.deferred.get(node).is_none_or(|ids| !ids.contains(&order.id));
        let order = match caller_kind {
            CallerKind::Sole => split.or_else(|| waiting.clone().find(is_ready)).or_else(|| waiting.next()),
            // A keep ends its freeze, so one that still waits is about an earlier freeze.
            CallerKind::Frozen => split.or_else(|| waiting.find(|order| order.splits || order.is_revocation)),
            // Revocations first, because a split stops an agent of version 0.4 without ending its SSH keys.
            CallerKind::Removed => (waiting.clone().find(|order| order.is_revocation))
                .or(split)
                .or_else(|| waiting.find(|order| order.kind == OrderKind::RemoveIdentity)),
            CallerKind::Refused => decision,
        };
        order.map(AsRef::as_ref)
    }

    pub(super) fn pending_order_codes(&self, node: &NodeId, now: UnixTime) -> Vec<VerificationCode> {
        let waiting = self.waiting.get(node).into_iter().flatten().filter(|order| self.is_deliverable(order, now));
        waiting.map(|order| order.id.verification_code()).take(PENDING_ORDERS_LISTED_MAX).collect()
    }

    pub(super) fn take_outcomes(&mut self) -> Vec<OutcomeNote> {
        std::mem::take(&mut self.reported)
    }

    /// Requeues outcomes that could not be written.
    pub(super) fn requeue_outcomes(&mut self, outcomes: Vec<OutcomeNote>) {
        self.reported.splice(0..0, outcomes);
    }

    /// Returns at most `limit` questions to write now, oldest first: one per node, and none for a node with an
    /// unanswered one.
    pub(super) fn unwritten_freshness_queries(&self, limit: usize, since_boot: Duration) -> Vec<(NodeId, Nonce)> {
        let is_early = |node: &NodeId| {
            // An owner waits for this node, as when `join` has just restarted its agent.
            let written = self.written.get(node).filter(|_| !self.waiting.contains_key(node));
            written.is_some_and(|at| since_boot < at.saturating_add(FRESHNESS_QUERY_INTERVAL))
        };
        let next = |(node, open_queries): (&NodeId, &Vec<FreshnessQuery>)| {
            let is_free = !open_queries.iter().any(|query| query.is_written) && !is_early(node);
            let oldest = open_queries.iter().filter(|_| is_free).min_by_key(|query| query.at)?;
            Some((oldest.at, node.clone(), oldest.nonce.clone()))
        };
        let mut open: Vec<_> = self.queries.iter().filter_map(next).collect();
        // An owner may be watching a node that has an order waiting.
        open.sort_by_key(|(at, node, _)| (!self.waiting.contains_key(node), *at));
        open.into_iter().take(limit).map(|(_, node, nonce)| (node, nonce)).collect()
    }

    pub(super) fn query_takes_labels(&self, node: &NodeId, nonce: &Nonce) -> bool {
        self.queries.get(node).into_iter().flatten().any(|query| query.nonce == *nonce && query.takes_labels)
    }

    pub(super) fn mark_query_written(&mut self, node: &NodeId, nonce: &Nonce, since_boot: Duration) {
        let open_queries = self.queries.get_mut(node).into_iter().flatten();
        open_queries.filter(|query| query.nonce == *nonce).for_each(|query| query.is_written = true);
        self.written.insert(node.clone(), since_boot);
    }

    pub(super) fn take_nodes_with_withdrawn_query(&mut self) -> Vec<NodeId> {
        let mut withdrawn = std::mem::take(&mut self.withdrawn);
        // Another question overwrites the same file instead.
        withdrawn.retain(|node| !self.queries.contains_key(node));
        withdrawn
    }

    pub(super) fn unanswered_freshness_queries(&self) -> Vec<(NodeId, Nonce)> {
        let of = |(node, open_queries): (&NodeId, &Vec<FreshnessQuery>)| {
            let written = open_queries.iter().find(|query| query.is_written)?;
            Some((node.clone(), written.nonce.clone()))
        };
        self.queries.iter().filter_map(of).collect()
    }

    pub(super) fn record_freshness_answer(
        &mut self,
        node: NodeId,
        nonce: Nonce,
        answer: SignedFreshness,
        since_boot: Duration,
    ) {
        self.withdrawn.push(node.clone());
        self.remove_matching_queries(&node, |query| query.nonce == nonce);
        self.wake_if_orders_waiting(&node);
        let stored = self.answers.entry(node).or_default();
        stored.push(FreshnessReply { nonce, at: since_boot, answer });
        if stored.len() > FRESHNESS_PENDING_MAX {
            stored.remove(0);
        }
    }

    /// Forgets a node's matching questions. Returns whether there were any.
    fn remove_matching_queries(&mut self, node: &NodeId, should_remove: impl Fn(&FreshnessQuery) -> bool) -> bool {
        let Some(open_queries) = self.queries.get_mut(node) else { return false };
        let before = open_queries.len();
        open_queries.retain(|query| !should_remove(query));
        let ended = open_queries.len() < before;
        if open_queries.is_empty() {
            self.queries.remove(node);
        }
        ended
    }

    /// Forgets removed nodes, and questions and answers older than the time for which a node repeats a question.
    pub(super) fn prune_stale_state(&mut self, since_boot: Duration, node_exists: impl Fn(&NodeId) -> bool) {
        let is_expired = |at: Duration| since_boot >= at.saturating_add(FRESHNESS_QUERY_LIFETIME);
        let nodes: Vec<NodeId> = self.queries.keys().cloned().collect();
        for node in nodes {
            let is_gone = !node_exists(&node);
            if self.remove_matching_queries(&node, |query| is_gone || is_expired(query.at)) {
                self.withdrawn.push(node);
            }
        }
        self.written.retain(|_, at| since_boot < at.saturating_add(FRESHNESS_QUERY_INTERVAL));
        self.answers.retain(|_, stored| {
            stored.retain(|answered| !is_expired(answered.at));
            !stored.is_empty()
        });
        // This looks up every node while heartbeats wait, and only frees a little memory.
        if since_boot >= self.next_sweep {
            self.next_sweep = since_boot.saturating_add(SWEEP_INTERVAL);
            self.delivered_at.retain(|node, _| node_exists(node));
        }
    }
}

#[cfg(test)]
mod tests;
