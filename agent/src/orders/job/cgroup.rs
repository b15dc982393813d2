//! The cgroup of a job's unit: its processes and what they used, under cgroup v2 or the hybrid layout.

use lucia_daemon::failure::Failure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::host::read_text;
use crate::host::root::Root;

/// Where a cgroup file may be, under `/sys/fs/cgroup`.
const HIERARCHIES: [&str; 4] = ["", "unified", "systemd", "memory"];
const FILE_MAX: u64 = 64 * 1024;

/// Proof that this process runs in its job's unit, so that signalling the cgroup hits nothing else.
#[derive(Debug)]
pub(super) struct JobCgroup {
    root: Root,
    path: String,
}

impl JobCgroup {
    pub(super) fn for_unit(root: &Root, unit: &str) -> Result<Self, Failure> {
        let text = read_text(&root.join("proc/self/cgroup"), FILE_MAX)?;
        let mut paths = text.lines().filter_map(|line| line.splitn(3, ':').nth(2));
        let path = paths.find(|path| path.rsplit('/').next() == Some(unit));
        let path = path.ok_or_else(|| Failure::new(format!("this job runs only in {unit}, which the agent starts")))?;
        Ok(Self { root: root.clone(), path: path.to_owned() })
    }

    fn read_control_file(&self, file: &str) -> Option<String> {
        let path = |hierarchy| self.root.join(&format!("sys/fs/cgroup/{hierarchy}{}/{file}", self.path));
        HIERARCHIES.iter().find_map(|hierarchy| read_text(&path(hierarchy), FILE_MAX).ok())
    }

    fn read_number(&self, file: &str, key: &str) -> Option<u64> {
        self.read_control_file(file)?.lines().find_map(|line| line.strip_prefix(key)?.parse().ok())
    }

    /// Sends `signal`, if any, to every other process in the cgroup. Returns whether there are any.
    pub(super) fn signal_remaining_processes(&self, signal: Option<Signal>) -> bool {
        let text = self.read_control_file("cgroup.procs").unwrap_or_default();
        let pids = text.lines().filter_map(|pid| pid.parse().ok()).filter(|pid| *pid > 1).map(Pid::from_raw);
        pids.filter(|pid| *pid != Pid::this()).map(|pid| kill(pid, signal)).fold(false, |_, _| true)
    }

    pub(super) fn cpu_millis(&self) -> Option<u64> {
        Some(self.read_number("cpu.stat", "usage_usec ")? / 1000)
    }

    pub(super) fn peak_memory_bytes(&self) -> Option<u64> {
        self.read_number("memory.peak", "").or_else(|| self.read_number("memory.max_usage_in_bytes", ""))
    }

    pub(super) fn ran_out_of_memory(&self) -> bool {
        ["memory.events", "memory.oom_control"].iter().any(|file| self.read_number(file, "oom_kill ") > Some(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn usage_is_read_only_from_the_jobs_cgroup() {
        let scratch = Scratch::new();
        scratch.put("proc/self/cgroup", "0::/lucia.slice/job.service\n");
        let put = |file, text| scratch.put(&format!("sys/fs/cgroup/lucia.slice/job.service/{file}"), text);
        let cgroup = JobCgroup::for_unit(&scratch.root(), "job.service").unwrap();
        let usage = || (cgroup.cpu_millis(), cgroup.peak_memory_bytes(), cgroup.ran_out_of_memory());
        assert_eq!(usage(), (None, None, false));
        put("cpu.stat", "usage_usec 2500000\nuser_usec 7\n");
        put("memory.peak", "4096\n");
        put("memory.events", "oom 0\noom_kill 1\noom_group_kill 0\n");
        assert_eq!(usage(), (Some(2500), Some(4096), true));
        assert!(JobCgroup::for_unit(&scratch.root(), "b.service").is_err());
    }
}
