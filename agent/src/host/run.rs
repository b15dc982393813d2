//! Which daemon process wrote the status, and how the last one ended. Runs are identified by boot id and time since
//! boot, so that neither a clock step nor a reboot makes an old status look current.

use std::time::Duration;

use lucia_proto::base::ids::BootId;
use serde::{Deserialize, Serialize};

/// An exit this soon after the start counts toward a series of failures.
const SHORT: Duration = Duration::from_secs(60);

/// One run of the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DaemonRun {
    /// The boot in which it ran.
    pub boot_id: BootId,
    /// When it began, in seconds since boot.
    pub began: u64,
    /// The last accepted heartbeat of this or an earlier run, in seconds since boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat: Option<u64>,
}

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RunExit {
    /// The boot in which it ran.
    pub boot_id: BootId,
    /// See [`DaemonRun::began`].
    pub began: u64,
    /// When it ended, in seconds since boot; `None` if the daemon could not record that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
    /// The exit code; absent for a daemon that was killed or crashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<u8>,
    /// Its last message.
    pub what: String,
    /// How many consecutive runs exited soon after starting.
    pub times: u32,
}

impl RunExit {
    /// Records that `run` ends now. `previous_exit` is the previous end in the status that it left.
    #[must_use]
    pub fn new(
        run: &DaemonRun,
        previous_exit: Option<&Self>,
        since_boot: Duration,
        exit_code: u8,
        message: String,
    ) -> Self {
        let at = since_boot.as_secs();
        let short = at.saturating_sub(run.began) < SHORT.as_secs();
        let times = previous_exit
            .filter(|end| short && end.boot_id == run.boot_id && end.is_failure())
            .map_or(0, |end| end.times);
        Self {
            boot_id: run.boot_id.clone(),
            began: run.began,
            at: Some(at),
            exit: Some(exit_code),
            what: message,
            times: times + 1,
        }
    }

    /// Returns whether the exit was unintended.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        self.exit != Some(0)
    }

    /// Returns how the last run in this boot ended, for the next run: as it recorded, or without a record.
    #[must_use]
    pub fn from_previous_run(run: Option<&DaemonRun>, recorded_exit: Option<&Self>, boot: &BootId) -> Option<Self> {
        let noted = recorded_exit.filter(|end| end.boot_id == *boot);
        let run = run.filter(|run| run.boot_id == *boot);
        match (noted, run) {
            (Some(end), Some(run)) if end.began < run.began => Some(Self::killed_or_crashed(run, end.times)),
            (None, Some(run)) => Some(Self::killed_or_crashed(run, 0)),
            (noted, _) => noted.cloned(),
        }
    }

    fn killed_or_crashed(run: &DaemonRun, prior_exits: u32) -> Self {
        let what = "it was killed or crashed".to_owned();
        Self { boot_id: run.boot_id.clone(), began: run.began, at: None, exit: None, what, times: prior_exits + 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(digit: char) -> BootId {
        format!("{}-0000-4000-8000-000000000000", digit.to_string().repeat(8)).parse().unwrap()
    }

    fn run(began: u64) -> DaemonRun {
        DaemonRun { boot_id: boot('a'), began, heartbeat: None }
    }

    fn end(began: u64, before: Option<&RunExit>, at: u64, exit: u8) -> RunExit {
        RunExit::new(&run(began), before, Duration::from_secs(at), exit, "why".into())
    }

    #[test]
    fn quick_exits_count_until_a_long_or_clean_run() {
        let first = end(100, None, 101, 78);
        let second = end(106, Some(&first), 107, 78);
        assert_eq!((first.times, second.times), (1, 2));
        assert_eq!(end(112, Some(&second), 112 + 59, 1).times, 3);
        assert_eq!(end(112, Some(&second), 112 + 60, 1).times, 1, "it ran for a minute");
        let stopped = end(112, Some(&second), 113, 0);
        assert!(!stopped.is_failure() && end(120, Some(&stopped), 121, 1).times == 1);
        let other = RunExit { boot_id: boot('b'), ..second };
        assert_eq!(end(112, Some(&other), 113, 1).times, 1, "that was before a reboot");
    }

    #[test]
    fn run_without_exit_record_counts_as_killed() {
        let before = |began: Option<u64>, ended: Option<&RunExit>, digit| {
            RunExit::from_previous_run(began.map(run).as_ref(), ended, &boot(digit))
        };
        let recorded = end(100, None, 101, 0);
        assert_eq!(before(None, None, 'a'), None);
        assert_eq!(before(Some(100), Some(&recorded), 'a'), Some(recorded.clone()));
        let killed = before(Some(100), None, 'a').unwrap();
        assert_eq!((killed.exit, killed.times, killed.began), (None, 1, 100));
        // The previous run's end is not attributed to this one.
        let after = before(Some(200), Some(&end(100, None, 101, 1)), 'a').unwrap();
        assert_eq!((after.exit, after.times, after.began), (None, 2, 200));
        // It ended before it wrote a status.
        let early = end(300, None, 301, 78);
        assert_eq!(before(Some(200), Some(&early), 'a'), Some(early));
        assert_eq!(before(Some(100), Some(&recorded), 'b'), None, "another boot tells nothing");
    }
}
