//! The files of one revision in plain text, and which of them no diff may print.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use zeroize::Zeroizing;

use super::names::StackPath;
use crate::base::bounded::Text;
use crate::base::json;
use crate::base::limits::{
    JSON_DEPTH_MAX, STACK_BYTES_MAX, STACK_DIRECTORIES_MAX, STACK_FILES_MAX, STACK_MANIFEST_MAX,
};
use crate::base::text::format_bytes;
use crate::pki::envelope::split_line;

/// The names under which Compose looks for a project's file, in its order.
pub const COMPOSE_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The bits of a file's mode that are deployed.
const FILE_MODE_BITS: u32 = 0o777;
/// Those of a directory's, which include the sticky and the setgid bit.
pub const DIRECTORY_MODE_BITS: u32 = 0o3777;

/// Returns bytes that can be shared without a copy, and are overwritten when their last user is dropped.
#[must_use]
pub fn wiped_on_drop(bytes: impl Into<Zeroizing<Vec<u8>>>) -> Bytes {
    Bytes::from_owner(bytes.into())
}

/// One file of a stack.
#[derive(Clone, PartialEq, Eq)]
pub struct StackFile {
    /// Its contents, from [`wiped_on_drop`].
    pub bytes: Bytes,
    /// Its permissions.
    pub mode: u32,
    /// Whether a diff leaves out its contents, and an adopted directory hides it from other users.
    pub is_secret: bool,
}

impl StackFile {
    /// Creates a file that is secret if its path or contents say so: `.env`, `.env.*`, `*.env`, anything in a directory
    /// `secrets`, `.docker/config.json`, and a file with a PEM private key. Case does not matter in paths.
    #[must_use]
    pub fn new(path: &StackPath, bytes: Vec<u8>, mode: u32) -> Self {
        let is_secret = is_secret_path(path) || has_private_key(&bytes);
        Self { bytes: wiped_on_drop(bytes), mode: mode & FILE_MODE_BITS, is_secret }
    }
}

impl std::fmt::Debug for StackFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { mode, is_secret, bytes: _ } = self;
        write!(f, "StackFile(mode: {mode:o}, secret: {is_secret})")
    }
}

fn is_secret_path(path: &StackPath) -> bool {
    let path = format!("/{}", path.as_str().to_ascii_lowercase());
    let name = path.rsplit('/').next().unwrap_or_default();
    name.ends_with(".env")
        || name.starts_with(".env.")
        || path.contains("/secrets/")
        || path.ends_with("/.docker/config.json")
}

/// Finds a key anywhere, since one may follow a certificate, or be a string in JSON or YAML.
fn has_private_key(bytes: &[u8]) -> bool {
    let endings: [&[u8]; 2] = [b"PRIVATE KEY-----", b"PRIVATE KEY BLOCK-----"];
    endings.into_iter().any(|ending| memchr::memmem::find(bytes, ending).is_some())
}

/// The files of one revision: at most 10,000 files and 256 MiB, which can all exist in one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StackFiles {
    files: BTreeMap<StackPath, StackFile>,
    directories: BTreeMap<StackPath, u32>,
    /// How the files were chosen.
    pub options: StackOptions,
}

/// What a node must know about how a revision was made.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StackOptions {
    /// The text of each `.luciaignore`. A node leaves alone what they match.
    pub ignore_files: BTreeMap<StackPath, String>,
    /// The files and directories that stay secret in the next revision.
    pub secret_paths: BTreeSet<StackPath>,
    /// What was given with `--env-file`; `.env` stands for the directory's own.
    pub env_file: Option<Text<1, 256>>,
    /// Whether `--name` was given, which names a new stack's project as `docker compose --project-name` does.
    pub names_project: bool,
    /// Whether version 0.4 made it, which signed only the executable bit of each mode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_modes: bool,
}

impl StackOptions {
    /// Returns the file that took the place of `.env`, if one did.
    #[must_use]
    pub fn other_env_file(&self) -> Option<&str> {
        self.env_file.as_ref().map(Text::as_str).filter(|file| *file != ".env")
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StackManifest {
    files: Vec<ListedFile>,
    directories: BTreeMap<StackPath, u32>,
    options: StackOptions,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListedFile {
    path: StackPath,
    mode: u32,
    size: usize,
    secret: bool,
}

/// Why files cannot be a revision.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BadStackFiles {
    /// There are too many.
    #[error(
        "the stack has more than {STACK_FILES_MAX} files or {STACK_DIRECTORIES_MAX} directories; leave out those that its services do not need"
    )]
    TooMany,
    /// They are too large together.
    #[error(
        "the stack is larger than {}; leave out data, and put large files into an image",
        format_bytes(STACK_BYTES_MAX as u64)
    )]
    TooLarge,
    /// A path is listed twice, or as both a file and a directory.
    #[error("the stack has two entries named {0}")]
    Duplicate(String),
    /// See [`StackFiles::from_bytes`].
    #[error("the revision is not in a format that this version reads; use a luciactl of the agent's version")]
    Format,
}

impl StackFiles {
    /// Collects a revision. It stops at the first file that is over a limit.
    ///
    /// # Errors
    /// See [`BadStackFiles`].
    pub fn new(entries: impl IntoIterator<Item = (StackPath, StackFile)>) -> Result<Self, BadStackFiles> {
        let (mut files, mut size) = (BTreeMap::new(), 0);
        for (path, file) in entries {
            size += file.bytes.len();
            if size > STACK_BYTES_MAX {
                return Err(BadStackFiles::TooLarge);
            }
            if files.len() == STACK_FILES_MAX {
                return Err(BadStackFiles::TooMany);
            }
            if files.insert(path.clone(), file).is_some() {
                return Err(BadStackFiles::Duplicate(path.to_string()));
            }
        }
        Self { files, ..Self::default() }.with_directories(BTreeMap::new())
    }

    /// Sets the directories, each with its mode. One that is not listed and has a file gets 0755.
    ///
    /// # Errors
    /// See [`BadStackFiles`].
    pub fn with_directories(self, directories: BTreeMap<StackPath, u32>) -> Result<Self, BadStackFiles> {
        let parents = self.keys().chain(directories.keys()).flat_map(StackPath::parents);
        let file = parents.chain(directories.keys().map(StackPath::as_str)).find(|path| self.contains_key(*path));
        match file.map(str::to_owned) {
            Some(path) => Err(BadStackFiles::Duplicate(path)),
            None if directories.len() > STACK_DIRECTORIES_MAX => Err(BadStackFiles::TooMany),
            None => Ok(Self { directories, ..self }),
        }
    }

    /// Returns each directory with its mode, a parent before what is in it.
    #[must_use]
    pub const fn directories(&self) -> &BTreeMap<StackPath, u32> {
        &self.directories
    }

    /// Returns one line of JSON, `{files: [{path, mode, size, secret}], directories, options}`, and the files end to end.
    #[must_use]
    pub fn to_parts(&self) -> Vec<Bytes> {
        let listed = |(path, file): (&StackPath, &StackFile)| ListedFile {
            path: path.clone(),
            mode: file.mode,
            size: file.bytes.len(),
            secret: file.is_secret,
        };
        let (files, directories) = (self.iter().map(listed).collect(), self.directories.clone());
        let line =
            json::to_string(&StackManifest { files, directories, options: self.options.clone() }).unwrap_or_default();
        let contents = self.values().map(|file| file.bytes.clone());
        [Bytes::from(line), Bytes::from_static(b"\n")].into_iter().chain(contents).collect()
    }

    /// Undoes [`Self::to_parts`].
    ///
    /// # Errors
    /// See [`BadStackFiles`].
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, BadStackFiles> {
        let (line, mut rest) = split_line(bytes).ok_or(BadStackFiles::Format)?;
        // The parser's message could quote a path.
        let StackManifest { files, directories, options } =
            json::from_slice(line, STACK_MANIFEST_MAX, JSON_DEPTH_MAX).map_err(|_| BadStackFiles::Format)?;
        let take = |ListedFile { path, mode, size, secret }| {
            let bytes = bytes.slice_ref(rest.split_off(..size).filter(|_| mode <= FILE_MODE_BITS)?);
            Some((path, StackFile { bytes, mode, is_secret: secret }))
        };
        let files: Option<Vec<_>> = files.into_iter().map(take).collect();
        let is_valid = rest.is_empty() && directories.values().all(|mode| *mode <= DIRECTORY_MODE_BITS);
        let files = Self::new(files.filter(|_| is_valid).ok_or(BadStackFiles::Format)?)?;
        Self { options, ..files }.with_directories(directories)
    }
}

impl std::ops::Deref for StackFiles {
    type Target = BTreeMap<StackPath, StackFile>;

    fn deref(&self) -> &Self::Target {
        &self.files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(path: &str, bytes: &[u8]) -> (StackPath, StackFile) {
        let path = path.parse().unwrap();
        let file = StackFile::new(&path, bytes.to_vec(), 0o644);
        (path, file)
    }

    #[test]
    fn secret_files_are_recognized_by_path_or_key() {
        let is_secret = |path, text: &str| entry(path, text.as_bytes()).1.is_secret;
        for path in
            [".env", "db.env", "api/.env.production", "DB.ENV", "secrets/a", "api/Secrets/b/c", ".docker/config.json"]
        {
            assert!(is_secret(path, ""), "{path}");
        }
        for path in ["compose.yaml", "env", "a.envy", "secrets", "my-secrets/a", "config.json", ".env.d/readme"] {
            assert!(!is_secret(path, ""), "{path}");
        }
        for label in ["PRIVATE KEY", "RSA PRIVATE KEY", "OPENSSH PRIVATE KEY", "PGP PRIVATE KEY BLOCK"] {
            assert!(is_secret("account.json", &format!(r#"{{"key":"-----BEGIN {label}-----\n"}}"#)), "{label}");
        }
        assert!(!is_secret("tls.crt", "# not the PRIVATE KEY\n-----BEGIN CERTIFICATE-----\n"));
        assert!(!format!("{:?}", entry(".env", b"{")).contains("123"));
    }

    #[test]
    fn revision_is_bounded_and_fits_one_directory() {
        let many = |count: usize| StackFiles::new((0..count).map(|number| entry(&number.to_string(), b"")));
        assert_eq!(many(10_000).unwrap().len(), 10_000);
        assert_eq!(many(10_001), Err(BadStackFiles::TooMany));
        let large = |rest: &[u8]| {
            let bytes = Bytes::from(vec![0; (256 << 20) - 1]);
            let file = StackFile { bytes, mode: 0o644, is_secret: true };
            StackFiles::new([("a".parse().unwrap(), file), entry("b", rest)])
        };
        assert!(large(b"1").is_ok());
        assert_eq!(large(b"12"), Err(BadStackFiles::TooLarge));
        for other in ["a/b", "a/b/c/d"] {
            let files = StackFiles::new([entry(other, b""), entry("a/b.txt", b""), entry("a/b", b"")]);
            assert_eq!(files, Err(BadStackFiles::Duplicate("a/b".to_owned())));
        }
    }
}
