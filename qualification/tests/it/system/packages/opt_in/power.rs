//! A power cut during an upgrade of the agent.
//!
//! Killing a container loses nothing, because the host still writes its pages. So the node's disk is an ext4 of its own, which is
//! shut down at the chosen system call: whatever had not reached the disk by then is gone.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;

use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::program::Program;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::common::Scratch;
use crate::system::packages::fleet::{Fleet, NEWER, running_version, sh, wait_for_heartbeat};

const UPGRADE: &str = "dpkg -i /srv/newer/lucia-node-agent_*.deb";
/// As docs/install.md says.
const FINISH: &str = "dpkg --configure -a || true; apt install -y --reinstall lucia-node-agent";
const GO_BACK: &str = "rm -r /usr/lib/lucia/agent /usr/lib/lucia/former /usr/lib/lucia/releases
    systemctl stop lucia-agent-watch; rm -f /usr/lib/lucia/watcher /usr/lib/lucia/updates.json
    dpkg -i /srv/lucia/lucia-node-agent_*_amd64.deb; sync -f /";
const CALLS: &str = "/^(rename|unlink|symlink|link|mkdir|rmdir|fsync|execve)";

struct Disk<'a>(&'a Path);

impl Disk<'_> {
    fn run(&self, script: &str) -> bool {
        Program::Built("sh".into()).command().args(["-ec", script]).current_dir(self.0).status().unwrap().success()
    }

    /// `EXT4_IOC_SHUTDOWN`. With the journal kept, names survive without their unsynced data; without, both are lost.
    fn cut(&self, keep_journal: bool) {
        let flag = if keep_journal { 1 } else { 2 };
        assert!(self.run(&format!("perl -e 'ioctl(STDIN, 0x8004587d, $flag = pack(q(L), {flag})) or die $!' <web-1")));
    }
}

impl Drop for Disk<'_> {
    fn drop(&mut self) {
        self.run("umount --lazy web-1");
    }
}

/// Upgrades under strace, and calls `cut` with the upgrade held at call number `at`. Returns the calls up to there.
fn upgrade(server: &Node, at: Option<usize>, cut: impl FnOnce()) -> Vec<String> {
    let inside = server.command(&["sh", "-c", &format!("{UPGRADE} >/dev/null 2>&1")]);
    let mut strace = Program::Built("strace".into()).command();
    strace.args(["-fqqyz", "--seccomp-bpf", "--signal=none", &format!("--trace={CALLS}")]);
    // Gives this process the time to stop strace, and with it the next traced call.
    strace.arg(format!("--inject={CALLS}:delay_exit=2ms")).arg(inside.get_program()).args(inside.get_args());
    let mut strace = strace.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(strace.stderr.take().unwrap()).lines();
    let calls = lines.by_ref().take(at.map_or(usize::MAX, |at| at + 1)).map(Result::unwrap).collect();
    let pid = Pid::from_raw(strace.id().try_into().unwrap());
    kill(pid, Signal::SIGSTOP).unwrap();
    cut();
    strace.kill().unwrap();
    strace.wait().unwrap();
    calls
}

#[test]
fn node_survives_a_power_cut_anywhere_in_an_upgrade() {
    let scratch = Scratch::new("power");
    let disk = Disk(&scratch.0);
    // Without noauto_da_alloc, ext4 covers up for a program that renames without fsync.
    let mount = "mount -o loop,noauto_da_alloc disk web-1";
    let mut fleet = Fleet::start(&scratch, &super::versions(), [Suite::Bookworm, Suite::Trixie]);
    // Mounted only now: the site's mount namespace would have kept the file system open across the cuts.
    fleet.server.stop().unwrap();
    assert!(disk.run(&format!("mv web-1 joined; mkdir web-1; truncate -s 2G disk; mkfs.ext4 -q disk; {mount}")));
    assert!(disk.run("cp -a joined/root web-1"));
    fleet.server = Node::boot(fleet.server_spec.clone()).unwrap();
    sh(&fleet.server, "sh /srv/newer/add-repository");
    let calls = upgrade(&fleet.server, None, || ());
    assert_eq!(running_version(&fleet.server), NEWER, "{calls:#?}");
    // Every call on what the agent needs to start, and a sample of the rest, which is mostly dpkg's database.
    let matters = |call: &str| {
        ["/usr/lib/lucia", "/usr/bin/lucia", "/system/lucia", "tmpfiles.d/"].iter().any(|path| call.contains(path))
    };
    let mut survivors = BTreeMap::<String, u32>::new();
    for (at, call) in calls.iter().enumerate().filter(|(at, call)| matters(call) || at % 12 == 0) {
        // Losing the journal leads back to the last fsync, so that case needs trying only there.
        let keep_journal = !call.contains("fsync(");
        sh(&fleet.server, GO_BACK);
        wait_for_heartbeat(&fleet.server);
        let reached = upgrade(&fleet.server, Some(at), || disk.cut(keep_journal));
        println!("cut at {at} of {}, journal kept: {keep_journal}: {}", calls.len(), reached.last().unwrap());
        drop(fleet.server);
        assert!(disk.run(&format!("umount web-1; {mount}")));
        fleet.server = Node::boot(fleet.server_spec.clone()).unwrap();
        wait_for_heartbeat(&fleet.server);
        *survivors.entry(running_version(&fleet.server)).or_default() += 1;
        sh(&fleet.server, FINISH);
        assert_eq!(running_version(&fleet.server), NEWER);
    }
    println!("version that ran after the cut: {survivors:?}");
    assert_eq!(survivors.len(), 2, "the cuts must fall on both sides of the switch");
}
