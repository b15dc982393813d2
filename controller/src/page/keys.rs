//! The SSH keys that nodes report, and the forms that grant or revoke one.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use lucia_people::api::labels::LabelsView;
use lucia_people::api::states::{NodeStates, StateCondition, StateGroup, StateLine, group_lines};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::orders::ssh_key::{BadSshKey, SshKeyKind};

use super::words::space_separated_labels;
use super::{PageContext, Tone};

/// Nodes named in one cell; the rest are counted.
const NODES_NAMED: usize = 6;

/// Rows that one node may add, so that it can neither bloat the page nor push out the rows of others.
const ROWS_PER_NODE: usize = 200;

#[derive(Template)]
#[template(path = "keys.html")]
pub(crate) struct KeysPage<'a> {
    frame: PageContext,
    groups: Vec<StateGroup<'a>>,
    omitted_rows: usize,
    nodes: &'a [NodeStates],
    /// The key types that nodes accept, separated by spaces.
    kinds: String,
    labels: BTreeMap<NodeId, String>,
    /// Each node's index in `nodes`.
    indexes: BTreeMap<&'a NodeId, usize>,
}

fn invalid_key_message(error: &BadSshKey) -> String {
    format!("Cannot use this key: {error}.")
}

fn name_nodes(nodes: &[&NodeStates]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| node.hostname.to_string()).collect();
    super::filter::abbreviated_list(&names, NODES_NAMED)
}

/// The accounts that the node is known to allow, with spaces between.
fn accounts_with_keys(node: &NodeStates) -> String {
    let installed = node.lines.iter().filter(|line| line.condition == StateCondition::Installed);
    Vec::from_iter(installed.map(StateLine::account).collect::<BTreeSet<_>>()).join(" ")
}

const fn tone(condition: &StateCondition) -> Tone {
    match condition {
        StateCondition::Installed => Tone::Ok,
        StateCondition::Ordered => Tone::Wait,
        _ => Tone::Bad,
    }
}

impl<'a> KeysPage<'a> {
    pub(crate) fn new(frame: PageContext, nodes: &'a [NodeStates]) -> Self {
        let kinds = SshKeyKind::ALL.map(SshKeyKind::as_str).join(" ");
        let (mut groups, mut rows) = (group_lines(nodes), BTreeMap::<&NodeId, usize>::new());
        let total = groups.len();
        groups.retain(|group| {
            group.nodes.iter().any(|node| {
                let added = rows.entry(&node.node_id).or_default();
                *added += 1;
                *added <= ROWS_PER_NODE
            })
        });
        let indexes = nodes.iter().map(|node| &node.node_id).zip(0..).collect();
        Self { indexes, frame, omitted_rows: total - groups.len(), groups, nodes, kinds, labels: BTreeMap::new() }
    }

    pub(crate) fn with_labels(self, view: LabelsView) -> Self {
        Self {
            labels: view.nodes.into_iter().map(|node| (node.node_id, space_separated_labels(&node.labels))).collect(),
            ..self
        }
    }

    /// A row's nodes as ranges of indexes, such as `0-11 14-14`. Their ids would make a large fleet's page huge.
    fn positions(&self, group: &StateGroup<'_>) -> String {
        let indexes: Vec<_> = group.nodes.iter().filter_map(|node| self.indexes.get(&node.node_id).copied()).collect();
        let ranges = indexes.chunk_by(|before, next| before + 1 == *next);
        Vec::from_iter(ranges.filter_map(|run| Some(format!("{}-{}", run.first()?, run.last()?)))).join(" ")
    }

    /// Names the nodes whose keys are not, or not fully, known.
    fn unknown_nodes(&self) -> Option<String> {
        let unknown: Vec<_> = self.nodes.iter().filter(|node| !node.is_fully_reported()).collect();
        (!unknown.is_empty()).then(|| name_nodes(&unknown))
    }
}
