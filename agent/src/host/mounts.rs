//! The mounts in proc_pid_mountinfo(5), and which of them can be measured without the risk of hanging.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Only these file systems are queried for their size: a network file system can hang, and an image is always full.
const LOCAL: [&str; 14] = [
    "ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "jfs", "reiserfs", "nilfs2", "vfat", "exfat",
    "ntfs3",
];
/// How the types start whose directories can hang a lookup that only passes through them.
const REMOTE: [&str; 6] = ["nfs", "cifs", "smb", "ceph", "9p", "fuse"];
/// The most mounts that one path is followed through.
const DEPTH_MAX: usize = 64;

/// One local file system. Its paths are escaped as in mountinfo.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LocalFileSystem<'a> {
    /// Its shortest mount point.
    pub(crate) name: &'a str,
    /// The mount points that really lead to it, shortest first.
    pub(crate) reachable_at: Vec<&'a str>,
    /// Whether the file system itself refuses writes. The flags of its mounts say nothing, since the agent's sandbox
    /// makes them all read-only.
    pub(crate) is_read_only: bool,
}

struct Mount<'a> {
    id: &'a str,
    parent: &'a str,
    block_device: &'a str,
    point: &'a str,
    kind: &'a str,
    /// The options of the file system, which all its mounts share.
    options: &'a str,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split(' ');
        let (id, parent, block_device, point) = (fields.next()?, fields.next()?, fields.next()?, fields.nth(1)?);
        let mut fields = fields.skip_while(|field| *field != "-");
        Some(Self { id, parent, block_device, point, kind: fields.nth(1)?, options: fields.nth(1).unwrap_or_default() })
    }

    /// Newer kernels have ext4 say `emergency_ro` after an error, and no longer `ro`.
    fn is_read_only(&self) -> bool {
        LOCAL.contains(&self.kind) && self.options.split(',').any(|option| matches!(option, "ro" | "emergency_ro"))
    }

    fn contains(&self, path: &str) -> bool {
        path.strip_prefix(self.point.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    fn is_remote(&self) -> bool {
        self.point != "/" && REMOTE.iter().any(|prefix| self.kind.starts_with(prefix))
    }
}

/// Returns a mount point at or below `directory`.
pub(crate) fn find_mount_in(mountinfo: &str, directory: &Path) -> Option<String> {
    let mut points = mountinfo.lines().filter_map(Mount::parse).map(|mount| mount.point.replace("\\040", " "));
    points.find(|point| Path::new(point).starts_with(directory))
}

/// Returns whether fstab(5) mounts this path read-only.
pub(crate) fn is_read_only_in_fstab(fstab: &str, point: &str) -> bool {
    fstab.lines().any(|line| match *line.split_whitespace().collect::<Vec<_>>() {
        [source, target, _, options, ..] if !source.starts_with('#') => {
            Path::new(target) == Path::new(point) && options.split(',').any(|option| option == "ro")
        }
        _ => false,
    })
}

/// Returns the root file system and each local one, once.
pub(crate) fn local_file_systems(mountinfo: &str) -> Vec<LocalFileSystem<'_>> {
    let mut mounts: Vec<_> = mountinfo.lines().filter_map(Mount::parse).collect();
    mounts.sort_by_key(|mount| mount.point.len());
    let ids: BTreeSet<_> = mounts.iter().map(|mount| mount.id).collect();
    let mut children: BTreeMap<Option<&str>, Vec<&Mount<'_>>> = BTreeMap::new();
    for mount in &mounts {
        let parent = Some(mount.parent).filter(|parent| *parent != mount.id && ids.contains(parent));
        children.entry(parent).or_default().push(mount);
    }
    // As in the kernel, a path enters the first mount that it meets, which covers any that are mounted further down.
    let resolve = |path: &str| {
        let enter = |parent| children.get(&parent)?.iter().copied().find(|child| child.contains(path));
        let mut passed = std::iter::successors(enter(None), |mount| enter(Some(mount.id))).take(DEPTH_MAX);
        passed.try_fold(None, |_, mount| (!mount.is_remote()).then_some(Some(mount.block_device))).flatten()
    };
    let mut found: BTreeMap<&str, LocalFileSystem<'_>> = BTreeMap::new();
    for mount in mounts.iter().filter(|mount| mount.point == "/" || LOCAL.contains(&mount.kind)) {
        let is_reachable = resolve(mount.point) == Some(mount.block_device);
        // What a booting machine has left below its root is not one of its disks.
        if is_reachable || mount.point != "/" {
            let new =
                || LocalFileSystem { name: mount.point, reachable_at: Vec::new(), is_read_only: mount.is_read_only() };
            found
                .entry(mount.block_device)
                .or_insert_with(new)
                .reachable_at
                .extend(is_reachable.then_some(mount.point));
        }
    }
    found.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disks_count_once_and_covered_ones_are_not_entered() {
        let mountinfo = [
            "1 1 0:1 / / rw - rootfs rootfs",
            "3 2 8:1 /usr/lib /usr/lib ro - ext4 /dev/sda1",
            "2 1 8:1 / / ro shared:1 - ext4 /dev/sda1",
            "4 2 8:2 / /srv/my\\040data ro - xfs /dev/sda2",
            "5 2 7:0 / /snap ro - squashfs /dev/loop0",
            "6 2 8:3 / /covered rw - ext4 /dev/sda3",
            "7 6 0:9 / /covered rw - nfs4 a:/b",
            "8 2 8:4 / /mnt/hidden rw - ext4 /dev/sda4",
            "9 2 0:8 / /mnt rw - tmpfs tmpfs",
            "10 7 8:5 / /covered/below rw - ext4 /dev/sda5",
            "11 2 8:6 / /mnt2 rw - ext4 /dev/sda6",
        ]
        .join("\n");
        let found: Vec<_> = local_file_systems(&mountinfo)
            .iter()
            .map(|one| format!("{}: {}", one.name, one.reachable_at.join(" ")))
            .collect();
        let spaced = "/srv/my\\040data: /srv/my\\040data";
        assert_eq!(found, ["/: / /usr/lib", spaced, "/covered: ", "/mnt/hidden: ", "/covered/below: ", "/mnt2: /mnt2"]);
    }
}
