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
        match written.err()?.raw_os_error()? {
            libc::ENOSPC | libc::EDQUOT => Some(Self::Full),
            // A caller in a sandbox has a read-only view of a healthy disk.
            libc::EROFS => is_read_only_for_init(dir).then_some(Self::ReadOnly),
            libc::EIO => Some(Self::Io),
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

fn is_read_only_for_init(dir: &Path) -> bool {
    let as_init_sees_it = Path::new("/proc/1/root").join(dir.strip_prefix("/").unwrap_or(dir));
    statvfs(&as_init_sees_it).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_RDONLY))
}
