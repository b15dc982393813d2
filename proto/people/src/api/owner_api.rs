//! Request and response bodies for owners: applications, the roster, drafts and signatures.
//!
//! The calls themselves are listed in [`crate::api::calls`].

mod drafts;

use serde::{Deserialize, Serialize};

use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::freshness::SignedFreshness;
use lucia_proto::owners::roster::SignedRoster;
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::register::SignedRegister;

pub use drafts::{
    DraftForm, DraftLine, DraftView, DraftsView, RemovedNode, STATE_DRAFT_LIFETIME, StageOnNode, StateOrder,
    StateOrdersView,
};

/// Response of `Apply`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "Applied"))]
#[serde(rename_all = "camelCase")]
pub struct ApplicationReceipt {
    /// The code to compare on the worker's host. The applicant must compute it independently.
    pub verification_code: VerificationCode,
    /// When the application expires.
    pub expires_at: UnixTime,
}

/// Response of `Roster`. The client must verify the signature, as a node does.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RosterView {
    /// Absent while the fleet has no roster.
    pub roster: Option<SignedRoster>,
    /// The bundle that lists the workers who sign it; absent while the controller has no bundle.
    pub bundle: Option<SignedBundle>,
}

/// Response of `Trust` and `WorkerTime`: what the worker has signed, as of one moment. The client must verify all of it.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct TrustView {
    /// The bundle that lists the workers who sign the rest; absent while the controller has no bundle.
    pub bundle: Option<SignedBundle>,
    /// Absent while the fleet has no roster, and for the connector.
    pub roster: Option<SignedRoster>,
    /// The register's head; absent until the worker has published one.
    pub register: Option<SignedRegister>,
    /// The register's content, as JSON; absent if `known` is its SHA-256.
    pub register_content: Option<String>,
    /// Only from `WorkerTime`: the worker's answer, which names this bundle, roster and register, and has the caller's
    /// owner id as its `nodeId`. Absent if it did not arrive in time.
    pub answer: Option<SignedFreshness>,
}
