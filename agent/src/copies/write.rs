//! Puts the files of a `copy-to` order in place. After any crash each is entirely old or entirely new.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::path::Path;

use lucia_daemon::copy_stream::CopyReader;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::crash_point::external_step;
use lucia_proto::orders::copies::{CopyEntry, CopyManifest};
use lucia_proto::orders::{CopyTo, FileMode, FileOwner};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, openat, renameat};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, geteuid, linkat, unlinkat};
use rustix::fs::{XattrFlags, fgetxattr, fremovexattr, fsetxattr};

use super::path::{Location, locate, path_of};
use crate::host::root::Root;
use crate::keys::passwd::{find_local_account, find_local_group};

/// Without its ACL, a file's group would get the rights of the ACL's mask.
const ACCESS_ATTRIBUTES: [&str; 2] = ["system.posix_acl_access", "security.selinux"];
const STICKY: u32 = 0o1000;

/// Writes the entries of one order.
pub struct CopyWriter<'a> {
    root: &'a Root,
    order: &'a CopyTo,
    uid: Option<u32>,
    gid: Option<u32>,
    /// Files and directories that it has created or replaced.
    pub changed: u64,
    /// Files whose former version it has saved.
    pub replaced: u64,
}

impl<'a> CopyWriter<'a> {
    /// Checks what can be known before the files arrive.
    ///
    /// # Errors
    /// If the owner does not exist here, or the path cannot take the copy.
    pub fn new(root: &'a Root, order: &'a CopyTo) -> Result<Self, Failure> {
        let [user, group] = order.owner.as_ref().map_or([None; 2], FileOwner::user_and_group);
        let resolve = |name: &str, what: &str, id: Option<u32>| {
            // To the kernel, -1 means "leave it unchanged".
            let id = id.or_else(|| name.parse().ok()).filter(|id| *id != u32::MAX);
            id.ok_or_else(|| {
                Failure::new(format!("this node has no local {what} named {name}; create it, or give its number"))
            })
        };
        let uid =
            user.map(|name| resolve(name, "user", find_local_account(root, name).map(|user| user.uid))).transpose()?;
        let gid = group.map(|name| resolve(name, "group", find_local_group(root, name))).transpose()?;
        let writer = Self { root, order, uid, gid, changed: 0, replaced: 0 };
        writer
            .locate_for(order.path.as_str(), order.files.is_some())
            .or_failed(format!("cannot write {}", order.path))?;
        Ok(writer)
    }

    fn locate_for(&self, path: &str, is_directory: bool) -> Result<Location, Failure> {
        let location = locate(self.root, path).or_failed("check its directory")?;
        let Some((_, found)) = &location.existing else { return Ok(location) };
        let dir = location.dir.metadata()?;
        let is_planted = dir.mode() & STICKY != 0 && ![geteuid().as_raw(), dir.uid()].contains(&found.uid());
        Err(Failure::new(match (is_directory, found.is_dir()) {
            (true, false) => "it is not a directory",
            (false, true) => "it is a directory; to copy into it, end the path with /",
            (false, false) if !found.is_file() => "it is not a regular file",
            // Its owner would get the contents.
            _ if is_planted && self.uid != Some(found.uid()) => {
                "another user has created it in a directory that is open to all; remove it, or name that user with --owner"
            }
            _ => return Ok(location),
        }))
    }

    /// Writes each entry in turn.
    ///
    /// # Errors
    /// At the first that cannot be written. Those before it stay.
    pub fn write_all(&mut self, manifest: &CopyManifest, stream: &mut CopyReader) -> Result<(), Failure> {
        for entry in manifest.entries.iter() {
            let path = entry.path_below(self.order.path.as_str());
            let written = self.locate_for(&path, entry.size.is_none()).and_then(|location| match entry.size {
                None => self.make_directory(&location, entry),
                Some(_) => self.replace_file(&path, &location, entry, stream),
            });
            written.or_failed(format!("cannot write {path}"))?;
        }
        Ok(())
    }

    fn step(&self, name: &'static str) -> io::Result<()> {
        external_step(name, self.root.path())
    }

    fn make_directory(
        &mut self,
        Location { dir, name, existing }: &Location,
        entry: &CopyEntry,
    ) -> Result<(), Failure> {
        if existing.is_some() {
            return Ok(());
        }
        // It gets its name last, so a crash cannot leave one with the wrong owner.
        let pending = clear_pending_name(dir, name);
        self.step("copy/make-directory")?;
        mkdirat(dir, &*pending, Mode::S_IRWXU)?;
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let new = File::from(openat(dir, &*pending, flags, Mode::empty())?);
        fchown(&new, self.uid, self.gid)?;
        new.set_permissions(Permissions::from_mode(entry.mode & !0o022))?;
        self.commit(&new, dir, &pending, name)
    }

    fn replace_file(
        &mut self,
        path: &str,
        location: &Location,
        entry: &CopyEntry,
        stream: &mut CopyReader,
    ) -> Result<(), Failure> {
        let Location { dir, name, existing } = location;
        let former = existing
            .as_ref()
            .map(|(found, metadata)| File::open(path_of(found)).map(|file| (file, metadata)))
            .transpose()?;
        let pending = clear_pending_name(dir, name);
        self.step("copy/create")?;
        let (mut new, is_named) = create_file(dir, &pending)?;
        let mut replace = || {
            let mut same =
                former.as_ref().filter(|(_, metadata)| Some(metadata.len()) == entry.size).map(|(file, _)| file);
            let mut former_part = Vec::new();
            stream.read_entry(entry, &mut |part| {
                former_part.resize(part.len(), 0);
                same = same.and_then(|mut file| {
                    (file.read_exact(&mut former_part).is_ok() && former_part == part).then_some(file)
                });
                self.step("copy/write")?;
                new.write_all(part)
            })?;
            self.set_access(&new, entry, former.as_ref().map(|(file, metadata)| (file, *metadata)))?;
            if let Some((file, metadata)) = &former {
                let access = |of: &Metadata| (of.mode(), of.uid(), of.gid());
                if same.is_some() && access(metadata) == access(&new.metadata()?) {
                    return Ok(());
                }
                self.save_former(path, file).or_failed("cannot save the former file")?;
                self.replaced += 1;
            }
            if !is_named {
                self.step("copy/link")?;
                link(&new, dir, &pending)?;
            }
            self.commit(&new, dir, &pending, name)
        };
        let result = replace();
        if self.step("copy/clear").is_ok() {
            clear_pending_name(dir, name);
        }
        result
    }

    fn set_access(&self, new: &File, entry: &CopyEntry, former: Option<(&File, &Metadata)>) -> Result<(), Failure> {
        let ids = former.map(|(_, metadata)| (metadata.uid(), metadata.gid()));
        let (uid, gid) = (self.uid.or_else(|| Some(ids?.0)), self.gid.or_else(|| Some(ids?.1)));
        fchown(new, uid, gid)?;
        let mut mode = entry.mode & !0o022;
        if let Some((file, metadata)) = former {
            // A setuid bit that its former owner has set must not pass to another.
            mode = metadata.mode() & if uid.zip(gid) == ids { 0o7777 } else { 0o777 };
            let mut value = vec![0; 64 * 1024];
            for name in ACCESS_ATTRIBUTES {
                match fgetxattr(file, name, value.as_mut_slice()) {
                    Ok(length) => fsetxattr(new, name, value.split_at(length).0, XattrFlags::empty())?,
                    // The directory's default may have given it one.
                    Err(_) => drop(fremovexattr(new, name)),
                }
            }
        }
        Ok(new.set_permissions(Permissions::from_mode(self.order.mode.as_ref().map_or(mode, FileMode::bits)))?)
    }

    fn commit(&mut self, new: &File, dir: &File, pending: &OsStr, name: &OsStr) -> Result<(), Failure> {
        self.step("copy/sync")?;
        new.sync_all()?;
        self.step("copy/rename")?;
        renameat(dir, pending, dir, name)?;
        self.changed += 1;
        self.step("copy/sync-directory")?;
        Ok(dir.sync_all()?)
    }

    /// Beside the file, a web server might serve it, or a service load it.
    fn save_former(&self, path: &str, former: &File) -> Result<(), Failure> {
        let (top, relative) = (self.root.former_files(), Path::new(path.trim_start_matches('/')));
        let saved = top.join(relative);
        let (parent, name) = saved.parent().zip(saved.file_name()).ok_or_else(|| Failure::new("it has no name"))?;
        self.step("copy/save")?;
        // A path may have been a file at one time, and a directory at another.
        let _ = fs::remove_dir_all(&saved);
        relative.ancestors().skip(1).for_each(|above| drop(fs::remove_file(top.join(above))));
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        let dir = File::open(parent)?;
        let pending = clear_pending_name(&dir, name);
        if link(former, &dir, &pending).is_err() {
            fs::copy(path_of(former), parent.join(&pending))?;
            let (copy, metadata) = (File::open(parent.join(&pending))?, former.metadata()?);
            fchown(&copy, Some(metadata.uid()), Some(metadata.gid()))?;
            copy.sync_all()?;
        }
        self.step("copy/rename-saved")?;
        renameat(&dir, &*pending, &dir, name)?;
        // A rename does nothing if both names are of one file.
        clear_pending_name(&dir, name);
        Ok(dir.sync_all()?)
    }
}

/// Returns the name that an entry has just before its own, and removes what a crash has left there.
fn clear_pending_name(dir: &File, name: &OsStr) -> OsString {
    let pending = OsString::from_iter([OsStr::new("."), name, OsStr::new(".lucia~")]);
    if unlinkat(dir, &*pending, UnlinkatFlags::NoRemoveDir) == Err(Errno::EISDIR) {
        let _ = unlinkat(dir, &*pending, UnlinkatFlags::RemoveDir);
    }
    pending
}

/// Creates a file without a name where the file system can, so that a crash leaves no part. Returns whether it has one.
fn create_file(dir: &File, pending: &OsStr) -> nix::Result<(File, bool)> {
    let create = |name: &OsStr, flags| {
        openat(dir, name, flags | OFlag::O_WRONLY | OFlag::O_CLOEXEC, Mode::S_IRUSR | Mode::S_IWUSR)
    };
    match create(OsStr::new("."), OFlag::O_TMPFILE) {
        Err(Errno::EOPNOTSUPP) => Ok((create(pending, OFlag::O_CREAT | OFlag::O_EXCL)?.into(), true)),
        created => Ok((created?.into(), false)),
    }
}

fn link(file: &File, dir: &File, name: &OsStr) -> nix::Result<()> {
    linkat(AT_FDCWD, path_of(file).as_os_str(), dir, name, AtFlags::AT_SYMLINK_FOLLOW)
}
