//! The trait that each kind of order implements for its body, in its own file.
//!
//! A kind's file imports this module, never the table of kinds in [`super`].

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::state::StateChange;
use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::digest::Digest;
use crate::base::ids::{NodeId, StartId};
use crate::base::limits::ORDER_LIFETIME_MAX;
use crate::base::names::Hostname;
use crate::base::order_kind::OrderKind;
use crate::base::text::{escape, is_printable};
use crate::pki::key::Fingerprint;

/// Who executes an order, and therefore checks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Actor {
    /// The node that the order names.
    Node,
    /// The enrollment worker.
    Worker,
    /// The controller, for its own state only; the node and the worker do not trust it.
    Controller,
}

impl Actor {
    /// Returns the name used in a refusal.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "a node",
            Self::Worker => "the enrollment worker",
            Self::Controller => "the controller",
        }
    }
}

/// Whether an order runs once within a day, or sets a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Runs once.
    Once,
    /// Runs once, as a job that outlives the agent and reports a result.
    Job,
    /// Stays in force until a later order about the same subject.
    State,
    /// Is ordered like a state, and carried out once as a job. That job is started again if it is interrupted.
    StateJob,
}

/// An order's effect on an identity, apart from what the node does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// No effect.
    None,
    /// The instance of a cloned identity with this start id is kept.
    Keeps(Option<&'a StartId>),
    /// No instance of a cloned identity is kept: its key is barred, and its machines keep their data.
    Ends,
    /// The identity is removed, and its machine wipes its fleet data.
    Wipes,
    /// This other node's key is barred.
    Replaces(&'a NodeId),
}

impl Effect<'_> {
    /// Returns whether the node's identity is removed.
    #[must_use]
    pub const fn removes_identity(self) -> bool {
        matches!(self, Self::Ends | Self::Wipes)
    }

    /// Returns whether it decides about a cloned identity.
    #[must_use]
    pub const fn resolves_clone(self) -> bool {
        matches!(self, Self::Keeps(_) | Self::Ends)
    }
}

/// Why a valid body must not be signed: it would not do what its signer reads. Older orders may have such a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MisleadingText {
    /// A label has invisible characters.
    #[error("a label in the draft contains invisible characters; draft the order again with another label")]
    UnprintableLabel,
    /// A script starts with U+FEFF.
    #[error(
        "the script starts with a byte order mark, which hides its first line. Remove it with: \
         sed -i '1s/^\\xEF\\xBB\\xBF//' FILE"
    )]
    ByteOrderMark,
    /// A shell script has CR LF.
    #[error(
        "the script has Windows line endings, which a shell takes as part of each line's last word. Convert them with: \
         sed -i 's/\\r$//' FILE"
    )]
    WindowsLineEnds,
}

/// A file that an order names, and that its nodes download from the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OrderFile {
    /// Its SHA-256.
    pub sha256: Digest,
    /// Its size in bytes.
    pub size: u64,
}

/// Which way a kind sends large files, which the controller stores outside its database and only until they have arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyDirection {
    /// Its [`OrderBody::files`] go to the nodes.
    ToNodes,
    /// Each node sends one.
    FromNodes,
}

/// The body of a kind of order: strict JSON of one shape, signed by its hash.
pub trait OrderBody: Serialize + DeserializeOwned {
    /// The kind's title in lists.
    const TITLE: &'static str;
    /// Whether it runs once or sets a state.
    const FLOW: Flow;
    /// Who executes it; any other actor refuses it.
    const ACTORS: &'static [Actor];
    /// Whether its signer can choose code that runs as root on a node. The rule of `exec` then limits it too.
    const GIVES_ROOT: bool;
    /// The kind that a rule must allow for a permitted person to sign it. Without one, only owners can.
    const PERMITTED_AS: Option<OrderKind> = None;
    /// Whether each order of it is a revocation, so that a policy has no rule for it.
    const ONLY_REVOKES: bool = false;
    /// How long a job may wait to start, unless its owner chooses otherwise.
    const DEFAULT_LIFETIME: Duration = ORDER_LIFETIME_MAX;
    /// Whether only its [`OrderBody::files`] say what it runs, or its keys who gets a node's files. Its signer must have
    /// checked those, so a passkey can never sign it.
    const HAS_FILES: bool = false;
    /// Set if it copies files.
    const COPY_DIRECTION: Option<CopyDirection> = None;
    /// Whether the ids in its head are those of nodes. If not, it is about a key that its signer must have made, so a
    /// passkey can never sign it.
    const NAMES_NODES: bool = true;
    /// Whether a one-time job may be signed again from its first order, without the checks of its own command.
    const CAN_RETRY: bool = true;

    /// Checks that the body matches its head: these nodes and, for a revision, this subject.
    ///
    /// # Errors
    /// The first member that does not match.
    fn check_head(&self, _nodes: &[NodeId], _subject: Option<&str>) -> Result<(), OutOfBounds> {
        Ok(())
    }

    /// Describes everything that is signed in human-readable lines.
    fn describe(&self, lines: &mut Vec<String>);

    /// Returns a short summary that distinguishes the order in a list.
    fn summary(&self) -> String;

    /// Returns the files that it names.
    fn files(&self) -> Vec<OrderFile> {
        Vec::new()
    }

    /// Returns the subject of a state order, and what happens to it.
    fn state_change(&self) -> Option<StateChange> {
        None
    }

    /// Returns what its job works on. Jobs with the same subject run one after the other.
    fn job_subject(&self) -> Option<&str> {
        None
    }

    /// Returns the subject by which a rule can allow it without allowing its whole kind.
    fn rule_subject(&self) -> Option<String> {
        None
    }

    /// Returns the other kinds whose work it also does. Their rules apply too, and a passkey needs leave for each.
    fn included_kinds(&self) -> Vec<OrderKind> {
        Vec::new()
    }

    /// Returns whether it only takes something away. The controller then needs one signature, whatever the policy.
    fn is_revocation(&self) -> bool {
        Self::ONLY_REVOKES
    }

    /// Returns the name of the single node concerned. The owner saw this name, so the executor must verify it.
    fn hostname(&self) -> Option<&Hostname> {
        None
    }

    /// Returns the key that it admits as a node, which a person compares with the machine's own screen.
    fn new_key(&self) -> Option<&Fingerprint> {
        None
    }

    /// Returns its effect on an identity.
    fn effect(&self) -> Effect<'_> {
        Effect::None
    }

    /// Checks what only a new order must satisfy.
    ///
    /// # Errors
    /// See [`MisleadingText`].
    fn check_before_signing(&self) -> Result<(), MisleadingText> {
        Ok(())
    }

    /// Returns a valid body for tests.
    #[cfg(any(test, feature = "test-support"))]
    fn sample(of: &OrderSample) -> Self;
}

/// The node that a sample body refers to.
#[cfg(any(test, feature = "test-support"))]
#[derive(Clone, Debug)]
pub struct OrderSample {
    /// The node's name.
    pub hostname: Hostname,
    /// Its key.
    pub key: crate::pki::key::NodePublicKey,
    /// The current time.
    pub now: crate::base::time::UnixTime,
}

#[cfg(any(test, feature = "test-support"))]
impl OrderSample {
    /// Parses a test string into its type.
    #[must_use]
    pub fn text<T: std::str::FromStr>(text: &str) -> T {
        text.parse().unwrap_or_else(|_| unreachable!("a text of a test: {text}"))
    }
}

pub(super) fn ensure_single_node(nodes: &[NodeId]) -> Result<(), OutOfBounds> {
    ensure(nodes.len() == 1, "nodes", "exactly one")
}

pub(super) fn ensure_single_node_has_key(nodes: &[NodeId], fingerprint: &Fingerprint) -> Result<(), OutOfBounds> {
    ensure_single_node(nodes)?;
    ensure(nodes.first() == Some(&fingerprint.node_id()), "fingerprint", "must be the key of the named node")
}

/// How a tab is displayed.
const TAB: &str = "    ";

/// Renders multi-line text unambiguously, with a prefix on each line: `| ` if it is verbatim, `: ` if every four spaces
/// stand for a tab, and `! ` if characters, including backslashes, are escaped as `\u{..}`. Every line end starts a new
/// line, so nothing is omitted.
#[must_use]
pub fn quote_lines(text: &str) -> Vec<String> {
    let line = |line: &str| {
        if is_printable(line) {
            format!("| {line}")
        } else if has_unambiguous_tabs(line) {
            format!(": {}", line.replace('\t', TAB))
        } else {
            format!("! {}", escape(&line.replace('\\', "\\u{5c}")))
        }
    };
    text.split('\n').map(line).collect()
}

/// Whether spaces can stand for the tabs of a line without hiding where they are. That matters: a tab before `EOF` ends
/// a here-document and a space does not, and a tab after a backslash ends the command.
fn has_unambiguous_tabs(line: &str) -> bool {
    let trails = line.ends_with('\t') && line.contains(|c| c != '\t');
    line.split('\t').all(is_printable) && !trails && ![TAB, " \t", "\t "].iter().any(|mix| line.contains(mix))
}

pub(super) fn display_or_unknown<T: std::fmt::Display>(value: Option<&T>) -> String {
    value.map_or_else(|| "unknown".to_owned(), ToString::to_string)
}
