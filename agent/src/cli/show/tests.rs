use expect_test::expect_file;
use lucia_proto::base::ids::StartId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderId;
use lucia_proto::pki::key::{Fingerprint, VerificationCode};

use super::*;
use crate::host::run::{DaemonRun, RunExit};
use crate::host::status::{AgentPhase, CallRefusal, NameState, RefusalReason};

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

/// A running daemon that had a heartbeat accepted 12 s ago.
fn health_input(status: &AgentStatus) -> HealthInput<'_> {
    health_input_at(status, NOW)
}

fn health_input_at(status: &AgentStatus, now: UnixTime) -> HealthInput<'_> {
    HealthInput {
        status: Some(status),
        from_this_boot: true,
        lock_owner: Some("managed-run"),
        obstacle: None,
        disk_fault: None,
        key_storage: None,
        boot: status.run.as_ref().map(|run| &run.boot_id),
        since_boot: Duration::from_secs(5000),
        now,
    }
}

fn healthy_status() -> AgentStatus {
    let boot_id = "11111111-1111-4111-8111-111111111111".parse().unwrap();
    let run = Some(DaemonRun { boot_id, began: 100, heartbeat: Some(4988) });
    AgentStatus { doing: AgentPhase::Heartbeating, heartbeats: 3, run, ..AgentStatus::default() }
}

fn refusal(call: &str, reason: Option<RefusalReason>) -> CallRefusal {
    let (what, hint) = (format!("why {call} failed"), format!("what cures {call}"));
    CallRefusal { at: NOW, since: Some(NOW), call: call.to_owned(), reason, what, hint }
}

fn render_why(input: HealthInput<'_>) -> String {
    format_diagnosis(&input, &input.diagnose())
}

fn render_status(input: HealthInput<'_>) -> String {
    format_status_table(&input, &input.diagnose())
}

#[test]
fn why_is_one_sentence_with_hint_and_clock() {
    let mut status = healthy_status();
    assert!(render_why(health_input(&status)).contains("12 s"));
    status.clock_offset_seconds = Some(-400);
    assert!(
        render_why(health_input(&status)).contains("6 min ahead")
            && render_why(health_input(&status)).contains("timedatectl")
    );
    status.clock_offset_seconds = Some(5);
    let last = refusal("heartbeat", None);
    status.refusals.push(last.clone());
    let text = render_why(health_input(&status));
    for part in [&last.call, &last.what, &last.hint, &NOW.to_string()] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("timedatectl") && !text.contains('\n') && text.ends_with('.'));
    let frozen = AgentStatus { frozen: true, ..healthy_status() };
    assert!(
        render_why(health_input(&frozen)).contains("luciactl nodes clone split")
            && render_status(health_input(&frozen)).contains("frozen")
    );
}

/// Renders each state with its output.
fn render_all(states: &[(&str, HealthInput<'_>)], view: fn(HealthInput<'_>) -> String) -> String {
    let sections = states.iter().map(|(name, input)| format!("## {name}\n{}\n\n", view(*input).trim_end()));
    sections.collect::<String>().trim_end().to_owned() + "\n"
}

#[test]
fn why_output_matches_snapshot() {
    let phase = |phase| AgentStatus { doing: phase, ..AgentStatus::default() };
    let refused = |call: &str, reason| AgentStatus { refusals: vec![refusal(call, reason)], ..healthy_status() };
    let ended = |exit: Option<u8>, times| {
        let boot_id = healthy_status().run.unwrap().boot_id;
        let end = RunExit { boot_id, began: 100, at: Some(4997), exit, what: "what it said last".into(), times };
        AgentStatus { ended: Some(end), ..healthy_status() }
    };
    let other_name = |standing| {
        let fleet = "web-1".parse().unwrap();
        let approved = (standing == NameState::Approved).then(|| "web-2".parse().unwrap());
        let machine = if standing == NameState::Invalid { "Web 2" } else { "web-2" };
        AgentStatus {
            other_name: Some(NameMismatch { machine: machine.into(), fleet, approved, standing }),
            ..healthy_status()
        }
    };
    let lapsed = |status: AgentStatus| AgentStatus {
        doing: AgentPhase::Lapsed,
        certificate_until: Some(NOW.minus(Duration::from_secs(86_400))),
        hostname: Some("web-1".parse().unwrap()),
        ..status
    };
    let ordered = |owners: OwnersStatus| AgentStatus { owners: Some(owners), ..healthy_status() };
    let message = "what the directory said".parse().ok();
    let directory = Some(DirectoryReport { state: DirectoryState::Failed, message });
    let restarted = DaemonRun { began: 4999, ..healthy_status().run.unwrap() };
    let silent = DaemonRun { heartbeat: Some(4000), ..healthy_status().run.unwrap() };
    // States while the daemon is running.
    let running = [
        ("healthy", healthy_status()),
        ("healthy, the last order refused", ordered(owners_status())),
        ("clock skew", AgentStatus { clock_offset_seconds: Some(-400), ..healthy_status() }),
        ("heartbeats are refused", refused("heartbeat", None)),
        (
            "heartbeats are refused, clock skew",
            AgentStatus { clock_offset_seconds: Some(400), ..refused("heartbeat", None) },
        ),
        ("calls fail for the clock", refused("heartbeat", Some(RefusalReason::Clock))),
        ("the renewal is refused", refused("renew", Some(RefusalReason::Worker))),
        ("no heartbeat is accepted", AgentStatus { run: Some(silent), ..healthy_status() }),
        ("frozen", AgentStatus { frozen: true, ..healthy_status() }),
        ("frozen, its memory lost", AgentStatus { frozen: true, first_start: true, ..healthy_status() }),
        ("waits for its certificate", phase(AgentPhase::AwaitingCertificate)),
        ("waits for its first heartbeat", phase(AgentPhase::Certified)),
        ("waits for the directory", phase(AgentPhase::AwaitingDirectory)),
        ("its certificate expired", lapsed(healthy_status())),
        ("its certificate expired, the worker refuses", lapsed(refused("renew", Some(RefusalReason::Worker)))),
        ("its certificate expired, the renewal fails", lapsed(refused("renew", None))),
        ("the directory failed", AgentStatus { directory, ..healthy_status() }),
        ("its name is invalid", other_name(NameState::Invalid)),
        ("another name", other_name(NameState::Reported)),
        ("another name, approved", other_name(NameState::Approved)),
        ("the worker never answered", ordered(OwnersStatus { answered_at: None, ..owners_status() })),
        ("the worker answered long ago", ordered(OwnersStatus { taken_until: Some(NOW), ..owners_status() })),
        ("just restarted", AgentStatus { run: Some(restarted), ..ended(Some(1), 3) }),
    ];
    // States while it is not: exited or never started.
    let ended = [
        ("stopped", ended(Some(0), 1)),
        ("ended for good", ended(Some(13), 1)),
        ("ended for a while", ended(Some(1), 2)),
        ("ended without a word", ended(None, 2)),
        ("killed", healthy_status()),
        ("not since the boot", AgentStatus { run: None, ..healthy_status() }),
        ("waits for approval", phase(AgentPhase::AwaitingApproval)),
        ("may install", phase(AgentPhase::Granted)),
        ("staged", phase(AgentPhase::Staged)),
        ("has a new key", phase(AgentPhase::Rekeyed)),
        ("an owner stopped it", phase(AgentPhase::Stopped)),
        ("an owner removed it", phase(AgentPhase::Removed)),
    ];
    let mut states: Vec<_> = running.iter().map(|(name, status)| (*name, health_input(status))).collect();
    states.extend(ended.iter().map(|(name, status)| {
        let hot = *name != "not since the boot";
        (*name, HealthInput { lock_owner: None, from_this_boot: hot, ..health_input(status) })
    }));
    states.push(("never started", HealthInput { status: None, lock_owner: None, ..health_input(&running[0].1) }));
    expect_file!["snapshots/why.txt"].assert_eq(&render_all(&states, render_why));
}

#[test]
fn status_output_matches_snapshot() {
    let fingerprint: Fingerprint = "ab".repeat(32).parse().unwrap();
    let whole = AgentStatus {
        node_id: Some(fingerprint.node_id()),
        verification_code: Some(fingerprint.verification_code()),
        hostname: Some("web-1".parse().unwrap()),
        controller: Some("10.0.0.1 port 8443 as controller.lucia.home.arpa".into()),
        certificate_until: Some(NOW.plus(Duration::from_secs(6 * 86_400))),
        last_heartbeat: Some(NOW.minus(Duration::from_secs(12))),
        start_id: Some(StartId::from_random([8; 16])),
        directory: Some(DirectoryReport { state: DirectoryState::Ready, message: None }),
        ssh_accounts: Some(3),
        ssh_unsigned: 2,
        clock_offset_seconds: Some(-10),
        owners: Some(owners_status()),
        ..healthy_status()
    };
    let refusals = vec![refusal("heartbeat", None), refusal("keys", None)];
    let frozen = AgentStatus { frozen: true, refusals, ..whole.clone() };
    let with = |change: fn(&mut OwnersStatus)| {
        let mut owners = owners_status();
        change(&mut owners);
        AgentStatus { owners: Some(owners), ..healthy_status() }
    };
    let states = [
        ("healthy", whole),
        ("frozen, with refusals", frozen),
        (
            "the policy cannot be read",
            with(|owners| (owners.policy_refused, owners.rules) = (Some("why not".into()), Vec::new())),
        ),
        ("the worker never answered", with(|owners| owners.answered_at = None)),
        ("the roster is not believed", with(|owners| owners.believed = false)),
        ("without a roster", with(|owners| *owners = OwnersStatus::default())),
    ];
    let states: Vec<_> = states.iter().map(|(name, status)| (*name, health_input(status))).collect();
    expect_file!["snapshots/status.txt"].assert_eq(&render_all(&states, render_status));
}

/// Asserts that every row's value starts in the same column.
#[track_caller]
fn assert_in_one_column(text: &str) {
    let value = |line: &str| line.find("  ").map(|end| line.len() - line[end..].trim_start().len());
    let columns: std::collections::BTreeSet<_> = text.lines().map(value).collect();
    assert_eq!(columns.len(), 1, "{text}");
}

/// Two owners, and two orders: one carried out, one refused.
fn owners_status() -> OwnersStatus {
    let seen = |text: &str, refused| RecentOrder { code: code(text), kind: Some(OrderKind::SshKey), at: NOW, refused };
    OwnersStatus {
        roster_version: 5,
        believed: true,
        owners: vec!["alice".parse().unwrap(), "bob".parse().unwrap()],
        permitted: Vec::new(),
        decide: true,
        answered_at: Some(NOW),
        taken_until: Some(NOW.plus(Duration::from_secs(24 * 3600))),
        rules: vec![(OrderKind::SshKey, Rule::Allow), (OrderKind::RemoveIdentity, Rule::TwoOwners)],
        policy_refused: None,
        orders: vec![seen("a", None), seen("b", Some(OrderCode::NoFreshness))],
    }
}

fn code(text: &str) -> VerificationCode {
    OrderId::from_head_json(text).verification_code()
}

#[test]
fn status_and_why_show_owners_and_order_outcomes() {
    let mut owners = owners_status();
    let status = |owners: &OwnersStatus| AgentStatus {
        owners: Some(owners.clone()),
        clock_offset_seconds: Some(-10),
        ssh_unsigned: 2,
        ssh_removed: ["bob", "carol"].map(str::to_owned).into(),
        ..healthy_status()
    };
    let now = NOW.plus(Duration::from_secs(3 * 3600 + 130));
    let (done, refused) = (code("a").to_string(), code("b").to_string());
    let text = render_status(health_input_at(&status(&owners), now));
    for part in [
        "alice, bob",
        "2 accounts",
        "luciactl keys",
        "for bob, carol",
        "3 h 2 min",
        "ssh-key allow, remove-identity two-owners",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let row = |code: &str| text.lines().find(|line| line.contains(code)).unwrap();
    for (code, is_refused) in [(&done, false), (&refused, true)] {
        let row = row(code);
        assert!(row.contains("ssh-key") && row.contains(&NOW.to_string()), "{row}");
        assert_eq!(
            (row.contains("no_freshness"), row.contains(OrderCode::NoFreshness.hint())),
            (is_refused, is_refused)
        );
    }
    assert_in_one_column(&text);
    let newest = |owners: &OwnersStatus| {
        (health_input(&status(owners)).diagnose().healthy, render_why(health_input(&status(owners))))
    };
    let (healthy, text) = newest(&owners);
    assert!(healthy && text.contains(&refused) && text.contains("no_freshness"), "{text}");
    assert!(text.contains("bob, carol") && text.contains("luciactl keys add"), "{text}");
    owners.orders.pop();
    let (healthy, text) = newest(&owners);
    assert!(healthy && !text.contains(&refused) && !text.contains(&done), "{text}");
    // The day has passed, by the controller's clock.
    let worker = "lucia-enrollment-worker status";
    let until = owners.taken_until.unwrap();
    assert!(render_status(health_input_at(&status(&owners), now)).contains(&until.to_string()));
    for (offset, over) in [(-10, false), (0, true), (3600, true), (-3600, false)] {
        let late = AgentStatus { clock_offset_seconds: Some(offset), ..status(&owners) };
        let late = health_input_at(&late, until);
        assert_eq!(late.applicable_causes().contains(&Cause::WorkerTime), over, "{offset}");
        let (why, table) = (render_why(late), render_status(late));
        assert_eq!((why.contains(worker), table.contains(worker)), (over, over), "{offset}: {why}");
        assert_eq!(table.contains(&until.to_string()), !over, "{offset}: {table}");
    }
    let policy = "/etc/lucia/agent-policy.toml";
    assert!(!render_status(health_input_at(&status(&owners), now)).contains(policy));
    (owners.policy_refused, owners.answered_at) = (Some("it is\u{1b}[2J a link".into()), None);
    owners.rules.clear();
    let text = render_status(health_input_at(&status(&owners), now));
    assert!(text.contains(policy) && !text.contains("ssh-key allow") && !text.contains('\u{1b}'), "{text}");
    assert!(text.contains(worker), "{text}");
    assert_eq!(health_input(&status(&owners)).diagnose().cause, Cause::WorkerTime);
    assert!(render_why(health_input(&status(&owners))).contains(worker));
    let json = lucia_proto::base::json::to_string(&OwnersStatus { answered_at: Some(NOW), ..owners.clone() }).unwrap();
    assert!(json.contains("\"answeredAt\"") && json.contains("\"takenUntil\""), "{json}");
    // An untrusted roster lists no owners.
    owners.believed = false;
    let text = render_status(health_input_at(&status(&owners), now));
    let roster = |text: &str| text.lines().find(|line| line.starts_with("roster")).unwrap().to_owned();
    assert!(roster(&text).contains('5') && !text.contains("alice"), "{text}");
    owners.roster_version = 0;
    let text = render_status(health_input_at(&status(&owners), now));
    assert!(!roster(&text).contains('5') && !text.contains("alice"), "{text}");
    for phase in [AgentPhase::Stopped, AgentPhase::Removed] {
        let ended = AgentStatus { doing: phase, ..AgentStatus::default() };
        assert!(render_why(health_input(&ended)).contains("lucia-node-agent"), "{phase:?}");
    }
}

#[test]
fn the_table_leaves_out_what_is_not_known() {
    let text = render_status(health_input(&AgentStatus::default()));
    let names: Vec<_> = text.lines().filter_map(|line| line.split("  ").next()).collect();
    assert_eq!(names, ["health", "state"]);
}

#[test]
fn refused_clone_decision_suggests_no_new_order() {
    for (kind, needs_new_order) in [(OrderKind::CloneDecision, false), (OrderKind::SshKey, true)] {
        let order =
            RecentOrder { kind: Some(kind), refused: Some(OrderCode::NotPossible), ..owners_status().orders.remove(0) };
        assert_eq!(format_order_line(&order).contains(OrderCode::NotPossible.hint()), needs_new_order);
    }
}
