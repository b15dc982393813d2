//! The join tokens and their uses, according to the ledger.

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{JoinTokenTerms, OrderId};

use super::entry::JoinTokenSigner;

/// The record of a token that was ever created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinTokenRecord {
    /// What it allows.
    pub terms: JoinTokenTerms,
    /// Who signed it.
    pub signers: Vec<JoinTokenSigner>,
    /// When it was last created, used or revoked.
    pub changed_at: UnixTime,
    /// When it expires.
    pub not_after: UnixTime,
    /// Whether it was revoked.
    pub is_revoked: bool,
    /// The last order that revoked it. An operator needs none.
    pub revoked_by: Option<OrderId>,
    /// The nodes that it admitted.
    pub nodes: Vec<NodeId>,
}

impl JoinTokenRecord {
    /// Returns whether it has admitted as many nodes as it may.
    #[must_use]
    pub fn is_used_up(&self) -> bool {
        u32::try_from(self.nodes.len()).unwrap_or(u32::MAX) >= self.terms.uses
    }
}
