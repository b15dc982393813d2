//! Compose's messages, which can quote secrets, and a private script's output, on their way from a node to the owners.
//!
//! Anyone can encrypt to their keys, so the text is no proof of what a node did.

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::base::bytes::Base64;
use crate::base::limits::{ORDER_READERS_MAX, OUTPUT_PART_MAX};
use crate::pki::envelope::{self, BYTES_PER_RECIPIENT, OVERHEAD, Recipient};
use crate::pki::key::PrivateKey;
use crate::pki::sealed::SealedSecret;

const PURPOSE: &str = "stack log";
/// Bytes from the end of a log that are sent.
pub const LOG_TAIL_MAX: usize = 16 * 1024;
/// A start and an end of an output, with room for their lengths.
const CONTENTS_MAX: usize = 2 * OUTPUT_PART_MAX + 16;
const ENVELOPE_MAX: usize = CONTENTS_MAX + OVERHEAD + (ORDER_READERS_MAX + 1) * BYTES_PER_RECIPIENT;

/// The end of Compose's messages, or a private script's output, which only the readers that its order names can decrypt.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EncryptedLog {
    /// The text, in an envelope with the purpose `stack log`, or `output ORDER` for a script.
    envelope: Option<Base64<ENVELOPE_MAX>>,
    /// From version 0.4, in place of `envelope`: the key of the text, for one reader.
    key: Option<SealedSecret>,
    /// With `key`: the text.
    ciphertext: Option<Base64<{ LOG_TAIL_MAX + 2048 }>>,
}

impl EncryptedLog {
    /// Encrypts the last [`LOG_TAIL_MAX`] bytes of `log`, unless there is no reader. `seed` must be 32 fresh random bytes.
    #[must_use]
    pub fn seal(log: &[u8], readers: &[Recipient], seed: &Zeroizing<[u8; 32]>) -> Option<Self> {
        Self::seal_for(PURPOSE, log.get(log.len().saturating_sub(LOG_TAIL_MAX)..)?, readers, seed)
    }

    pub(crate) fn seal_for(
        purpose: &str,
        contents: &[u8],
        readers: &[Recipient],
        seed: &Zeroizing<[u8; 32]>,
    ) -> Option<Self> {
        let envelope = envelope::seal(purpose, &[contents], readers, seed).ok()?;
        Some(Self { envelope: Some(Base64::truncated(&envelope)), key: None, ciphertext: None })
    }

    pub(crate) fn open_for(&self, purpose: &str, reader: &PrivateKey) -> Option<Zeroizing<Vec<u8>>> {
        envelope::open(purpose, self.envelope.as_ref()?, reader).ok()
    }

    /// Returns the text, which is not safe for a terminal, or `None` if it is for other keys or was changed.
    #[must_use]
    pub fn unseal(&self, reader: &PrivateKey) -> Option<Zeroizing<Vec<u8>>> {
        if self.envelope.is_some() {
            return self.open_for(PURPOSE, reader);
        }
        let key = self.key.as_ref()?.unseal_with_info(reader, b"lucia-stack-log-v1").ok()?;
        envelope::decrypt(self.ciphertext.as_ref()?, 1, &key, &[0; 32])?.pop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::key;

    #[test]
    fn every_reader_gets_the_end_of_a_log() {
        let readers: Vec<_> = (1..=65).map(|number| Recipient::of_own_key(&key(number))).collect();
        let long = [vec![b'a'; 9], vec![b'b'; LOG_TAIL_MAX]].concat();
        let sealed = EncryptedLog::seal(&long, &readers, &[7; 32].into()).unwrap();
        assert_eq!([1, 65].map(|reader| sealed.unseal(&key(reader)).unwrap().to_vec()), [&long[9..]; 2]);
        assert_eq!(sealed.unseal(&key(66)), None);
    }

    #[test]
    fn log_of_the_first_format_still_opens() {
        let stored = include_str!("../../../tests/vectors/stacks-v1/log.json");
        let log: EncryptedLog = serde_json::from_str(stored).unwrap();
        assert_eq!((log.unseal(&key(1)).unwrap().as_slice(), log.unseal(&key(2))), (&b"PASSWORD=1"[..], None));
    }
}
