//! Disk I/O, pressure and the usage of containers, from the growth of counters between two readings.

use std::time::Duration;

use lucia_proto::base::bounded::{Counted, Text};
use lucia_proto::node::usage::{Activity, CONTAINERS_LISTED_MAX, Consumer};
use tokio::time::Instant;

use super::cgroups::{CgroupTree, IoBytes, per_second, thousandths};
use super::ranking::busiest;
use crate::docker::DockerClient;
use crate::host::read;
use crate::host::root::Root;

/// The kernel counts in these, whatever a disk's own sectors are.
const SECTOR_BYTES: u64 = 512;

/// The id and the name of each container that the engine has listed.
pub type ContainerNames = Vec<(String, Text<1, 128>)>;

/// The counters of the last reading.
#[derive(Debug, Default)]
pub(super) struct ActivityCounters {
    at: Option<Instant>,
    /// The I/O, and how many disks it is the sum of.
    io: Option<(IoBytes, usize)>,
    /// For CPU, memory and I/O.
    stalled_micros: [Option<u64>; 3],
    /// Each container's id and CPU time.
    containers: Vec<(String, Option<u64>)>,
    pub(super) names: ContainerNames,
}

impl ActivityCounters {
    /// Rereads the counters, and returns what has happened since the last call.
    pub(super) fn sample(&mut self, root: &Root, now: Instant) -> Activity {
        let elapsed = self.at.replace(now).map_or(Duration::ZERO, |before| now - before);
        // In a container, /proc and /sys/block describe its host.
        let (tree, is_guest) = (CgroupTree::new(root), root.is_container());
        let io = if is_guest { tree.io_bytes(None).map(|io| (io, 1)) } else { disk_io(root) };
        // A disk that has just been attached would add all of its past at once.
        let io = std::mem::replace(&mut self.io, io).zip(io).filter(|(old, new)| old.1 == new.1);
        let mut pressure = [None; 3];
        for ((resource, last), share) in ["cpu", "memory", "io"].iter().zip(&mut self.stalled_micros).zip(&mut pressure)
        {
            let path = if is_guest {
                tree.directory("unified").join(format!("{resource}.pressure"))
            } else {
                root.join(&format!("proc/pressure/{resource}"))
            };
            let micros = read::attribute(&path).as_deref().and_then(parse_stalled_micros);
            let stalled = std::mem::replace(last, micros).zip(micros);
            *share = stalled.and_then(|(old, new)| thousandths(old, new, elapsed)?.min(1000).try_into().ok());
        }
        let [cpu_pressure_permille, memory_pressure_permille, io_pressure_permille] = pressure;
        Activity {
            disk_read_per_second: io.and_then(|((old, _), (new, _))| per_second(old.read, new.read, elapsed)),
            disk_written_per_second: io.and_then(|((old, _), (new, _))| per_second(old.written, new.written, elapsed)),
            io_wait_permille: None,
            cpu_pressure_permille,
            memory_pressure_permille,
            io_pressure_permille,
            containers: self.sample_containers(root, &tree, elapsed),
        }
    }

    /// A container is counted at once, and listed when it has a name and a rate.
    fn sample_containers(
        &mut self,
        root: &Root,
        tree: &CgroupTree,
        elapsed: Duration,
    ) -> Option<Counted<Consumer, CONTAINERS_LISTED_MAX>> {
        let (former, mut consumers) = (std::mem::take(&mut self.containers), Vec::new());
        DockerClient::if_running(root)?;
        for cgroup in tree.find_all()?.into_iter().filter(|cgroup| cgroup.is_container) {
            let cpu_micros = tree.cpu_micros(&cgroup);
            if let Some((_, before)) = former.iter().find(|(id, _)| *id == cgroup.name)
                && let Some((_, name)) = self.names.iter().find(|(id, _)| *id == cgroup.name)
            {
                consumers.push(Consumer {
                    name: name.clone(),
                    pid: None,
                    cpu_millicores: before.zip(cpu_micros).and_then(|(old, new)| thousandths(old, new, elapsed)),
                    memory_bytes: tree.memory_bytes(&cgroup),
                    read_per_second: None,
                    written_per_second: None,
                });
            }
            self.containers.push((cgroup.name, cpu_micros));
        }
        Some(Counted { count: self.containers.len().try_into().unwrap_or(u32::MAX), ..busiest(consumers) })
    }
}

/// Sums the physical disks. A partition, an array, a volume or a further path to a disk would count the same bytes again.
fn disk_io(root: &Root) -> Option<(IoBytes, usize)> {
    let all = root.join("sys/block");
    let is_physical =
        |name: &str| all.join(name).join("device").exists() && !read::is_flag_set(&all.join(name).join("hidden"));
    let (disks, mut sum) = (read::sorted_entry_names(&all, is_physical), IoBytes::default());
    for disk in &disks {
        let stat = read::attribute(&all.join(disk).join("stat"))?;
        let bytes = |field| stat.split_ascii_whitespace().nth(field)?.parse::<u64>().ok()?.checked_mul(SECTOR_BYTES);
        sum = IoBytes { read: sum.read.checked_add(bytes(2)?)?, written: sum.written.checked_add(bytes(6)?)? };
    }
    (!disks.is_empty()).then_some((sum, disks.len()))
}

/// Returns for how long at least one task has waited, from `some avg10=0.00 avg60=0.00 avg300=0.00 total=0`.
fn parse_stalled_micros(pressure: &str) -> Option<u64> {
    pressure.lines().next()?.strip_prefix("some ")?.rsplit_once("total=")?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::host::scratch::Scratch;

    /// Returns a function that takes a reading at the given second.
    fn sampler(scratch: &Scratch) -> impl Fn(&mut ActivityCounters, u64) -> Value {
        let (root, start) = (scratch.root(), Instant::now());
        move |counters, second| json!(counters.sample(&root, start + Duration::from_secs(second)))
    }

    #[test]
    fn host_counts_each_byte_once_and_guest_only_its_own() {
        let (scratch, mut counters) = (Scratch::new(), ActivityCounters::default());
        let sample = sampler(&scratch);
        let mut sample_at = |second: u64| {
            for disk in ["sda", "nvme0n1", "nvme0c0n1", "dm-0", "sdb"] {
                scratch.put(&format!("sys/block/{disk}/stat"), &format!("  9 9 {second} 9 9 9 {} 9 0\n", 2 * second));
            }
            let pressure =
                |micros: u64| format!("some avg10=9.00 total={}\nfull avg10=0.00 total=0\n", micros * second);
            scratch.put("proc/pressure/cpu", &pressure(250_000));
            scratch.put("proc/pressure/io", &pressure(1_010_000));
            scratch.put("sys/fs/cgroup/memory.pressure", &pressure(1000));
            scratch.put("sys/fs/cgroup/io.stat", &format!("8:0 rbytes={second} wbytes=0\n"));
            sample(&mut counters, second)
        };
        for file in ["sda/device", "nvme0n1/device", "nvme0c0n1/device", "nvme0c0n1/hidden"] {
            scratch.put(&format!("sys/block/{file}"), "1\n");
        }
        assert_eq!(sample_at(30), json!({}));
        let host = json!({
            "diskReadPerSecond": 1024, "diskWrittenPerSecond": 2048, "cpuPressurePermille": 250, "ioPressurePermille": 1000,
        });
        assert_eq!(sample_at(60), host);
        scratch.put("sys/block/sdb/device", "");
        assert_eq!(sample_at(90).get("diskReadPerSecond"), None);
        assert_eq!(sample_at(120)["diskReadPerSecond"], 1536);
        scratch.put("run/systemd/container", "lxc");
        scratch.put("sys/fs/cgroup/cgroup.controllers", "");
        sample_at(150);
        assert_eq!(
            sample_at(180),
            json!({"diskReadPerSecond": 1, "diskWrittenPerSecond": 0, "memoryPressurePermille": 1})
        );
    }

    #[test]
    fn containers_are_counted_before_they_are_listed() {
        let (scratch, mut counters) = (Scratch::new(), ActivityCounters::default());
        let (sample, [web, foreign]) = (sampler(&scratch), ["a", "b"].map(|digit| digit.repeat(64)));
        scratch.put("run/docker.pid", &std::process::id().to_string());
        scratch.put("run/docker.sock", "");
        scratch.put("sys/fs/cgroup/cgroup.controllers", "");
        for (reading, name) in (0_u64..).zip([None, None, Some("web"), Some("renamed")]) {
            counters.names = Vec::from_iter(name.map(|name| (web.clone(), name.parse().unwrap())));
            for id in [&web, &foreign] {
                let put = |file: &str, text: &str| scratch.put(&format!("sys/fs/cgroup/docker/{id}/{file}"), text);
                put("cpu.stat", &format!("usage_usec {}\n", reading * 15_000_000));
                put("memory.current", "9000\n");
                put("memory.stat", "inactive_file 2000\n");
            }
            let listed =
                Vec::from_iter(name.map(|name| json!({"name": name, "cpuMillicores": 500, "memoryBytes": 7000})));
            assert_eq!(sample(&mut counters, reading * 30)["containers"], json!({"count": 2, "first": listed}));
        }
        scratch.put("run/docker.pid", "");
        assert_eq!((sample(&mut counters, 900), counters.containers.len()), (json!({}), 0));
    }
}
