//! NVIDIA's GPUs, whose driver reports only through `nvidia-smi`.

use lucia_proto::base::limits::{GPUS_MAX, MEMORY_BYTES_MAX};
use lucia_proto::node::heartbeat::{CudaVersion, Gpu, GpuVendor, Runtime};

use super::problem::{RuntimeProblem, run_for_output};
use crate::host::read;
use crate::host::root::Root;
use crate::systemd::program::{NVIDIA_SMI, NvidiaQuery};
use crate::systemd::{Program, Runner};

/// The part of the container toolkit that Docker calls to give a container a GPU.
const TOOLKIT_HOOK: &str = "/usr/bin/nvidia-container-runtime-hook";
const PCI_BUS: &str = "sys/bus/pci/devices";
const PCI_VENDOR: &str = "0x10de";
const PCI_DISPLAY_CLASS: &str = "0x03";

/// What is installed for the machine's NVIDIA GPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NvidiaSetup {
    is_driver_loaded: bool,
    has_smi: bool,
    has_toolkit: bool,
}

impl NvidiaSetup {
    /// Returns `None` on a machine without such a GPU.
    pub(super) fn read(root: &Root) -> Option<Self> {
        let is_driver_loaded = !driver_gpu_addresses(root).is_empty();
        (is_driver_loaded || has_pci_gpu(root)).then(|| Self {
            is_driver_loaded,
            has_smi: root.join(NVIDIA_SMI).exists(),
            has_toolkit: has_toolkit(root),
        })
    }

    /// Adds the GPUs and the driver's versions to `report`.
    pub(super) async fn check(self, runner: &impl Runner, report: &mut Runtime) -> Result<(), RuntimeProblem> {
        if !self.has_smi {
            return Err(RuntimeProblem::NoDriver);
        }
        let listed = query(runner, NvidiaQuery::Gpus).await.map_err(RuntimeProblem::DriverFailed)?;
        // Drivers before 510 refuse any query that names the compute capability.
        let capabilities = query(runner, NvidiaQuery::Capabilities).await.unwrap_or_default();
        report.gpus = rows(&listed).filter_map(|row| parse_gpu(row, &capabilities)).take(GPUS_MAX).collect();
        if report.gpus.is_empty() {
            return Err(RuntimeProblem::DriverFailed("it lists no GPU".to_owned()));
        }
        report.driver_version = rows(&listed).find_map(|[_, _, driver, _]| read::sanitize(known(driver)?));
        report.cuda_version = query(runner, NvidiaQuery::Summary).await.ok().as_deref().and_then(parse_cuda_version);
        if self.has_toolkit { Ok(()) } else { Err(RuntimeProblem::NoToolkit) }
    }
}

/// Returns whether the container toolkit is installed.
#[must_use]
pub fn has_toolkit(root: &Root) -> bool {
    root.join(TOOLKIT_HOOK).exists()
}

/// The usage of a machine's GPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct GpuUsage {
    /// Usage of the busiest GPU, 0 to 100.
    pub percent: Option<f64>,
    /// Temperature of the hottest GPU, between -40 and 150.
    pub celsius: Option<f64>,
}

impl GpuUsage {
    /// Returns the usage of both groups of GPUs together.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        let max = |one: Option<f64>, other: Option<f64>| one.into_iter().chain(other).reduce(f64::max);
        Self { percent: max(self.percent, other.percent), celsius: max(self.celsius, other.celsius) }
    }
}

/// Reads the usage of the GPUs that NVIDIA's driver runs. Returns `None` if `nvidia-smi` fails.
pub async fn read_usage(root: &Root, runner: &impl Runner) -> Option<GpuUsage> {
    let addresses = driver_gpu_addresses(root);
    // nvidia-smi wakes every GPU, which would keep an idle one from ever sleeping.
    let is_asleep = |address: &String| read::is_suspended(&root.join(PCI_BUS).join(address));
    if addresses.iter().all(is_asleep) || !root.join(NVIDIA_SMI).exists() {
        return Some(GpuUsage::default());
    }
    let output = query(runner, NvidiaQuery::Usage).await.ok()?;
    let each = rows(&output).map(|[percent, celsius]| GpuUsage {
        percent: percent.parse::<u8>().ok().filter(|percent| *percent <= 100).map(f64::from),
        celsius: celsius.parse::<i16>().ok().filter(|celsius| (-39..150).contains(celsius)).map(f64::from),
    });
    Some(each.fold(GpuUsage::default(), GpuUsage::max))
}

async fn query(runner: &impl Runner, query: NvidiaQuery) -> Result<String, String> {
    run_for_output(runner, &Program::QueryNvidia(query)).await
}

fn driver_gpu_addresses(root: &Root) -> Vec<String> {
    read::sorted_entry_names(&root.join("proc/driver/nvidia/gpus"), |_| true)
}

/// A GPU that is passed through to a virtual machine does not count.
fn has_pci_gpu(root: &Root) -> bool {
    let bus = root.join(PCI_BUS);
    read::sorted_entry_names(&bus, |_| true).iter().map(|address| bus.join(address)).any(|card| {
        read::attribute(&card.join("vendor")).is_some_and(|vendor| vendor == PCI_VENDOR)
            && read::attribute(&card.join("class")).is_some_and(|class| class.starts_with(PCI_DISPLAY_CLASS))
            && !std::fs::read_link(card.join("driver")).is_ok_and(|driver| driver.ends_with("vfio-pci"))
    })
}

/// Splits the lines that have `N` columns. nvidia-smi quotes nothing, so only the last column may hold a comma.
fn rows<const N: usize>(output: &str) -> impl Iterator<Item = [&str; N]> {
    output.lines().filter_map(|line| line.splitn(N, ',').map(str::trim).collect::<Vec<_>>().try_into().ok())
}

/// nvidia-smi writes `[N/A]`, `[Not Supported]` and the like in place of a value.
fn known(value: &str) -> Option<&str> {
    Some(value).filter(|value| value.starts_with(|first: char| first.is_ascii_digit()))
}

fn parse_gpu([uuid, memory_mib, _, model]: [&str; 4], capabilities: &str) -> Option<Gpu> {
    let capability = rows(capabilities).find_map(|[id, capability]| known(capability).filter(|_| id == uuid));
    let memory_bytes = memory_mib.parse::<u64>().ok().and_then(|mib| mib.checked_mul(1 << 20));
    Some(Gpu {
        vendor: GpuVendor::Nvidia,
        model: read::sanitize(model)?,
        memory_bytes: memory_bytes.filter(|bytes| *bytes <= MEMORY_BYTES_MAX).unwrap_or(0),
        compute_capability: read::sanitize(capability.unwrap_or("unknown"))?,
        uuid: uuid.parse().ok()?,
    })
}

/// No query has this version, so it comes from the summary's heading, which driver 610 reworded.
fn parse_cuda_version(summary: &str) -> Option<CudaVersion> {
    let (_, rest) = ["CUDA Version:", "CUDA UMD Version:"].iter().find_map(|label| summary.split_once(label))?;
    rest.split_whitespace().next()?.parse().ok()
}
