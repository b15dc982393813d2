//! A node's container runtime, as the page and `luciactl` show it.

use lucia_proto::base::bounded::Text;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::node::agent::RUNTIME_CHECK;
use lucia_proto::node::heartbeat::{CudaVersion, Gpu, Heartbeat, Message, Runtime, RuntimeState};
use serde::{Deserialize, Serialize};

/// Whether a node can run containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub enum RuntimeStatus {
    /// It has no Docker, which is not a fault.
    NotInstalled,
    /// It is being installed, or its first check has not ended.
    Preparing,
    /// Containers can run.
    Ready,
    /// A part is stopped, missing or broken; the message says which.
    Failed,
}

impl RuntimeStatus {
    /// Returns its name, as a table shows it.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::NotInstalled => "Not installed",
            Self::Preparing => "Preparing",
            Self::Ready => "Ready",
            Self::Failed => "Failed",
        }
    }
}

/// The result of a node's last check of its container runtime.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RuntimeView {
    /// Whether it can run containers.
    pub state: RuntimeStatus,
    /// The version of the Docker engine, if that answers.
    pub docker_version: Option<Text<1, 64>>,
    /// The version of Compose.
    pub compose_version: Option<Text<1, 64>>,
    /// The version of NVIDIA's driver.
    pub driver_version: Option<Text<1, 32>>,
    /// The version of CUDA that the driver serves.
    pub cuda_version: Option<CudaVersion>,
    /// What is wrong, and how to fix it.
    pub message: Option<Message>,
}

impl RuntimeView {
    /// Whether the node has anything of a runtime, and so anything to show.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        self.state != RuntimeStatus::NotInstalled || self.driver_version.is_some()
    }

    /// Returns `None` for an agent that does not check its runtime. Its `Ready` only means that an engine runs.
    #[must_use]
    pub fn from_heartbeat(heartbeat: &Heartbeat) -> Option<Self> {
        let runtime = heartbeat.runtime.clone().unwrap_or_else(|| Runtime::new(RuntimeState::Failed));
        let state = match runtime.state {
            _ if !runtime.is_installed() => RuntimeStatus::NotInstalled,
            RuntimeState::Preparing => RuntimeStatus::Preparing,
            RuntimeState::Ready => RuntimeStatus::Ready,
            RuntimeState::Failed => RuntimeStatus::Failed,
        };
        let Runtime { docker_version, compose_version, driver_version, cuda_version, message, .. } = runtime;
        let view = Self { state, docker_version, compose_version, driver_version, cuda_version, message };
        heartbeat.features.has(RUNTIME_CHECK).then_some(view)
    }

    /// Returns what follows the state's label: the known versions and the message, escaped.
    #[must_use]
    pub fn describe_details(&self) -> String {
        let versions = [
            ("Docker", self.docker_version.as_ref().map(Text::as_str)),
            ("Compose", self.compose_version.as_ref().map(Text::as_str)),
            ("NVIDIA driver", self.driver_version.as_ref().map(Text::as_str)),
            ("CUDA", self.cuda_version.as_ref().map(CudaVersion::as_str)),
        ];
        let known = versions.into_iter().filter_map(|(name, version)| Some(format!("{name} {}", escape(version?))));
        let versions = known.collect::<Vec<_>>().join(", ");
        let versions = if versions.is_empty() { versions } else { format!(" ({versions})") };
        versions + &self.message.as_ref().map(|text| format!(": {}", escape(text.as_str()))).unwrap_or_default()
    }
}

/// Returns a GPU's model and, if that is known, its memory.
#[must_use]
pub fn describe_gpu(gpu: &Gpu) -> String {
    let model = escape(gpu.model.as_str());
    if gpu.memory_bytes == 0 { model } else { format!("{model}, {}", format_bytes(gpu.memory_bytes)) }
}
