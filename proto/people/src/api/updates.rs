//! The fleet's table of package updates.

use std::cmp::Reverse;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::{Message, UpdateState, Updates};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::updates::{PackageText, UpdateGaps};
use serde::{Deserialize, Serialize};

/// How many characters of a node's message the table shows. The node's own view has the full text.
const MESSAGE_SHOWN: usize = 120;

/// Response of `Updates`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UpdatesView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// Every node, worst first: failed, then by security updates, reboot needed, updates, and not checked.
    pub nodes: Vec<UpdatesLine>,
}

/// The updates of one node, without the names of the packages.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UpdatesLine {
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// Whether it is online.
    pub state: Liveness,
    /// What it is doing about updates; absent if its agent does not report them.
    pub activity: Option<UpdateState>,
    /// When it last checked. If absent, the counts mean nothing.
    pub checked_at: Option<UnixTime>,
    /// Packages that would be upgraded.
    pub count: u32,
    /// How many of them are security updates.
    pub security_count: u32,
    /// Packages that are held or kept back.
    pub kept_back: u32,
    /// What the counts leave out; absent if its agent has not reported that.
    pub gaps: Option<UpdateGaps>,
    /// The same for all nodes that are offered the same versions; absent if its agent has not reported that.
    pub offer: Option<Digest>,
    /// Whether it needs a reboot.
    pub restart_required: bool,
    /// Other programs that upgrade it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_upgraders: Vec<PackageText>,
    /// The start of the node's message.
    pub message: Option<Message>,
}

/// Returns whether a count of updates means anything. Zero does not after a failed check, nor until the next has ended.
pub(crate) fn is_count_known(checked_at: Option<UnixTime>, count: u32, state: UpdateState, has_message: bool) -> bool {
    checked_at.is_some()
        && match state {
            _ if count > 0 => true,
            UpdateState::Idle => true,
            UpdateState::Checking | UpdateState::Installing => !has_message,
            UpdateState::Failed => false,
        }
}

impl UpdatesLine {
    /// Builds the entry for a node that last reported `updates`.
    #[must_use]
    pub fn new(node_id: NodeId, hostname: Hostname, state: Liveness, updates: Option<&Updates>) -> Self {
        let detail = updates.and_then(|updates| updates.detail.as_ref());
        let shorten = |text: &str| {
            let more = if text.chars().count() > MESSAGE_SHOWN { "..." } else { "" };
            Message::from_str_lossy(&format!("{text:.MESSAGE_SHOWN$}{more}"))
        };
        Self {
            node_id,
            hostname,
            state,
            activity: updates.map(|updates| updates.state),
            checked_at: updates.and_then(|updates| updates.checked_at),
            count: updates.map_or(0, |updates| updates.count),
            security_count: updates.map_or(0, |updates| updates.security_count),
            kept_back: detail.map_or(0, |detail| detail.kept_back.count),
            gaps: detail.and_then(|detail| detail.gaps.clone()),
            offer: detail.and_then(|detail| Some(detail.offer.as_ref()?.digest)),
            restart_required: updates.is_some_and(|updates| updates.restart_required),
            other_upgraders: detail.map(|detail| detail.other_upgraders.to_vec()).unwrap_or_default(),
            message: updates.and_then(|updates| shorten(updates.message.as_ref()?.as_str())),
        }
    }

    /// Returns whether its counts mean anything.
    #[must_use]
    pub fn has_known_count(&self) -> bool {
        self.activity.is_some_and(|state| is_count_known(self.checked_at, self.count, state, self.message.is_some()))
    }

    /// Returns its count of security updates, unless that is zero only because it has no source for them.
    #[must_use]
    pub fn known_security_count(&self) -> Option<u32> {
        let lacks_source = self.gaps.as_ref().is_some_and(|gaps| gaps.lacks_security_source);
        Some(self.security_count).filter(|count| self.has_known_count() && (*count > 0 || !lacks_source))
    }

    /// Returns a key that sorts the worst first.
    #[must_use]
    pub fn sort_key(&self) -> impl Ord + use<> {
        let failed = self.activity == Some(UpdateState::Failed);
        let has_gap = self.gaps.as_ref().is_some_and(|gaps| gaps.lacks_security_source || gaps.blocked_fixes.count > 0);
        Reverse((failed, self.security_count, has_gap, self.restart_required, self.count, self.checked_at.is_none()))
    }
}
