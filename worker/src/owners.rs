//! Roster changes (people, keys and rules for orders), shared by the commands and the crash tests.

pub mod applications;
pub mod queue;
pub mod roster;
pub mod rules;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::owners::owner::{Owner, OwnerKey};
use lucia_proto::owners::policy::OrderPolicy;
use lucia_proto::owners::roster::{Roster, RosterMark, VerifiedRoster};
use lucia_proto::owners::rules::AccessRule;
use lucia_proto::pki::key::Fingerprint;
use thiserror::Error;

use crate::bundle_update::next_version;
use crate::ledger::{Entry, Records, Transaction};
use crate::orders::store::{OrderStore, OrderStoreError};
use crate::owners::roster::RosterFileError;
use crate::state_dir::{Identity, StateDir};

/// Why a change failed.
#[derive(Debug, Error)]
pub enum OwnersError {
    /// The roster could not be changed.
    #[error(transparent)]
    Roster(#[from] RosterFileError),
    /// The order memory could not be read or stored.
    #[error(transparent)]
    Memory(#[from] OrderStoreError),
}

/// The roster that is in force after a change, or what could not be signed or written; see [`roster::commit_change`].
pub type EditResult = Result<VerifiedRoster, OwnersError>;

/// One change of the roster under the ledger's lock. Whether the change is allowed is for the caller to decide.
pub struct RosterEdit<'a> {
    home: &'a StateDir,
    identity: &'a Identity,
    transaction: Transaction<'a>,
    former: Option<VerifiedRoster>,
    next: Roster,
    at: UnixTime,
}

impl<'a> RosterEdit<'a> {
    /// Starts from the roster in force. The first roster allows every kind of order, and none of them on the page.
    ///
    /// # Errors
    /// As [`roster::load_and_repair`].
    pub fn begin(
        state_dir: &'a StateDir,
        identity: &'a Identity,
        transaction: Transaction<'a>,
        at: UnixTime,
    ) -> Result<Self, RosterFileError> {
        let former = roster::load_and_repair(&state_dir.dir, identity, &transaction)?;
        let next = former.as_ref().map(VerifiedRoster::roster).cloned().unwrap_or_else(|| Roster {
            version: 0,
            fleet: identity.root.sha256(),
            issued_at: at,
            owners: Vec::new(),
            page_kinds: Vec::new().into(),
            page_origin: None,
            policy: OrderPolicy::allow_all(),
        });
        Ok(Self { home: state_dir, identity, transaction, former, next, at })
    }

    /// The roster in force until this change.
    #[must_use]
    pub fn current_roster(&self) -> Option<&VerifiedRoster> {
        self.former.as_ref()
    }

    pub(crate) fn records(&self) -> &Records {
        self.transaction.records()
    }

    pub(crate) fn fleet_digest(&self) -> Digest {
        self.identity.root.sha256()
    }

    /// Adds a person, with this key.
    pub fn add_member(mut self, member: Owner, key: Fingerprint) -> EditResult {
        self.next.owners.push(member.clone());
        self.commit(|roster| Entry::OwnerApproved {
            owner: member.id,
            name: member.name,
            role: member.role.without_rules(),
            key,
            roster,
        })
    }

    /// Removes a person.
    pub fn remove_member(mut self, member: Owner) -> EditResult {
        self.next.owners.retain(|owner| owner.name != member.name);
        self.commit(|roster| Entry::OwnerRemoved { owner: member.id, name: member.name, roster })
    }

    /// Gives a person one more key.
    pub fn add_key(mut self, member: Owner, key: OwnerKey, fingerprint: Fingerprint) -> EditResult {
        if let Some(owner) = self.next.owners.iter_mut().find(|owner| owner.name == member.name) {
            owner.keys.push(key);
        }
        self.commit(|roster| Entry::OwnerKeyAdded { owner: member.id, name: member.name, key: fingerprint, roster })
    }

    /// Removes one of a person's keys.
    pub fn revoke_key(mut self, member: Owner, key: &OwnerKey, fingerprint: Fingerprint) -> EditResult {
        if let Some(owner) = self.next.owners.iter_mut().find(|owner| owner.name == member.name) {
            owner.keys.retain(|other| other != key);
        }
        self.commit(|roster| Entry::OwnerKeyRemoved { owner: member.id, name: member.name, key: fingerprint, roster })
    }

    /// Replaces a person's rules.
    pub fn set_rules(self, name: &OwnerName, rules: Vec<AccessRule>) -> EditResult {
        self.change_rules(|roster| {
            if let Some(person) = roster.owners.iter_mut().find(|person| person.name == *name) {
                person.rules = rules;
            }
        })
    }

    /// Changes the roster's rules for orders.
    pub fn change_rules(mut self, change: impl FnOnce(&mut Roster)) -> EditResult {
        change(&mut self.next);
        self.commit(|roster| Entry::RosterChanged { roster })
    }

    fn commit(self, entry: impl FnOnce(RosterMark) -> Entry) -> EditResult {
        let Self { home, identity, transaction, former, next, at } = self;
        let next = roster::sign(&Roster { version: next_version(next.version, at), issued_at: at, ..next }, identity)?;
        if former.is_none() && OrderStore::read(&home.dir)?.is_none() {
            // Start the order memory before anyone can sign, so that no later order predates it.
            OrderStore::empty_since(at).save(&home.dir)?;
        }
        roster::commit_change(&home.dir, transaction, &next, entry(next.version_mark()), at)?;
        Ok(next)
    }
}
