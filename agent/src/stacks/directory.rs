//! A stack's directory, which never moves, and a change of its files that can be finished or undone after any crash.
//!
//! ```text
//! /var/lib/lucia/stacks/          0700, so only root can enter a stack
//!   NAME/                         the Compose project; a container that mounts part of it can read that as any user
//!   .state/NAME/files.json        what deploys wrote, and the open change
//!   .state/NAME/contents/SHA256   both versions of each file in the open change
//!   .state/NAME/archives/SHA256   the current revision and the previous one, as they were signed
//!   .state/NAME/signed/SHA256     the secrets and configs that containers mount, where none can replace them
//!   .state/NAME/originals/PATH    the files that an adoption has overwritten
//! ```
//!
//! An adopted project keeps its own directory in place of `NAME/`.
//!
//! A change goes [`StackDirectory::plan`], [`StackDirectory::begin`], [`StackDirectory::apply`], and then
//! [`StackDirectory::commit`], [`StackDirectory::abort`] or [`StackDirectory::roll_back`].

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{
    DirRules, FileLock, FileName, FileRules, FileTree, FormatVersion, PrivateDir, TreeEntry, TreeError,
};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, ORDER_FILE_MAX, STACK_BYTES_MAX};
use lucia_proto::stacks::files::{StackFile, StackFiles};
use lucia_proto::stacks::names::{StackName, StackPath};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::file_action::{Conflict, FileAction, FileVersion, OnDisk, decide};
use crate::host::mounts::find_mount_in;
use crate::host::root::Root;

const STATE: &str = ".state";
const SIGNED: &str = "signed";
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
    /// The directory of an adopted project.
    adopted: Option<String>,
}

/// Which of the node's files a plan may replace, although no deploy wrote their contents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overwrite {
    Nothing,
    /// Those that a deploy wrote, and that were then changed on the node.
    Changed,
    /// Also those that an adopted project had before.
    Adopted,
}

const MOUNTINFO: &str = "/proc/self/mountinfo";

/// Returns the stacks that the node has a record of, by name.
#[must_use]
pub fn list_stacks(root: &Root) -> Vec<StackName> {
    let entries = std::fs::read_dir(root.stacks().join(STATE)).into_iter().flatten().flatten();
    let mut names: Vec<StackName> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    names.sort();
    names
}

/// Returns whether a stack other than `name` has adopted this directory.
pub(super) fn is_adopted_by_another(root: &Root, name: &StackName, path: &str) -> bool {
    let adopted_by = |other: &StackName| {
        read_record(&PrivateDir::open(&state_path(root, other), DirRules::private()).ok()?).ok()?.adopted
    };
    list_stacks(root).iter().filter(|other| *other != name).filter_map(adopted_by).any(|taken| taken == path)
}

pub(super) fn state_path(root: &Root, name: &StackName) -> PathBuf {
    root.stacks().join(STATE).join(name.as_str())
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
    stacks: PrivateDir,
    name: FileName,
    state: PrivateDir,
    archives: PrivateDir,
    contents: PrivateDir,
    record: FileRecord,
    _lock: FileLock,
}

impl StackDirectory {
    /// Opens the directory, and creates it for a new stack.
    pub fn open(root: &Root, name: &StackName) -> Result<Self, Failure> {
        let (rules, name) = (DirRules::private(), FileName::new(name.as_str())?);
        let stacks = PrivateDir::create(&root.stacks(), rules)?;
        let state = stacks.create_subdir(&FileName::hidden(STATE)?, rules)?.create_subdir(&name, rules)?;
        let lock_path = state.path().join("lock");
        let lock =
            FileLock::acquire(&lock_path, LOCK_WAIT).or_failed(format!("cannot lock {}", lock_path.display()))?;
        let record = read_record(&state)?;
        let directory = Self {
            tree: open_tree(&stacks, &name, record.adopted.as_deref())?,
            contents: state.create_subdir(&FileName::new("contents")?, rules)?,
            archives: state.create_subdir(&FileName::new("archives")?, rules)?,
            stacks,
            name,
            record,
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

    /// Returns whether the directory is that of an adopted project.
    #[must_use]
    pub const fn is_adopted(&self) -> bool {
        self.record.adopted.is_some()
    }

    pub(super) fn has_deployed_files(&self) -> bool {
        !self.record.deployed.is_empty()
    }

    pub(super) fn adopted_path(&self) -> Option<&str> {
        self.record.adopted.as_deref()
    }

    /// Moves the stack to the directory of an adopted project, or with `None` back to its own.
    pub(super) fn set_adopted(&mut self, path: Option<&str>) -> Result<(), Failure> {
        if self.record.adopted.as_deref() != path {
            let tree = open_tree(&self.stacks, &self.name, path)?;
            self.save(FileRecord { adopted: path.map(str::to_owned), ..FileRecord::default() })?;
            self.tree = tree;
        }
        Ok(())
    }

    /// Fails if a disk or a share is mounted in the stack's own directory, because a deletion would go on into it.
    pub(super) fn require_no_mounts(&self) -> Result<(), Failure> {
        let Ok(path) = self.stacks.entry_path(&self.name).canonicalize() else { return Ok(()) };
        let mountinfo = std::fs::read(MOUNTINFO).or_failed(format!("cannot read {MOUNTINFO}"))?;
        match find_mount_in(&String::from_utf8_lossy(&mountinfo), &path) {
            Some(point) => {
                Err(Failure::new(format!("nothing was deleted, because {point} is a mount point; unmount it first")))
            }
            None => Ok(()),
        }
    }

    /// Deletes the stack's own directory with all that is in it. No container may be using it.
    pub(super) fn delete_contents(&self) -> Result<(), Failure> {
        let path = self.stacks.entry_path(&self.name);
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            deleted => deleted.or_failed(format!("cannot delete {}", path.display())),
        }
    }

    /// Deletes the stack's state, and its own directory if that is empty. Nothing else may be called afterwards.
    pub(super) fn forget(&self) -> Result<(), Failure> {
        let _ = std::fs::remove_dir(self.stacks.entry_path(&self.name));
        std::fs::remove_dir_all(self.state.path()).or_failed(format!("cannot delete {}", self.state.path().display()))
    }

    pub(super) fn store_archive(&self, id: Digest, bytes: &[u8]) -> Result<(), Failure> {
        Ok(self.archives.replace(&content_name(&id)?, bytes, PRIVATE)?)
    }

    pub(super) fn read_archive(&self, id: Digest) -> Result<Vec<u8>, Failure> {
        let bytes = self.archives.read(&content_name(&id)?, ORDER_FILE_MAX, FileRules::private())?.into_bytes();
        let missing =
            || Failure::new("the node's copy of the revision is missing or damaged; deploy the directory again");
        bytes.filter(|bytes| Digest::of(bytes) == id).ok_or_else(missing)
    }

    /// Removes all other archives. One that stays is removed after the next order.
    pub(super) fn prune_archives(&self, wanted: &[Digest]) {
        let names = self.archives.list(usize::MAX).into_iter().flatten();
        for name in names.filter(|name| !name.as_str().parse().is_ok_and(|id| wanted.contains(&id))) {
            let _ = self.archives.remove_if_exists(&name);
        }
        let _ = self.archives.remove_pending_files(usize::MAX);
    }

    /// Returns where [`Self::store_signed_copies`] puts a file.
    pub(super) fn signed_copy_path(&self, file: &StackFile) -> PathBuf {
        self.state.path().join(SIGNED).join(signed_copy_name(file))
    }

    /// Writes those of the files whose copies are `mounted`.
    pub(super) fn store_signed_copies(&self, files: &StackFiles, mounted: &BTreeSet<PathBuf>) -> Result<(), Failure> {
        for (path, file) in files.iter().filter(|(_, file)| mounted.contains(&self.signed_copy_path(file))) {
            let signed = self.state.create_subdir(&FileName::new(SIGNED)?, DirRules::private())?;
            let name = FileName::new(&signed_copy_name(file))?;
            // Some services insist on a key that only they can read. In an adopted directory, we have made files private ourselves.
            let is_ours =
                |uid| self.is_adopted() && (uid == 0 || self.path().metadata().is_ok_and(|top| top.uid() == uid));
            match self.tree.read(path.as_str(), FILE_MAX)? {
                TreeEntry::File(_, found) if found.mode() & 0o004 == 0 && !is_ours(found.uid()) => {
                    signed.replace_like(&name, &file.bytes, &found)?;
                }
                _ => signed.replace(&name, &file.bytes, if file.is_executable { 0o755 } else { 0o644 })?,
            }
        }
        Ok(())
    }

    /// Removes all other copies. One that stays is removed after the next deploy.
    pub(super) fn prune_signed_copies(&self, mounted: &BTreeSet<PathBuf>) {
        let Ok(signed) = PrivateDir::open(&self.state.path().join(SIGNED), DirRules::private()) else { return };
        let names = signed.list(usize::MAX).into_iter().flatten();
        for name in names.filter(|name| !mounted.contains(&signed.entry_path(name))) {
            let _ = signed.remove_if_exists(&name);
        }
        let _ = signed.remove_pending_files(usize::MAX);
    }

    /// Returns whether the open change is to the very files that are deployed.
    pub(super) fn is_redeploying(&self) -> bool {
        self.record.change.as_ref().is_some_and(|change| change.wanted == self.record.deployed)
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

    /// Compares a revision with the directory, and changes nothing.
    pub fn plan(&self, files: &StackFiles, overwrite: Overwrite) -> Result<FilePlan, FilePlanError> {
        let wanted = files.iter().map(|(path, file)| (path.clone(), file.into())).collect();
        let mut plan = FilePlan { change: FileChange { wanted, steps: Vec::new() }, contents: BTreeMap::new() };
        let (mut conflicts, mut removed) = (Vec::new(), BTreeSet::new());
        // Removals come first, because they can make room for a file.
        let dropped = self.record.deployed.keys().filter(|path| !files.contains_key(*path));
        for path in dropped.chain(files.keys()) {
            let (on_disk, found) = self.inspect(path, &removed)?;
            let wanted = plan.change.wanted.get(path).copied();
            let adopted = found.as_ref().filter(|_| overwrite == Overwrite::Adopted).map(|(state, _)| state.version());
            let deployed = self.record.deployed.get(path).copied().or(adopted);
            // Other users may be able to enter an adopted directory.
            let is_private = self.is_adopted() && files.get(path).is_some_and(|file| file.is_secret);
            let hide =
                |state: FileState| FileState { mode: state.mode & if is_private { 0o700 } else { 0o777 }, ..state };
            match decide(deployed, on_disk, wanted, overwrite != Overwrite::Nothing) {
                Ok(FileAction::Leave) => {
                    if let Some((before, bytes)) = found.filter(|(state, _)| hide(*state) != *state) {
                        plan.contents.insert(before.sha256, bytes);
                        plan.change.steps.push(FileStep {
                            path: path.clone(),
                            before: Some(before),
                            after: Some(hide(before)),
                        });
                    }
                    continue;
                }
                Ok(FileAction::Write) => {}
                Ok(FileAction::Remove) => removed.extend([path.as_str()]),
                Err(conflict) => {
                    conflicts.push((path.clone(), conflict));
                    continue;
                }
            }
            let before = found.as_ref().map(|(state, _)| *state);
            let after = wanted.map(|wanted| hide(FileState::replacing(before, wanted)));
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
        // An adoption has no revision to roll back to, so nothing else keeps these.
        for step in plan.change.steps.iter().filter(|_| self.is_adopted() && !self.has_deployed_files()) {
            if let Some(bytes) = step.before.and_then(|before| plan.contents.get(&before.sha256)) {
                let originals = FileTree::create(&self.state, &FileName::new("originals")?)?;
                originals.replace(step.path.as_str(), bytes, PRIVATE, None)?;
            }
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
        self.save(FileRecord { deployed, change: None, ..self.record.clone() })?;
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

fn open_tree(stacks: &PrivateDir, name: &FileName, adopted: Option<&str>) -> Result<FileTree, Failure> {
    let Some(path) = adopted else { return Ok(FileTree::create(stacks, name)?) };
    if !Path::new(path).exists() {
        return Err(Failure::new(format!("the stack's adopted directory is gone; on the node, run: mkdir -p {path}")));
    }
    Ok(FileTree::open(path)?)
}

fn signed_copy_name(file: &StackFile) -> String {
    format!("{}{}", Digest::of(&file.bytes), if file.is_executable { "-x" } else { "" })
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
