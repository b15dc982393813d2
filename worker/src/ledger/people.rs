//! The roster's members, their keys and its version, according to the ledger.

use std::collections::{BTreeMap, BTreeSet};

use lucia_proto::owners::owner::{OwnerId, Role};
use lucia_proto::owners::roster::RosterMark;
use lucia_proto::pki::key::Fingerprint;

use super::error::ApplyResult;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RosterHistory {
    roster: Option<RosterMark>,
    members: BTreeMap<OwnerId, (Role, BTreeSet<Fingerprint>)>,
    /// Revoked keys and keys of removed people; they can never return.
    revoked_keys: BTreeSet<Fingerprint>,
    /// Whether the next roster is the first of a new worker key.
    allows_lower_version: bool,
}

impl RosterHistory {
    pub(super) const fn current_mark(&self) -> Option<&RosterMark> {
        self.roster.as_ref()
    }

    /// Returns whether anyone in the roster may sign orders.
    pub(super) fn has_owner(&self) -> bool {
        self.members.values().any(|(role, _)| *role == Role::Owner)
    }

    pub(super) fn has_member_key(&self, owner: &OwnerId, key: &Fingerprint) -> bool {
        self.members.get(owner).is_some_and(|(_, keys)| keys.contains(key))
    }

    pub(super) fn member_role(&self, owner: &OwnerId) -> Option<Role> {
        self.members.get(owner).map(|(role, _)| *role)
    }

    pub(super) fn is_key_revoked(&self, key: &Fingerprint) -> bool {
        self.revoked_keys.contains(key)
    }

    pub(super) const fn allow_lower_version(&mut self) {
        self.allows_lower_version = true;
    }

    /// Records a new roster, regardless of its members.
    pub(super) fn set_roster(&mut self, roster: &RosterMark) -> ApplyResult {
        if !self.allows_lower_version && self.roster.as_ref().is_some_and(|known| roster.version <= known.version) {
            return Err("the roster version does not increase");
        }
        (self.roster, self.allows_lower_version) = (Some(*roster), false);
        Ok(())
    }

    pub(super) fn add_member(
        &mut self,
        owner: &OwnerId,
        role: Role,
        key: Fingerprint,
        roster: &RosterMark,
    ) -> ApplyResult {
        self.set_roster(roster)?;
        self.members.insert(owner.clone(), (role, BTreeSet::from([key])));
        Ok(())
    }

    /// Removes a person with all their keys.
    pub(super) fn remove_member(&mut self, owner: &OwnerId, roster: &RosterMark) -> ApplyResult {
        if !self.members.contains_key(owner) {
            return Err("a removed person is not in the roster");
        }
        self.set_roster(roster)?;
        self.revoked_keys.extend(self.members.remove(owner).into_iter().flat_map(|(_, keys)| keys));
        Ok(())
    }

    pub(super) fn add_key(&mut self, owner: &OwnerId, key: Fingerprint, roster: &RosterMark) -> ApplyResult {
        if self.revoked_keys.contains(&key) || self.members.values().any(|(_, keys)| keys.contains(&key)) {
            return Err("a key is reused");
        }
        if !self.members.contains_key(owner) {
            return Err("a key is added for a person who is not in the roster");
        }
        self.set_roster(roster)?;
        if let Some((_, keys)) = self.members.get_mut(owner) {
            keys.insert(key);
        }
        Ok(())
    }

    /// Removes one of a person's keys, but never the last.
    pub(super) fn revoke_key(&mut self, owner: &OwnerId, key: Fingerprint, roster: &RosterMark) -> ApplyResult {
        let has = |(_, keys): &(Role, BTreeSet<Fingerprint>)| keys.contains(&key) && keys.len() > 1;
        if !self.members.get(owner).is_some_and(has) {
            return Err("a revoked key is unknown, or is a person's only key");
        }
        self.set_roster(roster)?;
        if let Some((_, keys)) = self.members.get_mut(owner) {
            keys.remove(&key);
        }
        self.revoked_keys.insert(key);
        Ok(())
    }
}
