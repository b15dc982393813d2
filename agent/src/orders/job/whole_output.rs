//! `jobs/output/<order>`: the whole output of a script whose result has only its start and end.
//!
//! It is stored if there is room, and a file with that name is complete. The oldest files are deleted first.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

use lucia_proto::base::limits::{OUTPUT_CHUNK_MAX, OUTPUT_PART_MAX, WHOLE_OUTPUT_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderId;

use crate::host::root::Root;

const FILES_MAX: usize = 256;
const TOTAL_BYTES_MAX: u64 = 128 << 20;
const AGE_MAX_SECONDS: u64 = 7 * 24 * 3600;

fn directory(root: &Root) -> PathBuf {
    root.jobs().join("output")
}

/// Writes a script's output to its file, once it is too long for the result.
#[derive(Debug)]
pub(super) struct OutputRecorder {
    root: Root,
    pending: PathBuf,
    unwritten: Vec<u8>,
    total: usize,
    /// After an error, nothing is stored.
    file: io::Result<Option<File>>,
}

impl OutputRecorder {
    pub(super) fn new(root: &Root, order: OrderId) -> Self {
        let pending = directory(root).join(format!("{order}.pending"));
        Self { root: root.clone(), pending, unwritten: Vec::new(), total: 0, file: Ok(None) }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        if let Err(error) = self.append(bytes) {
            self.file = Err(error);
            let _ = fs::remove_file(&self.pending);
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Ok(file) = &mut self.file else { return Ok(()) };
        self.total += bytes.len();
        if self.total > WHOLE_OUTPUT_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.unwritten.extend_from_slice(bytes);
        if file.is_none() && self.total > 2 * OUTPUT_PART_MAX {
            DirBuilder::new().recursive(true).mode(0o700).create(directory(&self.root))?;
            *file = Some(File::options().write(true).create_new(true).mode(0o600).open(&self.pending)?);
        }
        file.as_mut().map_or(Ok(()), |file| file.write_all(&std::mem::take(&mut self.unwritten)))
    }

    pub(super) fn finish(self, now: UnixTime) -> io::Result<()> {
        let Some(file) = self.file? else { return Ok(()) };
        // A power cut may lose the file, but must not leave holes in it.
        let stored = file.sync_data().and_then(|()| fs::rename(&self.pending, self.pending.with_extension("")));
        let _ = fs::remove_file(&self.pending);
        prune(&self.root, now);
        stored
    }
}

/// Deletes the outputs beyond the limits of age, number and size.
pub fn prune(root: &Root, now: UnixTime) {
    let entries = fs::read_dir(directory(root)).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.filter_map(|entry| Some((entry.metadata().ok()?, entry.path()))).collect();
    files.sort_by_key(|(file, _)| std::cmp::Reverse((file.mtime(), file.mtime_nsec())));
    let mut total = 0;
    for (newer, (file, path)) in files.into_iter().enumerate() {
        total += file.len();
        let is_old = i128::from(now.secs()) - i128::from(file.mtime()) > i128::from(AGE_MAX_SECONDS);
        if is_old || newer >= FILES_MAX || total > TOTAL_BYTES_MAX {
            let _ = fs::remove_file(path);
        }
    }
}

/// Reads as much from `offset` on as one answer takes.
///
/// # Errors
/// `NotFound` if the output is not stored.
pub fn read_chunk(root: &Root, order: OrderId, offset: u32) -> io::Result<Vec<u8>> {
    let (mut file, mut chunk) = (File::open(directory(root).join(order.to_string()))?, Vec::new());
    file.seek(SeekFrom::Start(offset.into()))?;
    file.take(OUTPUT_CHUNK_MAX as u64).read_to_end(&mut chunk)?;
    Ok(chunk)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use lucia_daemon::clock::SystemClock;
    use lucia_proto::base::time::Clock as _;

    use super::*;
    use crate::host::scratch::Scratch;

    fn record(root: &Root, name: usize, length: usize) -> OrderId {
        let order = OrderId::from_head_json(&name.to_string());
        let mut recorder = OutputRecorder::new(root, order);
        vec![7; length].chunks(10_000).for_each(|chunk| recorder.push(chunk));
        assert_eq!(recorder.finish(SystemClock.now()).is_ok(), length <= WHOLE_OUTPUT_MAX);
        order
    }

    #[test]
    fn only_cut_output_within_the_limit_is_stored() {
        let scratch = Scratch::new();
        let root = scratch.root();
        for (length, is_stored) in [(32_768, false), (32_769, true), (16 << 20, true), ((16 << 20) + 1, false)] {
            let end = read_chunk(&root, record(&root, length, length), (length - 2).try_into().unwrap());
            assert_eq!(end.ok(), is_stored.then(|| vec![7; 2]), "{length}");
        }
        let modes =
            fs::read_dir(directory(&root)).unwrap().map(|file| file.unwrap().metadata().unwrap().mode() & 0o777);
        assert_eq!(modes.collect::<Vec<_>>(), [0o600; 2]);
    }

    #[test]
    fn stored_output_is_bounded_in_number_size_and_age() {
        let scratch = Scratch::new();
        let root = scratch.root();
        let count = || fs::read_dir(directory(&root)).unwrap().count();
        (0..=FILES_MAX).for_each(|name| _ = record(&root, name, 40_000));
        assert_eq!(count(), FILES_MAX);
        prune(&root, SystemClock.now().plus(Duration::from_secs(AGE_MAX_SECONDS + 60)));
        assert_eq!(count(), 0);
        for name in 0..9 {
            File::create(directory(&root).join(name.to_string())).unwrap().set_len(16 << 20).unwrap();
        }
        prune(&root, SystemClock.now());
        assert_eq!(count(), 8);
    }
}
