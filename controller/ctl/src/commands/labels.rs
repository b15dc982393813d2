//! `label`: the labels of nodes, which owners sign and the register has.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use lucia_people::api::labels::{BadLabels, LabelKey, Labels};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::LABELS_MAX;
use lucia_proto::base::limits::{ORDER_LIFETIME_MAX, ORDER_NODES_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::pluralize;
use lucia_proto::orders::{Body, LabelNodes, OrderKind};
use lucia_proto::register::{Register, RegisteredNode};

use crate::orders::follow::NOT_DONE;
use crate::orders::{order, sign};
use crate::output::{confirm, print_note};
use crate::problem::{Failure, USAGE, problems};
use crate::select::registered::{fetch_unconfirmed_labels, find_member};
use crate::select::{NodeChoice, Selection, SelectionError};
use crate::session::Session;
use crate::trust::{self, WORKER_WAIT};
use crate::worker_command::{WorkerCommand, wait_until_published};

problems! {
    /// Why labels have not changed.
    enum LabelError {
        WouldLose(name: Hostname, labels: Labels) = "label_unconfirmed", USAGE,
            ["nothing was changed: {name} would lose its unconfirmed labels ({labels})."],
            ["First run luciactl nodes label --confirm, or set or remove each of them in this command."];
        Pending = "job_pending", NOT_DONE, ["the order is signed, but the register does not have the labels yet."],
            ["See luciactl orders, and lucia-enrollment-worker status on the worker's host"];
    }
}

/// Set, remove or show the labels of nodes.
///
/// Labels choose nodes in exec, restart, keys and stack. A change is signed without a question, and then works on every
/// computer. An order still names each node.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl nodes label web-1,web-2 rack=b role=web
  luciactl nodes label web-1 rack-
  luciactl nodes label 'db-*' role=db
  luciactl nodes label web-1
  luciactl nodes label --confirm")]
#[command(
    override_usage = "luciactl nodes label [OPTIONS] <NODES|--node NODE|--label KEY=VALUE|--all> [CHANGE]...",
    mut_arg("all", |all| all.conflicts_with("node")),
    mut_arg("nodes", |nodes| nodes.value_name("NODES CHANGE").help(
        "The nodes or patterns, separated by commas. Then the changes: KEY=VALUE sets a label, and KEY- removes it. Other labels stay"
    ))
)]
pub(crate) struct LabelArgs {
    #[command(flatten)]
    nodes: NodeChoice,
    /// Read and sign the labels of version 0.4, which only the controller has. Needed once after the upgrade.
    #[arg(long, conflicts_with = "NodeChoice", required_unless_present = "NodeChoice")]
    confirm: bool,
}

/// One change, and the nodes that get it, each with the text that names it for the worker's command.
struct LabelChange<'a> {
    body: LabelNodes,
    nodes: BTreeMap<NodeId, &'a str>,
}

impl LabelChange<'_> {
    fn is_applied_to(&self, node: &RegisteredNode) -> bool {
        node.labels.as_ref().is_some_and(|labels| {
            labels.with_changes(&self.body.set, &self.body.remove).is_ok_and(|changed| changed == *labels)
        })
    }

    fn is_in(&self, register: &Register) -> bool {
        self.nodes.keys().all(|id| register.node(id).is_some_and(|node| self.is_applied_to(node)))
    }

    fn run_worker_command(&self, fleet: &Digest) -> Result<(), Failure> {
        let (set, remove) =
            (self.body.set.to_string(), Vec::from_iter(self.body.remove.iter().map(LabelKey::as_str)).join(","));
        let options = [["--set", &set], ["--remove", &remove]].into_iter().filter(|[_, value]| !value.is_empty());
        let verb: Vec<&str> = ["label"].into_iter().chain(options.flatten()).collect();
        Ok(WorkerCommand { verb: &verb, operands: &Vec::from_iter(self.nodes.values().copied()) }.run(fleet)?)
    }
}

pub(super) async fn show_or_change_labels(session: &Session, mut args: LabelArgs) -> Result<(), Failure> {
    let mut changes = Vec::from_iter(std::iter::from_fn(|| args.nodes.take_trailing_argument()));
    changes.reverse();
    let (client, body) = (&session.client, parse_label_changes(&changes).map_err(SelectionError::Invalid)?);
    if changes.is_empty() && !args.confirm {
        return show_labels(session, &args.nodes).await;
    }
    if let Some(me) = client.identity() {
        trust::require_signing_permission(client, me, &[OrderKind::Label]).await?;
    }
    let (register, fleet) = trust::fetch_register(client).await?;
    if args.confirm {
        return confirm_labels(session, &register, &fleet).await;
    }
    let mut names = args.nodes.node_names();
    let mut nodes = names.iter().map(|name| find_member(&register, name)).collect::<Result<Vec<_>, _>>()?;
    let selection = Selection::of_members(client, &register, &args.nodes).await?;
    let is_matched =
        |node: &&RegisteredNode| selection.nodes.contains(&node.id()) && !selection.typed.contains(&node.id());
    for node in register.members().filter(is_matched) {
        names.push(node.hostname.to_string());
        nodes.push(node);
    }
    let mut change = LabelChange { body, nodes: BTreeMap::new() };
    for (node, typed) in nodes.iter().zip(&names) {
        let labels = node.labels.clone().unwrap_or_default();
        labels.with_changes(&change.body.set, &change.body.remove).map_err(SelectionError::Invalid)?;
        // Root's register is only the controller's word, so the worker gets every node.
        if client.identity().is_none() || !change.is_applied_to(node) {
            change.nodes.insert(node.id(), typed);
        }
    }
    if nodes.iter().any(|node| node.labels.is_none()) {
        for (node, labels) in &fetch_unconfirmed_labels(client, &register).await? {
            if change.nodes.contains_key(&node.id()) && !change.body.mentions_all(labels) {
                return Err(LabelError::WouldLose(node.hostname.clone(), labels.clone()).into());
            }
        }
    }
    let changed = if change.nodes.is_empty() { None } else { apply(session, &[change], &fleet, true).await? };
    let current = changed.as_ref().unwrap_or(&register);
    let labels_of = |node: &RegisteredNode| current.node(&node.id()).and_then(|node| node.labels.clone());
    let row = |node: &&RegisteredNode| NodeLabels {
        hostname: node.hostname.clone(),
        labels: labels_of(node).unwrap_or_default(),
    };
    print_labels(session, &args.nodes, &Vec::from_iter(nodes.iter().map(row)))
}

/// Gives labels to nodes that this owner has just added.
pub(super) async fn set_labels(session: &Session, nodes: BTreeSet<NodeId>, labels: &Labels) -> Result<(), Failure> {
    if nodes.is_empty() {
        return Ok(());
    }
    let body = LabelNodes { set: labels.clone(), remove: Vec::new() };
    let change = LabelChange { body, nodes: nodes.iter().map(|id| (id.clone(), id.as_str())).collect() };
    apply(session, &[change], &session.require_owner("labeling")?.fleet_digest(), false).await.map(drop)
}

async fn show_labels(session: &Session, choice: &NodeChoice) -> Result<(), Failure> {
    let nodes = choice.select_for_reading(&session.client).await?;
    let rows = session.client.fetch_label_rows().await?;
    let rows: BTreeMap<_, _> = rows.iter().map(|row| (&row.node_id, row)).collect();
    let listed = nodes.iter().map(|node| {
        let labels = rows.get(&node.node_id).map(|row| row.labels.clone()).unwrap_or_default();
        NodeLabels { hostname: node.hostname.clone(), labels }
    });
    print_labels(session, choice, &Vec::from_iter(listed))?;
    if nodes.iter().any(|node| rows.get(&node.node_id).is_some_and(|row| row.unconfirmed)) {
        print_note("No owner has signed these labels yet. Run: luciactl nodes label --confirm");
    }
    Ok(())
}

async fn confirm_labels(session: &Session, register: &Register, fleet: &Digest) -> Result<(), Failure> {
    let unconfirmed = fetch_unconfirmed_labels(&session.client, register).await?;
    // The controller forgets a node's old labels with its first order, so that order must have them all.
    let mut groups = BTreeMap::new();
    for (node, labels) in &unconfirmed {
        let body = LabelNodes { set: labels.clone(), remove: Vec::new() };
        let change = groups.entry(labels.to_string()).or_insert_with(|| LabelChange { body, nodes: BTreeMap::new() });
        change.nodes.insert(node.id(), node.hostname.as_str());
    }
    let listed: BTreeMap<_, _> = unconfirmed.iter().map(|(node, labels)| (&node.hostname, labels)).collect();
    if groups.is_empty() {
        return session.out.print(&listed, || "There are no unconfirmed labels.\n".to_owned());
    }
    for (labels, change) in &groups {
        let names = Vec::from_iter(BTreeSet::from_iter(change.nodes.values().copied()));
        print_note(&format!("{labels}: {}", names.join(", ")));
    }
    confirm(
        "Only the controller says that these nodes have these labels. Once signed, they choose nodes for orders.",
        false,
    )?;
    let is_done = apply(session, &Vec::from_iter(groups.into_values()), fleet, false).await?.is_some();
    let count = pluralize(listed.len() as u64, "node");
    session.out.print(&listed, || format!("{} the labels of {count}.\n", if is_done { "Confirmed" } else { "Signed" }))
}

/// Returns the register once it has the changes; `None` if they wait for a second owner.
async fn apply(
    session: &Session,
    changes: &[LabelChange<'_>],
    fleet: &Digest,
    shows_orders: bool,
) -> Result<Option<Register>, Failure> {
    let client = &session.client;
    let is_done = |register: &Register| changes.iter().all(|change| change.is_in(register));
    let Some(me) = client.identity() else {
        changes.iter().try_for_each(|change| change.run_worker_command(fleet))?;
        return Ok(Some(wait_until_published(client, is_done).await?));
    };
    let (mut drafts, mut needs_second_owner) = (Vec::new(), false);
    for change in changes {
        let body = Body::Label(change.body.clone());
        needs_second_owner |= sign::needs_two_owners(me, &body);
        for nodes in Vec::from_iter(change.nodes.keys().cloned()).chunks(ORDER_NODES_MAX) {
            drafts.push(order::draft_one_time_order_with_lifetime(me, nodes.to_vec(), &body, ORDER_LIFETIME_MAX)?);
        }
    }
    if shows_orders {
        sign::show_and_confirm(session, me, &drafts, "", true).await?;
    }
    sign::submit_and_sign_all(client, me, &drafts).await?;
    if needs_second_owner {
        print_note("The labels change once a second owner has run: luciactl sign");
        return Ok(None);
    }
    Ok(Some(trust::wait_for_register(client, WORKER_WAIT, is_done).await.ok_or(LabelError::Pending)?))
}

#[derive(serde::Serialize)]
struct NodeLabels {
    hostname: Hostname,
    labels: Labels,
}

/// Prints only the labels for a node that was named alone, and otherwise a list.
fn print_labels(session: &Session, choice: &NodeChoice, nodes: &[NodeLabels]) -> Result<(), Failure> {
    let line = |labels: &Labels| if labels.is_empty() { "No labels.\n".to_owned() } else { format!("{labels}\n") };
    match nodes {
        [node] if choice.single_name().is_some() => session.out.print(&node.labels, || line(&node.labels)),
        nodes => session.out.print(&crate::output::as_list("nodes", nodes), || {
            nodes.iter().map(|node| format!("{}: {}", node.hostname, line(&node.labels))).collect()
        }),
    }
}

fn parse_label_changes(changes: &[String]) -> Result<LabelNodes, BadLabels> {
    let (mut set, mut remove) = (Vec::new(), Vec::<LabelKey>::new());
    for change in changes {
        match change.strip_suffix('-').filter(|key| !key.contains('=')) {
            Some(key) => remove.push(key.parse().map_err(BadLabels::Key)?),
            None if change.is_empty() => return Err(BadLabels::Form),
            None => set.push(change.as_str()),
        }
    }
    remove.sort();
    remove.dedup();
    if remove.len() > LABELS_MAX {
        return Err(BadLabels::TooMany);
    }
    let set: Labels = set.join(",").parse()?;
    match remove.iter().find(|key| set.contains_key(*key)) {
        Some(key) => Err(BadLabels::Twice(key.clone())),
        None => Ok(LabelNodes { set, remove }),
    }
}
