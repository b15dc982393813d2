//! Unused one-time links to the page. They are kept in memory only, and by their hash, like the sessions that they start.

use lucia_people::api::sign_in::LINKS_PER_OWNER_MAX;
use lucia_people::api::token::TokenSecret;
use lucia_proto::base::digest::Digest;
use lucia_proto::owners::owner::OwnerId;

use super::credential::{Credential, CredentialCheck, SignInScope};

/// Oldest first. Only people in the roster have any, so their number is bounded in all as well.
#[derive(Default)]
pub(super) struct Links(Vec<(Digest, Credential<SignInScope>)>);

impl Links {
    pub(super) fn insert_evicting_oldest(&mut self, secret: &TokenSecret, credential: Credential<SignInScope>) {
        let own = || self.0.iter().enumerate().filter(|(_, (_, other))| other.owner == credential.owner);
        let oldest = own().next().map(|(at, _)| at);
        if let Some(at) = oldest.filter(|_| own().count() >= LINKS_PER_OWNER_MAX) {
            self.0.remove(at);
        }
        self.0.push((secret.digest(), credential));
    }

    /// Removes a link and returns its credential, which may have ended.
    pub(super) fn take(&mut self, secret: &TokenSecret) -> Option<Credential<SignInScope>> {
        let wanted = secret.digest();
        let at = self.0.iter().position(|(hash, _)| *hash == wanted)?;
        Some(self.0.remove(at).1)
    }

    pub(super) fn remove_expired(&mut self, check: &CredentialCheck) {
        self.0.retain(|(_, credential)| check.accepts(credential));
    }

    /// Ends those of `owner`, or all.
    pub(super) fn end_all_of(&mut self, owner: Option<&OwnerId>) {
        self.0.retain(|(_, credential)| owner.is_some_and(|owner| credential.owner != *owner));
    }
}
