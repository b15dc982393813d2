//! The encrypted streams of copies, one file each. They are outside the database, so they delay no commit and swell no
//! backup. Nothing is synced: the reader verifies what it gets.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{COPIES_PER_SENDER_MAX, COPIES_STORED_MAX, COPY_PIECE_MAX};
use lucia_proto::base::time::UnixTime;
use nix::sys::statvfs::statvfs;

use crate::lock::lock;

const COPIES_MAX: usize = 8192;
/// Space that copies leave to the database.
const DISK_RESERVE: u64 = 256 << 20;
/// Uploads of many pieces at once, which share the memory for bodies with all other calls.
const LARGE_UPLOADS_MAX: usize = 8;
/// An upload counts as running for this long after a piece.
const RUNNING_FOR: Duration = Duration::from_secs(20);
/// How long an unfinished upload waits for its next piece.
const UPLOAD_IDLE: Duration = Duration::from_secs(3600);
/// How long a delivered copy stays, in case its last piece was lost.
const DELIVERED_FOR: Duration = Duration::from_secs(30);

/// Names a stream. The waves of a rollout have one body, and so share theirs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CopyKey {
    /// The hash of its order's body.
    pub(crate) body: Digest,
    /// The id of an owner or a node.
    pub(crate) sender: String,
}

struct StoredCopy {
    size: u64,
    received: u64,
    used_at: UnixTime,
    is_delivered: bool,
}

/// Why a piece was not stored.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// It does not fit the size that was given first.
    Mismatch,
    /// Too many uploads are running.
    Busy,
    /// The store, the sender's share of it, or the disk has no room.
    Full,
    Disk(io::Error),
}

impl From<io::Error> for CopyError {
    fn from(error: io::Error) -> Self {
        Self::Disk(error)
    }
}

pub(crate) struct CopyStore {
    directory: PathBuf,
    copies: Mutex<BTreeMap<CopyKey, StoredCopy>>,
}

impl CopyStore {
    /// Lists what an earlier run has left, so that its transfers go on.
    pub(crate) fn open(directory: PathBuf, now: UnixTime) -> Self {
        let parse = |entry: fs::DirEntry| {
            let name = entry.file_name().into_string().ok()?;
            let [body, sender, size] = name.split('.').collect::<Vec<_>>()[..] else { return None };
            let (size, file) = (size.parse().ok()?, entry.metadata().ok()?);
            let copy =
                StoredCopy { size, received: file.len(), used_at: now, is_delivered: file.permissions().readonly() };
            Some((CopyKey { body: body.parse().ok()?, sender: sender.to_owned() }, copy))
        };
        let copies = fs::read_dir(&directory).into_iter().flatten().flatten().filter_map(parse).collect();
        Self { directory, copies: Mutex::new(copies) }
    }

    fn path(&self, key: &CopyKey, size: u64) -> PathBuf {
        self.directory.join(format!("{}.{}.{size}", key.body, key.sender))
    }

    /// Adds a piece if it is the next one. Returns how much is here, and whether this piece has completed it.
    pub(crate) fn add_piece(
        &self,
        key: &CopyKey,
        size: u64,
        offset: u64,
        bytes: &[u8],
        now: UnixTime,
    ) -> Result<(u64, bool), CopyError> {
        let mut copies = lock(&self.copies);
        let (known_size, received) = copies.get(key).map_or((size, 0), |copy| (copy.size, copy.received));
        let end = offset.saturating_add(bytes.len() as u64);
        if known_size != size || end > size {
            return Err(CopyError::Mismatch);
        }
        if offset != received || bytes.is_empty() {
            return Ok((received, false));
        }
        if !copies.contains_key(key) {
            self.make_room(&mut copies, key, size, now)?;
            copies.insert(key.clone(), StoredCopy { size, received: 0, used_at: now, is_delivered: false });
        }
        let file = File::options().write(true).create(true).truncate(false).open(self.path(key, size))?;
        // Signing waits for the lock while it holds the order book, and the disk may be slow.
        drop(copies);
        file.write_all_at(bytes, offset)?;
        let mut copies = lock(&self.copies);
        let Some(copy) = copies.get_mut(key) else { return Ok((0, false)) };
        let is_next = copy.received == offset;
        (copy.received, copy.used_at) = (if is_next { end } else { copy.received }, now);
        Ok((copy.received, is_next && end == size))
    }

    fn make_room(
        &self,
        copies: &mut BTreeMap<CopyKey, StoredCopy>,
        key: &CopyKey,
        size: u64,
        now: UnixTime,
    ) -> Result<(), CopyError> {
        let is_large = |size: u64| size > COPY_PIECE_MAX as u64;
        let is_running = |copy: &&StoredCopy| {
            is_large(copy.size) && copy.received < copy.size && now.since(copy.used_at) < RUNNING_FOR
        };
        if is_large(size) && copies.values().filter(is_running).count() >= LARGE_UPLOADS_MAX {
            return Err(CopyError::Busy);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        if !has_room(copies, key, size, self.free_bytes()?) {
            self.delete_unless(copies, |_, copy| !copy.is_delivered);
        }
        if has_room(copies, key, size, self.free_bytes()?) { Ok(()) } else { Err(CopyError::Full) }
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let disk = statvfs(&self.directory)?;
        Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
    }

    pub(crate) fn is_complete(&self, key: &CopyKey) -> bool {
        lock(&self.copies).get(key).is_some_and(|copy| copy.received == copy.size)
    }

    /// Opens a complete stream, which stays readable even if it is deleted meanwhile.
    pub(crate) fn open_copy(&self, key: &CopyKey) -> Option<(File, u64)> {
        let size = lock(&self.copies).get(key).filter(|copy| copy.received == copy.size)?.size;
        Some((File::open(self.path(key, size)).ok()?, size))
    }

    /// Notes that its reader has it, so that it is deleted soon.
    pub(crate) fn mark_delivered(&self, key: &CopyKey, now: UnixTime) {
        if let Some(copy) = lock(&self.copies).get_mut(key).filter(|copy| !copy.is_delivered) {
            (copy.is_delivered, copy.used_at) = (true, now);
            // The mode says so after a restart. Without it, the copy only stays until its order has expired.
            let _ = fs::set_permissions(self.path(key, copy.size), fs::Permissions::from_mode(0o400));
        }
    }

    /// Returns each stream, and whether it is complete.
    pub(crate) fn list(&self) -> Vec<(CopyKey, bool)> {
        lock(&self.copies).iter().map(|(key, copy)| (key.clone(), copy.received == copy.size)).collect()
    }

    /// Deletes these streams, and those that were delivered or abandoned.
    pub(crate) fn sweep(&self, unneeded: &[CopyKey], now: UnixTime) {
        self.delete_unless(&mut lock(&self.copies), |key, copy| {
            let idle = now.since(copy.used_at);
            let has_ended =
                (copy.is_delivered && idle >= DELIVERED_FOR) || (copy.received < copy.size && idle >= UPLOAD_IDLE);
            !has_ended && !unneeded.contains(key)
        });
    }

    fn delete_unless(&self, copies: &mut BTreeMap<CopyKey, StoredCopy>, stays: impl Fn(&CopyKey, &StoredCopy) -> bool) {
        let delete = |key: &CopyKey, size| match fs::remove_file(self.path(key, size)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!("cannot delete a copy in {}: {error}", self.directory.display());
                false
            }
            _ => true,
        };
        copies.retain(|key, copy| stays(key, copy) || !delete(key, copy.size));
    }
}

/// A stream counts with its whole size from its first piece, so that one that has begun can end.
fn has_room(copies: &BTreeMap<CopyKey, StoredCopy>, key: &CopyKey, size: u64, free_bytes: u64) -> bool {
    let own = copies.iter().filter(|(other, _)| other.sender == key.sender).map(|(_, copy)| copy.size);
    let promised: u64 = copies.values().map(|copy| copy.size.saturating_sub(copy.received)).sum();
    copies.len() < COPIES_MAX
        && own.sum::<u64>() + size <= COPIES_PER_SENDER_MAX
        && copies.values().map(|copy| copy.size).sum::<u64>() + size <= COPIES_STORED_MAX
        && promised + size + DISK_RESERVE <= free_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_sender_fills_the_store_or_the_disk() {
        const GIB: u64 = 1 << 30;
        let key = |sender: u8, number: u8| CopyKey { body: Digest::of(&[number]), sender: sender.to_string() };
        let begun = || StoredCopy { size: GIB, received: 1, used_at: UnixTime::EPOCH, is_delivered: false };
        let mut copies = BTreeMap::from_iter((0..3).map(|number| (key(1, number), begun())));
        assert_eq!([1, 2].map(|sender| has_room(&copies, &key(sender, 9), GIB, u64::MAX)), [false, true]);
        assert_eq!([4, 5].map(|free| has_room(&copies, &key(2, 9), GIB, free * GIB)), [false, true]);
        copies.extend((2..7).map(|sender| (key(sender, 0), begun())));
        assert!(!has_room(&copies, &key(9, 9), 1, u64::MAX));
    }
}
