//! What nodes report of their states, beside what owners ordered. The page, `luciactl keys` and `why` all show these
//! lines, so they agree.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_proto::base::bounded::List;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{DRAFTS_MAX, NODES_PER_ANSWER_MAX, STATUS_ENTRIES_MAX};
use lucia_proto::base::names::{AccountName, Hostname};
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::ssh_key::SshFingerprint;
use lucia_proto::orders::status::{StateProblem, StateStatus};
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

/// The longest `wait` of the call `WorkerTime`.
pub const WORKER_TIME_WAIT_MAX: Duration = Duration::from_secs(8);
/// Lines of one node: what it reports, and what is pending.
const NODE_LINES_MAX: usize = STATUS_ENTRIES_MAX + DRAFTS_MAX;

/// Response of `States`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct StatesView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// One page of nodes, sorted by hostname.
    pub nodes: List<NodeStates, NODES_PER_ANSWER_MAX>,
    /// Pass this name as `after` to get the next page. Absent on the last page.
    pub next: Option<Hostname>,
}

/// The states of one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeStates {
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// When it last confirmed its report; absent if it has sent none, so that what it has is unknown.
    pub reported_at: Option<UnixTime>,
    /// Why it may have more than it reports.
    pub problem: Option<StateProblem>,
    /// Whether it has left the fleet, and signed that it has withdrawn all access.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_withdrawn: bool,
    /// What it reports, then what is pending.
    pub lines: List<StateLine, NODE_LINES_MAX>,
}

impl NodeStates {
    /// Returns whether the node's lines are all that it has.
    #[must_use]
    pub const fn is_fully_reported(&self) -> bool {
        self.reported_at.is_some() && self.problem.is_none()
    }
}

/// One subject on one node, compared with the orders.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub struct StateLine {
    /// As the node reports it or, if it does not, as the order has it.
    pub status: StateStatus,
    /// The result of the comparison.
    pub condition: StateCondition,
    /// With `revoked`: the order that the node has not applied.
    pub revocation: Option<VerificationCode>,
}

/// How a subject on a node compares with the orders. If several apply, the first counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum StateCondition {
    /// The node cannot read what it has, so this may work even if it was revoked.
    Unknown,
    /// An owner revoked it, and the node still has it.
    Revoked,
    /// The node has it and knows no order for it.
    Unexplained,
    /// The owner or the owner key that signed its order has been removed.
    Orphaned,
    /// The node accepted its order and cannot apply it.
    Skipped,
    /// The node accepted its order, and no longer has it.
    Missing,
    /// It is ordered, and the node has not confirmed it.
    Ordered,
    /// The node has it, as ordered.
    Installed,
}

impl StateCondition {
    /// Returns the text for a table's cell.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Revoked => "revoked, still installed",
            Self::Unexplained => "installed, no known order",
            Self::Orphaned => "signer removed",
            Self::Skipped => "skipped",
            Self::Missing => "ordered, missing",
            Self::Ordered => "pending",
            Self::Installed => "installed",
        }
    }
}

// SSH keys are the only kind of state so far, so the wording is theirs.
impl StateLine {
    /// Returns the account of an SSH key. Safe to display.
    #[must_use]
    pub fn account(&self) -> String {
        self.status.subject.scope.as_ref().map_or_else(String::new, |scope| escape(scope.as_str()))
    }

    /// Returns the fingerprint of an SSH key. Safe to display.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        escape(self.status.subject.name.as_str())
    }

    /// Returns the owner's name for it, or a dash. Safe to display.
    #[must_use]
    pub fn label(&self) -> String {
        self.status.origin.as_ref().map_or_else(|| "-".to_owned(), |origin| escape(origin.label.as_str()))
    }

    /// Returns a short form of [`Self::describe_difference`] for lists.
    #[must_use]
    pub fn summarize_difference(&self) -> String {
        format!("SSH key of {}: {}", self.account(), self.condition.label())
    }

    /// Describes what is wrong on `node`, which may be several names with commas, and how to fix it.
    #[must_use]
    pub fn describe_difference(&self, node: impl std::fmt::Display) -> String {
        let (account, fingerprint) = (self.account(), self.fingerprint());
        let key = format!("the SSH key {fingerprint} of {account}");
        // A stolen node could report text that a shell would run.
        let revoke = if account.parse::<AccountName>().is_ok() && fingerprint.parse::<SshFingerprint>().is_ok() {
            format!("luciactl keys remove {account} {fingerprint} {node}")
        } else {
            return "it reports a malformed SSH key, so it may be compromised".to_owned();
        };
        match self.condition {
            StateCondition::Unknown => {
                format!("{key} may work, even if it was revoked. For the fix, run on the node: lucia-node-agent why")
            }
            StateCondition::Revoked => {
                let code = self.revocation.as_ref().map_or("", VerificationCode::as_str);
                format!(
                    "{key} is revoked, but still works. If the node is online (luciactl nodes), see luciactl orders result {code}, or revoke it again: {revoke}"
                )
            }
            StateCondition::Unexplained => format!(
                "{key} is installed, but the node has lost its order. To keep it, add it again; to revoke it: {revoke}"
            ),
            StateCondition::Orphaned => {
                format!(
                    "{key} was granted by a signer who was removed or has lost that right. Run: luciactl keys review"
                )
            }
            StateCondition::Skipped => {
                let why = self.status.problem.as_ref().map_or_else(String::new, |why| escape(why.as_str()));
                let what = if self.status.is_in_place() { "is installed, but" } else { "is not installed:" };
                format!("{key} {what} {why}. Fix that on the node, or revoke it: {revoke}")
            }
            StateCondition::Missing => format!(
                "{key} was granted, but the node no longer has it. Either this controller has lost its revocation, or \
                 the node has lost its state. Add it again only if it should work; otherwise: {revoke}"
            ),
            StateCondition::Ordered => {
                format!("{key} is ordered, but the node has not confirmed it. See why: luciactl orders")
            }
            StateCondition::Installed => format!("{key} is installed"),
        }
    }
}

/// A line that several nodes share.
#[derive(Clone, Debug)]
pub struct StateGroup<'a> {
    /// The line.
    pub line: &'a StateLine,
    /// The nodes that have it, in the order of the input.
    pub nodes: Vec<&'a NodeStates>,
}

impl StateGroup<'_> {
    /// Returns the time of the oldest of its nodes' reports; `None` if one of them has sent none.
    #[must_use]
    pub fn oldest_report(&self) -> Option<UnixTime> {
        self.nodes.iter().map(|node| node.reported_at).min().flatten()
    }
}

/// Groups equal lines, sorted by scope, label and name.
#[must_use]
pub fn group_lines(nodes: &[NodeStates]) -> Vec<StateGroup<'_>> {
    let mut groups = BTreeMap::new();
    for node in nodes {
        for line in node.lines.iter() {
            let StateStatus { subject, origin, expires_at, problem, .. } = &line.status;
            let (label, order) = origin.as_ref().map(|origin| (&origin.label, origin.order)).unzip();
            // Everything that is shown is part of the key, or one node could falsify the row of others.
            let signers: Vec<_> = origin
                .iter()
                .flat_map(|origin| origin.signers.iter())
                .map(|one| (&one.owner, one.key.to_string()))
                .collect();
            let key = (&subject.scope, label, &subject.name, line.condition, order, problem, expires_at, signers);
            groups.entry(key).or_insert_with(|| StateGroup { line, nodes: Vec::new() }).nodes.push(node);
        }
    }
    groups.into_values().collect()
}
