//! CPU time and memory of processes, and which CPU they run on.

use std::sync::LazyLock;
use std::time::Duration;

use lucia_tests::sim::Failure;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::kill;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;

/// The CPUs that this process was started with. "CPU 0" and "CPU 1" are the first two of them.
static ALLOWED_CPUS: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let allowed = sched_getaffinity(Pid::from_raw(0)).unwrap_or_default();
    (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).collect()
});

fn cpu_set(indices: &[usize]) -> Result<CpuSet, Failure> {
    let mut set = CpuSet::new();
    for index in indices {
        set.set(*ALLOWED_CPUS.iter().cycle().nth(*index).ok_or("cannot read the allowed CPUs")?)?;
    }
    Ok(set)
}

/// Pins the calling thread, and anything it starts later, to one CPU.
pub(crate) fn pin(cpu: usize) -> Result<(), Failure> {
    pin_process(Pid::from_raw(0), cpu)
}

/// Pins a process to one CPU. Threads that it starts later inherit this.
pub(crate) fn pin_process(pid: Pid, cpu: usize) -> Result<(), Failure> {
    Ok(sched_setaffinity(pid, &cpu_set(&[cpu])?)?)
}

/// Lets the calling thread, and what it starts from now on, run on both CPUs.
pub(crate) fn unpin() -> Result<(), Failure> {
    Ok(sched_setaffinity(Pid::from_raw(0), &cpu_set(&[0, 1])?)?)
}

/// Raises the open file limit to the maximum, also for children, since each node needs a connection.
pub(crate) fn raise_file_limit() -> Result<(), Failure> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, most, most)?)
}

/// CPU time of this thread.
pub(crate) fn thread_time() -> Result<Duration, Failure> {
    Ok(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?.into())
}

/// CPU time of another process, all its threads.
pub(crate) fn process_time(pid: i32) -> Result<Duration, Failure> {
    let pid = Pid::from_raw(pid);
    kill(pid, None)?;
    Ok(clock_gettime(ClockId::pid_cpu_clock_id(pid)?)?.into())
}

/// Resident memory of another process in bytes.
pub(crate) fn resident_bytes(pid: i32) -> Result<u64, Failure> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages: u64 = text.split(' ').nth(1).ok_or("statm has no second field")?.parse()?;
    Ok(pages * 4096)
}
