//! An attacker swaps files in the queue and in `/etc` as fast as possible, while the programs work on them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lucia_agent::host::root::Root;
use lucia_agent::keys::files::KeyFiles;
use lucia_agent::keys::passwd::LocalAccounts;
use lucia_proto::test_support::soak::rounds;

use crate::real_programs::{run_with_tmpfs, snapshot};
use crate::system::disks::move_to_tmpfs;
use crate::world::{Machine, SEEDS, World};

/// Turns of the worker against the swapping thread.
const CYCLES: usize = 2_000;
/// Rounds of the agent against it.
const ROUNDS: usize = 30_000;

/// In `make test`, and on a real disk, run fewer rounds by this factor.
const SLOW: usize = 10;

/// Runs `work` while another thread runs `swap` in a tight loop. Returns the number of swaps.
fn race_against(swap: impl Fn() + Sync, work: impl FnOnce()) -> u64 {
    /// Stops the thread even if `work` panics; otherwise the scope would wait forever.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (stop, swaps) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                swap();
                swaps.fetch_add(1, Ordering::Relaxed);
            }
        });
        let _stop = Stop(&stop);
        work();
    });
    swaps.load(Ordering::Relaxed)
}

/// In the queue, a node's request alternates between itself, a link to an outside file, a directory, and missing.
/// So does the answer in the worker's own directory, which the worker may lose but must not follow. Nothing outside is
/// written, and the ledger's content is unchanged.
#[test]
fn swapping_queue_files_moves_nothing_outside() {
    run_with_tmpfs(race_queue_files);
}

async fn race_queue_files(fast: bool) {
    let world = World::new(SEEDS[0]);
    world.admit_by_journal();
    let mut machine = Machine::new(&world, 1);
    machine.join().await;
    let id = machine.id();
    machine.kill();
    if fast {
        world.kill_controller().await;
        world.stop_worker();
        for dir in ["controller", "worker"] {
            move_to_tmpfs(&world.path(dir), "size=32m");
        }
        world.start_controller();
        world.start_worker();
    }
    let outside = world.path("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("precious"), "untouched").unwrap();
    fs::create_dir(outside.join("there")).unwrap();
    let before = snapshot(&outside);
    let ledger = world.ledger();
    let request = world.path(&format!("controller/nodes/enrollment-requests/{id}.json"));
    let answer = world.path(&format!("controller/nodes/enrollment-responses/{id}.json"));
    let whole = fs::read(&request).unwrap();
    let swap = || {
        for path in [&request, &answer] {
            let _ = fs::remove_file(path);
            let _ = symlink(outside.join("precious"), path);
            let _ = fs::remove_file(path);
            let _ = symlink(outside.join("there"), path);
            let _ = fs::remove_file(path);
            let _ = fs::create_dir(path);
            let _ = fs::remove_dir(path);
        }
        let _ = fs::write(&request, &whole);
        let _ = fs::set_permissions(&request, fs::Permissions::from_mode(0o640));
    };
    let swaps = race_against(swap, || {
        for _ in 0..rounds(CYCLES / SLOW, if fast { CYCLES } else { CYCLES / SLOW }) {
            world.run_worker_cycle(world.now());
        }
    });
    println!("{swaps} swaps");
    assert!(swaps > 100, "{swaps} swaps only");
    assert_eq!(snapshot(&outside), before);
    let kinds = |ledger: &[serde_json::Value]| -> BTreeSet<String> {
        ledger.iter().map(|line| line["kind"].to_string()).collect()
    };
    assert_eq!(kinds(&world.ledger()), kinds(&ledger));
    assert_eq!(world.ledger().iter().filter(|line| line["kind"] == "issued").count(), 1);
}

/// In `/etc`, the key directory alternates between itself and a link to an outside one, and so do its files.
#[test]
fn swapping_etc_moves_nothing_outside() {
    run_with_tmpfs(race_etc_files);
}

async fn race_etc_files(fast: bool) {
    let home = lucia_tests::programs::Scratch::new("faults-etc").unwrap();
    if fast {
        move_to_tmpfs(home.path(), "size=32m");
    }
    let root = Root::at(&home.path().join("root"));
    let (etc, keys) = (root.join("etc/ssh"), root.join("etc/ssh/lucia-authorized-keys"));
    let outside = home.path().join("outside");
    for dir in [&keys, &outside] {
        fs::create_dir_all(dir).unwrap();
    }
    for dir in [home.path(), root.path(), &root.join("etc"), &etc, &keys, &outside] {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
    }
    fs::write(outside.join("ada"), "untouched").unwrap();
    fs::write(outside.join("zoe"), "untouched").unwrap();
    let before = snapshot(&outside);
    let aside = etc.join("aside");
    let swap = || {
        let _ = fs::rename(&keys, &aside);
        let _ = symlink(&outside, &keys);
        let _ = fs::remove_file(&keys);
        let _ = fs::rename(&aside, &keys);
        for name in ["ada", ".ada.pending"] {
            let _ = fs::remove_file(keys.join(name));
            let _ = symlink(outside.join("ada"), keys.join(name));
        }
    };
    let ordered = crate::faults::ordered_keys(&["ada", "bob"]);
    let mut done = 0;
    let swaps = race_against(swap, || {
        for _ in 0..rounds(ROUNDS / SLOW, if fast { ROUNDS } else { ROUNDS / SLOW }) {
            let Ok(files) = KeyFiles::open(&root) else { continue };
            let Ok(mut brought) = files.sync(&ordered, None, Some(&LocalAccounts::default()), true) else { continue };
            for account in std::mem::take(&mut brought.new) {
                files.write_account_file(&account, &ordered.lines_at(&account, None), &mut brought);
            }
            done += 1;
        }
    });
    println!("{swaps} swaps, {done} turns");
    assert!(swaps > 100 && done > 0, "{swaps} swaps, {done} turns");
    assert_eq!(snapshot(&outside), before);
}
