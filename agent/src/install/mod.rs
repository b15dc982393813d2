//! The installer's side: from an unknown machine to an installed system.
//!
//! `discover` → `wait-install` → `installation-guard` → (the installer erases the disk and installs a system) →
//! `stage-managed`. Each subcommand can be rerun; none requests a second grant.

pub mod discover;
pub mod guard;
pub mod stage;
pub mod wait;

use lucia_proto::base::ids::{RequestId, TaskId};
use lucia_proto::calls::Endpoint;
use lucia_proto::node::first_contact::{Grant, MachineState};
use lucia_proto::node::report::{BareReport, Purpose};
use serde::{Deserialize, Serialize};

use crate::client::transport::Transport;
use crate::client::{CallError, Client};
use crate::host::boot::BootId;
use crate::host::state::{StateDir, StateError, StateFile};

/// `installation.json`: the grant request, written before it is sent, and the grant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Installation {
    /// The approved installation the request is for.
    pub task_id: TaskId,
    /// Identifies the request, which makes it idempotent.
    pub request_id: RequestId,
    /// The installer's boot.
    pub boot_id: BootId,
    /// The grant, once received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Grant>,
}

impl Installation {
    /// Reads the file, if it exists.
    ///
    /// # Errors
    /// Any [`StateError`].
    pub fn read(state: &StateDir) -> Result<Option<Self>, StateError> {
        state.read_json(StateFile::Installation)
    }

    /// Writes the file.
    ///
    /// # Errors
    /// Any [`StateError`].
    pub fn write(&self, state: &StateDir) -> Result<(), StateError> {
        state.replace_json(StateFile::Installation, self)
    }
}

/// Fetches this machine's state from the controller.
///
/// # Errors
/// Any [`CallError`].
pub async fn fetch_machine_state<T: Transport>(client: &mut Client<T>) -> Result<MachineState, CallError> {
    let question = BareReport { node_id: client.node_id().clone(), purpose: Purpose::MachineState };
    client.call(Endpoint::MachineState, &question, None).await?.parse_json()
}

#[cfg(test)]
mod tests;
