//! `orders/files`: the files that orders name, each under its SHA-256. A file gets that name only once it is verified.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Mutex;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{FileName, FileRules, PrivateDir, StreamedFile};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::DRAFTS_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderFile;
use ring::digest::{Context, SHA256};

use super::layout::parse_file_name;
use crate::lock::lock;

/// All files and unfinished uploads, in bytes: about forty releases for two architectures.
pub(crate) const STORE_BYTES_MAX: u64 = 512 * 1024 * 1024;
/// Enough for a revision of a stack in every order.
const FILES_MAX: usize = DRAFTS_MAX;
/// Unfinished uploads.
pub(crate) const UPLOADS_MAX: usize = 4;
/// How long a new file stays although no order names it, so that its order can be drafted and read.
const FRESH_FOR: Duration = Duration::from_secs(3600);
/// How long an unfinished upload waits for its next chunk.
const UPLOAD_IDLE: Duration = Duration::from_secs(120);
const UNREADABLE: &str = "cannot read the store of files";

/// Why a chunk was not stored.
#[derive(Debug)]
pub(crate) enum UploadError {
    /// Too many uploads are unfinished.
    TooMany,
    /// Nothing can be evicted to make room.
    Full,
    /// The bytes do not have the announced size or hash.
    Mismatch,
    Disk(Failure),
}

impl From<Failure> for UploadError {
    fn from(failure: Failure) -> Self {
        Self::Disk(failure)
    }
}

struct PartialFile {
    pending: StreamedFile,
    hash: Context,
    received: u64,
    last_chunk_at: UnixTime,
}

#[derive(Default)]
struct Contents {
    /// With the time of each file's last upload.
    files: BTreeMap<OrderFile, UnixTime>,
    uploads: BTreeMap<OrderFile, PartialFile>,
}

impl Contents {
    fn all(&self) -> impl Iterator<Item = &OrderFile> {
        self.files.keys().chain(self.uploads.keys())
    }
}

/// The store of files by hash.
pub(crate) struct FileStore {
    dir: PrivateDir,
    bytes_max: u64,
    contents: Mutex<Contents>,
}

impl FileStore {
    /// Lists the files, and deletes unfinished uploads.
    pub(crate) fn open(dir: PrivateDir, bytes_max: u64) -> Result<Self, Failure> {
        dir.remove_pending_files(2 * FILES_MAX).or_failed(UNREADABLE)?;
        let mut contents = Contents::default();
        for name in dir.list(2 * FILES_MAX).or_failed(UNREADABLE)?.names {
            let Ok(sha256) = name.as_str().parse() else { continue };
            let Some(file) = dir.open_for_reading(&name, FileRules::private()).or_failed(UNREADABLE)? else { continue };
            let metadata = file.metadata().or_failed(UNREADABLE)?;
            let written_at = UnixTime::from_secs(metadata.mtime().try_into().unwrap_or_default());
            contents.files.insert(OrderFile { sha256, size: metadata.len() }, written_at);
        }
        Ok(Self { dir, bytes_max, contents: Mutex::new(contents) })
    }

    pub(crate) fn contains(&self, file: OrderFile) -> bool {
        lock(&self.contents).files.contains_key(&file)
    }

    /// Opens a file. It stays readable even if it is evicted meanwhile.
    pub(crate) fn open_file(&self, sha256: Digest) -> Result<Option<File>, Failure> {
        self.dir.open_for_reading(&file_name(sha256)?, FileRules::private()).or_failed(UNREADABLE)
    }

    /// Returns how much of a file is here. A stored file counts as fresh again; one that was damaged or deleted on disk
    /// is forgotten, so that an upload repairs it.
    pub(crate) fn received(&self, file: OrderFile, now: UnixTime) -> Result<u64, Failure> {
        let contents = lock(&self.contents);
        if let Some(upload) = contents.uploads.get(&file) {
            return Ok(upload.received);
        }
        let Some(stored) = contents.files.keys().copied().find(|stored| stored.sha256 == file.sha256) else {
            return Ok(0);
        };
        let content = self.open_file(stored.sha256)?;
        // Hash without the lock, because signing waits for it while holding the order book.
        drop(contents);
        let is_intact = content.is_some_and(|content| has_hash(content, stored).unwrap_or(false));
        let mut contents = lock(&self.contents);
        let Some(uploaded_at) = contents.files.get_mut(&stored).filter(|_| is_intact) else {
            return self.remove(&mut contents, stored).map(|()| 0);
        };
        *uploaded_at = now;
        Ok(if stored == file { file.size } else { 0 })
    }

    /// Starts an upload, unless it has started or the file is stored. Makes room by evicting the oldest files that are
    /// neither `needed` nor fresh.
    pub(crate) fn begin_upload(
        &self,
        file: OrderFile,
        needed: &BTreeSet<OrderFile>,
        now: UnixTime,
    ) -> Result<(), UploadError> {
        let mut contents = lock(&self.contents);
        if let Some(known) = contents.all().find(|known| known.sha256 == file.sha256) {
            return if *known == file { Ok(()) } else { Err(UploadError::Mismatch) };
        }
        if contents.uploads.len() >= UPLOADS_MAX {
            return Err(UploadError::TooMany);
        }
        for unused in self.choose_evictions(&contents, file, needed, now).ok_or(UploadError::Full)? {
            self.remove(&mut contents, unused)?;
        }
        let pending = self.dir.begin_streamed(&file_name(file.sha256)?, FileRules::private().mode);
        let pending = pending.map_err(Failure::from)?;
        contents
            .uploads
            .insert(file, PartialFile { pending, hash: Context::new(&SHA256), received: 0, last_chunk_at: now });
        Ok(())
    }

    fn choose_evictions(
        &self,
        contents: &Contents,
        new: OrderFile,
        needed: &BTreeSet<OrderFile>,
        now: UnixTime,
    ) -> Option<Vec<OrderFile>> {
        let mut unused: Vec<_> = contents.files.iter().map(|(file, at)| (*at, *file)).collect();
        unused.retain(|(at, file)| !needed.contains(file) && now.since(*at) >= FRESH_FOR);
        unused.sort();
        let (mut oldest_first, mut evicted) = (unused.into_iter(), Vec::new());
        let (count, mut bytes) = (contents.all().count(), contents.all().map(|file| file.size).sum::<u64>());
        while count - evicted.len() >= FILES_MAX || bytes + new.size > self.bytes_max {
            let (_, file) = oldest_first.next()?;
            bytes -= file.size;
            evicted.push(file);
        }
        Some(evicted)
    }

    /// Adds a chunk if it is the next one, and returns whether that completed the file. After an error the
    /// upload must start again.
    pub(crate) fn add_chunk(
        &self,
        file: OrderFile,
        offset: u64,
        bytes: &[u8],
        now: UnixTime,
    ) -> Result<bool, UploadError> {
        let mut contents = lock(&self.contents);
        let is_next = contents.uploads.get(&file).is_some_and(|upload| upload.received == offset);
        let Some(PartialFile { pending, mut hash, .. }) = is_next.then(|| contents.uploads.remove(&file)).flatten()
        else {
            return Ok(false);
        };
        let received = offset + bytes.len() as u64;
        hash.update(bytes);
        if received > file.size || (received == file.size && hash.clone().finish().as_ref() != file.sha256.as_bytes()) {
            self.dir.discard_streamed(pending);
            return Err(UploadError::Mismatch);
        }
        let pending = self.dir.extend_streamed(pending, bytes).map_err(Failure::from)?;
        if received < file.size {
            contents.uploads.insert(file, PartialFile { pending, hash, received, last_chunk_at: now });
            return Ok(false);
        }
        self.dir.finish_streamed(pending).map_err(Failure::from)?;
        contents.files.insert(file, now);
        Ok(true)
    }

    pub(crate) fn discard_idle_uploads(&self, now: UnixTime) {
        let uploads = &mut lock(&self.contents).uploads;
        for (file, upload) in std::mem::take(uploads) {
            if now.since(upload.last_chunk_at) < UPLOAD_IDLE {
                uploads.insert(file, upload);
            } else {
                self.dir.discard_streamed(upload.pending);
            }
        }
    }

    fn remove(&self, contents: &mut Contents, file: OrderFile) -> Result<(), Failure> {
        self.dir.remove_if_exists(&file_name(file.sha256)?)?;
        contents.files.remove(&file);
        Ok(())
    }
}

fn file_name(sha256: Digest) -> Result<FileName, Failure> {
    parse_file_name(&sha256.to_string())
}

fn has_hash(content: File, file: OrderFile) -> io::Result<bool> {
    let (mut content, mut hash, mut buffer) = (content.take(file.size + 1), Context::new(&SHA256), [0; 16 * 1024]);
    loop {
        match content.read(&mut buffer)? {
            0 => return Ok(hash.finish().as_ref() == file.sha256.as_bytes()),
            count => hash.update(buffer.get(..count).unwrap_or_default()),
        }
    }
}

#[cfg(test)]
mod tests;
