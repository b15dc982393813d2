//! The site's CAs and backups, as the API shows them.

use lucia_proto::base::bounded::List;
use lucia_proto::base::names::Hostname;
use lucia_proto::files::maintenance::MaintenanceStatus;
use serde::{Deserialize, Serialize};

/// Nodes that [`OutdatedNodes`] names.
pub const OUTDATED_NAMED_MAX: usize = 100;

/// The site's CAs and backups, as its worker has reported them.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceView {
    /// What the worker has published.
    pub status: MaintenanceStatus,
    /// Absent unless the bundle revokes a CA and a node lacks that bundle.
    pub outdated_nodes: Option<OutdatedNodes>,
}

/// Nodes that have not reported the bundle which revokes a CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct OutdatedNodes {
    /// How many there are.
    pub count: u64,
    /// The first of them.
    pub names: List<Hostname, OUTDATED_NAMED_MAX>,
}
