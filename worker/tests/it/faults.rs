//! Faults on the worker's host, with the real binary: killed at any moment, a full or read-only
//! disk, no inotify, and replaced directories.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lucia_proto::test_support::TestNode;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::time::{ClockId, clock_gettime};

use crate::site::{BINARY, Site, command};

/// A request is answered within this, with inotify or without.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

fn issued_count(site: &Site) -> usize {
    let ledger = std::fs::read_to_string(site.path("worker/ledger.jsonl")).unwrap();
    ledger.matches("\"kind\":\"issued\"").count()
}

fn monotonic() -> Duration {
    clock_gettime(ClockId::CLOCK_MONOTONIC).unwrap().into()
}

fn wait(millis: u16) {
    // A signal only ends the wait early.
    let _ = nix::poll::poll(&mut [], millis);
}

/// Mounts a small file system that is private to this test's thread.
fn mount_tmpfs(at: &Path, options: &str) {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).unwrap();
    mount(Some("tmpfs"), at, Some("tmpfs"), MsFlags::empty(), Some(options)).unwrap();
}

/// Replaces the directory with a copy on a small disk.
fn move_to_tmpfs(dir: &Path, options: &str) {
    let aside = dir.with_extension("aside");
    std::fs::rename(dir, &aside).unwrap();
    std::fs::create_dir(dir).unwrap();
    mount_tmpfs(dir, options);
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700)).unwrap();
    copy(&aside, dir);
}

fn copy(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            std::fs::create_dir(&to).unwrap();
            std::fs::set_permissions(&to, entry.metadata().unwrap().permissions()).unwrap();
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), &to).unwrap();
        }
    }
}

#[test]
fn killed_worker_leaves_one_leaf_per_node() {
    let mut site = Site::new("admission = \"journal\"");
    let nodes: Vec<TestNode> = (1..=4).map(TestNode::new).collect();
    for (number, node) in nodes.iter().enumerate() {
        site.controller.approve(node);
        site.controller.request_certificate(node);
        // From before it starts to well after it finishes.
        for delay in 0..8_u16 {
            let mut child = command()
                .args(["once", "--config"])
                .arg(site.path("worker.toml"))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            wait(1 + delay * 2 + u16::try_from(number).unwrap());
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
    site.once().expect_counts(0, &[("refused", 0)]);
    for node in &nodes {
        site.accept(node);
    }
    assert_eq!(issued_count(&site), nodes.len(), "one line, and so one leaf, a node");
    site.run(&["status"]).exit(0);
}

/// Fills the disk except for this many 4096-byte pages.
fn fill(filler: &Path, free_pages: u64) {
    let mut file = std::fs::File::create(filler).unwrap();
    let page = [0_u8; 4096];
    let pages = (0..4096).take_while(|_| std::io::Write::write_all(&mut file, &page).is_ok()).count();
    assert!(pages < 4096, "{} is on no small disk", filler.display());
    let length = file.metadata().unwrap().len() / 4096 * 4096;
    file.set_len(length.saturating_sub(free_pages * 4096)).unwrap();
}

/// The worker as a daemon, stopped when the test ends.
struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Daemon {
    fn start(command: &mut Command) -> Self {
        Self(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }

    fn plain(site: &Site) -> Self {
        Self::start(command().args(["run", "--config"]).arg(site.path("worker.toml")))
    }
}

/// Waits until the worker has taken its first turn.
fn await_status(site: &Site) {
    await_file(&site.path("controller/nodes/enrollment-responses/enrollment-worker.json"));
}

fn await_file(path: &Path) -> Duration {
    let start = monotonic();
    while !path.exists() {
        assert!(monotonic() - start < ANSWER_TIMEOUT * 2, "{} never came", path.display());
        wait(20);
    }
    monotonic() - start
}

#[track_caller]
fn assert_answered(site: &mut Site, number: u8) {
    let node = TestNode::new(number);
    site.controller.approve(&node);
    site.controller.request_certificate(&node);
    let took = await_file(&site.controller.answer_path(&node.node_id));
    assert!(took < ANSWER_TIMEOUT, "{took:?}");
    site.accept(&node);
}

#[expect(clippy::disallowed_methods, reason = "a namespace in which the limits of inotify are the test's own")]
fn unshare_command() -> Command {
    Command::new("unshare")
}

#[test]
fn replaced_directories_and_event_overflow_cost_one_poll() {
    let mut site = Site::new("admission = \"journal\"");
    let daemon = Daemon::plain(&site);
    await_status(&site);
    assert_answered(&mut site, 1);
    // As a restore or a bind mount does it: another directory under the same name.
    let requests = site.path("controller/nodes/enrollment-requests");
    std::fs::rename(&requests, requests.with_extension("former")).unwrap();
    std::fs::create_dir(&requests).unwrap();
    std::fs::set_permissions(&requests, std::fs::Permissions::from_mode(0o2750)).unwrap();
    assert_answered(&mut site, 2);
    // More events than the kernel queues, while the worker is not reading them.
    let pid = nix::unistd::Pid::from_raw(daemon.0.id().try_into().unwrap());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGSTOP).unwrap();
    let outside = site.path("moved");
    std::fs::write(&outside, b"{}").unwrap();
    for _ in 0..17_000 {
        std::fs::rename(&outside, requests.join("moved")).unwrap();
        std::fs::rename(requests.join("moved"), &outside).unwrap();
    }
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGCONT).unwrap();
    assert_answered(&mut site, 3);
}

mod system {
    use super::*;

    #[test]
    fn full_disk_loses_nothing_and_recovers() {
        for free_pages in 0..9_u64 {
            let mut site = Site::new("admission = \"journal\"");
            let node = TestNode::new(1);
            site.controller.approve(&node);
            move_to_tmpfs(&site.path("worker"), "size=256k,mode=700");
            let filler = site.path("worker/filler");
            fill(&filler, free_pages);
            site.controller.request_certificate(&node);
            let before = std::fs::read_to_string(site.path("worker/ledger.jsonl")).unwrap();
            let ran = site.run(&["once"]);
            let has_answer = site.controller.answer(&node.node_id).is_some();
            if ran.code == Some(0) {
                assert!(has_answer, "{free_pages}");
            } else {
                ran.expect(1, "space");
                assert!(!has_answer, "{free_pages}");
                let after = std::fs::read_to_string(site.path("worker/ledger.jsonl")).unwrap();
                assert!(after.starts_with(&before), "{free_pages}: what was there stands");
            }
            std::fs::remove_file(&filler).unwrap();
            site.once().expect_counts(0, &[("refused", 0)]);
            site.accept(&node);
            assert_eq!(issued_count(&site), 1, "{free_pages}");
        }
    }

    #[test]
    fn inode_exhaustion_and_read_only_disk_lose_nothing() {
        let mut site = Site::new("admission = \"journal\"");
        let node = TestNode::new(1);
        site.controller.approve(&node);
        move_to_tmpfs(&site.path("worker"), "size=1m,nr_inodes=40,mode=700");
        site.controller.request_certificate(&node);
        let before = std::fs::read(site.path("worker/ledger.jsonl")).unwrap();
        let mut fillers = 0;
        while std::fs::File::create(site.path(&format!("worker/filler{fillers}"))).is_ok() {
            fillers += 1;
            assert!(fillers < 4096, "no small disk");
        }
        site.run(&["once"]).expect(1, "space");
        assert!(site.controller.answer(&node.node_id).is_none());
        assert_eq!(std::fs::read(site.path("worker/ledger.jsonl")).unwrap(), before);
        for number in 0..fillers {
            std::fs::remove_file(site.path(&format!("worker/filler{number}"))).unwrap();
        }
        let none: Option<&str> = None;
        let again = |flags| mount(none, &site.path("worker"), none, MsFlags::MS_REMOUNT | flags, none).unwrap();
        again(MsFlags::MS_RDONLY);
        site.run(&["once"]).expect(1, "worker");
        assert!(site.controller.answer(&node.node_id).is_none());
        assert_eq!(std::fs::read(site.path("worker/ledger.jsonl")).unwrap(), before);
        again(MsFlags::empty());
        site.once().expect_counts(0, &[("issued", 1)]);
        site.accept(&node);
    }

    #[test]
    fn without_inotify_a_request_is_answered_within_ten_seconds() {
        for limit in ["max_inotify_instances", "max_inotify_watches"] {
            let mut site = Site::new("admission = \"journal\"");
            let script = format!("echo 0 >/proc/sys/user/{limit} && exec \"$0\" run --config \"$1\"");
            let _daemon = Daemon::start(
                unshare_command().args(["-U", "-r", "sh", "-c", &script, BINARY]).arg(site.path("worker.toml")),
            );
            await_status(&site);
            assert_answered(&mut site, 1);
        }
    }
}
