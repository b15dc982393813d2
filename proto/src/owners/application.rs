//! Applications to add a key to the roster, or a passkey to an existing owner.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::limits::APPLICATION_CLOCK;
use crate::base::time::UnixTime;
use crate::owners::owner::{CredentialId, KeyUse, OwnerId, OwnerName, Role};
use crate::owners::roster::VerifiedRoster;
use crate::pki::key::{Fingerprint, KeyError, NodePublicKey, PrivateKey, Signature, Signer};

/// First line of the text that an applicant signs.
const APPLICATION_HEAD: &str = "lucia-owner-application-v2";
/// First line of the text that an owner signs to add a passkey for orders.
const PASSKEY_HEAD: &str = "lucia-owner-passkey-v1";

/// Body of the call `apply`: a request to add a key to the roster. It is decided on the worker's host, by comparing the
/// code that both ends derive from the key.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Application {
    /// The applicant's name.
    pub name: OwnerName,
    /// The owner key, one PEM block.
    pub public_key_pem: String,
    /// SHA-256 of the fleet's root certificate, so that the application cannot be replayed in another fleet.
    pub fleet: Digest,
    /// When it was signed, by the applicant's clock, so that it cannot be replayed much later.
    #[serde(rename = "askedAt")]
    pub signed_at: UnixTime,
    /// P1363 signature (64 bytes in 88 base64 characters) over head, name, fingerprint, fleet and time. It proves that
    /// the applicant has the key. For a passkey, it is made with an owner key of the passkey's owner.
    pub signature: String,
    /// Present if the key is an existing owner's passkey for orders.
    pub passkey: Option<OrdersPasskey>,
}

/// The owner of a passkey for orders, and the key that confirms it. Sign-in passkeys are never in the roster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OrdersPasskey {
    /// The owner.
    pub owner: OwnerId,
    /// The owner key that confirms it.
    pub confirmed_by: Fingerprint,
    /// The id by which a browser finds the passkey.
    pub credential_id: CredentialId,
}

/// An owner in the roster, and the passkey that they want to sign orders with.
#[derive(Clone, Debug)]
pub struct PasskeyApplicant<'a> {
    /// The owner.
    pub owner: OwnerId,
    /// The owner's name in the roster.
    pub name: OwnerName,
    /// The passkey's public key.
    pub passkey: &'a NodePublicKey,
    /// The id by which a browser finds the passkey.
    pub credential_id: CredentialId,
}

/// Why an application is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplicationError {
    /// A key is invalid, or the signature does not match it.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The passkey's owner is not in the roster, or not with that name and key.
    #[error("the passkey was not confirmed with the key of an owner in the roster")]
    NoOwner,
    /// The passkey's id does not fit into the roster.
    #[error("the id of a passkey for orders must have at most 256 bytes; use another authenticator")]
    LongCredentialId,
    /// It is for another fleet.
    #[error("it is for another fleet (root {0}); apply with this fleet's root certificate: luciactl login --root FILE")]
    OtherFleet(Digest),
    /// It is too old, or the applicant's clock is days off.
    #[error(
        "it was signed at {signed_at}, days away from {now}; run luciactl login again, and if you just did, correct \
         that computer's clock"
    )]
    ClockSkew {
        /// When it claims to have been signed.
        signed_at: UnixTime,
        /// The current time.
        now: UnixTime,
    },
}

impl Application {
    /// Creates an application signed with `key`.
    #[must_use]
    pub fn sign(name: OwnerName, fleet: Digest, signed_at: UnixTime, key: &PrivateKey) -> Self {
        let Ok(application) = Self::try_sign(name, fleet, signed_at, key);
        application
    }

    /// Like [`sign`](Self::sign), with a key that may decline.
    ///
    /// # Errors
    /// Any error from the signer.
    pub fn try_sign<S: Signer>(name: OwnerName, fleet: Digest, signed_at: UnixTime, key: &S) -> Result<Self, S::Error> {
        let public_key_pem = key.public().to_pem();
        let unsigned = Self { name, public_key_pem, fleet, signed_at, signature: String::new(), passkey: None };
        let signature = key.try_sign(&unsigned.signed_text(&key.public().fingerprint()))?.to_text();
        Ok(Self { signature, ..unsigned })
    }

    /// Creates an application for an owner's passkey for orders, signed with one of their owner keys.
    #[must_use]
    pub fn sign_for_passkey(
        applicant: PasskeyApplicant<'_>,
        fleet: Digest,
        signed_at: UnixTime,
        key: &PrivateKey,
    ) -> Self {
        let Ok(application) = Self::try_sign_for_passkey(applicant, fleet, signed_at, key);
        application
    }

    /// Like [`sign_for_passkey`](Self::sign_for_passkey), with a key that may decline.
    ///
    /// # Errors
    /// Any error from the signer.
    pub fn try_sign_for_passkey<S: Signer>(
        applicant: PasskeyApplicant<'_>,
        fleet: Digest,
        signed_at: UnixTime,
        key: &S,
    ) -> Result<Self, S::Error> {
        let PasskeyApplicant { owner, name, passkey, credential_id } = applicant;
        let public_key_pem = passkey.to_pem();
        let part = OrdersPasskey { owner, confirmed_by: key.public().fingerprint(), credential_id };
        let unsigned = Self { name, public_key_pem, fleet, signed_at, signature: String::new(), passkey: None };
        let signature = key.try_sign(&unsigned.passkey_signed_text(&part, &passkey.fingerprint()))?.to_text();
        Ok(Self { signature, passkey: Some(part), ..unsigned })
    }

    /// Returns the applicant's key without checking possession.
    ///
    /// # Errors
    /// If the key is invalid.
    pub fn unverified_key(&self) -> Result<NodePublicKey, KeyError> {
        NodePublicKey::from_pem(&self.public_key_pem)
    }

    /// Returns the key if the applicant has proven possession or, for a passkey, is an owner in this roster who
    /// confirmed it.
    ///
    /// # Errors
    /// If that check fails.
    pub fn verify_with_roster(&self, roster: Option<&VerifiedRoster>) -> Result<NodePublicKey, ApplicationError> {
        let Some(part) = &self.passkey else { return Ok(self.verify_key_possession()?) };
        let key = self.unverified_key()?;
        if !part.credential_id.fits_roster() {
            return Err(ApplicationError::LongCredentialId);
        }
        let roster = roster.ok_or(ApplicationError::NoOwner)?;
        let owner = roster.owner(&part.owner).filter(|owner| owner.name == self.name && owner.role != Role::Viewer);
        let owner = owner.ok_or(ApplicationError::NoOwner)?;
        let by =
            roster.key_for_use(&owner.id, &part.confirmed_by, KeyUse::OwnerKey).ok_or(ApplicationError::NoOwner)?;
        if self.fleet != roster.roster().fleet {
            return Err(ApplicationError::OtherFleet(self.fleet));
        }
        by.verify(&self.passkey_signed_text(part, &key.fingerprint()), &Signature::from_text(&self.signature)?)?;
        Ok(key)
    }

    /// Returns the key if the applicant has proven possession.
    ///
    /// # Errors
    /// If the key is invalid, or the signature does not match it.
    pub fn verify_key_possession(&self) -> Result<NodePublicKey, KeyError> {
        let key = self.unverified_key()?;
        if self.passkey.is_some() {
            return Err(KeyError::Mismatch);
        }
        let signature = Signature::from_text(&self.signature)?;
        key.verify(&self.signed_text(&key.fingerprint()), &signature)?;
        Ok(key)
    }

    /// Checks that the application is for this fleet and is recent, allowing two days of clock skew.
    ///
    /// # Errors
    /// The check that failed.
    pub fn check_fleet_and_age(&self, fleet: &Digest, now: UnixTime) -> Result<(), ApplicationError> {
        if self.fleet != *fleet {
            return Err(ApplicationError::OtherFleet(self.fleet));
        }
        if self.signed_at < now.minus(APPLICATION_CLOCK) || self.signed_at > now.plus(APPLICATION_CLOCK) {
            return Err(ApplicationError::ClockSkew { signed_at: self.signed_at, now });
        }
        Ok(())
    }

    /// Returns whether both applications request the same thing, regardless of when they were signed.
    #[must_use]
    pub fn is_same_request(&self, other: &Self) -> bool {
        (&self.name, &self.public_key_pem, &self.fleet, &self.passkey)
            == (&other.name, &other.public_key_pem, &other.fleet, &other.passkey)
    }

    /// Returns the text that an owner key signs for a passkey. It binds the owner, the key and the credential.
    fn passkey_signed_text(&self, part: &OrdersPasskey, passkey: &Fingerprint) -> Vec<u8> {
        let id = Digest::of(part.credential_id.as_bytes()).to_string();
        let (key, fleet, time) = (passkey.to_string(), self.fleet.to_string(), self.signed_at.to_string());
        let parts = [PASSKEY_HEAD, part.owner.as_str(), self.name.as_str(), &key, &id, &fleet, &time];
        parts.join("\n").into_bytes()
    }

    fn signed_text(&self, key: &Fingerprint) -> Vec<u8> {
        let (key, fleet, time) = (key.to_string(), self.fleet.to_string(), self.signed_at.to_string());
        [APPLICATION_HEAD, self.name.as_str(), &key, &fleet, &time].join("\n").into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::json;
    use crate::base::limits::HOST_BODY_MAX;
    use crate::test_support::{OrderWorld, TestOwner, key};

    #[test]
    fn applicant_must_prove_key_possession() {
        let (fleet, now) = (Digest::of(b"root"), UnixTime::from_secs(1_795_982_400));
        let application = Application::sign("alice".parse().unwrap(), fleet, now, &key(7));
        assert_eq!(application.verify_key_possession().as_ref(), Ok(key(7).public()));
        let with = |change: &dyn Fn(&mut Application)| {
            let mut other = application.clone();
            change(&mut other);
            other.verify_key_possession()
        };
        assert_eq!(with(&|application| application.name = "mallory".parse().unwrap()), Err(KeyError::Mismatch));
        assert_eq!(with(&|application| application.public_key_pem = key(8).public().to_pem()), Err(KeyError::Mismatch));
        assert_eq!(with(&|application| application.fleet = Digest::of(b"another root")), Err(KeyError::Mismatch));
        assert_eq!(
            with(&|application| application.signed_at = now.plus(Duration::from_secs(1))),
            Err(KeyError::Mismatch)
        );
        assert_eq!(with(&|application| application.signature.push('=')), Err(KeyError::NotSignature));
        assert!(with(&|application| application.public_key_pem.clear()).is_err());
    }

    #[test]
    fn application_is_bound_to_fleet_and_time() {
        let (fleet, now) = (Digest::of(b"root"), UnixTime::from_secs(1_795_982_400));
        let at = |signed_at| Application::sign("alice".parse().unwrap(), fleet, signed_at, &key(7));
        let second = Duration::from_secs(1);
        for good in [now, now.minus(APPLICATION_CLOCK), now.plus(APPLICATION_CLOCK)] {
            assert_eq!(at(good).check_fleet_and_age(&fleet, now), Ok(()));
        }
        for signed_at in [now.minus(APPLICATION_CLOCK + second), now.plus(APPLICATION_CLOCK + second)] {
            assert_eq!(
                at(signed_at).check_fleet_and_age(&fleet, now),
                Err(ApplicationError::ClockSkew { signed_at, now })
            );
        }
        let other = Digest::of(b"another root");
        assert_eq!(at(now).check_fleet_and_age(&other, now), Err(ApplicationError::OtherFleet(fleet)));
        assert!(at(now).is_same_request(&at(now.plus(second))));
        let renamed = Application::sign("alicia".parse().unwrap(), fleet, now, &key(7));
        assert!(!at(now).is_same_request(&renamed));
    }

    #[test]
    fn order_passkey_needs_its_owners_confirmation() {
        let world = OrderWorld::new(UnixTime::from_secs(1_795_982_400));
        let (alice, passkey) = (&world.alice, key(77));
        let id = || CredentialId::from_bytes(vec![7; 20]).unwrap();
        let name = |of: &TestOwner| of.name.parse::<OwnerName>().unwrap();
        let now = UnixTime::from_secs(1_795_982_400);
        let confirm = |of: &TestOwner, fleet: &Digest, by: &PrivateKey| {
            let applicant = PasskeyApplicant {
                owner: of.id.clone(),
                name: name(of),
                passkey: passkey.public(),
                credential_id: id(),
            };
            Application::sign_for_passkey(applicant, *fleet, now, by)
        };
        let good = confirm(alice, &world.fleet, &alice.key);
        assert_eq!(good.verify_with_roster(Some(&world.roster)).unwrap(), *passkey.public());
        assert!(good.verify_key_possession().is_err());
        assert!(good.verify_with_roster(None).is_err());
        let text = json::to_string(&good).unwrap();
        assert_eq!(json::from_str::<Application>(&text, HOST_BODY_MAX, 8).unwrap(), good);
        let with = |change: &dyn Fn(&mut Application, &mut OrdersPasskey)| {
            let (mut other, mut part) = (good.clone(), good.passkey.clone().unwrap());
            change(&mut other, &mut part);
            Application { passkey: Some(part), ..other }
        };
        let long_id = with(&|_, part| part.credential_id = CredentialId::from_bytes(vec![8; 257]).unwrap());
        assert_eq!(long_id.verify_with_roster(Some(&world.roster)), Err(ApplicationError::LongCredentialId));
        let another = key(78);
        for (what, forged) in [
            ("a viewer's", confirm(&world.victor, &world.fleet, &world.victor.key)),
            ("a stranger's", confirm(&world.mallory, &world.fleet, &world.mallory.key)),
            ("alice's, by bob", confirm(alice, &world.fleet, &world.bob.key)),
            ("by her other passkey", confirm(alice, &world.fleet, &alice.passkey)),
            ("by itself", confirm(alice, &world.fleet, &passkey)),
            ("another fleet's", confirm(alice, &Digest::ZERO, &alice.key)),
            ("another name", with(&|application, _| application.name = "bob".parse().unwrap())),
            ("another owner", with(&|_, part| part.owner = world.bob.id.clone())),
            ("another key", with(&|application, _| application.public_key_pem = another.public().to_pem())),
            ("another id", with(&|_, part| part.credential_id = CredentialId::from_bytes(vec![8]).unwrap())),
            ("another time", with(&|application, _| application.signed_at = now.plus(Duration::from_secs(1)))),
            ("no signature", with(&|application, _| application.signature.clear())),
        ] {
            assert!(forged.verify_with_roster(Some(&world.roster)).is_err(), "{what}");
        }
        // The owner's signature for a passkey is not valid as a standalone application.
        let bare = Application { passkey: None, ..good.clone() };
        assert!(bare.verify_key_possession().is_err() && bare.verify_with_roster(Some(&world.roster)).is_err());
    }
}
