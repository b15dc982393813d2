//! How a deploy has ended. Compose's messages can quote secrets, so none of its text is here; root finds that in a log.

use lucia_proto::base::bounded::Text;
use lucia_proto::stacks::names::StackPath;
use serde::{Deserialize, Serialize};

use super::file_action::Conflict;

/// The end of a deploy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeployOutcome {
    /// The new revision is healthy.
    Healthy,
    /// The deploy failed before it touched any container.
    NotStarted(DeployFailure),
    /// The new revision failed, and stays: it was the first, no healthy one came before it, or the order said so.
    Failed(DeployFailure),
    /// The new revision failed, and the previous one is healthy again.
    RolledBack(DeployFailure),
    /// The new revision failed for the first reason, and the previous one then failed for the second.
    RollbackFailed(DeployFailure, DeployFailure),
}

/// Why a revision does not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DeployFailure {
    /// What went wrong.
    pub cause: FailureCause,
    /// The service concerned, if there is one.
    pub service: Option<Text<1, 128>>,
    /// The exit code of the service or of Docker's command; absent if it timed out or was killed.
    pub exit_code: Option<i32>,
}

/// The step that failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureCause {
    /// A Compose project of this name exists, and no deploy made it.
    OtherProject,
    /// These files are in conflict with the node's.
    Conflicts(Vec<(StackPath, Conflict)>),
    /// The files could not be written, as on a full disk.
    Files,
    /// Compose does not accept the project, or the revision has none.
    Config,
    /// The project uses a variable that has no value.
    MissingVariable,
    /// An image could not be pulled.
    Pull,
    /// An image could not be built.
    Build,
    /// An image of the previous revision is gone.
    RestoreImage,
    /// Compose could not start the services, as when a port is taken.
    Start,
    /// A service has exited.
    Exited,
    /// A service was not healthy in time.
    Unhealthy,
}

impl FailureCause {
    pub(super) fn in_service(self, service: &str, exit_code: Option<i32>) -> DeployFailure {
        DeployFailure { cause: self, service: Text::from_str_lossy(service), exit_code }
    }
}

impl From<FailureCause> for DeployFailure {
    fn from(cause: FailureCause) -> Self {
        Self { cause, service: None, exit_code: None }
    }
}
