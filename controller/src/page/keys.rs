//! SSH keys by account, and the form that adds or revokes one.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::host_api::NodeLine;
use lucia_people::labels::LabelsView;
use lucia_people::owner_api::DraftState;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::AccountName;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::orders::SshKeys;
use lucia_proto::orders::ssh_key::{BadSshKey, SshKeyKind};
use lucia_proto::pki::key::VerificationCode;

use super::words::space_separated_labels;
use super::{PageContext, Tone};

#[derive(Template)]
#[template(path = "keys.html")]
pub(crate) struct KeysPage<'a> {
    frame: PageContext,
    accounts: &'a [AccountKeyOrders],
    nodes: &'a [NodeLine],
    /// The key types that nodes accept, separated by spaces.
    kinds: String,
    labels: BTreeMap<NodeId, String>,
}

fn invalid_key_message(error: &BadSshKey) -> String {
    format!("Cannot use this key: {error}.")
}

/// The orders about one account's keys.
#[derive(Clone, Debug)]
pub(crate) struct AccountKeyOrders {
    pub(crate) account: AccountName,
    /// The newest signed order.
    pub(crate) given: Option<SignedKeyOrder>,
    /// The newest unsigned draft.
    pub(crate) waiting: Option<VerificationCode>,
    /// The next revision, which is higher than that of any signed order.
    pub(crate) next: u64,
}

/// A signed order that sets an account's keys.
#[derive(Clone, Debug)]
pub(crate) struct SignedKeyOrder {
    pub(crate) keys: SshKeys,
    /// How many nodes it names.
    pub(crate) nodes: usize,
    /// How many of those have been removed since.
    pub(crate) gone: usize,
    pub(crate) revision: u64,
    pub(crate) code: VerificationCode,
    pub(crate) state: DraftState,
}

fn describe_node_count(&SignedKeyOrder { nodes, gone, .. }: &SignedKeyOrder) -> String {
    let count = |count: usize| pluralize(u64::try_from(count).unwrap_or(u64::MAX), "node");
    match (nodes.saturating_sub(gone), gone) {
        (_, 0) => count(nodes),
        (left, gone) => format!("{} ({gone} removed)", count(left)),
    }
}

impl<'a> KeysPage<'a> {
    /// `nodes` are those that an order may name.
    pub(crate) fn new(frame: PageContext, accounts: &'a [AccountKeyOrders], nodes: &'a [NodeLine]) -> Self {
        Self {
            frame,
            accounts,
            nodes,
            kinds: SshKeyKind::ALL.map(SshKeyKind::as_str).join(" "),
            labels: BTreeMap::new(),
        }
    }

    pub(crate) fn with_labels(self, view: LabelsView) -> Self {
        Self {
            labels: view.nodes.into_iter().map(|node| (node.node_id, space_separated_labels(&node.labels))).collect(),
            ..self
        }
    }
}
