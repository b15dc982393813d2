use super::*;
use crate::host::status::{FROZEN, FROZEN_WITHOUT_MEMORY, OwnersStatus};

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);
const SINCE_BOOT: u64 = 100_000;

fn boot_id(digit: char) -> BootId {
    format!("{}-0000-4000-8000-000000000000", digit.to_string().repeat(8)).parse().unwrap()
}

fn health_input<'a>(status: &'a AgentStatus, lock_owner: Option<&'a str>, boot: &'a BootId) -> HealthInput<'a> {
    let since_boot = Duration::from_secs(SINCE_BOOT);
    HealthInput {
        status: Some(status),
        from_this_boot: true,
        lock_owner,
        obstacle: None,
        disk_fault: None,
        key_storage: None,
        boot: Some(boot),
        since_boot,
        now: NOW,
    }
}

/// A daemon in boot `a` that started long ago and had a heartbeat accepted 12 s ago.
fn healthy_status() -> AgentStatus {
    let run = DaemonRun { boot_id: boot_id('a'), began: 10, heartbeat: Some(SINCE_BOOT - 12) };
    AgentStatus { doing: AgentPhase::Heartbeating, heartbeats: 3, run: Some(run), ..AgentStatus::default() }
}

fn refusal(call: &str, reason: Option<RefusalReason>) -> CallRefusal {
    let (what, hint) = (format!("{call} was refused"), format!("cure of {call}"));
    CallRefusal { at: NOW, since: Some(NOW), call: call.to_owned(), reason, what, hint }
}

fn run_exit(began: u64, exit: Option<u8>) -> RunExit {
    RunExit { boot_id: boot_id('a'), began, at: Some(SINCE_BOOT - 3), exit, what: "it said so".into(), times: 2 }
}

#[test]
fn invalid_policy_is_not_healthy() {
    let owners = OwnersStatus { policy_refused: Some("is invalid (line 3)".into()), ..OwnersStatus::default() };
    let (status, boot) = (AgentStatus { owners: Some(owners), ..healthy_status() }, boot_id('a'));
    let health = health_input(&status, Some(DAEMON), &boot).diagnose();
    assert!(!health.healthy && health.message.contains("line 3"), "{health:?}");
}

/// The causes in order of precedence.
const ORDER: [Cause; 20] = [
    Cause::Removed,
    Cause::Stopped,
    Cause::NeverStarted,
    Cause::Onboarding,
    Cause::NotRunning,
    Cause::Restarting,
    Cause::Clock,
    Cause::CertificateEnded,
    Cause::Enrollment,
    Cause::Heartbeat,
    Cause::Silent,
    Cause::Frozen,
    Cause::Renewal,
    Cause::Blocked,
    Cause::Waiting,
    Cause::Directory,
    Cause::OtherName,
    Cause::WorkerTime,
    Cause::ClockSkew,
    Cause::Healthy,
];

#[test]
fn precedence_does_not_depend_on_input_order() {
    for (at, one) in ORDER.iter().enumerate() {
        for (to, two) in ORDER.iter().enumerate() {
            let want = ORDER[at.min(to)];
            assert_eq!(primary_cause(&[*one, *two]), want, "{one:?} and {two:?}");
        }
    }
    assert_eq!(primary_cause(&[]), Cause::Healthy);
}

/// Makes `cause` apply, in addition to any that already do.
fn inject_cause(status: &mut AgentStatus, cause: Cause) {
    let refuse = |status: &mut AgentStatus, call, reason| {
        status.refusals.retain(|last: &CallRefusal| last.call != call);
        status.refusals.push(refusal(call, reason));
    };
    match cause {
        Cause::Restarting => {
            status.run =
                Some(DaemonRun { boot_id: boot_id('a'), began: SINCE_BOOT - 1, heartbeat: Some(SINCE_BOOT - 12) });
            status.ended = Some(run_exit(SINCE_BOOT - 8, Some(1)));
        }
        Cause::Clock => refuse(status, "directory", Some(RefusalReason::Clock)),
        Cause::CertificateEnded => status.certificate_until = Some(NOW.minus(Duration::from_secs(1))),
        Cause::Enrollment => refuse(status, "enroll", None),
        Cause::Heartbeat => refuse(status, "heartbeat", Some(RefusalReason::Identity)),
        Cause::Silent => {
            if let Some(run) = &mut status.run {
                run.heartbeat = Some(SINCE_BOOT - 91);
            }
        }
        Cause::Frozen => status.frozen = true,
        Cause::Renewal => refuse(status, "renew", Some(RefusalReason::Worker)),
        Cause::Blocked => refuse(status, "keys", None),
        Cause::Directory => {
            let message = "sssd".parse().ok();
            status.directory =
                Some(lucia_proto::node::heartbeat::DirectoryReport { state: DirectoryState::Failed, message });
        }
        Cause::OtherName => {
            let (fleet, standing) = ("web-1".parse().unwrap(), crate::host::status::NameState::Invalid);
            status.other_name = Some(NameMismatch { machine: "Web".into(), fleet, approved: None, standing });
        }
        Cause::WorkerTime => status.owners = Some(OwnersStatus { roster_version: 1, ..OwnersStatus::default() }),
        Cause::ClockSkew => status.clock_offset_seconds = Some(31),
        other => panic!("{other:?} is not made so beside others"),
    }
}

#[test]
fn higher_precedence_cause_is_reported() {
    use Cause::{
        Blocked, CertificateEnded, Clock, ClockSkew, Directory, Enrollment, Frozen, Heartbeat, OtherName, Renewal,
        Restarting, Silent, WorkerTime,
    };
    let all = [
        Restarting,
        Clock,
        CertificateEnded,
        Enrollment,
        Heartbeat,
        Silent,
        Frozen,
        Renewal,
        Blocked,
        Directory,
        OtherName,
        WorkerTime,
        ClockSkew,
    ];
    let boot = boot_id('a');
    for (at, one) in all.into_iter().enumerate() {
        for two in &all[at..] {
            for turned in [false, true] {
                let mut status = healthy_status();
                let (former, later) = if turned { (*two, one) } else { (one, *two) };
                inject_cause(&mut status, former);
                inject_cause(&mut status, later);
                let health = health_input(&status, Some(DAEMON), &boot).diagnose();
                assert_eq!(health.cause, one, "{one:?} and {two:?}: {}", health.message);
                assert!(!health.healthy && !health.message.is_empty(), "{one:?}");
                // A daemon that is not running outranks all of these.
                let health = health_input(&status, None, &boot).diagnose();
                assert_eq!((health.cause, health.healthy), (Cause::NotRunning, false), "{one:?} and {two:?}");
            }
        }
    }
    let health = health_input(&healthy_status(), Some(DAEMON), &boot).diagnose();
    assert_eq!((health.cause, health.healthy, health.heartbeat_age_seconds), (Cause::Healthy, true, Some(12)));
}

#[test]
fn new_run_has_grace_period_for_worker_time() {
    let boot = boot_id('a');
    for (began, healthy) in [(SINCE_BOOT - 119, true), (SINCE_BOOT - 120, false)] {
        let mut status = healthy_status();
        inject_cause(&mut status, Cause::WorkerTime);
        status.run = Some(DaemonRun { boot_id: boot.clone(), began, heartbeat: Some(SINCE_BOOT - 12) });
        assert_eq!(health_input(&status, Some(DAEMON), &boot).diagnose().healthy, healthy, "{began}");
    }
}

/// A node that was suspended for a long time: its identity was refused on heartbeats, and its certificate has since
/// expired.
#[test]
fn expired_certificate_reports_renewal_and_never_suggests_rekey() {
    let boot = boot_id('a');
    for doing in [AgentPhase::Lapsed, AgentPhase::Heartbeating] {
        for renewal in [None, Some(refusal("renew", Some(RefusalReason::Worker)))] {
            let mut status = AgentStatus {
                doing,
                certificate_until: Some(NOW.minus(Duration::from_secs(40 * 86_400))),
                hostname: Some("web-1".parse().unwrap()),
                refusals: vec![CallRefusal {
                    hint: "lucia-node-agent rekey".into(),
                    ..refusal("heartbeat", Some(RefusalReason::Identity))
                }],
                ..healthy_status()
            };
            status.refusals.extend(renewal);
            let input = health_input(&status, Some(DAEMON), &boot);
            let health = input.diagnose();
            assert_eq!(health.cause, Cause::CertificateEnded);
            let hint = health.hint.unwrap();
            assert!(hint.contains("release-lapse web-1") && !hint.contains("rekey"), "{hint}");
            assert!(
                relevant_refusals(&status, true).iter().all(|last| last.call != "heartbeat"),
                "nor does the table show it"
            );
        }
    }
    // The refusal of the renewal itself is what matters.
    let refusals = vec![refusal("renew", None), refusal("heartbeat", None)];
    let status = AgentStatus { doing: AgentPhase::Lapsed, refusals, ..healthy_status() };
    assert_eq!(health_input(&status, Some(DAEMON), &boot).diagnose().hint, Some(refusal("renew", None).hint));
}

#[test]
fn a_frozen_machine_says_whether_its_memory_was_lost() {
    let boot = boot_id('a');
    for (first_start, words) in [(true, FROZEN_WITHOUT_MEMORY), (false, FROZEN)] {
        let status = AgentStatus { frozen: true, first_start, ..healthy_status() };
        let health = health_input(&status, Some(DAEMON), &boot).diagnose();
        assert_eq!((health.cause, health.message), (Cause::Frozen, capitalize(words)));
        assert_eq!(words.contains("starts.json"), first_start);
        assert!(words.contains("luciactl nodes clone keep") && words.contains("luciactl nodes clone split"));
    }
}

#[test]
fn clock_set_back_is_reported_as_the_cause() {
    let boot = boot_id('a');
    let mut status = healthy_status();
    let mut last = refusal("heartbeat", Some(RefusalReason::Clock));
    let to_come = NOW.plus(Duration::from_secs(86_400));
    last.since = Some(to_come);
    status.refusals = vec![last, refusal("directory", None)];
    for (offset, says) in [(Some(3 * 86_400), "3 d behind".to_owned()), (None, NOW.to_string())] {
        status.clock_offset_seconds = offset;
        let health = health_input(&status, Some(DAEMON), &boot).diagnose();
        assert_eq!(health.cause, Cause::Clock);
        assert!(health.message.contains(&says), "{}", health.message);
        assert!(!health.message.contains(&to_come.to_string()), "{}", health.message);
        assert!(health.hint.unwrap().contains("timedatectl"));
    }
    // Nothing has failed because of it yet.
    let status = AgentStatus { clock_offset_seconds: Some(-400), ..healthy_status() };
    let health = health_input(&status, Some(DAEMON), &boot).diagnose();
    assert_eq!((health.cause, health.healthy), (Cause::ClockSkew, false));
    assert!(health.message.contains("6 min ahead"), "{}", health.message);
}

#[test]
fn stopped_daemon_reports_how_it_exited() {
    let (here, other) = (boot_id('a'), boot_id('b'));
    let with = |ended| AgentStatus { ended, ..healthy_status() };
    // The exit attributed to this run, whether it ran in this boot, and what the message says about both.
    type Exited = Option<Option<u8>>;
    let rows: [(AgentStatus, &BootId, Exited, bool, &[&str]); 6] = [
        (with(Some(run_exit(10, Some(0)))), &here, Some(Some(0)), true, &["3 s"]),
        (with(Some(run_exit(10, Some(13)))), &here, Some(Some(13)), true, &["13", "3 s", "2 times", "it said so"]),
        (with(Some(run_exit(10, None))), &here, Some(None), true, &["2 times", "it said so"]),
        (with(None), &here, None, true, &[]),
        // The end of an earlier run; this one recorded nothing.
        (with(Some(run_exit(5, Some(0)))), &here, None, true, &[]),
        (with(Some(run_exit(10, Some(0)))), &other, None, false, &[]),
    ];
    for (nth, (status, boot, exited, ran, parts)) in rows.iter().enumerate() {
        let input = health_input(status, None, boot);
        assert_eq!(
            (input.last_exit_this_boot().map(|end| end.exit), input.run_in_this_boot().is_some()),
            (*exited, *ran),
            "{nth}"
        );
        let health = input.diagnose();
        assert_eq!((health.cause, health.running), (Cause::NotRunning, false), "{nth}");
        assert!(parts.iter().all(|part| health.message.contains(part)), "{nth}: {}", health.message);
        assert!(*ran || !health.message.contains("it said so"), "{nth}: {}", health.message);
        // A daemon that was killed or crashed leaves no message except in the log.
        let hint = health.hint.unwrap();
        let without_a_word = matches!((exited, ran), (Some(None), _) | (None, true));
        assert_eq!(hint.contains("journalctl -u lucia-node-agent"), without_a_word, "{nth}: {hint}");
        assert!(hint.contains("systemctl start lucia-node-agent"), "{nth}: {hint}");
        // Another subcommand that locks the directory is not the daemon.
        assert_eq!(HealthInput { lock_owner: Some("discover"), ..input }.diagnose().cause, Cause::NotRunning);
    }
    let status = healthy_status();
    let health = health_input(&status, None, &here).diagnose();
    assert!(health.heartbeat_age_seconds == Some(12) && health.message.contains("12 s"), "{}", health.message);
    // The persistent copy.
    let status = AgentStatus { run: None, ..healthy_status() };
    let (hot, cold) = (
        health_input(&status, None, &here),
        HealthInput { from_this_boot: false, ..health_input(&status, None, &here) },
    );
    assert_eq!((hot.diagnose().cause, cold.diagnose().cause), (Cause::NotRunning, Cause::NotRunning));
    assert_ne!(hot.diagnose().message, cold.diagnose().message);
    for (doing, cause) in [
        (AgentPhase::Removed, Cause::Removed),
        (AgentPhase::Stopped, Cause::Stopped),
        (AgentPhase::Granted, Cause::Onboarding),
        (AgentPhase::Rekeyed, Cause::Onboarding),
        (AgentPhase::AwaitingCertificate, Cause::NotRunning),
    ] {
        let status = AgentStatus { doing, ended: Some(run_exit(10, Some(15))), ..healthy_status() };
        assert_eq!(health_input(&status, None, &here).diagnose().cause, cause, "{doing:?}");
    }
    let nothing = HealthInput { status: None, from_this_boot: false, ..health_input(&status, None, &here) };
    assert_eq!(nothing.diagnose().cause, Cause::NeverStarted);
}
