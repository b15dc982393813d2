//! A tree of files that others may change at any moment, such as a directory that containers have mounted.
//!
//! Every path is opened one name at a time, from the root's descriptor, and no link is followed. Owners and modes are
//! not checked, since they are not ours to choose.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag};
use nix::sys::stat::{Mode, SFlag, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};

use crate::crash_point::{StepError, run_step};
use crate::read::read_capped;
use crate::replace::write_error;
use crate::{BadName, DirError, FileName, PrivateDir, ReadError, WriteError};

/// The mode of new directories, which any user in a container can read.
const DIR_MODE: u32 = 0o755;
/// Bounds the walk through a directory that is in a file's way.
const WALK_MAX: usize = 4096;
/// Bounds that walk's depth, and so its stack and open descriptors.
const DEPTH_MAX: usize = 256;

/// A directory whose files are named by relative paths such as `conf/nginx.conf`.
#[derive(Debug)]
pub struct FileTree(PrivateDir);

/// What is at a path.
#[derive(Debug)]
pub enum TreeEntry {
    /// Nothing.
    Missing,
    /// A regular file, with its contents.
    File(Vec<u8>, Box<Metadata>),
    /// A directory, with the path from the tree's root of all below it that is no directory.
    Directory(Vec<String>),
    /// The path leads through this other path, which is no directory.
    Below(String),
    /// A symbolic link.
    Link,
    /// A special file, or a file or directory that is too large to read.
    Other,
}

/// Why a tree was not read or changed.
#[derive(Debug, thiserror::Error)]
pub enum TreeError {
    /// The path is not a plain relative one.
    #[error(transparent)]
    Name(#[from] BadName),
    /// A directory on the path cannot be opened.
    #[error(transparent)]
    Dir(#[from] DirError),
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The file cannot be written.
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl TreeError {
    /// Returns whether the disk is to blame, so that trying again later can help. Otherwise the tree's contents are.
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Write(WriteError::Full { .. } | WriteError::NotDurable { .. } | WriteError::Crashed { .. })
        )
    }
}

/// How far a path's directories exist.
struct Lookup {
    /// The innermost of them that exists.
    dir: PrivateDir,
    /// The names that remain, never empty; the last is the file's.
    rest: Vec<FileName>,
}

impl FileTree {
    /// Opens a directory inside `parent`, and creates it with mode 0755 if it is missing.
    ///
    /// # Errors
    /// [`TreeError::Dir`], [`TreeError::Write`].
    pub fn create(parent: &PrivateDir, name: &FileName) -> Result<Self, TreeError> {
        Ok(Self(if parent.exists(name)? { open_subdir(parent, name)? } else { make_subdir(parent, name)? }))
    }

    /// Opens an existing directory by its absolute path, in which no name may be a link.
    ///
    /// # Errors
    /// [`TreeError::Dir`], [`TreeError::Name`].
    pub fn open(path: &str) -> Result<Self, TreeError> {
        let root = PrivateDir::open_at(AT_FDCWD, Path::new("/"), Path::new("/"), |_| Ok(()))?;
        let mut names = path.strip_prefix('/').unwrap_or_default().split('/');
        names.try_fold(root, |dir, name| Ok(open_subdir(&dir, &FileName::in_tree(name)?)?)).map(Self)
    }

    /// Returns the directory's path. For messages and for other programs, never for access.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns what is at `path`. A file of more than `max_bytes` is [`TreeEntry::Other`].
    ///
    /// # Errors
    /// If the system cannot tell.
    pub fn read(&self, path: &str, max_bytes: u64) -> Result<TreeEntry, TreeError> {
        let Lookup { dir, rest } = self.look_up(path)?;
        let Some((name, below)) = rest.split_first() else { return Ok(TreeEntry::Other) };
        Ok(match file_type(&dir, name)? {
            None => TreeEntry::Missing,
            Some(_) if !below.is_empty() => {
                TreeEntry::Below(path.rsplitn(below.len() + 1, '/').last().unwrap_or_default().to_owned())
            }
            Some(SFlag::S_IFDIR) => {
                let (mut leaves, mut budget) = (Vec::new(), WALK_MAX);
                let is_complete = list_leaves(&open_subdir(&dir, name)?, path, &mut leaves, &mut budget)?;
                if is_complete { TreeEntry::Directory(leaves) } else { TreeEntry::Other }
            }
            Some(SFlag::S_IFREG) => read_file(&dir, name, max_bytes)?,
            Some(SFlag::S_IFLNK) => TreeEntry::Link,
            Some(_) => TreeEntry::Other,
        })
    }

    /// Opens `path` for reading, if it is a regular file.
    ///
    /// # Errors
    /// If the system cannot tell.
    pub fn open_file(&self, path: &str) -> Result<Option<File>, TreeError> {
        let Lookup { dir, rest } = self.look_up(path)?;
        match rest.as_slice() {
            [name] if file_type(&dir, name)? == Some(SFlag::S_IFREG) => {
                let opened = dir.open_file(name.as_str(), OFlag::O_RDONLY, Mode::empty());
                Ok(Some(opened.map_err(|source| ReadError::Failed { path: dir.entry_path(name), source })?))
            }
            _ => Ok(None),
        }
    }

    /// Atomically replaces a file, as [`PrivateDir::replace`] does, with this mode and this uid and gid, or ours. It
    /// creates missing directories, and removes a directory in the file's place that has no file in it.
    ///
    /// # Errors
    /// [`TreeError::Dir`] if the path leads through a link or a file; otherwise [`TreeError::Write`].
    pub fn replace(&self, path: &str, bytes: &[u8], mode: u32, owner: Option<(u32, u32)>) -> Result<(), TreeError> {
        let Lookup { mut dir, rest } = self.look_up(path)?;
        let Some((name, parents)) = rest.split_last() else { return Ok(()) };
        for parent in parents {
            dir = Self::create(&dir, parent)?.0;
        }
        if file_type(&dir, name)? == Some(SFlag::S_IFDIR) {
            remove_empty_dirs(&dir, name, DEPTH_MAX)?;
        }
        let set_owner =
            |file: &File| owner.map_or(Ok(()), |(uid, gid)| std::os::unix::fs::fchown(file, Some(uid), Some(gid)));
        Ok(dir.replace_prepared(name, bytes, mode & 0o777, set_owner)?)
    }

    /// Returns the mode of the directory at `path`, and whether it is empty. `None` if anything else is there, or nothing.
    ///
    /// # Errors
    /// If the system cannot tell.
    pub fn inspect_directory(&self, path: &str) -> Result<Option<(u32, bool)>, TreeError> {
        let Lookup { dir, rest } = self.look_up(path)?;
        let [name] = rest.as_slice() else { return Ok(None) };
        let Some(stat) = dir.stat(name).ok().filter(|_| matches!(file_type(&dir, name), Ok(Some(SFlag::S_IFDIR))))
        else {
            return Ok(None);
        };
        let is_empty = list_names(&open_subdir(&dir, name)?, 1)?.is_some_and(|names| names.is_empty());
        Ok(Some((permission_bits(stat.st_mode), is_empty)))
    }

    /// Gives a directory this mode, and creates it if it is missing. Does nothing if a file or a link is in the way.
    ///
    /// # Errors
    /// [`TreeError::Dir`], [`TreeError::Write`].
    pub fn set_directory(&self, path: &str, mode: u32) -> Result<(), TreeError> {
        let Lookup { mut dir, rest } = self.look_up(path)?;
        for name in &rest {
            if file_type(&dir, name)?.is_some_and(|found| found != SFlag::S_IFDIR) {
                return Ok(());
            }
            dir = Self::create(&dir, name)?.0;
        }
        dir.set_mode(mode)?;
        Ok(dir.sync_directory("dir/sync", dir.path())?)
    }

    /// Removes a file. Its directory stays, because others may rely on its owner or have it mounted.
    ///
    /// # Errors
    /// [`TreeError::Write`].
    pub fn remove(&self, path: &str) -> Result<(), TreeError> {
        let Lookup { dir, rest } = self.look_up(path)?;
        if let [name] = rest.as_slice() {
            dir.remove_if_exists(name)?;
        }
        Ok(())
    }

    /// Removes what a crash during [`Self::replace`] has left of `path`.
    ///
    /// # Errors
    /// [`TreeError::Write`].
    pub fn remove_pending(&self, path: &str) -> Result<(), TreeError> {
        let Lookup { dir, rest } = self.look_up(path)?;
        rest.first().map_or(Ok(()), |name| remove_pending_entry(&dir, name))
    }

    fn look_up(&self, path: &str) -> Result<Lookup, TreeError> {
        let mut rest = path.split('/').map(FileName::in_tree).collect::<Result<Vec<_>, _>>()?;
        let mut dir = PrivateDir::open_at(self.0.fd(), Path::new("."), self.path(), |_| Ok(()))?;
        while let [name, _, ..] = rest.as_slice()
            && file_type(&dir, name)? == Some(SFlag::S_IFDIR)
        {
            dir = open_subdir(&dir, name)?;
            rest.remove(0);
        }
        Ok(Lookup { dir, rest })
    }
}

fn file_type(dir: &PrivateDir, name: &FileName) -> Result<Option<SFlag>, TreeError> {
    match dir.stat(name) {
        Ok(stat) => Ok(Some(SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT)),
        Err(Errno::ENOENT) => Ok(None),
        Err(errno) => Err(ReadError::Failed { path: dir.entry_path(name), source: errno.into() }.into()),
    }
}

/// A mode has 16 bits on macOS.
fn permission_bits(mode: impl Into<u32>) -> u32 {
    mode.into() & 0o7777
}

fn open_subdir(parent: &PrivateDir, name: &FileName) -> Result<PrivateDir, DirError> {
    PrivateDir::open_at(parent.fd(), Path::new(name.as_str()), &parent.entry_path(name), |_| Ok(()))
}

/// The directory gets its name last, so a crash cannot leave one with the wrong mode.
fn make_subdir(parent: &PrivateDir, name: &FileName) -> Result<PrivateDir, TreeError> {
    let (path, pending) = (parent.entry_path(name), PathBuf::from(name.pending_name()));
    let failed = |stop| write_error("create", &path, stop);
    remove_pending_entry(parent, name)?;
    run_step("dir/make", &path, || Ok(mkdirat(parent.fd(), &pending, Mode::S_IRWXU)?)).map_err(failed)?;
    let dir = PrivateDir::open_at(parent.fd(), &pending, &path, |_| Ok(()))?;
    dir.set_mode(DIR_MODE)?;
    run_step("dir/sync", &path, || dir.fd().sync_all()).map_err(failed)?;
    run_step("dir/rename", &path, || parent.rename_pending_no_replace(name)).map_err(failed)?;
    parent.sync_directory("dir/parent-sync", &path)?;
    Ok(dir)
}

fn remove_pending_entry(dir: &PrivateDir, name: &FileName) -> Result<(), TreeError> {
    let pending = name.pending_name();
    let removed = dir.unlink_if_exists(&pending).map(drop).or_else(|error| match error.kind() {
        io::ErrorKind::IsADirectory => Ok(unlinkat(dir.fd(), pending.as_str(), UnlinkatFlags::RemoveDir)?),
        _ => Err(error),
    });
    Ok(removed.map_err(|error| write_error("clear", &dir.entry_path(name), StepError::Failed(error)))?)
}

fn read_file(dir: &PrivateDir, name: &FileName, max_bytes: u64) -> Result<TreeEntry, ReadError> {
    let path = dir.entry_path(name);
    let failed = |source| ReadError::Failed { path: path.clone(), source };
    let file = dir.open_file(name.as_str(), OFlag::O_RDONLY, Mode::empty()).map_err(failed)?;
    let metadata = file.metadata().map_err(failed)?;
    if !metadata.is_file() || metadata.size() > max_bytes {
        return Ok(TreeEntry::Other);
    }
    Ok(TreeEntry::File(read_capped(&file, max_bytes, &path)?, Box::new(metadata)))
}

/// Returns the names in a directory, or `None` if there are more than `max` or one is unusable.
fn list_names(dir: &PrivateDir, max: usize) -> Result<Option<Vec<FileName>>, DirError> {
    let mut names = Vec::new();
    let is_complete = dir.for_each_entry(max, |name| names.push(name.and_then(|name| FileName::in_tree(name).ok())))?;
    Ok(names.into_iter().collect::<Option<_>>().filter(|_| is_complete))
}

/// Adds all that is no directory to `leaves`, and returns whether the walk was complete.
fn list_leaves(dir: &PrivateDir, path: &str, leaves: &mut Vec<String>, budget: &mut usize) -> Result<bool, TreeError> {
    let names = list_names(dir, *budget)?.filter(|_| path.matches('/').count() < DEPTH_MAX);
    let Some(names) = names else { return Ok(false) };
    *budget -= names.len();
    for name in names {
        let path = format!("{path}/{name}");
        if file_type(dir, &name)? != Some(SFlag::S_IFDIR) {
            leaves.push(path);
        } else if !list_leaves(&open_subdir(dir, &name)?, &path, leaves, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Only ever removes directories, so it fails if there is a file below.
fn remove_empty_dirs(parent: &PrivateDir, name: &FileName, depth_left: usize) -> Result<(), TreeError> {
    let dir = open_subdir(parent, name)?;
    for child in list_names(&dir, WALK_MAX)?.filter(|_| depth_left > 0).unwrap_or_default() {
        if file_type(&dir, &child)? == Some(SFlag::S_IFDIR) {
            remove_empty_dirs(&dir, &child, depth_left - 1)?;
        }
    }
    run_step("dir/remove", dir.path(), || Ok(unlinkat(parent.fd(), name.as_str(), UnlinkatFlags::RemoveDir)?))
        .map_err(|stop| write_error("remove", dir.path(), stop).into())
}

#[cfg(test)]
mod tests;
