//! The directory of credentials.
//!
//! ```text
//! current/   the set in use, which Choria reads
//! next/      a set that is being written, or the one that was just replaced
//! keys/      the node's seed and private key, each created once
//! ```

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::crash_point::crash_point;
use lucia_durable::{DirRules, FileLock, FileName, FileRules, FileTree, Owner, PrivateDir};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::names::{DnsName, Hostname};
use lucia_proto::base::time::UnixTime;
use nix::fcntl::{RenameFlags, renameat2};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

pub(crate) type Secret = Zeroizing<Vec<u8>>;

const CURRENT: &str = "current";
const NEXT: &str = "next";
const STATUS_FILE: &str = "status.json";
const FILE_MAX: usize = 64 * 1024;
/// The certificates are for every user to read.
const DIR_RULES: DirRules = DirRules { mode: 0o755, owner: Owner::Us, group: None };
/// Longer than one exchange can take.
const LOCK_WAIT: Duration = Duration::from_secs(300);

/// What a set is, and when to replace it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct CredentialStatus {
    pub(crate) schema_version: Version<1>,
    pub(crate) node_id: NodeId,
    pub(crate) hostname: Hostname,
    pub(crate) identity: DnsName,
    pub(crate) renew_at: Option<UnixTime>,
    /// Absent if the set has neither a server JWT nor a certificate.
    pub(crate) expires_at: Option<UnixTime>,
}

impl CredentialStatus {
    pub(crate) fn is_due_at(&self, now: UnixTime) -> bool {
        self.renew_at.is_some_and(|due| due <= now)
    }
}

/// One file of a set, by its path in `current`.
pub(crate) struct SetFile {
    pub(crate) path: String,
    pub(crate) bytes: Secret,
    pub(crate) mode: u32,
}

pub(crate) fn current_path(directory: &Path) -> PathBuf {
    directory.join(CURRENT)
}

/// Returns `None` if there is no set, or it is damaged, so that it is fetched again.
pub(crate) fn read_status(directory: &Path) -> Result<Option<CredentialStatus>, Failure> {
    let path = current_path(directory).join(STATUS_FILE);
    match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => {
            Ok(json::from_slice(&bytes.or_failed(format!("cannot read {}", path.display()))?, FILE_MAX, JSON_DEPTH_MAX)
                .ok())
        }
    }
}

/// The directory, locked against other runs.
pub(crate) struct Store {
    dir: PrivateDir,
    keys: PrivateDir,
    _lock: FileLock,
}

impl Store {
    pub(crate) fn lock(directory: &Path) -> Result<Self, Failure> {
        let open = || {
            if directory.exists() {
                PrivateDir::open(directory, DIR_RULES)
            } else {
                PrivateDir::create(directory, DIR_RULES)
            }
        };
        let dir = open().or_failed("cannot use the directory in /etc/lucia/provision.toml, whose parent must exist")?;
        let lock =
            FileLock::acquire(&directory.join(".lock"), LOCK_WAIT).or_failed("another renewal is still running")?;
        Ok(Self { keys: dir.create_subdir(&FileName::new("keys")?, DirRules::private())?, dir, _lock: lock })
    }

    pub(crate) fn current_path(&self) -> PathBuf {
        current_path(self.dir.path())
    }

    pub(crate) fn read_status(&self) -> Result<Option<CredentialStatus>, Failure> {
        read_status(self.dir.path())
    }

    /// Keys are named after the node, so that a copy of this disk gets its own once it is rekeyed.
    pub(crate) fn load_or_create_key(
        &self,
        node: &NodeId,
        extension: &str,
        generate: impl FnOnce() -> Result<Secret, Failure>,
    ) -> Result<Secret, Failure> {
        let name = FileName::new(&format!("{node}.{extension}"))?;
        if let Some(bytes) = self.keys.read(&name, FILE_MAX as u64, FileRules::private())?.into_bytes() {
            return Ok(Zeroizing::new(bytes));
        }
        let bytes = generate()?;
        self.keys.replace(&name, &bytes, 0o600)?;
        Ok(bytes)
    }

    /// Replaces the whole set with one rename, so that a crash leaves the old one or the new one.
    pub(crate) fn replace_set(&self, status: &CredentialStatus, files: &[SetFile]) -> Result<(), Failure> {
        const ENTRIES_MAX: usize = 1024;
        self.remove_next()?;
        let next = FileTree::create(&self.dir, &FileName::new(NEXT)?)?;
        for SetFile { path, bytes, mode } in files {
            next.replace(path, bytes, *mode, None)?;
        }
        next.replace(STATUS_FILE, json::to_string(status)?.as_bytes(), 0o644, None)?;
        let dir = File::open(self.dir.path())?;
        let flags = if self.dir.exists(&FileName::new(CURRENT)?)? {
            RenameFlags::RENAME_EXCHANGE
        } else {
            RenameFlags::empty()
        };
        renameat2(&dir, NEXT, &dir, CURRENT, flags)
            .or_failed(format!("cannot replace {}", self.current_path().display()))?;
        crash_point("provision/exchanged", self.dir.path())?;
        dir.sync_all()?;
        self.remove_next()?;
        for name in
            self.keys.list(ENTRIES_MAX)?.into_iter().filter(|name| !name.as_str().starts_with(status.node_id.as_str()))
        {
            self.keys.remove_if_exists(&name)?;
        }
        Ok(())
    }

    fn remove_next(&self) -> Result<(), Failure> {
        let path = self.dir.path().join(NEXT);
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.or_failed(format!("cannot delete {}", path.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use lucia_durable::crash_point::crash_at;

    use super::*;

    /// Loads or creates the key, stores a set whose files all have this text, and returns the key.
    fn store_set(directory: &Path, node: char, text: &str) -> Result<Secret, Failure> {
        let (store, node_id): (_, NodeId) = (Store::lock(directory)?, node.to_string().repeat(32).parse()?);
        let key = store.load_or_create_key(&node_id, "seed", || Ok(text.as_bytes().to_vec().into()))?;
        let (hostname, identity) = (text.parse()?, text.parse()?);
        let status =
            CredentialStatus { schema_version: Version, node_id, hostname, identity, renew_at: None, expires_at: None };
        let file = |path: &str| SetFile { path: path.to_owned(), bytes: text.as_bytes().to_vec().into(), mode: 0o600 };
        store.replace_set(&status, &["a", "policies/b", text].map(file)).map(|()| key)
    }

    fn read_set(directory: &Path) -> [String; 3] {
        let read = |name| std::fs::read_to_string(current_path(directory).join(name)).unwrap();
        [read("a"), read("policies/b"), read_status(directory).unwrap().unwrap().hostname.to_string()]
    }

    #[test]
    fn crash_leaves_one_whole_set_and_the_same_key() {
        for point in 0..200 {
            let dir = nix::unistd::mkdtemp(&std::env::temp_dir().join("lucia-provision-XXXXXX")).unwrap();
            store_set(&dir, 'a', "old").unwrap();
            let armed = crash_at(&dir, point);
            let is_finished = store_set(&dir, 'a', "new").is_ok();
            drop(armed);
            assert!([["old"; 3], ["new"; 3]].iter().any(|set| read_set(&dir) == *set), "{point}");
            assert_eq!(*store_set(&dir, 'a', "last").unwrap(), b"old");
            assert!(read_set(&dir) == ["last"; 3] && !current_path(&dir).join("new").exists(), "{point}");
            assert_eq!(*store_set(&dir, 'b', "rekeyed").unwrap(), b"rekeyed");
            assert_eq!(dir.join("keys").read_dir().unwrap().count(), 1);
            std::fs::remove_dir_all(dir).unwrap();
            if is_finished {
                return assert!(point > 20);
            }
        }
        panic!("there is no last step");
    }
}
