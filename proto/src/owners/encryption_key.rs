//! The key for which files are encrypted so that one login of an owner can read them.
//!
//! An owner key may be in an ssh-agent, which can only sign. So each login has a second key, and the owner key signs
//! `lucia-encryption-key-v1\n{fleet}\n{key}`. It counts for as long as the roster has that owner key.

use serde::{Deserialize, Serialize};

use crate::base::bounded::Text;
use crate::base::digest::Digest;
use crate::owners::owner::{Owner, Role};
use crate::owners::roster::VerifiedRoster;
use crate::pki::envelope::Recipient;
use crate::pki::key::{Base64PublicKey, Fingerprint, NodePublicKey, Signature, Signer};

/// An encryption key, as it is sent and stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SignedEncryptionKey {
    /// The public key.
    pub key: Base64PublicKey,
    /// The owner key that signed it.
    pub owner_key: Fingerprint,
    /// P1363, in base64.
    signature: Text<88, 88>,
}

fn signed_text(fleet: &Digest, key: &Base64PublicKey) -> Vec<u8> {
    format!("lucia-encryption-key-v1\n{fleet}\n{key}").into_bytes()
}

impl SignedEncryptionKey {
    /// Signs `key` with an owner key.
    ///
    /// # Errors
    /// Any error from the signer.
    pub fn try_sign<S: Signer>(key: &NodePublicKey, fleet: &Digest, owner_key: &S) -> Result<Self, S::Error> {
        let key = Base64PublicKey(key.clone());
        let signature = owner_key.try_sign(&signed_text(fleet, &key))?.to_text();
        let signature = signature.parse().unwrap_or_else(|_| unreachable!("64 bytes have 88 characters"));
        Ok(Self { key, owner_key: owner_key.public().fingerprint(), signature })
    }

    /// Returns the owner who signed it and the key, unless the signer is a viewer or not in the roster.
    #[must_use]
    pub fn verify<'a>(&self, roster: &'a VerifiedRoster) -> Option<(&'a Owner, Recipient)> {
        let (owner, signer) = roster.find_owner_key(&self.owner_key)?;
        (owner.role != Role::Viewer && self.is_signed_by(signer, &roster.roster().fleet))
            .then(|| (owner, Recipient(self.key.0.clone())))
    }

    fn is_signed_by(&self, signer: &NodePublicKey, fleet: &Digest) -> bool {
        let signature = Signature::from_text(self.signature.as_str());
        signature.is_ok_and(|signature| signer.verify(&signed_text(fleet, &self.key), &signature).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::time::UnixTime;
    use crate::test_support::{OrderWorld, key};

    #[test]
    fn only_a_current_owner_vouches_for_an_encryption_key() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        let fleet = world.roster.roster().fleet;
        let sign = |signer, fleet| SignedEncryptionKey::try_sign(key(90).public(), &fleet, signer).unwrap();
        let genuine = sign(&world.alice.key, fleet);
        assert_eq!(genuine.verify(&world.roster).map(|(owner, _)| owner.name.as_str()), Some("alice"));
        for forged in [
            SignedEncryptionKey { key: Base64PublicKey(key(91).public().clone()), ..genuine },
            sign(&world.alice.key, Digest::ZERO),
            sign(&world.victor.key, fleet),
            sign(&world.mallory.key, fleet),
        ] {
            assert!(forged.verify(&world.roster).is_none(), "{forged:?}");
        }
    }
}
