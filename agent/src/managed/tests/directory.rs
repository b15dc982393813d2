//! The directory and its users' keys, as maintained by the whole daemon.

use lucia_proto::test_support::{grant_key, revoke_key};
use std::cell::RefCell;
use std::fs;

use lucia_proto::node::directory::{DirectoryAccess, reader_dn};
use lucia_proto::pki::sealed::SealedSecret;
use serde_json::Value;

use super::owners::{ALICE, FakeFleet, accounts_with_keys};
use super::*;
use crate::directory::LdapSettings;
use crate::host::etc::EtcDir;
use crate::keys::{SkipReason, SkippedEntry, describe_skipped};
use crate::systemd::fake::{RunnerCall, ScriptedResult};
use crate::systemd::{Program, ServiceAction};

pub(super) const PASSWORD: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOP_";
const SHOWN: &str =
    "authorizedkeysfile .ssh/authorized_keys .ssh/authorized_keys2 /etc/ssh/lucia-authorized-keys/%u\nusepam yes\n";
const KEYS: &str = "/etc/ssh/lucia-authorized-keys";

pub(super) fn succeed(request: &RunnerCall) -> ScriptedResult {
    match request {
        RunnerCall::Run(
            Program::ReadJournal(..)
            | Program::ReadOomKills(_)
            | Program::ReadSmart { .. }
            | Program::ShowComposeVersion
            | Program::StartContainer(_)
            | Program::QueryNvidia(_)
            | Program::SealKey
            | Program::SealKeyToUnusedPcr
            | Program::UnsealKey
            | Program::CheckImages(_)
            | Program::CheckRelease(_)
            | Program::CheckUpdates { .. }
            | Program::ShowSshdFor(_)
            | Program::ListGroups(_),
        ) => {
            panic!("{request:?} was not scripted")
        }
        RunnerCall::Run(Program::ShowSshd) => ScriptedResult::Exit(0, SHOWN),
        RunnerCall::Run(Program::LookUpGroup(_)) => ScriptedResult::Exit(0, "lucia-owners:*:20000:alice\n"),
        RunnerCall::Run(Program::LookUpAccounts(names)) => ScriptedResult::Output(
            names
                .iter()
                .filter(|name| !name.as_str().starts_with("stranger"))
                .map(|name| {
                    format!(
                        "{name}:*:{}:20001::/home/{name}:/bin/bash\n",
                        if name.as_str() == "low" { 999 } else { 20001 }
                    )
                })
                .collect(),
        ),
        RunnerCall::Run(Program::CheckSshd | Program::ClearSssdCache) | RunnerCall::Service(_) => {
            ScriptedResult::Exit(0, "")
        }
    }
}

impl DaemonFixture {
    /// Creates a newly installed node, without a certificate, in a fleet with a directory.
    pub(super) fn with_directory(runner: FakeRunner) -> Self {
        let mut world = Self::new();
        world.runner = runner;
        for dir in EtcDir::ALL {
            fs::create_dir_all(world.root().join(dir.path())).unwrap();
        }
        world.scratch.put("etc/passwd", "root:x:0:0::/root:/bin/sh\nadmin:x:1000:1000::/home/admin:/bin/sh\n");
        world
    }

    /// The node's directory, with this password.
    fn access_with(&self, password: &str, sealed_to: &TestNode) -> DirectoryAccess {
        let node = &self.node;
        let base = "dc=lucia,dc=home,dc=arpa".parse().unwrap();
        let seed = zeroize::Zeroizing::new([7; 32]);
        let public = sealed_to.key.public();
        let sealed = SealedSecret::seal(password.as_bytes(), public, &node.node_id, &node.csr_sha256(), &seed).unwrap();
        DirectoryAccess {
            uri: "ldaps://directory.lucia.home.arpa".parse().unwrap(),
            bind_dn: reader_dn(&node.node_id, &base).unwrap(),
            owner_group: "cn=lucia-owners,ou=Groups,dc=lucia,dc=home,dc=arpa".parse().unwrap(),
            base_dn: base,
            bind_password: sealed,
        }
    }

    /// The worker's answer, with a directory and this password.
    pub(super) fn answer_with(&self, password: &str, sealed_to: &TestNode) -> FakeReply {
        let mut answer = self.ca.answer(&self.node, start_time());
        answer.bundle = self.ca.signed_bundle(1, start_time());
        answer.directory = Some(self.access_with(password, sealed_to));
        FakeReply::Ok(lucia_proto::base::json::to_string(&self.ca.sign_answer(&answer)).unwrap())
    }

    /// Runs this node's daemon for this many seconds, answering heartbeats with `reply`.
    async fn run_with_reply(&self, seconds: u64, reply: impl FnMut() -> String + 'static) -> RunResult {
        let FakeReply::Ok(answer) = self.answer_with(PASSWORD, &self.node) else { unreachable!() };
        let reply = RefCell::new(reply);
        let ran = self.run(
            seconds,
            with_challenges(move |seen| match seen.call {
                Endpoint::Enroll => FakeReply::Ok(answer.clone()),
                Endpoint::Heartbeat => FakeReply::Ok(reply.borrow_mut()()),
                call => panic!("{call:?} was not scripted"),
            }),
        );
        ran.await
    }

    /// Returns the key files.
    pub(super) fn key_files(&self) -> BTreeMap<String, String> {
        let entries = fs::read_dir(self.root().join(KEYS)).unwrap().map(Result::unwrap);
        let entries = entries.filter(|entry| !entry.file_name().to_string_lossy().ends_with(".spare.pending"));
        let text = |entry: &fs::DirEntry| fs::read_to_string(entry.path()).unwrap();
        entries.map(|entry| (entry.file_name().into_string().unwrap(), text(&entry))).collect()
    }
}

fn plain_reply() -> String {
    r#"{"accepted":true}"#.to_owned()
}

pub(super) fn sent_heartbeats(ran: &RunResult) -> Vec<Value> {
    let beats = ran.fake.seen().into_iter().filter(|seen| seen.call == Endpoint::Heartbeat);
    beats.map(|seen| serde_json::from_str(&seen.report).unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn directory_outage_is_reported_within_a_minute() {
    let world = DaemonFixture { down: 300..1000, ..DaemonFixture::with_directory(FakeRunner::new(succeed)) };
    let ran = world.run_with_reply(420, plain_reply).await;
    let [refusal] = &ran.status.refusals[..] else { panic!("{:?}", ran.status.refusals) };
    assert!(refusal.call == "directory" && refusal.what.contains("ldaps://directory.lucia.home.arpa"), "{refusal:?}");
    let since = refusal.since.unwrap().since(start_time()).as_secs();
    assert!((300..=380).contains(&since), "{since}");
    assert_eq!(sent_heartbeats(&ran).last().unwrap()["directory"]["state"], "Failed");
    // Only the directory is queried every minute; sshd and sssd are checked every 15 min.
    let world = DaemonFixture { down: 0..0, ..DaemonFixture::with_directory(FakeRunner::new(succeed)) };
    world.run_with_reply(840, plain_reply).await;
    let looks = world.runner.calls().iter().filter(|request| request.contains("sshd")).count();
    assert!(looks <= 3, "{:?}", world.runner.calls());
}

#[tokio::test(start_paused = true)]
async fn shadowing_local_group_is_reported_but_not_fatal() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    world.scratch.put("etc/group", "root:x:0:\nlucia-owners-local:x:1001:\nlucia-owners:x:1002:mallory\n");
    let ran = world.run_with_reply(100, plain_reply).await;
    let [refusal] = &ran.status.refusals[..] else { panic!("{:?}", ran.status.refusals) };
    assert_eq!(refusal.call, "directory");
    let hint = "groupmod -n lucia-owners-local lucia-owners";
    assert!(refusal.what.contains("lucia-owners") && refusal.hint.contains(hint), "{refusal:?}");
    assert_eq!(sent_heartbeats(&ran).last().unwrap()["directory"], serde_json::json!({"state": "Ready"}));
    world.scratch.put("etc/group", "root:x:0:\nlucia-owners-local:x:1001:\n");
    assert!(world.run_with_reply(100, plain_reply).await.status.refusals.is_empty());
}

#[tokio::test(start_paused = true)]
async fn first_heartbeat_waits_for_the_directory() {
    let begun = tokio::time::Instant::now();
    let world = DaemonFixture::with_directory(FakeRunner::new(move |request| match request {
        RunnerCall::Run(Program::LookUpGroup(_)) if begun.elapsed() < Duration::from_secs(100) => {
            ScriptedResult::Exit(2, "")
        }
        request => succeed(request),
    }));
    let ran = world.run_with_reply(400, plain_reply).await;
    let times = call_times(&ran, Endpoint::Heartbeat);
    assert!((100..=320).contains(&times[0]), "{times:?}");
    assert!(sent_heartbeats(&ran).iter().all(|beat| beat["directory"] == serde_json::json!({"state": "Ready"})));
    assert_eq!(ran.status.doing, AgentPhase::Heartbeating);
    assert!(ran.status.refusals.is_empty(), "{:?}", ran.status.refusals);
    // The directory has worked once, so heartbeats continue while it is down and report that.
    let world = DaemonFixture {
        runner: FakeRunner::new(|request| match request {
            RunnerCall::Run(Program::LookUpGroup(_)) => ScriptedResult::Exit(2, ""),
            request => succeed(request),
        }),
        ..world
    };
    let ran = world.run_with_reply(100, plain_reply).await;
    let beats = sent_heartbeats(&ran);
    assert_eq!(beats[0]["directory"]["state"], "Waiting");
    let last = &beats.last().unwrap()["directory"];
    assert_eq!(last["state"], "Failed");
    assert!(last["message"].as_str().unwrap().contains("lucia-owners"), "{last}");
    let refusal = &ran.status.refusals[0];
    assert_eq!((refusal.call.as_str(), ran.status.refusals.len()), ("directory", 1));
    assert!(
        !world.runner.calls().contains(&"restart sssd.service".to_owned()),
        "nothing changed, nothing is restarted"
    );
}

#[tokio::test(start_paused = true)]
async fn failed_directory_setup_blocks_heartbeats_and_says_why() {
    let world = DaemonFixture::with_directory(FakeRunner::new(|request| match request {
        RunnerCall::Service(ServiceAction::RestartSssd) => ScriptedResult::Exit(1, ""),
        request => succeed(request),
    }));
    let ran = world.run_with_reply(3600, plain_reply).await;
    assert_eq!(ran.fake.count(Endpoint::Heartbeat), 0);
    assert_eq!(ran.status.doing, AgentPhase::AwaitingDirectory);
    assert!(ran.status.refusals[0].what.contains("restart sssd.service"), "{:?}", ran.status.refusals);
    // 30 s, 1, 2, 4, 8 and then 15 minutes: seven or eight attempts in an hour.
    let tries = world.runner.calls().iter().filter(|word| *word == "sshd-check").count();
    assert!((7..=9).contains(&tries), "{tries}");
}

#[tokio::test(start_paused = true)]
async fn password_sealed_to_another_node_is_not_used() {
    let world = DaemonFixture::with_directory(FakeRunner::expecting_no_calls());
    let other = TestNode::new(8);
    let access = LdapSettings { access: world.access_with(PASSWORD, &other), csr_sha256: world.node.csr_sha256() };
    let opened = access.decrypt_reader(&world.node.key, &world.node.node_id);
    assert!(opened.is_err());
    let FakeReply::Ok(answer) = world.answer_with(PASSWORD, &other) else { unreachable!() };
    let ran = world
        .run(
            300,
            with_challenges(move |seen| match seen.call {
                Endpoint::Enroll => FakeReply::Ok(answer.clone()),
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    assert_eq!(ran.status.refusals[0].call, "directory");
    assert!(fs::read_dir(world.root().join("/etc/sssd")).unwrap().next().is_none());
}

/// Keys are stored, changed and revoked within one heartbeat.
#[tokio::test(start_paused = true)]
async fn keys_follow_the_orders() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let mut fleet = FakeFleet::new();
    let grants = [(ALICE, 1), (ALICE, 2), ("bob", 3)];
    grants.into_iter().for_each(|(account, key)| fleet.order_key(grant_key(account, key, None)));
    grants.into_iter().for_each(|(account, key)| fleet.order_key(revoke_key(Some(account), key)));
    let (root, seen) = (world.root(), Rc::new(RefCell::new(Vec::new())));
    let (noted, FakeReply::Ok(answer)) = (Rc::clone(&seen), world.answer_with(PASSWORD, &world.node)) else {
        unreachable!()
    };
    let ran = world
        .run(
            200,
            with_challenges(move |request: &SeenCall| match request.call {
                Endpoint::Enroll => FakeReply::Ok(answer.clone()),
                Endpoint::Heartbeat => {
                    // What is on the disk when the next heartbeat comes.
                    let names = fs::read_dir(root.join(KEYS)).unwrap().map(|entry| {
                        let entry = entry.unwrap();
                        format!(
                            "{} {}",
                            entry.file_name().into_string().unwrap(),
                            fs::read_to_string(entry.path()).unwrap().lines().count()
                        )
                    });
                    let mut names: Vec<_> = names.filter(|name| !name.starts_with('.')).collect();
                    names.sort();
                    noted.borrow_mut().push(names.join(", "));
                    fleet.reply(request)
                }
                call => panic!("{call:?} was not scripted"),
            }),
        )
        .await;
    let follows = ["", "alice 1", "alice 2", "alice 2, bob 1", "alice 1, bob 1", "bob 1", ""];
    assert_eq!(seen.borrow()[..7], follows, "{:?}", ran.status);
    assert!(ran.status.refusals.is_empty(), "{:?}", ran.status.refusals);
    assert_eq!((ran.status.ssh_accounts, ran.status.ssh_removed.len()), (Some(0), 0), "all was withdrawn by orders");
}

#[tokio::test(start_paused = true)]
async fn unknown_account_gets_no_keys_and_is_retried() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let mut fleet = FakeFleet::new();
    for account in [ALICE, "low", "stranger", "admin"] {
        fleet.order_key(grant_key(account, 1, None));
    }
    let ran = world.run_in_fleet(&fleet.shared(), 620).await;
    assert_eq!(accounts_with_keys(&world), [ALICE]);
    let refusal = &ran.status.refusals[0];
    assert_eq!((refusal.call.as_str(), ran.status.ssh_accounts), ("keys", Some(1)));
    let dropped = [("admin", SkipReason::Local), ("low", SkipReason::System), ("stranger", SkipReason::Unknown)];
    assert_eq!(
        Some(&refusal.what),
        describe_skipped(&dropped.map(|(account, why)| SkippedEntry::new(account, why))).as_ref()
    );
    // Once for each new account, then every two minutes.
    let lookups = world.runner.calls().iter().filter(|word| *word == "getent-passwd").count();
    assert!((6..=8).contains(&lookups), "{lookups} questions in ten minutes");
}

/// A controller outage causes no lockout, but revokes nothing either, which is reported.
#[tokio::test(start_paused = true)]
async fn unconfirmed_keys_stay_and_warn_after_an_hour() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let fleet = FakeFleet::new().shared();
    fleet.borrow_mut().order_key(grant_key(ALICE, 1, None));
    world.run_in_fleet(&fleet, 100).await;
    let of_keys = |ran: &RunResult| ran.status.refusals.iter().find(|last| last.call == "keys").cloned();
    for (seconds, warns) in [(3500, false), (3800, true)] {
        let ran = world.run(seconds, |_: &SeenCall| FakeReply::Down).await;
        assert_eq!(accounts_with_keys(&world), [ALICE]);
        let refusal = of_keys(&ran);
        assert_eq!(refusal.is_some(), warns, "{refusal:?}");
        let says = |refusal: &CallRefusal| refusal.what.contains("1 h") && refusal.hint.contains(KEYS);
        assert!(refusal.as_ref().is_none_or(says), "{refusal:?}");
    }
    // The warning blocks nothing, and the first reply clears it.
    assert!(of_keys(&world.run_in_fleet(&fleet, 60).await).is_none());
}
