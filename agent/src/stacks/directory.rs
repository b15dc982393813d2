//! A stack's directory, which never moves, and a change of its files that can be finished or undone after any crash.
//!
//! It is `/var/lib/lucia/stacks/NAME`, below a directory that only root can enter. An adopted project keeps its own.
//!
//! A change goes [`StackDirectory::plan`], [`StackDirectory::begin`], [`StackDirectory::apply`], and then
//! [`StackDirectory::commit`], [`StackDirectory::abort`] or [`StackDirectory::roll_back`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::ignore_rules::IgnoreRules;
use lucia_durable::{DirRules, FileLock, FileName, FileRules, FileTree, PrivateDir, TreeEntry, TreeError};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::STACK_BYTES_MAX;
use lucia_proto::stacks::files::{DIRECTORY_MODE_BITS, StackFile, StackFiles, wiped_on_drop};
use lucia_proto::stacks::names::{StackName, StackPath};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use zeroize::Zeroizing;

use super::file_action::{
    Conflict, DeployedFile, DeployedFileState, FileAction, OnDisk, choose_mode, decide, is_deleted,
};
use super::stored::{PRIVATE, STATE, StateFile, list_stacks, open_state};
use super::tampering::is_foreign_person;
use crate::host::mounts::find_mount_in;
use crate::host::root::Root;

const FILE_MAX: u64 = STACK_BYTES_MAX as u64;
/// Bytes that one change may save: two revisions, and as much again for files that have grown on the node.
const CONTENTS_MAX: usize = 3 * STACK_BYTES_MAX;
const LOCK_WAIT: Duration = Duration::from_secs(5);
const MOUNTINFO: &str = "/proc/self/mountinfo";

/// `files.json`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct FileRecord {
    schema_version: Version<2>,
    pub(super) deployed: BTreeMap<StackPath, DeployedFile>,
    /// The mode with which each directory was last deployed.
    #[serde(default)]
    directories: BTreeMap<StackPath, u32>,
    change: Option<FileChange>,
    /// The directory of an adopted project.
    pub(super) adopted: Option<String>,
}

impl StateFile for FileRecord {
    const NAME: &'static str = "files.json";
    /// Room for an open change of the most files with the longest paths.
    const BYTES_MAX: usize = 80 << 20;
    const LOSS: &'static str = "will replace no file that differs";

    /// Version 0.4 did not record which files an adopted directory had before.
    fn migrate(record: &mut Value) {
        let is_adopted = record.get("adopted").is_some_and(Value::is_string);
        for pointer in ["/deployed", "/change/wanted"] {
            let files =
                record.pointer_mut(pointer).and_then(Value::as_object_mut).into_iter().flat_map(|all| all.values_mut());
            files
                .filter_map(Value::as_object_mut)
                .for_each(|file| drop(file.insert("isForeign".to_owned(), is_adopted.into())));
        }
    }
}

impl FileRecord {
    pub(super) const fn has_open_change(&self) -> bool {
        self.change.is_some()
    }
}

/// What the daemon reads of `files.json`. It has too little memory for an open change of the largest stack.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeployedFiles {
    schema_version: Version<2>,
    pub(super) deployed: BTreeMap<StackPath, DeployedFile>,
    #[serde(skip_serializing)]
    pub(super) change: Option<serde::de::IgnoredAny>,
    pub(super) adopted: Option<String>,
}

impl StateFile for DeployedFiles {
    const NAME: &'static str = FileRecord::NAME;
    const BYTES_MAX: usize = FileRecord::BYTES_MAX;

    fn migrate(record: &mut Value) {
        FileRecord::migrate(record);
    }
}

/// How a plan treats what the node has.
#[derive(Clone, Copy, Debug, Default)]
pub struct FileChoice<'a> {
    /// Whether files are replaced although no deploy wrote their contents.
    pub overwrite: bool,
    /// The current revision's rules, if the plan is for one that the node has had. What they or earlier rules have
    /// ignored is then data, and stays as it is.
    pub restoring: Option<&'a IgnoreRules>,
    /// The paths that containers mount.
    pub mounts: &'a [PathBuf],
}

/// Returns whether a stack other than `name` has adopted this directory.
pub(super) fn is_adopted_by_another(root: &Root, name: &StackName, path: &str) -> bool {
    let adopted_by = |other: &StackName| FileRecord::read(&open_state(root, other).ok()?).ok()??.adopted;
    list_stacks(root).iter().filter(|other| *other != name).filter_map(adopted_by).any(|taken| taken == path)
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct FileChange {
    /// What counts as deployed once the change is committed.
    wanted: BTreeMap<StackPath, DeployedFile>,
    #[serde(default)]
    directories: BTreeMap<StackPath, u32>,
    /// The removals come first.
    steps: Vec<FileStep>,
    /// The directories that are created or get another mode, each with the mode that it had.
    #[serde(default)]
    directory_steps: BTreeMap<StackPath, Option<u32>>,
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
    /// The uid and gid; absent for root's.
    owner: Option<(u32, u32)>,
}

impl FileState {
    fn of(bytes: &[u8], metadata: &Metadata) -> Self {
        Self { sha256: Digest::of(bytes), mode: metadata.mode() & 0o777, owner: Some((metadata.uid(), metadata.gid())) }
    }
}

/// A change that has no conflict. Nothing of it is on disk yet.
pub struct FilePlan {
    change: FileChange,
    contents: BTreeMap<Digest, Bytes>,
    /// The size of `contents`.
    saved_bytes: usize,
    /// The files whose contents no deploy wrote.
    overwritten: BTreeSet<StackPath>,
}

impl FilePlan {
    /// Returns the files that it writes or removes, and the directories that it creates or changes.
    pub fn changed_paths(&self) -> impl Iterator<Item = &StackPath> {
        self.change.steps.iter().map(|step| &step.path).chain(self.change.directory_steps.keys())
    }

    fn add_step(
        &mut self,
        path: &StackPath,
        before: Option<SavedFile>,
        after: Option<SavedFile>,
    ) -> Result<(), Failure> {
        let [before, after] = [before, after].map(|file| {
            let (state, bytes) = file?;
            let size = bytes.len();
            self.saved_bytes += self.contents.insert(state.sha256, bytes).map_or(size, |_| 0);
            Some(state)
        });
        self.change.steps.push(FileStep { path: path.clone(), before, after });
        if self.saved_bytes > CONTENTS_MAX {
            let why = format!("the files to overwrite have grown too large to save for a rollback; move {path} away");
            return Err(Failure::new(why));
        }
        Ok(())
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
    /// Whether this run has saved a file in `overwritten`.
    has_saved_files: AtomicBool,
    is_saving: bool,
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
        let record = FileRecord::read(&state)?.unwrap_or_default();
        let directory = Self {
            tree: open_tree(&stacks, &name, record.adopted.as_deref())?,
            contents: state.create_subdir(&FileName::new("contents")?, rules)?,
            has_saved_files: false.into(),
            is_saving: true,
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
        self.record.deployed.values().any(DeployedFile::is_in_revision)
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

    /// Likewise, if the state has nothing but what [`Self::open`] made.
    pub(super) fn forget_if_unused(&self) {
        let is_from_opening = |name: &FileName| matches!(name.as_str(), "lock" | "contents");
        if self.state.list(usize::MAX).is_ok_and(|all| all.names.iter().all(is_from_opening)) {
            let _ = self.forget();
        }
    }

    /// From now on, the stack's records change only in memory.
    pub(super) const fn stop_saving(&mut self) {
        self.is_saving = false;
    }

    pub(super) const fn is_saving(&self) -> bool {
        self.is_saving
    }

    /// Returns a deployed file's owner and mode, if someone on the node has chosen them.
    pub(super) fn find_permissions_set_on_node(&self, path: &StackPath) -> Result<Option<Metadata>, Failure> {
        let TreeEntry::File(_, found) = self.tree.read(path.as_str(), FILE_MAX)? else { return Ok(None) };
        let has_our_owner = found.uid() == 0 || self.path().metadata().is_ok_and(|top| top.uid() == found.uid());
        let has_signed_mode = self.record.deployed.get(path).is_some_and(|it| it.mode == Some(found.mode() & 0o777));
        // In an adopted directory, we have made files private ourselves.
        Ok((!has_our_owner || !(self.is_adopted() || has_signed_mode)).then_some(*found))
    }

    /// Returns whether the open change is to the very files that are deployed.
    pub(super) fn is_redeploying(&self) -> bool {
        let FileRecord { deployed, change: Some(change), .. } = &self.record else { return false };
        let [old, new] =
            [deployed, &change.wanted].map(|all| Vec::from_iter(all.iter().filter(|(_, it)| it.is_in_revision())));
        let is_same = old.iter().zip(&new).all(|((path, old), (other, new))| path == other && old.is_signed_like(new));
        old.len() == new.len() && is_same && change.directory_steps.is_empty()
    }

    /// Returns where this run has saved files that it replaced, if it has.
    pub(super) fn saved_files_path(&self) -> Option<PathBuf> {
        self.has_saved_files.load(Ordering::Relaxed).then(|| self.state.path().join("overwritten"))
    }

    /// Returns the directory for the stack's other state, which no container has mounted.
    pub(super) const fn state_dir(&self) -> &PrivateDir {
        &self.state
    }

    /// Returns whether a change has begun, and was neither committed nor rolled back.
    #[must_use]
    pub const fn has_open_change(&self) -> bool {
        self.record.has_open_change()
    }

    /// Compares a revision with the directory, and changes nothing.
    pub fn plan(&self, files: &StackFiles, choice: FileChoice<'_>) -> Result<FilePlan, FilePlanError> {
        let mut plan = FilePlan {
            change: FileChange::default(),
            contents: BTreeMap::new(),
            saved_bytes: 0,
            overwritten: BTreeSet::new(),
        };
        // Removals come first, because they can make room for a file.
        let (removed, mut conflicts) = (self.plan_removals(files, &mut plan)?, Vec::new());
        for (path, file) in files.iter() {
            // A revision without modes neither sets one, nor makes the next one set it.
            let last = self.record.deployed.get(path);
            let mut wanted = DeployedFile::new(file, last.is_some_and(|last| last.is_foreign));
            if files.options.lacks_modes {
                wanted.mode = last.and_then(|last| last.mode);
            }
            let is_data = |rules: &IgnoreRules| {
                rules.is_ignored(path.as_str(), false)
                    || last.is_some_and(|last| last.state == DeployedFileState::Ignored)
            };
            if choice.restoring.is_some_and(is_data) {
                let data = last.copied().unwrap_or(DeployedFile { is_foreign: true, ..wanted });
                plan.change.wanted.insert(path.clone(), DeployedFile { state: DeployedFileState::Ignored, ..data });
            } else {
                conflicts.extend(self.plan_file((path, file), wanted, choice, &removed, &mut plan)?);
            }
        }
        let is_data = |path: &StackPath| choice.restoring.is_some_and(|rules| rules.is_ignored(path.as_str(), true));
        plan.change.directories = files.directories().clone().into_iter().filter(|(path, _)| !is_data(path)).collect();
        for (path, mode) in &plan.change.directories {
            let found = self.tree.inspect_directory(path.as_str())?;
            let is_changed = match (found, self.record.directories.get(path)) {
                (None, _) => true,
                (Some((found, _)), _) if found & DIRECTORY_MODE_BITS == *mode => false,
                // A service may have set the mode, and may depend on it.
                (Some(_), Some(deployed)) => deployed != mode,
                // Docker has made it for a mount.
                (Some(found), None) => found == (0o755, true),
            };
            plan.change.directory_steps.extend(is_changed.then(|| (path.clone(), found.map(|(mode, _)| mode))));
        }
        if conflicts.is_empty() { Ok(plan) } else { Err(FilePlanError::Conflicts(conflicts)) }
    }

    /// Decides about the deployed files that the revision lacks, and returns those that go.
    fn plan_removals(&self, files: &StackFiles, plan: &mut FilePlan) -> Result<BTreeSet<&str>, Failure> {
        let rules =
            IgnoreRules::of_revision(files).map_err(|_| Failure::new("the revision has an invalid .luciaignore"))?;
        let mut removed = BTreeSet::new();
        for (path, deployed) in self.record.deployed.iter().filter(|(path, _)| !files.contains_key(*path)) {
            let state = if deployed.state == DeployedFileState::Ignored || rules.is_ignored(path.as_str(), false) {
                DeployedFileState::Ignored
            } else {
                let (on_disk, found) = self.inspect(path, &BTreeSet::new())?;
                if is_deleted(deployed, on_disk) {
                    removed.insert(path.as_str());
                    plan.add_step(path, found, None)?;
                    continue;
                } else if found.is_none() {
                    continue;
                }
                DeployedFileState::Dropped
            };
            plan.change.wanted.insert(path.clone(), DeployedFile { state, ..*deployed });
        }
        Ok(removed)
    }

    fn plan_file(
        &self,
        (path, file): (&StackPath, &StackFile),
        mut wanted: DeployedFile,
        choice: FileChoice<'_>,
        removed: &BTreeSet<&str>,
        plan: &mut FilePlan,
    ) -> Result<Option<(StackPath, Conflict)>, Failure> {
        let (deployed, (on_disk, found)) = (self.record.deployed.get(path), self.inspect(path, removed)?);
        wanted.is_foreign |= deployed.is_none() && on_disk != OnDisk::Nothing;
        plan.change.wanted.insert(path.clone(), wanted);
        let action = match decide(deployed.map(|it| it.sha256), on_disk, wanted.sha256, choice.overwrite) {
            Ok(action) => action,
            Err(conflict) => return Ok(Some((path.clone(), conflict))),
        };
        let before = found.as_ref().map(|(state, _)| *state);
        let (state, bytes) = match &found {
            // Its contents are the node's own, and so is its mode.
            Some((state, bytes)) if action == FileAction::Leave && state.sha256 != wanted.sha256 => {
                (*state, bytes.clone())
            }
            None if action == FileAction::Leave => return Ok(None),
            _ => {
                let mode = choose_mode(deployed, before.map(|before| before.mode), &wanted, file.mode);
                (
                    FileState { sha256: wanted.sha256, mode, owner: before.and_then(|before| before.owner) },
                    file.bytes.clone(),
                )
            }
        };
        let after = (self.hide_from_users(path, file, choice.mounts, state), bytes);
        plan.overwritten.extend((action == FileAction::Overwrite && found.is_some()).then(|| path.clone()));
        if before != Some(after.0) {
            // A rollback does not bring a link back.
            plan.add_step(path, found.or_else(|| (on_disk == OnDisk::Link).then(|| after.clone())), Some(after))?;
        }
        Ok(None)
    }

    /// Other users may be able to enter an adopted directory. Of a file that no container mounts, only Compose needs its copy.
    fn hide_from_users(&self, path: &StackPath, file: &StackFile, mounts: &[PathBuf], state: FileState) -> FileState {
        if !self.is_adopted() {
            return state;
        }
        let whole = self.path().join(path.as_str());
        let is_mounted = mounts.iter().any(|source| whole.starts_with(source) && source.parent().is_some());
        let mask = match (file.is_secret, is_mounted) {
            (true, _) => 0o700,
            (false, false) => 0o770,
            (false, true) => 0o777,
        };
        let owner = state.owner.filter(|(uid, _)| is_mounted || !is_foreign_person(*uid));
        FileState { mode: state.mode & mask, owner, ..state }
    }

    fn inspect(&self, path: &StackPath, removed: &BTreeSet<&str>) -> Result<(OnDisk, Option<SavedFile>), Failure> {
        Ok(match self.tree.read(path.as_str(), FILE_MAX)? {
            TreeEntry::File(bytes, metadata) => {
                let state = FileState::of(&bytes, &metadata);
                (OnDisk::File(state.sha256), Some((state, wiped_on_drop(bytes))))
            }
            TreeEntry::Link => (OnDisk::Link, None),
            entry if is_vacant(&entry, removed) => (OnDisk::Nothing, None),
            _ => (OnDisk::Obstacle, None),
        })
    }

    /// Saves all that is needed to apply the plan or to undo it. No file of the stack changes yet.
    pub fn begin(&mut self, plan: FilePlan) -> Result<(), Failure> {
        if self.has_open_change() {
            return Err(Failure::new("the last change of the stack's files is still open"));
        }
        let is_adoption = self.is_adopted() && self.record.deployed.is_empty();
        for FileStep { path, before, .. } in &plan.change.steps {
            let Some(bytes) = before.and_then(|before| plan.contents.get(&before.sha256)) else { continue };
            // An adoption has no revision to roll back to. If it is repeated, the first copy stays.
            let originals =
                is_adoption.then(|| Ok::<_, Failure>(FileTree::create(&self.state, &FileName::new("originals")?)?));
            match originals.transpose()? {
                Some(originals) if matches!(originals.read(path.as_str(), 0)?, TreeEntry::Missing) => {
                    originals.replace(path.as_str(), bytes, PRIVATE, None)?;
                }
                _ if plan.overwritten.contains(path) => self.save_overwritten(path, bytes)?,
                _ => {}
            }
        }
        let named = plan.contents.iter().map(|(sha256, bytes)| Ok((content_name(sha256)?, bytes)));
        let saved = self.contents.replace_all(&named.collect::<Result<Vec<_>, Failure>>()?, PRIVATE);
        // Running services need the space more.
        saved.inspect_err(|_| drop(self.remove_contents()))?;
        self.save(FileRecord { change: Some(plan.change), ..self.record.clone() })
    }

    /// Keeps a file that no deploy wrote, until the stack's data is deleted.
    fn save_overwritten(&self, path: &StackPath, bytes: &[u8]) -> Result<(), Failure> {
        let saved = FileTree::create(&self.state, &FileName::new("overwritten")?)?;
        let id = Digest::of(path.as_str().as_bytes()).next_in_chain(bytes);
        saved.replace(&format!("{:.12}/{path}", id.to_string()), bytes, PRIVATE, None)?;
        self.has_saved_files.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Writes and removes the files of the open change. After a crash, call it again or [`Self::abort`].
    pub fn apply(&self) -> Result<(), Failure> {
        let Some(change) = &self.record.change else { return Ok(()) };
        let (writes, removals): (Vec<_>, Vec<_>) = change.steps.iter().partition(|step| step.after.is_some());
        removals.into_iter().try_for_each(|step| self.apply_step(step))?;
        for (path, mode) in change.directories.iter().filter(|(path, _)| change.directory_steps.contains_key(*path)) {
            self.tree.set_directory(path.as_str(), *mode)?;
        }
        writes.into_iter().try_for_each(|step| self.apply_step(step))
    }

    fn apply_step(&self, FileStep { path, before, after }: &FileStep) -> Result<(), Failure> {
        self.tree.remove_pending(path.as_str())?;
        let (on_disk, _) = self.inspect(path, &BTreeSet::new())?;
        let is_saved = has_contents(on_disk, *before) || has_contents(on_disk, *after);
        match after {
            None if is_saved => Ok(self.tree.remove(path.as_str())?),
            None => Ok(()),
            Some(after) if is_saved || matches!(on_disk, OnDisk::Nothing | OnDisk::Link) => self.write(path, after),
            Some(_) => Err(Failure::new(format!("{path} was changed on the node during the deploy; deploy again"))),
        }
    }

    /// Makes the open change final, and forgets the files that it replaced.
    pub fn commit(&mut self) -> Result<(), Failure> {
        let Some(change) = &self.record.change else { return Ok(()) };
        // A directory stays on the node when its revision goes, unless a file takes its place.
        let is_file = |path: &str| change.wanted.get(path).is_some_and(DeployedFile::is_in_revision);
        let mut directories = self.record.directories.clone();
        directories.retain(|path, _| !path.parents().chain([path.as_str()]).any(is_file));
        directories.extend(change.directories.clone());
        self.finish(change.wanted.clone(), directories)
    }

    /// Undoes a change that no service has used. It leaves alone what anyone else has written since the plan.
    pub fn abort(&mut self) -> Result<(), Failure> {
        self.undo(false).map(drop)
    }

    /// Undoes a change whose services have failed, even in a replaced file that they have changed since, which is saved. A
    /// file that the change added stays if they have changed it. Returns the files that could not be restored, and why.
    pub fn roll_back(&mut self) -> Result<Vec<Failure>, Failure> {
        self.undo(true)
    }

    fn undo(&mut self, was_used: bool) -> Result<Vec<Failure>, Failure> {
        let Some(change) = &self.record.change else { return Ok(Vec::new()) };
        let (mut deployed, mut failures) = (self.record.deployed.clone(), Vec::new());
        // A crash may have left the start of a directory where a file comes back.
        change.directory_steps.keys().for_each(|path| drop(self.tree.remove_pending(path.as_str())));
        for step in change.steps.iter().rev() {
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
                deployed.extend(change.wanted.get(&step.path).map(|wanted| (step.path.clone(), *wanted)));
            }
        }
        // Nothing deletes a directory, except a file that takes its place.
        let files: BTreeSet<&str> = change.steps.iter().map(|step| step.path.as_str()).collect();
        let was_replaced = |path: &StackPath| path.parents().chain([path.as_str()]).any(|it| files.contains(it));
        let replaced =
            self.record.directories.iter().filter(|(path, _)| was_replaced(path)).map(|(path, mode)| (path, *mode));
        for (path, mode) in
            replaced.chain(change.directory_steps.iter().filter_map(|(path, mode)| Some((path, (*mode)?))))
        {
            self.tree.set_directory(path.as_str(), mode)?;
        }
        let created = change.directories.iter().filter(|(path, _)| change.directory_steps.get(*path) == Some(&None));
        let directories =
            self.record.directories.iter().chain(created).map(|(path, mode)| (path.clone(), *mode)).collect();
        self.finish(deployed, directories).map(|()| failures)
    }

    /// Returns false if the step's file stays.
    fn undo_step(&self, FileStep { path, before, after }: &FileStep, was_used: bool) -> Result<bool, Failure> {
        self.tree.remove_pending(path.as_str())?;
        let (on_disk, found) = self.inspect(path, &BTreeSet::new())?;
        let is_as_applied = if after.is_some() { has_contents(on_disk, *after) } else { on_disk == OnDisk::Nothing };
        match before {
            Some(before) if found.as_ref().is_some_and(|(state, _)| state == before) => {}
            Some(before) if is_as_applied => self.write(path, before)?,
            Some(_) if was_used && on_disk == OnDisk::Obstacle => {
                return Err(Failure::new(Conflict::Blocked.to_string()));
            }
            Some(before) if was_used => {
                found
                    .filter(|(state, _)| state.sha256 != before.sha256)
                    .map_or(Ok(()), |(_, bytes)| self.save_overwritten(path, &bytes))?;
                self.write(path, before)?;
            }
            None if is_as_applied => self.tree.remove(path.as_str())?,
            None if was_used && on_disk != OnDisk::Nothing => return Ok(false),
            Some(_) | None => {}
        }
        Ok(true)
    }

    fn write(&self, path: &StackPath, state: &FileState) -> Result<(), Failure> {
        let name = content_name(&state.sha256)?;
        let bytes = self.contents.read(&name, FILE_MAX, FileRules::private())?.into_bytes().map(Zeroizing::new);
        let Some(bytes) = bytes.filter(|bytes| Digest::of(bytes) == state.sha256) else {
            return Err(Failure::new(format!("the saved copy of {path} is damaged; check the node's disk (dmesg)")));
        };
        Ok(self.tree.replace(path.as_str(), &bytes, state.mode, state.owner)?)
    }

    fn finish(
        &mut self,
        deployed: BTreeMap<StackPath, DeployedFile>,
        directories: BTreeMap<StackPath, u32>,
    ) -> Result<(), Failure> {
        self.save(FileRecord { deployed, directories, change: None, ..self.record.clone() })?;
        self.remove_contents()
    }

    fn save(&mut self, record: FileRecord) -> Result<(), Failure> {
        if self.is_saving {
            record.write(&self.state)?;
        }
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

type SavedFile = (FileState, Bytes);

fn has_contents(on_disk: OnDisk, state: Option<FileState>) -> bool {
    matches!((on_disk, state), (OnDisk::File(found), Some(state)) if found == state.sha256)
}

/// Returns whether a file can take this place once the `removed` files are gone.
fn is_vacant(entry: &TreeEntry, removed: &BTreeSet<&str>) -> bool {
    match entry {
        TreeEntry::Missing => true,
        // Docker creates an empty directory in place of a mounted file that is missing.
        TreeEntry::Directory(leaves) => leaves.iter().all(|leaf| removed.contains(leaf.as_str())),
        TreeEntry::Below(parent) => removed.contains(parent.as_str()),
        TreeEntry::File(..) | TreeEntry::Link | TreeEntry::Other => false,
    }
}

fn open_tree(stacks: &PrivateDir, name: &FileName, adopted: Option<&str>) -> Result<FileTree, Failure> {
    let Some(path) = adopted else { return Ok(FileTree::create(stacks, name)?) };
    if !Path::new(path).exists() {
        return Err(Failure::new(format!("the stack's adopted directory is gone; on the node, run: mkdir -p {path}")));
    }
    Ok(FileTree::open(path)?)
}

fn content_name(sha256: &Digest) -> Result<FileName, Failure> {
    Ok(FileName::new(&sha256.to_string())?)
}

#[cfg(test)]
mod tests;
