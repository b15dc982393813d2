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

    /// Returns a link's credential, which may have ended.
    pub(super) fn find(&self, secret: &TokenSecret) -> Option<Credential<SignInScope>> {
        let wanted = secret.digest();
        self.0.iter().find(|(hash, _)| *hash == wanted).map(|(_, credential)| credential.clone())
    }

    /// Returns whether it was there.
    pub(super) fn remove(&mut self, secret: &TokenSecret) -> bool {
        let wanted = secret.digest();
        self.0.extract_if(.., |(hash, _)| *hash == wanted).next().is_some()
    }

    pub(super) fn remove_expired(&mut self, check: &CredentialCheck) {
        self.0.retain(|(_, credential)| check.accepts(credential));
    }

    /// Ends those of `owner`, or all.
    pub(super) fn end_all_of(&mut self, owner: Option<&OwnerId>) {
        self.0.retain(|(_, credential)| owner.is_some_and(|owner| credential.owner != *owner));
    }
}
