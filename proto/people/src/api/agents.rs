//! Each node's agent version, features and policy, from its last heartbeat. The page and `luciactl` use this to warn,
//! before signing, about orders that a node will refuse, and to suggest a fix.

use std::collections::{BTreeMap, BTreeSet};

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::{self, AgentVersion, SupportedKinds};
use lucia_proto::node::agent_update::{LastUpdate, PACKAGE_VERSION, UpdateStage};
use lucia_proto::node::feature::FeatureName;
use lucia_proto::node::heartbeat::{HeartbeatFields, Message};
use lucia_proto::node::updates::PATCH_RUNS;
use lucia_proto::orders::{Body, OrderKind, SCRIPT_INPUTS};
use lucia_proto::owners::policy::Rule;
use serde::{Deserialize, Serialize};

/// What every list says of a removed node.
pub const REMOVED: &str = "removed, access not yet withdrawn";

/// The features without which an agent refuses some orders of a kind that it knows.
const ORDER_FEATURES: [&str; 3] = [PATCH_RUNS, SCRIPT_INPUTS, lucia_proto::owners::rules::RULES];

/// Response of `GET /api/host/agents`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AgentsView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// One page of agents, sorted by hostname: at most 1000.
    pub agents: Vec<AgentLine>,
    /// Pass this name as `after` to get the next page. Absent on the last page.
    pub next: Option<Hostname>,
}

/// The agent of one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AgentLine {
    /// The node.
    pub node_id: NodeId,
    /// Its name.
    pub hostname: Hostname,
    /// The agent's version; absent if it does not report one.
    pub version: Option<AgentVersion>,
    /// The id of the release that it runs.
    pub release: Option<Digest>,
    /// The version of the installed package.
    pub package_version: Option<AgentVersion>,
    /// Its last update, whether by an order or by apt.
    pub last_update: Option<AgentUpdate>,
    /// Each kind of order that nodes carry out, and whether this node supports and allows it.
    pub kinds: Vec<AgentKind>,
    /// Whether the node was removed, and has not yet withdrawn access.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_removed: bool,
    /// Whether its policy file cannot be used, so that it refuses new orders.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_invalid_policy: bool,
    /// What the agent is too old for: any of `patch-runs`, `script-inputs` and `rules`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_features: Vec<FeatureName>,
}

/// The last update of a node's agent, as the node reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AgentUpdate {
    /// Its stage.
    pub stage: UpdateStage,
    /// When it reached that stage. The node converts this to the controller's clock.
    pub at: UnixTime,
    /// The new version.
    pub version: AgentVersion,
    /// What happened, in the node's own words.
    pub description: Message,
}

impl AgentUpdate {
    /// Reads it from a heartbeat.
    #[must_use]
    pub fn from_heartbeat(heartbeat: &HeartbeatFields) -> Option<Self> {
        let LastUpdate { stage, at, version, description } = LastUpdate::from_extensions(&heartbeat.extensions)?;
        Some(Self { stage, at, version: version.as_str().parse().ok()?, description })
    }

    /// Returns a short form for lists: `0.4.1 rolled back 5 min ago`.
    #[must_use]
    pub fn summary(&self, now: UnixTime) -> String {
        let (version, ago) = (escape(self.version.as_str()), format_duration(now.since(self.at)));
        match self.stage {
            UpdateStage::Trial => format!("{version} on trial for {ago}"),
            UpdateStage::Confirmed => format!("{version} confirmed {ago} ago"),
            UpdateStage::RolledBack => format!("{version} rolled back {ago} ago"),
        }
    }

    /// Returns the node's sentence without its period. Safe to display.
    #[must_use]
    pub fn sentence(&self) -> String {
        escape(self.description.as_str().trim_end_matches('.'))
    }
}

/// Returns the start of a release id, which is enough for a person to tell two releases apart.
#[must_use]
pub fn short_release_id(id: Digest) -> String {
    format!("{:.8}", id.to_string())
}

/// Returns `0.4.1`, or with an id `0.4.1 (1a2b3c4d)`. Safe to display.
#[must_use]
pub fn describe_release(version: &AgentVersion, id: Option<Digest>) -> String {
    escape(version.as_str()) + &id.map(|id| format!(" ({})", short_release_id(id))).unwrap_or_default()
}

/// Returns the versions that these agents run with more than one release id, so that lists must show the id too.
pub fn versions_with_several_builds<'a>(
    agents: impl Iterator<Item = (Option<&'a AgentVersion>, Option<Digest>)>,
) -> BTreeSet<AgentVersion> {
    let mut first_ids = BTreeMap::new();
    let known = agents.filter_map(|(version, id)| version.zip(id));
    known
        .filter(|(version, id)| *first_ids.entry(*version).or_insert(*id) != *id)
        .map(|(version, _)| version.clone())
        .collect()
}

/// One kind of order on one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AgentKind {
    /// The name of the kind.
    pub kind: FeatureName,
    /// Whether the agent supports it. The controller delivers only supported kinds.
    #[serde(rename = "carried")]
    pub supported: bool,
    /// The rule for it in the node's policy file; absent if not reported.
    pub rule: Option<Rule>,
}

/// What prevents a node from carrying out a signed order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The agent does not know the kind.
    Unsupported,
    /// The machine's policy forbids it.
    Forbidden,
    /// The machine's policy requires two owners.
    TwoOwners,
    /// The machine's policy cannot be used.
    InvalidPolicy,
}

impl AgentLine {
    /// Builds the entry from a node's last heartbeat. Rules are absent if the node reported no policy.
    #[must_use]
    pub fn new(node_id: NodeId, hostname: Hostname, heartbeat: &HeartbeatFields) -> Self {
        let (supported, rules) =
            (SupportedKinds::from_features(&heartbeat.features), agent::reported_policy(&heartbeat.extensions));
        let kind = |kind: OrderKind| {
            let rule = rules.as_ref().map(|rules| rules.effective_rule(kind));
            Some(AgentKind { kind: kind.as_str().parse().ok()?, supported: supported.contains(kind), rule })
        };
        let kinds = agent::node_order_kinds().filter_map(kind).collect();
        let missing = ORDER_FEATURES.into_iter().filter(|feature| !heartbeat.features.has(feature));
        Self {
            node_id,
            hostname,
            version: agent::reported_version(&heartbeat.extensions),
            release: heartbeat.agent_release,
            package_version: heartbeat.extensions.get(PACKAGE_VERSION).and_then(|text| text.parse().ok()),
            last_update: AgentUpdate::from_heartbeat(heartbeat),
            kinds,
            is_removed: false,
            has_invalid_policy: heartbeat.extensions.get(agent::INVALID_POLICY).is_some(),
            missing_features: missing.filter_map(|feature| feature.parse().ok()).collect(),
        }
    }

    /// Returns whether the agent is too old for a feature that some orders need.
    #[must_use]
    pub fn lacks(&self, feature: &str) -> bool {
        self.missing_features.iter().any(|missing| missing.as_str() == feature)
    }

    /// Returns what blocks an order of this kind; `None` also for kinds that nodes do not carry out.
    #[must_use]
    pub fn obstacle_for(&self, kind: OrderKind) -> Option<Obstacle> {
        let known = self.kinds.iter().find(|known| known.kind.as_str() == kind.as_str())?;
        match (known.supported, known.rule) {
            (false, _) => Some(Obstacle::Unsupported),
            (true, _) if self.has_invalid_policy => Some(Obstacle::InvalidPolicy),
            (true, Some(Rule::Forbid)) => Some(Obstacle::Forbidden),
            (true, Some(Rule::TwoOwners)) => Some(Obstacle::TwoOwners),
            (true, Some(Rule::Allow) | None) => None,
        }
    }

    /// Returns the version, with its release id if that is wanted and known. Safe to display.
    #[must_use]
    pub fn describe_version(&self, with_release_id: bool) -> String {
        let release = self.release.filter(|_| with_release_id);
        self.version.as_ref().map_or_else(|| "unknown".to_owned(), |version| describe_release(version, release))
    }

    /// Returns the package's version, unless that is what runs.
    #[must_use]
    pub fn differing_package_version(&self) -> Option<&AgentVersion> {
        self.package_version.as_ref().filter(|package| Some(*package) != self.version.as_ref())
    }

    /// Returns one line per obstacle, each with its fix.
    #[must_use]
    pub fn describe_obstacles(&self) -> Vec<String> {
        if self.is_removed {
            return vec![REMOVED.to_owned()];
        }
        let line = |obstacle: Obstacle| {
            let blocked = agent::node_order_kinds().filter(|kind| self.obstacle_for(*kind) == Some(obstacle));
            let kinds: Vec<_> = blocked.map(OrderKind::as_str).collect();
            (!kinds.is_empty()).then(|| obstacle.describe_for_kinds(&kinds))
        };
        Obstacle::ALL.into_iter().filter_map(line).collect()
    }
}

/// Returns the feature that this order needs, if any, and what an agent that [lacks](AgentLine::lacks) it does.
#[must_use]
pub fn describe_old_agent(body: &Body) -> Option<(&'static str, &'static str)> {
    let (feature, is_refused) = match body.work() {
        Body::InstallUpdates(install) => (PATCH_RUNS, install.needs_patch_runs()),
        Body::Restart(restart) => (PATCH_RUNS, !restart.steps.is_default()),
        Body::RestartService(_) => (PATCH_RUNS, false),
        Body::Exec(exec) if !exec.is_plain() => (SCRIPT_INPUTS, true),
        _ => return None,
    };
    let effect = if is_refused {
        "the agent is too old for this order, and will refuse it; update it with luciactl agents update"
    } else {
        "the agent is too old to check the node's health afterwards; update it with luciactl agents update"
    };
    Some((feature, effect))
}

impl Obstacle {
    /// Every obstacle.
    pub const ALL: [Self; 4] = [Self::Unsupported, Self::InvalidPolicy, Self::Forbidden, Self::TwoOwners];

    /// Describes the obstacle and its fix.
    #[must_use]
    pub fn describe(self, kind: OrderKind) -> String {
        self.describe_for_kinds(&[kind.as_str()])
    }

    fn describe_for_kinds(self, kinds: &[&str]) -> String {
        let (list, arguments) = (kinds.join(", "), kinds.join(" "));
        match self {
            Self::Unsupported => format!("{list}: not supported by this agent; update lucia-node-agent on the node"),
            Self::Forbidden => {
                format!(
                    "{list}: forbidden by the node's policy; to allow it, run on the node: lucia-node-agent policy \
                     allow {arguments}"
                )
            }
            Self::InvalidPolicy => "the node's policy file is invalid, so it refuses new orders; to see the line, run on the node: lucia-node-agent policy show".to_owned(),
            Self::TwoOwners => format!("{list}: needs the signatures of two owners"),
        }
    }
}
