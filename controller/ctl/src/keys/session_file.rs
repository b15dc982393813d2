//! The key of a read-only session, in `$XDG_RUNTIME_DIR/luciactl`: one file for each context's owner key.

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use lucia_people::api::read_only::ReadScope;
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::{NodePublicKey, PrivateKey, Signature, Signer};
use serde::{Deserialize, Serialize};

use crate::call_error::CallError;
use crate::files::{self, DirectoryLock, FileError, display_path};
use crate::keys::owner_key;
use crate::problem::{CONFIG, problems};

/// The file has about 600 bytes.
const FILE_MAX: usize = 4096;
const OPT_OUT: &str = "LUCIACTL_NO_SESSION";
const NO_DIRECTORY_HINT: &str = if cfg!(target_os = "macos") {
    "If FileVault is on, set it to $TMPDIR. The session's key is then stored on the disk."
} else {
    "Set it to a directory in memory that only you can access, usually /run/user/$(id -u)."
};

problems! {
    /// Why a read-only session cannot be stored.
    pub(crate) enum SessionFileError {
        OptedOut = "session_unavailable", CONFIG, ["read-only sessions are turned off"], ["Unset {OPT_OUT}."];
        NoDirectory = "session_unavailable", CONFIG, ["a read-only session is kept in XDG_RUNTIME_DIR, which is not set"],
            ["{NO_DIRECTORY_HINT}"];
        NotPrivate(path: PathBuf) = "session_unavailable", CONFIG,
            ["cannot keep a read-only session in {}: it is not a directory that only you can access", display_path(path)],
            ["It must be yours, have mode 0700 and not be a link. Check with: ls -ld {}", display_path(path)];
        File(error: FileError) = "session_unavailable", CONFIG, ["cannot keep the read-only session: {error}"], ["{}", error.hint()];
    }
}

pub(crate) fn are_sessions_disabled() -> bool {
    std::env::var_os(OPT_OUT).is_some_and(|value| !value.is_empty())
}

/// A session as stored on this machine.
pub(crate) struct SessionKey {
    pub(crate) key: PrivateKey,
    pub(crate) scope: ReadScope,
    /// The public half of the owner key that started it, which a locked key's file does not reveal.
    pub(crate) owner_key: NodePublicKey,
}

impl Signer for SessionKey {
    type Error = CallError;

    fn public(&self) -> &NodePublicKey {
        self.key.public()
    }

    fn try_sign(&self, text: &[u8]) -> Result<Signature, CallError> {
        Ok(self.key.sign(text))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredSession {
    key_pem: String,
    scope: ReadScope,
    owner_public_key_pem: String,
    owner_key_file_sha256: Digest,
}

/// A session as read from its file.
pub(crate) struct LoadedSession {
    pub(crate) session: SessionKey,
    /// Whether the file of the owner key is still the one that started it.
    is_current: bool,
}

/// Where the session of one owner key at one controller is kept.
pub(crate) struct SessionFile {
    name: String,
    owner_key_file: PathBuf,
}

impl SessionFile {
    pub(crate) fn new(controller: &ControllerUrl, fleet: Digest, owner_key_file: &Path) -> Self {
        let directory = files::parent_dir(owner_key_file).unwrap_or_else(|| Path::new("."));
        let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
        let file = directory.join(owner_key_file.file_name().unwrap_or_default());
        let whose = [format!("{controller}\n{fleet}\n").as_bytes(), file.as_os_str().as_bytes()].concat();
        Self { name: format!("{}.session", Digest::of(&whose)), owner_key_file: owner_key_file.to_owned() }
    }

    /// Returns the file's path, in a directory that exists and is private.
    pub(crate) fn ensure_dir_and_get_path(&self) -> Result<PathBuf, SessionFileError> {
        let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|path| path.is_absolute());
        let runtime = runtime.ok_or(SessionFileError::NoDirectory)?;
        check_private_directory(&runtime)?;
        let directory = runtime.join("luciactl");
        // Ignore errors: the directory is checked next.
        let _ = DirBuilder::new().mode(0o700).create(&directory);
        check_private_directory(&directory)?;
        Ok(directory.join(&self.name))
    }

    /// Reads the session. An unusable file counts as missing.
    pub(crate) fn read(&self) -> Option<LoadedSession> {
        let stored: StoredSession = files::read_note(&self.ensure_dir_and_get_path().ok()?, FILE_MAX).ok()??;
        let session = SessionKey {
            key: PrivateKey::from_pem(&stored.key_pem).ok()?,
            scope: stored.scope,
            owner_key: NodePublicKey::from_pem(&stored.owner_public_key_pem).ok()?,
        };
        Some(LoadedSession { session, is_current: self.owner_key_file_sha256() == Some(stored.owner_key_file_sha256) })
    }

    pub(crate) fn write(&self, session: &SessionKey) -> Result<(), SessionFileError> {
        let path = self.ensure_dir_and_get_path()?;
        let (Ok(key), Some(owner_key_file_sha256)) = (session.key.to_pem(), self.owner_key_file_sha256()) else {
            return Err(SessionFileError::File(FileError::Kind(self.owner_key_file.clone())));
        };
        let stored = StoredSession {
            key_pem: key.as_str().to_owned(),
            scope: session.scope,
            owner_public_key_pem: session.owner_key.to_pem(),
            owner_key_file_sha256,
        };
        DirectoryLock::acquire_for(&path)
            .and_then(|lock| lock.write_note(&path, &stored))
            .map_err(SessionFileError::File)
    }

    /// Removes the file if it still holds this session: another run may have started a new one.
    pub(crate) fn remove_if_unchanged(&self, session: &SessionKey) -> Result<(), SessionFileError> {
        let path = self.ensure_dir_and_get_path()?;
        let _lock = DirectoryLock::acquire_for(&path).map_err(SessionFileError::File)?;
        if self.read().is_some_and(|stored| stored.session.key.public() != session.key.public()) {
            return Ok(());
        }
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(SessionFileError::File(FileError::Io(path, error)))
            }
            _ => Ok(()),
        }
    }

    fn owner_key_file_sha256(&self) -> Option<Digest> {
        owner_key::read_key_file(&self.owner_key_file).ok().map(|text| Digest::of(text.as_bytes()))
    }
}

fn check_private_directory(directory: &Path) -> Result<(), SessionFileError> {
    let is_private = std::fs::symlink_metadata(directory).is_ok_and(|found| {
        found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw() && found.mode() & 0o777 == 0o700
    });
    if is_private { Ok(()) } else { Err(SessionFileError::NotPrivate(directory.to_owned())) }
}

/// The read-only session of one run.
pub(crate) struct ReadOnlyState {
    pub(crate) file: SessionFile,
    pub(crate) key: Option<std::sync::Arc<SessionKey>>,
    /// Whether this run may still start one automatically.
    pub(crate) may_start: bool,
    /// Whether reads fail without it, instead of using the owner key.
    pub(crate) is_required: bool,
}

impl ReadOnlyState {
    /// Loads the session in `file`, unless sessions are turned off or it belongs to another key.
    pub(crate) fn load(file: SessionFile, may_start: bool) -> Self {
        let stored = if are_sessions_disabled() { None } else { file.read() };
        let key = stored.and_then(|LoadedSession { session, is_current }| is_current.then(|| session.into()));
        Self { file, key, may_start, is_required: false }
    }
}

/// The session in which one run follows the orders that it has signed. It is never written to a file.
#[derive(Default)]
pub(crate) struct FollowingState {
    pub(crate) signed_at: std::sync::OnceLock<tokio::time::Instant>,
    pub(crate) session: tokio::sync::Mutex<Option<std::sync::Arc<SessionKey>>>,
}
