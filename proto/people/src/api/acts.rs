//! Acts: who did what, on which nodes, and with what result on each. An order is one act, however many entries of the
//! audit log it has. Filters, searches and exports all work on whole acts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use lucia_proto::base::actions::{AuditAction, in_audit};
use lucia_proto::base::bounded::Label;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{OrderId, OrderKind};
use serde::{Deserialize, Serialize};

use crate::api::audit::{AuditActor, AuditVia};
use crate::api::order_state::{DraftState, NodeStage};
use crate::api::scripts::ScriptName;
use crate::api::token::TokenName;
use crate::text::display::describe_call_refusal;
use crate::text::job_text::script_headline;

/// Response of `Acts`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ActsView {
    /// Newest first. There may be none although older ones match.
    pub acts: Vec<Act>,
    /// Pass it as `before` to continue the search. Absent at the start of the log.
    pub before: Option<u64>,
    /// The number of the log's newest entry. Pass it as `after` to get the acts that have changed since.
    pub last_sequence: u64,
}

/// One act.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "ActLine"))]
#[serde(rename_all = "camelCase")]
pub struct Act {
    /// The number of its first entry in the audit log.
    pub sequence: u64,
    /// When it began.
    pub at: UnixTime,
    /// Who began it.
    pub actor: AuditActor,
    /// Who else has signed its order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub signers: Vec<AuditActor>,
    /// The actor's address.
    pub from: Option<IpAddr>,
    /// How the actor authenticated.
    pub via: Option<AuditVia>,
    /// What was done. For an order, it is `order-given`, or `draft-added` while that lacks a signature.
    #[serde(with = "in_audit")]
    #[cfg_attr(feature = "test-support", schemars(with = "AuditAction"))]
    pub action: AuditAction,
    /// The order concerned.
    #[serde(rename = "intent")]
    pub order_id: Option<OrderId>,
    /// Whether it is an order that is still stored, so that its results can be read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stored: bool,
    /// The kind of its order, if that is known.
    pub kind: Option<OrderKind>,
    /// What it is about, such as a unit, a stack or a log.
    pub about: Option<Label>,
    /// The API token concerned.
    pub token: Option<TokenName>,
    /// Its result as a whole. Absent for an order that is no longer stored, and on which no one has reported.
    pub state: Option<DraftState>,
    /// Why the controller refused it.
    pub refused: Option<Code>,
    /// The nodes concerned. That of the filter is first, and the others are sorted by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<ActOnNode>,
    /// The script that it runs, for those who may read scripts, while the order is stored. Control characters are escaped.
    pub script: Option<String>,
    /// The name under which that script was saved.
    pub script_name: Option<ScriptName>,
}

/// An act on one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ActOnNode {
    /// The node.
    pub node_id: NodeId,
    /// Its name, if it has ever had one.
    pub hostname: Option<Hostname>,
    /// The stage of the order there.
    pub stage: Option<NodeStage>,
    /// The exit code of its job.
    pub exit_code: Option<u8>,
}

impl ActOnNode {
    /// Returns the node's hostname, or else its id.
    #[must_use]
    pub fn display_name(&self) -> String {
        self.hostname.as_ref().map_or_else(|| self.node_id.to_string(), ToString::to_string)
    }

    /// Returns such as `web-2: failed (exit code 3)`.
    #[must_use]
    pub fn describe(&self) -> String {
        let stage = self.stage.map(|stage| format!(": {}", stage.label())).unwrap_or_default();
        let code = self.exit_code.filter(|code| *code != 0).map(|code| format!(" (exit code {code})"));
        format!("{}{stage}{}", self.display_name(), code.unwrap_or_default())
    }
}

impl Act {
    /// Names everyone who took part in it, the actor first.
    pub fn actor_names(&self) -> impl Iterator<Item = String> {
        std::iter::once(&self.actor).chain(&self.signers).map(|actor| match actor {
            AuditActor::Node(id) => {
                let node = self.nodes.iter().find(|node| node.node_id == *id);
                node.map_or_else(|| actor.to_string(), |node| format!("node {}", node.display_name()))
            }
            other => other.to_string(),
        })
    }

    /// Says what was done.
    #[must_use]
    pub fn title(&self) -> &'static str {
        self.kind.map_or_else(|| self.action.describe(), OrderKind::title)
    }

    /// Says what it is about. Safe to display.
    #[must_use]
    pub fn describe_subject(&self) -> String {
        let script = self.script_name.as_ref().map(|name| format!("saved script {name}"));
        let script = script.or_else(|| Some(escape(&script_headline(self.script.as_deref()?))));
        let about = self.about.as_ref().map_or("", |about| about.as_str());
        let is_scheduled = self.kind == Some(OrderKind::Schedule) || about.starts_with("schedule ");
        let schedule = about.split_inclusive(": ").next().filter(|_| is_scheduled).unwrap_or_default();
        let script = script.map(|script| escape(schedule) + &script);
        let token = self.token.as_ref().map(|token| format!("token {token}"));
        script.or(token).or_else(|| self.about.as_ref().map(|about| escape(about.as_str()))).unwrap_or_default()
    }

    /// Returns the actor's address, and whether a session was enough.
    #[must_use]
    pub fn describe_source(&self) -> String {
        let session = (self.via == Some(AuditVia::Session)).then(|| "session".to_owned());
        self.from.map(|from| from.to_string()).into_iter().chain(session).collect::<Vec<_>>().join(", ")
    }

    /// Returns its result as a whole: for an order, the word that the list of orders has.
    #[must_use]
    pub fn describe_result(&self) -> String {
        let state = self.state.map_or("unknown", DraftState::label);
        self.refused.map_or_else(|| state.to_owned(), |code| format!("{state}: {}", describe_call_refusal(code)))
    }

    /// Names the first few nodes of each stage, open and failed ones first.
    #[must_use]
    pub fn describe_nodes(&self) -> String {
        let mut names: BTreeMap<_, Vec<String>> = BTreeMap::new();
        self.nodes.iter().for_each(|node| names.entry(node.stage).or_default().push(node.display_name()));
        let has_several_stages = names.len() > 1;
        let group = |(stage, names): (Option<NodeStage>, Vec<String>)| {
            NodeStage::describe_group(stage.filter(|_| has_several_stages), &names)
        };
        names.into_iter().map(group).collect::<Vec<_>>().join("; ")
    }

    /// The header of [`Self::cells`].
    pub const COLUMNS: &str = "entry,time,action,description,by,source,order,subject,result,code,nodes,node_ids,script";

    /// Returns what is exported and searched.
    #[must_use]
    pub fn cells(&self) -> Vec<String> {
        let of_nodes = |cell: fn(&ActOnNode) -> String| self.nodes.iter().map(cell).collect::<Vec<_>>().join(", ");
        vec![
            self.sequence.to_string(),
            self.at.to_string(),
            self.kind.map_or_else(|| self.action.audit_name(), OrderKind::as_str).to_owned(),
            self.title().to_owned(),
            self.actor_names().collect::<Vec<_>>().join(", "),
            self.describe_source(),
            self.order_id.map(|order| order.verification_code().to_string()).unwrap_or_default(),
            self.describe_subject(),
            self.describe_result(),
            self.refused.map(Code::as_str).unwrap_or_default().to_owned(),
            of_nodes(ActOnNode::describe),
            of_nodes(|node| node.node_id.to_string()),
            self.script.clone().unwrap_or_default(),
        ]
    }
}
