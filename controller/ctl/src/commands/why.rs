//! `why`: what the controller knows about a node, its problems, and their fixes.

use std::collections::BTreeSet;

use clap::Args;
use lucia_people::api::alerts::findings::{failed_jobs_by_node, notices};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::{NodeLine, NodeView, StatusView};
use lucia_people::api::join_tokens::{JoinTokensView, Unprovisioned};
use lucia_people::api::labels::Labels;
use lucia_people::api::mutes::Mute;
use lucia_people::api::owner_api::{DraftLine, DraftsView};
use lucia_people::api::records::NodeRecord;
use lucia_people::api::states::{StateCondition, StateLine};
use lucia_people::api::thresholds::{AppliedThreshold, ThresholdSource};
use lucia_people::api::updates::UpdatesLine;
use lucia_people::diagnosis;
use lucia_people::text::display;
use lucia_people::text::table::{Screen, colorize};
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{AccountName, Hostname, JoinTokenName};
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::ssh_key::SshFingerprint;
use lucia_proto::orders::{JoinTokenTerms, OrderCode, OrderKind};
use lucia_proto::pki::key::VerificationCode;
use serde::Serialize;

use super::announcements::format_announcement;
use super::nodes::{certificate_cell, format_last_seen, push_clone_fields, state_cell};
use super::onboarding::format_pending_machine;
use super::top::fetch_busiest;
use crate::client::Client;
use crate::join_tokens::JoinTokenList;
use crate::output::terminal::format_time;
use crate::output::text::{push_field, push_optional_field};
use crate::problem::Failure;
use crate::select::find::{FindError, NodeLookup, fetch_node, find_announcement, lookup_for_viewing};
use crate::select::registered::RegisterLookupError;
use crate::select::{NodeChoice, OneNode};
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
    let found = lookup_for_viewing(client, args.node.name()).await;
    let removed = match found.as_ref().err().and_then(Failure::downcast_ref) {
        Some(RegisterLookupError::Removed(node)) => Some(node),
        _ => None,
    };
    if removed.is_some()
        || found.as_ref().is_err_and(|failure| matches!(failure.downcast_ref(), Some(FindError::NoNode(_))))
    {
        if let Some(machine) = find_unprovisioned(client, args.node.name()).await {
            return out.print(&machine, || format_unprovisioned(&machine, out.screen));
        }
        if let Some(machine) = find_announcement(client, args.node.name()).await {
            return out.print(&machine, || format_announcement(&machine, out.screen));
        }
    }
    if let Some(node) = removed {
        return out.print(node, || format!("{}\n", diagnosis::describe_removed_node(node).unwrap_or_default()));
    }
    let id = match found? {
        NodeLookup::Node(id) => id,
        NodeLookup::Machine(machine, now) => {
            let mut text = format_pending_machine(&machine, now, out.screen);
            if let Some(Unprovisioned { reason, .. }) = find_unprovisioned(client, machine.node_id.as_str()).await {
                push_field(&mut text, "waits for", &format!("an owner, because {}", escape(reason.as_str())));
            }
            return out.print(&machine, || text);
        }
    };
    let view = fetch_node(client, &id).await?;
    let drafts = match client.call::<DraftsView>(PeopleCall::Drafts, &"").await {
        // A controller without owners has no orders either.
        Err(error) if error.refusal_code() == Some(Code::NoRoster) => Vec::new(),
        view => view?.drafts,
    };
    let why = DiagnosisReport {
        joined: TokenAdmission::fetch(client, &view.node).await,
        site: fetch_site_problems(client).await,
        failed_runs: fetch_failed_runs(client, &view, &drafts).await,
        busiest: fetch_busiest(client, &view).await,
        ..DiagnosisReport::new(&view, &drafts)
    };
    out.print(&why, || why.describe(&view, out.screen))
}

/// Returns why the node's last script, installation or restart has failed, where the node gave a reason.
async fn fetch_failed_runs(client: &Client, view: &NodeView, drafts: &[DraftLine]) -> Vec<String> {
    let (id, mut runs) = (&view.node.node_id, Vec::new());
    for (order, _) in failed_jobs_by_node(drafts, view.server_time).remove(id).unwrap_or_default() {
        if matches!(
            order.kind,
            OrderKind::Exec | OrderKind::InstallUpdates | OrderKind::Restart | OrderKind::RestartService
        ) && let Ok(progress) = client.fetch_order_progress(&order.code, None).await
        {
            let reason =
                progress.nodes.iter().find(|node| node.node_id == *id).and_then(|node| node.reported_end_reason());
            runs.extend(reason.map(|reason| format!("{} ({}): {reason}", order.code, order.kind.as_str())));
        }
    }
    runs
}

/// A token may not be allowed to read the status, which must not hide the diagnosis.
async fn fetch_site_problems(client: &Client) -> Vec<String> {
    let status = client.call::<StatusView>(PeopleCall::Status, &"").await.ok();
    status
        .iter()
        .flat_map(|status| status.findings(lucia_daemon::clock::now()))
        .map(|finding| finding.text.to_string())
        .collect()
}

/// Finds a machine that waits to be provisioned, for viewing only. It chooses its own name.
async fn find_unprovisioned(client: &Client, name_or_id: &str) -> Option<Unprovisioned> {
    let is_match =
        |machine: &Unprovisioned| [machine.hostname.as_str(), machine.node_id.as_str()].contains(&name_or_id);
    let view: JoinTokensView = client.call(PeopleCall::JoinTokens, &"").await.ok()?;
    view.unprovisioned.iter().find(|machine| is_match(machine)).cloned()
}

fn format_unprovisioned(machine: &Unprovisioned, screen: Screen) -> String {
    let mut out = format!("{}  Not provisioned\n", machine.hostname);
    push_field(&mut out, "id", machine.node_id.as_str());
    push_field(&mut out, "address", &machine.address.to_string());
    push_field(&mut out, "last tried", &format_time(screen, machine.at));
    push_field(&mut out, "reason", &escape(machine.reason.as_str()));
    out
}

/// How a node joined with a token, and what it still lacks, since it gets no earlier orders.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TokenAdmission {
    token: JoinTokenName,
    /// The commands that give it the SSH keys of the token's labels.
    key_commands: BTreeSet<String>,
}

impl TokenAdmission {
    /// Returns `None` also if the tokens are unknown, which must not hide the diagnosis.
    async fn fetch(client: &Client, node: &NodeLine) -> Option<Self> {
        let list = JoinTokenList::fetch(client).await.ok()?;
        let JoinTokenTerms { name, labels, .. } = &list.token_of(&node.node_id)?.terms;
        let key_commands = missing_key_commands(client, node, labels).await.unwrap_or_default();
        Some(Self { token: name.clone(), key_commands })
    }
}

/// Returns a command for each SSH key that another node with these labels has, and this one lacks.
async fn missing_key_commands(client: &Client, node: &NodeLine, labels: &Labels) -> Option<BTreeSet<String>> {
    let peers = NodeChoice { label: vec![labels.to_string().parse().ok()?], ..NodeChoice::default() };
    let peers = peers.fetch_filtered(client).await.ok()?;
    let fleet = client.fetch_states().await.ok()?;
    let own = fleet.iter().filter(|states| states.node_id == node.node_id).flat_map(|states| states.lines.iter());
    let own: Vec<_> = own.map(|line| &line.status.subject).collect();
    let others = fleet.iter().filter(|states| peers.contains(&states.node_id)).flat_map(|states| states.lines.iter());
    let missing =
        others.filter(|line| line.condition == StateCondition::Installed && !own.contains(&&line.status.subject));
    Some(missing.filter_map(|line| grant_command(line, &node.hostname)).collect())
}

/// The key itself comes from its file, never from the controller. A stolen node could report text that a shell would run.
fn grant_command(line: &StateLine, node: &Hostname) -> Option<String> {
    let (account, key) =
        (line.account().parse::<AccountName>().ok()?, line.fingerprint().parse::<SshFingerprint>().ok()?);
    Some(format!("luciactl keys add {account} FILE.pub {node}  # {key}"))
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
    /// The reasons of scripts, installations and restarts that have failed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    failed_runs: Vec<String>,
    /// What is worth an alert although the node is healthy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notices: Vec<String>,
    /// Problems of the controllers, the relay or the database, which may explain the node's.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    site: Vec<String>,
    /// Present if a join token admitted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    joined: Option<TokenAdmission>,
    /// Its DNS and DHCP records.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    records: Vec<NodeRecord>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    mutes: Vec<Mute>,
    /// Those that owners have set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    thresholds: Vec<AppliedThreshold>,
    /// Usage that will be a finding if it lasts, or that has a threshold and is unknown.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    undecided_usage: Vec<String>,
    /// What uses most of the CPU or the memory, if that is at its threshold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    busiest: Vec<String>,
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
            site: Vec::new(),
            failed_runs: Vec::new(),
            busiest: Vec::new(),
            joined: None,
            records: view.records.clone(),
            mutes: node.mutes.to_vec(),
            thresholds: view.thresholds.iter().filter(|it| it.source != ThresholdSource::Default).cloned().collect(),
            undecided_usage: diagnosis::usage::describe_undecided_usage(view),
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
        for mute in &self.mutes {
            let reboot = mute.order.as_ref().map(|code| format!(" at the latest, while order {code} reboots it"));
            let (alerts, until) = (mute.describe_alerts(), format_time(screen, mute.until));
            push_field(&mut out, "muted", &format!("{alerts} until {until}{}", reboot.unwrap_or_default()));
        }
        for applied in &self.thresholds {
            let (threshold, source) = (applied.threshold, applied.describe_source());
            push_field(
                &mut out,
                "threshold",
                &format!("{} {}, set for {source}", threshold.measure, threshold.describe()),
            );
        }
        for record in self.records.iter().filter(|record| !record.state.needs_attention()) {
            push_field(&mut out, &record.kind.to_string(), &escape(&record.describe()));
        }
        if let Some(TokenAdmission { token, key_commands }) = &self.joined {
            push_field(
                &mut out,
                "joined",
                &format!("with the join token {token}, so no owner compared its fingerprint"),
            );
            if !key_commands.is_empty() {
                push_field(
                    &mut out,
                    "SSH keys",
                    "it lacks keys that others with its labels have. With each key's own file, run:",
                );
                key_commands.iter().for_each(|command| push_field(&mut out, "", command));
                push_field(
                    &mut out,
                    "",
                    "For a local account, first run on the server: lucia-node-agent join --ssh-account ACCOUNT",
                );
            }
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
        for usage in &self.undecided_usage {
            push_field(&mut out, "usage", usage);
        }
        for busiest in &self.busiest {
            push_field(&mut out, "busiest", busiest);
        }
        for notice in &self.notices {
            push_field(&mut out, "notice", notice);
        }
        for run in &self.failed_runs {
            push_field(&mut out, "failed", run);
        }
        for problem in &self.site {
            push_field(&mut out, "site", problem);
        }
        push_field(&mut out, "next", "for the node's own view, run lucia-node-agent why on it");
        out
    }
}
