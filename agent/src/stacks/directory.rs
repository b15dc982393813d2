//! A stack's directory, which never moves, and a change of its files that can be finished or undone after any crash.
//!
//! ```text
//! /var/lib/lucia/stacks/          0700, so only root can enter a stack
//!   NAME/                         the Compose project; a container that mounts part of it can read that as any user
//!   .state/NAME/files.json        what deploys wrote, and the open change
//!   .state/NAME/contents/SHA256   both versions of each file in the open change
//! ```
//!
//! A change goes [`StackDirectory::plan`], [`StackDirectory::begin`], [`StackDirectory::apply`], and then
//! [`StackDirectory::commit`], [`StackDirectory::abort`] or [`StackDirectory::roll_back`].

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{
    DirRules, FileLock, FileName, FileRules, FileTree, FormatVersion, PrivateDir, TreeEntry, TreeError,
};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, STACK_BYTES_MAX};
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::names::{StackName, StackPath};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::file_action::{Conflict, FileAction, FileVersion, OnDisk, decide};
use crate::host::root::Root;

const RECORD: &str = "files.json";
/// Several times what the most files with the longest paths need.
const RECORD_MAX: usize = 16 << 20;
const FILE_MAX: u64 = STACK_BYTES_MAX as u64;
/// Bytes that one change may save: two revisions, and as much again for files that have grown on the node.
const CONTENTS_MAX: usize = 3 * STACK_BYTES_MAX;
const LOCK_WAIT: Duration = Duration::from_secs(5);
const PRIVATE: u32 = 0o600;

/// `files.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct FileRecord {
    schema_version: Version<1>,
    deployed: BTreeMap<StackPath, FileVersion>,
    change: Option<FileChange>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct FileChange {
    /// What counts as deployed once the change is committed.
    wanted: BTreeMap<StackPath, FileVersion>,
    steps: Vec<FileStep>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileStep {
    path: StackPath,
    before: Option<FileState>,
    after: Option<FileState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileState {
    sha256: Digest,
    mode: u32,
    /// The uid and gid; absent for a new file.
    owner: Option<(u32, u32)>,
}

impl FileState {
    fn of(bytes: &[u8], metadata: &std::fs::Metadata) -> Self {
        Self { sha256: Digest::of(bytes), mode: metadata.mode() & 0o777, owner: Some((metadata.uid(), metadata.gid())) }
    }

    const fn version(self) -> FileVersion {
        FileVersion { sha256: self.sha256, executable: self.mode & 0o100 != 0 }
    }

    /// A replaced file keeps its owner and mode, which its service may have set and may depend on.
    fn replacing(before: Option<Self>, wanted: FileVersion) -> Self {
        let (mode, owner) = before.map_or((0o644, None), |before| (before.mode, before.owner));
        let mode = if wanted.executable { mode | 0o100 | (mode & 0o044) >> 2 } else { mode & 0o666 };
        Self { sha256: wanted.sha256, mode, owner }
    }
}

/// A change that has no conflict. Nothing of it is on disk yet.
pub struct FilePlan {
    change: FileChange,
    contents: BTreeMap<Digest, Zeroizing<Vec<u8>>>,
}

impl FilePlan {
    /// Returns the files that it writes or removes.
    pub fn changed_paths(&self) -> impl Iterator<Item = &StackPath> {
        self.change.steps.iter().map(|step| &step.path)
    }
}

/// Why a change cannot be planned.
#[derive(Debug)]
pub enum FilePlanError {
    /// These files are in conflict; there is at least one.
    Conflicts(Vec<(StackPath, Conflict)>),
    /// The directory cannot be read.
    Failed(Failure),
}

impl<E: Into<Failure>> From<E> for FilePlanError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// The directory of one stack, locked against other processes. Every method fails on a disk error.
#[derive(Debug)]
pub struct StackDirectory {
    tree: FileTree,
    state: PrivateDir,
    contents: PrivateDir,
    record: FileRecord,
    _lock: FileLock,
}

impl StackDirectory {
    /// Opens the directory, and creates it for a new stack.
    pub fn open(root: &Root, name: &StackName) -> Result<Self, Failure> {
        let (rules, name) = (DirRules::private(), FileName::new(name.as_str())?);
        let stacks = PrivateDir::create(&root.stacks(), rules)?;
        let state = stacks.create_subdir(&FileName::hidden(".state")?, rules)?.create_subdir(&name, rules)?;
        let lock_path = state.path().join("lock");
        let lock =
            FileLock::acquire(&lock_path, LOCK_WAIT).or_failed(format!("cannot lock {}", lock_path.display()))?;
        let directory = Self {
            tree: FileTree::create(&stacks, &name)?,
            contents: state.create_subdir(&FileName::new("contents")?, rules)?,
            record: read_record(&state)?,
            state,
            _lock: lock,
        };
        if directory.record.change.is_none() {
            directory.remove_contents()?;
        }
        Ok(directory)
    }

    /// Returns the Compose project's directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.tree.path()
    }

    /// Returns the directory for the stack's other state, which no container has mounted.
    pub(super) const fn state_dir(&self) -> &PrivateDir {
        &self.state
    }

    /// Returns whether a change has begun, and was neither committed nor rolled back.
    #[must_use]
    pub const fn has_open_change(&self) -> bool {
        self.record.change.is_some()
    }

    /// Compares a revision with the directory, and changes nothing. `overwrite` resolves [`Conflict::BothChanged`].
    pub fn plan(&self, files: &StackFiles, overwrite: bool) -> Result<FilePlan, FilePlanError> {
        let wanted = files.iter().map(|(path, file)| (path.clone(), file.into())).collect();
        let mut plan = FilePlan { change: FileChange { wanted, steps: Vec::new() }, contents: BTreeMap::new() };
        let (mut conflicts, mut removed) = (Vec::new(), BTreeSet::new());
        // Removals come first, because they can make room for a file.
        let dropped = self.record.deployed.keys().filter(|path| !files.contains_key(*path));
        for path in dropped.chain(files.keys()) {
            let (on_disk, found) = self.inspect(path, &removed)?;
            let wanted = plan.change.wanted.get(path).copied();
            match decide(self.record.deployed.get(path).copied(), on_disk, wanted, overwrite) {
                Ok(FileAction::Leave) => continue,
                Ok(FileAction::Write) => {}
                Ok(FileAction::Remove) => removed.extend([path.as_str()]),
                Err(conflict) => {
                    conflicts.push((path.clone(), conflict));
                    continue;
                }
            }
            let before = found.as_ref().map(|(state, _)| *state);
            let after = wanted.map(|wanted| FileState::replacing(before, wanted));
            plan.contents.extend(found.map(|(state, bytes)| (state.sha256, bytes)));
            plan.contents.extend(after.zip(files.get(path)).map(|(state, file)| (state.sha256, file.bytes.clone())));
            plan.change.steps.push(FileStep { path: path.clone(), before, after });
            if plan.contents.values().map(|bytes| bytes.len()).sum::<usize>() > CONTENTS_MAX {
                let why =
                    format!("the files to overwrite have grown too large to save for a rollback; move {path} away");
                return Err(Failure::new(why).into());
            }
        }
        if conflicts.is_empty() { Ok(plan) } else { Err(FilePlanError::Conflicts(conflicts)) }
    }

    fn inspect(&self, path: &StackPath, removed: &BTreeSet<&str>) -> Result<(OnDisk, Option<SavedFile>), Failure> {
        Ok(match self.tree.read(path.as_str(), FILE_MAX)? {
            TreeEntry::File(bytes, metadata) => {
                let state = FileState::of(&bytes, &metadata);
                (OnDisk::File(state.version()), Some((state, bytes.into())))
            }
            entry if is_vacant(&entry, removed) => (OnDisk::Nothing, None),
            _ => (OnDisk::Obstacle, None),
        })
    }

    /// Saves all that is needed to apply the plan or to undo it. No file of the stack changes yet.
    pub fn begin(&mut self, plan: FilePlan) -> Result<(), Failure> {
        if self.has_open_change() {
            return Err(Failure::new("the last change of the stack's files is still open"));
        }
        let named = plan.contents.iter().map(|(sha256, bytes)| Ok((content_name(sha256)?, bytes)));
        let saved = self.contents.replace_all(&named.collect::<Result<Vec<_>, Failure>>()?, PRIVATE);
        // Running services need the space more.
        saved.inspect_err(|_| drop(self.remove_contents()))?;
        self.save(FileRecord { change: Some(plan.change), ..self.record.clone() })
    }

    /// Writes and removes the files of the open change. After a crash, call it again or [`Self::abort`].
    pub fn apply(&self) -> Result<(), Failure> {
        for FileStep { path, before, after } in self.steps() {
            self.tree.remove_pending(path.as_str())?;
            let (on_disk, _) = self.inspect(path, &BTreeSet::new())?;
            let is_saved = has_contents(on_disk, *before) || has_contents(on_disk, *after);
            match after {
                None if is_saved => self.tree.remove(path.as_str())?,
                None => {}
                Some(after) if is_saved || on_disk == OnDisk::Nothing => self.write(path, after)?,
                Some(_) => {
                    return Err(Failure::new(format!(
                        "{path} was changed on the node during the deploy; deploy again"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Makes the open change final, and forgets the files that it replaced.
    pub fn commit(&mut self) -> Result<(), Failure> {
        let Some(change) = &self.record.change else { return Ok(()) };
        self.finish(change.wanted.clone())
    }

    /// Undoes a change that no service has used. It leaves alone what anyone else has written since the plan.
    pub fn abort(&mut self) -> Result<(), Failure> {
        self.undo(false).map(drop)
    }

    /// Undoes a change whose services have failed, even in a replaced file that they have changed since. A file that the
    /// change added stays if they have changed it. Returns the files that could not be restored, and why.
    pub fn roll_back(&mut self) -> Result<Vec<Failure>, Failure> {
        self.undo(true)
    }

    fn undo(&mut self, was_used: bool) -> Result<Vec<Failure>, Failure> {
        if !self.has_open_change() {
            return Ok(Vec::new());
        }
        let (mut deployed, mut failures) = (self.record.deployed.clone(), Vec::new());
        for step in self.steps().iter().rev() {
            let is_undone = match self.undo_step(step, was_used) {
                Ok(is_undone) => is_undone,
                Err(error) if error.downcast_ref().is_some_and(TreeError::is_temporary) => return Err(error),
                // Whatever a container has put in the way, later deploys must remain possible.
                Err(error) => {
                    failures.push(Failure::with_context(format!("cannot restore {}", step.path), error));
                    false
                }
            };
            if !is_undone {
                deployed.remove(&step.path);
                deployed.extend(step.after.map(|after| (step.path.clone(), after.version())));
            }
        }
        self.finish(deployed).map(|()| failures)
    }

    /// Returns false if the step's file stays.
    fn undo_step(&self, FileStep { path, before, after }: &FileStep, was_used: bool) -> Result<bool, Failure> {
        self.tree.remove_pending(path.as_str())?;
        let (on_disk, found) = self.inspect(path, &BTreeSet::new())?;
        let is_as_applied = if after.is_some() { has_contents(on_disk, *after) } else { on_disk == OnDisk::Nothing };
        match before {
            Some(before) if found.is_some_and(|(state, _)| state == *before) => {}
            Some(before) if was_used || is_as_applied => self.write(path, before)?,
            None if is_as_applied => self.tree.remove(path.as_str())?,
            None if was_used && on_disk != OnDisk::Nothing => return Ok(false),
            Some(_) | None => {}
        }
        Ok(true)
    }

    fn steps(&self) -> &[FileStep] {
        self.record.change.as_ref().map_or(&[], |change| &change.steps)
    }

    fn write(&self, path: &StackPath, state: &FileState) -> Result<(), Failure> {
        let name = content_name(&state.sha256)?;
        let bytes = self.contents.read(&name, FILE_MAX, FileRules::private())?.into_bytes().map(Zeroizing::new);
        let Some(bytes) = bytes.filter(|bytes| Digest::of(bytes) == state.sha256) else {
            return Err(Failure::new(format!("the saved copy of {path} is damaged; check the node's disk (dmesg)")));
        };
        Ok(self.tree.replace(path.as_str(), &bytes, state.mode, state.owner)?)
    }

    fn finish(&mut self, deployed: BTreeMap<StackPath, FileVersion>) -> Result<(), Failure> {
        self.save(FileRecord { deployed, ..FileRecord::default() })?;
        self.remove_contents()
    }

    fn save(&mut self, record: FileRecord) -> Result<(), Failure> {
        self.state.replace(&FileName::new(RECORD)?, json::to_string(&record)?.as_bytes(), PRIVATE)?;
        self.record = record;
        Ok(())
    }

    fn remove_contents(&self) -> Result<(), Failure> {
        self.contents.remove_pending_files(usize::MAX)?;
        self.contents
            .list(usize::MAX)?
            .into_iter()
            .try_for_each(|name| Ok(self.contents.remove_if_exists(&name).map(drop)?))
    }
}

type SavedFile = (FileState, Zeroizing<Vec<u8>>);

fn has_contents(on_disk: OnDisk, state: Option<FileState>) -> bool {
    matches!((on_disk, state), (OnDisk::File(found), Some(state)) if found.sha256 == state.sha256)
}

/// Returns whether a file can take this place once the `removed` files are gone.
fn is_vacant(entry: &TreeEntry, removed: &BTreeSet<&str>) -> bool {
    match entry {
        TreeEntry::Missing => true,
        // Docker creates an empty directory in place of a mounted file that is missing.
        TreeEntry::Directory(leaves) => leaves.iter().all(|leaf| removed.contains(leaf.as_str())),
        TreeEntry::Below(parent) => removed.contains(parent.as_str()),
        TreeEntry::File(..) | TreeEntry::Other => false,
    }
}

fn content_name(sha256: &Digest) -> Result<FileName, Failure> {
    Ok(FileName::new(&sha256.to_string())?)
}

fn read_record(state: &PrivateDir) -> Result<FileRecord, Failure> {
    let (name, format) = (FileName::new(RECORD)?, FormatVersion::in_schema_version_field(1));
    let Some(bytes) = state.read_versioned(&name, RECORD_MAX as u64, FileRules::private(), format)?.into_bytes() else {
        return Ok(FileRecord::default());
    };
    json::from_slice(&bytes, RECORD_MAX, JSON_DEPTH_MAX).or_failed(format!(
        "{} is damaged. Remove it and deploy again; that deploy will replace no file that differs",
        state.entry_path(&name).display()
    ))
}

#[cfg(test)]
mod tests;
