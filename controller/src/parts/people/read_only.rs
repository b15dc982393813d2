//! Read-only sessions: public keys that an owner key vouched for. In memory only, so a restart ends them all.
//!
//! A session ends after twelve hours, and as soon as the roster drops its owner, their role or the key that started it.
//! One that follows an order has no fixed end, since a rollout can take days: it ends once its command stops calling.

use std::net::IpAddr;
use std::time::Duration;

use lucia_people::api::read_only::{FOLLOWING_IDLE, FOLLOWING_PER_OWNER_MAX, ReadOnlyView, ReadScope};
use lucia_proto::base::limits::{SESSION_LIFETIME, SESSIONS_PER_OWNER_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::pki::key::{Fingerprint, NodePublicKey, VerificationCode};

use super::credential::{Credential, CredentialCheck};

#[derive(Clone, Debug)]
pub(super) struct ReadOnlySession {
    pub(super) key: NodePublicKey,
    pub(super) credential: Credential<(Role, ReadScope)>,
    pub(super) name: OwnerName,
    pub(super) from: IpAddr,
    pub(super) since: UnixTime,
    /// As time since boot, which clock steps do not affect.
    pub(super) begun: Duration,
    pub(super) used: Duration,
}

impl ReadOnlySession {
    fn is_following(&self) -> bool {
        self.credential.scope.1 == ReadScope::Following
    }

    fn is_abandoned(&self, check: &CredentialCheck) -> bool {
        self.is_following() && check.since_boot >= self.used.saturating_add(FOLLOWING_IDLE)
    }

    pub(super) fn view(&self) -> ReadOnlyView {
        let used_at = self.since.plus(self.used.saturating_sub(self.begun));
        ReadOnlyView {
            code: self.key.fingerprint().verification_code(),
            owner: self.name.clone(),
            scope: self.credential.scope.1,
            address: self.from,
            since: self.since,
            used_at,
            expires_at: if self.is_following() {
                used_at.plus(FOLLOWING_IDLE)
            } else {
                self.since.plus(SESSION_LIFETIME)
            },
        }
    }
}

/// Oldest first. Only people in the roster have any, so their number is bounded in all as well.
#[derive(Debug, Default)]
pub(super) struct ReadOnlySessions(Vec<ReadOnlySession>);

impl ReadOnlySessions {
    /// Adds one, unless its key has one. Beyond the owner's limit, their least recently used session of its kind ends.
    pub(super) fn insert_if_key_unused(&mut self, session: ReadOnlySession) -> bool {
        if self.find(&session.key.fingerprint()).is_some() {
            return false;
        }
        let is_rival = |other: &ReadOnlySession| {
            other.credential.owner == session.credential.owner && other.is_following() == session.is_following()
        };
        let own = || self.0.iter().enumerate().filter(|(_, other)| is_rival(other));
        let most = if session.is_following() { FOLLOWING_PER_OWNER_MAX } else { SESSIONS_PER_OWNER_MAX };
        let idlest = own().min_by_key(|(_, other)| other.used).map(|(at, _)| at);
        if let Some(at) = idlest.filter(|_| own().count() >= most) {
            self.0.remove(at);
        }
        self.0.push(session);
        true
    }

    pub(super) fn find(&mut self, key: &Fingerprint) -> Option<&mut ReadOnlySession> {
        self.0.iter_mut().find(|session| session.key.fingerprint() == *key)
    }

    pub(super) fn remove_expired(&mut self, check: &CredentialCheck) {
        self.0.retain(|session| check.accepts(&session.credential) && !session.is_abandoned(check));
    }

    /// Ends those of `owner` with `code`, where `None` matches all, and returns how many.
    pub(super) fn end_matching(&mut self, owner: Option<&OwnerId>, code: Option<&VerificationCode>) -> usize {
        let ends = |session: &mut ReadOnlySession| {
            owner.is_none_or(|owner| session.credential.owner == *owner)
                && code.is_none_or(|code| *code == session.key.fingerprint().verification_code())
        };
        self.0.extract_if(.., ends).count()
    }

    /// Those of `owner`, or all.
    pub(super) fn list_views(&self, owner: Option<&OwnerId>) -> Vec<ReadOnlyView> {
        let own = self.0.iter().filter(|session| owner.is_none_or(|owner| session.credential.owner == *owner));
        own.map(ReadOnlySession::view).collect()
    }
}
