//! The next step for a machine that is not a node yet. Shared by `luciactl` and the page.

use std::fmt;
use std::time::Duration;

use crate::api::host_api::MachineView;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::phase::MachinePhase;

/// A certificate request that has been pending longer than this is waiting for a person.
const WORKER_RESPONSE_TIME: Duration = Duration::from_secs(10);

/// The next step. Its text omits commands and buttons that are specific to `luciactl` or the page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// The worker bars its key.
    Revoked,
    /// Its discovery expired without a decision.
    Expired,
    /// A person must compare the fingerprint and approve within this time.
    CompareFingerprint(Duration),
    /// Its installer must request authorization within this time.
    AwaitGrantRequest(Option<Duration>),
    /// Its installer is authorized, and the new system must connect within this time.
    AwaitInstall(Option<Duration>),
    /// Its system will boot and request a certificate.
    AwaitBoot,
    /// The worker has the request and is about to answer.
    AwaitWorker,
    /// The worker has had the request for this long, and the key must be admitted.
    Admit(Duration),
    /// The key must be admitted, and takes over this name from another key.
    TakeName(Hostname),
    /// The worker refused it for this reason.
    Refused(String),
    /// It is a running system; the text says what to run on it.
    RunOnMachine(&'static str),
    /// It is a node.
    Nothing,
    /// Its installation failed.
    Failed,
    /// It was rejected.
    Rejected,
}

impl NextStep {
    /// Returns the next step for this machine at `now`.
    #[must_use]
    pub fn for_machine(machine: &MachineView, now: UnixTime) -> Self {
        let task = machine.task.as_ref();
        let until = task.and_then(|task| task.progress_expires_at).map(|until| until.since(now));
        let requested = task.is_some_and(|task| task.enrollment_pending_since.is_some() || task.refused.is_some());
        let joins = machine.running && machine.inventory.system.is_some();
        match machine.phase {
            _ if machine.barred => Self::Revoked,
            MachinePhase::Discovered if joins && machine.expires_at <= now => Self::RunOnMachine(
                "its request has expired: run luciactl machines open, then run lucia-node-agent join on it again",
            ),
            MachinePhase::Approved | MachinePhase::Installing | MachinePhase::AwaitingEnrollment
                if joins && !requested =>
            {
                Self::RunOnMachine(
                    "join finishes once an owner has signed its approval. To sign a waiting one, run luciactl sign. If \
                     join was interrupted, run it again",
                )
            }
            MachinePhase::Failed if joins => Self::RunOnMachine("run lucia-node-agent join on it again, or dismiss it"),
            MachinePhase::Discovered if machine.running && machine.expires_at <= now => Self::RunOnMachine(
                "its request has expired: run luciactl machines open, then run lucia-node-agent discover on it \
                     again",
            ),
            MachinePhase::Approved if machine.running && until.is_none() => Self::RunOnMachine(
                "it is approved: run lucia-node-agent wait-install on it, then lucia-node-agent rekey --finish",
            ),
            MachinePhase::Approved | MachinePhase::Installing if machine.running => {
                Self::RunOnMachine("its installation is authorized: run lucia-node-agent rekey --finish on it")
            }
            MachinePhase::AwaitingEnrollment if machine.running && !requested => {
                Self::RunOnMachine("it is ready: run systemctl start lucia-node-agent on it to request its certificate")
            }
            MachinePhase::Failed if machine.running => {
                Self::RunOnMachine("run lucia-node-agent discover on it again, or dismiss it")
            }
            MachinePhase::Discovered if machine.expires_at <= now => Self::Expired,
            MachinePhase::Discovered => Self::CompareFingerprint(machine.expires_at.since(now)),
            MachinePhase::Approved if until.is_some() => Self::AwaitInstall(until),
            MachinePhase::Approved => Self::AwaitGrantRequest(task.map(|task| task.authority_expires_at.since(now))),
            MachinePhase::Installing => Self::AwaitInstall(until),
            MachinePhase::AwaitingEnrollment => {
                if let Some(why) = task.and_then(|task| task.refused.as_ref()) {
                    return Self::Refused(escape(why.as_str()));
                }
                let Some(since) = task.and_then(|task| task.enrollment_pending_since) else { return Self::AwaitBoot };
                match (task.filter(|task| task.replaces.is_some()), now.since(since)) {
                    (Some(task), _) => Self::TakeName(task.hostname.clone()),
                    (None, waited) if waited > WORKER_RESPONSE_TIME => Self::Admit(waited),
                    (None, _) => Self::AwaitWorker,
                }
            }
            MachinePhase::Managed => Self::Nothing,
            MachinePhase::Failed => Self::Failed,
            MachinePhase::Rejected => Self::Rejected,
        }
    }

    /// Returns the text as a full sentence.
    #[must_use]
    pub fn to_sentence(&self) -> String {
        let text = self.to_string();
        let mut letters = text.chars();
        letters.next().map(|first| format!("{}{}.", first.to_uppercase(), letters.as_str())).unwrap_or_default()
    }
}

impl fmt::Display for NextStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Revoked => f.write_str(
                "its key is barred because its node was removed: give the machine a new key (run lucia-node-agent \
                 rekey, or reinstall it) and reject this entry",
            ),
            Self::Expired => {
                f.write_str("its request has expired: run luciactl machines open, then restart its installer")
            }
            Self::CompareFingerprint(left) => {
                write!(
                    f,
                    "compare the fingerprint with the one on its console, and approve it within {}",
                    format_duration(*left)
                )
            }
            Self::AwaitGrantRequest(Some(left)) => {
                write!(
                    f,
                    "its installer will request authorization within {} and continue automatically",
                    format_duration(*left)
                )
            }
            Self::AwaitGrantRequest(None) => {
                f.write_str("its installer will request authorization and continue automatically")
            }
            Self::AwaitInstall(Some(left)) => write!(
                f,
                "its installer is authorized and will continue automatically; the new system must connect within {}",
                format_duration(*left)
            ),
            Self::AwaitInstall(None) => f.write_str("its installer will continue automatically"),
            Self::AwaitBoot => f.write_str("it will boot its new system and request its certificate automatically"),
            Self::AwaitWorker => {
                f.write_str("it has requested its certificate; the worker normally answers within seconds. If its approval is unsigned, run luciactl sign")
            }
            Self::Admit(waited) => write!(
                f,
                "it has been waiting {} for its certificate. The worker issues it once an owner signs its \
                 approval (luciactl sign), or once root approves it on the worker's host. For details, run there: \
                 lucia-enrollment-worker pending",
                format_duration(*waited)
            ),
            Self::TakeName(name) => write!(
                f,
                "it has requested its certificate, but the name {name} belonged to another key. The worker issues it \
                 once an owner signs an approval that replaces that node, or once root approves it as the \
                 replacement on the worker's host"
            ),
            Self::Refused(why) => {
                write!(f, "the worker refuses to issue its certificate, and an order cannot override that: {why}")
            }
            Self::RunOnMachine(text) => f.write_str(text),
            Self::Nothing => f.write_str("nothing: it is already a node"),
            Self::Failed => f.write_str("restart its installer, or dismiss it"),
            Self::Rejected => f.write_str("it was rejected: restore or dismiss it"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

    fn machine_view(phase: &str, task: &str) -> MachineView {
        let (id, at) = ("0123456789abcdef".repeat(2), NOW);
        let task = match task {
            "" => String::new(),
            more => format!(
                r#","task":{{"taskId":"00000000-0000-4000-8000-000000000000","phase":"Approved","hostname":"web-1",
                "diskId":"d1","authorityExpiresAt":"{}"{more}}}"#,
                NOW.plus(Duration::from_secs(600))
            ),
        };
        let text = format!(
            r#"{{"deviceId":"{id}","fingerprint":"{id}{id}","verificationCode":"0123-4567-89ab","phase":"{phase}",
            "discoveredAt":"{at}","expiresAt":"{end}","inventoryRevision":1,"inventory":{{"architecture":"x86_64",
            "bootMode":"Uefi","logicalCpuCount":4,"memoryBytes":8200000000,"interfaces":[{{"name":"eth0",
            "macAddress":"52:54:00:12:34:56","addresses":[]}}],"disks":[]}}{task}}}"#,
            end = NOW.plus(Duration::from_secs(1800)),
        );
        lucia_proto::base::json::from_str(&text, 1 << 16, 24).unwrap()
    }

    #[test]
    fn next_step_includes_its_deadline() {
        let after = |name: &str, secs: u64| format!(r#","{name}":"{}""#, NOW.plus(Duration::from_secs(secs)));
        let since = |secs: u64| format!(r#","enrollmentPendingSince":"{}""#, NOW.minus(Duration::from_secs(secs)));
        let replaces = format!(r#","replaces":"{}"{}"#, "ab".repeat(16), since(1));
        let mut shown = String::new();
        let (ten, long) = (Duration::from_secs(600), Duration::from_secs(7140));
        for (phase, task, want) in [
            ("Discovered", String::new(), NextStep::CompareFingerprint(Duration::from_secs(1800))),
            ("Approved", " ".to_owned(), NextStep::AwaitGrantRequest(Some(ten))),
            ("Approved", after("progressExpiresAt", 7140), NextStep::AwaitInstall(Some(long))),
            ("Installing", after("progressExpiresAt", 7140), NextStep::AwaitInstall(Some(long))),
            ("AwaitingEnrollment", " ".to_owned(), NextStep::AwaitBoot),
            ("AwaitingEnrollment", since(10), NextStep::AwaitWorker),
            ("AwaitingEnrollment", since(11), NextStep::Admit(Duration::from_secs(11))),
            ("AwaitingEnrollment", replaces, NextStep::TakeName("web-1".parse().unwrap())),
            (
                "AwaitingEnrollment",
                format!(r#"{},"refused":"hostname""#, since(600)),
                NextStep::Refused("hostname".to_owned()),
            ),
            ("Managed", String::new(), NextStep::Nothing),
            ("Failed", String::new(), NextStep::Failed),
            ("Rejected", String::new(), NextStep::Rejected),
        ] {
            let next = NextStep::for_machine(&machine_view(phase, &task), NOW);
            assert_eq!(next, want, "{phase}");
            shown.push_str(&format!("{next}\n"));
            assert!(next.to_sentence().ends_with('.') && next.to_sentence().starts_with(char::is_uppercase), "{next}");
        }
        expect_test::expect_file!["snapshots/next.txt"].assert_eq(&shown);
        let late = NOW.plus(Duration::from_secs(1800));
        assert_eq!(NextStep::for_machine(&machine_view("Discovered", ""), late), NextStep::Expired);
    }
}
