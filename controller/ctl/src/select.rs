//! Chooses the nodes of an order by name and by label.

pub(crate) mod find;
pub(crate) mod hostnames;
pub(crate) mod prefix;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Arg, ArgAction, Args};
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::labels::{BadLabels, LabelSelector, Labels};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::orders::Draft;

use crate::client::{Client, OwnerIdentity};
use crate::orders::confirmed::Confirmations;
use crate::orders::verified_names::ResolvedNode;
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};
use crate::select::find::{matches_name_id_or_code, node_by_id_prefix};

problems! {
    /// Why no nodes were chosen.
    pub(crate) enum SelectionError {
        UnknownNode(text: String) = "not_found", NOT_FOUND, ["unknown node \"{}\"", escape(text)], ["see luciactl nodes"];
        NoMatch(labels: Labels) = "not_found", NOT_FOUND, ["no node has the label {labels}"],
            ["see luciactl nodes, or set it with luciactl nodes label NODE {labels}"];
        NoNodes = "not_found", NOT_FOUND, ["the fleet has no nodes"], ["add one with luciactl machines approve"];
        Misplaced = "", USAGE, ["nodes were chosen before the command"], ["put their names, --node, --label and --all after it"];
        Arguments(usage: &'static str) = "", USAGE, ["wrong number of arguments"],
            ["use luciactl {usage}"];
        Invalid(why: BadLabels) = "", USAGE, ["invalid labels: {why}"];
    }
}

// The arguments that choose nodes, the same in every command. A doc comment here would become their help.
#[derive(Debug, Args)]
pub(crate) struct NodeChoice {
    /// The nodes, by hostname, id or verification code. Separate several with commas.
    #[arg(value_name = "NODES")]
    pub(crate) nodes: Vec<String>,
    /// The same as NODES. Can be repeated.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub(crate) node: Vec<String>,
    /// Choose the nodes that have this label. Repeat it to require several labels.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) label: Vec<LabelSelector>,
    /// Choose every node.
    #[arg(long, conflicts_with = "label")]
    pub(crate) all: bool,
}

impl NodeChoice {
    pub(crate) fn node_names(&self) -> Vec<String> {
        self.nodes.iter().flat_map(|list| list.split(',')).map(str::to_owned).chain(self.node.clone()).collect()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.node.is_empty() && self.label.is_empty() && !self.all
    }

    /// Takes the last argument if it cannot name nodes: it follows their list, or options choose them.
    pub(crate) fn take_trailing_argument(&mut self) -> Option<String> {
        if self.has_surplus() { self.nodes.pop() } else { None }
    }

    /// Returns whether there is an argument beside one list of nodes, or beside the options that choose them.
    pub(crate) fn has_surplus(&self) -> bool {
        let has_options = self.all || !self.node.is_empty() || !self.label.is_empty();
        self.nodes.len() > usize::from(!has_options)
    }

    /// Selects nodes for reading. An empty choice selects every node.
    pub(crate) async fn select_for_reading(&self, client: &Client) -> Result<Vec<NodeLine>, Failure> {
        let mut fleet = client.fetch_nodes().await?.nodes;
        let names = if self.all { Vec::new() } else { self.node_names() };
        let mut chosen =
            names.iter().map(|name| resolve_for_reading(&fleet, name)).collect::<Result<BTreeSet<_>, _>>()?;
        if !self.label.is_empty() {
            chosen.extend(labeled_nodes(client, &self.label).await?);
        }
        fleet.retain(|node| chosen.is_empty() || chosen.contains(&node.node_id));
        Ok(fleet)
    }
}

/// Makes the arguments of a [`NodeChoice`] one list that excludes the options, so that a stray word cannot add a node.
pub(crate) fn single_list(nodes: Arg) -> Arg {
    nodes.num_args(1).action(ArgAction::Set).conflicts_with_all(["node", "label", "all"])
}

// The arguments of a command that takes exactly one node.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct OneNode {
    /// The node's hostname, or a unique prefix of its id or code.
    #[arg(id = "nodes", value_name = "NODE")]
    argument: Option<String>,
    /// The same as NODE.
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

impl OneNode {
    pub(crate) fn name(&self) -> &str {
        self.argument.as_deref().or(self.node.as_deref()).unwrap_or_default()
    }
}

/// The nodes that were named, and those that have all of the given labels.
pub(crate) struct Selection {
    pub(crate) nodes: BTreeSet<NodeId>,
    /// What must be checked before signing.
    pub(crate) resolved: Vec<ResolvedNode>,
    wanted: Labels,
    /// Every node's labels according to the controller; empty if no label was given.
    current: BTreeMap<NodeId, Labels>,
}

impl Selection {
    pub(crate) async fn new(
        client: &Client,
        me: &OwnerIdentity,
        fleet: &[NodeLine],
        names: &[String],
        selectors: &[LabelSelector],
    ) -> Result<Self, Failure> {
        let mut resolved = names.iter().map(|text| resolve_by_name(fleet, text)).collect::<Result<Vec<_>, _>>()?;
        let mut nodes: BTreeSet<_> = resolved.iter().map(|resolved| resolved.node.clone()).collect();
        let wanted = merge_selectors(selectors)?;
        let mut current = BTreeMap::new();
        if !wanted.is_empty() {
            current = client.fetch_labels().await?;
            let confirmed = Confirmations::load(me)?.labels;
            let leaving = leaving_or_removed_nodes(fleet);
            let mut matching = current
                .iter()
                .filter(|(node, labels)| has_all_labels(labels, &wanted) && !leaving.contains(*node))
                .peekable();
            matching.peek().ok_or_else(|| SelectionError::NoMatch(wanted.clone()))?;
            for (node, _) in matching {
                if nodes.insert(node.clone())
                    && !confirmed.get(node).is_some_and(|labels| has_all_labels(labels, &wanted))
                {
                    resolved.push(ResolvedNode::new_from_unconfirmed_label(&wanted.to_string(), node));
                }
            }
        }
        Ok(Self { nodes, resolved, wanted, current })
    }

    pub(crate) fn add_all_active_nodes(&mut self, fleet: &[NodeLine]) -> Result<(), SelectionError> {
        let members = fleet.iter().filter(|node| !node.is_leaving_or_gone());
        self.nodes.extend(members.map(|node| node.node_id.clone()));
        if self.nodes.is_empty() { Err(SelectionError::NoNodes) } else { Ok(()) }
    }

    /// After signing: records the nodes that were shown as new, and withdraws labels that nodes no longer have.
    ///
    /// Only the nodes of the `signed` orders were shown. A controller can keep a node out of them by omitting it from a list.
    pub(crate) fn save_label_confirmations(&self, me: &OwnerIdentity, signed: &[Draft]) {
        if self.wanted.is_empty() {
            return;
        }
        let orders = signed.iter().filter_map(|draft| draft.parse().ok());
        let shown: BTreeSet<NodeId> = orders.flat_map(|order| order.head().nodes.clone()).collect();
        Confirmations::update(me, |confirmed| {
            confirmed
                .withdraw_labels(|node, key, value| self.current.get(node).and_then(|now| now.get(key)) != Some(value));
            for new in
                self.resolved.iter().filter(|resolved| resolved.new_under_label && shown.contains(&resolved.node))
            {
                confirmed.labels.entry(new.node.clone()).or_default().extend((*self.wanted).clone());
            }
        });
    }
}

/// Returns the nodes that `--all` and labels leave out.
pub(crate) fn leaving_or_removed_nodes(fleet: &[NodeLine]) -> BTreeSet<NodeId> {
    fleet.iter().filter(|node| node.is_leaving_or_gone()).map(|node| node.node_id.clone()).collect()
}

pub(crate) fn merge_selectors(selectors: &[LabelSelector]) -> Result<Labels, SelectionError> {
    selectors.iter().map(ToString::to_string).collect::<Vec<_>>().join(",").parse().map_err(SelectionError::Invalid)
}

/// Returns the nodes that have all of these labels, for reading. There is at least one.
pub(crate) async fn labeled_nodes(client: &Client, selectors: &[LabelSelector]) -> Result<BTreeSet<NodeId>, Failure> {
    let wanted = merge_selectors(selectors)?;
    let mut matching = client.fetch_labels().await?;
    matching.retain(|_, labels| has_all_labels(labels, &wanted));
    if matching.is_empty() {
        return Err(SelectionError::NoMatch(wanted).into());
    }
    Ok(matching.into_keys().collect())
}

/// Returns the node that the controller lists under this hostname, id or code.
pub(crate) fn resolve_by_name(fleet: &[NodeLine], name_or_id: &str) -> Result<ResolvedNode, SelectionError> {
    let found = fleet.iter().find(|node| matches_name_id_or_code(node, name_or_id));
    found
        .map(|node| ResolvedNode::new(name_or_id, &node.node_id))
        .ok_or_else(|| SelectionError::UnknownNode(name_or_id.to_owned()))
}

/// Like [`resolve_by_name`], but also takes a unique prefix of an id or code.
pub(crate) fn resolve_for_reading(fleet: &[NodeLine], name_or_prefix: &str) -> Result<NodeId, Failure> {
    resolve_by_name(fleet, name_or_prefix)
        .map(|resolved| resolved.node)
        .or_else(|unknown| Ok(node_by_id_prefix(fleet, name_or_prefix)?.ok_or(unknown)?))
}

fn has_all_labels<K: Ord, V: PartialEq>(labels: &BTreeMap<K, V>, wanted: &BTreeMap<K, V>) -> bool {
    wanted.iter().all(|(key, value)| labels.get(key) == Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8) -> NodeLine {
        let id = format!("{number:02x}").repeat(16);
        lucia_proto::base::json::from_str(
            &format!(
                r#"{{"nodeId":"{id}","hostname":"n{number}","verificationCode":"{code}","state":"Online"}}"#,
                code = format!("{number:02x}{number:02x}-").repeat(3).trim_end_matches('-'),
            ),
            1024,
            8,
        )
        .unwrap()
    }

    #[test]
    fn nodes_are_named_one_by_one() {
        let all = [node(1), node(2), node(3)];
        for (text, number) in [("n2", Some(2)), ("0101-0101-0101", Some(1)), (&"03".repeat(16), Some(3)), ("n9", None)]
        {
            let found = resolve_by_name(&all, text).ok().map(|resolved| resolved.node);
            assert_eq!(found, number.map(|number| node(number).node_id), "{text}");
        }
    }

    #[test]
    fn hostname_cannot_capture_another_nodes_id_or_code() {
        let victim = node(0xab);
        for typed in [victim.node_id.as_str(), victim.verification_code.as_str()] {
            let all = [NodeLine { hostname: typed.parse().unwrap(), ..node(1) }, victim.clone()];
            assert_eq!(resolve_by_name(&all, typed).unwrap().node, victim.node_id);
        }
    }
}
