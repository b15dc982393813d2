//! What units and containers use, read from their cgroups under cgroup v2 or the hybrid layout.
//!
//! The figures are those of the tools that people compare them with. A unit's memory includes its page cache, as in
//! `systemd-cgtop`, and a container's leaves out the inactive part, as in `docker stats`.

use std::path::PathBuf;
use std::time::Duration;

use lucia_proto::base::limits::DISK_BYTES_MAX;

use crate::host::read;
use crate::host::root::Root;

const FILE_MAX: u64 = 64 * 1024;
/// The most directories that one search finds.
const DIRECTORIES_MAX: usize = 4096;
const DEPTH_MAX: usize = 8;
/// The kinds of unit that have processes. A slice only groups others.
const UNIT_SUFFIXES: [&str; 5] = [".service", ".scope", ".socket", ".mount", ".swap"];

/// The cgroup of one unit or container, with all that is below it.
#[derive(Debug)]
pub(crate) struct Cgroup {
    /// The unit's name, or the container's id.
    pub(crate) name: String,
    pub(crate) is_container: bool,
    /// Its path in each hierarchy.
    path: String,
}

/// Bytes read from disks and written to them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct IoBytes {
    pub(crate) read: u64,
    pub(crate) written: u64,
}

/// The machine's cgroups.
#[derive(Debug)]
pub(crate) struct CgroupTree {
    base: PathBuf,
    is_unified: bool,
}

impl CgroupTree {
    pub(crate) fn new(root: &Root) -> Self {
        let base = root.join("sys/fs/cgroup");
        Self { is_unified: base.join("cgroup.controllers").exists(), base }
    }

    /// Finds the units and containers, none of which is inside another. Returns `None` if the tree cannot be read.
    pub(crate) fn find_all(&self) -> Option<Vec<Cgroup>> {
        let top = self.directory("systemd");
        let (mut found, mut pending, mut room) = (Vec::new(), vec![(String::new(), 0)], DIRECTORIES_MAX);
        while let Some((parent, depth)) = pending.pop() {
            let entries = match std::fs::read_dir(top.join(&parent)) {
                Ok(entries) => entries.map_while(Result::ok),
                Err(_) if depth == 0 => return None,
                Err(_) => continue,
            };
            for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())).take(room) {
                room -= 1;
                let Ok(name) = entry.file_name().into_string() else { continue };
                let path = format!("{parent}{name}/");
                if let Some(id) = container_id(&name) {
                    found.push(Cgroup { name: id.to_owned(), is_container: true, path });
                } else if UNIT_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
                    // systemd puts an underscore before a name that could be one of the kernel's files.
                    let name = name.strip_prefix('_').unwrap_or(&name).to_owned();
                    found.push(Cgroup { name, is_container: false, path });
                } else if depth < DEPTH_MAX {
                    pending.push((path, depth + 1));
                }
            }
        }
        Some(found)
    }

    /// Returns the CPU time that it has used, in microseconds.
    pub(crate) fn cpu_micros(&self, cgroup: &Cgroup) -> Option<u64> {
        let legacy = || self.read("cpuacct", &cgroup.path, "cpuacct.usage")?.trim().parse::<u64>().ok();
        let nanos = if self.is_unified { None } else { legacy() };
        nanos
            .map(|nanos| nanos / 1000)
            .or_else(|| value_of(&self.read("unified", &cgroup.path, "cpu.stat")?, "usage_usec"))
    }

    pub(crate) fn memory_bytes(&self, cgroup: &Cgroup) -> Option<u64> {
        let (file, inactive) = if self.is_unified {
            ("memory.current", "inactive_file")
        } else {
            ("memory.usage_in_bytes", "total_inactive_file")
        };
        let mut bytes: u64 = self.read("memory", &cgroup.path, file)?.trim().parse().ok()?;
        if cgroup.is_container {
            let cache = value_of(&self.read("memory", &cgroup.path, "memory.stat")?, inactive)?;
            // The two files are not read at one instant.
            bytes = bytes.checked_sub(cache).unwrap_or(bytes);
        }
        (bytes < DISK_BYTES_MAX).then_some(bytes)
    }

    /// Returns the I/O of a cgroup on all disks, or with `None` that of the whole tree.
    pub(crate) fn io_bytes(&self, cgroup: Option<&Cgroup>) -> Option<IoBytes> {
        let (file, read, written) = if self.is_unified {
            ("io.stat", " rbytes=", " wbytes=")
        } else {
            ("blkio.throttle.io_service_bytes_recursive", " Read ", " Write ")
        };
        let text = self.read("blkio", cgroup.map_or("", |cgroup| &cgroup.path), file)?;
        let sum = |key: &str| {
            let mut numbers = text.lines().filter_map(|line| line.split_once(key)?.1.split(' ').next());
            numbers.try_fold(0_u64, |sum, number| sum.checked_add(number.parse().ok()?))
        };
        Some(IoBytes { read: sum(read)?, written: sum(written)? })
    }

    /// Returns where a hierarchy of the hybrid layout is mounted, or where the only one is.
    pub(super) fn directory(&self, hierarchy: &str) -> PathBuf {
        if self.is_unified { self.base.clone() } else { self.base.join(hierarchy) }
    }

    fn read(&self, hierarchy: &str, path: &str, file: &str) -> Option<String> {
        read::text(&self.directory(hierarchy).join(path).join(file), FILE_MAX)
    }
}

/// Docker's systemd driver names a container's cgroup `docker-ID.scope`, and its other driver `ID`.
pub(crate) fn container_id(name: &str) -> Option<&str> {
    let id = name.strip_prefix("docker-").and_then(|rest| rest.strip_suffix(".scope")).unwrap_or(name);
    (id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}

/// Reads the line `KEY NUMBER`.
fn value_of(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')?.parse().ok())
}

/// Returns a counter's growth in a second, or `None` if it has started again or no time has passed.
pub(crate) fn per_second(before: u64, after: u64, elapsed: Duration) -> Option<u64> {
    let rate = (u128::from(after.checked_sub(before)?) * 1_000_000).checked_div(elapsed.as_micros())?;
    u64::try_from(rate).ok().filter(|rate| *rate < DISK_BYTES_MAX)
}

/// Returns the growth of a counter of microseconds, in thousandths of the time that has passed.
pub(crate) fn thousandths(before_micros: u64, after_micros: u64, elapsed: Duration) -> Option<u32> {
    ((per_second(before_micros, after_micros, elapsed)? + 500) / 1000).try_into().ok()
}
