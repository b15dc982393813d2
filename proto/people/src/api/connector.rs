//! What the controller tells the connector about the fleet. None of it is signed.

use std::net::IpAddr;

use lucia_proto::base::bounded::List;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::MACHINES_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::inventory::MacAddress;
use lucia_proto::node::liveness::Liveness;
use serde::{Deserialize, Serialize};

use crate::api::alerts::findings::AlertFinding;
use crate::api::alerts::kinds::{AlertKind, AlertName};
use crate::api::alerts::{RECEIVERS_MAX, TestRequest};
use crate::api::labels::Labels;
use crate::api::mutes::{AlertSelector, MUTED_ALERTS_MAX};

/// The largest body of `ConnectorReport`, in bytes. It fits two records for each node of the largest fleet.
pub const CONNECTOR_REPORT_MAX: usize = 2 * MACHINES_MAX * 256;
/// The maximum number of findings of one node: one for each check, and its other problems.
pub const NODE_FINDINGS_MAX: usize = lucia_proto::base::limits::CHECKS_MAX + 100;
/// More than there are kinds of alert. One that is missing from a list of undetermined ones would be closed.
const ALERT_KINDS_MAX: usize = 128;
const _: () = assert!(AlertKind::ALL.len() <= ALERT_KINDS_MAX);
/// The maximum number of findings of the site.
pub const SITE_FINDINGS_MAX: usize = 256;

/// Response of `ConnectorFleet`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct FleetSnapshot {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// When the controller started.
    pub started_at: UnixTime,
    /// The SHA-256 of the register's content; absent until it has one.
    pub names: Option<Digest>,
    /// The SHA-256 of the body of the last `ConnectorReport`; absent until the controller has one.
    pub report: Option<Digest>,
    /// The test messages that owners have requested.
    pub tests: List<TestRequest, RECEIVERS_MAX>,
    /// The problems that belong to no node.
    pub findings: List<AlertFinding, SITE_FINDINGS_MAX>,
    /// Every node.
    pub nodes: List<NodeSnapshot, MACHINES_MAX>,
}

/// One node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NodeSnapshot {
    /// Its id.
    pub node_id: NodeId,
    /// Its name, for messages. Records take the name from the register.
    pub hostname: Hostname,
    /// Its labels.
    #[serde(default, skip_serializing_if = "Labels::is_unset")]
    pub labels: Labels,
    /// Its state.
    pub state: Liveness,
    /// Its last heartbeat.
    pub last_seen_at: Option<UnixTime>,
    /// Set if its identity was seen twice.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub frozen: bool,
    /// Set while all its alerts are muted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub muted: bool,
    /// The alerts that are muted one by one.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub muted_alerts: List<AlertSelector, MUTED_ALERTS_MAX>,
    /// The address that its last heartbeat came from.
    pub address: Option<IpAddr>,
    /// The address that the node itself says it sent it from.
    pub local_address: Option<IpAddr>,
    /// The MAC address of that interface.
    pub mac_address: Option<MacAddress>,
    /// Its problems, except that it is offline: the connector has its own delay for that.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub findings: List<AlertFinding, NODE_FINDINGS_MAX>,
    /// The alerts for which it currently reports too little.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub undetermined: List<AlertName, ALERT_KINDS_MAX>,
}

impl NodeSnapshot {
    /// Returns whether its `offline` alert is muted.
    #[must_use]
    pub fn is_silence_muted(&self) -> bool {
        self.muted || self.muted_alerts.iter().any(|only| only.matches(AlertKind::Offline.into(), None))
    }
}

/// Response of `ConnectorReport`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ReportReceipt {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
}
