//! Diagnoses the agent from its status, its lock and the time since boot, and picks one cause and its fix. Does no I/O.
//!
//! When several causes apply, the first in the order of [`Cause`] wins. A deliberate stop or removal comes first; then
//! a daemon that is not running, since nothing else changes until it runs; then anything that makes every call fail. An
//! expired certificate outranks heartbeat refusals, since only renewals are sent then. The agent is healthy only if no
//! other cause applies.

use std::time::Duration;

use lucia_proto::base::ids::BootId;
use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_proto::base::text::{format_duration, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::node::heartbeat::DirectoryState;
use serde::Serialize;

use super::obstacle::StartObstacle;
use crate::host::disk::DiskFault;
use crate::host::run::{DaemonRun, RunExit};
use crate::host::status::{AgentPhase, AgentStatus, CallRefusal, NameMismatch, RefusalReason, UNSEAL, WITHDRAWAL};

/// A node whose last accepted heartbeat is older than this has missed three.
const HEARTBEAT_OVERDUE: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
/// After a failed run, the next one counts as restarting for this long.
const RESTARTING: Duration = Duration::from_secs(60);
/// Each heartbeat requests the worker time, which arrives with the next one.
const WORKER_TIME_GRACE: Duration = Duration::from_secs(120);
/// Clock skew beyond this many seconds needs fixing.
const SKEW_MAX_SECS: u64 = 30;
/// Exit codes after which systemd does not restart the daemon (the unit's `RestartPreventExitStatus=`).
const NO_RESTART_CODES: [u8; 8] = [10, 11, 12, 13, 14, 15, 64, 78];
/// The daemon's subcommand, as recorded in the lease.
const DAEMON: &str = "managed-run";

/// The inputs to the diagnosis.
#[derive(Clone, Copy, Debug)]
pub(super) struct HealthInput<'a> {
    /// The last status written; `None` if the agent has never run.
    pub(super) status: Option<&'a AgentStatus>,
    /// Whether the status is from this boot's `/run` rather than the persistent copy.
    pub(super) from_this_boot: bool,
    /// The subcommand that has locked the state directory, if any.
    pub(super) lock_owner: Option<&'a str>,
    pub(super) obstacle: Option<StartObstacle>,
    pub(super) disk_fault: Option<DiskFault>,
    pub(super) key_storage: Option<KeyStorage>,
    pub(super) boot: Option<&'a BootId>,
    pub(super) since_boot: Duration,
    /// The time by this machine's clock.
    pub(super) now: UnixTime,
}

/// Possible diagnoses, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Cause {
    /// The node was removed, or has left.
    Removed,
    /// An owner decided that another machine, or no machine, continues as this node.
    Stopped,
    /// The agent cannot save its state, which may also be why it is not running.
    Disk,
    /// No run has written a status.
    NeverStarted,
    /// Not a node yet: discovery, approval, installation, or a new key.
    Onboarding,
    NotRunning,
    /// The daemon is running, but one or more earlier runs exited early.
    Restarting,
    /// The TPM does not unseal the key, so no call can be signed.
    SealedKey,
    /// Calls fail because this machine's clock is wrong.
    Clock,
    /// The certificate has expired. No heartbeats are sent, so what matters is whatever blocks the renewal.
    CertificateEnded,
    /// The request for the first certificate is refused.
    Enrollment,
    /// Heartbeats are refused or not answered.
    Heartbeat,
    /// No heartbeat has been accepted for a while, for no known reason.
    Silent,
    /// Two machines claim the identity, or one machine lost its record of earlier starts.
    Frozen,
    /// Renewal of a still valid certificate is refused.
    Renewal,
    /// Something else was refused or failed.
    #[serde(rename = "held-up")]
    Blocked,
    /// Waiting for something that needs no intervention.
    Waiting,
    /// The directory failed.
    Directory,
    /// The machine's hostname differs from its name in the fleet.
    OtherName,
    /// Orders are refused because the worker time is missing or stale.
    WorkerTime,
    /// The policy has an error, or a line that this agent does not know.
    Policy,
    /// The clock is wrong, but nothing has failed because of it yet.
    ClockSkew,
    Healthy,
}

/// The output of `why`, including `--json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Health {
    /// Whether no action is needed. Determines the exit code.
    pub(super) healthy: bool,
    pub(super) running: bool,
    pub(super) cause: Cause,
    /// A description without final punctuation.
    pub(super) message: String,
    /// The suggested fix, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(rename = "cure")]
    pub(super) hint: Option<String>,
    /// Age of the last accepted heartbeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) heartbeat_age_seconds: Option<u64>,
}

pub(super) fn primary_cause(causes: &[Cause]) -> Cause {
    causes.iter().copied().min().unwrap_or(Cause::Healthy)
}

/// Returns the refusals that matter. Heartbeat refusals are ignored once the certificate has expired.
pub(super) fn relevant_refusals(status: &AgentStatus, certificate_expired: bool) -> Vec<&CallRefusal> {
    let mut all: Vec<_> =
        status.refusals.iter().filter(|last| !(certificate_expired && last.call == "heartbeat")).collect();
    all.sort_by_key(|last| refusal_cause(last, certificate_expired));
    all
}

fn refusal_cause(refusal: &CallRefusal, certificate_expired: bool) -> Cause {
    match (refusal.reason, refusal.call.as_str()) {
        (Some(RefusalReason::Clock), _) => Cause::Clock,
        (_, UNSEAL) => Cause::SealedKey,
        (_, "renew") if certificate_expired => Cause::CertificateEnded,
        (_, "renew") => Cause::Renewal,
        (_, "enroll") => Cause::Enrollment,
        (_, "heartbeat") => Cause::Heartbeat,
        _ => Cause::Blocked,
    }
}

impl<'a> HealthInput<'a> {
    fn is_running(&self) -> bool {
        self.lock_owner == Some(DAEMON)
    }

    fn run_in_this_boot(&self) -> Option<&'a DaemonRun> {
        self.status?.run.as_ref().filter(|run| Some(&run.boot_id) == self.boot)
    }

    /// Returns whether it is too early for the first heartbeats to have fetched what they request.
    fn just_started(&self) -> bool {
        self.run_in_this_boot().is_some_and(|run| self.since_boot < Duration::from_secs(run.began) + WORKER_TIME_GRACE)
    }

    fn last_exit_this_boot(&self) -> Option<&'a RunExit> {
        let end = self.status?.ended.as_ref().filter(|end| Some(&end.boot_id) == self.boot);
        end.filter(|end| self.is_running() || self.run_in_this_boot().is_none_or(|run| run.began <= end.began))
    }

    /// Returns the current time by the controller's clock, if known. The local clock may be off by years.
    pub(super) fn controller_time(&self) -> UnixTime {
        let offset = self.status.and_then(|status| status.clock_offset_seconds).unwrap_or_default();
        let ahead = Duration::from_secs(offset.unsigned_abs());
        if offset < 0 { self.now.minus(ahead) } else { self.now.plus(ahead) }
    }

    /// Returns the age of the last accepted heartbeat, by time since boot or else by the controller's clock.
    fn heartbeat_age(&self) -> Option<Duration> {
        match self.run_in_this_boot().and_then(|run| run.heartbeat) {
            Some(at) => Some(self.since_boot.saturating_sub(Duration::from_secs(at))),
            None => self.status?.last_heartbeat.map(|at| self.controller_time().since(at)),
        }
    }

    pub(super) fn is_certificate_expired(&self) -> bool {
        let Some(status) = self.status else { return false };
        status.doing == AgentPhase::Lapsed
            || status.certificate_until.is_some_and(|until| until < self.controller_time())
    }

    pub(super) fn applicable_causes(&self) -> Vec<Cause> {
        use Cause::{
            CertificateEnded, ClockSkew, Directory, Frozen, NeverStarted, NotRunning, Onboarding, Removed, Restarting,
            Silent, Stopped, Waiting, WorkerTime,
        };
        let mut all = Vec::from_iter(self.disk_fault.map(|_| Cause::Disk));
        let Some(status) = self.status else {
            all.push(if self.is_running() { Waiting } else { NeverStarted });
            return all;
        };
        // The daemon keeps running until it has reported the end.
        match status.doing {
            AgentPhase::Removed | AgentPhase::Barred => all.push(Removed),
            AgentPhase::Withdrawing if self.is_running() => all.push(Removed),
            AgentPhase::Stopped => all.push(Stopped),
            _ => {}
        }
        if !self.is_running() {
            all.push(match status.doing {
                AgentPhase::AwaitingApproval | AgentPhase::Granted | AgentPhase::Staged | AgentPhase::Rekeyed => {
                    Onboarding
                }
                _ => NotRunning,
            });
        } else if let (Some(run), Some(end)) = (self.run_in_this_boot(), self.last_exit_this_boot())
            && end.is_failure()
            && end.began < run.began
            && self.since_boot.saturating_sub(Duration::from_secs(run.began)) < RESTARTING
        {
            all.push(Restarting);
        }
        let ended = self.is_certificate_expired();
        all.extend(ended.then_some(CertificateEnded));
        all.extend(relevant_refusals(status, ended).into_iter().map(|last| refusal_cause(last, ended)));
        let beats = status.doing == AgentPhase::Heartbeating;
        if beats {
            all.extend(self.heartbeat_age().is_none_or(|age| age > HEARTBEAT_OVERDUE).then_some(Silent));
            all.extend(status.frozen.then_some(Frozen));
            all.extend(status.other_name.is_some().then_some(Cause::OtherName));
            all.extend(self.worker_time_problem().filter(|_| !self.just_started()).map(|_| WorkerTime));
        } else {
            all.push(Waiting);
        }
        let failed = status.directory.as_ref().is_some_and(|report| report.state == DirectoryState::Failed);
        all.extend(failed.then_some(Directory));
        all.extend(status.owners.iter().flat_map(|owners| &owners.policy_refused).map(|_| Cause::Policy));
        all.extend(
            status.clock_offset_seconds.is_some_and(|secs| secs.unsigned_abs() > SKEW_MAX_SECS).then_some(ClockSkew),
        );
        all
    }

    /// Explains why orders are refused for lack of worker time. Returns `None` if it is fresh or there is no roster.
    pub(super) fn worker_time_problem(&self) -> Option<&'static str> {
        let owners = self.status?.owners.as_ref().filter(|owners| owners.roster_version != 0)?;
        match (owners.answered_at, owners.taken_until) {
            (None, _) => Some(
                "has not answered since the agent started, so orders are refused. Run `lucia-enrollment-worker \
                 status` on the worker's host to check that it is running",
            ),
            (Some(_), Some(until)) if until <= self.controller_time() => Some(
                "has not answered for too long, so orders are refused. Run `lucia-enrollment-worker status` on the \
                 worker's host; if it is running, the controller is withholding its answers",
            ),
            (Some(_), Some(_) | None) => None,
        }
    }

    /// Describes the cause with the highest precedence.
    pub(super) fn diagnose(&self) -> Health {
        let cause = primary_cause(&self.applicable_causes());
        let (message, hint) = self.message_and_hint(cause);
        Health {
            healthy: cause == Cause::Healthy,
            running: self.is_running(),
            cause,
            message,
            hint,
            heartbeat_age_seconds: self.heartbeat_age().map(|age| age.as_secs()),
        }
    }

    fn message_and_hint(&self, cause: Cause) -> (String, Option<String>) {
        let nothing = AgentStatus::default();
        let status = self.status.unwrap_or(&nothing);
        let hint = |text: &str| Some(text.to_owned());
        let ended = self.is_certificate_expired();
        let counts = || relevant_refusals(status, ended).into_iter().find(|last| refusal_cause(last, ended) == cause);
        if let (Cause::NeverStarted | Cause::NotRunning, Some(obstacle)) = (cause, self.obstacle) {
            return obstacle.message_and_hint(status);
        }
        match cause {
            Cause::Onboarding if status.doing == AgentPhase::AwaitingApproval => self.approval_message_and_hint(status),
            Cause::NeverStarted => (
                "The agent has not run on this machine yet".to_owned(),
                hint("run `lucia-node-agent join` to join a fleet, or `systemctl start lucia-node-agent` on a node"),
            ),
            Cause::Disk => self.disk_fault.map_or_else(Default::default, |fault| {
                let (what, fix) = fault.description_and_hint();
                (format!("The disk that holds /var/lib/lucia/agent {what}, so the agent cannot save its state or take orders"), hint(fix))
            }),
            Cause::NotRunning => self.not_running_message_and_hint(),
            Cause::Restarting => self.restarting_message_and_hint(),
            Cause::Clock => (self.describe_clock_failure(counts()), hint(CLOCK_HINT)),
            Cause::SealedKey => counts().map_or_else(Default::default, |last| {
                let effect = "The node sends no heartbeat, so its SSH keys keep working and cannot be revoked. The agent retries every minute";
                (format!("Cannot unseal the node's key: {}. {effect}", last.what.trim_end_matches('.')), Some(last.hint.clone()))
            }),
            Cause::CertificateEnded => self.expired_message_and_hint(status, counts()),
            Cause::Enrollment | Cause::Heartbeat | Cause::Renewal | Cause::Blocked => {
                counts().map_or_else(Default::default, |last| (self.describe_refusal(last), Some(last.hint.clone())))
            }
            Cause::Silent => (
                format!("The agent is running but stalled: {}", self.describe_last_heartbeat()),
                hint("check `journalctl -u lucia-node-agent`, then run `systemctl restart lucia-node-agent`"),
            ),
            Cause::Frozen => (capitalize(status.describe_frozen()), None),
            Cause::OtherName => {
                (capitalize(&status.other_name.as_ref().map(NameMismatch::describe).unwrap_or_default()), None)
            }
            Cause::WorkerTime => {
                let why = self.worker_time_problem().unwrap_or_default();
                (format!("Heartbeats are accepted, but the worker {why}"), None)
            }
            Cause::Policy => {
                let what = status.owners.as_ref().and_then(|owners| owners.policy_refused.clone());
                (format!("The policy needs attention: {}", what.unwrap_or_default()), hint("correct it, and check it with `lucia-node-agent policy show`"))
            }
            Cause::ClockSkew => {
                (format!("Clock skew: {}", self.describe_clock_skew().unwrap_or_default()), hint(SET_CLOCK))
            }
            Cause::Directory => {
                let what = status.directory.as_ref().and_then(|report| report.message.as_ref());
                let what = what.map(|what| format!(": {what}")).unwrap_or_default();
                (format!("The fleet's directory failed on this node{what}"), None)
            }
            Cause::Removed | Cause::Stopped => {
                let summary = capitalize(&status.summary());
                match status.refusals.iter().find(|last| [WITHDRAWAL, UNSEAL].contains(&last.call.as_str())) {
                    Some(last) => (format!("{summary}. {}", capitalize(&last.what)), Some(last.hint.clone())),
                    None => (summary, None),
                }
            }
            Cause::Onboarding | Cause::Waiting => (capitalize(&status.summary()), None),
            Cause::Healthy => (format!("Healthy: {}", self.describe_last_heartbeat()), None),
        }
    }

    fn approval_message_and_hint(&self, status: &AgentStatus) -> (String, Option<String>) {
        let resume =
            "run the same `lucia-node-agent join` command again (in an installer, `lucia-node-agent wait-install`)";
        let is_waiting = self.lock_owner.is_some();
        match status.refusals.first() {
            None => (capitalize(&status.summary()), (!is_waiting).then(|| format!("to continue, {resume}"))),
            // The command ended with this error, which includes its fix.
            Some(refusal) if refusal.hint.is_empty() => (self.describe_refusal(refusal), None),
            Some(refusal) if is_waiting => (self.describe_refusal(refusal), Some(refusal.hint.clone())),
            Some(refusal) => (self.describe_refusal(refusal), Some(format!("{}; then {resume}", refusal.hint))),
        }
    }

    fn describe_last_heartbeat(&self) -> String {
        let age = self.heartbeat_age().map(|age| format!("last heartbeat accepted {} ago", format_duration(age)));
        age.unwrap_or_else(|| "no heartbeat accepted yet".to_owned())
    }

    fn not_running_message_and_hint(&self) -> (String, Option<String>) {
        let begin = "systemctl start lucia-node-agent";
        let known =
            self.status.is_some_and(|status| !self.from_this_boot || status.run.is_some() || status.ended.is_some());
        let (how, hint) = match (self.last_exit_this_boot(), self.run_in_this_boot()) {
            (Some(end), _) => match (end.exit, end.at) {
                (Some(0), at) => (format!(": it was stopped{}", self.format_age_suffix(at)), begin.to_owned()),
                (Some(exit), at) => {
                    let what = end.what.trim_end_matches('.');
                    let how = format!(
                        ": it exited{} with status {exit}{}: {what}",
                        self.format_age_suffix(at),
                        repeat_count_suffix(end)
                    );
                    let again = "systemd will restart it; see `journalctl -u lucia-node-agent`";
                    (
                        how,
                        if NO_RESTART_CODES.contains(&exit) {
                            format!("correct that, then run {begin}")
                        } else {
                            again.to_owned()
                        },
                    )
                }
                (None, _) => {
                    (format!(": {}{}", end.what, repeat_count_suffix(end)), format!("{JOURNAL_HINT}; {begin}"))
                }
            },
            (None, Some(_)) => (": it was killed or crashed".to_owned(), format!("{JOURNAL_HINT}; {begin}")),
            (None, None) if known => (", and has not run since this machine booted".to_owned(), begin.to_owned()),
            (None, None) => (String::new(), begin.to_owned()),
        };
        let last = self.heartbeat_age().map(|_| format!("; {}", self.describe_last_heartbeat())).unwrap_or_default();
        (format!("The agent is not running{how}{last}"), Some(hint))
    }

    fn restarting_message_and_hint(&self) -> (String, Option<String>) {
        let end = self.last_exit_this_boot();
        let exit = end.and_then(|end| end.exit).map(|exit| format!(" with status {exit}")).unwrap_or_default();
        let (what, times) =
            end.map(|end| (end.what.trim_end_matches('.'), repeat_count_suffix(end))).unwrap_or_default();
        (format!("The agent keeps restarting. It last exited{exit}{times}: {what}"), Some(JOURNAL_HINT.to_owned()))
    }

    fn format_age_suffix(&self, secs_since_boot: Option<u64>) -> String {
        let age = secs_since_boot.map(|at| self.since_boot.saturating_sub(Duration::from_secs(at)));
        age.map(|age| format!(" {} ago", format_duration(age))).unwrap_or_default()
    }

    fn describe_refusal(&self, refusal: &CallRefusal) -> String {
        // If the clock has since been set back, the time is in the future and meaningless.
        let since = refusal.since.filter(|at| *at <= self.now).map(|at| format!(" since {at}")).unwrap_or_default();
        format!("Problem with {}{since}: {}", refusal.call, refusal.what.trim_end_matches('.'))
    }

    /// Describes this machine's clock skew, if it is worth mentioning.
    pub(super) fn describe_clock_skew(&self) -> Option<String> {
        let secs = self.status?.clock_offset_seconds.filter(|secs| secs.unsigned_abs() > SKEW_MAX_SECS)?;
        let side = if secs > 0 { "behind" } else { "ahead of" };
        let skew = format_duration(Duration::from_secs(secs.unsigned_abs()));
        Some(format!("this machine's clock is {skew} {side} the controller's"))
    }

    fn describe_clock_failure(&self, refusal: Option<&CallRefusal>) -> String {
        let what = refusal.map(|last| self.describe_refusal(last)).unwrap_or_default();
        let skew = self.describe_clock_skew().unwrap_or_else(|| format!("this machine's clock reads {}", self.now));
        format!("Clock skew: {skew}. {what}")
    }

    fn expired_message_and_hint(
        &self,
        status: &AgentStatus,
        refusal: Option<&CallRefusal>,
    ) -> (String, Option<String>) {
        let at = status.certificate_until.map(|until| format!(" at {until}")).unwrap_or_default();
        let message = match refusal {
            Some(last) => format!("The certificate expired{at}. {}", self.describe_refusal(last)),
            None => format!("The certificate expired{at}; waiting for a new one"),
        };
        let hint = match refusal {
            Some(last) if last.reason != Some(RefusalReason::Worker) => last.hint.clone(),
            _ => {
                let name = status.hostname.as_ref().map_or("NAME", |name| name.as_str());
                format!(
                    "wait for the worker; key and certificate are kept. If the node was offline for longer than \
                     max-lapse, an owner runs `luciactl nodes release-lapse {name}`, or root on the worker's host runs \
                     `lucia-enrollment-worker release-lapse {name}`. For the reason, run `lucia-enrollment-worker \
                     pending` there"
                )
            }
        };
        (message, Some(hint))
    }
}

const JOURNAL_HINT: &str = "check `journalctl -u lucia-node-agent`";
const SET_CLOCK: &str = "set the clock and keep it in sync: `timedatectl set-ntp true`";
const CLOCK_HINT: &str = "set the clock and keep it in sync: `timedatectl set-ntp true`. If the clock is correct, the controller's \
     certificate has expired. Key and certificate are kept";

fn repeat_count_suffix(exit: &RunExit) -> String {
    if exit.times > 1 { format!(" ({} in a row)", pluralize(exit.times.into(), "time")) } else { String::new() }
}

pub(super) fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().map(|c| c.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}", chars.as_str())
}

#[cfg(test)]
mod tests;
