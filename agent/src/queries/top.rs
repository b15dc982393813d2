//! `top`: what units, containers and processes use during one second.
//!
//! Of a process, only `/proc/PID/stat` is read. Its command line and environment can hold secrets.

use std::time::Duration;

use lucia_proto::base::bounded::{Counted, Text};
use lucia_proto::base::limits::DISK_BYTES_MAX;
use lucia_proto::node::queries::TopLists;
use lucia_proto::node::usage::Consumer;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::docker::DockerClient;
use crate::docker::project::name_or_short_id;
use crate::host::read;
use crate::host::root::Root;
use crate::usage::cgroups::{Cgroup, CgroupTree, IoBytes, per_second, thousandths};
use crate::usage::ranking::busiest;

const SAMPLE: Duration = Duration::from_secs(1);
const PROCESSES_MAX: usize = 32_768;
const STAT_MAX: u64 = 4096;
/// `/proc` counts CPU time in hundredths of a second.
const MICROS_PER_TICK: u64 = 10_000;

/// Each reading has its own time, because a busy machine can interrupt the agent between two of them.
struct CgroupReading {
    at: Instant,
    cpu_micros: Option<u64>,
    io: Option<IoBytes>,
}

impl CgroupReading {
    fn take(tree: &CgroupTree, cgroup: &Cgroup) -> Self {
        Self { at: Instant::now(), cpu_micros: tree.cpu_micros(cgroup), io: tree.io_bytes(Some(cgroup)) }
    }
}

struct ProcessReading {
    pid: u32,
    at: Instant,
    name: String,
    /// Tells it from an earlier process with the same id.
    started: u64,
    cpu_micros: u64,
    resident_pages: u64,
}

impl ProcessReading {
    /// Reads the fields of proc_pid_stat(5). A process chooses its name, so only the last parenthesis ends that.
    fn take(root: &Root, pid: u32) -> Option<Self> {
        let stat = read::text(&root.join(&format!("proc/{pid}/stat")), STAT_MAX)?;
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        let field = |number: usize| rest.split(' ').nth(number - 3)?.parse::<u64>().ok();
        let cpu_micros = field(14)?.checked_add(field(15)?)?.checked_mul(MICROS_PER_TICK)?;
        let (started, resident_pages) = (field(22)?, field(24)?);
        Some(Self { pid, at: Instant::now(), name: name.to_owned(), started, cpu_micros, resident_pages })
    }
}

pub(super) async fn sample_top(root: &Root) -> TopLists {
    let (start, tree) = (Instant::now(), CgroupTree::new(root));
    let cgroups = tree.find_all();
    let before: Vec<_> = cgroups.iter().flatten().map(|cgroup| CgroupReading::take(&tree, cgroup)).collect();
    let processes_before = read_processes(root);
    let (end, engine) = (Instant::now() + SAMPLE, DockerClient::if_running(root));
    // An overloaded engine must not delay the answer, which is needed most at such a time.
    let listed = match engine {
        Some(engine) => timeout_at(end, engine.list_containers()).await.ok().and_then(Result::ok).unwrap_or_default(),
        None => Vec::new(),
    };
    sleep_until(end).await;
    let (mut units, mut containers) = (Vec::new(), Vec::new());
    for (cgroup, before) in cgroups.iter().flatten().zip(&before) {
        if cgroup.is_container {
            containers.extend(measure_cgroup(&tree, cgroup, name_or_short_id(&listed, &cgroup.name), before));
        } else {
            units.extend(measure_cgroup(&tree, cgroup, &cgroup.name, before));
        }
    }
    let has_containers = cgroups.is_some() && (engine.is_some() || !containers.is_empty());
    TopLists {
        units: cgroups.is_some().then(|| busiest(units)),
        containers: has_containers.then(|| busiest(containers)),
        processes: processes_before.and_then(|before| busiest_processes(root, &before, start)),
    }
}

fn measure_cgroup(tree: &CgroupTree, cgroup: &Cgroup, name: &str, before: &CgroupReading) -> Option<Consumer> {
    let after = CgroupReading::take(tree, cgroup);
    let (elapsed, io) = (after.at - before.at, before.io.zip(after.io));
    Some(Consumer {
        name: Text::from_str_lossy(name)?,
        pid: None,
        cpu_millicores: before.cpu_micros.zip(after.cpu_micros).and_then(|(old, new)| thousandths(old, new, elapsed)),
        memory_bytes: tree.memory_bytes(cgroup),
        read_per_second: io.and_then(|(old, new)| per_second(old.read, new.read, elapsed)),
        written_per_second: io.and_then(|(old, new)| per_second(old.written, new.written, elapsed)),
    })
}

/// Returns the processes in the order of their ids, as `/proc` lists them. Where PID 1 is hidden, so are nearly all
/// others, and a list of the rest would mislead.
fn read_processes(root: &Root) -> Option<Vec<ProcessReading>> {
    ProcessReading::take(root, 1)?;
    let entries = std::fs::read_dir(root.join("proc")).ok()?.map_while(Result::ok);
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).take(PROCESSES_MAX);
    let mut processes = Vec::<ProcessReading>::new();
    for process in pids.filter_map(|pid| ProcessReading::take(root, pid)) {
        processes.insert(processes.partition_point(|other| other.pid < process.pid), process);
    }
    Some(processes)
}

fn busiest_processes<const MAX: usize>(
    root: &Root,
    before: &[ProcessReading],
    start: Instant,
) -> Option<Counted<Consumer, MAX>> {
    let page_bytes = u64::try_from(nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE).ok()??).ok()?;
    let measure = |after: ProcessReading| {
        let earlier = before.binary_search_by_key(&after.pid, |old| old.pid).ok().and_then(|index| before.get(index));
        // A new process has used all of its time during the sample.
        let (at, cpu_micros) =
            earlier.filter(|old| old.started == after.started).map_or((start, 0), |old| (old.at, old.cpu_micros));
        Some(Consumer {
            // An empty name must not hide a process.
            name: Text::from_str_lossy(&after.name).or_else(|| Text::from_str_lossy("?"))?,
            pid: Some(after.pid),
            cpu_millicores: thousandths(cpu_micros, after.cpu_micros, after.at - at),
            memory_bytes: after.resident_pages.checked_mul(page_bytes).filter(|bytes| *bytes < DISK_BYTES_MAX),
            read_per_second: None,
            written_per_second: None,
        })
    };
    Some(busiest(read_processes(root)?.into_iter().filter_map(measure).collect()))
}

#[cfg(test)]
mod tests;
