//! Request and response bodies for owners: applications, the roster, drafts and signatures.
//!
//! The calls themselves are listed in [`crate::api::calls`].

mod drafts;

use serde::{Deserialize, Serialize};

use lucia_proto::base::time::UnixTime;
use lucia_proto::files::maintenance::SignedRestores;
use lucia_proto::orders::lists::SignedNames;
use lucia_proto::owners::roster::SignedRoster;
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::pki::key::VerificationCode;

pub use drafts::{DraftForm, DraftLine, DraftView, DraftsView, RemovedNode, StageOnNode, StateOrder, StateOrdersView};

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
    /// The site's restores from a backup, signed by the worker; absent if there were none.
    pub restores: Option<SignedRestores>,
}

/// Response of `Names`. The client must verify the signature: the controller only relays the list.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct NamesView {
    /// Absent until the worker has published the list.
    pub names: Option<SignedNames>,
    /// The bundle that lists the workers who sign it; absent while the controller has no bundle.
    pub bundle: Option<SignedBundle>,
}
