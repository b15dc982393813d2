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
/// How often the engine is asked for one container's name. It lists a container only some time after its cgroup appears.
const LOOKUPS_MAX: u8 = 3;
/// After this many readings, the engine is asked again, because containers can be renamed.
const NAMES_VALID_READINGS: u32 = 20;

/// The counters of the last reading.
#[derive(Debug, Default)]
pub(super) struct ActivityCounters {
    at: Option<Instant>,
    /// The I/O, and how many disks it is the sum of.
    io: Option<(IoBytes, usize)>,
    /// For CPU, memory and I/O.
    stalled_micros: [Option<u64>; 3],
    containers: Vec<ContainerCounter>,
    readings_since_lookup: u32,
}

#[derive(Debug)]
struct ContainerCounter {
    id: String,
    name: Option<Text<1, 128>>,
    lookups: u8,
    cpu_micros: Option<u64>,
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

    /// A container is listed from its second reading on, when it has a name and a rate.
    fn sample_containers(
        &mut self,
        root: &Root,
        tree: &CgroupTree,
        elapsed: Duration,
    ) -> Option<Counted<Consumer, CONTAINERS_LISTED_MAX>> {
        let (mut former, mut consumers) = (std::mem::take(&mut self.containers), Vec::new());
        DockerClient::if_running(root)?;
        self.readings_since_lookup = self.readings_since_lookup.saturating_add(1);
        for cgroup in tree.find_all()?.into_iter().filter(|cgroup| cgroup.is_container) {
            let cpu_micros = tree.cpu_micros(&cgroup);
            let Some(index) = former.iter().position(|old| old.id == cgroup.name) else {
                self.containers.push(ContainerCounter { id: cgroup.name, name: None, lookups: 0, cpu_micros });
                continue;
            };
            let old = former.swap_remove(index);
            consumers.extend(old.name.clone().map(|name| Consumer {
                name,
                pid: None,
                cpu_millicores: old.cpu_micros.zip(cpu_micros).and_then(|(old, new)| thousandths(old, new, elapsed)),
                memory_bytes: tree.memory_bytes(&cgroup),
                read_per_second: None,
                written_per_second: None,
            }));
            self.containers.push(ContainerCounter { cpu_micros, ..old });
        }
        Some(busiest(consumers))
    }

    /// The engine's list is long, so it is not fetched for each reading.
    fn needs_names(&self) -> bool {
        let is_old = self.readings_since_lookup >= NAMES_VALID_READINGS;
        self.containers.iter().any(|one| is_old || (one.name.is_none() && one.lookups < LOOKUPS_MAX))
    }

    fn set_names<'a>(&mut self, name_of: impl Fn(&str) -> Option<&'a str>) {
        self.readings_since_lookup = 0;
        for container in &mut self.containers {
            container.name = name_of(&container.id).and_then(Text::from_str_lossy);
            container.lookups = container.lookups.saturating_add(1);
        }
    }

    pub(super) async fn refresh_names(&mut self, root: &Root) {
        if self.needs_names()
            && let Some(engine) = DockerClient::if_running(root)
            && let Ok(names) = engine.names_by_id().await
        {
            self.set_names(|id| names.get(id).map(String::as_str));
        }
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
    fn containers_get_their_names_with_few_lookups() {
        let (scratch, mut counters) = (Scratch::new(), ActivityCounters::default());
        let (sample, [web, foreign]) = (sampler(&scratch), ["a", "b"].map(|digit| digit.repeat(64)));
        scratch.put("run/docker.pid", &std::process::id().to_string());
        scratch.put("run/docker.sock", "");
        scratch.put("sys/fs/cgroup/cgroup.controllers", "");
        let mut lookups = Vec::new();
        for reading in 0..30_u64 {
            for id in [&web, &foreign] {
                let put = |file: &str, text: &str| scratch.put(&format!("sys/fs/cgroup/docker/{id}/{file}"), text);
                put("cpu.stat", &format!("usage_usec {}\n", reading * 15_000_000));
                put("memory.current", "9000\n");
                put("memory.stat", "inactive_file 2000\n");
            }
            let listed = sample(&mut counters, reading * 30)["containers"]["first"].take();
            let one = |name: &str| json!([{"name": name, "cpuMillicores": 500, "memoryBytes": 7000}]);
            let expected = match reading {
                0 => json!([]),
                1..=22 => one("web"),
                _ => one("renamed"),
            };
            assert_eq!(listed, expected, "{reading}");
            if counters.needs_names() {
                lookups.push(reading);
                counters.set_names(|id| (id == web).then_some(if reading < 10 { "web" } else { "renamed" }));
            }
        }
        assert_eq!(lookups, [0, 1, 2, 22]);
        scratch.put("run/docker.pid", "");
        assert_eq!((sample(&mut counters, 900), counters.containers.len()), (json!({}), 0));
    }
}
