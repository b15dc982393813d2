//! The lists that the worker signs from its ledger: barred keys and node names.
//!
//! Each is sent as `{payload, signature}`; a worker key in the bundle signs the list's own first line and the payload.
//! Its number only increases while the signing key remains a worker key. The controller refuses barred keys regardless
//! of its journal, and luciactl shows the names next to an order's ids. One invalid entry invalidates the list. A list
//! is never truncated: a node that would not fit is not admitted ([`LIST_ENTRIES_MAX`]).

use std::marker::PhantomData;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json::{self, JsonError};
use crate::base::limits::{
    JSON_DEPTH_MAX, LIST_AGE_MAX, LIST_AHEAD, LIST_ENTRIES_MAX, LIST_FILE_MAX, LIST_PAYLOAD_MAX,
};
use crate::base::names::Hostname;
use crate::base::time::UnixTime;
use crate::pki::bundle::VerifiedBundle;
use crate::pki::key::{Fingerprint, PrivateKey};
use crate::pki::rollback::{self, HighWaterMark, RollbackError, SignedBy, VersionMark};
use crate::pki::signed::SignedPayload;

/// An entry of a signed list.
pub trait ListEntry: Clone + Serialize + DeserializeOwned {
    /// The key by which entries are sorted and identified.
    type Key: Ord;
    /// First line of the signed text, for domain separation.
    const TAG: &'static [u8];
    /// The list's human-readable name.
    const DESCRIPTION: &'static str;

    /// Returns this entry's key.
    fn key(&self) -> &Self::Key;
}

/// A permanently barred key.
impl ListEntry for Fingerprint {
    type Key = Self;
    const TAG: &'static [u8] = b"lucia-barred-v1\n";
    const DESCRIPTION: &'static str = "the list of barred keys";

    fn key(&self) -> &Self {
        self
    }
}

/// A node's name in the ledger. A node whose key is barred has no name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NamedNode {
    /// The node.
    pub id: NodeId,
    /// Its name.
    pub hostname: Hostname,
}

impl ListEntry for NamedNode {
    type Key = NodeId;
    const TAG: &'static [u8] = b"lucia-names-v1\n";
    const DESCRIPTION: &'static str = "the list of names";

    fn key(&self) -> &NodeId {
        &self.id
    }
}

/// What the worker signs, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ListPayload<E> {
    /// The SHA-256 of the root, which ties the list to one fleet.
    pub fleet: Digest,
    /// Greater than 0, and only increases.
    pub number: u64,
    /// The worker's clock when it signed.
    pub time: UnixTime,
    /// All of the ledger's entries, in ascending order.
    pub entries: Vec<E>,
}

/// Why a list was refused.
#[derive(Debug, thiserror::Error)]
pub enum ListError {
    /// No worker in the bundle signed these bytes.
    #[error("{0} is not signed by a worker listed in the bundle")]
    Signature(&'static str),
    /// The payload is not such a list, or is too long.
    #[error("{what} has a malformed payload")]
    Json {
        /// Which list.
        what: &'static str,
        /// What is wrong with it.
        #[source]
        source: JsonError,
    },
    /// Number 0 means no list.
    #[error("{0} has number 0")]
    Number(&'static str),
    /// It is for another fleet.
    #[error("{what} is for another fleet (root {fleet})")]
    OtherFleet {
        /// Which list.
        what: &'static str,
        /// That fleet.
        fleet: Digest,
    },
    /// Too many entries.
    #[error("{what} has {count} entries, but the limit is {LIST_ENTRIES_MAX}")]
    Count {
        /// Which list.
        what: &'static str,
        /// Its length.
        count: usize,
    },
    /// Two entries are equal or out of order.
    #[error("{0} is not in ascending order")]
    Order(&'static str),
    /// It came with an older bundle.
    #[error("{what} came with bundle version {offered}, which is older than the known version {current}")]
    OlderBundle {
        /// Which list.
        what: &'static str,
        /// The current version.
        current: u64,
        /// The version it came with.
        offered: u64,
    },
    /// The number decreased.
    #[error("{what} has number {offered}, which is older than the known number {current}")]
    Older {
        /// Which list.
        what: &'static str,
        /// The current number.
        current: u64,
        /// The offered number.
        offered: u64,
    },
    /// A different list has the current number.
    #[error("{what} differs from the known one with the same number {number}")]
    Conflict {
        /// Which list.
        what: &'static str,
        /// The number both have.
        number: u64,
    },
}

/// An unverified list, as sent and stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SignedList<E>(SignedPayload<LIST_PAYLOAD_MAX>, #[serde(skip)] PhantomData<E>);

/// The keys that the worker bars.
pub type SignedRevokedKeys = SignedList<Fingerprint>;
/// The verified list of barred keys.
pub type RevokedKeys = VerifiedList<Fingerprint>;
/// The names of the worker's nodes.
pub type SignedNames = SignedList<NamedNode>;
/// The verified list of barred keys.
pub type VerifiedNames = VerifiedList<NamedNode>;

impl<E: ListEntry> SignedList<E> {
    /// Signs a list with a worker's key. The entries are only validated by [`SignedList::verify`].
    ///
    /// # Errors
    /// The list cannot be written as JSON.
    pub fn sign(list: &ListPayload<E>, worker_key: &PrivateKey) -> Result<Self, ListError> {
        let payload = json::to_string(list).map_err(json_error::<E>)?.into_bytes();
        Ok(Self(SignedPayload::sign(E::TAG, payload, worker_key), PhantomData))
    }

    /// Assembles a list that was signed elsewhere.
    #[must_use]
    pub fn from_parts(payload: Vec<u8>, signature: Vec<u8>) -> Self {
        Self(SignedPayload::new(payload, signature), PhantomData)
    }

    /// Payload and signature.
    #[must_use]
    pub fn signed_payload(&self) -> &SignedPayload<LIST_PAYLOAD_MAX> {
        &self.0
    }

    /// Parses a file's contents.
    ///
    /// # Errors
    /// If they are too large, or not a payload and signature.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ListError> {
        json::from_slice(bytes, LIST_FILE_MAX, JSON_DEPTH_MAX).map_err(json_error::<E>)
    }

    /// Serializes the list for a file.
    ///
    /// # Errors
    /// Never fails for this type.
    pub fn to_bytes(&self) -> Result<Vec<u8>, ListError> {
        json::to_string(self).map(String::into_bytes).map_err(json_error::<E>)
    }

    /// Checks signature, fleet, number and order.
    ///
    /// # Errors
    /// The first rule that is broken; one bad entry invalidates the list.
    pub fn verify(&self, bundle: &VerifiedBundle, fleet: &Digest) -> Result<VerifiedList<E>, ListError> {
        let signer = self.0.find_signer(E::TAG, bundle.worker_keys()).ok_or(ListError::Signature(E::DESCRIPTION))?;
        let list: ListPayload<E> =
            json::from_slice(self.0.payload(), LIST_PAYLOAD_MAX, JSON_DEPTH_MAX).map_err(json_error::<E>)?;
        if list.number == 0 {
            return Err(ListError::Number(E::DESCRIPTION));
        }
        if list.fleet != *fleet {
            return Err(ListError::OtherFleet { what: E::DESCRIPTION, fleet: list.fleet });
        }
        let count = list.entries.len();
        if count > LIST_ENTRIES_MAX {
            return Err(ListError::Count { what: E::DESCRIPTION, count });
        }
        if !list.entries.is_sorted_by(|before, after| before.key() < after.key()) {
            return Err(ListError::Order(E::DESCRIPTION));
        }
        let mark = VersionMark { version: list.number, sha256: Digest::of(self.0.payload()) };
        Ok(VerifiedList {
            signed: self.clone(),
            high_water_mark: HighWaterMark::new(mark, SignedBy::new(signer, bundle)),
            list,
        })
    }
}

fn json_error<E: ListEntry>(source: JsonError) -> ListError {
    ListError::Json { what: E::DESCRIPTION, source }
}

/// A list of valid entries, signed by a worker in the bundle. Only [`SignedList::verify`] creates one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedList<E> {
    signed: SignedList<E>,
    list: ListPayload<E>,
    high_water_mark: HighWaterMark,
}

impl<E: ListEntry> VerifiedList<E> {
    /// Returns the contents.
    #[must_use]
    pub const fn payload(&self) -> &ListPayload<E> {
        &self.list
    }

    /// Returns the signed form as received, for forwarding.
    #[must_use]
    pub const fn signed(&self) -> &SignedList<E> {
        &self.signed
    }

    /// Returns the record that a receiver stores to prevent rollback.
    #[must_use]
    pub const fn high_water_mark(&self) -> &HighWaterMark {
        &self.high_water_mark
    }

    /// Returns the entry with this key.
    #[must_use]
    pub fn get(&self, key: &E::Key) -> Option<&E> {
        let entries = &self.list.entries;
        entries.binary_search_by(|entry| entry.key().cmp(key)).ok().and_then(|at| entries.get(at))
    }

    /// Returns whether the list is recent enough to rely on.
    #[must_use]
    pub fn is_fresh(&self, now: UnixTime) -> bool {
        now.since(self.list.time) <= LIST_AGE_MAX && self.list.time.since(now) <= LIST_AHEAD
    }

    /// Checks that it may replace the previously accepted list: it has a higher number, or is identical. `bundle` is
    /// the one it was verified with.
    ///
    /// # Errors
    /// [`ListError::OlderBundle`], [`ListError::Older`], [`ListError::Conflict`].
    pub fn check_supersedes(&self, previous: Option<&HighWaterMark>, bundle: &VerifiedBundle) -> Result<(), ListError> {
        let what = E::DESCRIPTION;
        rollback::check_supersedes(previous, &self.high_water_mark.version_mark(), bundle).map_err(
            |stale| match stale {
                RollbackError::Bundle { current, offered } => ListError::OlderBundle { what, current, offered },
                RollbackError::Older { current, offered } => ListError::Older { what, current, offered },
                RollbackError::Conflict { version } => ListError::Conflict { what, number: version },
            },
        )
    }
}

#[cfg(test)]
mod tests;
