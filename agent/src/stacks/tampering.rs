//! Finds the ways in which a container or a local user could decide what Docker mounts.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Group, Uid, User};

const STICKY: u32 = 0o1000;

/// Returns the first source that is named inside `directory`, and that a link leads out of it. Docker follows links as root.
pub(super) fn find_escaping_source(sources: impl IntoIterator<Item = PathBuf>, directory: &Path) -> Option<PathBuf> {
    let top = directory.canonicalize().ok();
    let stays_inside = |source: &Path| {
        // Docker creates the rest.
        let existing = source.ancestors().find(|path| path.symlink_metadata().is_ok());
        let resolved = existing.and_then(|path| path.canonicalize().ok());
        resolved.zip(top.as_ref()).is_some_and(|(resolved, top)| resolved.starts_with(top))
    };
    sources.into_iter().find(|source| source.starts_with(directory) && !stays_inside(source))
}

/// Returns `directory`, or one above it, if a user who may not use Docker can change its entries.
pub(super) fn find_foreign_control(directory: &Path) -> Option<&Path> {
    let docker = Group::from_name("docker").ok().flatten();
    let is_trusted = |user: &User| {
        user.uid.is_root() || docker.as_ref().is_some_and(|it| it.gid == user.gid || it.mem.contains(&user.name))
    };
    let is_safe = |path: &Path, metadata: Metadata| {
        let owner = User::from_uid(Uid::from_raw(metadata.uid())).ok()?.filter(is_trusted)?;
        let has_trusted_group = || {
            let group = Group::from_gid(Gid::from_raw(metadata.gid())).ok().flatten();
            let is_trusted_name =
                |name: &String| User::from_name(name).ok().flatten().is_some_and(|it| is_trusted(&it));
            group.is_some_and(|group| {
                [owner.name.as_str(), "root", "docker"].contains(&group.name.as_str())
                    && group.mem.iter().all(is_trusted_name)
            })
        };
        let is_writable = metadata.mode() & 0o002 != 0 || (metadata.mode() & 0o020 != 0 && !has_trusted_group());
        // Others cannot replace an entry of a sticky directory, but they can add one.
        Some(!is_writable || (metadata.mode() & STICKY != 0 && path != directory))
    };
    directory.ancestors().find(|path| path.metadata().ok().and_then(|metadata| is_safe(path, metadata)) != Some(true))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn only_links_that_leave_the_directory_are_found() {
        let scratch = Scratch::new();
        let top = scratch.root().join("shop");
        fs::create_dir_all(top.join("data")).unwrap();
        for (link, target) in
            [("inner", "data"), ("up", ".."), ("data/up", "../up"), ("dangling", "none"), ("loop", "loop")]
        {
            symlink(target, top.join(link)).unwrap();
        }
        let escapes = |path| find_escaping_source([top.join(path)], &top).is_some();
        assert_eq!(["", "data", "new/below", "inner/new", "/etc"].map(escapes), [false; 5]);
        assert_eq!(["up", "up/new/below", "inner/up", "dangling/new", "loop"].map(escapes), [true; 5]);
    }

    #[test]
    fn directory_that_anyone_can_write_is_foreign() {
        let scratch = Scratch::new();
        let top = scratch.root().join("shop");
        fs::create_dir_all(&top).unwrap();
        for mode in [0o757, 0o1777] {
            fs::set_permissions(&top, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(find_foreign_control(&top), Some(top.as_path()));
        }
    }
}
