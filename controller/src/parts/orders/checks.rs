//! Which checks are in force, and the state of each on the nodes that it covers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lucia_people::api::checks::{CheckOnNode, CheckStage};
use lucia_people::api::jobs::WaitReason;
use lucia_people::text::display::describe_order_refusal;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::orders::check_results::{CheckReason, CheckResults, CheckState};
use lucia_proto::orders::{Body, CheckPlan, OrderCode, OrderKind};
use lucia_proto::owners::checks::{CheckName, CheckVersion};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::register::{Register, RegisteredNode};

use super::progress::{TrackedOrder, is_final_outcome, is_successful};

const ADD_AGAIN: &str = "add the check again";

/// The orders of a check that is not removed.
pub(super) struct CheckOrders<'a> {
    pub(super) plan: &'a CheckPlan,
    version: CheckVersion,
    /// As many as it takes to name its nodes. They differ only in those.
    pub(super) orders: Vec<&'a TrackedOrder>,
}

/// Returns the checks that are not removed, by name. The later date wins, as on the worker and on nodes.
pub(super) fn current_checks<'a>(
    book: impl Iterator<Item = &'a TrackedOrder>,
) -> BTreeMap<&'a CheckName, CheckOrders<'a>> {
    let as_check =
        |entry: &'a TrackedOrder| if let Body::Check(order) = &entry.body { Some((entry, order)) } else { None };
    let given = book.filter(|entry| entry.row.signed_at.is_some() && !entry.is_refused_by_worker());
    let mut changes = Vec::from_iter(given.filter_map(as_check));
    changes.sort_by_key(|(entry, order)| (entry.head.issued_at, order.plan.is_none(), entry.id));
    let mut current = BTreeMap::<_, CheckOrders<'_>>::new();
    for (entry, order) in changes {
        let version = CheckVersion::of(entry.head.body_sha256, entry.head.issued_at);
        match (&order.plan, current.get_mut(&order.name)) {
            (Some(_), Some(known)) if known.version == version => known.orders.push(entry),
            (Some(plan), _) => drop(current.insert(&order.name, CheckOrders { plan, version, orders: vec![entry] })),
            (None, _) => drop(current.remove(&order.name)),
        }
    }
    current
}

fn has_labels(node: &RegisteredNode, wanted: &Labels) -> bool {
    node.labels.as_ref().unwrap_or(Labels::NONE).includes(wanted)
}

impl CheckOrders<'_> {
    /// Returns the nodes that have its labels, and to which none of its orders goes yet.
    pub(super) fn unreached_nodes(&self, register: &Register) -> Vec<NodeId> {
        let is_covered = |node: &&RegisteredNode| {
            node.is_managed() && self.plan.labels.as_ref().is_some_and(|it| has_labels(node, it))
        };
        let covered = register.members().filter(is_covered).map(RegisteredNode::id);
        covered.filter(|id| !self.orders.iter().any(|order| order.targets_node(id))).collect()
    }

    fn to_active(&self, name: &CheckName) -> Option<ActiveCheck> {
        let (first, mut refusals) = (self.orders.first()?, BTreeMap::new());
        // If two orders go to a node, it keeps the last and may refuse the other.
        for order in &self.orders {
            refusals.retain(|node, _| !order.targets_node(node));
            refusals.extend(explain_refusals(order));
        }
        Some(ActiveCheck {
            name: name.clone(),
            code: first.id.verification_code(),
            owner: first.head.owner.clone(),
            about: Label::from_str_lossy(&self.plan.probe.summary()),
            every_seconds: self.plan.every_seconds,
            labels: self.plan.labels.clone(),
            version: self.version.clone(),
            nodes: self.orders.iter().flat_map(|order| order.head.nodes.iter().cloned()).collect(),
            refusals,
            is_full: self.orders.iter().all(|order| order.head.nodes.len() >= ORDER_NODES_MAX),
        })
    }
}

/// Returns the nodes that will never take this order, each with the reason and the fix.
fn explain_refusals(order: &TrackedOrder) -> impl Iterator<Item = (NodeId, String)> {
    let ended = order.row.nodes.iter().filter(|outcome| is_final_outcome(outcome));
    let answers = BTreeMap::from_iter(ended.map(|outcome| (&outcome.node_id, outcome)));
    let stop = order.row.controller.as_ref();
    order.head.nodes.iter().filter_map(move |node| {
        let outcome = answers.get(node).copied().or(stop).filter(|outcome| !is_successful(outcome))?;
        let reason = match outcome.refused? {
            OrderCode::KindForbidden => {
                let kinds = Vec::from_iter(order.body.governing_kinds().map(OrderKind::as_str)).join(" ");
                format!(
                    "the node's policy forbids it. Run `lucia-node-agent policy allow {kinds}` there, and {ADD_AGAIN}"
                )
            }
            OrderCode::SecondOwnerNeeded => {
                format!("the node needs a second owner, who runs: luciactl sign {}", order.id.verification_code())
            }
            code => format!("{}; {ADD_AGAIN}", describe_order_refusal(code)),
        };
        Some((node.clone(), reason))
    })
}

/// A check in force, apart from the book, so that a node's diagnosis does not lock that.
#[derive(Debug)]
pub(in crate::parts) struct ActiveCheck {
    pub(in crate::parts) name: CheckName,
    pub(in crate::parts) code: VerificationCode,
    pub(in crate::parts) owner: OwnerId,
    pub(in crate::parts) about: Option<Label>,
    pub(in crate::parts) every_seconds: u32,
    pub(in crate::parts) labels: Option<Labels>,
    version: CheckVersion,
    /// Those that its orders go to.
    nodes: BTreeSet<NodeId>,
    refusals: BTreeMap<NodeId, String>,
    /// Whether its orders have no room for another node.
    is_full: bool,
}

pub(super) fn active_checks<'a>(book: impl Iterator<Item = &'a TrackedOrder>) -> Vec<Arc<ActiveCheck>> {
    current_checks(book).iter().filter_map(|(name, known)| known.to_active(name)).map(Arc::new).collect()
}

/// What a node's last heartbeat says about checks.
pub(super) struct NodeCheckReport<'a> {
    pub(super) id: NodeId,
    pub(super) node: &'a RegisteredNode,
    pub(super) obstacle: Option<WaitReason>,
    pub(super) results: CheckResults,
}

/// A check on one node, and what follows for its alert.
pub(super) struct JudgedCheck {
    pub(super) line: CheckOnNode,
    pub(super) is_finding: bool,
    pub(super) is_undecided: bool,
}

impl ActiveCheck {
    /// Returns `None` if it does not cover the node.
    pub(super) fn judge(
        &self,
        NodeCheckReport { id, node, obstacle, results }: &NodeCheckReport<'_>,
    ) -> Option<JudgedCheck> {
        if !node.is_managed()
            || !self.labels.as_ref().map_or_else(|| self.nodes.contains(id), |it| has_labels(node, it))
        {
            return None;
        }
        let line = |stage, state, reason| CheckOnNode { hostname: node.hostname.clone(), stage, state, reason };
        let (stage, reason) = match (obstacle, results.iter().find(|result| result.version == self.version)) {
            (Some(WaitReason::OldAgent), _) => {
                (CheckStage::Lacking, "the node's agent is too old; update it with luciactl agents update")
            }
            (Some(why), _) => (CheckStage::Offline, why.describe()),
            (None, Some(result)) => {
                let (line, is_finding) =
                    (line(CheckStage::Running, result.state, result.reason.clone()), result.is_finding());
                return Some(JudgedCheck { line, is_finding, is_undecided: result.is_new && !is_finding });
            }
            (None, None) => match self.refusals.get(id) {
                Some(reason) => (CheckStage::Lacking, reason.as_str()),
                None if self.is_full && !self.nodes.contains(id) => {
                    (CheckStage::Lacking, "too many nodes have joined since it was signed; add the check again")
                }
                None => {
                    (CheckStage::Starting, "no result yet: the node waits for the order, the worker or the first run")
                }
            },
        };
        let (line, is_finding) =
            (line(stage, CheckState::Unknown, CheckReason::from_str_lossy(reason)), stage == CheckStage::Lacking);
        Some(JudgedCheck { line, is_finding, is_undecided: !is_finding })
    }
}
