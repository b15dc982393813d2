//! Diagnoses the agent from its status, its lock and the time since boot, and picks one cause and its fix. Does no I/O.
//!
//! When several causes apply, the first in the order of [`Cause`] wins. A deliberate stop or removal comes first; then
//! a daemon that is not running, since nothing else changes until it runs; then anything that makes every call fail. An
//! expired certificate outranks heartbeat refusals, since only renewals are sent then. The agent is healthy only if no
//! other cause applies.

use std::time::Duration;

use lucia_proto::base::ids::BootId;
use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_proto::base::text::{counted, span};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::DirectoryState;
use serde::Serialize;

use crate::host::run::{End, Run};
use crate::host::status::{Doing, OtherName, Reason, Refusal, Status};

/// A node whose last accepted heartbeat is older than this has missed three.
const SILENT: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
/// After a failed run, the next one counts as restarting for this long.
const RESTARTING: Duration = Duration::from_secs(60);
/// Each heartbeat requests the worker time, which arrives with the next one.
const ASKING: Duration = Duration::from_secs(120);
/// Clock skew beyond this many seconds needs fixing.
const SKEW: u64 = 30;
/// Exit codes after which systemd does not restart the daemon (the unit's `RestartPreventExitStatus=`).
const FINAL: [u8; 8] = [10, 11, 12, 13, 14, 15, 64, 78];
/// The daemon's subcommand, as recorded in the lease.
const DAEMON: &str = "managed-run";

/// The inputs to the diagnosis.
#[derive(Clone, Copy, Debug)]
pub(super) struct Facts<'a> {
    /// The last status written; `None` if the agent has never run.
    pub(super) status: Option<&'a Status>,
    /// Whether the status is from this boot's `/run` rather than the persistent copy.
    pub(super) hot: bool,
    /// The subcommand that has locked the state directory, if any.
    pub(super) holder: Option<&'a str>,
    pub(super) boot: Option<&'a BootId>,
    pub(super) since_boot: Duration,
    /// The time by this machine's clock.
    pub(super) now: UnixTime,
}

/// Possible diagnoses, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Cause {
    /// An owner removed the identity.
    Removed,
    /// An owner decided that another machine, or no machine, continues as this node.
    Stopped,
    /// No run has written a status.
    NeverStarted,
    /// Not a node yet: discovery, approval, installation, or a new key.
    Onboarding,
    NotRunning,
    /// The daemon is running, but one or more earlier runs exited early.
    Restarting,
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
    HeldUp,
    /// Waiting for something that needs no intervention.
    Waiting,
    /// The directory failed.
    Directory,
    /// The machine's hostname differs from its name in the fleet.
    OtherName,
    /// Orders are refused because the worker time is missing or stale.
    WorkerTime,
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
    pub(super) cure: Option<String>,
    /// Age of the last accepted heartbeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) heartbeat_age_seconds: Option<u64>,
}

/// Returns the cause with the highest precedence.
pub(super) fn first(causes: &[Cause]) -> Cause {
    causes.iter().copied().min().unwrap_or(Cause::Healthy)
}

/// Returns the refusals that matter. Heartbeat refusals are ignored once the certificate has expired.
pub(super) fn refusals(status: &Status, ended: bool) -> Vec<&Refusal> {
    let mut all: Vec<_> = status.refusals.iter().filter(|last| !(ended && last.call == "heartbeat")).collect();
    all.sort_by_key(|last| of_refusal(last, ended));
    all
}

fn of_refusal(refusal: &Refusal, ended: bool) -> Cause {
    match (refusal.reason, refusal.call.as_str()) {
        (Some(Reason::Clock), _) => Cause::Clock,
        (_, "renew") if ended => Cause::CertificateEnded,
        (_, "renew") => Cause::Renewal,
        (_, "enroll") => Cause::Enrollment,
        (_, "heartbeat") => Cause::Heartbeat,
        _ => Cause::HeldUp,
    }
}

impl<'a> Facts<'a> {
    fn runs(&self) -> bool {
        self.holder == Some(DAEMON)
    }

    /// Returns the run that wrote the status, if it was in this boot.
    fn run(&self) -> Option<&'a Run> {
        self.status?.run.as_ref().filter(|run| Some(&run.boot_id) == self.boot)
    }

    /// Returns whether it is too early for the first heartbeats to have fetched what they request.
    fn just_began(&self) -> bool {
        self.run().is_some_and(|run| self.since_boot < Duration::from_secs(run.began) + ASKING)
    }

    /// Returns how the last run ended, if it was in this boot.
    fn ended(&self) -> Option<&'a End> {
        let end = self.status?.ended.as_ref().filter(|end| Some(&end.boot_id) == self.boot);
        end.filter(|end| self.runs() || self.run().is_none_or(|run| run.began <= end.began))
    }

    /// Returns the current time by the controller's clock, if known. The local clock may be off by years.
    pub(super) fn controllers_now(&self) -> UnixTime {
        let offset = self.status.and_then(|status| status.clock_offset_seconds).unwrap_or_default();
        let ahead = Duration::from_secs(offset.unsigned_abs());
        if offset < 0 { self.now.minus(ahead) } else { self.now.plus(ahead) }
    }

    /// Returns the age of the last accepted heartbeat, by time since boot or else by the controller's clock.
    fn heartbeat_age(&self) -> Option<Duration> {
        match self.run().and_then(|run| run.heartbeat) {
            Some(at) => Some(self.since_boot.saturating_sub(Duration::from_secs(at))),
            None => self.status?.last_heartbeat.map(|at| self.controllers_now().since(at)),
        }
    }

    pub(super) fn certificate_ended(&self) -> bool {
        let Some(status) = self.status else { return false };
        status.doing == Doing::Lapsed || status.certificate_until.is_some_and(|until| until < self.controllers_now())
    }

    /// Returns every cause that applies.
    pub(super) fn causes(&self) -> Vec<Cause> {
        use Cause::{
            CertificateEnded, ClockSkew, Directory, Frozen, NeverStarted, NotRunning, Onboarding, Removed, Restarting,
            Silent, Stopped, Waiting, WorkerTime,
        };
        let Some(status) = self.status else { return vec![if self.runs() { Waiting } else { NeverStarted }] };
        let mut all = Vec::new();
        if !self.runs() {
            all.push(match status.doing {
                Doing::Removed => Removed,
                Doing::Stopped => Stopped,
                Doing::AwaitingApproval | Doing::Granted | Doing::Staged | Doing::Rekeyed => Onboarding,
                _ => NotRunning,
            });
        } else if let (Some(run), Some(end)) = (self.run(), self.ended())
            && end.is_failure()
            && end.began < run.began
            && self.since_boot.saturating_sub(Duration::from_secs(run.began)) < RESTARTING
        {
            all.push(Restarting);
        }
        let ended = self.certificate_ended();
        all.extend(ended.then_some(CertificateEnded));
        all.extend(refusals(status, ended).into_iter().map(|last| of_refusal(last, ended)));
        let beats = status.doing == Doing::Heartbeating;
        if beats {
            all.extend(self.heartbeat_age().is_none_or(|age| age > SILENT).then_some(Silent));
            all.extend(status.frozen.then_some(Frozen));
            all.extend(status.other_name.is_some().then_some(Cause::OtherName));
            all.extend(self.untimely().filter(|_| !self.just_began()).map(|_| WorkerTime));
        } else {
            all.push(Waiting);
        }
        let failed = status.directory.as_ref().is_some_and(|report| report.state == DirectoryState::Failed);
        all.extend(failed.then_some(Directory));
        all.extend(status.clock_offset_seconds.is_some_and(|secs| secs.unsigned_abs() > SKEW).then_some(ClockSkew));
        all
    }

    /// Explains why orders are refused for lack of worker time. Returns `None` if it is fresh or there is no roster.
    pub(super) fn untimely(&self) -> Option<&'static str> {
        let owners = self.status?.owners.as_ref().filter(|owners| owners.roster_version != 0)?;
        match (owners.answered_at, owners.taken_until) {
            (None, _) => Some(
                "missing since the agent started, so orders are refused. Run `lucia-enrollment-worker status` \
                 on the worker's host to check that it is running",
            ),
            (Some(_), Some(until)) if until <= self.controllers_now() => Some(
                "too old, so orders are refused. Run `lucia-enrollment-worker status` on the worker's host; if it is \
                 running, the controller is withholding its answers",
            ),
            (Some(_), Some(_) | None) => None,
        }
    }

    /// Describes the cause with the highest precedence.
    pub(super) fn health(&self) -> Health {
        let cause = first(&self.causes());
        let (message, cure) = self.words(cause);
        Health {
            healthy: cause == Cause::Healthy,
            running: self.runs(),
            cause,
            message,
            cure,
            heartbeat_age_seconds: self.heartbeat_age().map(|age| age.as_secs()),
        }
    }

    fn words(&self, cause: Cause) -> (String, Option<String>) {
        let nothing = Status::default();
        let status = self.status.unwrap_or(&nothing);
        let cure = |text: &str| Some(text.to_owned());
        let ended = self.certificate_ended();
        let counts = || refusals(status, ended).into_iter().find(|last| of_refusal(last, ended) == cause);
        match cause {
            Cause::NeverStarted => (
                "The agent has not run on this machine yet".to_owned(),
                cure("run `lucia-node-agent join` to join a fleet, or `systemctl start lucia-node-agent` on a node"),
            ),
            Cause::NotRunning => self.not_running(),
            Cause::Restarting => self.restarting(),
            Cause::Clock => (self.clock(counts()), cure(CLOCK_CURE)),
            Cause::CertificateEnded => self.certificate(status, counts()),
            Cause::Enrollment | Cause::Heartbeat | Cause::Renewal | Cause::HeldUp => {
                counts().map_or_else(Default::default, |last| (self.held_up(last), Some(last.cure.clone())))
            }
            Cause::Silent => (
                format!("The agent is running but stalled: {}", self.last_heartbeat()),
                cure("check `journalctl -u lucia-node-agent`, then run `systemctl restart lucia-node-agent`"),
            ),
            Cause::Frozen => (upper(status.frozen_words()), None),
            Cause::OtherName => (upper(&status.other_name.as_ref().map(OtherName::sentence).unwrap_or_default()), None),
            Cause::WorkerTime => {
                let why = self.untimely().unwrap_or_default();
                (format!("Heartbeats are accepted, but worker time is {why}"), None)
            }
            Cause::ClockSkew => (format!("Clock skew: {}", self.skew().unwrap_or_default()), cure(SET_CLOCK)),
            Cause::Directory => {
                let what = status.directory.as_ref().and_then(|report| report.message.as_ref());
                let what = what.map(|what| format!(": {what}")).unwrap_or_default();
                (format!("The fleet's directory failed on this node{what}"), None)
            }
            Cause::Removed | Cause::Stopped | Cause::Onboarding | Cause::Waiting => (upper(&status.line()), None),
            Cause::Healthy => (format!("Healthy: {}", self.last_heartbeat()), None),
        }
    }

    fn last_heartbeat(&self) -> String {
        let age = self.heartbeat_age().map(|age| format!("last heartbeat accepted {} ago", span(age)));
        age.unwrap_or_else(|| "no heartbeat accepted yet".to_owned())
    }

    fn not_running(&self) -> (String, Option<String>) {
        let begin = "systemctl start lucia-node-agent";
        let known = self.status.is_some_and(|status| !self.hot || status.run.is_some() || status.ended.is_some());
        let (how, cure) = match (self.ended(), self.run()) {
            (Some(end), _) => match (end.exit, end.at) {
                (Some(0), at) => (format!(": it was stopped{}", self.ago(at)), begin.to_owned()),
                (Some(exit), at) => {
                    let what = end.what.trim_end_matches('.');
                    let how = format!(": it exited{} with status {exit}{}: {what}", self.ago(at), times(end));
                    let again = "systemd will restart it; see `journalctl -u lucia-node-agent`";
                    (
                        how,
                        if FINAL.contains(&exit) {
                            format!("correct that, then run {begin}")
                        } else {
                            again.to_owned()
                        },
                    )
                }
                (None, _) => (format!(": {}{}", end.what, times(end)), format!("{WORDS}; {begin}")),
            },
            (None, Some(_)) => (": it was killed or crashed".to_owned(), format!("{WORDS}; {begin}")),
            (None, None) if known => (", and has not run since this machine booted".to_owned(), begin.to_owned()),
            (None, None) => (String::new(), begin.to_owned()),
        };
        let last = self.heartbeat_age().map(|_| format!("; {}", self.last_heartbeat())).unwrap_or_default();
        (format!("The agent is not running{how}{last}"), Some(cure))
    }

    fn restarting(&self) -> (String, Option<String>) {
        let end = self.ended();
        let exit = end.and_then(|end| end.exit).map(|exit| format!(" with status {exit}")).unwrap_or_default();
        let (what, times) = end.map(|end| (end.what.trim_end_matches('.'), times(end))).unwrap_or_default();
        (format!("The agent keeps restarting. It last exited{exit}{times}: {what}"), Some(WORDS.to_owned()))
    }

    fn ago(&self, at: Option<u64>) -> String {
        let age = at.map(|at| self.since_boot.saturating_sub(Duration::from_secs(at)));
        age.map(|age| format!(" {} ago", span(age))).unwrap_or_default()
    }

    fn held_up(&self, last: &Refusal) -> String {
        // If the clock has since been set back, the time is in the future and meaningless.
        let since = last.since.filter(|at| *at <= self.now).map(|at| format!(" since {at}")).unwrap_or_default();
        format!("Problem with {}{since}: {}", last.call, last.what.trim_end_matches('.'))
    }

    /// Describes this machine's clock skew, if it is worth mentioning.
    pub(super) fn skew(&self) -> Option<String> {
        let secs = self.status?.clock_offset_seconds.filter(|secs| secs.unsigned_abs() > SKEW)?;
        let side = if secs > 0 { "behind" } else { "ahead of" };
        let skew = span(Duration::from_secs(secs.unsigned_abs()));
        Some(format!("this machine's clock is {skew} {side} the controller's"))
    }

    fn clock(&self, last: Option<&Refusal>) -> String {
        let what = last.map(|last| self.held_up(last)).unwrap_or_default();
        let skew = self.skew().unwrap_or_else(|| format!("this machine's clock reads {}", self.now));
        format!("Clock skew: {skew}. {what}")
    }

    fn certificate(&self, status: &Status, refused: Option<&Refusal>) -> (String, Option<String>) {
        let at = status.certificate_until.map(|until| format!(" at {until}")).unwrap_or_default();
        let message = match refused {
            Some(last) => format!("The certificate expired{at}. {}", self.held_up(last)),
            None => format!("The certificate expired{at}; waiting for a new one"),
        };
        let cure = match refused {
            Some(last) if last.reason != Some(Reason::Worker) => last.cure.clone(),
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
        (message, Some(cure))
    }
}

const WORDS: &str = "check `journalctl -u lucia-node-agent`";
const SET_CLOCK: &str = "set the clock and keep it in sync: `timedatectl set-ntp true`";
const CLOCK_CURE: &str = "set the clock and keep it in sync: `timedatectl set-ntp true`. If the clock is correct, the controller's \
     certificate has expired. Key and certificate are kept";

fn times(end: &End) -> String {
    if end.times > 1 { format!(" ({} in a row)", counted(end.times.into(), "time")) } else { String::new() }
}

/// Capitalizes the first letter.
pub(super) fn upper(text: &str) -> String {
    let mut chars = text.chars();
    let first = chars.next().map(|c| c.to_uppercase().to_string()).unwrap_or_default();
    format!("{first}{}", chars.as_str())
}

#[cfg(test)]
mod tests;
