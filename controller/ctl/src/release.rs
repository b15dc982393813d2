//! The release archives on this computer. An order that names files is signed only if they are exactly these, because
//! the hashes in a draft from the controller could be those of any program.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use lucia_daemon::copy_stream::CopyPacker;
use lucia_people::api::agents::short_release_id;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::RELEASE_ARCHIVE_MAX;
use lucia_proto::base::text::{error_chain, escape, format_bytes};
use lucia_proto::orders::{Body, Exec, OrderFile, OrderKind, ParsedDraft, ReleaseArchive, ScriptInputs, UpdateAgent};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::pki::manifest::{Architecture, PROGRAM, Release, ReleaseVersion};

use crate::files::display_path;
use crate::problem::{FAILED, NOT_FOUND, USAGE, problems};

/// As many as one order can name.
const ARCHIVES_MAX: usize = 8;

problems! {
    /// Why archives are not a release, or not the one that an order names.
    pub(crate) enum ReleaseError {
        Unreadable(path: PathBuf, source: io::Error) = "not_found", NOT_FOUND, ["cannot read {}: {source}", display_path(path)],
            ["give the directory with the release's archives; make packages writes them to target/packages in the checkout"];
        Empty(path: PathBuf) = "not_found", NOT_FOUND, ["{} has no {PROGRAM}_VERSION_ARCH.tar", display_path(path)],
            ["build the archives with: sudo make packages"];
        Invalid(path: PathBuf, why: String) = "release_invalid", FAILED, ["{} is not a release of the agent: {}", display_path(path), escape(why)],
            ["build it again with: sudo make packages"];
        Package(path: PathBuf) = "release_invalid", USAGE, ["{} is a Debian package, which only apt installs", display_path(path)],
            ["give the .tar beside it, or its directory"];
        TooMany(path: PathBuf) = "release_ambiguous", USAGE, ["{} has more than {ARCHIVES_MAX} archives", display_path(path)],
            ["remove those of other versions, or give the path of one archive"];
        Versions(path: PathBuf, one: ReleaseVersion, other: ReleaseVersion) = "release_ambiguous", USAGE,
            ["{} has archives of both {one} and {other}", display_path(path)],
            ["remove those of one version, or give the path of one archive"];
        Twice(path: PathBuf, architecture: Architecture) = "release_ambiguous", USAGE,
            ["{} has two archives for {architecture}", display_path(path)], ["remove one, or give the path of one archive"];
        Needed(code: VerificationCode) = "release_needed", USAGE,
            ["order {code} installs files, and luciactl signs only files that it has hashed itself."],
            ["Build the same release, or get it from a source that you trust. Then add: --release DIR"];
        OtherVersion(code: VerificationCode, ordered: ReleaseVersion, path: PathBuf, found: ReleaseVersion) = "release_mismatch", FAILED,
            ["order {code} installs agent {ordered}, but {} has {found}.", display_path(path)],
            ["Give the directory of {ordered}. To install {found} instead, use luciactl agents update."];
        Mismatch(code: VerificationCode, path: PathBuf) = "release_mismatch", FAILED,
            ["order {code} names files that differ from those in {}.", display_path(path)],
            ["Check that you have the same version, for each of its architectures. If you do, do not sign: its author, \
              or the controller, has chosen another program."];
    }
}

/// A file that an order names, and that this run has hashed.
pub(crate) struct LocalFile {
    /// What a person calls it.
    pub(crate) name: String,
    pub(crate) listed: OrderFile,
    /// What was hashed is what is uploaded, even if the file changes meanwhile.
    pub(crate) bytes: Vec<u8>,
    /// In place of `bytes`, for a copy.
    pub(crate) packer: Option<Mutex<CopyPacker>>,
    /// Set after the upload, so that later waves skip the check.
    pub(crate) is_uploaded: AtomicBool,
}

impl LocalFile {
    pub(crate) fn new(name: String, bytes: Vec<u8>) -> Self {
        let listed = OrderFile { sha256: Digest::of(&bytes), size: bytes.len() as u64 };
        Self { name, listed, bytes, packer: None, is_uploaded: false.into() }
    }

    /// The stream of a copy. Without a packer, it was read from the controller.
    pub(crate) fn of_copy(listed: OrderFile, packer: Option<CopyPacker>) -> Self {
        let (name, is_uploaded) = ("the copy".to_owned(), packer.is_none().into());
        Self { name, listed, bytes: Vec::new(), packer: packer.map(Mutex::new), is_uploaded }
    }
}

struct LocalArchive {
    version: ReleaseVersion,
    listed: ReleaseArchive,
    file: LocalFile,
}

/// One version of the agent, with one archive per architecture. Only [`LocalRelease::read`] creates one.
pub(crate) struct LocalRelease {
    path: PathBuf,
    version: ReleaseVersion,
    archives: Vec<LocalArchive>,
}

impl LocalRelease {
    /// Reads and hashes one archive, or those in a directory.
    pub(crate) fn read(path: &Path) -> Result<Self, ReleaseError> {
        let mut archives = find_archives(path)?.iter().map(|file| read_archive(file)).collect::<Result<Vec<_>, _>>()?;
        archives.sort_by_key(|archive| archive.listed.architecture.clone());
        let path = path.to_owned();
        let Some(version) = archives.first().map(|first| first.version.clone()) else {
            return Err(ReleaseError::Empty(path));
        };
        if let Some(other) = archives.iter().find(|other| other.version != version) {
            return Err(ReleaseError::Versions(path, version, other.version.clone()));
        }
        let architectures = || archives.iter().map(|archive| &archive.listed.architecture);
        if let Some((twice, _)) = architectures().zip(architectures().skip(1)).find(|(one, next)| one == next) {
            return Err(ReleaseError::Twice(path, twice.clone()));
        }
        Ok(Self { path, version, archives })
    }

    pub(crate) fn to_order(&self, downgrade: bool) -> UpdateAgent {
        let archives = self.archives.iter().map(|archive| archive.listed.clone()).collect();
        UpdateAgent { version: self.version.clone(), archives, downgrade }
    }

    /// Returns the archives that an order names, if all of them are here.
    fn find_all(&self, update: &UpdateAgent) -> Option<Vec<&LocalArchive>> {
        let find = |listed: &ReleaseArchive| self.archives.iter().find(|archive| archive.listed == *listed);
        update.archives.iter().map(find).collect()
    }
}

/// A draft that names no files, or only files that were hashed on this computer.
pub(crate) struct HashedDraft<'a> {
    draft: &'a ParsedDraft<'a>,
    archives: Vec<&'a LocalArchive>,
    revision: Option<Arc<LocalFile>>,
    secrets: Option<&'a LocalFile>,
}

impl<'a> HashedDraft<'a> {
    /// `revision` is the archive of a stack whose files this run has shown, or a script that it has read or shown.
    pub(crate) fn check(
        draft: &'a ParsedDraft<'a>,
        release: Option<&'a LocalRelease>,
        revision: Option<Arc<LocalFile>>,
    ) -> Result<Self, ReleaseError> {
        let (code, mut named) = (draft.verification_code(), draft.body().files());
        // Only the nodes can read a script's secrets, so there is nothing for a signer to check.
        if let Body::Exec(Exec { inputs: ScriptInputs { secrets: Some(_), .. }, .. }) = draft.body() {
            named.remove(0);
        }
        let revision = revision.filter(|file| {
            matches!(draft.head().kind, OrderKind::Stack | OrderKind::Exec | OrderKind::CopyTo)
                && named == [file.listed]
        });
        if named.is_empty() || revision.is_some() {
            return Ok(Self { draft, archives: Vec::new(), revision, secrets: None });
        }
        let (Body::UpdateAgent(update), Some(local)) = (draft.body(), release) else {
            return Err(ReleaseError::Needed(code));
        };
        if update.version != local.version {
            let (ordered, found) = (update.version.clone(), local.version.clone());
            return Err(ReleaseError::OtherVersion(code, ordered, local.path.clone(), found));
        }
        let archives = local.find_all(update).ok_or_else(|| ReleaseError::Mismatch(code, local.path.clone()))?;
        Ok(Self { draft, archives, revision: None, secrets: None })
    }

    /// Adds the secrets that this run has encrypted, if the draft names them.
    pub(crate) fn with_secrets(self, secrets: Option<&'a LocalFile>) -> Self {
        Self { secrets: secrets.filter(|file| self.draft.body().files().contains(&file.listed)), ..self }
    }

    /// Returns a line per file for the screen, in place of its hashes.
    pub(crate) fn describe_files(&self) -> impl Iterator<Item = String> {
        self.archives.iter().map(|LocalArchive { file, listed, .. }| {
            let id = short_release_id(listed.release_id);
            format!("Release {id} for {}, hashed from {}", listed.architecture, file.name)
        })
    }

    pub(crate) const fn draft(&self) -> &'a ParsedDraft<'a> {
        self.draft
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = &LocalFile> {
        self.archives.iter().map(|archive| &archive.file).chain(self.revision.as_deref()).chain(self.secrets)
    }
}

fn find_archives(path: &Path) -> Result<Vec<PathBuf>, ReleaseError> {
    let unreadable = |error| ReleaseError::Unreadable(path.to_owned(), error);
    if !fs::metadata(path).map_err(unreadable)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path).map_err(unreadable)? {
        let file = entry.map_err(unreadable)?.path();
        let stem = file.file_stem().and_then(|stem| stem.to_str()?.strip_prefix(PROGRAM));
        if stem.is_some_and(|rest| rest.starts_with('_')) && file.extension().is_some_and(|suffix| suffix == "tar") {
            files.push(file);
        }
    }
    files.sort();
    if files.len() > ARCHIVES_MAX { Err(ReleaseError::TooMany(path.to_owned())) } else { Ok(files) }
}

fn read_archive(path: &Path) -> Result<LocalArchive, ReleaseError> {
    let (mut bytes, invalid) = (Vec::new(), |why: &str| ReleaseError::Invalid(path.to_owned(), why.to_owned()));
    let read = File::open(path).and_then(|file| file.take(RELEASE_ARCHIVE_MAX + 1).read_to_end(&mut bytes));
    let size = read.map_err(|error| ReleaseError::Unreadable(path.to_owned(), error))? as u64;
    if bytes.starts_with(b"!<arch>\n") {
        return Err(ReleaseError::Package(path.to_owned()));
    }
    if size > RELEASE_ARCHIVE_MAX {
        return Err(invalid(&format!("it is larger than {}", format_bytes(RELEASE_ARCHIVE_MAX))));
    }
    let manifest = Release::from_archive(&bytes).map_err(|error| invalid(&error_chain(&error)))?.manifest().clone();
    let architecture = manifest.architecture.ok_or_else(|| invalid("it does not name its architecture"))?;
    let file = LocalFile::new(display_path(path), bytes);
    let listed = ReleaseArchive { architecture, release_id: manifest.id, size, sha256: file.listed.sha256 };
    Ok(LocalArchive { version: manifest.version, listed, file })
}
