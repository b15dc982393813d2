//! `why`: what the controller knows about a node, its problems, and their fixes.

use clap::Args;
use lucia_people::alerts::findings::{failed_jobs_by_node, notices};
use lucia_people::calls::PeopleCall;
use lucia_people::host_api::NodeView;
use lucia_people::owner_api::{DraftLine, DraftsView};
use lucia_people::records::NodeRecord;
use lucia_people::updates::UpdatesLine;
use lucia_people::{diagnosis, display};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{OrderCode, OrderKind};
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;

use super::nodes::{certificate_cell, format_last_seen, push_clone_fields, state_cell};
use super::onboarding::format_pending_machine;
use crate::output::table::{Screen, colorize};
use crate::output::text::{push_field, push_optional_field};
use crate::problem::Failure;
use crate::select::OneNode;
use crate::select::find::{NodeLookup, fetch_node, lookup_for_viewing};
use crate::session::Session;

/// Diagnose a node, a removed node or a waiting machine, and suggest fixes.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl why web-1")]
pub(crate) struct Why {
    #[command(flatten)]
    node: OneNode,
}

pub(super) async fn diagnose_node(session: &Session, args: Why) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let id = match lookup_for_viewing(client, args.node.name()).await? {
        NodeLookup::Node(id) => id,
        NodeLookup::Machine(machine, now) => {
            return out.print(&machine, || format_pending_machine(&machine, now, out.screen));
        }
    };
    let view = fetch_node(client, &id).await?;
    let drafts = match client.call::<DraftsView>(PeopleCall::Drafts, &"").await {
        // A controller without owners has no orders either.
        Err(error) if matches!(error.refusal_code(), Some(Code::NotFound | Code::NoRoster)) => Vec::new(),
        view => view?.drafts,
    };
    let why = DiagnosisReport::new(&view, &drafts);
    out.print(&why, || why.describe(&view, out.screen))
}

/// A refused order for this node.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RefusedOrder {
    code: VerificationCode,
    kind: OrderKind,
    at: UnixTime,
    refused: OrderCode,
    #[serde(rename = "cure")]
    hint: String,
}

/// A node's diagnosis.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct DiagnosisReport {
    node_id: NodeId,
    hostname: Hostname,
    state: Liveness,
    frozen: bool,
    /// Each includes its fix.
    findings: Vec<String>,
    /// Whether it can accept an order now.
    freshness: String,
    /// Orders that are waiting to be delivered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending: Option<String>,
    /// An update of the agent that is not confirmed yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    agent_trial: Option<String>,
    refused_orders: Vec<RefusedOrder>,
    /// What is worth an alert although the node is healthy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notices: Vec<String>,
    /// Its DNS and DHCP records.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    records: Vec<NodeRecord>,
}

impl DiagnosisReport {
    /// Diagnoses a node from its view and the outcomes of its orders.
    fn new(view: &NodeView, drafts: &[DraftLine]) -> Self {
        let node = &view.node;
        let why = diagnosis::Diagnosis::from_view(view, drafts);
        let pending = why.describe_pending_orders();
        let refused_orders = why.refused.into_iter().map(|order| {
            let (hint, diagnosis::RefusedOrder { code, kind, at, refused }) = (order.describe_fix(), order);
            RefusedOrder { code, kind, at, refused, hint }
        });
        let updates = UpdatesLine::new(node.node_id.clone(), node.hostname.clone(), node.state, view.updates.as_ref());
        let failed = failed_jobs_by_node(drafts, view.server_time).remove(&node.node_id).unwrap_or_default();
        Self {
            notices: notices(node, Some(&updates), &failed).iter().map(|notice| notice.text.to_string()).collect(),
            records: view.records.clone(),
            node_id: node.node_id.clone(),
            hostname: node.hostname.clone(),
            state: node.state,
            frozen: why.frozen,
            findings: why.findings.iter().map(ToString::to_string).collect(),
            freshness: why.orders.to_string(),
            pending,
            agent_trial: diagnosis::describe_agent_trial(node, drafts, view.server_time),
            refused_orders: refused_orders.collect(),
        }
    }

    fn describe(&self, view: &NodeView, screen: Screen) -> String {
        let (text, tone) = state_cell(&view.node, view.server_time);
        let mut out = format!("{}  {}\n", view.node.display_name(), colorize(&text, tone, screen));
        push_field(&mut out, "node", view.node.node_id.as_str());
        push_field(&mut out, "last seen", format_last_seen(view).as_deref().unwrap_or("never"));
        let (text, tone) = certificate_cell(&view.node, view.server_time);
        push_field(&mut out, "certificate", &colorize(&text, tone, screen));
        push_field(&mut out, "orders", &self.freshness);
        push_optional_field(&mut out, "waiting", self.pending.as_ref());
        push_optional_field(&mut out, "agent", self.agent_trial.as_ref());
        push_optional_field(&mut out, "muted until", view.node.muted_until);
        for record in self.records.iter().filter(|record| !record.state.needs_attention()) {
            push_field(&mut out, &record.kind.to_string(), &escape(&record.describe()));
        }
        push_clone_fields(&mut out, view);
        for finding in &self.findings {
            push_field(&mut out, "finding", finding);
        }
        for RefusedOrder { code, kind, at, refused, hint } in &self.refused_orders {
            let (kind, why) = (kind.as_str(), display::describe_order_refusal(*refused));
            push_field(&mut out, "order", &format!("{code} ({kind}) refused at {at}: {why} ({})", refused.as_str()));
            push_field(&mut out, "", hint);
        }
        if self.findings.is_empty() && self.refused_orders.is_empty() && !self.frozen {
            push_field(&mut out, "finding", "the controller sees no problems");
            push_field(&mut out, "services", &format!("to see them, run luciactl services {}", self.hostname));
        }
        for notice in &self.notices {
            push_field(&mut out, "notice", notice);
        }
        push_field(&mut out, "next", "for the node's own view, run lucia-node-agent why on it");
        out
    }
}
