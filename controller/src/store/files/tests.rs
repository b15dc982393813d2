use lucia_durable::DirRules;
use lucia_durable::crash_point::crash_at;

use super::*;
use crate::parts::tests::bench::Scratch;

/// Later than any file's time on disk.
const NOW: UnixTime = UnixTime::from_secs(4_000_000_000);

/// A store with room for three files of four bytes.
fn open(scratch: &Scratch) -> FileStore {
    FileStore::open(PrivateDir::open(scratch.path(), DirRules::private()).unwrap(), 12).unwrap()
}

fn file(content: &[u8]) -> OrderFile {
    OrderFile { sha256: Digest::of(content), size: content.len() as u64 }
}

fn upload(store: &FileStore, content: &[u8; 4], needed: &[&[u8; 4]], now: UnixTime) -> Result<bool, UploadError> {
    store.begin_upload(file(content), &needed.iter().map(|content| file(*content)).collect(), now)?;
    store.add_chunk(file(content), 0, &content[..3], now)?;
    store.add_chunk(file(content), 3, &content[3..], now)
}

fn entry_count(scratch: &Scratch) -> usize {
    std::fs::read_dir(scratch.path()).unwrap().count()
}

// spec: AF-40
#[test]
fn only_the_announced_bytes_get_the_name() {
    let (scratch, good) = (Scratch::new(), file(b"good"));
    let store = open(&scratch);
    for bytes in [&b"evil"[..], b"good!"] {
        store.begin_upload(good, &BTreeSet::new(), NOW).unwrap();
        assert!(matches!(store.add_chunk(good, 0, bytes, NOW), Err(UploadError::Mismatch)));
        assert_eq!((store.contains(good), entry_count(&scratch)), (false, 0));
    }
    store.begin_upload(good, &BTreeSet::new(), NOW).unwrap();
    for (offset, bytes, received) in [(0, b"go", 2), (0, b"go", 2), (3, b"xx", 2), (2, b"od", 4), (2, b"xx", 4)] {
        store.add_chunk(good, offset, bytes, NOW).unwrap();
        assert_eq!((store.received(good, NOW).unwrap(), store.contains(good)), (received, received == 4));
    }
    std::fs::write(scratch.path().join(good.sha256.to_string()), "rot!").unwrap();
    assert_eq!((store.received(good, NOW).unwrap(), store.contains(good)), (0, false));
    assert!(upload(&store, b"good", &[], NOW).unwrap());
}

// spec: AF-41
#[test]
fn unfinished_uploads_are_bounded_and_time_out() {
    let scratch = Scratch::new();
    let store = open(&scratch);
    let begin = |number: usize| store.begin_upload(file(number.to_string().as_bytes()), &BTreeSet::new(), NOW);
    (0..UPLOADS_MAX).for_each(|number| begin(number).unwrap());
    store.discard_idle_uploads(NOW.plus(UPLOAD_IDLE / 2));
    assert!(matches!(begin(UPLOADS_MAX), Err(UploadError::TooMany)));
    store.discard_idle_uploads(NOW.plus(UPLOAD_IDLE));
    assert_eq!(entry_count(&scratch), 0);
    begin(UPLOADS_MAX).unwrap();
}

// spec: AF-42
#[test]
fn eviction_takes_the_oldest_file_that_nothing_needs() {
    let scratch = Scratch::new();
    let (store, all) = (open(&scratch), [b"aaaa", b"bbbb", b"cccc", b"dddd"]);
    for (hours, content) in (0..).zip(&all[..3]) {
        upload(&store, content, &[], NOW.plus(FRESH_FOR * hours)).unwrap();
    }
    let now = NOW.plus(FRESH_FOR * 2);
    assert!(matches!(upload(&store, b"dddd", &all[..2], now), Err(UploadError::Full)), "the third is fresh");
    upload(&store, b"dddd", &all[..1], now.plus(FRESH_FOR)).unwrap();
    assert_eq!(all.map(|content| store.contains(file(content))), [true, false, true, true]);
    assert_eq!(entry_count(&scratch), 3);
}

// spec: AF-43
#[test]
fn crash_leaves_each_file_complete_or_absent() {
    for nth in 0.. {
        let (scratch, all) = (Scratch::new(), [b"aaaa", b"bbbb", b"cccc", b"dddd"]);
        let store = open(&scratch);
        all[..3].iter().for_each(|content| assert!(upload(&store, content, &[], NOW).unwrap()));
        store.begin_upload(file(b""), &BTreeSet::new(), NOW).unwrap();
        let (armed, later) = (crash_at(scratch.path(), nth), NOW.plus(FRESH_FOR));
        let restarted = FileStore::open(PrivateDir::open(scratch.path(), DirRules::private()).unwrap(), 12);
        let _ = restarted.map(|store| upload(&store, b"dddd", &all[..2], later));
        if armed.crashed().is_none() {
            return assert!(nth > 14, "only {nth} steps");
        }
        drop(armed);
        let store = open(&scratch);
        let stored: Vec<_> = all.into_iter().filter(|content| store.contains(file(*content))).collect();
        assert!(stored.starts_with(&all[..2]) && stored.len() == entry_count(&scratch), "step {nth}");
        for content in stored {
            assert_eq!(std::fs::read(scratch.path().join(Digest::of(content).to_string())).unwrap(), content);
        }
        upload(&store, b"dddd", &all[..2], later).unwrap();
        assert_eq!(store.received(file(b"dddd"), later).unwrap(), 4, "step {nth}");
    }
}
