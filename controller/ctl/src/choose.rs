//! Chooses the nodes of an order by name and by label.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use lucia_people::host_api::NodeLine;
use lucia_people::labels::{BadLabels, LabelSelector, Labels};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::ORDER_NODES_MAX;
use lucia_proto::base::text::shown;

use crate::client::{Client, Me};
use crate::confirmed::Confirmed;
use crate::find::{by_prefix, is_named};
use crate::nodes_named::Meant;
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};

problems! {
    /// Why no nodes were chosen.
    pub(crate) enum ChoiceError {
        UnknownNode(text: String) = "not_found", NOT_FOUND, ["unknown node \"{}\"", shown(text)], ["see luciactl nodes"];
        NoMatch(labels: Labels) = "not_found", NOT_FOUND, ["no node has the label {labels}"],
            ["see luciactl nodes, or set it with luciactl nodes label NODE {labels}"];
        NoNodes = "not_found", NOT_FOUND, ["the fleet has no nodes"], ["add one with luciactl machines approve"];
        Misplaced = "", USAGE, ["nodes were chosen before the command"], ["put their names, --node, --label and --all after it"];
        Invalid(why: BadLabels) = "", USAGE, ["invalid labels: {why}"];
        TooMany(count: usize) = "", USAGE, ["{count} nodes were chosen, and one order can name at most {ORDER_NODES_MAX}"],
            ["choose fewer with --label"];
    }
}

// The arguments that choose nodes, the same in every command. A doc comment here would become their help.
#[derive(Debug, Args)]
pub(crate) struct NodeChoice {
    /// The nodes, by hostname, id or verification code. Separate several with commas.
    #[arg(value_name = "NODES")]
    pub(crate) nodes: Vec<String>,
    /// The same as NODES. Can be repeated.
    #[arg(long, alias = "nodes", value_name = "NODE", value_delimiter = ',')]
    pub(crate) node: Vec<String>,
    /// Choose the nodes that have this label. Repeat it to require several labels.
    #[arg(long, alias = "node-label", value_name = "KEY=VALUE")]
    pub(crate) label: Vec<LabelSelector>,
    /// Choose every node.
    #[arg(long, conflicts_with = "label")]
    pub(crate) all: bool,
}

impl NodeChoice {
    pub(crate) fn names(&self) -> Vec<String> {
        self.nodes.iter().flat_map(|list| list.split(',')).map(str::to_owned).chain(self.node.clone()).collect()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.node.is_empty() && self.label.is_empty() && !self.all
    }

    /// Selects nodes for reading. An empty choice selects every node.
    pub(crate) async fn to_read(&self, client: &Client) -> Result<Vec<NodeLine>, Failure> {
        to_read(client, &if self.all { Vec::new() } else { self.names() }, &self.label).await
    }
}

/// The nodes that were named, and those that have all of the given labels.
pub(crate) struct Selection {
    pub(crate) nodes: BTreeSet<NodeId>,
    /// What must be checked before signing.
    pub(crate) meant: Vec<Meant>,
    wanted: Labels,
    /// Every node's labels according to the controller; empty if no label was given.
    current: BTreeMap<NodeId, Labels>,
}

impl Selection {
    pub(crate) async fn new(
        client: &Client,
        me: &Me,
        fleet: &[NodeLine],
        names: &[String],
        selectors: &[LabelSelector],
    ) -> Result<Self, Failure> {
        let mut meant = names.iter().map(|text| by_name(fleet, text)).collect::<Result<Vec<_>, _>>()?;
        let mut nodes: BTreeSet<_> = meant.iter().map(|meant| meant.node.clone()).collect();
        let wanted = joined(selectors)?;
        let mut current = BTreeMap::new();
        if !wanted.is_empty() {
            current = client.labels().await?;
            let confirmed = Confirmed::load(me)?.labels;
            let leaving = leaving(fleet);
            let mut matching =
                current.iter().filter(|(node, labels)| has_all(labels, &wanted) && !leaving.contains(*node)).peekable();
            matching.peek().ok_or_else(|| ChoiceError::NoMatch(wanted.clone()))?;
            for (node, _) in matching {
                if nodes.insert(node.clone()) && !confirmed.get(node).is_some_and(|labels| has_all(labels, &wanted)) {
                    meant.push(Meant::new_under(&wanted.to_string(), node));
                }
            }
        }
        if nodes.len() > ORDER_NODES_MAX {
            return Err(ChoiceError::TooMany(nodes.len()).into());
        }
        Ok(Self { nodes, meant, wanted, current })
    }

    /// Adds every node that is still in the fleet.
    pub(crate) fn add_all(&mut self, fleet: &[NodeLine]) -> Result<(), ChoiceError> {
        let members = fleet.iter().filter(|node| !node.is_leaving());
        self.nodes.extend(members.map(|node| node.node_id.clone()));
        match self.nodes.len() {
            0 => Err(ChoiceError::NoNodes),
            count if count > ORDER_NODES_MAX => Err(ChoiceError::TooMany(count)),
            _ => Ok(()),
        }
    }

    /// After signing: records the nodes that were shown as new, and forgets labels that nodes no longer have.
    pub(crate) fn remember(&self, me: &Me) {
        if self.wanted.is_empty() {
            return;
        }
        Confirmed::update(me, |confirmed| {
            for (node, labels) in &mut confirmed.labels {
                labels.retain(|key, value| self.current.get(node).and_then(|now| now.get(key)) == Some(&*value));
            }
            for new in self.meant.iter().filter(|meant| meant.new_under_label) {
                confirmed.labels.entry(new.node.clone()).or_default().extend((*self.wanted).clone());
            }
        });
    }
}

/// Returns the nodes that `--all` and labels leave out.
pub(crate) fn leaving(fleet: &[NodeLine]) -> BTreeSet<NodeId> {
    fleet.iter().filter(|node| node.is_leaving()).map(|node| node.node_id.clone()).collect()
}

fn joined(selectors: &[LabelSelector]) -> Result<Labels, ChoiceError> {
    selectors.iter().map(ToString::to_string).collect::<Vec<_>>().join(",").parse().map_err(ChoiceError::Invalid)
}

/// Selects nodes for reading, where nothing is signed. Without names or labels, selects every node.
pub(crate) async fn to_read(
    client: &Client,
    names: &[String],
    selectors: &[LabelSelector],
) -> Result<Vec<NodeLine>, Failure> {
    let (mut fleet, wanted) = (client.nodes().await?.nodes, joined(selectors)?);
    let named = names.iter().map(|text| one_to_read(&fleet, text));
    let mut chosen = named.collect::<Result<BTreeSet<_>, _>>()?;
    if !wanted.is_empty() {
        let mut matching = client.labels().await?;
        matching.retain(|_, labels| has_all(labels, &wanted));
        if matching.is_empty() {
            return Err(ChoiceError::NoMatch(wanted).into());
        }
        chosen.extend(matching.into_keys());
    }
    fleet.retain(|node| chosen.is_empty() || chosen.contains(&node.node_id));
    Ok(fleet)
}

/// Returns the node that the controller lists under this hostname, id or code.
pub(crate) fn by_name(fleet: &[NodeLine], text: &str) -> Result<Meant, ChoiceError> {
    let found = fleet.iter().find(|node| is_named(node, text));
    found.map(|node| Meant::new(text, &node.node_id)).ok_or_else(|| ChoiceError::UnknownNode(text.to_owned()))
}

/// Like [`by_name`], but also takes a unique prefix of an id or code.
pub(crate) fn one_to_read(fleet: &[NodeLine], text: &str) -> Result<NodeId, Failure> {
    by_name(fleet, text).map(|meant| meant.node).or_else(|unknown| Ok(by_prefix(fleet, text)?.ok_or(unknown)?))
}

fn has_all<K: Ord, V: PartialEq>(labels: &BTreeMap<K, V>, wanted: &BTreeMap<K, V>) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}
