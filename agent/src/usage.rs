//! The machine's usage, read from `/proc`, `/sys` and the root file system.
//!
//! Every reading is either within a heartbeat's bounds or absent, so that a broken sensor never blocks heartbeats.

mod activity;
pub(crate) mod cgroups;
mod detail;
mod gpu;
mod os;
pub(crate) mod ranking;

use std::time::Duration;

use lucia_proto::base::bounded::Text;
use lucia_proto::base::limits::{LOAD_MAX, UPTIME_MAX};
use lucia_proto::node::usage::{Activity, UsageDetail};
use tokio::time::Instant;

pub use self::activity::ContainerNames;
pub(crate) use self::os::os_version;
use crate::host::boot::{self, BootId};
use crate::host::read;
use crate::host::root::Root;
use crate::inventory::memory;

/// Interval between readings.
pub(crate) const SAMPLE_EVERY: Duration = Duration::from_secs(30);
/// How much of these files is read; only the first line matters.
const LINE_MAX: u64 = 4096;

/// One reading of the machine.
#[derive(Clone, Debug, PartialEq)]
pub struct Readings {
    /// Name and version of the operating system.
    pub os_version: Text<1, 256>,
    /// Seconds since boot.
    pub uptime_seconds: u64,
    /// Load average over one minute.
    pub load_average: Option<f64>,
    /// Memory in bytes.
    pub memory_total_bytes: u64,
    /// Memory available to programs, in bytes.
    pub memory_available_bytes: u64,
    /// Swap in use, 0 to 100.
    pub swap_percent: Option<u64>,
    /// Size of the root file system in bytes. Present only together with the next field.
    pub storage_total_bytes: Option<u64>,
    /// Its free space for non-root programs, in bytes.
    pub storage_available_bytes: Option<u64>,
    /// Processor usage since the previous reading, 0 to 100; absent in the first reading.
    pub cpu_percent: Option<f64>,
    /// Temperature of the hottest processor, between -40 and 150.
    pub cpu_temperature_celsius: Option<f64>,
    /// Usage of the busiest GPU, 0 to 100.
    pub gpu_percent: Option<f64>,
    /// Temperature of the hottest GPU, between -40 and 150.
    pub gpu_temperature_celsius: Option<f64>,
    /// The current boot id.
    pub boot_id: Option<BootId>,
    /// The current name in `/etc/hostname`, valid or not.
    pub machine_name: Option<String>,
    /// Usage by disk and by interface.
    pub detail: UsageDetail,
    /// The mounts that cannot be measured, separated by spaces.
    pub unmeasured_disks: String,
    /// Whether a later reading has failed.
    pub is_stale: bool,
}

/// Takes repeated readings of the machine.
#[derive(Debug)]
pub struct Sampler {
    root: Root,
    previous_ticks: Option<CpuTicks>,
    traffic: detail::TrafficCounters,
    activity: activity::ActivityCounters,
    /// Read once, since it cannot change while the process runs.
    boot_id: Option<BootId>,
    /// Whether the failure to read has already been logged.
    failure_logged: bool,
}

impl Sampler {
    /// Creates a sampler that reads under `root`. The first reading has no processor usage.
    #[must_use]
    pub fn new(root: &Root) -> Self {
        Self {
            root: root.clone(),
            previous_ticks: None,
            traffic: detail::TrafficCounters::default(),
            activity: activity::ActivityCounters::default(),
            boot_id: boot::boot_id(root).ok(),
            failure_logged: false,
        }
    }

    /// Takes one reading. Returns `None` and logs one line if the kernel does not report memory and uptime, which a
    /// heartbeat requires.
    pub fn sample(&mut self) -> Option<Readings> {
        let readings = self.take_readings();
        if readings.is_none() && !self.failure_logged {
            tracing::warn!("cannot read {} or /proc/uptime; is /proc mounted?", memory::MEMINFO);
        }
        self.failure_logged = readings.is_none();
        readings
    }

    /// Sets the names by which later readings list containers.
    pub fn name_containers(&mut self, names: &ContainerNames) {
        self.activity.names.clone_from(names);
    }

    fn take_readings(&mut self) -> Option<Readings> {
        let line = |path: &str| read::text(&self.root.join(path), LINE_MAX);
        let ticks = line("proc/stat").as_deref().and_then(CpuTicks::parse);
        let former = std::mem::replace(&mut self.previous_ticks, ticks);
        let memory = memory::gather(&self.root)?;
        let storage = detail::disk_usage(&self.root, "/").map(|disk| (disk.total_bytes, disk.available_bytes));
        let uptime_seconds = parse_uptime_secs(&line("proc/uptime")?)?;
        let gpus = gpu::read_gpu_usage(&self.root);
        let (disks, unmeasured_disks) = detail::all_disk_usage(&self.root);
        Some(Readings {
            os_version: os_version(&self.root)?,
            uptime_seconds,
            load_average: line("proc/loadavg").as_deref().and_then(parse_load_average),
            memory_total_bytes: memory.total,
            memory_available_bytes: memory.available,
            swap_percent: memory.swap_percent,
            storage_total_bytes: storage.map(|(total, _)| total),
            storage_available_bytes: storage.map(|(_, available)| available),
            cpu_percent: ticks.and_then(|ticks| ticks.busy_percent_since(former?)),
            cpu_temperature_celsius: os::cpu_temperature_celsius(&self.root),
            gpu_percent: gpus.percent,
            gpu_temperature_celsius: gpus.celsius,
            boot_id: self.boot_id.clone(),
            machine_name: boot::hostname(&self.root).ok(),
            detail: UsageDetail {
                disks: disks.into_iter().collect(),
                network: self.traffic.sample_rates(&self.root, uptime_seconds).into_iter().collect(),
                faults: Some(detail::disk_faults(&self.root)),
                activity: Some(Box::new(Activity {
                    io_wait_permille: ticks.and_then(|ticks| ticks.waiting_permille_since(former?)),
                    ..self.activity.sample(&self.root, Instant::now())
                })),
            },
            unmeasured_disks,
            is_stale: false,
        })
    }
}

/// Time spent by all processors since boot, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CpuTicks {
    /// Includes `waiting`.
    idle: u64,
    waiting: u64,
    all: u64,
}

impl CpuTicks {
    /// Parses the first line of `/proc/stat`: `cpu user nice system idle iowait irq softirq steal guest guest_nice`
    /// (proc_stat(5)). Guest time is already included in `user` and `nice`.
    fn parse(stat: &str) -> Option<Self> {
        let mut words = stat.lines().next()?.split_ascii_whitespace();
        if words.next() != Some("cpu") {
            return None;
        }
        let ticks = words.take(8).map(str::parse).collect::<Result<Vec<u64>, _>>().ok()?;
        let idle = *ticks.get(3)?;
        let waiting = ticks.get(4).copied().unwrap_or(0);
        let all = ticks.iter().try_fold(0_u64, |sum, ticks| sum.checked_add(*ticks))?;
        Some(Self { idle: idle.checked_add(waiting)?, waiting, all })
    }

    fn waiting_permille_since(self, earlier: Self) -> Option<u16> {
        let (waiting, all) = (self.waiting.checked_sub(earlier.waiting)?, self.all.checked_sub(earlier.all)?);
        waiting.checked_mul(1000)?.checked_div(all).filter(|permille| *permille <= 1000)?.try_into().ok()
    }

    /// Returns `None` if no time has passed or a counter decreased, as `iowait` sometimes does.
    fn busy_percent_since(self, earlier: Self) -> Option<f64> {
        let all = self.all.checked_sub(earlier.all).filter(|all| *all > 0)?;
        let idle = self.idle.checked_sub(earlier.idle)?;
        let busy = all.checked_sub(idle)?;
        Some(round_to_tenths(busy as f64 / all as f64 * 100.0))
    }
}

fn round_to_tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

fn parse_uptime_secs(text: &str) -> Option<u64> {
    let seconds = text.split(['.', ' ', '\n']).next()?.parse::<u64>().ok()?;
    Some(seconds.min(UPTIME_MAX))
}

fn parse_load_average(text: &str) -> Option<f64> {
    let word = text.split_ascii_whitespace().next()?;
    // Reject "inf", "nan" and "1e5", which Rust would also parse as numbers.
    let plain = word.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    let load = word.parse::<f64>().ok().filter(|_| plain)?;
    (load <= LOAD_MAX).then_some(load)
}

#[cfg(test)]
mod tests;
