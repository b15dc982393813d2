//! The newly installed system, or the agent's own releases. Every write is relative to an open directory and follows no symlinks.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Component, Path, PathBuf};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirError, DirRules, FileContents, FileName, FileRules, Owner, PrivateDir, crash_point};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat, renameat};
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, linkat, symlinkat, unlinkat};
use thiserror::Error;

/// The target's directories must be ours and not writable by others.
const DIR: DirRules = DirRules { mode: 0o755, owner: Owner::Us, group: None };
/// Rules for files that are read or replaced on the target.
const FILE: FileRules = FileRules { mode: 0o755, owner: Owner::Us };
/// Maximum size of a file that is written or replaced; the largest is the agent itself.
pub const TARGET_FILE_MAX: u64 = 64 * 1024 * 1024;
const INVALID_PATH: &str = "invalid path in the target; this is a bug, please report it";
const EXISTING_FILE_UNUSABLE: &str = "cannot use an existing file in the target";

/// Why `--root` cannot be the target.
#[derive(Debug, Error)]
pub enum TargetError {
    /// `--root` is not the root of an installed system.
    #[error("invalid --root {0}: it must be the absolute path of an existing directory other than /, without . or ..")]
    Root(PathBuf),
    /// A directory on the target cannot be used.
    #[error("cannot use the target")]
    Dir(#[source] DirError),
}

/// The target's open root directory.
#[derive(Debug)]
pub struct InstallTarget(PrivateDir);

impl InstallTarget {
    /// Opens the target.
    ///
    /// # Errors
    /// [`TargetError::Root`] for an unsuitable path, [`TargetError::Dir`] for a symlink or another user's directory.
    pub fn open(path: &Path) -> Result<Self, TargetError> {
        let refused = || TargetError::Root(path.to_owned());
        let plain = path.components().all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
        if !path.is_absolute() || !plain {
            return Err(refused());
        }
        // Another path to `/` is still `/`.
        let facts = |path: &Path| {
            std::fs::symlink_metadata(path).map(|facts| {
                use std::os::unix::fs::MetadataExt as _;
                (facts.dev(), facts.ino(), facts.is_dir())
            })
        };
        match (facts(path), facts(Path::new("/"))) {
            (Ok(target), Ok(own)) if target.2 && target != own => {}
            _ => return Err(refused()),
        }
        PrivateDir::open(path, DIR).map(Self).map_err(TargetError::Dir)
    }

    /// Opens a directory on the target, creating any missing components.
    ///
    /// # Errors
    /// [`Failure`]: a link anywhere on the way is one.
    pub fn ensure_dir(&self, path: &str) -> Result<PrivateDir, Failure> {
        self.ensure_dir_with_rules(path, DIR)
    }

    /// Like [`InstallTarget::ensure_dir`], but the last component has mode 0700.
    ///
    /// # Errors
    /// As [`InstallTarget::ensure_dir`].
    pub fn ensure_private_dir(&self, path: &str) -> Result<PrivateDir, Failure> {
        self.ensure_dir_with_rules(path, DirRules::private())
    }

    fn ensure_dir_with_rules(&self, path: &str, leaf_rules: DirRules) -> Result<PrivateDir, Failure> {
        let mut parts = path.split('/').peekable();
        let mut at: Option<PrivateDir> = None;
        let mut ours = false;
        while let Some(part) = parts.next() {
            ours = ours || part == "lucia";
            let name = FileName::new(part).or_failed(INVALID_PATH)?;
            let rules = if parts.peek().is_some() { DIR } else { leaf_rules };
            let here = at.as_ref().unwrap_or(&self.0);
            let next = match here.subdir(&name, rules) {
                Err(DirError::Missing { .. }) => here.create_subdir(&name, rules),
                // Set up our own directories correctly even if an earlier run died between creating one and opening it.
                Ok(_) if ours => here.create_subdir(&name, rules),
                found => found,
            };
            at = Some(next.or_failed("cannot use a directory in the target")?);
        }
        at.ok_or_else(|| Failure::new("the target has no such directory"))
    }

    /// Reads a file, if it exists.
    ///
    /// # Errors
    /// [`Failure`]: a link is one.
    pub fn read(&self, dir: &str, name: &str) -> Result<Option<Vec<u8>>, Failure> {
        let name = FileName::new(name).or_failed(INVALID_PATH)?;
        self.ensure_dir(dir)?
            .read(&name, TARGET_FILE_MAX, FILE)
            .map(FileContents::into_bytes)
            .or_failed(EXISTING_FILE_UNUSABLE)
    }

    /// Writes a file, replacing only a regular file.
    ///
    /// # Errors
    /// [`Failure`] if a symlink or anything else exists at that path.
    pub fn write_file(&self, dir: &str, name: &str, bytes: &[u8], mode: u32) -> Result<(), Failure> {
        let name = FileName::new(name).or_failed(INVALID_PATH)?;
        let dir = self.ensure_dir(dir)?;
        dir.read(&name, TARGET_FILE_MAX, FILE).or_failed(EXISTING_FILE_UNUSABLE)?;
        dir.replace(&name, bytes, mode).or_failed("cannot write a file in the target")
    }

    /// Creates a symlink, replacing only another symlink.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn write_symlink(&self, dir: &str, name: &str, link_target: &str) -> Result<(), Failure> {
        self.replace_symlink(dir, name, link_target.as_ref(), |dir, pending| symlinkat(link_target, dir, pending))
    }

    /// Makes `name` another name of the symlink `original`. Unlike a new symlink, that needs no free block.
    ///
    /// # Errors
    /// [`Failure`].
    pub fn copy_symlink(&self, dir: &str, original: &str, name: &str) -> Result<(), Failure> {
        let link_target = std::fs::read_link(self.ensure_dir(dir)?.path().join(original))?;
        self.replace_symlink(dir, name, link_target.as_os_str(), |dir, pending| {
            linkat(dir, original, dir, pending, AtFlags::empty())
        })
    }

    fn replace_symlink(
        &self,
        dir: &str,
        name: &str,
        link_target: &OsStr,
        create: impl FnOnce(&File, &str) -> Result<(), Errno>,
    ) -> Result<(), Failure> {
        let dir = self.ensure_dir(dir)?;
        let path = dir.path().join(name);
        let cannot = |doing| format!("cannot {doing} {}", path.display());
        let fd = self.open_without_symlinks(dir.path()).or_failed(cannot("open the directory containing"))?;
        match readlinkat(&fd, name) {
            Ok(found) if found == link_target => return fd.sync_all().or_failed(cannot("sync")),
            Ok(_) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno).or_failed(cannot("replace the non-link")),
        }
        let pending = format!(".{name}.pending");
        match unlinkat(&fd, pending.as_str(), UnlinkatFlags::NoRemoveDir) {
            Ok(()) | Err(Errno::ENOENT) => {}
            Err(errno) => return Err(errno).or_failed(cannot("remove the temporary link for")),
        }
        create(&fd, &pending).or_failed(cannot("create"))?;
        crash_point!("agent/link-made", &path)?;
        renameat(&fd, pending.as_str(), &fd, name).or_failed(cannot("rename"))?;
        crash_point!("agent/link-renamed", &path)?;
        fd.sync_all().or_failed(cannot("sync"))
    }

    /// Reopens the directory as a plain descriptor, one component at a time from the root, following no symlinks.
    fn open_without_symlinks(&self, path: &Path) -> Result<File, Errno> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let root = self.0.path();
        let mut at = File::from(nix::fcntl::open(root, flags, Mode::empty())?);
        for part in path.strip_prefix(root).map_err(|_| Errno::EINVAL)?.components() {
            at = File::from(openat(&at, part.as_os_str(), flags, Mode::empty())?);
        }
        Ok(at)
    }
}
