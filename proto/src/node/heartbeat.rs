//! The heartbeat that a node sends every 30 seconds, and its reply.
//!
//! Every field of a [`Heartbeat`] is in bounds: it is built from [`HeartbeatFields`] by one check, which
//! deserialization also uses. Unknown fields are rejected, so a newer agent puts additions for an older controller in
//! `extensions`, which is bounded, preserved and otherwise ignored.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::base::bounded::{OutOfBounds, Text, ensure};
use crate::base::digest::Digest;
use crate::base::extensions::Extensions;
use crate::base::ids::{BootId, NodeId, StartId};
use crate::base::limits::{
    DISK_BYTES_MAX, FORMER_STARTS_MAX, GPUS_MAX, LOAD_MAX, MEMORY_BYTES_MAX, MESSAGE_MAX, OUTCOMES_MAX,
    UPDATE_COUNT_MAX, UPDATE_PACKAGES_MAX, UPTIME_MAX,
};
use crate::base::names::Hostname;
use crate::base::time::UnixTime;
use crate::checked_text;
use crate::node::feature::Features;
use crate::node::report::{Purpose, Report};
use crate::node::updates::{Package, UpdateDetail};
use crate::node::usage::{DiskUsage, UsageDetail};
use crate::orders::exchange::{NodeOutcome, OrdersReply, OrdersReport};

/// A status message from a node.
pub type Message = Text<0, MESSAGE_MAX>;

checked_text! {
    /// A CUDA version.
    CudaVersion, BadCudaVersion, "a CUDA version such as 12.4",
    |text| text.split_once('.').is_some_and(|(major, minor)| {
        [major, minor].iter().all(|n| (1..=2).contains(&n.len()) && n.bytes().all(|b| b.is_ascii_digit()))
    })
}

checked_text! {
    /// A GPU, as its driver names it.
    GpuUuid, BadGpuUuid, "a GPU id: GPU- and up to 60 of a-z, A-Z, 0-9 and -",
    |text| text.strip_prefix("GPU-").is_some_and(|id| {
        (1..=60).contains(&id.len()) && id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    })
}

/// The plain fields of a [`Heartbeat`], before they are checked together.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HeartbeatFields {
    /// The sender.
    pub node_id: NodeId,
    /// Always `heartbeat`.
    pub purpose: Purpose,
    /// Its approved name, as in the certificate that it calls with.
    pub hostname: Hostname,
    /// The machine's own hostname, if that is valid and different.
    pub new_hostname: Option<Hostname>,
    /// Name and version of its operating system.
    pub os_version: Text<1, 256>,
    /// Seconds since it started.
    pub uptime_seconds: u64,
    /// Load average over one minute.
    pub load_average: Option<f64>,
    /// Memory in bytes.
    pub memory_total_bytes: u64,
    /// Available memory in bytes.
    pub memory_available_bytes: u64,
    /// Size of the root file system in bytes; present if and only if the next field is.
    pub storage_total_bytes: Option<u64>,
    /// Free space on the root file system, in bytes.
    pub storage_available_bytes: Option<u64>,
    /// Usage by disk and by interface; see [`DETAILS`](super::usage::DETAILS).
    pub usage: Option<UsageDetail>,
    /// The container runtime.
    pub runtime: Option<Runtime>,
    /// Upgradable packages.
    pub updates: Option<Updates>,
    /// The release id of the running agent.
    pub agent_release: Option<Digest>,
    /// Processor use, 0 to 100.
    pub cpu_percent: Option<f64>,
    /// Processor temperature, between -40 and 150.
    pub cpu_temperature_celsius: Option<f64>,
    /// GPU use, 0 to 100.
    pub gpu_percent: Option<f64>,
    /// GPU temperature, between -40 and 150.
    pub gpu_temperature_celsius: Option<f64>,
    /// The agent's features.
    #[serde(default, skip_serializing_if = "Features::is_empty")]
    pub features: Features,
    /// The sending agent's start id.
    pub start_id: Option<StartId>,
    /// The starts before it on the same disk, newest first, at most 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_starts: Vec<StartId>,
    /// The chain value from the last reply that this instance stored; absent before the first.
    pub chain: Option<Digest>,
    /// The machine's boot id.
    pub boot_id: Option<BootId>,
    /// Whether directory users can log in; absent if the fleet has no directory.
    pub directory: Option<DirectoryReport>,
    /// The node's bundle and roster versions, its worker time request, and order outcomes.
    pub orders: Option<OrdersReport>,
    /// Members unknown to this version: at most 16, of at most 256 characters each.
    #[serde(default, skip_serializing_if = "Extensions::is_empty")]
    pub extensions: Extensions,
}

/// A node's report on the fleet's directory.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DirectoryReport {
    /// The current state.
    pub state: DirectoryState,
    /// What it is waiting for, or what went wrong.
    pub message: Option<Message>,
}

/// A node's directory state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub enum DirectoryState {
    /// Being set up.
    Waiting,
    /// Directory users resolve on this node.
    Ready,
    /// Directory users do not resolve, or their data is not being updated.
    Failed,
}

/// The container runtime of a node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Runtime {
    /// The current state.
    pub state: RuntimeState,
    /// Version of Docker.
    pub docker_version: Option<Text<1, 64>>,
    /// Version of Compose.
    pub compose_version: Option<Text<1, 64>>,
    /// What is going on or went wrong.
    pub message: Option<Message>,
    /// Version of the GPU driver.
    pub driver_version: Option<Text<1, 32>>,
    /// Version of CUDA that the driver serves.
    pub cuda_version: Option<CudaVersion>,
    /// GPUs, at most 16.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<Gpu>,
}

impl Runtime {
    /// Creates a report with only a state.
    #[must_use]
    pub const fn new(state: RuntimeState) -> Self {
        Self {
            state,
            docker_version: None,
            compose_version: None,
            message: None,
            driver_version: None,
            cuda_version: None,
            gpus: Vec::new(),
        }
    }

    /// Returns whether the node has Docker. One that only reports its GPUs sends `Failed` without a message.
    #[must_use]
    pub fn is_installed(&self) -> bool {
        self.state != RuntimeState::Failed || self.message.is_some()
    }
}

/// The state of the container runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RuntimeState {
    /// Being installed or checked.
    Preparing,
    /// Containers can run.
    Ready,
    /// Containers cannot run.
    Failed,
}

/// A GPU.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Gpu {
    /// Its vendor.
    pub vendor: GpuVendor,
    /// Its model name.
    pub model: Text<1, 128>,
    /// Its memory in bytes; 0 if the driver does not report it.
    pub memory_bytes: u64,
    /// Its compute capability, as the vendor defines it.
    pub compute_capability: Text<1, 16>,
    /// Its unique id.
    pub uuid: GpuUuid,
}

/// The GPU vendors that nodes report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum GpuVendor {
    /// NVIDIA.
    Nvidia,
}

/// The upgradable packages of a node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Updates {
    /// The current activity.
    pub state: UpdateState,
    /// When it last checked.
    pub checked_at: Option<UnixTime>,
    /// How many packages, at most 100000.
    pub count: u32,
    /// How many of them are security updates.
    pub security_count: u32,
    /// The first of them, at most 50.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub packages: Vec<Package>,
    /// Whether the machine needs a reboot.
    pub restart_required: bool,
    /// What else the check found; see [`DETAILS`](super::usage::DETAILS).
    pub detail: Option<Box<UpdateDetail>>,
    /// What is going on or went wrong.
    pub message: Option<Message>,
}

/// A node's update activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub enum UpdateState {
    /// No activity.
    Idle,
    /// Checking for updates.
    Checking,
    /// Installing updates.
    Installing,
    /// The last attempt failed.
    Failed,
}

/// A checked heartbeat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "HeartbeatFields")]
pub struct Heartbeat(HeartbeatFields);

/// The reply to a heartbeat: an acknowledgement, and anything that the node is missing.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HeartbeatReply {
    /// Always true: a refusal is an error.
    pub accepted: bool,
    /// The value to send in the next heartbeat, to show that no other instance called in between. If absent, keep the
    /// current one.
    pub chain: Option<Digest>,
    /// The identity was seen twice, so orders other than revocations wait for a person's decision. Absent if not frozen.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub frozen: bool,
    /// The approved name, while it differs from the one in the node's certificate.
    pub hostname: Option<Hostname>,
    /// Any bundle, roster or worker time that the node is missing, and its next order.
    pub orders: Option<OrdersReply>,
    /// Members unknown to this version; only sent to an agent that ignores such members
    /// ([`EXTENSIONS`](crate::node::agent::EXTENSIONS)).
    #[serde(default, skip_serializing_if = "Extensions::is_empty")]
    pub extensions: Extensions,
}

/// The [`HeartbeatReply::chain`] for a heartbeat that a newer one has overtaken, and whose report is therefore ignored.
/// It is constant, so that no flood makes the controller forget it.
#[must_use]
pub fn late_chain_value() -> Digest {
    Digest::of(b"lucia-late-heartbeat-v1")
}

impl TryFrom<HeartbeatFields> for Heartbeat {
    type Error = OutOfBounds;

    fn try_from(mut fields: HeartbeatFields) -> Result<Self, OutOfBounds> {
        for value in [
            &mut fields.load_average,
            &mut fields.cpu_percent,
            &mut fields.gpu_percent,
            &mut fields.cpu_temperature_celsius,
            &mut fields.gpu_temperature_celsius,
        ] {
            // A reading of -0.0 becomes 0.0, because strict JSON carries no negative zero.
            *value = value.map(|value| value + 0.0);
        }
        ensure(fields.purpose == Purpose::Heartbeat, "purpose", "heartbeat")?;
        ensure(fields.new_hostname.as_ref() != Some(&fields.hostname), "newHostname", "must differ from hostname")?;
        ensure(fields.uptime_seconds <= UPTIME_MAX, "uptimeSeconds", "at most 100 years")?;
        ensure(fields.load_average.is_none_or(|load| (0.0..=LOAD_MAX).contains(&load)), "loadAverage", "0 to 1000000")?;
        let total = fields.memory_total_bytes;
        ensure((1..=MEMORY_BYTES_MAX).contains(&total), "memoryTotalBytes", "1 to 2^50")?;
        ensure(fields.memory_available_bytes <= total, "memoryAvailableBytes", "must not exceed the total")?;
        match (fields.storage_total_bytes, fields.storage_available_bytes) {
            (None, None) => {}
            (Some(total), Some(available)) => {
                ensure((1..=DISK_BYTES_MAX).contains(&total), "storageTotalBytes", "1 to 2^53")?;
                ensure(available <= total, "storageAvailableBytes", "must not exceed the total")?;
            }
            (None, Some(_)) => ensure(false, "storageTotalBytes", "total and available must be given together")?,
            (Some(_), None) => ensure(false, "storageAvailableBytes", "total and available must be given together")?,
        }
        ensure(is_valid_percent(fields.cpu_percent), "cpuPercent", "0 to 100")?;
        ensure(is_valid_percent(fields.gpu_percent), "gpuPercent", "0 to 100")?;
        ensure(is_valid_celsius(fields.cpu_temperature_celsius), "cpuTemperatureCelsius", "between -40 and 150")?;
        ensure(is_valid_celsius(fields.gpu_temperature_celsius), "gpuTemperatureCelsius", "between -40 and 150")?;
        let former = &fields.former_starts;
        ensure(former.len() <= FORMER_STARTS_MAX, "formerStarts", "at most 8")?;
        let once = |at: usize, id: &StartId| former.iter().skip(at + 1).all(|other| other != id);
        ensure(former.iter().enumerate().all(|(at, id)| once(at, id)), "formerStarts", "no duplicates")?;
        match &fields.start_id {
            Some(start) => ensure(!former.contains(start), "formerStarts", "must not contain startId")?,
            None => {
                ensure(former.is_empty(), "formerStarts", "requires startId")?;
                ensure(fields.chain.is_none(), "chain", "requires startId")?;
            }
        }
        let mut disks = fields.usage.iter().flat_map(|usage| usage.disks.iter());
        ensure(
            disks.all(DiskUsage::is_in_bounds),
            "usage.disks",
            "available must not exceed the total, and inodes must be 0 to 100",
        )?;
        if let Some(runtime) = &fields.runtime {
            ensure(runtime.gpus.len() <= GPUS_MAX, "runtime.gpus", "at most 16")?;
            let memory = |gpu: &Gpu| gpu.memory_bytes <= MEMORY_BYTES_MAX;
            ensure(runtime.gpus.iter().all(memory), "runtime.gpus.memoryBytes", "at most 2^50")?;
        }
        if let Some(orders) = &fields.orders {
            let outcomes = &orders.outcomes;
            ensure(outcomes.len() <= OUTCOMES_MAX, "orders.outcomes", "at most 8")?;
            let once =
                |at: usize, one: &NodeOutcome| outcomes.iter().skip(at + 1).all(|other| other.order_id != one.order_id);
            ensure(
                outcomes.iter().enumerate().all(|(at, one)| once(at, one)),
                "orders.outcomes",
                "no duplicate orders",
            )?;
        }
        if let Some(updates) = &fields.updates {
            let packages = u32::try_from(updates.packages.len()).unwrap_or(u32::MAX);
            ensure(updates.count <= UPDATE_COUNT_MAX, "updates.count", "at most 100000")?;
            ensure(updates.security_count <= updates.count, "updates.securityCount", "must not exceed the count")?;
            ensure(updates.packages.len() <= UPDATE_PACKAGES_MAX, "updates.packages", "at most 50")?;
            ensure(packages <= updates.count, "updates.packages", "must not exceed the count")?;
        }
        Ok(Self(fields))
    }
}

/// Returns whether the value is absent or in bounds. NaN is out of bounds.
fn is_valid_percent(value: Option<f64>) -> bool {
    value.is_none_or(|value| (0.0..=100.0).contains(&value))
}

fn is_valid_celsius(value: Option<f64>) -> bool {
    value.is_none_or(|value| value > -40.0 && value < 150.0)
}

impl Deref for Heartbeat {
    type Target = HeartbeatFields;
    fn deref(&self) -> &HeartbeatFields {
        &self.0
    }
}

impl Report for Heartbeat {
    const PURPOSES: &'static [Purpose] = &[Purpose::Heartbeat];
    fn node_id(&self) -> &NodeId {
        &self.0.node_id
    }
    fn purpose(&self) -> Purpose {
        self.0.purpose
    }
}

#[cfg(test)]
mod tests;
