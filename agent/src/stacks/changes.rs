//! Which of a stack's deployed files are no longer as signed. The daemon asks this with each survey.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use lucia_durable::{FileTree, TreeEntry};
use lucia_proto::base::bounded::Text;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::STACK_BYTES_MAX;
use lucia_proto::stacks::names::StackName;
use lucia_proto::stacks::status::{ChangedFile, FileChange};

use super::directory::DeployedFiles;
use super::stored::{StateFile as _, list_stacks, open_state};
use crate::host::root::Root;

/// The inode and the time of its last change, which no container can set.
type FileStamp = (u64, i64, i64);

/// The result of the last comparison.
#[derive(Debug, Default)]
pub(super) struct FileComparison {
    /// By stack, the worst first. A stack is absent while its files are being changed.
    pub(super) changed: BTreeMap<StackName, Vec<ChangedFile>>,
    /// So that a file is only read again after it has changed.
    hashes: BTreeMap<PathBuf, (FileStamp, Option<Digest>)>,
}

impl FileComparison {
    /// Compares all stacks again. This blocks for as long as a share in a stack's directory hangs.
    pub(super) fn repeat(self, root: &Root) -> Self {
        let mut next = Self::default();
        for name in list_stacks(root) {
            let record = open_state(root, &name).and_then(|state| DeployedFiles::read(&state)).ok().flatten();
            let Some(record) = record.filter(|record| record.change.is_none()) else { continue };
            let top = record.adopted.as_ref().map_or_else(|| root.stacks().join(name.as_str()), PathBuf::from);
            let tree = top.canonicalize().ok().and_then(|top| FileTree::open(top.to_str()?).ok());
            let mut changed = Vec::new();
            for (path, signed) in record.deployed.iter().filter(|(_, file)| file.is_in_revision()) {
                let change = match tree.as_ref().map(|tree| next.hash(tree, path.as_str(), &self)) {
                    Some(Ok(found)) if found == Some(signed.sha256) => continue,
                    Some(Ok(_)) => FileChange::Changed,
                    Some(Err(change)) => change,
                    None => FileChange::Unreadable,
                };
                changed.extend(Text::from_str_lossy(path.as_str()).map(|path| ChangedFile { path, change }));
            }
            changed.sort_by_key(|file| file.change);
            next.changed.insert(name, changed);
        }
        next
    }

    /// Returns `None` for what is not a regular file of a size that can be deployed.
    fn hash(&mut self, tree: &FileTree, path: &str, before: &Self) -> Result<Option<Digest>, FileChange> {
        let whole = tree.path().join(path);
        let stamp = whole.symlink_metadata().ok().map(|found| (found.ino(), found.ctime(), found.ctime_nsec()));
        let hash = match before.hashes.get(&whole).filter(|(known, _)| Some(*known) == stamp) {
            Some((_, hash)) => *hash,
            None => match tree.open_file(path).map_err(|_| FileChange::Unreadable)? {
                Some(file) => hash_file(&file)?,
                None if matches!(tree.read(path, 0), Ok(TreeEntry::Missing)) => return Err(FileChange::Deleted),
                None => None,
            },
        };
        self.hashes.extend(stamp.map(|stamp| (whole, (stamp, hash))));
        Ok(hash)
    }
}

/// Reads it piece by piece, because the daemon has less memory than a deployed file may take.
fn hash_file(file: &File) -> Result<Option<Digest>, FileChange> {
    if !file.metadata().is_ok_and(|found| found.is_file() && found.size() <= STACK_BYTES_MAX as u64) {
        return Ok(None);
    }
    let (mut rest, mut result) = (file.take(STACK_BYTES_MAX as u64 + 1), Ok(()));
    let hash = Digest::of_parts(std::iter::from_fn(|| {
        let mut piece = Vec::new();
        result = rest.by_ref().take(64 * 1024).read_to_end(&mut piece).map(drop);
        Some(piece).filter(|piece| result.is_ok() && !piece.is_empty())
    }));
    result.map(|()| Some(hash)).map_err(|_| FileChange::Unreadable)
}
