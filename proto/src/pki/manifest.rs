//! `release.json`, and the archive that has it together with the agent's program.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::release::{ArchiveError, BLOCK, FileName, MODE_FILE, MODE_PROGRAM, build_header, read_files, release_id};
use crate::base::digest::Digest;
use crate::base::json::{self, JsonError};
use crate::base::limits::JSON_DEPTH_MAX;
use crate::base::names::is_identifier;
use crate::checked_text;

/// The name of a release's program.
pub const PROGRAM: &str = "lucia-node-agent";
/// The name of a release's [`Manifest`].
pub const MANIFEST: &str = "release.json";
const MANIFEST_MAX: usize = 16 * 1024;

checked_text! {
    /// The version of a release, as in its Debian package.
    ReleaseVersion, BadReleaseVersion, "a version such as 1.2.3 or 1.2.3+fix1, with three numbers below 1000",
    |text| text.len() <= 32
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'+' | b'~' | b'-'))
        && version_number(text).is_some()
}

checked_text! {
    /// A processor architecture, by Debian's name for it.
    Architecture, BadArchitecture, "an architecture such as amd64 or arm64",
    |text| is_identifier(text, 16, "", "-")
}

impl ReleaseVersion {
    /// Returns the number that orders releases: 1.2.3 and 1.2.3+fix1 both have 1002003.
    #[must_use]
    pub fn number(&self) -> u64 {
        version_number(self.as_str()).unwrap_or_default()
    }
}

fn version_number(version: &str) -> Option<u64> {
    let mut parts = version.split(['.', '+', '~', '-']).map(|part| part.parse::<u64>().ok().filter(|n| *n < 1000));
    (0..3).try_fold(0, |number, _| Some(number * 1000 + parts.next()??))
}

/// `release.json`. Unknown members are ignored, because an agent reads those of later releases. Version 0.3 wrote only
/// the first three.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// See [`ReleaseVersion::number`].
    pub number: u64,
    /// The version shown to people.
    pub version: ReleaseVersion,
    /// See [`program_release_id`].
    pub id: Digest,
    /// What its program runs on.
    pub architecture: Option<Architecture>,
    /// The oldest package whose units it runs with.
    pub oldest_package: Option<ReleaseVersion>,
    /// The newest format that it reads of each versioned state file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub formats: BTreeMap<String, u64>,
}

impl Manifest {
    /// Parses `release.json`.
    ///
    /// # Errors
    /// [`ReleaseError::Manifest`].
    pub fn parse(bytes: &[u8]) -> Result<Self, ReleaseError> {
        json::from_slice(bytes, MANIFEST_MAX, JSON_DEPTH_MAX).map_err(ReleaseError::Manifest)
    }
}

/// Why files are not a release.
#[derive(Debug, Error)]
pub enum ReleaseError {
    /// The archive is not a flat tar of plain files.
    #[error("the archive is invalid")]
    Archive(#[from] ArchiveError),
    /// A file is missing, or there is another.
    #[error("the archive must contain {PROGRAM} and {MANIFEST}, and nothing else")]
    Files,
    /// The manifest cannot be parsed.
    #[error("{MANIFEST} is invalid")]
    Manifest(#[source] JsonError),
    /// The manifest describes something else.
    #[error("the {0} in {MANIFEST} does not match the release")]
    Mismatch(&'static str),
}

/// A program, and a manifest that describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    manifest: Manifest,
    manifest_json: Vec<u8>,
    program: Vec<u8>,
}

impl Release {
    /// Checks that `manifest_json` describes `program`.
    ///
    /// # Errors
    /// [`ReleaseError::Manifest`] or [`ReleaseError::Mismatch`].
    pub fn new(program: Vec<u8>, manifest_json: Vec<u8>) -> Result<Self, ReleaseError> {
        let manifest = Manifest::parse(&manifest_json)?;
        if manifest.id != program_release_id(&program)? {
            return Err(ReleaseError::Mismatch("id"));
        }
        if manifest.number != manifest.version.number() {
            return Err(ReleaseError::Mismatch("number"));
        }
        Ok(Self { manifest, manifest_json, program })
    }

    /// Unpacks an archive in memory.
    ///
    /// # Errors
    /// Any [`ReleaseError`].
    pub fn from_archive(archive: &[u8]) -> Result<Self, ReleaseError> {
        let mut files: BTreeMap<_, _> =
            read_files(archive)?.into_iter().map(|(name, content)| (name.to_string(), content)).collect();
        match (files.remove(PROGRAM), files.remove(MANIFEST)) {
            (Some(program), Some(manifest)) if files.is_empty() => Self::new(program, manifest),
            _ => Err(ReleaseError::Files),
        }
    }

    /// Returns its archive, which depends on nothing but the two files.
    ///
    /// # Errors
    /// [`ReleaseError::Files`] if the program is too large for any archive.
    pub fn to_archive(&self) -> Result<Vec<u8>, ReleaseError> {
        let mut archive = Vec::new();
        for (name, content, mode) in
            [(PROGRAM, &self.program, MODE_PROGRAM), (MANIFEST, &self.manifest_json, MODE_FILE)]
        {
            archive.extend(build_header(&file_name(name)?, content.len() as u64, mode).ok_or(ReleaseError::Files)?);
            archive.extend_from_slice(content);
            archive.resize(archive.len().next_multiple_of(BLOCK), 0);
        }
        archive.resize(archive.len() + 2 * BLOCK, 0);
        Ok(archive)
    }

    /// Returns its manifest.
    #[must_use]
    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns `release.json` as it came, with the members that only later agents know.
    #[must_use]
    pub fn manifest_json(&self) -> &[u8] {
        &self.manifest_json
    }

    /// Returns its program.
    #[must_use]
    pub fn program(&self) -> &[u8] {
        &self.program
    }
}

/// Returns the [`release_id`] of the release with this program. It leaves out `release.json`, which contains it.
///
/// # Errors
/// Never fails for one file.
pub fn program_release_id(program: &[u8]) -> Result<Digest, ReleaseError> {
    Ok(release_id(&BTreeMap::from([(file_name(PROGRAM)?, Digest::of(program))]))?)
}

fn file_name(name: &str) -> Result<FileName, ReleaseError> {
    name.parse().map_err(|_| ReleaseError::Files)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest_json(number: u64, program: &[u8]) -> Vec<u8> {
        let id = program_release_id(program).unwrap();
        format!(r#"{{"number":{number},"version":"1.2.3+fix1","id":"{id}","later":[1]}}"#).into_bytes()
    }

    fn archive_of(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut archive = Vec::new();
        for (name, content) in files {
            archive.extend(build_header(&name.parse().unwrap(), content.len() as u64, MODE_FILE).unwrap());
            archive.extend_from_slice(content);
            archive.resize(archive.len().next_multiple_of(BLOCK), 0);
        }
        [archive, vec![0; 2 * BLOCK]].concat()
    }

    #[test]
    fn release_survives_its_archive_with_unknown_members() {
        let release = Release::new(b"program".to_vec(), manifest_json(1_002_003, b"program")).unwrap();
        let unpacked = Release::from_archive(&release.to_archive().unwrap()).unwrap();
        assert_eq!(unpacked, release);
        assert_eq!(unpacked.manifest_json(), manifest_json(1_002_003, b"program"));
    }

    #[test]
    fn archive_needs_exactly_a_program_and_its_manifest() {
        let (good, wrong_number) = (manifest_json(1_002_003, b"program"), manifest_json(9, b"program"));
        let read = |files: &[(&str, &[u8])]| Release::from_archive(&archive_of(files));
        assert!(read(&[(PROGRAM, b"program"), (MANIFEST, &good)]).is_ok());
        assert!(matches!(read(&[(PROGRAM, b"other"), (MANIFEST, &good)]), Err(ReleaseError::Mismatch("id"))));
        let result = read(&[(PROGRAM, b"program"), (MANIFEST, &wrong_number)]);
        assert!(matches!(result, Err(ReleaseError::Mismatch("number"))));
        assert!(matches!(read(&[(PROGRAM, b"program"), (MANIFEST, b"{}")]), Err(ReleaseError::Manifest(_))));
        assert!(matches!(read(&[(PROGRAM, b"program")]), Err(ReleaseError::Files)));
        assert!(matches!(read(&[(PROGRAM, b"program"), (MANIFEST, &good), ("z", b"z")]), Err(ReleaseError::Files)));
        assert!(matches!(Release::from_archive(b"not a tar"), Err(ReleaseError::Archive(_))));
    }

    #[test]
    fn versions_are_ordered_by_their_three_numbers() {
        let number = |text: &str| text.parse::<ReleaseVersion>().ok().map(|version| version.number());
        assert_eq!(["0.10.0", "0.9.999", "0.9.999~rc1"].map(number), [Some(10_000), Some(9999), Some(9999)]);
        assert_eq!(["", "1.2", "1.2.1000", "1.2.x", "1.2.3 4", "1.2.3/.."].map(number), [None; 6]);
    }
}
