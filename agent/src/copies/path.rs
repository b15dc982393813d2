//! Finds a path one name at a time, by descriptors. A link is followed only if no user but root could have placed it.

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use lucia_daemon::failure::Failure;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, readlinkat};
use nix::sys::stat::Mode;
use nix::unistd::geteuid;

use crate::host::root::Root;

/// As in Linux.
const LINKS_MAX: usize = 40;

/// A name in an open directory.
pub(super) struct Location {
    pub(super) dir: File,
    pub(super) name: OsString,
    /// What has that name, as a descriptor that can be neither read nor written. It is never a link.
    pub(super) existing: Option<(File, Metadata)>,
}

/// Returns a path to exactly this open file, whatever has become of its name.
pub(super) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file)).into()
}

fn is_only_ours(dir: &Metadata) -> bool {
    dir.uid() == geteuid().as_raw() && dir.mode() & 0o022 == 0
}

fn names_last_first(path: &Path) -> impl Iterator<Item = OsString> {
    path.iter().rev().filter(|name| *name != ".").map(OsString::from)
}

/// Resolves an absolute path, of which only the last name may be missing.
pub(super) fn locate(root: &Root, path: &str) -> Result<Location, Failure> {
    let (top, mut dirs) = (File::open(root.path())?, Vec::new());
    let (mut names, mut links, mut is_trusted) = (Vec::from_iter(names_last_first(Path::new(path))), 0, true);
    while let Some(name) = names.pop() {
        if name == "/" || name == ".." {
            dirs.truncate(if name == "/" { 0 } else { dirs.len().saturating_sub(1) });
            continue;
        }
        let dir: &File = dirs.last().unwrap_or(&top);
        // Another user could also have moved one of root's directories here, with the links in it.
        is_trusted &= is_only_ours(&dir.metadata()?);
        let found =
            match openat(dir, name.as_os_str(), OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty()) {
                Err(Errno::ENOENT) if names.is_empty() => {
                    return Ok(Location { dir: File::open(path_of(dir))?, name, existing: None });
                }
                found => File::from(found.map_err(std::io::Error::from)?),
            };
        let metadata = found.metadata()?;
        if metadata.is_symlink() {
            links += 1;
            if !may_follow(is_trusted, &metadata) || links > LINKS_MAX {
                let why =
                    "is a link that loops, or that another user could have placed; give the path that it leads to";
                return Err(Failure::new(format!("{} {why}", name.display())));
            }
            names.extend(names_last_first(Path::new(&readlinkat(&found, "")?)));
        } else if names.is_empty() {
            return Ok(Location { dir: File::open(path_of(dir))?, name, existing: Some((found, metadata)) });
        } else {
            dirs.push(found);
        }
    }
    Err(Failure::new("it is a link to a directory above it; give that directory's own path"))
}

fn may_follow(is_way_trusted: bool, link: &Metadata) -> bool {
    is_way_trusted && link.uid() == geteuid().as_raw()
}
