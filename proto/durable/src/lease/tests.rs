//! Who holds the lease, what its marker says, and that no crash needs manual repair.

use std::sync::Arc;

use super::*;
use crate::DirRules;
use crate::crash_point::{crash_at, fail_at};
use crate::scratch::{Scratch, name};

const MARKER: &[u8] = b"lucia controller journal v4";

fn take(dir: &PrivateDir, process: &str) -> Result<Lease, LeaseError> {
    Lease::try_acquire(dir, &name("lease"), MARKER, process)
}

fn marker_of(dir: &PrivateDir) -> MarkerState {
    Lease::read_marker(dir, &name("lease"), MARKER).unwrap()
}

fn on_disk(scratch: &Scratch) -> String {
    std::fs::read_to_string(scratch.path().join("lease")).unwrap()
}

#[test]
fn second_taker_is_refused_with_the_process_name() {
    let scratch = Scratch::new();
    let dir = scratch.open();
    let first = take(&dir, "pid 7 lucia-controller on host a").unwrap();
    let error = take(&scratch.open(), "pid 8").unwrap_err();
    assert!(
        matches!(&error, LeaseError::InUse { process, .. } if process == "pid 7 lucia-controller on host a"),
        "{error}"
    );
    assert!(error.to_string().contains("pid 7"), "{error}");
    drop(first);
    let second = take(&dir, "pid 8").unwrap();
    assert_eq!(on_disk(&scratch), "starting\npid 8\n", "a shorter name leaves nothing of the longer one");
    assert!(matches!(take(&dir, "pid 9"), Err(LeaseError::InUse { process, .. }) if process == "pid 8"));
    drop(second);
}

#[test]
fn dropped_lease_is_free_despite_inherited_descriptor() {
    let scratch = Scratch::new();
    let first = take(&scratch.open(), "pid 7").unwrap();
    let _inherited = first.file.try_clone().unwrap();
    drop(first);
    take(&scratch.open(), "pid 8").unwrap();
}

#[test]
fn inspecting_the_lease_does_not_take_it() {
    let scratch = Scratch::new();
    let dir = scratch.open();
    let process = |lives: bool| Lease::owning_process(&scratch.open(), &name("lease"), |_| lives).unwrap();
    assert_eq!(process(true), None, "there is no lease");
    let lease = take(&dir, "pid 7 lucia-node-agent managed-run").unwrap();
    for _ in 0..3 {
        assert_eq!(process(true).as_deref(), Some("pid 7 lucia-node-agent managed-run"));
    }
    assert_eq!(process(false), None, "the one it names is known to be gone");
    drop(lease);
    assert_eq!(process(true), None);
    take(&dir, "pid 8").unwrap();
}

#[test]
fn marker_distinguishes_first_start_from_lost_state() {
    let scratch = Scratch::new();
    let dir = scratch.open();
    assert_eq!(marker_of(&dir), MarkerState::Absent);
    assert!(!dir.exists(&name("lease")).unwrap(), "looking makes nothing");
    let lease = take(&dir, "pid 1").unwrap();
    assert_eq!((lease.marker_state(), marker_of(&dir)), (MarkerState::Absent, MarkerState::Starting));
    drop(lease);
    let mut lease = take(&dir, "pid 2").unwrap();
    assert_eq!((lease.marker_state(), lease.marker_present()), (MarkerState::Starting, false));
    lease.write_marker(&dir).unwrap();
    assert_eq!((lease.marker_state(), marker_of(&dir)), (MarkerState::Present, MarkerState::Present));
    assert_eq!(on_disk(&scratch), "lucia controller journal v4\npid 2\n");
    assert!(matches!(take(&dir, "pid 3"), Err(LeaseError::InUse { .. })), "still held after the file was replaced");
    lease.write_marker(&dir).unwrap();
    drop(lease);
    let lease = take(&dir, "pid 4").unwrap();
    assert!(lease.marker_present());
    assert_eq!(on_disk(&scratch), "lucia controller journal v4\npid 4\n");
}

#[test]
fn first_start_recovers_from_every_crash() {
    let start = |dir: &PrivateDir| -> Result<MarkerState, LeaseError> {
        let mut lease = take(dir, "pid 1")?;
        let found = lease.marker_state();
        let state = dir.exists(&name("state")).unwrap();
        assert!(
            matches!(
                (found, state),
                (MarkerState::Absent | MarkerState::Starting, false)
                    | (MarkerState::Starting | MarkerState::Present, true)
            ),
            "needs hands: {found:?}, state {state}"
        );
        dir.replace(&name("state"), b"{}", 0o600)
            .map_err(|source| LeaseError::NotWritten { path: dir.path().to_owned(), source })?;
        lease.write_marker(dir)?;
        Ok(found)
    };
    for nth in 0.. {
        let scratch = Scratch::new();
        let plan = crash_at(scratch.path(), nth);
        let result = start(&scratch.open());
        if plan.crashed().is_none() {
            result.unwrap();
            assert!(nth > 20, "making, signing, the state and confirming were walked");
            break;
        }
        drop(plan);
        assert!(result.is_err());
        start(&scratch.open()).unwrap();
        assert_eq!(marker_of(&scratch.open()), MarkerState::Present);
    }
}

#[test]
fn foreign_lease_file_prevents_startup() {
    for (content, found) in [
        ("lucia controller journal v4", "lucia controller journal v4"),
        ("lucia controller journal v5\n", "lucia controller journal v5"),
        ("started\n", "started"),
        ("\0x", "?x"),
        ("\u{1b}[31mred\n", "?[31mred"),
    ] {
        let scratch = Scratch::new();
        let dir = scratch.open();
        dir.replace(&name("lease"), content.as_bytes(), 0o600).unwrap();
        let err = take(&dir, "pid 1").unwrap_err();
        assert!(matches!(&err, LeaseError::Foreign { found: is, .. } if is == found), "{content:?}: {err:?}");
        assert_eq!(on_disk(&scratch), content, "nothing is changed");
    }
    let scratch = Scratch::new();
    let dir = scratch.open();
    for (mode, len) in [(0o644, 10), (0o600, 403)] {
        dir.replace(&name("lease"), &vec![b'x'; len], mode).unwrap();
        assert!(matches!(take(&dir, "pid 1"), Err(LeaseError::Unusable { .. })));
    }
}

#[test]
fn truncated_lease_file_counts_as_a_first_start() {
    for content in ["", "\n", "start", "starting", "starting\npi", "\0\0\0\0\0\0\0\0\0\0"] {
        let scratch = Scratch::new();
        let dir = scratch.open();
        dir.replace(&name("lease"), content.as_bytes(), 0o600).unwrap();
        assert_eq!(take(&dir, "pid 1").unwrap().marker_state(), MarkerState::Starting, "{content:?}");
        assert_eq!(on_disk(&scratch), "starting\npid 1\n");
    }
}

#[test]
fn marker_and_process_are_single_printable_lines() {
    let scratch = Scratch::new();
    let dir = scratch.open();
    for bad in [&b""[..], b"starting", b"start", b"two\nlines", b"\x1b", &[b'x'; 201]] {
        assert!(matches!(Lease::try_acquire(&dir, &name("lease"), bad, "x"), Err(LeaseError::BadMarker { .. })));
        assert!(matches!(Lease::read_marker(&dir, &name("lease"), bad), Err(LeaseError::BadMarker { .. })));
    }
    let lease = take(&dir, &format!("pid 1\n\u{1b}{}", "y".repeat(300))).unwrap();
    assert_eq!(on_disk(&scratch), format!("starting\npid 1??{}\n", "y".repeat(193)));
    drop(lease);
    let longest = [b'm'; 200];
    let mut lease = Lease::try_acquire(&dir, &name("long"), &longest, &"h".repeat(300)).unwrap();
    lease.write_marker(&dir).unwrap();
    drop(lease);
    assert!(Lease::try_acquire(&dir, &name("long"), &longest, "x").unwrap().marker_present());
}

#[test]
fn a_failed_confirm_keeps_the_lease() {
    for step in ["replace/sync", "lease/lock", "lease/rename", "lease/dir-sync"] {
        let scratch = Scratch::new();
        let dir = scratch.open();
        let mut lease = take(&dir, "pid 1").unwrap();
        let plan = fail_at(scratch.path(), step, 0, Errno::EIO as i32);
        assert!(matches!(lease.write_marker(&dir), Err(LeaseError::NotWritten { .. })), "{step}");
        drop(plan);
        assert!(matches!(take(&scratch.open(), "pid 2"), Err(LeaseError::InUse { .. })), "{step}");
    }
}

#[test]
fn replaced_lease_file_cannot_be_taken() {
    let scratch = Scratch::new();
    let dir = scratch.open();
    let mut first = take(&dir, "pid 1").unwrap();
    // The second process opens the file before the first confirms, and locks it afterwards.
    let stale = || open_lease_file(&dir, &name("lease"), OFlag::O_RDWR).unwrap().unwrap();
    let (before, and_again) = (stale(), stale());
    first.write_marker(&dir).unwrap();
    assert!(Lease::lock_if_current(&dir, &name("lease"), before, MARKER, "pid 2").unwrap().is_none());
    assert!(matches!(take(&dir, "pid 2"), Err(LeaseError::InUse { .. })));
    drop(first);
    dir.remove_if_exists(&name("lease")).unwrap();
    assert!(Lease::lock_if_current(&dir, &name("lease"), and_again, MARKER, "pid 2").unwrap().is_none());
}

#[test]
fn concurrent_takers_have_one_winner() {
    let scratch = Scratch::new();
    let taken = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8)
            .map(|n| {
                let dir = PrivateDir::open(scratch.path(), DirRules::private()).unwrap();
                scope.spawn(move || take(&dir, &format!("pid {n}")).ok())
            })
            .collect();
        // All are joined before the first lease is dropped.
        let leases: Vec<_> = threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect();
        leases.len()
    });
    assert_eq!(taken, 1);
    assert_eq!(marker_of(&scratch.open()), MarkerState::Starting);
}

#[test]
fn check_detects_a_takeover() {
    let scratch = Scratch::new();
    let dir = scratch.open();
    let mut first = take(&dir, "pid 1").unwrap();
    first.check_still_owned(&dir).unwrap();
    first.write_marker(&dir).unwrap();
    first.check_still_owned(&dir).unwrap();
    std::fs::remove_file(scratch.path().join("lease")).unwrap();
    assert!(matches!(first.check_still_owned(&dir), Err(LeaseError::TakenOver { .. })));
    let second = take(&dir, "pid 2").unwrap();
    second.check_still_owned(&dir).unwrap();
    assert!(matches!(first.check_still_owned(&dir), Err(LeaseError::TakenOver { .. })));
}

#[test]
fn guarded_writes_fail_after_a_takeover() {
    let (home, beside) = (Scratch::new(), Scratch::new());
    let dir = Arc::new(home.open());
    let mut first = take(&dir, "pid 1").unwrap();
    first.write_marker(&dir).unwrap();
    let (lease, guarded) = (first, Arc::clone(&dir));
    let other = beside.open().with_write_guard(move || lease.check_still_owned(&guarded).map_err(io::Error::other));
    other.replace(&name("a"), b"ours", 0o600).unwrap();
    std::fs::remove_file(home.path().join("lease")).unwrap();
    let second = take(&home.open(), "pid 2").unwrap();
    let refused = [
        other.replace(&name("a"), b"late", 0o600).unwrap_err(),
        other.replace_all(&[(name("a"), b"late")], 0o600).unwrap_err(),
        other.create_new(&name("b"), b"late", 0o600).unwrap_err(),
        other.remove_if_exists(&name("a")).unwrap_err(),
    ];
    for error in refused {
        assert!(matches!(error, WriteError::LeaseLost { .. }), "{error}");
    }
    assert_eq!(std::fs::read(beside.path().join("a")).unwrap(), b"ours");
    assert_eq!(std::fs::read_dir(beside.path()).unwrap().count(), 1);
    drop(second);
}
