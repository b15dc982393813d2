//! A revision as the one file that an order names by its hash.
//!
//! ```text
//! lucia-stack-v1\n{manifest, one line of JSON}\n{readable files, end to end}{secret files, encrypted}
//! ```
//!
//! The secret files are each a 32-bit big-endian length and their contents, padded together with zeros to a multiple of
//! 1 KiB. They are encrypted with AES-256-GCM under a key that encrypts nothing else, so the nonce is zero. The
//! associated data is a hash of the name, the list of files and the readable files, so the secrets cannot be moved into
//! another revision. The manifest has the key once for each node, sealed (RFC 9180) with this `info`:
//!
//! ```text
//! lucia-stack-key-v1\n{nodeId}
//! ```

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use zeroize::Zeroizing;

use super::files::{BadStackFiles, StackFile, StackFiles};
use super::names::{StackName, StackPath};
use crate::base::bounded::List;
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json::{self, JsonError};
use crate::base::limits::{JSON_DEPTH_MAX, ORDER_NODES_MAX, STACK_BYTES_MAX, STACK_FILES_MAX, STACK_MANIFEST_MAX};
use crate::pki::key::{NodePublicKey, PrivateKey};
use crate::pki::sealed::SealedSecret;

const TAG: &[u8] = b"lucia-stack-v1\n";
/// Hides the length of a password.
const PADDING: usize = 1024;
/// The secret files with their lengths, the padding and the authentication tag.
const CIPHERTEXT_MAX: usize = STACK_BYTES_MAX + 4 * STACK_FILES_MAX + PADDING + 16;

/// Why an archive cannot be made or read. No variant contains any part of a secret file.
#[derive(Debug, Error)]
pub enum StackArchiveError {
    /// See [`Recipient::new`].
    #[error(
        "the public key offered for node {0} is another machine's; do not deploy until you have checked the controller"
    )]
    WrongKey(NodeId),
    /// There is no node, or there are too many.
    #[error("a stack is deployed to 1 to {ORDER_NODES_MAX} nodes at a time")]
    NodeCount,
    /// The cryptography library refused.
    #[error("cannot encrypt the secret files; this is a bug, please report it")]
    Encrypt,
    /// The bytes are not the ones that were signed.
    #[error("the stack's archive does not have the hash that its order names; check the controller, and deploy again")]
    WrongHash,
    /// The bytes are not an archive in this version's format.
    #[error("the stack's archive is not in a format that this version reads; use a luciactl of the agent's version")]
    Format,
    /// The manifest is invalid.
    #[error("the stack's manifest is invalid")]
    Manifest(#[from] JsonError),
    /// The files are not a revision.
    #[error(transparent)]
    Files(#[from] BadStackFiles),
    /// The archive has no key for this node.
    #[error("the stack's secret files were not encrypted for this node's key; deploy the directory again")]
    NotARecipient,
    /// The key or the secret files belong to another revision.
    #[error("the stack's secret files do not belong to this revision; deploy the directory again")]
    Decrypt,
}

/// A node's public key, checked against the node's id.
#[derive(Clone, Debug)]
pub struct Recipient(NodePublicKey);

impl Recipient {
    /// Checks a key that came from the controller.
    ///
    /// # Errors
    /// [`StackArchiveError::WrongKey`] if the id is not derived from it.
    pub fn new(node: &NodeId, key: NodePublicKey) -> Result<Self, StackArchiveError> {
        if key.fingerprint().node_id() == *node {
            Ok(Self(key))
        } else {
            Err(StackArchiveError::WrongKey(node.clone()))
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StackManifest {
    name: StackName,
    readable: List<ReadableEntry, STACK_FILES_MAX>,
    secret: List<SecretEntry, STACK_FILES_MAX>,
    keys: List<SealedKey, ORDER_NODES_MAX>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadableEntry {
    path: StackPath,
    executable: bool,
    size: usize,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SecretEntry {
    path: StackPath,
    executable: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SealedKey {
    node: NodeId,
    key: SealedSecret,
}

impl StackManifest {
    fn associated_data(&self, readable_contents: &[u8]) -> Result<Aad<[u8; 32]>, JsonError> {
        let listing = json::to_string(&(&self.name, &self.readable, &self.secret))?;
        Ok(Aad::from(*Digest::of(listing.as_bytes()).next_in_chain(readable_contents).as_bytes()))
    }
}

/// Writes a revision as an archive. `seed` must be 32 fresh random bytes.
///
/// # Errors
/// [`StackArchiveError::NodeCount`], [`StackArchiveError::Encrypt`].
pub fn pack(
    name: &StackName,
    files: &StackFiles,
    recipients: &[Recipient],
    seed: &Zeroizing<[u8; 32]>,
) -> Result<Vec<u8>, StackArchiveError> {
    if !(1..=ORDER_NODES_MAX).contains(&recipients.len()) {
        return Err(StackArchiveError::NodeCount);
    }
    let (secret, readable): (Vec<_>, Vec<_>) = files.iter().partition(|(_, file)| file.is_secret);
    let readable_entry = |&(path, file): &(&StackPath, &StackFile)| ReadableEntry {
        path: path.clone(),
        executable: file.is_executable,
        size: file.bytes.len(),
    };
    let secret_entry =
        |&(path, file): &(&StackPath, &StackFile)| SecretEntry { path: path.clone(), executable: file.is_executable };
    let mut manifest = StackManifest {
        name: name.clone(),
        readable: readable.iter().map(readable_entry).collect(),
        secret: secret.iter().map(secret_entry).collect(),
        keys: List::default(),
    };
    let mut contents = readable.iter().map(|(_, file)| file.bytes.as_slice()).collect::<Vec<_>>().concat();
    if !secret.is_empty() {
        let secret: Vec<_> = secret.iter().map(|(_, file)| file.bytes.as_slice()).collect();
        let associated_data = manifest.associated_data(&contents)?;
        // The key depends on all that it protects, so even a reused seed never reuses the nonce.
        let protected = secret.iter().fold(Digest::of(associated_data.as_ref()), |all, bytes| all.next_in_chain(bytes));
        let key = derive_key(seed, protected.as_bytes());
        manifest.keys = recipients.iter().map(|recipient| seal_key(&key, recipient, seed)).collect::<Result<_, _>>()?;
        contents.extend(encrypt(&secret, key.as_slice(), associated_data).ok_or(StackArchiveError::Encrypt)?);
    }
    Ok([TAG, json::to_string(&manifest)?.as_bytes(), b"\n", &contents].concat())
}

pub(super) fn derive_key(seed: &[u8; 32], purpose: &[u8]) -> Zeroizing<[u8; 32]> {
    let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, seed), purpose);
    let mut key = Zeroizing::new([0; 32]);
    key.copy_from_slice(derived.as_ref());
    key
}

fn key_info(node: &NodeId) -> Vec<u8> {
    format!("lucia-stack-key-v1\n{node}").into_bytes()
}

fn seal_key(key: &[u8; 32], Recipient(public): &Recipient, seed: &[u8; 32]) -> Result<SealedKey, StackArchiveError> {
    let node = public.fingerprint().node_id();
    let info = key_info(&node);
    let ephemeral = derive_key(&derive_key(seed, key), &info);
    let sealed = SealedSecret::seal_with_info(key, public, &info, &ephemeral);
    Ok(SealedKey { node, key: sealed.map_err(|_| StackArchiveError::Encrypt)? })
}

fn cipher(key: &[u8]) -> Option<(LessSafeKey, Nonce)> {
    Some((LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?), Nonce::assume_unique_for_key([0; 12])))
}

pub(super) fn encrypt(files: &[&[u8]], key: &[u8], associated_data: Aad<[u8; 32]>) -> Option<Vec<u8>> {
    let padded_size = files.iter().map(|bytes| 4 + bytes.len()).sum::<usize>().next_multiple_of(PADDING);
    // A buffer that grew would leave plain text behind.
    let mut buffer = Zeroizing::new(Vec::with_capacity(padded_size + AES_256_GCM.tag_len()));
    for bytes in files {
        buffer.extend(u32::try_from(bytes.len()).ok()?.to_be_bytes());
        buffer.extend_from_slice(bytes);
    }
    buffer.resize(padded_size, 0);
    let (cipher, nonce) = cipher(key)?;
    cipher.seal_in_place_append_tag(nonce, associated_data, &mut *buffer).ok()?;
    Some(std::mem::take(&mut buffer))
}

/// Undoes [`encrypt`] for this many files.
pub(super) fn decrypt(
    ciphertext: Vec<u8>,
    count: usize,
    key: &[u8],
    associated_data: Aad<[u8; 32]>,
) -> Result<Vec<Zeroizing<Vec<u8>>>, StackArchiveError> {
    let (cipher, nonce) = cipher(key).ok_or(StackArchiveError::Decrypt)?;
    let mut buffer = Zeroizing::new(ciphertext);
    let mut rest: &[u8] =
        cipher.open_in_place(nonce, associated_data, &mut buffer).map_err(|_| StackArchiveError::Decrypt)?;
    let files: Option<Vec<_>> = (0..count).map(|_| Some(take_length_prefixed(&mut rest)?.to_vec().into())).collect();
    files.filter(|_| rest.len() < PADDING && rest.iter().all(|byte| *byte == 0)).ok_or(StackArchiveError::Format)
}

/// An archive that has the signed hash and a valid manifest.
#[derive(Debug)]
pub struct StackArchive {
    manifest: StackManifest,
    visible: StackFiles,
    associated_data: Aad<[u8; 32]>,
    ciphertext: Vec<u8>,
}

impl StackArchive {
    /// Reads an archive whose SHA-256 must be `signed`.
    ///
    /// # Errors
    /// [`StackArchiveError::WrongHash`] before anything is parsed; otherwise what is invalid.
    pub fn parse(bytes: &[u8], signed: &Digest) -> Result<Self, StackArchiveError> {
        if Digest::of(bytes) != *signed {
            return Err(StackArchiveError::WrongHash);
        }
        let mut parts = bytes.strip_prefix(TAG).ok_or(StackArchiveError::Format)?.splitn(2, |byte| *byte == b'\n');
        let (line, contents) = parts.next().zip(parts.next()).ok_or(StackArchiveError::Format)?;
        let manifest: StackManifest = json::from_slice(line, STACK_MANIFEST_MAX, JSON_DEPTH_MAX)?;

        let (mut rest, mut entries) = (contents, Vec::new());
        for ReadableEntry { path, executable, size } in manifest.readable.iter() {
            let bytes = rest.split_off(..*size).ok_or(StackArchiveError::Format)?.to_vec().into();
            entries.push((path.clone(), StackFile { bytes, is_executable: *executable, is_secret: false }));
        }
        for SecretEntry { path, executable } in manifest.secret.iter() {
            let bytes = Zeroizing::default();
            entries.push((path.clone(), StackFile { bytes, is_executable: *executable, is_secret: true }));
        }
        let has_secrets = !manifest.secret.is_empty();
        if rest.is_empty() == has_secrets || manifest.keys.is_empty() == has_secrets || rest.len() > CIPHERTEXT_MAX {
            return Err(StackArchiveError::Format);
        }
        Ok(Self {
            visible: StackFiles::new(entries)?,
            associated_data: manifest.associated_data(contents.strip_suffix(rest).unwrap_or_default())?,
            ciphertext: rest.to_vec(),
            manifest,
        })
    }

    /// Returns the stack's name. The caller compares it with the order's.
    #[must_use]
    pub const fn name(&self) -> &StackName {
        &self.manifest.name
    }

    /// Returns each path with its contents, or `None` for a secret file. This is all that a second owner can review.
    pub fn listing(&self) -> impl Iterator<Item = (&StackPath, Option<&StackFile>)> {
        self.visible.iter().map(|(path, file)| (path, (!file.is_secret).then_some(file)))
    }

    /// Returns all files, if that needs no key.
    #[must_use]
    pub fn files_if_none_is_secret(&self) -> Option<&StackFiles> {
        self.manifest.secret.is_empty().then_some(&self.visible)
    }

    /// Returns all files, with the secret ones decrypted by this node's key.
    ///
    /// # Errors
    /// [`StackArchiveError::NotARecipient`], [`StackArchiveError::Decrypt`], or what is invalid in the secret files.
    pub fn unpack(self, node_key: &PrivateKey) -> Result<StackFiles, StackArchiveError> {
        if self.manifest.secret.is_empty() {
            return Ok(self.visible);
        }
        let node = node_key.public().fingerprint().node_id();
        let sealed =
            self.manifest.keys.iter().find(|sealed| sealed.node == node).ok_or(StackArchiveError::NotARecipient)?;
        let key = sealed.key.unseal_with_info(node_key, &key_info(&node)).map_err(|_| StackArchiveError::Decrypt)?;
        let contents = decrypt(self.ciphertext, self.manifest.secret.len(), &key, self.associated_data)?;
        let mut files = (*self.visible).clone();
        for (entry, bytes) in self.manifest.secret.iter().zip(contents) {
            files.entry(entry.path.clone()).and_modify(|file| file.bytes = bytes);
        }
        Ok(StackFiles::new(files)?)
    }
}

fn take_length_prefixed<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = u32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?);
    rest.split_off(..usize::try_from(length).ok()?)
}

#[cfg(test)]
mod tests;
