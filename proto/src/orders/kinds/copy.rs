//! `copy-to` and `copy-from`: files travel between an owner's computer and nodes, encrypted from end to end.

use serde::{Deserialize, Serialize};

use super::restart_service::ServiceName;
use crate::base::bounded::{List, OutOfBounds, ensure};
use crate::base::challenge::Nonce;
use crate::base::ids::NodeId;
use crate::base::limits::{COPY_BYTES_MAX, COPY_STREAM_MAX, ORDER_READERS_MAX};
use crate::base::order_kind::OrderKind;
use crate::base::text::pluralize;
use crate::checked_text;
use crate::orders::body::{Actor, CopyDirection, Flow, OrderBody, OrderFile};
use crate::orders::copies::{CopyManifest, EntryPath};
use crate::pki::envelope::Recipient;
use crate::pki::key::Base64PublicKey;

checked_text! {
    /// An absolute path on a node, in its only spelling.
    NodePath, BadNodePath, "an absolute path below / of up to 513 bytes of printable text, with no part that is empty, `.` or `..`",
    |text| text.strip_prefix('/').is_some_and(|relative| relative.parse::<EntryPath>().is_ok())
}

checked_text! {
    /// A file's permission bits.
    FileMode, BadFileMode, "a mode of 3 or 4 octal digits, such as 640",
    |text| matches!(text.len(), 3 | 4) && text.bytes().all(|digit| matches!(digit, b'0'..=b'7'))
}

checked_text! {
    /// A file's user, its group, or both, as `chown` takes them.
    FileOwner, BadFileOwner, "a USER, USER:GROUP or :GROUP, each a name or a number",
    |text| text.split_once(':').map_or_else(|| is_account(text), |(user, group)| (user.is_empty() || is_account(user)) && is_account(group))
}

fn is_account(text: &str) -> bool {
    (1..=32).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

impl NodePath {
    /// Returns its last part.
    #[must_use]
    pub fn file_name(&self) -> &str {
        self.0.rsplit('/').next().unwrap_or_default()
    }
}

impl FileMode {
    /// Returns its value.
    #[must_use]
    pub fn bits(&self) -> u32 {
        u32::from_str_radix(&self.0, 8).unwrap_or_default()
    }
}

impl FileOwner {
    /// Returns the user and the group, as far as it names them.
    #[must_use]
    pub fn user_and_group(&self) -> [Option<&str>; 2] {
        let (user, group) = self.0.split_once(':').unwrap_or((&self.0, ""));
        [user, group].map(|name| Some(name).filter(|name| !name.is_empty()))
    }
}

/// Body of `copy-to`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CopyTo {
    /// The file or directory that is written.
    pub path: NodePath,
    /// The number of files in a directory; absent for a single file.
    pub files: Option<u64>,
    /// The size of all files.
    pub bytes: u64,
    /// The encrypted stream. Its hash fixes the contents, and confirms no guess of them.
    pub stream: OrderFile,
    /// The mode of each file.
    pub mode: Option<FileMode>,
    /// The owner of each file and of each new directory.
    pub owner: Option<FileOwner>,
    /// A service that is reloaded if anything has changed.
    pub reload: Option<ServiceName>,
}

impl CopyTo {
    /// Returns the purpose of the stream for this path.
    #[must_use]
    pub fn purpose(path: &NodePath) -> String {
        format!("copy to {path}")
    }

    /// Returns whether a stream has what the signer has read about it.
    #[must_use]
    pub fn describes(&self, manifest: &CopyManifest) -> bool {
        let is_whole = !manifest.entries.is_empty() && manifest.entries.iter().all(|entry| entry.sha256.is_none());
        is_whole && (self.files, self.bytes) == (manifest.files_in_directory(), manifest.content_bytes())
    }
}

impl OrderBody for CopyTo {
    const TITLE: &'static str = "Copy files to nodes";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = true;
    const HAS_FILES: bool = true;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::CopyTo);
    const COPY_DIRECTION: Option<CopyDirection> = Some(CopyDirection::ToNodes);
    const CAN_RETRY: bool = false;

    fn check_head(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(self.bytes <= COPY_BYTES_MAX, "bytes", "at most 1 GiB")?;
        ensure((1..=COPY_STREAM_MAX).contains(&self.stream.size), "size", "1 byte to 1040 MiB")?;
        let is_own = self.reload.as_ref().is_some_and(ServiceName::is_agent_unit);
        ensure(!is_own, "reload", "must not be the agent itself or one of its jobs")
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let Self { path, files, bytes, stream: OrderFile { sha256, size }, mode, owner, reload } = self;
        let bytes = pluralize(*bytes, "byte");
        lines.push(match files {
            None => format!("Writes {bytes} to the file {path}, as root"),
            Some(files) => {
                format!("Writes {} with {bytes} into the directory {path}, as root", pluralize(*files, "file"))
            }
        });
        lines.push(format!(
            "Mode: {}",
            mode.as_ref().map_or("as it is; a new file has that of its source", FileMode::as_str)
        ));
        lines.push(format!("Owner: {}", owner.as_ref().map_or("as it is; a new file is root's", FileOwner::as_str)));
        lines.extend(reload.as_ref().map(|service| format!("Reloads or restarts {service} if anything has changed")));
        lines.push(format!("Encrypted contents, {size} bytes: {sha256}"));
    }

    fn summary(&self) -> String {
        self.path.to_string()
    }

    fn files(&self) -> Vec<OrderFile> {
        vec![self.stream]
    }

    fn included_kinds(&self) -> Vec<OrderKind> {
        self.reload.iter().map(|_| OrderKind::RestartService).collect()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        use crate::orders::body::OrderSample;
        Self {
            path: OrderSample::text("/etc/app/app.conf"),
            files: None,
            bytes: 3,
            stream: OrderFile { sha256: crate::base::digest::Digest::of(b"archive"), size: 7 },
            mode: Some(OrderSample::text("640")),
            owner: Some(OrderSample::text("root:app")),
            reload: None,
        }
    }
}

/// Body of `copy-from`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CopyFrom {
    /// The file or directory that is read.
    pub path: NodePath,
    /// Whether it is only compared: it may then be missing, and large files are sent as their hashes.
    pub preview: bool,
    /// The encryption keys for which each node encrypts.
    pub readers: List<Base64PublicKey, ORDER_READERS_MAX>,
    /// Random, so that the stream of an earlier order cannot pass for this one's.
    pub id: Nonce,
}

impl CopyFrom {
    /// Returns the purpose of its streams.
    #[must_use]
    pub fn purpose(&self) -> String {
        format!("copy {} from {}", self.id, self.path)
    }

    /// Returns its readers. The order's signature vouches for their keys.
    #[must_use]
    pub fn recipients(&self) -> Vec<Recipient> {
        self.readers.iter().map(|key| Recipient(key.0.clone())).collect()
    }
}

impl OrderBody for CopyFrom {
    const TITLE: &'static str = "Copy files from nodes";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    // It reads a node's key and its password hashes.
    const GIVES_ROOT: bool = true;
    const HAS_FILES: bool = true;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::CopyFrom);
    const COPY_DIRECTION: Option<CopyDirection> = Some(CopyDirection::FromNodes);
    const CAN_RETRY: bool = false;

    fn check_head(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(!self.readers.is_empty(), "readers", "at least one")
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let Self { path, preview, readers, id } = self;
        let (aim, logins) = (if *preview { " for a comparison" } else { "" }, pluralize(readers.len() as u64, "login"));
        lines.push(format!("Reads {path} as root{aim}, and encrypts it for {logins}"));
        lines.extend(readers.iter().map(|key| format!("It is encrypted for the key {}", key.0.fingerprint())));
        lines.push(format!("Id of the copy: {id}"));
    }

    fn summary(&self) -> String {
        self.path.to_string()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(of: &crate::orders::body::OrderSample) -> Self {
        Self {
            path: crate::orders::body::OrderSample::text("/var/log/app.log"),
            preview: false,
            readers: [Base64PublicKey(of.key.clone())].into_iter().collect(),
            id: Nonce::from_bytes(&[8; 32]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_mode_and_owner_have_one_plain_form() {
        for (text, is_valid) in [
            ("/etc/a b", true),
            ("/", false),
            ("etc", false),
            ("/etc/", false),
            ("/a/../b", false),
            ("/a\u{202e}", false),
        ] {
            assert_eq!(text.parse::<NodePath>().is_ok(), is_valid, "{text}");
        }
        for (text, bits) in [("640", Some(0o640)), ("4755", Some(0o4755)), ("64", None), ("648", None), ("u+x", None)] {
            assert_eq!(text.parse().ok().as_ref().map(FileMode::bits), bits, "{text}");
        }
        for (text, names) in [
            ("app", Some([Some("app"), None])),
            ("0:www-data", Some([Some("0"), Some("www-data")])),
            (":adm", Some([None, Some("adm")])),
            ("app:", None),
            ("a:b:c", None),
            ("", None),
        ] {
            assert_eq!(text.parse().ok().as_ref().map(FileOwner::user_and_group), names, "{text}");
        }
    }
}
