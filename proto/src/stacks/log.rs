//! Compose's messages, which can quote secrets, on their way from a node to the `luciactl` that gave the order.
//!
//! They are padded and encrypted like an archive's secret files. Their key is sealed to the order's log key with the
//! `info` `lucia-stack-log-v1`. Anyone can encrypt to that key, so the text is no proof of what a node did.

use ring::aead::Aad;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::archive::{decrypt, derive_key, encrypt};
use crate::base::bytes::Base64;
use crate::pki::key::{Base64PublicKey, PrivateKey};
use crate::pki::sealed::SealedSecret;

const INFO: &[u8] = b"lucia-stack-log-v1";
/// Bytes from the end of a log that are sent.
pub const LOG_TAIL_MAX: usize = 16 * 1024;

/// The end of Compose's messages, which only the computer that gave the order can decrypt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EncryptedLog {
    /// The key of the text.
    key: SealedSecret,
    /// The text, padded to whole KiB.
    ciphertext: Base64<{ LOG_TAIL_MAX + 2048 }>,
}

impl EncryptedLog {
    /// Encrypts the last [`LOG_TAIL_MAX`] bytes of `log`. `seed` must be 32 fresh random bytes.
    #[must_use]
    pub fn seal(log: &[u8], Base64PublicKey(public): &Base64PublicKey, seed: &Zeroizing<[u8; 32]>) -> Option<Self> {
        let (tail, key) = (log.get(log.len().saturating_sub(LOG_TAIL_MAX)..)?, derive_key(seed, b"text"));
        Some(Self {
            key: SealedSecret::seal_with_info(key.as_slice(), public, INFO, &derive_key(seed, b"ephemeral")).ok()?,
            ciphertext: Base64::truncated(&encrypt(&[tail], key.as_slice(), Aad::from([0; 32]))?),
        })
    }

    /// Returns the text, which is not safe for a terminal, or `None` if it is for another key or was changed.
    #[must_use]
    pub fn unseal(&self, private: &PrivateKey) -> Option<Zeroizing<Vec<u8>>> {
        let key = self.key.unseal_with_info(private, INFO).ok()?;
        decrypt(self.ciphertext.to_vec(), 1, &key, Aad::from([0; 32])).ok()?.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::key;

    #[test]
    fn only_the_deployer_reads_the_end_of_a_log() {
        let public: Base64PublicKey = Base64PublicKey(key(1).public().clone()).to_string().parse().unwrap();
        let seal = |log: &[u8]| EncryptedLog::seal(log, &public, &Zeroizing::new([7; 32])).unwrap();
        let long = [vec![b'a'; 9], vec![b'b'; LOG_TAIL_MAX]].concat();
        assert_eq!(*seal(&long).unseal(&key(1)).unwrap(), long[9..]);
        let short = seal(b"PASSWORD=1");
        assert_eq!((short.unseal(&key(2)), short.ciphertext.len()), (None, seal(b"PASSWORD=123").ciphertext.len()));
        assert!(!short.ciphertext.windows(8).any(|window| window == b"PASSWORD"));
    }
}
