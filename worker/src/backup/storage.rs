//! What a directory is really stored on, below its partitions, volumes and arrays.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::program::Program;

/// Something that fails as a whole.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Storage {
    Memory,
    /// By its directory in sysfs.
    Disk(PathBuf),
    /// A file system without a block device, such as btrfs, a ZFS pool or a share, by its source.
    Named(String),
}

impl Storage {
    /// Returns what has the directory's files, as far as that is known.
    pub(super) fn under(dir: &Path) -> BTreeSet<Self> {
        let mut findmnt = Program::new("findmnt");
        findmnt.command.args(["--raw", "--noheadings", "--nofsroot", "--output=FSTYPE,SOURCE", "--target"]).arg(dir);
        // Of several mounts in one place, the last is in use.
        let mounts = findmnt.run().unwrap_or_default();
        let mount = mounts.lines().last().and_then(|line| line.split_once(' '));
        mount.map(|(kind, source)| Self::of_mount(kind, source, Path::new("/sys/class/block"))).unwrap_or_default()
    }

    fn of_mount(kind: &str, source: &str, by_name: &Path) -> BTreeSet<Self> {
        let volume = || by_name.join(Path::new(source).canonicalize().ok()?.file_name()?).canonicalize().ok();
        match kind {
            "tmpfs" | "ramfs" => [Self::Memory].into(),
            "zfs" => source.split('/').take(1).map(|pool| Self::Named(pool.to_owned())).collect(),
            _ => volume().map_or_else(|| [Self::Named(source.to_owned())].into(), |volume| Self::disks_of(&volume)),
        }
    }

    fn disks_of(volume: &Path) -> BTreeSet<Self> {
        let below = volume.join("slaves").read_dir().into_iter().flatten().flatten();
        let whole = volume.parent().filter(|_| volume.join("partition").exists()).map(Path::to_owned);
        let below = below.filter_map(|entry| entry.path().canonicalize().ok()).chain(whole);
        let disks: BTreeSet<_> = below.flat_map(|volume| Self::disks_of(&volume)).collect();
        if disks.is_empty() { [Self::Disk(volume.to_owned())].into() } else { disks }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn partitions_volumes_and_datasets_share_their_disk() {
        let scratch = crate::fixture::Scratch::new();
        let sys = scratch.path().canonicalize().unwrap();
        for dir in ["sda/sda1/partition", "sda/sda2/partition", "sdb/sdb1/partition", "dm-0/slaves"] {
            std::fs::create_dir_all(sys.join(dir)).unwrap();
        }
        for (volume, link) in [("sda/sda1", "sda1"), ("sdb/sdb1", "sdb1"), ("sda/sda2", "dm-0/slaves/sda2")] {
            symlink(sys.join(volume), sys.join(link)).unwrap();
        }
        let volume = |name| Storage::of_mount("ext4", sys.join(name).to_str().unwrap(), &sys);
        assert_eq!(volume("dm-0"), volume("sda1"));
        assert!(volume("sdb1").is_disjoint(&volume("sda1")));
        let zfs = |dataset| Storage::of_mount("zfs", dataset, &sys);
        assert_eq!((zfs("tank/root") == zfs("tank/home"), zfs("tank/root") == zfs("usb/lucia")), (true, false));
        assert!(Storage::under(Path::new("/dev/shm")).contains(&Storage::Memory));
    }
}
