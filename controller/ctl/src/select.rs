//! Chooses the nodes of an order by name, by pattern and by label.

pub(crate) mod filter;
pub(crate) mod find;
pub(crate) mod hostnames;
pub(crate) mod prefix;
pub(crate) mod registered;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Arg, ArgAction, Args};
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::labels::{BadLabels, LabelSelector, Labels};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::register::{Register, RegisteredNode};

use crate::client::Client;
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};
use crate::select::filter::{FilterError, LabelConditions, NodeFilter};
use crate::select::find::{matches_name_id_or_code, node_by_id_prefix};
use crate::select::registered::{RegisterLookupError, fetch_rows, fetch_unconfirmed_labels, find_registered};

problems! {
    /// Why no nodes were chosen.
    pub(crate) enum SelectionError {
        UnknownNode(text: String) = "not_found", NOT_FOUND, ["unknown node \"{}\"", escape(text)], ["see luciactl nodes"];
        NoNodes = "not_found", NOT_FOUND, ["the fleet has no nodes"], ["add one with luciactl nodes add USER@HOST"];
        AllLeaving = "not_found", NOT_FOUND, ["every chosen node is leaving the fleet"], ["see luciactl nodes"];
        Unconfirmed(nodes: String) = "label_unconfirmed", USAGE, ["no owner has signed the labels of {nodes} yet."],
            ["Read and sign them once with: luciactl nodes label --confirm"];
        Misplaced = "", USAGE, ["nodes were chosen before the command"], ["put their names, --node, --label and --all after it"];
        Arguments(usage: &'static str) = "", USAGE, ["wrong number of arguments"],
            ["use luciactl {usage}"];
        Invalid(why: BadLabels) = "", USAGE, ["invalid labels: {why}"];
    }
}

// The arguments that choose nodes, the same in every command. A doc comment here would become their help.
#[derive(Debug, Default, Args)]
pub(crate) struct NodeChoice {
    /// The nodes, by hostname, id, verification code, or a pattern such as 'web-*'. Separate several with commas.
    #[arg(value_name = "NODES")]
    pub(crate) nodes: Vec<String>,
    /// The same as NODES. Can be repeated.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub(crate) node: Vec<String>,
    /// Choose the nodes that have this label, or with KEY!=VALUE those that lack it. Several, and a pattern, must all match.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) label: Vec<LabelConditions>,
    /// Choose every node.
    #[arg(long, conflicts_with = "label")]
    pub(crate) all: bool,
}

impl NodeChoice {
    fn words(&self) -> impl Iterator<Item = String> {
        self.nodes.iter().flat_map(|list| list.split(',')).map(str::to_owned).chain(self.node.clone())
    }

    fn patterns(&self) -> Vec<String> {
        self.words().filter(|word| word.contains('*')).collect()
    }

    /// Returns the nodes that are named in full. They are chosen whatever the filter says.
    pub(crate) fn node_names(&self) -> Vec<String> {
        self.words().filter(|word| !word.contains('*')).collect()
    }

    /// Returns the name, if the choice is nothing but one name.
    pub(crate) fn single_name(&self) -> Option<String> {
        <[String; 1]>::try_from(self.node_names()).ok().filter(|_| !self.has_filter()).map(|[name]| name)
    }

    pub(crate) fn has_filter(&self) -> bool {
        !self.label.is_empty() || !self.patterns().is_empty()
    }

    fn filter(&self) -> Result<Option<NodeFilter>, FilterError> {
        NodeFilter::new(self.patterns(), &self.label)
    }

    /// Returns the labels that nodes must have, unless there are none, or the filter asks for more.
    pub(crate) fn plain_labels(&self) -> Option<Labels> {
        merge_selectors(self.filter().ok()??.as_plain_labels()?).ok()
    }

    /// Returns whether a node could be chosen that no owner has named or labeled.
    pub(crate) fn takes_unlabeled_nodes(&self) -> bool {
        self.all || matches!(self.filter(), Ok(Some(filter)) if !filter.requires_label())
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
        let reads_labels = !self.label.is_empty();
        let labels = if reads_labels { client.fetch_labels().await? } else { BTreeMap::new() };
        self.retain_chosen(&mut fleet, &labels)?;
        Ok(fleet)
    }

    /// Like [`Self::select_for_reading`], with lists that the caller has fetched.
    pub(crate) fn retain_chosen(
        &self,
        fleet: &mut Vec<NodeLine>,
        labels: &BTreeMap<NodeId, Labels>,
    ) -> Result<(), Failure> {
        if self.all || self.is_empty() {
            return Ok(());
        }
        let mut chosen: BTreeSet<_> =
            self.node_names().iter().map(|name| resolve_for_reading(fleet, name)).collect::<Result<_, _>>()?;
        if let Some(filter) = self.filter()? {
            let nodes = fleet.iter().map(|node| (node.node_id.clone(), &node.hostname, labels.get(&node.node_id)));
            chosen.extend(filter.choose(nodes)?);
        }
        fleet.retain(|node| chosen.contains(&node.node_id));
        Ok(())
    }

    /// Returns the nodes that the patterns and labels choose, for reading. Without those, it is empty.
    pub(crate) async fn fetch_filtered(&self, client: &Client) -> Result<BTreeSet<NodeId>, Failure> {
        let Some(filter) = self.filter()? else { return Ok(BTreeSet::new()) };
        let labels = if filter.reads_labels() { client.fetch_labels().await? } else { BTreeMap::new() };
        let fleet = client.fetch_nodes().await?.nodes;
        Ok(filter.choose(fleet.iter().map(|node| (node.node_id.clone(), &node.hostname, labels.get(&node.node_id))))?)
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

/// The nodes of an order, chosen in the register.
pub(crate) struct Selection {
    pub(crate) nodes: BTreeSet<NodeId>,
    /// Those that were named, in that order.
    pub(crate) typed: Vec<NodeId>,
}

impl Selection {
    pub(crate) async fn of_members(client: &Client, register: &Register, choice: &NodeChoice) -> Result<Self, Failure> {
        Self::new(client, register, choice, RegisteredNode::is_managed).await
    }

    /// Also chooses the removed nodes whose access is not yet withdrawn.
    pub(crate) async fn for_revocation(
        client: &Client,
        register: &Register,
        choice: &NodeChoice,
    ) -> Result<Self, Failure> {
        Self::new(client, register, choice, RegisteredNode::is_listed).await
    }

    async fn new(
        client: &Client,
        register: &Register,
        choice: &NodeChoice,
        is_eligible: fn(&RegisteredNode) -> bool,
    ) -> Result<Self, Failure> {
        let resolve = |text: &String| match find_registered(register, text)? {
            node if node.is_member() || is_eligible(node) => Ok(node.id()),
            node => Err(RegisterLookupError::Removed(Box::new(node.clone()))),
        };
        let typed = choice.node_names().iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        let mut nodes: BTreeSet<_> = typed.iter().cloned().collect();
        let eligible = register.nodes.iter().filter(|node| is_eligible(node));
        if choice.all {
            nodes.extend(eligible.map(RegisteredNode::id));
            nodes.first().ok_or(SelectionError::NoNodes)?;
        } else if let Some(filter) = choice.filter()? {
            if filter.reads_labels() {
                refuse_unconfirmed_match(client, register, &filter).await?;
            }
            nodes.extend(filter.choose(eligible.map(|node| (node.id(), &node.hostname, node.labels.as_ref())))?);
        }
        Ok(Self { nodes, typed })
    }

    /// Leaves out the nodes that were not named and are leaving, which would hold up an order. Returns the controller's
    /// lines about the others.
    pub(crate) async fn skip_leaving(
        &mut self,
        client: &Client,
        register: &Register,
    ) -> Result<Vec<NodeLine>, Failure> {
        let lines: Vec<NodeLine> = fetch_rows(client, register, &self.nodes).await?;
        let (leaving, staying): (Vec<_>, Vec<_>) =
            lines.into_iter().partition(|line| line.is_leaving_or_gone() && !self.typed.contains(&line.node_id));
        let skipped = leaving.iter().filter(|line| self.nodes.remove(&line.node_id));
        let skipped: Vec<_> = skipped.filter_map(|line| Some(&register.node(&line.node_id)?.hostname)).collect();
        // Only the controller says so, and it could hide a node from an order this way.
        if let Some(names) = abbreviated_list(skipped, true) {
            print_note(&format!(
                "Warning: this skips {names}, which the controller reports as leaving. See luciactl why NODE."
            ));
            self.nodes.first().ok_or(SelectionError::AllLeaving)?;
        }
        Ok(staying)
    }
}

/// An order would otherwise run on other nodes than lists show for these labels.
async fn refuse_unconfirmed_match(client: &Client, register: &Register, filter: &NodeFilter) -> Result<(), Failure> {
    let unconfirmed = fetch_unconfirmed_labels(client, register).await?;
    let matching = unconfirmed.iter().filter(|(node, labels)| {
        filter.matches(&node.hostname, labels) || filter.matches(&node.hostname, &Labels::default())
    });
    match abbreviated_list(matching.map(|(node, _)| &node.hostname), false) {
        Some(names) => Err(SelectionError::Unconfirmed(names).into()),
        None => Ok(()),
    }
}

pub(crate) fn merge_selectors(selectors: &[LabelSelector]) -> Result<Labels, SelectionError> {
    selectors.iter().map(ToString::to_string).collect::<Vec<_>>().join(",").parse().map_err(SelectionError::Invalid)
}

/// Returns the node that the controller lists under this hostname, id or code.
fn resolve_by_name(fleet: &[NodeLine], name_or_id: &str) -> Result<NodeId, SelectionError> {
    let found = fleet.iter().find(|node| matches_name_id_or_code(node, name_or_id));
    found.map(|node| node.node_id.clone()).ok_or_else(|| SelectionError::UnknownNode(name_or_id.to_owned()))
}

/// Like [`resolve_by_name`], but also takes a unique prefix of an id or code.
pub(crate) fn resolve_for_reading(fleet: &[NodeLine], name_or_prefix: &str) -> Result<NodeId, Failure> {
    resolve_by_name(fleet, name_or_prefix)
        .or_else(|unknown| Ok(node_by_id_prefix(fleet, name_or_prefix)?.ok_or(unknown)?))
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
            let found = resolve_by_name(&all, text).ok();
            assert_eq!(found, number.map(|number| node(number).node_id), "{text}");
        }
    }

    #[test]
    fn hostname_cannot_capture_another_nodes_id_or_code() {
        let victim = node(0xab);
        for typed in [victim.node_id.as_str(), victim.verification_code.as_str()] {
            let all = [NodeLine { hostname: typed.parse().unwrap(), ..node(1) }, victim.clone()];
            assert_eq!(resolve_by_name(&all, typed).unwrap(), victim.node_id);
        }
    }
}
