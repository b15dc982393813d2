//! The controller's record of a node that has a certificate.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::base::bounded::PemText;
use crate::base::ids::{NodeId, StartId, TaskId};
use crate::base::limits::{CHAIN_PEM_MAX, KNOWN_STARTS_MAX};
use crate::base::names::Hostname;
use crate::base::time::UnixTime;
use crate::node::heartbeat::Heartbeat;
use crate::node::instance::Instance;
use crate::node::liveness::Liveness;
use crate::pki::key::Fingerprint;

/// The record of one node. Its [`liveness`](Self::liveness) is computed from the time, not stored.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct IdentityRecord {
    /// The node.
    pub node_id: NodeId,
    /// Its approved installation.
    pub task_id: TaskId,
    /// Its approved name.
    pub hostname: Hostname,
    /// Its key.
    pub public_key_fingerprint: Fingerprint,
    /// The last certificate that the worker issued, and its intermediates.
    pub certificate_pem: PemText<CHAIN_PEM_MAX>,
    /// When that certificate expires.
    pub certificate_expires_at: UnixTime,
    /// When a heartbeat was last verified.
    pub last_seen_at: Option<UnixTime>,
    /// Where that heartbeat came from.
    pub address: Option<IpAddr>,
    /// That heartbeat.
    pub last_heartbeat: Option<Heartbeat>,
    /// Its agent's start history, once it has reported a start.
    pub lineage: Option<Lineage>,
}

/// The start history of a node's agent. Written lazily: each start lists its predecessors, so a controller that lost
/// the newest entries learns them again.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Lineage {
    /// The starts that were seen, newest (the current one) first; at most 4.
    pub heard: Vec<Instance>,
    /// Earlier starts, newest first; at most 24. A caller that uses one of them is another instance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<StartId>,
    /// Starts of an instance that a person rejected, newest first; at most 24.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<StartId>,
    /// The rejected instance that called last.
    pub last_refused: Option<Instance>,
    /// The last [`CloneDecisionRow::at`](crate::files::journal::CloneDecisionRow::at) that this reflects.
    #[serde(rename = "keptAt")]
    pub decided_at: Option<UnixTime>,
    /// The start that this decision chose. A rejected instance can read it there, so it stays known until the next decision.
    pub chosen_start: Option<StartId>,
    /// When it was frozen.
    pub frozen_at: Option<UnixTime>,
    /// The instances of a frozen identity as last seen; at most 4, and empty unless frozen.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "holders")]
    pub instances: Vec<Instance>,
}

impl Lineage {
    /// Lets the next start that descends from no rejected instance become the current one. A frozen identity stays as it is.
    pub fn forget_current_start(&mut self) {
        if self.frozen_at.is_none() {
            // They must stay known, because the instance that a person chose may descend from the rejected one.
            let mut starts: Vec<_> = self.heard.drain(..).filter_map(|instance| instance.start_id).collect();
            starts.retain(|start| !self.superseded.contains(start));
            self.superseded.splice(..0, starts);
            self.superseded.truncate(KNOWN_STARTS_MAX);
        }
    }
}

impl IdentityRecord {
    /// Returns the node's state at `now`.
    #[must_use]
    pub fn liveness(&self, now: UnixTime) -> Liveness {
        Liveness::from_last_seen(self.last_seen_at, now)
    }
}
