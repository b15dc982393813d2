//! Bytes that only chosen nodes and owners can read, wherever they are stored.
//!
//! ```text
//! lucia-envelope-v1\n{"keySha256":…,"keys":[{"to":…,"key":…}]}\n{ciphertext}
//! ```
//!
//! The plain text is a 32-bit big-endian length and the contents, padded with zeros to a multiple of 1 KiB. It is encrypted
//! with AES-256-GCM under a key that encrypts nothing else, so the nonce is zero. Each recipient gets that key sealed
//! (RFC 9180). Both the `info` of that and the associated data are `lucia-envelope-v1\n{purpose}`.
//!
//! One ciphertext of AES-GCM can be valid under two keys. `keySha256` makes all recipients read the same contents, so an
//! owner cannot show a second owner other files than the nodes get.
//!
//! A *stream* has the same two lines, and then chunks of 64 KiB, of which the last may be shorter. Each is encrypted on its
//! own. Its nonce is the byte 1, or 2 for the last chunk, three zeros, and its 64-bit big-endian index.

use std::collections::BTreeSet;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::base::bounded::List;
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json;
use crate::base::limits::{ENCRYPTION_KEYS_MAX, JSON_DEPTH_MAX, MACHINES_MAX};
use crate::pki::key::{NodePublicKey, PrivateKey};
use crate::pki::sealed::SealedSecret;

const TAG: &str = "lucia-envelope-v1\n";
/// Hides the length of a password.
const PADDING: usize = 1024;
const RECIPIENTS_MAX: usize = MACHINES_MAX + ENCRYPTION_KEYS_MAX;
/// Bytes that each recipient adds, at most.
pub const BYTES_PER_RECIPIENT: usize = 256;
/// Bytes that an envelope adds apart from its recipients, at most.
pub const OVERHEAD: usize = PADDING + 256;

/// Why an envelope cannot be made or opened. No variant contains any of its contents.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum EnvelopeError {
    /// See [`Recipient::of_node`].
    #[error(
        "the public key offered for node {0} is another machine's; do not deploy until you have checked the controller"
    )]
    WrongKey(NodeId),
    /// There is no recipient, or there are too many.
    #[error("files are encrypted for 1 to {MACHINES_MAX} nodes at a time")]
    RecipientCount,
    /// The cryptography library refused.
    #[error("cannot encrypt the files; this is a bug, please report it")]
    Encrypt,
    /// The bytes are not an envelope of this version.
    #[error("it is not in a format that this version reads")]
    Format,
    /// The envelope has no key for this reader.
    #[error("it was not encrypted for this key")]
    NotARecipient,
    /// It was made for another purpose, or changed.
    #[error("it was encrypted for another purpose, or is damaged")]
    Decrypt,
}

/// A public key that has been checked to belong to a reader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recipient(pub(crate) NodePublicKey);

impl Recipient {
    /// Checks a node's key that came from the controller.
    ///
    /// # Errors
    /// [`EnvelopeError::WrongKey`] if the id is not derived from it.
    pub fn of_node(node: &NodeId, key: NodePublicKey) -> Result<Self, EnvelopeError> {
        if key.fingerprint().node_id() == *node { Ok(Self(key)) } else { Err(EnvelopeError::WrongKey(node.clone())) }
    }

    /// Returns the holder of this key.
    #[must_use]
    pub fn of_own_key(key: &PrivateKey) -> Self {
        Self(key.public().clone())
    }

    /// Returns the public key.
    #[must_use]
    pub const fn key(&self) -> &NodePublicKey {
        &self.0
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Header {
    key_sha256: Digest,
    keys: List<SealedKey, RECIPIENTS_MAX>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SealedKey {
    /// The first half of the recipient's fingerprint.
    to: NodeId,
    key: SealedSecret,
}

/// Encrypts the concatenation of `contents` for the recipients. It opens only for the same `purpose`. `seed` must be 32 fresh random bytes.
///
/// # Errors
/// [`EnvelopeError::RecipientCount`], [`EnvelopeError::Encrypt`].
pub fn seal(
    purpose: &str,
    contents: &[impl AsRef<[u8]>],
    recipients: &[Recipient],
    seed: &Zeroizing<[u8; 32]>,
) -> Result<Vec<u8>, EnvelopeError> {
    let info = format!("{TAG}{purpose}");
    // The key depends on all that it protects, so even a reused seed never reuses the nonce.
    let (info_sha256, parts) = (Digest::of(info.as_bytes()), contents.iter().map(AsRef::as_ref));
    let key = derive_key(seed, Digest::of_parts([&info_sha256.as_bytes()[..]].into_iter().chain(parts)).as_bytes());
    let head = seal_key(&key, &info, recipients, seed)?;
    encrypt(&head, contents, key.as_slice(), info.as_bytes()).ok_or(EnvelopeError::Encrypt)
}

/// Returns the first two lines of an envelope.
fn seal_key(key: &[u8; 32], info: &str, recipients: &[Recipient], seed: &[u8; 32]) -> Result<Vec<u8>, EnvelopeError> {
    if !(1..=RECIPIENTS_MAX).contains(&recipients.len()) {
        return Err(EnvelopeError::RecipientCount);
    }
    let seal_for = |Recipient(public): &Recipient| {
        let ephemeral = derive_key(&derive_key(seed, key), public.der());
        let sealed = SealedSecret::seal_with_info(key, public, info.as_bytes(), &ephemeral).ok()?;
        Some(SealedKey { to: public.fingerprint().node_id(), key: sealed })
    };
    let keys = recipients.iter().map(seal_for).collect::<Option<_>>().ok_or(EnvelopeError::Encrypt)?;
    let header = json::to_string(&Header { key_sha256: Digest::of(key), keys }).map_err(|_| EnvelopeError::Encrypt)?;
    Ok(format!("{TAG}{header}\n").into_bytes())
}

/// Returns the contents of an envelope that was sealed for this key and purpose.
///
/// # Errors
/// [`EnvelopeError::Format`], [`EnvelopeError::NotARecipient`], [`EnvelopeError::Decrypt`].
pub fn open(purpose: &str, envelope: &[u8], reader: &PrivateKey) -> Result<Zeroizing<Vec<u8>>, EnvelopeError> {
    let ((header, ciphertext), info) =
        (split_header(envelope).ok_or(EnvelopeError::Format)?, format!("{TAG}{purpose}"));
    let key = unseal_key(&header, &info, reader)?;
    decrypt(ciphertext, 1, &key, info.as_bytes()).and_then(|mut parts| parts.pop()).ok_or(EnvelopeError::Decrypt)
}

fn unseal_key(header: &Header, info: &str, reader: &PrivateKey) -> Result<Zeroizing<Vec<u8>>, EnvelopeError> {
    let id = reader.public().fingerprint().node_id();
    let sealed = header.keys.iter().find(|sealed| sealed.to == id).ok_or(EnvelopeError::NotARecipient)?;
    let key = sealed.key.unseal_with_info(reader, info.as_bytes()).ok();
    key.filter(|key| is_everyones_key(key, header)).ok_or(EnvelopeError::Decrypt)
}

/// The key of a stream, for contents that do not fit in memory.
pub struct StreamKey {
    cipher: LessSafeKey,
    info: String,
    key_sha256: Digest,
}

impl StreamKey {
    /// Plain bytes in each chunk but the last.
    pub const CHUNK: usize = 64 * 1024;
    /// Bytes that encryption adds to a chunk.
    pub const TAG_BYTES: usize = 16;
    /// Bytes of the two lines before the chunks, at most.
    pub const HEAD_MAX: usize = OVERHEAD + RECIPIENTS_MAX * BYTES_PER_RECIPIENT;

    /// Returns a new key, and the lines that give it to the recipients. `seed` must be 32 fresh random bytes.
    ///
    /// # Errors
    /// As [`seal`].
    pub fn create(
        purpose: &str,
        recipients: &[Recipient],
        seed: &Zeroizing<[u8; 32]>,
    ) -> Result<(Self, Vec<u8>), EnvelopeError> {
        let info = format!("{TAG}{purpose}");
        let key = derive_key(seed, info.as_bytes());
        let head = seal_key(&key, &info, recipients, seed)?;
        Ok((Self::new(key.as_slice(), info).ok_or(EnvelopeError::Encrypt)?, head))
    }

    /// Returns the key from a stream's first two lines.
    ///
    /// # Errors
    /// As [`open`].
    pub fn open(purpose: &str, head: &[u8], reader: &PrivateKey) -> Result<Self, EnvelopeError> {
        let ((header, _), info) = (split_header(head).ok_or(EnvelopeError::Format)?, format!("{TAG}{purpose}"));
        Self::new(&unseal_key(&header, &info, reader)?, info).ok_or(EnvelopeError::Decrypt)
    }

    fn new(key: &[u8], info: String) -> Option<Self> {
        Some(Self { cipher: cipher(key)?.0, info, key_sha256: Digest::of(key) })
    }

    /// Returns the purpose and the key's hash, which an author signs to vouch for the stream.
    #[must_use]
    pub fn text_to_sign(&self) -> String {
        format!("{}\n{}", self.info, self.key_sha256)
    }

    /// Encrypts a chunk in place. Two different chunks with one index must never both leave this machine.
    ///
    /// # Errors
    /// [`EnvelopeError::Encrypt`].
    pub fn seal_chunk(&self, index: u64, is_last: bool, chunk: &mut Vec<u8>) -> Result<(), EnvelopeError> {
        let sealed = self.cipher.seal_in_place_append_tag(chunk_nonce(index, is_last), Aad::from(&self.info), chunk);
        sealed.map_err(|_| EnvelopeError::Encrypt)
    }

    /// Decrypts a chunk in place.
    ///
    /// # Errors
    /// [`EnvelopeError::Decrypt`] if it was changed or moved, or if the stream was cut after it.
    pub fn open_chunk(&self, index: u64, is_last: bool, chunk: &mut Vec<u8>) -> Result<(), EnvelopeError> {
        let opened = self.cipher.open_in_place(chunk_nonce(index, is_last), Aad::from(&self.info), chunk);
        let length = opened.map_err(|_| EnvelopeError::Decrypt)?.len();
        chunk.truncate(length);
        Ok(())
    }
}

fn chunk_nonce(index: u64, is_last: bool) -> Nonce {
    let mut nonce = [1 + u8::from(is_last), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    nonce[4..].copy_from_slice(&index.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

fn is_everyones_key(key: &[u8], header: &Header) -> bool {
    Digest::of(key) == header.key_sha256
}

/// Returns the first line without its end, and the rest.
pub(crate) fn split_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
    parts.next().zip(parts.next())
}

/// Returns whether an envelope names exactly these recipients.
#[must_use]
pub fn has_recipients(envelope: &[u8], recipients: &[Recipient]) -> bool {
    let wanted: BTreeSet<_> = recipients.iter().map(|Recipient(key)| key.fingerprint().node_id()).collect();
    split_header(envelope).is_some_and(|(header, _)| wanted == header.keys.iter().map(|it| it.to.clone()).collect())
}

fn split_header(envelope: &[u8]) -> Option<(Header, &[u8])> {
    let (line, ciphertext) = split_line(envelope.strip_prefix(TAG.as_bytes())?)?;
    Some((json::from_slice(line, StreamKey::HEAD_MAX, JSON_DEPTH_MAX).ok()?, ciphertext))
}

fn derive_key(seed: &[u8; 32], purpose: &[u8]) -> Zeroizing<[u8; 32]> {
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), purpose);
    let mut key = Zeroizing::new([0; 32]);
    key.copy_from_slice(derived.as_ref());
    key
}

fn cipher(key: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    Some((LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?), Nonce::assume_unique_for_key([0; 12])))
}

/// Returns `head` followed by the ciphertext.
fn encrypt(head: &[u8], contents: &[impl AsRef<[u8]>], key: &[u8], associated_data: &[u8]) -> Option<Vec<u8>> {
    let size: usize = contents.iter().map(|part| part.as_ref().len()).sum();
    let padded_end = head.len() + (4 + size).next_multiple_of(PADDING);
    // A buffer that grew would leave plain text behind.
    let mut buffer = Zeroizing::new(Vec::with_capacity(padded_end + AES_256_GCM.tag_len()));
    buffer.extend_from_slice(head);
    buffer.extend(u32::try_from(size).ok()?.to_be_bytes());
    contents.iter().for_each(|part| buffer.extend_from_slice(part.as_ref()));
    buffer.resize(padded_end, 0);
    let (cipher, nonce) = cipher(key)?;
    let tag =
        cipher.seal_in_place_separate_tag(nonce, Aad::from(associated_data), buffer.get_mut(head.len()..)?).ok()?;
    buffer.extend_from_slice(tag.as_ref());
    Some(std::mem::take(&mut buffer))
}

/// Decrypts `count` parts, each after its length. An envelope has one, and an archive of version 0.4 one for each secret file.
pub(crate) fn decrypt(
    ciphertext: &[u8],
    count: usize,
    key: &[u8],
    associated_data: &[u8],
) -> Option<Vec<Zeroizing<Vec<u8>>>> {
    let ((cipher, nonce), mut buffer) = (cipher(key)?, Zeroizing::new(ciphertext.to_vec()));
    let mut rest: &[u8] = cipher.open_in_place(nonce, Aad::from(associated_data), &mut buffer).ok()?;
    let size = rest.len();
    let mut take_part = || {
        let length = usize::try_from(u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?)).ok()?;
        let start = size - rest.len();
        rest.split_off(..length).map(|_| start..start + length)
    };
    let ranges: Option<Vec<_>> = (0..count).map(|_| take_part()).collect();
    let ranges = ranges.filter(|_| rest.len() < PADDING && rest.iter().all(|byte| *byte == 0))?;
    let (last, others) = ranges.split_last()?;
    let copy = |range: &std::ops::Range<usize>| Some(buffer.get(range.clone())?.to_vec().into());
    let mut parts: Vec<_> = others.iter().map(copy).collect::<Option<_>>()?;
    // The last part stays in the buffer, since it may be a whole stack.
    buffer.truncate(last.end);
    buffer.drain(..last.start);
    parts.push(buffer);
    Some(parts)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::test_support::key;

    fn sealed(contents: &str, seed: u8) -> Vec<u8> {
        let recipients = [1, 2].map(|number| Recipient::of_own_key(&key(number)));
        seal("test", &[contents], &recipients, &Zeroizing::new([seed; 32])).unwrap()
    }

    fn parts(envelope: &[u8]) -> (Header, &[u8]) {
        let (line, ciphertext) = split_line(&envelope[TAG.len()..]).unwrap();
        (serde_json::from_slice(line).unwrap(), ciphertext)
    }

    #[test]
    fn only_recipients_open_it_and_only_for_its_purpose() {
        let envelope = sealed("password", 1);
        for number in [1, 2] {
            assert_eq!(*open("test", &envelope, &key(number)).unwrap(), b"password");
        }
        assert_eq!(open("test", &envelope, &key(3)), Err(EnvelopeError::NotARecipient));
        assert_eq!(open("other", &envelope, &key(1)), Err(EnvelopeError::Decrypt));
        assert!((0..envelope.len()).all(|length| open("test", &envelope[..length], &key(1)).is_err()));
        assert!(envelope.len() <= 8 + OVERHEAD + 2 * BYTES_PER_RECIPIENT);
        assert_eq!(seal("test", &[b""], &[], &[1; 32].into()), Err(EnvelopeError::RecipientCount));
    }

    #[test]
    fn envelope_reveals_no_text_or_length_and_repeats_no_key() {
        let envelopes = [sealed("password", 1), sealed("x", 1), sealed("password", 2)];
        assert!(!envelopes[0].windows(8).any(|window| window == b"password"));
        assert_eq!(envelopes[0].len(), envelopes[1].len());
        // The last bytes before the tag are padding, and so are the key stream itself.
        let streams: BTreeSet<_> = envelopes.iter().map(|envelope| &parts(envelope).1[1000..1024]).collect();
        let ephemeral = |sealed: &SealedKey| serde_json::to_value(&sealed.key).unwrap()["enc"].to_string();
        let keys = envelopes.iter().flat_map(|envelope| Vec::from_iter(parts(envelope).0.keys.iter().map(ephemeral)));
        assert_eq!((streams.len(), BTreeSet::from_iter(keys).len()), (3, 6));
    }

    #[test]
    fn key_that_others_did_not_get_opens_nothing() {
        let envelope = sealed("for the second owner", 1);
        let (header, ciphertext) = parts(&envelope);
        let header = Header { key_sha256: parts(&sealed("for the node", 1)).0.key_sha256, ..header };
        let forged = [TAG.as_bytes(), &serde_json::to_vec(&header).unwrap(), b"\n", ciphertext].concat();
        assert_eq!(open("test", &forged, &key(1)), Err(EnvelopeError::Decrypt));
    }

    #[test]
    fn key_of_another_machine_is_no_recipient() {
        let node = key(1).public().fingerprint().node_id();
        assert!(matches!(Recipient::of_node(&node, key(2).public().clone()), Err(EnvelopeError::WrongKey(_))));
    }
}
