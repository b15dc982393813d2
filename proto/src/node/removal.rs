//! How a removed node learns of its removal, and proves that it has withdrawn access.
//!
//! The worker signs a [`RemovalNotice`], which never expires. The node acts on it, and then signs a [`Withdrawal`], which
//! the worker records. The controller relays both, and can forge neither.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::json::{self, JsonError};
use crate::base::limits::{JSON_DEPTH_MAX, REMOVAL_NOTICE_MAX};
use crate::base::time::UnixTime;
use crate::orders::{Actor, OrderHead, OrderId, OrderKind, OrderRefusal, SignedOrder};
use crate::owners::policy::OrderPolicy;
use crate::owners::roster::{SignedRoster, VerifiedRoster};
use crate::pki::bundle::{SignedBundle, VerifiedBundle};
use crate::pki::key::{Base64PublicKey, Fingerprint, PrivateKey, Signature};
use crate::pki::signed::SignedPayload;

/// The member of a heartbeat reply's `extensions` that tells a node to fetch its removal.
pub const REMOVED: &str = "removed";

/// First lines of the signed texts.
const NOTICE_TAG: &[u8] = b"lucia-removal-v1\n";
const WITHDRAWAL_TAG: &str = "lucia-withdrawal-v1\n";

/// The worker's word that a key is barred.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RemovalNotice {
    /// The SHA-256 of the root.
    pub fleet: Digest,
    /// The barred key.
    pub fingerprint: Fingerprint,
    /// When it was barred.
    pub at: UnixTime,
    /// The owner's `remove-identity`, if there was one. The worker accepted it in time, so its expiry no longer counts.
    pub order: Option<SignedOrder>,
}

/// An unverified [`RemovalNotice`] in wire form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SignedRemoval(SignedPayload<REMOVAL_NOTICE_MAX>);

/// Why a notice was refused.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    /// No worker in the bundle signed it.
    #[error("the notice of removal is not signed by a worker listed in the bundle")]
    Signature,
    /// A worker signed it, but the payload is invalid.
    #[error("the notice of removal is malformed")]
    Json(#[source] JsonError),
    /// It names another key or fleet.
    #[error("the notice of removal is for another node")]
    OtherNode,
}

impl SignedRemoval {
    /// Signs a notice with a worker's key.
    ///
    /// # Errors
    /// It cannot be written as JSON.
    pub fn sign(notice: &RemovalNotice, worker_key: &PrivateKey) -> Result<Self, JsonError> {
        Ok(Self(SignedPayload::sign(NOTICE_TAG, json::to_string(notice)?.into_bytes(), worker_key)))
    }

    /// Checks that a worker in the bundle has barred this key in this fleet.
    ///
    /// # Errors
    /// See [`RemovalError`].
    pub fn verify(
        &self,
        bundle: &VerifiedBundle,
        fleet: &Digest,
        key: &Fingerprint,
    ) -> Result<RemovalNotice, RemovalError> {
        if !self.0.is_signed_by(NOTICE_TAG, bundle.worker_keys()) {
            return Err(RemovalError::Signature);
        }
        let notice: RemovalNotice =
            json::from_slice(self.0.payload(), REMOVAL_NOTICE_MAX, JSON_DEPTH_MAX).map_err(RemovalError::Json)?;
        if notice.fleet == *fleet && notice.fingerprint == *key { Ok(notice) } else { Err(RemovalError::OtherNode) }
    }
}

impl RemovalNotice {
    /// Returns the order by which owners in this roster have the node wipe its identity, if the notice has one.
    ///
    /// # Errors
    /// Why the node's `policy` or the roster refuses that order. The node withdraws access all the same.
    pub fn verify_wipe(&self, policy: &OrderPolicy, roster: &VerifiedRoster) -> Result<Option<OrderId>, OrderRefusal> {
        let Some(order) = &self.order else { return Ok(None) };
        let (head, node) =
            (OrderHead::parse(&order.head_json).map_err(OrderRefusal::Malformed)?, self.fingerprint.node_id());
        if head.fleet != self.fleet {
            return Err(OrderRefusal::OtherFleet(head.fleet));
        }
        if head.kind != OrderKind::RemoveIdentity || !head.nodes.contains(&node) {
            return Err(OrderRefusal::NotNamed(node));
        }
        order.check_authorized_by_owners(Actor::Node, policy, roster).map(|()| Some(order.id()))
    }
}

/// Response of `Removal`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RemovalReply {
    /// The current bundle, which lists the worker that signed the rest.
    pub bundle: SignedBundle,
    /// The current roster without its rules, if the fleet has one.
    pub roster: Option<SignedRoster>,
    /// The notice.
    pub notice: SignedRemoval,
}

/// A node's unverified word that the fleet's SSH keys, logins and jobs have ended on its machine.
///
/// It has no challenge, so that it can be sent after the key is destroyed. A repeat says nothing new.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Withdrawal {
    /// The node's key.
    pub key: Base64PublicKey,
    /// Whether the machine has also wiped its identity.
    pub wiped: bool,
    /// P1363, 64 bytes in 88 base64 characters.
    pub signature: String,
}

impl Withdrawal {
    /// Signs it with the node's key.
    #[must_use]
    pub fn sign(key: &PrivateKey, fleet: &Digest, wiped: bool) -> Self {
        let signature = key.sign(withdrawal_text(fleet, wiped).as_bytes()).to_text();
        Self { key: Base64PublicKey(key.public().clone()), wiped, signature }
    }

    /// Returns the key that signed it for this fleet, or `None` if the signature is invalid.
    #[must_use]
    pub fn verify(&self, fleet: &Digest) -> Option<Fingerprint> {
        let signature = Signature::from_text(&self.signature).ok()?;
        self.key.0.verify(withdrawal_text(fleet, self.wiped).as_bytes(), &signature).ok()?;
        Some(self.key.0.fingerprint())
    }
}

fn withdrawal_text(fleet: &Digest, is_wiped: bool) -> String {
    format!("{WITHDRAWAL_TAG}{fleet}\n{}", if is_wiped { "wiped" } else { "withdrawn" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::owners::policy::Rule;
    use crate::test_support::{OrderWorld, key};

    const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

    fn notice(world: &OrderWorld) -> RemovalNotice {
        let order = Some(world.order(OrderKind::RemoveIdentity));
        RemovalNotice { fleet: world.fleet, fingerprint: world.node.fingerprint, at: NOW, order }
    }

    #[test]
    fn notice_and_withdrawal_match_their_vectors() {
        let world = OrderWorld::new(NOW);
        let signed = json::to_string(&SignedRemoval::sign(&notice(&world), &world.ca.worker_key).unwrap()).unwrap();
        let withdrawal = json::to_string(&Withdrawal::sign(&world.node.key, &world.fleet, true)).unwrap();
        let vectors = [
            include_str!("../../../tests/vectors/register-v1/notice.json"),
            include_str!("../../../tests/vectors/register-v1/withdrawal.json"),
        ];
        assert_eq!([signed, withdrawal], vectors);
    }

    #[test]
    fn notice_binds_worker_fleet_and_key() {
        let world = OrderWorld::new(NOW);
        let verify = |signer, fleet, node| {
            SignedRemoval::sign(&notice(&world), signer).unwrap().verify(&world.bundle, fleet, node)
        };
        let (worker, stranger, node) = (&world.ca.worker_key, key(99), &world.node.fingerprint);
        assert_eq!(verify(worker, &world.fleet, node).unwrap(), notice(&world));
        assert!(matches!(verify(&stranger, &world.fleet, node), Err(RemovalError::Signature)));
        assert!(matches!(verify(worker, &Digest::ZERO, node), Err(RemovalError::OtherNode)));
        assert!(matches!(verify(worker, &world.fleet, &world.other.fingerprint), Err(RemovalError::OtherNode)));
    }

    #[test]
    fn only_an_owners_removal_of_this_node_wipes_it() {
        let world = OrderWorld::new(NOW);
        let (good, wipe) = (notice(&world), |notice: RemovalNotice| notice.verify_wipe(&world.policy, &world.roster));
        assert_eq!(wipe(good.clone()).unwrap(), good.order.as_ref().map(SignedOrder::id));
        assert_eq!(wipe(RemovalNotice { order: None, ..good.clone() }).unwrap(), None);
        let draft = world.draft(OrderKind::RemoveIdentity, |_| ());
        for bad in [
            RemovalNotice { fleet: Digest::ZERO, ..good.clone() },
            RemovalNotice { fingerprint: world.other.fingerprint, ..good.clone() },
            RemovalNotice { order: Some(world.order(OrderKind::Restart)), ..good.clone() },
            RemovalNotice { order: Some(world.signed(&draft, vec![world.mallory.sign(&draft)])), ..good.clone() },
        ] {
            wipe(bad).unwrap_err();
        }
        let policy = OrderPolicy::allow_all().with_rule(OrderKind::RemoveIdentity, Rule::TwoOwners);
        good.verify_wipe(&policy, &world.roster).unwrap_err();
    }

    #[test]
    fn withdrawal_binds_fleet_key_and_wipe() {
        let (fleet, signer) = (Digest::of(b"root"), key(1));
        let withdrawal = Withdrawal::sign(&signer, &fleet, false);
        assert_eq!(withdrawal.verify(&fleet), Some(signer.public().fingerprint()));
        assert_eq!(withdrawal.verify(&Digest::ZERO), None);
        assert_eq!(Withdrawal { wiped: true, ..withdrawal.clone() }.verify(&fleet), None);
        assert_eq!(Withdrawal { key: Base64PublicKey(key(2).public().clone()), ..withdrawal }.verify(&fleet), None);
    }
}
