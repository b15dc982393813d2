//! `updates.json`: the last trials of new releases, and their verdicts.

use std::io;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::FormatVersion;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent_update::{LastUpdate, UpdateStage};
use lucia_proto::node::heartbeat::Message;
use lucia_proto::pki::manifest::{Manifest, ReleaseVersion};
use serde::{Deserialize, Serialize};

use crate::host::read_bytes;
use crate::host::root::{RELEASES_HOME, Root};

pub(super) const FILE: &str = "updates.json";
const FILE_MAX: u64 = 256 * 1024;
/// Earlier trials stay so that their jobs still find their verdicts.
const TRIALS_MAX: usize = 8;

/// `updates.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct History {
    /// Oldest first. Only the last can be without a verdict.
    pub trials: Vec<Trial>,
    /// When the last `update-agent` order that ran here was issued.
    pub last_order_issued_at: Option<UnixTime>,
}

/// Identifies a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseName {
    /// Its version.
    pub version: ReleaseVersion,
    /// Its id.
    pub id: Digest,
}

/// One switch to a new release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Trial {
    /// Counts the trials on this machine.
    pub number: u64,
    /// The new release.
    pub release: ReleaseName,
    /// The last confirmed release.
    pub former: ReleaseName,
    /// By the machine's clock; only for display.
    pub began_at: UnixTime,
    /// What started it.
    #[serde(flatten)]
    pub cause: TrialCause,
    /// How often a watcher has taken it up.
    pub watcher_starts: u32,
    /// Absent while it is open.
    pub verdict: Option<Verdict>,
}

/// What started a trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TrialCause {
    /// When the `update-agent` order was issued. Absent for a package.
    pub order_issued_at: Option<UnixTime>,
    /// The unit of the job whose result depends on the verdict.
    pub job_unit: Option<String>,
    /// Whether the node was online. If not, only crashes count.
    pub was_online: bool,
}

/// How a trial ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    /// What became of the release.
    pub outcome: TrialOutcome,
    /// By the machine's clock; only for display.
    pub at: UnixTime,
    /// How long the watcher had observed it.
    pub after_seconds: Option<u64>,
    /// Why, as a clause such as "it exited with code 101 three times".
    pub reason: Option<String>,
}

/// What became of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrialOutcome {
    /// It stays, and the next trial can fall back on it.
    Confirmed,
    /// The former release runs again.
    RolledBack,
    /// A package brought another release before the verdict.
    Replaced,
    /// It stays without having proved anything, because the agent was disabled or stopped.
    Unwatched,
    /// A later version wrote this. It counts as a failure.
    #[serde(other)]
    Unknown,
}

impl From<&Manifest> for ReleaseName {
    fn from(manifest: &Manifest) -> Self {
        Self { version: manifest.version.clone(), id: manifest.id }
    }
}

impl History {
    /// Reads the file. A missing one is empty.
    ///
    /// # Errors
    /// If it is unreadable or damaged.
    pub fn read(root: &Root) -> Result<Self, Failure> {
        let path = root.join(RELEASES_HOME).join(FILE);
        let bytes = match read_bytes(&path, FILE_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.or_failed(format!("cannot read {}", path.display()))?,
        };
        FormatVersion::in_schema_version_field(1).check(&path, &bytes)?;
        serde_json::from_slice(&bytes).or_failed(format!(
            "{} is damaged; delete it, and the release that runs now counts as confirmed",
            path.display()
        ))
    }

    /// Like [`History::read`], for the daemon, which must go on.
    #[must_use]
    pub fn read_or_empty(root: &Root) -> Self {
        Self::read(root).unwrap_or_default()
    }

    /// Returns the trial that has no verdict yet.
    #[must_use]
    pub fn open_trial(&self) -> Option<&Trial> {
        self.trials.last().filter(|trial| trial.verdict.is_none())
    }

    /// Returns the last trial that the job in this unit started.
    #[must_use]
    pub fn trial_of_job(&self, unit: &str) -> Option<&Trial> {
        self.trials.iter().rfind(|trial| trial.cause.job_unit.as_deref() == Some(unit))
    }

    /// Adds an open trial, which replaces any other.
    pub(super) fn begin_trial(&mut self, release: ReleaseName, former: ReleaseName, cause: TrialCause, now: UnixTime) {
        let reason = Some(format!("apt installed {}", release.version));
        self.end_trial(Verdict { outcome: TrialOutcome::Replaced, at: now, after_seconds: None, reason });
        self.last_order_issued_at = self.last_order_issued_at.max(cause.order_issued_at);
        let number = self.trials.last().map_or(1, |last| last.number.saturating_add(1));
        self.trials.push(Trial { number, release, former, began_at: now, cause, watcher_starts: 0, verdict: None });
        self.trials.drain(..self.trials.len().saturating_sub(TRIALS_MAX));
    }

    /// Gives the open trial, if any, its verdict.
    pub(super) fn end_trial(&mut self, verdict: Verdict) {
        if let Some(last) = self.trials.last_mut() {
            last.verdict.get_or_insert(verdict);
        }
    }
}

impl Trial {
    /// Returns what became of it, unless it is open.
    #[must_use]
    pub fn outcome(&self) -> Option<TrialOutcome> {
        self.verdict.as_ref().map(|verdict| verdict.outcome)
    }

    /// Says in one sentence what its state is.
    #[must_use]
    pub fn describe(&self) -> String {
        let name = |release: &ReleaseName| {
            let is_ambiguous = self.release.version == self.former.version;
            let id = if is_ambiguous { format!(" ({:.8})", release.id.to_string()) } else { String::new() };
            format!("{}{id}", release.version)
        };
        let (new, former) = (name(&self.release), name(&self.former));
        let Some(verdict) = &self.verdict else {
            return format!("{new} is on trial; it is rolled back to {former} unless it is confirmed within 10 min");
        };
        let what = match verdict.outcome {
            TrialOutcome::Confirmed => format!("{new} replaced {former}, and was confirmed"),
            TrialOutcome::RolledBack => format!("{new} was rolled back to {former}"),
            TrialOutcome::Replaced => format!("{new} was replaced during its trial"),
            TrialOutcome::Unwatched => format!("{new} was installed without a trial"),
            TrialOutcome::Unknown => format!("{new} was not confirmed"),
        };
        let after = verdict.after_seconds.map(|secs| format!(" after {}", format_duration(Duration::from_secs(secs))));
        let reason = verdict.reason.as_ref().map(|reason| format!(": {reason}"));
        format!("{what}{}{}", after.unwrap_or_default(), reason.unwrap_or_default())
    }

    /// Returns what heartbeats say about it.
    #[must_use]
    pub fn to_last_update(&self) -> Option<LastUpdate> {
        let stage = match self.outcome() {
            None => UpdateStage::Trial,
            Some(TrialOutcome::Confirmed) => UpdateStage::Confirmed,
            Some(TrialOutcome::RolledBack) => UpdateStage::RolledBack,
            Some(TrialOutcome::Replaced | TrialOutcome::Unwatched | TrialOutcome::Unknown) => return None,
        };
        Some(LastUpdate {
            stage,
            at: self.verdict.as_ref().map_or(self.began_at, |verdict| verdict.at),
            version: self.release.version.clone(),
            description: Message::from_str_lossy(&self.describe())?,
        })
    }
}
