//! `/run/lucia/agent/trial.json`: what an agent on trial tells the watcher.

use lucia_daemon::failure::Failure;
use lucia_durable::{DirRules, FileName, PrivateDir};
use lucia_proto::base::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::host::read_bytes;
use crate::host::root::Root;

const FILE: &str = "trial.json";

/// The report of one run of the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialReport {
    /// The release that runs.
    pub release: Digest,
    /// systemd's id of this run.
    pub invocation_id: String,
    /// How many of its heartbeats the controller has accepted.
    pub heartbeats: u64,
    /// Whether it has verified an order and started a job.
    pub has_passed_self_test: bool,
    /// What keeps it from either.
    pub problem: Option<String>,
}

impl TrialReport {
    /// Reads the last report, which may be from an earlier run.
    #[must_use]
    pub fn read(root: &Root) -> Option<Self> {
        serde_json::from_slice(&read_bytes(&root.runtime().join(FILE), 16 * 1024).ok()?).ok()
    }

    /// Writes it.
    ///
    /// # Errors
    /// If `/run` is full.
    pub fn write(&self, root: &Root) -> Result<(), Failure> {
        let dir = PrivateDir::open(&root.runtime(), DirRules::private())?;
        Ok(dir.replace(&FileName::new(FILE)?, &serde_json::to_vec(self)?, 0o600)?)
    }
}
