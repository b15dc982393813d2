//! Notices that an installation makes no progress, and names what it waits for. Nothing may interrupt dpkg, so
//! a person has to decide.
//!
//! The job does this because the daemon's sandbox hides other processes. It leaves its note in a file for the daemon.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_proto::base::text::format_duration;
use tokio::time::{Instant, sleep};

use super::machine::DpkgStamp;
use super::output::to_plain_ascii;
use super::plan::write_runtime_file;
use crate::host::read;
use crate::host::root::Root;

/// dpkg records each step of each package, and no single step should take this long.
const STALL_LIMIT: Duration = Duration::from_secs(15 * 60);
const CHECKS_PER_LIMIT: u32 = 30;
const PROC_FILE_MAX: u64 = 64 * 1024;
const DEPTH_MAX: usize = 64;

fn note_path(root: &Root) -> PathBuf {
    root.runtime().join("update-stalled")
}

/// Returns the note of an installation that is stuck.
#[must_use]
pub fn read_note(root: &Root) -> Option<String> {
    read::attribute(&note_path(root))
}

/// Removes the note, which a job that was killed may also have left.
pub fn clear_note(root: &Root) {
    let _ = std::fs::remove_file(note_path(root));
}

/// Keeps the note up to date for as long as it is polled.
pub async fn watch_dpkg(root: &Root) -> Infallible {
    let limit = shortened_for_tests("stall", STALL_LIMIT);
    let (mut stamp, mut changed_at) = (DpkgStamp::read(root), Instant::now());
    loop {
        sleep(limit / CHECKS_PER_LIMIT).await;
        let current = DpkgStamp::read(root);
        if current != stamp {
            (stamp, changed_at) = (current, Instant::now());
            clear_note(root);
        } else if changed_at.elapsed() >= limit
            && let Some(note) = describe_stall(root, std::process::id(), changed_at.elapsed())
        {
            let _ = write_runtime_file(&note_path(root), note.as_bytes());
        }
    }
}

fn describe_stall(root: &Root, job: u32, idle: Duration) -> Option<String> {
    let chain = longest_chain_below(root, job);
    let proc_file = |pid: u32, name: &str| read::text(&root.join(&format!("proc/{pid}/{name}")), PROC_FILE_MAX);
    // dpkg sets these for a maintainer script. Without them, it is a hook of apt or dpkg itself.
    let script = chain.iter().find_map(|pid| {
        let environment = proc_file(*pid, "environ")?;
        let value = |name| to_plain_ascii::<60>(environment.split('\0').find_map(|one| one.strip_prefix(name))?);
        Some((*pid, value("DPKG_MAINTSCRIPT_NAME=")?, value("DPKG_MAINTSCRIPT_PACKAGE=")?))
    });
    let last = *chain.last()?;
    let (program, idle) = (to_plain_ascii::<15>(proc_file(last, "comm")?.trim())?, format_duration(idle));
    let waits = format!("has not finished for {idle}, and waits for {program} (process {last})");
    // The last process may be one of many in a loop, so the fix names the script's own.
    Some(match script {
        Some((pid, name, package)) => {
            format!("the {name} of {package} {waits}. To make it fail, run `kill {pid}` on the node")
        }
        None => format!("apt {waits}. For details, run `systemctl status 'lucia-install-*'` on the node"),
    })
}

/// Returns the longest line of descendants of a process, its child first. A daemon that a package has started is no
/// longer one of them.
fn longest_chain_below(root: &Root, ancestor: u32) -> Vec<u32> {
    let parent_of = |name: String| {
        let status = read::text(&root.join(&format!("proc/{name}/status")), PROC_FILE_MAX)?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        Some((name.parse().ok()?, parent.trim().parse().ok()?))
    };
    let names = std::fs::read_dir(root.join("proc")).into_iter().flatten().flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| read::is_all_digits(name));
    let parents: BTreeMap<u32, u32> = names.filter_map(parent_of).collect();
    let chain_to = |pid: &u32| {
        let upwards: Vec<u32> =
            std::iter::successors(Some(*pid), |pid| parents.get(pid).copied()).take(DEPTH_MAX).collect();
        let depth = upwards.iter().position(|pid| *pid == ancestor)?;
        Some(upwards.into_iter().take(depth).rev().collect::<Vec<_>>())
    };
    parents.keys().filter_map(chain_to).max_by_key(Vec::len).unwrap_or_default()
}
