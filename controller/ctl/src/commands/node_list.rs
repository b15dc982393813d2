//! `nodes`: the list of nodes, with their usage, their updates and what needs attention.

use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::{NodeLine, NodeView, NodesView};
use lucia_people::api::labels::Labels;
use lucia_people::api::updates::UpdatesLine;
use lucia_people::diagnosis::disks::{fullest_disk_percent, percent_used};
use lucia_people::text::table::{Tone, plain_cell, plain_cell_or, render_table_or_message};
use lucia_people::text::usage_text::UsageUnit;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::{escape, format_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use serde::Serialize;

use super::nodes::{Labelled, certificate_cell, state_cell};
use crate::client::Client;
use crate::output::Output;
use crate::output::text::wrapped;
use crate::problem::Failure;
use crate::select::NodeChoice;
use crate::select::filter::FilterError;
use crate::session::Session;

/// Usage costs one call per online node, so a longer list goes without it and stays below an owner's rate limit.
const USAGE_NODES_MAX: usize = 30;

/// What the table shows beyond the controller's list.
struct NodeDetails {
    updates: BTreeMap<NodeId, UpdatesLine>,
    /// The nodes that are online; `None` if there are too many.
    online: Option<BTreeMap<NodeId, NodeView>>,
}

/// What `--json` prints.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeList<'a> {
    server_time: UnixTime,
    nodes: Vec<ListedNode<'a>>,
}

/// The controller's line about a node, with the table's other columns. What is unknown is null.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ListedNode<'a> {
    #[serde(flatten)]
    line: &'a NodeLine,
    #[serde(flatten)]
    usage: UsagePercentages,
    updates: Option<u32>,
    security_updates: Option<u32>,
    labels: Labels,
}

impl<'a> ListedNode<'a> {
    fn new(line: &'a NodeLine, labels: &BTreeMap<NodeId, Labels>, details: &NodeDetails) -> Self {
        let id = &line.node_id;
        let updates = details.updates.get(id).filter(|updates| updates.has_reliable_counts());
        Self {
            line,
            usage: UsagePercentages::new(details.online.as_ref().and_then(|online| online.get(id))),
            updates: updates.map(|updates| updates.count),
            security_updates: updates.map(|updates| updates.security_count),
            labels: labels.get(id).cloned().unwrap_or_default(),
        }
    }
}

pub(super) async fn list_nodes(session: &Session, choice: NodeChoice) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let (mut view, mut labels) = (client.fetch_nodes().await?, client.fetch_labels().await?);
    match choice.retain_chosen(&mut view.nodes, &labels) {
        // That no node has a label is an answer, which a list can give.
        Err(failure)
            if matches!(failure.downcast_ref(), Some(FilterError::NoMatch(_))) && choice.node_names().is_empty() =>
        {
            view.nodes.clear();
        }
        chosen => chosen?,
    }
    let listed: BTreeSet<_> = view.nodes.iter().map(|node| &node.node_id).collect();
    labels.retain(|node, _| listed.contains(node));
    let details = if view.nodes.is_empty() { None } else { Some(fetch_details(client, &view.nodes).await?) };
    let rows = details.iter().flat_map(|details| view.nodes.iter().map(|node| ListedNode::new(node, &labels, details)));
    let list = NodeList { server_time: view.server_time, nodes: rows.collect() };
    out.print(&Labelled { view: &list, labels: (!labels.is_empty()).then_some(&labels) }, || match &details {
        Some(details) => format_table(&view, &labels, details, out) + &format_attention_notes(&view, out),
        None if choice.label.is_empty() => "No nodes yet. To add servers: luciactl nodes add USER@HOST\n".to_owned(),
        None => "No node has these labels. Set one with luciactl nodes label NODE KEY=VALUE.\n".to_owned(),
    })
}

async fn fetch_details(client: &Client, nodes: &[NodeLine]) -> Result<NodeDetails, Failure> {
    let updates: BTreeMap<_, _> =
        client.fetch_updates().await?.nodes.into_iter().map(|line| (line.node_id.clone(), line)).collect();
    let is_online = |id: &&NodeId| updates.get(*id).is_some_and(|line| line.state == Liveness::Online);
    let ids: Vec<_> = nodes.iter().map(|node| &node.node_id).filter(is_online).collect();
    if ids.len() > USAGE_NODES_MAX {
        return Ok(NodeDetails { updates, online: None });
    }
    let mut online = BTreeMap::new();
    for id in ids {
        match client.call(PeopleCall::Node, id).await {
            // It was removed after the list was read.
            Err(error) if error.refusal_code() == Some(Code::UnknownNode) => {}
            view => _ = online.insert(id.clone(), view?),
        }
    }
    Ok(NodeDetails { updates, online: Some(online) })
}

fn format_table(view: &NodesView, labels: &BTreeMap<NodeId, Labels>, details: &NodeDetails, out: Output) -> String {
    let now = view.server_time;
    let columns = |node: &NodeLine| {
        let id = &node.node_id;
        let mut cells = vec![("HOSTNAME", plain_cell(node.display_name())), ("STATE", state_cell(node, now))];
        if let Some(online) = &details.online {
            let usage = UsagePercentages::new(online.get(id)).to_cells().map(|cell| plain_cell_or(cell, "-"));
            cells.extend(["CPU", "MEMORY", "DISK"].into_iter().zip(usage));
        }
        cells.push(("UPDATES", updates_cell(details.updates.get(id))));
        cells.extend((!labels.is_empty()).then(|| ("LABELS", plain_cell_or(labels.get(id), "-"))));
        cells.push((
            "LAST SEEN",
            plain_cell_or(node.last_seen_at.map(|at| format!("{} ago", format_duration(now.since(at)))), "never"),
        ));
        if out.wide {
            cells.extend([
                ("ADDRESS", plain_cell_or(node.address, "-")),
                ("CERTIFICATE", certificate_cell(node, now)),
                ("CODE", plain_cell(&node.verification_code)),
                ("NODE ID", plain_cell(id)),
            ]);
        }
        cells
    };
    let heading: Vec<_> = view.nodes.iter().take(1).flat_map(columns).map(|(title, _)| title).collect();
    let rows = view.nodes.iter().map(|node| columns(node).into_iter().map(|(_, cell)| cell).collect());
    let table = render_table_or_message(&heading, rows, "", out.screen);
    match details.online {
        Some(_) => table,
        None => format!(
            "{table}To see CPU, memory and disk, choose at most {USAGE_NODES_MAX} nodes by name or with --label.\n"
        ),
    }
}

#[derive(Serialize)]
struct UsagePercentages {
    #[serde(rename = "cpuPercent")]
    cpu: Option<f64>,
    #[serde(rename = "memoryPercent")]
    memory: Option<u64>,
    /// Of the fullest disk.
    #[serde(rename = "diskPercent")]
    disk: Option<u64>,
}

impl UsagePercentages {
    fn new(view: Option<&NodeView>) -> Self {
        let sample = view.and_then(|view| view.samples.iter().max_by_key(|sample| sample.at));
        Self {
            cpu: sample.and_then(|sample| sample.cpu_percent),
            memory: sample.and_then(|sample| percent_used(sample.memory_total_bytes, sample.memory_available_bytes)),
            disk: view
                .zip(sample)
                .and_then(|(view, sample)| fullest_disk_percent(&view.node, sample, view.usage.as_ref())),
        }
    }

    fn to_cells(&self) -> [Option<String>; 3] {
        let [memory, disk] = [self.memory, self.disk].map(|percent| percent.map(|percent| format!("{percent} %")));
        [self.cpu.map(|percent| UsageUnit::Percent.format_value(percent)), memory, disk]
    }
}

fn updates_cell(line: Option<&UpdatesLine>) -> (String, Tone) {
    match line.filter(|line| line.has_reliable_counts()).map(|line| (line.count, line.security_count)) {
        None => plain_cell("-"),
        Some((0, _)) => plain_cell(0),
        Some((count, 0)) => (count.to_string(), Tone::Attention),
        Some((count, security)) => (format!("{count} ({security} security)"), Tone::Bad),
    }
}

/// This goes below the table, because a column would be cut on a narrow terminal.
fn format_attention_notes(view: &NodesView, out: Output) -> String {
    let flagged = view.nodes.iter().filter_map(|node| Some((&node.hostname, node.attention.as_ref()?)));
    let lines: Vec<_> = flagged
        .map(|(name, what)| wrapped(&format!("  {name}  {}", escape(what.as_str())), out.screen.width))
        .collect();
    if lines.is_empty() {
        return String::new();
    }
    format!("\nNeeds attention (for the fix, run luciactl why NODE):\n{}\n", lines.join("\n"))
}
