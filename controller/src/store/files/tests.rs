use lucia_durable::crash_point::crash_at;

use super::*;
use crate::parts::tests::bench::World;

const NOW: UnixTime = UnixTime::from_secs(4_000_000_000);

/// A store with room for three files of four bytes.
fn open(world: &World) -> FileStore {
    open_with(world, 12)
}

fn open_with(world: &World, bytes_max: u64) -> FileStore {
    FileStore::open(&Arc::new(Store::open(Arc::clone(&world.parts.database)).unwrap()), bytes_max).unwrap()
}

fn file(content: &[u8]) -> OrderFile {
    OrderFile { sha256: Digest::of(content), size: content.len() as u64 }
}

fn upload(store: &FileStore, content: &[u8; 4], needed: &[&[u8; 4]], now: UnixTime) -> Result<bool, UploadError> {
    store.begin_upload(file(content), &needed.iter().map(|content| file(*content)).collect(), now)?;
    store.add_chunk(file(content), 0, &content[..3], now)?;
    store.add_chunk(file(content), 3, &content[3..], now)
}

fn entry_count(world: &World) -> usize {
    world.rows(Table::FileChunks).len()
}

#[test]
fn only_the_announced_bytes_get_the_name() {
    let (world, good) = (World::new(), file(b"good"));
    let store = open(&world);
    for bytes in [&b"evil"[..], b"good!"] {
        store.begin_upload(good, &BTreeSet::new(), NOW).unwrap();
        assert!(matches!(store.add_chunk(good, 0, bytes, NOW), Err(UploadError::Mismatch)));
        assert_eq!((store.contains(good), entry_count(&world)), (false, 0));
    }
    store.begin_upload(good, &BTreeSet::new(), NOW).unwrap();
    for (offset, bytes, received) in [(0, b"go", 2), (0, b"go", 2), (3, b"xx", 2), (2, b"od", 4), (2, b"xx", 4)] {
        store.add_chunk(good, offset, bytes, NOW).unwrap();
        assert_eq!((store.received(good, NOW).unwrap(), store.contains(good)), (received, received == 4));
    }
    world.put_row(Table::FileChunks, chunk_id(good.sha256, 0), "rot!");
    assert_eq!((store.received(good, NOW).unwrap(), store.contains(good)), (0, false));
    assert!(upload(&store, b"good", &[], NOW).unwrap());
}

#[test]
fn unfinished_uploads_are_bounded_and_time_out() {
    let world = World::new();
    let store = open(&world);
    let begin = |number: usize| store.begin_upload(file(number.to_string().as_bytes()), &BTreeSet::new(), NOW);
    (0..UPLOADS_MAX).for_each(|number| begin(number).unwrap());
    store.discard_idle_uploads(NOW.plus(UPLOAD_IDLE / 2));
    assert!(matches!(begin(UPLOADS_MAX), Err(UploadError::TooMany)));
    store.discard_idle_uploads(NOW.plus(UPLOAD_IDLE));
    assert_eq!(entry_count(&world), 0);
    begin(UPLOADS_MAX).unwrap();
}

#[test]
fn eviction_takes_the_oldest_file_that_nothing_needs() {
    let world = World::new();
    let (store, all) = (open(&world), [b"aaaa", b"bbbb", b"cccc", b"dddd"]);
    for (hours, content) in (0..).zip(&all[..3]) {
        upload(&store, content, &[], NOW.plus(FRESH_FOR * hours)).unwrap();
    }
    let now = NOW.plus(FRESH_FOR * 2);
    assert!(matches!(upload(&store, b"dddd", &all[..2], now), Err(UploadError::Full)), "the third is fresh");
    upload(&store, b"dddd", &all[..1], now.plus(FRESH_FOR)).unwrap();
    assert_eq!(all.map(|content| store.contains(file(content))), [true, false, true, true]);
    assert_eq!(entry_count(&world), 3);
}

#[test]
fn crash_leaves_each_file_complete_or_absent() {
    for nth in 0.. {
        let (world, all) = (World::new(), [b"aaaa", b"bbbb", b"cccc", b"dddd"]);
        let store = open(&world);
        all[..3].iter().for_each(|content| assert!(upload(&store, content, &[], NOW).unwrap()));
        store.begin_upload(file(b""), &BTreeSet::new(), NOW).unwrap();
        let (restarted, later) = (open(&world), NOW.plus(FRESH_FOR));
        let armed = crash_at(world.scratch.path(), nth);
        let _ = upload(&restarted, b"dddd", &all[..2], later);
        drop((store, restarted));
        if armed.crashed().is_none() {
            return assert!(nth >= 4, "only {nth} steps");
        }
        drop(armed);
        let world = world.restart();
        let store = open(&world);
        let stored: Vec<_> = all.into_iter().filter(|content| store.contains(file(*content))).collect();
        assert!(stored.starts_with(&all[..2]) && stored.len() == entry_count(&world), "step {nth}");
        for content in stored {
            assert_eq!(store.open_file(file(content)).unwrap().read(0, 9).unwrap(), content);
        }
        upload(&store, b"dddd", &all[..2], later).unwrap();
        assert_eq!(store.received(file(b"dddd"), later).unwrap(), 4, "step {nth}");
    }
}

#[test]
fn chunks_of_any_size_make_the_same_file() {
    let world = World::new();
    let (store, content): (_, Vec<u8>) = (open_with(&world, 1 << 20), (0..=250).cycle().take(100_000).collect());
    let send = |store: &FileStore, length: usize| {
        store.begin_upload(file(&content), &BTreeSet::new(), NOW).unwrap();
        for (offset, chunk) in (0..).step_by(30_000).zip(content[..length].chunks(30_000)) {
            store.add_chunk(file(&content), offset, chunk, NOW).unwrap();
        }
    };
    send(&store, 90_000);
    assert_eq!(entry_count(&world), 2);
    let store = open_with(&world, 1 << 20);
    assert_eq!(entry_count(&world), 0, "a start deletes an unfinished upload");
    send(&store, content.len());
    for offset in [0, 1, FILE_CHUNK - 1, FILE_CHUNK, 99_999, 100_000] {
        assert_eq!(store.open_file(file(&content)).unwrap().read(offset as u64, 1 << 20).unwrap(), content[offset..]);
    }
}
