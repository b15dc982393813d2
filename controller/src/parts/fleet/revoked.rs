//! The keys that the worker has permanently barred.

use std::sync::Arc;

use lucia_proto::orders::lists::RevokedKeys;
use lucia_proto::pki::key::Fingerprint;

pub(crate) enum RevokedKeySet {
    /// The list stored before the start, used until a verified one replaces it. It applies even without a bundle that
    /// names its signer, or if that worker has since been retired.
    Stored(Vec<Fingerprint>),
    /// The most recently verified list.
    Verified(Arc<RevokedKeys>),
}

impl RevokedKeySet {
    pub(crate) fn verified_list(&self) -> Option<Arc<RevokedKeys>> {
        match self {
            Self::Stored(_) => None,
            Self::Verified(list) => Some(Arc::clone(list)),
        }
    }

    pub(super) fn contains(&self, key: &Fingerprint) -> bool {
        match self {
            Self::Stored(keys) => keys.binary_search(key).is_ok(),
            Self::Verified(list) => list.get(key).is_some(),
        }
    }
}
