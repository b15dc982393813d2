//! What a node reports about one of its stacks. No part of it quotes a file or a message of Compose.

use serde::{Deserialize, Serialize};

use super::names::StackName;
use crate::base::bounded::{Counted, List, Text};
use crate::base::digest::Digest;
use crate::base::limits::MESSAGE_MAX;
use crate::base::time::UnixTime;
use crate::pki::key::VerificationCode;

/// The name of a service or a volume in a Compose file.
pub type ComposeName = Text<1, 64>;

/// One stack on one node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StackStatus {
    /// Its name.
    pub name: StackName,
    /// Its state.
    pub state: StackState,
    /// The revision that is in place.
    pub revision: Option<DeployedRevision>,
    /// The healthy revision before that one, to which the node can roll back.
    pub previous: Option<DeployedRevision>,
    /// Why its last order failed; absent if that succeeded.
    pub failure: Option<StackFailure>,
    /// Its containers, those with a problem first.
    pub services: Counted<ServiceStatus, 32>,
    /// Its volumes that have a source elsewhere, such as an NFS share.
    pub mounts: List<MountStatus, 8>,
}

/// The state of a stack on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "lowercase")]
pub enum StackState {
    /// A service has failed, or fails its health check.
    Unhealthy,
    /// Someone has stopped, started, removed or replaced a container.
    #[strum(to_string = "changed by hand")]
    ChangedByHand,
    /// An order was cut off, and no job is finishing it. The next order does.
    Interrupted,
    /// Docker is stopped or does not answer, or the stack's record is damaged.
    Unknown,
    /// No deploy has started any container.
    #[strum(to_string = "not deployed")]
    NotDeployed,
    /// An order is queued or running.
    Changing,
    /// A health check has not passed yet, as after a reboot.
    Starting,
    /// Every service runs and passes its health check, or has finished.
    Healthy,
    /// An owner has stopped it.
    Stopped,
    /// An owner has removed it, and its data is still there.
    Removed,
}

/// A revision, and the order that last deployed or updated it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DeployedRevision {
    /// The SHA-256 of its archive.
    pub archive: Digest,
    /// The order's code.
    pub order: VerificationCode,
    /// The order's date.
    pub signed_at: UnixTime,
}

/// An order that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StackFailure {
    /// The order's code.
    pub order: VerificationCode,
    /// Whether the node has gone back to the revision before it.
    pub is_rolled_back: bool,
    /// The step, the service and the exit code.
    pub message: Text<1, MESSAGE_MAX>,
}

/// One container of a service.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ServiceStatus {
    /// The service.
    pub name: ComposeName,
    /// The container's name; absent if it is missing.
    pub container: Option<Text<1, 128>>,
    /// Its state.
    pub state: ServiceState,
}

/// The state of a service's container, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "lowercase")]
pub enum ServiceState {
    /// It has exited with an error, or could not be started.
    Failed,
    /// It keeps exiting, and Docker restarts it.
    Restarting,
    /// It fails its health check.
    Unhealthy,
    /// It has been removed.
    Missing,
    /// No order made it.
    Replaced,
    /// It was stopped or paused.
    Stopped,
    /// Its health check has not passed yet.
    Starting,
    /// It runs, and passes its health check if it has one.
    Running,
    /// It has exited with 0, and has no restart policy.
    Finished,
}

/// A volume that has its source elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct MountStatus {
    /// The volume.
    pub name: ComposeName,
    /// Its state.
    pub state: MountState,
}

/// The state of such a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "lowercase")]
pub enum MountState {
    /// A running container has it mounted.
    Mounted,
    /// Docker could not mount it, so a service waits. The agent retries.
    Unreachable,
    /// No container that uses it is running.
    Unused,
}
