use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::PathBuf;

use lucia_durable::crash_point::{crash_at, fail_at};

use super::*;
use crate::host::scratch::Scratch;
use crate::keys::tests::key_line;

struct KeysNode(Scratch);

fn ordered(accounts: &[(&str, &[u8])]) -> OrderedKeys {
    let keys = |bytes: &[u8]| bytes.iter().map(|byte| key_line(*byte).parse().unwrap()).collect();
    let accounts = accounts.iter().map(|(name, bytes)| (name.parse().unwrap(), keys(bytes))).collect();
    OrderedKeys { accounts, ..OrderedKeys::none() }
}

fn local() -> LocalAccounts {
    LocalAccounts { names: ["root", "admin"].map(str::to_owned).into(), ..LocalAccounts::default() }
}

impl KeysNode {
    fn new() -> Self {
        let scratch = Scratch::new();
        fs::create_dir_all(scratch.root().join(EtcDir::AuthorizedKeys.path())).unwrap();
        Self(scratch)
    }

    fn with(accounts: &[(&str, &[u8])]) -> Self {
        let node = Self::new();
        let report = node.sync(&ordered(accounts));
        assert_eq!((report.dropped.len(), report.synced.len()), (0, accounts.len()), "{report:?}");
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.root().join(EtcDir::AuthorizedKeys.path()).join(name)
    }

    /// Syncs the disk with `ordered`, assuming that the directory has every account.
    fn sync(&self, ordered: &OrderedKeys) -> KeySyncReport {
        self.try_sync(ordered).unwrap()
    }

    fn try_sync(&self, ordered: &OrderedKeys) -> Result<KeySyncReport, KeysError> {
        let files = KeyFiles::open(&self.0.root())?;
        let mut report = files.sync(ordered, Some(&local()), true)?;
        for account in std::mem::take(&mut report.new) {
            files.write_account_file(&account, &ordered.accounts[&account], &mut report);
        }
        Ok(report)
    }

    fn names(&self) -> Vec<String> {
        self.texts().into_keys().collect()
    }

    fn texts(&self) -> BTreeMap<String, String> {
        let entries = fs::read_dir(self.path("")).unwrap().map(Result::unwrap);
        entries
            .map(|entry| {
                (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap_or_default())
            })
            .collect()
    }
}

fn texts(accounts: &[(&str, &[u8])]) -> BTreeMap<String, String> {
    let text = |bytes: &[u8]| bytes.iter().map(|byte| format!("{}\n", key_line(*byte))).collect();
    accounts.iter().map(|(name, bytes)| ((*name).to_owned(), text(bytes))).collect()
}

// spec: KF-1
// spec: KF-3
#[test]
fn key_files_follow_the_orders() {
    let node = KeysNode::with(&[("alice", &[1, 2]), ("bob", &[3])]);
    assert_eq!(node.texts(), texts(&[("alice", &[1, 2]), ("bob", &[3])]));
    assert_eq!(fs::metadata(node.path("alice")).unwrap().permissions().mode() & 0o7777, 0o644);
    let inode = |name: &str| std::os::unix::fs::MetadataExt::ino(&fs::metadata(node.path(name)).unwrap());
    let before = inode("alice");
    // Only what changed is written.
    let report = node.sync(&ordered(&[("alice", &[1, 2]), ("bob", &[4])]));
    assert_eq!((report.changed, inode("alice")), (1, before));
    // Revoke one key, one account, then everything (D-5).
    for (now, changed) in [(&[("alice", &[2][..]), ("bob", &[4][..])][..], 1), (&[("alice", &[2][..])], 1), (&[], 1)] {
        assert_eq!(node.sync(&ordered(now)).changed, changed);
        assert_eq!(node.texts(), texts(now));
    }
    // Manual changes are reverted.
    let node = KeysNode::with(&[("alice", &[1])]);
    fs::write(node.path("alice"), key_line(9)).unwrap();
    fs::write(node.path("root"), key_line(9)).unwrap();
    fs::write(node.path("Mallory"), key_line(9)).unwrap();
    assert_eq!(node.sync(&ordered(&[("alice", &[1])])).changed, 3);
    assert_eq!(node.texts(), texts(&[("alice", &[1])]));
}

// spec: KF-4
#[test]
fn local_account_gets_no_keys() {
    let node = KeysNode::with(&[("alice", &[1])]);
    let both = ordered(&[("admin", &[1]), ("alice", &[1])]);
    let report = node.sync(&both);
    assert_eq!(report.dropped, [SkippedEntry::new("admin", SkipReason::Local)]);
    assert_eq!(node.texts(), texts(&[("alice", &[1])]));
    // An account that becomes local loses the keys it had.
    let files = KeyFiles::open(&node.0.root()).unwrap();
    let local = LocalAccounts { names: ["alice".to_owned()].into(), ..LocalAccounts::default() };
    assert_eq!(files.sync(&both, Some(&local), true).unwrap().changed, 1);
    assert!(node.texts().is_empty());
    // This also happens without any reply.
    fs::write(node.path("alice"), "a key").unwrap();
    fs::write(node.path("bob"), "a key").unwrap();
    assert_eq!(files.remove_local_account_files(&local).unwrap(), 1);
    assert!(!node.path("alice").exists() && node.path("bob").exists());
}

/// Anyone with a shell can fill a disk or use up its inodes.
// spec: KF-10
#[test]
fn a_full_disk_keeps_no_withdrawn_key() {
    let node = KeysNode::with(&[("alice", &[1, 2])]);
    let plan = fail_at(&node.path("alice"), "replace/create", 0, nix::libc::ENOSPC);
    // Failing to add a key is no reason to remove the existing ones.
    let report = node.sync(&ordered(&[("alice", &[1, 2, 3])]));
    drop(plan);
    assert_eq!((node.texts(), report.dropped.len()), (texts(&[("alice", &[1, 2])]), 1));
    let plan = fail_at(&node.path("alice"), "replace/create", 0, nix::libc::ENOSPC);
    let report = node.sync(&ordered(&[("alice", &[2])]));
    drop(plan);
    assert_eq!((report.changed, report.dropped.len(), report.synced.len()), (1, 1, 0));
    assert!(node.texts().is_empty());
}

// spec: KF-4
#[test]
fn missing_directory_or_passwd_restricts_keys() {
    let node = KeysNode::with(&[("alice", &[1])]);
    let files = KeyFiles::open(&node.0.root()).unwrap();
    let report = files.sync(&ordered(&[("alice", &[2]), ("bob", &[3])]), None, true).unwrap();
    assert_eq!(node.texts(), texts(&[("alice", &[2])]), "a key is withdrawn all the same");
    assert!(
        matches!(&report.dropped[..], [SkippedEntry { why: SkipReason::File(what), .. }] if what.contains("/etc/passwd"))
    );
    let report = files.sync(&ordered(&[("alice", &[2])]), Some(&local()), false).unwrap();
    assert_eq!(report.dropped, [SkippedEntry::new("alice", SkipReason::NoDirectory)]);
    assert!(node.texts().is_empty());
}

/// D-7, B-26: something unexpected at an account's path, both while it has keys and after they are revoked.
// spec: KF-6
#[test]
fn links_and_special_files_are_skipped_and_reported() {
    type PlantKeyFile = fn(&std::path::Path, &std::path::Path);
    let things: [(&str, PlantKeyFile); 7] = [
        ("symlink", |at, outside| symlink(outside, at).unwrap()),
        ("dangling symlink", |at, _| symlink("/nowhere/at/all", at).unwrap()),
        ("hard link", |at, outside| fs::hard_link(outside, at).unwrap()),
        ("FIFO", |at, _| nix::unistd::mkfifo(at, nix::sys::stat::Mode::S_IRWXU).unwrap()),
        ("directory", |at, _| fs::create_dir(at).unwrap()),
        ("socket", |at, _| drop(std::os::unix::net::UnixListener::bind(at).unwrap())),
        ("writable by all", |at, _| {
            fs::write(at, "").unwrap();
            fs::set_permissions(at, fs::Permissions::from_mode(0o666)).unwrap();
        }),
    ];
    for (what, lay) in things {
        let node = KeysNode::with(&[("bob", &[1])]);
        let outside = node.0.root().join("outside");
        fs::write(&outside, "outside").unwrap();
        lay(&node.path("alice"), &outside);
        let report = node.sync(&ordered(&[("alice", &[2]), ("bob", &[3])]));
        assert!(
            matches!(&report.dropped[..], [SkippedEntry { account, why: SkipReason::File(_) }] if account == "alice"),
            "{what}"
        );
        assert_eq!(fs::read_to_string(&outside).unwrap(), "outside", "{what}");
        assert_eq!(fs::read_to_string(node.path("bob")).unwrap(), format!("{}\n", key_line(3)), "others go on: {what}");
        // After revocation the entry is unlinked, and nothing elsewhere is touched.
        let report = node.sync(&ordered(&[("bob", &[3])]));
        assert_eq!(fs::read_to_string(&outside).unwrap(), "outside", "{what}");
        let stays = what == "directory";
        assert_eq!(report.dropped.len(), usize::from(stays), "{what}: {report:?}");
        assert_eq!(node.path("alice").symlink_metadata().is_ok(), stays, "{what}");
    }
}

/// D-7: a file that cannot be replaced or removed, as with `chattr +i`.
// spec: KF-6
#[test]
fn an_immutable_file_is_reported_and_others_go_on() {
    let node = KeysNode::with(&[("alice", &[1]), ("bob", &[1])]);
    let plan = fail_at(&node.path("alice"), "replace/rename", 0, nix::libc::EPERM);
    let report = node.sync(&ordered(&[("alice", &[1, 2]), ("bob", &[2])]));
    drop(plan);
    assert!(
        matches!(&report.dropped[..], [SkippedEntry { account, why: SkipReason::File(_) }] if account == "alice"),
        "{report:?}"
    );
    assert_eq!(node.texts(), texts(&[("alice", &[1]), ("bob", &[2])]));
    let plan = fail_at(&node.path("alice"), "remove/unlink", 0, nix::libc::EPERM);
    let report = node.sync(&ordered(&[]));
    drop(plan);
    assert!(
        matches!(&report.dropped[..], [SkippedEntry { account, why: SkipReason::File(_) }] if account == "alice"),
        "{report:?}"
    );
    assert_eq!(node.texts(), texts(&[("alice", &[1])]));
    assert_eq!(node.sync(&ordered(&[])).dropped, []);
}

// spec: KF-8
#[test]
fn next_sync_recovers_from_a_crash_at_any_step() {
    let before: [(&str, &[u8]); 3] = [("alice", &[1, 2]), ("bob", &[3]), ("carol", &[4])];
    let after: [(&str, &[u8]); 3] = [("alice", &[2]), ("carol", &[4]), ("dave", &[5])];
    for nth in 0.. {
        let node = KeysNode::with(&before);
        let plan = crash_at(&node.path(""), nth);
        let ended = node.try_sync(&ordered(&after));
        let crashed = plan.crashed();
        drop(plan);
        let whole = [texts(&before), texts(&after)];
        for (name, text) in node.texts() {
            assert!(name.starts_with('.') || whole.iter().any(|texts| texts.get(&name) == Some(&text)), "{crashed:?}");
        }
        node.sync(&ordered(&after));
        assert_eq!(node.texts(), texts(&after), "{crashed:?}");
        if crashed.is_none() {
            assert!(ended.is_ok() && nth > 15, "only {nth} steps");
            break;
        }
    }
}

/// F-22, D-7: the directory is swapped for a symlink while files are written; nothing is written elsewhere.
// spec: KF-7
#[test]
fn swapping_the_directory_never_redirects_writes() {
    let node = KeysNode::new();
    let (dir, aside, outside) = (node.path(""), node.0.root().join("aside"), node.0.root().join("outside"));
    let dir = PathBuf::from(dir.to_str().unwrap().trim_end_matches('/'));
    fs::create_dir(&outside).unwrap();
    let stop = std::sync::atomic::AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                fs::rename(&dir, &aside).unwrap();
                symlink(&outside, &dir).unwrap();
                fs::remove_file(&dir).unwrap();
                fs::rename(&aside, &dir).unwrap();
            }
        });
        let mut refused = 0;
        for round in 0..10_000_u32 {
            let byte = u8::try_from(round % 200).unwrap();
            if node.try_sync(&ordered(&[("alice", &[byte]), ("bob", &[byte, 201])])).is_err() {
                refused += 1;
            }
        }
        stop.store(true, std::sync::atomic::Ordering::Relaxed);
        assert!(refused > 0, "the swap was never met");
    });
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0, "something was written outside");
}

// spec: AO-13
// spec: AO-401
#[test]
fn an_account_that_no_order_names_has_no_file() {
    let node = KeysNode::with(&[("alice", &[1]), ("bob", &[2]), ("carol", &[3])]);
    let report = node.sync(&ordered(&[("alice", &[4, 5]), ("bob", &[]), ("dora", &[6])]));
    assert_eq!((report.changed, report.others), (4, 0));
    assert_eq!(report.unordered, ["carol"], "bob's were withdrawn by an order");
    assert_eq!(node.texts(), texts(&[("alice", &[4, 5]), ("dora", &[6])]));
    assert_eq!(node.sync(&OrderedKeys::none()).unordered, ["alice", "dora"]);
    assert!(node.names().is_empty());
    // An entry that matches no account is reported with a sanitized name.
    fs::write(node.path(&"m".repeat(40)), key_line(9)).unwrap();
    assert_eq!(node.sync(&OrderedKeys::none()).unordered, ["m".repeat(32)]);
}

// spec: AO-402
#[test]
fn where_orders_were_lost_only_accounts_that_are_named_change() {
    let node = KeysNode::with(&[("alice", &[1]), ("bob", &[2]), ("carol", &[3])]);
    let partial = |accounts: &[(&str, &[u8])]| OrderedKeys { is_partial: true, ..ordered(accounts) };
    let report = node.sync(&partial(&[("alice", &[4, 5]), ("bob", &[]), ("dora", &[6])]));
    assert_eq!((report.changed, report.others, report.unordered.len()), (3, 1, 0));
    assert_eq!(node.texts(), texts(&[("alice", &[4, 5]), ("carol", &[3]), ("dora", &[6])]));
    let report = node.sync(&OrderedKeys::unknown());
    assert_eq!((report.changed, report.others), (0, 3), "nothing is known, and nothing goes");
    // A signature gives no keys to local accounts, or in a fleet without a directory.
    let report = node.sync(&partial(&[("admin", &[7])]));
    assert_eq!((node.names().len(), report.dropped.len()), (3, 1));
    let files = KeyFiles::open(&node.0.root()).unwrap();
    let report = files.sync(&partial(&[("erin", &[8]), ("alice", &[])]), Some(&local()), false).unwrap();
    assert_eq!((report.dropped.len(), report.others, node.names().len()), (1, 2, 2));
}
