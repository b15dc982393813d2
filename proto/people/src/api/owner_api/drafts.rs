//! The state of orders: list entries and their display text.

use std::collections::BTreeMap;

use lucia_proto::files::owner_queue::Outcome;
use serde::{Deserialize, Serialize};

use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{DRAFT_OUTCOMES_PER_ANSWER_MAX, DRAFTS_PER_ANSWER_MAX, ORDER_NODES_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Actor, Draft, OrderId, OrderKind, OrderSignature};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::pki::key::VerificationCode;

use crate::api::order_state::{DraftState, NAMED_NODES_MAX, NodeStage};
use crate::api::wave_view::WaveView;
use crate::text::name_order::natural_sort_key;

/// How long after its date a state order may get its first signature. An older revocation could lose to a recent grant.
pub const STATE_DRAFT_LIFETIME: std::time::Duration = std::time::Duration::from_secs(15 * 60);

/// Describes an order to draft for the caller. The controller adds fleet, owner, time and nonce. The draft is unsigned.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DraftForm {
    /// The kind of order.
    pub kind: OrderKind,
    /// The nodes it is for.
    pub nodes: Vec<NodeId>,
    /// The order's body, as JSON.
    pub body: String,
    /// For `label`: the labels that the caller has seen. The draft is refused if it would undo a later change.
    pub seen_labels: Option<crate::api::labels::Labels>,
}

/// One order in a list. This summary is not signed: read the draft itself before signing.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DraftLine {
    /// The code to type to sign it.
    pub code: VerificationCode,
    /// The order's id.
    #[serde(rename = "intent")]
    pub order_id: OrderId,
    /// The kind of order.
    pub kind: OrderKind,
    /// A short summary made from its body; see
    /// [`summary`](lucia_proto::orders::Body::summary). Use it to tell orders apart, never to decide whether to sign.
    pub about: Option<Label>,
    /// The owner who issues it.
    pub owner: OwnerId,
    /// Who has signed so far.
    pub signers: Vec<OwnerId>,
    /// Its state.
    pub state: DraftState,
    /// Whether it may have been sent to a node or worker that has not reported back yet. It cannot be recalled then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub handed_out: bool,
    /// When it was submitted.
    pub at: UnixTime,
    /// Who submitted it: an owner, or the operator.
    pub drafted_by: Label,
    /// The schedule that it changes, or of which it is a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<ScheduleName>,
    /// Whether `outcomes` lacks the worker's, because nodes get the stop of a schedule or check without waiting for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_worker: bool,
    /// Its stage on each node that carries it out, once it is signed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<StageOnNode>,
    /// The reports of those that carried it out or refused it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outcomes: Vec<Outcome>,
    /// The nodes it names that were removed before they carried it out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gone: Vec<RemovedNode>,
    /// Its place in a rollout, if it is a wave.
    pub wave: Option<WaveView>,
}

/// An order's stage on one of its nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct StageOnNode {
    /// The node.
    pub node_id: NodeId,
    /// The stage.
    pub stage: NodeStage,
    /// Why a state that the node has accepted does not hold there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<lucia_proto::orders::status::StateProblem>,
}

/// A node that an order names and that has been removed.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "GoneNode"))]
#[serde(rename_all = "camelCase")]
pub struct RemovedNode {
    /// The node.
    pub node_id: NodeId,
    /// Its former name; absent once the event is no longer in the journal.
    pub hostname: Option<Hostname>,
    /// When it was removed; absent once the event is no longer in the journal.
    pub removed_at: Option<UnixTime>,
}

impl DraftLine {
    /// Returns its stage on a node; `None` unless it is signed and that node carries it out.
    #[must_use]
    pub fn stage_on(&self, node: &NodeId) -> Option<NodeStage> {
        self.stages.iter().find(|one| one.node_id == *node).map(|one| one.stage)
    }

    /// Describes the removed nodes as a clause: `web-1 was removed on 2026-11-30T20:00:00Z`. `None` if no node was
    /// removed.
    #[must_use]
    pub fn describe_removed_nodes(&self) -> Option<String> {
        let one = |node: &RemovedNode| {
            let name = node.hostname.as_ref().map_or_else(|| format!("node {}", node.node_id), ToString::to_string);
            match node.removed_at {
                Some(at) => format!("{name} was removed on {at}"),
                None => format!("{name} was removed"),
            }
        };
        let named: Vec<String> = self.gone.iter().take(NAMED_NODES_MAX).map(one).collect();
        let more = self.gone.len().saturating_sub(NAMED_NODES_MAX);
        match (named.is_empty(), more) {
            (true, _) => None,
            (false, 0) => Some(named.join(", ")),
            (false, more) => Some(format!("{}, and {more} more were removed", named.join(", "))),
        }
    }

    /// Describes the order's state in full sentences.
    #[must_use]
    pub fn describe(&self) -> String {
        match (self.state, self.describe_removed_nodes()) {
            (DraftState::NobodyLeft, Some(gone)) => format!("No nodes are left to carry it out: {gone}."),
            (DraftState::Done, Some(gone)) => format!("Done on all remaining nodes; {gone}."),
            (state, gone) => {
                let mut words = state.label().to_owned();
                if state == DraftState::Drafted {
                    words.push_str(", waiting for a signature");
                } else if state == DraftState::Signed {
                    words.push_str(", in progress");
                } else if state == DraftState::Replaced {
                    words.push_str(" by a later order");
                }
                if let Some(first) = words.get_mut(..1) {
                    first.make_ascii_uppercase();
                }
                let gone = gone.map(|gone| format!("; {gone}")).unwrap_or_default();
                format!("{words}{gone}.")
            }
        }
    }
}

impl DraftLine {
    /// Returns each outcome with its reporter. For an order that the worker carries out, the worker reports first, then
    /// the node, and last the controller if it could not do its part.
    pub fn outcomes_by_actor(&self) -> impl Iterator<Item = (Actor, &Outcome)> {
        let has_worker = self.kind.executors().contains(&Actor::Worker) && !self.awaits_worker;
        self.outcomes.iter().enumerate().map(move |(at, outcome)| match (has_worker, at) {
            (true, 0) => (Actor::Worker, outcome),
            (true, 1) | (false, _) => (Actor::Node, outcome),
            (true, _) if self.kind.is_listed_by_worker() => (Actor::Node, outcome),
            (true, _) => (Actor::Controller, outcome),
        })
    }

    /// Returns the stage that goes with one of [`Self::outcomes_by_actor`]. A node's answer may be only the start.
    #[must_use]
    pub fn stage_after(&self, actor: Actor, outcome: &Outcome) -> NodeStage {
        let on_node = self.stages.iter().find(|one| actor == Actor::Node && one.node_id == outcome.node_id);
        on_node.map_or_else(|| NodeStage::from_answer(outcome.refused), |one| one.stage)
    }

    /// Describes where it stands, open and failed nodes first: `failed: web-2; done: worker, web-1`. `None` for a
    /// draft. `node_name` maps a node to its display name.
    #[must_use]
    pub fn describe_stages(&self, node_name: impl Fn(&NodeId) -> String) -> Option<String> {
        let mut names: BTreeMap<NodeStage, Vec<String>> = BTreeMap::new();
        for (actor, outcome) in self.outcomes_by_actor().filter(|(actor, _)| *actor != Actor::Node) {
            let name = if actor == Actor::Worker { "worker" } else { "controller" };
            names.entry(self.stage_after(actor, outcome)).or_default().push(name.to_owned());
        }
        if self.awaits_worker {
            names.entry(NodeStage::Waiting).or_default().push("worker".to_owned());
        }
        let mut nodes: Vec<_> = self.stages.iter().map(|one| (one.stage, node_name(&one.node_id))).collect();
        nodes.sort_by_cached_key(|(_, name)| natural_sort_key(name));
        nodes.into_iter().for_each(|(stage, name)| names.entry(stage).or_default().push(name));
        let describe = |(stage, names): (_, Vec<_>)| NodeStage::describe_group(Some(stage), &names);
        (!names.is_empty()).then(|| names.into_iter().map(describe).collect::<Vec<_>>().join("; "))
    }

    /// Returns what it counts towards the limit on nodes per response.
    #[must_use]
    pub fn weight(&self) -> usize {
        1 + self.stages.len().max(self.outcomes.len() + self.gone.len())
    }

    /// Describes who acts next and how long that takes; `None` unless the order is signed and in progress.
    #[must_use]
    pub fn describe_next_step(&self) -> Option<&'static str> {
        if self.state != DraftState::Signed || self.wave.as_ref().is_some_and(|wave| wave.why.is_some()) {
            return None;
        }
        if self.stages.iter().any(|one| one.stage == NodeStage::Waiting && one.reason.is_some()) {
            return Some("A node has it, and applies it as soon as it can. Its result says what is in the way.");
        }
        let actors = self.kind.executors();
        Some(match (actors.contains(&Actor::Worker), self.outcomes.is_empty(), actors.contains(&Actor::Node)) {
            (true, true, false) => {
                "It is waiting for the worker. If that takes more than a few seconds, run: luciactl status"
            }
            (true, true, true) => {
                "It is waiting for the worker, and then for the node. If that takes more than a few seconds, run: luciactl status"
            }
            _ if self.kind == OrderKind::CloneDecision => {
                "Running machines receive it after earlier revocations, which get two minutes."
            }
            (true, false, _) | (false, _, _) => "Online nodes receive it immediately.",
        })
    }
}

/// Response of `Drafts`, newest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DraftsView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// One page of orders.
    pub drafts: Vec<DraftLine>,
}

impl DraftsView {
    /// Returns whether older orders may follow: the page is full, or another entry could have exceeded the limit on
    /// nodes per response.
    #[must_use]
    pub fn may_have_next_page(&self) -> bool {
        let entries: usize = self.drafts.iter().map(DraftLine::weight).sum();
        // The next entry lists at most one outcome and one removal per node.
        let next = 1 + 2 * ORDER_NODES_MAX;
        self.drafts.len() >= DRAFTS_PER_ANSWER_MAX || entries + next > DRAFT_OUTCOMES_PER_ANSWER_MAX
    }
}

/// Response of `Draft` and `AddDraft`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct DraftView {
    /// The content that is signed.
    pub draft: Draft,
    /// The signatures so far.
    pub signatures: Vec<OrderSignature>,
}

/// Response of `StateOrders`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub struct StateOrdersView {
    /// Signed orders that set a state, newest first, including revocations and what they replaced. The
    /// client must check the signatures against the roster.
    pub orders: Vec<StateOrder>,
}

/// A signed order that sets a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub struct StateOrder {
    /// Its code.
    pub code: VerificationCode,
    /// Its state.
    pub state: DraftState,
    /// Its bytes and signatures.
    pub order: DraftView,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_names_removed_nodes() {
        let id = "1a2b3c4d5e6f00000000000000000000";
        let line = |state: &str, gone: &str| -> DraftLine {
            let text = format!(
                r#"{{"code":"1a2b-3c4d-5e6f","intent":"{id}{id}","kind":"ssh-key","owner":"{id}","signers":[],
                "state":"{state}","at":"2026-11-29T19:00:00Z","draftedBy":"owner:alice","gone":[{gone}]}}"#
            );
            lucia_proto::base::json::from_str(&text, 1 << 14, 8).unwrap()
        };
        let web = format!(r#"{{"nodeId":"{id}","hostname":"web-1","removedAt":"2026-11-30T20:00:00Z"}}"#);
        let old = format!(r#"{{"nodeId":"{id}"}}"#);
        let many = vec![old.clone(); NAMED_NODES_MAX + 2].join(",");
        let mut shown = String::new();
        for (state, gone, names) in [
            ("done", "", ""),
            ("replaced", "", ""),
            ("nobody-left", web.as_str(), "web-1"),
            ("done", &web, "web-1"),
            ("signed", &old, id),
            ("nobody-left", &many, id),
        ] {
            let words = line(state, gone).describe();
            assert!(words.contains(names) && (!names.is_empty() || !words.contains("removed")), "{words}");
            shown.push_str(&format!("{state}\n    {words}\n"));
        }
        // With many nodes, the first are named and the rest counted.
        assert_eq!(line("nobody-left", &many).describe().matches(id).count(), NAMED_NODES_MAX);
        expect_test::expect_file!["snapshots/order-words.txt"].assert_eq(&shown);
    }

    #[test]
    fn description_names_executors_and_next_step() {
        let id = "1a2b3c4d5e6f00000000000000000000";
        let line = |kind: &str, state: &str, outcomes: &[(&str, &str)]| -> DraftLine {
            let reports: Vec<String> = outcomes
                .iter()
                .map(|(node, code)| {
                    let refused = if code.is_empty() { String::new() } else { format!(r#","refused":"{code}""#) };
                    format!(r#"{{"nodeId":"{}","at":"2026-11-29T19:30:00Z"{refused}}}"#, node.repeat(32))
                })
                .collect();
            let text = format!(
                r#"{{"code":"1a2b-3c4d-5e6f","intent":"{id}{id}","kind":"{kind}","owner":"{id}","signers":[],
                "state":"{state}","at":"2026-11-29T19:00:00Z","draftedBy":"owner:alice","outcomes":[{}]}}"#,
                reports.join(",")
            );
            lucia_proto::base::json::from_str(&text, 1 << 14, 8).unwrap()
        };
        let describe = |kind, outcomes: &[(&str, &str)], stages: &[NodeStage]| {
            let on_node = |(stage, id): (&NodeStage, char)| StageOnNode {
                reason: None,
                node_id: id.to_string().repeat(32).parse().unwrap(),
                stage: *stage,
            };
            let line =
                DraftLine { stages: stages.iter().zip('a'..).map(on_node).collect(), ..line(kind, "done", outcomes) };
            line.describe_stages(|node| node.as_str().chars().take(1).collect()).unwrap_or_default()
        };
        use NodeStage::{Done, Failed, Refused, Waiting};
        let controller_refused = [("a", ""), ("a", ""), ("a", "malformed")];
        for (text, expected) in [
            (describe("admit", &[("a", "")], &[]), "done: worker"),
            (describe("remove-identity", &controller_refused, &[Done]), "refused: controller; done: worker, a"),
            (describe("remove-identity", &[("a", "name_differs")], &[Refused]), "refused: worker, a"),
            (describe("exec", &[("a", ""), ("b", "no_freshness")], &[Failed, Waiting]), "waiting: b; failed: a"),
            (describe("ssh-key", &[], &[Done; 6]), "done: a, b, c, d and 2 more"),
            (describe("ssh-key", &[], &[]), ""),
        ] {
            assert_eq!(text, expected);
        }
        let next = |kind: &str, outcomes: &[(&str, &str)]| line(kind, "signed", outcomes).describe_next_step().unwrap();
        // Who acts next: the worker, the worker and then a node, or a node.
        let [worker, both, node] = [next("admit", &[]), next("remove-identity", &[]), next("ssh-key", &[])];
        assert!(worker != both && both != node && worker != node, "{worker} {both} {node}");
        assert_eq!(next("remove-identity", &[("a", "")]), node);
        assert_eq!(line("ssh-key", "done", &[]).describe_next_step(), None);
    }
}
