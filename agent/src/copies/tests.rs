use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

use lucia_daemon::copy_stream::{CopyPacker, CopyReader, create_unnamed_file};
use lucia_daemon::failure::Failure;
use lucia_durable::crash_point::{crash_at, fail_at};
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::copies::{CopyEntry, CopyManifest};
use lucia_proto::orders::{CopyFrom, CopyTo};
use lucia_proto::pki::envelope::Recipient;
use lucia_proto::test_support::key;

use super::read;
use super::write::CopyWriter;
use crate::host::scratch::Scratch;

const FORMER: &str = "/var/lib/lucia/former-files";

fn list(node: &Scratch, path: &str, preview: bool) -> Result<CopyManifest, Failure> {
    let order = CopyFrom { path: path.parse()?, preview, readers: Default::default(), id: Nonce::from_bytes(&[1; 32]) };
    read::list(&node.root(), &order)
}

/// Copies within one machine, and returns how much has changed.
fn copy(node: &Scratch, from: &'static str, to: &str, change: impl FnOnce(&mut CopyTo)) -> Result<u64, Failure> {
    let (root, manifest) = (node.root(), list(node, from, false)?);
    let (files, bytes) = (manifest.files_in_directory(), manifest.content_bytes());
    let open = Box::new(move |entry: &CopyEntry| read::open_file(&root, &entry.path_below(from)));
    let mut packer = CopyPacker::new("test", &[Recipient::of_own_key(&key(1))], manifest, None, open)?;
    let mut order =
        CopyTo { path: to.parse()?, files, bytes, stream: packer.hash()?, mode: None, owner: None, reload: None };
    change(&mut order);
    let (root, mut file) = (node.root(), create_unnamed_file(node.root().path())?);
    file.write_all(&packer.read_piece(0, 1 << 20)?)?;
    let ((mut stream, manifest), mut writer) =
        (CopyReader::open("test", file, &key(1))?, CopyWriter::new(&root, &order)?);
    writer.write_all(&manifest, &mut stream).map(|()| writer.changed)
}

fn text(node: &Scratch, path: &str) -> Option<String> {
    fs::read_to_string(node.root().join(path)).ok()
}

fn mode(node: &Scratch, path: &str) -> u32 {
    node.root().join(path).metadata().unwrap().mode() & 0o7777
}

fn chmod(node: &Scratch, path: &str, mode: u32) {
    fs::set_permissions(node.root().join(path), Permissions::from_mode(mode)).unwrap();
}

fn names(node: &Scratch, path: &str) -> Vec<String> {
    let entries = fs::read_dir(node.root().join(path)).unwrap();
    let mut names = Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

#[test]
fn file_keeps_its_mode_and_its_former_version() {
    let node = Scratch::new();
    node.put("/new", "two");
    node.put("/etc/app.conf", "one");
    chmod(&node, "/etc/app.conf", 0o640);
    chmod(&node, "/new", 0o666);
    assert_eq!([(); 2].map(|()| copy(&node, "/new", "/etc/app.conf", |_| ()).unwrap()), [1, 0]);
    assert_eq!((text(&node, "/etc/app.conf").unwrap().as_str(), mode(&node, "/etc/app.conf")), ("two", 0o640));
    assert_eq!((text(&node, &format!("{FORMER}/etc/app.conf")).unwrap().as_str(), mode(&node, FORMER)), ("one", 0o700));
    assert_eq!(copy(&node, "/new", "/etc/app.conf", |order| order.mode = "600".parse().ok()).unwrap(), 1);
    assert_eq!(copy(&node, "/new", "/etc/other", |_| ()).unwrap(), 1);
    assert_eq!([mode(&node, "/etc/app.conf"), mode(&node, "/etc/other")], [0o600, 0o644]);

    assert!(copy(&node, "/new", "/etc/third", |order| order.owner = "ghost".parse().ok()).is_err());
    assert!(["/etc", "/missing/file", "/etc/other/file"].iter().all(|to| copy(&node, "/new", to, |_| ()).is_err()));
    assert_eq!(names(&node, "/etc"), ["app.conf", "other"]);
}

#[test]
fn crash_at_any_step_leaves_old_or_new_files() {
    let (old, new) = ("o".repeat(150_000), "n".repeat(150_000));
    for step in 0..100 {
        let node = Scratch::new();
        for (path, text) in [("/from/a", &new), ("/from/sub/b", &new), ("/to/a", &old), ("/to/other", &old)] {
            node.put(path, text);
        }
        let plan = crash_at(node.root().path(), step);
        let _ = copy(&node, "/from", "/to", |_| ());
        let has_crashed = plan.crashed().is_some();
        drop(plan);
        let (replaced, saved) = (text(&node, "/to/a").unwrap(), text(&node, &format!("{FORMER}/to/a")));
        assert!(replaced == old || (replaced == new && saved.as_ref() == Some(&old)), "step {step}");
        assert!(text(&node, "/to/sub/b").is_none_or(|text| text == new), "step {step}");

        copy(&node, "/from", "/to", |_| ()).unwrap();
        assert!(["/to/a", "/to/sub/b"].iter().all(|path| text(&node, path).unwrap() == new), "step {step}");
        assert!(text(&node, &format!("{FORMER}/to/a")).unwrap() == old, "step {step}");
        assert_eq!([names(&node, "/to"), names(&node, "/to/sub")].concat(), ["a", "other", "sub", "b"], "step {step}");
        if !has_crashed {
            return assert!(step > 20, "{step} steps only");
        }
    }
    panic!("the copy never ends");
}

#[test]
fn files_of_other_programs_beside_the_target_stay() {
    let node = Scratch::new();
    for path in ["/new", "/etc/.file.pending", "/etc/.file.tmp"] {
        node.put(path, "text");
    }
    copy(&node, "/new", "/etc/file", |_| ()).unwrap();
    assert_eq!(names(&node, "/etc"), [".file.pending", ".file.tmp", "file"]);
}

#[test]
fn full_disk_leaves_the_old_file_and_no_part() {
    let node = Scratch::new();
    node.put("/new", "two");
    node.put("/etc/file", "one");
    for step in ["copy/write", "copy/save", "copy/sync"] {
        let _plan = fail_at(node.root().path(), step, 0, nix::libc::ENOSPC);
        assert!(copy(&node, "/new", "/etc/file", |_| ()).is_err(), "{step}");
        assert_eq!(
            (text(&node, "/etc/file").unwrap(), names(&node, "/etc")),
            ("one".to_owned(), vec!["file".to_owned()])
        );
    }
}

#[test]
fn only_links_that_root_has_placed_are_followed() {
    let node = Scratch::new();
    for path in ["/new", "/etc/shadow", "/open/moved/file", "/tree/shadow"] {
        node.put(path, path);
    }
    for (path, mode) in [("/etc", 0o755), ("/open", 0o777), ("/open/moved", 0o755)] {
        chmod(&node, path, mode);
    }
    for (link, target) in [
        ("/open/file", "/etc/shadow"),
        ("/open/dir", "../etc"),
        ("/open/moved/dir", "/etc"),
        ("/open/shadow", "/etc/shadow"),
        ("/loop", "loop"),
    ] {
        symlink(target, node.root().join(link)).unwrap();
    }
    for path in ["/open/file", "/open/dir/shadow", "/open/moved/dir/shadow", "/loop"] {
        assert!(copy(&node, "/new", path, |_| ()).is_err() && list(&node, path, false).is_err(), "{path}");
    }
    assert!(copy(&node, "/tree", "/open", |_| ()).is_err());
    assert_eq!(text(&node, "/etc/shadow").unwrap(), "/etc/shadow");
    let listed = list(&node, "/open", false).unwrap();
    assert_eq!((listed.files_in_directory(), listed.skipped), (Some(1), 4));

    symlink("../../etc/./shadow", node.root().join("/etc/alias")).unwrap();
    symlink("/etc", node.root().join("/settings")).unwrap();
    copy(&node, "/new", "/settings/alias", |_| ()).unwrap();
    assert!(text(&node, "/etc/shadow").unwrap() == "/new" && node.root().join("/etc/alias").is_symlink());
}

#[test]
fn preview_takes_missing_paths_and_hashes_large_files() {
    let (node, large) = (Scratch::new(), "x".repeat(300_000));
    node.put("/large", &large);
    nix::unistd::mkfifo(&node.root().join("/pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    assert!(list(&node, "/missing", true).unwrap().entries.is_empty());
    assert!(list(&node, "/missing", false).is_err() && list(&node, "/pipe", false).is_err());
    let hashes = [true, false].map(|preview| list(&node, "/large", preview).unwrap().entries[0].sha256);
    assert_eq!(hashes, [Some(Digest::of(large.as_bytes())), None]);
}
