//! `make setup` always removes the file that keeps daemons from starting, however it exits.

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use lucia_qualification::program::Program;
use lucia_qualification::wait::wait_for;
use lucia_qualification::workspace;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

const LIMIT: Duration = Duration::from_secs(20);

/// The code around setup.sh's installation step, with a stand-in for apt. A shell cannot restore signals that the
/// test's parent ignores, as `nohup` does.
const SCRIPT: &str = r#"#!/usr/bin/env -S --default-signal=INT,HUP,TERM bash
set -euo pipefail
say() { printf '%s\n' "$*"; }
. "$1/tests/without-daemons.sh"
no_leftover "$2"
install() { "$@"; }
without_daemons "$2" install "${@:3}" || exit
"#;

struct SetupFixture(PathBuf);

impl SetupFixture {
    fn new(name: &str) -> Self {
        let path = workspace().join(format!("target/setup-test-{}-{name}", std::process::id()));
        fs::create_dir_all(path.join("sbin")).unwrap();
        let story = Self(path);
        story.write_executable("run", SCRIPT);
        // The fake apt prints its process id, and runs until it is killed or a minute has passed.
        story.write_executable("apt", "#!/bin/sh\n\"$1/sbin/policy-rc.d\" || echo $? >\"$1/said\"\necho $$ >\"$1/at\"\nmv \"$1/at\" \"$1/pid\"\nexec sleep 60\n");
        story.write_executable("quick", "#!/bin/sh\n\"$1/sbin/policy-rc.d\" || echo $? >\"$1/said\"\nexit 7\n");
        story
    }

    fn write_executable(&self, name: &str, text: &str) {
        // Write it from another process: another test's child may briefly inherit our open file, which then cannot be
        // executed (ETXTBSY).
        let mut install = Program::Install.command();
        install.args(["-m", "755", "/dev/stdin"]).arg(self.0.join(name)).stdin(Stdio::piped());
        let mut install = install.spawn().unwrap();
        install.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
        assert!(install.wait().unwrap().success());
    }

    fn policy_file(&self) -> PathBuf {
        self.0.join("sbin/policy-rc.d")
    }

    /// Starts a run in a process group of its own.
    fn start(&self, apt: &str) -> Child {
        let mut command = Program::Built(self.0.join("run")).command();
        command.arg(workspace()).arg(self.policy_file()).arg(self.0.join(apt)).arg(&self.0);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0).spawn().unwrap()
    }

    /// Runs to completion with an apt that exits by itself. Returns the status and output.
    fn run(&self) -> (Option<i32>, String) {
        let mut child = self.start("quick");
        let status = wait_for_exit(&mut child);
        let mut printed = String::new();
        child.stdout.take().unwrap().read_to_string(&mut printed).unwrap();
        (status.code(), printed)
    }

    /// Starts a run and waits until its apt is running and has consulted the file. Returns apt's process id.
    fn start_until_apt_runs(&self) -> (Child, Pid) {
        let child = self.start("apt");
        let pid = wait_for(LIMIT, || fs::read_to_string(self.0.join("pid")).ok()).expect("apt");
        fs::remove_file(self.0.join("pid")).unwrap();
        assert_eq!(fs::read_to_string(self.0.join("said")).unwrap(), "101\n");
        (child, Pid::from_raw(pid.trim().parse().unwrap()))
    }
}

impl Drop for SetupFixture {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn wait_for_exit(child: &mut Child) -> ExitStatus {
    wait_for(LIMIT, || child.try_wait().unwrap()).expect("an end")
}

fn process_group_id(child: &Child) -> Pid {
    Pid::from_raw(i32::try_from(child.id()).unwrap())
}

fn entry_count(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}

#[test]
fn interrupted_setup_removes_its_policy_file() {
    let story = SetupFixture::new("signals");
    assert_eq!(story.run(), (Some(7), String::new()));
    assert_eq!(
        (fs::read_to_string(story.0.join("said")).unwrap().as_str(), entry_count(&story.0.join("sbin"))),
        ("101\n", 0)
    );
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP] {
        let (mut child, _) = story.start_until_apt_runs();
        // Signal the whole group, as a terminal does on Ctrl-C.
        killpg(process_group_id(&child), signal).unwrap();
        let status = wait_for_exit(&mut child);
        assert_eq!(status.signal(), Some(signal as i32), "{status}");
        let gone = wait_for(LIMIT, || (entry_count(&story.0.join("sbin")) == 0).then_some(()));
        assert!(gone.is_some(), "{signal}");
    }
}

#[test]
fn next_setup_removes_leftovers_but_never_an_administrators_file() {
    let story = SetupFixture::new("killed");
    let (mut child, _) = story.start_until_apt_runs();
    killpg(process_group_id(&child), Signal::SIGKILL).unwrap();
    wait_for_exit(&mut child);
    assert!(story.policy_file().exists());
    let (status, printed) = story.run();
    assert!(status == Some(7) && printed.contains("removed") && printed.contains("policy-rc.d"), "{printed}");
    assert_eq!(entry_count(&story.0.join("sbin")), 0);

    // An apt that outlives its make setup keeps the file until it is done.
    let (mut child, apt) = story.start_until_apt_runs();
    for shell in shells_of(&child) {
        kill(shell, Signal::SIGKILL).unwrap();
    }
    wait_for_exit(&mut child);
    let (_, printed) = story.run();
    assert!(printed.contains("still installing") && story.policy_file().exists(), "{printed}");
    kill(apt, Signal::SIGKILL).unwrap();
    let free = wait_for(LIMIT, || story.run().1.contains("removed").then_some(()));
    assert!(free.is_some() && entry_count(&story.0.join("sbin")) == 0);

    for theirs in ["#!/bin/sh\nexit 101\n", "#!/bin/sh\n# mine\nexit 0\n", ""] {
        story.write_executable("sbin/policy-rc.d", theirs);
        assert_eq!(story.run(), (Some(7), String::new()));
        assert_eq!(fs::read_to_string(story.policy_file()).unwrap(), theirs);
    }
    fs::remove_file(story.policy_file()).unwrap();
    symlink("/nowhere", story.policy_file()).unwrap();
    assert_eq!(story.run().0, Some(7));
    assert!(story.policy_file().is_symlink());
}

/// The shells of a run: its leader, and the leader's child that holds the traps.
fn shells_of(child: &Child) -> Vec<Pid> {
    let leader = process_group_id(child);
    let children = fs::read_to_string(format!("/proc/{leader}/task/{leader}/children")).unwrap();
    let mut all: Vec<Pid> = children.split_whitespace().map(|pid| Pid::from_raw(pid.parse().unwrap())).collect();
    all.push(leader);
    all
}
