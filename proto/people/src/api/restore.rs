//! What `lucia-controller store import` tells `lucia-enrollment-worker restore`, as one line of JSON.

use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

use crate::api::token::TokenName;

/// What the imported state has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportReport {
    /// The end of its audit log.
    pub audit: AuditChain,
    /// The passkeys and tokens of the backup. They may have been removed after it, so the import has revoked all
    /// that it was not asked to keep.
    pub credentials: Vec<RestoredCredential>,
    /// How many orders were canceled because they had not reached all their nodes.
    pub canceled_orders: u64,
}

/// A passkey or a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredCredential {
    /// Whose it is, unless it is the connector's.
    pub owner: Option<OwnerId>,
    /// What names it.
    pub code: VerificationCode,
    /// Which it is.
    pub kind: CredentialKind,
}

/// A credential's kind, and what its owner calls it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CredentialKind {
    /// A passkey for the page.
    Passkey(KeyLabel),
    /// An API token.
    Token(TokenName),
    /// The connector's token.
    Connector,
}
