//! The roster: the worker-signed list of who may issue orders.
//!
//! Owners are managed on the worker. The roster is sent as `{payload, signature}`; a worker key in the bundle signs
//! `lucia-roster-v1\n` and the payload. Its version only increases while the signing key remains a worker key. One
//! invalid entry invalidates the roster.
//!
//! People's rules travel beside the payload, as `rules`, and the payload has their hash as a key of its policy. An agent
//! of version 0.4 refuses a payload with a new member, but reads that key as a kind that it does not know. It gets the
//! roster without `rules`, and sees viewers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::base::bytes::Base64;
use crate::base::digest::Digest;
use crate::base::json::{self, JsonError};
use crate::base::limits::{
    JSON_DEPTH_MAX, OWNER_KEYS_MAX, OWNERS_MAX, ROSTER_PAYLOAD_MAX, RULES_MAX, SIGNATURE_DER_MAX, SIGNED_PAYLOAD_MAX,
};
use crate::base::order_kind::OrderKind;
use crate::base::time::UnixTime;
use crate::owners::owner::{CredentialId, KeyUse, Owner, OwnerId, OwnerName, PageOrigin, Role};
use crate::owners::page_kinds::PageKinds;
use crate::owners::policy::{self, OrderPolicy};
use crate::owners::rules::AccessRule;
use crate::pki::bundle::VerifiedBundle;
use crate::pki::key::{Fingerprint, KeyError, NodePublicKey, PrivateKey};
use crate::pki::passkey_key::PasskeyKey;
use crate::pki::rollback::{self, RollbackError, SignedBy};
pub use crate::pki::rollback::{HighWaterMark as TakenRoster, VersionMark as RosterMark};
use crate::pki::signed::{SignedPayload, from_base64, to_base64};

/// First line of the signed text, for domain separation.
const TAG: &[u8] = b"lucia-roster-v1\n";

/// What the worker signs.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Roster {
    /// Greater than 0, and only increases.
    pub version: u64,
    /// The SHA-256 of the root, which ties the roster to one fleet.
    pub fleet: Digest,
    /// When it was created; displayed but not checked.
    pub issued_at: UnixTime,
    /// Owners and viewers, at most 32.
    pub owners: Vec<Owner>,
    /// Kinds that may be signed with a passkey on the page. Empty by default.
    #[serde(default, skip_serializing_if = "PageKinds::has_no_kinds")]
    pub page_kinds: PageKinds,
    /// The page's origin; present if `pageKinds` is not empty.
    pub page_origin: Option<PageOrigin>,
    /// The fleet-wide order policy.
    #[serde(deserialize_with = "policy::deserialize_lenient")]
    pub policy: OrderPolicy,
}

/// Why a roster was refused.
#[derive(Debug, thiserror::Error)]
pub enum RosterError {
    /// No worker in the bundle signed these bytes.
    #[error("the roster is not signed by a worker listed in the bundle")]
    Signature,
    /// A worker signed the payload, but it is not a roster.
    #[error("the roster's payload is malformed")]
    Json(#[source] JsonError),
    /// Its rules are missing, or are not those that the worker signed.
    #[error("the roster's rules are missing or were changed")]
    Rules,
    /// Its rules would not fit into a heartbeat's reply.
    #[error("the rules would be {0} bytes, but nodes accept at most {RULES_MAX}")]
    RulesTooLong(usize),
    /// Version 0 means no roster.
    #[error("the roster has version 0")]
    Version,
    /// It is for another fleet.
    #[error("the roster is for another fleet (root {0})")]
    OtherFleet(Digest),
    /// Too many or too few entries.
    #[error("the roster has {count} {what}, expected {least} to {most}")]
    Count {
        /// Which list.
        what: &'static str,
        /// Its length.
        count: usize,
        /// The minimum.
        least: usize,
        /// The maximum.
        most: usize,
    },
    /// A value that must be unique appears twice.
    #[error("the roster has a duplicate {what}")]
    Duplicate {
        /// An owner's id or name, a key, a credential or a kind.
        what: &'static str,
    },
    /// An owner's key is invalid.
    #[error("key {index} of {owner} is invalid")]
    Key {
        /// The key's owner.
        owner: OwnerName,
        /// Zero-based position in the list.
        index: usize,
        /// Why it is invalid.
        #[source]
        source: KeyError,
    },
    /// A passkey has no credential id or too long a one, or another kind of key has one.
    #[error("key {index} of {owner} must have a credential id of at most 256 bytes if, and only if, it is a passkey")]
    Credential {
        /// The key's owner.
        owner: OwnerName,
        /// Zero-based position in the list.
        index: usize,
    },
    /// Kinds may be signed on a page, but the page's origin is missing.
    #[error("the roster has page-kinds but no page-origin")]
    NoPage,
    /// It came with an older bundle.
    #[error("the roster came with bundle version {offered}, which is older than the known version {current}")]
    OlderBundle {
        /// The current version.
        current: u64,
        /// The version it came with.
        offered: u64,
    },
    /// The version decreased.
    #[error("roster version {offered} is older than the known version {current}")]
    Older {
        /// The current version.
        current: u64,
        /// The offered version.
        offered: u64,
    },
    /// A different roster has the current version.
    #[error("a different roster with version {version} is already known")]
    Conflict {
        /// The version both have.
        version: u64,
    },
}

/// The rules of all people, as JSON by their id.
pub type RulesText = Base64<RULES_MAX>;

/// An unverified roster, as sent and stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SignedRosterWire", into = "SignedRosterWire")]
pub struct SignedRoster {
    signed: SignedPayload,
    rules: Option<RulesText>,
}

#[serde_with::skip_serializing_none]
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SignedRosterWire {
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64::<SIGNED_PAYLOAD_MAX, _>")]
    payload: Vec<u8>,
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64::<SIGNATURE_DER_MAX, _>")]
    signature: Vec<u8>,
    rules: Option<RulesText>,
}

impl From<SignedRosterWire> for SignedRoster {
    fn from(SignedRosterWire { payload, signature, rules }: SignedRosterWire) -> Self {
        Self::from_parts(payload, signature).with_rules(rules)
    }
}

impl From<SignedRoster> for SignedRosterWire {
    fn from(SignedRoster { signed, rules }: SignedRoster) -> Self {
        Self { payload: signed.payload().to_vec(), signature: signed.signature().to_vec(), rules }
    }
}

impl SignedRoster {
    /// Assembles one that was signed elsewhere.
    #[must_use]
    pub fn from_parts(payload: Vec<u8>, signature: Vec<u8>) -> Self {
        Self { signed: SignedPayload::new(payload, signature), rules: None }
    }

    /// Payload and signature.
    #[must_use]
    pub const fn parts(&self) -> &SignedPayload {
        &self.signed
    }

    /// Returns the rules that came with it.
    #[must_use]
    pub const fn rules(&self) -> Option<&RulesText> {
        self.rules.as_ref()
    }

    /// Returns it with these rules, or without any. The signature stays valid.
    #[must_use]
    pub fn with_rules(&self, rules: Option<RulesText>) -> Self {
        Self { signed: self.signed.clone(), rules }
    }

    /// Signs a roster with a worker's key. The entries are only validated by [`SignedRoster::verify`].
    ///
    /// # Errors
    /// Its rules are too long, or it cannot be written as JSON.
    pub fn sign(roster: &Roster, worker_key: &PrivateKey) -> Result<Self, RosterError> {
        let (mut roster, mut by_person, mut rules) = (roster.clone(), BTreeMap::new(), None);
        for person in &mut roster.owners {
            person.role = person.role.without_rules();
            if !person.rules.is_empty() {
                by_person.insert(person.id.clone(), std::mem::take(&mut person.rules));
            }
        }
        if !by_person.is_empty() {
            let text = json::to_string(&by_person).map_err(RosterError::Json)?.into_bytes();
            if text.len() > RULES_MAX {
                return Err(RosterError::RulesTooLong(text.len()));
            }
            (roster.policy, rules) = (roster.policy.with_rules_key(&text), Some(RulesText::truncated(&text)));
        }
        let payload = json::to_string(&roster).map_err(RosterError::Json)?.into_bytes();
        Ok(Self { signed: SignedPayload::sign(TAG, payload, worker_key), rules })
    }

    /// Returns the contents without checking the signature, for display.
    ///
    /// # Errors
    /// It is malformed.
    pub fn unverified_roster(&self) -> Result<Roster, RosterError> {
        self.parse().map(|(roster, _)| roster)
    }

    /// Returns the contents and, if the payload names rules, whether they came with it.
    fn parse(&self) -> Result<(Roster, Option<bool>), RosterError> {
        let mut roster: Roster =
            json::from_slice(self.signed.payload(), ROSTER_PAYLOAD_MAX, JSON_DEPTH_MAX).map_err(RosterError::Json)?;
        let text = self.rules.as_deref().unwrap_or_default();
        let has_its_rules = roster.policy.take_rules_key(text);
        if has_its_rules == Some(true) {
            let mut by_person: BTreeMap<OwnerId, Vec<AccessRule>> =
                json::from_slice(text, RULES_MAX, JSON_DEPTH_MAX).map_err(RosterError::Json)?;
            for person in roster.owners.iter_mut().filter(|person| person.role != Role::Owner) {
                if let Some(rules) = by_person.remove(&person.id) {
                    (person.role, person.rules) = (Role::Permitted, rules);
                }
            }
        }
        Ok((roster, has_its_rules))
    }

    /// Checks signature, fleet, version, rules, and every owner and key.
    ///
    /// # Errors
    /// The first rule that is broken; one bad entry invalidates the roster.
    pub fn verify(&self, bundle: &VerifiedBundle, fleet: &Digest) -> Result<VerifiedRoster, RosterError> {
        let roster = self.verify_even_without_rules(bundle, fleet)?;
        if roster.lacks_rules { Err(RosterError::Rules) } else { Ok(roster) }
    }

    /// Like [`Self::verify`], for a node. It must learn of a removed owner even if the rules are withheld, and it gets its
    /// first roster without them.
    ///
    /// # Errors
    /// As [`Self::verify`].
    pub fn verify_even_without_rules(
        &self,
        bundle: &VerifiedBundle,
        fleet: &Digest,
    ) -> Result<VerifiedRoster, RosterError> {
        let signer = self.signed.find_signer(TAG, bundle.worker_keys()).ok_or(RosterError::Signature)?;
        let by = SignedBy::new(signer, bundle);
        let (roster, has_its_rules) = self.parse()?;
        if roster.version == 0 {
            return Err(RosterError::Version);
        }
        if roster.fleet != *fleet {
            return Err(RosterError::OtherFleet(roster.fleet));
        }
        if roster.page_origin.is_none() && !roster.page_kinds.has_no_kinds() {
            return Err(RosterError::NoPage);
        }
        check_count("owners", roster.owners.len(), 0, OWNERS_MAX)?;
        if roster.page_kinds.has_duplicates() {
            return Err(RosterError::Duplicate { what: "kind" });
        }
        check_unique("owner's id", roster.owners.iter().map(|owner| &owner.id))?;
        check_unique("owner's name", roster.owners.iter().map(|owner| &owner.name))?;
        let mut keys = Vec::new();
        for owner in &roster.owners {
            check_count("keys for one owner", owner.keys.len(), 1, OWNER_KEYS_MAX)?;
            for (index, key) in owner.keys.iter().enumerate() {
                let public = NodePublicKey::from_pem(&key.public_key_pem).map_err(|source| RosterError::Key {
                    owner: owner.name.clone(),
                    index,
                    source,
                })?;
                let right = match key.key_use {
                    KeyUse::OwnerKey => key.credential_id.is_none(),
                    KeyUse::OrderPasskey => key.credential_id.as_ref().is_some_and(CredentialId::fits_roster),
                };
                if !right {
                    return Err(RosterError::Credential { owner: owner.name.clone(), index });
                }
                keys.push(RosterKey { owner: owner.id.clone(), key_use: key.key_use, public });
            }
        }
        // A key shared by two owners would count as two people.
        check_unique("key", keys.iter().map(|key| key.public.fingerprint()))?;
        let credentials =
            roster.owners.iter().flat_map(|owner| &owner.keys).filter_map(|key| key.credential_id.as_ref());
        check_unique("credential", credentials.map(CredentialId::as_bytes))?;
        let signed = self.with_rules(self.rules.clone().filter(|_| has_its_rules == Some(true)));
        Ok(VerifiedRoster { signed, roster, keys, by, lacks_rules: has_its_rules == Some(false) })
    }
}

fn check_count(item_name: &'static str, count: usize, min: usize, max: usize) -> Result<(), RosterError> {
    if (min..=max).contains(&count) {
        Ok(())
    } else {
        Err(RosterError::Count { what: item_name, count, least: min, most: max })
    }
}

fn check_unique<T: Ord>(item_name: &'static str, mut values: impl Iterator<Item = T>) -> Result<(), RosterError> {
    let mut seen = BTreeSet::new();
    if values.all(|value| seen.insert(value)) { Ok(()) } else { Err(RosterError::Duplicate { what: item_name }) }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct RosterKey {
    owner: OwnerId,
    key_use: KeyUse,
    public: NodePublicKey,
}

/// A roster of valid entries, signed by a worker in the bundle. Only [`SignedRoster::verify`] creates one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedRoster {
    signed: SignedRoster,
    roster: Roster,
    keys: Vec<RosterKey>,
    by: SignedBy,
    lacks_rules: bool,
}

impl VerifiedRoster {
    /// Returns the contents.
    #[must_use]
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the signed form as received, for storing and forwarding.
    #[must_use]
    pub fn signed(&self) -> &SignedRoster {
        &self.signed
    }

    /// Returns whether it has rules that did not come with it, so that a viewer may really be a permitted person.
    #[must_use]
    pub const fn lacks_rules(&self) -> bool {
        self.lacks_rules
    }

    /// Its version.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.roster.version
    }

    /// Returns its order policy.
    #[must_use]
    pub const fn policy(&self) -> &OrderPolicy {
        &self.roster.policy
    }

    /// Returns the mark that identifies this roster.
    #[must_use]
    pub fn version_mark(&self) -> RosterMark {
        RosterMark { version: self.roster.version, sha256: Digest::of(self.signed.parts().payload()) }
    }

    /// Returns the record that a receiver stores to prevent rollback, even once this roster can no longer be trusted.
    #[must_use]
    pub fn high_water_mark(&self) -> TakenRoster {
        TakenRoster::new(self.version_mark(), self.by)
    }

    /// Returns the member with this id.
    #[must_use]
    pub fn owner(&self, id: &OwnerId) -> Option<&Owner> {
        self.roster.owners.iter().find(|owner| owner.id == *id)
    }

    /// Returns that owner's key, if it is listed for this use.
    #[must_use]
    pub fn key_for_use(&self, owner: &OwnerId, key: &Fingerprint, key_use: KeyUse) -> Option<&NodePublicKey> {
        let known = self.keys.iter().find(|known| known.public.fingerprint() == *key)?;
        (known.owner == *owner && known.key_use == key_use).then_some(&known.public)
    }

    /// Returns a copy for `orders::self_test`, in which this is the only key and the policy allows everything.
    pub(crate) fn pretending_that_owner_has(&self, owner: &OwnerId, key: &NodePublicKey) -> Self {
        let mut copy = self.clone();
        copy.keys = vec![RosterKey { owner: owner.clone(), key_use: KeyUse::OwnerKey, public: key.clone() }];
        copy.roster.policy = OrderPolicy::allow_all();
        copy
    }

    /// Looks up an owner key and its owner.
    #[must_use]
    pub fn find_owner_key(&self, key: &Fingerprint) -> Option<(&Owner, &NodePublicKey)> {
        let known = self.keys.iter().find(|known| known.public.fingerprint() == *key)?;
        let owner = self.owner(&known.owner)?;
        (known.key_use == KeyUse::OwnerKey).then_some((owner, &known.public))
    }

    /// Returns whether the roster has a passkey with this id or key, for any use. Such a passkey cannot be used to sign
    /// in.
    #[must_use]
    pub fn has_passkey(&self, id: &CredentialId, key: &PasskeyKey) -> bool {
        let mut keys = self.roster.owners.iter().flat_map(|owner| &owner.keys);
        keys.any(|known| known.credential_id.as_ref() == Some(id))
            || self.keys.iter().any(|known| Some(&known.public) == key.as_p256())
    }

    /// Returns the origin at which a passkey may sign orders of `kind`, if any.
    #[must_use]
    pub fn passkey_origin_for(&self, kind: OrderKind) -> Option<&PageOrigin> {
        self.roster.page_origin.as_ref().filter(|_| self.roster.page_kinds.contains(&kind))
    }

    /// Returns whether any member is an owner.
    #[must_use]
    pub fn has_member_with_owner_role(&self) -> bool {
        self.roster.owners.iter().any(|owner| owner.role == Role::Owner)
    }
}

/// Accepts a roster in place of the previous one if it has a higher version or an identical payload. The signature may
/// differ, since a new worker key re-signs the current roster. `bundle` is the one it was verified with.
///
/// A previous roster is ignored if a newer bundle retired its signing key. The next worker signed no roster before that
/// bundle, so anything it signed is at least as new as the old key's last honest roster. Also, no order is accepted
/// under a roster older than the version reported with the worker time.
///
/// # Errors
/// [`RosterError::OlderBundle`] if it came with an older bundle, [`RosterError::Older`] for a lower version,
/// [`RosterError::Conflict`] for a different roster with the same version.
pub fn accept_unless_rollback(
    previous: Option<&TakenRoster>,
    new: VerifiedRoster,
    bundle: &VerifiedBundle,
) -> Result<VerifiedRoster, RosterError> {
    match rollback::check_supersedes(previous, &new.version_mark(), bundle) {
        Ok(()) => Ok(new),
        Err(RollbackError::Bundle { current, offered }) => Err(RosterError::OlderBundle { current, offered }),
        Err(RollbackError::Older { current, offered }) => Err(RosterError::Older { current, offered }),
        Err(RollbackError::Conflict { version }) => Err(RosterError::Conflict { version }),
    }
}

#[cfg(test)]
mod tests;
