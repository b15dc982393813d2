//! Reads the archives that version 0.4 stored.
//!
//! ```text
//! lucia-stack-v1\n{manifest, one line of JSON}\n{readable files, end to end}{secret files, encrypted}
//! ```
//!
//! The secret files are encrypted like the contents of an envelope. The associated data is a hash of the name, the list
//! of files and the readable files. Their key is sealed to each node with the `info` `lucia-stack-key-v1\n{nodeId}`.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json;
use crate::base::limits::{JSON_DEPTH_MAX, STACK_MANIFEST_MAX};
use crate::pki::envelope::{EnvelopeError, decrypt, split_line};
use crate::pki::key::PrivateKey;
use crate::pki::sealed::SealedSecret;
use crate::stacks::files::{BadStackFiles, StackFile, StackFiles};
use crate::stacks::names::{StackName, StackPath};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FirstManifest {
    name: StackName,
    readable: Vec<ReadableEntry>,
    secret: Vec<SecretEntry>,
    keys: Vec<NodeArchiveKey>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadableEntry {
    path: StackPath,
    executable: bool,
    size: usize,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SecretEntry {
    path: StackPath,
    executable: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeArchiveKey {
    node: NodeId,
    key: SealedSecret,
}

pub(super) struct Archive<'a> {
    manifest: FirstManifest,
    /// Its secret files are empty.
    pub(super) visible: StackFiles,
    associated_data: Digest,
    ciphertext: &'a [u8],
}

impl<'a> Archive<'a> {
    /// Returns `None` unless this is a valid archive of that version for this stack.
    pub(super) fn parse(bytes: &'a [u8], name: &StackName) -> Option<Self> {
        let (line, contents) = split_line(bytes.strip_prefix(b"lucia-stack-v1\n")?)?;
        let manifest: FirstManifest = json::from_slice(line, STACK_MANIFEST_MAX, JSON_DEPTH_MAX).ok()?;
        let file = |bytes: &[u8], is_executable: bool, is_secret| StackFile {
            bytes: bytes.to_vec().into(),
            mode: if is_executable { 0o755 } else { 0o644 },
            is_secret,
        };
        let (mut rest, mut entries) = (contents, Vec::new());
        for ReadableEntry { path, executable, size } in &manifest.readable {
            entries.push((path.clone(), file(rest.split_off(..*size)?, *executable, false)));
        }
        entries.extend(manifest.secret.iter().map(|it| (it.path.clone(), file(&[], it.executable, true))));
        let listing = json::to_string(&(&manifest.name, &manifest.readable, &manifest.secret)).ok()?;
        let associated_data = Digest::of(listing.as_bytes()).next_in_chain(contents.strip_suffix(rest)?);
        let visible = without_modes(entries).ok().filter(|_| manifest.name == *name)?;
        Some(Self { manifest, visible, associated_data, ciphertext: rest })
    }

    pub(super) fn unpack(self, node_key: &PrivateKey) -> Result<StackFiles, EnvelopeError> {
        let FirstManifest { secret, keys, .. } = &self.manifest;
        if secret.is_empty() {
            return Ok(self.visible);
        }
        let node = node_key.public().fingerprint().node_id();
        let sealed = keys.iter().find(|sealed| sealed.node == node).ok_or(EnvelopeError::NotARecipient)?;
        let key = sealed.key.unseal_with_info(node_key, format!("lucia-stack-key-v1\n{node}").as_bytes()).ok();
        let contents =
            key.and_then(|key| decrypt(self.ciphertext, secret.len(), &key, self.associated_data.as_bytes()));
        let mut files = (*self.visible).clone();
        for (entry, bytes) in secret.iter().zip(contents.ok_or(EnvelopeError::Decrypt)?) {
            files.entry(entry.path.clone()).and_modify(|file| file.bytes = crate::stacks::files::wiped_on_drop(bytes));
        }
        without_modes(files).map_err(|_| EnvelopeError::Format)
    }
}

fn without_modes(entries: impl IntoIterator<Item = (StackPath, StackFile)>) -> Result<StackFiles, BadStackFiles> {
    let mut files = StackFiles::new(entries)?;
    files.options.lacks_modes = true;
    Ok(files)
}
