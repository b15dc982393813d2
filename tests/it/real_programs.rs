//! Helpers for stories that run the built programs.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_proto::base::ids::TaskId;
use lucia_tests::programs::Site;
use lucia_tests::sim::{Dialer, SimNode};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

/// Returns the directory of the programs, which cargo builds with the workspace's tests.
pub(crate) fn programs_dir() -> PathBuf {
    lucia_tests::programs::built_dir().unwrap()
}

/// Takes the `number`th machine from discovery to the end of its installation. The window must be open.
pub(crate) async fn install_node(site: &Site, target: &Dialer, number: u32) -> (SimNode, TaskId) {
    let mut node = SimNode::connect(target, number).await.unwrap();
    node.discover().await.unwrap();
    let fingerprint = node.key.public().fingerprint();
    let (shown, whole) = (fingerprint.verification_code().to_string(), fingerprint.to_string());
    let hostname = node.hostname.to_string();
    site.ctl(&[
        "machines",
        "approve",
        &shown,
        "--fingerprint",
        &whole,
        "--hostname",
        &hostname,
        "--disk",
        "sim-disk",
        "--yes",
    ])
    .unwrap();
    let task = node.install().await.unwrap();
    (node, task)
}

/// Like [`install_node`], and on to a heartbeat.
pub(crate) async fn join_node(site: &Site, target: &Dialer, number: u32) -> SimNode {
    let (mut node, task) = install_node(site, target, number).await;
    for _ in 0..200 {
        if node.enroll(&task).await.unwrap() {
            assert_eq!(node.heartbeat().await.unwrap().status, 200);
            return node;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("no certificate within 20 s");
}

/// Whether the controller at `target` completes a TLS handshake within 20 s.
pub(crate) async fn is_up(target: &Dialer) -> bool {
    for _ in 0..400 {
        if target.connect().await.is_ok() {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    false
}

/// Returns every file below `dir`, with its mode and contents.
pub(crate) fn snapshot(dir: &Path) -> Vec<(PathBuf, u32, Vec<u8>)> {
    let mut out = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let facts = path.symlink_metadata().unwrap();
        if facts.is_dir() {
            out.push((path.clone(), facts.permissions().mode(), Vec::new()));
            out.extend(snapshot(&path));
        } else if facts.is_file() {
            out.push((path.clone(), facts.permissions().mode(), fs::read(&path).unwrap()));
        }
    }
    out.sort();
    out
}

/// Makes later mounts private to this thread and to what it starts.
pub(crate) fn enter_private_mounts() -> nix::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount::<str, str, str, str>(None, "/", None, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None)
}

/// Runs a story in its own thread, which may mount in-memory disks so that disk latency does not slow the race. The
/// story's argument says whether it may.
pub(crate) fn run_with_tmpfs(story: impl AsyncFnOnce(bool) + Send + 'static) {
    let thread = std::thread::spawn(move || {
        let private = enter_private_mounts();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(story(private.is_ok()));
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}
