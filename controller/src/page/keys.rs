//! The SSH keys that nodes report, and the forms that grant or revoke one.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::api::labels::LabelsView;
use lucia_people::api::states::{NodeStates, StateCondition, StateGroup, group_lines};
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
}

fn invalid_key_message(error: &BadSshKey) -> String {
    format!("Cannot use this key: {error}.")
}

fn name_nodes(nodes: &[&NodeStates]) -> String {
    let names: Vec<_> = nodes.iter().map(|node| node.hostname.to_string()).collect();
    super::filter::abbreviated_list(&names, NODES_NAMED)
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
        Self { frame, omitted_rows: total - groups.len(), groups, nodes, kinds, labels: BTreeMap::new() }
    }

    pub(crate) fn with_labels(self, view: LabelsView) -> Self {
        Self {
            labels: view.nodes.into_iter().map(|node| (node.node_id, space_separated_labels(&node.labels))).collect(),
            ..self
        }
    }

    /// Names the nodes whose keys are not, or not fully, known.
    fn unknown_nodes(&self) -> Option<String> {
        let unknown: Vec<_> = self.nodes.iter().filter(|node| !node.is_fully_reported()).collect();
        (!unknown.is_empty()).then(|| name_nodes(&unknown))
    }
}
