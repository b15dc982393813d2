//! SSH keys by account, and the form that drafts the next order about them.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::host_api::NodeLine;
use lucia_people::labels::LabelsView;
use lucia_people::owner_api::DraftState;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::AccountName;
use lucia_proto::base::text::{counted, shown};
use lucia_proto::orders::SshKeys;
use lucia_proto::orders::ssh_key::{BadSshKey, SshKeyKind};
use lucia_proto::pki::key::VerificationCode;

use super::words::spaced;
use super::{Frame, Tone};

/// The document.
#[derive(Template)]
#[template(path = "keys.html")]
pub(crate) struct Keys<'a> {
    frame: Frame,
    accounts: &'a [OrderedKeys],
    nodes: &'a [NodeLine],
    /// The kinds of key that nodes take, with a space between.
    kinds: String,
    labels: BTreeMap<NodeId, String>,
}

/// What is wrong with a key, for the form that checks it before handing it in.
fn key_words(bad: &BadSshKey) -> String {
    format!("The key is not taken: {bad}.")
}

/// What was ordered about the keys of an account.
#[derive(Clone, Debug)]
pub(crate) struct OrderedKeys {
    /// Whose.
    pub(crate) account: AccountName,
    /// The newest order that was given; nothing while one only waits.
    pub(crate) given: Option<GivenKeys>,
    /// The newest draft about it that waits for a signature.
    pub(crate) waiting: Option<VerificationCode>,
    /// The number of the next order: over that of any that somebody signed.
    pub(crate) next: u64,
}

/// An order about the keys of an account that was given.
#[derive(Clone, Debug)]
pub(crate) struct GivenKeys {
    /// The keys it sets.
    pub(crate) keys: SshKeys,
    /// How many nodes it names.
    pub(crate) nodes: usize,
    /// How many of those were removed since.
    pub(crate) gone: usize,
    /// Its number.
    pub(crate) revision: u64,
    /// Which order it is.
    pub(crate) code: VerificationCode,
    /// Where it stands.
    pub(crate) state: DraftState,
}

/// Whom an order is for, and who of them is gone.
fn nodes_words(&GivenKeys { nodes, gone, .. }: &GivenKeys) -> String {
    let count = |count: usize| counted(u64::try_from(count).unwrap_or(u64::MAX), "node");
    match (nodes.saturating_sub(gone), gone) {
        (_, 0) => count(nodes),
        (0, 1) => "nobody: its node was removed".to_owned(),
        (0, gone) => format!("nobody: its {gone} nodes were removed"),
        (left, 1) => format!("{}; 1 was removed", count(left)),
        (left, gone) => format!("{}; {gone} were removed", count(left)),
    }
}

impl<'a> Keys<'a> {
    /// The document; `nodes` are those that an order may name.
    pub(crate) fn new(frame: Frame, accounts: &'a [OrderedKeys], nodes: &'a [NodeLine]) -> Self {
        Self {
            frame,
            accounts,
            nodes,
            kinds: SshKeyKind::ALL.map(SshKeyKind::as_str).join(" "),
            labels: BTreeMap::new(),
        }
    }

    /// The same with each node's labels.
    pub(crate) fn labelled(self, view: LabelsView) -> Self {
        Self { labels: view.nodes.into_iter().map(|node| (node.node_id, spaced(&node.labels))).collect(), ..self }
    }
}
