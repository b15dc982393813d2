//! The id of an order.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::pki::key::VerificationCode;

/// The SHA-256 of an order's head, independent of who signs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OrderId(Digest);

impl OrderId {
    /// Returns the id of this text. That of a schedule's run leaves out its nodes, since a node does not know the others.
    #[must_use]
    pub fn from_head_json(head_json: &str) -> Self {
        let run = head_json.starts_with(r#"{"run":"#).then(|| {
            let (before, nodes) = head_json.split_once(r#""nodes":["#)?;
            Some([before, nodes.split_once(']')?.1].concat())
        });
        Self(Digest::of(run.flatten().as_deref().unwrap_or(head_json).as_bytes()))
    }

    /// Returns the code that a person types to sign the order. It depends only on the text, so the signer can compute
    /// it.
    #[must_use]
    pub fn verification_code(&self) -> VerificationCode {
        VerificationCode::from_digest(&self.0)
    }
}

impl std::str::FromStr for OrderId {
    type Err = crate::base::digest::BadDigest;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

impl std::fmt::Display for OrderId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
