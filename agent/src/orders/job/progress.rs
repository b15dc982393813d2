//! How far an installation or a reboot has come, so that it goes on after the reboot and repeats nothing after a crash.

use lucia_proto::node::results::JobSummary;
use serde::{Deserialize, Serialize};

use super::health::HealthBaseline;

/// A check that crashes or reboots the machine must not do so forever.
const RESUMES_MAX: u8 = 3;

/// The steps of a run, in their order. Each is recorded before it begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunStep {
    /// `--before` runs.
    #[default]
    Before,
    /// Packages are installed, or services restarted.
    Change,
    /// The machine is about to reboot.
    Reboot,
    /// The health gate and `--check` run. This is the only step that may be repeated.
    Verify,
    /// `--after` runs.
    After,
}

/// The part of a job's file that a later process of the job needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RunProgress {
    pub step: RunStep,
    pub baseline: HealthBaseline,
    /// How the job ends if the remaining steps succeed; absent for a success without a note.
    pub outcome: Option<JobSummary>,
    pub has_rebooted: bool,
    /// How many processes the job has had after its first.
    pub resumes: u8,
}

impl RunProgress {
    /// Returns whether another process may go on with a run whose own is gone.
    #[must_use]
    pub const fn can_resume(&self, has_rebooted: bool) -> bool {
        self.resumes < RESUMES_MAX
            && match self.step {
                RunStep::Reboot => has_rebooted,
                RunStep::Verify => true,
                RunStep::Before | RunStep::Change | RunStep::After => false,
            }
    }

    /// Says where a run was that has ended early.
    #[must_use]
    pub const fn describe_step(&self) -> &'static str {
        match self.step {
            RunStep::Before => "That was during --before, so nothing was changed and --after has not run",
            RunStep::Change | RunStep::Reboot | RunStep::Verify => {
                "The node's health was not confirmed, and no --after script has run"
            }
            RunStep::After => "That was during --after, which is not run again",
        }
    }
}
