//! Whether the disk under the agent's state takes writes.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::libc;
use nix::sys::statvfs::{FsFlags, statvfs};

/// Why a write fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// No blocks or inodes are left.
    Full,
    /// The file system is mounted read-only.
    ReadOnly,
    /// The device reports errors.
    Io,
}

impl DiskFault {
    /// Writes one block to an unnamed file in `dir`, which leaves nothing behind. Other errors are no fault of the disk.
    #[must_use]
    pub fn probe(dir: &Path) -> Option<Self> {
        let file = OpenOptions::new().write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(dir);
        let written = file.and_then(|mut file| file.write_all(&[1; 4096]).and_then(|()| file.sync_all()));
        Self::from_errno(written.err()?.raw_os_error()?, MountMode::of(dir))
    }

    const fn from_errno(errno: i32, mount: MountMode) -> Option<Self> {
        match (errno, mount) {
            (libc::ENOSPC | libc::EDQUOT, _) => Some(Self::Full),
            (libc::EROFS, MountMode::ReadOnly) => Some(Self::ReadOnly),
            // After an error, ext4 in newer kernels refuses writes and leaves the mount marked as writable.
            // EUCLEAN and EBADMSG are how file systems report damaged metadata.
            (libc::EROFS, MountMode::Writable) | (libc::EIO | libc::EUCLEAN | libc::EBADMSG, _) => Some(Self::Io),
            _ => None,
        }
    }

    /// Returns what is wrong with the disk, to follow its name, and the fix.
    #[must_use]
    pub const fn description_and_hint(self) -> (&'static str, &'static str) {
        match self {
            Self::Full => {
                ("is full", "free some space or inodes there (`df -h`, `df -i`); the agent recovers by itself")
            }
            Self::ReadOnly => (
                "is read-only",
                "look for I/O errors in `journalctl -k`, after which the kernel stops writing. Repair the disk, then reboot",
            ),
            Self::Io => ("has I/O errors", "see `journalctl -k`. Repair or replace the disk, then reboot"),
        }
    }
}

/// What the flags of a directory's mount claim.
#[derive(Clone, Copy, Debug)]
enum MountMode {
    Writable,
    ReadOnly,
    /// A caller in a sandbox has a read-only view of a healthy disk.
    ReadOnlyForCaller,
}

impl MountMode {
    fn of(dir: &Path) -> Self {
        let is_read_only = |dir: &Path| statvfs(dir).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_RDONLY));
        let as_init_sees_it = Path::new("/proc/1/root").join(dir.strip_prefix("/").unwrap_or(dir));
        match (is_read_only(dir), is_read_only(&as_init_sees_it)) {
            (false, _) => Self::Writable,
            (true, true) => Self::ReadOnly,
            (true, false) => Self::ReadOnlyForCaller,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_write_is_blamed_on_its_cause() {
        for (errno, mount, expected) in [
            (libc::ENOSPC, MountMode::Writable, Some(DiskFault::Full)),
            (libc::EROFS, MountMode::ReadOnly, Some(DiskFault::ReadOnly)),
            (libc::EROFS, MountMode::Writable, Some(DiskFault::Io)),
            (libc::EROFS, MountMode::ReadOnlyForCaller, None),
            (libc::EUCLEAN, MountMode::Writable, Some(DiskFault::Io)),
            (libc::EACCES, MountMode::Writable, None),
        ] {
            assert_eq!(DiskFault::from_errno(errno, mount), expected, "{errno} on {mount:?}");
        }
    }
}
