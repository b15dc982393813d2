//! The audit log folded into acts, in memory. It is built bit by bit after a start, and a search adds what is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lucia_people::api::acts::{Act, ActOnNode};
use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::order_state::{DraftState, NodeStage};
use lucia_people::api::scripts::ScriptName;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::OrderId;

/// The entries that make up an order's act. Discarding or canceling it is an act of its own.
const STEPS_OF_AN_ORDER: [AuditAction; 5] = [
    AuditAction::DraftAdded,
    AuditAction::OrderSigned,
    AuditAction::OrderGiven,
    AuditAction::OrderSettled,
    AuditAction::JobEnded,
];

#[derive(Default)]
pub(in crate::parts) struct ActIndex {
    /// By the number of their first entry.
    pub(in crate::parts) acts: Vec<IndexedAct>,
    /// The number of the last entry that it has.
    pub(in crate::parts) last_sequence: u64,
    /// The names under which each script was saved, each with the number of that entry.
    script_names: BTreeMap<Digest, Vec<(u64, ScriptName)>>,
    places: BTreeMap<OrderId, usize>,
    /// Most acts differ only in their time and nodes, so they share the rest. The key is its JSON.
    shared: BTreeMap<String, Arc<Act>>,
    node_ids: BTreeSet<Arc<NodeId>>,
}

/// What the log says about one act.
pub(in crate::parts) struct IndexedAct {
    pub(in crate::parts) sequence: u64,
    pub(in crate::parts) last_sequence: u64,
    pub(in crate::parts) at: UnixTime,
    /// The act without its number, time, order and nodes.
    pub(super) common: Arc<Act>,
    pub(in crate::parts) order_id: Option<OrderId>,
    /// Present if the act is the order itself.
    pub(in crate::parts) order: Option<Box<IndexedOrder>>,
    /// Oldest first. A node's last report counts.
    reports: Vec<(Arc<NodeId>, Option<NodeStage>, Option<u8>)>,
}

#[derive(Default)]
pub(in crate::parts) struct IndexedOrder {
    /// How many nodes must report. Entries of version 0.4 do not say.
    node_count: Option<usize>,
    jobs_ended: usize,
    is_discarded: bool,
    /// The log does not say whether a stopped job had started.
    has_stopped_job: bool,
    pub(in crate::parts) script_sha256: Option<Digest>,
}

impl IndexedOrder {
    /// Whether the log has all that the stored order could say about its nodes and their results.
    pub(in crate::parts) fn is_complete(&self) -> bool {
        self.jobs_ended > 0 && self.node_count == Some(self.jobs_ended) && !self.has_stopped_job
    }
}

fn describe(entry: &AuditEntry) -> Act {
    Act {
        sequence: 0,
        at: UnixTime::EPOCH,
        actor: entry.actor.clone(),
        signers: Vec::new(),
        from: entry.from,
        via: entry.via,
        action: entry.action,
        order_id: None,
        is_stored: false,
        kind: None,
        about: entry.describe_subject().and_then(|words| Label::from_str_lossy(&words)),
        token: entry.token.clone(),
        state: Some(if entry.refused.is_some() { DraftState::Refused } else { DraftState::Done }),
        refused: entry.refused,
        nodes: Vec::new(),
        script: None,
        script_name: None,
    }
}

fn share(shared: &mut BTreeMap<String, Arc<Act>>, act: Act) -> Arc<Act> {
    Arc::clone(shared.entry(serde_json::to_string(&act).unwrap_or_default()).or_insert_with(|| Arc::new(act)))
}

fn reported_stage(entry: &AuditEntry) -> NodeStage {
    let Some(job) = entry.job else { return NodeStage::from_answer(entry.order_refused) };
    let summary = JobSummary::new(job.end, entry.at);
    NodeStage::from_job_end(&JobSummary { exit_code: job.exit_code, started_at: Some(entry.at), ..summary })
}

impl ActIndex {
    /// Returns the name that a script had when it was ordered, or else the first that it got.
    pub(in crate::parts) fn script_name(&self, order: &OrderId, sha256: &Digest) -> Option<ScriptName> {
        let (names, ordered) = (self.script_names.get(sha256)?, self.acts.get(*self.places.get(order)?)?.sequence);
        names.iter().rfind(|(saved, _)| *saved < ordered).or_else(|| names.first()).map(|(_, name)| name.clone())
    }

    pub(super) fn add(&mut self, entry: &AuditEntry) {
        self.last_sequence = entry.sequence;
        let succeeded = |action| entry.action == action && entry.refused.is_none();
        if let Some(script) = entry.script.as_ref().filter(|_| succeeded(AuditAction::ScriptSaved)) {
            self.script_names.entry(script.sha256).or_default().push((entry.sequence, script.name.clone()));
        }
        let discarded = entry.order_id.filter(|_| succeeded(AuditAction::DraftDropped));
        if let Some(order) = discarded.and_then(|id| self.acts.get_mut(*self.places.get(&id)?)?.order.as_mut()) {
            order.is_discarded = true;
        }
        let order_id = entry.order_id.filter(|_| STEPS_OF_AN_ORDER.into_iter().any(succeeded));
        let next = self.acts.len();
        let place = order_id.map_or(next, |id| *self.places.entry(id).or_insert(next));
        if place == next {
            let action = order_id.map_or(entry.action, |_| AuditAction::DraftAdded);
            self.acts.push(IndexedAct {
                sequence: entry.sequence,
                last_sequence: entry.sequence,
                at: entry.at,
                common: share(&mut self.shared, Act { action, ..describe(entry) }),
                order_id: entry.order_id,
                order: order_id.map(|_| Box::default()),
                reports: Vec::new(),
            });
        }
        let acting = if let AuditActor::Node(id) = &entry.actor { Some(id) } else { None };
        let node = entry.node.as_ref().or(acting).map(|id| {
            let known = self.node_ids.get(id).cloned().unwrap_or_else(|| Arc::new(id.clone()));
            self.node_ids.insert(Arc::clone(&known));
            known
        });
        let Some(act) = self.acts.get_mut(place) else { return };
        act.last_sequence = entry.sequence;
        let stage = order_id.map(|_| reported_stage(entry));
        act.reports.extend(node.map(|node| (node, stage, entry.job.and_then(|job| job.exit_code))));
        let Some(order) = &mut act.order else { return };
        if let Some(job) = entry.job {
            (order.jobs_ended, order.script_sha256) = (order.jobs_ended + 1, job.script_sha256);
            order.has_stopped_job |= stage == Some(NodeStage::Stopped);
        }
        if matches!(entry.action, AuditAction::OrderSigned | AuditAction::OrderGiven) {
            let mut common = Act::clone(&act.common);
            if common.actor == entry.actor {
                // A later wave's first entry is `order-given`, which has no address.
                (common.from, common.via) = (common.from.or(entry.from), common.via.or(entry.via));
            } else if !common.signers.contains(&entry.actor) {
                common.signers.push(entry.actor.clone());
            }
            if entry.action == AuditAction::OrderGiven {
                common.action = entry.action;
            }
            if let Some(given) = &entry.order {
                (common.kind, common.about) = (Some(given.kind), given.about.clone());
                order.node_count = Some(given.node_count as usize);
            }
            act.common = share(&mut self.shared, common);
        }
    }
}

impl IndexedAct {
    pub(super) fn node_ids(&self) -> impl Iterator<Item = &NodeId> {
        self.reports.iter().map(|(id, ..)| &**id)
    }

    /// Returns the act as far as the log knows it, without the nodes' names. That is all that is left of an order which
    /// is no longer stored, so a node that has not reported on it never will.
    pub(in crate::parts) fn to_act(&self) -> Act {
        let last: BTreeMap<_, _> = self.reports.iter().map(|(id, stage, code)| (id, (*stage, *code))).collect();
        let node = |(id, (stage, exit_code)): (&Arc<NodeId>, (Option<NodeStage>, _))| ActOnNode {
            node_id: NodeId::clone(id),
            hostname: None,
            stage: stage.map(|stage| if stage.is_finished() { stage } else { NodeStage::Lost }),
            exit_code,
        };
        let (sequence, at, order_id, nodes) =
            (self.sequence, self.at, self.order_id, last.into_iter().map(node).collect());
        let mut act = Act { sequence, at, order_id, nodes, ..Act::clone(&self.common) };
        let Some(order) = &self.order else { return act };
        let silent = order.node_count.filter(|count| *count > act.nodes.len()).map(|_| NodeStage::Lost);
        act.state = match NodeStage::order_state(act.nodes.iter().filter_map(|node| node.stage).chain(silent)) {
            _ if act.nodes.is_empty() && order.is_discarded => Some(DraftState::Stopped),
            None if act.action == AuditAction::DraftAdded => Some(DraftState::Expired),
            state => state.filter(|_| !act.nodes.is_empty()),
        };
        act
    }
}
