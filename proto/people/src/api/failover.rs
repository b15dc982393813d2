//! What the active controller knows about a site that uses PostgreSQL.

use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use serde::{Deserialize, Serialize};

/// The most controllers that a site lists.
pub const CONTROLLERS_MAX: usize = 16;

/// The site's controllers, its relay and its database.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct FailoverView {
    /// By name.
    pub controllers: Vec<ControllerView>,
    /// Why the relay does not pass everything on; absent while it does.
    pub relay_problem: Option<String>,
    /// Whether a commit waits until a replica has it.
    pub is_synchronous: bool,
    /// The last time in 30 days that the database lost changes.
    pub lost_changes: Option<LostChangesView>,
}

/// One controller.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ControllerView {
    /// Its `store.name`.
    pub name: Hostname,
    /// What it does.
    pub role: ControllerRole,
    /// Its version.
    pub version: String,
    /// When it last wrote to the database, by its own clock.
    pub seen_at: UnixTime,
    /// When its TLS certificate expires; absent until the worker has signed one.
    pub certificate_expires_at: Option<UnixTime>,
    /// What is wrong with its name or its port, and the fix.
    pub problem: Option<String>,
}

/// What a controller does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum ControllerRole {
    /// It has the lease.
    Active,
    /// It can take over.
    Standby,
    /// It runs, but cannot take over without a valid certificate.
    Uncertified,
    /// It runs, but has a problem with its name or its port.
    Blocked,
    /// It has stopped, or has not been seen for 30 s.
    Offline,
}

/// Changes that a controller saw committed, and that the database no longer has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct LostChangesView {
    /// When it noticed.
    pub noticed_at: UnixTime,
    /// At least this many commits were lost.
    pub count: u64,
}
