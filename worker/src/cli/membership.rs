//! Changes to the register that root makes on the worker's host, without an owner's order.

use clap::{Args, Subcommand};
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::labels::{LabelKey, Labels};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;
use lucia_proto::orders::LabelNodes;
use lucia_proto::register::AccessState;

use crate::command::console::{VerbResult, parse_argument, print, prompt_line};
use crate::command::state::{begin_transaction, open_ledger, warn_if_worker_is_down};
use crate::config::Config;
use crate::ledger::{AuthorizedBy, Entry, NodeRecord, Records};

#[derive(Debug, Subcommand)]
pub(super) enum MembershipVerb {
    /// Remove nodes, and bar their keys permanently.
    ///
    /// Each machine then ends the fleet's SSH keys, logins and jobs.
    Remove {
        #[command(flatten)]
        choice: NodeChoice,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
    /// Stop listing removed nodes whose machines are permanently gone.
    Dismiss(NodeChoice),
    /// Set and remove labels of nodes.
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Label {
        /// The labels to set, with commas between.
        #[arg(long, value_name = "KEY=VALUE", group = "change")]
        set: Option<Labels>,
        /// The keys to remove, with commas between.
        #[arg(long, value_name = "KEY", value_delimiter = ',', group = "change")]
        remove: Vec<LabelKey>,
        #[command(flatten)]
        choice: NodeChoice,
    },
    /// Rename a node.
    ///
    /// It keeps its key, and takes the name once that is its hostname.
    Rename {
        /// The node's name, id or code.
        old: String,
        /// Its new name.
        new: String,
        #[command(flatten)]
        fleet: ExpectedFleet,
    },
}

#[derive(Debug, Args)]
pub(super) struct NodeChoice {
    /// Names, ids or codes.
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,
    #[command(flatten)]
    fleet: ExpectedFleet,
}

#[derive(Debug, Args)]
pub(super) struct ExpectedFleet {
    /// Change nothing unless the fleet's root has this SHA-256.
    #[arg(long = "fleet", value_name = "SHA256")]
    root: Option<Digest>,
}

/// The line that a node needs, if any, and what to print.
type PlannedChange = Result<(Option<Entry>, String), Exit>;

pub(super) fn run(verb: MembershipVerb, config: &Config) -> VerbResult {
    match verb {
        MembershipVerb::Remove { choice, yes } => {
            // By id from here on, so that a rename during the question cannot change who is meant.
            let nodes = if yes { choice.nodes.clone() } else { confirm_removal(config, &choice)? };
            change_nodes(config, &NodeChoice { nodes, ..choice }, |_, record| Ok(plan_removal(record)))
        }
        MembershipVerb::Dismiss(choice) => change_nodes(config, &choice, |_, record| plan_dismissal(record)),
        MembershipVerb::Label { set, remove, choice } => {
            let change = LabelNodes { set: set.unwrap_or_default(), remove };
            change_nodes(config, &choice, |_, record| plan_labels(record, &change))
        }
        MembershipVerb::Rename { old, new, fleet } => {
            let (choice, new) = (NodeChoice { nodes: vec![old], fleet }, parse_argument("NEW", &new)?);
            change_nodes(config, &choice, |records, record| plan_rename(config, records, record, &new))
        }
    }
}

/// Changes all chosen nodes, or none.
fn change_nodes(
    config: &Config,
    choice: &NodeChoice,
    plan: impl Fn(&Records, &NodeRecord) -> PlannedChange,
) -> VerbResult {
    let (home, mut ledger) = open_ledger(config)?;
    let transaction = begin_transaction(&home, &mut ledger)?;
    let records = transaction.records();
    let planned = choice.find(records)?.into_iter().map(|record| plan(records, record));
    let (entries, lines): (Vec<_>, String) = planned.collect::<Result<Vec<_>, _>>()?.into_iter().unzip();
    transaction.add_and_commit(now(), entries.into_iter().flatten())?;
    Ok(warn_if_worker_is_down(config, &home, lines))
}

impl NodeChoice {
    fn find<'a>(&self, records: &'a Records) -> Result<Vec<&'a NodeRecord>, Exit> {
        if self.fleet.root.is_some_and(|root| Some(root) != records.root_sha256()) {
            return Err(Exit::failed("this worker belongs to another fleet; nothing was changed. Check --config"));
        }
        let mut found = std::collections::BTreeMap::new();
        for text in &self.nodes {
            let unknown = || Exit::failed(format!("{} is not in the register; nothing was changed", escape(text)));
            let record = records.find_by_name_or_id(text, now()).ok_or_else(unknown)?;
            found.insert((&record.names.hostname, &record.names.node_id), record);
        }
        Ok(found.into_values().collect())
    }
}

/// Returns the ids of the nodes that the person has seen.
fn confirm_removal(config: &Config, choice: &NodeChoice) -> Result<Vec<String>, Exit> {
    let (_, ledger) = open_ledger(config)?;
    let records = choice.find(ledger.records())?;
    records.iter().for_each(|record| print(&format!("{} {}\n", record.names.node_id, record.names.hostname)));
    if prompt_line("Their keys are barred permanently. Type yes to remove these nodes: ")?.trim() != "yes" {
        return Err(Exit::failed("not confirmed; nothing was changed"));
    }
    Ok(records.iter().map(|record| record.names.node_id.to_string()).collect())
}

fn plan_removal(record: &NodeRecord) -> (Option<Entry>, String) {
    let (node, name) = (record.names.clone(), &record.names.hostname);
    if record.is_barred() {
        return (None, format!("{name} was already removed\n"));
    }
    let line = format!("removed {name} (node {}), and barred its key\n", node.node_id);
    (Some(Entry::MemberRemoved { node, owner: None, wipe_order: None }), line)
}

fn plan_dismissal(record: &NodeRecord) -> PlannedChange {
    let name = &record.names.hostname;
    match record.access() {
        None => Err(Exit::failed(format!(
            "{name} is not removed; nothing was changed. First run: lucia-enrollment-worker remove {name}"
        ))),
        Some(AccessState::Pending) => {
            Ok((Some(Entry::Dismissed { node: record.names.clone() }), format!("dismissed {name}\n")))
        }
        Some(_) => Ok((None, format!("{name} is no longer listed\n"))),
    }
}

fn require_member(record: &NodeRecord) -> Result<(), Exit> {
    let removed = || Exit::failed(format!("{} was removed; nothing was changed", record.names.hostname));
    if record.is_barred() { Err(removed()) } else { Ok(()) }
}

fn plan_labels(record: &NodeRecord, change: &LabelNodes) -> PlannedChange {
    require_member(record)?;
    let name = &record.names.hostname;
    let too_many = |why| Exit::failed(format!("cannot label {name}: {why}; nothing was changed"));
    let changed = record.changed_labels(change).map_err(too_many)?;
    let shown = changed.as_ref().or(record.labels.as_ref()).filter(|labels| !labels.is_empty());
    let line = format!("{name}: {}\n", shown.map_or_else(|| "no labels".to_owned(), ToString::to_string));
    Ok((changed.map(|labels| Entry::Labeled { node: record.names.clone(), labels }), line))
}

fn plan_rename(config: &Config, records: &Records, record: &NodeRecord, new: &Hostname) -> PlannedChange {
    require_member(record)?;
    let (node, id, old) = (record.names.clone(), &record.names.node_id, &record.names.hostname);
    if old == new {
        return Ok((None, format!("node {id} is already named {new}; nothing was changed\n")));
    }
    let refused = |why| Exit::failed(format!("nothing was renamed: {why}"));
    records.check_name(&config.reserved, id, new, None, now()).map_err(refused)?;
    let line = format!(
        "renamed: node {id} is now {new}; {old} stays reserved until its last certificate for that name expires\n"
    );
    Ok((Some(Entry::Renamed { node, new: new.clone(), by: AuthorizedBy::Operator }), line))
}
