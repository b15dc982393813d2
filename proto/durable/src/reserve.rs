//! Room that is set aside, so that a file can be replaced on a full disk.
//!
//! Each such file has a hidden spare, whose inode and blocks are allocated in advance. The new contents are written into the
//! spare, which then changes places with the file. Nothing is freed first, so no other process can take the room, and the old
//! file is the next spare. A file system that copies on write may still need free space.
//!
//! Files that come and go share a *pool* of spares instead. A file that is written into one is padded with spaces, so that it
//! frees no block, and its room returns to the pool when it is replaced or removed.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;

use nix::errno::Errno;
use nix::fcntl::{OFlag, RenameFlags, posix_fallocate, renameat, renameat2};
use nix::sys::stat::{Mode, fchmod};

use crate::crash_point::run_step;
use crate::replace::write_error;
use crate::{FileName, PrivateDir, WriteError};

/// How many entries are examined for spares that are no longer wanted.
const ENTRIES_MAX: usize = 16 * 1024;

impl PrivateDir {
    /// Sets this many bytes aside for each of these files, and releases the room of all others. It writes nothing if that is
    /// already so.
    ///
    /// # Errors
    /// The first failure, usually a full disk. The other files still get their room if they can.
    pub fn set_reserve(&self, files: &[(FileName, u64)]) -> io::Result<()> {
        let _one = self.lock_writer();
        self.check_writes_allowed()?;
        let mut unwanted = std::collections::BTreeSet::new();
        self.for_each_entry(ENTRIES_MAX, |entry| {
            unwanted.extend(entry.filter(|entry| FileName::is_spare_name(entry)).map(str::to_owned));
        })
        .map_err(io::Error::other)?;
        for (name, _) in files {
            unwanted.remove(&name.spare_name());
        }
        let released = unwanted.iter().map(|entry| self.unlink_if_exists(entry).map(drop));
        let results: Vec<_> = released.chain(files.iter().map(|(name, bytes)| self.grow_spare(name, *bytes))).collect();
        results.into_iter().collect()
    }

    /// Like [`PrivateDir::replace`], but on a full disk it uses the room from [`PrivateDir::set_reserve`]. A reader that keeps
    /// the old file open across two such writes may see parts of both.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`].
    pub fn replace_using_reserve(&self, name: &FileName, bytes: &[u8], mode: u32) -> Result<(), WriteError> {
        let full = match self.replace(name, bytes, mode) {
            Err(full @ WriteError::Full { .. }) => full,
            done => return done,
        };
        let _one = self.lock_writer();
        let Ok((mut spare, room)) = self.open_spare(name, OFlag::empty()) else { return Err(full) };
        let path = self.entry_path(name);
        run_step("reserve/write", &path, || {
            spare.write_all(bytes)?;
            spare.set_len(bytes.len() as u64)?;
            Ok(fchmod(&spare, Mode::from_bits_truncate(mode))?)
        })
        .map_err(|stop| write_error("write", &path, stop))?;
        run_step("reserve/sync", &path, || spare.sync_all()).map_err(|stop| write_error("sync", &path, stop))?;
        run_step("reserve/swap", &path, || self.swap(&name.spare_name(), name))
            .map_err(|stop| write_error("rename", &path, stop))?;
        // The room that this write did not need is free now, unless another process was faster.
        let _ = self.grow_spare(name, room);
        self.sync_directory("reserve/dir-sync", &path)
    }

    /// Writes a text file into a spare of `pool`, padded with spaces. Call it after [`PrivateDir::replace`] or, with
    /// `is_new`, [`PrivateDir::create_new`] has found the disk full. Processes can share a pool, which
    /// [`PrivateDir::set_reserve`] fills.
    ///
    /// # Errors
    /// As those two; [`WriteError::Full`] if no spare is large enough.
    pub fn write_into_pool(
        &self,
        name: &FileName,
        bytes: &[u8],
        is_new: bool,
        pool: &[FileName],
    ) -> Result<(), WriteError> {
        let _one = self.lock_writer();
        let (path, pending) = (self.entry_path(name), name.pending_name());
        self.check_lease(&path)?;
        let staged = run_step("pool/write", &path, || {
            // Only one process can win the rename.
            let claim =
                |slot: &&FileName| renameat(self.fd(), slot.spare_name().as_str(), self.fd(), pending.as_str()).is_ok();
            pool.iter()
                .filter(|slot| self.reserved_bytes(slot) >= bytes.len() as u64)
                .find(claim)
                .ok_or(Errno::ENOSPC)?;
            let mut file = self.open_file(&pending, OFlag::O_RDWR, Mode::empty())?;
            let padding = file.metadata()?.len().saturating_sub(bytes.len() as u64);
            io::copy(&mut bytes.chain(io::repeat(b' ').take(padding)), &mut file)?;
            file.sync_all()
        })
        .and_then(|()| {
            run_step("pool/swap", &path, || {
                if is_new { self.rename_pending_no_replace(name) } else { self.swap(&pending, name) }
            })
        });
        let _ = self.return_to_pool(&pending, pool);
        staged.map_err(|stop| write_error("write", &path, stop))?;
        self.sync_directory("pool/dir-sync", &path)
    }

    /// Replaces a file that has room which `pool` lacks, and returns whether it did. Call it before any other write of
    /// such a file, which would free that room for whatever is filling the disk.
    ///
    /// # Errors
    /// As [`PrivateDir::replace`].
    pub fn rewrite_if_pooled(&self, name: &FileName, bytes: &[u8], pool: &[FileName]) -> Result<bool, WriteError> {
        let (own, needed) = (self.unshared_bytes(name.as_str()), bytes.len() as u64);
        let mut rooms = pool.iter().map(|slot| self.reserved_bytes(slot));
        if own < needed || rooms.clone().all(|room| room >= own) || rooms.all(|room| room < needed) {
            return Ok(false);
        }
        match self.write_into_pool(name, bytes, false, pool) {
            Err(WriteError::Full { .. }) => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Returns to `pool` the spare that a crash has left in the middle of a write of this file.
    pub fn recover_into_pool(&self, name: &FileName, pool: &[FileName]) {
        if self.check_writes_allowed().is_ok() && self.unshared_bytes(&name.pending_name()) > 0 {
            let _ = self.return_to_pool(&name.pending_name(), pool);
        }
    }

    /// Removes a file without waiting for the disk, so a power cut may bring it back. If `pool` lacks room, it gets the file's.
    ///
    /// # Errors
    /// [`WriteError::Failed`] if it still exists.
    pub fn remove_into_pool(&self, name: &FileName, pool: &[FileName]) -> Result<(), WriteError> {
        let path = self.entry_path(name);
        self.check_lease(&path)?;
        run_step("leftover/unlink", &path, || self.return_to_pool(name.as_str(), pool))
            .map_err(|stop| write_error("remove", &path, stop))
    }

    /// Returns how much room is set aside under this name.
    #[must_use]
    pub fn reserved_bytes(&self, name: &FileName) -> u64 {
        self.unshared_bytes(&name.spare_name())
    }

    /// Returns the size of a regular file that has no second name, and otherwise 0.
    fn unshared_bytes(&self, entry: &str) -> u64 {
        let file = self.path().join(entry).symlink_metadata().ok();
        file.filter(|file| file.is_file() && file.nlink() == 1).map_or(0, |file| file.len())
    }

    fn return_to_pool(&self, entry: &str, pool: &[FileName]) -> io::Result<()> {
        let smallest = pool.iter().map(|slot| (self.reserved_bytes(slot), slot)).min_by_key(|(room, _)| *room);
        match smallest.filter(|(room, _)| *room < self.unshared_bytes(entry)) {
            Some((_, slot)) => Ok(renameat(self.fd(), entry, self.fd(), slot.spare_name().as_str())?),
            None => self.unlink_if_exists(entry).map(drop),
        }
    }

    fn swap(&self, spare: &str, name: &FileName) -> io::Result<()> {
        match renameat2(self.fd(), spare, self.fd(), name.as_str(), RenameFlags::RENAME_EXCHANGE) {
            // The file is new, or its file system cannot exchange names.
            Err(Errno::ENOENT | Errno::EINVAL) => Ok(renameat(self.fd(), spare, self.fd(), name.as_str())?),
            swapped => Ok(swapped?),
        }
    }

    fn grow_spare(&self, name: &FileName, bytes: u64) -> io::Result<()> {
        let (spare, room) = self.open_spare(name, OFlag::O_CREAT)?;
        if room < bytes {
            posix_fallocate(&spare, 0, bytes.try_into().map_err(io::Error::other)?)?;
        }
        Ok(())
    }

    /// Returns the spare and its size.
    fn open_spare(&self, name: &FileName, flags: OFlag) -> io::Result<(File, u64)> {
        let spare = self.open_file(&name.spare_name(), OFlag::O_RDWR | flags, Mode::S_IRUSR | Mode::S_IWUSR)?;
        let metadata = spare.metadata()?;
        if metadata.is_file() && metadata.nlink() == 1 {
            return Ok((spare, metadata.len()));
        }
        // Writing to it would change a file elsewhere, such as a backup made of hard links.
        self.unlink_if_exists(&name.spare_name())?;
        Err(Errno::EMLINK.into())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::DirRules;
    use crate::crash_point::{Armed, StepFate, decide_with};
    use crate::scratch::Scratch;

    /// Returns a directory with the file `a` and room for `a` and `b`.
    fn reserved() -> (Scratch, PrivateDir, [FileName; 2]) {
        let scratch = Scratch::new();
        let dir = PrivateDir::create(&scratch.path().join("dir"), DirRules::private()).unwrap();
        let names = ["a", "b"].map(|name| FileName::new(name).unwrap());
        dir.replace(&names[0], b"old", 0o600).unwrap();
        dir.set_reserve(&names.clone().map(|name| (name, 8192))).unwrap();
        (scratch, dir, names)
    }

    fn fill_disk(dir: &PrivateDir, crash_step: &'static str) -> Armed {
        decide_with(dir.path(), move |step, _| match step {
            "replace/create" => StepFate::Fail(nix::libc::ENOSPC),
            step if step == crash_step => StepFate::Die,
            _ => StepFate::Live,
        })
    }

    #[test]
    fn full_disk_takes_repeated_writes_without_new_inodes() {
        let (_scratch, dir, [a, b]) = reserved();
        let _full = fill_disk(&dir, "");
        let mut inodes = std::collections::BTreeSet::new();
        for text in ["a longer text", "short", "third", "fourth"] {
            dir.replace_using_reserve(&a, text.as_bytes(), 0o644).unwrap();
            let file = fs::metadata(dir.entry_path(&a)).unwrap();
            assert_eq!((fs::read_to_string(dir.entry_path(&a)).unwrap().as_str(), file.mode() & 0o777), (text, 0o644));
            inodes.insert(file.ino());
        }
        assert_eq!(inodes.len(), 2);
        dir.replace_using_reserve(&b, b"new", 0o600).unwrap();
        let other = dir.replace_using_reserve(&FileName::new("c").unwrap(), b"", 0o600);
        assert!(matches!(other, Err(WriteError::Full { .. })));
    }

    #[test]
    fn crash_in_the_reserve_leaves_old_or_new() {
        for (step, expected) in
            [("reserve/write", "old"), ("reserve/sync", "old"), ("reserve/swap", "old"), ("reserve/dir-sync", "new")]
        {
            let (_scratch, dir, [a, _]) = reserved();
            let plan = fill_disk(&dir, step);
            assert!(matches!(dir.replace_using_reserve(&a, b"new", 0o600), Err(WriteError::Crashed { .. })));
            assert_eq!(fs::read_to_string(dir.entry_path(&a)).unwrap(), expected, "{step}");
            drop(plan);
            let _full = fill_disk(&dir, "");
            dir.replace_using_reserve(&a, b"again", 0o600).unwrap();
        }
    }

    #[test]
    fn pool_loses_no_room_and_creates_only_once() {
        let (_scratch, dir, pool) = reserved();
        let job = FileName::new("job").unwrap();
        for _ in 0..3 {
            dir.write_into_pool(&job, b"started", true, &pool).unwrap();
            assert!(dir.write_into_pool(&job, b"twice", true, &pool).is_err());
            dir.write_into_pool(&job, b"end", false, &pool).unwrap();
            assert_eq!(fs::read_to_string(dir.entry_path(&job)).unwrap(), format!("{:8192}", "end"));
            dir.remove_into_pool(&job, &pool).unwrap();
            assert_eq!(pool.each_ref().map(|slot| dir.reserved_bytes(slot)), [8192; 2]);
        }
        assert!(matches!(dir.write_into_pool(&job, &[0; 8193], true, &pool), Err(WriteError::Full { .. })));
    }

    #[test]
    fn file_keeps_the_pools_room_until_the_pool_is_whole() {
        let (_scratch, dir, pool) = reserved();
        let file = FileName::new("orders").unwrap();
        dir.replace(&file, b"small", 0o600).unwrap();
        assert!(!dir.rewrite_if_pooled(&file, b"a", &pool).unwrap());
        dir.write_into_pool(&file, b"full", false, &pool).unwrap();
        for text in ["longer", "one", "two"] {
            if !dir.rewrite_if_pooled(&file, text.as_bytes(), &pool).unwrap() {
                dir.replace(&file, text.as_bytes(), 0o600).unwrap();
            }
            let written = fs::read_to_string(dir.entry_path(&file)).unwrap();
            let rooms = pool.iter().map(|slot| dir.reserved_bytes(slot)).chain([written.len() as u64]);
            assert_eq!((written.trim_end(), rooms.filter(|room| *room == 8192).count()), (text, 2));
        }
        dir.set_reserve(&pool.clone().map(|slot| (slot, 8192))).unwrap();
        assert!(!dir.rewrite_if_pooled(&file, b"a", &pool).unwrap());
    }

    #[test]
    fn crash_in_the_pool_leaves_old_or_new() {
        for (step, expected) in [("pool/write", "old"), ("pool/swap", "old"), ("pool/dir-sync", "new")] {
            let (_scratch, dir, pool) = reserved();
            let _plan = fill_disk(&dir, step);
            assert!(matches!(dir.write_into_pool(&pool[0], b"new", false, &pool), Err(WriteError::Crashed { .. })));
            assert_eq!(fs::read_to_string(dir.entry_path(&pool[0])).unwrap().trim_end(), expected, "{step}");
        }
    }

    #[test]
    fn spares_are_hidden_and_stay_until_released() {
        let (_scratch, dir, [a, _]) = reserved();
        assert_eq!((dir.remove_pending_files(9).unwrap(), dir.list(9).unwrap().ignored), (0, 0));
        let count = || fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(count(), 3);
        dir.set_reserve(&[(a, 1)]).unwrap();
        assert_eq!(count(), 2);
    }

    #[test]
    fn spare_with_a_second_name_is_not_written() {
        let (scratch, dir, [a, _]) = reserved();
        fs::hard_link(dir.path().join(a.spare_name()), scratch.path().join("backup")).unwrap();
        let _full = fill_disk(&dir, "");
        assert!(dir.replace_using_reserve(&a, b"new", 0o600).is_err());
        assert_eq!(fs::read(scratch.path().join("backup")).unwrap(), [0; 8192]);
    }
}
