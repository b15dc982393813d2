//! What every credential has, and the one rule for when it counts.
//!
//! There are six kinds: passkeys, one-time links, sessions of the page, read-only sessions, API tokens and plain tokens.
//! An owner key vouches for each, and it ends with that key.

use std::sync::Arc;
use std::time::Duration;

use lucia_people::api::read_only::ReadScope;
use lucia_people::api::token::TokenScopes;
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::{KeyUse, Owner, OwnerId, Role};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::{Fingerprint, NodePublicKey};

/// Lets its bearer do what `scope` allows, in the name of `owner`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::parts) struct Credential<S> {
    pub(in crate::parts) owner: OwnerId,
    /// The owner key that made it. One from a version that did not record this has all that could have, or none yet.
    pub(in crate::parts) keys: Vec<Fingerprint>,
    pub(in crate::parts) scope: S,
    pub(in crate::parts) end: CredentialEnd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::parts) enum CredentialEnd {
    /// Only when it is removed.
    Never,
    At(UnixTime),
    /// As time since boot, which clock steps do not affect.
    SinceBoot(Duration),
}

/// What one kind of credential allows.
pub(in crate::parts) trait CredentialScope {
    /// Whether a person in this role may have it.
    fn suits(&self, role: Role) -> bool;
}

/// A passkey or a link starts sessions of the page.
#[derive(Clone)]
pub(super) struct SignInScope;

impl CredentialScope for SignInScope {
    fn suits(&self, _: Role) -> bool {
        true
    }
}

/// A session of the page acts in the role with which it began.
impl CredentialScope for Role {
    fn suits(&self, role: Role) -> bool {
        *self == role
    }
}

/// So does a read-only session.
impl CredentialScope for (Role, ReadScope) {
    fn suits(&self, role: Role) -> bool {
        self.0 == role
    }
}

impl CredentialScope for &TokenScopes {
    fn suits(&self, role: Role) -> bool {
        role == Role::Owner
    }
}

/// A plain token gets an announced machine the fleet's trust.
pub(in crate::parts) struct AnnounceScope;

impl CredentialScope for AnnounceScope {
    fn suits(&self, role: Role) -> bool {
        role == Role::Owner
    }
}

/// The roster and the clocks at one moment.
pub(in crate::parts) struct CredentialCheck {
    /// `None` until it has been read. No credential counts then, but none may be deleted.
    pub(in crate::parts) roster: Option<Arc<VerifiedRoster>>,
    pub(super) now: UnixTime,
    pub(super) since_boot: Duration,
}

impl CredentialCheck {
    /// Returns the credential's owner, unless it has ended, or the roster lacks them, their role or its key.
    pub(in crate::parts) fn find_owner(&self, credential: &Credential<impl CredentialScope>) -> Option<&Owner> {
        let (roster, Credential { owner, keys, scope, end }) = (self.roster.as_deref()?, credential);
        let has_ended = match *end {
            CredentialEnd::Never => false,
            CredentialEnd::At(end) => self.now >= end,
            CredentialEnd::SinceBoot(end) => self.since_boot >= end,
        };
        let has_keys = keys.iter().all(|key| roster.key_for_use(owner, key, KeyUse::OwnerKey).is_some());
        roster.owner(owner).filter(|owner| !has_ended && has_keys && scope.suits(owner.role))
    }

    pub(in crate::parts) fn accepts(&self, credential: &Credential<impl CredentialScope>) -> bool {
        self.find_owner(credential).is_some()
    }

    /// Returns the keys that could have made a token which names none, so that revoking any of them ends it.
    pub(in crate::parts) fn owner_keys(&self, owner: &OwnerId) -> Vec<Fingerprint> {
        let keys = self.roster.iter().filter_map(|roster| roster.owner(owner)).flat_map(|owner| &owner.keys);
        let signing = keys.filter(|key| key.key_use == KeyUse::OwnerKey);
        signing.filter_map(|key| Some(NodePublicKey::from_pem(&key.public_key_pem).ok()?.fingerprint())).collect()
    }
}
