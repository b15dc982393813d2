//! What `lucia-controller store import` tells `lucia-enrollment-worker restore`, as one line of JSON.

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
    /// What people can use to sign in, which may have been revoked after the backup.
    pub credentials: Vec<RestoredCredential>,
    /// Whether a connector has a token, which may have been replaced too.
    pub has_connector_token: bool,
    /// How many orders were canceled because they had not reached all their nodes.
    pub canceled_orders: u64,
}

/// A passkey or an API token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredCredential {
    /// Whose it is.
    pub owner: OwnerId,
    /// Which it is.
    pub kind: CredentialKind,
}

/// Identifies a credential among those of its owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CredentialKind {
    /// A passkey for the page.
    Passkey(VerificationCode),
    /// An API token.
    Token(TokenName),
}

impl CredentialKind {
    /// Returns the command with which its owner revokes it.
    #[must_use]
    pub fn removal_command(&self) -> String {
        match self {
            Self::Passkey(code) => format!("luciactl account passkey remove {code}"),
            Self::Token(name) => format!("luciactl account token remove {name}"),
        }
    }
}
