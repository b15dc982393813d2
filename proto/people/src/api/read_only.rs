//! Read-only sessions: an owner key vouches for a second key, which then signs calls that only read.
//!
//! The controller keeps the public key in memory. It is not in the roster, so neither nodes nor the worker accept its
//! signature.

use std::net::IpAddr;
use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

/// A session that follows an order ends after this long without a call. `luciactl` gives up on a silent controller sooner.
pub const FOLLOWING_IDLE: Duration = Duration::from_secs(15 * 60);
/// Such sessions per person; a further one ends the least recently used.
pub const FOLLOWING_PER_OWNER_MAX: usize = 64;

/// How much a read-only session may read. Each scope includes the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum ReadScope {
    /// Everything except logs, scripts and job results.
    Fleet,
    /// Also logs, scripts and job results, which may hold secrets.
    WithLogs,
    /// Also the worker's confirmations. One command keeps its key in memory, to follow an order that it has signed.
    Following,
}

impl ReadScope {
    /// Returns the scope that a query needs; `None` if it makes the node do something.
    #[must_use]
    pub const fn for_query(kind: QueryKind) -> Option<Self> {
        match kind {
            QueryKind::Services | QueryKind::Containers | QueryKind::Top => Some(Self::Fleet),
            QueryKind::Logs | QueryKind::ExecStatus => Some(Self::WithLogs),
            QueryKind::CheckUpdates => None,
        }
    }
}

/// Body of the call `StartReadOnly`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ReadOnlyForm {
    /// The session's P-256 key, one PEM block. It signs calls as an owner key does.
    pub public_key_pem: String,
    /// How much it may read.
    pub scope: ReadScope,
}

/// A read-only session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct ReadOnlyView {
    /// Its name in calls: the first 12 digits of its key's fingerprint.
    pub code: VerificationCode,
    /// Its owner.
    pub owner: OwnerName,
    /// How much it may read.
    pub scope: ReadScope,
    /// The address of its latest call.
    pub address: IpAddr,
    /// When it started.
    pub since: UnixTime,
    /// When it was last used.
    pub used_at: UnixTime,
    /// When it expires.
    pub expires_at: UnixTime,
}
