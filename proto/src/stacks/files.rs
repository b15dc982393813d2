//! The files of one revision in plain text, and which of them are secret.

use std::collections::BTreeMap;

use thiserror::Error;
use zeroize::Zeroizing;

use super::names::StackPath;
use crate::base::limits::{STACK_BYTES_MAX, STACK_FILES_MAX};
use crate::base::text::format_bytes;

/// The names under which Compose looks for a project's file.
pub const COMPOSE_FILES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml"];

/// One file of a stack.
#[derive(Clone, PartialEq, Eq)]
pub struct StackFile {
    /// Its contents.
    pub bytes: Zeroizing<Vec<u8>>,
    /// Whether it is executable. No other part of a file's mode is deployed.
    pub is_executable: bool,
    /// Whether it is encrypted on its way to the nodes.
    pub is_secret: bool,
}

impl StackFile {
    /// Creates a file that is secret if its path or contents say so: `.env`, `.env.*`, `*.env`, anything in a directory
    /// `secrets`, `.docker/config.json`, and a file with a PEM private key. Case does not matter in paths.
    #[must_use]
    pub fn new(path: &StackPath, bytes: Vec<u8>, is_executable: bool) -> Self {
        let is_secret = is_secret_path(path) || has_private_key(&bytes);
        Self { bytes: Zeroizing::new(bytes), is_executable, is_secret }
    }
}

impl std::fmt::Debug for StackFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { is_executable, is_secret, bytes: _ } = self;
        write!(f, "StackFile(executable: {is_executable}, secret: {is_secret})")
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
    endings.into_iter().any(|ending| bytes.windows(ending.len()).any(|window| window == ending))
}

/// The files of one revision: at most 1,000 files and 16 MiB, which can all exist in one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StackFiles(BTreeMap<StackPath, StackFile>);

/// Why files cannot be a revision.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BadStackFiles {
    /// There are too many.
    #[error("the stack has more than {STACK_FILES_MAX} files; leave out those that its services do not need")]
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
}

impl StackFiles {
    /// Returns whether Compose finds a project in these files. Otherwise it would look in the directories above.
    #[must_use]
    pub fn has_compose_file(&self) -> bool {
        let env = self.get(".env").map(|env| String::from_utf8_lossy(&env.bytes)).unwrap_or_default();
        COMPOSE_FILES.iter().any(|name| self.contains_key(*name))
            || env.lines().any(|line| line.starts_with("COMPOSE_FILE="))
    }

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
        if let Some(parent) = files.keys().flat_map(StackPath::parents).find(|parent| files.contains_key(*parent)) {
            return Err(BadStackFiles::Duplicate(parent.to_owned()));
        }
        Ok(Self(files))
    }
}

impl std::ops::Deref for StackFiles {
    type Target = BTreeMap<StackPath, StackFile>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(path: &str, bytes: &[u8]) -> (StackPath, StackFile) {
        let path = path.parse().unwrap();
        let file = StackFile::new(&path, bytes.to_vec(), false);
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
        assert_eq!(many(1000).unwrap().len(), 1000);
        assert_eq!(many(1001), Err(BadStackFiles::TooMany));
        let large = |rest: &[u8]| {
            let bytes = Zeroizing::new(vec![0; (16 << 20) - 1]);
            let file = StackFile { bytes, is_executable: false, is_secret: true };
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
