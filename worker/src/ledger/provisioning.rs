//! What the ledger remembers of provisioning.

use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::Fingerprint;

use super::entry::{NodeNames, ShutdownReason};

/// The provisioning token with which a node renews its credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcceptedToken {
    /// The join token whose issuer has signed it.
    pub join_token: Fingerprint,
    /// Its SHA-256.
    pub sha256: Digest,
    /// When it was accepted.
    pub at: UnixTime,
}

/// A refusal by the helper that still stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shutdown {
    /// The machine or node, under the name that it had then.
    pub node: NodeNames,
    /// The join token that it came with.
    pub join_token: Option<Fingerprint>,
    /// The helper's message.
    pub reason: ShutdownReason,
}
