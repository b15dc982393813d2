//! The files that orders name, each under its SHA-256. Their bytes are in the table `file_chunks`, and a file gets its
//! row in `files` only once they are verified.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_daemon::failure::{Cause, Failure};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{DRAFTS_MAX, ORDER_FILE_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderFile;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use super::audited::Store;
use super::database::Database;
use super::document::{Document, DocumentKind, StoreError};
use super::sql::{Table, Write};
use crate::lock::lock;

/// Bytes in each row of `file_chunks` but a file's last.
pub(crate) const FILE_CHUNK: usize = 32 * 1024;
const SHA256_LENGTH: usize = 64;
/// All files and unfinished uploads, in bytes.
pub(crate) const STORE_BYTES_MAX: u64 = 8 << 30;
/// The files that no order needs, in bytes: about forty releases for two architectures.
const UNUSED_BYTES_MAX: u64 = 512 << 20;
/// Enough for a revision of a stack in every order.
const FILES_MAX: usize = DRAFTS_MAX;
/// Unfinished uploads.
pub(crate) const UPLOADS_MAX: usize = 4;
/// How long a new file stays although no order names it, so that its order can be drafted and read.
const FRESH_FOR: Duration = Duration::from_secs(3600);
/// How long an unfinished upload waits for its next chunk.
const UPLOAD_IDLE: Duration = Duration::from_secs(120);

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct FileRow {
    schema_version: Version<1>,
    size: u64,
    uploaded_at: UnixTime,
}

impl Document for FileRow {
    type Key = Digest;
    const KIND: DocumentKind =
        DocumentKind::new(Table::Files, 1024, "the next order that names the file uploads it again");
    const ROWS_MAX: usize = 2 * FILES_MAX;

    fn check(&self, _: &Digest) -> Result<(), Cause> {
        if self.size <= ORDER_FILE_MAX { Ok(()) } else { Err("its size is too large".into()) }
    }
}

fn chunk_id(sha256: Digest, offset: u64) -> String {
    format!("{sha256}/{:06}", offset / FILE_CHUNK as u64)
}

/// Returns the writes for `bytes` of a file, which start at a multiple of [`FILE_CHUNK`].
pub(super) fn put_chunks(sha256: Digest, offset: u64, bytes: &[u8]) -> impl Iterator<Item = Write> {
    let chunks = (offset..).step_by(FILE_CHUNK).zip(bytes.chunks(FILE_CHUNK));
    chunks.map(move |(offset, chunk)| Write::Put(Table::FileChunks, chunk_id(sha256, offset), chunk.to_vec()))
}

/// Returns the write that makes a file's chunks count.
pub(super) fn put_file(file: OrderFile, uploaded_at: UnixTime) -> Result<Write, Failure> {
    FileRow::KIND.put(file.sha256, &FileRow { schema_version: Version, size: file.size, uploaded_at })
}

fn delete_chunks(sha256: &impl std::fmt::Display) -> Write {
    Write::delete_prefix(Table::FileChunks, &sha256.to_string())
}

/// A stored file. Reading fails if it is evicted meanwhile, which happens only once no order needs it.
#[derive(Clone)]
pub(crate) struct StoredFile {
    source: FileSource,
    file: OrderFile,
}

#[derive(Clone)]
enum FileSource {
    Rows(Arc<Database>),
    Disk(Arc<File>),
}

impl StoredFile {
    /// Wraps a file that is stored outside the database.
    pub(crate) fn on_disk(content: File, file: OrderFile) -> Self {
        Self { source: FileSource::Disk(Arc::new(content)), file }
    }

    /// Returns the chunk that has the byte at `offset`.
    fn load_chunk(&self, offset: u64) -> Result<Option<Vec<u8>>, Failure> {
        match &self.source {
            FileSource::Rows(database) => {
                Ok(database.reader().get(Table::FileChunks, &chunk_id(self.file.sha256, offset), FILE_CHUNK)?)
            }
            FileSource::Disk(content) => {
                let mut chunk = vec![0; FILE_CHUNK];
                let length = content.read_at(&mut chunk, offset - offset % FILE_CHUNK as u64)?;
                chunk.truncate(length);
                Ok(Some(chunk))
            }
        }
    }

    pub(crate) const fn size(&self) -> u64 {
        self.file.size
    }

    /// Whether it has its full size. The node checks its hash.
    pub(crate) fn has_last_chunk(&self) -> Result<bool, Failure> {
        let last_byte = self.file.size.saturating_sub(1);
        let chunk = self.load_chunk(last_byte)?;
        Ok(chunk.is_some_and(|chunk| chunk.len() as u64 == last_byte % FILE_CHUNK as u64 + 1))
    }

    /// Reads from `offset` to the end of its chunk.
    pub(crate) fn read_chunk(&self, offset: u64) -> Result<Vec<u8>, Failure> {
        let skipped = usize::try_from(offset % FILE_CHUNK as u64).unwrap_or(0);
        let left = self.file.size.saturating_sub(offset - skipped as u64);
        let length = usize::try_from(left).map_or(FILE_CHUNK, |left| left.min(FILE_CHUNK));
        let chunk = self.load_chunk(offset)?;
        match chunk {
            Some(mut chunk) if chunk.len() == length && skipped < length => Ok(chunk.split_off(skipped)),
            _ => Err(Failure::new(format!("the stored file {} is incomplete; upload it again", self.file.sha256))),
        }
    }

    /// Reads at most `max_bytes` from `offset`.
    pub(crate) fn read(&self, offset: u64, max_bytes: usize) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        while bytes.len() < max_bytes && offset.saturating_add(bytes.len() as u64) < self.file.size {
            bytes.extend(self.read_chunk(offset + bytes.len() as u64)?);
        }
        bytes.truncate(max_bytes);
        Ok(bytes)
    }

    /// Whether its chunks have its hash. An error says nothing about that.
    fn is_intact(&self) -> Result<bool, Failure> {
        let mut hash = Context::new(&SHA256);
        for offset in (0..self.file.size).step_by(FILE_CHUNK) {
            let chunk = self.load_chunk(offset)?;
            hash.update(&chunk.unwrap_or_default());
        }
        Ok(hash.finish().as_ref() == self.file.sha256.as_bytes())
    }
}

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
    /// The bytes after the last full chunk.
    tail: Vec<u8>,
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
    store: Arc<Store>,
    bytes_max: u64,
    contents: Mutex<Contents>,
}

impl FileStore {
    /// Lists the files, and deletes unfinished uploads.
    pub(crate) fn open(store: &Arc<Store>, bytes_max: u64) -> Result<Self, StoreError> {
        let rows = FileRow::load_all(&mut store.reader())?;
        let names: BTreeSet<String> = rows.iter().map(|(sha256, _)| sha256.to_string()).collect();
        let uploaded = store.reader().id_prefixes(Table::FileChunks, SHA256_LENGTH)?;
        let unfinished = uploaded.iter().filter(|name| name.len() == SHA256_LENGTH && !names.contains(*name));
        store.database.commit(unfinished.map(delete_chunks).collect())?;
        let files = rows.into_iter().map(|(sha256, row)| (OrderFile { sha256, size: row.size }, row.uploaded_at));
        let contents = Contents { files: files.collect(), uploads: BTreeMap::new() };
        Ok(Self { store: Arc::clone(store), bytes_max, contents: Mutex::new(contents) })
    }

    pub(crate) fn contains(&self, file: OrderFile) -> bool {
        lock(&self.contents).files.contains_key(&file)
    }

    pub(crate) fn open_file(&self, file: OrderFile) -> Option<StoredFile> {
        self.contains(file).then(|| StoredFile { source: FileSource::Rows(Arc::clone(&self.store.database)), file })
    }

    /// Returns how much of a file is here. A stored file counts as fresh again; one that was damaged in the database
    /// is forgotten, so that an upload repairs it.
    pub(crate) fn received(&self, file: OrderFile, now: UnixTime) -> Result<u64, Failure> {
        let contents = lock(&self.contents);
        if let Some(upload) = contents.uploads.get(&file) {
            return Ok(upload.received);
        }
        let Some(stored) = contents.files.keys().copied().find(|stored| stored.sha256 == file.sha256) else {
            return Ok(0);
        };
        // Hash without the lock, because signing waits for it while holding the order book.
        drop(contents);
        let is_intact = self.open_file(stored).map_or(Ok(false), |content| content.is_intact())?;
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
        let upload = PartialFile { tail: Vec::new(), hash: Context::new(&SHA256), received: 0, last_chunk_at: now };
        contents.uploads.insert(file, upload);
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
        let mut unused_bytes: u64 = unused.iter().map(|(_, file)| file.size).sum();
        let (mut oldest_first, mut evicted) = (unused.into_iter(), Vec::new());
        let (count, mut bytes) = (contents.all().count(), contents.all().map(|file| file.size).sum::<u64>());
        while count - evicted.len() >= FILES_MAX || bytes + new.size > self.bytes_max || unused_bytes > UNUSED_BYTES_MAX
        {
            let (_, file) = oldest_first.next()?;
            bytes -= file.size;
            unused_bytes -= file.size;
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
        let Some(PartialFile { mut tail, mut hash, .. }) = is_next.then(|| contents.uploads.remove(&file)).flatten()
        else {
            return Ok(false);
        };
        let (start, received) = (offset - tail.len() as u64, offset + bytes.len() as u64);
        hash.update(bytes);
        tail.extend(bytes);
        let stored = if received < file.size {
            let rest = tail.split_off(tail.len() / FILE_CHUNK * FILE_CHUNK);
            let written = self.store.database.commit(put_chunks(file.sha256, start, &tail).collect());
            let upload = PartialFile { tail: rest, hash, received, last_chunk_at: now };
            written.map(|()| contents.uploads.extend([(file, upload)])).map_err(UploadError::Disk)
        } else if received == file.size && hash.finish().as_ref() == file.sha256.as_bytes() {
            let writes = std::iter::once(put_file(file, now)?).chain(put_chunks(file.sha256, start, &tail));
            self.store
                .commit(writes.collect())
                .map(|()| contents.files.extend([(file, now)]))
                .map_err(UploadError::Disk)
        } else {
            Err(UploadError::Mismatch)
        };
        stored.inspect_err(|_| self.discard_upload(file)).map(|()| received == file.size)
    }

    /// Deletes a file, if it is stored.
    pub(crate) fn delete(&self, file: OrderFile) -> Result<(), Failure> {
        let mut contents = lock(&self.contents);
        if contents.files.contains_key(&file) { self.remove(&mut contents, file) } else { Ok(()) }
    }

    pub(crate) fn discard_idle_uploads(&self, now: UnixTime) {
        let uploads = &mut lock(&self.contents).uploads;
        let idle = uploads.extract_if(.., |_, upload| now.since(upload.last_chunk_at) >= UPLOAD_IDLE);
        idle.for_each(|(file, _)| self.discard_upload(file));
    }

    /// If this fails, the next start deletes the chunks.
    fn discard_upload(&self, file: OrderFile) {
        let _ = self.store.database.commit(vec![delete_chunks(&file.sha256)]);
    }

    fn remove(&self, contents: &mut Contents, file: OrderFile) -> Result<(), Failure> {
        self.store.database.commit(vec![FileRow::KIND.delete(file.sha256), delete_chunks(&file.sha256)])?;
        contents.files.remove(&file);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
