//! The tar archive inside a backup.
//!
//! | Path | Contents |
//! |---|---|
//! | `lucia-backup` | The format's number. It comes first, so that a newer format is refused as such |
//! | `settings/PATH` | The files beside `worker.toml` |
//! | `controller/NUMBER` | The output of `lucia-controller store export`, in pieces |
//! | `worker/NAME`, `worker/ca/NAME` | The worker's files |
//! | `ledger/NUMBER` | Its ledger, in pieces |
//! | `root.key` | The root key, if it was on the host |
//! | `manifest.json`, `manifest.sig` | The hash of every file above, and the worker's signature |
//!
//! Anyone can encrypt to a public key, so nothing is trusted before [`Backup::verify`] has checked that signature. A file is
//! at most [`PIECE_MAX`], which bounds the memory of both directions.

use std::fmt;
use std::io::{Read, Write};
use std::path::PathBuf;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{FileName, ReadError};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::text::{escape, escape_bytes, is_printable};
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::key::PrivateKey;
use serde::{Deserialize, Serialize};
use tar::{EntryType, Header};
use zeroize::Zeroizing;

use crate::files::{OWN_FORMAT, known_file_name};
use crate::ledger;
use crate::state_dir::BUNDLE;

/// The size of the largest file in the archive, in bytes.
pub const PIECE_MAX: usize = 4 << 20;
/// So an archive has at most 64 GiB, and its manifest fits in one file.
const FILES_MAX: usize = 16_384;
/// The bytes of all files that are not pieces, which [`Backup`] has in memory.
const SMALL_FILES_MAX: usize = 32 << 20;
const FORMAT: &str = "1\n";
const FORMAT_FILE: &str = "lucia-backup";
const MANIFEST_FILE: &str = "manifest.json";
const SIGNATURE_FILE: &str = "manifest.sig";
/// The first line of what the worker signs.
const TAG: &[u8] = b"lucia-backup-v1\n";

/// The bytes of a file, which may be a key.
pub type Contents = Zeroizing<Vec<u8>>;

/// A file that a backup can have. No other path is ever written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A file below the directory of the settings.
    Setting(SettingPath),
    /// A piece of the controller's export.
    Controller(u32),
    /// A file in the worker's directory.
    Worker(FileName),
    /// A file in its `ca`.
    WorkerCa(FileName),
    /// A piece of the ledger, of whole lines.
    Ledger(u32),
    /// The root key.
    RootKey,
}

/// A relative path that cannot leave its directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingPath(String);

impl SettingPath {
    /// Returns `None` unless it is plain, printable and short enough for tar.
    #[must_use]
    pub fn new(path: &str) -> Option<Self> {
        let is_plain = path.split('/').all(|name| !matches!(name, "" | "." | ".."));
        (is_plain && is_printable(path) && path.len() <= 100).then(|| Self(path.to_owned()))
    }

    /// Returns it as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Part {
    fn from_path(path: &str) -> Option<Self> {
        let part = match path.split_once('/') {
            None => Self::RootKey,
            Some(("settings", path)) => Self::Setting(SettingPath::new(path)?),
            Some(("controller", number)) => Self::Controller(number.parse().ok()?),
            Some(("ledger", number)) => Self::Ledger(number.parse().ok()?),
            Some((_, name)) => match name.strip_prefix("ca/") {
                Some(name) => Self::WorkerCa(FileName::new(name).ok()?),
                None => Self::Worker(FileName::new(name).ok()?),
            },
        };
        (part.to_string() == path).then_some(part)
    }

    /// The worker would refuse a newer format too, but only after the restore has replaced its files.
    fn check_format(&self, bytes: &[u8]) -> Result<(), ReadError> {
        let path = PathBuf::from(self.to_string());
        match self {
            Self::Ledger(_) => {
                bytes.split(|byte| *byte == b'\n').try_for_each(|line| ledger::FORMAT.check(&path, line))
            }
            Self::Worker(_) | Self::WorkerCa(_) => OWN_FORMAT.check(&path, bytes),
            Self::Setting(_) | Self::Controller(_) | Self::RootKey => Ok(()),
        }
    }

    const fn is_piece(&self) -> bool {
        matches!(self, Self::Controller(_) | Self::Ledger(_))
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Setting(path) => write!(f, "settings/{}", path.0),
            Self::Controller(number) => write!(f, "controller/{number:05}"),
            Self::Worker(name) => write!(f, "worker/{name}"),
            Self::WorkerCa(name) => write!(f, "worker/ca/{name}"),
            Self::Ledger(number) => write!(f, "ledger/{number:05}"),
            Self::RootKey => f.write_str("root.key"),
        }
    }
}

/// Who may use a settings file. Users and groups have other numbers on another host, so they are named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileOwnership {
    /// Its permission bits.
    pub mode: u32,
    /// Its owner.
    pub user: String,
    /// Its group.
    pub group: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Manifest {
    created_at: UnixTime,
    files: Vec<ListedFile>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ListedFile {
    path: String,
    sha256: Digest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    access: Option<FileOwnership>,
}

/// Counts an archive's files against its limits, so that no backup is written that could not be read.
#[derive(Debug, Default)]
struct ArchiveSize {
    files: usize,
    small_bytes: usize,
}

impl ArchiveSize {
    fn add(&mut self, part: &Part, bytes: usize) -> Result<(), Failure> {
        self.files += 1;
        self.small_bytes += if part.is_piece() { 0 } else { bytes };
        if bytes > PIECE_MAX || self.files > FILES_MAX || self.small_bytes > SMALL_FILES_MAX {
            let limits = "a backup has at most 64 GiB, of which 32 MiB are settings and keys";
            return Err(Failure::new(format!("{part} does not fit: {limits}")));
        }
        Ok(())
    }
}

/// Writes an archive.
pub struct ArchiveWriter<W: Write> {
    tar: tar::Builder<W>,
    manifest: Manifest,
    size: ArchiveSize,
}

impl<W: Write> ArchiveWriter<W> {
    /// Starts an archive of the site as it is at `created_at`.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn new(output: W, created_at: UnixTime) -> Result<Self, Failure> {
        let manifest = Manifest { created_at, files: Vec::new() };
        let mut writer = Self { tar: tar::Builder::new(output), manifest, size: ArchiveSize::default() };
        writer.append(FORMAT_FILE, FORMAT.as_bytes())?;
        Ok(writer)
    }

    /// Adds a file. Only a setting has `access`.
    ///
    /// # Errors
    /// It cannot be written, or the archive is too large.
    pub fn add(&mut self, part: &Part, bytes: &[u8], access: Option<FileOwnership>) -> Result<(), Failure> {
        self.size.add(part, bytes.len())?;
        self.manifest.files.push(ListedFile { path: part.to_string(), sha256: Digest::of(bytes), access });
        self.append(&part.to_string(), bytes)
    }

    /// Signs the list of files, and ends the archive.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn finish(mut self, worker_key: &PrivateKey) -> Result<(), Failure> {
        let manifest = json::to_string(&self.manifest)?.into_bytes();
        self.append(MANIFEST_FILE, &manifest)?;
        self.append(SIGNATURE_FILE, &worker_key.sign_der(&[TAG, &manifest].concat()))?;
        Ok(self.tar.finish()?)
    }

    fn append(&mut self, path: &str, bytes: &[u8]) -> Result<(), Failure> {
        let mut header = Header::new_ustar();
        header.set_path(path)?;
        header.set_entry_type(EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.manifest.created_at.secs());
        header.set_size(bytes.len() as u64);
        header.set_cksum();
        Ok(self.tar.append(&header, bytes)?)
    }
}

/// Offers `visit` each file after the first, and refuses anything else that tar can express.
fn read_files(input: impl Read, mut visit: impl FnMut(&str, Contents) -> Result<(), Failure>) -> Result<(), Failure> {
    const DAMAGED: &str = "it is not a complete tar archive";
    let mut archive = tar::Archive::new(input);
    for (index, entry) in archive.entries().or_failed(DAMAGED)?.raw(true).enumerate() {
        let mut entry = entry.or_failed(DAMAGED)?;
        let path = escape_bytes(&entry.path_bytes());
        if entry.header().entry_type() != EntryType::Regular || entry.size() > PIECE_MAX as u64 {
            return Err(Failure::new(format!("{path} in it is not a regular file of at most 4 MiB")));
        }
        let mut bytes = Zeroizing::new(Vec::with_capacity(usize::try_from(entry.size())?));
        entry.read_to_end(&mut bytes).or_failed(DAMAGED)?;
        match (index, path.as_str()) {
            (0, FORMAT_FILE) if **bytes == *FORMAT.as_bytes() => {}
            (0, FORMAT_FILE) => return Err(Failure::new("it has a newer format; install a newer version to read it")),
            (0, _) => return Err(Failure::new("it is not a backup of a Lucia site")),
            _ => visit(&String::from_utf8_lossy(&entry.path_bytes()), bytes)?,
        }
    }
    Ok(())
}

/// A backup of one fleet, every file of which that fleet's worker has signed for.
pub struct Backup {
    manifest: Manifest,
    root: Root,
    /// All but the pieces.
    files: Vec<(Part, Contents)>,
}

impl Backup {
    /// Reads a whole archive, and checks it against the SHA-256 of the fleet's root.
    ///
    /// # Errors
    /// It is incomplete, modified, forged, of another fleet or of a newer format. The message says which.
    pub fn verify(input: impl Read, fleet: Digest) -> Result<Self, Failure> {
        let (mut files, mut hashes, mut size) = (Vec::new(), Vec::new(), ArchiveSize::default());
        let (mut manifest, mut signature) = (None, None);
        read_files(input, |path, bytes| {
            match (path, Part::from_path(path)) {
                (MANIFEST_FILE, _) if manifest.is_none() => manifest = Some(bytes),
                (SIGNATURE_FILE, _) if signature.is_none() => signature = Some(bytes),
                (_, None) => return Err(Failure::new(format!("{} in it is not a file of a site", escape(path)))),
                (_, Some(part)) => {
                    size.add(&part, bytes.len())?;
                    part.check_format(&bytes)?;
                    hashes.push((path.to_owned(), Digest::of(&bytes)));
                    files.extend((!part.is_piece()).then_some((part, bytes)));
                }
            }
            Ok(())
        })?;
        let (manifest, signature) =
            manifest.zip(signature).ok_or_else(|| Failure::new("it is truncated: its signed manifest is missing"))?;
        let root = verify_signature(&files, fleet, &manifest, &signature)?;
        let manifest: Manifest = json::from_slice(&manifest, PIECE_MAX, JSON_DEPTH_MAX)?;
        if !manifest
            .files
            .iter()
            .map(|file| (&file.path, file.sha256))
            .eq(hashes.iter().map(|(path, hash)| (path, *hash)))
        {
            return Err(Failure::new("it was modified: its files differ from its signed manifest"));
        }
        Ok(Self { manifest, root, files })
    }

    /// Returns when it was made.
    #[must_use]
    pub const fn created_at(&self) -> UnixTime {
        self.manifest.created_at
    }

    /// Returns the fleet's root.
    #[must_use]
    pub const fn root(&self) -> &Root {
        &self.root
    }

    /// Returns a file, unless it is missing or a piece.
    #[must_use]
    pub fn file(&self, part: &Part) -> Option<&[u8]> {
        find_file(&self.files, part)
    }

    /// Returns the settings files.
    pub fn settings(&self) -> impl Iterator<Item = (&SettingPath, &[u8], &FileOwnership)> {
        self.files.iter().filter_map(|(part, bytes)| {
            let Part::Setting(path) = part else { return None };
            let listed = self.manifest.files.iter().find(|file| file.path == part.to_string())?;
            Some((path, bytes.as_slice(), listed.access.as_ref()?))
        })
    }

    /// Reads the archive again, and offers `visit` each file once it has matched the manifest.
    ///
    /// # Errors
    /// The archive has changed since it was verified, or `visit` fails.
    pub fn read_again(
        &self,
        input: impl Read,
        mut visit: impl FnMut(Part, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (mut listed, changed) = (self.manifest.files.iter(), || Failure::new("it changed while it was being read"));
        read_files(input, |path, bytes| {
            let Some(part) = Part::from_path(path) else { return Ok(()) };
            listed.next().filter(|file| file.path == path && file.sha256 == Digest::of(&bytes)).ok_or_else(changed)?;
            visit(part, &bytes)
        })?;
        listed.next().map_or(Ok(()), |_| Err(changed()))
    }
}

fn find_file<'a>(files: &'a [(Part, Contents)], wanted: &Part) -> Option<&'a [u8]> {
    files.iter().find(|(part, _)| part == wanted).map(|(_, bytes)| bytes.as_slice())
}

/// Follows the chain from the root's hash to the root, the bundle, the worker's key and the manifest.
fn verify_signature(
    files: &[(Part, Contents)],
    fleet: Digest,
    manifest: &[u8],
    signature: &[u8],
) -> Result<Root, Failure> {
    let forged = || Failure::new("it is forged or modified: this fleet's worker did not sign it");
    let text = |part| find_file(files, &part).and_then(|bytes| str::from_utf8(bytes).ok()).ok_or_else(forged);
    let root = Root::from_pem(text(Part::WorkerCa(known_file_name("root.pem")))?).map_err(|_| forged())?;
    if root.sha256() != fleet {
        // Its own hash is not shown: a person would copy it instead of looking up the right one.
        return Err(Failure::new(
            "it belongs to another fleet, or --root-sha256 is wrong. You saved the right one with the recovery key. \
             On any server, this prints it: sed /-/d /etc/lucia/root.pem | base64 -di | sha256sum",
        ));
    }
    let bundle =
        json::from_str::<SignedBundle>(text(Part::Worker(known_file_name(BUNDLE)))?, PIECE_MAX, JSON_DEPTH_MAX);
    let bundle = bundle.ok().and_then(|signed| signed.verify(&root).ok()).ok_or_else(forged)?;
    let signed = [TAG, manifest].concat();
    bundle.worker_keys().iter().find(|key| key.verify_der(&signed, signature).is_ok()).ok_or_else(forged)?;
    Ok(root)
}

#[cfg(test)]
mod tests;
