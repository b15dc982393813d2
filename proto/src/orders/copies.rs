//! What the [stream](StreamKey) of a copy contains: a 32-bit big-endian length, a [`CopyManifest`] of that length, and
//! the contents of its files, end to end.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::bounded::{List, OutOfBounds, ensure};
use crate::base::digest::Digest;
use crate::base::limits::{COPY_BYTES_MAX, COPY_ENTRIES_MAX, COPY_PIECE_MAX};
use crate::pki::envelope::StreamKey;
use crate::pki::key::{Base64PublicKey, Fingerprint, PrivateKey, Signature};

/// A path that stays inside the copied directory.
pub use crate::stacks::names::StackPath as EntryPath;

/// Bytes of a manifest, which fits the most entries with the longest paths.
pub const MANIFEST_MAX: usize = 8 << 20;
/// Bytes in the first call of a transfer, and in each call on a slow link.
pub const PIECE_MIN: usize = 128 * 1024;
/// A preview has only the hash of a larger file.
pub const PREVIEW_FILE_MAX: u64 = 256 * 1024;
/// Bytes of all contents in a preview.
pub const PREVIEW_MAX: u64 = 8 << 20;

/// Returns the size of the next piece, so that each arrives well within the time limit of a call.
#[must_use]
pub fn next_piece_size(size: usize, took: Duration) -> usize {
    let next = match took.as_secs() {
        0 => 2 * size,
        1..4 => size,
        _ => size / 2,
    };
    next.clamp(PIECE_MIN, COPY_PIECE_MAX)
}

/// A file or a directory.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyEntry {
    /// Absent for the copied file or directory itself.
    pub path: Option<EntryPath>,
    /// Its permission bits, up to 0o777.
    pub mode: u32,
    /// Absent for a directory.
    pub size: Option<u64>,
    /// In a preview, in place of the contents.
    pub sha256: Option<Digest>,
}

impl CopyEntry {
    /// Returns how many bytes of it the stream has.
    #[must_use]
    pub fn content_bytes(&self) -> u64 {
        self.size.filter(|_| self.sha256.is_none()).unwrap_or(0)
    }

    /// Returns its path, if `top` is that of the copied file or directory.
    #[must_use]
    pub fn path_below(&self, top: &str) -> String {
        self.path.as_ref().map_or_else(|| top.to_owned(), |path| format!("{top}/{path}"))
    }
}

/// A node's signature on its stream. Anyone can encrypt for the readers, so without it the controller could forge one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyAuthor {
    key: Base64PublicKey,
    signature: String,
}

impl CopyAuthor {
    /// Signs a stream.
    #[must_use]
    pub fn sign(stream: &StreamKey, key: &PrivateKey) -> Self {
        let signature = key.sign(stream.text_to_sign().as_bytes()).to_text();
        Self { key: Base64PublicKey(key.public().clone()), signature }
    }

    /// Returns whether the node with this key has signed this stream.
    #[must_use]
    pub fn is_node(&self, stream: &StreamKey, node: &Fingerprint) -> bool {
        let verifies = |signature| self.key.0.verify(stream.text_to_sign().as_bytes(), &signature).is_ok();
        self.key.0.fingerprint() == *node && Signature::from_text(&self.signature).is_ok_and(verifies)
    }
}

/// The list of a copy.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyManifest {
    /// Each directory comes before what is in it. Empty in the preview of a missing path.
    pub entries: List<CopyEntry, COPY_ENTRIES_MAX>,
    /// How many links, special files and unusable names a node has left out.
    pub skipped: u64,
    /// Present if a node has sent it.
    pub author: Option<CopyAuthor>,
}

impl CopyManifest {
    /// Checks that the entries form one tree.
    ///
    /// # Errors
    /// The first rule that they break.
    pub fn check_tree(&self) -> Result<(), OutOfBounds> {
        let (mut is_directory, mut bytes) = (BTreeMap::new(), 0_u64);
        for entry in self.entries.iter() {
            let path = entry.path.as_ref().map_or("", EntryPath::as_str);
            let parent = path.rsplit_once('/').map_or("", |(parent, _)| parent);
            ensure(path.is_empty() || is_directory.get(parent) == Some(&true), "path", "must follow its directory")?;
            ensure(is_directory.insert(path, entry.size.is_none()).is_none(), "path", "must be unique")?;
            ensure(entry.mode <= 0o777, "mode", "at most 511")?;
            bytes = bytes.saturating_add(entry.content_bytes());
        }
        ensure(bytes <= COPY_BYTES_MAX, "size", "at most 1 GiB in all")
    }

    /// Returns how many bytes follow it.
    #[must_use]
    pub fn content_bytes(&self) -> u64 {
        self.entries.iter().map(CopyEntry::content_bytes).fold(0, u64::saturating_add)
    }

    /// Returns the number of files, if a directory is copied.
    #[must_use]
    pub fn files_in_directory(&self) -> Option<u64> {
        let is_directory = self.entries.first()?.size.is_none();
        is_directory.then(|| self.entries.iter().filter(|entry| entry.size.is_some()).count() as u64)
    }
}

#[cfg(test)]
mod tests {
    use zeroize::Zeroizing;

    use super::*;
    use crate::base::json;
    use crate::pki::envelope::Recipient;
    use crate::test_support::key;

    #[test]
    fn entries_must_form_one_tree_inside_the_copy() {
        let is_accepted = |entries: &[(&str, &str)]| {
            let entry = |(path, rest): &(&str, &str)| match *path {
                "" => format!(r#"{{"mode":420{rest}}}"#),
                path => format!(r#"{{"path":"{path}","mode":420{rest}}}"#),
            };
            let text =
                format!(r#"{{"entries":[{}],"skipped":0}}"#, Vec::from_iter(entries.iter().map(entry)).join(","));
            json::from_str::<CopyManifest>(&text, MANIFEST_MAX, 4).is_ok_and(|manifest| manifest.check_tree().is_ok())
        };
        let (top, file) = (("", ""), r#","size":1"#);
        assert!(is_accepted(&[("", file)]) && is_accepted(&[top, ("a", ""), ("a/b", file)]));
        for hostile in [
            &[top, ("../a", file)][..],
            &[top, ("/etc/a", file)],
            &[top, ("a/b", file)],
            &[top, ("a", file), ("a/b", file)],
            &[top, ("a", file), ("a", file)],
            &[("", file), ("a", file)],
            &[("a", file)],
            &[top, top],
            &[top, ("a", r#","size":1073741824"#), ("b", file)],
        ] {
            assert!(!is_accepted(hostile), "{hostile:?}");
        }
    }

    #[test]
    fn signature_covers_one_stream_of_one_node() {
        let readers = [Recipient::of_own_key(&key(1))];
        let stream = |purpose, seed| StreamKey::create(purpose, &readers, &Zeroizing::new([seed; 32])).unwrap().0;
        let (author, node) = (CopyAuthor::sign(&stream("a", 1), &key(2)), key(2).public().fingerprint());
        assert!(author.is_node(&stream("a", 1), &node));
        assert!(!author.is_node(&stream("a", 2), &node) && !author.is_node(&stream("b", 1), &node));
        assert!(!CopyAuthor::sign(&stream("a", 1), &key(3)).is_node(&stream("a", 1), &node));
    }
}
