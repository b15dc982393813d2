//! What a deploy does with one file, decided from three versions: the last deploy's, the node's and the new one.

use lucia_proto::base::digest::Digest;
use lucia_proto::stacks::files::StackFile;
use serde::{Deserialize, Serialize};

/// One version of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FileVersion {
    pub(super) sha256: Digest,
    pub(super) executable: bool,
}

impl From<&StackFile> for FileVersion {
    fn from(file: &StackFile) -> Self {
        Self { sha256: Digest::of(&file.bytes), executable: file.is_executable }
    }
}

/// What the node has at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnDisk {
    /// Nothing, or only what this deploy removes.
    Nothing,
    File(FileVersion),
    /// Something that cannot be saved for a rollback, such as a link or a directory with files.
    Obstacle,
}

/// Why a file cannot be deployed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Conflict {
    /// Both the node and the new revision have changed it.
    #[error("was changed both on the node and in this revision; to discard the node's change, use --overwrite")]
    BothChanged,
    /// No deploy wrote the node's file.
    #[error(
        "differs on the node, and no deploy wrote it there; move it away, or if you are adopting the project, add --overwrite"
    )]
    Untracked,
    /// Something other than a small regular file is in its place, or in that of one of its directories.
    #[error("is blocked on the node by a link, a directory or another file; move that away")]
    Blocked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileAction {
    Leave,
    Write,
    Remove,
}

/// Only contents count as a change on the node, since many images change the modes of what is mounted into them.
pub(super) fn decide(
    deployed: Option<FileVersion>,
    on_disk: OnDisk,
    wanted: Option<FileVersion>,
    overwrite: bool,
) -> Result<FileAction, Conflict> {
    let is_as_deployed = |found: FileVersion| deployed.is_some_and(|deployed| deployed.sha256 == found.sha256);
    match (on_disk, wanted) {
        (OnDisk::File(found), None) if is_as_deployed(found) => Ok(FileAction::Remove),
        // A file that a service has changed is data, so even `overwrite` does not delete it.
        (_, None) => Ok(FileAction::Leave),
        (OnDisk::Nothing, Some(_)) => Ok(FileAction::Write),
        (_, Some(_)) if wanted == deployed => Ok(FileAction::Leave),
        (OnDisk::Obstacle, Some(_)) => Err(Conflict::Blocked),
        (OnDisk::File(found), Some(wanted)) if found == wanted => Ok(FileAction::Leave),
        (OnDisk::File(found), Some(wanted)) if found.sha256 == wanted.sha256 || is_as_deployed(found) => {
            Ok(FileAction::Write)
        }
        (OnDisk::File(_), Some(_)) if deployed.is_none() => Err(Conflict::Untracked),
        (OnDisk::File(_), Some(_)) if overwrite => Ok(FileAction::Write),
        (OnDisk::File(_), Some(_)) => Err(Conflict::BothChanged),
    }
}

#[cfg(test)]
mod tests {
    use super::Conflict::{Blocked, BothChanged, Untracked};
    use super::FileAction::{Leave, Remove, Write};
    use super::*;

    #[test]
    fn each_combination_of_versions_has_one_action() {
        // A letter is a content, in upper case if the file is executable; `-` is no file, and `!` an obstacle.
        let version = |letter: u8| {
            let sha256 = Digest::of(&[letter.to_ascii_lowercase()]);
            letter.is_ascii_alphabetic().then_some(FileVersion { sha256, executable: letter.is_ascii_uppercase() })
        };
        // Deployed, on disk, wanted; the action; the action with `overwrite`.
        for (letters, plain, forced) in [
            (b"--a", Ok(Write), Ok(Write)),
            (b"-aa", Ok(Leave), Ok(Leave)),
            (b"-aA", Ok(Write), Ok(Write)),
            (b"-ba", Err(Untracked), Err(Untracked)),
            (b"-!a", Err(Blocked), Err(Blocked)),
            (b"aaa", Ok(Leave), Ok(Leave)),
            (b"a-a", Ok(Write), Ok(Write)),
            (b"aba", Ok(Leave), Ok(Leave)),
            (b"a!a", Ok(Leave), Ok(Leave)),
            (b"aab", Ok(Write), Ok(Write)),
            (b"aAb", Ok(Write), Ok(Write)),
            (b"aaA", Ok(Write), Ok(Write)),
            (b"abb", Ok(Leave), Ok(Leave)),
            (b"acb", Err(BothChanged), Ok(Write)),
            (b"a!b", Err(Blocked), Err(Blocked)),
            (b"aa-", Ok(Remove), Ok(Remove)),
            (b"ab-", Ok(Leave), Ok(Leave)),
            (b"a!-", Ok(Leave), Ok(Leave)),
            (b"a--", Ok(Leave), Ok(Leave)),
        ] {
            let absent = if letters[1] == b'!' { OnDisk::Obstacle } else { OnDisk::Nothing };
            let on_disk = version(letters[1]).map_or(absent, OnDisk::File);
            let action = |overwrite| decide(version(letters[0]), on_disk, version(letters[2]), overwrite);
            assert_eq!((action(false), action(true)), (plain, forced), "{}", letters.escape_ascii());
        }
    }
}
