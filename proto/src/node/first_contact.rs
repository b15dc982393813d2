//! The responses that a machine receives from first contact until it has a certificate.

use serde::{Deserialize, Serialize};

use crate::base::ids::{NodeId, RequestId, TaskId};
use crate::base::names::{DiskId, Hostname};
use crate::base::time::UnixTime;
use crate::node::phase::MachinePhase;
use crate::pki::key::VerificationCode;

/// Answer to a discovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Discovered {
    /// The machine.
    #[serde(rename = "deviceId")]
    pub node_id: NodeId,
    /// The code that people compare.
    pub verification_code: VerificationCode,
    /// The deadline for approval.
    pub expires_at: UnixTime,
}

/// Answer to `device-state`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct MachineState {
    /// The machine.
    #[serde(rename = "deviceId")]
    pub node_id: NodeId,
    /// Its phase.
    pub phase: MachinePhase,
    /// The code that people compare.
    pub verification_code: VerificationCode,
    /// Increases with every inventory change other than addresses.
    pub inventory_revision: u32,
    /// The deadline for approval.
    pub expires_at: UnixTime,
    /// The approved name.
    pub hostname: Option<Hostname>,
    /// The approved installation.
    pub task_id: Option<TaskId>,
    /// A human-readable message from the controller.
    pub message: Option<String>,
}

/// The `message` of a [`MachineState`] whose key the worker has barred, so that it can never be approved.
pub const KEY_BARRED: &str = "its key is barred, because its node was removed";

/// Answer to `installation`: what was approved.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Installation {
    /// The machine.
    #[serde(rename = "deviceId")]
    pub node_id: NodeId,
    /// The inventory that was approved.
    pub inventory_revision: u32,
    /// The approved installation.
    pub task_id: TaskId,
    /// The deadline for requesting a grant.
    pub authority_expires_at: UnixTime,
    /// Whether a grant can be requested now.
    pub can_request_installation_grant: bool,
    /// The approved name.
    pub hostname: Hostname,
    /// The disk that will be erased; absent when a running machine joins.
    pub disk_id: Option<DiskId>,
}

/// Answer to `grant`: the one-time permission to install.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Grant {
    /// The approved installation.
    pub task_id: TaskId,
    /// The machine.
    #[serde(rename = "deviceId")]
    pub node_id: NodeId,
    /// The request it answers.
    pub request_id: RequestId,
    /// The approved name.
    pub hostname: Hostname,
    /// The disk that may be erased; absent when a running machine joins, which erases nothing.
    pub disk_id: Option<DiskId>,
    /// The inventory that was approved.
    pub inventory_revision: u32,
    /// The deadline for starting the installation.
    pub expires_at: UnixTime,
    /// The deadline for requesting a certificate.
    pub progress_expires_at: UnixTime,
}

/// Answer to `progress` and `leave`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Accepted {
    /// Always true: a refusal is an error.
    pub accepted: bool,
}

/// Answer 202 to `enroll` and `renew`: the worker has not answered yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Pending {
    /// `Pending`.
    pub state: PendingState,
}

/// The one value of [`Pending`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PendingState {
    /// Ask again.
    Pending,
}
